//! The expiry of a typed value, which is an entry in its head (safety rule 24).
//!
//! The newest entry wins, unless it is an *initial* one: an update found no value, and gave the new one an expiry. That
//! update may have missed a value. For example, a cart is renewed for 30 days, and a client that is cut off from it adds an
//! item, with the bucket's time to live of one day. So an initial expiry yields to any later one.
//!
//! A permanent value may have no entry. It wins only where [`has_value_without_entry`] can recognise it.

use std::cmp::Reverse;

use smallvec::SmallVec;

use super::counter_base::CounterBase;
use super::row::{Head, Row};
use super::{Change, Edit, head_rank};
use crate::object::{Cell, Container, Entry, ObjectState};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// The tie number of a head whose writer has seen the collection's expiry.
pub(super) const SAW_EXPIRY: u32 = 1;
/// The tie number of any other head that a fallback has minted. Its writer may have missed the expiry.
pub(super) const MAY_HAVE_MISSED_EXPIRY: u32 = 2;
/// The tie number of an initial expiry whose writer has seen earlier writes, such as a delete.
const INITIAL: u32 = 1;
/// The tie number of an initial expiry whose writer has seen no write at all.
const INITIAL_IN_NEW_ROW: u32 = 2;

/// Marks the expiry that `change` has just written with `stamp`, if it is an initial one. Needs the third data format.
pub(crate) fn mark_initial_expiry(
    row: &mut ObjectState,
    change: &Change,
    first_dot: Dot,
    stamp: Stamp,
    was_unwritten: bool,
) {
    let is_replacement = matches!(change.edits.first(), Some(Edit::Clear(None) | Edit::Delete(_)));
    if change.expires_at.is_none() || is_replacement {
        return;
    }
    // A second entry is one that the writer has seen, and means to override.
    if row.entries().iter().filter(|entry| is_expiry(entry)).count() > 1 {
        return;
    }
    let mut fresh = row.fresh_entries(first_dot);
    if let Some(entry) = fresh.find(|entry| is_expiry(entry) && entry.stamp == stamp) {
        entry.tie = if was_unwritten { INITIAL_IN_NEW_ROW } else { INITIAL };
    }
}

/// Removes the initial expiries that a permanent collection overrules. Only its head's entry shows that it is permanent, and
/// the next command replaces that entry.
pub(super) fn remove_overruled(row: &mut ObjectState) {
    let is_initial = |entry: &Entry| is_expiry(entry) && entry.tie == INITIAL_IN_NEW_ROW;
    if row.has_collection_head() && row.entries().iter().any(is_initial) && is_permanent(row) {
        row.take_entries(is_initial);
    }
}

/// Whether the row has a typed value without an expiry. Any expiry entry is then that of another value.
pub(super) fn is_permanent(state: &ObjectState) -> bool {
    let head = Head::from_state(state);
    head.value.is_some() && head.expires_at.is_none()
}

/// When the row's value expires. `base` is the number from which it counts, if it is a counter.
pub(super) fn of_value(
    state: &ObjectState,
    row: &Row<'_>,
    container: Option<Container>,
    base: Option<CounterBase<'_>>,
) -> Option<WallTime> {
    let mut expiries: SmallVec<[_; 2]> = applicable(state, container)
        .filter(|(entry, _)| !began_anew_after(state, row, entry.stamp))
        .collect();
    expiries.sort_unstable_by_key(|(entry, _)| Reverse((entry.stamp, entry.dot)));
    let of_base = base.and_then(|base| base.expires_at);
    let Some(&(_, mut expires_at)) = expiries.first() else { return of_base };
    for &(entry, at) in &expiries {
        expires_at = later(expires_at, at);
        if entry.tie == 0 {
            return expires_at;
        }
    }
    let stamps = expiries.iter().map(|(entry, _)| entry.stamp);
    if expiries.iter().all(|(entry, _)| entry.tie == INITIAL_IN_NEW_ROW)
        && has_value_without_entry(row, base, &stamps)
    {
        return later(expires_at, of_base);
    }
    expires_at
}

/// The stamp and time of the newest expiry entry that applies to a counter.
pub(super) fn newest_of_counter(state: &ObjectState) -> Option<(Stamp, Option<WallTime>)> {
    let newest = applicable(state, None).max_by_key(|(entry, _)| (entry.stamp, entry.dot));
    newest.map(|(entry, at)| (entry.stamp, at))
}

const fn is_expiry(entry: &Entry) -> bool {
    matches!(entry.cell, Cell::Expiry(_))
}

/// `None` means never.
fn later(a: Option<WallTime>, b: Option<WallTime>) -> Option<WallTime> {
    Some(a?.max(b?))
}

/// The expiry entries that apply to a value of this container type, with their times.
fn applicable(
    state: &ObjectState,
    container: Option<Container>,
) -> impl Iterator<Item = (&Entry, Option<WallTime>)> {
    let scopes = [Some(Stamp::default()), container.map(head_rank::expiry_scope)];
    state.entries().iter().filter_map(move |entry| match entry.cell {
        Cell::Expiry(at) if scopes.contains(&Some(entry.since)) => Some((entry, at)),
        _ => None,
    })
}

/// Whether a part of the value was created without an expiry entry, by none of the updates with these stamps.
fn has_value_without_entry(
    row: &Row<'_>,
    base: Option<CounterBase<'_>>,
    creations: &(impl Iterator<Item = Stamp> + Clone),
) -> bool {
    let is_older = |stamp: Stamp| creations.clone().all(|creation| stamp < creation);
    let has_no_entry = |entry: &Entry| match entry.cell {
        Cell::Head(_) => {
            entry.tie == 0 && creations.clone().all(|creation| entry.stamp != creation)
        }
        Cell::Count(_) => is_older(entry.since),
        _ => false,
    };
    base.is_some_and(|base| is_older(base.stamp())) || row.live_entries().any(has_no_entry)
}

/// Whether a delete has left the expiry with this stamp, and the value began after that delete. Its writer would have
/// removed the expiry, but couldn't see it: for example, only fallbacks were on its side of a split.
fn began_anew_after(state: &ObjectState, row: &Row<'_>, expiry: Stamp) -> bool {
    let began_after_delete = |entry: &Entry| {
        let is_head = matches!(entry.cell, Cell::Head(_));
        let deletes = state.entries().iter().filter(|mark| match mark.cell {
            Cell::Deleted(_) => is_head,
            Cell::Cleared { .. } => !is_head && mark.slot.is_none(),
            _ => false,
        });
        let began_at = if matches!(entry.cell, Cell::Count(_)) { entry.since } else { entry.stamp };
        let deleted_at = deletes.map(|mark| mark.stamp).max();
        deleted_at.is_some_and(|deleted_at| expiry < deleted_at && deleted_at <= began_at)
            && !(is_head && entry.tie == SAW_EXPIRY)
    };
    let mut live = row.live_entries().peekable();
    live.peek().is_some() && live.all(began_after_delete)
}
