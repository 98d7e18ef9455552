//! The object buffer (the paper, 6.1), which holds states that are not on disk yet. Reads check it first.
//! Hints have a separate buffer.

use std::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashTable;

use super::commits::CommitQueue;
use crate::collections::KeyHasher;
use crate::protocol::effect::Ticket;
use crate::protocol::store::KeyRange;

/// The newest value of each store key that has an unsynced write.
#[derive(Clone, Debug)]
pub(crate) struct Buffer<V> {
    /// Oldest first.
    writes: VecDeque<Write<V>>,
    /// Number of released writes, which is also the sequence number of the oldest remaining one.
    released: usize,
    /// The sequence number of each key's newest write.
    newest: HashTable<usize>,
    hasher: KeyHasher,
}

#[derive(Clone, Debug)]
struct Write<V> {
    key: Bytes,
    hash: u64,
    /// The leading bytes of `key`, used to filter range scans quickly.
    prefix: u64,
    /// `None` once a later write to the same key has superseded this one.
    value: Option<V>,
    ticket: Ticket,
}

impl<V> Buffer<V> {
    pub(crate) const fn new(hasher: KeyHasher) -> Self {
        Self { writes: VecDeque::new(), released: 0, newest: HashTable::new(), hasher }
    }

    pub(crate) fn get(&self, key: &Bytes) -> Option<&V> {
        self.find(key)?.value.as_ref()
    }

    /// The ticket of the batch that writes the key's newest value.
    pub(crate) fn ticket(&self, key: &Bytes) -> Option<Ticket> {
        self.find(key).map(|write| write.ticket)
    }

    fn find(&self, key: &Bytes) -> Option<&Write<V>> {
        if self.newest.is_empty() {
            return None;
        }
        let write = |seq: &usize| &self.writes[seq - self.released];
        self.newest.find(self.hasher.hash(key), |seq| write(seq).key == *key).map(write)
    }

    /// Keeps a value until `ticket` is synced. `ticket` must be above all earlier ones.
    pub(crate) fn insert(&mut self, key: Bytes, value: V, ticket: Ticket) {
        let Self { writes, released, newest, hasher } = self;
        let (hash, seq) = (hasher.hash(&key), *released + writes.len());
        match newest.find_mut(hash, |other| writes[other - *released].key == key) {
            Some(replaced) => writes[std::mem::replace(replaced, seq) - *released].value = None,
            None => {
                newest.insert_unique(hash, seq, |other| writes[other - *released].hash);
            }
        }
        writes.push_back(Write { hash, prefix: prefix(&key, 0), key, value: Some(value), ticket });
    }

    /// Releases synced writes. A key stays buffered if it has a newer, unsynced write.
    pub(crate) fn release(&mut self, synced: Ticket) {
        while let Some(write) = self.writes.pop_front_if(|write| write.ticket <= synced) {
            if let Ok(entry) = self.newest.find_entry(write.hash, |seq| *seq == self.released) {
                entry.remove();
            }
            self.released += 1;
        }
    }

    /// The buffered values in a range, in key order.
    pub(crate) fn range(
        &self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&Bytes, &V)> + use<'_, V> {
        let prefixes = prefix(&range.from, 0)..=prefix(&range.to, u8::MAX);
        let in_range =
            |write: &&Write<V>| prefixes.contains(&write.prefix) && range.contains(&write.key);
        let writes = self.writes.iter().filter(in_range);
        let mut entries: Vec<_> =
            writes.filter_map(|write| Some((&write.key, write.value.as_ref()?))).collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries.into_iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    pub(crate) fn check_invariants(&self, commits: &CommitQueue) {
        assert!(
            self.writes.iter().is_sorted_by_key(|write| write.ticket),
            "writes are ordered by ticket"
        );
        for write in &self.writes {
            assert!(commits.is_pending(write.ticket), "only unsynced writes are buffered");
            let newest = self.find(&write.key).expect("every buffered key is indexed");
            assert_eq!(
                write.value.is_some(),
                std::ptr::eq(write, newest),
                "only a key's newest write has a value"
            );
        }
        let values = self.writes.iter().filter(|write| write.value.is_some());
        assert_eq!(values.count(), self.newest.len(), "the index has only buffered keys");
    }
}

/// The first eight bytes of a key as a number, padded if the key is shorter.
fn prefix(key: &[u8], padding: u8) -> u64 {
    let padded = || std::array::from_fn(|index| key.get(index).copied().unwrap_or(padding));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Generates keys from a small alphabet, so that they repeat and share prefixes. Some are longer than
    /// eight bytes.
    fn arb_key() -> impl Strategy<Value = Bytes> {
        let byte = || prop_oneof![Just(0), Just(u8::MAX)];
        (byte(), prop_oneof![Just(0_usize), Just(7)], prop::collection::vec(byte(), 0..3))
            .prop_map(|(first, repeats, rest)| [vec![first; repeats], rest].concat().into())
    }

    proptest! {
        #[test]
        fn matches_ordered_map_model(
            steps in prop::collection::vec((arb_key(), arb_key(), arb_key(), 0..20_u64), 0..100),
        ) {
            let (mut buffer, mut model) = (Buffer::new(KeyHasher::default()), BTreeMap::new());
            for (seq, (key, from, to, lag)) in (1_u64..).zip(steps) {
                buffer.insert(key.clone(), seq, Ticket(seq));
                model.insert(key, seq);
                let synced = seq.saturating_sub(lag);
                buffer.release(Ticket(synced));
                model.retain(|_, seq| *seq > synced);
                prop_assert_eq!(buffer.len(), model.len());
                prop_assert_eq!(buffer.get(&from), model.get(&from));
                prop_assert_eq!(buffer.ticket(&from), model.get(&from).copied().map(Ticket));
                let range = KeyRange { from, to };
                prop_assert!(buffer.range(&range).eq(model.iter().filter(|(key, _)| range.contains(key))));
            }
        }
    }
}
