//! Schedules the comparisons of replicas: at once after a peer's return, then every minute by one of the two
//! owners, and soon again after an exchange that was aborted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::random::Random;
use crate::ring::Ring;
use crate::time::Instant;
use crate::token::Partition;

/// How often two replicas are compared while nothing happens, give or take a quarter.
pub const EXCHANGE_EVERY: Duration = Duration::from_mins(1);
/// The pause after an exchange that was aborted, give or take a quarter.
pub const TRY_AGAIN: Duration = Duration::from_secs(5);
/// The first pause before a pair is compared again if a change of the ring waits for it. The pause doubles
/// each time, up to [`TRY_AGAIN`].
const SOON_AGAIN: Duration = Duration::from_millis(50);
/// Urgent exchanges are spread over this period, in random order, so that not all owners of a partition turn
/// to the same one.
const AT_ONCE: Duration = Duration::from_millis(500);
/// The same if a change of the ring waits for the exchanges.
const WHILE_MOVING: Duration = Duration::from_millis(100);
/// How many exchanges of one shard with near peers may be in progress. With distant ones, there are more.
pub const MOST_EXCHANGES: usize = 4;

/// A partition and another owner of it.
pub type Pair = (Partition, NodeId);

/// When each pair will be compared.
#[derive(Clone, Debug)]
pub struct Schedule {
    random: Random,
    due: BTreeMap<Pair, Instant>,
    queue: BTreeSet<(Instant, Pair)>,
    /// When the last exchange began after which each pair was equal.
    alike: BTreeMap<Pair, Instant>,
    /// Pairs whose peer was away, with the time of its return. They stay until they are found equal.
    apart: BTreeMap<Pair, Instant>,
    /// How often each pair has been rescheduled since the last progress of the change.
    again: BTreeMap<Pair, u32>,
}

impl Schedule {
    pub const fn new(random: Random) -> Self {
        Self {
            random,
            due: BTreeMap::new(),
            queue: BTreeSet::new(),
            alike: BTreeMap::new(),
            apart: BTreeMap::new(),
            again: BTreeMap::new(),
        }
    }

    /// Schedules a pair as soon as there is room.
    pub fn at_once(&mut self, now: Instant, pair: Pair) {
        let spread = self.below(AT_ONCE);
        self.no_later_than(now.after(spread), pair);
    }

    /// Schedules a pair that a change of the ring waits for, as soon as there is room.
    pub fn for_a_move(&mut self, now: Instant, pair: Pair) {
        self.again.remove(&pair);
        let spread = self.below(WHILE_MOVING);
        self.no_later_than(now.after(spread), pair);
    }

    /// Schedules a pair for `at`, unless it is already scheduled for an earlier time.
    pub fn no_later_than(&mut self, at: Instant, pair: Pair) {
        if self.due.get(&pair).is_none_or(|&due| at < due) {
            self.set(at, pair);
        }
    }

    /// Schedules a pair after approximately this time.
    pub fn after(&mut self, now: Instant, about: Duration, pair: Pair) {
        let jitter = self.below(about / 2);
        self.no_later_than(now.after(about * 3 / 4 + jitter), pair);
    }

    /// Schedules a pair that a change of the ring is still waiting for. The pauses grow as long as this goes on.
    pub fn soon_again(&mut self, now: Instant, pair: Pair) {
        let times = self.again.entry(pair).or_default();
        let about = SOON_AGAIN.saturating_mul(2u32.saturating_pow(*times)).min(TRY_AGAIN);
        *times += 1;
        self.after(now, about, pair);
    }

    fn set(&mut self, at: Instant, pair: Pair) {
        if let Some(before) = self.due.insert(pair, at) {
            self.queue.remove(&(before, pair));
        }
        self.queue.insert((at, pair));
    }

    /// The next pair that is due, removed from the schedule.
    pub fn next(&mut self, now: Instant) -> Option<Pair> {
        let &(at, pair) = self.queue.first().filter(|(at, _)| *at <= now)?;
        self.queue.remove(&(at, pair));
        self.due.remove(&pair);
        Some(pair)
    }

    /// The peer of a pair was away and is back, so either side may have missed writes.
    pub fn returned(&mut self, now: Instant, pair: Pair) {
        self.apart.insert(pair, now);
    }

    /// Notes that a pair is equal after an exchange of this node that began at `began`.
    pub fn found_alike(&mut self, began: Instant, pair: Pair) {
        self.alike.insert(pair, began);
        self.peer_found_alike(began, pair);
    }

    /// The same for an exchange that the peer began. The peer schedules the next one.
    pub fn peer_found_alike(&mut self, began: Instant, pair: Pair) {
        if self.apart.get(&pair).is_some_and(|&since| since <= began) {
            self.apart.remove(&pair);
        }
    }

    /// Whether the peer of a pair was away, and the two have not been found equal since.
    pub fn is_apart(&self, pair: Pair) -> bool {
        self.apart.contains_key(&pair)
    }

    /// When the last exchange began after which a pair was equal. `None` if there was none since the node started.
    pub fn last_alike(&self, pair: Pair) -> Option<Instant> {
        self.alike.get(&pair).copied()
    }

