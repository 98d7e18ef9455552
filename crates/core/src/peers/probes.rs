//! Judges peers by how they answer (rule 18, failure detection). Heartbeats don't show a disk that hangs, or a link that
//! loses packets.
//!
//! A peer that leaves requests unanswered for a moment is probed. If the probe is late, the peer is *slow* and is asked
//! last, until it has answered several probes in a row in time. If it answers nothing at all, it is *silent*. So clients'
//! requests never serve as probes.
//!
//! Answers also show the peer's monotonic clock, on which forwarded writes name their deadline (rule 2, minted once).

use std::time::Duration;

use super::distance::RoundTrip;
use crate::collections::NodeMap;
use crate::identity::NodeId;
use crate::protocol::message::ShardMessage;
use crate::protocol::probe::ProcessTime;
use crate::time::{Deadline, Instant};

/// How often peers with unanswered requests are looked at, and slow ones probed.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A probe is late after four round trips, but within these bounds.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_TIMEOUT: Duration = Duration::from_secs(1);
const RESEND_AFTER: Duration = Duration::from_millis(500);
const SILENT_AFTER: Duration = Duration::from_millis(1_500);
/// How many probes in a row a slow peer must answer in time. With 20 % packet loss, one attempt in a hundred succeeds.
const PROBATION: u8 = 10;
/// How often a peer's clock is read again.
const CLOCK_REFRESH: Duration = Duration::from_mins(1);
/// Two monotonic clocks drift apart by at most one part in this many. NTP slews each by at most one in 2,000.
const MAX_DRIFT: u32 = 1_000;

/// The probes of one shard.
#[derive(Clone, Debug, Default)]
pub struct Probes(NodeMap<Probed>);

#[derive(Clone, Debug, Default)]
struct Probed {
    /// Since when requests have waited without any answer.
    awaited_since: Option<Instant>,
    last_answer: Instant,
    in_flight: Option<InFlight>,
    /// How many more probes the peer must answer in time. It is slow until then.
    probation: u8,
    is_silent: bool,
    /// The shortest recent probe. It rises slowly, so that a peer can't excuse late probes with earlier late ones.
    probe_time: Option<Duration>,
    round_trip: RoundTrip,
    clock: Option<ClockReading>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    since: Instant,
    last_sent: Instant,
}

/// When the reading arrived, the peer's clock showed `time` or more.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    time: ProcessTime,
    arrived: Instant,
}

impl ClockReading {
    /// A time that the peer's clock will have reached when this node's shows `at`.
    fn at_least(self, at: Instant) -> ProcessTime {
        let elapsed = at.since(self.arrived);
        let instant = self.time.instant.after(elapsed.saturating_sub(elapsed / MAX_DRIFT));
        ProcessTime { instant, ..self.time }
    }
}

impl Probed {
    fn timeout(&self) -> Duration {
        (self.probe_time.unwrap_or_default() * 4).clamp(MIN_TIMEOUT, MAX_TIMEOUT)
    }

    fn lacks_clock(&self, now: Instant) -> bool {
        self.clock.is_none_or(|clock| now.since(clock.arrived) >= CLOCK_REFRESH)
    }

    /// A late reading replaces only a worse one: it may have waited in a socket.
    fn read_clock(&mut self, reading: ClockReading, is_late: bool) {
        let order = |time: ProcessTime| (time.boot, time.instant);
        let known = self.clock.map(|known| order(known.at_least(reading.arrived)));
        if !is_late || known < Some(order(reading.time)) {
            self.clock = Some(reading);
        }
    }
}

impl Probes {
    /// A new connection may lead to a new process, about which nothing is known.
    pub fn connected(&mut self, peer: NodeId) {
        self.0.insert(peer, Probed::default());
    }

    /// A request was sent to a peer.
    pub fn asked(&mut self, now: Instant, peer: NodeId, request: &ShardMessage) {
        let Some(probed) = self.0.get_mut(peer) else { return };
        probed.awaited_since.get_or_insert(now);
        // Forwarded requests take further round trips, and probes are timed by themselves.
        if let ShardMessage::Replicate { request, .. }
        | ShardMessage::Read { request, .. }
        | ShardMessage::AskStrong { request, .. }
        | ShardMessage::List { request, .. }
        | ShardMessage::Exchange { request, .. } = request
        {
            probed.round_trip.sent(now, *request);
        }
    }

