//! The parts of a shard that a state machine borrows for one step ([`Turn`]), and the events and results of
//! background tasks.

use std::time::Duration;

use crate::encoded::EncodedState;
use crate::hints::Hints;
use crate::identity::NodeId;
use crate::object::context::Sealer;
use crate::object::{ObjectDigest, ObjectKey};
use crate::peers::budget::{Budget, Foreground};
use crate::peers::delivery::{self, Deliveries, Delivery, Reason};
use crate::peers::{DelaySampler, Peers, RequestKind};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskRoom, Effect, Effects, Timer};
use crate::protocol::message::{AckMode, Purpose, RequestId, RequestIds, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::RequestError;
use crate::protocol::status::BackgroundCounts;
use crate::protocol::store::ReadStore;
use crate::replica::Replica;
use crate::replica::readable::Readable;
use crate::ring::view::View;
use crate::time::{Deadline, Instant, Now};
use crate::token::Partition;

/// A node that notices a deadline this much late was suspended or starved of CPU time.
pub(crate) const STOOD_STILL: Duration = Duration::from_millis(250);

/// What the caller of a shard lends it for one step.
pub(crate) struct Env<'a> {
    pub(crate) now: Now,
    /// The store, read-only.
    pub(crate) store: &'a dyn ReadStore,
    /// The effects of this step.
    pub(crate) out: &'a mut Effects,
}

/// Everything that a state machine may use during one step, borrowed from its shard. A *turn* of the node's
/// shard thread is more: it takes many steps and then sends and writes what they have produced.
pub struct Turn<'a> {
    pub now: Now,
    /// This node's current picture of the cluster.
    pub view: &'a View,
    /// The replicas of this shard's partitions.
    pub replica: &'a mut Replica,
    /// Which peers can be reached, and how fast they usually answer.
    pub peers: &'a mut Peers,
    /// Measures a sample of the puts, for the estimate of staleness.
    pub sampler: &'a mut DelaySampler,
    /// Hints that this shard stores for primaries that can't be reached.
    pub hints: &'a mut Hints,
    /// States on their way to replicas that lack them.
    pub deliveries: &'a mut Deliveries,
    /// Limits background work.
    pub budget: &'a mut Budget,
    /// Which partitions are readable here.
    pub readable: &'a Readable,
    /// Counters of background work.
    pub counts: &'a mut BackgroundCounts,
    /// Strong keys on which owners differ, and the tasks that wait until a majority has decided them.
    pub undecided: &'a mut Vec<(ObjectKey, RequestId)>,
    /// Generates ids for new requests of this shard.
    pub ids: &'a mut RequestIds,
    pub disk: DiskRoom,
    pub sealer: &'a Sealer,
    /// The store, read-only.
    pub store: &'a dyn ReadStore,
    /// The effects of this step.
    pub out: &'a mut Effects,
}

