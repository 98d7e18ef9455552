//! Starts a shard's background tasks, passes them events and records their results. Like requests, tasks are
//! state machines that handle one event at a time.
//!
//! See sections 4.7 and 6.5 of the paper, and safety rules 12 and 19. Tasks never delay requests, because
//! they do a bounded amount of work per event and resume on the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::ShardConfig;
use super::after_sync::AfterSync;
use super::collect::Collections;
use super::transfer::{Transfers, are_old_co_owners};
use crate::coordinator::read_repair::ReadRepair;
use crate::feature::Feature;
use crate::identity::{BootNumber, NodeId};
use crate::merkle::LeafIndex;
use crate::object::ObjectKey;
use crate::peers::{MAX_SCALE, Peers};
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, RequestId, ShardMessage,
};
use crate::random::Random;
use crate::repair::collect::{Collection, CollectionOutcome};
use crate::repair::exchange;
use crate::repair::exchange::heal::{HEAL_BATCH_SIZE, Heal};
use crate::repair::exchange::{
    EXCHANGE_INTERVAL, Exchange, ExchangeMode, ExchangeOutcome, MAX_EXCHANGES, Pair,
    RETRY_INTERVAL, Schedule, is_initiator, pairs,
};
use crate::replica::duty::Duty;
use crate::replica::readable::is_sole_owner;
use crate::ring::transfer::Transition;
use crate::ring::view::{Suspicion, View};
use crate::ring::{Ring, RingVersion};
use crate::step::{Event, StepContext, TaskStep};
use crate::time::Instant;
use crate::token::Partition;

/// Once this many tasks are running, new read repairs don't wait for late responses.
const MAX_TASKS: usize = 1024;

/// A background task in progress.
#[derive(Clone, Debug)]
enum Task {
    /// Compares a partition with another owner.
    Exchange(Box<Exchange>),
    /// Restores damaged objects from the other owners.
    Heal(Heal),
    /// Waits for late responses to a read, and repairs stale replicas.
    ReadRepair(ReadRepair),
    Collection(Collection),
}

#[derive(Debug)]
enum TaskOutcome {
    Exchange(ExchangeOutcome),
    Collection(CollectionOutcome),
    /// The task has no result that the shard needs.
    NoResult,
}

impl Task {
    /// Handles an event, ignoring irrelevant ones.
    fn on_event(&mut self, event: Event, cx: &mut StepContext<'_>) -> TaskStep<TaskOutcome> {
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
    fn awaits(&self, request: RequestId) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.is_awaiting(request),
            Self::Heal(heal) => heal.is_awaiting(request),
            Self::Collection(collection) => collection.is_awaiting(request),
            Self::ReadRepair(_) => false,
        }
    }

    /// The task as an exchange, if it is one.
    fn as_exchange(&self) -> Option<&Exchange> {
        match self {
            Self::Exchange(exchange) => Some(exchange),
            Self::Heal(_) | Self::ReadRepair(_) | Self::Collection(_) => None,
        }
    }

    /// Whether the task changes or compares this node's copy of a partition.
    fn touches(&self, partition: Partition) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.partition() == partition,
            Self::Heal(heal) => heal.partition() == partition,
            Self::Collection(collection) => collection.partition() == partition,
            Self::ReadRepair(_) => false,
        }
    }

    fn is_collection(&self) -> bool {
        matches!(self, Self::Collection(_))
    }

    fn is_healing(&self, partition: Partition) -> bool {
        matches!(self, Self::Heal(heal) if heal.partition() == partition)
    }
}

/// How long to postpone an exchange whose partition is busy, or whose tree is still being built.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Like [`BUSY_RETRY_DELAY`], but while partitions are moving.
const MOVING_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long after a tick an exchange brings missed writes to another region. More of them gather meanwhile.
const MISSED_WRITE_DELAY: Duration = Duration::from_secs(2);

