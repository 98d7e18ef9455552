//! Reads, which check whether a majority has the same state on disk.
//!
//! If so, that state is the result, and nothing is written or promised. If the owners differ, a write is
//! probably in progress, so the read is retried after a short delay. If there is still no majority for any state, a write was only
//! partially accepted, and is completed first.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    ApplyOutcome, LEGACY_TIMEOUT, Outcome, Proposer, RESPONSE_TIMEOUT, Request, Retry, Step, Work,
    attempt_deadline,
};
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::{Ballot, StrongState};
use crate::strong::{EncodedStrong, PaxosRequest, PaxosResponse};
use crate::time::{Instant, Now};

/// The maximum number of attempts while the owners differ.
const MAX_ATTEMPTS: u32 = 3;
/// The delay before the first retry. It doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// How many owners must respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Majority,
    /// All owners that respond in time.
    All,
}

#[derive(Clone, Debug)]
pub(super) struct ReadAttempt {
    rpc_id: u64,
    scope: Scope,
    /// When the attempt expires.
    deadline: Instant,
    /// When to stop waiting for the remaining owners.
    pub(super) retry: Retry,
    retries: u32,
    /// Whether full states were requested from all owners.
    wants_full_states: bool,
    pub(super) requests: Vec<Request>,
    responses: BTreeMap<NodeId, OwnerState>,
    repaired_owners: NodeSet,
}

/// An owner's response: the full state, or only its ballot.
#[derive(Clone, Debug)]
struct OwnerState {
    ballot: Ballot,
    state: Option<StrongState>,
}

impl Proposer {
    pub(super) fn read(
        &mut self,
        scope: Scope,
        requests: Vec<Request>,
        now: Now,
        step: &mut Step,
    ) -> ReadAttempt {
        self.start_read(scope, requests, 0, false, now, step)
    }

    /// Requests the owners' states. If this node is an owner, ballots from the others are usually enough.
    fn start_read(
        &mut self,
        scope: Scope,
        requests: Vec<Request>,
        retries: u32,
        wants_full_states: bool,
        now: Now,
        step: &mut Step,
    ) -> ReadAttempt {
        let mut others = self.all_owners();
        let is_owner = others.remove(self.me);
        let wants_full_states = wants_full_states || !is_owner;
        let request = if wants_full_states { PaxosRequest::Read } else { PaxosRequest::ReadBallot };
        let rpc_id = self.send(others, request, step);
        if is_owner {
            let to = NodeSet::from_iter([self.me]);
            step.outgoing.push(super::Outgoing { id: rpc_id, to, request: PaxosRequest::Read });
        }
        ReadAttempt {
            rpc_id,
            scope,
            deadline: attempt_deadline(now),
            retry: Retry::Timeout(now.instant.after(self.round_trip + RESPONSE_TIMEOUT)),
            retries,
            wants_full_states,
            requests,
            responses: BTreeMap::new(),
            repaired_owners: NodeSet::default(),
        }
    }

    /// Retries a read attempt.
    pub(super) fn retry_read(&mut self, attempt: ReadAttempt, now: Now, step: &mut Step) {
        let ReadAttempt { scope, requests, retries, wants_full_states, .. } = attempt;
        if requests.is_empty() {
            return;
        }
        let attempt = self.start_read(scope, requests, retries, wants_full_states, now, step);
        self.store_attempt(attempt);
    }

    fn store_attempt(&mut self, attempt: ReadAttempt) {
        match attempt.scope {
            Scope::Majority => self.active_read = Some(attempt),
            Scope::All => self.active_repair = Some(attempt),
        }
    }

    pub(super) fn on_read_response(
        &mut self,
        from: NodeId,
        rpc_id: u64,
        response: PaxosResponse,
        now: Now,
        step: &mut Step,
    ) {
        let is_target = |attempt: &mut ReadAttempt| attempt.rpc_id == rpc_id;
        let attempt =
            self.active_read.take_if(is_target).or_else(|| self.active_repair.take_if(is_target));
        let Some(mut attempt) = attempt else { return };
        if now.instant >= attempt.deadline {
            return self.retry_read(attempt, now, step);
        }
        let owner_state = match response {
            PaxosResponse::State { state, .. } => {
                OwnerState { ballot: state.ballot, state: Some(state) }
            }
            PaxosResponse::Ballot(ballot) => OwnerState { ballot, state: None },
            PaxosResponse::Accepted | PaxosResponse::Outbid(_) => {
                return self.store_attempt(attempt);
            }
        };
        attempt.responses.insert(from, owner_state);
        self.advance_read(attempt, false, now, step);
    }

