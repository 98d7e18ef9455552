//! Estimates the round-trip time to a peer from its responses to any kind of request.
//!
//! As in TCP, one request is timed at a time, even if its response arrives after the client has been served.
//! The estimate is the minimum of the recent samples, since queues and disks only ever add delay.

use std::time::Duration;

use crate::protocol::message::RequestId;
use crate::time::Instant;

const SAMPLES: usize = 8;
/// If the timed request gets no response within this time, another one is timed instead.
const TIMEOUT: Duration = Duration::from_secs(2);
/// In-flight limits are sized for round trips up to this, and grow proportionally beyond it.
pub(super) const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);
/// The maximum factor by which in-flight limits grow.
pub const MAX_SCALE: usize = 32;

/// A request, and the number of a message within it.
pub(super) type TimingId = (RequestId, u64);

#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrip {
    timed_request: Option<(TimingId, Instant)>,
    /// Recent round-trip times in microseconds, newest first.
    samples: Option<[u32; SAMPLES]>,
    min_micros: u32,
}

impl RoundTrip {
    /// Records a request that the peer serves without contacting other nodes.
    pub(super) fn on_request(&mut self, now: Instant, request: TimingId) {
        if self.timed_request.is_none_or(|(_, at)| now >= at.after(TIMEOUT)) {
            self.timed_request = Some((request, now));
        }
    }

    /// Returns the request's latency, if it was timed. `service_time` is how long the peer waited for its
    /// disk.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        request: TimingId,
        service_time: Duration,
    ) -> Option<Duration> {
        let (_, sent_at) = self.timed_request.take_if(|(id, _)| *id == request)?;
        let elapsed = now.since(sent_at);
        self.observe(elapsed.saturating_sub(service_time));
        Some(elapsed)
    }

    pub(super) fn observe(&mut self, elapsed: Duration) {
        let micros = u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX);
        let samples = self.samples.get_or_insert([micros; SAMPLES]);
        samples.copy_within(..SAMPLES - 1, 1);
        samples[0] = micros;
        self.min_micros = samples.iter().copied().min().unwrap_or(micros);
    }

    /// The estimate, or 0 if there are no samples yet.
    pub(super) const fn micros(&self) -> u64 {
        self.min_micros as u64
    }
}

/// The multiplier for in-flight limits at this round-trip time. It is 1 for a nearby peer.
pub(super) fn scale(round_trip: Duration) -> usize {
    ((round_trip.as_micros() / NEAR_ROUND_TRIP.as_micros()) as usize).clamp(1, MAX_SCALE)
}

/// Whether a round trip is much longer than the `nearest`, both in microseconds. The margin allows for queueing delay.
pub(super) const fn is_distant(round_trip: u64, nearest: u64) -> bool {
    round_trip > 2 * nearest + 5_000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    /// Times one request that is sent at `from` and completes at `to`, in milliseconds.
    fn time_request(round_trip: &mut RoundTrip, from: u64, to: u64, service_time: u64) {
        let request = (RequestId::new(0, from), 0);
        round_trip.on_request(at(from), request);
        round_trip.on_response(at(to), request, Duration::from_millis(service_time));
    }

    #[test]
    fn estimate_ignores_stalls_but_follows_route_change() {
        let mut round_trip = RoundTrip::default();
        time_request(&mut round_trip, 0, 11, 10);
        assert_eq!(round_trip.micros(), 1_000, "the peer's disk does not count");
        for sample in 1..=SAMPLES as u64 {
            assert_eq!(round_trip.micros(), 1_000);
            time_request(&mut round_trip, 100 * sample, 100 * sample + 70, 0);
        }
        assert_eq!(round_trip.micros(), 70_000);
        assert_eq!(
            [0, 3, 20, 70].map(|millis| scale(Duration::from_millis(millis))),
            [1, 1, 10, MAX_SCALE]
        );
    }

    #[test]
    fn timing_resumes_after_lost_request() {
        let mut round_trip = RoundTrip::default();
        round_trip.on_request(at(0), (RequestId::new(0, 0), 0));
        time_request(&mut round_trip, 100, 105, 0);
        assert_eq!(round_trip.micros(), 0, "one request at a time");
        time_request(&mut round_trip, 2_000, 2_005, 0);
        assert_eq!(round_trip.micros(), 5_000);
    }
}
