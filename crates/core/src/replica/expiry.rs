//! Frees the bytes of expired values and deleted members (rule 25, garbage).

use std::collections::BTreeSet;
use std::time::Duration;

use super::collecting::{Collector, STRONG_TOMBSTONE_TTL};
use super::decode_record;
use super::marks::{Extent, Marks, PassStep};
use super::rows::Rows;
use crate::encoded::EncodedState;
use crate::object::{ObjectKey, ObjectState, StrongState};
use crate::protocol::effect::DiskLevel;
use crate::protocol::store::{Due, Keyspace, ReadStore};
use crate::time::{Stamp, WallTime};
use crate::token::{Partition, PartitionCount};
use crate::types::{Head, retention_end, without_deleted};

/// Delay before revisiting an expired object that couldn't be freed.
const RETRY_AFTER: Duration = Duration::from_secs(8);

/// Maximum number of strong keys returned per step.
const MAX_STRONG_KEYS: usize = 64;

/// Typed values up to this size, such as counters, keep their bytes until their row is dropped.
const LARGE_HEAD_BYTES: usize = 1024;

/// The result of one expiry step.
#[derive(Clone, Debug, Default)]
pub struct ExpiryOutcome {
    /// Strong keys that have expired here. Only a majority can delete them.
    pub strong_keys: Vec<ObjectKey>,
    /// How many bytes were read.
    pub bytes: u64,
}

/// When a row or partition is due for expiry and for collection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DueTimes {
    pub(super) expire: Option<WallTime>,
    pub(super) collect: Option<WallTime>,
}

impl DueTimes {
    /// Computes a row's due times without consulting related rows.
    pub(super) fn for_row(
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        now: WallTime,
    ) -> Self {
        if encoded.is_strong() {
            let strong = StrongState::decode(encoded.as_bytes()).unwrap_or_default();
            let is_deleted = strong.value().is_none() && strong.fence == 0;
            return Self {
                expire: strong.value().and_then(|value| value.metadata.expires_at),
                collect: is_deleted.then(|| strong.written_at.after(STRONG_TOMBSTONE_TTL)),
            };
        }
        if state.entries().is_empty() {
            let expiry = state.last_expiry();
            let collect = expiry.filter(|expiry| *expiry <= now).map(|_| now);
            return Self { expire: expiry.filter(|_| state.has_values()), collect };
        }
        if key.is_member() {
            return Self {
                expire: None,
                collect: (!state.has_values()).then(|| retention_end(state)),
            };
        }
        let head = Head::from_state(state);
        if head.is_deleted {
            let retained_until = retention_end(state);
            let collect = head.expires_at.map_or(retained_until, |at| at.min(retained_until));
            return Self { expire: None, collect: Some(collect) };
        }
        let dropped_at = || head.row_expiry(state).map(|at| at.max(retention_end(state)));
        Self { expire: None, collect: cleared_at(&head, state).or_else(dropped_at) }
    }
}

/// The earliest time at which a collection round may delete a head's value. `None` if the value never expires
/// or is simply dropped with its row.
pub(super) fn cleared_at(head: &Head, state: &ObjectState) -> Option<WallTime> {
    if head.is_deleted {
        // The delete may have missed members.
        return head.expires_at;
    }
    if state.entries().is_empty() || !state.has_values() {
        return None;
    }
    let expiry = head.row_expiry(state).filter(|_| head.has_any_value(state))?;
    let (siblings, entries) = (state.siblings().iter(), state.entries().iter());
    let keeps_row = siblings.clone().any(|sibling| sibling.live(expiry).is_some());
    let sizes =
        siblings.map(|item| item.content.bytes()).chain(entries.map(|item| item.cell.bytes()));
    let is_large = state.has_collection_head() || sizes.sum::<usize>() > LARGE_HEAD_BYTES;
    (is_large || keeps_row).then_some(expiry)
}

/// The extent to mark for a row. Collections are marked by row, since a leaf mark would make a pass read all
/// their members.
pub(super) fn extent_of(key: &ObjectKey, state: &ObjectState) -> Extent {
    let has_members = || {
        state.may_have_members() && Head::from_state(state).container(WallTime::default()).is_some()
    };
    if key.is_member() || has_members() { Extent::Row } else { Extent::Leaf }
}

/// Finds expired values and deleted members. Runs on every replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expiry {
    marks: Marks,
}

/// One step of the expiry passes.
pub(super) struct ExpiryStep<'a> {
    pass: PassStep<'a>,
    disk: DiskLevel,
    strong_keys: Vec<ObjectKey>,
    /// The head of the last member visited, and its floor on disk.
    last_floor: Option<(ObjectKey, Stamp)>,
}

