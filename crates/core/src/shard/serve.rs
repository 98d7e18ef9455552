//! Serves peers: stores the states that they send, and answers their reads and listings, as a replica of the key or as a
//! fallback that stores hints for one (rules 8 to 11).

use std::collections::BTreeSet;

use crate::encoded::EncodedState;
use crate::hints::{HintRefused, HintWriter, NewHint};
use crate::identity::NodeId;
use crate::lifecycle::Inactive;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::DiskRoom;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::message::{
    AckMode, AckStage, Purpose, ReadAnswer, ReadKind, ReplicateRefusal, RequestId,
};
use crate::protocol::request::{ListPage, ListRequest};
use crate::replica::{Durability, MergeError, ReplicaLimits, Waiter};
use crate::ring::RingVersion;
use crate::ring::transfer::{Epoch, MoveLevel};
use crate::shard::{Phase, Shard, partition_of};
use crate::token::{Partition, Token};
use crate::turn::Env;

/// What a message that carries a state says about it.
pub(super) struct Incoming {
    pub(super) from: NodeId,
    pub(super) request: RequestId,
    pub(super) epoch: Epoch,
    pub(super) round: CollectRound,
    pub(super) purpose: Purpose,
    pub(super) acks: AckMode,
    pub(super) partition: Partition,
}

type Stage = Result<AckStage, ReplicateRefusal>;

impl Shard {
    /// Replaces the default limits, before the first step.
    #[must_use]
    pub const fn with_replica_limits(mut self, limits: ReplicaLimits) -> Self {
        self.replica.set_limits(limits);
        self
    }

    /// Stores a peer's state. Returns the answer, unless that has to wait for the disk.
    pub(super) fn serve_write(
        &mut self,
        incoming: &Incoming,
        key: &ObjectKey,
        state: &EncodedState,
        env: &mut Env<'_>,
    ) -> Option<Stage> {
        if let Some(epoch) = self.view.refuses_write(incoming.partition, incoming.epoch) {
            return Some(Err(ReplicateRefusal::Behind(epoch)));
        }
        match self.view.lifecycles.check(key) {
            Ok(()) => {}
            // Its sender may let go of it, as of any delivered hint.
            Err(Inactive::Dropped) if incoming.purpose == Purpose::Repair => {
                return Some(Ok(AckStage::Durable));
            }
            Err(Inactive::Dropped | Inactive::Converted) => {
                return Some(Err(ReplicateRefusal::Undecodable));
            }
            Err(Inactive::Unknown | Inactive::Converting) => {
                return Some(Err(ReplicateRefusal::Overloaded));
            }
        }
        if self.is_misdirected(incoming, key) {
            let epoch = self.view.epoch(incoming.partition);
            let is_behind = self.view.is_moving(incoming.partition) && incoming.epoch < epoch;
            return Some(Err(if is_behind {
                ReplicateRefusal::Behind(epoch)
            } else {
                ReplicateRefusal::StaleRing
            }));
        }
        // Strong keys change only by majority. What was stored before their bucket was strong may still be repaired.
        if key.bucket().is_strong() && (incoming.purpose != Purpose::Repair || state.is_strong()) {
            return Some(Err(ReplicateRefusal::Undecodable));
        }
        if self.view.dead.contains(&incoming.from) {
            return Some(Err(ReplicateRefusal::StaleRing));
        }
        if self.phase == Phase::Stopping {
            return Some(Err(ReplicateRefusal::Overloaded));
        }
        if !self.replica.rounds.is_known(incoming.partition) {
            // The sender tries again after a moment.
            self.ask_for_round(incoming.partition, |owner| owner == incoming.from, env.out);
            return Some(Err(ReplicateRefusal::EarlierRound));
        }
        if incoming.round < self.replica.rounds.of(incoming.partition) {
            return Some(Err(ReplicateRefusal::EarlierRound));
        }
        if self.has_no_room_for(incoming.purpose, state) {
            return Some(Err(ReplicateRefusal::DiskReserve));
        }
        let (request, partition) = (incoming.request, incoming.partition);
        let kept_for = self.kept_for(incoming.purpose, partition);
        let since = env.now.instant;
        let waiter = Waiter::Peer { node: incoming.from, request, partition, kept_for, since };
        let kept = match kept_for {
            Some(owner) => {
                let new = NewHint { owner, key, partition, state };
                self.keep_hint(&new, waiter, env)
            }
            None => self.replica.merge(key, state, waiter, env.store, env.out).map_err(unmergeable),
        };
        match kept {
            Ok(Durability::OnDisk) => Some(Ok(AckStage::Durable)),
            Ok(Durability::Pending) if incoming.acks == AckMode::Durable => None,
            Ok(Durability::Pending) => Some(Ok(AckStage::Received)),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// The owner for which this node would store a state as a hint. `None` if the state becomes its own copy,
    /// as all states do at a replica.
    pub(super) fn kept_for(&self, purpose: Purpose, partition: Partition) -> Option<NodeId> {
        match purpose {
            Purpose::Hint { owner } if !self.view.is_replica(partition) => Some(owner),
            Purpose::Hint { .. } | Purpose::Write | Purpose::Repair => None,
        }
    }

    fn keep_hint(
        &mut self,
        new: &NewHint<'_>,
        waiter: Waiter,
        env: &mut Env<'_>,
    ) -> Result<Durability, ReplicateRefusal> {
        let commits = &mut self.replica.commits;
        let mut writer = HintWriter { wall: env.now.wall, commits, store: env.store, out: env.out };
        let kept = self.hints.take(new, waiter, &mut writer);
        match &kept {
            Ok(_) => self.counts.hints_stored += 1,
            Err(_) => self.counts.hints_refused += 1,
        }
        kept.map_err(|refused| match refused {
            HintRefused::Full => ReplicateRefusal::HintsFull,
            HintRefused::Unmergeable(why) => unmergeable(why),
        })
    }

    /// Whether, by a ring that this node knows, it is neither a replica nor a fallback for the key. A state would
    /// bring back what this node has dropped, and nobody would look for a hint here.
    fn is_misdirected(&self, incoming: &Incoming, key: &ObjectKey) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        let partition = incoming.partition;
        if incoming.epoch.ring > ring.version || self.view.is_replica(partition) {
            return false;
        }
        let Purpose::Hint { .. } = incoming.purpose else { return true };
        let n = self.view.bucket(key.bucket()).fixed.n;
        let place = self.view.placement(ring, partition, None);
        !place.rings().any(|ring| ring.fallbacks(partition, n).contains(&self.config.me))
    }

    /// Whether the disk's reserve is reached and the state contains a value. Deletes are always accepted, and
    /// repairs for as long as the engine has room to free some.
    fn has_no_room_for(&self, purpose: Purpose, state: &EncodedState) -> bool {
        match self.disk {
            DiskRoom::Enough => return false,
            DiskRoom::Reserve if purpose == Purpose::Repair => return false,
            DiskRoom::Reserve | DiskRoom::Upkeep => {}
        }
        // A state that can't be decoded is refused later, for that reason.
        state.decode().is_ok_and(|state| state.has_values())
    }

    /// Answers a peer's read.
    pub(super) fn serve_read(
        &mut self,
        key: &ObjectKey,
        kind: ReadKind,
        epoch: Epoch,
        at_least: CollectRound,
        env: &mut Env<'_>,
    ) -> (ReadAnswer, CollectRound) {
        if let Some(insists) = self.view.refuses_read(partition_of(&self.view, key), epoch) {
            return (ReadAnswer::Behind(insists), CollectRound::default());
        }
        if self.sent_by_an_older_ring(epoch.ring, key.token())
            || self.view.lifecycles.check(key).is_err()
        {
            return (ReadAnswer::Unknown, CollectRound::default());
        }
        let mut turn = self.turn(env);
        turn.advance_round(key, at_least);
        let said = match kind {
            ReadKind::State => {
                turn.readable_state(key).map(|(state, round)| (ReadAnswer::State(state), round))
            }
            ReadKind::Digest => {
                turn.readable_digest(key).map(|(digest, round)| (ReadAnswer::Digest(digest), round))
            }
        };
        said.unwrap_or((ReadAnswer::Unknown, CollectRound::default()))
    }

    /// Whether the sender knows only an older ring, and this node is no replica of the token in its own.
    pub(super) fn sent_by_an_older_ring(&self, theirs: RingVersion, token: Token) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        theirs < ring.version && !self.view.is_replica(ring.partition_of(token))
    }

