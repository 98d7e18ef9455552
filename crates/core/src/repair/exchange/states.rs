//! Transfers the states of an exchange: first pulls and merges them, then pushes any result that the peer is
//! missing. (See [`crate::ring::transfer`] for moving whole partitions to other owners.)

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ExchangeMode;
use super::compare::{Differences, Pull};
use super::{MAX_STATES_BYTES, total_bytes};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::TreeSum;
use crate::object::ObjectKey;
use crate::peers::delivery::DeliveryReason;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Scan;
use crate::protocol::message::RequestId;
use crate::protocol::store::ReadPriority;
use crate::replica::{Durability, Waiter, warm_tokens};
use crate::step::{StepContext, StrongRepair};
use crate::token::{Partition, Token};

/// The number of tokens per request to a nearby peer. Kept small because client requests wait while the
/// pulled states are merged.
const PULL_BATCH_SIZE: usize = 16;
/// The maximum number of tokens per request to a distant peer.
const MAX_PULL_BATCH_SIZE: usize = 256;
/// The size that is assumed for a token's states until some have arrived.
const INITIAL_BYTES_PER_TOKEN: usize = 4 << 10;
/// No more states are requested while this many bytes are unsynced.
const MAX_UNSYNCED_BYTES: usize = 1 << 20;
/// The maximum number of concurrent Paxos rounds for strong keys.
pub(crate) const MAX_UNDECIDED_KEYS: usize = 64;
/// Leaf comparison pauses while this many tokens are waiting to be pushed.
const MAX_PUSH_BACKLOG: usize = 4096;

/// The number of tokens to push that are read ahead together, and their maximum size.
const READ_AHEAD_TOKENS: usize = 32;
const READ_AHEAD_BYTES: usize = 4 << 20;

/// An exchange's queued and in-flight transfers.
#[derive(Clone, Debug)]
pub(super) struct StateTransfer {
    id: RequestId,
    partition: Partition,
    peer: NodeId,
    to_pull: BTreeMap<Token, Pull>,
    /// Tokens that were requested.
    pulling: BTreeMap<Token, Pull>,
    to_push: VecDeque<Token>,
    /// How many of them have been read ahead.
    warm_tokens: usize,
    /// The number of tokens in the last warm-up. More may be queued while it runs.
    warming_tokens: usize,
    /// The last token's objects that didn't fit in the send window. Only keys are kept, because an object may
    /// be deleted and collected while it waits, and sending a stale state would resurrect it (safety rule
    /// 13).
    deferred: VecDeque<ObjectKey>,
    /// The sizes of the locally merged states that are not on disk yet.
    unsynced: VecDeque<usize>,
    /// The sum of `unsynced`.
    unsynced_bytes: usize,
    /// The number of strong keys with a Paxos round in progress.
    undecided: usize,
    /// States that were sent and have not been acknowledged.
    in_flight: usize,
    transferred: u64,
    /// The number of states that failed to merge locally.
    failed_pulls: u64,
    /// The strong keys whose rounds have found no majority.
    failed_rounds: u64,
    /// States that the peer did not accept.
    failed_pushes: u64,
    /// The mean size of the states in the last response.
    bytes_per_token: usize,
}

/// A response that a correct peer never sends.
#[derive(Debug)]
pub(super) struct ProtocolError;

impl StateTransfer {
    pub(super) fn new(id: RequestId, partition: Partition, peer: NodeId) -> Self {
        Self {
            id,
            partition,
            peer,
            to_pull: BTreeMap::new(),
            pulling: BTreeMap::new(),
            to_push: VecDeque::new(),
            warm_tokens: 0,
            warming_tokens: 0,
            deferred: VecDeque::new(),
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            undecided: 0,
            in_flight: 0,
            transferred: 0,
            failed_pulls: 0,
            failed_rounds: 0,
            failed_pushes: 0,
            bytes_per_token: INITIAL_BYTES_PER_TOKEN,
        }
    }

    pub(super) fn add(&mut self, diff: Differences) {
        self.to_pull.extend(diff.pull);
        self.to_push.extend(diff.push);
    }

