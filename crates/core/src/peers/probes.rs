//! Probes peers to check their responsiveness (rule 18, failure detection). Heartbeats don't reveal a hung
//! disk or a lossy link.
//!
//! A peer is probed when its responses are briefly overdue. If the probe is late, the peer is *slow*, and is
//! tried last until several consecutive probes succeed in time. If it doesn't respond at all, it is *silent*.
//! Client requests thus never serve as probes.
//!
//! Probe responses also carry the peer's monotonic clock, which is used for the deadlines of forwarded writes
//! (rule 2, minted once).

use std::time::Duration;

use super::Changes;
use super::distance::{NEAR_ROUND_TRIP, RoundTrip, TimingId, is_distant};
use crate::collections::NodeMap;
use crate::identity::NodeId;
use crate::protocol::message::ShardMessage;
use crate::protocol::probe::ProcessTime;
use crate::time::{Deadline, Instant, MIN_FREEZE};

/// How often peers with outstanding requests are checked, and slow ones probed.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The lower bound for the probe timeout, which is normally four round trips.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The upper bound for the probe timeout.
const MAX_TIMEOUT: Duration = Duration::from_secs(1);
const RESEND_AFTER: Duration = Duration::from_millis(500);
const SILENT_AFTER: Duration = Duration::from_millis(1_500);
/// How many consecutive probes must succeed in time before a peer stops being slow. With 20 % packet loss,
/// the chance of that is about 1 %.
const PROBATION_PROBES: u8 = 10;
/// How often a peer's clock is read again.
const CLOCK_REFRESH: Duration = Duration::from_mins(1);
/// Two monotonic clocks drift apart by at most 1 part in `MAX_DRIFT`, since NTP slews each by at most 1 in
/// 2,000.
const MAX_DRIFT: u32 = 1_000;

/// The probes of one shard.
#[derive(Clone, Debug, Default)]
pub struct Probes {
    peers: NodeMap<ProbeState>,
    /// How often a peer has become slow, silent or distant, or has ceased to be.
    changes: Changes,
}

#[derive(Clone, Debug, Default)]
struct ProbeState {
    /// When the first request since the peer's last response was sent.
    waiting_since: Option<Instant>,
    last_response_at: Instant,
    in_flight: Option<InFlight>,
    /// The number of the latest probe. A probe that is sent again, or to several shards, keeps its number.
    last_number: u64,
    /// How many more probes must succeed in time. The peer is slow until then.
    probation: u8,
    is_silent: bool,
    /// The minimum recent probe latency. It rises slowly, so that late probes don't extend their own timeout.
    probe_time: Option<Duration>,
    round_trip: RoundTrip,
    /// The latency of the last probe.
    last_probe_time: Option<Duration>,
    clock: Option<ClockReading>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    since: Instant,
    last_sent: Instant,
}

/// A lower bound: at `received_at`, the peer's clock was at least `time`.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    time: ProcessTime,
    received_at: Instant,
}

impl ClockReading {
    /// A lower bound on the peer's clock at local time `at`.
    fn lower_bound(self, at: Instant) -> ProcessTime {
        let elapsed = at.since(self.received_at);
        let instant = self.time.instant.after(elapsed.saturating_sub(elapsed / MAX_DRIFT));
        ProcessTime { instant, ..self.time }
    }
}

impl ProbeState {
    fn timeout(&self) -> Duration {
        (self.probe_time.unwrap_or_default() * 4).clamp(MIN_TIMEOUT, MAX_TIMEOUT)
    }

    /// The round trip in microseconds. A request may wait for the peer's disk, which must not pass for distance, so
    /// only a probe can raise it much.
    fn round_trip_micros(&self) -> u64 {
        let limit =
            self.last_probe_time.map(|time| (2 * time + NEAR_ROUND_TRIP).as_micros() as u64);
        self.round_trip.micros().min(limit.unwrap_or(u64::MAX))
    }

    /// Whether a probe must refresh the peer's clock, or confirm that the peer is further away than before.
    fn is_outdated(&self, now: Instant) -> bool {
        self.needs_clock(now) || self.round_trip_micros() < self.round_trip.micros()
    }

