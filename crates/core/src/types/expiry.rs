//! The expiry of a typed value, which is an entry in its head (safety rule 24).
//!
//! Writers that can't see each other leave several *settings*, which are replayed in the order of their stamps. A renewal or
//! a replacement overrides the earlier ones. An *initial* setting comes from an update that found no value, and may have
//! missed one. For example, a cart is renewed for 30 days, and a client that is cut off from it adds an item, with the
//! bucket's time to live of one day. So an initial setting never shortens a life.
//!
//! Most permanent values have no entry. Their setting is derived from the value entries that lack a [mark](marks).

mod marks;
mod predecessor;

use smallvec::SmallVec;

pub(crate) use self::marks::ExpiryMarks;
pub(super) use self::marks::is_initial;
pub(super) use self::predecessor::Predecessor;
use super::counter_base::{CounterBase, counter_base};
use super::head_rank;
use super::row::{Head, Row};
use crate::object::{Cell, Container, Entry, ObjectState};
use crate::time::{MAX_CLOCK_SKEW, Stamp, WallTime};

/// One writer's choice of the expiry.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    /// `None` means never.
    pub(super) expires_at: Option<WallTime>,
    stamp: Stamp,
    /// `None` for a counter's base, and for a value that was created without an entry.
    entry: Option<&'a Entry>,
}

impl Setting<'_> {
    /// The setting that holds if `next` is written after this one.
    fn followed_by(self, next: Self) -> Self {
        let next_wins = match (self.expires_at, next.expires_at) {
            _ if next.entry.is_some_and(|entry| !is_initial(entry)) => true,
            (None, _) => false,
            (Some(old), Some(new)) => new > old,
            // An update without an expiry keeps that of a value which is still alive.
            (Some(old), None) => old <= next.stamp.wall(),
        };
        if next_wins { next } else { self }
    }
}

/// Whether the row has a typed value without an expiry. Any expiry entry is then that of another value.
pub(super) fn is_permanent(state: &ObjectState) -> bool {
    let head = Head::from_state(state);
    head.value.is_some() && head.expires_at.is_none()
}

/// Whether a counter is permanent only because a writer without an expiry has overruled another. The evidence is an origin,
/// which a write or a fold may lose, so the result must be recorded first.
pub(super) fn is_overruled(state: &ObjectState) -> bool {
    let is_unmarked = |entry: &Entry| entry.cell.records_origin() && marks::is_missing(entry);
    let is_set = |entry: &Entry| matches!(entry.cell, Cell::Expiry(Some(_)));
    let is_derived = |setting: Setting<'_>| setting.entry.is_none() && setting.expires_at.is_none();
    state.entries().iter().any(is_unmarked)
        && (state.entries().iter().any(is_set) || has_expiring_base(state))
        && Head::with_expiry(state).1.is_some_and(is_derived)
}

pub(super) fn has_expiring_base(state: &ObjectState) -> bool {
    counter_base(state).is_some_and(|base| base.expires_at.is_some())
}

/// The setting that holds for the row's value. `base` is the number from which it counts, if it is a counter.
pub(super) fn of_value<'a>(
    state: &'a ObjectState,
    row: &Row<'_>,
    container: Option<Container>,
    base: Option<CounterBase<'_>>,
) -> Option<Setting<'a>> {
    let of_base =
        base.map(|base| Setting { expires_at: base.expires_at, stamp: base.origin, entry: None });
    let stored = stored(state, container, row.predecessor());
    let mut settings: SmallVec<[_; 4]> =
        stored.filter(|old| !began_anew_after(state, row, old.stamp)).collect();
    let times = of_base.iter().chain(&settings).filter_map(|setting| setting.expires_at);
    if let Some(earliest) = times.min() {
        settings.extend(creations_without_entry(row));
        let last = last_write_without_expiry(state, row);
        settings.extend(last.filter(|write| earliest <= write.stamp.wall()));
    }
    // A restore comes before the updates that it has missed, but can't date a counter back to them.
    settings.sort_unstable_by_key(|setting| {
        let is_restored = setting.entry.is_some_and(marks::is_restored);
        (!is_restored, setting.stamp, setting.entry.map(|entry| entry.dot))
    });
    of_base.into_iter().chain(settings).reduce(Setting::followed_by)
}

/// The stamp and time of the newest expiry entry that applies to a counter.
pub(super) fn newest_of_counter(state: &ObjectState) -> Option<(Stamp, Option<WallTime>)> {
    let order = |setting: &Setting<'_>| (setting.stamp, setting.entry.map(|entry| entry.dot));
    let newest = stored(state, None, Predecessor::find(state).as_ref()).max_by_key(order);
    newest.map(|newest| (newest.stamp, newest.expires_at))
}

/// The expiry entries that apply to a value of this container type.
fn stored<'a>(
    state: &'a ObjectState,
    container: Option<Container>,
    predecessor: Option<&Predecessor>,
) -> impl Iterator<Item = Setting<'a>> {
    let scopes = [Some(Stamp::default()), container.map(head_rank::expiry_scope)];
    state.entries().iter().filter_map(move |entry| match entry.cell {
        _ if predecessor.is_some_and(|old| old.has_entry(entry)) => None,
        Cell::Expiry(expires_at) if scopes.contains(&Some(entry.since)) => {
            Some(Setting { expires_at, stamp: entry.stamp, entry: Some(entry) })
        }
        _ => None,
    })
}

/// The settings of the writers that took the value for permanent. A collection doesn't record when it began, so it counts
/// as older than any expiry.
fn creations_without_entry<'a>(row: &Row<'_>) -> impl Iterator<Item = Setting<'a>> {
    row.live_entries().filter(|entry| marks::is_missing(entry)).map(|entry| Setting {
        expires_at: None,
        stamp: if entry.cell.records_origin() { entry.since } else { Stamp::default() },
        entry: None,
    })
}

/// The setting of the last writer that knew of no time to expire. For example, Ann's set expires at 12:00, while Bob has
/// his own beyond a split, and adds to it at 12:01. It is dated back, since a stamp may be ahead of its writer's clock.
fn last_write_without_expiry<'a>(state: &ObjectState, row: &Row<'_>) -> Option<Setting<'a>> {
    let names_never = |entry: &Entry| {
        marks::named_expiry(state, entry).is_some_and(|expiry| expiry.cell == Cell::Expiry(None))
    };
    let writes = row.live_entries().filter(|entry| marks::is_missing(entry) || names_never(entry));
    let last = writes.max_by_key(|entry| entry.stamp)?;
    let stamp = Stamp::at(last.stamp.wall().before(2 * MAX_CLOCK_SKEW));
    Some(Setting { expires_at: None, stamp, entry: None })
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
        let deleted_at = deletes.map(|mark| mark.stamp).max();
        deleted_at.is_some_and(|at| expiry < at && Some(at) <= began_by(state, entry))
    };
    let mut live = row.live_entries().peekable();
    live.peek().is_some() && live.all(began_after_delete)
}

/// A stamp at which the entry's value existed, as early as the row can tell.
fn began_by(state: &ObjectState, entry: &Entry) -> Option<Stamp> {
    if entry.cell.records_origin() {
        Some(entry.since)
    } else if marks::is_present(entry) {
        marks::named_expiry(state, entry).map(|expiry| expiry.stamp)
    } else {
        Some(entry.stamp)
    }
}

#[cfg(test)]
mod tests;
