//! Serves peers' writes, reads and listings, as a replica of the key or as a fallback that stores hints
//! (rules 8 to 11). Also serves the change logs (rule 23).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::rounds::request_round;
use crate::access::Denied;
use crate::encoded::EncodedState;
use crate::hints::{HintError, HintWriter, Hints, NewHint};
use crate::identity::NodeId;
use crate::lifecycle::InactiveReason;
use crate::object::{Cell, ObjectKey, ObjectState, Sibling};
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::DiskLevel;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::message::{
    AckMode, AckStage, Purpose, ReadKind, ReadResponse, ReplicateRefusal, RequestId,
};
use crate::protocol::request::{ListPage, ListRequest};
use crate::protocol::snapshot::{MemberQuery, MoreRows};
use crate::replica::duty::Duty;
use crate::replica::{Durability, MergeError, ReplicaLimits, Waiter};
use crate::ring::RingVersion;
use crate::ring::transfer::{Epoch, MoveLevel};
use crate::shard::{Shard, partition_of};
use crate::step::{Env, Phase};
use crate::token::{Partition, Token};

/// The metadata of an incoming replicated write.
pub(super) struct IncomingWrite {
    pub(super) from: NodeId,
    pub(super) request: RequestId,
    pub(super) epoch: Epoch,
    pub(super) round: CollectRound,
    pub(super) purpose: Purpose,
    pub(super) acks: AckMode,
    pub(super) partition: Partition,
}

type AckResult = Result<AckStage, ReplicateRefusal>;

impl Shard {
    /// Overrides the default limits. Must be called before the first step.
    #[must_use]
    pub const fn with_replica_limits(mut self, limits: ReplicaLimits) -> Self {
        self.shared.replica.set_limits(limits);
        self
    }

