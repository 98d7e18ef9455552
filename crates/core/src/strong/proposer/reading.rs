//! Reads: whether a majority has the same state on disk.
//!
//! If it has, that is the answer, and nothing is written or promised. If owners differ, a write is probably under way,
//! so they are asked again after a moment. If they still differ, a write was left half done, and is finished first.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    Applied, LEGACY_TIMEOUT, Outcome, PATIENCE, Proposer, Request, Step, Work, attempt_ends,
};
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::{Ballot, StrongState};
use crate::strong::{Answer, EncodedStrong, Question};
use crate::time::{Instant, Now};

/// How often owners that differ are asked again.
const MOST_TRIES: u32 = 3;
/// The first pause before that. Each further one is twice as long.
const PAUSE: Duration = Duration::from_millis(5);

/// How many owners must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Majority,
    /// All owners, as far as they answer in time.
    All,
}

#[derive(Clone, Debug)]
pub(super) struct Reading {
    ask: u64,
    scope: Scope,
    /// When the attempt is over at the latest.
    until: Instant,
    /// When to go on without those who have not answered.
    pub(super) again: Instant,
    tries: u32,
    /// Whether all owners were asked for whole states.
    asks_all: bool,
    pub(super) requests: Vec<Request>,
    got: BTreeMap<NodeId, Seen>,
    copied: NodeSet,
}

/// What an owner has: the whole state, or only its ballot.
#[derive(Clone, Debug)]
struct Seen {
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
    ) -> Reading {
        self.read_as(scope, (requests, 0), false, now, step)
    }

    /// Asks for states. If this node is an owner, others usually need to send no more than ballots.
    fn read_as(
        &mut self,
        scope: Scope,
        (requests, tries): (Vec<Request>, u32),
        asks_all: bool,
        now: Now,
        step: &mut Step,
    ) -> Reading {
        let mut others = self.all_owners();
        let is_owner = others.remove(self.me);
        let asks_all = asks_all || !is_owner;
        let question = if asks_all { Question::Read } else { Question::ReadBallot };
        let ask = self.ask(others, question, step);
        if is_owner {
            let to = NodeSet::from_iter([self.me]);
            step.asks.push(super::Ask { number: ask, to, question: Question::Read });
        }
        Reading {
            ask,
            scope,
            until: attempt_ends(now),
            again: now.instant.after(self.round_trip + PATIENCE),
            tries,
            asks_all,
            requests,
            got: BTreeMap::new(),
            copied: NodeSet::default(),
        }
    }

    /// Asks again what an earlier attempt has asked.
    pub(super) fn read_again(&mut self, reading: Reading, now: Now, step: &mut Step) {
        let Reading { scope, requests, tries, asks_all, .. } = reading;
        if requests.is_empty() {
            return;
        }
        let reading = self.read_as(scope, (requests, tries), asks_all, now, step);
        self.put_back(reading);
    }

    fn put_back(&mut self, reading: Reading) {
        match reading.scope {
            Scope::Majority => self.reading = Some(reading),
            Scope::All => self.repairing = Some(reading),
        }
    }

    pub(super) fn read_answer(
        &mut self,
        from: NodeId,
        (ask, answer): (u64, Answer),
        now: Now,
        step: &mut Step,
    ) {
        let is_it = |reading: &mut Reading| reading.ask == ask;
        let reading = self.reading.take_if(is_it).or_else(|| self.repairing.take_if(is_it));
        let Some(mut reading) = reading else { return };
        if now.instant >= reading.until {
            return self.read_again(reading, now, step);
        }
        let seen = match answer {
            Answer::Has { state, .. } => Seen { ballot: state.ballot, state: Some(state) },
            Answer::At(ballot) => Seen { ballot, state: None },
            Answer::Accepted | Answer::Outbid(_) => return self.put_back(reading),
        };
        reading.got.insert(from, seen);
        self.look_at(reading, false, now, step);
    }

    /// Continues the reads whose time has come.
    pub(super) fn reads_due(&mut self, now: Now, step: &mut Step) {
        let is_due = |reading: &mut Reading| reading.again <= now.instant;
        let due = [self.reading.take_if(is_due), self.repairing.take_if(is_due)];
        for reading in due.into_iter().flatten() {
            self.look_at(reading, true, now, step);
        }
    }

    /// Ends a read if enough is known, or waits, or asks again.
    fn look_at(&mut self, mut reading: Reading, is_due: bool, now: Now, step: &mut Step) {
        let got = &reading.got;
        let highest = got.values().map(|seen| seen.ballot).max().unwrap_or_default();
        let has_it = |owner: &NodeId| got.get(owner).is_some_and(|seen| seen.ballot == highest);
        let have_all = self.is_everyone(|owner| got.contains_key(owner));
        if self.is_majority(has_it) {
            let states = got.values().filter(|seen| seen.ballot == highest);
            let states = states.filter_map(|seen| seen.state.as_ref());
            if states.clone().next().is_none() {
                // This node is behind the others.
                let Reading { scope, requests, tries, .. } = reading;
                let reading = self.read_as(scope, (requests, tries), true, now, step);
                return self.put_back(reading);
            }
            if !have_all && !is_due && states.clone().any(StrongState::is_legacy) {
                reading.again =
                    reading.again.min(now.instant.after(self.round_trip + LEGACY_TIMEOUT));
                return self.put_back(reading);
            }
            let newest = StrongState::newest(states, now.wall);
            let is_late = |owner: &NodeId| !has_it(owner) && !reading.copied.contains(owner);
            let late: NodeSet = got.keys().copied().filter(is_late).collect();
            if !late.is_empty() {
                reading.copied.extend(late.iter().copied());
                self.ask(late, Question::Copy(EncodedStrong::of(&newest)), step);
            }
            if reading.scope == Scope::Majority || have_all || is_due {
                return self.tell(reading.requests, &newest, now, step);
            }
            return self.put_back(reading);
        }
        let have_enough = self.is_majority(|owner| got.contains_key(owner));
        if !have_enough && !is_due {
            return self.put_back(reading);
        }
        if !have_enough {
            return self.read_again(reading, now, step);
        }
        if !is_due {
            let soon = now.instant.after(PAUSE * (1 << reading.tries));
            reading.again = reading.again.min(soon);
            return self.put_back(reading);
        }
        reading.tries += 1;
        if reading.tries < MOST_TRIES {
            return self.read_again(reading, now, step);
        }
        // A write was left half done. Whoever reads it must finish it first.
        self.writers.extend(reading.requests);
    }

    /// Answers requests with a state that a majority has on disk.
    fn tell(&mut self, requests: Vec<Request>, newest: &StrongState, now: Now, step: &mut Step) {
        if self.must_delete(newest, &requests, now) {
            // Whoever finds a value past its time deletes it, and then answers.
            return self.writers.extend(requests);
        }
        for request in requests {
            let outcome = match &request.work {
                Work::Read | Work::Repair => Outcome::Done(newest.clone()),
                Work::Write(write) => {
                    let mut state = newest.clone();
                    match write.apply(&mut state, 0, now.wall) {
                        // The state need not remember it.
                        Applied::Refused(why) if state == *newest => Outcome::Refused(why, state),
                        Applied::Before(before) => Outcome::DoneBefore(before),
                        Applied::Refused(_) | Applied::Now | Applied::Unknown => {
                            self.writers.push_back(request);
                            continue;
                        }
                    }
                }
            };
            step.outcomes.push((request.number, outcome));
        }
    }
}
