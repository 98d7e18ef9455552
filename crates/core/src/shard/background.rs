//! The regular background work of a shard: deliveries, hints, trees, the scrub, exchanges and collection. It is done in
//! small steps between requests, within a budget.
//!
//! The paper, 4.6, 4.7 and 6.5; rule 20 (background budget). As long as there is budget left, every task takes from it
//! when it needs to. Once a task has been refused, all wait for the next slice. Kinds of work, and owners of hints, take
//! turns in going first, so that the one whose acknowledgements come fastest doesn't get everything.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::peers::budget::Change;
use crate::peers::delivery::{Delivery, Reason};
use crate::protocol::effect::{Effect, Effects, Scan, Timer};
use crate::protocol::message::{ReplicateRefusal, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadStore;
use crate::replica::Scrubbed;
use crate::ring::view::View;
use crate::shard::strong::{Host, StrongKeys};
use crate::shard::{Phase, Shard, StoreStanding, partition_of};
use crate::token::Partition;
use crate::turn::{Env, Event};

/// The interval between ticks if nothing is urgent.
pub(super) const EVERY: Duration = Duration::from_secs(1);
/// The interval while a tick has more to read, send or drop.
const SOON: Duration = Duration::from_millis(10);
/// One step builds the trees of up to this many partitions, until it has read so many bytes.
const MAX_SCRUBBED_PARTITIONS: usize = 16;
const SMALL_PARTITION_BYTES: u64 = 64 << 10;

/// How many bytes of objects one step of the scrub reads at most, in production.
pub const SCRUB_AT_MOST: u64 = 4 << 20;

impl Shard {
    /// The store can be read from now on. Ticks begin as soon as a ring shows which partitions belong
    /// to this shard.
    pub(super) fn on_started(&mut self, env: &mut Env<'_>) {
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
        }
        self.witness.load(env.store);
        self.replica.changes.load(true, env.store, (&mut self.replica.commits, env.out));
        if self.view.ring.is_some() {
            self.begin_ticks(env);
        }
    }

    /// The view has changed. If it is the first one with a ring, ticks begin.
    pub(super) fn on_view(&mut self, view: Arc<View>, env: &mut Env<'_>) {
        let version = |view: &View| view.ring.as_ref().map(|ring| ring.version);
        let (before, after) = (version(&self.view), version(&view));
        let same_move = match (&self.view.transition, &view.transition) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, Some(_)) | (Some(_), None) => false,
        };
        if !Arc::ptr_eq(&self.view.access, &view.access) {
            self.replica.limit_buckets(view.access.limited_in_size().cloned().collect());
        }
        let has_other_releases = self.view.outdated != view.outdated;
        let earlier = std::mem::replace(&mut self.view, view);
        if !Arc::ptr_eq(&earlier.lifecycles, &self.view.lifecycles) {
            self.lifecycles_changed(&earlier.lifecycles, env);
        }
        if has_other_releases {
            self.releases_changed(env);
        }
        if after.is_some() && before != after {
            self.update_replica();
            if before.is_none() && self.phase != Phase::Starting {
                self.begin_ticks(env);
            }
            self.owners_changed(env.now);
        }
        if !same_move && self.view.transition.as_ref().is_some_and(|moves| moves.is_over()) {
            // Old owners no longer take care of partitions that have moved.
            self.update_replica();
            self.owners_changed(env.now);
        }
        if !same_move {
            self.begin_move(env);
        }
        if before != after || !same_move || earlier.dead != self.view.dead {
            // Requests that wait for a newer ring may continue.
            self.tell_requests(&Event::ViewChanged, env);
            Host::run(self, env, StrongKeys::on_view_changed);
            self.cover_partitions(env);
        }
        self.review_gate(env);
        self.obstacles_changed(env);
    }

    /// Tells the replica which partitions belong to this shard in the newest ring.
    pub(super) fn update_replica(&mut self) {
        let Some(ring) = self.view.ring.clone() else { return };
        self.sampler.keep(|node| ring.members.contains_key(&node));
        self.peers.locate(&ring, self.config.me);
        let owned: BTreeSet<Partition> = self.kept_partitions().collect();
        self.replica.own(ring.partitions, owned);
    }

    /// Reads what the previous start has left: objects that were set aside, and trees. Whatever can't be read
    /// now is found again by the scrub.
    pub(super) fn load_trees(&mut self, store: &dyn ReadStore) {
        let _ = self.replica.load_quarantine(store);
        if self.config.store == StoreStanding::Kept {
            self.replica.load_trees(self.config.boot, store);
        }
    }

    /// Begins no more work: saves the trees for the next start, and drops all tasks, which might still
    /// merge something.
    pub(super) fn stop(&mut self, out: &mut Effects) {
        self.phase = Phase::Stopping;
        self.tasks.clear();
        self.save_marks(out);
        self.replica.save_trees(self.config.boot, out);
    }

    /// Continues or begins a scrub, if one is due. Returns whether there is more to read.
    pub(super) fn scrub(&mut self, env: &mut Env<'_>) -> bool {
        self.replica.clean_leaves(env.store);
        let (spent, mut has_more) = (self.budget.spent(), self.scrub_page(env));
        // Small partitions follow each other without a pause, or a thousand of them would take seconds.
        for _ in 1..MAX_SCRUBBED_PARTITIONS {
            let is_small =
                !self.replica.is_scrubbing() && self.budget.spent() - spent < SMALL_PARTITION_BYTES;
            if !has_more || !is_small || self.read_ahead.is_pending(Scan::Scrub) {
                break;
            }
            // Without budget this does nothing, and the next slice continues.
            has_more = self.scrub_page(env) || self.replica.lacks_counts();
        }
        has_more
    }

    fn scrub_page(&mut self, env: &mut Env<'_>) -> bool {
        let interval = self.config.scrub_interval;
        if !self.budget.allows(env.now.instant) {
            return false;
        }
        let room = self.budget.room(env.now.instant).min(self.config.scrub_at_most);
        let Some((partition, page)) = self.replica.next_to_scrub(env.now.instant, interval, room)
        else {
            return false;
        };
        let Some(page) = self.read_ahead.take(Scan::Scrub, page, env.out) else {
            return self.replica.is_scrubbing() || self.replica.lacks_counts();
        };
        let scrubbed = self.replica.scrub_page(env.now, (partition, &page), env.store, env.out);
        match scrubbed.map(|(scrubbed, bytes)| {
            self.budget.spend(env.now.instant, bytes);
            scrubbed
        }) {
            Err(_) => false,
            Ok(Scrubbed::Partly) => true,
            Ok(Scrubbed::Finished(_)) => self.replica.lacks_counts(),
            Ok(Scrubbed::Drifted(partition)) => {
                self.counts.tree_drifts += 1;
                env.out.push(Effect::Observe(Observation::TreeDrifted(partition)));
                self.replica.lacks_counts()
            }
        }
    }

    pub(super) fn on_read_ahead(&mut self, scan: Scan, env: &mut Env<'_>) {
        self.read_ahead.done(scan);
        match scan {
            // The trees were saved when the shard stopped, and must stay correct.
            _ if self.phase == Phase::Stopping => {}
            Scan::Search => self.begin_collection(env),
            Scan::Expiry => {
                if self.expire(env) {
                    self.budget.wait();
                }
            }
            Scan::Scrub => {
                if self.scrub(env) {
                    self.budget.wait();
                }
            }
        }
    }

    fn begin_ticks(&mut self, env: &mut Env<'_>) {
        self.begin_check(env);
        self.recover(env);
        // A crash may have lost what the last start did about a drop.
        self.keep_versions_rising(&Lifecycles::default(), env.out);
        self.load_trees(env.store);
        self.replica.load_key_indexes(
            (self.config.shard, self.config.shards),
            self.config.boot,
            env.store,
            env.out,
        );
        self.cover_partitions(env);
        env.out.push(Effect::SetTimer { at: env.now.instant.after(EVERY), timer: Timer::Tick });
    }

    pub(super) fn on_tick(&mut self, env: &mut Env<'_>) {
        for delivery in self.deliveries.expired(env.now.instant) {
            self.delivery_ended(&delivery, Err(()), env);
        }
        self.budget.pulls.expire(env.now.instant);
        self.hints_counted = self.hints_counted || !self.count_hints(env);
        self.save_marks_if_due(env);
        self.keep_probing(env);
        self.report_hints_in_place(env.out);
        self.ask_for_rounds(|_| true, env.out);
        let sending = self.deliver_hints(env);
        self.begin_expiry(env);
        let scrubbing = self.scrub(env);
        let dropping = !self.is_moving && self.drop_handed_over(env);
        self.cover_partitions(env);
        let trimming = self.replica.changes.trim(env.store, (&mut self.replica.commits, env.out));
        let trimming =
            self.replica.maintain_key_indexes(!self.is_moving, env.store, env.out) || trimming;
        self.tell_tasks(&Event::Room, env);
        self.begin_tasks(env);
        if self.view.transition.as_ref().is_some_and(|moves| !moves.is_over()) {
            // The receiver may have had no room for an earlier report.
            self.report_progress(env.out);
        }
        let inspecting = self.inspect(env);
        let has_more =
            inspecting || scrubbing || sending || dropping || trimming || !self.hints_counted;
        let again = if has_more { SOON } else { EVERY };
        env.out.push(Effect::SetTimer { at: env.now.instant.after(again), timer: Timer::Tick });
    }

    /// Ends a delivery that a peer has answered. Returns whether the answer belongs to one.
    pub(super) fn delivered(
        &mut self,
        from: NodeId,
        answer: &ShardMessage,
        env: &mut Env<'_>,
    ) -> bool {
        let ShardMessage::Replicated { request, stage, round, .. } = answer else { return false };
        let Some(delivery) = self.deliveries.end(*request, from) else { return false };
        if *stage == Err(ReplicateRefusal::EarlierRound) {
            let partition = partition_of(&self.view, &delivery.key);
            self.replica.advance_round(partition, *round, env.out);
        }
        let result = stage.map(|_| ()).map_err(|_| ());
        self.delivery_ended(&delivery, result, env);
        true
    }

    /// A delivery is on the receiver's disk, or has failed.
    pub(super) fn delivery_ended(
        &mut self,
        delivery: &Delivery,
        result: Result<(), ()>,
        env: &mut Env<'_>,
    ) {
        match delivery.reason {
            Reason::Hint { .. } => self.hint_delivered(delivery, result, env),
            Reason::ReadRepair => {}
            Reason::Task(id) => {
                let event = match result {
                    Ok(()) => Event::Delivered,
                    Err(()) => Event::Undelivered,
                };
                self.step_task(id, event, env);
            }
        }
    }
}

