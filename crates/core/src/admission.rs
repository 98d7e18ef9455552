//! Decides when a shard starts its clients' operations, and which it refuses (rule 30, admission).
//!
//! ```text
//! push -> the user's lane (by size and class) -> users take turns -> poll -> the shard -> finish
//!   |                                                                |
//!   refused if the lane's wait is too long (`shedder`)               refused if too little time is left
//! ```
//!
//! The shard polls only after it has handled its peers' messages, so work in progress comes first, and excess
//! load waits here, where it has cost next to nothing. Each user has its own lanes, so a heavy user waits for
//! itself, and only its own operations are shed.
//!
//! Invariant: each accepted operation gets exactly one [`Verdict`], and a refused one was never started.

mod batch;
mod concurrency;
mod shedder;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::batch::BatchLimit;
use self::concurrency::ConcurrencyLimit;
use self::shedder::Shedder;
use crate::protocol::request::{ClientResult, NewValue, Operation, RequestError};
use crate::strong::Work;
use crate::time::{Deadline, Instant};
use crate::types::Change;

/// Operations below this size don't count towards the limits in bytes.
pub const MIN_LARGE_BYTES: usize = 16 * 1024;
/// The bytes that one of several users may have in flight. A shard and its links serve them in order, so more
/// would delay the other users.
const MAX_USER_BYTES: usize = 8 << 20;
/// Replaces [`MAX_USER_BYTES`] while the user has a rival.
const MAX_CONTESTED_BYTES: usize = 2 << 20;
/// A user with a rival may have this many unfinished operations that began in the current burst period.
/// That keeps the queues of peers and disks short, but still allows many operations in flight to distant peers.
const MAX_BURST: usize = 32;
const BURST_PERIOD_MICROS: u64 = 4_000;
/// A user counts as a rival for this long after an interactive request.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A lane of interactive requests holds at least this many. It bounds their memory while the shard stalls.
const MIN_LANE_CAPACITY: usize = 16_384;
/// How often waiting operations are checked for their deadlines.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Identifies a user. The default stands for all clients of a cluster without users, and for the node itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(pub u64);

/// How an operation may be delayed or refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The first operation of a request. It is shed under overload.
    Interactive,
    /// Like [`Self::Interactive`], but refused at `max_requests` instead of waiting, as HTTP clients expect.
    Capped,
    /// Part of a request that has begun, or background work. It waits until its deadline.
    Continuation,
    /// Part of a pipeline or a transaction. Its client sends no more until it has replies, so it is never shed, and
    /// its timeout starts with its turn. A write that waits for a whole timeout is returned, so that it can be checked
    /// against newer writes (rule 2).
    Pipelined,
}

/// Who has sent an operation, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub user: UserId,
    pub class: Class,
}

/// The load that an operation puts on the shard and its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// A read, whose size is predicted from the user's recent reads.
    Read,
    Write {
        bytes: usize,
    },
}

impl Cost {
    #[inline]
    pub fn of(operation: &Operation) -> Self {
        let bytes = match operation {
            Operation::Put(put) => match &put.value {
                NewValue::Typed(change) => Self::of_change(change),
                NewValue::Command(command) => command.changes().map(Self::of_change).sum(),
                value => value.bytes(),
            },
            Operation::Strong(request) if let Work::Write(write) = &request.work => {
                write.change.bytes() as usize
            }
            Operation::Delete { .. } => 0,
            _ => return Self::Read,
        };
        Self::Write { bytes }
    }

