//! A hash map from this shard's own request ids. It has no random seed, and iterates in the order of the ids.

use std::fmt;

use hashbrown::HashTable;

use crate::protocol::message::RequestId;

#[derive(Clone)]
pub(super) struct IdMap<V>(HashTable<(RequestId, V)>);

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self(HashTable::new())
    }
}

impl<V> IdMap<V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.get(id).is_some()
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&V> {
        self.0.find(hash(id), |entry| entry.0 == id).map(|entry| &entry.1)
    }

    pub(super) fn get_mut(&mut self, id: RequestId) -> Option<&mut V> {
        self.0.find_mut(hash(id), |entry| entry.0 == id).map(|entry| &mut entry.1)
    }

    pub(super) fn insert(&mut self, id: RequestId, value: V) {
        self.0.entry(hash(id), |entry| entry.0 == id, |entry| hash(entry.0)).insert((id, value));
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<V> {
        let ((_, value), _) = self.0.find_entry(hash(id), |entry| entry.0 == id).ok()?.remove();
        Some(value)
    }

    /// The ids whose values match, in order.
    pub(super) fn ids(&self, matches: impl Fn(&V) -> bool) -> Vec<RequestId> {
        let matching = self.0.iter().filter(|(_, value)| matches(value));
        let mut ids: Vec<RequestId> = matching.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}

/// Fibonacci hashing, which spreads consecutive numbers evenly.
const fn hash(id: RequestId) -> u64 {
    id.to_bits().wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<V: fmt::Debug> fmt::Debug for IdMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = self.ids(|_| true).into_iter();
        f.debug_map().entries(ids.filter_map(|id| Some((id, self.get(id)?)))).finish()
    }
}