/// The tasks in progress, together with the parts that start them and act on their results.
#[derive(Clone, Debug)]
pub(super) struct Tasks {
    running: BTreeMap<RequestId, Task>,
    schedule: Schedule,
    /// Exchange responses to departing owners, held back until local writes have synced.
    exchange_responses: AfterSync,
    pub(super) collections: Collections,
    pub(super) transfers: Transfers,
}

impl Tasks {
    pub(super) fn new(config: &ShardConfig, random: Random) -> Self {
        Self {
            running: BTreeMap::new(),
            schedule: Schedule::new(random),
            exchange_responses: AfterSync::default(),
            collections: Collections::new(config),
            transfers: Transfers::default(),
        }
    }

    pub(super) const fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.running.contains_key(&id)
    }

    /// Runs a finished read's repair as a background task, unless the task limit is reached.
    pub(super) fn add_read_repair(&mut self, id: RequestId, repair: ReadRepair) {
        if self.running.len() < MAX_TASKS {
            self.running.insert(id, Task::ReadRepair(repair));
        }
    }

    pub(super) fn cancel_all(&mut self) {
        self.running.clear();
    }

    /// Cancels the tasks that change or compare this node's copy of a partition.
    pub(super) fn cancel(&mut self, partition: Partition) {
        self.running.retain(|_, task| !task.touches(partition));
    }

    /// Sends the responses and reports that were waiting for batches up to `ticket`.
    pub(super) fn on_synced(&mut self, ticket: Ticket, view: &View, out: &mut Effects) {
        self.collections.on_synced(ticket, out);
        self.transfers.on_synced(ticket, view, out);
        self.exchange_responses.release(ticket, out);
    }

    /// The (partition, peer) pairs that this shard must compare, including those needed for partition
    /// transfers.
    fn pairs(&self, cx: &StepContext<'_>) -> Vec<Pair> {
        let mut all: Vec<Pair> = (cx.view.ring.iter())
            .flat_map(|ring| pairs(ring, cx.view.me, cx.slot.index, cx.slot.count))
            .collect();
        all.extend(self.transfers.pairs(cx));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Schedules immediate exchanges with a peer that may have been disconnected, to find the writes that
    /// either side missed.
    pub(super) fn schedule_catch_up(&mut self, peer: NodeId, cx: &StepContext<'_>) {
        for pair in self.pairs(cx).into_iter().filter(|(_, other)| *other == peer) {
            self.schedule.on_peer_returned(cx.now.instant, pair);
            self.schedule.schedule_urgent(cx.now.instant, pair);
        }
    }

    /// Schedules catch-up exchanges with peers that are considered down, since they miss writes even if their
    /// connection is still up.
    fn mark_silent_peers(&mut self, cx: &StepContext<'_>) {
        let is_down = |(_, suspicion): &(&NodeId, &Suspicion)| **suspicion == Suspicion::Down;
        for (&peer, _) in cx.view.suspected.iter().filter(is_down) {
            if cx.peers.is_connected(peer) {
                self.schedule_catch_up(peer, cx);
            }
        }
    }

    /// Reschedules exchanges after a ring change.
    pub(super) fn on_owners_changed(&mut self, cx: &StepContext<'_>) {
        let pairs: BTreeSet<Pair> = self.pairs(cx).into_iter().collect();
        self.schedule.set_pairs(cx.now.instant, &pairs);
        let should_initiate =
            |pair: &Pair| cx.peers.is_connected(pair.1) && is_initiator(cx.view.me, *pair);
        for pair in pairs.into_iter().filter(should_initiate) {
            self.schedule.schedule_after(cx.now.instant, EXCHANGE_INTERVAL, pair);
        }
    }

    /// Starts the tasks that are due, as capacity allows.
    pub(super) fn start_due(&mut self, cx: &mut StepContext<'_>) {
        self.mark_silent_peers(cx);
        cx.deliveries.expire_watched(cx.now.instant);
        for (partition, primary) in cx.deliveries.take_missed() {
            // A fallback has nothing to compare. Its hint reaches an owner, whose regular exchanges pass it on.
            if cx.view.is_replica(partition) {
                self.schedule.schedule_after(
                    cx.now.instant,
                    MISSED_WRITE_DELAY,
                    (partition, primary),
                );
            }
        }
        let view = cx.view;
        cx.deliveries.retain_backlogs(|partition, primary| {
            view.is_replica(partition)
                && view.ring.as_ref().is_some_and(|ring| {
                    ring.owns(primary, partition)
                        || view.placement(ring, partition, None).owns(primary, partition)
                })
        });
        make_readable(cx);
        if cx.now.instant >= cx.readable.recovery_starts_at {
            for pair in cx.readable.awaited_leavers(cx.view) {
                self.schedule.schedule_for_move(cx.now.instant, pair);
            }
        }
        // Once readable again, the local replica counts as a source for confirming its partition.
        self.transfers.confirm_pulled(cx);
        self.start_exchanges(cx);
        self.start_healing(cx);
        self.start_collection(cx);
    }

    /// Starts the next collection round, unless one is in progress.
    pub(super) fn start_collection(&mut self, cx: &mut StepContext<'_>) {
        if !self.running.values().any(Task::is_collection)
            && let Some((id, round)) = self.collections.start_round(&mut self.schedule, cx)
        {
            self.running.insert(id, Task::Collection(round));
        }
    }

    pub(super) fn start_transfers(
        &mut self,
        transition: &Transition,
        boot: BootNumber,
        cx: &mut StepContext<'_>,
    ) {
        self.transfers.start(transition, boot, &mut self.schedule, cx);
    }

    pub(super) fn start_exchanges(&mut self, cx: &mut StepContext<'_>) {
        let retry_delay =
            if self.transfers.is_moving() { MOVING_RETRY_DELAY } else { BUSY_RETRY_DELAY };
        // Allow more exchanges during a move, since they are mostly small and I/O-bound.
        let max_exchanges =
            if self.transfers.is_moving() { 2 * MAX_EXCHANGES } else { MAX_EXCHANGES };
        // An exchange with a distant peer mostly waits on the network, so it counts less towards the limit.
        let weight = |peers: &Peers, peer| MAX_SCALE / peers.scale(peer);
        let mut running: usize =
            self.exchanges().map(|exchange| weight(cx.peers, exchange.peer())).sum();
        while running < max_exchanges * MAX_SCALE {
            let Some(pair) = self.schedule.pop_due(cx.now.instant) else { return };
            let (partition, peer) = pair;
            if !cx.peers.is_connected(peer) {
                // The exchange is rescheduled when the peer reconnects.
                continue;
            }
            if !cx.peers.is_healthy(cx.view, cx.now.instant, peer) {
                self.schedule.schedule_after(cx.now.instant, RETRY_INTERVAL, pair);
                continue;
            }
            if self.exchanges().any(|exchange| exchange.partition() == partition)
                || self.awaits_local_source(partition, peer, cx)
            {
                // Only one exchange per partition at a time, so that two peers don't send the same data.
                self.schedule.schedule_after(cx.now.instant, retry_delay, pair);
                continue;
            }
            let id = cx.ids.next();
            let goal = if self.transfers.must_push(partition, peer) {
                ExchangeMode::HandOver
            } else {
                ExchangeMode::Sync
            };
            match Exchange::start(id, partition, peer, goal, cx) {
                Some(exchange) => {
                    running += weight(cx.peers, peer);
                    self.running.insert(id, Task::Exchange(Box::new(exchange)));
                }
                None => self.schedule.schedule_after(cx.now.instant, retry_delay, pair),
            }
        }
    }

    /// Whether an exchange with another region must wait, because an owner in this one can still fill the partition.
    fn awaits_local_source(
        &self,
        partition: Partition,
        peer: NodeId,
        cx: &StepContext<'_>,
    ) -> bool {
        // A handover pulls nothing, and its local pulls are paused if a cancellation has caused it.
        if cx.readable.contains(partition)
            || !cx.view.is_in_other_region(peer)
            || self.transfers.must_push(partition, peer)
        {
            return false;
        }
        let Some(ring) = &cx.view.ring else { return false };
        let ring = cx.view.placement(ring, partition, None).read_ring;
        let is_source = |&owner: &NodeId| {
            owner != cx.view.me
                && cx.peers.is_healthy(cx.view, cx.now.instant, owner)
                && !cx.readable.has_pulled_from(partition, owner)
                && self.schedule.is_scheduled((partition, owner))
        };
        ring.primaries(cx.view.region, partition, u8::MAX).iter().any(is_source)
    }

    fn exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.running.values().filter_map(Task::as_exchange)
    }

    fn start_healing(&mut self, cx: &mut StepContext<'_>) {
        if cx.replica.quarantine.is_empty() {
            return;
        }
        cx.replica.release_intact(cx.now.instant, cx.store, cx.out);
        let owned: Vec<Partition> = cx.slot.partitions_with_data(cx.view).collect();
        for partition in owned {
            let healable = cx.replica.quarantine.healable(partition, cx.now.instant);
            let objects: Vec<ObjectKey> = healable.take(HEAL_BATCH_SIZE).cloned().collect();
            let is_idle = objects.is_empty()
                && cx.replica.quarantine.unnamed(partition, cx.now.instant).next().is_none();
            if is_idle || self.running.values().any(|task| task.is_healing(partition)) {
                continue;
            }
            if !cx.budget.allows(cx.now.instant) {
                return;
            }
            let id = cx.ids.next();
            let heal = Heal::start(id, partition, objects, cx);
            if let Some(heal) = heal {
                self.running.insert(id, Task::Heal(heal));
            }
        }
    }

    fn on_finished(&mut self, outcome: TaskOutcome, cx: &mut StepContext<'_>) {
        match outcome {
            TaskOutcome::Exchange(outcome) => {
                if let Completeness::Reset { lost_at, .. } = outcome.completeness {
                    cx.readable.record_total_loss(outcome.partition, lost_at);
                }
                if outcome.completeness.reports_total_loss() {
                    cx.readable.inherit_total_loss(
                        outcome.partition,
                        &mut cx.replica.commits,
                        cx.out,
                    );
                }
                if outcome.covers_all_before(cx.readable.recovery_starts_at) {
                    cx.readable.record_synced(outcome.partition, outcome.peer, outcome.started_at);
                } else if outcome.pulled_all
                    && let Completeness::Lost(lost_at) = outcome.completeness
                    && outcome.started_at >= cx.readable.recovery_starts_at
                {
                    cx.readable.record_peer_loss(
                        outcome.partition,
                        outcome.peer,
                        lost_at,
                        outcome.started_at,
                        cx.now.instant,
                    );
                }
                if outcome.pulled_all && outcome.started_at >= cx.readable.recovery_starts_at {
                    cx.readable.record_pulled(outcome.partition, outcome.peer);
                }
                self.transfers.on_exchange_finished(&outcome, cx);
                let pair = (outcome.partition, outcome.peer);
                if outcome.transferred.is_some() {
                    self.schedule.mark_in_sync(outcome.started_at, pair);
                }
                if outcome.has_caught_up {
                    self.record_caught_up(pair, outcome.started_at, cx);
                }
                self.schedule_next(&outcome, cx);
                make_readable(cx);
                self.start_exchanges(cx);
            }
            TaskOutcome::Collection(outcome) => {
                self.collections.on_finished(&outcome, &mut self.schedule, cx);
            }
            // The next scrub rediscovers any objects that are still quarantined.
            TaskOutcome::NoResult => {}
        }
    }

    /// Records that neither side of a pair lacks the other's writes from before `time`.
    fn record_caught_up(&mut self, pair: Pair, time: Instant, cx: &mut StepContext<'_>) {
        self.schedule.mark_caught_up(time, pair);
        cx.deliveries.record_caught_up(pair, time);
    }

    fn schedule_next(&mut self, outcome: &ExchangeOutcome, cx: &StepContext<'_>) {
        let (pair, now) = ((outcome.partition, outcome.peer), cx.now.instant);
        if self.transfers.awaits_exchange(pair.0, pair.1, cx) {
            return self.schedule.retry_for_move(now, pair);
        }
        let is_owner = |ring: &Ring| {
            ring.table.get(outcome.partition.index()).is_some_and(|owners| owners.contains(&pair.1))
        };
        if !cx.view.ring.as_ref().is_some_and(|ring| is_owner(ring))
            && !are_old_co_owners(pair.0, pair.1, cx.view)
        {
            return;
        }
        if outcome.transferred.is_none() {
            return self.schedule.schedule_after(now, RETRY_INTERVAL, pair);
        }
        if cx.readable.needs_exchange(pair.0, pair.1) {
            let retry_at = cx.readable.recovery_starts_at.max(now);
            if now < cx.readable.recovery_starts_at {
                return self.schedule.schedule_by(retry_at, pair);
            }
            return self.schedule.schedule_after(now, RETRY_INTERVAL, pair);
        }
        if is_initiator(cx.view.me, pair) {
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
        cx: &mut StepContext<'_>,
    ) {
        let (now, is_refill) = (cx.now.instant, matches!(body, ExchangeRequest::Ranges { .. }));
        let max_bytes =
            if is_refill { cx.budget.refill_available(now) } else { cx.budget.available(now) };
        // Serve an exchange only after learning the sender's ring, at which point this node refuses requests
        // based on older rings. New owners rely on this (safety rule 17, moving partitions).
        let can_serve = |ring: &&Arc<Ring>| {
            partition.get() < ring.partitions.get()
                && sender_ring <= ring.version
                && cx.slot.owns(partition)
                && cx.view.has_data(ring, partition)
        };
        let is_released = self.transfers.is_released(partition, cx.view);
        let response = match cx.view.ring.as_ref().filter(can_serve) {
            // A new owner that has lost its store waits to hear that nothing is left here.
            Some(ring)
                if is_released
                    && ring.owns(from, partition)
                    && cx.view.supports(from, Feature::ReleasedReplicas) =>
            {
                ExchangeResponse::Same
            }
            Some(ring) if !self.is_busy_with(partition, from, body, cx) => {
                exchange::respond(ring, partition, body, max_bytes, cx.replica, cx.store)
            }
            _ => ExchangeResponse::NotReady,
        };
        // The response is incomplete if it has skipped a damaged object.
        let is_whole = cx.replica.quarantine_suspects(cx.store, cx.out);
        let response = if is_whole { response } else { ExchangeResponse::NotReady };
        if response == ExchangeResponse::Same {
            self.record_caught_up((partition, from), cx.now.instant, cx);
        }
        // The first object is sent regardless of its size. Bytes beyond the available budget are not charged,
        // so that pulling peers can't starve this node's own work.
        let bytes = exchange::total_bytes(response.states()).min(max_bytes);
        if is_refill {
            cx.budget.spend_on_refill(now, bytes);
        } else {
            cx.budget.spend(now, bytes);
        }
        let completeness = if is_released {
            // Never complete, so that the empty response proves nothing about the data.
            Completeness::Damaged
        } else if cx.may_serve(Duty::Reads, partition) {
            let has_record = cx.readable.total_losses().contains(&partition);
            match exchange::completeness(cx.replica, partition, body) {
                Completeness::Complete => match cx.readable.shared_loss(partition, from) {
                    Some(lost_at) => Completeness::Reset { lost_at, is_acknowledged: !has_record },
                    None if has_record => Completeness::AfterTotalLoss,
                    None => Completeness::Complete,
                },
                other => other,
            }
        } else {
            Completeness::Lost(cx.readable.lost_at(partition).unwrap_or_default())
        };
        let round = cx.replica.rounds.get(partition);
        let message = ShardMessage::ExchangeResponse { request, round, completeness, response };
        // A departing owner drops its data once it sees that this node has it. Trees include unsynced writes,
        // so hold the response until they are on disk (safety rule 17).
        let is_leaving = cx
            .view
            .transition
            .as_ref()
            .is_some_and(|transition| transition.is_leaving(from, partition));
        if is_leaving && !cx.replica.is_synced(partition) {
            self.exchange_responses
                .push(cx.replica.commits.last(), Effect::Send { to: from, message });
        } else {
            cx.out.push(Effect::Send { to: from, message });
        }
    }

    /// Whether a peer's new exchange must wait because this node is already running an exchange for the same
    /// partition. If two nodes initiate with each other simultaneously, the lower node id wins.
    fn is_busy_with(
        &self,
        partition: Partition,
        from: NodeId,
        body: &ExchangeRequest,
        cx: &StepContext<'_>,
    ) -> bool {
        if !matches!(body, ExchangeRequest::Root(_)) {
            return false;
        }
        self.exchanges().filter(|exchange| exchange.partition() == partition).any(|exchange| {
            exchange.peer() != from || !exchange.is_first_step() || cx.view.me < from
        }) || self.awaits_local_source(partition, from, cx)
    }

    pub(super) fn step(&mut self, id: RequestId, event: Event, cx: &mut StepContext<'_>) {
        let Some(mut task) = self.running.remove(&id) else { return };
        match task.on_event(event, cx) {
            TaskStep::Waiting => drop(self.running.insert(id, task)),
            TaskStep::Finished(outcome) => self.on_finished(outcome, cx),
        }
    }

    /// Finds the task that is waiting for the sub-request with this id. This is separate from
    /// [`Self::contains`] so that late responses don't each scan all tasks.
    pub(super) fn awaiting(&self, message: RequestId) -> Option<RequestId> {
        self.running.iter().find(|(_, task)| task.awaits(message)).map(|(id, _)| *id)
    }

    /// The partition and the leaves of the pending request for items that has this id.
    pub(super) fn requested_leaves(
        &self,
        peer: NodeId,
        request: RequestId,
    ) -> Option<(Partition, Vec<LeafIndex>)> {
        let mut exchanges = self.exchanges().filter(|exchange| exchange.peer() == peer);
        exchanges.find_map(|exchange| {
            Some((exchange.partition(), exchange.requested_leaves(request)?.to_vec()))
        })
    }

    pub(super) fn notify_all(&mut self, event: &Event, cx: &mut StepContext<'_>) {
        let in_flight: Vec<RequestId> = self.running.keys().copied().collect();
        for id in in_flight {
            self.step(id, event.clone(), cx);
        }
    }

    pub(super) fn check_invariants(&self) {
        let rounds = self.running.values().filter(|task| task.is_collection());
        assert!(rounds.count() <= 1, "a shard leads one round at a time");
        let partitions: BTreeSet<_> = self.exchanges().map(Exchange::partition).collect();
        assert_eq!(
            partitions.len(),
            self.exchanges().count(),
            "a partition has one exchange at a time"
        );
    }
}

/// Updates the replica's set of partitions that have no other owner to heal from.
pub(super) fn update_sole_partitions(cx: &mut StepContext<'_>) {
    let sole = cx
        .slot
        .partitions(cx.view)
        .filter(|&partition| is_sole_owner(cx.view, partition))
        .collect();
    cx.replica.quarantine.set_sole_owned(sole);
}

/// Marks partitions as readable once their lost data is recovered.
pub(super) fn make_readable(cx: &mut StepContext<'_>) {
    cx.readable.make_readable(cx.view, &cx.replica.rounds, &mut cx.replica.commits, cx.out);
}