    /// Updating a row is quadratic in its edits. A thousand take about as long as storing 8 MiB.
    fn of_change(change: &Change) -> usize {
        change.bytes() + 8 * change.edits.len().saturating_pow(2)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct AdmissionLimits {
    /// The maximum number of operations in flight.
    pub max_requests: usize,
    /// No further large operation starts while this many bytes are in flight.
    pub max_bytes: usize,
}

/// What happens to an operation that has waited.
#[derive(Debug)]
pub enum Verdict<T> {
    Start(T, Permit),
    Refuse(T, RequestError),
}

/// An operation's share of the limits. Must be passed to [`AdmissionQueue::finish`].
#[derive(Debug)]
#[must_use]
pub struct Permit {
    user: usize,
    bytes: usize,
    is_read: bool,
    is_uncapped: bool,
    started_at: Instant,
    deadline: Deadline,
}

impl Permit {
    pub const fn deadline(&self) -> Deadline {
        self.deadline
    }
}

/// How a started operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    Succeeded { response_bytes: usize },
    Failed,
}

impl Completion {
    #[inline]
    pub fn of(result: &ClientResult) -> Self {
        result
            .as_ref()
            .map_or(Self::Failed, |response| Self::Succeeded { response_bytes: response.bytes() })
    }
}

#[derive(Debug)]
struct Entry<T> {
    item: T,
    class: Class,
    cost: Cost,
    arrived_at: Instant,
    deadline: Deadline,
    /// The length of the lane when the entry joined it.
    ahead: usize,
}

impl<T> Entry<T> {
    const fn is_interactive(&self) -> bool {
        matches!(self.class, Class::Interactive | Class::Capped)
    }

    /// The reason why the entry can't wait any longer, if there is one.
    #[inline]
    fn refusal(&self, now: Instant) -> Option<RequestError> {
        if self.class == Class::Pipelined && self.cost == Cost::Read {
            return None;
        }
        if self.deadline.is_expired(now) {
            return Some(RequestError::Expired);
        }
        // A write that started this late would probably end as indeterminate.
        let is_late = now.as_micros() > self.arrived_at.as_micros() + self.max_wait_micros();
        (is_late && self.is_interactive()).then_some(RequestError::Overloaded)
    }

    /// Three quarters of the timeout.
    const fn max_wait_micros(&self) -> u64 {
        (self.deadline.at().as_micros() - self.arrived_at.as_micros()) / 4 * 3
    }

    fn timeout(&self) -> Duration {
        self.deadline.remaining(self.arrived_at)
    }
}

#[derive(Debug)]
struct Lane<T> {
    entries: VecDeque<Entry<T>>,
    shedder: Shedder,
}

const SMALL_LANE: usize = 0;
const LARGE_LANE: usize = 1;
const CONTINUATION_LANE: usize = 2;
/// Pipelines, and large continuations.
const PATIENT_LANE: usize = 3;
const LANE_COUNT: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    count: usize,
    /// The operations among them that aren't [`Class::Capped`].
    uncapped: usize,
    bytes: usize,
}

impl Load {
    /// The operations that count against a new one. HTTP clients may take all of `max_requests`, which must not use
    /// up the lower limit of the others.
    const fn count_for(self, class: Class) -> usize {
        if matches!(class, Class::Capped) { self.count } else { self.uncapped }
    }
}

#[derive(Debug)]
struct User<T> {
    id: UserId,
    lanes: [Lane<T>; LANE_COUNT],
    next_lane: usize,
    queued: usize,
    in_flight: Load,
    /// The predicted size of a read, or 0 if it is small.
    read_bytes: usize,
    /// The number of a burst period, and the unfinished operations that began in it.
    burst: (u64, usize),
}

impl<T> User<T> {
    fn new(id: UserId) -> Self {
        let lane = |_| Lane { entries: VecDeque::new(), shedder: Shedder::default() };
        let (lanes, in_flight) = (std::array::from_fn(lane), Load::default());
        Self { id, lanes, next_lane: 0, queued: 0, in_flight, read_bytes: 0, burst: (0, 0) }
    }

    const fn bytes_of(&self, cost: Cost) -> usize {
        match cost {
            Cost::Read => self.read_bytes,
            Cost::Write { bytes } => large_bytes(bytes),
        }
    }
}

const fn large_bytes(bytes: usize) -> usize {
    if bytes < MIN_LARGE_BYTES { 0 } else { bytes }
}

const fn burst_period(at: Instant) -> u64 {
    at.as_micros() / BURST_PERIOD_MICROS
}

