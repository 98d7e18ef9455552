//! Row compaction, which keeps a row from growing with every actor and client that has ever written to it. It
//! runs during collection rounds, on rows that all owners agree on (safety rule 13).

use std::collections::{BTreeMap, BTreeSet};

use super::expiry::is_overruled;
use super::row::Row;
use super::{DEDUP_RETENTION, runs};
use crate::identity::ActorId;
use crate::object::{Cell, CounterStep, Entry, ObjectState, Slot, Writer};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

fn is_old(stamp: Stamp, wall: WallTime) -> bool {
    stamp.wall().after(DEDUP_RETENTION) <= wall
}

/// The time from which [`is_past_retention`] holds for a row.
pub fn retention_end(state: &ObjectState) -> WallTime {
    let newest = state.effective_entries().map(|entry| entry.stamp).max();
    newest.map_or_else(WallTime::default, |stamp| stamp.wall().after(DEDUP_RETENTION))
}

/// Strips a member row of the values that were deleted along with its object. Returns `None` if there is
/// nothing to strip. Rows with increments are left alone, since their writers may retry.
pub fn without_deleted(state: &ObjectState, floor: Stamp) -> Option<ObjectState> {
    let is_deleted = |entry: &Entry| entry.cell.is_value() && entry.since <= floor;
    let entries = state.entries();
    if !entries.iter().any(is_deleted)
        || entries.iter().any(|entry| matches!(entry.cell, Cell::Count(_)))
    {
        return None;
    }
    let mut state = state.clone();
    state.take_entries(is_deleted);
    Some(state)
}

/// Whether all entries are so old that no related update can still arrive.
pub fn is_past_retention(state: &ObjectState, wall: WallTime) -> bool {
    state.effective_entries().all(|entry| is_old(entry.stamp, wall))
}

/// Folds a row's ended runs into one sum. Returns `None` if nothing changes. For a member row, `floor` is the
/// head's floor. `live_actors` are the actors that still mint dots.
///
/// Only one node may compact a row per round, or the runs would be counted twice. That node must not prune
/// the version vector in the same round, or a replica that still has the runs would resurrect them.
pub fn compact_row(
    state: &ObjectState,
    floor: Option<Stamp>,
    wall: WallTime,
    live_actors: &BTreeSet<ActorId>,
    mut mint: impl FnMut() -> Dot,
) -> Option<ObjectState> {
    let row = Row::new(state, floor);
    // A sum has one origin, so the next write must first decide which of these values counts.
    if row.predecessor().is_some() || is_overruled(state) {
        return None;
    }
    let mut ended_by_slot: BTreeMap<&Slot, Vec<&Entry>> = BTreeMap::new();
    let mut active_runs = BTreeSet::new();
    let steps = || {
        state.entries().iter().filter_map(|entry| match entry.cell {
            Cell::Count(step) => Some((entry, step)),
            _ => None,
        })
    };
    for (entry, step) in steps() {
        let is_active = match step.writer {
            Writer::Node => live_actors.contains(&entry.dot.actor),
            Writer::Client => !is_old(entry.stamp, wall),
            Writer::Folded => false,
        };
        active_runs.extend(is_active.then_some(step.run));
    }
    for (entry, _) in steps().filter(|(_, step)| !active_runs.contains(&step.run)) {
        ended_by_slot.entry(&entry.slot).or_default().push(entry);
    }
    let mut compacted = prune_markers(state, wall, &mut mint);
    for (slot, entries) in ended_by_slot.into_iter().filter(|(_, entries)| entries.len() > 1) {
        let compacted = compacted.get_or_insert_with(|| state.clone());
        compacted.take_entries(|entry| entries.iter().any(|ended| ended.dot == entry.dot));
        let live_entries = || entries.iter().copied().filter(|entry| row.is_live(entry));
        let Some(total) = row.sum(live_entries()) else { continue };
        // No delete has seen these increments yet, so stamp the sum above all existing deletes. Any future
        // delete that sees the increments will also cover this stamp.
        let stamp = live_entries()
            .map(|entry| entry.stamp)
            .fold(row.cleared_upto(slot.as_ref()).next(), Stamp::max);
        // A member's sum survives the deletes that its newest run survives. A counter keeps its origin.
        let since = match floor {
            Some(_) => live_entries().map(|entry| entry.since).max(),
            None => entries.iter().map(|entry| entry.since).min(),
        };
        let since = since.unwrap_or_default();
        // The oldest run tells whether the counter began with an expiry.
        let oldest = live_entries().map(|entry| (entry.since, entry.tie)).min();
        let tie = oldest.map_or(0, |(_, tie)| tie);
        let dot = mint();
        let cell = Cell::Count(CounterStep {
            writer: Writer::Folded,
            run: runs::id(dot, slot.as_ref()),
            sequence: 1,
            total,
        });
        compacted.add_entry(Entry { dot, stamp, since, tie, slot: slot.clone(), cell });
    }
    compacted
}

/// Removes ended runs from a row's delete markers, or returns `None` if there is nothing to remove. All
/// replicas know of the deletes, so no node will continue a run that has no entry. A client still can, so its
/// run is kept until its id expires.
fn prune_markers(
    state: &ObjectState,
    wall: WallTime,
    mut mint: impl FnMut() -> Dot,
) -> Option<ObjectState> {
    let present = runs::present_ids(state);
    let is_needed = |(step, deleted_at): &(CounterStep, Stamp)| {
        present.contains(&step.run) || step.writer == Writer::Client && !is_old(*deleted_at, wall)
    };
    if runs::deleted(state).all(is_needed) {
        return None;
    }
    let mut compacted = state.clone();
    for mut marker in compacted.take_entries(|entry| entry.cell.is_marker()) {
        if let Cell::Cleared { steps, .. } = &mut marker.cell {
            steps.retain(is_needed);
        }
        compacted.add_entry(Entry { dot: mint(), ..marker });
    }
    Some(compacted)
}
