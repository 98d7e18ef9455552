//! Schedules exchanges: immediately after a peer returns, then every minute by one of the two owners, and
//! shortly after an aborted exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::random::Random;
use crate::ring::Ring;
use crate::time::Instant;
use crate::token::Partition;

/// How often two replicas are routinely compared, with ±25 % jitter.
pub const EXCHANGE_INTERVAL: Duration = Duration::from_mins(1);
/// The delay after an aborted exchange, with ±25 % jitter.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The initial retry delay for a pair that a ring change is waiting for. It doubles each time, up to
/// [`RETRY_INTERVAL`].
const INITIAL_MOVE_BACKOFF: Duration = Duration::from_millis(50);
/// Urgent exchanges are spread randomly over this period, so that a partition's owners don't all contact the
/// same peer.
const URGENT_JITTER: Duration = Duration::from_millis(500);
/// Like [`URGENT_JITTER`], for exchanges that a ring change is waiting for.
const MOVE_JITTER: Duration = Duration::from_millis(100);
/// The maximum number of concurrent exchanges per shard with nearby peers. Distant peers get more.
pub const MAX_EXCHANGES: usize = 4;

/// A partition and one of its other owners.
pub type Pair = (Partition, NodeId);

/// When each pair will be compared.
#[derive(Clone, Debug)]
pub struct Schedule {
    random: Random,
    due: BTreeMap<Pair, Instant>,
    queue: BTreeSet<(Instant, Pair)>,
    /// For each pair, the start time of the last exchange that left it in sync.
    last_in_sync: BTreeMap<Pair, Instant>,
    /// When each pair was first seen.
    added_at: BTreeMap<Pair, Instant>,
    /// Pairs whose peer was down, with the time of its return. Removed once they are in sync again.
    out_of_sync: BTreeMap<Pair, Instant>,
    /// The number of retries for each pair since the ring change last made progress.
    retries: BTreeMap<Pair, u32>,
}

impl Schedule {
    pub const fn new(random: Random) -> Self {
        Self {
            random,
            due: BTreeMap::new(),
            queue: BTreeSet::new(),
            last_in_sync: BTreeMap::new(),
            added_at: BTreeMap::new(),
            out_of_sync: BTreeMap::new(),
            retries: BTreeMap::new(),
        }
    }

    /// Schedules a pair as soon as possible.
    pub fn schedule_urgent(&mut self, now: Instant, pair: Pair) {
        let jitter = self.jitter(URGENT_JITTER);
        self.schedule_by(now.after(jitter), pair);
    }

    /// Schedules a pair that a ring change is waiting for as soon as possible, and resets its backoff.
    pub fn schedule_for_move(&mut self, now: Instant, pair: Pair) {
        self.retries.remove(&pair);
        let jitter = self.jitter(MOVE_JITTER);
        self.schedule_by(now.after(jitter), pair);
    }

    /// Schedules a pair for `at`, unless it is already scheduled for an earlier time.
    pub fn schedule_by(&mut self, at: Instant, pair: Pair) {
        if self.due.get(&pair).is_none_or(|&due| at < due) {
            self.set(at, pair);
        }
    }

    /// Schedules a pair after `delay`, with ±25 % jitter.
    pub fn schedule_after(&mut self, now: Instant, delay: Duration, pair: Pair) {
        let jitter = self.jitter(delay / 2);
        self.schedule_by(now.after(delay * 3 / 4 + jitter), pair);
    }

    /// Reschedules a pair that a ring change is still waiting for, with exponential backoff.
    pub fn retry_for_move(&mut self, now: Instant, pair: Pair) {
        let retries = self.retries.entry(pair).or_default();
        let delay =
            INITIAL_MOVE_BACKOFF.saturating_mul(2u32.saturating_pow(*retries)).min(RETRY_INTERVAL);
        *retries += 1;
        self.schedule_after(now, delay, pair);
    }

    fn set(&mut self, at: Instant, pair: Pair) {
        if let Some(previous) = self.due.insert(pair, at) {
            self.queue.remove(&(previous, pair));
        }
        self.queue.insert((at, pair));
    }

    /// Removes and returns the next pair that is due.
    pub fn pop_due(&mut self, now: Instant) -> Option<Pair> {
        let &(at, pair) = self.queue.first().filter(|(at, _)| *at <= now)?;
        self.queue.remove(&(at, pair));
        self.due.remove(&pair);
        Some(pair)
    }

    /// Records that a pair's peer is back after being down, so either side may have missed writes.
    pub fn on_peer_returned(&mut self, now: Instant, pair: Pair) {
        self.out_of_sync.insert(pair, now);
    }

    /// Records that a pair is in sync after an exchange that this node started at `started_at`.
    pub fn mark_in_sync(&mut self, started_at: Instant, pair: Pair) {
        self.last_in_sync.insert(pair, started_at);
        self.mark_caught_up(started_at, pair);
    }

    /// Records that a peer which was down has caught up, in an exchange that either side started at `started_at`.
    pub fn mark_caught_up(&mut self, started_at: Instant, pair: Pair) {
        if self.out_of_sync.get(&pair).is_some_and(|&since| since <= started_at) {
            self.out_of_sync.remove(&pair);
        }
    }

    /// Whether a pair's peer was down, and no exchange has brought them in sync since.
    pub fn is_out_of_sync(&self, pair: Pair) -> bool {
        self.out_of_sync.contains_key(&pair)
    }

    /// The peers of the pairs that are out of sync, each with the time of its return.
    pub fn returned_peers(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.out_of_sync.iter().map(|(&(_, peer), &since)| (peer, since))
    }