    /// Advances the reads whose timers have expired.
    pub(super) fn on_read_timer(&mut self, now: Now, step: &mut Step) {
        let transfer_time = self.transfer_time;
        let is_due = |attempt: &mut ReadAttempt| attempt.retry.due_at(transfer_time) <= now.instant;
        let due = [self.active_read.take_if(is_due), self.active_repair.take_if(is_due)];
        for attempt in due.into_iter().flatten() {
            if let Retry::Timeout(_) = attempt.retry {
                self.timed_out = self.timed_out.max(Some(attempt.rpc_id));
            }
            self.advance_read(attempt, true, now, step);
        }
    }

    /// Completes the read if there are enough responses, and otherwise waits or retries.
    fn advance_read(&mut self, mut attempt: ReadAttempt, is_due: bool, now: Now, step: &mut Step) {
        if attempt.scope == Scope::Majority && attempt.retries + 1 == MAX_ATTEMPTS {
            self.ignore_partial_write(&mut attempt);
        }
        let responses = &attempt.responses;
        let highest = responses.values().map(|response| response.ballot).max().unwrap_or_default();
        let has_highest = |owner: &NodeId| {
            responses.get(owner).is_some_and(|response| response.ballot == highest)
        };
        let have_all = self.covers_all_owners(|owner| responses.contains_key(owner));
        if self.is_majority(has_highest) {
            let states = responses.values().filter(|response| response.ballot == highest);
            let states = states.filter_map(|response| response.state.as_ref());
            if states.clone().next().is_none() {
                // This node is behind the others.
                let ReadAttempt { scope, requests, retries, .. } = attempt;
                let attempt = self.start_read(scope, requests, retries, true, now, step);
                return self.store_attempt(attempt);
            }
            if !have_all && !is_due && states.clone().any(StrongState::is_legacy) {
                attempt.retry.advance_to(now.instant.after(self.round_trip + LEGACY_TIMEOUT));
                return self.store_attempt(attempt);
            }
            let newest = StrongState::newest(states, now.wall);
            let is_stale =
                |owner: &NodeId| !has_highest(owner) && !attempt.repaired_owners.contains(owner);
            let stale_owners: NodeSet = responses.keys().copied().filter(is_stale).collect();
            if !stale_owners.is_empty() {
                attempt.repaired_owners.extend(stale_owners.iter().copied());
                self.send(
                    stale_owners,
                    PaxosRequest::Copy(EncodedStrong::from_state(&newest)),
                    step,
                );
            }
            if attempt.scope == Scope::Majority || have_all || is_due {
                return self.complete_reads(attempt.requests, &newest, now, step);
            }
            return self.store_attempt(attempt);
        }
        let have_majority = self.is_majority(|owner| responses.contains_key(owner));
        if !have_majority && !is_due {
            return self.store_attempt(attempt);
        }
        if !have_majority {
            return self.retry_read(attempt, now, step);
        }
        if !is_due {
            let retry_at = now.instant.after(INITIAL_BACKOFF * (1 << attempt.retries));
            attempt.retry.advance_to(retry_at);
            return self.store_attempt(attempt);
        }
        attempt.retries += 1;
        if attempt.retries < MAX_ATTEMPTS {
            return self.retry_read(attempt, now, step);
        }
        // A write was only partially accepted. It must be completed before it can be read.
        self.queued_writes.extend(attempt.requests);
    }

    /// If a majority agrees on a ballot, discards the responses above it, as if they were lost. That majority may be
    /// unable to accept the later write, for example because its disks are full.
    fn ignore_partial_write(&self, attempt: &mut ReadAttempt) {
        let responses = &attempt.responses;
        let has_majority = |ballot: &Ballot| {
            self.is_majority(|owner| {
                responses.get(owner).is_some_and(|response| response.ballot == *ballot)
            })
        };
        if let Some(chosen) = responses.values().map(|response| response.ballot).find(has_majority)
        {
            attempt.responses.retain(|_, response| response.ballot <= chosen);
        }
    }

    /// Completes `requests` with a state that a majority has on disk.
    fn complete_reads(
        &mut self,
        requests: Vec<Request>,
        newest: &StrongState,
        now: Now,
        step: &mut Step,
    ) {
        if self.must_delete(newest, &requests, now) {
            // An expired value must be deleted before responding.
            return self.queued_writes.extend(requests);
        }
        for request in requests {
            let outcome = match &request.work {
                Work::Read | Work::Repair => Outcome::Done(newest.clone()),
                Work::Write(write) => {
                    let mut state = newest.clone();
                    match write.apply(&mut state, 0, now.wall) {
                        // The refusal need not be recorded in the state.
                        ApplyOutcome::Refused(refusal) if state == *newest => {
                            Outcome::Refused(refusal, state)
                        }
                        ApplyOutcome::AlreadyApplied(record) => Outcome::AlreadyApplied(record),
                        ApplyOutcome::Refused(_)
                        | ApplyOutcome::Applied
                        | ApplyOutcome::Unknown => {
                            self.queued_writes.push_back(request);
                            continue;
                        }
                    }
                }
            };
            step.outcomes.push((request.id, outcome));
        }
    }
}
