//! The object buffer (the paper, 6.1): states that are not on disk yet. Reads look here first. Hints have a
//! buffer of their own.

use std::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashTable;

use crate::collections::spread_bytes;
use crate::protocol::effect::Ticket;
use crate::protocol::store::KeyRange;

/// The newest value for every key of the store that has an unsynced batch.
#[derive(Clone, Debug)]
pub(crate) struct Buffer<V> {
    /// Oldest first.
    writes: VecDeque<Write<V>>,
    /// How many writes were released, which is also the number of the oldest one here.
    released: usize,
    /// The number of each key's newest write.
    newest: HashTable<usize>,
}

#[derive(Clone, Debug)]
struct Write<V> {
    at: Bytes,
    hash: u64,
    /// The first bytes of `at`, which rule out most writes for a range.
    prefix: u64,
    /// None once a later write has replaced it.
    value: Option<V>,
    ticket: Ticket,
}

impl<V> Default for Buffer<V> {
    fn default() -> Self {
        Self { writes: VecDeque::new(), released: 0, newest: HashTable::new() }
    }
}

impl<V> Buffer<V> {
    pub(crate) fn get(&self, at: &Bytes) -> Option<&V> {
        self.find(at)?.value.as_ref()
    }

    /// The batch that writes the newest value.
    pub(crate) fn ticket(&self, at: &Bytes) -> Option<Ticket> {
        self.find(at).map(|write| write.ticket)
    }

    fn find(&self, at: &Bytes) -> Option<&Write<V>> {
        if self.newest.is_empty() {
            return None;
        }
        let write = |number: &usize| &self.writes[number - self.released];
        self.newest.find(spread_bytes(at), |number| write(number).at == *at).map(write)
    }

    /// Keeps a value until `ticket` is synced. `ticket` must be above all earlier ones.
    pub(crate) fn insert(&mut self, at: Bytes, value: V, ticket: Ticket) {
        let Self { writes, released, newest } = self;
        let (hash, number) = (spread_bytes(&at), *released + writes.len());
        match newest.find_mut(hash, |other| writes[other - *released].at == at) {
            Some(replaced) => writes[std::mem::replace(replaced, number) - *released].value = None,
            None => {
                newest.insert_unique(hash, number, |other| writes[other - *released].hash);
            }
        }
        writes.push_back(Write { hash, prefix: prefix(&at, 0), at, value: Some(value), ticket });
    }

    /// Releases what is on disk, except values that have changed again since.
    pub(crate) fn release(&mut self, synced: Ticket) {
        while let Some(write) = self.writes.pop_front_if(|write| write.ticket <= synced) {
            if let Ok(entry) = self.newest.find_entry(write.hash, |number| *number == self.released)
            {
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
        let is_in =
            |write: &&Write<V>| prefixes.contains(&write.prefix) && range.contains(&write.at);
        let writes = self.writes.iter().filter(is_in);
        let mut found: Vec<_> =
            writes.filter_map(|write| Some((&write.at, write.value.as_ref()?))).collect();
        found.sort_unstable_by_key(|(at, _)| *at);
        found.into_iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }
}

/// The first eight bytes of a key as a number, padded if the key is shorter.
fn prefix(key: &[u8], padding: u8) -> u64 {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(padding));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Keys of few different bytes, so that they repeat and share prefixes, some longer than eight bytes.
    fn key() -> impl Strategy<Value = Bytes> {
        let byte = || prop_oneof![Just(0), Just(u8::MAX)];
        (byte(), prop_oneof![Just(0_usize), Just(7)], prop::collection::vec(byte(), 0..3))
            .prop_map(|(first, repeats, rest)| [vec![first; repeats], rest].concat().into())
    }

    proptest! {
        #[test]
        fn it_behaves_as_an_ordered_map_of_the_unsynced_values(
            steps in prop::collection::vec((key(), key(), key(), 0..20_u64), 0..100),
        ) {
            let (mut buffer, mut model) = (Buffer::default(), BTreeMap::new());
            for (number, (at, from, to, lag)) in (1_u64..).zip(steps) {
                buffer.insert(at.clone(), number, Ticket(number));
                model.insert(at, number);
                let synced = number.saturating_sub(lag);
                buffer.release(Ticket(synced));
                model.retain(|_, number| *number > synced);
                prop_assert_eq!(buffer.len(), model.len());
                prop_assert_eq!(buffer.get(&from), model.get(&from));
                prop_assert_eq!(buffer.ticket(&from), model.get(&from).copied().map(Ticket));
                let range = KeyRange { from, to };
                prop_assert!(buffer.range(&range).eq(model.iter().filter(|(at, _)| range.contains(at))));
            }
        }
    }
}
