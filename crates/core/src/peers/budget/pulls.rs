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

#[derive(Clone, Debug)]
pub struct Pulls {
    /// In-flight requests and their expiry times. Expiry frees the slots of dropped exchanges.
    in_flight: BTreeMap<RequestId, Instant>,
    /// The estimated response size. Rises immediately and decays gradually.
    response_bytes: u64,
}

impl Default for Pulls {
    fn default() -> Self {
        Self { in_flight: BTreeMap::new(), response_bytes: INITIAL_RESPONSE_BYTES }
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

    pub fn cancel(&mut self, request: RequestId) {
        self.in_flight.remove(&request);
    }

    pub fn expire(&mut self, now: Instant) {
        self.in_flight.retain(|_, deadline| *deadline > now);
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
    fn bytes_in_flight_scale_with_round_trip() {
        assert_eq!(max_in_flight(256 << 10, 0), 13);
        assert_eq!(max_in_flight(256 << 10, 70), 49);
        assert_eq!(max_in_flight(32 << 20, 70), MIN_IN_FLIGHT);
        assert_eq!(max_in_flight(100, 70), MAX_IN_FLIGHT);
    }
}
