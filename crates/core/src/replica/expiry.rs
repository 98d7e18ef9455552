//! Marks the rows that will become garbage, and frees the bytes of expired values and deleted members (rule 25, garbage).

use std::ops::ControlFlow;
use std::time::Duration;

use super::collecting::{STRONG_DELETION_KEPT, may_be_tidied};
use super::marks::{Chore, Extent};
use super::trees::Before;
use super::{After, Cause, Replica, decode_record};
use crate::encoded::EncodedState;
use crate::object::{ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::LONG_VECTOR;
use crate::protocol::effect::Effects;
use crate::protocol::store::{Keyspace, ReadStore};
use crate::time::{Stamp, WallTime};
use crate::token::Partition;
use crate::types::{Head, spent_at, without_deleted};

/// When an expired object that can't be freed now is visited again.
const RETRY_AFTER: Duration = Duration::from_secs(8);

/// The most strong keys that one step finds.
const MAX_STRONG_KEYS: usize = 64;

/// A smaller typed value, such as a counter, keeps its bytes until its row is dropped.
const LARGE_HEAD_BYTES: usize = 1024;

/// The result of one step.
#[derive(Clone, Debug, Default)]
pub struct Expired {
    /// Strong keys that have expired here. Only a majority can delete them.
    pub strong_keys: Vec<ObjectKey>,
    /// How many bytes were read.
    pub bytes: u64,
}

/// When a row needs each chore, as far as the row itself tells.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Due {
    expire: Option<WallTime>,
    pub(super) collect: Option<WallTime>,
}

impl Due {
    pub(super) fn of(
        key: &ObjectKey,
        (encoded, state): (&EncodedState, &ObjectState),
        now: WallTime,
    ) -> Self {
        if encoded.is_strong() {
            let strong = StrongState::decode(encoded.as_bytes()).unwrap_or_default();
            let is_deleted = strong.value().is_none() && strong.fence == 0;
            return Self {
                expire: strong.value().and_then(|value| value.metadata.expires_at),
                collect: is_deleted.then(|| strong.written.after(STRONG_DELETION_KEPT)),
            };
        }
        if state.entries().is_empty() {
            let expiry = state.last_expiry();
            let collect = expiry.filter(|expiry| *expiry <= now).map(|_| now);
            return Self { expire: expiry.filter(|_| state.has_values()), collect };
        }
        if key.is_member() {
            return Self { expire: None, collect: (!state.has_values()).then(|| spent_at(state)) };
        }
        let dropped_at = || Head::of(state).expiry_of_row(state).map(|at| at.max(spent_at(state)));
        Self { expire: None, collect: cleared_at(key, state).or_else(dropped_at) }
    }
}

/// From when on a collection round deletes the value in a head. None if it never expires, or simply goes with its row.
pub(super) fn cleared_at(key: &ObjectKey, state: &ObjectState) -> Option<WallTime> {
    if key.is_member() || state.entries().is_empty() || !state.has_values() {
        return None;
    }
    let head = Head::of(state);
    let expiry = head.expiry_of_row(state).filter(|_| head.has_any_value(state))?;
    let (siblings, entries) = (state.siblings().iter(), state.entries().iter());
    let keeps_row = siblings.clone().any(|sibling| sibling.live(expiry).is_some());
    let sizes = siblings.map(|it| it.content.bytes()).chain(entries.map(|it| it.cell.bytes()));
    let is_large =
        head.container(WallTime::default()).is_some() || sizes.sum::<usize>() > LARGE_HEAD_BYTES;
    (is_large || keeps_row).then_some(expiry)
}

/// A leaf would make a pass read all members of a collection for the sake of one row.
pub(super) fn extent_of(key: &ObjectKey, state: &ObjectState) -> Extent {
    let has_members = || Head::of(state).container(WallTime::default()).is_some();
    if key.is_member() || has_members() { Extent::Row } else { Extent::Leaf }
}

