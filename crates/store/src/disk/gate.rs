//! The gate that all of a process's background reads pass, so that a client waits behind only a few of them (safety rule
//! 20).
//!
//! The gate limits reads in flight, which needs no knowledge of the disk's IOPS. It admits more while their latency stays
//! near its recent minimum, since the disk then has no queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_core::protocol::store::ReadPriority;

/// The bounds of the number of background reads in flight.
const MIN_IN_FLIGHT: usize = 4;
pub(super) const MAX_IN_FLIGHT: usize = 32;
/// The places that each waiting client takes from the background. A disk that clients keep busy thus never has more than
/// the minimum, even if its latency has never been lower.
const PLACES_PER_CLIENT: usize = 4;
/// The limit is adjusted after this many timed reads.
const WINDOW_READS: usize = 64;
/// The limit is halved if the median latency exceeds this percentage of its recent minimum.
const MAX_LATENCY_PERCENT: u32 = 150;
/// The minimum latency is remembered for one to two periods of this length.
const BASELINE_PERIOD: Duration = Duration::from_secs(30);
/// One in this many places goes to each priority in turn, so that none starves.
const ROUND_ROBIN_EVERY: usize = 4;
/// Repairs count as running for this long after their last read.
const REPAIR_GRACE: Duration = Duration::from_secs(1);
const PRIORITIES: usize = ReadPriority::Scrub as usize + 1;

pub(super) static GATE: Gate = Gate::new();

/// Whether repairs, moves or the building of trees are reading the disk.
pub(crate) fn is_repairing() -> bool {
    GATE.state.lock().last_repair.is_some_and(|at| at.elapsed() < REPAIR_GRACE)
}

pub(super) struct Gate {
    state: Mutex<State>,
    /// The number of clients that are waiting for the disk.
    pub(super) clients: AtomicUsize,
}

struct State {
    in_flight: usize,
    limit: AdaptiveLimit,
    waiting: [VecDeque<Arc<Waiter>>; PRIORITIES],
    /// The number of waiters admitted so far.
    admitted: usize,
    last_repair: Option<Instant>,
}

struct Waiter {
    thread: Thread,
    is_admitted: AtomicBool,
}

/// The permission for one read. Dropping it admits the next.
pub(super) struct Permit<'a> {
    gate: &'a Gate,
    started_at: Instant,
    /// Whether the read's latency shows the length of the disk's queue.
    pub(super) is_timed: bool,
}

impl Gate {
    const fn new() -> Self {
        let waiting = [const { VecDeque::new() }; PRIORITIES];
        let state = State {
            in_flight: 0,
            limit: AdaptiveLimit::new(),
            waiting,
            admitted: 0,
            last_repair: None,
        };
        Self { state: Mutex::new(state), clients: AtomicUsize::new(0) }
    }

    /// Waits for a permit. The caller must not hold one.
    pub(super) fn acquire(&self, priority: ReadPriority) -> Permit<'_> {
        let mut state = self.state.lock();
        if priority == ReadPriority::Repair {
            state.last_repair = Some(Instant::now());
        }
        if !self.try_enter(&mut state) {
            let waiter = Arc::new(Waiter { thread: thread::current(), is_admitted: false.into() });
            state.waiting[priority as usize].push_back(Arc::clone(&waiter));
            drop(state);
            while !waiter.is_admitted.load(Ordering::Acquire) {
                thread::park();
            }
        }
        self.permit()
    }

    pub(super) fn try_acquire(&self) -> Option<Permit<'_>> {
        let has_entered = self.try_enter(&mut self.state.lock());
        has_entered.then(|| self.permit())
    }

    fn permit(&self) -> Permit<'_> {
        Permit { gate: self, started_at: Instant::now(), is_timed: false }
    }

    fn try_enter(&self, state: &mut State) -> bool {
        let has_room = self.has_room(state) && state.waiting.iter().all(VecDeque::is_empty);
        state.in_flight += usize::from(has_room);
        state.limit.was_reached |= !has_room;
        has_room
    }

    fn has_room(&self, state: &State) -> bool {
        let reserved = PLACES_PER_CLIENT * self.clients.load(Ordering::Relaxed);
        state.in_flight < state.limit.reads.saturating_sub(reserved).max(MIN_IN_FLIGHT)
    }
}

