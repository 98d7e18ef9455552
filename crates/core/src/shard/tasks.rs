//! Starts a shard's background tasks, passes them events and records their results. Like requests, tasks are
//! state machines that handle one event at a time.
//!
//! The paper, 4.7 and 6.5; rules 12 and 19. A task never delays a request: it does a limited amount of work for each
//! event and continues with the next one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::coordinator::read_repair::ReadRepair;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::MAX_SCALE;
use crate::protocol::effect::{DiskLevel, Effect, Effects, Ticket};
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, RequestId, ShardMessage,
};
use crate::repair::collect::{Collection, CollectionOutcome};
use crate::repair::exchange;
use crate::repair::exchange::heal::{HEAL_BATCH_SIZE, Heal};
use crate::repair::exchange::{
    EXCHANGE_INTERVAL, Exchange, ExchangeMode, ExchangeOutcome, MAX_EXCHANGES, Pair,
    RETRY_INTERVAL, is_initiator, pairs,
};
use crate::replica::Replica;
use crate::replica::readable::is_sole_owner;
use crate::ring::view::Suspicion;
use crate::ring::{Ring, RingVersion};
use crate::shard::{Shard, StoreCondition};
use crate::step::{Env, Event, StepContext, TaskStep};
use crate::time::{Instant, Now};
use crate::token::Partition;

/// At this many tasks, read repair stops waiting for late responses.
pub(super) const MAX_TASKS: usize = 1024;

/// A background task in progress.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// Compares a partition with another owner.
    Exchange(Box<Exchange>),
    /// Restores damaged objects from the other owners.
    Heal(Heal),
    /// Waits for late responses to a read, and repairs stale replicas.
    ReadRepair(ReadRepair),
    Collection(Collection),
}

#[derive(Debug)]
pub(super) enum TaskOutcome {
    Exchange(ExchangeOutcome),
    Collection(CollectionOutcome),
    /// The task has no result that the shard needs.
    NoResult,
}

impl Task {
    /// Handles an event, ignoring irrelevant ones.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        cx: &mut StepContext<'_>,
    ) -> TaskStep<TaskOutcome> {
        match self {
            Self::Exchange(exchange) => exchange.on_event(event, cx).map(TaskOutcome::Exchange),
            Self::Heal(heal) => heal.on_event(event, cx).map(|_| TaskOutcome::NoResult),
            Self::ReadRepair(repair) => repair.on_event(event, cx).map(|()| TaskOutcome::NoResult),
            Self::Collection(collection) => {
                collection.on_event(event, cx).map(TaskOutcome::Collection)
            }
        }
    }

    /// Whether the task is waiting for the response to this sub-request.
    pub(super) fn awaits(&self, request: RequestId) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.is_awaiting(request),
            Self::Heal(heal) => heal.is_awaiting(request),
            Self::Collection(collection) => collection.is_awaiting(request),
            Self::ReadRepair(_) => false,
        }
    }

    /// The task as an exchange, if it is one.
    pub(super) fn as_exchange(&self) -> Option<&Exchange> {
        match self {
            Self::Exchange(exchange) => Some(exchange),
            Self::Heal(_) | Self::ReadRepair(_) | Self::Collection(_) => None,
        }
    }

    /// Whether the task changes or compares this node's copy of a partition.
    pub(super) fn touches(&self, partition: Partition) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.partition() == partition,
            Self::Heal(heal) => heal.partition() == partition,
            Self::Collection(collection) => collection.partition() == partition,
            Self::ReadRepair(_) => false,
        }
    }

    pub(super) fn is_collection(&self) -> bool {
        matches!(self, Self::Collection(_))
    }

    pub(super) fn is_healing(&self, partition: Partition) -> bool {
        matches!(self, Self::Heal(heal) if heal.partition() == partition)
    }
}

/// How long to postpone an exchange whose partition is busy, or whose tree is still being built.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Like [`BUSY_RETRY_DELAY`], but while partitions are moving.
const MOVING_RETRY_DELAY: Duration = Duration::from_millis(50);