impl<'a> ExpiryStep<'a> {
    pub(super) const fn new(pass: PassStep<'a>, disk: DiskLevel) -> Self {
        Self { pass, disk, strong_keys: Vec::new(), last_floor: None }
    }
}

impl Expiry {
    pub(crate) const fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(super) fn set_owned(&mut self, partitions: PartitionCount, owned: &BTreeSet<Partition>) {
        self.marks.set_owned(partitions, owned);
    }

    /// Schedules rows to be checked for expiry.
    pub(super) fn mark(&mut self, key: &ObjectKey, extent: Extent, due: WallTime) {
        self.marks.add(key.token(), extent, due);
    }

    pub(super) fn mark_partition(&mut self, partition: Partition, due: WallTime) {
        self.marks.cover(partition, due);
    }

    /// Starts a pass over the partition's marks that are due by `cutoff`, unless a pass is already running.
    pub(crate) fn start_pass(&mut self, partition: Partition, cutoff: WallTime) {
        self.marks.start_pass(partition, cutoff);
    }

    /// Returns the next marked row, or `None` once the step reaches its limits or runs out of rows.
    pub(super) fn next_row(
        &mut self,
        step: &mut ExpiryStep<'_>,
        rows: &Rows<'_>,
    ) -> Option<(ObjectKey, EncodedState)> {
        if step.strong_keys.len() >= MAX_STRONG_KEYS {
            return None;
        }
        step.pass.next_row(&mut self.marks, rows)
    }

    /// Returns the row with its expired or deleted values stripped, or `None` if nothing can be freed yet.
    /// Reschedules the row if it has values to free later.
    pub(super) fn strip(
        &mut self,
        step: &mut ExpiryStep<'_>,
        key: &ObjectKey,
        encoded: &EncodedState,
        now: WallTime,
        collector: &mut Collector,
        store: &dyn ReadStore,
    ) -> Option<ObjectState> {
        let state = encoded.decode().ok()?;
        if key.is_member() {
            let floor = durable_floor(key, &mut step.last_floor, store);
            return without_deleted(&state, floor)
                .filter(|_| !self.postpone_if_full(step, key, now));
        }
        let expiry = DueTimes::for_row(key, encoded, &state, now).expire?;
        if expiry > now {
            self.mark(key, extent_of(key, &state), expiry);
            return None;
        }
        if self.postpone_if_full(step, key, now) {
            return None;
        }
        let is_plain = !encoded.is_strong();
        // Legacy objects are never stripped, because their version depends on their values (safety rule 21).
        if is_plain && !key.bucket().is_strong() {
            return Some(state.stripped());
        }
        self.mark(key, extent_of(key, &state), now.after(RETRY_AFTER));
        if is_plain {
            collector.mark(key, Extent::Leaf, now);
        } else {
            step.strong_keys.push(key.clone());
        }
        None
    }

    /// Reschedules a row if the disk has no room to rewrite it. Returns whether it did.
    fn postpone_if_full(&mut self, step: &ExpiryStep<'_>, key: &ObjectKey, now: WallTime) -> bool {
        let is_full = !step.disk.fits_tombstone(key);
        if is_full {
            self.mark(key, Extent::Leaf, now.after(RETRY_AFTER));
        }
        is_full
    }

    pub(super) fn finish(&mut self, step: ExpiryStep<'_>) -> ExpiryOutcome {
        for &(token, due) in &step.pass.skipped {
            if let Due::Expiry(at) = due {
                self.marks.add(token, Extent::Leaf, at);
            }
        }
        ExpiryOutcome { strong_keys: step.strong_keys, bytes: step.pass.finish(&mut self.marks) }
    }
}

/// Reads the floor of a member's head from disk, since an unsynced floor could be lost in a crash. `last`
/// caches the previous lookup.
fn durable_floor(
    member: &ObjectKey,
    last: &mut Option<(ObjectKey, Stamp)>,
    store: &dyn ReadStore,
) -> Stamp {
    if let Some((_, floor)) = last.as_ref().filter(|(head, _)| member.is_member_of(head)) {
        return *floor;
    }
    let head = member.head();
    let record = store.get(Keyspace::Objects, head.store_key().as_bytes()).ok().flatten();
    let state =
        record.and_then(|record| decode_record(head.store_key(), &record).ok()?.1.decode().ok());
    last.insert((head, state.map(|state| Head::from_state(&state).floor).unwrap_or_default())).1
}

#[cfg(test)]
mod tests;