/// The operations that wait for one shard, and the load of those that it has started.
#[derive(Debug)]
pub struct AdmissionQueue<T> {
    limits: AdmissionLimits,
    users: Vec<User<T>>,
    user_indices: BTreeMap<UserId, usize>,
    /// The users with waiting operations, in the order of their turns.
    turns: VecDeque<usize>,
    /// The last two users that made interactive requests, latest first, and when they did.
    rivals: [Option<(usize, Instant)>; 2],
    /// Operations that a sweep has removed, and that still need their verdict.
    refused: Vec<(T, RequestError)>,
    queued: usize,
    in_flight: Load,
    concurrency: ConcurrencyLimit,
    batch: BatchLimit,
    polled_at: Instant,
    next_sweep_at: Instant,
}

impl<T> AdmissionQueue<T> {
    pub fn new(limits: AdmissionLimits) -> Self {
        Self {
            limits,
            users: vec![User::new(UserId::default())],
            user_indices: BTreeMap::new(),
            turns: VecDeque::new(),
            rivals: [None; 2],
            refused: Vec::new(),
            queued: 0,
            in_flight: Load::default(),
            concurrency: ConcurrencyLimit::new(limits.max_requests),
            batch: BatchLimit::new(),
            polled_at: Instant::default(),
            next_sweep_at: Instant::default(),
        }
    }

    /// The number of operations that await their verdict.
    pub const fn queued(&self) -> usize {
        self.queued + self.refused.len()
    }

    pub const fn polled_at(&self) -> Instant {
        self.polled_at
    }

    /// Queues an operation that has arrived at `now`, or sheds it.
    #[inline]
    pub fn push(
        &mut self,
        now: Instant,
        Origin { user: id, class }: Origin,
        cost: Cost,
        deadline: Deadline,
        item: T,
    ) -> Result<(), RequestError> {
        let index = if id == UserId::default() { 0 } else { self.user_index(id) };
        let user = &mut self.users[index];
        let mut entry = Entry { item, class, cost, arrived_at: now, deadline, ahead: 0 };
        let lane = match (entry.is_interactive(), user.bytes_of(cost)) {
            (false, 0) if class == Class::Continuation => CONTINUATION_LANE,
            (false, _) => PATIENT_LANE,
            (true, 0) => SMALL_LANE,
            (true, _) => LARGE_LANE,
        };
        let Lane { entries, shedder } = &mut user.lanes[lane];
        entry.ahead = entries.len();
        if entry.is_interactive() {
            if self.rivals[0].is_some_and(|(rival, _)| rival != index) {
                self.rivals[1] = self.rivals[0];
            }
            self.rivals[0] = Some((index, now));
            if let Some(first) = entries.front() {
                let wait =
                    shedder::expected_wait(now.since(first.arrived_at), first.ahead, entry.ahead);
                let max_wait = Duration::from_micros(entry.max_wait_micros());
                let is_full = entry.ahead >= self.limits.max_requests.max(MIN_LANE_CAPACITY);
                if shedder.sheds(now, wait, max_wait, entry.ahead) || is_full {
                    return Err(RequestError::Overloaded);
                }
            }
        }
        entries.push_back(entry);
        if user.queued == 0 {
            self.turns.push_back(index);
        }
        user.queued += 1;
        self.queued += 1;
        Ok(())
    }

    fn user_index(&mut self, id: UserId) -> usize {
        *self.user_indices.entry(id).or_insert_with(|| {
            self.users.push(User::new(id));
            self.users.len() - 1
        })
    }

    /// How many operations the shard should start before it turns to its peers again. Call once per iteration.
    #[inline]
    pub fn batch_limit(&mut self, now: Instant) -> usize {
        let Some(&index) = self.turns.front() else { return self.refused.len() };
        let fronts = self.users[index].lanes.iter().filter_map(|lane| lane.entries.front());
        let arrived_at = fronts.map(|entry| entry.arrived_at).min().unwrap_or(now);
        self.batch.adjust(now.since(arrived_at.max(self.polled_at)))
    }