impl Shard {
    /// Reads from the store which partitions are readable here (rule 19, lost data).
    pub(super) fn recover(&mut self, env: &mut Env<'_>) {
        let is_local = |partition| self.config.owns(partition);
        let is_loaded = self.readable.load(env.now.instant, is_local, env.store).is_ok()
            && self.replica.rounds.load(is_local, env.store).is_ok()
            && self.strong.as_mut().is_some_and(|strong| strong.load(env.store).is_ok());
        if self.config.store == StoreCondition::Lost || !is_loaded {
            let partitions: Vec<Partition> = self.shard_partitions().collect();
            self.replica.rounds.mark_lost(partitions, &mut self.replica.commits, env.out);
            let owned: Vec<Partition> = self.partitions_with_data().collect();
            let commits = &mut self.replica.commits;
            self.readable.on_store_lost(env.now.instant, self.config.boot, owned, commits, env.out);
            // Send no requests yet; this only resets the rounds of solely owned partitions.
            let unknown: Vec<Partition> = self.replica.rounds.unknown().collect();
            for partition in unknown {
                self.request_round(partition, |_| false, env);
            }
        }
        let salvaged = self.readable.new_losses();
        if !salvaged.is_empty() {
            self.readable.on_store_lost(
                env.now.instant,
                self.config.boot,
                salvaged,
                &mut self.replica.commits,
                env.out,
            );
        }
        self.make_readable(env.out);
        self.update_sole_partitions();
        self.start_move(env);
    }

    /// Updates the replica's set of partitions that have no other owner to heal from.
    fn update_sole_partitions(&mut self) {
        let sole = self
            .shard_partitions()
            .filter(|&partition| is_sole_owner(&self.view, partition))
            .collect();
        self.replica.quarantine.set_sole_owned(sole);
    }

    /// Marks partitions as readable once their lost data is recovered.
    fn make_readable(&mut self, out: &mut Effects) {
        let Replica { rounds, commits, .. } = &mut self.replica;
        self.readable.make_readable(&self.view, rounds, commits, out);
    }

    /// This shard's partitions for which the node has data, including those awaiting handover.
    pub(super) fn partitions_with_data(&self) -> impl Iterator<Item = Partition> {
        let ring = self.view.ring.as_ref();
        self.shard_partitions()
            .filter(move |&p| ring.is_some_and(|ring| self.view.has_data(ring, p)))
    }

    /// All partitions of this shard, including those for which this node may only have hints.
    pub(super) fn shard_partitions(&self) -> impl Iterator<Item = Partition> {
        let all = self.view.ring.iter().flat_map(|ring| ring.partitions.all());
        all.filter(|&partition| self.config.owns(partition))
    }

    /// The (partition, peer) pairs that this shard must compare, including those of a move.
    fn pairs(&self) -> Vec<Pair> {
        let mut all: Vec<Pair> = (self.view.ring.iter())
            .flat_map(|ring| pairs(ring, self.config.me, self.config.shard, self.config.shards))
            .collect();
        all.extend(self.old_pairs());
        all.extend(self.inbound_pairs());
        all.extend(self.outbound_pairs());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Schedules immediate exchanges with a peer that may have been disconnected, to find the writes that
    /// either side missed.
    pub(super) fn schedule_catch_up(&mut self, now: Now, peer: NodeId) {
        for pair in self.pairs().into_iter().filter(|(_, other)| *other == peer) {
            self.schedule.on_peer_returned(now.instant, pair);
            self.schedule.schedule_urgent(now.instant, pair);
        }
    }

    /// Peers that are considered down miss writes even if their connection is still up.
    fn mark_silent_peers(&mut self, now: Now) {
        let suspected = Arc::clone(&self.view.suspected);
        let is_down = |(_, suspicion): &(&NodeId, &Suspicion)| **suspicion == Suspicion::Down;
        for (&peer, _) in suspected.iter().filter(is_down) {
            if self.peers.is_connected(peer) {
                self.schedule_catch_up(now, peer);
            }
        }
    }

    /// Reschedules exchanges after a ring change.
    pub(super) fn on_owners_changed(&mut self, now: Now) {
        let pairs: BTreeSet<Pair> = self.pairs().into_iter().collect();
        self.schedule.retain(|pair| pairs.contains(pair));
        let should_initiate =
            |pair: &Pair| self.peers.is_connected(pair.1) && is_initiator(self.config.me, *pair);
        for pair in pairs.into_iter().filter(should_initiate) {
            self.schedule.schedule_after(now.instant, EXCHANGE_INTERVAL, pair);
        }
    }

    /// Starts the tasks that are due, as capacity allows.
    pub(super) fn start_tasks(&mut self, env: &mut Env<'_>) {
        self.mark_silent_peers(env.now);
        self.make_readable(env.out);
        // Once readable again, the local replica counts as a source for confirming its partition.
        self.confirm_pulled(env.out);
        self.start_exchanges(env);
        self.update_sole_partitions();
        self.start_healing(env);
        self.start_collection(env);
    }

    pub(super) fn start_exchanges(&mut self, env: &mut Env<'_>) {
        let retry_delay = if self.is_moving { MOVING_RETRY_DELAY } else { BUSY_RETRY_DELAY };
        // Allow more exchanges during a move, since they are mostly small and I/O-bound.
        let max_exchanges = match self.disk {
            // Pulling more data would fill the disk.
            DiskLevel::Critical => 0,
            _ if self.is_moving => 2 * MAX_EXCHANGES,
            _ => MAX_EXCHANGES,
        };
        // An exchange with a distant peer mostly waits, so it counts for less.
        let weight = |shard: &Self, peer| MAX_SCALE / shard.peers.scale(peer);
        let mut running: usize =
            self.exchanges().map(|exchange| weight(self, exchange.peer())).sum();
        while running < max_exchanges * MAX_SCALE {
            let Some(pair) = self.schedule.pop_due(env.now.instant) else { return };
            let (partition, peer) = pair;
            if !self.peers.is_connected(peer) {
                // When the peer is back, the exchange is scheduled again.
                continue;
            }
            if !self.peers.is_healthy(&self.view, env.now.instant, peer) {
                self.schedule.schedule_after(env.now.instant, RETRY_INTERVAL, pair);
                continue;
            }
            if self.exchanges().any(|exchange| exchange.partition() == partition) {
                // Only one exchange per partition at a time, so that two peers don't send the same data.
                self.schedule.schedule_after(env.now.instant, retry_delay, pair);
                continue;
            }
            let id = self.ids.next();
            let goal = if self.outbound.needs_exchange(partition, peer) {
                ExchangeMode::HandOver
            } else {
                ExchangeMode::Sync
            };
            match Exchange::start(id, partition, peer, goal, &mut self.step_context(env)) {
                Some(exchange) => {
                    running += weight(self, peer);
                    self.tasks.insert(id, Task::Exchange(Box::new(exchange)));
                }
                None => self.schedule.schedule_after(env.now.instant, retry_delay, pair),
            }
        }
    }

    fn exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.tasks.values().filter_map(Task::as_exchange)
    }

