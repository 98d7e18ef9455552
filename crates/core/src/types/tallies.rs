//! Refuses a client's tally if the counter may already have counted, or deleted, part of its total without a
//! record of that (rule 24). Also refuses the writes that would cause that.

use std::time::Duration;

use super::{Change, DEDUP_RETENTION, Edit, RETRY_WINDOW, TypeError, runs};
use crate::object::context::Context;
use crate::object::{Cell, CounterStep, ObjectState, Writer};
use crate::time::{Stamp, WallTime};

/// The clock skew between nodes and clients that tallies tolerate.
const MAX_SKEW: Duration = DEDUP_RETENTION.saturating_sub(RETRY_WINDOW);

fn client_steps(change: &Change) -> impl Iterator<Item = &CounterStep> {
    change.edits.iter().filter_map(|edit| match edit {
        Edit::Write(_, Cell::Count(step)) if step.writer == Writer::Client => Some(step),
        _ => None,
    })
}

/// The highest sequence of a run in a row's entries and markers, or 0 if there is no trace of it.
fn last_sequence(state: &ObjectState, run: u64) -> u64 {
    let steps = runs::steps_in(state.entries()).chain(runs::deleted(state).map(|(step, _)| *step));
    steps.filter(|step| step.run == run).map(|step| step.sequence).max().unwrap_or(0)
}

/// Whether the change continues a client's run that is absent from the state it read.
pub(crate) fn continues_unseen_run(change: &Change) -> bool {
    change.seen.as_ref().is_some_and(|seen| {
        client_steps(change)
            .any(|step| step.sequence > 1 && last_sequence(&seen.state, step.run) == 0)
    })
}

/// Checks the tallies in `change`, whose writers last succeeded or began at `since`. `dropped_at` is the time of
/// the bucket's last drop.
pub fn check_tallies(
    change: &Change,
    since: WallTime,
    dropped_at: Option<WallTime>,
) -> Result<(), TypeError> {
    let Some(seen) = &change.seen else { return Ok(()) };
    // There is no margin for clock skew, since that would refuse all new ids for two minutes after each drop.
    if Some(since) < dropped_at
        && client_steps(change).any(|step| last_sequence(&seen.state, step.run) == 0)
    {
        return Err(TypeError::id_precedes_drop());
    }
    if client_steps(change).any(|step| may_count_twice(&seen.state, step, since)) {
        let message = "the counter may already include part of this total, since it was set, deleted, restored or copied: go on with a new writer";
        return Err(TypeError::Invalid(message.to_owned()));
    }
    Ok(())
}

fn may_count_twice(state: &ObjectState, step: &CounterStep, since: WallTime) -> bool {
    let may_be_later = |stamp: Stamp| stamp.wall().after(MAX_SKEW) >= since;
    let registers = state.entries().iter().filter(|entry| matches!(entry.cell, Cell::Register(_)));
    let markers = state.effective_entries().filter(|entry| entry.cell.is_marker());
    let is_counting = runs::steps_in(state.entries()).any(|other| other.run == step.run);
    match last_sequence(state, step.run) {
        // A first increment is usually new. It can only repeat one from a backup if it is clearly older than
        // the counter.
        0 if step.sequence <= 1 => runs::created_at(state) > Some(since.after(MAX_SKEW)),
        // For example, a restore sets the counter to 40 and knows no runs. The writer's next total, 41, would
        // make it 81. A delete of the restored value can't record the run either.
        0 if registers.chain(markers).any(|entry| may_be_later(entry.stamp)) => true,
        // With last-write-wins, a put discards the steps that its replica had not received.
        last => {
            !is_counting
                && last.saturating_add(1) < step.sequence
                && state.overwritten_up_to().is_some_and(may_be_later)
        }
    }
}

/// Refuses a plain write that may remove runs which this replica has not received. Its marker couldn't record
/// their totals, so a writer that continues would bring them back.
pub(crate) fn check_overwrite(
    state: &ObjectState,
    context: &Context,
    wall: WallTime,
) -> Result<(), TypeError> {
    // The runs of an older context have ended, and its writes may have been collected everywhere.
    let is_recent = context.is_typed && context.stamp.wall().after(DEDUP_RETENTION) > wall;
    if is_recent && !state.vector().includes(&context.vector) && !state.has_collection_head() {
        return Err(TypeError::Unsure);
    }
    Ok(())
}
