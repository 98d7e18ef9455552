//! When each request is due.
//!
//! ```text
//! closed loop   when the previous request was answered
//! open loop     the k-th at start + k / rate, by an idle worker, or by the next one that is free
//! once          as in the closed loop, until each key had its turn
//! ```
//!
//! Invariant: in the open loop, a request's latency is measured from the time when it was due. A server
//! that stalls for a second delays all requests due in that second, and every one of them shows it. A
//! client that waits for answers before it sends, and measures from the sending, would show a single
//! slow request (G. Tene calls this coordinated omission).

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The measured period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) from: Instant,
    pub(crate) to: Instant,
}

impl Window {
    pub(crate) fn has(self, at: Instant) -> bool {
        self.from <= at && at < self.to
    }
}

/// Gives all workers the times at which their requests are due.
#[derive(Debug)]
pub(crate) enum Pace {
    /// At once, until the window closes.
    Closed(Window),
    /// At fixed times, until the window closes.
    Open(Window, Arrivals),
    /// At once, for this many requests.
    Once { window: Window, left: AtomicU64 },
}

impl Pace {
    /// When the next request is due, which may be in the future; none at the end. Only some paces use
    /// `now`.
    pub(crate) fn next(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Closed(window) => (now < window.to).then_some(now),
            Self::Open(window, arrivals) => {
                // Requests that are late when the window closes are not sent, but counted as such.
                if now >= window.to {
                    return None;
                }
                Some(arrivals.take()).filter(|due| *due < window.to)
            }
            Self::Once { left, .. } => take_one(left).then_some(now),
        }
    }

    /// When a further request is due, if that is now.
    pub(crate) fn next_due(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Open(window, arrivals) => arrivals.take_due(now).filter(|due| *due < window.to),
            _ => self.next(now),
        }
    }

    pub(crate) const fn window(&self) -> Window {
        match self {
            Self::Closed(window) | Self::Open(window, _) | Self::Once { window, .. } => *window,
        }
    }

    /// Whether a request is measured: in the open loop if it was due in the window, in the closed loop
    /// if it was answered in it.
    pub(crate) fn counts(&self, due: Instant, answered: Instant) -> bool {
        match self {
            Self::Closed(window) => window.has(answered),
            Self::Open(window, _) => window.has(due),
            Self::Once { .. } => true,
        }
    }

    /// How many requests were due in the window, if that is known in advance.
    pub(crate) fn expected(&self) -> Option<u64> {
        match self {
            Self::Open(window, arrivals) => {
                Some(arrivals.before(window.to) - arrivals.before(window.from))
            }
            _ => None,
        }
    }
}

fn take_one(left: &AtomicU64) -> bool {
    let less = |left: u64| left.checked_sub(1);
    left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
}

/// Times at equal intervals.
#[derive(Debug)]
pub(crate) struct Arrivals {
    start: Instant,
    rate: NonZeroU32,
    next: AtomicU64,
}

impl Arrivals {
    /// With this many a second.
    pub(crate) const fn new(start: Instant, rate: NonZeroU32) -> Self {
        Self { start, rate, next: AtomicU64::new(0) }
    }

    fn at(&self, number: u64) -> Instant {
        let nanos = u128::from(number) * 1_000_000_000 / u128::from(self.rate.get());
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn take(&self) -> Instant {
        self.at(self.next.fetch_add(1, Ordering::Relaxed))
    }

    fn take_due(&self, now: Instant) -> Option<Instant> {
        let due = |number: u64| (self.at(number) <= now).then_some(number + 1);
        let taken = self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, due);
        taken.ok().map(|number| self.at(number))
    }

    /// How many of the times are before this moment.
    fn before(&self, moment: Instant) -> u64 {
        let nanos = moment.saturating_duration_since(self.start).as_nanos();
        let whole = (nanos * u128::from(self.rate.get())).div_ceil(1_000_000_000) as u64;
        // Times are rounded down to whole nanoseconds, which may put one more before the moment.
        if self.at(whole) < moment { whole + 1 } else { whole }
    }
}

#[cfg(test)]
mod tests;