    /// Returns the next verdict, or `None` if all operations must wait. `shard_requests` is the number of
    /// requests in the shard, including those of peers.
    #[inline]
    pub fn poll(&mut self, now: Instant, shard_requests: usize) -> Option<Verdict<T>> {
        if now >= self.next_sweep_at {
            self.sweep(now);
        }
        self.polled_at = now;
        if let Some((item, error)) = self.refused.pop() {
            return Some(Verdict::Refuse(item, error));
        }
        for _ in 0..self.turns.len() {
            let index = self.turns[0];
            let verdict = self.poll_user(index, now, shard_requests);
            if self.users[index].queued == 0 {
                self.turns.pop_front();
            } else if self.turns.len() > 1 {
                self.turns.rotate_left(1);
            }
            if verdict.is_some() {
                return verdict;
            }
        }
        None
    }

    #[inline]
    fn poll_user(
        &mut self,
        index: usize,
        now: Instant,
        shard_requests: usize,
    ) -> Option<Verdict<T>> {
        let user = &self.users[index];
        let mut lanes = (user.next_lane..user.next_lane + LANE_COUNT).map(|lane| lane % LANE_COUNT);
        let (lane, refusal) = lanes.find_map(|lane| {
            let entry = user.lanes[lane].entries.front()?;
            let is_over_cap =
                entry.class == Class::Capped && shard_requests >= self.limits.max_requests;
            let refusal = entry.refusal(now).or(is_over_cap.then_some(RequestError::Overloaded));
            (refusal.is_some() || self.may_start(index, entry, now, shard_requests))
                .then_some((lane, refusal))
        })?;
        let user = &mut self.users[index];
        let entry = user.lanes[lane].entries.pop_front().expect("the lane has an entry");
        user.next_lane = lane + 1;
        user.queued -= 1;
        self.queued -= 1;
        if let Some(error) = refusal {
            return Some(Verdict::Refuse(entry.item, error));
        }
        let (bytes, period) = (user.bytes_of(entry.cost), burst_period(now));
        let is_uncapped = entry.class != Class::Capped;
        for load in [&mut user.in_flight, &mut self.in_flight] {
            load.count += 1;
            load.uncapped += usize::from(is_uncapped);
            load.bytes += bytes;
        }
        user.burst = (period, if user.burst.0 == period { user.burst.1 + 1 } else { 1 });
        let deadline = match entry.class {
            Class::Pipelined => Deadline::after(now, entry.timeout()),
            _ => entry.deadline,
        };
        let is_read = entry.cost == Cost::Read;
        Some(Verdict::Start(
            entry.item,
            Permit { user: index, bytes, is_read, is_uncapped, started_at: now, deadline },
        ))
    }

    #[inline]
    fn may_start(
        &self,
        index: usize,
        entry: &Entry<T>,
        now: Instant,
        shard_requests: usize,
    ) -> bool {
        let (user, AdmissionLimits { max_requests, max_bytes }) = (&self.users[index], self.limits);
        if shard_requests >= max_requests {
            return false;
        }
        // Whatever the others do, a user can always have one operation in flight.
        if user.in_flight.count == 0 {
            return true;
        }
        // Operations that can wait leave half of the shard to the requests that peers forward.
        let max_count = if entry.class == Class::Capped { max_requests } else { max_requests / 2 };
        if self.in_flight.count_for(entry.class) >= max_count
            || self.in_flight.count >= self.concurrency.get()
        {
            return false;
        }
        let has_users = user.id != UserId::default();
        if user.bytes_of(entry.cost) > 0 {
            let max_user_bytes =
                if self.has_rival(index, now) { MAX_CONTESTED_BYTES } else { MAX_USER_BYTES };
            if self.in_flight.bytes >= max_bytes
                || has_users && user.in_flight.bytes >= max_user_bytes
            {
                return false;
            }
        }
        let is_greedy = user.in_flight.count_for(entry.class) >= max_count - max_count / 8
            || user.burst.1 >= MAX_BURST
                && user.burst.0 == burst_period(now)
                && self.has_rival(index, now);
        !(has_users && is_greedy)
    }

