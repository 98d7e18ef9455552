//! The execution of reads and writes of one key at the node that proposes them.
//!
//! Writes that wait go into the next accept together, and reads that wait share one question. A write that somebody
//! left half accepted is finished by whoever meets it next, as the base of his own.

mod reading;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::write::{Applied, Refusal, Write};
use super::{Answer, EncodedStrong, Question};
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::{Ballot, Content, Remembered, StrongState};
use crate::time::{ClockOrigin, Deadline, Instant, Now, WallTime};
use reading::{Reading, Scope};

/// The most writes in one accept. All of them must fit into the memory of a state.
const MOST_AT_ONCE: usize = StrongState::MOST_RECENT;
/// The largest value that is kept for the next write. After a larger one, that begins with a prepare.
const MOST_KEPT_BYTES: usize = 4 << 10;
/// How long owners may take to answer before they are asked again.
const PATIENCE: Duration = Duration::from_millis(250);
/// How long the remaining owners may take once a majority has answered, if the key is a legacy object. They may have
/// further siblings.
const LEGACY_TIMEOUT: Duration = Duration::from_millis(50);
/// The longest pause after somebody else has proposed at the same time.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A request for the key, by the number that its outcome names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub number: u64,
    /// A write is not proposed after this, since its client may have moved on.
    pub deadline: Deadline,
    pub work: Work,
}

impl Request {
    fn timed_out(&self) -> (u64, Outcome) {
        self.failed(Outcome::Unavailable)
    }

    /// Ends with this refusal, unless an earlier attempt may have succeeded.
    fn failed(&self, refusal: Outcome) -> (u64, Outcome) {
        match &self.work {
            Work::Write(write) if write.may_be_done => (self.number, Outcome::Indeterminate),
            _ => (self.number, refusal),
        }
    }

    fn is_of_client(&self) -> bool {
        self.work != Work::Repair
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each write an allocation")]
pub enum Work {
    Read,
    /// A read that also brings all owners up to date, as far as they answer.
    Repair,
    Write(Write),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key's state, which a majority has on disk. After a write, this is its result.
    Done(StrongState),
    /// A write was carried out before, by a request with the same id.
    DoneBefore(Remembered),
    /// A write changed nothing, and this is why.
    Refused(Refusal, StrongState),
    /// A write may have been carried out, or may yet be.
    Indeterminate,
    /// A write may have been carried out, so long ago or so many others ago that nothing tells any more.
    Forgotten,
    /// No majority answers, and nothing was written.
    Unavailable,
    /// The value has expired by this node's time, which is disputed. Nothing was written.
    ClocksDisagree,
}

/// A question to owners, which their answers name by its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    pub number: u64,
    pub to: NodeSet,
    pub question: Question,
}

/// What follows from an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    pub asks: Vec<Ask>,
    pub outcomes: Vec<(u64, Outcome)>,
}

/// The requests for one key at one node.
#[derive(Clone, Debug)]
pub struct Proposer {
    me: NodeId,
    /// A majority of each set must answer. While the key's partition moves, there are two.
    owners: Vec<NodeSet>,
    /// The highest round that was seen.
    seen: u64,
    /// The ballot that a majority has promised for the next write, and the state that it follows.
    next: Option<(Ballot, StrongState)>,
    /// Requests that are answered by a read, if nothing was left half done.
    readers: Vec<Request>,
    repairs: Vec<Request>,
    writers: VecDeque<Request>,
    reading: Option<Reading>,
    repairing: Option<Reading>,
    writing: Option<Writing>,
    questions: u64,
    /// The round trip to the most distant owner, which extends the timeouts.
    pub round_trip: Duration,
    /// A repair deletes only a value that has expired by this time (rule 25).
    pub safe_time: WallTime,
    /// See [`Now::undisputed`].
    pub dissent: Option<ClockOrigin>,
}

#[derive(Clone, Debug)]
struct Writing {
    ask: u64,
    /// When the attempt is over at the latest.
    until: Instant,
    /// When the next attempt begins, unless something happens before.
    again: Instant,
    ballot: Ballot,
    requests: Vec<Request>,
    outbid_by: NodeSet,
    tries: u32,
    phase: Phase,
}

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each key that is being written")]
enum Phase {
    Preparing(BTreeMap<NodeId, (StrongState, bool)>),
    Accepting {
        state: StrongState,
        next: Ballot,
        outcomes: Vec<Outcome>,
        by: NodeSet,
    },
    /// Waits before the next attempt.
    Resting,
}

