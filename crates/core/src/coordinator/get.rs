//! A get: asks R replicas, one for its state and the others for a digest, fetches the states that differ,
//! and merges them.
//!
//! The paper, 4.5 and 5; rule 10 (reads). An answer counts towards R only once its state is known: it is a
//! state itself, or a digest that equals the digest of a state that has arrived. A replica that doesn't know
//! the state never counts. If a replica is slower than usual, another one is asked as well. States read
//! before a collection round are not merged with states read after it (rule 13).

mod answer;
mod replies;
mod restart;

use std::sync::Arc;

use crate::collections::Nodes;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{ReadAnswer, ReadKind, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::{GetReply, RequestError};
use crate::quorum::QuorumOptions;
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::time::Instant;

use super::RequestInfo;
use super::readers::{ReadPlan, ReadTargets};
use super::tally::{Role, Tally, Verdict};
use crate::peers::{RequestKind, TieBreak};
use crate::turn::{CantTell, Event, Turn};
use answer::Outcome;
use replies::{Heard, Replies};

#[derive(Clone, Debug)]
pub struct Get {
    info: RequestInfo,
    key: ObjectKey,
    tally: Tally,
    replies: Replies,
    /// Replicas that have not been asked, best first.
    spare: Nodes,
    /// The bucket's N, and how many primaries there are: fewer in a small cluster.
    wanted: u8,
    existing: u8,
    /// The earliest collection round at which any of the answers was read.
    round: Option<CollectRound>,
    /// Replicas advance to this round before they read.
    at_least: CollectRound,
    quorum: QuorumOptions,
    /// The epoch at which the get is carried out: ring version and move level.
    epoch: Epoch,
    /// The ring whose replicas are asked. It need not be the newest (rule 17, moving partitions), and a fallback must not
    /// become a primary while its answer is on the way.
    ring: Arc<Ring>,
    /// A later epoch that a replica requires. The get restarts there once this node knows that ring.
    required: Option<Epoch>,
    /// Most gets end before their hedge, so the deadline's timer is set only once that has fired.
    has_deadline_timer: bool,
}

/// How a get goes on after an event.
#[derive(Debug)]
pub enum GetProgress {
    Waiting,
    /// The get must restart at a later epoch, because a replica is further on in the partition's move, or at
    /// a later collection round, because some answers were read before that round and some after it.
    AskAgain,
    /// Too few replicas knew the state, and some of the others may know it in a moment.
    Postponed(RequestError),
    /// The get has ended. The caller decides what to do with the result.
    Finished(Result<Box<GetReply>, RequestError>),
}

impl Get {
    /// Asks as many replicas as the quorum needs.
    pub fn start(
        info: RequestInfo,
        key: ObjectKey,
        asked: &QuorumOptions,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<(Box<Self>, GetProgress), RequestError> {
        Self::start_at(None, CollectRound::default(), info, key, asked, ring, turn)
    }

    /// Like [`Self::start`], at the epoch that a replica requires if this node is not that far, and at a
    /// given collection round or later.
    fn start_at(
        required: Option<Epoch>,
        at_least: CollectRound,
        info: RequestInfo,
        key: ObjectKey,
        asked: &QuorumOptions,
        newest: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<(Box<Self>, GetProgress), RequestError> {
        let partition = newest.partition_of(key.token());
        let place = turn.view.placement(newest, partition, required);
        let asked_ring = turn.view.old_ring(place.reads.version).or_else(|| turn.view.ring.clone());
        let plan = ReadPlan::new(turn.view, &place, key.bucket(), partition, asked)?;
        let ReadPlan { epoch, wanted, primaries, needs, .. } = plan;
        let ReadTargets { first, spare } =
            ReadTargets::choose(RequestKind::Read, &plan, TieBreak::from(&key), turn)?;
        let Some(asked_ring) = asked_ring else { return Err(RequestError::NotMember) };
        let mut get = Box::new(Self {
            info,
            key,
            tally: Tally::new(needs),
            replies: Replies::default(),
            spare,
            wanted,
            existing: primaries.len() as u8,
            round: None,
            at_least,
            quorum: *asked,
            epoch,
            ring: asked_ring,
            required: None,
            has_deadline_timer: false,
        });
        for &node in &first {
            get.ask_as(Role::among(primaries, node), node, turn);
        }
        if get.set_hedge(turn).is_none_or(|at| at >= info.deadline.at()) {
            get.set_deadline_timer(turn);
        }
        // The usual case: this node has read its state, and the quorum needs the other answers too.
        if first.len() > 1 && get.replies.has_state() {
            get.tally.received(turn.view.me);
            return Ok((get, GetProgress::Waiting));
        }
        let progress = get.advance(turn);
        Ok((get, progress))
    }

    /// When the get began, and its deadline.
    pub(super) const fn info(&self) -> &RequestInfo {
        &self.info
    }

    /// The key that is read, and the quorum options of the request.
    pub(super) fn asked(&self) -> (ObjectKey, QuorumOptions) {
        (self.key.clone(), self.quorum)
    }

    /// Asks a replica that has not been asked: for its state if none has arrived or is on its way, otherwise
    /// for its digest.
    fn ask_another(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.ask_as(self.role_of(node), node, turn);
    }

    fn ask_as(&mut self, role: Role, node: NodeId, turn: &mut Turn<'_>) {
        self.tally.expect(node, role);
        if node == turn.view.me {
            self.read_here(turn);
        } else if self.replies.has_state() || self.replies.awaits_state() {
            self.ask(node, ReadKind::Digest, turn);
        } else {
            self.ask(node, ReadKind::State, turn);
        }
    }

    fn role_of(&self, node: NodeId) -> Role {
        Role::among(self.primaries(), node)
    }

    fn primaries(&self) -> &[NodeId] {
        self.ring.primaries(self.ring.partition_of(self.key.token()), self.wanted)
    }

    fn ask(&mut self, node: NodeId, kind: ReadKind, turn: &mut Turn<'_>) {
        self.replies.ask(node, kind, turn.now.instant);
        let (request, key) = (self.info.id, self.key.clone());
        let (epoch, round) = (self.epoch, self.at_least);
        turn.send(node, ShardMessage::Read { request, epoch, round, key, kind });
    }

    fn read_here(&mut self, turn: &mut Turn<'_>) {
        turn.advance_round(&self.key, self.at_least);
        match turn.readable_with_digest(&self.key) {
            Ok((state, round)) => {
                self.note_round(round);
                self.replies.hear(turn.view.me, round, Heard::State(state));
            }
            Err(CantTell) => self.tally.failed(turn.view.me),
        }
    }

    /// Notes the round at which an answer was read.
    fn note_round(&mut self, round: CollectRound) {
        self.round = Some(self.round.map_or(round, |before| before.min(round)));
    }

    fn hear(&mut self, from: NodeId, (round, answer): (CollectRound, ReadAnswer)) {
        let heard = match answer {
            ReadAnswer::State(state) => {
                Heard::State(state.map(|encoded| (encoded.digest(), encoded)))
            }
            ReadAnswer::Digest(digest) => Heard::Digest(digest),
            ReadAnswer::Unknown | ReadAnswer::Behind(_) => return self.fail(from),
        };
        self.replies.hear(from, round, heard);
    }

    fn fail(&mut self, node: NodeId) {
        self.replies.fail(node);
        self.tally.failed(node);
    }

    /// Handles an event. Events that don't concern the get change nothing.
    pub(super) fn on(&mut self, event: Event, ring: &Ring, turn: &mut Turn<'_>) -> GetProgress {
        match event {
            Event::Answered(from, ShardMessage::ReadAnswered { answer, round, .. }) => {
                self.on_answer(from, (answer, round), ring, turn)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer, turn),
            Event::Hedge => self.on_hedge(turn),
            Event::ViewChanged => self.on_view_changed(ring),
            Event::Deadline => self.on_deadline(turn),
            _ => GetProgress::Waiting,
        }
    }

    fn on_answer(
        &mut self,
        from: NodeId,
        (answer, round): (ReadAnswer, CollectRound),
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> GetProgress {
        if !self.tally.asked(from) {
            return GetProgress::Waiting;
        }
        if let ReadAnswer::Behind(required) = answer {
            return self.on_behind(from, required, ring, turn);
        }
        self.note_round(round);
        let kind = match &answer {
            ReadAnswer::State(_) => ReadKind::State,
            _ => ReadKind::Digest,
        };
        if let Some(asked) = self.replies.asked(from, kind) {
            let now = turn.now.instant;
            turn.peers.answered(now, (from, RequestKind::Read), now.since(asked));
        }
        self.hear(from, (round, answer));
        self.advance(turn)
    }

    /// A replica has become unreachable, or was not reached at all.
    fn on_unreachable(&mut self, peer: NodeId, turn: &mut Turn<'_>) -> GetProgress {
        if self.tally.awaits(peer) {
            self.fail(peer);
        }
        self.advance(turn)
    }

    /// The replicas that were asked are slower than usual, so one more is asked.
    fn on_hedge(&mut self, turn: &mut Turn<'_>) -> GetProgress {
        self.set_deadline_timer(turn);
        let Some(next) = self.spare.iter().position(|&node| self.may_hedge_to(node, turn)) else {
            self.set_hedge(turn);
            return GetProgress::Waiting;
        };
        let to = self.spare.remove(next);
        let request = self.info.id;
        turn.out.push(Effect::Observe(Observation::Hedged { request, to }));
        self.tally.expect(to, self.role_of(to));
        if to == turn.view.me {
            self.read_here(turn);
        } else {
            // The replica that was asked for its state may be the slow one.
            let kind = if self.replies.has_state() { ReadKind::Digest } else { ReadKind::State };
            self.ask(to, kind, turn);
        }
        self.set_hedge(turn);
        self.advance(turn)
    }

    /// Whether a node may answer in place of one that is late.
    fn may_hedge_to(&self, node: NodeId, turn: &Turn<'_>) -> bool {
        let (primaries, now) = (self.primaries(), (turn.view, turn.now.instant));
        let replaces = |late| {
            !primaries.contains(&late) || turn.peers.may_stand_in(now, (node, late), primaries)
        };
        primaries.contains(&node) || self.tally.outstanding().any(replaces)
    }

    /// Returns when one more replica will be asked, if there is one.
    fn set_hedge(&self, turn: &mut Turn<'_>) -> Option<Instant> {
        self.spare.first()?;
        let at =
            turn.peers.all_slow_at((turn.now.instant, RequestKind::Read), self.tally.outstanding());
        turn.set_timer(at, Timer::Hedge(self.info.id));
        Some(at)
    }

    pub(super) fn set_deadline_timer(&mut self, turn: &mut Turn<'_>) {
        if !std::mem::replace(&mut self.has_deadline_timer, true) {
            turn.set_timer(self.info.deadline.at(), Timer::Deadline(self.info.id));
        }
    }

    /// The deadline has passed. Replicas that have not answered are avoided from now on.
    fn on_deadline(&mut self, turn: &mut Turn<'_>) -> GetProgress {
        for (peer, asked) in self.replies.silent() {
            let waited = turn.now.instant.since(asked);
            turn.suspect((peer, RequestKind::Read), waited, self.info.deadline);
        }
        let is_enough = self.tally.verdict() == Verdict::Enough && self.answered().primaries > 0;
        let result = if is_enough { self.merged() } else { Err(self.shortfall()) };
        self.finish(result, turn)
    }

    /// Counts the answers, fetches states that differ, and replaces replicas that have failed. Ends the
    /// get if possible.
    fn advance(&mut self, turn: &mut Turn<'_>) -> GetProgress {
        if let Some(round) = self.crossed_round() {
            self.at_least = round;
            return GetProgress::AskAgain;
        }
        loop {
            self.count_known_states();
            self.fetch_differing_states(turn);
            match self.tally.verdict() {
                Verdict::Enough => match self.outcome(turn) {
                    Outcome::Answer => {
                        let result = self.merged();
                        return self.finish(result, turn);
                    }
                    Outcome::Ask(node) => {
                        self.spare.retain(|spare| *spare != node);
                        self.ask_another(node, turn);
                    }
                    Outcome::Wait => return GetProgress::Waiting,
                    Outcome::Unknown => {
                        let needed = self.tally.needs().total;
                        let unknown = RequestError::NotEnoughReplicas { needed, reachable: 0 };
                        return if self.may_primaries_answer_yet(turn) {
                            GetProgress::Postponed(unknown)
                        } else {
                            self.finish(Err(unknown), turn)
                        };
                    }
                },
                Verdict::Waiting => return GetProgress::Waiting,
                Verdict::Impossible if self.spare.is_empty() => {
                    let shortfall = self.shortfall();
                    return if turn.may_any_answer_yet(&self.tally) {
                        GetProgress::Postponed(shortfall)
                    } else {
                        self.finish(Err(shortfall), turn)
                    };
                }
                Verdict::Impossible => {
                    let next = self.spare.remove(0);
                    self.ask_another(next, turn);
                }
            }
        }
    }

    fn count_known_states(&mut self) {
        for (node, _) in self.replies.resolved() {
            self.tally.received(node);
        }
    }

    /// Fetches the states of digests that match no state that has arrived. Waits first for the state that was
    /// asked for at the beginning, since that may match them.
    fn fetch_differing_states(&mut self, turn: &mut Turn<'_>) {
        if !self.replies.has_state() && self.replies.awaits_state() {
            return;
        }
        while let Some(node) = self.replies.unfetched(|node| self.tally.awaits(node)) {
            self.ask(node, ReadKind::State, turn);
        }
    }
}
