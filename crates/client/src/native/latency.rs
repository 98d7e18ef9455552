//! Tracks per-node latency and the typical duration of reads.
//!
//! A node's cost is its average latency weighted by its number of in-flight calls, as in Finagle's load
//! balancer. The moving average rises fast and falls slowly, so a stalling node is avoided after one or two
//! slow responses. Without new samples it decays to zero, so that a previously slow node is eventually tried
//! again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_core::identity::NodeId;

/// The time constant of the average's exponential decay.
const DECAY_TIME: Duration = Duration::from_secs(10);
/// The weight of a sample above the current average.
const RISE_WEIGHT: f64 = 0.5;
/// The weight of a sample at or below the current average.
const FALL_WEIGHT: f64 = 0.1;
/// The number of recent reads from which the hedge delay is computed.
const WINDOW_SIZE: usize = 256;
/// The hedge delay is recomputed after this many reads.
const READS_PER_UPDATE: usize = 32;
/// A read is hedged once its latency exceeds this quantile of recent read latencies.
const HEDGE_QUANTILE: f64 = 0.95;
/// The hedge delay until enough reads have been measured.
const INITIAL_HEDGE_DELAY: Duration = Duration::from_millis(20);
/// Shorter delays are below the precision of the timer and the scheduler.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(1);
/// The number of reads that earn one hedge token. Without this budget, hedging would double the load on a
/// uniformly slow cluster.
const READS_PER_HEDGE: f64 = 10.0;
/// The capacity of the hedge token bucket.
const MAX_HEDGE_BURST: f64 = 10.0;

/// Each node's latency and number of in-flight calls from this client.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    nodes: Mutex<BTreeMap<NodeId, NodeLatency>>,
    reads: Mutex<ReadStats>,
}

#[derive(Clone, Copy, Debug)]
struct NodeLatency {
    seconds: f64,
    updated_at: Instant,
    responded_at: Option<Instant>,
    in_flight: u32,
}

#[derive(Debug)]
struct ReadStats {
    /// The durations of recent reads, in arbitrary order.
    seconds: Vec<f64>,
    next: usize,
    hedge_delay: Duration,
    hedge_tokens: f64,
}

impl Default for ReadStats {
    fn default() -> Self {
        Self {
            seconds: Vec::new(),
            next: 0,
            hedge_delay: INITIAL_HEDGE_DELAY,
            hedge_tokens: MAX_HEDGE_BURST,
        }
    }
}

/// Tracks an in-flight call, and records its duration on drop.
#[derive(Debug)]
pub(crate) struct CallGuard<'a> {
    latencies: &'a Latencies,
    node: NodeId,
    started_at: Instant,
    outcome: CallOutcome,
}

/// How a call ended, which determines how its duration is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallOutcome {
    /// The caller gave up, so the duration is only a lower bound.
    Cancelled,
    Completed,
    /// The call wasn't sent or its connection broke, so the duration is meaningless.
    NotSent,
}

impl Latencies {
    /// Starts tracking a call to `node`.
    pub(crate) fn start(&self, node: NodeId) -> CallGuard<'_> {
        let now = Instant::now();
        let mut nodes = self.nodes.lock();
        let initial =
            NodeLatency { seconds: 0.0, updated_at: now, responded_at: None, in_flight: 0 };
        nodes.entry(node).or_insert(initial).in_flight += 1;
        CallGuard { latencies: self, node, started_at: now, outcome: CallOutcome::Cancelled }
    }

    /// The expected cost of a call to `node`, or 0 if there are no samples. Lower is better.
    pub(crate) fn cost(&self, node: NodeId) -> f64 {
        let nodes = self.nodes.lock();
        let Some(latency) = nodes.get(&node) else { return 0.0 };
        latency.decayed(Instant::now()) * f64::from(latency.in_flight + 1)
    }

    /// Whether `node` has completed no call since `time`.
    pub(crate) fn is_silent_since(&self, node: NodeId, time: Instant) -> bool {
        self.nodes.lock().get(&node).is_none_or(|latency| latency.responded_at < Some(time))
    }

    /// Forgets nodes that left.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.nodes.lock().retain(|node, latency| latency.in_flight > 0 || is_member(*node));
    }

    /// Returns the delay before a new read is hedged, and credits that read to the hedge budget.
    pub(crate) fn start_read(&self) -> Duration {
        let mut reads = self.reads.lock();
        reads.hedge_tokens = (reads.hedge_tokens + 1.0 / READS_PER_HEDGE).min(MAX_HEDGE_BURST);
        reads.hedge_delay
    }

    /// Takes one token from the hedge budget. Returns `false` if none is left.
    pub(crate) fn try_hedge(&self) -> bool {
        let mut reads = self.reads.lock();
        let allowed = reads.hedge_tokens >= 1.0;
        if allowed {
            reads.hedge_tokens -= 1.0;
        }
        allowed
    }

    /// Records a read's total duration, across all its attempts.
    pub(crate) fn record_read(&self, elapsed: Duration) {
        let mut reads = self.reads.lock();
        let next = reads.next;
        if reads.seconds.len() < WINDOW_SIZE {
            reads.seconds.push(elapsed.as_secs_f64());
        } else {
            reads.seconds[next] = elapsed.as_secs_f64();
        }
        reads.next = (next + 1) % WINDOW_SIZE;
        if reads.next.is_multiple_of(READS_PER_UPDATE) {
            let mut sorted = reads.seconds.clone();
            sorted.sort_unstable_by(f64::total_cmp);
            let index = (sorted.len() as f64 * HEDGE_QUANTILE) as usize;
            let quantile = sorted.get(index).or(sorted.last()).copied().unwrap_or_default();
            reads.hedge_delay = Duration::from_secs_f64(quantile).max(MIN_HEDGE_DELAY);
        }
    }

    /// Records a response with exactly this latency.
    #[cfg(test)]
    pub(crate) fn record_sample(&self, node: NodeId, elapsed: Duration) {
        self.start(node).discard();
        self.end(node, elapsed, CallOutcome::Completed);
    }

    fn end(&self, node: NodeId, elapsed: Duration, outcome: CallOutcome) {
        if let Some(latency) = self.nodes.lock().get_mut(&node) {
            latency.in_flight = latency.in_flight.saturating_sub(1);
            latency.observe(elapsed.as_secs_f64(), outcome, Instant::now());
        }
    }
}

impl NodeLatency {
    fn decayed(&self, now: Instant) -> f64 {
        let age = now.saturating_duration_since(self.updated_at).as_secs_f64();
        self.seconds * (-age / DECAY_TIME.as_secs_f64()).exp()
    }

    fn observe(&mut self, seconds: f64, outcome: CallOutcome, now: Instant) {
        if outcome == CallOutcome::Completed {
            self.responded_at = Some(now);
        }
        let decayed = self.decayed(now);
        let weight = match outcome {
            CallOutcome::NotSent => return,
            CallOutcome::Cancelled if seconds <= decayed => return,
            _ if self.seconds == 0.0 => 1.0,
            _ if seconds > decayed => RISE_WEIGHT,
            _ => FALL_WEIGHT,
        };
        (self.seconds, self.updated_at) = (decayed + weight * (seconds - decayed), now);
    }
}

impl CallGuard<'_> {
    /// Marks the call as completed.
    pub(crate) fn complete(mut self) {
        self.outcome = CallOutcome::Completed;
    }

    /// Ends the call without recording a latency sample.
    pub(crate) fn discard(mut self) {
        self.outcome = CallOutcome::NotSent;
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.latencies.end(self.node, self.started_at.elapsed(), self.outcome);
    }
}

#[cfg(test)]
mod tests;