/// When an attempt ends at the latest. An owner that loses its store relies on this (rule 19, lost data): nobody
/// still counts what it had said before.
fn attempt_ends(now: Now) -> Instant {
    now.instant.after(Deadline::MAX_TIMEOUT)
}

impl Proposer {
    /// The proposer at node `me`. All rounds up to `seen` were promised to somebody.
    pub fn new(me: NodeId, owners: Vec<NodeSet>, seen: u64) -> Self {
        Self {
            me,
            owners,
            seen,
            next: None,
            readers: Vec::new(),
            repairs: Vec::new(),
            writers: VecDeque::new(),
            reading: None,
            repairing: None,
            writing: None,
            questions: 0,
            round_trip: Duration::ZERO,
            safe_time: WallTime::default(),
            dissent: None,
        }
    }

    /// Whether nobody waits for anything.
    pub fn is_idle(&self) -> bool {
        self.readers.is_empty()
            && self.repairs.is_empty()
            && self.writers.is_empty()
            && self.reading.is_none()
            && self.repairing.is_none()
            && self.writing.is_none()
    }

    /// The highest round that was seen.
    pub fn seen(&self) -> u64 {
        self.seen
    }

    /// When to call [`Self::on_timer`], unless something happens before.
    pub fn next_timer(&self) -> Option<Instant> {
        let reads = self.reading.iter().chain(&self.repairing).map(|reading| reading.again);
        reads.chain(self.writing.as_ref().map(|writing| writing.again)).min()
    }

    pub fn request(&mut self, request: Request, draw: u64, now: Now, step: &mut Step) {
        match &request.work {
            Work::Read => self.readers.push(request),
            Work::Repair => self.repairs.push(request),
            // Most likely its condition does not hold. That is a read, as long as nothing was left half done.
            Work::Write(write) if self.would_refuse(write, now) => self.readers.push(request),
            Work::Write(_) => self.writers.push_back(request),
        }
        self.begin(draw, now, step);
    }

    /// Whether a write would be refused if nobody else has written since this node did.
    fn would_refuse(&self, write: &Write, now: Now) -> bool {
        self.next.as_ref().filter(|_| write.may_be_refused()).is_some_and(|(_, base)| {
            let applied = write.apply(&mut base.clone(), 0, now.wall);
            !base.has_expired(now.wall) && matches!(applied, Applied::Refused(_))
        })
    }

    /// An owner has answered.
    pub fn answer(
        &mut self,
        from: NodeId,
        (ask, answer): (u64, Answer),
        draw: u64,
        now: Now,
        step: &mut Step,
    ) {
        if let Answer::Outbid(ballot) = &answer {
            self.seen = self.seen.max(ballot.round);
        }
        if self.writing.as_ref().is_some_and(|writing| writing.ask == ask) {
            self.write_answer(from, answer, draw, now, step);
        } else {
            self.read_answer(from, (ask, answer), now, step);
        }
        self.begin(draw, now, step);
    }

    /// Some time has passed: tries again what owners did not answer.
    pub fn on_timer(&mut self, draw: u64, now: Now, step: &mut Step) {
        self.reads_due(now, step);
        if let Some(writing) = self.writing.take_if(|writing| writing.again <= now.instant) {
            self.prepare(writing.requests, writing.tries + 1, draw, now, step);
        }
        self.begin(draw, now, step);
    }

    /// Other nodes own the key now. What the earlier ones have promised is void.
    pub fn owned_by(&mut self, owners: Vec<NodeSet>, draw: u64, now: Now, step: &mut Step) {
        if self.owners != owners {
            self.owners = owners;
            self.next = None;
            self.begin_again(draw, now, step);
        }
    }

    /// Begins all attempts again.
    pub fn begin_again(&mut self, draw: u64, now: Now, step: &mut Step) {
        for reading in [self.reading.take(), self.repairing.take()].into_iter().flatten() {
            self.read_again(reading, now, step);
        }
        if let Some(writing) = self.writing.take() {
            self.prepare(writing.requests, writing.tries, draw, now, step);
        }
        self.begin(draw, now, step);
    }

    /// Nobody waits for a request any more.
    pub fn give_up(&mut self, number: u64, step: &mut Step) {
        let is_it = |request: &Request| request.number == number;
        let reads = [&mut self.reading, &mut self.repairing].into_iter().flatten();
        let mut lists: Vec<&mut Vec<Request>> =
            reads.map(|reading| &mut reading.requests).collect();
        lists.extend([&mut self.readers, &mut self.repairs]);
        let mut found = None;
        for list in lists {
            found = found.or(list.extract_if(.., |request| is_it(request)).next());
        }
        if let Some(place) = self.writers.iter().position(is_it) {
            found = self.writers.remove(place);
        }
        if let Some(writing) = &mut self.writing
            && let Some(place) = writing.requests.iter().position(is_it)
        {
            // An accept that is under way answers all its requests in order.
            if let Phase::Accepting { outcomes, .. } = &mut writing.phase {
                outcomes.remove(place);
            }
            found = Some(writing.requests.remove(place));
        }
        step.outcomes.extend(found.as_ref().map(Request::timed_out));
    }

