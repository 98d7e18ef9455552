//! The runs of a counter: their ids, and which of them the marker of a delete must remember.
//!
//! Each step of a run carries the run's whole total. If a marker forgot a run that continues on the other side of a split,
//! the deleted increments would count again. So neither age nor number ends a run. Only two things do: its actor has begun a
//! later run in the same slot, or a collection round has found that all replicas know of the delete ([`super::tidied`]).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::object::{Cell, Entry, ObjectState, Step, Writer};
use crate::time::Stamp;
use crate::version::Dot;

/// Two ids this close belong to one actor and slot. Unrelated ids are this close with a probability of 2^-41.
const MAX_SUCCESSOR_DISTANCE: u64 = 1 << 22;

/// The id of a node's run that begins with this dot. The ids of one actor and slot ascend from a random origin.
pub(super) fn id(dot: Dot, slot: Option<&Bytes>) -> u64 {
    let actor = xxh3_64_with_seed(&[], dot.actor.get());
    slot.map_or(actor, |name| xxh3_64_with_seed(name, actor)).wrapping_add(dot.counter)
}

/// The step that follows these entries of a run. Without any, a node begins the run `fresh_id`.
pub(super) fn next_step(new: Step, fresh_id: u64, earlier: &[Entry]) -> Step {
    match (new.writer, steps_in(earlier).max_by_key(|step| (step.sequence, step.total))) {
        (Writer::Node, Some(last)) => {
            Step { sequence: last.sequence + 1, total: last.total + new.total, ..last }
        }
        (Writer::Node, None) => Step { run: fresh_id, sequence: 1, ..new },
        (_, Some(last)) if last.sequence >= new.sequence => last,
        _ => new,
    }
}

fn steps_in(entries: &[Entry]) -> impl Iterator<Item = Step> {
    entries.iter().filter_map(|entry| match entry.cell {
        Cell::Count(step) => Some(step),
        _ => None,
    })
}

/// The runs that have an entry in a row.
pub(super) fn present(state: &ObjectState) -> BTreeSet<u64> {
    steps_in(state.entries()).map(|step| step.run).collect()
}

/// The steps that a row's markers remember, each with the stamp of its delete.
pub(crate) fn deleted(state: &ObjectState) -> impl Iterator<Item = &(Step, Stamp)> {
    state.entries().iter().flat_map(|entry| match &entry.cell {
        Cell::Cleared { steps, .. } => &steps[..],
        _ => &[],
    })
}

/// The steps that a new marker in this row needs: the last one of each run that may continue.
pub(super) fn continuable(mut steps: Vec<(Step, Stamp)>, row: &ObjectState) -> Vec<(Step, Stamp)> {
    steps.sort_by_key(|(step, at)| Reverse((step.run, step.sequence, step.total, *at)));
    steps.dedup_by_key(|(step, _)| step.run);
    let (present, mut higher) = (present(row), None);
    steps.retain(|(step, _)| {
        let has_ended = match step.writer {
            Writer::Node => {
                higher.replace(step.run).is_some_and(|id| id - step.run <= MAX_SUCCESSOR_DISTANCE)
            }
            Writer::Client => false,
            Writer::Folded => true,
        };
        !has_ended || present.contains(&step.run)
    });
    steps
}
