//! A shard's periodic background work: deliveries, hints, trees, the scrub, exchanges and collection. It runs
//! in small steps between requests, within a budget.
//!
//! The paper, 4.6, 4.7 and 6.5; rule 20 (background budget). Tasks draw on the budget freely while it lasts.
//! Once one is refused, all wait for the next slice. The kinds of work, and the owners of hints, are served
//! round-robin, so that the one with the fastest acknowledgements can't starve the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::peers::budget::AllowanceChange;
use crate::peers::delivery::{Delivery, DeliveryReason};
use crate::protocol::effect::{Effect, Effects, Scan, Timer};
use crate::protocol::message::{ReplicateRefusal, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadStore;
use crate::replica::ScrubProgress;
use crate::ring::view::View;
use crate::shard::strong::{Host, StrongKeys};
use crate::shard::{Phase, Shard, StoreCondition, partition_of};
use crate::step::{Env, Event};
use crate::token::Partition;

/// The interval between ticks if nothing is urgent.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks while there is a backlog.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of partitions scrubbed per step. The step also ends after reading `SMALL_PARTITION_BYTES`.
const MAX_SCRUBBED_PARTITIONS: usize = 16;
const SMALL_PARTITION_BYTES: u64 = 64 << 10;

/// Maximum bytes read per scrub step in production.
pub const MAX_SCRUB_BYTES: u64 = 4 << 20;

impl Shard {
    /// Called once the store is readable. Ticks start as soon as a ring assigns this shard its partitions.
    pub(super) fn on_started(&mut self, env: &mut Env<'_>) {
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
        }
        self.witness.load(env.store);
        self.replica.changes.load(env.now, true, env.store, &mut self.replica.commits, env.out);
        if self.view.ring.is_some() {
            self.start_ticks(env);
        }
    }

    /// Applies a new view. The first view with a ring starts the ticks.
    pub(super) fn on_view(&mut self, view: Arc<View>, env: &mut Env<'_>) {
        let version = |view: &View| view.ring.as_ref().map(|ring| ring.version);
        let (before, after) = (version(&self.view), version(&view));
        let is_same_transition = match (&self.view.transition, &view.transition) {
            (None, None) => true,
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (None, Some(_)) | (Some(_), None) => false,
        };
        if !Arc::ptr_eq(&self.view.access, &view.access) {
            self.replica
                .trees
                .set_limited_buckets(view.access.size_limited_buckets().cloned().collect());
        }
        let releases_changed = self.view.feature_levels != view.feature_levels;
        let old_view = std::mem::replace(&mut self.view, view);
        if !Arc::ptr_eq(&old_view.lifecycles, &self.view.lifecycles) {
            self.on_lifecycles_changed(&old_view.lifecycles, env);
        }
        if releases_changed {
            self.on_releases_changed(env);
        }
        if after.is_some() && before != after {
            self.update_replica();
            if before.is_none() && self.phase != Phase::Starting {
                self.start_ticks(env);
            }
            self.on_owners_changed(env.now);
        }
        if !is_same_transition
            && self
                .view
                .transition
                .as_ref()
                .is_some_and(|transition| transition.is_marked_settled())
        {
            // Old owners are no longer responsible for partitions that have moved.
            self.update_replica();
            self.on_owners_changed(env.now);
        }
        if !is_same_transition {
            self.start_move(env);
        }
        if before != after || !is_same_transition || old_view.dead != self.view.dead {
            // Requests that wait for a newer ring may continue.
            self.notify_requests(&Event::ViewChanged, env);
            Host::run(self, env, StrongKeys::on_view_changed);
            self.update_log_coverage(env);
        }
        self.try_open_gate(env);
        self.wake_postponed(env);
    }

    /// Updates the replica's set of partitions from the newest ring.
    pub(super) fn update_replica(&mut self) {
        let Some(ring) = self.view.ring.clone() else { return };
        self.sampler.retain(|node| ring.members.contains_key(&node));
        self.peers.update_zones(&ring, self.config.me);
        let owned: BTreeSet<Partition> = self.stored_partitions().collect();
        self.replica.set_owned(ring.partitions, owned);
    }

    /// Loads the quarantine and the trees saved by the previous run. The scrub rediscovers anything that
    /// can't be read now.
    pub(super) fn load_trees(&mut self, store: &dyn ReadStore) {
        let _ = self.replica.quarantine.load(store);
        if self.config.store == StoreCondition::Intact {
            self.replica.load_trees(self.config.boot, store);
        }
    }

    /// Starts shutting down: saves the trees for the next boot, and drops all tasks so that none merges more
    /// data.
    pub(super) fn stop(&mut self, out: &mut Effects) {
        self.phase = Phase::Stopping;
        self.tasks.clear();
        self.save_marks(out);
        self.replica.save_trees(self.config.boot, out);
    }

    /// Continues or begins a scrub, if one is due. Returns whether there is more to read.
    pub(super) fn scrub(&mut self, env: &mut Env<'_>) -> bool {
        self.replica.recompute_dirty_leaves(env.store);
        let (spent, mut has_more) = (self.budget.spent(), self.scrub_page(env));
        // Scrub small partitions back to back, or a thousand of them would take seconds.
        for _ in 1..MAX_SCRUBBED_PARTITIONS {
            let is_small = !self.replica.scrub.is_active()
                && self.budget.spent() - spent < SMALL_PARTITION_BYTES;
            if !has_more || !is_small || self.read_ahead.is_pending(Scan::Scrub) {
                break;
            }
            // Without budget this does nothing, and the next slice continues.
            has_more = self.scrub_page(env) || self.replica.trees.needs_recount();
        }
        has_more
    }

    fn scrub_page(&mut self, env: &mut Env<'_>) -> bool {
        let interval = self.config.scrub_interval;
        if !self.budget.allows(env.now.instant) {
            return false;
        }
        let max_bytes = self.budget.available(env.now.instant).min(self.config.max_scrub_bytes);
        let Some((partition, page)) =
            self.replica.scrub.next_page(&self.replica.trees, env.now.instant, interval, max_bytes)
        else {
            return false;
        };
        let Some(page) = self.read_ahead.take(Scan::Scrub, page, env.out) else {
            return self.replica.scrub.is_active() || self.replica.trees.needs_recount();
        };
        let result = self.replica.scrub_page(env.now, partition, &page, env.store, env.out);
        match result.map(|(progress, bytes)| {
            self.budget.spend(env.now.instant, bytes);
            progress
        }) {
            Err(_) => false,
            Ok(ScrubProgress::InProgress) => true,
            Ok(ScrubProgress::Finished(_)) => self.replica.trees.needs_recount(),
            Ok(ScrubProgress::Drifted(partition)) => {
                self.counts.tree_drifts += 1;
                env.out.push(Effect::Observe(Observation::TreeDrifted(partition)));
                self.replica.trees.needs_recount()
            }
        }
    }

    pub(super) fn on_read_ahead(&mut self, scan: Scan, env: &mut Env<'_>) {
        self.read_ahead.complete(scan);
        match scan {
            // The trees were saved at shutdown, and must not change.
            _ if self.phase == Phase::Stopping => {}
            Scan::Search => self.start_collection(env),
            Scan::Expiry => {
                if self.expire(env) {
                    self.budget.request_wake();
                }
            }
            Scan::Scrub => {
                if self.scrub(env) {
                    self.budget.request_wake();
                }
            }
        }
    }

    fn start_ticks(&mut self, env: &mut Env<'_>) {
        self.start_gate_check(env);
        self.recover(env);
        // A crash may have lost the round increase that followed a bucket drop.
        self.raise_rounds_after_drop(&Lifecycles::default(), env.out);
        self.load_trees(env.store);
        self.replica.key_indexes.load(
            self.config.slot(),
            self.config.boot,
            &self.view.lifecycles,
            env.store,
            &mut self.replica.commits,
            env.out,
        );
        self.update_log_coverage(env);
        env.out.push(Effect::SetTimer {
            at: env.now.instant.after(TICK_INTERVAL),
            timer: Timer::Tick,
        });
    }

    pub(super) fn on_tick(&mut self, env: &mut Env<'_>) {
        for delivery in self.deliveries.take_expired(env.now.instant) {
            self.on_delivery_finished(&delivery, Err(()), env);
        }
        self.budget.pulls.expire(env.now.instant);
        self.hints_counted = self.hints_counted || !self.count_hints(env);
        self.save_marks_if_due(env);
        self.schedule_probes(env);
        self.report_hints_in_place(env.out);
        self.request_rounds(|_| true, env);
        let sending = self.deliver_hints(env);
        self.start_expiry(env);
        let scrubbing = self.scrub(env);
        let dropping = !self.is_moving && self.drop_handed_over(env);
        self.update_log_coverage(env);
        let trimming =
            self.replica.changes.trim(env.now, env.store, &mut self.replica.commits, env.out);
        let trimming = self.replica.key_indexes.maintain(
            !self.is_moving,
            env.now.wall,
            env.store,
            &mut self.replica.commits,
            env.out,
        ) || trimming;
        self.notify_tasks(&Event::CapacityAvailable, env);
        self.start_tasks(env);
        if self.view.transition.as_ref().is_some_and(|transition| !transition.is_marked_settled()) {
            // Repeat the report, in case an earlier one was dropped by a full queue.
            self.report_progress(env.out);
        }
        let inspecting = self.inspect(env);
        let has_more =
            inspecting || scrubbing || sending || dropping || trimming || !self.hints_counted;
        let interval = if has_more { BUSY_TICK_INTERVAL } else { TICK_INTERVAL };
        env.out.push(Effect::SetTimer { at: env.now.instant.after(interval), timer: Timer::Tick });
    }

    /// Completes the delivery that a response belongs to. Returns whether there was one.
    pub(super) fn try_complete_delivery(
        &mut self,
        from: NodeId,
        response: &ShardMessage,
        env: &mut Env<'_>,
    ) -> bool {
        let ShardMessage::Replicated { request, stage, round, .. } = response else { return false };
        let Some(delivery) = self.deliveries.end(*request, from) else { return false };
        if *stage == Err(ReplicateRefusal::EarlierRound) {
            let partition = partition_of(&self.view, &delivery.key);
            self.replica.advance_round(partition, *round, env.out);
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
            DeliveryReason::Hint { .. } => self.on_hint_delivered(delivery, result, env),
            DeliveryReason::ReadRepair => {}
            DeliveryReason::Task(id) => {
                let event = match result {
                    Ok(()) => Event::Delivered,
                    Err(()) => Event::Undelivered,
                };
                self.step_task(id, event, env);
            }
        }
    }
}