    /// Begins with what waits, if nothing of its kind is under way.
    fn begin(&mut self, draw: u64, now: Now, step: &mut Step) {
        if self.reading.is_none() && !self.readers.is_empty() {
            let requests = std::mem::take(&mut self.readers);
            self.reading = Some(self.read(Scope::Majority, requests, now, step));
        }
        if self.repairing.is_none() && !self.repairs.is_empty() {
            let requests = std::mem::take(&mut self.repairs);
            self.repairing = Some(self.read(Scope::All, requests, now, step));
        }
        if self.writing.is_none() && !self.writers.is_empty() {
            let count = self.writers.len().min(MOST_AT_ONCE);
            let requests = self.writers.drain(..count).collect();
            match self.next.take() {
                // Nobody knows whether somebody else has written since, unless a majority takes the next state.
                Some((ballot, base)) => self.decide(requests, 0, ballot, (base, false), now, step),
                None => self.prepare(requests, 0, draw, now, step),
            }
        }
    }

    fn ask(&mut self, to: NodeSet, question: Question, step: &mut Step) -> u64 {
        self.questions += 1;
        step.asks.push(Ask { number: self.questions, to, question });
        self.questions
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
        tries: u32,
        draw: u64,
        now: Now,
        step: &mut Step,
    ) {
        if requests.is_empty() {
            // Nobody waits any more. What was left half done is finished by whoever comes next.
            return;
        }
        self.seen += 1;
        let ballot = Ballot { round: self.seen, draw };
        let ask = self.ask(self.all_owners(), Question::Prepare(ballot), step);
        let phase = Phase::Preparing(BTreeMap::new());
        self.begin_writing(ask, ballot, (requests, tries), phase, now);
    }

    fn begin_writing(
        &mut self,
        ask: u64,
        ballot: Ballot,
        (requests, tries): (Vec<Request>, u32),
        phase: Phase,
        now: Now,
    ) {
        let (until, again) = (attempt_ends(now), now.instant.after(self.round_trip + PATIENCE));
        let outbid_by = NodeSet::default();
        let writing = Writing { ask, until, again, ballot, requests, outbid_by, tries, phase };
        self.writing = Some(writing);
    }

    /// Whether a majority of each set of owners is among these nodes.
    fn is_majority(&self, has: impl Fn(&NodeId) -> bool) -> bool {
        let counts =
            |owners: &NodeSet| owners.iter().filter(|owner| has(owner)).count() > owners.len() / 2;
        self.owners.iter().all(counts)
    }

    /// Whether all owners are among these nodes.
    fn is_everyone(&self, has: impl Fn(&NodeId) -> bool) -> bool {
        self.owners.iter().all(|owners| owners.iter().all(&has))
    }

    fn write_answer(&mut self, from: NodeId, answer: Answer, draw: u64, now: Now, step: &mut Step) {
        let Some(mut writing) = self.writing.take() else { return };
        if now.instant >= writing.until {
            return self.prepare(writing.requests, writing.tries, draw, now, step);
        }
        match (answer, &mut writing.phase) {
            (Answer::Outbid(_), _) => {
                writing.outbid_by.insert(from);
                let is_open = |owner: &NodeId| !writing.outbid_by.contains(owner);
                if !self.is_majority(is_open) {
                    if writing.tries == 0 {
                        // Mostly this node has only missed some rounds.
                        return self.prepare(writing.requests, 1, draw, now, step);
                    }
                    writing.again = now.instant.after(pause(writing.tries, draw));
                    writing.phase = Phase::Resting;
                    // What still arrives is for an attempt that has failed.
                    writing.ask = 0;
                }
            }
            (Answer::Has { state, is_durable }, Phase::Preparing(got)) => {
                got.insert(from, (state, is_durable));
                if self.is_majority(|owner| got.contains_key(owner)) {
                    let states = got.values().map(|(state, _)| state);
                    let base = StrongState::newest(states.clone(), now.undisputed(self.dissent));
                    let is_legacy =
                        base.ballot.round == 0 && states.clone().any(StrongState::is_legacy);
                    // The first try is mostly outbid, so two of them wait.
                    if is_legacy
                        && writing.tries < 2
                        && !self.is_everyone(|it| got.contains_key(it))
                    {
                        writing.again =
                            writing.again.min(now.instant.after(self.round_trip + LEGACY_TIMEOUT));
                        self.writing = Some(writing);
                        return;
                    }
                    let has_it = |owner: &NodeId| {
                        got.get(owner)
                            .is_some_and(|(has, durable)| *durable && has.ballot == base.ballot)
                    };
                    let is_sure = self.is_majority(has_it);
                    let Writing { ballot, requests, tries, .. } = writing;
                    return self.decide(requests, tries, ballot, (base, is_sure), now, step);
                }
            }
            (Answer::Accepted, Phase::Accepting { state, next, outcomes, by }) => {
                by.insert(from);
                if self.is_majority(|owner| by.contains(owner)) {
                    let numbers = writing.requests.iter().map(|request| request.number);
                    step.outcomes.extend(numbers.zip(outcomes.drain(..)));
                    let is_small = state.bytes() <= MOST_KEPT_BYTES;
                    self.next = is_small.then(|| (*next, std::mem::take(state)));
                    return;
                }
            }
            _ => {}
        }
        self.writing = Some(writing);
    }

