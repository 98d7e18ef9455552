//! A shard's periodic background work: deliveries, hints, trees, the scrub, exchanges and collection. It runs
//! in small steps between requests, within a budget.
//!
//! See sections 4.6, 4.7 and 6.5 of the paper, and safety rule 20 (background budget). Tasks draw on the
//! budget freely until one is refused, and then all of them wait for the next slice. Work kinds and hint
//! owners are served round-robin, so that whichever gets the fastest acknowledgements can't starve the rest.

use std::time::Duration;

use super::rounds::request_rounds;
use super::tasks::update_sole_partitions;
use super::transfer::{BUSY_POLL_INTERVAL, POLL_INTERVAL};
use crate::identity::NodeId;
use crate::peers::budget::AllowanceChange;
use crate::peers::delivery::{Delivery, DeliveryReason};
use crate::protocol::effect::{Effect, Scan, Timer};
use crate::protocol::message::{ReplicateRefusal, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::store::Warmup;
use crate::replica::Replica;
use crate::shard::{Shard, partition_of};
use crate::step::StepContext;
use crate::step::{Env, Event, Phase};

/// The interval between ticks if nothing is urgent.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks while there is a backlog.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A kind of background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WorkKind {
    #[default]
    Hints,
    Tasks,
    Scrub,
    Expiry,
}

impl WorkKind {
    const fn next(self) -> Self {
        match self {
            Self::Hints => Self::Tasks,
            Self::Tasks => Self::Scrub,
            Self::Scrub => Self::Expiry,
            Self::Expiry => Self::Hints,
        }
    }
}