impl State {
    fn next_waiter(&mut self) -> Option<Arc<Waiter>> {
        let is_round_robin = self.admitted.is_multiple_of(ROUND_ROBIN_EVERY);
        let first = if is_round_robin { self.admitted / ROUND_ROBIN_EVERY } else { 0 };
        let mut order = (first..first + PRIORITIES).map(|index| index % PRIORITIES);
        let waiter = order.find_map(|index| self.waiting[index].pop_front())?;
        self.admitted += 1;
        Some(waiter)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.gate.state.lock();
        state.in_flight -= 1;
        if self.is_timed {
            state.limit.record(now, now - self.started_at);
        }
        while self.gate.has_room(&state)
            && let Some(waiter) = state.next_waiter()
        {
            state.in_flight += 1;
            waiter.is_admitted.store(true, Ordering::Release);
            waiter.thread.unpark();
        }
    }
}

/// Adjusts the number of reads in flight to their latency.
struct AdaptiveLimit {
    reads: usize,
    /// Whether a read had to wait in this window.
    was_reached: bool,
    latencies: Vec<Duration>,
    /// The lowest median latencies of the current and the previous period.
    baselines: [Duration; 2],
    period_start: Option<Instant>,
}

impl AdaptiveLimit {
    const fn new() -> Self {
        Self {
            reads: MIN_IN_FLIGHT,
            was_reached: false,
            latencies: Vec::new(),
            baselines: [Duration::MAX; 2],
            period_start: None,
        }
    }

    fn record(&mut self, now: Instant, latency: Duration) {
        self.latencies.push(latency);
        if self.latencies.len() < WINDOW_READS {
            return;
        }
        let median = *self.latencies.select_nth_unstable(WINDOW_READS / 2).1;
        self.latencies.clear();
        if self.period_start.is_none_or(|start| now - start >= BASELINE_PERIOD) {
            // Measure the idle disk again. Otherwise the latency of a standing queue would become the baseline.
            (self.baselines, self.period_start) = ([median, self.baselines[0]], Some(now));
            self.reads = MIN_IN_FLIGHT;
            return;
        }
        self.baselines[0] = self.baselines[0].min(median);
        let baseline = self.baselines[0].min(self.baselines[1]);
        let was_reached = std::mem::take(&mut self.was_reached);
        if median > baseline * MAX_LATENCY_PERCENT / 100 {
            self.reads = (self.reads / 2).max(MIN_IN_FLIGHT);
        } else if was_reached {
            self.reads = (self.reads + 1).min(MAX_IN_FLIGHT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The highest limit in ten minutes on a disk that takes 1 ms for a read, and queues those beyond its IOPS.
    fn highest_limit(iops: u32) -> usize {
        let (mut limit, start) = (AdaptiveLimit::new(), Instant::now());
        let limits = (0..60_000).map(|step| {
            let queued = Duration::from_secs(limit.reads as u64) / iops;
            limit.was_reached = true;
            limit.record(
                start + Duration::from_millis(10) * step,
                queued.max(Duration::from_millis(1)),
            );
            limit.reads
        });
        limits.max().expect("there are steps")
    }

    #[test]
    fn limit_follows_disk_capacity() {
        assert_eq!([3_000, 16_000, 100_000].map(highest_limit), [6, 25, MAX_IN_FLIGHT]);
    }

    #[test]
    fn clients_leave_only_the_minimum() {
        let gate = Gate::new();
        gate.state.lock().limit.reads = MAX_IN_FLIGHT;
        let count_permits = || std::iter::from_fn(|| gate.try_acquire()).collect::<Vec<_>>().len();
        assert_eq!(count_permits(), MAX_IN_FLIGHT);
        gate.clients.store(48, Ordering::Relaxed);
        assert_eq!(count_permits(), MIN_IN_FLIGHT);
    }

    #[test]
    fn repairs_go_first_but_scrub_keeps_a_share() {
        let (gate, order) = (Gate::new(), Mutex::new(Vec::new()));
        let mut permits: Vec<_> = std::iter::from_fn(|| gate.try_acquire()).collect();
        thread::scope(|scope| {
            for priority in [ReadPriority::Scrub, ReadPriority::Repair].repeat(20) {
                let (gate, order) = (&gate, &order);
                scope.spawn(move || {
                    let _permit = gate.acquire(priority);
                    order.lock().push(priority);
                });
            }
            while gate.state.lock().waiting.iter().map(VecDeque::len).sum::<usize>() < 40 {
                thread::yield_now();
            }
            permits.pop();
        });
        let is_scrub = |priority: &&ReadPriority| **priority == ReadPriority::Scrub;
        assert_eq!(order.lock()[..20].iter().filter(is_scrub).count(), 3);
    }
}
