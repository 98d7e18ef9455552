//! Counter runs: their ids, and which of them a delete marker must remember.
//!
//! Each step of a run carries the run's cumulative total. If a marker forgot a run that continues across a
//! network split, the deleted increments would count again. So runs are never dropped by age or count. A run
//! ends only when its actor starts a later run in the same slot, or when a collection round finds that all
//! replicas know of the delete ([`super::compact_row`]).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::object::{Amount, Cell, CounterStep, Entry, ObjectState, Writer};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// Run ids within this distance are assumed to belong to the same actor and slot. The probability of a false
/// match is 2^-41.
const MAX_SUCCESSOR_DISTANCE: u64 = 1 << 22;

/// A marker records [`created_at`] as the sequence of this client run, which older releases keep and prune like
/// any other.
const CREATION_RUN: u64 = 0;

/// When a `set`, such as that of a restore, created a counter. The value may include increments of any earlier id.
/// A later `set` doesn't count, because its marker has recorded the ids.
pub(crate) fn created_at(state: &ObjectState) -> Option<WallTime> {
    let record = deleted(state).find(|(step, _)| step.run == CREATION_RUN);
    record.map(|(step, _)| WallTime::from_millis(step.sequence)).or_else(|| {
        let entries = state.entries();
        let is_new_counter = steps_in(entries).next().is_some()
            && !state.effective_entries().any(|entry| entry.cell.is_marker());
        let registers = entries.iter().filter(|entry| matches!(entry.cell, Cell::Register(_)));
        registers.map(|entry| entry.stamp.wall()).max().filter(|_| is_new_counter)
    })
}

/// The step that preserves [`created_at`] when a counter is deleted.
pub(super) fn creation_step(created_at: WallTime) -> CounterStep {
    CounterStep {
        writer: Writer::Client,
        run: CREATION_RUN,
        sequence: created_at.as_millis(),
        total: Amount::default(),
    }
}

/// The id of the node run that begins with `dot`. For a given actor and slot, ids increase from a
/// pseudorandom base.
pub(super) fn id(dot: Dot, slot: Option<&Bytes>) -> u64 {
    let actor = xxh3_64_with_seed(&[], dot.actor.get());
    slot.map_or(actor, |name| xxh3_64_with_seed(name, actor)).wrapping_add(dot.counter)
}

/// The step that follows a run's `previous` entries. If there are none, a node starts the run `fresh_id`.
pub(super) fn next_step(new: CounterStep, fresh_id: u64, previous: &[Entry]) -> CounterStep {
    match (new.writer, steps_in(previous).max_by_key(|step| (step.sequence, step.total))) {
        (Writer::Node, Some(last)) => {
            CounterStep { sequence: last.sequence + 1, total: last.total + new.total, ..last }
        }
        (Writer::Node, None) => CounterStep { run: fresh_id, sequence: 1, ..new },
        (_, Some(last)) if last.sequence >= new.sequence => last,
        _ => new,
    }
}

pub(super) fn steps_in(entries: &[Entry]) -> impl Iterator<Item = CounterStep> {
    entries.iter().filter_map(|entry| match entry.cell {
        Cell::Count(step) => Some(step),
        _ => None,
    })
}

/// The runs that have an entry in a row.
pub(super) fn present_ids(state: &ObjectState) -> BTreeSet<u64> {
    steps_in(state.entries()).map(|step| step.run).collect()
}

/// The steps that a row's markers remember, each with the stamp of its delete.
pub(crate) fn deleted(state: &ObjectState) -> impl Iterator<Item = &(CounterStep, Stamp)> {
    state.entries().iter().flat_map(|entry| match &entry.cell {
        Cell::Cleared { steps, .. } => &steps[..],
        _ => &[],
    })
}

/// The steps that a new marker in this row needs: the last one of each run that may continue.
pub(super) fn continuable_steps(
    mut steps: Vec<(CounterStep, Stamp)>,
    row: &ObjectState,
) -> Vec<(CounterStep, Stamp)> {
    steps.sort_by_key(|(step, deleted_at)| {
        Reverse((step.run, step.sequence, step.total, *deleted_at))
    });
    steps.dedup_by_key(|(step, _)| step.run);
    let (present, mut next_higher_id) = (present_ids(row), None);
    steps.retain(|(step, _)| {
        let has_ended = match step.writer {
            Writer::Node => next_higher_id
                .replace(step.run)
                .is_some_and(|id| id - step.run <= MAX_SUCCESSOR_DISTANCE),
            Writer::Client => false,
            Writer::Folded => true,
        };
        !has_ended || present.contains(&step.run)
    });
    steps
}