/// Deletes a batch of old rows from the change logs and the key indexes. Returns whether there may be more.
fn trim_logs_and_indexes(is_moving: bool, cx: &mut StepContext<'_>) -> bool {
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

impl Shard {
    pub(super) fn on_read_ahead(&mut self, scan: Scan, env: &mut Env<'_>) {
        self.shared.read_ahead.complete(scan);
        // The trees were saved at shutdown, and must not change.
        if self.shared.phase == Phase::Stopping {
            return;
        }
        let request_count = self.request_count();
        let cx = &mut self.shared.context(env);
        let has_more = match scan {
            Scan::Expiry => self.expirer.step(request_count, cx),
            Scan::Scrub => self.scrubber.step(cx),
            Scan::Hints(owner) => self.handoff.deliver_to(owner, cx),
            Scan::Search => {
                self.tasks.start_collection(cx);
                false
            }
            Scan::Push(exchange) => {
                self.tasks.step(exchange, Event::CapacityAvailable, cx);
                cx.read_ahead.forget(scan);
                false
            }
            // These continue with their next timer.
            Scan::Purge
            | Scan::Inspection
            | Scan::HintCount
            | Scan::ChangeLogs
            | Scan::KeyIndexes => false,
        };
        if has_more {
            cx.budget.request_wake();
        }
    }

    pub(super) fn on_tick(&mut self, env: &mut Env<'_>) {
        for delivery in self.shared.deliveries.take_expired(env.now.instant) {
            self.on_delivery_finished(&delivery, Err(()), env);
        }
        let request_count = self.request_count();
        let cx = &mut self.shared.context(env);
        cx.budget.pulls.expire(cx.now.instant);
        self.handoff.count(cx);
        self.witness.save_if_due(cx);
        self.prober.schedule(&self.witness, cx);
        if self.handoff.is_counted() {
            self.tasks.transfers.report_hints_in_place(cx);
        }
        request_rounds(|_| true, cx);
        let sending = self.handoff.deliver(cx);
        self.expirer.start(request_count, cx);
        let scrubbing = self.scrubber.step(cx);
        let is_moving = self.tasks.transfers.is_moving();
        let dropping = !is_moving && self.drop_handed_over(env);
        self.update_log_coverage(env);
        let cx = &mut self.shared.context(env);
        let trimming = trim_logs_and_indexes(is_moving, cx);
        self.tasks.notify_all(&Event::CapacityAvailable, cx);
        update_sole_partitions(cx);
        self.tasks.start_due(cx);
        if cx.view.transition.as_ref().is_some_and(|transition| !transition.is_marked_settled()) {
            // Repeat the report, in case an earlier one was dropped by a full queue.
            self.tasks.transfers.report_progress(cx.view, cx.out);
        }
        let inspecting = self.inspections.step(cx);
        let has_more = inspecting
            || scrubbing
            || sending
            || dropping
            || trimming
            || !self.handoff.is_counted();
        let interval = if has_more { BUSY_TICK_INTERVAL } else { TICK_INTERVAL };
        env.out.push(Effect::SetTimer { at: env.now.instant.after(interval), timer: Timer::Tick });
    }

    /// Advances partition transfers, and rearms the timer until all partitions have settled.
    pub(super) fn on_move(&mut self, env: &mut Env<'_>) {
        self.tasks.transfers.on_timer(&self.shared.view, env.out);
        if !self.tasks.transfers.is_moving() {
            return;
        }
        // A replica can't be compared without a tree.
        let scrubbing = self.shared.replica.trees.is_any_missing()
            && self.scrubber.step(&mut self.shared.context(env));
        let dropping = self.drop_handed_over(env);
        let cx = &mut self.shared.context(env);
        if self.handoff.is_counted() {
            self.tasks.transfers.report_hints_in_place(cx);
        }
        self.tasks.start_exchanges(cx);
        let interval = if scrubbing || dropping { BUSY_POLL_INTERVAL } else { POLL_INTERVAL };
        cx.set_timer(cx.now.instant.after(interval), Timer::Move);
    }

    /// Deletes a batch of data that has been handed over to enough new owners. Returns whether there is more
    /// to delete.
    fn drop_handed_over(&mut self, env: &mut Env<'_>) -> bool {
        let released = self.tasks.transfers.start_drops(&self.shared.view);
        for &partition in &released {
            self.tasks.cancel(partition);
        }
        if !released.is_empty() {
            self.update_replica();
        }
        self.tasks.transfers.drop_handed_over(&mut self.shared.context(env))
    }

    /// Completes the delivery that matches a response. Returns `false` if there is no match.
    pub(super) fn try_complete_delivery(
        &mut self,
        from: NodeId,
        response: &ShardMessage,
        env: &mut Env<'_>,
    ) -> bool {
        let ShardMessage::Replicated { request, stage, round, .. } = response else { return false };
        let Some(delivery) = self.shared.deliveries.end(*request, from) else { return false };
        if *stage == Err(ReplicateRefusal::EarlierRound) {
            let partition = partition_of(&self.shared.view, &delivery.key);
            self.shared.replica.advance_round(partition, *round, env.out);
        }
        let result = stage.map(|_| ()).map_err(|_| ());
        self.on_delivery_finished(&delivery, result, env);
        true
    }

    /// Handles a delivery that is durable on the receiver, or has failed.
    pub(super) fn on_delivery_finished(
        &mut self,
        delivery: &Delivery,
        result: Result<(), ()>,
        env: &mut Env<'_>,
    ) {
        match delivery.reason {
            DeliveryReason::Hint { owner } if result.is_ok() => {
                self.handoff.on_delivered(owner, delivery, &mut self.shared.context(env));
            }
            DeliveryReason::Region if result.is_err() => {
                let partition = partition_of(&self.shared.view, &delivery.key);
                self.shared.deliveries.record_missed(partition, delivery.to);
            }
            DeliveryReason::Hint { .. } | DeliveryReason::ReadRepair | DeliveryReason::Region => {}
            DeliveryReason::Task(id) => {
                let event = match result {
                    Ok(()) => Event::Delivered,
                    Err(()) => Event::Undelivered,
                };
                self.tasks.step(id, event, &mut self.shared.context(env));
            }
        }
    }

    /// Resumes background work when the next budget slice becomes available.
    pub(super) fn on_budget(&mut self, env: &mut Env<'_>) {
        let request_count = self.request_count();
        let cx = &mut self.shared.context(env);
        cx.budget.on_wake();
        let first = self.first_work;
        self.first_work = first.next();
        let mut has_more = false;
        for work in std::iter::successors(Some(first), |work| {
            Some(work.next()).filter(|next| *next != first)
        }) {
            has_more |= match work {
                WorkKind::Hints => self.handoff.resume(cx),
                WorkKind::Scrub => self.scrubber.step(cx),
                WorkKind::Expiry => self.expirer.step(request_count, cx),
                WorkKind::Tasks => {
                    self.tasks.notify_all(&Event::CapacityAvailable, cx);
                    self.tasks.start_due(cx);
                    false
                }
            };
        }
        if has_more {
            cx.budget.request_wake();
        }
    }

    /// Adjusts the background allowance, and sets a wake-up timer for throttled tasks. Runs after every step.
    pub(super) fn adjust_budget(&mut self, env: &mut Env<'_>) {
        match self.shared.budget.adjust(env.now.instant) {
            Some(AllowanceChange::Cut(allowance)) => {
                env.out.push(Effect::Observe(Observation::BudgetCut { allowance }));
            }
            Some(AllowanceChange::Restored) => {
                env.out.push(Effect::Observe(Observation::BudgetRestored));
            }
            None => {}
        }
        if let Some(at) = self.shared.budget.wake_at(env.now.instant) {
            env.out.push(Effect::SetTimer { at, timer: Timer::Budget });
        }
    }
}
