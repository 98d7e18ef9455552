//! Anti-entropy: two owners of a partition compare their trees and send each other the missing states.
//!
//! See section 4.7 of the paper and safety rule 12 (Merkle trees). The initiator drives the exchange, both
//! pulling and pushing. The peer only responds ([`respond()`]) and keeps no state, so either side may crash
//! at any point, and the next exchange simply starts over. Only whole states are sent, and they are merged
//! (safety rules 3 and 5), so lost, late or duplicate messages do no harm.
//!
//! ```text
//! Root(sum)          -> Same                                          both are equal: one message each way
//!                     | Branches(64 sums)
//! Leaves(branches)   -> Leaves(64 sums each)                          of the branches that differ
//! Ranges(tokens)     -> Page(objects)            merged here          of differing leaves that are empty here
//! Items(leaves)      -> Items(token, sum)                             of the other leaves that differ
//! States(tokens)     -> States(objects)          merged here          what differs or is missing here
//! Replicate(object)  -> Replicated                                    what still differs, or is missing there
//! ```
//!
//! An owner that is refilling a lost store pulls data through its own exchanges. Other owners don't push to
//! it, since everything would then be sent twice.
//!
//! Requests are pipelined, and are larger for distant peers. To bound memory, leaves are compared a few at a
//! time, and requests pause while the disk is behind.

mod compare;
pub mod heal;
mod responder;
mod schedule;
mod states;
mod streams;

pub(crate) use states::MAX_UNDECIDED_KEYS;

use std::collections::VecDeque;

use states::StateTransfer;
use streams::Streams;

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::{BranchSet, FAN_OUT, LeafIndex, TreeSum};
use crate::object::ObjectKey;
use crate::peers::pacing::Arrival;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskLevel, Effect, Timer};
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, LeafItem, MAX_LEAVES_PER_REQUEST, RequestId,
    ShardMessage, TokenRange,
};
use crate::protocol::observe::Observation;
use crate::replica::MAX_STREAM_OBJECTS;
use crate::ring::Ring;
use crate::ring::transfer::MoveLevel;
use crate::step::{Event, StepContext, TaskStep};
use crate::time::Instant;
use crate::token::{Partition, Token};

pub use responder::{completeness, respond, warm_response};
pub use schedule::{
    EXCHANGE_INTERVAL, MAX_EXCHANGES, Pair, RETRY_INTERVAL, Schedule, is_initiator, pairs,
};

/// The size limit for the states in one response. It is low because client requests wait while a response is
/// read or merged.
pub const MAX_STATES_BYTES: usize = 128 << 10;
/// The item count above which a response takes no more leaves. It is limited because each item requires
/// reading an object.
pub const MAX_ITEMS: usize = 256;
/// The number of leaves in the first request for items. Later requests adapt to the number of items returned.
const INITIAL_LEAVES_PER_REQUEST: usize = 16;
/// The maximum number of leaves in one request to a nearby peer. Each costs a store seek on both sides, which
/// delays client requests.
const MAX_LEAVES_NEAR_PEER: usize = 24;
/// If a response has more items than this, the next request has fewer leaves.
const TARGET_ITEMS: usize = 64;
/// How many requests of one exchange may be in flight.
const MAX_IN_FLIGHT: usize = 4;
/// The size of the sums of one branch's leaves.
const BRANCH_BYTES: usize = FAN_OUT * size_of::<TreeSum>();
/// The usual size of a response with items.
const ITEMS_BYTES: usize = 4 << 10;

/// The purpose of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeMode {
    /// Pushes and pulls, so that both sides get all data.
    Sync,
    /// Only pushes, because this node is leaving the partition.
    HandOver,
}

