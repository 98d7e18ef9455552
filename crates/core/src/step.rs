//! The parts of a shard that a state machine borrows for one step ([`StepContext`]), and the events and results of
//! background tasks.

mod read_ahead;

use std::time::Duration;

pub use self::read_ahead::ReadAhead;
use crate::encoded::EncodedState;
use crate::hints::Hints;
use crate::identity::NodeId;
use crate::object::context::Sealer;
use crate::object::{ObjectDigest, ObjectKey};
use crate::peers::budget::{BackgroundBudget, Foreground};
use crate::peers::delivery::{self, Deliveries, Delivery, DeliveryReason};
use crate::peers::pacing::{DistantLink, HeldCopy};
use crate::peers::{DelaySampler, Peers, RequestKind};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskLevel, Effect, Effects, Scan, Timer};
use crate::protocol::message::{AckMode, Purpose, RequestId, RequestIds, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::RequestError;
use crate::protocol::snapshot::{EncodedRow, MAX_SNAPSHOT_BYTES, MemberQuery, MoreRows, Snapshot};
use crate::protocol::status::BackgroundCounts;
use crate::protocol::store::{ReadStore, Warmup};
use crate::replica::Replica;
use crate::replica::duty::Duty;
use crate::replica::readable::ReadablePartitions;
use crate::ring::view::View;
use crate::routes::Routes;
use crate::time::{Deadline, Instant, Now};
use crate::token::{Partition, ShardSlot};

/// A node that handles a deadline this late is assumed to have been suspended or starved of CPU.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(250);

/// The environment that the caller provides to a shard for one step.
pub(crate) struct Env<'a> {
    pub(crate) now: Now,
    /// The store, read-only.
    pub(crate) store: &'a dyn ReadStore,
    /// The effects of this step.
    pub(crate) out: &'a mut Effects,
}

/// A shard's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The store can't be read yet.
    Starting,
    Running,
    /// The shard is shutting down and starts no new work.
    Stopping,
}

/// A strong key that needs a Paxos round.
#[derive(Clone, Debug)]
pub struct StrongRepair {
    pub key: ObjectKey,
    /// The task that waits for the round.
    pub task: RequestId,
    /// The size of the key's state, or 0 if it is unknown.
    pub bytes: usize,
}

impl StrongRepair {
    /// A shard starts no more rounds, and pulls no more states, beyond this size. Larger bursts would delay each other past
    /// their timeouts on a slow link.
    pub const MAX_BYTES: usize = 1 << 20;
}

/// Everything that a state machine may use during one step, borrowed from its shard. One iteration of the
/// shard's event loop runs many steps, and then flushes their messages and writes.
pub struct StepContext<'a> {
    pub now: Now,
    /// This node's current view of the cluster.
    pub view: &'a View,
    /// The replicas of this shard's partitions.
    pub replica: &'a mut Replica,
    /// Peer reachability and typical latency.
    pub peers: &'a mut Peers,
    /// The routes of recent gets.
    pub routes: &'a mut Routes,
    /// Samples put latencies for the staleness estimate.
    pub sampler: &'a mut DelaySampler,
    /// Hints that this shard stores for primaries that can't be reached.
    pub hints: &'a mut Hints,
    /// In-flight repairs and hint deliveries.
    pub deliveries: &'a mut Deliveries,
    /// Limits background work.
    pub budget: &'a mut BackgroundBudget,
    pub read_ahead: &'a mut ReadAhead,
    /// Which partitions are readable here.
    pub readable: &'a mut ReadablePartitions,
    /// Counters of background work.
    pub counts: &'a mut BackgroundCounts,
    pub undecided: &'a mut Vec<StrongRepair>,
    /// Generates ids for new requests of this shard.
    pub ids: &'a mut RequestIds,
    pub disk: DiskLevel,
    pub slot: ShardSlot,
    pub phase: Phase,
    pub sealer: &'a Sealer,
    /// The store, read-only.
    pub store: &'a dyn ReadStore,
    /// The effects of this step.
    pub out: &'a mut Effects,
}

