//! The states that an exchange moves: they are pulled and merged first, then pushed if the peer still
//! lacks something. (How whole partitions move to other owners is in [`crate::ring::transfer`].)

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Aim;
use super::compare::{Differences, Pull};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::TreeSum;
use crate::object::ObjectKey;
use crate::peers::delivery::Reason;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::RequestId;
use crate::replica::{Durability, Waiter};
use crate::token::{Partition, Token};
use crate::turn::Turn;

/// For how many tokens one request asks a near peer. Requests wait while all their states are merged.
const PULL_AT_ONCE: usize = 16;
/// The most for a distant peer.
const MAX_PULLED: usize = 256;
/// With this many bytes on their way to the disk, nothing more is requested.
const MAX_UNSYNCED_BYTES: usize = 1 << 20;
/// How many strong keys are decided at the same time.
const DECIDED_AT_ONCE: usize = 64;
/// With more tokens than this to push, no further leaves are compared.
const PUSH_BACKLOG: usize = 4096;

/// What an exchange has to move, and what is on its way.
#[derive(Clone, Debug)]
pub(super) struct StateTransfer {
    id: RequestId,
    partition: Partition,
    peer: NodeId,
    pull: BTreeMap<Token, Pull>,
    /// Tokens that were requested.
    pulling: BTreeMap<Token, Pull>,
    push: VecDeque<Token>,
    /// Objects of the last token that found no room. They are read again: a state that waits may be deleted and collected,
    /// and must not come back (rule 13).
    deferred: VecDeque<ObjectKey>,
    /// The sizes of the states that were merged here and are not on disk yet, and their sum.
    unsynced: VecDeque<usize>,
    unsynced_bytes: usize,
    /// Strong keys that are being decided by a majority.
    undecided: usize,
    /// States that were sent and have not been acknowledged.
    sent: usize,
    transferred: u64,
    /// States that could not be merged here.
    not_pulled: u64,
    /// States that the peer did not accept.
    not_pushed: u64,
}

/// An answer that a correct peer never gives.
#[derive(Debug)]
pub(super) struct ProtocolError;

impl StateTransfer {
    pub(super) fn new(id: RequestId, partition: Partition, peer: NodeId) -> Self {
        Self {
            id,
            partition,
            peer,
            pull: BTreeMap::new(),
            pulling: BTreeMap::new(),
            push: VecDeque::new(),
            deferred: VecDeque::new(),
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            undecided: 0,
            sent: 0,
            transferred: 0,
            not_pulled: 0,
            not_pushed: 0,
        }
    }

    pub(super) fn add(&mut self, found: Differences) {
        self.pull.extend(found.pull);
        self.push.extend(found.push);
    }

    /// Whether more leaves may be compared before the known differences have been moved.
    pub(super) fn wants_more(&self, scale: usize) -> bool {
        self.pull.len() < batch(scale) && self.push.len() < PUSH_BACKLOG
    }

    pub(super) fn has_tokens_to_pull(&self) -> bool {
        !self.pull.is_empty()
    }

    /// The tokens to request next.
    pub(super) fn next_to_pull(&mut self, scale: usize) -> Vec<Token> {
        let next: Vec<_> =
            std::iter::from_fn(|| self.pull.pop_first()).take(batch(scale)).collect();
        self.pulling.extend(next.iter().copied());
        next.into_iter().map(|(token, _)| token).collect()
    }

    /// Whether the disk and the majorities of strong keys keep up with the states that have arrived.
    pub(super) fn keeps_up(&self, turn: &Turn<'_>) -> bool {
        self.unsynced_bytes < MAX_UNSYNCED_BYTES
            && self.undecided + turn.undecided.len() < DECIDED_AT_ONCE
    }