impl Replica {
    /// Sets the marks for a state that is being written.
    #[inline]
    pub(super) fn mark_written(&mut self, key: &ObjectKey, before: &Before, after: After<'_>) {
        let was_typed =
            matches!(before, Before::State(old) if ObjectState::is_typed(old.as_bytes()));
        if was_typed || ObjectState::is_permanent(after.encoded.as_bytes(), LONG_VECTOR) != Ok(true)
        {
            self.mark_decoded(key, before, after);
        }
    }

    #[inline(never)]
    fn mark_decoded(&mut self, key: &ObjectKey, before: &Before, after: After<'_>) {
        let late = after.decoded.is_none().then(|| after.encoded.decode().ok()).flatten();
        let Some(state) = after.decoded.or(late.as_ref()) else { return };
        let now = self.changes.now.wall;
        self.mark_row(key, (after.encoded, state), now);
        if let Before::State(old) = before
            && !key.is_member()
            && ObjectState::is_typed(old.as_bytes())
            && let Ok(old) = old.decode().map(|old| Head::of(&old))
            && old.container(WallTime::default()).is_some()
            && Head::of(state).floor > old.floor
        {
            self.add_mark(Chore::Expire, (key, Extent::Members), now);
        }
    }

    pub(super) fn mark_row(
        &mut self,
        key: &ObjectKey,
        row: (&EncodedState, &ObjectState),
        now: WallTime,
    ) {
        let Due { expire, collect } = Due::of(key, row, now);
        let collect = if may_be_tidied(row.1) { Some(now) } else { collect };
        for (chore, due) in [(Chore::Expire, expire), (Chore::Collect, collect)] {
            if let Some(due) = due {
                self.add_mark(chore, (key, extent_of(key, row.1)), due);
            }
        }
    }

    /// Takes one step of the passes for expired values. Without `may_strip`, plain values wait for collection.
    pub fn expire(
        &mut self,
        (safe_time, may_strip): (impl Fn(&ObjectKey) -> WallTime, bool),
        partitions: &[Partition],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Expired {
        let (mut strong_keys, mut last_floor) = (Vec::new(), None);
        let bytes =
            self.visit_marked((Chore::Expire, partitions), store, |replica, key, encoded| {
                let Ok(state) = encoded.decode() else { return ControlFlow::Continue(()) };
                let now = safe_time(&key);
                let freed = if key.is_member() {
                    without_deleted(&state, durable_floor(&key, &mut last_floor, store))
                } else if replica.has_expired(&key, (&encoded, &state), now) {
                    let is_plain = !encoded.is_strong();
                    // The version of a legacy object depends on its values (rule 21).
                    if is_plain && may_strip && !key.bucket().is_strong() {
                        Some(state.stripped())
                    } else {
                        replica.add_mark(
                            Chore::Expire,
                            (&key, extent_of(&key, &state)),
                            now.after(RETRY_AFTER),
                        );
                        if is_plain {
                            replica.add_mark(Chore::Collect, (&key, Extent::Leaf), now);
                        } else {
                            strong_keys.push(key.clone());
                        }
                        None
                    }
                } else {
                    None
                };
                if let Some(state) = freed.filter(|_| !replica.quarantine.holds(key.store_key())) {
                    let cause = if key.is_member() { Cause::Upkeep } else { Cause::Changed };
                    let smaller = EncodedState::of(&state);
                    replica.write_state(
                        &key,
                        &Before::State(encoded),
                        Some(After::of(&smaller, &state)),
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
        Expired { strong_keys, bytes }
    }

    /// Whether an object's bytes are due to go. One that expires later is marked again.
    fn has_expired(
        &mut self,
        key: &ObjectKey,
        row: (&EncodedState, &ObjectState),
        now: WallTime,
    ) -> bool {
        let Some(expiry) = Due::of(key, row, now).expire else { return false };
        let has_expired = expiry <= now;
        if !has_expired {
            self.add_mark(Chore::Expire, (key, extent_of(key, row.1)), expiry);
        }
        has_expired
    }
}

/// The floor of a member's head on disk, since a crash could take back a newer one. `last` remembers the previous head.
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
    last.insert((head, state.map(|state| Head::of(&state).floor).unwrap_or_default())).1
}

#[cfg(test)]
mod tests;
