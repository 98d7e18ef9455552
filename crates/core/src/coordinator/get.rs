//! The get state machine. Requests the state from one of R replicas and digests from the rest, then fetches
//! and merges any states that differ.
//!
//! See sections 4.5 and 5 of the paper, and safety rule 10 (reads). A response counts towards R only once its
//! state is known: it is either a full state, or a digest that matches a received state. An `Unknown`
//! response never counts. If a replica is slow, the read is hedged to another. States read before a
//! collection round are not merged with states read after it (safety rule 13).

mod digest_check;
mod finish;
mod responses;
mod restart;
mod snapshots;

use std::sync::Arc;

use crate::collections::Nodes;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{ReadKind, ReadResponse, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::{GetResponse, RequestError};
use crate::protocol::snapshot::MemberQuery;
use crate::quorum::QuorumSettings;
use crate::ring::transfer::Epoch;
use crate::ring::{RegionId, Ring};
use crate::routes::Route;
use crate::time::Instant;

use super::RequestInfo;
use super::tally::{Role, Tally, Verdict};
use crate::peers::RequestKind;
use crate::step::{Event, StepContext, UnknownState};
pub use digest_check::DigestCheck;
use finish::NextAction;
use responses::{ReadPayload, Responses};

/// The rows that a get reads, and its quorum.
#[derive(Clone, Debug)]
pub struct GetRequest {
    pub key: ObjectKey,
    pub members: Option<Arc<MemberQuery>>,
    pub quorum: QuorumSettings,
}

impl GetRequest {
    /// The region to read from, unless it is this node's.
    pub(super) fn region(&self) -> Option<RegionId> {
        self.members.as_ref()?.region()
    }
}

#[derive(Clone, Debug)]
pub struct Get {
    info: RequestInfo,
    key: ObjectKey,
    members: Option<Arc<MemberQuery>>,
    tally: Tally,
    responses: Responses,
    /// Replicas not yet contacted, in order of preference.
    spare: Nodes,
    route: Arc<Route>,
    /// The earliest collection round among the responses.
    round: Option<CollectRound>,
    /// Replicas advance to this round before they read.
    min_round: CollectRound,
    quorum: QuorumSettings,
    /// A later epoch required by a replica. The get restarts at that epoch once this node has its ring.
    required_epoch: Option<Epoch>,
    /// Whether the deadline timer is set. Setting it is deferred until the hedge timer fires, because most
    /// gets finish sooner.
    has_deadline_timer: bool,
}

/// The status of a get after an event.
#[derive(Debug)]
pub enum GetProgress {
    Waiting,
    /// The get must restart, either at a later epoch because a replica is further along in the partition's
    /// move, or at a later collection round because the responses straddle that round.
    Restart,
    /// Too few replicas knew the state, but a retry may succeed.
    Postponed(RequestError),
    /// The get has ended. The caller decides what to do with the result.
    Finished(Result<Box<GetResponse>, RequestError>),
}

impl Get {
    fn new(
        info: RequestInfo,
        GetRequest { key, members, quorum }: GetRequest,
        route: Arc<Route>,
        min_round: CollectRound,
    ) -> Box<Self> {
        Box::new(Self {
            info,
            members: members.map(|members| members.resolve(key.generation())),
            key,
            tally: Tally::new(route.thresholds),
            responses: Responses::default(),
            spare: Nodes::from_slice(&route.targets.spare),
            route,
            round: None,
            min_round,
            quorum,
            required_epoch: None,
            has_deadline_timer: false,
        })
    }

    /// Sends reads to as many replicas as the quorum needs. They advance to `min_round` first.
    pub(super) fn start(
        info: RequestInfo,
        request: GetRequest,
        route: &Arc<Route>,
        min_round: CollectRound,
        cx: &mut StepContext<'_>,
    ) -> (Box<Self>, GetProgress) {
        let mut get = Self::new(info, request, Arc::clone(route), min_round);
        cx.peers.on_read();
        let initial = &route.targets.initial;
        for &node in initial {
            get.read_from(node, cx);
        }
        if get.set_hedge_timer(cx).is_none_or(|at| at >= info.deadline.at()) {
            get.set_deadline_timer(cx);
        }
        // Fast path: the local state has been read, and nothing more can happen until remote replicas
        // respond.
        if initial.len() > 1 && get.responses.has_state() {
            get.tally.mark_received(cx.view.me);
            return (get, GetProgress::Waiting);
        }
        let progress = get.advance(cx);
        (get, progress)
    }

    /// The request's id, start time and deadline.
    pub(super) const fn info(&self) -> &RequestInfo {
        &self.info
    }

    pub(super) fn to_request(&self) -> GetRequest {
        GetRequest { key: self.key.clone(), members: self.members.clone(), quorum: self.quorum }
    }

    /// Reads from another replica. Requests its digest if a state has been received or is in flight, and its
    /// state otherwise.
    fn read_from(&mut self, node: NodeId, cx: &mut StepContext<'_>) {
        self.tally.expect(node, self.role_of(node));
        if node == cx.view.me {
            self.read_local(cx);
        } else if self.responses.has_state() || self.responses.awaits_state() {
            self.send_read(node, ReadKind::Digest, cx);
        } else {
            self.send_read(node, ReadKind::State, cx);
        }
    }

    fn role_of(&self, node: NodeId) -> Role {
        Role::from_primaries(self.primaries(), node)
    }

    fn primaries(&self) -> &[NodeId] {
        &self.route.primaries
    }

    fn send_read(&mut self, node: NodeId, kind: ReadKind, cx: &mut StepContext<'_>) {
        self.responses.record_request(node, kind, cx.now.instant);
        let (request, key) = (self.info.id, self.key.clone());
        let epoch = self.route.epoch;
        let round = self.min_round;
        let members = self.members.clone();
        cx.send(node, ShardMessage::Read { request, epoch, round, key, members, kind });
    }

    fn read_local(&mut self, cx: &mut StepContext<'_>) {
        cx.advance_round(&self.key, self.min_round);
        let read = match &self.members {
            None => cx
                .readable_with_digest(&self.key)
                .map(|(state, round)| (ReadPayload::State(state), round)),
            Some(members) => cx
                .readable_snapshot(&self.key, members)
                .map(|(snapshot, round)| (ReadPayload::from_snapshot(Arc::new(snapshot)), round)),
        };
        match read {
            Ok((payload, round)) => {
                self.record_round(round);
                self.responses.record_response(cx.view.me, round, payload);
            }
            Err(UnknownState) => self.tally.mark_failed(cx.view.me),
        }
    }

    /// Tracks the earliest round among the responses.
    fn record_round(&mut self, round: CollectRound) {
        self.round = Some(self.round.map_or(round, |earliest| earliest.min(round)));
    }

    fn record_response(&mut self, from: NodeId, round: CollectRound, response: ReadResponse) {
        let payload = match response {
            ReadResponse::State(state) => {
                ReadPayload::State(state.map(|encoded| (encoded.digest(), encoded)))
            }
            ReadResponse::Snapshot(snapshot) => ReadPayload::from_snapshot(snapshot),
            ReadResponse::Digest(digest) => ReadPayload::Digest(digest),
            ReadResponse::Unknown | ReadResponse::Behind(_) => return self.fail(from),
        };
        self.responses.record_response(from, round, payload);
    }

    fn fail(&mut self, node: NodeId) {
        self.responses.fail(node);
        self.tally.mark_failed(node);
    }

    /// Handles an event, ignoring irrelevant ones.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> GetProgress {
        match event {
            Event::Response(from, ShardMessage::ReadResponse { response, round, .. }) => {
                self.on_response(from, response, round, ring, cx)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer, cx),
            Event::Hedge => self.on_hedge(cx),
            Event::ViewChanged => self.on_view_changed(ring),
            Event::Deadline => self.on_deadline(cx),
            _ => GetProgress::Waiting,
        }
    }

    fn on_response(
        &mut self,
        from: NodeId,
        response: ReadResponse,
        round: CollectRound,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> GetProgress {
        if !self.tally.contains(from) {
            return GetProgress::Waiting;
        }
        if let ReadResponse::Behind(required) = response {
            return self.on_behind(from, required, ring, cx);
        }
        self.record_round(round);
        let kind = match &response {
            ReadResponse::State(_) | ReadResponse::Snapshot(_) => ReadKind::State,
            _ => ReadKind::Digest,
        };
        if let Some(sent_at) = self.responses.requested_at(from, kind) {
            let now = cx.now.instant;
            cx.peers.record_latency(now, from, RequestKind::Read, now.since(sent_at));
        }
        self.record_response(from, round, response);
        self.advance(cx)
    }

    /// Handles a lost connection or an unsent read.
    fn on_unreachable(&mut self, peer: NodeId, cx: &mut StepContext<'_>) -> GetProgress {
        if self.tally.awaits(peer) {
            self.fail(peer);
        }
        self.advance(cx)
    }

    /// Hedges a slow read by contacting one more replica.
    fn on_hedge(&mut self, cx: &mut StepContext<'_>) -> GetProgress {
        let RequestInfo { id: request, started_at, deadline } = self.info;
        let late_peers: Nodes = self.responses.pending().map(|(peer, _)| peer).collect();
        if !self.has_deadline_timer {
            // This is the first hedge timer, so these peers were asked at the start.
            cx.peers.record_late_read(
                cx.now.instant,
                &late_peers,
                cx.now.instant.since(started_at),
            );
        }
        self.set_deadline_timer(cx);
        let Some(index) = self.spare.iter().position(|&node| self.may_hedge_to(node, cx)) else {
            self.set_hedge_timer(cx);
            return GetProgress::Waiting;
        };
        if let Err(at) = cx.peers.try_hedge(cx.now.instant, started_at, deadline, &late_peers) {
            cx.set_timer(at, Timer::Hedge(request));
            return GetProgress::Waiting;
        }
        let to = self.spare.remove(index);
        cx.out.push(Effect::Observe(Observation::Hedged { request, to }));
        self.tally.expect(to, self.role_of(to));
        if to == cx.view.me {
            self.read_local(cx);
        } else {
            // The replica that was asked for its state may be the slow one.
            let kind = if self.responses.has_state() { ReadKind::Digest } else { ReadKind::State };
            self.send_read(to, kind, cx);
        }
        if !self.spare.is_empty() {
            // The others are late already.
            let at = cx.peers.read_hedge_deadline(
                cx.now.instant,
                self.info.deadline,
                std::iter::once(to),
            );
            cx.set_timer(at, Timer::Hedge(request));
        }
        self.advance(cx)
    }

    /// Whether `node` may substitute for a slow replica.
    fn may_hedge_to(&self, node: NodeId, cx: &StepContext<'_>) -> bool {
        let primaries = self.primaries();
        let sent_at = self.responses.last_fetch_at().unwrap_or(self.info.started_at);
        let is_overdue = self.info.is_overdue(sent_at, cx.now.instant);
        let can_replace = |slow_node| {
            !primaries.contains(&slow_node)
                || cx.peers.may_use_fallback(cx.view, node, slow_node, primaries, is_overdue)
        };
        primaries.contains(&node) || self.tally.outstanding().any(can_replace)
    }

    /// Sets the hedge timer if a spare replica remains, and returns when it fires.
    fn set_hedge_timer(&self, cx: &mut StepContext<'_>) -> Option<Instant> {
        self.spare.first()?;
        // This node has no latency estimate for itself, and would get the long delay of an unknown peer.
        let peers = self.tally.outstanding().filter(|&node| node != cx.view.me);
        let at = cx.peers.read_hedge_deadline(cx.now.instant, self.info.deadline, peers);
        cx.set_timer(at, Timer::Hedge(self.info.id));
        Some(at)
    }

    pub(super) fn set_deadline_timer(&mut self, cx: &mut StepContext<'_>) {
        if !std::mem::replace(&mut self.has_deadline_timer, true) {
            cx.set_timer(self.info.deadline.at(), Timer::Deadline(self.info.id));
        }
    }

    /// Finishes the get at its deadline, and suspects the replicas that have not responded.
    fn on_deadline(&mut self, cx: &mut StepContext<'_>) -> GetProgress {
        for (peer, sent_at) in self.responses.pending() {
            let elapsed = cx.now.instant.since(sent_at);
            cx.suspect(peer, RequestKind::Read, elapsed, self.info.deadline);
        }
        let has_quorum =
            self.tally.verdict() == Verdict::Met && self.replica_counts().primaries > 0;
        let result = if has_quorum { self.merge_states() } else { Err(self.timeout_error()) };
        self.finish(result, cx)
    }

    /// Counts responses, fetches differing states and replaces failed replicas. Finishes the get if possible.
    fn advance(&mut self, cx: &mut StepContext<'_>) -> GetProgress {
        if let Some(round) = self.crossed_round() {
            self.min_round = round;
            return GetProgress::Restart;
        }
        loop {
            self.count_known_states();
            self.fetch_differing_states(cx);
            match self.tally.verdict() {
                Verdict::Met => match self.next_action(cx) {
                    NextAction::Reply => {
                        let result = self.merge_states();
                        return self.finish(result, cx);
                    }
                    NextAction::ReadFrom(node) => {
                        self.spare.retain(|spare| *spare != node);
                        self.read_from(node, cx);
                    }
                    NextAction::Wait => return GetProgress::Waiting,
                    NextAction::Unknown => {
                        let needed = self.tally.thresholds().total;
                        let error = RequestError::NotEnoughReplicas { needed, reachable: 0 };
                        return if self.any_primary_connecting(cx) {
                            GetProgress::Postponed(error)
                        } else {
                            self.finish(Err(error), cx)
                        };
                    }
                },
                Verdict::Pending => return GetProgress::Waiting,
                Verdict::Impossible if self.spare.is_empty() => {
                    let error = self.timeout_error();
                    return if cx.any_peer_may_recover(&self.tally) {
                        GetProgress::Postponed(error)
                    } else {
                        self.finish(Err(error), cx)
                    };
                }
                Verdict::Impossible => {
                    let next = self.spare.remove(0);
                    self.read_from(next, cx);
                }
            }
        }
    }

    fn count_known_states(&mut self) {
        for (node, _) in self.responses.resolved() {
            self.tally.mark_received(node);
        }
    }

    /// Fetches the state for each digest that matches no received state. Waits for the initially requested
    /// state first, since it may match.
    fn fetch_differing_states(&mut self, cx: &mut StepContext<'_>) {
        if !self.responses.has_state() && self.responses.awaits_state() {
            return;
        }
        while let Some(node) = self.responses.next_to_fetch(|node| self.tally.awaits(node)) {
            self.send_read(node, ReadKind::State, cx);
        }
    }
}
