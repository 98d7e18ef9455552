//! Per-node request rate limits for users and buckets.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;
use stator_core::access::Denied;

/// Above this many entries, full token buckets are evicted.
const EVICTION_THRESHOLD: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct RequestRateLimiter(Mutex<HashMap<String, TokenBucket>>);

/// A token bucket that holds one second of requests. It goes negative after a batch that exceeds the limit.
#[derive(Clone, Copy, Debug)]
struct TokenBucket {
    tokens: f64,
    limit: f64,
    updated_at: Instant,
}

impl TokenBucket {
    fn refill(self, now: Instant) -> Self {
        let new_tokens = now.saturating_duration_since(self.updated_at).as_secs_f64() * self.limit;
        Self {
            tokens: (self.tokens + new_tokens).min(self.limit),
            updated_at: now.max(self.updated_at),
            ..self
        }
    }
}

/// Requests that count against the limit of a user or a bucket.
#[derive(Debug)]
pub(super) struct Demand {
    pub(super) subject: String,
    pub(super) limit: u32,
    pub(super) count: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Foreground,
    /// Leaves half of the tokens, so that a job that polls for them can't starve an application.
    Bulk,
}

impl RequestRateLimiter {
    /// Admits all demands or none. A batch that exceeds its limit is admitted once the token bucket is full,
    /// and later requests pay for the excess: at 200 per second, a batch of 300 blocks further requests for
    /// half a second.
    pub(super) fn admit(
        &self,
        demands: Vec<Demand>,
        priority: Priority,
        now: Instant,
    ) -> Result<(), Denied> {
        let mut buckets = self.0.lock();
        if buckets.len() > EVICTION_THRESHOLD && buckets.len() == buckets.capacity() {
            buckets.retain(|_, bucket| bucket.refill(now).tokens < bucket.limit);
        }
        let mut updates = Vec::with_capacity(demands.len());
        for Demand { subject, limit: max_rate, count } in demands {
            let (limit, count) = (f64::from(max_rate), f64::from(count));
            let full = TokenBucket { tokens: limit, limit, updated_at: now };
            let bucket = buckets
                .get(&subject)
                .map_or(full, |bucket| TokenBucket { limit, ..bucket.refill(now) }.refill(now));
            let reserve = if priority == Priority::Bulk { limit / 2.0 } else { 0.0 };
            let deficit = (count + reserve).min(limit).max(1.0) - bucket.tokens;
            if deficit > 0.0 {
                let retry_after_secs = (deficit / limit.max(1.0)).ceil() as u32;
                return Err(Denied::RateLimited { subject, max: max_rate, retry_after_secs });
            }
            updates.push((subject, TokenBucket { tokens: bucket.tokens - count, ..bucket }));
        }
        buckets.extend(updates);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn demand(subject: &str, limit: u32, count: u32) -> Demand {
        Demand { subject: subject.to_owned(), limit, count }
    }

    impl RequestRateLimiter {
        fn allows(&self, subject: &str, limit: u32, now: Instant) -> bool {
            self.admit(vec![demand(subject, limit, 1)], Priority::Foreground, now).is_ok()
        }
    }

    #[test]
    fn oversized_batch_delays_later_requests() {
        let (limiter, start) = (RequestRateLimiter::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(
            limiter.admit(vec![demand("ann", 200, 700)], Priority::Foreground, at(0)),
            Ok(())
        );
        let expected =
            Denied::RateLimited { subject: "ann".to_owned(), max: 200, retry_after_secs: 3 };
        assert_eq!(
            limiter.admit(
                vec![demand("carts", 1, 1), demand("ann", 200, 1)],
                Priority::Foreground,
                at(0)
            ),
            Err(expected)
        );
        assert!(limiter.allows("carts", 1, at(0)), "a refused request uses no tokens");
        assert!(!limiter.allows("ann", 200, at(2400)) && limiter.allows("ann", 200, at(2600)));
    }

    #[test]
    fn bulk_job_leaves_half_of_tokens() {
        let (limiter, now) = (RequestRateLimiter::default(), Instant::now());
        let count = |priority| {
            (0..100)
                .filter(|_| limiter.admit(vec![demand("carts", 50, 1)], priority, now).is_ok())
                .count()
        };
        assert_eq!([count(Priority::Bulk), count(Priority::Foreground)], [25, 25]);
    }

    #[test]
    fn lowering_limit_does_not_revive_old_debt() {
        let (limiter, start) = (RequestRateLimiter::default(), Instant::now());
        assert_eq!(
            limiter.admit(vec![demand("ann", 50, 400)], Priority::Foreground, start),
            Ok(())
        );
        assert!(limiter.allows("ann", 5, start + Duration::from_secs(8)));
    }

    #[test]
    fn admits_configured_rate() {
        let (limiter, start) = (RequestRateLimiter::default(), Instant::now());
        let count_admitted = |from: u64, to: u64| {
            let times = (from..to).map(|milli| start + Duration::from_millis(milli));
            times.filter(|&now| limiter.allows("ann", 100, now)).count()
        };
        assert!((195..=200).contains(&count_admitted(0, 1000)), "the bucket starts full");
        assert!((99..=101).contains(&count_admitted(1000, 2000)));
        assert!(limiter.allows("bob", 1, start) && !limiter.allows("bob", 1, start));
    }
}
