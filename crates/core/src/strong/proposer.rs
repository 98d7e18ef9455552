//! Executes the reads and writes of one key on the proposing node.
//!
//! Queued writes are batched into the next accept, and queued reads share one request to the owners. A
//! partially accepted write is completed by the next proposer that sees it, which uses it as the base of its
//! own write.

mod read;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::write::{ApplyOutcome, Refusal, Write};
use super::{EncodedStrong, PaxosRequest, PaxosResponse};
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::{Ballot, Content, StrongState, WriteRecord};
use crate::time::{ClockOrigin, Deadline, Instant, Now, WallTime};
use read::{ReadAttempt, Scope};

/// The maximum number of writes in one accept. All of them must fit in the state's list of recent writes.
const MAX_BATCH_WRITES: usize = StrongState::MAX_RECENT_WRITES;
/// The largest value that is cached for the next write. After a larger value, the next write starts with a
/// prepare.
const MAX_CACHED_BYTES: usize = 4 << 10;
/// How long to wait for the owners before retrying.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
/// For a legacy object, how long to wait for the remaining owners after a majority has responded. They may
/// have more siblings.
const LEGACY_TIMEOUT: Duration = Duration::from_millis(50);
/// The maximum backoff after a conflict with another proposer.
const MAX_BACKOFF: Duration = Duration::from_millis(500);
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(5);

/// The time allowed for sending a state, at about 13 Mbit/s. A retry discards late responses, so without it a large value
/// would never cross a slow link.
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(40 * (bytes >> 16) as u64).min(MAX_TRANSFER_TIME)
}

/// A request for the key. Its outcome is reported under the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub id: u64,
    /// A write is not proposed after this, since its client may have moved on.
    pub deadline: Deadline,
    pub work: Work,
}

impl Request {
    fn timed_out(&self) -> (u64, Outcome) {
        self.failed(Outcome::Unavailable)
    }

    /// Fails with `refusal`, or as indeterminate if an earlier attempt may have succeeded.
    fn failed(&self, refusal: Outcome) -> (u64, Outcome) {
        match &self.work {
            Work::Write(write) if write.may_be_applied => (self.id, Outcome::Indeterminate),
            _ => (self.id, refusal),
        }
    }

    fn is_from_client(&self) -> bool {
        self.work != Work::Repair
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each write an allocation")]
pub enum Work {
    Read,
    /// A read that also updates every owner that responds.
    Repair,
    Write(Write),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key's state, which a majority has on disk. After a write, this is its result.
    Done(StrongState),
    /// The write was already applied by a request with the same write id.
    AlreadyApplied(WriteRecord),
    /// The write was refused and changed nothing.
    Refused(Refusal, StrongState),
    /// The write may have been applied, or may still be applied later.
    Indeterminate,
    /// The write may have been applied, but its record is gone: it is too old, or too many writes have
    /// followed.
    Forgotten,
    /// No majority responded, and nothing was written.
    Unavailable,
    /// The value has expired by this node's clock, but other clocks disagree. Nothing was written.
    ClocksDisagree,
}

/// A request to send to owners. Their responses carry its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub id: u64,
    pub to: NodeSet,
    pub request: PaxosRequest,
}

/// The requests to send and the outcomes to report after an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    pub outgoing: Vec<Outgoing>,
    pub outcomes: Vec<(u64, Outcome)>,
}

