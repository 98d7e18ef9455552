//! Phi accrual failure detection, for each peer and each direction.
//!
//! As in section 4.8.3 of the paper, failure is a purely local notion, which affects routing and never
//! ownership (safety rule 18, failure detection). Suspicion is a number that grows with silence (Hayashibara
//! et al., "The φ Accrual Failure Detector", 2004): phi = -log10 of the probability that a live peer is
//! silent for this long.
//!
//! Differences from Hayashibara et al.:
//! - As in Cassandra, intervals are modelled as exponentially rather than normally distributed: phi = silence
//!   / mean · log10 e. Network delays have heavy tails, which cause false alarms in a normal model. Detection
//!   is slower (about 18 intervals at phi 8), but that matters little, since a missed deadline or a broken
//!   connection raises suspicion immediately ([`Detector::suspect`]).
//! - Only heartbeats are samples. Other messages come in bursts and would teach the model that milliseconds
//!   of silence are suspicious. They only end the silence.
//! - A second detector checks whether the peer receives this node's messages. Its samples are the echoes in
//!   the peer's heartbeats, so both ends notice a path that is broken in one direction.

use std::collections::VecDeque;
use std::time::Duration;

use crate::ring::view::Suspicion;
use crate::time::Instant;

/// How many intervals are remembered.
const WINDOW: usize = 100;
/// Caps a sample at this many expected intervals. Otherwise one long outage would desensitise the detector
/// for the next hundred heartbeats.
const MAX_SAMPLE_INTERVALS: u32 = 5;

/// Heartbeat arrival statistics for one direction.
#[derive(Clone, Debug)]
struct ArrivalWindow {
    /// The expected heartbeat interval. The estimate never falls below this, so that a burst of delayed
    /// heartbeats doesn't make the detector too sensitive.
    expected: Duration,
    samples: VecDeque<Duration>,
    sum: Duration,
    last_heartbeat: Option<Instant>,
    last_activity: Instant,
}

impl ArrivalWindow {
    fn new(expected: Duration, now: Instant) -> Self {
        let samples = VecDeque::with_capacity(WINDOW);
        Self { expected, samples, sum: Duration::ZERO, last_heartbeat: None, last_activity: now }
    }

    fn record_heartbeat(&mut self, now: Instant) {
        if let Some(last) = self.last_heartbeat {
            self.add_sample(now.since(last).min(self.expected * MAX_SAMPLE_INTERVALS));
        }
        self.last_heartbeat = Some(now);
        self.record_activity(now);
    }

    fn add_sample(&mut self, sample: Duration) {
        if self.samples.len() == WINDOW
            && let Some(oldest) = self.samples.pop_front()
        {
            self.sum -= oldest;
        }
        self.samples.push_back(sample);
        self.sum += sample;
    }

    fn record_activity(&mut self, now: Instant) {
        self.last_activity = self.last_activity.max(now);
    }

    /// Resumes after an interruption with a known cause, without sampling the gap before the next heartbeat.
    fn restart(&mut self, now: Instant) {
        self.last_heartbeat = None;
        self.record_activity(now);
    }

    /// Excludes a local process pause from the peer's silence.
    fn discount_pause(&mut self, now: Instant, pause: Duration) {
        self.last_heartbeat = None;
        self.last_activity = self.last_activity.after(pause).min(now);
    }

    /// Changes the expected interval. Old samples of shorter intervals do no harm, since the estimate never
    /// falls below the expected interval.
    const fn set_interval(&mut self, interval: Duration) {
        self.expected = interval;
    }

    /// The mean interval, seeded with one sample of twice the expected length. The seed's weight shrinks as
    /// real samples arrive.
    fn mean(&self) -> Duration {
        let count = u32::try_from(self.samples.len()).expect("the window is bounded") + 1;
        ((self.sum + self.expected * 2) / count).max(self.expected)
    }

    fn phi(&self, now: Instant) -> f64 {
        let silence = now.since(self.last_activity).as_secs_f64();
        silence / self.mean().as_secs_f64() * std::f64::consts::LOG10_E
    }
}

