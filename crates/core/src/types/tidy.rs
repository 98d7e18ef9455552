//! What a collection round does to a row on which all owners agree (rule 13), so that it does not grow with the actors
//! and clients that have ever written it.

use std::collections::{BTreeMap, BTreeSet};

use super::row::Row;
use super::{REMEMBERED, runs};
use crate::identity::ActorId;
use crate::object::{Cell, Entry, ObjectState, Slot, Step, Writer};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

fn is_old(stamp: Stamp, wall: WallTime) -> bool {
    stamp.wall().after(REMEMBERED) <= wall
}

/// From when on a row [is spent](is_spent).
pub fn spent_at(state: &ObjectState) -> WallTime {
    let newest = state.entries().iter().map(|entry| entry.stamp).max();
    newest.map_or_else(WallTime::default, |stamp| stamp.wall().after(REMEMBERED))
}

/// A member's row without the values that were deleted with its object; none if it has no such values. A row with
/// increments stays as it is, since their writers may repeat them.
pub fn without_deleted(state: &ObjectState, floor: Stamp) -> Option<ObjectState> {
    let is_deleted = |entry: &Entry| entry.cell.is_value() && entry.since <= floor;
    let entries = state.entries();
    if !entries.iter().any(is_deleted) || entries.iter().any(|it| matches!(it.cell, Cell::Count(_)))
    {
        return None;
    }
    let mut state = state.clone();
    state.take_entries(is_deleted);
    Some(state)
}

/// Whether all entries are so old that no update which they concern can still arrive.
pub fn is_spent(state: &ObjectState, wall: WallTime) -> bool {
    state.entries().iter().all(|entry| is_old(entry.stamp, wall))
}

/// The row with one sum in place of the runs that have ended; none if there is nothing to gain. `floor` is that of a
/// member's head, and `live` are the actors that still mint.
///
/// Only one node may do this in a round, since two sums would both count. It must not prune the vector in the same
/// round, or a replica that still has the runs would bring them back.
pub fn tidied(
    state: &ObjectState,
    (floor, wall): (Option<Stamp>, WallTime),
    live: &BTreeSet<ActorId>,
    mut mint: impl FnMut() -> Dot,
) -> Option<ObjectState> {
    let row = Row::of(state, floor);
    let mut ended: BTreeMap<&Slot, Vec<&Entry>> = BTreeMap::new();
    let mut going_on = BTreeSet::new();
    let steps = || {
        state.entries().iter().filter_map(|entry| match entry.cell {
            Cell::Count(step) => Some((entry, step)),
            _ => None,
        })
    };
    for (entry, step) in steps() {
        let goes_on = match step.writer {
            Writer::Node => live.contains(&entry.dot.actor),
            Writer::Client => !is_old(entry.stamp, wall),
            Writer::Folded => false,
        };
        going_on.extend(goes_on.then_some(step.run));
    }
    for (entry, _) in steps().filter(|(_, step)| !going_on.contains(&step.run)) {
        ended.entry(&entry.slot).or_default().push(entry);
    }
    let mut tidy = with_shorter_markers(state, wall, &mut mint);
    for (slot, entries) in ended.into_iter().filter(|(_, entries)| entries.len() > 1) {
        let tidy = tidy.get_or_insert_with(|| state.clone());
        tidy.take_entries(|entry| entries.iter().any(|ended| ended.dot == entry.dot));
        let counting = || entries.iter().copied().filter(|entry| row.counts(entry));
        let Some(total) = row.sum(counting()) else { continue };
        // No delete so far has seen these increments, and any that sees them from now on has seen this stamp.
        let stamp = counting()
            .map(|entry| entry.stamp)
            .fold(row.cleared_upto(slot.as_ref()).next(), Stamp::max);
        let since = counting().map(|entry| entry.since).max().unwrap_or_default();
        let dot = mint();
        let cell = Cell::Count(Step {
            writer: Writer::Folded,
            run: runs::id(dot, slot.as_ref()),
            sequence: 1,
            total,
        });
        tidy.add_entry(Entry { dot, stamp, since, slot: slot.clone(), cell });
    }
    tidy
}

/// The row without the deleted runs that have ended; none if it has no such runs. All replicas know of the deletes, so no
/// node continues a run that has no entry. A client may do so until its id is too old.
fn with_shorter_markers(
    state: &ObjectState,
    wall: WallTime,
    mut mint: impl FnMut() -> Dot,
) -> Option<ObjectState> {
    let present = runs::present(state);
    let is_needed = |(step, at): &(Step, Stamp)| {
        present.contains(&step.run) || step.writer == Writer::Client && !is_old(*at, wall)
    };
    if runs::deleted(state).all(is_needed) {
        return None;
    }
    let mut tidy = state.clone();
    for mut marker in tidy.take_entries(|entry| entry.cell.is_marker()) {
        if let Cell::Cleared { steps, .. } = &mut marker.cell {
            steps.retain(is_needed);
        }
        tidy.add_entry(Entry { dot: mint(), ..marker });
    }
    Some(tidy)
}
