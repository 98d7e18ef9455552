//! The round trip to a peer, learned from its answers to any kind of request.
//!
//! As in TCP, one request at a time is timed, even if its answer comes after the client's reply. The estimate is the
//! shortest recent sample, since queues and disks only ever add to the distance.

use std::time::Duration;

use crate::protocol::message::RequestId;
use crate::time::Instant;

const SAMPLES: usize = 8;
/// A timed request that is still unanswered after this time makes way for another.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Limits on work in flight suit round trips up to this, and grow in proportion beyond it.
const NEAR: Duration = Duration::from_millis(2);
/// The most by which they grow.
pub const MAX_SCALE: usize = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrip {
    timed: Option<(RequestId, Instant)>,
    /// In microseconds, newest first.
    samples: Option<[u32; SAMPLES]>,
    shortest: u32,
}

impl RoundTrip {
    /// A request was sent that the peer answers without asking other nodes.
    pub(super) fn sent(&mut self, now: Instant, request: RequestId) {
        if self.timed.is_none_or(|(_, at)| now >= at.after(TIMEOUT)) {
            self.timed = Some((request, now));
        }
    }

    /// Returns how long the request took, if it was timed. `held` is the time that the peer waited for its disk.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        request: RequestId,
        held: Duration,
    ) -> Option<Duration> {
        let (_, sent) = self.timed.take_if(|(timed, _)| *timed == request)?;
        let took = now.since(sent);
        self.observe(took.saturating_sub(held));
        Some(took)
    }

    pub(super) fn observe(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let samples = self.samples.get_or_insert([micros; SAMPLES]);
        samples.copy_within(..SAMPLES - 1, 1);
        samples[0] = micros;
        self.shortest = samples.iter().copied().min().unwrap_or(micros);
    }

    /// 0 while it is unknown.
    pub(super) const fn micros(&self) -> u64 {
        self.shortest as u64
    }
}

/// The factor by which work in flight to a peer at this distance may exceed the limit for a near one.
pub(super) fn scale(round_trip: Duration) -> usize {
    ((round_trip.as_micros() / NEAR.as_micros()) as usize).clamp(1, MAX_SCALE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    /// Times one request that is sent at `from` and answered at `to`, in milliseconds.
    fn time(round_trip: &mut RoundTrip, (from, to): (u64, u64), held: u64) {
        let request = RequestId::new(0, from);
        round_trip.sent(at(from), request);
        round_trip.answered(at(to), request, Duration::from_millis(held));
    }

    #[test]
    fn a_stall_is_no_distance_and_a_longer_route_is() {
        let mut round_trip = RoundTrip::default();
        time(&mut round_trip, (0, 11), 10);
        assert_eq!(round_trip.micros(), 1_000, "the peer's disk does not count");
        for sample in 1..=SAMPLES as u64 {
            assert_eq!(round_trip.micros(), 1_000);
            time(&mut round_trip, (100 * sample, 100 * sample + 70), 0);
        }
        assert_eq!(round_trip.micros(), 70_000);
        assert_eq!(
            [0, 3, 20, 70].map(|millis| scale(Duration::from_millis(millis))),
            [1, 1, 10, MAX_SCALE]
        );
    }

    #[test]
    fn a_lost_request_does_not_end_the_timing() {
        let mut round_trip = RoundTrip::default();
        round_trip.sent(at(0), RequestId::new(0, 0));
        time(&mut round_trip, (100, 105), 0);
        assert_eq!(round_trip.micros(), 0, "one request at a time");
        time(&mut round_trip, (2_000, 2_005), 0);
        assert_eq!(round_trip.micros(), 5_000);
    }
}