/// Executes this node's requests for one key.
#[derive(Clone, Debug)]
pub struct Proposer {
    me: NodeId,
    /// A majority of each set must respond. There are two sets while the key's partition is moving.
    owners: Vec<NodeSet>,
    /// The highest round seen so far.
    highest_round: u64,
    /// The ballot that a majority has promised for the next write, and that write's base state.
    prepared: Option<(Ballot, StrongState)>,
    /// Requests that only need a read, unless a partially accepted write is found.
    queued_reads: Vec<Request>,
    queued_repairs: Vec<Request>,
    queued_writes: VecDeque<Request>,
    active_read: Option<ReadAttempt>,
    active_repair: Option<ReadAttempt>,
    active_write: Option<WriteAttempt>,
    last_rpc_id: u64,
    /// The round trip to the most distant owner, which extends the timeouts.
    pub round_trip: Duration,
    /// The [`transfer_time`] of the largest state since the proposer was last idle or successful, which extends them too.
    transfer_time: Duration,
    /// The latest message whose attempt has timed out, until a response shows that the owners were only slow.
    timed_out: Option<u64>,
    /// Repairs only delete values that have expired by this time (safety rule 25).
    pub safe_time: WallTime,
    /// See [`Now::undisputed_time`].
    pub dissent: Option<ClockOrigin>,
    /// When the key's bucket was last dropped.
    pub dropped_at: Option<WallTime>,
}

#[derive(Clone, Debug)]
struct WriteAttempt {
    rpc_id: u64,
    /// When the attempt expires.
    deadline: Instant,
    retry: Retry,
    ballot: Ballot,
    requests: Vec<Request>,
    outbid_by: NodeSet,
    retries: u32,
    phase: Phase,
}

/// When to retry an attempt that has not completed.
#[derive(Clone, Copy, Debug)]
enum Retry {
    /// Waits for responses, so large states get more time.
    Timeout(Instant),
    At(Instant),
}

impl Retry {
    fn due_at(self, transfer_time: Duration) -> Instant {
        match self {
            Self::Timeout(at) => at.after(transfer_time),
            Self::At(at) => at,
        }
    }

    fn advance_to(&mut self, at: Instant) {
        *self = Self::At(self.due_at(Duration::ZERO).min(at));
    }
}

/// The result of a successful prepare phase.
struct Promised {
    ballot: Ballot,
    /// The newest state among the majority that promised.
    base: StrongState,
    /// Whether a majority has `base` on disk, so that it can be returned without an accept.
    is_committed: bool,
}

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each key that is being written")]
enum Phase {
    Preparing(BTreeMap<NodeId, (StrongState, bool)>),
    Accepting {
        state: StrongState,
        next: Ballot,
        outcomes: Vec<Outcome>,
        accepted_by: NodeSet,
    },
    /// Waits before the next attempt.
    Backoff,
}

/// The deadline of an attempt that starts now. It bounds how long a proposer can count responses that an
/// owner sent before losing its store (safety rule 19, lost data).
fn attempt_deadline(now: Now) -> Instant {
    now.instant.after(Deadline::MAX_TIMEOUT)
}

impl Proposer {
    /// Creates the proposer of node `me`. All rounds up to `highest_round` are already promised.
    pub fn new(me: NodeId, owners: Vec<NodeSet>, highest_round: u64) -> Self {
        Self {
            me,
            owners,
            highest_round,
            prepared: None,
            queued_reads: Vec::new(),
            queued_repairs: Vec::new(),
            queued_writes: VecDeque::new(),
            active_read: None,
            active_repair: None,
            active_write: None,
            last_rpc_id: 0,
            round_trip: Duration::ZERO,
            transfer_time: Duration::ZERO,
            timed_out: None,
            safe_time: WallTime::default(),
            dissent: None,
            dropped_at: None,
        }
    }

    /// Whether no request is queued or in progress.
    pub fn is_idle(&self) -> bool {
        self.queued_reads.is_empty()
            && self.queued_repairs.is_empty()
            && self.queued_writes.is_empty()
            && self.active_read.is_none()
            && self.active_repair.is_none()
            && self.active_write.is_none()
    }

    /// The highest round seen so far.
    pub fn highest_round(&self) -> u64 {
        self.highest_round
    }

    /// When to call [`Self::on_timer`] next.
    pub fn next_timer(&self) -> Option<Instant> {
        let reads = self.active_read.iter().chain(&self.active_repair).map(|attempt| attempt.retry);
        let retries = reads.chain(self.active_write.as_ref().map(|attempt| attempt.retry));
        retries.map(|retry| retry.due_at(self.transfer_time)).min()
    }

