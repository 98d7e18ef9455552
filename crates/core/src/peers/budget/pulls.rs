//! Limits a shard's requests for states in flight. Their answers are paid for on arrival, so without a limit many
//! exchanges together could order far more than the budget covers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::message::RequestId;
use crate::time::{BytesPerSecond, Instant};

/// This many may always be in flight, so that the peer reads one answer while this node merges another.
const MIN_IN_FLIGHT: usize = 2;
const MAX_IN_FLIGHT: usize = 256;
/// The time for an answer beyond the round trip.
const SERVICE_TIME: Duration = Duration::from_millis(50);
/// The size that is expected before the first answer.
const FIRST_ANSWER_BYTES: u64 = 128 << 10;

#[derive(Clone, Debug)]
pub struct Pulls {
    /// Each with the time at which it no longer counts, in case its exchange was dropped.
    in_flight: BTreeMap<RequestId, Instant>,
    /// Follows larger answers at once, and smaller ones gradually.
    answer_bytes: u64,
}

impl Default for Pulls {
    fn default() -> Self {
        Self { in_flight: BTreeMap::new(), answer_bytes: FIRST_ANSWER_BYTES }
    }
}

impl Pulls {
    /// Whether the answers in flight are too few to sustain `rate` from a peer at this distance.
    pub fn has_room(&self, rate: BytesPerSecond, round_trip: Duration) -> bool {
        let window =
            u128::from(rate.get()) * (2 * round_trip + SERVICE_TIME).as_micros() / 1_000_000;
        let count = self.in_flight.len();
        count < MIN_IN_FLIGHT
            || count < MAX_IN_FLIGHT && count as u128 * u128::from(self.answer_bytes) < window
    }

    pub fn begin(&mut self, request: RequestId, until: Instant) {
        self.in_flight.insert(request, until);
    }

    pub fn answered(&mut self, request: RequestId, bytes: u64) {
        self.cancel(request);
        self.answer_bytes = bytes.max(self.answer_bytes - self.answer_bytes / 4);
    }

    pub fn cancel(&mut self, request: RequestId) {
        self.in_flight.remove(&request);
    }

    pub fn expire(&mut self, now: Instant) {
        self.in_flight.retain(|_, until| *until > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many requests fit at 64 MiB/s, after answers of this size.
    fn fitting(answer_bytes: u64, round_trip_millis: u64) -> usize {
        let mut pulls = Pulls::default();
        (0..50).for_each(|_| pulls.answered(RequestId::new(0, 0), answer_bytes));
        while pulls
            .has_room(BytesPerSecond::DEFAULT_CEILING, Duration::from_millis(round_trip_millis))
        {
            pulls.begin(RequestId::new(0, pulls.in_flight.len() as u64), Instant::default());
        }
        pulls.in_flight.len()
    }

    #[test]
    fn the_bytes_in_flight_follow_the_distance_and_not_the_size_of_objects() {
        assert_eq!(fitting(256 << 10, 0), 13);
        assert_eq!(fitting(256 << 10, 70), 49);
        assert_eq!(fitting(32 << 20, 70), MIN_IN_FLIGHT);
        assert_eq!(fitting(100, 70), MAX_IN_FLIGHT);
    }
}
