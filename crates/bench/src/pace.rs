//! Request pacing, which determines when each request is due.
//!
//! ```text
//! closed loop   when the previous request was answered
//! open loop     the k-th at start + k / rate, by an idle worker, or by the next one that is free
//! once          as in the closed loop, until every key has been written
//! ```
//!
//! Invariant: in the open loop, latency is measured from the time a request was due. If a server stalls for a
//! second, every request due in that second shows the delay. A client that waits for each response and
//! measures from the send would record only one slow request (G. Tene's "coordinated omission").

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The measured period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

impl Window {
    /// The window of a load that has no time limit.
    pub(crate) fn unbounded(start: Instant) -> Self {
        Self { start, end: start + Duration::from_hours(24 * 365) }
    }

    pub(crate) fn contains(self, at: Instant) -> bool {
        self.start <= at && at < self.end
    }
}

/// Schedules the requests of all workers.
#[derive(Debug)]
pub(crate) enum Pacer {
    /// Closed loop: requests are due immediately, until the window closes.
    Closed(Window),
    /// Open loop: requests are due at fixed times, until the window closes.
    Open(Window, Arrivals),
    /// A fixed number of requests, each due immediately.
    Once { window: Window, remaining: AtomicU64 },
}

impl Pacer {
    /// Creates an open-loop pacer that issues `rate` requests per second from `start`, or a closed-loop pacer
    /// if `rate` is `None`.
    pub(crate) const fn new(start: Instant, window: Window, rate: Option<NonZeroU32>) -> Self {
        match rate {
            Some(rate) => Self::Open(window, Arrivals::new(start, rate)),
            None => Self::Closed(window),
        }
    }

    /// Takes the next request and returns its due time, which may be in the future. Returns `None` once the
    /// load is over.
    pub(crate) fn next(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Closed(window) => (now < window.end).then_some(now),
            Self::Open(window, arrivals) => {
                // Requests still overdue when the window closes are counted as unsent.
                if now >= window.end {
                    return None;
                }
                Some(arrivals.take()).filter(|due| *due < window.end)
            }
            Self::Once { remaining, .. } => take_one(remaining).then_some(now),
        }
    }

    /// Like [`Self::next`], but only takes a request that is already due.
    pub(crate) fn next_due(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Open(window, arrivals) => arrivals.take_due(now).filter(|due| *due < window.end),
            _ => self.next(now),
        }
    }

    pub(crate) const fn window(&self) -> Window {
        match self {
            Self::Closed(window) | Self::Open(window, _) | Self::Once { window, .. } => *window,
        }
    }

    /// Whether a request falls within the measurement window. The open loop uses the due time, and the closed
    /// loop the completion time.
    pub(crate) fn is_measured(&self, due: Instant, completed_at: Instant) -> bool {
        match self {
            Self::Closed(window) => window.contains(completed_at),
            Self::Open(window, _) => window.contains(due),
            Self::Once { .. } => true,
        }
    }

    /// How many requests were due in the window, if that is known in advance.
    pub(crate) fn expected_requests(&self) -> Option<u64> {
        match self {
            Self::Open(window, arrivals) => {
                Some(arrivals.count_before(window.end) - arrivals.count_before(window.start))
            }
            _ => None,
        }
    }
}

fn take_one(remaining: &AtomicU64) -> bool {
    let decrement = |remaining: u64| remaining.checked_sub(1);
    remaining.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
}

/// Evenly spaced arrival times.
#[derive(Debug)]
pub(crate) struct Arrivals {
    start: Instant,
    rate: NonZeroU32,
    next: AtomicU64,
}

impl Arrivals {
    /// Creates a sequence of `rate` arrivals per second.
    pub(crate) const fn new(start: Instant, rate: NonZeroU32) -> Self {
        Self { start, rate, next: AtomicU64::new(0) }
    }

    fn time_of(&self, index: u64) -> Instant {
        let nanos = u128::from(index) * 1_000_000_000 / u128::from(self.rate.get());
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn take(&self) -> Instant {
        self.time_of(self.next.fetch_add(1, Ordering::Relaxed))
    }

    fn take_due(&self, now: Instant) -> Option<Instant> {
        let advance_if_due = |index: u64| (self.time_of(index) <= now).then_some(index + 1);
        let result = self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance_if_due);
        result.ok().map(|index| self.time_of(index))
    }

    /// The number of arrivals before `time`.
    fn count_before(&self, time: Instant) -> u64 {
        let nanos = time.saturating_duration_since(self.start).as_nanos();
        let count = (nanos * u128::from(self.rate.get())).div_ceil(1_000_000_000) as u64;
        // Arrival times are rounded down to nanoseconds, which may move one more of them before `time`.
        if self.time_of(count) < time { count + 1 } else { count }
    }
}

#[cfg(test)]
mod tests;
