//! How many requests a second users and buckets have sent to this node.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use stator_core::access::Denied;

/// Beyond this, those with a full second to spare are forgotten.
const MANY: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Pace(Mutex<HashMap<String, Room>>);

/// How many requests may come now. It refills within a second, and is negative after a batch above the limit.
#[derive(Clone, Copy, Debug)]
struct Room {
    left: f64,
    limit: f64,
    at: Instant,
}

impl Room {
    fn at(self, now: Instant) -> Self {
        let refilled = now.saturating_duration_since(self.at).as_secs_f64() * self.limit;
        Self { left: (self.left + refilled).min(self.limit), at: now.max(self.at), ..self }
    }
}

/// Requests that count against the limit of a user or a bucket.
#[derive(Debug)]
pub(super) struct Demand {
    pub(super) whose: String,
    pub(super) limit: u32,
    pub(super) count: u32,
}

impl Pace {
    /// Counts all demands or none. A batch above its limit passes once a full second is unused, and later requests wait
    /// for the excess: with 200 a second, 300 keys pass and then nothing does for half a second.
    pub(super) fn admit(&self, demands: Vec<Demand>, now: Instant) -> Result<(), Denied> {
        let mut rooms = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if rooms.len() > MANY && rooms.len() == rooms.capacity() {
            rooms.retain(|_, room| room.at(now).left < room.limit);
        }
        let mut after = Vec::with_capacity(demands.len());
        for Demand { whose, limit: most, count } in demands {
            let (limit, count) = (f64::from(most), f64::from(count));
            let full = Room { left: limit, limit, at: now };
            let room =
                rooms.get(&whose).map_or(full, |room| Room { limit, ..room.at(now) }.at(now));
            let missing = count.min(limit).max(1.0) - room.left;
            if missing > 0.0 {
                let seconds = (missing / limit.max(1.0)).ceil() as u32;
                return Err(Denied::RateLimited {
                    subject: whose,
                    max: most,
                    retry_after_secs: seconds,
                });
            }
            after.push((whose, Room { left: room.left - count, ..room }));
        }
        rooms.extend(after);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn demand(whose: &str, limit: u32, count: u32) -> Demand {
        Demand { whose: whose.to_owned(), limit, count }
    }

    impl Pace {
        fn allows(&self, whose: &str, limit: u32, now: Instant) -> bool {
            self.admit(vec![demand(whose, limit, 1)], now).is_ok()
        }
    }

    #[test]
    fn a_batch_passes_as_a_whole_and_its_excess_is_waited_for() {
        let (pace, begin) = (Pace::default(), Instant::now());
        let at = |millis| begin + Duration::from_millis(millis);
        assert_eq!(pace.admit(vec![demand("ann", 200, 700)], at(0)), Ok(()));
        let refused =
            Denied::RateLimited { subject: "ann".to_owned(), max: 200, retry_after_secs: 3 };
        assert_eq!(
            pace.admit(vec![demand("carts", 1, 1), demand("ann", 200, 1)], at(0)),
            Err(refused)
        );
        assert!(pace.allows("carts", 1, at(0)), "a refused request counts for nobody");
        assert!(!pace.allows("ann", 200, at(2400)) && pace.allows("ann", 200, at(2600)));
    }

    #[test]
    fn a_lower_limit_does_not_bring_back_a_wait_that_has_passed() {
        let (pace, begin) = (Pace::default(), Instant::now());
        assert_eq!(pace.admit(vec![demand("ann", 50, 400)], begin), Ok(()));
        assert!(pace.allows("ann", 5, begin + Duration::from_secs(8)));
    }

    #[test]
    fn as_many_requests_pass_as_are_allowed_in_each_second() {
        let (pace, begin) = (Pace::default(), Instant::now());
        let passed = |from: u64, to: u64| {
            let times = (from..to).map(|milli| begin + Duration::from_millis(milli));
            times.filter(|&now| pace.allows("ann", 100, now)).count()
        };
        assert!((195..=200).contains(&passed(0, 1000)), "a full second's room comes on top");
        assert!((99..=101).contains(&passed(1000, 2000)));
        assert!(pace.allows("bob", 1, begin) && !pace.allows("bob", 1, begin));
    }
}