/// The failure detector for one peer.
#[derive(Clone, Debug)]
pub struct Detector {
    /// Tracks messages from the peer.
    inbound: ArrivalWindow,
    /// Tracks echoes, which prove that this node's heartbeats reach the peer.
    outbound: ArrivalWindow,
    /// The peer's last sequence number, to be echoed to it.
    sequence: u64,
    /// The last of this node's sequence numbers that the peer has echoed.
    echo: u64,
    /// Set if the peer is suspected for a reason other than silence. Echoing this sequence number clears the
    /// suspicion.
    suspected_until_echo: Option<u64>,
    last_seen: Option<Instant>,
}

impl Detector {
    /// A detector for a peer that sends a heartbeat every `interval`.
    pub fn new(interval: Duration, now: Instant) -> Self {
        Self {
            inbound: ArrivalWindow::new(interval, now),
            outbound: ArrivalWindow::new(interval, now),
            sequence: 0,
            echo: 0,
            suspected_until_echo: None,
            last_seen: None,
        }
    }

    /// Sets the expected interval between the peer's heartbeats.
    pub const fn set_interval(&mut self, interval: Duration) {
        self.inbound.set_interval(interval);
        self.outbound.set_interval(interval);
    }

    /// Handles a heartbeat. One that arrives out of order only proves that the peer is alive.
    pub fn on_heartbeat(&mut self, now: Instant, sequence: u64, echo: u64) {
        self.on_message(now);
        if sequence > self.sequence {
            self.sequence = sequence;
            self.inbound.record_heartbeat(now);
        }
        if echo > self.echo {
            self.echo = echo;
            self.outbound.record_heartbeat(now);
        }
        if self.suspected_until_echo.is_some_and(|required| self.echo >= required) {
            self.suspected_until_echo = None;
        }
    }

    pub fn on_message(&mut self, now: Instant) {
        self.inbound.record_activity(now);
        self.last_seen = Some(now);
    }

    /// Records a successful handshake, which proves that both directions work.
    pub fn on_handshake(&mut self, now: Instant) {
        self.inbound.restart(now);
        self.outbound.restart(now);
        self.last_seen = Some(now);
        self.suspected_until_echo = None;
    }

    /// Suspects the peer immediately, after a missed deadline or a broken connection. The suspicion lasts
    /// until the peer echoes `next_sequence`, the number of this node's next heartbeat. Any other message
    /// would not prove that requests reach the peer.
    pub fn suspect(&mut self, next_sequence: u64) {
        self.suspected_until_echo.get_or_insert(next_sequence);
    }

    /// Excludes a local process pause from the peer's silence. The silence is not reset, so a peer that was
    /// down stays down, and a node that is paused repeatedly still detects dead peers.
    pub fn discount_pause(&mut self, now: Instant, pause: Duration) {
        self.inbound.discount_pause(now, pause);
        self.outbound.discount_pause(now, pause);
    }

    /// The higher of the inbound and outbound phi values. Grows without limit while the peer is silent.
    pub fn phi(&self, now: Instant) -> f64 {
        self.inbound.phi(now).max(self.outbound.phi(now))
    }

    /// The suspicion level of the peer, or `None` if it is trusted.
    pub fn suspicion(&self, now: Instant, threshold: f64) -> Option<Suspicion> {
        if self.phi(now) > threshold {
            return Some(Suspicion::Down);
        }
        self.suspected_until_echo.map(|_| Suspicion::Doubted)
    }

    /// Whether the peer is suspected for a reason other than silence.
    pub const fn is_doubted(&self) -> bool {
        self.suspected_until_echo.is_some()
    }

    /// Whether there has been any contact with the peer, including a handshake.
    pub const fn was_seen(&self) -> bool {
        self.last_seen.is_some()
    }

    /// Whether the peer has ever echoed a heartbeat.
    pub const fn has_echoed(&self) -> bool {
        self.echo > 0
    }

    /// The peer's last sequence number, which this node's heartbeats echo.
    pub const fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The time of the last contact with the peer, if any.
    pub const fn last_seen(&self) -> Option<Instant> {
        self.last_seen
    }
}

#[cfg(test)]
mod tests;
