//! A hash map for consecutive ids, and for clients' keys.

use std::fmt;

use bytes::Bytes;
use hashbrown::hash_table::{Entry, HashTable};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::object::{ObjectKey, StoreKey};
use crate::random::Random;
use crate::token::Partition;

/// Hashes keys that clients choose. Their tokens won't do, since MD5 collisions can be made, so it hashes the
/// whole key with a secret seed.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyHasher(u64);

impl KeyHasher {
    pub(crate) fn new(random: &Random) -> Self {
        Self(random.child("key hashes").bits())
    }

    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.0)
    }
}

impl fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHasher")
    }
}

/// A key of a [`Table`].
pub(crate) trait TableKey: Clone + Ord {
    fn table_hash(&self, hasher: KeyHasher) -> u64;
}

/// Fibonacci hashing, which spreads consecutive numbers evenly.
pub(crate) const fn hash_number(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl TableKey for Partition {
    /// Mixes the bits, because a shard has every nth partition and so their low bits may all be equal.
    fn table_hash(&self, _: KeyHasher) -> u64 {
        hash_number(u64::from(self.get()).wrapping_mul(0x9e37_79b9) >> 16)
    }
}

impl TableKey for ObjectKey {
    fn table_hash(&self, hasher: KeyHasher) -> u64 {
        self.store_key().table_hash(hasher)
    }
}

impl TableKey for Bytes {
    fn table_hash(&self, hasher: KeyHasher) -> u64 {
        hasher.hash(self)
    }
}

impl TableKey for StoreKey {
    fn table_hash(&self, hasher: KeyHasher) -> u64 {
        hasher.hash(self.as_bytes())
    }
}

#[derive(Clone)]
pub(crate) struct Table<K, V>(HashTable<(K, V)>, KeyHasher);

/// A table for keys that clients don't choose.
impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self::with_hasher(KeyHasher::default())
    }
}

impl<K, V> Table<K, V> {
    pub(crate) const fn with_hasher(hasher: KeyHasher) -> Self {
        Self(HashTable::new(), hasher)
    }

    /// Removes and returns all entries.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::with_hasher(self.1))
    }
}

impl<K: TableKey, V> Table<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    #[inline]
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        if self.0.is_empty() {
            return None;
        }
        self.0.find(key.table_hash(self.1), |entry| entry.0 == *key).map(|entry| &entry.1)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.find_mut(key.table_hash(self.1), |entry| entry.0 == *key).map(|entry| &mut entry.1)
    }

    /// Returns the previous value.
    #[inline]
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.0.entry(
            key.table_hash(self.1),
            |entry| entry.0 == key,
            |entry| entry.0.table_hash(self.1),
        ) {
            Entry::Occupied(mut entry) => Some(std::mem::replace(&mut entry.get_mut().1, value)),
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                None
            }
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let entry = self.0.find_entry(key.table_hash(self.1), |entry| entry.0 == *key).ok()?;
        Some(entry.remove().0.1)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.0.retain(|(key, _)| keep(key));
    }

    /// Returns the entries whose values match, sorted by key.
    pub(crate) fn sorted(&self, matches: impl Fn(&V) -> bool) -> Vec<(K, &V)> {
        let matching = self.0.iter().filter(|(_, value)| matches(value));
        let mut entries: Vec<_> = matching.map(|(key, value)| (key.clone(), value)).collect();
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        entries
    }

    /// The keys of [`Self::sorted`].
    pub(crate) fn keys(&self, matches: impl Fn(&V) -> bool) -> Vec<K> {
        self.sorted(matches).into_iter().map(|(key, _)| key).collect()
    }

    pub(crate) fn max_value(&self) -> Option<&V>
    where
        V: Ord,
    {
        self.0.iter().map(|(_, value)| value).max()
    }
}

/// Prints entries in key order, because the simulator's state exploration compares states by their `Debug`
/// output.
impl<K: TableKey + fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.sorted(|_| true)).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_btree_map(
            steps in prop::collection::vec((0..40_u32, prop::option::of(any::<u8>())), 0..200),
        ) {
            let (mut table, mut model) = (Table::default(), BTreeMap::new());
            for (index, value) in steps {
                let key = Partition::new(index * 16);
                if let Some(value) = value {
                    prop_assert_eq!(table.insert(key, value), model.insert(key, value));
                } else {
                    prop_assert_eq!(table.remove(&key), model.remove(&key));
                }
                prop_assert_eq!(table.get(&key), model.get(&key));
            }
            prop_assert_eq!(table.max_value(), model.values().max());
            prop_assert_eq!(format!("{table:?}"), format!("{model:?}"));
        }
    }
}
