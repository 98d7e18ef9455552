//! Limits the operations in flight when peers or disks, rather than this shard, are the bottleneck.
//!
//! Operations then start at once, and wait downstream, where they can only time out. So once they use much of
//! their timeouts, the limit drops to the number that finishes in time (Little's law), and the excess waits in the
//! admission queue instead. Latency that load hasn't caused, such as that of distant replicas, lowers nothing.

use std::time::Duration;

use crate::time::{Deadline, Instant};

const INTERVAL: Duration = Duration::from_millis(250);
const MIN_LIMIT: usize = 32;
/// The part of their timeouts that successful operations may use on average.
const MAX_USAGE: f64 = 0.4;
/// They may also take this many times the baseline latency.
const MAX_SLOWDOWN: f64 = 1.5;
/// After this long without an operation, the old limit says nothing.
const IDLE_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct ConcurrencyLimit {
    limit: usize,
    max: usize,
    /// The latency without load, in microseconds: the lowest mean of a sample, or the last one at [`MIN_LIMIT`].
    baseline_micros: f64,
    sample: Sample,
}

/// The operations that have ended since `since`.
#[derive(Clone, Debug, Default)]
struct Sample {
    since: Instant,
    successes: u64,
    has_failures: bool,
    /// The sum over the successes, like `timeout_micros`.
    latency_micros: u64,
    timeout_micros: u64,
}

impl ConcurrencyLimit {
    pub(super) fn new(max: usize) -> Self {
        Self { limit: max, max, baseline_micros: f64::INFINITY, sample: Sample::default() }
    }

    pub(super) const fn get(&self) -> usize {
        self.limit
    }

    #[inline]
    pub(super) const fn record_success(
        &mut self,
        started_at: Instant,
        now: Instant,
        deadline: Deadline,
    ) {
        self.sample.successes += 1;
        self.sample.latency_micros += now.as_micros().saturating_sub(started_at.as_micros());
        self.sample.timeout_micros +=
            deadline.at().as_micros().saturating_sub(started_at.as_micros());
    }

    /// Failures never lower the limit. Otherwise requests that wait for dead nodes would crowd out those that
    /// don't need them.
    pub(super) const fn record_failure(&mut self) {
        self.sample.has_failures = true;
    }

    pub(super) fn adjust(&mut self, now: Instant) {
        let elapsed = now.since(self.sample.since);
        if elapsed < INTERVAL {
            return;
        }
        let sample =
            std::mem::replace(&mut self.sample, Sample { since: now, ..Sample::default() });
        let (successes, elapsed_micros) = (sample.successes as f64, elapsed.as_micros() as f64);
        let latency = sample.latency_micros as f64 / successes.max(1.0);
        if sample.successes > 0 && (latency < self.baseline_micros || self.limit == MIN_LIMIT) {
            self.baseline_micros = latency;
        }
        let allowed = (MAX_USAGE * sample.timeout_micros as f64 / successes.max(1.0))
            .max(MAX_SLOWDOWN * self.baseline_micros);
        // A few slow operations can't have slowed each other.
        let is_loaded = sample.latency_micros as f64 / elapsed_micros >= (MIN_LIMIT / 2) as f64;
        let limit = if elapsed > IDLE_TIME && !is_loaded && !sample.has_failures {
            self.max
        } else if latency > allowed && is_loaded {
            // The rate of successes times their allowed latency.
            (successes / elapsed_micros * allowed) as usize
        } else if sample.successes == 0 && sample.has_failures {
            self.limit
        } else if latency > allowed / 4.0 || sample.successes == 0 {
            self.limit.saturating_add(self.limit / 8)
        } else {
            self.limit.saturating_mul(2)
        };
        self.limit = limit.max(MIN_LIMIT).min(self.max);
    }
}