    pub(super) fn list_here(
        &mut self,
        theirs: Epoch,
        request: &ListRequest,
        env: &mut Env<'_>,
    ) -> Option<ListPage> {
        let ring = self.view.ring.clone()?;
        self.turn(env).list(&ring, theirs, request)
    }

    /// Lists keys in key order, of those requested partitions that a get could read here.
    pub(super) fn serve_keys(
        &mut self,
        request: &KeysRequest,
        env: &mut Env<'_>,
    ) -> Option<Box<KeysPage>> {
        let ring = self
            .view
            .ring
            .clone()
            .filter(|ring| request.ring <= ring.version && self.phase == Phase::Running)?;
        let unmoved: BTreeSet<Partition> = request.unmoved.iter().copied().collect();
        let mut partitions: BTreeSet<Partition> =
            request.partitions.iter().copied().filter(|&it| self.config.is_mine(it)).collect();
        let turn = self.turn(env);
        partitions.retain(|partition| {
            let level = if unmoved.contains(partition) { MoveLevel::Both } else { MoveLevel::New };
            turn.may_list(&ring, *partition, Epoch { ring: request.ring, level })
        });
        let page = self.replica.list_keys(request, partitions, env.store, env.out).ok()?;
        Some(Box::new(KeysPage {
            shards: self.config.shards,
            generation: self.view.lifecycles.generation(&request.bucket),
            ..page
        }))
    }
}

fn unmergeable(why: MergeError) -> ReplicateRefusal {
    match why {
        MergeError::Undecodable => ReplicateRefusal::Undecodable,
        MergeError::Unreadable(_) => ReplicateRefusal::Damaged,
    }
}