    /// Whether the transfer backlog is small enough to compare more leaves.
    pub(super) fn wants_more(&self, scale: usize) -> bool {
        self.to_pull.len() < batch_size(scale) && self.to_push.len() < MAX_PUSH_BACKLOG
    }

    pub(super) fn has_tokens_to_pull(&self) -> bool {
        !self.to_pull.is_empty()
    }

    /// Estimates the size of the response to a request for `tokens` tokens.
    pub(super) fn expected_bytes(&self, tokens: usize) -> usize {
        MAX_STATES_BYTES.max(self.bytes_per_token).min(tokens * self.bytes_per_token)
    }

    /// Takes the next batch of tokens to request, with about `max_bytes` at most, and marks them as in flight.
    pub(super) fn next_to_pull(&mut self, scale: usize, max_bytes: usize) -> Vec<Token> {
        let count = (max_bytes / self.bytes_per_token).clamp(1, batch_size(scale));
        let next: Vec<_> = std::iter::from_fn(|| self.to_pull.pop_first()).take(count).collect();
        self.pulling.extend(next.iter().copied());
        next.into_iter().map(|(token, _)| token).collect()
    }

    /// Whether the disk and the Paxos rounds are keeping up with the received states.
    pub(super) fn is_keeping_up(&self, cx: &StepContext<'_>) -> bool {
        self.unsynced_bytes < MAX_UNSYNCED_BYTES
            && self.undecided + cx.undecided.len() < MAX_UNDECIDED_KEYS
            && cx.undecided.iter().map(|repair| repair.bytes).sum::<usize>()
                < StrongRepair::MAX_BYTES
    }

    /// Merges the peer's states for the first `token_count` tokens of a request. The limits on client writes
    /// don't apply here.
    pub(super) fn on_states(
        &mut self,
        requested: &[Token],
        token_count: u32,
        states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        cx: &mut StepContext<'_>,
    ) -> Result<(), ProtocolError> {
        let token_count = token_count as usize;
        if token_count == 0 || token_count > requested.len() {
            return Err(ProtocolError);
        }
        let tokens: BTreeSet<Token> = requested[..token_count].iter().copied().collect();
        if states.iter().any(|(key, _)| !tokens.contains(&key.token())) {
            return Err(ProtocolError);
        }
        self.bytes_per_token = (total_bytes(&states) as usize / token_count).max(1);
        let (states, strong_tokens) = self.merge_all(states, round, cx);
        for &token in requested {
            let Some(pull) = self.pulling.remove(&token) else { continue };
            if !tokens.contains(&token) {
                self.to_pull.insert(token, pull);
                continue;
            }
            if strong_tokens.contains(&token) {
                continue;
            }
            let ours = local_states(token, pull, &states, cx);
            if ours.is_none_or(|ours| !ours.is_empty() && sum(&ours) != pull.their_sum) {
                self.to_push.push_back(token);
            }
        }
        Ok(())
    }

    /// Merges the peer's states, except for strong keys that need a Paxos round. Returns the merged states,
    /// and the tokens of those strong keys.
    pub(super) fn merge_all(
        &mut self,
        mut states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        cx: &mut StepContext<'_>,
    ) -> (Vec<(ObjectKey, EncodedState)>, BTreeSet<Token>) {
        // Only a node that has lost its data may accept a strong key's state from a single owner.
        let is_lost = cx.readable.is_lost(self.partition);
        let mut strong_tokens = BTreeSet::new();
        for (key, state) in states.extract_if(.., |(_, state)| state.is_strong() && !is_lost) {
            strong_tokens.insert(key.token());
            self.repair_strong_key(key, &state, cx);
        }
        // A state from before a collection round must not resurrect collected data (rule 13).
        if round < cx.replica.rounds.get(self.partition) {
            self.failed_pulls += states.len() as u64;
        } else {
            for (key, state) in &states {
                self.merge(key, state, cx);
            }
        }
        (states, strong_tokens)
    }

