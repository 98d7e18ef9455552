//! Legacy objects: ordinary objects written to a `strong.…` bucket by a release that predates strong keys.
//!
//! Until a client writes its key, a legacy object serves as the key's state at ballot 0. It stays unchanged
//! on disk, and is merged, repaired and collected like any ordinary object. Reads merge the owners' copies
//! without writing, so a value held only by an unreachable owner is not lost.

use super::super::state::{Content, ObjectState, Sibling};
use super::super::visible::rank;
use super::StrongState;
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// Ballots must exceed a key's version, so this cap keeps them far from overflowing.
const MAX_VERSION: u64 = 1 << 40;

impl ObjectState {
    /// The version of a legacy object. It grows with every merge that adds a write, so a conditional write
    /// fails if the client has missed a sibling.
    pub(crate) fn legacy_version(&self) -> u64 {
        let counters = self.vector.entries().iter().map(|&(_, counter)| counter);
        counters.fold(0, u64::saturating_add).min(MAX_VERSION)
    }
}

impl StrongState {
    /// Converts a legacy object into its key's initial strong state.
    pub fn from_legacy(object: ObjectState) -> Self {
        let (version, written_at) = (object.legacy_version(), object.newest_stamp().wall());
        Self { version, written_at, ..Self::default() }.with_legacy(object)
    }

    /// Attaches legacy siblings. The content becomes the value that expires last, so the key lives as long as
    /// any sibling does.
    pub fn with_legacy(self, object: ObjectState) -> Self {
        let values = object.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone);
        let last = values.max_by_key(|sibling| rank(sibling));
        let content = last.map_or(Content::Tombstone, |sibling| sibling.content.clone());
        Self { content, legacy: Some(Box::new(object)), ..self }
    }

    /// Whether this represents a legacy object, in which case other owners may have different siblings.
    pub fn is_legacy(&self) -> bool {
        self.ballot.round == 0 && (self.legacy.is_some() || self.value().is_some())
    }

    /// Whether several values are live at `now`. If so, no change may be based on just one of them.
    pub fn has_siblings(&self, now: WallTime) -> bool {
        self.legacy.as_ref().is_some_and(|object| object.count_visible(now).values > 1)
    }

    /// Combines the owners' states: returns the one with the highest ballot or, if none has a ballot, the
    /// merge of their legacy objects.
    pub fn newest<'a>(states: impl Iterator<Item = &'a Self> + Clone, now: WallTime) -> Self {
        // On a tie, prefer the state with siblings: a node without legacy support drops them.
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
        let mut state = Self::from_legacy(merged);
        if state.value().is_none() || state.has_expired(now) {
            // Don't propose a deletion, which would also replace the siblings on unreachable owners.
            state.replace(Content::Tombstone);
        } else if has_one_version {
            state.legacy = None;
        }
        state
    }

    /// Converts a value that was sent without its dot into a concurrent sibling, since nothing is known to
    /// have replaced it.
    fn as_sibling(&self) -> ObjectState {
        let dot = Dot { actor: ActorId::new(self.written_at.as_millis()), counter: 1 };
        let (stamp, content) = (Stamp::at(self.written_at), self.content.clone());
        ObjectState {
            siblings: vec![Sibling::new(dot, stamp, content)],
            vector: VersionVector::from_entries([(dot.actor, dot.counter)]),
            ..ObjectState::default()
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
