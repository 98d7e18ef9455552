//! Starts and stops a shard, and applies each new view of the cluster to its parts.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::background::TICK_INTERVAL;
use super::rounds::{request_round, skip_rounds_of_dead};
use super::shared::Shared;
use super::strong::StrongKeys;
use super::tasks::{make_readable, update_sole_partitions};
use super::witness::GateCheck;
use super::{Shard, StoreCondition};
use crate::lifecycle::Lifecycles;
use crate::object::BucketName;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects, Timer};
use crate::protocol::store::ReadStore;
use crate::replica::Replica;
use crate::ring::transfer::Transition;
use crate::ring::view::View;
use crate::step::{Env, Event, Phase};
use crate::token::Partition;

impl Shard {
    /// Called once the store is readable. Ticks start as soon as a ring assigns this shard its partitions.
    pub(super) fn on_started(&mut self, env: &mut Env<'_>) {
        if self.shared.phase == Phase::Starting {
            self.shared.phase = Phase::Running;
        }
        self.witness.load(env.store);
        let Replica { changes, commits, .. } = &mut self.shared.replica;
        changes.load(env.now, true, env.store, commits, env.out);
        if self.shared.view.ring.is_some() {
            self.start_ticks(env);
        }
    }

    fn start_ticks(&mut self, env: &mut Env<'_>) {
        if self.witness.start_check(env.now.instant, &self.shared.view) {
            self.prober.set_timer(env.now.instant, env.out);
            self.try_open_gate(env);
        }
        self.recover(env);
        // A crash may have lost the round increase that followed a bucket drop.
        self.raise_rounds_after_drop(&Lifecycles::default(), env.out);
        self.load_trees(env.store);
        let Shared { slot, view, replica, .. } = &mut self.shared;
        let Replica { key_indexes, commits, .. } = replica;
        key_indexes.load(*slot, self.config.boot, &view.lifecycles, env.store, commits, env.out);
        self.update_log_coverage(env);
        env.out.push(Effect::SetTimer {
            at: env.now.instant.after(TICK_INTERVAL),
            timer: Timer::Tick,
        });
    }

    /// Starts serving once the startup checks have passed.
    pub(super) fn try_open_gate(&mut self, env: &mut Env<'_>) {
        let cx = &mut self.shared.context(env);
        match self.witness.try_open(cx) {
            GateCheck::Opened => self.wake_postponed(env),
            GateCheck::Restarted => {
                for peer in cx.peers.all_connected().collect::<Vec<_>>() {
                    self.prober.start(peer, &mut self.witness, cx);
                }
            }
            GateCheck::Unchanged => {}
        }
    }

    /// Loads which partitions are readable, and starts recovering any that were lost (safety rule 19).
    fn recover(&mut self, env: &mut Env<'_>) {
        let cx = &mut self.shared.context(env);
        let is_local = |partition| cx.slot.owns(partition);
        cx.readable.is_in_memory = self.config.is_in_memory;
        let is_loaded = cx.readable.load(cx.now.instant, is_local, cx.store).is_ok()
            && cx.replica.rounds.load(is_local, cx.store).is_ok()
            && self.strong.load(cx.store).is_ok();
        if self.config.store == StoreCondition::Lost || !is_loaded {
            let partitions: Vec<Partition> = cx.slot.partitions(cx.view).collect();
            cx.replica.rounds.mark_lost(partitions, &mut cx.replica.commits, cx.out);
            let owned: Vec<Partition> = cx.slot.partitions_with_data(cx.view).collect();
            let commits = &mut cx.replica.commits;
            cx.readable.on_store_lost(cx.now.instant, self.config.boot, owned, commits, cx.out);
            // Send no requests yet. This only resets the rounds of partitions that have no other owner.
            let unknown: Vec<Partition> = cx.replica.rounds.unknown().collect();
            for partition in unknown {
                request_round(partition, |_| false, cx);
            }
        }
        let salvaged = cx.readable.new_losses();
        if !salvaged.is_empty() {
            cx.readable.on_store_lost(
                cx.now.instant,
                self.config.boot,
                salvaged,
                &mut cx.replica.commits,
                cx.out,
            );
        }
        make_readable(cx);
        update_sole_partitions(cx);
        self.start_move(env);
        skip_rounds_of_dead(&mut self.shared.context(env));
    }

    /// Loads the quarantine and the trees saved by the previous run.
    fn load_trees(&mut self, store: &dyn ReadStore) {
        // A scan fails only on a damaged block, which stops the node for a salvage.
        let _ = self.shared.replica.quarantine.load(store);
        if self.config.store == StoreCondition::Intact {
            self.shared.replica.load_trees(self.config.boot, store);
        }
    }