impl Turn<'_> {
    pub(crate) fn send(&mut self, to: NodeId, message: ShardMessage) {
        self.out.push(Effect::Send { to, message });
    }

    /// This node's state of an object, and the collection round at which it was read. A replica reads its own
    /// copy; any other node merges its hints for the object.
    pub fn readable_state(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<EncodedState>, CollectRound), CantTell> {
        let Some(ring) = &self.view.ring else { return Err(CantTell) };
        let partition = ring.partition_of(key.token());
        if self.view.is_replica(partition) && !self.readable.contains(partition) {
            // The answer might be among the data that was lost here (rule 19, lost data).
            return Err(CantTell);
        }
        self.stored_state(key)
    }

    /// [`Self::readable_state`] with its digest, which the cache usually knows.
    pub fn readable_with_digest(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<(ObjectDigest, EncodedState)>, CollectRound), CantTell> {
        let Some(partition) = self.readable_partition(key) else {
            let (state, round) = self.readable_state(key)?;
            return Ok((state.map(|state| (state.digest(), state)), round));
        };
        let found = self.replica.read_with_digest(key, self.store, self.out);
        Ok((found.map_err(|_| CantTell)?, self.replica.rounds.of(partition)))
    }

    /// The key's partition, if this node has a readable replica of it.
    fn readable_partition(&self, key: &ObjectKey) -> Option<Partition> {
        let partition = self.view.ring.as_ref()?.partition_of(key.token());
        (self.view.is_replica(partition) && self.readable.contains(partition)).then_some(partition)
    }

    /// The digest of [`Self::readable_state`], if possible without reading the state.
    pub fn readable_digest(
        &mut self,
        key: &ObjectKey,
    ) -> Result<(Option<ObjectDigest>, CollectRound), CantTell> {
        let Some(partition) = self.readable_partition(key) else {
            let (state, round) = self.readable_state(key)?;
            return Ok((state.as_ref().map(EncodedState::digest), round));
        };
        let digest = self.replica.read_digest(key, self.store, self.out).map_err(|_| CantTell)?;
        Ok((digest, self.replica.rounds.of(partition)))
    }

    /// Advances to a collection round of the key's partition, if it is later than the current one.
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
    ) -> Result<(Option<EncodedState>, CollectRound), CantTell> {
        let Some(ring) = &self.view.ring else { return Err(CantTell) };
        let partition = ring.partition_of(key.token());
        let round = self.replica.rounds.of(partition);
        let found = if self.view.is_replica(partition) {
            self.replica.read(key, self.store, self.out).map(|state| (state, round))
        } else {
            let held = self.hints.read(key, self.store);
            if let Err(unreadable) = &held {
                let what = format!("the hints for {key}: {unreadable}");
                self.out.push(Effect::Observe(Observation::Damaged { what }));
            }
            held.map(|held| (held, round))
        };
        // Damage was reported when it was found, and a damaged object of a replica was set aside.
        found.map_err(|_| CantTell)
    }

    /// Whether a peer is connected, has room for another state, and the budget of background work allows it. The budget never
    /// stops a read repair, which is small and part of a request.
    pub fn may_deliver(&mut self, to: NodeId, reason: Reason) -> bool {
        self.peers.connected(to)
            && self.deliveries.has_room(to, self.peers.scale(to))
            && (reason == Reason::ReadRepair || self.budget.allows(self.now.instant))
    }

    /// Sends a replica a state that it lacks, if [`Self::may_deliver`] allows it, and returns whether it did. The state was
    /// read at `round`, perhaps by other nodes.
    pub fn deliver(
        &mut self,
        round: CollectRound,
        to: NodeId,
        (key, state): (&ObjectKey, &EncodedState),
        reason: Reason,
    ) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        if !self.may_deliver(to, reason) {
            return false;
        }
        let now = self.now.instant;
        self.budget.spend(now, state.as_bytes().len() as u64);
        let request = self.ids.next();
        let delivery = Delivery {
            to,
            key: key.clone(),
            digest: state.digest(),
            bytes: state.as_bytes().len(),
            reason,
            until: now.after(delivery::PATIENCE),
        };
        self.deliveries.begin(request, delivery);
        let purpose = match reason {
            Reason::Hint { owner } if owner != to => Purpose::Hint { owner },
            _ => Purpose::Repair,
        };
        let message = ShardMessage::Replicate {
            request,
            epoch: self.view.epoch(ring.partition_of(key.token())),
            round,
            purpose,
            key: key.clone(),
            state: state.clone(),
            acks: AckMode::Durable,
        };
        self.send(to, message);
        true
    }

    pub(crate) fn set_timer(&mut self, at: Instant, timer: Timer) {
        self.out.push(Effect::SetTimer { at, timer });
    }

    /// Asks a peer for its ring, after it refused a message because it knows a newer one (rule 16, ring versions).
    pub(crate) fn ask_for_newer_ring(&mut self, at: NodeId) {
        let ours = self.view.ring_version();
        self.out.push(Effect::NewerRing { at, version: ours.next() });
    }

    /// Avoids a peer that has not answered by a request's deadline, until it is heard from again. There is no
    /// reason to if the peer had less time than it usually needs, or if this node itself was suspended, which
    /// shows in how late it notices the deadline.
    pub(crate) fn suspect(
        &mut self,
        (peer, kind): (NodeId, RequestKind),
        waited: Duration,
        deadline: Deadline,
    ) {
        let now = self.now.instant;
        let stood_still = now.since(deadline.at()) > STOOD_STILL;
        if stood_still || waited < self.peers.patience(now, (peer, kind)) {
            return;
        }
        if self.peers.suspect(now, peer) {
            self.out.push(Effect::Suspect(peer));
            self.out.push(Effect::Observe(Observation::PeerSuspected(peer)));
        }
    }

    /// Reports how long a request took, since background work adapts to that. Requests that were refused
    /// early are left out: they say nothing about how fast requests are.
    pub(crate) fn tell_budget(
        &mut self,
        what: Foreground,
        took: Duration,
        error: Option<&RequestError>,
    ) {
        let waited = match error {
            None => true,
            Some(error) => error.came_too_late(),
        };
        if waited {
            self.budget.finished(self.now.instant, what, took);
        }
    }
}

/// This node lost the object or can't read it, so it doesn't know the object's state. Such an answer never
/// counts towards a quorum (rule 19).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CantTell;

/// Something that happened to a request or to a background task. Each handles the events that concern it.
#[derive(Clone, Debug)]
pub enum Event {
    /// A peer has answered.
    Answered(NodeId, ShardMessage),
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
    /// The replicas that were asked are slower than usual.
    Hedge,
    /// It is time to retry after a temporary obstacle.
    Again,
    /// The deadline has passed.
    Deadline,
    /// The view has changed, so a newer ring may be known.
    ViewChanged,
    /// A state that a task sent is on the receiver's disk.
    Delivered,
    /// A state that a task sent will not arrive.
    Undelivered,
    /// Whether a majority has decided a strong key that a task has found to differ.
    Decided(bool),
    /// There may be room again for more of a task's deliveries.
    Room,
}

/// Whether a task goes on.
#[derive(Debug)]
pub enum TaskStep<End> {
    /// The task waits for further events.
    Waiting,
    Ended(End),
}

impl<End> TaskStep<End> {
    /// Converts the result of an ended task.
    pub fn map<Other>(self, wrap: impl FnOnce(End) -> Other) -> TaskStep<Other> {
        match self {
            Self::Waiting => TaskStep::Waiting,
            Self::Ended(end) => TaskStep::Ended(wrap(end)),
        }
    }
}
