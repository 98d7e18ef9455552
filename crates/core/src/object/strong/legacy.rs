//! Legacy objects: ordinary objects that a version without strong keys has stored in a bucket named `strong.…`.
//!
//! Such an object stays as it is on disk, and is merged, repaired and collected like any other, until a client writes
//! its key. Until then it is the key's state at ballot 0. Reads merge what the owners have and write nothing, so a value
//! that only an absent owner has is not lost.

use super::super::shown::rank;
use super::super::state::{Content, ObjectState, Sibling};
use super::StrongState;
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// Keeps ballots, which must pass a key's version, far from overflowing.
const MAX_VERSION: u64 = 1 << 40;

impl ObjectState {
    /// The version of a legacy object. It grows with every merge that adds something, so a condition on it fails if there
    /// is a sibling that its client has not seen.
    pub(crate) fn legacy_version(&self) -> u64 {
        let counters = self.vector.entries().iter().map(|&(_, counter)| counter);
        counters.fold(0, u64::saturating_add).min(MAX_VERSION)
    }
}

impl StrongState {
    /// The state of a key that is stored as a legacy object.
    pub fn of_legacy(object: ObjectState) -> Self {
        let (version, written) = (object.legacy_version(), object.newest_stamp().wall());
        Self { version, written, ..Self::default() }.with_legacy(object)
    }

    /// The same state with these siblings. Its content is the value that expires last, so the key lives as long as any
    /// of them does.
    pub fn with_legacy(self, object: ObjectState) -> Self {
        let values = object.siblings.iter().filter(|it| it.content != Content::Tombstone);
        let last = values.max_by_key(|sibling| rank(sibling));
        let content = last.map_or(Content::Tombstone, |sibling| sibling.content.clone());
        Self { content, legacy: Some(Box::new(object)), ..self }
    }

    /// Whether this stands for a legacy object, of which other owners may have other siblings.
    pub fn is_legacy(&self) -> bool {
        self.ballot.round == 0 && (self.legacy.is_some() || self.value().is_some())
    }

    /// Whether there are several values at this time. No change may then build on one of them.
    pub fn has_siblings(&self, now: WallTime) -> bool {
        self.legacy.as_ref().is_some_and(|object| object.count_shown(now).values > 1)
    }

    /// The key's state, given those of some owners: the one with the highest ballot, or else their legacy objects, merged.
    pub fn newest<'a>(states: impl Iterator<Item = &'a Self> + Clone, now: WallTime) -> Self {
        // A node that knows no legacy objects stores a state without its siblings.
        let highest = states.clone().max_by_key(|state| (state.ballot, state.legacy.is_some()));
        if let Some(highest) = highest.filter(|state| state.ballot.round > 0) {
            return highest.clone();
        }
        let objects = states.clone().filter_map(|state| state.legacy.as_deref().cloned());
        let mut merged = objects.fold(ObjectState::default(), ObjectState::merge);
        for state in states.filter(|state| state.legacy.is_none() && state.value().is_some()) {
            if merged.siblings.iter().all(|sibling| sibling.content != state.content) {
                merged = merged.merge(state.as_sibling());
            }
        }
        let has_one_version = merged.siblings.len() <= 1;
        let mut state = Self::of_legacy(merged);
        if state.value().is_none() || state.has_expired(now) {
            // No deletion is proposed: it would also replace what absent owners have.
            state.replace(Content::Tombstone);
        } else if has_one_version {
            state.legacy = None;
        }
        state
    }

    /// A value that a node has sent without its dot. Nothing is known to have replaced it.
    fn as_sibling(&self) -> ObjectState {
        let dot = Dot { actor: ActorId::new(self.written.as_millis()), counter: 1 };
        let (stamp, content) = (Stamp::at(self.written), self.content.clone());
        ObjectState {
            siblings: vec![Sibling { dot, stamp, content }],
            vector: VersionVector::from_entries([(dot.actor, dot.counter)]),
            ..ObjectState::default()
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
