//! What a replica knows of a typed object from several rows: whether it has members, and which rows a collection round
//! may drop (rules 13 and 24).

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::collecting::is_dead;
use super::{Replica, StoreKey};
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::collect::LONG_VECTOR;
use crate::protocol::request::Evidence;
use crate::protocol::store::ReadStore;
use crate::time::{Stamp, WallTime};
use crate::types::{Head, is_spent, member_value};

/// This many rows usually show that a collection has a member.
const FIRST_ROWS: usize = 4;

/// The rows of an object's members on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Members {
    None,
    /// All of them are deleted.
    Deleted,
    Some,
    /// The first rows have no member, or can't be read.
    Unknown,
}

impl Replica {
    pub(super) fn members(&self, key: &ObjectKey, head: &Head, store: &dyn ReadStore) -> Members {
        self.first_member(key, head, store).err().unwrap_or(Members::Some)
    }

    /// A hash of the first member's row, or else why there is none.
    fn first_member(
        &self,
        key: &ObjectKey,
        head: &Head,
        store: &dyn ReadStore,
    ) -> Result<u64, Members> {
        let container = head.value.as_ref().and_then(|value| value.kind().container());
        let (first, last) = key.token().members();
        let range = StoreKey::range(first, last);
        if self.quarantine.holds_any_in(&range) {
            return Err(Members::Unknown);
        }
        // The head lies among its members.
        let max_rows = self.limits.member_rows + 1;
        for limit in [FIRST_ROWS.min(max_rows), max_rows] {
            let Ok(page) = self.page(&range, limit, store) else { break };
            let mut found = Members::None;
            for row in page.rows {
                let Ok((name, encoded)) = row.object else { return Err(Members::Unknown) };
                let Some((of, _)) = name.member().filter(|_| name.is_member_of(key)) else {
                    continue;
                };
                let is_member = |state| member_value(&state, head.floor).is_some();
                if Some(of) == container && encoded.decode().is_ok_and(is_member) {
                    return Ok(xxh3_64_with_seed(encoded.as_bytes(), xxh3_64(row.at.as_bytes())));
                }
                found = Members::Deleted;
            }
            if page.more_after.is_none() {
                return Err(found);
            }
        }
        Err(Members::Unknown)
    }

    /// Returns whether this is the head of a collection that has no members here. If it has one, adds that to `evidence`.
    pub(super) fn examine_members(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        evidence: &mut Evidence,
        store: &dyn ReadStore,
    ) -> bool {
        let head = Head::of(state);
        let members =
            head.container(WallTime::default()).map(|_| self.first_member(key, &head, store));
        if let Some(Ok(first)) = members {
            evidence.first_members.insert(key.key().clone(), first);
        }
        matches!(members, Some(Err(Members::None | Members::Deleted)))
    }

    /// The floor below a member's row here; none for a head.
    pub(super) fn floor_of(&self, key: &ObjectKey, store: &dyn ReadStore) -> Option<Stamp> {
        if !key.is_member() {
            return None;
        }
        // A head that is missing or unreadable here may be elsewhere.
        let found =
            self.alone_at(key.head().token(), store).and_then(|(_, state)| state.decode().ok());
        Some(found.as_ref().map(Head::of).unwrap_or_default().floor)
    }

    /// Whether a row has nothing that a reader could see, or that a late update needs.
    pub(super) fn is_garbage(
        &self,
        (key, state): (&ObjectKey, &ObjectState),
        wall: WallTime,
        store: &dyn ReadStore,
    ) -> bool {
        if state.entries().is_empty() {
            return is_dead(state, wall);
        }
        is_spent(state, wall) && self.shows_nothing((key, state), wall, store)
    }

    pub(super) fn shows_nothing(
        &self,
        (key, state): (&ObjectKey, &ObjectState),
        wall: WallTime,
        store: &dyn ReadStore,
    ) -> bool {
        if let Some(floor) = self.floor_of(key, store) {
            return member_value(state, floor).is_none();
        }
        let head = Head::of(state);
        let has_plain = state.siblings().iter().any(|sibling| sibling.live(wall).is_some());
        let is_empty =
            || head.container(wall).is_some() && self.members(key, &head, store) == Members::None;
        !has_plain && (head.live(wall).is_none() || is_empty())
    }

    /// Whether the rows beside this one allow a round to change it. A member goes only if every owner has the head that
    /// deletes it, and a head only after its members, which would else come back with the next object of this name.
    pub(super) fn allows_collecting(
        &self,
        (key, state): (&ObjectKey, &ObjectState),
        wall: WallTime,
        store: &dyn ReadStore,
    ) -> bool {
        // An owner whose clock is ahead would drop the row alone, and get it back with the next exchange.
        if !is_spent(state, wall) && self.shows_nothing((key, state), wall, store) {
            return false;
        }
        if key.is_member() {
            let may_be_tidied = state.entries().len().max(state.vector().len()) > LONG_VECTOR;
            return may_be_tidied || self.is_garbage((key, state), wall, store);
        }
        let head = Head::of(state);
        match self.members(key, &head, store) {
            Members::None => true,
            Members::Some => !head.has_expired(wall),
            Members::Deleted | Members::Unknown => false,
        }
    }
}

#[cfg(test)]
mod tests;
