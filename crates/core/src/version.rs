//! Dots and version vectors, which track the writes that a replica or client has seen (section 4.4 of the
//! paper; safety rules 1 to 3).
//!
//! These are dotted version vectors (Preguiça et al., 2010) instead of plain vector clocks. They separate a
//! write's own event (the dot) from what the writer had seen (the context). So two clients that write through
//! one coordinator with the same old context create two siblings, and neither silently overwrites the other.

use smallvec::SmallVec;

use crate::identity::ActorId;

/// The permanent id of a write: the actor that minted it, and that actor's sequence number across all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    pub actor: ActorId,
    /// Counts from 1.
    pub counter: u64,
}

/// The highest counter seen from each actor, for one key. Counters have gaps, since an actor uses one
/// sequence for all keys; the vector says nothing about dots minted for other keys.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct VersionVector {
    /// Sorted by actor, with no duplicate actors or zero counters, so that equal vectors encode identically.
    entries: Entries,
}

/// Stores three entries inline, since a key usually has one actor for each of its three replicas.
pub(crate) type Entries = SmallVec<[(ActorId, u64); 3]>;

impl Clone for VersionVector {
    /// Copies in bulk, whereas `SmallVec` would clone entry by entry.
    fn clone(&self) -> Self {
        Self { entries: Entries::from_slice(&self.entries) }
    }
}

impl VersionVector {
    pub const fn new() -> Self {
        Self { entries: Entries::new_const() }
    }

    /// Builds a vector from entries in any order. If an actor occurs twice, the higher counter wins.
    pub fn from_entries(entries: impl IntoIterator<Item = (ActorId, u64)>) -> Self {
        let mut vector = Self::new();
        for (actor, counter) in entries {
            vector.observe(Dot { actor, counter });
        }
        vector
    }

    /// Builds a vector from entries that are sorted by actor and have no duplicates or zero counters.
    pub(crate) fn from_sorted(entries: Entries) -> Self {
        debug_assert!(entries.is_sorted_by(|a, b| a.0 < b.0));
        Self { entries }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// How many actors have entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The entries, sorted by actor.
    pub fn entries(&self) -> &[(ActorId, u64)] {
        &self.entries
    }

    /// The highest counter seen from an actor, or 0.
    pub fn get(&self, actor: ActorId) -> u64 {
        match self.position(actor) {
            Ok(index) => self.entries[index].1,
            Err(_) => 0,
        }
    }

    /// Whether the vector includes the write identified by `dot`.
    pub fn covers(&self, dot: Dot) -> bool {
        self.get(dot.actor) >= dot.counter
    }

    /// Whether the vector includes everything that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        other.entries.iter().all(|&(actor, counter)| self.get(actor) >= counter)
    }

    /// Adds a dot, which includes all earlier dots of its actor.
    pub fn observe(&mut self, dot: Dot) {
        if dot.counter == 0 {
            return;
        }
        match self.position(dot.actor) {
            Ok(index) => self.entries[index].1 = self.entries[index].1.max(dot.counter),
            Err(index) => self.entries.insert(index, (dot.actor, dot.counter)),
        }
    }

    /// Adds everything that `other` includes.
    pub fn join(&mut self, other: &Self) {
        for &(actor, counter) in &other.entries {
            self.observe(Dot { actor, counter });
        }
    }

    /// Keeps only the entries of actors that match the predicate.
    pub(crate) fn retain(&mut self, predicate: impl Fn(ActorId) -> bool) {
        self.entries.retain(|(actor, _)| predicate(*actor));
    }

    fn position(&self, actor: ActorId) -> Result<usize, usize> {
        let entries = self.entries();
        if entries.len() > 8 {
            return entries.binary_search_by_key(&actor, |entry| entry.0);
        }
        match entries.iter().position(|entry| entry.0 >= actor) {
            Some(index) if entries[index].0 == actor => Ok(index),
            index => Err(index.unwrap_or(entries.len())),
        }
    }
}

#[cfg(test)]
mod tests;