    /// Merges the peer's states for the first `answered` tokens of a request. The limits on clients' writes
    /// don't apply here.
    pub(super) fn take(
        &mut self,
        asked: &[Token],
        answered: u32,
        states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        turn: &mut Turn<'_>,
    ) -> Result<(), ProtocolError> {
        let answered = answered as usize;
        if answered == 0 || answered > asked.len() {
            return Err(ProtocolError);
        }
        let tokens: BTreeSet<Token> = asked[..answered].iter().copied().collect();
        if states.iter().any(|(key, _)| !tokens.contains(&key.token())) {
            return Err(ProtocolError);
        }
        let (states, strong_tokens) = self.take_all(states, round, turn);
        for &token in asked {
            let Some(pull) = self.pulling.remove(&token) else { continue };
            if !tokens.contains(&token) {
                self.pull.insert(token, pull);
                continue;
            }
            if strong_tokens.contains(&token) {
                continue;
            }
            let ours = here_of(token, pull, &states, turn);
            if !ours.is_empty() && sum(&ours) != pull.theirs {
                self.push.push_back(token);
            }
        }
        Ok(())
    }

    /// Merges the peer's states, except those of strong keys that need a majority. Returns the former, and the tokens of
    /// the latter.
    pub(super) fn take_all(
        &mut self,
        mut states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        turn: &mut Turn<'_>,
    ) -> (Vec<(ObjectKey, EncodedState)>, BTreeSet<Token>) {
        // A node that has lost its data takes what others have. Any other one must not be told what to have of a
        // strong key by a single owner.
        let is_lost = turn.readable.is_lost(self.partition);
        let mut strong_tokens = BTreeSet::new();
        for (key, _) in states.extract_if(.., |(_, state)| state.is_strong() && !is_lost) {
            strong_tokens.insert(key.token());
            self.decide(key, turn);
        }
        // A state from before a collection round must not bring back what was collected (rule 13).
        if round < turn.replica.rounds.of(self.partition) {
            self.not_pulled += states.len() as u64;
        } else {
            for (key, state) in &states {
                self.merge(key, state, turn);
            }
        }
        (states, strong_tokens)
    }

    /// Has a strong key decided by a majority, which brings all owners up to date.
    fn decide(&mut self, key: ObjectKey, turn: &mut Turn<'_>) {
        self.undecided += 1;
        turn.undecided.push((key, self.id));
    }

    /// A strong key was decided, or no majority could be reached.
    pub(super) fn decided(&mut self, by_majority: bool) {
        self.undecided = self.undecided.saturating_sub(1);
        self.not_pulled += u64::from(!by_majority);
        self.transferred += u64::from(by_majority);
    }

    fn merge(&mut self, key: &ObjectKey, state: &EncodedState, turn: &mut Turn<'_>) {
        let waiter = Waiter::Coordinator(self.id);
        match turn.replica.merge(key, state, waiter, turn.store, turn.out) {
            Ok(Durability::OnDisk) => {}
            Ok(Durability::Pending) => {
                self.unsynced.push_back(state.as_bytes().len());
                self.unsynced_bytes += state.as_bytes().len();
                self.moved(state.as_bytes().len(), turn);
            }
            Err(_) => self.not_pulled += 1,
        }
    }

    /// Sends what the peer lacks, as long as there is room on the way to it. Returns how many states were sent.
    pub(super) fn push(&mut self, aim: Aim, turn: &mut Turn<'_>) -> usize {
        let before = self.sent;
        while self.has_more_to_push() && self.has_room(turn) {
            let Some(states) = self.next_to_push(turn) else { break };
            for (key, state) in states {
                if self.has_room(turn) {
                    self.push_state(aim, key, &state, turn);
                } else {
                    self.deferred.push_back(key);
                }
            }
        }
        self.sent - before
    }

    fn has_more_to_push(&self) -> bool {
        !self.push.is_empty() || !self.deferred.is_empty()
    }

    fn has_room(&self, turn: &mut Turn<'_>) -> bool {
        self.undecided < DECIDED_AT_ONCE && turn.may_deliver(self.peer, Reason::Task(self.id))
    }