#[derive(Clone, Debug)]
pub struct Exchange {
    id: RequestId,
    peer: NodeId,
    partition: Partition,
    mode: ExchangeMode,
    started_at: Instant,
    /// The requests in flight. Each has its own id, so that duplicate responses are recognised.
    in_flight: Vec<(RequestId, ExchangeRequest)>,
    /// When the exchange is aborted unless it makes progress.
    deadline: Instant,
    /// Whether every response so far came from a readable, undamaged replica.
    is_authoritative: bool,
    /// The completeness that the peer last reported.
    completeness: Completeness,
    /// Branches that differ, and whose leaves have not been requested.
    branches: BranchSet,
    /// The leaves that differ, until those of all branches have arrived.
    found_leaves: Vec<LeafIndex>,
    /// Leaves that differ and have not been compared in detail.
    leaves: VecDeque<LeafIndex>,
    leaves_per_request: usize,
    streams: Streams,
    /// Whether the peer has run out of budget. If so, page requests pause until this node's next budget
    /// slice.
    is_throttled: bool,
    transfer: StateTransfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeOutcome {
    pub peer: NodeId,
    pub partition: Partition,
    pub started_at: Instant,
    /// Whether the peer's replica was readable and undamaged throughout (rule 19, lost data).
    pub is_authoritative: bool,
    /// The completeness that the peer last reported.
    pub completeness: Completeness,
    /// Whether all the peer's states that were missing or different locally are now on disk.
    pub pulled_all: bool,
    /// The number of objects durably transferred in either direction. `None` if the exchange was aborted or a
    /// transfer failed.
    pub transferred: Option<u64>,
    /// Whether both sides are equal, except for strong keys that no majority could decide. Those need no equal
    /// copies, since each request for them reads a majority.
    pub has_caught_up: bool,
}

impl ExchangeOutcome {
    /// Whether this node now has everything that the peer had acknowledged before `since` (rule 19).
    pub fn covers_all_before(&self, since: Instant) -> bool {
        self.pulled_all && self.is_authoritative && self.started_at >= since
    }
}

pub fn total_bytes(states: &[(ObjectKey, EncodedState)]) -> u64 {
    states.iter().map(|(_, state)| state.as_bytes().len() as u64).sum()
}

/// How much of a partition has been compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Complete,
    Partial,
    /// The comparison is left to the peer.
    Skipped,
}

/// The state of an exchange after an event.
enum Progress {
    /// Waiting for a response, a sync or an acknowledgement.
    Waiting,
    /// Both sides are equal, as far as they were compared.
    Done,
    /// The exchange can't continue.
    Aborted,
    /// The peer is being refilled, and will pull the data with its own exchanges.
    LeftToPeer,
}

/// Whether this node must stop pulling a partition, because its disk is low or the change is cancelled.
///
/// It still compares roots and hands partitions over, since a ring change may be its only way to gain space.
fn is_pull_paused(partition: Partition, cx: &StepContext<'_>) -> bool {
    if cx.disk == DiskLevel::Critical {
        return true;
    }
    cx.view.transition.as_ref().is_some_and(|change| {
        if change.to().cancellation.is_some() {
            return change.is_leaving(cx.view.me, partition);
        }
        (cx.disk >= DiskLevel::Low || change.halted_with().is_some())
            && change.level(partition) == Some(MoveLevel::Both)
            && !change.old_owners(partition).contains(&cx.view.me)
    })
}