    fn needs_clock(&self, now: Instant) -> bool {
        self.clock.is_none_or(|clock| now.since(clock.received_at) >= CLOCK_REFRESH)
    }

    /// Stores a clock reading. A late one may have been queued in a socket, so it is used only if it improves
    /// the bound.
    fn update_clock(&mut self, reading: ClockReading, is_late: bool) {
        let order = |time: ProcessTime| (time.boot, time.instant);
        let current = self.clock.map(|current| order(current.lower_bound(reading.received_at)));
        if !is_late || current < Some(order(reading.time)) {
            self.clock = Some(reading);
        }
    }
}

/// Pairs a request with its response. All messages of a proposer have the same id, so a late promise would otherwise pass for
/// the very quick response to an accept.
fn timing_id(message: &ShardMessage) -> TimingId {
    let number = match message {
        ShardMessage::Paxos { number, .. } | ShardMessage::PaxosResponse { number, .. } => *number,
        _ => 0,
    };
    (message.request_id(), number)
}

impl Probes {
    #[inline]
    pub(super) const fn changes(&self) -> Changes {
        self.changes
    }

    /// Resets a peer's state, since a new connection may mean that the peer has restarted.
    pub fn on_connected(&mut self, peer: NodeId) {
        self.changes.record();
        self.peers.insert(peer, ProbeState::default());
    }

