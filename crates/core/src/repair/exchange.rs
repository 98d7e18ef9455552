//! Anti-entropy: two owners of a partition compare their trees and send each other what is missing.
//!
//! The paper, 4.7; rule 12 (Merkle trees). One side begins, asks, pulls and pushes. The other one only
//! answers ([`answer()`]) and remembers nothing, so either may die at any point, and the next exchange simply
//! starts over. Only whole states are moved, and they are merged (rules 3 and 5), so lost, late or repeated
//! messages do no harm.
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
//! An owner whose lost store is being refilled pulls data by exchanges of its own. Others push nothing to it,
//! since everything would then be sent twice.
//!
//! Several requests are in flight, and a distant peer gets larger ones. Memory is limited: leaves are compared a few at a
//! time, and nothing more is requested while the disk is behind.

mod answer;
mod compare;
pub mod heal;
mod schedule;
mod states;
mod streams;

use std::collections::VecDeque;
use std::time::Duration;

pub use answer::{answer, completeness};
pub use schedule::{EXCHANGE_EVERY, MOST_EXCHANGES, Pair, Schedule, TRY_AGAIN, begins, pairs};

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{
    Completeness, ExchangeAnswer, ExchangeAsk, LeafItem, MAX_LEAVES_ASKED, RequestId, ShardMessage,
    TokenRange,
};
use crate::protocol::observe::Observation;
use crate::replica::PAGE_OBJECTS;
use crate::ring::Ring;
use crate::time::Instant;
use crate::token::{Partition, Token};
use crate::turn::{Event, TaskStep, Turn};

use states::StateTransfer;
use streams::Streams;

/// How long an exchange waits for one step before it is aborted.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// An answer with this many bytes of states takes no more. The limit is low, since requests wait while an
/// answer is read or merged.
pub const MAX_STATES_BYTES: usize = 128 << 10;
/// An answer with this many items begins no further leaf, since each item is an object that has to be read.
pub const MAX_ITEMS: usize = 256;
/// How many leaves the first request for items names. Later requests depend on how many items there were.
const FIRST_LEAVES: usize = 16;
/// The most leaves in one request to a near peer. Each takes a search in the store on both sides, while requests wait.
const MOST_LEAVES: usize = 24;
/// If an answer has more items than this, the next request names fewer leaves.
const MANY_ITEMS: usize = 64;
/// How many requests of one exchange may be in flight.
const MAX_IN_FLIGHT: usize = 4;

/// The purpose of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// Both sides get everything.
    Sync,
    /// The peer gets everything that is here. What else it has doesn't matter to this node, which leaves
    /// the partition.
    HandOver,
}

#[derive(Clone, Debug)]
pub struct Exchange {
    id: RequestId,
    peer: NodeId,
    partition: Partition,
    aim: Aim,
    began: Instant,
    /// The requests in flight, each with an id of its own, so that a repeated answer is recognised.
    asked: Vec<(RequestId, ExchangeAsk)>,
    /// When the exchange is aborted unless something happens before.
    until: Instant,
    /// Whether every answer so far came from a readable copy without damage.
    counts: bool,
    /// The peer's completeness at its last answer.
    completeness: Completeness,
    /// Leaves that differ and have not been compared in detail.
    leaves: VecDeque<LeafIndex>,
    leaves_at_once: usize,
    streams: Streams,
    /// Whether the peer has run out of budget. No page is requested before this node's next slice.
    is_throttled: bool,
    transfer: StateTransfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeEnded {
    pub peer: NodeId,
    pub partition: Partition,
    pub began: Instant,
    /// Whether the peer's copy was readable and without damage all the time (rule 19, lost data).
    pub counts: bool,
    /// The peer's completeness at its last answer.
    pub completeness: Completeness,
    /// Whether everything that only the peer had, or had in another version, is on disk here.
    pub pulled: bool,
    /// How many objects were moved in either direction, all of them durably. `None` if the exchange was
    /// aborted or an object did not arrive.
    pub transferred: Option<u64>,
}

impl ExchangeEnded {
    /// Whether this node now has everything that the peer had acknowledged before `since` (rule 19).
    pub fn covers_all_before(&self, since: Instant) -> bool {
        self.pulled && self.counts && self.began >= since
    }
}

pub fn bytes_of(states: &[(ObjectKey, EncodedState)]) -> u64 {
    states.iter().map(|(_, state)| state.as_bytes().len() as u64).sum()
}

/// How much of a partition has been compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Compared {
    Wholly,
    InPart,
    /// The comparison is left to the peer.
    NotAtAll,
}

/// How an exchange goes on.
enum Course {
    /// The exchange waits for an answer, the disk, or an acknowledgement.
    Waiting,
    /// Both sides are equal, as far as they were compared.
    Done,
    /// The exchange can't continue.
    Broken,
    /// The peer is being refilled, and pulls by exchanges of its own what this node would push.
    LeftToPeer,
}