    /// Extends the timeouts for a state of this size.
    pub fn expect_bytes(&mut self, bytes: usize) {
        self.transfer_time = self.transfer_time.max(transfer_time(bytes));
    }

    pub fn request(&mut self, request: Request, draw: u64, now: Now, step: &mut Step) {
        if self.is_idle() {
            self.transfer_time = Duration::ZERO;
            self.timed_out = None;
        }
        match &request.work {
            Work::Read => self.queued_reads.push(request),
            Work::Repair => self.queued_repairs.push(request),
            // The write's condition will probably fail. A read is enough to confirm that, unless it finds a
            // partially accepted write.
            Work::Write(write) if self.would_refuse(write, now) => self.queued_reads.push(request),
            Work::Write(_) => self.queued_writes.push_back(request),
        }
        self.start_queued(draw, now, step);
    }

    /// Whether `write` would be refused, assuming that this node made the latest write.
    fn would_refuse(&self, write: &Write, now: Now) -> bool {
        self.prepared.as_ref().filter(|_| write.may_be_refused()).is_some_and(|(_, base)| {
            let outcome = write.apply(&mut base.clone(), 0, now.wall);
            !base.has_expired(now.wall) && matches!(outcome, ApplyOutcome::Refused(_))
        })
    }

    /// Handles an owner's response.
    pub fn on_response(
        &mut self,
        from: NodeId,
        rpc_id: u64,
        response: PaxosResponse,
        draw: u64,
        now: Now,
        step: &mut Step,
    ) {
        match &response {
            PaxosResponse::Outbid(ballot) => {
                self.highest_round = self.highest_round.max(ballot.round);
            }
            PaxosResponse::State { state, .. } => self.expect_bytes(state.bytes()),
            _ => {}
        }
        if self.timed_out.take_if(|timed_out| rpc_id <= *timed_out).is_some() {
            // A queue on the link has outgrown the timeout, so every retry would discard its responses too.
            self.double_timeouts();
        }
        if self.active_write.as_ref().is_some_and(|attempt| attempt.rpc_id == rpc_id) {
            self.on_write_response(from, response, draw, now, step);
        } else {
            self.on_read_response(from, rpc_id, response, now, step);
        }
        self.start_queued(draw, now, step);
    }

    /// Retries the attempts that have timed out.
    pub fn on_timer(&mut self, draw: u64, now: Now, step: &mut Step) {
        self.on_read_timer(now, step);
        if let Some(attempt) = self
            .active_write
            .take_if(|attempt| attempt.retry.due_at(self.transfer_time) <= now.instant)
        {
            match (&attempt.phase, attempt.retry) {
                // The owners' syncs may take longer than the timeout.
                (Phase::Accepting { .. }, Retry::Timeout(_)) => self.double_timeouts(),
                (_, Retry::Timeout(_)) => self.timed_out = Some(attempt.rpc_id),
                (_, Retry::At(_)) => {}
            }
            self.prepare(attempt.requests, attempt.retries + 1, draw, now, step);
        }
        self.start_queued(draw, now, step);
    }

    fn double_timeouts(&mut self) {
        self.transfer_time = MAX_TRANSFER_TIME.min(2 * self.transfer_time + RESPONSE_TIMEOUT);
    }

    /// Updates the key's owners. A change voids the promises of the previous owners.
    pub fn set_owners(&mut self, owners: Vec<NodeSet>, draw: u64, now: Now, step: &mut Step) {
        if self.owners != owners {
            self.owners = owners;
            self.prepared = None;
            self.restart(draw, now, step);
        }
    }

    /// Restarts all attempts.
    pub fn restart(&mut self, draw: u64, now: Now, step: &mut Step) {
        for attempt in [self.active_read.take(), self.active_repair.take()].into_iter().flatten() {
            self.retry_read(attempt, now, step);
        }
        if let Some(attempt) = self.active_write.take() {
            self.prepare(attempt.requests, attempt.retries, draw, now, step);
        }
        self.start_queued(draw, now, step);
    }