/// Whose turn it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fairness {
    first: Work,
    /// The owner whose hints were sent first in the last slice.
    owner: Option<NodeId>,
}

/// A kind of background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Work {
    #[default]
    Hints,
    Tasks,
    Scrub,
    Expiry,
}

impl Work {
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
    /// The next slice of the budget is available.
    pub(super) fn on_budget(&mut self, env: &mut Env<'_>) {
        self.budget.woken();
        let first = self.fairness.first;
        self.fairness.first = first.next();
        let mut more = false;
        for work in std::iter::successors(Some(first), |work| {
            Some(work.next()).filter(|next| *next != first)
        }) {
            more |= match work {
                Work::Hints => self.continue_hints(env),
                Work::Scrub => self.scrub(env),
                Work::Expiry => self.expire(env),
                Work::Tasks => {
                    self.tell_tasks(&Event::Room, env);
                    self.begin_tasks(env);
                    false
                }
            };
        }
        if more {
            self.budget.wait();
        }
    }

    /// Continues to send the hints that had to wait for room.
    fn continue_hints(&mut self, env: &mut Env<'_>) -> bool {
        let mut owners: Vec<NodeId> = self.hint_deliveries.keys().copied().collect();
        let last = self.fairness.owner;
        let after = owners.partition_point(|&owner| last.is_some_and(|last| owner <= last));
        owners.rotate_left(after);
        self.fairness.owner = owners.first().copied();
        let mut more = false;
        for owner in owners {
            more |= self.deliver_hints_to(owner, env);
        }
        more
    }

    /// Runs after every step: adjusts the allowance, and sets the timer for tasks that were refused.
    pub(super) fn adjust_budget(&mut self, env: &mut Env<'_>) {
        match self.budget.adjust(env.now.instant) {
            Some(Change::Cut(allowance)) => {
                env.out.push(Effect::Observe(Observation::BudgetCut { allowance }));
            }
            Some(Change::Restored) => env.out.push(Effect::Observe(Observation::BudgetRestored)),
            None => {}
        }
        if let Some(at) = self.budget.wake_at(env.now.instant) {
            env.out.push(Effect::SetTimer { at, timer: Timer::Budget });
        }
    }
}