    /// Whether these requests delete the value first. Clients judge its expiry by this node's time, and repairs by the
    /// safe time.
    fn must_delete(&self, state: &StrongState, requests: &[Request], now: Now) -> bool {
        state.has_expired(now.wall)
            && (requests.iter().any(Request::is_of_client) || state.has_expired(self.safe_time))
    }

    /// Carries out requests on the state that a majority has shown. If `is_sure`, a majority has it on disk, so it
    /// may be shown as it is.
    fn decide(
        &mut self,
        mut requests: Vec<Request>,
        tries: u32,
        ballot: Ballot,
        (base, is_sure): (StrongState, bool),
        now: Now,
        step: &mut Step,
    ) {
        // After a pause of this node, answers may be handled before the timers that are overdue.
        let late = requests.extract_if(.., |request| request.deadline.expired(now.instant));
        step.outcomes.extend(late.map(|request| request.timed_out()));
        if base.has_expired(now.wall) && !base.has_expired(now.undisputed(self.dissent)) {
            let refused = requests.extract_if(.., |request| request.is_of_client());
            step.outcomes.extend(refused.map(|request| request.failed(Outcome::ClocksDisagree)));
        }
        let mut state = base.clone();
        let mut version = ballot.round;
        if self.must_delete(&state, &requests, now) {
            state.replace(Content::Tombstone);
            (state.version, state.written) = (version, now.wall);
            version += 1;
        }
        let mut outcomes = Vec::with_capacity(requests.len());
        for request in &requests {
            let Work::Write(write) = &request.work else {
                outcomes.push(Outcome::Done(state.clone()));
                continue;
            };
            outcomes.push(match write.apply(&mut state, version, now.wall) {
                Applied::Now => {
                    version = version.max(state.version + 1);
                    Outcome::Done(state.clone())
                }
                Applied::Before(before) => Outcome::DoneBefore(before),
                Applied::Refused(why) => Outcome::Refused(why, state.clone()),
                Applied::Unknown => Outcome::Forgotten,
            });
        }
        let is_changed = state != base;
        if is_changed && ballot.round <= base.version {
            // The new version must be above the old one.
            self.seen = self.seen.max(base.version);
            return self.prepare(requests, tries, ballot.draw, now, step);
        }
        if !is_changed && is_sure {
            let numbers = requests.iter().map(|request| request.number);
            step.outcomes.extend(numbers.zip(outcomes));
            return;
        }
        for (request, outcome) in requests.iter_mut().zip(&outcomes) {
            if let (Work::Write(write), Outcome::Done(_)) = (&mut request.work, outcome) {
                write.may_be_done = true;
            }
        }
        state.ballot = ballot;
        self.seen = self.seen.max(ballot.round).max(state.version) + 1;
        let next = Ballot { round: self.seen, draw: ballot.draw };
        let question = Question::Accept { state: EncodedStrong::of(&state), next };
        let ask = self.ask(self.all_owners(), question, step);
        let by = NodeSet::default();
        let phase = Phase::Accepting { state, next, outcomes, by };
        self.begin_writing(ask, ballot, (requests, tries), phase, now);
    }
}

/// A random pause, which grows with the number of tries.
fn pause(tries: u32, draw: u64) -> Duration {
    let longest = Duration::from_millis(8).saturating_mul(1 << tries.min(8)).min(LONGEST_PAUSE);
    Duration::from_micros(draw % (longest.as_micros() as u64).max(1))
}
