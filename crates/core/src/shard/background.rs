//! Runs a shard's background `jobs` in small steps between requests, within a budget.
//!
//! See sections 4.6, 4.7 and 6.5 of the paper, and safety rule 20 (background budget). Tasks draw on the
//! budget freely until one is refused, and then all of them wait for the next slice. Jobs and hint
//! owners are served round-robin, so that whichever gets the fastest acknowledgements can't starve the rest.

use std::time::Duration;

use super::jobs::{JOBS, Job, Wake};
use super::rounds::request_rounds;
use super::transfer::{BUSY_POLL_INTERVAL, POLL_INTERVAL};
use crate::identity::NodeId;
use crate::peers::budget::AllowanceChange;
use crate::peers::delivery::{Delivery, DeliveryReason};
use crate::peers::pacing::Arrival;
use crate::protocol::effect::{Effect, Scan, Timer};
use crate::protocol::message::{ReplicateRefusal, RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::shard::{Shard, partition_of};
use crate::step::{Env, Event, Phase};

/// The interval between ticks if nothing is urgent.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks while there is a backlog.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(10);

impl Shard {
    pub(super) fn on_read_ahead(&mut self, scan: Scan, env: &mut Env<'_>) {
        self.shared.read_ahead.complete(scan);
        // The trees were saved at shutdown, and must not change.
        if self.shared.phase == Phase::Stopping {
            return;
        }
        if self.run_jobs(JOBS, Wake::ReadAhead(scan), env) {
            self.shared.budget.request_wake();
        }
    }

    /// Returns whether any job has more work waiting.
    fn run_jobs(
        &mut self,
        jobs: impl IntoIterator<Item = Job>,
        wake: Wake,
        env: &mut Env<'_>,
    ) -> bool {
        let mut has_more = false;
        for job in jobs {
            has_more |= (job.step)(self, wake, env);
        }
        has_more
    }

    pub(super) fn on_tick(&mut self, env: &mut Env<'_>) {
        for delivery in self.shared.deliveries.take_expired(env.now.instant) {
            self.on_delivery_finished(&delivery, Err(()), env);
        }
        let distant_peers: Vec<NodeId> = self.shared.peers.distant_links.keys().copied().collect();
        for peer in distant_peers {
            let probe_time = self.shared.peers.probes.latest_time(peer, env.now.instant);
            self.shared
                .peers
                .distant_links
                .entry(peer)
                .or_default()
                .expire(env.now.instant, probe_time);
            self.advance_copies(peer, env);
        }
        let cx = &mut self.shared.context(env);
        cx.budget.pulls.expire(cx.now.instant);
        self.handoff.count(cx);
        self.witness.save_if_due(cx);
        self.prober.schedule(&self.witness, cx);
        if self.handoff.is_counted() {
            self.tasks.transfers.report_hints_in_place(cx);
        }
        request_rounds(|_| true, cx);
        let has_more = self.run_jobs(JOBS, Wake::Tick, env);
        let interval = if has_more { BUSY_TICK_INTERVAL } else { TICK_INTERVAL };
        env.out.push(Effect::SetTimer { at: env.now.instant.after(interval), timer: Timer::Tick });
    }

    /// Advances partition transfers, and rearms the timer until all partitions have settled.
    pub(super) fn on_move(&mut self, env: &mut Env<'_>) {
        self.tasks.transfers.on_timer(&self.shared.view, env.out);
        if !self.tasks.transfers.is_moving() {
            return;
        }
        let has_more = self.run_jobs(JOBS, Wake::Move, env);
        let interval = if has_more { BUSY_POLL_INTERVAL } else { POLL_INTERVAL };
        let cx = &mut self.shared.context(env);
        cx.set_timer(cx.now.instant.after(interval), Timer::Move);
    }

    /// Completes the delivery that matches a response. Returns `false` if there is no match.
    pub(super) fn try_complete_delivery(
        &mut self,
        from: NodeId,
        response: &ShardMessage,
        env: &mut Env<'_>,
    ) -> bool {
        let ShardMessage::Replicated { request, stage, round, service_time, .. } = response else {
            return false;
        };
        if !self.shared.peers.distant_links.is_empty() {
            self.on_distant_ack(from, *request, service_time.unwrap_or_default(), env);
        }
        let Some(delivery) = self.shared.deliveries.end(*request, from) else { return false };
        if *stage == Err(ReplicateRefusal::EarlierRound) {
            let partition = partition_of(&self.shared.view, &delivery.key);
            self.shared.replica.advance_round(partition, *round, env.out);
        }
        let result = stage.map(|_| ()).map_err(|_| ());
        self.on_delivery_finished(&delivery, result, env);
        true
    }

    fn on_distant_ack(
        &mut self,
        from: NodeId,
        id: RequestId,
        service_time: Duration,
        env: &mut Env<'_>,
    ) {
        let arrival = Arrival { service_time, ..self.shared.peers.arrival(from, env.now.instant) };
        if let Some(link) = self.shared.peers.distant_links.get_mut(&from) {
            link.sends.finish(id, arrival);
            self.advance_copies(from, env);
        }
    }

    /// Leaves the copies that have waited too long to an exchange, and sends the next ones.
    fn advance_copies(&mut self, peer: NodeId, env: &mut Env<'_>) {
        let now = env.now.instant;
        while let Some(id) =
            self.shared.peers.distant_links.get_mut(&peer).and_then(|link| link.take_overdue(now))
        {
            if let Some(delivery) = self.shared.deliveries.end(id, peer) {
                self.on_delivery_finished(&delivery, Err(()), env);
            }
        }
        self.shared.context(env).release_copies(peer);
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
                self.shared.deliveries.record_missed(
                    (partition, delivery.to),
                    delivery.sent_at,
                    env.now.instant,
                );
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
        self.shared.budget.on_wake();
        // Backwards, since a tick favours the first jobs.
        let jobs = JOBS.into_iter().rev().filter(|job| job.shares_budget);
        let count = jobs.clone().count();
        let turns = jobs.cycle().skip(self.budget_turn + count - 1).take(count);
        self.budget_turn = (self.budget_turn + 1) % count;
        if self.run_jobs(turns, Wake::Budget, env) {
            self.shared.budget.request_wake();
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