    /// Forgets the pairs that no longer exist.
    pub fn keep(&mut self, still: impl Fn(&Pair) -> bool) {
        self.due.retain(|pair, _| still(pair));
        self.alike.retain(|pair, _| still(pair));
        self.apart.retain(|pair, _| still(pair));
        self.again.clear();
        let due = &self.due;
        self.queue.retain(|(_, pair)| due.contains_key(pair));
    }

    fn below(&mut self, duration: Duration) -> Duration {
        Duration::from_millis(u64::from(self.random.below(duration.as_millis() as u32 + 1)))
    }
}

/// Whether this node begins the regular exchanges of a pair. Each of two owners does so for half of the partitions.
pub fn begins(me: NodeId, (partition, peer): Pair) -> bool {
    (partition.get() % 2 == 0) == (me < peer)
}

/// All pairs of one shard of an owner, in the order of partitions.
pub fn pairs(ring: &Ring, me: NodeId, (shard, shards): (u8, u8)) -> impl Iterator<Item = Pair> {
    ring.partitions
        .all()
        .filter(move |&partition| partition.shard(shards) == shard && ring.owns(me, partition))
        .flat_map(move |partition| {
            let others = ring.table[partition.index()].iter().filter(move |&&other| other != me);
            others.map(move |&other| (partition, other))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Pair = (Partition::new(0), NodeId::new(1));
    const B: Pair = (Partition::new(1), NodeId::new(1));

    fn at(secs: u64) -> Instant {
        Instant::default().after(Duration::from_secs(secs))
    }

    fn schedule() -> Schedule {
        Schedule::new(Random::from_seed([1; 32]))
    }

    #[test]
    fn what_is_due_comes_once_and_the_earlier_time_holds() {
        let mut schedule = schedule();
        schedule.no_later_than(at(60), A);
        schedule.no_later_than(at(30), B);
        schedule.no_later_than(at(10), A);
        schedule.no_later_than(at(90), A);
        assert_eq!(schedule.next(at(9)), None);
        assert_eq!(schedule.next(at(10)), Some(A));
        assert_eq!(schedule.next(at(29)), None);
        assert_eq!(schedule.next(at(100)), Some(B));
        assert_eq!(schedule.next(at(100)), None, "each was taken once");
    }

    #[test]
    fn a_pair_that_is_no_more_is_forgotten() {
        let mut schedule = schedule();
        schedule.at_once(at(0), A);
        schedule.at_once(at(0), B);
        schedule.found_alike(at(1), A);
        schedule.found_alike(at(2), B);
        schedule.keep(|pair| *pair == B);
        assert_eq!(schedule.next(at(1)), Some(B));
        assert_eq!(schedule.next(at(1)), None);
        assert_eq!((schedule.last_alike(A), schedule.last_alike(B)), (None, Some(at(2))));
    }

    #[test]
    fn a_pair_is_apart_from_a_return_until_an_exchange_that_began_later() {
        let mut schedule = schedule();
        assert!(!schedule.is_apart(A));
        schedule.returned(at(10), A);
        schedule.found_alike(at(9), A);
        assert!(schedule.is_apart(A), "what it missed may have been written after that began");
        schedule.found_alike(at(12), A);
        assert!(!schedule.is_apart(A));
        schedule.returned(at(20), A);
        schedule.peer_found_alike(at(21), A);
        assert!(!schedule.is_apart(A));
        assert_eq!(schedule.last_alike(A), Some(at(12)), "only own exchanges are dated");
    }

    #[test]
    fn of_two_owners_one_begins_and_each_does_for_half_of_the_partitions() {
        let (one, two) = (NodeId::new(1), NodeId::new(2));
        let begun = (0..100).map(Partition::new).filter(|&p| begins(one, (p, two))).count();
        assert_eq!(begun, 50);
        for partition in (0..100).map(Partition::new) {
            assert_ne!(begins(one, (partition, two)), begins(two, (partition, one)));
        }
    }

    #[test]
    fn a_pair_that_a_change_waits_for_is_tried_soon_and_then_less_often() {
        let mut schedule = schedule();
        let mut now = at(0);
        let mut waits = Vec::new();
        for _ in 0..12 {
            schedule.soon_again(now, A);
            let due = schedule.due[&A];
            waits.push(due.since(now));
            now = due;
            assert_eq!(schedule.next(now), Some(A));
        }
        assert!(waits[0] < Duration::from_millis(100), "{waits:?}");
        assert!(waits[11] >= TRY_AGAIN * 3 / 4, "{waits:?}");
        schedule.keep(|_| true);
        schedule.soon_again(now, A);
        assert!(schedule.due[&A].since(now) < Duration::from_millis(100), "another change");
    }

    #[test]
    fn jitter_stays_within_a_quarter() {
        let mut schedule = schedule();
        for number in 0..200 {
            schedule.after(at(0), EXCHANGE_EVERY, (Partition::new(number), NodeId::new(1)));
        }
        assert!(schedule.queue.iter().all(|(due, _)| *due >= at(45) && *due <= at(75)));
        let times: BTreeSet<Instant> = schedule.queue.iter().map(|(due, _)| *due).collect();
        assert!(times.len() > 100, "they are spread");
    }
}
