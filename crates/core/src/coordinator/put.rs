//! A put, coordinated by the node that mints it: a primary of its key, or a fallback if no primary can be reached.
//!
//! The paper, 4.5 and 4.6; rules 2, 4, 6, 8, 9 and 11. In the order in which a put happens: `plan_write` finds its
//! replicas; `mint` writes it here, and either of them may refuse it; `Put::send_to_all` sends it to the
//! others, while this node still syncs its own batch (rule 6); `Put::on` counts the acknowledgements; and
//! `Put::answer` replies. Once minted, a put is acknowledged or indeterminate, never refused.
//!
//! Fallbacks stand in at once for primaries that are not healthy, and within the same request for primaries that
//! turn out to be unreachable or slower than usual.

mod fallbacks;
mod plan;
mod resend;
mod write_sets;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::hints::HintWriter;
use crate::identity::NodeId;
use crate::object::context::{Context, SealedContext};
use crate::object::{ObjectKey, ObjectState, Versions};
use crate::peers::RequestKind;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{AckMode, AckStage, Purpose, ReplicateRefusal, ShardMessage};
use crate::protocol::request::{NewValue, PutReply, PutRequest, RequestError};
use crate::quorum::{QuorumOptions, WriteQuorum};
use crate::replica::{MintError, Minted, Replica, Waiter, Write};
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::token::Partition;
use crate::turn::{Event, Turn};
use crate::version::Dot;

use super::tally::Verdict;
use super::{Progress, PutOrigin, RequestInfo};
use fallbacks::{Fallback, Fit};
use plan::{WritePlan, plan_write};
use resend::Unsent;
use write_sets::{HeldCopy, WriteSets};

/// A put that was minted here and waits for acknowledgements.
#[derive(Clone, Debug)]
pub struct Put {
    info: RequestInfo,
    origin: PutOrigin,
    key: ObjectKey,
    partition: Partition,
    state: EncodedState,
    /// The dot of this write, and the collection round at which `state` was read.
    dot: Dot,
    round: CollectRound,
    sets: WriteSets,
    quorum: WriteQuorum,
    asked: QuorumOptions,
    /// The epoch at which the put is carried out: ring version and move level.
    epoch: Epoch,
    /// A later epoch that a replica requires. The put continues there once this node knows that ring.
    required: Option<Epoch>,
    unsent: Unsent,
    context: SealedContext,
    versions: Option<Versions>,
    /// The row that a typed change has made, for the reply.
    row: Option<Bytes>,
    /// The bucket's N.
    n: u8,
}