    /// Applies a new view. The first view with a ring starts the ticks.
    pub(super) fn on_view(&mut self, view: Arc<View>, env: &mut Env<'_>) {
        let version = |view: &View| view.ring.as_ref().map(|ring| ring.version);
        let (before, after) = (version(&self.shared.view), version(&view));
        let is_same_transition = match (&self.shared.view.transition, &view.transition) {
            (None, None) => true,
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (None, Some(_)) | (Some(_), None) => false,
        };
        if !Arc::ptr_eq(&self.shared.view.access, &view.access) {
            let limited = view.access.size_limited_buckets().cloned().collect();
            self.shared.replica.trees.set_limited_buckets(limited);
        }
        let old_view = std::mem::replace(&mut self.shared.view, view);
        self.shared.routes.clear();
        if !Arc::ptr_eq(&old_view.lifecycles, &self.shared.view.lifecycles) {
            self.on_lifecycles_changed(&old_view.lifecycles, env);
        }
        if after.is_some() && before != after {
            self.update_replica();
            if before.is_none() && self.shared.phase != Phase::Starting {
                self.start_ticks(env);
            }
            self.tasks.on_owners_changed(&self.shared.context(env));
        }
        let transition = self.shared.view.transition.as_deref();
        if !is_same_transition && transition.is_some_and(Transition::is_marked_settled) {
            // Old owners are no longer responsible for partitions that have moved.
            self.update_replica();
            self.tasks.on_owners_changed(&self.shared.context(env));
        }
        if !is_same_transition {
            self.start_move(env);
        }
        let owners_changed = before != after || old_view.dead != self.shared.view.dead;
        if owners_changed && self.shared.phase == Phase::Running {
            skip_rounds_of_dead(&mut self.shared.context(env));
        }
        if owners_changed || !is_same_transition {
            // Requests that wait for a newer ring may continue.
            self.notify_requests(&Event::ViewChanged, env);
            self.step_strong(env, StrongKeys::on_view_changed);
            self.update_log_coverage(env);
        }
        self.try_open_gate(env);
        self.wake_postponed(env);
    }

    /// Updates the replica's set of partitions from the newest ring.
    pub(super) fn update_replica(&mut self) {
        let Some(ring) = self.shared.view.ring.clone() else { return };
        self.shared.sampler.retain(|node| ring.members.contains_key(&node));
        self.shared.peers.update_zones(&ring, self.config.me);
        let owned: BTreeSet<Partition> = self.stored_partitions().collect();
        self.shared.replica.set_owned(ring.partitions, owned);
    }

    fn on_lifecycles_changed(&mut self, previous: &Lifecycles, env: &mut Env<'_>) {
        self.shared.replica.set_lifecycles(&self.shared.view.lifecycles);
        self.shared.replica.recount_if_fitting(self.shared.view.buckets.len());
        // If the shard hasn't started yet, both of these steps run at startup instead.
        if self.shared.phase == Phase::Running && self.shared.replica.trees.has_partitions() {
            self.raise_rounds_after_drop(previous, env.out);
            self.inspections.step(&mut self.shared.context(env));
        }
    }

    /// After a strong bucket is dropped, treats all earlier ballots as collected. The new bucket's versions,
    /// which are fencing tokens, then continue above the old ones.
    fn raise_rounds_after_drop(&mut self, previous: &Lifecycles, out: &mut Effects) {
        let Shared { slot, view, replica, .. } = &mut self.shared;
        if view.lifecycles.dropped_since(previous).any(BucketName::is_strong) {
            let ceiling = CollectRound(self.strong.ceiling());
            replica.rounds.raise(slot.partitions(view), ceiling, &mut replica.commits, out);
        }
    }

    /// Starts the inbound and outbound partition transfers required by the current view.
    fn start_move(&mut self, env: &mut Env<'_>) {
        let is_running = self.shared.phase == Phase::Running;
        let Some(transition) = self.shared.view.transition.clone().filter(|_| is_running) else {
            return;
        };
        if self.tasks.transfers.load_handovers(transition.to().version, env.store) {
            self.update_replica();
        }
        self.tasks.start_transfers(&transition, self.config.boot, &mut self.shared.context(env));
    }

    /// Starts shutting down: saves the trees for the next boot, and drops all tasks so that none merges more
    /// data.
    pub(super) fn stop(&mut self, env: &mut Env<'_>) {
        self.shared.phase = Phase::Stopping;
        self.tasks.cancel_all();
        self.witness.save(&mut self.shared.context(env));
        self.shared.replica.save_trees(self.config.boot, env.out);
    }
}