impl Exchange {
    /// Starts comparing a partition with a peer. Returns `None` if this node's tree is not ready.
    pub fn start(
        id: RequestId,
        partition: Partition,
        peer: NodeId,
        mode: ExchangeMode,
        cx: &mut StepContext<'_>,
    ) -> Option<Self> {
        let root = cx.replica.trees.merkle(partition)?.root();
        let started_at = cx.now.instant;
        let mut exchange = Self {
            id,
            peer,
            partition,
            mode,
            started_at,
            in_flight: Vec::new(),
            deadline: started_at,
            is_authoritative: true,
            completeness: Completeness::Complete,
            branches: BranchSet::default(),
            found_leaves: Vec::new(),
            leaves: VecDeque::new(),
            leaves_per_request: INITIAL_LEAVES_PER_REQUEST,
            streams: Streams::default(),
            is_throttled: false,
            transfer: StateTransfer::new(id, partition, peer),
        };
        exchange.send_request(ExchangeRequest::Root(root), cx);
        cx.set_timer(exchange.deadline, Timer::Deadline(id));
        Some(exchange)
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether the peer has not responded yet.
    pub fn is_first_step(&self) -> bool {
        matches!(self.in_flight[..], [(_, ExchangeRequest::Root(_))])
    }

    /// Whether the exchange is waiting for the response to this request.
    pub fn is_awaiting(&self, request: RequestId) -> bool {
        self.in_flight.iter().any(|(id, _)| *id == request)
    }

    pub fn on_event(
        &mut self,
        event: Event,
        cx: &mut StepContext<'_>,
    ) -> TaskStep<ExchangeOutcome> {
        let progress = match event {
            Event::Response(from, message) if from == self.peer => self.on_response(message, cx),
            Event::NotSent(peer) | Event::LinkDown(peer) if peer == self.peer => Progress::Aborted,
            Event::Synced => {
                self.transfer.on_synced();
                self.on_progress(cx)
            }
            Event::Delivered => {
                self.transfer.on_delivered(cx);
                self.on_progress(cx)
            }
            Event::Undelivered => {
                self.transfer.on_delivery_failed();
                self.on_progress(cx)
            }
            Event::Decided(by_majority) => {
                self.transfer.on_decided(by_majority);
                self.on_progress(cx)
            }
            Event::CapacityAvailable => {
                self.is_throttled = false;
                self.advance(cx)
            }
            Event::Deadline => self.on_deadline(cx),
            _ => Progress::Waiting,
        };
        match progress {
            Progress::Waiting => TaskStep::Waiting,
            Progress::Done => self.end(Comparison::Complete, cx),
            Progress::Aborted => self.end(Comparison::Partial, cx),
            Progress::LeftToPeer => self.end(Comparison::Skipped, cx),
        }
    }

    fn on_response(&mut self, message: ShardMessage, cx: &mut StepContext<'_>) -> Progress {
        let ShardMessage::ExchangeResponse { request, round, completeness, response } = message
        else {
            return Progress::Waiting;
        };
        let Some(index) = self.in_flight.iter().position(|(id, _)| *id == request) else {
            return Progress::Waiting;
        };
        let (_, body) = self.in_flight.swap_remove(index);
        let bytes = total_bytes(response.states());
        if matches!(body, ExchangeRequest::States(_) | ExchangeRequest::Ranges { .. }) {
            cx.budget.pulls.on_response(request, bytes);
        }
        self.deadline = cx.step_deadline();
        let Some(ring) = cx.view.ring.clone() else { return Progress::Aborted };
        // After a bucket is dropped, the collection round is the only record of how high its strong keys'
        // versions were. So the round must move with the data (safety rule 27).
        if cx.view.is_moving(self.partition) || !cx.readable.contains(self.partition) {
            cx.replica.advance_round(self.partition, round, cx.out);
            for (key, state) in response.states() {
                cx.replica.retire_dropped_version(key, state, self.partition, cx.out);
            }
        }
        self.is_authoritative &= completeness.is_complete();
        self.completeness = completeness;
        match (body, response) {
            (ExchangeRequest::Root(_), ExchangeResponse::Same) => Progress::Done,
            _ if self.mode == ExchangeMode::Sync && is_pull_paused(self.partition, cx) => {
                Progress::Aborted
            }
            // A handover waits even if this copy is partial: it sends no strong keys, so the peer must pull them.
            (ExchangeRequest::Root(_), ExchangeResponse::Branches(_))
                if matches!(completeness, Completeness::Lost(_))
                    && (cx.readable.contains(self.partition)
                        || self.mode == ExchangeMode::HandOver) =>
            {
                Progress::LeftToPeer
            }
            (ExchangeRequest::Root(_), ExchangeResponse::Branches(theirs)) => {
                self.request_leaves(&theirs, &ring, cx)
            }
            (ExchangeRequest::Leaves(branches), ExchangeResponse::Leaves(theirs)) => {
                self.compare_leaves(branches, &theirs, &ring, cx)
            }
            (ExchangeRequest::Items(leaves), ExchangeResponse::Items(theirs)) => {
                self.compare_items(&leaves, &theirs, &ring, cx)
            }
            (ExchangeRequest::Items(leaves), ExchangeResponse::NotReady) if leaves.len() > 1 => {
                self.leaves_per_request = (leaves.len() / 4).max(1);
                leaves.into_iter().rev().for_each(|leaf| self.leaves.push_front(leaf));
                self.advance(cx)
            }
            (ExchangeRequest::States(tokens), ExchangeResponse::States { token_count, states }) => {
                cx.budget.spend(cx.now.instant, bytes);
                match self.transfer.on_states(&tokens, token_count, states, round, cx) {
                    Ok(()) => self.advance(cx),
                    Err(states::ProtocolError) => Progress::Aborted,
                }
            }
            (
                ExchangeRequest::Ranges { ranges, page_bytes },
                ExchangeResponse::Page { states, next },
            ) => {
                cx.budget.spend_on_refill(cx.now.instant, bytes);
                let is_short =
                    2 * bytes < u64::from(page_bytes) && 2 * states.len() < MAX_STREAM_OBJECTS;
                if is_short && next.is_some() {
                    self.is_throttled = true;
                    cx.budget.request_wake();
                }
                self.on_page(ranges, states, next, round, cx)
            }
            _ => Progress::Aborted,
        }
    }

    /// The leaves whose items the pending request with this id asks for.
    pub fn requested_leaves(&self, request: RequestId) -> Option<&[LeafIndex]> {
        self.in_flight.iter().find_map(|(id, body)| match body {
            ExchangeRequest::Items(leaves) if *id == request => Some(&leaves[..]),
            _ => None,
        })
    }

    fn on_page(
        &mut self,
        ranges: Vec<TokenRange>,
        states: Vec<(ObjectKey, EncodedState)>,
        next: Option<Token>,
        round: CollectRound,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        let mut tokens = states.iter().map(|(key, _)| key.token());
        let advances = |next| {
            ranges.first().is_some_and(|&(first, _)| first < next)
                && streams::contains(&ranges, next)
        };
        let is_valid =
            tokens.all(|token| streams::contains(&ranges, token)) && next.is_none_or(advances);
        // If the page is from an earlier round, the remaining pages would be rejected too.
        if !is_valid || round < cx.replica.rounds.get(self.partition) {
            return Progress::Aborted;
        }
        self.transfer.merge_all(states, round, cx);
        if let Some(next) = next {
            let split =
                self.in_flight.len() + self.streams.len() + 1 < MAX_IN_FLIGHT && !self.is_throttled;
            self.streams.resume(ranges, next, split);
        }
        self.advance(cx)
    }

    fn request_leaves(
        &mut self,
        theirs: &[TreeSum],
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        let tree = cx.replica.trees.merkle(self.partition);
        let is_empty = tree.is_some_and(|tree| tree.root() == TreeSum::default());
        match tree.and_then(|tree| compare::differing_branches(tree, theirs)) {
            None => Progress::Aborted,
            // The missing writes have arrived by another route since the roots were compared.
            Some(branches) if branches.is_empty() => Progress::Done,
            Some(_) if is_empty && self.mode == ExchangeMode::Sync => {
                self.streams = Streams::for_partition(ring.partitions, self.partition);
                self.advance(cx)
            }
            Some(branches) => {
                self.branches = branches;
                self.advance(cx)
            }
        }
    }

    fn compare_leaves(
        &mut self,
        branches: BranchSet,
        theirs: &[TreeSum],
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        let Some(tree) = cx.replica.trees.merkle(self.partition) else { return Progress::Aborted };
        let Some(differing) = compare::differing_leaves(tree, branches, theirs) else {
            return Progress::Aborted;
        };
        self.found_leaves.extend(differing);
        if self.branches.is_empty() && self.in_flight.is_empty() {
            let mut leaves = std::mem::take(&mut self.found_leaves);
            leaves.sort_unstable();
            if self.mode == ExchangeMode::Sync {
                self.streams =
                    Streams::for_empty_leaves(ring.partitions, self.partition, tree, &mut leaves);
            }
            self.leaves = leaves.into();
        }
        self.advance(cx)
    }

    /// Compares the local items of `leaves` with the peer's.
    fn compare_items(
        &mut self,
        leaves: &[LeafIndex],
        theirs: &[LeafItem],
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        let is_requested = |item: &LeafItem| {
            ring.partition_of(item.token) == self.partition
                && leaves.contains(&LeafIndex::for_token(ring.partitions, item.token))
        };
        if !theirs.iter().all(is_requested) {
            return Progress::Aborted;
        }
        let mut ours = Vec::new();
        for &leaf in leaves {
            match cx.replica.rows(cx.store).leaf_items(ring.partitions, self.partition, leaf) {
                Ok(items) => ours.extend(items),
                Err(_) => return Progress::Aborted,
            }
        }
        let scale = cx.peers.scale(self.peer);
        self.leaves_per_request =
            if ours.len().max(theirs.len()) > (TARGET_ITEMS * scale).min(MAX_ITEMS / 2) {
                (leaves.len() / 2).max(1)
            } else {
                (self.leaves_per_request * 2)
                    .min(MAX_LEAVES_NEAR_PEER * scale)
                    .min(MAX_LEAVES_PER_REQUEST)
            };
        let diff = compare::differences(&ours, theirs);
        self.transfer.add(match self.mode {
            ExchangeMode::Sync => diff,
            ExchangeMode::HandOver => diff.into_push_only(),
        });
        self.advance(cx)
    }

    /// Extends the deadline and continues.
    fn on_progress(&mut self, cx: &mut StepContext<'_>) -> Progress {
        self.deadline = cx.step_deadline();
        self.advance(cx)
    }

    /// Pushes states and sends further requests, as far as the limits allow.
    fn advance(&mut self, cx: &mut StepContext<'_>) -> Progress {
        if self.transfer.push(self.mode, cx) > 0 {
            self.deadline = cx.step_deadline();
        }
        while self.in_flight.len() < MAX_IN_FLIGHT && self.transfer.is_keeping_up(cx) {
            let Some(body) = self.next_request(cx) else { break };
            self.send_request(body, cx);
        }
        let is_compared = self.in_flight.is_empty()
            && self.branches.is_empty()
            && self.leaves.is_empty()
            && self.streams.is_empty();
        if is_compared && self.transfer.is_finished() { Progress::Done } else { Progress::Waiting }
    }

    /// The next request, if there is one that the budget and the link allow.
    fn next_request(&mut self, cx: &mut StepContext<'_>) -> Option<ExchangeRequest> {
        let (now, scale) = (cx.now.instant, cx.peers.scale(self.peer));
        let room = cx.distant_link(self.peer).map_or(Some(usize::MAX), |link| link.pulls.room(now));
        let Some(room) = room else {
            cx.budget.request_wake();
            return None;
        };
        if !self.branches.is_empty() {
            return Some(ExchangeRequest::Leaves(self.branches.take_first(room / BRANCH_BYTES)));
        }
        if !self.leaves.is_empty() && self.transfer.wants_more(scale) {
            let count = self.leaves.len().min(self.leaves_per_request);
            return Some(ExchangeRequest::Items(self.leaves.drain(..count).collect()));
        }
        let may_stream = !self.streams.is_empty() && !self.is_throttled;
        if !may_stream && !self.transfer.has_tokens_to_pull() {
            return None;
        }
        if !cx.budget.pulls.has_capacity(cx.budget.pull_rate(), cx.peers.round_trip(self.peer)) {
            cx.budget.request_wake();
            return None;
        }
        if self.transfer.has_tokens_to_pull() && cx.budget.allows(now) {
            return Some(ExchangeRequest::States(self.transfer.next_to_pull(scale, room)));
        }
        if may_stream && cx.budget.allows_refill(now) {
            return Some(ExchangeRequest::Ranges {
                ranges: self.streams.pop()?,
                page_bytes: cx.budget.page_bytes().min(room.try_into().unwrap_or(u32::MAX)),
            });
        }
        None
    }

    fn send_request(&mut self, body: ExchangeRequest, cx: &mut StepContext<'_>) {
        self.deadline = cx.step_deadline();
        let request = cx.send_exchange_request(self.peer, self.partition, body.clone());
        if matches!(body, ExchangeRequest::States(_) | ExchangeRequest::Ranges { .. }) {
            cx.budget.pulls.start(request, self.deadline);
        }
        let now = cx.now.instant;
        let bytes = self.expected_bytes(&body, cx.budget.pulls.response_bytes() as usize);
        if let Some(link) = cx.distant_link(self.peer) {
            link.pulls.start(request, bytes, now, self.deadline);
        }
        self.in_flight.push((request, body));
    }

    /// The likely size of a request's response. One with states has at least one, so it may be as large as the `recent` ones.
    fn expected_bytes(&self, body: &ExchangeRequest, recent: usize) -> usize {
        match body {
            ExchangeRequest::Root(_) => 0,
            ExchangeRequest::Leaves(branches) => branches.iter().count() * BRANCH_BYTES,
            ExchangeRequest::Items(_) => ITEMS_BYTES,
            ExchangeRequest::States(tokens) => {
                self.transfer.expected_bytes(tokens.len()).max(recent)
            }
            ExchangeRequest::Ranges { page_bytes, .. } => recent.max(*page_bytes as usize),
        }
    }

    /// Handles the timer, and sets it again if the deadline has been extended.
    fn on_deadline(&mut self, cx: &mut StepContext<'_>) -> Progress {
        if cx.now.instant < self.deadline {
            cx.set_timer(self.deadline, Timer::Deadline(self.id));
            return Progress::Waiting;
        }
        let is_overdue = !self.in_flight.is_empty()
            || self.transfer.is_waiting()
            || self.transfer.in_flight() > 0;
        let awaits_large = cx.distant_link(self.peer).is_some_and(|link| {
            self.in_flight.iter().any(|(request, _)| link.pulls.awaits_large(*request))
        });
        if is_overdue && !awaits_large {
            return Progress::Aborted;
        }
        // The exchange is not stuck. It is only waiting for budget, for a slow link, or for delivery capacity
        // that other tasks are using.
        let progress = self.on_progress(cx);
        cx.set_timer(self.deadline, Timer::Deadline(self.id));
        progress
    }

    fn end(&self, comparison: Comparison, cx: &mut StepContext<'_>) -> TaskStep<ExchangeOutcome> {
        self.in_flight.iter().for_each(|(request, _)| cx.budget.pulls.cancel(*request));
        let pulled_all = comparison == Comparison::Complete && self.transfer.pulled_all();
        let transferred =
            (pulled_all && self.transfer.pushed_all()).then(|| self.transfer.transferred());
        match (comparison, transferred) {
            (Comparison::Skipped, _) => {}
            (_, Some(_)) => cx.counts.exchanges += 1,
            (_, None) => cx.counts.exchanges_failed += 1,
        }
        let (peer, partition) = (self.peer, self.partition);
        cx.out.push(Effect::Observe(Observation::Exchanged { peer, partition, transferred }));
        let Self { started_at, is_authoritative, completeness, .. } = *self;
        let outcome = ExchangeOutcome {
            peer,
            partition,
            started_at,
            is_authoritative,
            completeness,
            pulled_all,
            transferred,
            has_caught_up: comparison == Comparison::Complete
                && self.transfer.pulled_all_plain()
                && self.transfer.pushed_all(),
        };
        TaskStep::Finished(outcome)
    }
}

impl StepContext<'_> {
    /// Learns about the link from a response, even if no `task` waits for it any more.
    pub(crate) fn on_exchange_response(
        &mut self,
        from: NodeId,
        request: RequestId,
        response: &ExchangeResponse,
        task: Option<RequestId>,
    ) {
        let at = self.now.instant;
        let bytes = total_bytes(response.states());
        self.budget.pulls.on_arrival(at, bytes, task);
        let bytes = (bytes > 0).then_some(bytes as usize);
        let arrival = Arrival { bytes, ..self.peers.arrival(from, at) };
        if let Some(link) = self.peers.distant_links.get_mut(&from) {
            link.pulls.finish(request, arrival);
        }
    }

    /// When a step that begins now is aborted.
    fn step_deadline(&self) -> Instant {
        self.now.instant.after(self.budget.pulls.step_timeout())
    }

    /// Sends an exchange request to another owner of the partition. Returns the request id.
    fn send_exchange_request(
        &mut self,
        owner: NodeId,
        partition: Partition,
        body: ExchangeRequest,
    ) -> RequestId {
        let ring = self.view.ring_version();
        let (request, round) = (self.ids.next(), self.replica.rounds.get(partition));
        self.send(owner, ShardMessage::Exchange { request, ring, partition, round, body });
        request
    }
}

#[cfg(test)]
pub(crate) mod tests;