    /// Starts a Paxos round for a strong key, which brings all owners up to date.
    fn repair_strong_key(
        &mut self,
        key: ObjectKey,
        state: &EncodedState,
        cx: &mut StepContext<'_>,
    ) {
        self.undecided += 1;
        cx.undecided.push(StrongRepair { key, task: self.id, bytes: state.as_bytes().len() });
    }

    /// Handles the end of a Paxos round. `by_majority` is false if no majority was reachable.
    pub(super) fn on_decided(&mut self, by_majority: bool) {
        self.undecided = self.undecided.checked_sub(1).expect("each round ends once");
        self.failed_rounds += u64::from(!by_majority);
        self.transferred += u64::from(by_majority);
    }

    fn merge(&mut self, key: &ObjectKey, state: &EncodedState, cx: &mut StepContext<'_>) {
        let waiter = Waiter::Coordinator(self.id);
        match cx.replica.repair(key, state, waiter, cx.store, cx.out) {
            Ok(Durability::OnDisk) => {}
            Ok(Durability::Pending) => {
                self.unsynced.push_back(state.as_bytes().len());
                self.unsynced_bytes += state.as_bytes().len();
                self.record_transfer(state.as_bytes().len(), cx);
            }
            Err(_) => self.failed_pulls += 1,
        }
    }

    /// Sends the states that the peer is missing, while there is capacity. Returns how many were sent.
    pub(super) fn push(&mut self, mode: ExchangeMode, cx: &mut StepContext<'_>) -> usize {
        let before = self.in_flight;
        while self.has_more_to_push() && self.has_capacity(cx) {
            let Some(states) = self.next_to_push(cx) else { break };
            for (key, state) in states {
                if self.has_capacity(cx) {
                    self.push_state(mode, key, &state, cx);
                } else {
                    self.deferred.push_back(key);
                }
            }
        }
        self.in_flight - before
    }

    fn has_more_to_push(&self) -> bool {
        !self.to_push.is_empty() || !self.deferred.is_empty()
    }

    fn has_capacity(&self, cx: &mut StepContext<'_>) -> bool {
        self.undecided < MAX_UNDECIDED_KEYS
            && cx.may_deliver(self.peer, DeliveryReason::Task(self.id))
    }

    /// Takes the next deferred key or queued token, and reads its current states.
    fn next_to_push(&mut self, cx: &mut StepContext<'_>) -> Option<Vec<(ObjectKey, EncodedState)>> {
        let deferred = self.deferred.pop_front();
        if deferred.is_none() {
            self.warm_tokens = self.read_ahead(cx).checked_sub(1)?;
        }
        let token = deferred.as_ref().map(ObjectKey::token).or_else(|| self.to_push.pop_front())?;
        let states = read_token(token, cx);
        self.failed_pushes += u64::from(states.is_none());
        let mut states = states.unwrap_or_default();
        states.retain(|(key, _)| deferred.as_ref().is_none_or(|deferred| deferred == key));
        Some(states)
    }

    /// Returns how many of the tokens to push can be read without the disk.
    fn read_ahead(&mut self, cx: &mut StepContext<'_>) -> usize {
        if self.warm_tokens > 0 {
            return self.warm_tokens;
        }
        let warmup = || {
            let tokens = self.to_push.iter().copied().take(READ_AHEAD_TOKENS);
            self.warming_tokens = tokens.len();
            warm_tokens(ReadPriority::Repair, tokens.collect(), READ_AHEAD_BYTES)
        };
        // If reading ahead is disabled, there is no warm-up.
        if cx.is_cached(Scan::Push(self.id), warmup) { self.warming_tokens.max(1) } else { 0 }
    }