    /// Records that a request was sent to a peer.
    pub fn on_request(&mut self, now: Instant, peer: NodeId, request: &ShardMessage) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        state.waiting_since.get_or_insert(now);
        // Forwarded requests aren't timed because they take extra round trips. Probes are timed separately.
        if let ShardMessage::Replicate { .. }
        | ShardMessage::Read { .. }
        | ShardMessage::Paxos { .. }
        | ShardMessage::List { .. }
        | ShardMessage::Exchange { .. } = request
        {
            state.round_trip.on_request(now, timing_id(request));
        }
    }

    /// Records a response from a peer. Returns the request's latency, if it was timed.
    pub fn on_response(
        &mut self,
        now: Instant,
        peer: NodeId,
        response: &ShardMessage,
    ) -> Option<Duration> {
        let state = self.peers.get_mut(peer)?;
        self.changes.record_if(state.is_silent);
        (state.waiting_since, state.last_response_at, state.is_silent) = (None, now, false);
        let service_time = match response {
            ShardMessage::Replicated { service_time: Some(service_time), .. } => *service_time,
            _ => Duration::ZERO,
        };
        state.round_trip.on_response(now, timing_id(response), service_time)
    }

    /// Whether a peer is slow, and its round trip in microseconds; 0 if that is unknown.
    #[expect(clippy::inline_always, reason = "every read ranks each of its replicas")]
    #[inline(always)]
    pub(super) fn status(&self, peer: NodeId) -> (bool, u64) {
        self.peers
            .get(peer)
            .map_or((false, 0), |state| (state.probation > 0, state.round_trip_micros()))
    }

    /// The round trip of the latest probe, or the age of the one in flight if that is more.
    pub fn latest_time(&self, peer: NodeId, now: Instant) -> Duration {
        let Some(state) = self.peers.get(peer) else { return Duration::ZERO };
        let age = state.in_flight.map(|probe| now.since(probe.since));
        age.max(state.last_probe_time).unwrap_or_default()
    }

    /// The peers that are being probed for want of any response, with the time of the first request since.
    pub fn unanswered(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.peers
            .iter()
            .filter_map(|(peer, state)| Some((peer, state.in_flight.and(state.waiting_since)?)))
    }

    /// Returns the probe's number, which its responses must carry.
    pub fn on_probe_sent(&mut self, now: Instant, peer: NodeId) -> u64 {
        let Some(state) = self.peers.get_mut(peer) else { return 0 };
        state.last_number += u64::from(state.in_flight.is_none());
        let since = state.in_flight.map_or(now, |probe| probe.since);
        state.in_flight = Some(InFlight { since, last_sent: now });
        state.last_number
    }

    pub fn on_probe_response(
        &mut self,
        now: Instant,
        peer: NodeId,
        number: u64,
        time: ProcessTime,
    ) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        let probe = state.in_flight.take_if(|_| number == state.last_number);
        let elapsed = probe.map(|probe| now.since(probe.since));
        let is_late = elapsed.is_none_or(|elapsed| elapsed > state.timeout());
        let old_round_trip = state.round_trip_micros();
        if !is_late {
            self.changes.record_if(state.probation == 1);
            state.probation = state.probation.saturating_sub(1);
        }
        if let Some(elapsed) = elapsed {
            state.probe_time = Some(
                state.probe_time.map_or(elapsed, |previous| elapsed.min(previous + previous / 8)),
            );
            state.round_trip.observe(elapsed);
            state.last_probe_time = Some(elapsed);
        }
        let round_trip = state.round_trip_micros();
        let has_moved =
            is_distant(round_trip, old_round_trip) || is_distant(old_round_trip, round_trip);
        self.changes.record_if(has_moved);
        state.update_clock(ClockReading { time, received_at: now }, is_late);
    }

    /// Marks a peer as slow until enough probes have succeeded in time.
    pub fn demote(&mut self, peer: NodeId) {
        if let Some(state) = self.peers.get_mut(peer) {
            self.changes.record();
            state.probation = PROBATION_PROBES;
        }
    }

    /// Restarts the probe timers after this node has stalled, since the delay was not the peers' fault.
    pub fn discount_pause(&mut self, now: Instant) {
        for probe in self.peers.values_mut().filter_map(|state| state.in_flight.as_mut()) {
            probe.since = now;
        }
    }

    /// Updates a peer's status from its outstanding probe. Returns whether to send a probe now. Set
    /// `is_wanted` if the caller needs one for its own reasons.
    pub fn poll(&mut self, now: Instant, peer: NodeId, is_wanted: bool) -> bool {
        let Some(state) = self.peers.get_mut(peer) else { return false };
        let Some(probe) = state.in_flight else {
            let is_overdue = state.waiting_since.is_some_and(|at| now.since(at) >= PROBE_INTERVAL);
            return is_wanted || is_overdue || state.probation > 0 || state.is_outdated(now);
        };
        if now.since(probe.since) > state.timeout() {
            self.changes.record_if(state.probation == 0);
            state.probation = PROBATION_PROBES;
        }
        let is_silent = now.since(probe.since.max(state.last_response_at)) >= SILENT_AFTER;
        self.changes.record_if(is_silent != state.is_silent);
        state.is_silent = is_silent;
        now.since(probe.last_sent) >= RESEND_AFTER
    }

    /// Whether a later [`Self::poll`] of a peer may have something to do.
    pub fn needs_poll(&self, now: Instant, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|state| {
            state.in_flight.is_some()
                || state.waiting_since.is_some()
                || state.probation > 0
                || state.is_outdated(now)
        })
    }

    pub fn is_probed(&self, peer: NodeId) -> bool {
        self.peers.contains(peer)
    }

    pub fn is_slow(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|state| state.probation > 0)
    }

    pub fn is_silent(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|state| state.is_silent)
    }

    /// The time allowed for a few round trips to a healthy peer.
    pub fn timeout(&self, peer: NodeId) -> Duration {
        self.peers.get(peer).map_or(MIN_TIMEOUT, ProbeState::timeout)
    }

    /// The lowest recent latency of a probe, at most its timeout. Zero if there has been none.
    pub fn probe_time(&self, peer: NodeId) -> Duration {
        self.peers.get(peer).and_then(|state| state.probe_time).unwrap_or_default().min(MAX_TIMEOUT)
    }

    /// Whether a request to a peer has taken so long that it may have waited through a freeze.
    pub fn may_have_frozen(&self, peer: NodeId, elapsed: Duration) -> bool {
        elapsed >= self.probe_time(peer) + MIN_FREEZE
    }

    /// Converts a deadline to a peer's clock, erring on the early side. If that clock is unknown, the result
    /// is already expired. Returns `None` for a peer that was never connected.
    pub fn deadline_at(&self, peer: NodeId, deadline: Deadline) -> Option<ProcessTime> {
        let clock = self.peers.get(peer)?.clock;
        Some(clock.map(|clock| clock.lower_bound(deadline.at())).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