    fn start_healing(&mut self, env: &mut Env<'_>) {
        let owned: Vec<Partition> = self.partitions_with_data().collect();
        for partition in owned {
            let healable = self.replica.quarantine.healable(partition, env.now.instant);
            let objects: Vec<ObjectKey> = healable.take(HEAL_BATCH_SIZE).cloned().collect();
            if objects.is_empty() || self.tasks.values().any(|task| task.is_healing(partition)) {
                continue;
            }
            if !self.budget.allows(env.now.instant) {
                return;
            }
            let id = self.ids.next();
            let heal = Heal::start(id, partition, objects, &mut self.step_context(env));
            if let Some(heal) = heal {
                self.tasks.insert(id, Task::Heal(heal));
            }
        }
    }

    pub(super) fn on_task_finished(&mut self, outcome: TaskOutcome, env: &mut Env<'_>) {
        match outcome {
            TaskOutcome::Exchange(outcome) => {
                if let Completeness::Reset(lost_at) = outcome.completeness {
                    self.readable.record_total_loss(outcome.partition, lost_at);
                }
                if outcome.covers_all_before(self.readable.recovery_starts_at) {
                    self.readable.record_synced(
                        outcome.partition,
                        outcome.peer,
                        outcome.started_at,
                    );
                } else if outcome.pulled_all
                    && let Completeness::Lost(lost_at) = outcome.completeness
                    && outcome.started_at >= self.readable.recovery_starts_at
                {
                    self.readable.record_peer_loss(
                        outcome.partition,
                        outcome.peer,
                        lost_at,
                        outcome.started_at,
                        env.now.instant,
                    );
                }
                self.record_pull(&outcome, env.out);
                self.record_push(&outcome);
                if outcome.transferred.is_some() {
                    self.schedule
                        .mark_in_sync(outcome.started_at, (outcome.partition, outcome.peer));
                }
                self.schedule_next(env.now.instant, &outcome);
                self.make_readable(env.out);
                self.start_exchanges(env);
            }
            TaskOutcome::Collection(outcome) => self.on_collection_finished(env.now, &outcome),
            // The next scrub rediscovers any objects that are still quarantined.
            TaskOutcome::NoResult => {}
        }
    }