    /// The start time of the last exchange that left a pair in sync, or `None` if there was none since the
    /// node started.
    pub fn last_in_sync(&self, pair: Pair) -> Option<Instant> {
        self.last_in_sync.get(&pair).copied()
    }

    /// When a pair was last in sync, or else when a ring change added it, or else the node's start.
    pub fn sync_time(&self, pair: Pair) -> Instant {
        self.last_in_sync(pair).or_else(|| self.added_at.get(&pair).copied()).unwrap_or_default()
    }

    pub fn is_scheduled(&self, pair: Pair) -> bool {
        self.due.contains_key(&pair)
    }

    /// Forgets the pairs that no longer exist, and records the new ones.
    pub fn set_pairs(&mut self, now: Instant, pairs: &BTreeSet<Pair>) {
        let keep = |pair: &Pair| pairs.contains(pair);
        let added_at = |pair: &Pair| (*pair, self.added_at.get(pair).copied().unwrap_or(now));
        self.added_at = pairs.iter().map(added_at).collect();
        self.due.retain(|pair, _| keep(pair));
        self.last_in_sync.retain(|pair, _| keep(pair));
        self.out_of_sync.retain(|pair, _| keep(pair));
        self.retries.clear();
        let due = &self.due;
        self.queue.retain(|(_, pair)| due.contains_key(pair));
    }

    fn jitter(&mut self, max: Duration) -> Duration {
        Duration::from_millis(u64::from(self.random.below(max.as_millis() as u32 + 1)))
    }
}

/// Whether this node initiates a pair's regular exchanges. Each of the two owners does so for half of the
/// partitions.
pub fn is_initiator(me: NodeId, pair: Pair) -> bool {
    let (partition, peer) = pair;
    (partition.get() % 2 == 0) == (me < peer)
}

/// All pairs that belong to this node's `shard`, in partition order.
pub fn pairs(ring: &Ring, me: NodeId, shard: u8, shards: u8) -> impl Iterator<Item = Pair> {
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
    fn pair_is_due_once_at_earliest_time() {
        let mut schedule = schedule();
        schedule.schedule_by(at(60), A);
        schedule.schedule_by(at(30), B);
        schedule.schedule_by(at(10), A);
        schedule.schedule_by(at(90), A);
        assert_eq!(schedule.pop_due(at(9)), None);
        assert_eq!(schedule.pop_due(at(10)), Some(A));
        assert_eq!(schedule.pop_due(at(29)), None);
        assert_eq!(schedule.pop_due(at(100)), Some(B));
        assert_eq!(schedule.pop_due(at(100)), None, "each was taken once");
    }

    #[test]
    fn removed_pairs_are_forgotten() {
        let mut schedule = schedule();
        schedule.schedule_urgent(at(0), A);
        schedule.schedule_urgent(at(0), B);
        schedule.mark_in_sync(at(1), A);
        schedule.mark_in_sync(at(2), B);
        schedule.set_pairs(at(2), &[B].into());
        assert_eq!(schedule.pop_due(at(1)), Some(B));
        assert_eq!(schedule.pop_due(at(1)), None);
        assert_eq!((schedule.last_in_sync(A), schedule.last_in_sync(B)), (None, Some(at(2))));
    }

    #[test]
    fn returned_peer_is_out_of_sync_until_later_exchange() {
        let mut schedule = schedule();
        assert!(!schedule.is_out_of_sync(A));
        schedule.on_peer_returned(at(10), A);
        schedule.mark_in_sync(at(9), A);
        assert!(schedule.is_out_of_sync(A), "the exchange started before the peer returned");
        schedule.mark_in_sync(at(12), A);
        assert!(!schedule.is_out_of_sync(A));
        schedule.on_peer_returned(at(20), A);
        schedule.mark_caught_up(at(21), A);
        assert!(!schedule.is_out_of_sync(A));
        assert_eq!(schedule.last_in_sync(A), Some(at(12)), "only local exchanges are recorded");
    }

    #[test]
    fn each_owner_initiates_half_of_partitions() {
        let (a, b) = (NodeId::new(1), NodeId::new(2));
        let count = (0..100).map(Partition::new).filter(|&p| is_initiator(a, (p, b))).count();
        assert_eq!(count, 50);
        for partition in (0..100).map(Partition::new) {
            assert_ne!(is_initiator(a, (partition, b)), is_initiator(b, (partition, a)));
        }
    }

    #[test]
    fn move_retries_back_off() {
        let mut schedule = schedule();
        let mut now = at(0);
        let mut delays = Vec::new();
        for _ in 0..12 {
            schedule.retry_for_move(now, A);
            let due = schedule.due[&A];
            delays.push(due.since(now));
            now = due;
            assert_eq!(schedule.pop_due(now), Some(A));
        }
        assert!(delays[0] < Duration::from_millis(100), "{delays:?}");
        assert!(delays[11] >= RETRY_INTERVAL * 3 / 4, "{delays:?}");
        schedule.set_pairs(now, &[A].into());
        schedule.retry_for_move(now, A);
        assert!(schedule.due[&A].since(now) < Duration::from_millis(100), "another change");
    }

    #[test]
    fn jitter_is_within_25_percent() {
        let mut schedule = schedule();
        for number in 0..200 {
            schedule.schedule_after(
                at(0),
                EXCHANGE_INTERVAL,
                (Partition::new(number), NodeId::new(1)),
            );
        }
        assert!(schedule.queue.iter().all(|(due, _)| *due >= at(45) && *due <= at(75)));
        let times: BTreeSet<Instant> = schedule.queue.iter().map(|(due, _)| *due).collect();
        assert!(times.len() > 100, "they are spread");
    }
}
