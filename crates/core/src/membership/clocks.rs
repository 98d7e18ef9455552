//! Compares wall clocks via heartbeats to find the time that a majority agrees on (safety rule 7).
//!
//! Every heartbeat carries the sender's system time and echoes the receiver's monotonic time, as in NTP's
//! symmetric mode (RFC 5905). A sample counts only if the round trip was short, because a heartbeat that was
//! queued in a socket carries a stale time. Nodes vote with their system clocks, never with the corrected
//! time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::time::{ClockOrigin, Instant, MAX_CLOCK_SKEW, Now};

/// The longest round trip for a valid sample. A sample's error is at most half its round trip.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);
/// How long a sample stays valid. In a large cluster, heartbeats from a peer arrive only every few seconds.
const MAX_AGE: Duration = Duration::from_mins(1);
/// Clock changes smaller than this are treated as noise.
const RESOLUTION: Duration = Duration::from_millis(100);

/// The clock readings carried by a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockSample {
    /// The sender's monotonic and system time.
    pub sent_at: Now,
    /// The monotonic time from the receiver's last heartbeat, plus the time since that heartbeat arrived.
    pub echo: Option<Instant>,
}

/// A node's measurements of its peers' clocks.
#[derive(Clone, Debug, Default)]
pub struct Clocks {
    peers: BTreeMap<NodeId, PeerClock>,
    origin: Option<ClockOrigin>,
    has_had_majority: bool,
    has_majority: bool,
    has_had_region_majority: bool,
    /// The measurements published in the view, including this node's. Only updated for changes above
    /// [`RESOLUTION`].
    published: Arc<BTreeMap<NodeId, ClockOrigin>>,
}

#[derive(Clone, Copy, Debug)]
struct PeerClock {
    /// When the peer sent its last heartbeat, by its own clock.
    sent_at: Instant,
    received_at: Instant,
    /// The peer's system clock, and when that was measured.
    measurement: Option<(ClockOrigin, Instant)>,
}

impl Clocks {
    /// The sample for a heartbeat to a peer.
    pub fn sample_for(&self, peer: NodeId, system: Now) -> ClockSample {
        let echo = |peer: &PeerClock| peer.sent_at.after(system.instant.since(peer.received_at));
        let is_recent = |peer: &&PeerClock| system.instant.since(peer.received_at) <= MAX_AGE;
        ClockSample { sent_at: system, echo: self.peers.get(&peer).filter(is_recent).map(echo) }
    }

    /// Records the sample from a peer's heartbeat. Returns whether the measurement is new or has changed
    /// noticeably.
    pub fn record(&mut self, now: Instant, peer: NodeId, sample: ClockSample) -> bool {
        let previous = self.peers.get(&peer).and_then(|peer| peer.measurement);
        // Ignore an echo from the future, which belongs to an earlier process. Allow a small margin for
        // drift.
        let echo = sample.echo.filter(|echo| *echo <= now.after(RESOLUTION));
        let measurement = echo.filter(|&echo| now.since(echo) <= MAX_ROUND_TRIP).map(|echo| {
            let instant = echo.after(now.since(echo) / 2);
            (ClockOrigin::from_now(Now { instant, wall: sample.sent_at.wall }), now)
        });
        let clock = PeerClock {
            sent_at: sample.sent_at.instant,
            received_at: now,
            measurement: measurement.or(previous),
        };
        self.peers.insert(peer, clock);
        measurement
            .is_some_and(|(new, _)| previous.is_none_or(|(old, _)| old.distance(new) > RESOLUTION))
    }

    pub fn has_sample(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    pub fn has_measured(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.measurement.is_some())
    }

