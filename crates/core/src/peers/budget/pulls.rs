//! Limits a shard's in-flight requests for states. Responses are charged to the budget on arrival, so without
//! a limit, concurrent exchanges could request far more than the budget covers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::message::RequestId;
use crate::time::{BytesPerSecond, Instant};

/// The number of in-flight requests that is always allowed, so that the peer can prepare one response while
/// this node merges another.
const MIN_IN_FLIGHT: usize = 2;
const MAX_IN_FLIGHT: usize = 256;
/// The expected time for a response, in addition to the round trip.
const SERVICE_TIME: Duration = Duration::from_millis(50);
/// The response size that is assumed until the first one arrives.
const INITIAL_RESPONSE_BYTES: u64 = 128 << 10;
/// How long a repair waits for one step, unless the link is slow.
const MIN_STEP_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// A response of this size may be late because of the link's bandwidth.
const LARGE_RESPONSE_BYTES: u64 = 512 << 10;

#[derive(Clone, Debug)]
pub struct Pulls {
    /// In-flight requests and their expiry times. Expiry frees the slots of dropped exchanges.
    in_flight: BTreeMap<RequestId, Instant>,
    /// The estimated response size. Rises immediately and decays gradually.
    response_bytes: u64,
    step_timeout: Duration,
    last_large_response: Instant,
}

impl Default for Pulls {
    fn default() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            response_bytes: INITIAL_RESPONSE_BYTES,
            step_timeout: MIN_STEP_TIMEOUT,
            last_large_response: Instant::default(),
        }
    }
}

impl Pulls {
    /// Whether more requests must be in flight to sustain `rate` at this round-trip time.
    pub fn has_capacity(&self, rate: BytesPerSecond, round_trip: Duration) -> bool {
        let window =
            u128::from(rate.get()) * (2 * round_trip + SERVICE_TIME).as_micros() / 1_000_000;
        let count = self.in_flight.len();
        count < MIN_IN_FLIGHT
            || count < MAX_IN_FLIGHT && count as u128 * u128::from(self.response_bytes) < window
    }

    pub fn start(&mut self, request: RequestId, deadline: Instant) {
        self.in_flight.insert(request, deadline);
    }

    pub fn on_response(&mut self, request: RequestId, bytes: u64) {
        self.cancel(request);
        self.response_bytes = bytes.max(self.response_bytes - self.response_bytes / 4);
    }

    pub const fn response_bytes(&self) -> u64 {
        self.response_bytes
    }

    pub const fn step_timeout(&self) -> Duration {
        self.step_timeout
    }

    /// Doubles the timeout if a large response arrives after its task has given up. Otherwise a value that needs 6 s on the
    /// link would be requested for ever.
    pub fn on_arrival(&mut self, now: Instant, bytes: u64, task: Option<RequestId>) {
        if bytes < LARGE_RESPONSE_BYTES {
            return;
        }
        self.last_large_response = now;
        if task.is_none() {
            self.step_timeout = MAX_STEP_TIMEOUT.min(2 * self.step_timeout);
            self.response_bytes = self.response_bytes.max(bytes);
        }
    }

    pub fn cancel(&mut self, request: RequestId) {
        self.in_flight.remove(&request);
    }

    pub fn expire(&mut self, now: Instant) {
        self.in_flight.retain(|_, deadline| *deadline > now);
        if now.since(self.last_large_response) > 2 * MAX_STEP_TIMEOUT {
            self.step_timeout = MIN_STEP_TIMEOUT;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many requests may be in flight at 64 MiB/s, after responses of this size.
    fn max_in_flight(response_bytes: u64, round_trip_millis: u64) -> usize {
        let mut pulls = Pulls::default();
        (0..50).for_each(|_| pulls.on_response(RequestId::new(0, 0), response_bytes));
        while pulls
            .has_capacity(BytesPerSecond::DEFAULT_CEILING, Duration::from_millis(round_trip_millis))
        {
            pulls.start(RequestId::new(0, pulls.in_flight.len() as u64), Instant::default());
        }
        pulls.in_flight.len()
    }

    #[test]
    fn only_late_large_responses_extend_the_timeout() {
        let (mut pulls, now) = (Pulls::default(), Instant::default());
        pulls.on_arrival(now, 100, None);
        pulls.on_arrival(now, 8 << 20, Some(RequestId::new(0, 0)));
        assert_eq!(pulls.step_timeout().as_secs(), 5);
        pulls.on_arrival(now, 8 << 20, None);
        pulls.expire(now.after(Duration::from_mins(2)));
        assert_eq!(pulls.step_timeout().as_secs(), 10);
        pulls.expire(now.after(Duration::from_hours(1)));
        assert_eq!(pulls.step_timeout().as_secs(), 5);
    }

    #[test]
    fn bytes_in_flight_scale_with_round_trip() {
        assert_eq!(max_in_flight(256 << 10, 0), 13);
        assert_eq!(max_in_flight(256 << 10, 70), 49);
        assert_eq!(max_in_flight(32 << 20, 70), MIN_IN_FLIGHT);
        assert_eq!(max_in_flight(100, 70), MAX_IN_FLIGHT);
    }
}