/// Round-robin state for background work.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fairness {
    first: WorkKind,
    /// The owner whose hints were sent first in the last slice.
    owner: Option<NodeId>,
}

/// A kind of background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WorkKind {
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

impl Shard {
    /// Resumes background work when the next budget slice becomes available.
    pub(super) fn on_budget(&mut self, env: &mut Env<'_>) {
        self.budget.on_wake();
        let first = self.fairness.first;
        self.fairness.first = first.next();
        let mut has_more = false;
        for work in std::iter::successors(Some(first), |work| {
            Some(work.next()).filter(|next| *next != first)
        }) {
            has_more |= match work {
                WorkKind::Hints => self.resume_hints(env),
                WorkKind::Scrub => self.scrub(env),
                WorkKind::Expiry => self.expire(env),
                WorkKind::Tasks => {
                    self.notify_tasks(&Event::CapacityAvailable, env);
                    self.start_tasks(env);
                    false
                }
            };
        }
        if has_more {
            self.budget.request_wake();
        }
    }

    /// Resumes hint deliveries that were waiting for capacity.
    fn resume_hints(&mut self, env: &mut Env<'_>) -> bool {
        let mut owners: Vec<NodeId> = self.hint_cursors.keys().copied().collect();
        let last = self.fairness.owner;
        let start = owners.partition_point(|&owner| last.is_some_and(|last| owner <= last));
        owners.rotate_left(start);
        self.fairness.owner = owners.first().copied();
        let mut has_more = false;
        for owner in owners {
            has_more |= self.deliver_hints_to(owner, env);
        }
        has_more
    }

    /// Runs after every step: adjusts the allowance, and sets the timer for tasks that were refused.
    pub(super) fn adjust_budget(&mut self, env: &mut Env<'_>) {
        match self.budget.adjust(env.now.instant) {
            Some(AllowanceChange::Cut(allowance)) => {
                env.out.push(Effect::Observe(Observation::BudgetCut { allowance }));
            }
            Some(AllowanceChange::Restored) => {
                env.out.push(Effect::Observe(Observation::BudgetRestored))
            }
            None => {}
        }
        if let Some(at) = self.budget.wake_at(env.now.instant) {
            env.out.push(Effect::SetTimer { at, timer: Timer::Budget });
        }
    }
}
