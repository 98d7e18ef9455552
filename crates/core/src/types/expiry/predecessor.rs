//! An expired value that a fallback couldn't see when it created a new one under the same key.
//!
//! For example, a cart expires at 12:00. At 12:01, a client that reaches no primary adds an item. A primary would have removed
//! the old items first. So once the two rows have merged, readers ignore the old value, and the next write removes it.

use smallvec::SmallVec;

use crate::object::{Cell, Entry, ObjectState, Sibling};
use crate::time::Stamp;
use crate::types::Head;
use crate::version::Dot;

pub(in crate::types) struct Predecessor {
    /// The stamp at which the new value began.
    replaced_at: Stamp,
    /// The floor that deletes the old members.
    pub(in crate::types) floor: Stamp,
    /// The plain numbers from which the old counter counted.
    base: SmallVec<[Dot; 1]>,
}

impl Predecessor {
    #[inline]
    pub(in crate::types) fn find(state: &ObjectState) -> Option<Self> {
        let is_creation = |entry: &&Entry| matches!(entry.cell, Cell::Created(_));
        let creations = state.entries().iter().filter(is_creation);
        let found = creations.filter_map(|creation| Self::before(creation, state));
        found.max_by_key(|predecessor| predecessor.replaced_at)
    }

    /// Judges the row without the value that began with this creation.
    #[cold]
    fn before(creation: &Entry, state: &ObjectState) -> Option<Self> {
        let Cell::Created(created_at) = creation.cell else { return None };
        let replaced_at = creation.since;
        let mut old = state.clone();
        old.take_entries(|entry| !entry.cell.is_delete() && !began_before(entry, replaced_at));
        let head = Head::from_state(&old);
        if head.is_deleted || !head.has_expired(created_at) {
            return None;
        }
        let values = old.entries().iter().filter(|entry| entry.cell.is_value());
        let floor = values.map(|entry| entry.stamp).max()?.min(replaced_at.previous());
        let is_base =
            |sibling: &&Sibling| sibling.stamp < replaced_at && head.is_base(&old, sibling);
        let base = old.siblings().iter().filter(is_base).map(|sibling| sibling.dot).collect();
        Some(Self { replaced_at, floor, base })
    }

    /// Whether an entry is a part of the old value, or its expiry.
    pub(in crate::types) fn has_entry(&self, entry: &Entry) -> bool {
        !entry.cell.is_delete() && began_before(entry, self.replaced_at)
    }

    pub(in crate::types) fn has_sibling(&self, sibling: &Sibling) -> bool {
        self.base.contains(&sibling.dot)
    }
}

/// Whether all of the row's value began with a fallback's creation, or later.
pub(super) fn is_only_successor(state: &ObjectState) -> bool {
    let creations = state.entries().iter().filter(|entry| matches!(entry.cell, Cell::Created(_)));
    let mut values = state.entries().iter().filter(|entry| entry.cell.is_value());
    let first = creations.map(|creation| creation.since).min();
    first.is_some_and(|first| !values.any(|value| began_before(value, first)))
}

pub(super) const fn start_of(value: &Entry) -> Stamp {
    if value.cell.records_origin() { value.since } else { value.stamp }
}

fn began_before(entry: &Entry, stamp: Stamp) -> bool {
    match entry.cell {
        Cell::Created(_) => false,
        // A renewal without a mark is the old value's, however late. It may have replaced the one that held at the creation.
        Cell::Expiry(_) if entry.tie == 0 => true,
        _ => start_of(entry) < stamp,
    }
}
