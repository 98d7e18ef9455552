//! Checks that span several rows of a typed object: whether it has members, and which rows a collection round
//! may drop (rules 13 and 24).

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::StoreKey;
use super::collecting::is_dead;
use super::limits::ReplicaLimits;
use super::quarantine::Quarantine;
use super::rows::Rows;
use crate::object::{ConflictRule, ObjectKey, ObjectState};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::request::Evidence;
use crate::time::{Stamp, WallTime};
use crate::types::{Document, Head, counter_base, is_past_retention, member_value};

/// Size of the first scan, which usually suffices to find a member.
const INITIAL_SCAN_ROWS: usize = 4;

/// Whether an object has member rows on this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberStatus {
    None,
    /// All members are deleted.
    Deleted,
    Some,
    /// The scan limit was reached without finding a member, or a row is unreadable.
    Unknown,
}

/// A read-only view for checks that span a typed object's head and members.
pub(super) struct Members<'a> {
    rows: Rows<'a>,
    quarantine: &'a Quarantine,
    max_rows: usize,
}

impl<'a> Members<'a> {
    pub(super) const fn new(
        rows: Rows<'a>,
        quarantine: &'a Quarantine,
        limits: &ReplicaLimits,
    ) -> Self {
        Self { rows, quarantine, max_rows: limits.member_rows }
    }

    pub(super) const fn rows(&self) -> &Rows<'a> {
        &self.rows
    }

    pub(super) fn member_status(&self, key: &ObjectKey, head: &Head) -> MemberStatus {
        self.first_member(key, head).err().unwrap_or(MemberStatus::Some)
    }

    /// Returns a hash of the first member's row, or the reason there is none.
    fn first_member(&self, key: &ObjectKey, head: &Head) -> Result<u64, MemberStatus> {
        let container = head.value.as_ref().and_then(|value| value.kind().container());
        let (first, last) = key.token().member_range();
        let range = StoreKey::range(first, last);
        if self.quarantine.contains_any_in(&range) {
            return Err(MemberStatus::Unknown);
        }
        // Add one for the head row, which lies within the member range.
        let max_rows = self.max_rows + 1;
        for limit in [INITIAL_SCAN_ROWS.min(max_rows), max_rows] {
            let Ok(page) = self.rows.read_page(&range, limit) else { break };
            let mut status = MemberStatus::None;
            for row in page.rows {
                let Ok((name, encoded)) = row.object else { return Err(MemberStatus::Unknown) };
                let Some((row_container, _)) = name.member().filter(|_| name.is_member_of(key))
                else {
                    continue;
                };
                let is_member = |state| member_value(&state, head.floor).is_some();
                if Some(row_container) == container && encoded.decode().is_ok_and(is_member) {
                    return Ok(xxh3_64_with_seed(
                        encoded.as_bytes(),
                        xxh3_64(row.store_key.as_bytes()),
                    ));
                }
                status = MemberStatus::Deleted;
            }
            if page.resume_after.is_none() {
                return Err(status);
            }
        }
        Err(MemberStatus::Unknown)
    }

    /// Returns whether this is the head of a collection with no local members. If it has members, records the
    /// first in `evidence`.
    pub(super) fn check_emptied(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        evidence: &mut Evidence,
    ) -> bool {
        let head = Head::from_state(state);
        let members = head.container(WallTime::default()).map(|_| self.first_member(key, &head));
        if let Some(Ok(first)) = members {
            evidence.first_members.insert(key.key().clone(), first);
        }
        matches!(members, Some(Err(MemberStatus::None | MemberStatus::Deleted)))
    }

    /// The local floor that applies to a member row; `None` for a head.
    pub(super) fn floor_of(&self, key: &ObjectKey) -> Option<Stamp> {
        key.is_member().then(|| self.rows.floor_of(key))
    }

    /// Whether a row has neither visible data nor metadata that a late update may still need.
    pub(super) fn is_garbage(&self, key: &ObjectKey, state: &ObjectState, wall: WallTime) -> bool {
        if state.entries().is_empty() {
            return is_dead(state, wall);
        }
        is_past_retention(state, wall) && self.is_invisible(key, state, wall)
    }

    pub(super) fn is_invisible(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        wall: WallTime,
    ) -> bool {
        if let Some(floor) = self.floor_of(key) {
            return member_value(state, floor).is_none();
        }
        let head = Head::from_state(state);
        let has_plain = state.siblings().iter().any(|sibling| sibling.live(wall).is_some());
        let is_empty = || {
            head.container(wall).is_some() && self.member_status(key, &head) == MemberStatus::None
        };
        !has_plain && (head.live(wall).is_none() || is_empty())
    }

    /// Whether the object's other rows allow a round to collect or compact this row. A member is dropped only
    /// if every owner has the head that deletes it. A head is dropped only after its members, which would
    /// otherwise reappear when the key is reused.
    pub(super) fn allows_collecting(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        wall: WallTime,
    ) -> bool {
        // Wait out the retention period. Otherwise an owner with a fast clock would be the only one to drop
        // the row, and would get it back in the next exchange.
        if !is_past_retention(state, wall) && self.is_invisible(key, state, wall) {
            return false;
        }
        if key.is_member() {
            let is_compactable = state.entries().len().max(state.vector().len()) > PRUNE_THRESHOLD;
            return is_compactable || self.is_garbage(key, state, wall);
        }
        let head = Head::from_state(state);
        match self.member_status(key, &head) {
            MemberStatus::None => true,
            MemberStatus::Some => !head.has_expired(wall),
            MemberStatus::Deleted | MemberStatus::Unknown => false,
        }
    }

    /// Whether readers see a typed value in addition to the plain ones.
    pub(super) fn has_typed_sibling(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        wall: WallTime,
    ) -> bool {
        if state.entries().is_empty() || state.rule() != ConflictRule::Siblings {
            return false;
        }
        let head = Head::from_state(state);
        // A plain number that serves as the counter's base is not a separate sibling.
        let is_separate = |value: &Document| {
            !matches!(value, Document::Counter(_)) || counter_base(state).is_none()
        };
        head.live(wall).is_some_and(is_separate)
            && (head.container(wall).is_none()
                || self.member_status(key, &head) == MemberStatus::Some)
    }
}

#[cfg(test)]
mod tests;