    /// Adopts the majority's time, or keeps the previous clock origin if there is no majority. `me` need not
    /// be a member.
    pub fn compare(&mut self, system: Now, me: NodeId, members: &[NodeId]) {
        // Keep a member's last measurement while it is down, since the safe time depends on it.
        self.peers.retain(|node, peer| {
            system.instant.since(peer.received_at) <= MAX_AGE || members.contains(node)
        });
        let own = ClockOrigin::from_now(system);
        self.publish(me, own);
        if members.iter().all(|&member| member == me) {
            self.origin = None;
            return;
        }

        let majority = self.agreed_time(system, me, members);
        self.has_majority = majority.is_some();
        self.has_had_majority |= self.has_majority;
        let next = match majority {
            Some(time) if time.distance(own) > MAX_CLOCK_SKEW => time,
            Some(_) => own,
            None => self.origin.unwrap_or(own),
        };
        if self.origin.is_none_or(|origin| origin.distance(next) > RESOLUTION) {
            self.origin = Some(next);
        }
    }

    /// Notes whether most members of this node's region agree on the time. One clock alone proves nothing.
    pub fn compare_region(&mut self, system: Now, me: NodeId, region: &[NodeId]) {
        self.has_had_region_majority |=
            region.len() >= 2 && self.agreed_time(system, me, region).is_some();
    }

    /// The time on which a majority of `members` agrees, by recent measurements.
    fn agreed_time(&self, system: Now, me: NodeId, members: &[NodeId]) -> Option<ClockOrigin> {
        let vote = |member: &NodeId| {
            if *member == me {
                return Some(ClockOrigin::from_now(system));
            }
            let (origin, at) = self.peers.get(member)?.measurement?;
            (system.instant.since(at) <= MAX_AGE).then_some(origin)
        };
        majority_time(members.iter().filter_map(vote).collect(), members.len())
    }

    fn publish(&mut self, me: NodeId, own: ClockOrigin) {
        let peers = self.peers.iter().filter_map(|(&node, peer)| Some((node, peer.measurement?.0)));
        let measurements = peers.chain([(me, own)]);
        let has_changed = |(node, clock)| {
            self.published.get(&node).is_none_or(|old| old.distance(clock) > RESOLUTION)
        };
        if measurements.clone().any(has_changed) {
            self.published = Arc::new(measurements.collect());
        }
    }

    /// The last measurement of each node's system clock.
    pub const fn measurements(&self) -> &Arc<BTreeMap<NodeId, ClockOrigin>> {
        &self.published
    }

    /// The slowest clock of these peers, unless a majority agrees on the time.
    pub fn dissent(&self, peers: impl Iterator<Item = NodeId>) -> Option<ClockOrigin> {
        if self.has_majority {
            return None;
        }
        peers.filter_map(|peer| self.published.get(&peer).copied()).min()
    }

    /// See [`View::clock_lag`](crate::ring::view::View).
    pub fn lag(&self, peers: impl Iterator<Item = NodeId>) -> Duration {
        let Some(own) = self.origin.filter(|_| !self.has_had_majority) else {
            return Duration::ZERO;
        };
        let fastest =
            peers.filter_map(|peer| self.published.get(&peer).copied()).fold(own, Ord::max);
        Some(own.distance(fastest)).filter(|lag| *lag > MAX_CLOCK_SKEW).unwrap_or_default()
    }

    /// See [`ClusterClock::origin`](crate::time::ClusterClock).
    pub const fn origin(&self) -> Option<ClockOrigin> {
        self.origin
    }

    pub const fn has_had_majority(&self) -> bool {
        self.has_had_majority
    }

    pub const fn has_had_region_majority(&self) -> bool {
        self.has_had_region_majority
    }
}

/// The median of the tightest majority of clocks, if they are within the allowed skew.
fn majority_time(mut votes: Vec<ClockOrigin>, members: usize) -> Option<ClockOrigin> {
    votes.sort_unstable();
    let spread = |clocks: &&[ClockOrigin]| clocks[0].distance(clocks[clocks.len() - 1]);
    let closest = votes.windows(members / 2 + 1).min_by_key(spread)?;
    (spread(&closest) <= MAX_CLOCK_SKEW).then(|| closest[closest.len() / 2])
}

#[cfg(test)]
mod tests;
