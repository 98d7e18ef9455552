//! A hash map for keys that are spread well already, such as tokens and consecutive ids.

use std::fmt;

use bytes::Bytes;
use hashbrown::hash_table::{Entry, HashTable};
use xxhash_rust::xxh3::xxh3_64;

use crate::object::{ObjectKey, StoreKey};
use crate::token::Partition;

/// A key of a [`Table`].
pub(crate) trait Spread: Clone + Ord {
    /// Bits that differ between most keys.
    fn bits(&self) -> u64;

    /// Fibonacci hashing, which spreads consecutive numbers evenly.
    fn spread(&self) -> u64 {
        self.bits().wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl Spread for Partition {
    /// A shard has every nth partition, so the low bits alone may all be the same.
    fn bits(&self) -> u64 {
        u64::from(self.get()).wrapping_mul(0x9e37_79b9) >> 16
    }
}

impl Spread for ObjectKey {
    fn bits(&self) -> u64 {
        self.token().get() as u64
    }
}

impl Spread for Bytes {
    fn bits(&self) -> u64 {
        spread_bytes(self)
    }
}

impl Spread for StoreKey {
    fn bits(&self) -> u64 {
        spread_bytes(self.as_bytes())
    }
}

/// A hash of the store key of an object or a hint. Their bytes 8 to 23 include the lower half of a token.
#[inline]
pub(crate) fn spread_bytes(key: &[u8]) -> u64 {
    match key.get(8..).and_then(<[u8]>::first_chunk) {
        Some(bytes) => {
            let bits = u128::from_ne_bytes(*bytes);
            bits as u64 ^ (bits >> 64) as u64
        }
        None => xxh3_64(key),
    }
}

#[derive(Clone)]
pub(crate) struct Table<K, V>(HashTable<(K, V)>);

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(HashTable::new())
    }
}

impl<K: Spread, V> Table<K, V> {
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
        self.0.find(key.spread(), |entry| entry.0 == *key).map(|entry| &entry.1)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.find_mut(key.spread(), |entry| entry.0 == *key).map(|entry| &mut entry.1)
    }

    /// Returns the value that the key had.
    #[inline]
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.0.entry(key.spread(), |entry| entry.0 == key, |entry| entry.0.spread()) {
            Entry::Occupied(mut found) => Some(std::mem::replace(&mut found.get_mut().1, value)),
            Entry::Vacant(place) => {
                place.insert((key, value));
                None
            }
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let found = self.0.find_entry(key.spread(), |entry| entry.0 == *key).ok()?;
        Some(found.remove().0.1)
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.0.retain(|(key, _)| keeps(key));
    }

    /// The entries whose values match, in the order of their keys.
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

/// In order, since the simulator's exploration recognises equal states by their debug texts.
impl<K: Spread + fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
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
        fn it_behaves_as_an_ordered_map(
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
