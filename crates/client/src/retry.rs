//! Backoff, and the budget that keeps a client's retries from adding to an overload.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
const MAX_TOKENS: f64 = 100.0;
const TOKENS_PER_SECOND: f64 = 10.0;
const TOKENS_PER_SUCCESS: f64 = 0.1;

/// The delay after `retries` earlier retries, before [`jitter`].
pub(crate) fn backoff(retries: u32) -> Duration {
    MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(retries)).min(MAX_BACKOFF)
}

/// Between half and all of `delay`, so that clients that failed together don't retry together.
pub(crate) fn jitter(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + random() as f64 / usize::MAX as f64 / 2.0)
}

pub(crate) fn random() -> usize {
    RandomState::new().hash_one(()) as usize
}

/// A token bucket that time and successes refill. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct RetryBudget(Arc<Mutex<Tokens>>);

#[derive(Debug)]
struct Tokens {
    /// Negative while retries wait for their tokens.
    count: f64,
    refilled_at: Instant,
}

impl RetryBudget {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Arc::new(Mutex::new(Tokens { count: MAX_TOKENS, refilled_at: now })))
    }

    pub(crate) fn record_success(&self) {
        let mut tokens = self.0.lock();
        tokens.count = (tokens.count + TOKENS_PER_SUCCESS).min(MAX_TOKENS);
    }

    /// Takes a token, unless that would mean waiting for one.
    pub(crate) fn try_take(&self, now: Instant) -> bool {
        self.reserve(now, Duration::ZERO, now + Duration::from_nanos(1)).is_some()
    }

    /// Reserves a retry, and returns the delay before it: `backoff`, or longer if the budget is used up.
    /// Returns `None`, at no cost, if the retry wouldn't start before `deadline`.
    pub(crate) fn reserve(
        &self,
        now: Instant,
        backoff: Duration,
        deadline: Instant,
    ) -> Option<Duration> {
        let mut tokens = self.0.lock();
        let elapsed = now.saturating_duration_since(tokens.refilled_at);
        tokens.count = (tokens.count + elapsed.as_secs_f64() * TOKENS_PER_SECOND).min(MAX_TOKENS);
        tokens.refilled_at += elapsed;
        let missing = (1.0 - tokens.count).max(0.0);
        let delay = backoff.max(Duration::from_secs_f64(missing / TOKENS_PER_SECOND));
        if now + delay >= deadline {
            return None;
        }
        tokens.count -= 1.0;
        Some(delay)
    }
}

#[cfg(test)]
mod tests;