    /// Cancels a request whose caller is no longer waiting.
    pub fn cancel(&mut self, id: u64, step: &mut Step) {
        let is_target = |request: &Request| request.id == id;
        let reads = [&mut self.active_read, &mut self.active_repair].into_iter().flatten();
        let mut lists: Vec<&mut Vec<Request>> =
            reads.map(|attempt| &mut attempt.requests).collect();
        lists.extend([&mut self.queued_reads, &mut self.queued_repairs]);
        let mut removed = None;
        for list in lists {
            removed = removed.or(list.extract_if(.., |request| is_target(request)).next());
        }
        if let Some(index) = self.queued_writes.iter().position(is_target) {
            removed = self.queued_writes.remove(index);
        }
        if let Some(attempt) = &mut self.active_write
            && let Some(index) = attempt.requests.iter().position(is_target)
        {
            // An accept in flight has one outcome per request, in the same order.
            if let Phase::Accepting { outcomes, .. } = &mut attempt.phase {
                outcomes.remove(index);
            }
            removed = Some(attempt.requests.remove(index));
        }
        step.outcomes.extend(removed.as_ref().map(Request::timed_out));
    }

    /// Starts an attempt for each queue that has requests and no attempt in progress.
    fn start_queued(&mut self, draw: u64, now: Now, step: &mut Step) {
        if self.active_read.is_none() && !self.queued_reads.is_empty() {
            let requests = std::mem::take(&mut self.queued_reads);
            self.active_read = Some(self.read(Scope::Majority, requests, now, step));
        }
        if self.active_repair.is_none() && !self.queued_repairs.is_empty() {
            let requests = std::mem::take(&mut self.queued_repairs);
            self.active_repair = Some(self.read(Scope::All, requests, now, step));
        }
        if self.active_write.is_none() && !self.queued_writes.is_empty() {
            let count = self.queued_writes.len().min(MAX_BATCH_WRITES);
            let requests = self.queued_writes.drain(..count).collect();
            match self.prepared.take() {
                // Another node may have written since `base` was cached. Only a successful accept phase rules
                // that out.
                Some((ballot, base)) => {
                    let promised = Promised { ballot, base, is_committed: false };
                    self.decide(requests, 0, promised, now, step);
                }
                None => self.prepare(requests, 0, draw, now, step),
            }
        }
    }

    fn send(&mut self, to: NodeSet, request: PaxosRequest, step: &mut Step) -> u64 {
        self.last_rpc_id += 1;
        step.outgoing.push(Outgoing { id: self.last_rpc_id, to, request });
        self.last_rpc_id
    }

    fn all_owners(&self) -> NodeSet {
        match &self.owners[..] {
            [settled] => settled.clone(),
            moving => moving.iter().flat_map(|owners| owners.iter().copied()).collect(),
        }
    }

    fn prepare(
        &mut self,
        requests: Vec<Request>,
        retries: u32,
        draw: u64,
        now: Now,
        step: &mut Step,
    ) {
        if requests.is_empty() {
            // All requests were cancelled. The next proposer completes any partially accepted write.
            return;
        }
        self.highest_round += 1;
        let ballot = Ballot { round: self.highest_round, draw };
        let rpc_id = self.send(self.all_owners(), PaxosRequest::Prepare(ballot), step);
        let phase = Phase::Preparing(BTreeMap::new());
        self.start_write_attempt(rpc_id, ballot, requests, retries, phase, now);
    }

    fn start_write_attempt(
        &mut self,
        rpc_id: u64,
        ballot: Ballot,
        requests: Vec<Request>,
        retries: u32,
        phase: Phase,
        now: Now,
    ) {
        let (deadline, retry_at) =
            (attempt_deadline(now), now.instant.after(self.round_trip + RESPONSE_TIMEOUT));
        let outbid_by = NodeSet::default();
        let attempt = WriteAttempt {
            rpc_id,
            deadline,
            retry: Retry::Timeout(retry_at),
            ballot,
            requests,
            outbid_by,
            retries,
            phase,
        };
        self.active_write = Some(attempt);
    }