    fn push_state(
        &mut self,
        mode: ExchangeMode,
        key: ObjectKey,
        state: &EncodedState,
        cx: &mut StepContext<'_>,
    ) {
        if state.is_strong() {
            // A handover needs no Paxos round: the new owners received all decided states before they started
            // to vote without the old ones. A node that is being refilled skips it too, because it has no
            // vote, so there may be no majority.
            if mode != ExchangeMode::HandOver && !cx.readable.is_lost(self.partition) {
                self.repair_strong_key(key, state, cx);
            }
            return;
        }
        let round = cx.replica.rounds.get(self.partition);
        if cx.deliver(round, self.peer, &key, state, DeliveryReason::Task(self.id)) {
            cx.counts.exchanged_bytes += state.as_bytes().len() as u64;
            self.in_flight += 1;
        } else {
            self.failed_pushes += 1;
        }
    }

    /// Records that the oldest unsynced state is on disk.
    pub(super) fn on_synced(&mut self) {
        self.unsynced_bytes -= self.unsynced.pop_front().expect("each merge is synced once");
    }

    /// Records that a pushed state is on the peer's disk.
    pub(super) fn on_delivered(&mut self, cx: &mut StepContext<'_>) {
        self.in_flight = self.in_flight.checked_sub(1).expect("each delivery ends once");
        self.record_transfer(0, cx);
    }

    /// Records that a pushed state did not arrive.
    pub(super) fn on_delivery_failed(&mut self) {
        self.in_flight = self.in_flight.checked_sub(1).expect("each delivery ends once");
        self.failed_pushes += 1;
    }

    fn record_transfer(&mut self, bytes: usize, cx: &mut StepContext<'_>) {
        self.transferred += 1;
        cx.counts.exchanged_objects += 1;
        cx.counts.exchanged_bytes += bytes as u64;
    }

    /// Whether the exchange is waiting for a disk sync or a Paxos round.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unsynced.is_empty() || self.undecided > 0
    }

    /// The number of states in flight to the peer.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn is_finished(&self) -> bool {
        self.to_pull.is_empty()
            && !self.has_more_to_push()
            && self.in_flight == 0
            && !self.is_waiting()
    }

    /// Whether all requested states are on the local disk.
    pub(super) fn pulled_all(&self) -> bool {
        self.pulled_all_plain() && self.failed_rounds == 0
    }

    /// Like [`Self::pulled_all`], but ignores strong keys.
    pub(super) fn pulled_all_plain(&self) -> bool {
        self.failed_pulls == 0
            && self.to_pull.is_empty()
            && self.pulling.is_empty()
            && !self.is_waiting()
    }

    /// Whether the peer has accepted everything that was sent.
    pub(super) fn pushed_all(&self) -> bool {
        self.failed_pushes == 0
    }

    pub(super) fn transferred(&self) -> u64 {
        self.transferred
    }
}

fn batch_size(scale: usize) -> usize {
    (PULL_BATCH_SIZE * scale).min(MAX_PULL_BATCH_SIZE)
}

/// The local objects of a token, except quarantined ones. Returns `None` after a read error that may pass.
fn read_token(token: Token, cx: &mut StepContext<'_>) -> Option<Vec<(ObjectKey, EncodedState)>> {
    let states = cx.replica.rows(cx.store).states_at(token).ok()?;
    cx.replica.quarantine_suspects(cx.store, cx.out).then_some(states)
}

/// The local objects of a token after the merge. If there were none before, the received objects are looked
/// up by key, which saves a store seek per object during a refill.
fn local_states(
    token: Token,
    pull: Pull,
    received: &[(ObjectKey, EncodedState)],
    cx: &mut StepContext<'_>,
) -> Option<Vec<(ObjectKey, EncodedState)>> {
    if pull.exists_locally {
        return read_token(token, cx);
    }
    let keys = received.iter().map(|(key, _)| key).filter(|key| key.token() == token);
    let states = keys.filter_map(|key| {
        let (state, _) = cx.stored_state(key).ok()?;
        Some((key.clone(), state?))
    });
    Some(states.collect())
}

/// The sum of one token's objects, in the form used by a leaf item.
fn sum(objects: &[(ObjectKey, EncodedState)]) -> u64 {
    objects
        .iter()
        .fold(TreeSum::default(), |sum, (key, state)| {
            sum.plus(TreeSum::for_object(key, state.digest()))
        })
        .low_bits()
}
