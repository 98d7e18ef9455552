//! A put, coordinated by the node that mints it: a primary of its key, or a fallback if no primary can be reached.
//!
//! See sections 4.5 and 4.6 of the paper, and safety rules 2, 4, 6, 8, 9 and 11. `plan_write` chooses the
//! replicas and `mint` writes locally; either may refuse the put. `Put::send_to_all` then replicates it while
//! the local batch is still syncing (rule 6), `Put::on_event` counts acknowledgements, and `Put::finish`
//! replies. Once minted, a put is acknowledged or indeterminate, never refused.
//!
//! Unhealthy primaries get a fallback immediately. Primaries that turn out to be unreachable or slow get one
//! during the request.

mod commands;
mod confirmation;
mod fallbacks;
pub(super) mod plan;
pub(super) mod regions;
mod resend;
mod write_sets;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::feature::Feature;
use crate::hints::HintWriter;
use crate::identity::NodeId;
use crate::object::context::{Context, SealedContext};
use crate::object::{ObjectKey, ObjectState, VersionCounts};
use crate::peers::RequestKind;
use crate::peers::delivery::WatchedWrite;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{AckMode, AckStage, Purpose, ReplicateRefusal, ShardMessage};
use crate::protocol::request::{NewValue, PutRequest, PutResponse, RequestError};
use crate::protocol::snapshot::MoreRows;
use crate::quorum::{QuorumSettings, WriteQuorum};
use crate::replica::{
    Durability, MAX_SIBLING_BYTES, MintError, MintedRow, MintedWrite, Replica, Waiter, Write,
};
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::step::{Event, StepContext};
use crate::time::WallTime;
use crate::token::Partition;
use crate::version::Dot;

use super::tally::Verdict;
use super::{Progress, PutOrigin, RequestInfo};
use commands::CommandBatch;
pub use commands::{BatchStart, PendingCommand};
use fallbacks::{Fallback, Suitability};
use plan::{Replicas, WritePlan, plan_write};
use regions::plan_regions;
use resend::PendingSends;
use write_sets::{AckedCopy, WriteSets};

/// A locally minted put that is waiting for acknowledgements.
#[derive(Clone, Debug)]
pub struct Put {
    info: RequestInfo,
    origin: PutOrigin,
    key: ObjectKey,
    partition: Partition,
    state: EncodedState,
    /// The dot of this write, unless it only confirms a state.
    dot: Option<Dot>,
    /// The collection round at which `state` was read.
    round: CollectRound,
    sets: WriteSets,
    quorum: WriteQuorum,
    requested_quorum: QuorumSettings,
    /// The epoch (ring version and move level) at which the put runs.
    epoch: Epoch,
    /// A later epoch required by a replica. The put continues at that epoch once this node has its ring.
    required_epoch: Option<Epoch>,
    unsent: PendingSends,
    context: SealedContext,
    versions: Option<VersionCounts>,
    /// The row produced by a typed change, for the response.
    row: Option<Bytes>,
    /// The bucket's N.
    n: u8,
    /// Set if the put replicates commands. `key` and `state` are then their first row.
    commands: Option<Box<CommandBatch>>,
}