    fn schedule_next(&mut self, now: Instant, outcome: &ExchangeOutcome) {
        let pair = (outcome.partition, outcome.peer);
        if self.is_inbound_pair(pair) || self.outbound.needs_exchange(pair.0, pair.1) {
            return self.schedule.retry_for_move(now, pair);
        }
        let is_owner = |ring: &Ring| {
            ring.table.get(outcome.partition.index()).is_some_and(|owners| owners.contains(&pair.1))
        };
        if !self.view.ring.as_ref().is_some_and(|ring| is_owner(ring)) && !self.is_old_pair(pair) {
            return;
        }
        if outcome.transferred.is_none() {
            return self.schedule.schedule_after(now, RETRY_INTERVAL, pair);
        }
        if self.readable.needs_exchange(pair.0, pair.1) {
            let retry_at = self.readable.recovery_starts_at.max(now);
            if now < self.readable.recovery_starts_at {
                return self.schedule.schedule_by(retry_at, pair);
            }
            return self.schedule.schedule_after(now, RETRY_INTERVAL, pair);
        }
        if is_initiator(self.config.me, pair) {
            self.schedule.schedule_after(now, EXCHANGE_INTERVAL, pair);
        }
    }

    /// Serves one step of an exchange initiated by a peer.
    pub(super) fn serve_exchange(
        &mut self,
        from: NodeId,
        request: RequestId,
        sender_ring: RingVersion,
        partition: Partition,
        body: &ExchangeRequest,
        env: &mut Env<'_>,
    ) {
        let (now, is_refill) = (env.now.instant, matches!(body, ExchangeRequest::Ranges { .. }));
        let max_bytes =
            if is_refill { self.budget.refill_available(now) } else { self.budget.available(now) };
        // A node serves an exchange only if it knows the sender's ring, and from then on it refuses requests
        // based on an older one. New owners rely on this (rule 17, moving partitions).
        let can_serve = |ring: &&std::sync::Arc<Ring>| {
            partition.get() < ring.partitions.get()
                && sender_ring <= ring.version
                && self.config.owns(partition)
                && self.view.has_data(ring, partition)
        };
        let response = match self.view.ring.as_ref().filter(can_serve) {
            Some(ring) if !self.is_busy_with(partition, from, body) => {
                exchange::respond(ring, partition, body, max_bytes, &self.replica, env.store)
            }
            _ => ExchangeResponse::NotReady,
        };
        if response == ExchangeResponse::Same {
            self.schedule.mark_in_sync_by_peer(env.now.instant, (partition, from));
        }
        // The first object is sent regardless of its size. Bytes beyond the available budget are not charged,
        // so that pulling peers can't starve this node's own work.
        let bytes = exchange::total_bytes(response.states()).min(max_bytes);
        if is_refill {
            self.budget.spend_on_refill(now, bytes);
        } else {
            self.budget.spend(now, bytes);
        }
        let completeness = if self.readable.contains(partition) {
            match exchange::completeness(&self.replica, partition, body) {
                Completeness::Complete => self
                    .readable
                    .shared_loss(partition, from)
                    .map_or(Completeness::Complete, Completeness::Reset),
                other => other,
            }
        } else {
            Completeness::Lost(self.readable.lost_at(partition).unwrap_or_default())
        };
        let round = self.replica.rounds.get(partition);
        let message = ShardMessage::ExchangeResponse { request, round, completeness, response };
        // Trees include unsynced writes, and a departing owner drops any data that it sees here, so wait for
        // the sync (rule 17).
        let is_leaving = self
            .view
            .transition
            .as_ref()
            .is_some_and(|transition| transition.is_leaving(from, partition));
        if is_leaving && !self.replica.is_synced(partition) {
            self.unsynced_responses.push((self.replica.commits.last(), from, message));
        } else {
            env.out.push(Effect::Send { to: from, message });
        }
    }

    /// Sends the exchange responses that were waiting for batches up to this ticket.
    pub(super) fn flush_exchange_responses(&mut self, synced: Ticket, out: &mut Effects) {
        let due = self.unsynced_responses.extract_if(.., |(ticket, ..)| *ticket <= synced);
        for (_, to, message) in due {
            out.push(Effect::Send { to, message });
        }
    }

    /// Whether a peer's new exchange must wait because this node is running one for the same partition. If
    /// two nodes start one with each other simultaneously, the lower node id wins.
    fn is_busy_with(&self, partition: Partition, from: NodeId, body: &ExchangeRequest) -> bool {
        if !matches!(body, ExchangeRequest::Root(_)) {
            return false;
        }
        self.exchanges().filter(|exchange| exchange.partition() == partition).any(|exchange| {
            exchange.peer() != from || !exchange.is_first_step() || self.config.me < from
        })
    }
}