impl StepContext<'_> {
    pub(crate) fn send(&mut self, to: NodeId, message: ShardMessage) {
        self.out.push(Effect::Send { to, message });
    }

    /// Whether this node's replica of a partition is fit for a duty.
    #[inline]
    pub(crate) fn may_serve(&self, duty: Duty, partition: Partition) -> bool {
        duty.is_possible(partition, self.readable, self.replica)
    }

    /// Reads this node's state of an object, along with the current collection round. A replica reads its own
    /// copy; any other node merges its hints for the object.
    pub fn readable_state(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<EncodedState>, CollectRound), UnknownState> {
        let Some(ring) = &self.view.ring else { return Err(UnknownState) };
        let partition = ring.partition_of(key.token());
        if self.view.is_replica(partition) && !self.may_serve(Duty::Reads, partition) {
            // This node may have lost the object (safety rule 19, lost data).
            return Err(UnknownState);
        }
        self.stored_state(key)
    }

    /// Like [`Self::readable_state`], but also returns the digest, which is usually cached.
    pub fn readable_with_digest(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<(ObjectDigest, EncodedState)>, CollectRound), UnknownState> {
        let Some(partition) = self.readable_partition(key) else {
            let (state, round) = self.readable_state(key)?;
            return Ok((state.map(|state| (state.digest(), state)), round));
        };
        let result = self.replica.read_with_digest(key, self.store, self.out);
        Ok((result.map_err(|_| UnknownState)?, self.replica.rounds.get(partition)))
    }

    /// Like [`Self::readable_state`], for a head and its members.
    pub fn readable_snapshot(
        &mut self,
        key: &ObjectKey,
        query: &MemberQuery,
    ) -> Result<(Snapshot, CollectRound), UnknownState> {
        let (head, round) = self.readable_state(key)?;
        let members = match query {
            MemberQuery::Named(keys) => self.named_members(key, keys)?,
            _ if self.readable_partition(key).is_some() => {
                self.replica.all_members(key, self.store)
            }
            // Hints can't be listed. The reader knows that, and counts only primaries.
            _ => Some(Vec::new()),
        };
        Ok((Snapshot { head, members }, round))
    }

    fn named_members(
        &mut self,
        head: &ObjectKey,
        keys: &[ObjectKey],
    ) -> Result<Option<Vec<EncodedRow>>, UnknownState> {
        let mut rows = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            if !key.is_member_of(head) {
                return Err(UnknownState);
            }
            let (Some(state), _) = self.stored_state(key)? else { continue };
            bytes += state.as_bytes().len();
            if bytes > MAX_SNAPSHOT_BYTES && keys.len() > 1 {
                return Ok(None);
            }
            rows.push((key.clone(), state));
        }
        Ok(Some(rows))
    }

    /// The key's partition, if this node has a readable replica of it.
    fn readable_partition(&self, key: &ObjectKey) -> Option<Partition> {
        let partition = self.view.ring.as_ref()?.partition_of(key.token());
        (self.view.is_replica(partition) && self.may_serve(Duty::Reads, partition))
            .then_some(partition)
    }

    /// Returns the digest of [`Self::readable_state`], without reading the state if possible.
    pub fn readable_digest(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<ObjectDigest>, CollectRound), UnknownState> {
        let Some(partition) = self.readable_partition(key) else {
            let (state, round) = self.readable_state(key)?;
            return Ok((state.as_ref().map(EncodedState::digest), round));
        };
        let digest =
            self.replica.read_digest(key, self.store, self.out).map_err(|_| UnknownState)?;
        Ok((digest, self.replica.rounds.get(partition)))
    }

    /// Advances the key's partition to collection round `round`, if it is behind.
    #[inline]
    pub fn advance_round(&mut self, key: &ObjectKey, round: CollectRound) {
        if let Some(ring) = &self.view.ring {
            self.replica.advance_round(ring.partition_of(key.token()), round, self.out);
        }
    }

    /// Like [`Self::readable_state`], but also for partitions that are not readable here.
    pub fn stored_state(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<EncodedState>, CollectRound), UnknownState> {
        let Some(ring) = &self.view.ring else { return Err(UnknownState) };
        let partition = ring.partition_of(key.token());
        let round = self.replica.rounds.get(partition);
        let result = if self.view.is_replica(partition) {
            self.replica.read(key, self.store, self.out).map(|state| (state, round))
        } else {
            let hinted = self.hints.read(key, self.store);
            if let Err(error) = &hinted {
                let description = format!("the hints for {key}: {error}");
                self.out.push(Effect::Observe(Observation::Damaged { description }));
            }
            hinted.map(|state| (state, round))
        };
        // The damage has already been reported. On a replica, the object has also been quarantined.
        result.map_err(|_| UnknownState)
    }

    /// Whether the peer is connected and has capacity for another delivery, and the background budget allows
    /// one. Read repairs and writes for other regions bypass the budget, because they are part of a request.
    pub fn may_deliver(&mut self, to: NodeId, reason: DeliveryReason) -> bool {
        self.peers.is_connected(to)
            && self.has_room(to, reason)
            && (matches!(reason, DeliveryReason::ReadRepair | DeliveryReason::Region)
                || self.budget.allows(self.now.instant))
    }

    /// Whether the limits on states in flight admit another. A copy for another region waits for its window later.
    fn has_room(&mut self, to: NodeId, reason: DeliveryReason) -> bool {
        let now = self.now.instant;
        let has_capacity = self.deliveries.has_capacity(to, self.peers.scale(to));
        let link = self.distant_link(to).filter(|_| reason != DeliveryReason::Region);
        let Some(link) = link else { return has_capacity };
        let has_room = link.is_push_due(now) || has_capacity && link.sends.room(now).is_some();
        if !has_room {
            self.budget.request_wake();
        }
        has_room
    }

    /// The transfers with a peer, if it is in another region.
    pub(crate) fn distant_link(&mut self, peer: NodeId) -> Option<&mut DistantLink> {
        let is_distant = self.view.is_in_other_region(peer) && self.peers.is_connected(peer);
        is_distant.then(|| self.peers.distant_links.entry(peer).or_default())
    }

    /// Sends the held copies for which a peer's window has room.
    pub(crate) fn release_copies(&mut self, to: NodeId) {
        let now = self.now.instant;
        while let Some(message) =
            self.peers.distant_links.get_mut(&to).and_then(|link| link.release(now))
        {
            self.send(to, message);
        }
    }

    /// Sends a state to a replica that is missing it, if [`Self::may_deliver`] allows. Returns whether it was
    /// sent. The state was read at `round`, possibly by other nodes.
    pub fn deliver(
        &mut self,
        round: CollectRound,
        to: NodeId,
        key: &ObjectKey,
        state: &EncodedState,
        reason: DeliveryReason,
    ) -> bool {
        self.deliver_rows(round, to, key, state, &MoreRows::NONE, reason)
    }

    /// Like [`Self::deliver`], with the other rows of a command.
    pub(crate) fn deliver_rows(
        &mut self,
        round: CollectRound,
        to: NodeId,
        key: &ObjectKey,
        state: &EncodedState,
        more_rows: &MoreRows,
        reason: DeliveryReason,
    ) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        if !self.may_deliver(to, reason) {
            return false;
        }
        let now = self.now.instant;
        let bytes = state.as_bytes().len() + more_rows.bytes();
        if reason != DeliveryReason::Region {
            self.budget.spend(now, bytes as u64);
        }
        let request = self.ids.next();
        let deadline = now.after(delivery::timeout(bytes));
        let delivery = Delivery {
            to,
            key: key.clone(),
            digest: state.digest(),
            bytes,
            reason,
            sent_at: now,
            deadline,
        };
        self.deliveries.start(request, delivery);
        let purpose = match reason {
            DeliveryReason::Hint { owner } if owner != to => Purpose::Hint { owner },
            DeliveryReason::Region => Purpose::Write,
            _ => Purpose::Repair,
        };
        let message = ShardMessage::Replicate {
            request,
            epoch: self.view.epoch(ring.partition_of(key.token())),
            round,
            purpose,
            key: key.clone(),
            state: state.clone(),
            more_rows: more_rows.clone(),
            acks: AckMode::Durable,
        };
        match self.distant_link(to) {
            Some(link) if reason == DeliveryReason::Region => {
                link.hold(HeldCopy { id: request, message, bytes, since: now, deadline });
                self.release_copies(to);
            }
            Some(link) => {
                link.start_push(request, bytes, now, deadline);
                self.send(to, message);
            }
            None => self.send(to, message),
        }
        true
    }

    /// See [`ReadAhead::is_cached`].
    pub(crate) fn is_cached(&mut self, scan: Scan, warmup: impl FnOnce() -> Warmup) -> bool {
        self.read_ahead.is_cached(scan, warmup, self.store, self.out)
    }

    pub(crate) fn set_timer(&mut self, at: Instant, timer: Timer) {
        self.out.push(Effect::SetTimer { at, timer });
    }

    /// Requests the ring from a peer that refused a message because it has a newer one (rule 16, ring
    /// versions).
    pub(crate) fn request_newer_ring(&mut self, peer: NodeId) {
        let current = self.view.ring_version();
        self.out.push(Effect::NewerRing { peer, version: current.next() });
    }

    /// Suspects a peer that missed a request's deadline, so that it is avoided until it responds again. Does
    /// nothing if the peer had less time than it typically needs, or if this node itself stalled and noticed
    /// the deadline late.
    pub(crate) fn suspect(
        &mut self,
        peer: NodeId,
        kind: RequestKind,
        elapsed: Duration,
        deadline: Deadline,
    ) {
        let now = self.now.instant;
        let stalled = now.since(deadline.at()) > STALL_THRESHOLD;
        if stalled || elapsed < self.peers.hedge_delay(now, peer, kind) {
            return;
        }
        if self.peers.suspect(now, peer) {
            self.out.push(Effect::Suspect(peer));
            self.out.push(Effect::Observe(Observation::PeerSuspected(peer)));
        }
    }

    /// Reports a request's latency to the background budget. Early refusals are skipped, because they would
    /// skew the measurement.
    pub(crate) fn record_latency(
        &mut self,
        kind: Foreground,
        elapsed: Duration,
        error: Option<&RequestError>,
    ) {
        let should_record = match error {
            None => true,
            Some(error) => error.is_timeout(),
        };
        if should_record {
            self.budget.record_latency(self.now.instant, kind, elapsed);
        }
    }
}