    /// Stores a peer's state. Returns the response, or `None` if it must wait for a sync.
    pub(super) fn serve_write(
        &mut self,
        incoming: &IncomingWrite,
        key: &ObjectKey,
        state: &EncodedState,
        more_rows: &MoreRows,
        env: &mut Env<'_>,
    ) -> Option<AckResult> {
        if let Some(epoch) = self.shared.view.refuses_write(incoming.partition, incoming.epoch) {
            return Some(Err(ReplicateRefusal::Behind(epoch)));
        }
        match self.shared.view.lifecycles.check(key) {
            Ok(()) => {}
            // Acknowledge, so that the sender can delete the state like any delivered hint.
            Err(InactiveReason::Dropped) if incoming.purpose == Purpose::Repair => {
                return Some(Ok(AckStage::Durable));
            }
            Err(InactiveReason::Dropped | InactiveReason::Converted) => {
                return Some(Err(ReplicateRefusal::Undecodable));
            }
            Err(InactiveReason::Unknown | InactiveReason::Converting) => {
                return Some(Err(ReplicateRefusal::Overloaded));
            }
        }
        if self.is_misdirected(incoming, key) {
            let epoch = self.shared.view.epoch(incoming.partition);
            let is_behind =
                self.shared.view.is_moving(incoming.partition) && incoming.epoch < epoch;
            return Some(Err(if is_behind {
                ReplicateRefusal::Behind(epoch)
            } else {
                ReplicateRefusal::StaleRing
            }));
        }
        // Strong keys change only through Paxos. Objects stored before the bucket became strong may still be
        // repaired.
        if key.bucket().is_strong() && (incoming.purpose != Purpose::Repair || state.is_strong()) {
            return Some(Err(ReplicateRefusal::Undecodable));
        }
        if self.shared.view.dead.contains(&incoming.from) {
            return Some(Err(ReplicateRefusal::StaleRing));
        }
        if self.shared.phase == Phase::Stopping {
            return Some(Err(ReplicateRefusal::Overloaded));
        }
        if !self.shared.replica.rounds.is_known(incoming.partition) {
            // The sender retries shortly.
            request_round(
                incoming.partition,
                |owner| owner == incoming.from,
                &mut self.shared.context(env),
            );
            return Some(Err(ReplicateRefusal::EarlierRound));
        }
        if incoming.round < self.shared.replica.rounds.get(incoming.partition) {
            return Some(Err(ReplicateRefusal::EarlierRound));
        }
        if self.is_disk_full_for(incoming.purpose, state) && !self.is_expiry_change(key, state, env)
            || !self.shared.disk.fits_tombstone(key)
        {
            return Some(Err(ReplicateRefusal::DiskReserve));
        }
        let (request, partition) = (incoming.request, incoming.partition);
        let hint_owner = self.hint_owner(incoming.purpose, partition);
        let received_at = env.now.instant;
        let waiter =
            Waiter::Peer { node: incoming.from, request, partition, hint_owner, received_at };
        let result = match hint_owner {
            _ if !more_rows.is_empty() => {
                self.store_command(incoming, (key, state), more_rows, waiter, env)
            }
            Some(owner) => {
                let hint = NewHint { owner, key, partition, state };
                self.store_hint(env, |hints, writer| hints.insert(&hint, waiter, writer))
            }
            None if incoming.purpose == Purpose::Repair => self
                .shared
                .replica
                .repair(key, state, waiter, env.store, env.out)
                .map_err(merge_refusal),
            None => self
                .shared
                .replica
                .merge(key, state, waiter, env.store, env.out)
                .map_err(merge_refusal),
        };
        match result {
            Ok(Durability::OnDisk) => Some(Ok(AckStage::Durable)),
            Ok(Durability::Pending) if incoming.acks == AckMode::Durable => None,
            Ok(Durability::Pending) => Some(Ok(AckStage::Received)),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// The hint owner under which this node would store a state, or `None` if it would store the state as its
    /// own copy. A replica of the partition always does the latter.
    pub(super) fn hint_owner(&self, purpose: Purpose, partition: Partition) -> Option<NodeId> {
        match purpose {
            Purpose::Hint { owner } if !self.shared.view.is_replica(partition) => Some(owner),
            Purpose::Hint { .. } | Purpose::Write | Purpose::Repair => None,
        }
    }

    /// Stores the rows of a command in one batch. A refusal for a damaged row or for full hints may leave a part of them,
    /// as a repair would.
    fn store_command(
        &mut self,
        incoming: &IncomingWrite,
        first: (&ObjectKey, &EncodedState),
        more_rows: &MoreRows,
        waiter: Waiter,
        env: &mut Env<'_>,
    ) -> Result<Durability, ReplicateRefusal> {
        let partition = incoming.partition;
        let more_rows = more_rows.as_slice().iter().map(|(key, state)| (key, state));
        let object = |key: &'_ ObjectKey| (key.token().member_range(), key.generation());
        for (key, state) in more_rows.clone() {
            if object(key) != object(first.0) || key.bucket() != first.0.bucket() {
                return Err(ReplicateRefusal::Undecodable);
            }
            if self.is_disk_full_for(incoming.purpose, state) {
                return Err(ReplicateRefusal::DiskReserve);
            }
        }
        let hint_owner = self.hint_owner(incoming.purpose, partition);
        let first_effect = env.out.as_slice().len();
        let stored = std::iter::once(first).chain(more_rows).try_for_each(|(key, state)| {
            if let Some(owner) = hint_owner {
                let hint = NewHint { owner, key, partition, state };
                self.store_hint(env, |hints, writer| hints.insert_row(&hint, writer).map(drop))
            } else {
                self.shared.replica.merge_row(key, state, env.store, env.out).map_err(merge_refusal)
            }
        });
        env.out.join_writes(first_effect);
        stored?;
        let is_pending = self.shared.replica.commits.wait_for_all(waiter);
        Ok(if is_pending { Durability::Pending } else { Durability::OnDisk })
    }

    /// Runs the insertion of a hint, and counts its outcome.
    fn store_hint<T>(
        &mut self,
        env: &mut Env<'_>,
        insert: impl FnOnce(&mut Hints, &mut HintWriter<'_>) -> Result<T, HintError>,
    ) -> Result<T, ReplicateRefusal> {
        let commits = &mut self.shared.replica.commits;
        let mut writer = HintWriter { wall: env.now.wall, commits, store: env.store, out: env.out };
        let result = insert(&mut self.shared.hints, &mut writer);
        match &result {
            Ok(_) => self.shared.counts.hints_stored += 1,
            Err(_) => self.shared.counts.hints_refused += 1,
        }
        result.map_err(|error| match error {
            HintError::Full => ReplicateRefusal::HintsFull,
            HintError::Unmergeable(error) => merge_refusal(error),
        })
    }

    /// Whether this node is neither a replica nor a fallback for the key in any ring that it knows. Accepting
    /// a state would resurrect dropped data, and a hint stored here would never be found.
    fn is_misdirected(&self, incoming: &IncomingWrite, key: &ObjectKey) -> bool {
        let Some(ring) = &self.shared.view.ring else { return false };
        let partition = incoming.partition;
        if incoming.epoch.ring > ring.version || self.shared.view.is_replica(partition) {
            return false;
        }
        let Purpose::Hint { .. } = incoming.purpose else { return true };
        let n = self.shared.view.bucket(key.bucket()).fixed.n;
        let placement = self.shared.view.placement(ring, partition, None);
        !placement.rings().any(|ring| {
            ring.fallbacks(self.shared.view.region, partition, n).contains(&self.config.me)
        })
    }

    /// Whether a state must be refused because it contains a value and the disk is down to its reserve.
    /// Repairs are accepted as long as the engine has room to compact.
    fn is_disk_full_for(&self, purpose: Purpose, state: &EncodedState) -> bool {
        match self.shared.disk {
            DiskLevel::Enough | DiskLevel::Low => return false,
            DiskLevel::Reserve if purpose == Purpose::Repair => return false,
            DiskLevel::Reserve | DiskLevel::Critical => {}
        }
        // An undecodable state is refused later, with its own error.
        state.decode().is_ok_and(|state| state.has_values())
    }

    /// Whether a collection's head differs from the local one in its expiry, and in no value. A full disk accepts that,
    /// because the removal of the last member must reset the expiry.
    fn is_expiry_change(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        env: &mut Env<'_>,
    ) -> bool {
        let is_bare_head = |state: &ObjectState| {
            state.has_collection_head() && !state.siblings().iter().any(Sibling::has_bytes)
        };
        let Some(theirs) = theirs.decode().ok().filter(is_bare_head) else { return false };
        let Ok(Some(ours)) = self.shared.replica.read(key, env.store, env.out) else {
            return false;
        };
        ours.decode().is_ok_and(|ours| {
            let mut unseen =
                theirs.entries().iter().filter(|entry| !ours.vector().covers(entry.dot)).peekable();
            unseen.peek().is_some() && unseen.all(|entry| matches!(entry.cell, Cell::Expiry(_)))
        })
    }

    /// Serves a peer's read.
    pub(super) fn serve_read(
        &mut self,
        key: &ObjectKey,
        members: Option<&MemberQuery>,
        kind: ReadKind,
        epoch: Epoch,
        min_round: CollectRound,
        env: &mut Env<'_>,
    ) -> (ReadResponse, CollectRound) {
        if let Some(required) =
            self.shared.view.refuses_read(partition_of(&self.shared.view, key), epoch)
        {
            return (ReadResponse::Behind(required), CollectRound::default());
        }
        if self.is_routed_by_stale_ring(epoch.ring, key.token())
            || self.may_be_reinstated(epoch.ring, key)
            || self.shared.view.lifecycles.check(key).is_err()
        {
            return (ReadResponse::Unknown, CollectRound::default());
        }
        let mut cx = self.shared.context(env);
        cx.advance_round(key, min_round);
        let result = match kind {
            _ if let Some(members) = members => {
                cx.readable_snapshot(key, members).map(|(snapshot, round)| match kind {
                    ReadKind::State => (ReadResponse::Snapshot(Arc::new(snapshot)), round),
                    ReadKind::Digest => (ReadResponse::Digest(snapshot.digest()), round),
                })
            }
            ReadKind::State => {
                cx.readable_state(key).map(|(state, round)| (ReadResponse::State(state), round))
            }
            ReadKind::Digest => {
                cx.readable_digest(key).map(|(digest, round)| (ReadResponse::Digest(digest), round))
            }
        };
        result.unwrap_or((ReadResponse::Unknown, CollectRound::default()))
    }

    /// Whether the sender's newer ring may have returned a partition that this node has stopped serving.
    fn may_be_reinstated(&self, sender_ring: RingVersion, key: &ObjectKey) -> bool {
        let view = &self.shared.view;
        view.transition.as_ref().is_some_and(|change| {
            change.halted_with().is_some()
                && sender_ring > change.to().version
                && change.is_leaving(view.me, partition_of(view, key))
                && !view.is_replica(partition_of(view, key))
        })
    }

    /// Whether the sender's ring is stale, and this node is not a replica of the token in the current one.
    pub(super) fn is_routed_by_stale_ring(&self, sender_ring: RingVersion, token: Token) -> bool {
        let Some(ring) = &self.shared.view.ring else { return false };
        sender_ring < ring.version && !self.shared.view.is_replica(ring.partition_of(token))
    }

    pub(super) fn serve_list(
        &mut self,
        sender_epoch: Epoch,
        request: &ListRequest,
        env: &mut Env<'_>,
    ) -> Option<ListPage> {
        let ring = self.shared.view.ring.clone()?;
        self.shared.context(env).list(&ring, sender_epoch, request)
    }

    /// Lists keys in key order, skipping any requested partitions that aren't readable on this node.
    pub(super) fn serve_keys(
        &mut self,
        request: &KeysRequest,
        env: &mut Env<'_>,
    ) -> Option<Box<KeysPage>> {
        let ring =
            self.shared.view.ring.clone().filter(|ring| {
                request.ring <= ring.version && self.shared.phase == Phase::Running
            })?;
        let unmoved: BTreeSet<Partition> = request.unmoved.iter().copied().collect();
        let mut partitions: BTreeSet<Partition> = request
            .partitions
            .iter()
            .copied()
            .filter(|&partition| self.shared.slot.owns(partition))
            .collect();
        let cx = self.shared.context(env);
        partitions.retain(|partition| {
            let level = if unmoved.contains(partition) { MoveLevel::Both } else { MoveLevel::New };
            cx.may_list(&ring, *partition, Epoch { ring: request.ring, level })
        });
        let page = self.shared.replica.list_keys(request, partitions, env.store, env.out).ok()?;
        Some(Box::new(KeysPage {
            shards: self.config.shards,
            generation: self.shared.view.lifecycles.generation(&request.bucket),
            ..page
        }))
    }

    /// Returns the next page of a bucket's log; `None` if it is currently unreadable.
    pub(super) fn serve_changes(
        &mut self,
        request: &ChangesRequest,
        env: &mut Env<'_>,
    ) -> Result<Option<ChangesPage>, Denied> {
        let Some(ring) =
            self.shared.view.ring.clone().filter(|_| self.shared.phase == Phase::Running)
        else {
            return Ok(None);
        };
        if !self.shared.replica.changes.is_watched(&request.bucket) {
            let (_, complete) = self.partitions_to_cover();
            self.shared.replica.changes.start(
                env.now,
                &request.bucket,
                |bucket| self.shared.view.buckets.contains_key(bucket),
                complete,
                &mut self.shared.replica.commits,
                env.out,
            )?;
        }
        let (view, n) = (&self.shared.view, self.shared.view.bucket(&request.bucket).fixed.n);
        let is_primary = |partition| {
            !view.is_moving(partition)
                && ring.primaries(view.region, partition, n).contains(&view.me)
        };
        Ok(self.shared.replica.changes_page(request, is_primary, env.store, env.out))
    }

    /// Updates the set of partitions that the change logs cover.
    pub(super) fn update_log_coverage(&mut self, env: &mut Env<'_>) {
        if !self.shared.replica.changes.is_idle() {
            let (owned, complete) = self.partitions_to_cover();
            self.shared.replica.changes.update_coverage(
                env.now,
                &owned,
                &complete,
                &mut self.shared.replica.commits,
                env.out,
            );
        }
    }

    /// Returns the readable partitions that this node owns, and the subset that isn't moving.
    fn partitions_to_cover(&self) -> (BTreeSet<Partition>, BTreeSet<Partition>) {
        let Some(ring) = &self.shared.view.ring else { return Default::default() };
        // A departing owner may have been behind, so readers must scan once it no longer serves gets. Usually
        // its successor's log triggers that scan. Without a successor, the remaining owners log the partition
        // again.
        let members = self.shared.view.local_ring().map_or(0, |local| local.members.len());
        let has_no_successors = members < usize::from(ring.replicas) || ring.cancellation.is_some();
        let owned = self.shared.slot.partitions(&self.shared.view).filter(|&partition| {
            ring.owns(self.config.me, partition)
                && self.shared.may_serve(Duty::Reads, partition)
                && !(has_no_successors && self.shared.view.is_moving(partition))
        });
        let owned: BTreeSet<Partition> = owned.collect();
        let complete = owned
            .iter()
            .copied()
            .filter(|&partition| !self.shared.view.is_moving(partition))
            .collect();
        (owned, complete)
    }
}

fn merge_refusal(error: MergeError) -> ReplicateRefusal {
    match error {
        MergeError::Undecodable => ReplicateRefusal::Undecodable,
        MergeError::Unreadable(_) => ReplicateRefusal::Damaged,
    }
}