    /// Whether `contains` holds for a majority of each set of owners.
    fn is_majority(&self, contains: impl Fn(&NodeId) -> bool) -> bool {
        let has_majority = |owners: &NodeSet| {
            owners.iter().filter(|owner| contains(owner)).count() > owners.len() / 2
        };
        self.owners.iter().all(has_majority)
    }

    /// Whether `contains` holds for all owners.
    fn covers_all_owners(&self, contains: impl Fn(&NodeId) -> bool) -> bool {
        self.owners.iter().all(|owners| owners.iter().all(&contains))
    }

    fn on_write_response(
        &mut self,
        from: NodeId,
        response: PaxosResponse,
        draw: u64,
        now: Now,
        step: &mut Step,
    ) {
        let Some(mut attempt) = self.active_write.take() else { return };
        if now.instant >= attempt.deadline {
            return self.prepare(attempt.requests, attempt.retries, draw, now, step);
        }
        match (response, &mut attempt.phase) {
            (PaxosResponse::Outbid(_), _) => {
                attempt.outbid_by.insert(from);
                // The remaining owners may be down.
                attempt.retry.advance_to(attempt.deadline);
                let may_accept = |owner: &NodeId| !attempt.outbid_by.contains(owner);
                if !self.is_majority(may_accept) {
                    if attempt.retries == 0 {
                        // Usually this node has just missed some rounds, so retry without a backoff.
                        return self.prepare(attempt.requests, 1, draw, now, step);
                    }
                    attempt.retry = Retry::At(now.instant.after(backoff(attempt.retries, draw)));
                    self.highest_round += rounds_during_backoff(attempt.retries);
                    attempt.phase = Phase::Backoff;
                    // Ignore late responses to the failed attempt.
                    attempt.rpc_id = 0;
                }
            }
            (PaxosResponse::State { state, is_durable }, Phase::Preparing(responses)) => {
                responses.insert(from, (state, is_durable));
                if self.is_majority(|owner| responses.contains_key(owner)) {
                    let states = responses.values().map(|(state, _)| state);
                    let base =
                        StrongState::newest(states.clone(), now.undisputed_time(self.dissent));
                    let is_legacy =
                        base.ballot.round == 0 && states.clone().any(StrongState::is_legacy);
                    // The first attempt is usually outbid, so the second one also waits for all owners.
                    if is_legacy
                        && attempt.retries < 2
                        && !self.covers_all_owners(|owner| responses.contains_key(owner))
                    {
                        attempt
                            .retry
                            .advance_to(now.instant.after(self.round_trip + LEGACY_TIMEOUT));
                        self.active_write = Some(attempt);
                        return;
                    }
                    let has_base = |owner: &NodeId| {
                        responses
                            .get(owner)
                            .is_some_and(|(state, durable)| *durable && state.ballot == base.ballot)
                    };
                    let is_committed = self.is_majority(has_base);
                    let WriteAttempt { ballot, requests, retries, .. } = attempt;
                    let promised = Promised { ballot, base, is_committed };
                    return self.decide(requests, retries, promised, now, step);
                }
            }
            (PaxosResponse::Accepted, Phase::Accepting { state, next, outcomes, accepted_by }) => {
                accepted_by.insert(from);
                if self.is_majority(|owner| accepted_by.contains(owner)) {
                    let ids = attempt.requests.iter().map(|request| request.id);
                    step.outcomes.extend(ids.zip(outcomes.drain(..)));
                    self.transfer_time = transfer_time(state.bytes());
                    let is_small = state.bytes() <= MAX_CACHED_BYTES;
                    self.prepared = is_small.then(|| (*next, std::mem::take(state)));
                    return;
                }
            }
            _ => {}
        }
        self.active_write = Some(attempt);
    }