/// The object is lost or unreadable on this node, so its state is unknown. Never counts towards a quorum
/// (rule 19).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownState;

/// An event for a request or background task. Each state machine ignores irrelevant events.
#[derive(Clone, Debug)]
pub enum Event {
    /// A peer has responded.
    Response(NodeId, ShardMessage),
    /// A message could not be sent to this peer.
    NotSent(NodeId),
    /// The connection to this peer is lost.
    LinkDown(NodeId),
    /// A connection to this peer could not be made.
    Unreachable(NodeId),
    /// The connection to this peer is up.
    LinkUp(NodeId),
    /// This node's own batch is on disk.
    Synced,
    /// The contacted replicas are slow to respond.
    Hedge,
    /// The retry delay after a transient failure has elapsed.
    Retry,
    /// The deadline has passed.
    Deadline,
    /// The view has changed, so a newer ring may be known.
    ViewChanged,
    /// A state that a task sent is on the receiver's disk.
    Delivered,
    /// A state that a task sent will not arrive.
    Undelivered,
    /// The Paxos round for a task's divergent strong key has ended; true if it succeeded.
    Decided(bool),
    /// Capacity for more deliveries may have become available.
    CapacityAvailable,
}

/// The status of a task after a step.
#[derive(Debug)]
pub enum TaskStep<End> {
    /// The task waits for further events.
    Waiting,
    Finished(End),
}

impl<End> TaskStep<End> {
    /// Maps the result of a finished task.
    pub fn map<Other>(self, f: impl FnOnce(End) -> Other) -> TaskStep<Other> {
        match self {
            Self::Waiting => TaskStep::Waiting,
            Self::Finished(outcome) => TaskStep::Finished(f(outcome)),
        }
    }
}