impl Exchange {
    /// Begins to compare a partition with a peer. `None` if this node's own tree is not ready.
    pub fn begin(
        id: RequestId,
        (partition, peer): Pair,
        aim: Aim,
        turn: &mut Turn<'_>,
    ) -> Option<Self> {
        let root = turn.replica.tree(partition)?.root();
        let began = turn.now.instant;
        let mut exchange = Self {
            id,
            peer,
            partition,
            aim,
            began,
            asked: Vec::new(),
            until: began,
            counts: true,
            completeness: Completeness::Whole,
            leaves: VecDeque::new(),
            leaves_at_once: FIRST_LEAVES,
            streams: Streams::default(),
            is_throttled: false,
            transfer: StateTransfer::new(id, partition, peer),
        };
        exchange.ask(ExchangeAsk::Root(root), turn);
        turn.set_timer(exchange.until, Timer::Deadline(id));
        Some(exchange)
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether the peer has not answered yet.
    pub fn is_first_step(&self) -> bool {
        matches!(self.asked[..], [(_, ExchangeAsk::Root(_))])
    }

    /// Whether the exchange waits for the answer to this request.
    pub fn asked(&self, request: RequestId) -> bool {
        self.asked.iter().any(|(asked, _)| *asked == request)
    }

    pub fn on(&mut self, event: Event, turn: &mut Turn<'_>) -> TaskStep<ExchangeEnded> {
        let course = match event {
            Event::Answered(from, message) if from == self.peer => self.on_answer(message, turn),
            Event::NotSent(peer) | Event::LinkDown(peer) if peer == self.peer => Course::Broken,
            Event::Synced => {
                self.transfer.synced();
                self.made_progress(turn)
            }
            Event::Delivered => {
                self.transfer.delivered(turn);
                self.made_progress(turn)
            }
            Event::Undelivered => {
                self.transfer.not_delivered();
                self.made_progress(turn)
            }
            Event::Decided(by_majority) => {
                self.transfer.decided(by_majority);
                self.made_progress(turn)
            }
            Event::Room => {
                self.is_throttled = false;
                self.go_on(turn)
            }
            Event::Deadline => self.on_deadline(turn),
            _ => Course::Waiting,
        };
        match course {
            Course::Waiting => TaskStep::Waiting,
            Course::Done => self.end(Compared::Wholly, turn),
            Course::Broken => self.end(Compared::InPart, turn),
            Course::LeftToPeer => self.end(Compared::NotAtAll, turn),
        }
    }

    fn on_answer(&mut self, message: ShardMessage, turn: &mut Turn<'_>) -> Course {
        let ShardMessage::ExchangeAnswered { request, round, has, answer } = message else {
            return Course::Waiting;
        };
        let Some(at) = self.asked.iter().position(|(asked, _)| *asked == request) else {
            return Course::Waiting;
        };
        let (_, ask) = self.asked.swap_remove(at);
        let bytes = bytes_of(answer.states());
        if matches!(ask, ExchangeAsk::States(_) | ExchangeAsk::Ranges { .. }) {
            turn.budget.pulls.answered(request, bytes);
        }
        self.until = turn.now.instant.after(PATIENCE);
        let Some(ring) = turn.view.ring.clone() else { return Course::Broken };
        // After a drop, the round is all that is left of the versions of strong keys, so it moves with the data (rule 27).
        if turn.view.is_moving(self.partition) || !turn.readable.contains(self.partition) {
            turn.replica.advance_round(self.partition, round, turn.out);
            for (key, state) in answer.states() {
                turn.replica.retire_dropped_version(key, state, self.partition, turn.out);
            }
        }
        self.counts &= has.is_whole();
        self.completeness = has;
        match (ask, answer) {
            (ExchangeAsk::Root(_), ExchangeAnswer::Same) => Course::Done,
            (ExchangeAsk::Root(_), ExchangeAnswer::Branches(_))
                if matches!(has, Completeness::Lost(_))
                    && turn.readable.contains(self.partition) =>
            {
                Course::LeftToPeer
            }
            (ExchangeAsk::Root(_), ExchangeAnswer::Branches(theirs)) => {
                self.ask_for_leaves(&theirs, &ring, turn)
            }
            (ExchangeAsk::Leaves(branches), ExchangeAnswer::Leaves(theirs)) => {
                let Some(tree) = turn.replica.tree(self.partition) else { return Course::Broken };
                let Some(mut differing) = compare::differing_leaves(tree, branches, &theirs) else {
                    return Course::Broken;
                };
                if self.may_stream(turn) {
                    self.streams =
                        Streams::of_leaves((ring.partitions, self.partition), tree, &mut differing);
                }
                self.leaves = differing.into();
                self.go_on(turn)
            }
            (ExchangeAsk::Items(leaves), ExchangeAnswer::Items(theirs)) => {
                self.look_into(&leaves, &theirs, &ring, turn)
            }
            (ExchangeAsk::Items(leaves), ExchangeAnswer::NotReady) if leaves.len() > 1 => {
                self.leaves_at_once = (leaves.len() / 4).max(1);
                leaves.into_iter().rev().for_each(|leaf| self.leaves.push_front(leaf));
                self.go_on(turn)
            }
            (ExchangeAsk::States(tokens), ExchangeAnswer::States { answered, states }) => {
                turn.budget.spend(turn.now.instant, bytes);
                match self.transfer.take(&tokens, answered, states, round, turn) {
                    Ok(()) => self.go_on(turn),
                    Err(states::ProtocolError) => Course::Broken,
                }
            }
            (ExchangeAsk::Ranges { ranges, page_bytes }, ExchangeAnswer::Page { states, next }) => {
                turn.budget.spend_on_refill(turn.now.instant, bytes);
                let is_short = 2 * bytes < u64::from(page_bytes) && 2 * states.len() < PAGE_OBJECTS;
                if is_short && next.is_some() {
                    self.is_throttled = true;
                    turn.budget.wait();
                }
                self.take_page(ranges, (states, next), round, turn)
            }
            _ => Course::Broken,
        }
    }

    fn may_stream(&self, turn: &Turn<'_>) -> bool {
        self.aim == Aim::Sync && !turn.view.outdated.contains(&self.peer)
    }

    fn take_page(
        &mut self,
        ranges: Vec<TokenRange>,
        (states, next): (Vec<(ObjectKey, EncodedState)>, Option<Token>),
        round: CollectRound,
        turn: &mut Turn<'_>,
    ) -> Course {
        let mut tokens = states.iter().map(|(key, _)| key.token());
        let advances = |next| {
            ranges.first().is_some_and(|&(first, _)| first < next)
                && streams::contains(&ranges, next)
        };
        let is_valid =
            tokens.all(|token| streams::contains(&ranges, token)) && next.is_none_or(advances);
        // After an earlier round, the rest would be transferred in vain too.
        if !is_valid || round < turn.replica.rounds.of(self.partition) {
            return Course::Broken;
        }
        self.transfer.take_all(states, round, turn);
        if let Some(next) = next {
            let split =
                self.asked.len() + self.streams.len() + 1 < MAX_IN_FLIGHT && !self.is_throttled;
            self.streams.resume(ranges, next, split);
        }
        self.go_on(turn)
    }

    fn ask_for_leaves(&mut self, theirs: &[TreeSum], ring: &Ring, turn: &mut Turn<'_>) -> Course {
        let tree = turn.replica.tree(self.partition);
        let is_empty = tree.is_some_and(|tree| tree.root() == TreeSum::default());
        match tree.and_then(|tree| compare::differing_branches(tree, theirs)) {
            None => Course::Broken,
            // The missing writes have arrived in another way in the meantime.
            Some(branches) if branches.is_empty() => Course::Done,
            Some(_) if is_empty && self.may_stream(turn) => {
                self.streams = Streams::of_partition(ring.partitions, self.partition);
                self.go_on(turn)
            }
            Some(branches) => {
                self.ask(ExchangeAsk::Leaves(branches), turn);
                Course::Waiting
            }
        }
    }

    /// Compares the items of some leaves on both sides.
    fn look_into(
        &mut self,
        leaves: &[LeafIndex],
        theirs: &[LeafItem],
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Course {
        let belongs = |item: &LeafItem| {
            ring.partition_of(item.token) == self.partition
                && leaves.contains(&LeafIndex::of(ring.partitions, item.token))
        };
        if !theirs.iter().all(belongs) {
            return Course::Broken;
        }
        let mut ours = Vec::new();
        for &leaf in leaves {
            match turn.replica.items(ring.partitions, self.partition, leaf, turn.store) {
                Ok(items) => ours.extend(items),
                Err(_) => return Course::Broken,
            }
        }
        let scale = turn.peers.scale(self.peer);
        self.leaves_at_once =
            if ours.len().max(theirs.len()) > (MANY_ITEMS * scale).min(MAX_ITEMS / 2) {
                (leaves.len() / 2).max(1)
            } else {
                (self.leaves_at_once * 2).min(MOST_LEAVES * scale).min(MAX_LEAVES_ASKED)
            };
        let found = compare::differences(&ours, theirs);
        self.transfer.add(match self.aim {
            Aim::Sync => found,
            Aim::HandOver => found.one_way(),
        });
        self.go_on(turn)
    }

    /// An expected event has happened, so the exchange gets more time.
    fn made_progress(&mut self, turn: &mut Turn<'_>) -> Course {
        self.until = turn.now.instant.after(PATIENCE);
        self.go_on(turn)
    }

    /// Does what is possible now: sends what there is room for, and requests the next part.
    fn go_on(&mut self, turn: &mut Turn<'_>) -> Course {
        if self.transfer.push(self.aim, turn) > 0 {
            self.until = turn.now.instant.after(PATIENCE);
        }
        // Older releases defer only one answer for each exchange.
        let window = if turn.view.outdated.contains(&self.peer) { 1 } else { MAX_IN_FLIGHT };
        while self.asked.len() < window && self.transfer.keeps_up(turn) {
            let Some(ask) = self.next_ask(turn) else { break };
            self.ask(ask, turn);
        }
        let is_compared =
            self.asked.is_empty() && self.leaves.is_empty() && self.streams.is_empty();
        if is_compared && self.transfer.is_over() { Course::Done } else { Course::Waiting }
    }

    /// The next request, if there is one that the budget allows.
    fn next_ask(&mut self, turn: &mut Turn<'_>) -> Option<ExchangeAsk> {
        let (now, scale) = (turn.now.instant, turn.peers.scale(self.peer));
        if !self.leaves.is_empty() && self.transfer.wants_more(scale) {
            let count = self.leaves.len().min(self.leaves_at_once);
            return Some(ExchangeAsk::Items(self.leaves.drain(..count).collect()));
        }
        let may_stream = !self.streams.is_empty() && !self.is_throttled;
        if !may_stream && !self.transfer.has_tokens_to_pull() {
            return None;
        }
        if !turn.budget.pulls.has_room(turn.budget.pull_rate(), turn.peers.round_trip(self.peer)) {
            turn.budget.wait();
            return None;
        }
        if self.transfer.has_tokens_to_pull() && turn.budget.allows(now) {
            return Some(ExchangeAsk::States(self.transfer.next_to_pull(scale)));
        }
        if may_stream && turn.budget.allows_refill(now) {
            return Some(ExchangeAsk::Ranges {
                ranges: self.streams.pop()?,
                page_bytes: turn.budget.page_bytes(),
            });
        }
        None
    }

    fn ask(&mut self, ask: ExchangeAsk, turn: &mut Turn<'_>) {
        self.until = turn.now.instant.after(PATIENCE);
        let request = turn.ask_owner(self.peer, self.partition, ask.clone());
        if matches!(ask, ExchangeAsk::States(_) | ExchangeAsk::Ranges { .. }) {
            turn.budget.pulls.begin(request, self.until);
        }
        self.asked.push((request, ask));
    }

    /// The timer has expired. If something has happened since it was set, it is set again.
    fn on_deadline(&mut self, turn: &mut Turn<'_>) -> Course {
        if turn.now.instant < self.until {
            turn.set_timer(self.until, Timer::Deadline(self.id));
            return Course::Waiting;
        }
        if !self.asked.is_empty() || self.transfer.is_waiting() || self.transfer.under_way() > 0 {
            return Course::Broken;
        }
        // The exchange only waits for the budget, or for room to send more, since others send to the same peer.
        let course = self.made_progress(turn);
        turn.set_timer(self.until, Timer::Deadline(self.id));
        course
    }

    fn end(&self, compared: Compared, turn: &mut Turn<'_>) -> TaskStep<ExchangeEnded> {
        self.asked.iter().for_each(|(request, _)| turn.budget.pulls.cancel(*request));
        let pulled = compared == Compared::Wholly && self.transfer.pulled_all();
        let transferred =
            (pulled && self.transfer.pushed_all()).then(|| self.transfer.transferred());
        match (compared, transferred) {
            (Compared::NotAtAll, _) => {}
            (_, Some(_)) => turn.counts.exchanges += 1,
            (_, None) => turn.counts.exchanges_failed += 1,
        }
        let (peer, partition) = (self.peer, self.partition);
        turn.out.push(Effect::Observe(Observation::Exchanged { peer, partition, transferred }));
        let Self { began, counts, completeness, .. } = *self;
        let ended =
            ExchangeEnded { peer, partition, began, counts, completeness, pulled, transferred };
        TaskStep::Ended(ended)
    }
}

impl Turn<'_> {
    /// Asks another owner of a partition something about its data. Returns the id of the request.
    fn ask_owner(&mut self, owner: NodeId, partition: Partition, ask: ExchangeAsk) -> RequestId {
        let ring = self.view.ring_version();
        let (request, round) = (self.ids.next(), self.replica.rounds.of(partition));
        self.send(owner, ShardMessage::Exchange { request, ring, partition, round, ask });
        request
    }
}

#[cfg(test)]
pub(crate) mod tests;