    /// The current states of the next deferred key or token.
    fn next_to_push(&mut self, turn: &Turn<'_>) -> Option<Vec<(ObjectKey, EncodedState)>> {
        let deferred = self.deferred.pop_front();
        let token = deferred.as_ref().map(ObjectKey::token).or_else(|| self.push.pop_front())?;
        let mut states = turn.replica.states_at(token, turn.store);
        states.retain(|(key, _)| deferred.as_ref().is_none_or(|deferred| deferred == key));
        Some(states)
    }

    fn push_state(&mut self, aim: Aim, key: ObjectKey, state: &EncodedState, turn: &mut Turn<'_>) {
        if state.is_strong() {
            // The new owners have what a majority decided before they voted alone. And while this node is refilled it has
            // no vote, which a majority may lack.
            if aim != Aim::HandOver && !turn.readable.is_lost(self.partition) {
                self.decide(key, turn);
            }
            return;
        }
        let round = turn.replica.rounds.of(self.partition);
        if turn.deliver(round, self.peer, (&key, state), Reason::Task(self.id)) {
            turn.counts.exchanged_bytes += state.as_bytes().len() as u64;
            self.sent += 1;
        } else {
            self.not_pushed += 1;
        }
    }

    /// Another merged state is on disk.
    pub(super) fn synced(&mut self) {
        self.unsynced_bytes -= self.unsynced.pop_front().unwrap_or(0);
    }

    /// Another state that was sent is on the peer's disk.
    pub(super) fn delivered(&mut self, turn: &mut Turn<'_>) {
        self.sent = self.sent.saturating_sub(1);
        self.moved(0, turn);
    }

    /// A state that was sent did not arrive.
    pub(super) fn not_delivered(&mut self) {
        self.sent = self.sent.saturating_sub(1);
        self.not_pushed += 1;
    }

    fn moved(&mut self, bytes: usize, turn: &mut Turn<'_>) {
        self.transferred += 1;
        turn.counts.exchanged_objects += 1;
        turn.counts.exchanged_bytes += bytes as u64;
    }

    /// Whether the exchange waits for the disk, or for a majority of owners.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unsynced.is_empty() || self.undecided > 0
    }

    /// States on their way to the peer.
    pub(super) fn under_way(&self) -> usize {
        self.sent
    }

    pub(super) fn is_over(&self) -> bool {
        self.pull.is_empty() && !self.has_more_to_push() && self.sent == 0 && !self.is_waiting()
    }

    /// Whether everything that was requested is on disk here.
    pub(super) fn pulled_all(&self) -> bool {
        self.not_pulled == 0
            && self.pull.is_empty()
            && self.pulling.is_empty()
            && !self.is_waiting()
    }

    /// Whether the peer has accepted everything that was sent.
    pub(super) fn pushed_all(&self) -> bool {
        self.not_pushed == 0
    }

    pub(super) fn transferred(&self) -> u64 {
        self.transferred
    }
}

fn batch(scale: usize) -> usize {
    (PULL_AT_ONCE * scale).min(MAX_PULLED)
}

/// This node's objects of a token after the merge. If there were none before, these are the received objects.
/// They are read by name, which saves a search in the store for each object of a refill.
fn here_of(
    token: Token,
    pull: Pull,
    came: &[(ObjectKey, EncodedState)],
    turn: &mut Turn<'_>,
) -> Vec<(ObjectKey, EncodedState)> {
    if pull.is_here {
        return turn.replica.states_at(token, turn.store);
    }
    let of_token = came.iter().map(|(key, _)| key).filter(|key| key.token() == token);
    let here = of_token.filter_map(|key| {
        let (state, _) = turn.stored_state(key).ok()?;
        Some((key.clone(), state?))
    });
    here.collect()
}

/// The sum of these objects of one token, as a leaf's item has it.
fn sum(objects: &[(ObjectKey, EncodedState)]) -> u64 {
    objects
        .iter()
        .fold(TreeSum::default(), |sum, (key, state)| sum.plus(TreeSum::of(key, state.digest())))
        .short()
}
