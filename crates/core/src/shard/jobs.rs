//! The list of a shard's background jobs. Each job is one function, which does a small step when it is woken.

use super::Shard;
use super::tasks::update_sole_partitions;
use crate::protocol::effect::Scan;
use crate::protocol::store::Warmup;
use crate::replica::Replica;
use crate::step::{Env, Event};

/// The reason why the jobs are run. Each job ignores those that don't concern it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wake {
    Tick,
    /// The next slice of the background budget has begun.
    Budget,
    /// The rows that a scan needs next are in the cache.
    ReadAhead(Scan),
    /// Partitions are moving.
    Move,
}

#[derive(Clone, Copy)]
pub(super) struct Job {
    /// Does one step. Returns whether more work is waiting.
    pub(super) step: fn(&mut Shard, Wake, &mut Env<'_>) -> bool,
    /// Whether the job takes turns with the others for the budget.
    pub(super) shares_budget: bool,
}

/// The jobs, in the order in which a tick runs them.
pub(super) const JOBS: [Job; 7] = [
    Job { step: deliver_hints, shares_budget: true },
    Job { step: expire, shares_budget: true },
    Job { step: scrub, shares_budget: true },
    Job { step: drop_handed_over, shares_budget: false },
    Job { step: trim_logs_and_indexes, shares_budget: false },
    Job { step: run_tasks, shares_budget: true },
    Job { step: inspect, shares_budget: false },
];

fn deliver_hints(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    let cx = &mut shard.shared.context(env);
    match wake {
        Wake::Tick => shard.handoff.deliver(cx) || !shard.handoff.is_counted(),
        Wake::Budget => shard.handoff.resume(cx),
        Wake::ReadAhead(Scan::Hints(owner)) => shard.handoff.deliver_to(owner, cx),
        _ => false,
    }
}

fn expire(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    let request_count = shard.request_count();
    let cx = &mut shard.shared.context(env);
    match wake {
        Wake::Tick => {
            shard.expirer.start(request_count, cx);
            false
        }
        Wake::Budget | Wake::ReadAhead(Scan::Expiry) => shard.expirer.step(request_count, cx),
        _ => false,
    }
}

fn scrub(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    let is_due = match wake {
        Wake::Tick | Wake::Budget | Wake::ReadAhead(Scan::Scrub) => true,
        // A replica can't be compared without a tree.
        Wake::Move => shard.shared.replica.trees.is_any_missing(),
        Wake::ReadAhead(_) => false,
    };
    is_due && shard.scrubber.step(&mut shard.shared.context(env))
}

/// Deletes a batch of data that has been handed over to enough new owners.
fn drop_handed_over(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    match wake {
        Wake::Tick if !shard.tasks.transfers.is_moving() => {}
        Wake::Move => {}
        _ => return false,
    }
    let released = shard.tasks.transfers.start_drops(&shard.shared.view);
    for &partition in &released {
        shard.tasks.cancel(partition);
    }
    if !released.is_empty() {
        shard.update_replica();
    }
    shard.tasks.transfers.drop_handed_over(&mut shard.shared.context(env))
}

/// Deletes a batch of old rows from the change logs and the key indexes.
fn trim_logs_and_indexes(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    let Wake::Tick = wake else { return false };
    shard.update_log_coverage(env);
    let is_moving = shard.tasks.transfers.is_moving();
    let cx = &mut shard.shared.context(env);
    let mut is_cached = |scan, warmup: Option<Warmup>| {
        warmup.is_none_or(|warmup| cx.read_ahead.is_cached(scan, || warmup, cx.store, cx.out))
    };
    let has_logs = is_cached(Scan::ChangeLogs, cx.replica.changes.warm_trim(cx.now.wall));
    let has_indexes = is_cached(Scan::KeyIndexes, cx.replica.key_indexes.warm_purge());
    let Replica { changes, key_indexes, commits, .. } = cx.replica;
    let is_trimming = !has_logs || changes.trim(cx.now, cx.store, commits, cx.out);
    let is_purging =
        !has_indexes || key_indexes.maintain(!is_moving, cx.now.wall, cx.store, commits, cx.out);
    is_trimming || is_purging
}

/// Exchanges, transfers and collection. They wait for replies, so they never ask for an early tick.
fn run_tasks(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    let cx = &mut shard.shared.context(env);
    let tasks = &mut shard.tasks;
    match wake {
        Wake::Tick => {
            tasks.notify_all(&Event::CapacityAvailable, cx);
            update_sole_partitions(cx);
            tasks.start_due(cx);
            if cx.view.transition.as_ref().is_some_and(|transition| !transition.is_marked_settled())
            {
                // Repeat the report, in case an earlier one was dropped by a full queue.
                tasks.transfers.report_progress(cx.view, cx.out);
            }
        }
        Wake::Budget => {
            tasks.notify_all(&Event::CapacityAvailable, cx);
            tasks.start_due(cx);
        }
        Wake::ReadAhead(Scan::Search) => tasks.start_collection(cx),
        Wake::ReadAhead(scan @ Scan::Push(exchange)) => {
            tasks.step(exchange, Event::CapacityAvailable, cx);
            cx.read_ahead.forget(scan);
        }
        Wake::ReadAhead(_) => {}
        Wake::Move => {
            if shard.handoff.is_counted() {
                tasks.transfers.report_hints_in_place(cx);
            }
            tasks.start_exchanges(cx);
        }
    }
    false
}

fn inspect(shard: &mut Shard, wake: Wake, env: &mut Env<'_>) -> bool {
    matches!(wake, Wake::Tick) && shard.inspections.step(&mut shard.shared.context(env))
}