impl Put {
    /// Mints a put here and sends it to the other replicas. After an error, nothing was written.
    pub fn start(
        info: RequestInfo,
        origin: PutOrigin,
        request: PutRequest,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<(Box<Self>, Progress), RequestError> {
        if origin.has_expired(&info, turn.now.instant) {
            return Err(RequestError::Expired);
        }
        turn.view.lifecycles.check(&request.key)?;
        let plan = plan_write(&request, ring, turn)?;
        let minted = mint(&info, &request, &plan, turn)?;
        if !turn.view.buckets.contains_key(request.key.bucket()) {
            turn.out.push(Effect::BucketCreated(
                request.key.bucket().clone(),
                request.key.generation(),
            ));
        }
        let mut put = Box::new(Self {
            info,
            origin,
            partition: plan.partition,
            quorum: plan.serving.quorum,
            sets: WriteSets::new(turn.view.me, (&plan.serving, plan.other.as_ref()), plan.minter),
            asked: request.quorum,
            epoch: plan.epoch,
            required: None,
            unsent: Unsent::default(),
            context: turn.sealer.seal(&request.key, minted.context),
            versions: minted.versions,
            row: matches!(request.value, NewValue::Typed(_))
                .then(|| minted.encoded.as_bytes().clone()),
            n: plan.properties.fixed.n,
            key: request.key,
            state: minted.encoded,
            dot: minted.dot,
            round: turn.replica.rounds.of(plan.partition),
        });
        put.send_to_all(turn);
        turn.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        put.set_hedge(turn);
        let progress = put.count(turn);
        Ok((put, progress))
    }

    fn send_to_all(&mut self, turn: &mut Turn<'_>) {
        let me = turn.view.me;
        if self.acks() == AckMode::ReceivedAndDurable {
            self.sets.received(HeldCopy { holder: me, kept_for: None });
        }
        // Primaries that are only suspected, or that a connection is being made to, are asked too: they may be
        // alive, and then need no hint later.
        let asked = self.sets.primaries(|node| {
            let may_take_it = turn.peers.connected(node) || turn.peers.connecting(turn.view, node);
            node != me && may_take_it
        });
        self.sets.expect(&asked);
        // Staleness samples come only from puts that go the usual way: the partition is settled, a primary
        // mints, and all replicas are connected.
        let all_connected = asked.iter().all(|&node| turn.peers.connected(node));
        if !self.sets.is_moving() && self.sets.reads_from(me) && all_connected {
            turn.sampler.begin(turn.now.instant, self.info.id, asked.len());
        }
        for &node in &asked {
            if all_connected || turn.peers.connected(node) {
                self.send(node, Purpose::Write, turn);
            } else {
                self.unsent.add(node);
            }
        }
        self.cover_unhealthy(turn);
    }

    /// Sends a hint to a fallback for each primary that is not expected to answer.
    fn cover_unhealthy(&mut self, turn: &mut Turn<'_>) {
        let me = turn.view.me;
        let is_unhealthy =
            |node| node != me && !turn.peers.healthy(turn.view, turn.now.instant, node);
        for &node in &self.sets.primaries(is_unhealthy) {
            self.cover(node, turn);
        }
    }

    /// Sends a hint to the next fallback for a primary, unless another fallback has that already. `node` is
    /// the primary or the fallback that stood in for it.
    fn cover(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.cover_if(node, false, turn);
    }

    /// The same. If `node` is only late, some zones are ruled out ([`crate::peers::Peers::may_stand_in`]).
    fn cover_if(&mut self, node: NodeId, is_only_late: bool, turn: &mut Turn<'_>) {
        let (peers, view, now) = (&*turn.peers, turn.view, turn.now.instant);
        let rate = |Fallback { node, owner }, primaries: &[NodeId]| {
            if is_only_late && !peers.may_stand_in((view, now), (node, owner), primaries) {
                Fit::Unsuitable
            } else if peers.healthy(view, now, node) {
                Fit::Healthy
            } else {
                Fit::Doubted
            }
        };
        for fallback in self.sets.cover(node, rate) {
            self.send(fallback.node, Purpose::Hint { owner: fallback.owner }, turn);
        }
    }

    fn send(&self, to: NodeId, purpose: Purpose, turn: &mut Turn<'_>) {
        let message = ShardMessage::Replicate {
            request: self.info.id,
            epoch: self.epoch,
            round: self.round,
            purpose,
            key: self.key.clone(),
            state: self.state.clone(),
            acks: self.acks(),
        };
        turn.send(to, message);
    }

    fn acks(&self) -> AckMode {
        let early = self.quorum.dw() < self.quorum.w();
        if early { AckMode::ReceivedAndDurable } else { AckMode::Durable }
    }

    /// Handles an event. Events that don't concern the put change nothing.
    pub(super) fn on(&mut self, event: Event, ring: &Ring, turn: &mut Turn<'_>) -> Progress {
        match event {
            Event::Answered(from, ShardMessage::Replicated { stage, round, kept_for, .. }) => {
                let copy = HeldCopy { holder: from, kept_for };
                return self.on_replicated(copy, (stage, round), ring, turn);
            }
            Event::Synced => {
                self.sets.durable(HeldCopy { holder: turn.view.me, kept_for: None });
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_link_lost(peer, turn),
            Event::Unreachable(peer) => self.on_unreachable(peer, turn),
            Event::LinkUp(peer) => self.on_link_up(peer, turn),
            Event::Again => self.on_again(turn),
            Event::Hedge => self.on_hedge(turn),
            Event::ViewChanged => return self.on_view_changed(ring, turn),
            Event::Deadline => return self.on_deadline(turn),
            Event::Answered(..)
            | Event::Delivered
            | Event::Undelivered
            | Event::Decided(_)
            | Event::Room => return Progress::Waiting,
        }
        self.count(turn)
    }

    /// A replica has acknowledged or refused the put.
    fn on_replicated(
        &mut self,
        copy: HeldCopy,
        (stage, round): (Result<AckStage, ReplicateRefusal>, CollectRound),
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Progress {
        let from = copy.holder;
        match stage {
            Ok(AckStage::Received) => self.sets.received(copy),
            Ok(AckStage::Durable) => self.sets.durable(copy),
            Err(ReplicateRefusal::EarlierRound) if round > self.round => {
                match self.catch_up(round, turn) {
                    CaughtUp::Again => self.send_again(from, turn),
                    CaughtUp::Collected if self.sets.reads_from(from) => self.sets.durable(copy),
                    CaughtUp::Collected | CaughtUp::CantTell => self.failed(from, turn),
                }
            }
            Err(ReplicateRefusal::EarlierRound) => self.on_round_unknown(from, turn),
            Err(ReplicateRefusal::Overloaded) => self.send_later(from, turn),
            Err(ReplicateRefusal::Behind(required)) if required > self.epoch => {
                return self.on_behind(from, required, ring, turn);
            }
            // This refuses what was sent at an earlier epoch. The put has been sent again since.
            Err(ReplicateRefusal::Behind(_)) => {}
            Err(ReplicateRefusal::StaleRing) => return self.on_stale_ring(from, ring, turn),
            Err(_) => self.failed(from, turn),
        }
        self.count(turn)
    }

    /// A node will not acknowledge the put, so a fallback stands in.
    fn failed(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.sets.failed(node);
        self.cover(node, turn);
    }

    /// Advances to a replica's later collection round and reads the state again (rule 13). The replica
    /// refused the state because it was read at an earlier round.
    fn catch_up(&mut self, theirs: CollectRound, turn: &mut Turn<'_>) -> CaughtUp {
        turn.replica.advance_round(self.partition, theirs, turn.out);
        let Ok((state, round)) = turn.stored_state(&self.key) else { return CaughtUp::CantTell };
        let Ok(known) = state.as_ref().map(EncodedState::decode).transpose() else {
            return CaughtUp::CantTell;
        };
        let has_it = known.is_some_and(|known: ObjectState| known.vector().covers(self.dot));
        // A primary that minted a write knows it until the write is collected, or the partition moves.
        let has_moved = self.sets.is_moving() || turn.view.epoch(self.partition) != self.epoch;
        match state {
            _ if round < theirs => CaughtUp::CantTell,
            Some(state) if has_it => {
                (self.state, self.round) = (state, round);
                CaughtUp::Again
            }
            _ if !has_moved && self.sets.reads_from(turn.view.me) => CaughtUp::Collected,
            _ => CaughtUp::CantTell,
        }
    }

    fn on_unreachable(&mut self, peer: NodeId, turn: &mut Turn<'_>) {
        if self.sets.awaits(peer) {
            self.unsent.remove(peer);
            self.failed(peer, turn);
        }
    }

    /// The replicas that were asked are slower than usual, so fallbacks stand in for them.
    fn on_hedge(&mut self, turn: &mut Turn<'_>) {
        for node in self.sets.silent() {
            if node != turn.view.me {
                self.cover_if(node, true, turn);
            }
        }
        self.set_hedge(turn);
    }

    fn set_hedge(&self, turn: &mut Turn<'_>) {
        if !self.sets.any_fallback_left() {
            return;
        }
        let me = turn.view.me;
        let others = self.sets.outstanding().filter(|&node| node != me);
        let at = turn.peers.all_slow_at((turn.now.instant, RequestKind::Put), others);
        turn.set_timer(at, Timer::Hedge(self.info.id));
    }

    /// The deadline has passed. Replicas that have not answered are avoided from now on.
    fn on_deadline(&self, turn: &mut Turn<'_>) -> Progress {
        // Replicas that refused the put because of its epoch did answer; the put was waiting for a newer ring.
        let waited_for_ring = self.awaits_ring();
        for peer in self.sets.silent() {
            if peer != turn.view.me && !waited_for_ring && !self.unsent.has(peer) {
                let waited = self.info.took(turn.now);
                turn.suspect((peer, RequestKind::Put), waited, self.info.deadline);
            }
        }
        self.answer(Err(self.sets.indeterminate(self.n)), turn)
    }

    /// Counts the acknowledgements, and replies once they are enough or can't become enough.
    fn count(&self, turn: &mut Turn<'_>) -> Progress {
        match self.sets.verdict() {
            Verdict::Waiting => Progress::Waiting,
            Verdict::Impossible if self.awaits_ring() => Progress::Waiting,
            Verdict::Impossible => self.answer(Err(self.sets.indeterminate(self.n)), turn),
            Verdict::Enough => {
                let (context, answered) = (self.context.clone(), self.sets.answered(self.n));
                let (versions, row) = (self.versions, self.row.clone());
                self.answer(Ok(PutReply { context, answered, versions, row }), turn)
            }
        }
    }

    fn answer(&self, result: Result<PutReply, RequestError>, turn: &mut Turn<'_>) -> Progress {
        self.origin.end(&self.info, &self.key, result, turn);
        Progress::Finished
    }
}

/// The state of a put after this node has advanced to a later collection round.
enum CaughtUp {
    /// The write is still there. Its state was read at the new round, to be sent again.
    Again,
    /// Another write replaced this one and was collected, so every primary had that other write on disk.
    Collected,
    /// This node doesn't know.
    CantTell,
}

/// Mints the put as a primary, or into a hint for a primary.
fn mint(
    info: &RequestInfo,
    request: &PutRequest,
    plan: &WritePlan<'_>,
    turn: &mut Turn<'_>,
) -> Result<Minted, RequestError> {
    let context = match &request.context {
        Some(sealed) => turn.sealer.open(&request.key, sealed)?,
        None => Context::default(),
    };
    let properties = &plan.properties;
    let rounds = &turn.replica.rounds;
    let round = rounds.of(plan.partition);
    let write = Write {
        key: &request.key,
        partition: plan.partition,
        context,
        value: request.value.clone(),
        is_seen_outdated: request
            .value
            .was_read_before(rounds.is_known(plan.partition).then_some(round)),
        undisputed: turn.view.dissent.map(|clock| turn.now.undisputed(Some(clock))),
        precedence: request.precedence,
        rule: properties.fixed.conflicts,
        max_siblings: properties.mutable.max_siblings,
    };
    let (wall, waiter) = (turn.now.wall, Waiter::Coordinator(info.id));
    let minted = match plan.minter.hint_for {
        None => turn.replica.mint(wall, write, waiter, turn.store, turn.out),
        Some(owner) => {
            let Replica { commits, stamps, .. } = &mut *turn.replica;
            let mut writer = HintWriter { wall, commits, store: turn.store, out: turn.out };
            turn.hints.mint(owner, write, waiter, stamps, &mut writer)
        }
    };
    minted.map_err(|error| refusal(error, round))
}

fn refusal(error: MintError, round: CollectRound) -> RequestError {
    match error {
        MintError::Type(error) => error.into(),
        MintError::Outdated => RequestError::LaterRound(round),
        MintError::Unreadable(unreadable) => RequestError::Damaged(unreadable.0),
        MintError::TooManySiblings { siblings, max } => {
            RequestError::TooManySiblings { siblings, max }
        }
        MintError::ClocksDisagree => RequestError::ClocksDisagree,
        MintError::HintsFull => RequestError::Overloaded,
    }
}