    fn has_rival(&self, index: usize, now: Instant) -> bool {
        self.rivals
            .iter()
            .flatten()
            .any(|&(rival, at)| rival != index && now < at.after(RIVAL_TIMEOUT))
    }

    /// Refuses the operations that can't wait any longer, wherever they are in their lanes.
    #[cold]
    fn sweep(&mut self, now: Instant) {
        self.next_sweep_at = now.after(SWEEP_INTERVAL);
        self.concurrency.adjust(now);
        for &index in &self.turns {
            let user = &mut self.users[index];
            for lane in &mut user.lanes {
                if lane.entries.iter().all(|entry| entry.refusal(now).is_none()) {
                    continue;
                }
                for entry in std::mem::take(&mut lane.entries) {
                    let Some(error) = entry.refusal(now) else {
                        lane.entries.push_back(entry);
                        continue;
                    };
                    self.refused.push((entry.item, error));
                    user.queued -= 1;
                    self.queued -= 1;
                }
            }
        }
        self.turns.retain(|&index| self.users[index].queued > 0);
    }

    /// When to poll again if no operation arrives or finishes before.
    pub fn wake_at(&self) -> Option<Instant> {
        let (now, mut users) = (self.polled_at, self.turns.iter().map(|&index| &self.users[index]));
        if users.any(|user| user.burst.0 == burst_period(now) && user.burst.1 >= MAX_BURST) {
            return Some(Instant::from_micros((burst_period(now) + 1) * BURST_PERIOD_MICROS));
        }
        (self.queued > 0).then_some(self.next_sweep_at)
    }

    /// Records that a read has loaded `bytes`, so that the user's next reads needn't start before their size is
    /// known.
    pub fn record_read(&mut self, permit: &mut Permit, bytes: usize) {
        let (user, added) =
            (&mut self.users[permit.user], large_bytes(bytes).saturating_sub(permit.bytes));
        if permit.is_read {
            user.read_bytes = user.read_bytes.max(large_bytes(bytes));
        }
        permit.bytes += added;
        user.in_flight.bytes += added;
        self.in_flight.bytes += added;
    }

    /// Releases the permit of an operation that has ended.
    #[inline]
    pub fn finish(&mut self, now: Instant, permit: Permit, completion: Completion) {
        let user = &mut self.users[permit.user];
        for load in [&mut user.in_flight, &mut self.in_flight] {
            load.count -= 1;
            load.uncapped -= usize::from(permit.is_uncapped);
            load.bytes -= permit.bytes;
        }
        if user.burst.0 == burst_period(permit.started_at) {
            user.burst.1 -= 1;
        }
        let Completion::Succeeded { response_bytes } = completion else {
            return self.concurrency.record_failure();
        };
        if permit.is_read {
            // The prediction decays by an eighth with each smaller response.
            user.read_bytes =
                large_bytes(response_bytes.max(user.read_bytes - user.read_bytes / 8));
        }
        self.concurrency.record_success(permit.started_at, now, permit.deadline);
    }

    /// Panics if the bookkeeping is inconsistent. It scans all lanes, so it is meant for tests and simulation.
    pub fn check_invariants(&self) {
        for (index, user) in self.users.iter().enumerate() {
            assert_eq!(user.queued, user.lanes.iter().map(|lane| lane.entries.len()).sum());
            let turns = self.turns.iter().filter(|&&other| other == index).count();
            assert_eq!(turns, usize::from(user.queued > 0), "a waiting user has one turn");
            assert!(user.burst.1 <= user.in_flight.count);
        }
        let sum = |part: fn(&User<T>) -> usize| self.users.iter().map(part).sum::<usize>();
        assert_eq!(self.queued, sum(|user| user.queued));
        let (count, bytes) = (sum(|user| user.in_flight.count), sum(|user| user.in_flight.bytes));
        let uncapped = sum(|user| user.in_flight.uncapped);
        assert_eq!(self.in_flight, Load { count, uncapped, bytes });
    }
}

#[cfg(test)]
mod tests;
