//! Sheds a lane's arrivals by their waiting time, like CoDel (Nichols and Jacobson, "Controlling Queue Delay",
//! 2012).
//!
//! CoDel tolerates a burst, but not a standing queue. Here a standing queue is normal: a thousand clients that
//! each wait for a reply form one, and it never grows. So a request is refused only if it would wait for most
//! of its timeout. If that goes on for an interval, the load is more than a burst, and the allowed wait drops to
//! a short target. Clients then get either a prompt result or a prompt refusal.

use std::time::Duration;

use crate::time::Instant;

/// The allowed wait during overload.
const TARGET: Duration = Duration::from_millis(50);
/// A shorter lane is no standing queue, even if a stall has delayed it.
const MIN_BACKLOG: usize = 96;
/// Refusals that continue for this long indicate overload.
const INTERVAL: Duration = Duration::from_millis(100);
/// The overload is over after this long without a refusal.
const CALM_TIME: Duration = Duration::from_secs(1);
/// After this long, the full wait is allowed again. Otherwise clients that retry at once would keep a lane
/// overloaded that could serve them all in turn.
const MAX_OVERLOAD_TIME: Duration = Duration::from_secs(10);
/// A lane's speed is estimated only from at least this many operations, over at least [`MIN_SAMPLE_TIME`].
const MIN_SAMPLE_COUNT: usize = 32;
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shedder {
    /// The first and the last of the recent refusals.
    refusals: Option<(Instant, Instant)>,
    is_overloaded: bool,
}

impl Shedder {
    /// Whether to refuse an arrival that is expected to `wait` behind `len` others, and can afford `max_wait`.
    #[inline]
    pub(super) fn sheds(
        &mut self,
        now: Instant,
        wait: Duration,
        max_wait: Duration,
        len: usize,
    ) -> bool {
        if let Some((first, last)) = self.refusals {
            let max_pause = if self.is_overloaded { CALM_TIME } else { INTERVAL };
            if now.since(last) > max_pause || now.since(first) > MAX_OVERLOAD_TIME {
                *self = Self::default();
            }
        }
        let has_backlog = self.is_overloaded && len >= MIN_BACKLOG;
        if wait <= if has_backlog { max_wait.min(TARGET) } else { max_wait } {
            return false;
        }
        // A request with a very short timeout says nothing about the others.
        if self.is_overloaded || wait > MIN_SAMPLE_TIME {
            let first = self.refusals.map_or(now, |(first, _)| first);
            *self =
                Self { refusals: Some((first, now)), is_overloaded: now.since(first) >= INTERVAL };
        }
        true
    }
}

/// Estimates the wait behind `len` operations. The first of them has waited for `first_wait`, behind
/// `first_ahead` others.
#[inline]
pub(super) fn expected_wait(first_wait: Duration, first_ahead: usize, len: usize) -> Duration {
    if first_ahead < MIN_SAMPLE_COUNT || first_wait < MIN_SAMPLE_TIME || len <= first_ahead {
        return first_wait;
    }
    first_wait.mul_f64(len as f64 / first_ahead as f64)
}