    /// Whether the value has expired and must be deleted before serving `requests`. Client requests use this
    /// node's clock, and repairs use the safe time.
    fn must_delete(&self, state: &StrongState, requests: &[Request], now: Now) -> bool {
        state.has_expired(now.wall)
            && (requests.iter().any(Request::is_from_client) || state.has_expired(self.safe_time))
    }

    /// Applies `requests` to the base state and, if needed, starts the accept phase.
    fn decide(
        &mut self,
        mut requests: Vec<Request>,
        retries: u32,
        promised: Promised,
        now: Now,
        step: &mut Step,
    ) {
        let Promised { ballot, base, is_committed } = promised;
        // If the process was paused, responses may be handled before overdue timers.
        let expired = requests.extract_if(.., |request| request.deadline.is_expired(now.instant));
        step.outcomes.extend(expired.map(|request| request.timed_out()));
        if base.has_expired(now.wall) && !base.has_expired(now.undisputed_time(self.dissent)) {
            let refused = requests.extract_if(.., |request| request.is_from_client());
            step.outcomes.extend(refused.map(|request| request.failed(Outcome::ClocksDisagree)));
        }
        let mut state = base.clone();
        let mut version = ballot.round;
        if self.must_delete(&state, &requests, now) {
            state.replace(Content::Tombstone);
            (state.version, state.written_at) = (version, now.wall);
            version += 1;
        }
        let mut outcomes = Vec::with_capacity(requests.len());
        for request in &requests {
            let Work::Write(write) = &request.work else {
                outcomes.push(Outcome::Done(state.clone()));
                continue;
            };
            if self.dropped_at.is_some_and(|time| write.is_overtaken(&state, time)) {
                outcomes.push(Outcome::Forgotten);
                continue;
            }
            outcomes.push(match write.apply(&mut state, version, now.wall) {
                ApplyOutcome::Applied => {
                    version = version.max(state.version + 1);
                    Outcome::Done(state.clone())
                }
                ApplyOutcome::AlreadyApplied(record) => Outcome::AlreadyApplied(record),
                ApplyOutcome::Refused(refusal) => Outcome::Refused(refusal, state.clone()),
                ApplyOutcome::Unknown => Outcome::Forgotten,
            });
        }
        let is_changed = state != base;
        if is_changed && ballot.round <= base.version {
            // The new version must be above the old one.
            self.highest_round = self.highest_round.max(base.version);
            return self.prepare(requests, retries, ballot.draw, now, step);
        }
        if !is_changed && is_committed {
            let ids = requests.iter().map(|request| request.id);
            step.outcomes.extend(ids.zip(outcomes));
            return;
        }
        for (request, outcome) in requests.iter_mut().zip(&outcomes) {
            if let (Work::Write(write), Outcome::Done(_)) = (&mut request.work, outcome) {
                write.may_be_applied = true;
            }
        }
        state.ballot = ballot;
        self.expect_bytes(state.bytes());
        self.highest_round = self.highest_round.max(ballot.round).max(state.version) + 1;
        let next = Ballot { round: self.highest_round, draw: ballot.draw };
        let request = PaxosRequest::Accept { state: EncodedStrong::from_state(&state), next };
        let rpc_id = self.send(self.all_owners(), request, step);
        let accepted_by = NodeSet::default();
        let phase = Phase::Accepting { state, next, outcomes, accepted_by };
        self.start_write_attempt(rpc_id, ballot, requests, retries, phase, now);
    }
}

/// A random backoff that grows exponentially with the number of retries.
fn backoff(retries: u32, draw: u64) -> Duration {
    let max_delay = Duration::from_millis(8).saturating_mul(1 << retries.min(8)).min(MAX_BACKOFF);
    Duration::from_micros(draw % (max_delay.as_micros() as u64).max(1))
}

/// How many rounds a busy competitor may use during a backoff. A proposer skips them, or it would be outbid for ever.
fn rounds_during_backoff(retries: u32) -> u64 {
    128 << retries.min(6)
}