impl Put {
    /// Mints a put locally and sends it to the other replicas. On error, nothing has been written.
    pub fn start(
        info: RequestInfo,
        origin: PutOrigin,
        request: PutRequest,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Result<(Box<Self>, Progress), RequestError> {
        if origin.has_expired(&info, cx.now.instant) {
            return Err(RequestError::Expired);
        }
        cx.view.lifecycles.check(&request.key)?;
        let plan = plan_write(&request, ring, cx)?;
        let (region_confirms, distant) = plan_regions(&plan, &request.quorum, ring, cx)?;
        let is_typed = matches!(request.value, NewValue::Typed(_));
        let (minted, durability) = match &request.value {
            NewValue::Typed(change) if change.is_confirmation() => {
                confirmation::store(&info, &request, change, &plan, cx)?
            }
            _ => (mint(&info, &request, &plan, cx)?, Durability::Pending),
        };
        let mut put = Self::new(info, origin, request.key, request.quorum, minted, &plan, cx);
        put.row = is_typed.then(|| put.state.as_bytes().clone());
        let progress = put.replicate(region_confirms, &distant, durability, ring, cx);
        Ok((put, progress))
    }

    #[inline]
    fn new(
        info: RequestInfo,
        origin: PutOrigin,
        key: ObjectKey,
        requested_quorum: QuorumSettings,
        minted: MintedWrite,
        plan: &WritePlan<'_>,
        cx: &mut StepContext<'_>,
    ) -> Box<Self> {
        if !cx.view.buckets.contains_key(key.bucket()) {
            cx.out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
        }
        Box::new(Self {
            info,
            origin,
            partition: plan.partition,
            quorum: plan.serving.quorum,
            sets: WriteSets::new(cx.view.me, &plan.serving, plan.other.as_ref(), plan.minter),
            requested_quorum,
            epoch: plan.epoch,
            required_epoch: None,
            unsent: PendingSends::default(),
            context: cx.sealer.seal(&key, minted.context),
            versions: minted.versions,
            row: None,
            n: plan.properties.fixed.n,
            key,
            state: minted.encoded,
            dot: minted.dot,
            round: cx.replica.rounds.get(plan.partition),
            commands: None,
        })
    }

    /// Sends the minted rows to the other replicas. `durability` is that of the local copy.
    #[inline]
    fn replicate(
        &mut self,
        region_confirms: u8,
        distant: &[Replicas<'_>],
        durability: Durability,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        if region_confirms > 1 {
            self.sets.add_regions(distant, region_confirms);
        }
        if durability == Durability::OnDisk {
            self.sets.mark_durable(AckedCopy { holder: cx.view.me, hint_owner: None });
        }
        self.send_to_all(cx);
        if cx.view.writes_to_several_regions() {
            self.deliver_to_other_regions(ring, cx);
        }
        cx.set_timer(self.info.deadline.at(), Timer::Deadline(self.info.id));
        self.set_hedge_timer(cx);
        self.check_quorum(cx)
    }

    fn more_rows(&self) -> MoreRows {
        self.commands.as_ref().map_or(MoreRows::NONE, |commands| commands.more_rows.clone())
    }

    fn send_to_all(&mut self, cx: &mut StepContext<'_>) {
        let me = cx.view.me;
        if self.ack_mode() == AckMode::ReceivedAndDurable {
            self.sets.mark_received(AckedCopy { holder: me, hint_owner: None });
        }
        // Include suspected and connecting primaries: if they are alive, they won't need a hint later.
        let targets = self.sets.primaries(|node| {
            let may_be_up = cx.peers.is_connected(node) || cx.peers.is_connecting(cx.view, node);
            node != me && may_be_up
        });
        self.sets.expect(&targets);
        // Only sample staleness in the common case: the partition is settled, a primary mints, and all
        // replicas are connected.
        let all_connected = targets.iter().all(|&node| cx.peers.is_connected(node));
        let is_local = self.sets.region_confirms() == 1;
        if is_local && !self.sets.is_moving() && self.sets.is_serving_primary(me) && all_connected {
            cx.sampler.start(cx.now.instant, self.info.id, targets.len());
        }
        for &node in &targets {
            if all_connected || cx.peers.is_connected(node) {
                self.send(node, Purpose::Write, cx);
            } else {
                self.unsent.add(node);
            }
        }
        self.hint_unhealthy_primaries(cx);
    }

    /// Sends a hint to a fallback for each unhealthy primary.
    fn hint_unhealthy_primaries(&mut self, cx: &mut StepContext<'_>) {
        let me = cx.view.me;
        let is_unhealthy = |node| node != me && !cx.peers.is_healthy(cx.view, cx.now.instant, node);
        for &node in &self.sets.primaries(is_unhealthy) {
            self.send_hint(node, cx);
        }
    }

    /// Sends a hint to a primary's next fallback, unless a replacement is already assigned. `node` is the
    /// node being replaced: the primary or its previous fallback.
    fn send_hint(&mut self, node: NodeId, cx: &mut StepContext<'_>) {
        self.send_hint_with(node, false, cx);
    }

    /// Like [`Self::send_hint`], but excludes some or all fallbacks if `node` is merely slow
    /// ([`crate::peers::Peers::may_use_fallback`]).
    fn send_hint_with(&mut self, node: NodeId, is_hedge: bool, cx: &mut StepContext<'_>) {
        let (peers, view, now) = (&*cx.peers, cx.view, cx.now.instant);
        let is_overdue = self.info.is_overdue(self.info.started_at, now);
        let rate = |Fallback { node, owner }, primaries: &[NodeId]| {
            if is_hedge && !peers.may_use_fallback(view, node, owner, primaries, is_overdue) {
                Suitability::Unsuitable
            } else if peers.is_healthy(view, now, node) {
                Suitability::Healthy
            } else {
                Suitability::Suspected
            }
        };
        for fallback in self.sets.assign_fallbacks(node, rate) {
            self.send(fallback.node, Purpose::Hint { owner: fallback.owner }, cx);
        }
    }

    fn send(&self, to: NodeId, purpose: Purpose, cx: &mut StepContext<'_>) {
        let message = ShardMessage::Replicate {
            request: self.info.id,
            epoch: self.epoch,
            round: self.round,
            purpose,
            key: self.key.clone(),
            state: self.state.clone(),
            more_rows: self.more_rows(),
            acks: self.ack_mode(),
        };
        cx.send(to, message);
    }

    fn ack_mode(&self) -> AckMode {
        let wants_early_ack = self.quorum.dw() < self.quorum.w();
        if wants_early_ack { AckMode::ReceivedAndDurable } else { AckMode::Durable }
    }

    /// Handles an event, ignoring irrelevant ones.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        match event {
            Event::Response(from, ShardMessage::Replicated { stage, round, hint_owner, .. }) => {
                let copy = AckedCopy { holder: from, hint_owner };
                return self.on_replicated(copy, stage, round, ring, cx);
            }
            Event::Synced => {
                self.sets.mark_durable(AckedCopy { holder: cx.view.me, hint_owner: None });
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_link_lost(peer, cx),
            Event::Unreachable(peer) => self.on_unreachable(peer, cx),
            Event::LinkUp(peer) => self.on_link_up(peer, cx),
            Event::Retry => self.on_retry(cx),
            Event::Hedge => self.on_hedge(cx),
            Event::ViewChanged => return self.on_view_changed(ring, cx),
            Event::Deadline => return self.on_deadline(cx),
            Event::Response(..)
            | Event::Delivered
            | Event::Undelivered
            | Event::Decided(_)
            | Event::CapacityAvailable => return Progress::Waiting,
        }
        self.check_quorum(cx)
    }

    /// Handles a replica's acknowledgement or refusal.
    fn on_replicated(
        &mut self,
        copy: AckedCopy,
        stage: Result<AckStage, ReplicateRefusal>,
        round: CollectRound,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        let from = copy.holder;
        match stage {
            Ok(AckStage::Received) => self.sets.mark_received(copy),
            Ok(AckStage::Durable) => self.sets.mark_durable(copy),
            Err(ReplicateRefusal::EarlierRound) if round > self.round => {
                match self.catch_up(round, cx) {
                    CatchUp::Resend => self.resend(from, cx),
                    CatchUp::Collected if self.sets.is_primary(from) => {
                        self.sets.mark_durable(copy);
                    }
                    CatchUp::Collected | CatchUp::Unknown => self.fail_over(from, cx),
                }
            }
            Err(ReplicateRefusal::EarlierRound) => self.on_round_unknown(from, cx),
            Err(ReplicateRefusal::Overloaded) => self.schedule_resend(from, cx),
            Err(ReplicateRefusal::Behind(required)) if required > self.epoch => {
                return self.on_behind(from, required, ring, cx);
            }
            // This refusal is for an earlier epoch, and the put has been resent since.
            Err(ReplicateRefusal::Behind(_)) => {}
            Err(ReplicateRefusal::StaleRing) => return self.on_stale_ring(from, ring, cx),
            Err(_) => self.fail_over(from, cx),
        }
        self.check_quorum(cx)
    }

    /// Marks a node as failed and sends a hint to a fallback instead.
    fn fail_over(&mut self, node: NodeId, cx: &mut StepContext<'_>) {
        self.sets.mark_failed(node);
        self.send_hint(node, cx);
    }

    /// Advances to `peer_round` and rereads the state, after a replica refused it for being read at an
    /// earlier collection round (safety rule 13).
    fn catch_up(&mut self, peer_round: CollectRound, cx: &mut StepContext<'_>) -> CatchUp {
        cx.replica.advance_round(self.partition, peer_round, cx.out);
        let round = cx.replica.rounds.get(self.partition);
        // The minting primary retains a write's dot until the write is collected or the partition moves.
        let has_moved = self.sets.is_moving() || cx.view.epoch(self.partition) != self.epoch;
        let has_stayed = !has_moved && self.sets.is_serving_primary(cx.view.me);
        if round < peer_round {
            return CatchUp::Unknown;
        }
        let mut rows = Vec::new();
        for (key, dot) in self.row_dots() {
            let Ok((state, _)) = cx.stored_state(key) else { return CatchUp::Unknown };
            let Ok(decoded) = state.as_ref().map(EncodedState::decode).transpose() else {
                return CatchUp::Unknown;
            };
            let has_write = decoded.is_some_and(|decoded: ObjectState| {
                dot.map_or(has_stayed, |dot| decoded.vector().covers(dot))
            });
            match state {
                Some(state) if has_write => rows.push(MintedRow { key: key.clone(), state, dot }),
                _ if has_stayed => {}
                _ => return CatchUp::Unknown,
            }
        }
        if rows.is_empty() {
            return CatchUp::Collected;
        }
        self.set_rows(rows);
        self.round = round;
        CatchUp::Resend
    }

    fn on_unreachable(&mut self, peer: NodeId, cx: &mut StepContext<'_>) {
        if self.sets.awaits(peer) {
            self.unsent.remove(peer);
            self.fail_over(peer, cx);
        }
    }

    /// Hedges a slow put by sending hints for the replicas that have not responded.
    fn on_hedge(&mut self, cx: &mut StepContext<'_>) {
        for node in self.sets.pending_nodes() {
            if node != cx.view.me {
                self.send_hint_with(node, true, cx);
            }
        }
        self.set_hedge_timer(cx);
    }

    fn set_hedge_timer(&self, cx: &mut StepContext<'_>) {
        if !self.sets.has_spare_fallback() {
            return;
        }
        let me = cx.view.me;
        let others = self.sets.outstanding().filter(|&node| node != me);
        let at = cx.peers.hedge_deadline(cx.now.instant, RequestKind::Put, others);
        cx.set_timer(at, Timer::Hedge(self.info.id));
    }

    /// Fails the put at its deadline, and suspects the replicas that have not responded.
    fn on_deadline(&self, cx: &mut StepContext<'_>) -> Progress {
        // Don't suspect replicas while waiting for a newer ring: they did respond, by refusing the epoch.
        let waited_for_ring = self.awaits_ring();
        for peer in self.sets.pending_nodes() {
            if peer != cx.view.me && !waited_for_ring && !self.unsent.contains(peer) {
                let elapsed = self.info.elapsed(cx.now);
                cx.suspect(peer, RequestKind::Put, elapsed, self.info.deadline);
            }
        }
        self.finish(Err(self.sets.indeterminate(self.n)), cx)
    }

    /// Replies once the quorum is met or has become impossible.
    fn check_quorum(&self, cx: &mut StepContext<'_>) -> Progress {
        match self.sets.verdict() {
            Verdict::Pending => Progress::Waiting,
            Verdict::Impossible if self.awaits_ring() => Progress::Waiting,
            Verdict::Impossible => self.finish(Err(self.sets.indeterminate(self.n)), cx),
            Verdict::Met => {
                let (context, mut replicas) =
                    (self.context.clone(), self.sets.replica_counts(self.n));
                if self.sets.region_confirms() > 1
                    || cx.view.ring.as_ref().is_some_and(|ring| ring.has_several_regions())
                {
                    replicas.regions = self.sets.confirmed_regions();
                }
                // The status must know of a write that depends on one node.
                if replicas.primaries < 2 {
                    let view = cx.view;
                    self.watch(|node| node != view.me && !view.is_in_other_region(node), cx);
                }
                let (versions, row) = (self.versions, self.row.clone());
                self.finish(Ok(PutResponse { context, replicas, versions, row, receipt: None }), cx)
            }
        }
    }

    /// Leaves the selected primaries that the put has not reached to exchanges, and watches those that may still respond.
    #[cold]
    fn watch(&self, is_selected: impl Fn(NodeId) -> bool, cx: &mut StepContext<'_>) {
        let now = cx.now.instant;
        for owner in self.sets.primaries(is_selected) {
            if self.unsent.contains(owner) || self.sets.has_failed(owner) {
                cx.deliveries.record_missed((self.partition, owner), now, now);
            } else if self.sets.awaits(owner) {
                let write = WatchedWrite { request: self.info.id, number: 0, owner };
                cx.deliveries.watch(write, self.partition, now);
            }
        }
    }

    fn finish(
        &self,
        result: Result<PutResponse, RequestError>,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        if self.sets.region_confirms() > 1 {
            let view = cx.view;
            self.watch(|node| view.is_in_other_region(node), cx);
        }
        match &self.commands {
            None => self.origin.finish(&self.info, &self.key, result, cx),
            Some(commands) => commands.finish(&result, cx),
        }
        Progress::Finished
    }
}

/// The state of a put after this node has advanced to a later collection round.
enum CatchUp {
    /// The write still exists. Its state was reread at the new round and should be resent.
    Resend,
    /// The write was superseded by one that has since been collected, so every primary had the superseding
    /// write on disk.
    Collected,
    /// This node can't determine what happened to the write.
    Unknown,
}

/// Mints the put into the local replica, or into a hint if this node is a fallback.
fn mint(
    info: &RequestInfo,
    request: &PutRequest,
    plan: &WritePlan<'_>,
    cx: &mut StepContext<'_>,
) -> Result<MintedWrite, RequestError> {
    let context = match &request.context {
        Some(sealed) => cx.sealer.open(&request.key, sealed)?,
        None => Context::default(),
    };
    let properties = &plan.properties;
    let round = cx.replica.rounds.get(plan.partition);
    let write = Write {
        key: &request.key,
        partition: plan.partition,
        context,
        value: request.value.clone(),
        is_read_stale: is_read_stale(request, plan.partition, cx),
        undisputed_time: undisputed_time(cx),
        precedence: request.precedence.at(cx.now.wall),
        rule: properties.fixed.conflicts,
        max_siblings: properties.mutable.max_siblings,
        max_sibling_bytes: max_sibling_bytes(properties.mutable.max_siblings, cx.view),
        format: cx.view.common_format,
        is_fallback: plan.minter.hint_owner.is_some(),
    };
    let (wall, waiter) = (cx.now.wall, Waiter::Coordinator(info.id));
    let minted = match plan.minter.hint_owner {
        None => cx.replica.mint(wall, write, waiter, cx.store, cx.out),
        Some(owner) => {
            let Replica { commits, stamps, .. } = &mut *cx.replica;
            let mut writer = HintWriter { wall, commits, store: cx.store, out: cx.out };
            cx.hints.mint(owner, write, waiter, stamps, &mut writer)
        }
    };
    minted.map_err(|error| to_request_error(error, round))
}

fn undisputed_time(cx: &StepContext<'_>) -> Option<WallTime> {
    cx.view.dissenting_clock.map(|clock| cx.now.undisputed_time(Some(clock)))
}

fn is_read_stale(request: &PutRequest, partition: Partition, cx: &StepContext<'_>) -> bool {
    let rounds = &cx.replica.rounds;
    request.value.was_read_before(rounds.is_known(partition).then(|| rounds.get(partition)))
}

/// Grows with `max_siblings`, so that an operator can restore an object that merges have made larger.
fn max_sibling_bytes(max_siblings: u32, view: &View) -> usize {
    let factor = (max_siblings as usize / 100).clamp(1, 16);
    if factor > 1 && view.all_support(Feature::SecondFormat) {
        factor * MAX_SIBLING_BYTES
    } else {
        MAX_SIBLING_BYTES
    }
}

fn to_request_error(error: MintError, round: CollectRound) -> RequestError {
    match error {
        MintError::Type(error) => error.into(),
        MintError::Outdated => RequestError::LaterRound(round),
        MintError::Unreadable(unreadable) => RequestError::Damaged(unreadable.0),
        MintError::TooManySiblings { siblings, max } => {
            RequestError::TooManySiblings { siblings, max }
        }
        MintError::Overtaken => RequestError::Overtaken,
        MintError::ClocksDisagree => RequestError::ClocksDisagree,
        MintError::NeedsPrimary => RequestError::NotEnoughReplicas { needed: 1, reachable: 0 },
        MintError::HintsFull => RequestError::Overloaded,
    }
}
