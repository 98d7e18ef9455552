//! Marks the rows that will become garbage, and frees the bytes of expired values and deleted members (rule 25, garbage).

use std::ops::ControlFlow;
use std::time::Duration;

use super::collecting::{STRONG_TOMBSTONE_TTL, is_compactable};
use super::marks::{Extent, GcTask};
use super::trees::OldState;
use super::{NewState, Replica, WriteCause, decode_record};
use crate::encoded::EncodedState;
use crate::object::{ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::effect::Effects;
use crate::protocol::store::{Keyspace, ReadStore};
use crate::time::{Stamp, WallTime};
use crate::token::Partition;
use crate::types::{Head, retention_end, without_deleted};

/// Delay before revisiting an expired object that couldn't be freed.
const RETRY_AFTER: Duration = Duration::from_secs(8);

/// Maximum number of strong keys returned per step.
const MAX_STRONG_KEYS: usize = 64;

/// Typed values up to this size, such as counters, keep their bytes until their row is dropped.
const LARGE_HEAD_BYTES: usize = 1024;

/// The result of one step.
#[derive(Clone, Debug, Default)]
pub struct ExpiryOutcome {
    /// Strong keys that have expired here. Only a majority can delete them.
    pub strong_keys: Vec<ObjectKey>,
    /// How many bytes were read.
    pub bytes: u64,
}

/// When a row is due for expiry and for collection, based on the row alone.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DueTimes {
    expire: Option<WallTime>,
    pub(super) collect: Option<WallTime>,
}

impl DueTimes {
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
        let dropped_at =
            || Head::from_state(state).row_expiry(state).map(|at| at.max(retention_end(state)));
        Self { expire: None, collect: cleared_at(key, state).or_else(dropped_at) }
    }
}

/// The time from which a collection round deletes a head's value. `None` if the value never expires, or is
/// simply dropped with its row.
pub(super) fn cleared_at(key: &ObjectKey, state: &ObjectState) -> Option<WallTime> {
    if key.is_member() || state.entries().is_empty() || !state.has_values() {
        return None;
    }
    let head = Head::from_state(state);
    let expiry = head.row_expiry(state).filter(|_| head.has_any_value(state))?;
    let (siblings, entries) = (state.siblings().iter(), state.entries().iter());
    let keeps_row = siblings.clone().any(|sibling| sibling.live(expiry).is_some());
    let sizes =
        siblings.map(|item| item.content.bytes()).chain(entries.map(|item| item.cell.bytes()));
    let is_large =
        head.container(WallTime::default()).is_some() || sizes.sum::<usize>() > LARGE_HEAD_BYTES;
    (is_large || keeps_row).then_some(expiry)
}

/// The extent to mark for a row. Collections are marked by row, since a leaf mark would make a pass read all
/// their members.
pub(super) fn extent_of(key: &ObjectKey, state: &ObjectState) -> Extent {
    let has_members = || Head::from_state(state).container(WallTime::default()).is_some();
    if key.is_member() || has_members() { Extent::Row } else { Extent::Leaf }
}

impl Replica {
    /// Sets the marks for a state that is being written.
    #[inline]
    pub(super) fn mark_written(&mut self, key: &ObjectKey, before: &OldState, after: NewState<'_>) {
        let was_typed =
            matches!(before, OldState::State(old) if ObjectState::is_typed(old.as_bytes()));
        if was_typed
            || ObjectState::is_permanent(after.encoded.as_bytes(), PRUNE_THRESHOLD) != Ok(true)
        {
            self.mark_decoded(key, before, after);
        }
    }

    #[inline(never)]
    fn mark_decoded(&mut self, key: &ObjectKey, before: &OldState, after: NewState<'_>) {
        let lazily_decoded = after.decoded.is_none().then(|| after.encoded.decode().ok()).flatten();
        let Some(state) = after.decoded.or(lazily_decoded.as_ref()) else { return };
        let now = self.changes.now.wall;
        self.mark_row(key, after.encoded, state, now);
        if let OldState::State(old) = before
            && !key.is_member()
            && ObjectState::is_typed(old.as_bytes())
            && let Ok(old) = old.decode().map(|old| Head::from_state(&old))
            && old.container(WallTime::default()).is_some()
            && Head::from_state(state).floor > old.floor
        {
            self.add_mark(GcTask::Expire, key, Extent::Members, now);
        }
    }

    pub(super) fn mark_row(
        &mut self,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        now: WallTime,
    ) {
        let DueTimes { expire, collect } = DueTimes::for_row(key, encoded, state, now);
        let collect = if is_compactable(state) { Some(now) } else { collect };
        for (task, due) in [(GcTask::Expire, expire), (GcTask::Collect, collect)] {
            if let Some(due) = due {
                self.add_mark(task, key, extent_of(key, state), due);
            }
        }
    }

    /// Runs one step of the expiry passes. Unless `may_strip` is set, plain values are left for collection.
    pub fn expire(
        &mut self,
        safe_time: impl Fn(&ObjectKey) -> WallTime,
        may_strip: bool,
        partitions: &[Partition],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> ExpiryOutcome {
        let (mut strong_keys, mut last_floor) = (Vec::new(), None);
        let bytes =
            self.visit_marked((GcTask::Expire, partitions), store, |replica, key, encoded| {
                let Ok(state) = encoded.decode() else { return ControlFlow::Continue(()) };
                let now = safe_time(&key);
                let stripped = if key.is_member() {
                    without_deleted(&state, durable_floor(&key, &mut last_floor, store))
                } else if replica.has_expired(&key, &encoded, &state, now) {
                    let is_plain = !encoded.is_strong();
                    // The version of a legacy object depends on its values (rule 21).
                    if is_plain && may_strip && !key.bucket().is_strong() {
                        Some(state.stripped())
                    } else {
                        replica.add_mark(
                            GcTask::Expire,
                            &key,
                            extent_of(&key, &state),
                            now.after(RETRY_AFTER),
                        );
                        if is_plain {
                            replica.add_mark(GcTask::Collect, &key, Extent::Leaf, now);
                        } else {
                            strong_keys.push(key.clone());
                        }
                        None
                    }
                } else {
                    None
                };
                if let Some(state) =
                    stripped.filter(|_| !replica.quarantine.contains(key.store_key()))
                {
                    let cause =
                        if key.is_member() { WriteCause::Maintenance } else { WriteCause::Changed };
                    let new_encoded = EncodedState::from_state(&state);
                    replica.write_state(
                        &key,
                        &OldState::State(encoded),
                        Some(NewState::new(&new_encoded, &state)),
                        cause,
                        out,
                    );
                }
                if strong_keys.len() < MAX_STRONG_KEYS {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
        ExpiryOutcome { strong_keys, bytes }
    }

    /// Whether an object's values have expired. If they expire later, marks the object again.
    fn has_expired(
        &mut self,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        now: WallTime,
    ) -> bool {
        let Some(expiry) = DueTimes::for_row(key, encoded, state, now).expire else { return false };
        let has_expired = expiry <= now;
        if !has_expired {
            self.add_mark(GcTask::Expire, key, extent_of(key, state), expiry);
        }
        has_expired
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