    /// A peer has answered some request. Returns how long that took, if it was timed.
    pub fn answered(
        &mut self,
        now: Instant,
        peer: NodeId,
        answer: &ShardMessage,
    ) -> Option<Duration> {
        let probed = self.0.get_mut(peer)?;
        (probed.awaited_since, probed.last_answer, probed.is_silent) = (None, now, false);
        let held = match answer {
            ShardMessage::Replicated { held: Some(held), .. } => *held,
            _ => Duration::ZERO,
        };
        probed.round_trip.answered(now, answer.request(), held)
    }

    /// Whether a peer is slow, and its round trip in microseconds; 0 if that is unknown.
    pub(super) fn standing(&self, peer: NodeId) -> (bool, u64) {
        self.0
            .get(peer)
            .map_or((false, 0), |probed| (probed.probation > 0, probed.round_trip.micros()))
    }

    pub fn probe_sent(&mut self, now: Instant, peer: NodeId) {
        if let Some(probed) = self.0.get_mut(peer) {
            let since = probed.in_flight.map_or(now, |probe| probe.since);
            probed.in_flight = Some(InFlight { since, last_sent: now });
        }
    }

    pub fn probe_answered(&mut self, now: Instant, peer: NodeId, time: ProcessTime) {
        let Some(probed) = self.0.get_mut(peer) else { return };
        let took = probed.in_flight.take().map(|probe| now.since(probe.since));
        let is_late = took.is_none_or(|took| took > probed.timeout());
        if !is_late {
            probed.probation = probed.probation.saturating_sub(1);
        }
        if let Some(took) = took {
            probed.probe_time = Some(probed.probe_time.map_or(took, |it| took.min(it + it / 8)));
            probed.round_trip.observe(took);
        }
        probed.read_clock(ClockReading { time, arrived: now }, is_late);
    }

    /// Asks a peer last until it has answered probes in time.
    pub fn demote(&mut self, peer: NodeId) {
        if let Some(probed) = self.0.get_mut(peer) {
            probed.probation = PROBATION;
        }
    }

    /// This node itself stood still, so the time since its probes says nothing about its peers.
    pub fn forgive(&mut self, now: Instant) {
        for probe in self.0.values_mut().filter_map(|probed| probed.in_flight.as_mut()) {
            probe.since = now;
        }
    }

    /// Judges a peer by its unanswered probe. Returns whether to send one now; `is_wanted` if the caller has its own reason.
    pub fn review(&mut self, now: Instant, peer: NodeId, is_wanted: bool) -> bool {
        let Some(probed) = self.0.get_mut(peer) else { return false };
        let Some(probe) = probed.in_flight else {
            let is_overdue = probed.awaited_since.is_some_and(|at| now.since(at) >= PROBE_INTERVAL);
            return is_wanted || is_overdue || probed.probation > 0 || probed.lacks_clock(now);
        };
        if now.since(probe.since) > probed.timeout() {
            probed.probation = PROBATION;
        }
        probed.is_silent = now.since(probe.since.max(probed.last_answer)) >= SILENT_AFTER;
        now.since(probe.last_sent) >= RESEND_AFTER
    }

    /// Whether a later [`Self::review`] of a peer may have something to do.
    pub fn needs_review(&self, now: Instant, peer: NodeId) -> bool {
        self.0.get(peer).is_some_and(|probed| {
            probed.in_flight.is_some()
                || probed.awaited_since.is_some()
                || probed.probation > 0
                || probed.lacks_clock(now)
        })
    }

    /// Stops judging a peer whose release answers no probes.
    pub fn exempt(&mut self, peer: NodeId) {
        self.0.remove(peer);
    }

    pub fn is_probed(&self, peer: NodeId) -> bool {
        self.0.contains(peer)
    }

    pub fn is_slow(&self, peer: NodeId) -> bool {
        self.0.get(peer).is_some_and(|probed| probed.probation > 0)
    }

    pub fn is_silent(&self, peer: NodeId) -> bool {
        self.0.get(peer).is_some_and(|probed| probed.is_silent)
    }

    /// How long a healthy peer takes at most for a few round trips.
    pub fn timeout(&self, peer: NodeId) -> Duration {
        self.0.get(peer).map_or(MIN_TIMEOUT, Probed::timeout)
    }

    /// A deadline on a peer's clock, rather too early than too late. While that clock is unknown, it has passed.
    /// None for a peer that is not probed.
    pub fn deadline_at(&self, peer: NodeId, deadline: Deadline) -> Option<ProcessTime> {
        let clock = self.0.get(peer)?.clock;
        Some(clock.map(|clock| clock.at_least(deadline.at())).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
