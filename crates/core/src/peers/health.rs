//! Tracks which peers are reachable, and their typical latency. This only affects request routing (rule 18,
//! failure detection).
//!
//! | a peer is | if it is connected and | requests |
//! | --- | --- | --- |
//! | healthy | it is not suspected | go to it first |
//! | healthy, but slow | it has recently missed a [probe](super::probes) | go to it after other healthy ones of its role |
//! | doubted | it has missed a deadline, or answers no probes | go to it if there are too few healthy ones |
//! | down | the failure detector says so | don't go to it |
//!
//! Among healthy peers, near ones come first, then fast ones, then those in this node's zone.
//!
//! *Reachable* means healthy or doubted. A *connecting* peer may become reachable shortly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use smallvec::SmallVec;

use super::Changes;
use super::distance::{self, is_distant};
use super::pacing::{Arrival, DistantLink};
use super::probes::{PROBE_INTERVAL, Probes};
use crate::collections::{NodeMap, Nodes};
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::ring::Ring;
use crate::ring::view::{Suspicion, View};
use crate::time::{Deadline, Instant};
use crate::token::Partition;

/// A shard's view of its peers' health, based on its own traffic.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    connected: NodeMap<()>,
    /// Disconnected peers whose last connection attempt failed.
    unreachable: BTreeSet<NodeId>,
    /// Peers that missed a deadline, and when their suspicion expires.
    suspected: BTreeMap<NodeId, Instant>,
    /// The latency estimates of each peer, indexed by [`RequestKind`].
    latencies: NodeMap<[LatencyEstimate; 3]>,
    /// The members outside this node's zone.
    in_other_zones: NodeMap<()>,
    /// The reads that must still start to pay for recent hedges.
    hedge_debt: u32,
    /// See [`Self::changes`].
    changes: Changes,
    pub probes: Probes,
    /// The transfers with connected peers in other regions.
    pub distant_links: BTreeMap<NodeId, DistantLink>,
}

/// The kind of a request. Latency is tracked per kind, because a put waits for disks and a read does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// A read of a state or its digest.
    Read,
    /// A page of a listing.
    List,
    /// A put. Its latency is measured on forwarded puts.
    Put,
}

/// How long a peer is avoided after a missed deadline, unless a message from it arrives first. After that,
/// probes determine its health.
const SUSPICION_PERIOD: Duration = Duration::from_secs(2);

/// At most one read in this many is hedged, so that hedges can't feed an overload.
const READS_PER_HEDGE: u32 = 10;
/// How many hedges may exceed that rate. Enough for the reads in flight when a replica pauses.
const MAX_HEDGE_BURST: u32 = 256;

/// A healthy node that a request could be sent to.
#[derive(Clone, Copy)]
struct Candidate {
    is_slow: bool,
    is_in_other_zone: bool,
    round_trip: u64,
    /// The typical latency, or `None` if it was never measured.
    latency_micros: Option<u64>,
    /// Breaks ties between equally good nodes.
    position: u64,
    node: NodeId,
}

impl Candidate {
    /// Lower is better. An unmeasured node comes first among the near ones, so that it gets tried.
    #[inline]
    fn sort_key(&self, nearest: u64, fastest: u64) -> u64 {
        let rank =
            self.latency_micros.map_or(0, |micros| 1 + LatencyEstimate::rank(micros, fastest));
        u64::from(self.is_slow) << 63
            | u64::from(is_distant(self.round_trip, nearest)) << 62
            | u64::from(rank) << 33
            | u64::from(self.is_in_other_zone) << 32
            | self.position
    }
}

/// Decides which of several equally good nodes comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieBreak(u64);

impl From<&ObjectKey> for TieBreak {
    /// Uses the low bits of the token, since the high bits are the same for all keys of a partition.
    fn from(key: &ObjectKey) -> Self {
        Self(key.token().get() as u64)
    }
}

impl From<Partition> for TieBreak {
    fn from(partition: Partition) -> Self {
        Self(u64::from(partition.get()))
    }
}

impl TieBreak {
    /// How far the order of `count` equally good nodes is rotated.
    #[inline]
    pub fn rotation(self, count: u64) -> u64 {
        self.0.checked_rem(count).unwrap_or_default()
    }
}

impl Peers {
    /// Counts the changes of any peer's health, and the large drops of its speed. The end of a suspicion isn't
    /// counted, since time alone ends it.
    #[inline]
    pub fn changes(&self) -> Changes {
        self.changes + self.probes.changes()
    }

    /// When the next suspicion ends.
    pub fn next_suspicion_end(&self, now: Instant) -> Option<Instant> {
        self.suspected.values().copied().filter(|&until| until > now).min()
    }

    /// Records that the connection to a peer is up. This clears any suspicion, since the peer has recovered
    /// or restarted.
    pub fn link_up(&mut self, peer: NodeId) {
        self.changes.record();
        self.connected.insert(peer, ());
        self.unreachable.remove(&peer);
        self.suspected.remove(&peer);
    }

    pub fn link_down(&mut self, peer: NodeId) {
        self.changes.record();
        self.connected.remove(peer);
        self.distant_links.remove(&peer);
        self.unreachable.remove(&peer);
    }

    /// Records a failed connection attempt. Returns whether the peer has just become unreachable.
    pub fn on_dial_failed(&mut self, peer: NodeId) -> bool {
        !self.is_connected(peer) && self.unreachable.insert(peer)
    }

    /// Suspects a peer that has missed a deadline. Returns whether the suspicion is new.
    pub fn suspect(&mut self, now: Instant, peer: NodeId) -> bool {
        self.changes.record();
        let suspected_until = self.suspected.insert(peer, now.after(SUSPICION_PERIOD));
        suspected_until.is_none_or(|suspected_until| suspected_until <= now)
    }

    pub fn clear_suspicion(&mut self, peer: NodeId) {
        if !self.suspected.is_empty() && self.suspected.remove(&peer).is_some() {
            self.changes.record();
        }
    }

    /// Records the latency of a peer's response to a request of this kind.
    pub fn record_latency(
        &mut self,
        now: Instant,
        peer: NodeId,
        kind: RequestKind,
        latency: Duration,
    ) {
        let estimate = &mut self.latencies.get_or_default(peer)[kind as usize];
        estimate.observe(now, latency);
        // Under load, a short latency doubles and halves many times a second.
        if kind == RequestKind::Read && estimate.take_slowdown(LatencyEstimate::MIN_MICROS) {
            self.changes.record();
        }
    }

    /// Records the members' zones from a new ring.
    pub fn update_zones(&mut self, ring: &Ring, me: NodeId) {
        self.in_other_zones = NodeMap::default();
        let Some(own_zone) = ring.zone_of(me) else { return };
        for (&node, _) in ring.members.iter().filter(|(_, member)| member.zone != own_zone) {
            self.in_other_zones.insert(node, ());
        }
    }

    /// The round trip to a peer; zero if it is unknown.
    pub fn round_trip(&self, peer: NodeId) -> Duration {
        Duration::from_micros(self.probes.status(peer).1)
    }

    /// Describes a response from a distant peer that has just arrived.
    pub fn arrival(&self, peer: NodeId, at: Instant) -> Arrival {
        let round_trip = self.round_trip(peer);
        let probe_time = self.probes.latest_time(peer, at);
        let min_probe_time = Some(self.probes.probe_time(peer)).filter(|time| !time.is_zero());
        Arrival {
            at,
            service_time: Duration::ZERO,
            bytes: None,
            round_trip,
            probe_time,
            min_probe_time,
        }
    }

    /// Whether `peer` is distant, compared with the nearest majority of `owners`.
    pub fn lags(&self, view: &View, now: Instant, peer: NodeId, owners: &[NodeId]) -> bool {
        let round_trip = |node| self.probes.status(node).1;
        let is_much_nearer = |&&owner: &&NodeId| {
            (owner == view.me || self.is_healthy(view, now, owner))
                && is_distant(round_trip(peer), round_trip(owner))
        };
        owners.iter().filter(is_much_nearer).count() > owners.len() / 2
    }

    /// A quick test that is false for a peer which is too near to [lag](Self::lags).
    #[inline]
    pub fn may_lag(&self, peer: NodeId) -> bool {
        is_distant(self.probes.status(peer).1, 0)
    }

    /// The multiplier for background work in flight to a peer, which gives distant peers the same throughput
    /// as nearby ones.
    pub fn scale(&self, peer: NodeId) -> usize {
        distance::scale(self.round_trip(peer))
    }

    /// Whether `fallback` may substitute for a primary that is merely late (safety rule 8, quorums). While
    /// the primary responds to probes in time, the request must be overdue, since a quorum with a fallback may miss
    /// another quorum. Fallbacks in another primary's zone are excluded even then, because a zone failure could
    /// lose both copies.
    pub fn may_use_fallback(
        &self,
        view: &View,
        fallback: NodeId,
        owner: NodeId,
        primaries: &[NodeId],
        is_overdue: bool,
    ) -> bool {
        let is_responsive = self.is_reachable(view, owner)
            && !self.probes.is_silent(owner)
            && self.probes.is_probed(owner)
            && !self.probes.is_slow(owner);
        let Some(ring) = view.ring.as_deref().filter(|_| is_responsive) else { return true };
        let zone = ring.zone_of(fallback);
        let is_separate = zone == ring.zone_of(owner)
            || primaries.iter().all(|&primary| ring.zone_of(primary) != zone);
        is_overdue && is_separate
    }

    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(peer)
    }

    pub fn all_connected(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().map(|(peer, ())| peer)
    }

    /// Whether a connection attempt is in progress and not yet expected to fail.
    pub fn is_connecting(&self, view: &View, peer: NodeId) -> bool {
        !self.is_connected(peer)
            && !self.unreachable.contains(&peer)
            && view.suspected.get(&peer) != Some(&Suspicion::Down)
    }

    /// Whether a peer that has not responded may still do so soon.
    pub fn may_still_respond(&self, view: &View, peer: NodeId) -> bool {
        self.is_reachable(view, peer) || self.is_connecting(view, peer)
    }

    /// Whether a peer is expected to respond: it is connected, and suspected neither by this shard nor by the
    /// node's failure detector.
    #[expect(clippy::inline_always, reason = "every request checks each of its replicas")]
    #[inline(always)]
    pub fn is_healthy(&self, view: &View, now: Instant, peer: NodeId) -> bool {
        self.is_connected(peer)
            && !view.suspected.contains_key(&peer)
            && self.suspected.get(&peer).is_none_or(|&suspected_until| suspected_until <= now)
            && !self.probes.is_silent(peer)
    }

    /// Whether a peer is connected and not considered down. Peers that have only missed a deadline are used
    /// if there are too few healthy ones, so a mere suspicion never causes a request to be refused.
    pub fn is_reachable(&self, view: &View, peer: NodeId) -> bool {
        self.is_connected(peer) && view.suspected.get(&peer) != Some(&Suspicion::Down)
    }

    /// The healthy peers among `nodes`, best first for this kind of request. Similarly fast peers are ordered
    /// by `tie_break`, which spreads a partition's keys over its replicas while keeping each key on the same
    /// replica.
    #[inline]
    pub fn healthy_by_speed(
        &self,
        view: &View,
        now: Instant,
        kind: RequestKind,
        nodes: &[NodeId],
        tie_break: TieBreak,
    ) -> Nodes {
        let count = (nodes.len() - usize::from(nodes.contains(&view.me))) as u64;
        let first_position = count - tie_break.rotation(count);
        let (mut healthy, mut fastest) = (SmallVec::<[Candidate; 4]>::new(), u64::MAX);
        let mut nearest = u64::from(u32::MAX);
        for (position, &node) in
            (first_position..).zip(nodes.iter().filter(|&&node| node != view.me))
        {
            if self.is_healthy(view, now, node) {
                let latency_micros = self.latency(node, kind).map(|estimate| estimate.micros(now));
                fastest = fastest.min(latency_micros.unwrap_or(u64::MAX));
                let (is_slow, round_trip) = self.probes.status(node);
                nearest = nearest.min(round_trip);
                let (is_in_other_zone, position) =
                    (self.in_other_zones.contains(node), position % count);
                healthy.push(Candidate {
                    is_slow,
                    is_in_other_zone,
                    round_trip,
                    latency_micros,
                    position,
                    node,
                });
            }
        }
        let healthy = healthy.as_mut_slice();
        match healthy {
            // Fast path for the common case, where calling the sort would dominate the cost.
            [first, second]
                if first.sort_key(nearest, fastest) > second.sort_key(nearest, fastest) =>
            {
                healthy.swap(0, 1);
            }
            [_, _] => {}
            _ => healthy.sort_unstable_by_key(|candidate| candidate.sort_key(nearest, fastest)),
        }
        let mut sorted = Nodes::new();
        for candidate in healthy {
            sorted.push(candidate.node);
        }
        sorted
    }

    /// The peers among `nodes` that are reachable but not healthy, in the given order.
    pub fn doubted(&self, view: &View, now: Instant, nodes: &[NodeId]) -> Vec<NodeId> {
        let is_doubted = |&node: &NodeId| {
            node != view.me && self.is_reachable(view, node) && !self.is_healthy(view, now, node)
        };
        nodes.iter().copied().filter(is_doubted).collect()
    }

    /// How long to wait for a peer before hedging this kind of request to another one (rule 10, reads).
    pub fn hedge_delay(&self, now: Instant, peer: NodeId, kind: RequestKind) -> Duration {
        Duration::from_micros(self.hedge_delay_micros(now, peer, kind))
    }

    fn hedge_delay_micros(&self, now: Instant, peer: NodeId, kind: RequestKind) -> u64 {
        let (_, round_trip) = self.probes.status(peer);
        let default = round_trip + LatencyEstimate::UNKNOWN_MICROS;
        self.latency(peer, kind)
            .map_or(default, |estimate| estimate.hedge_delay_micros(now, round_trip))
    }

    /// When to hedge a read that waits for `peers`. Another read is harmless, so unlike
    /// [`Self::hedge_deadline`], this goes by the round trip if a peer has no recent reads.
    pub fn read_hedge_deadline(
        &self,
        now: Instant,
        deadline: Deadline,
        peers: impl Iterator<Item = NodeId>,
    ) -> Instant {
        let half_of_time = deadline.at().as_micros().saturating_sub(now.as_micros()) / 2;
        // Without a minimum, a read at its deadline would set its timer for the same instant again and again.
        let max_wait =
            half_of_time.clamp(LatencyEstimate::MIN_MICROS, LatencyEstimate::MAX_READ_MICROS);
        let delay = |peer| match (self.latency(peer, RequestKind::Read), self.probes.status(peer).1)
        {
            (Some(estimate), round_trip) if estimate.is_fresh(now) => {
                estimate.hedge_delay_micros(now, round_trip).min(round_trip + max_wait)
            }
            (_, 0) => LatencyEstimate::UNKNOWN_MICROS,
            (_, round_trip) => 2 * round_trip + LatencyEstimate::MIN_MICROS,
        };
        let max_delay = peers.map(delay).max().unwrap_or(LatencyEstimate::UNKNOWN_MICROS);
        Instant::from_micros(now.as_micros().saturating_add(max_delay))
    }

    /// Credits a new read to the hedge budget.
    pub const fn on_read(&mut self) {
        self.hedge_debt = self.hedge_debt.saturating_sub(1);
    }

    /// Decides whether to hedge a read that began at `started_at`, and still waits for `late_peers`. If not,
    /// returns when to ask again.
    pub fn try_hedge(
        &mut self,
        now: Instant,
        started_at: Instant,
        deadline: Deadline,
        late_peers: &[NodeId],
    ) -> Result<(), Instant> {
        let elapsed = now.since(started_at);
        let halfway = started_at.after(deadline.remaining(started_at) / 2);
        if self.hedge_debt < MAX_HEDGE_BURST * READS_PER_HEDGE {
            self.hedge_debt += READS_PER_HEDGE;
        } else if now < halfway && !late_peers.iter().any(|&peer| self.probes.is_slow(peer)) {
            return Err(now.after(elapsed.max(PROBE_INTERVAL)).min(halfway));
        }
        Ok(())
    }

    /// Records that `peers` have not responded to a read after `elapsed`. Their responses will probably come too
    /// late to be measured, so this steers later reads away from them.
    pub fn record_late_read(&mut self, now: Instant, peers: &[NodeId], elapsed: Duration) {
        for &peer in peers {
            let estimate = &mut self.latencies.get_or_default(peer)[RequestKind::Read as usize];
            estimate.observe(now, elapsed);
            self.changes.record_if(estimate.take_slowdown(0));
        }
    }

    fn latency(&self, peer: NodeId, kind: RequestKind) -> Option<&LatencyEstimate> {
        Some(&self.latencies.get(peer)?[kind as usize]).filter(|estimate| estimate.samples > 0)
    }

    /// When the hedge delay for this kind of request will have passed for all `peers`.
    pub fn hedge_deadline(
        &self,
        now: Instant,
        kind: RequestKind,
        peers: impl Iterator<Item = NodeId>,
    ) -> Instant {
        let max_delay = peers.map(|peer| self.hedge_delay_micros(now, peer, kind)).max();
        Instant::from_micros(
            now.as_micros().saturating_add(max_delay.unwrap_or(LatencyEstimate::UNKNOWN_MICROS)),
        )
    }
}

/// Smoothed latency and its deviation, estimated like TCP's round-trip time (RFC 6298). The estimate decays
/// without new samples. Otherwise a peer that was slow once would get no more requests, and would be
/// considered slow forever.
#[derive(Clone, Copy, Debug, Default)]
struct LatencyEstimate {
    mean_micros: f64,
    deviation_micros: f64,
    /// The mean at the last large change.
    noted_micros: u64,
    samples: u64,
    last_sample_at: Instant,
}

impl LatencyEstimate {
    /// How long to wait, beyond the round trip, for a peer without latency samples.
    const UNKNOWN_MICROS: u64 = 50_000;
    /// The minimum hedge delay beyond the round trip. Below this, a second request costs more than waiting.
    const MIN_MICROS: u64 = 5_000;
    /// The maximum for a read. A single pause of a peer can raise its estimate above the timeout of later reads.
    const MAX_READ_MICROS: u64 = 500_000;

    /// The estimate halves each time this period passes without a sample.
    const HALF_LIFE: Duration = Duration::from_secs(10);

    fn observe(&mut self, now: Instant, elapsed: Duration) {
        let micros = Instant::default().after(elapsed).as_micros() as f64;
        *self = self.decayed(now);
        self.last_sample_at = now;
        if self.samples == 0 {
            (self.mean_micros, self.deviation_micros) = (micros, micros / 2.0);
        } else {
            let error = micros - self.mean_micros;
            self.mean_micros += error / 8.0;
            self.deviation_micros += (error.abs() - self.deviation_micros) / 4.0;
        }
        self.samples += 1;
    }

    /// Whether the mean exceeds twice its last noted level by `margin_micros`. If so, it becomes that level.
    fn take_slowdown(&mut self, margin_micros: u64) -> bool {
        let mean_micros = truncate_micros(self.mean_micros);
        let has_slowed = mean_micros > 2 * self.noted_micros + margin_micros;
        if has_slowed || self.noted_micros > 2 * mean_micros {
            self.noted_micros = mean_micros;
        }
        has_slowed
    }

    /// The estimate, decayed up to `now`.
    #[inline]
    fn decayed(&self, now: Instant) -> Self {
        if self.is_fresh(now) { *self } else { self.decay(now) }
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now < self.last_sample_at.after(Self::HALF_LIFE)
    }

    #[cold]
    fn decay(&self, now: Instant) -> Self {
        let half_lives = now.since(self.last_sample_at).as_secs() / Self::HALF_LIFE.as_secs();
        let factor = 0.5f64.powi(half_lives.min(64) as i32);
        let (mean_micros, deviation_micros) =
            (self.mean_micros * factor, self.deviation_micros * factor);
        Self { mean_micros, deviation_micros, ..*self }
    }

    fn hedge_delay_micros(&self, now: Instant, round_trip: u64) -> u64 {
        let Self { mean_micros, deviation_micros, .. } = self.decayed(now);
        let margin = 4.0 * deviation_micros;
        // A decayed estimate is too low to be trusted.
        let min = if self.is_fresh(now) { Self::MIN_MICROS } else { Self::UNKNOWN_MICROS };
        truncate_micros(mean_micros + margin).max(round_trip + min)
    }

    fn micros(&self, now: Instant) -> u64 {
        truncate_micros(self.decayed(now).mean_micros).max(1)
    }

    /// Ranks a latency by the integer log2 of its ratio to `fastest`. Smaller differences are noise, and
    /// reacting to them would send all traffic to one peer.
    const fn rank(micros: u64, fastest: u64) -> u32 {
        (micros / fastest).ilog2()
    }
}

/// Truncates via `u32`, because a direct cast to `u64` takes four times as many instructions. Saturates at 71
/// minutes, far above any timeout.
fn truncate_micros(micros: f64) -> u64 {
    (micros as u32).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::identity::BootNumber;
    use crate::protocol::probe::ProcessTime;
    use crate::ring::tests::single_partition_ring;

    const PEER: NodeId = NodeId::new(7);

    #[test]
    fn suspicion_ends_on_message_or_timeout() {
        let mut peers = Peers::default();
        let view = View::alone(NodeId::new(1));
        let now = Instant::from_micros(1);
        peers.link_up(PEER);
        assert!(peers.is_healthy(&view, now, PEER));
        assert!(peers.suspect(now, PEER));
        assert!(!peers.suspect(now, PEER), "already suspected");
        assert!(!peers.is_healthy(&view, now, PEER));
        assert!(peers.is_healthy(&view, now.after(SUSPICION_PERIOD), PEER), "it is tried again");
        peers.clear_suspicion(PEER);
        assert!(peers.is_healthy(&view, now, PEER));
        peers.link_down(PEER);
        assert!(!peers.is_healthy(&view, now, PEER));
    }

    #[test]
    fn peer_suspected_by_detector_is_not_healthy() {
        let mut peers = Peers::default();
        let mut view = View::alone(NodeId::new(1));
        peers.link_up(PEER);
        view.suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Down)]));
        assert!(!peers.is_healthy(&view, Instant::default(), PEER));
        assert!(!peers.is_reachable(&view, PEER));
        view.suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Doubted)]));
        assert!(!peers.is_healthy(&view, Instant::default(), PEER));
        assert!(peers.is_reachable(&view, PEER), "a doubted peer is still reachable");
        assert_eq!(peers.doubted(&view, Instant::default(), &[PEER]), [PEER]);
    }

    #[test]
    fn hedges_are_capped_until_half_of_timeout() {
        let (mut peers, start) = (Peers::default(), Instant::default());
        let deadline = Deadline::after(start, Duration::from_secs(2));
        let mut count_hedges = |millis| {
            let now = start.after(Duration::from_millis(millis));
            let is_hedged = |_: &u32| {
                peers.on_read();
                peers.try_hedge(now, start, deadline, &[PEER]).is_ok()
            };
            (0..10_000).filter(is_hedged).count()
        };
        assert!((1_250..1_260).contains(&count_hedges(5)));
        assert_eq!([count_hedges(999), count_hedges(1_000)], [1_000, 10_000]);
    }

    #[test]
    fn read_is_hedged_in_time_after_a_pause_of_its_peer() {
        let mut peers = Peers::default();
        let now = Instant::default();
        peers.record_latency(now, PEER, RequestKind::Read, Duration::from_millis(1));
        peers.record_latency(now, PEER, RequestKind::Read, Duration::from_millis(1_900));
        for (timeout, delay) in [(10_000, 500), (250, 125), (0, 5)] {
            let deadline = Deadline::after(now, Duration::from_millis(timeout));
            let at = peers.read_hedge_deadline(now, deadline, std::iter::once(PEER));
            assert_eq!(at.since(now), Duration::from_millis(delay));
        }
    }

    #[test]
    fn hedge_delay_tracks_latency() {
        let mut peers = Peers::default();
        let now = Instant::default();
        let delay = |peers: &Peers| peers.hedge_delay(now, PEER, RequestKind::Read);
        assert_eq!(delay(&peers), Duration::from_micros(LatencyEstimate::UNKNOWN_MICROS));
        peers.record_latency(now, PEER, RequestKind::Read, Duration::from_millis(20));
        assert_eq!(delay(&peers), Duration::from_millis(60), "one sample has a wide margin");
        for _ in 0..100 {
            peers.record_latency(now, PEER, RequestKind::Read, Duration::from_millis(20));
            peers.record_latency(now, PEER, RequestKind::Put, Duration::from_secs(1));
        }
        let expected = Duration::from_millis(20)..Duration::from_millis(30);
        assert!(expected.contains(&delay(&peers)), "puts don't affect the read estimate");
        for _ in 0..100 {
            peers.record_latency(now, PEER, RequestKind::Read, Duration::from_millis(80));
        }
        assert!(delay(&peers) >= Duration::from_millis(80));
    }

    /// Three connected peers. The first took 40 ms for reads, the others half a millisecond.
    fn peers_with_one_slow() -> (Peers, Vec<NodeId>) {
        let mut peers = Peers::default();
        let nodes: Vec<NodeId> = (2..=4).map(NodeId::new).collect();
        for (&node, micros) in nodes.iter().zip([40_000, 511, 513]) {
            peers.link_up(node);
            let elapsed = Duration::from_micros(micros);
            peers.record_latency(Instant::default(), node, RequestKind::Read, elapsed);
        }
        (peers, nodes)
    }

    fn by_speed(peers: &Peers, now: Instant, nodes: &[NodeId], tie_break: u64) -> Vec<NodeId> {
        let view = View::alone(NodeId::new(1));
        peers.healthy_by_speed(&view, now, RequestKind::Read, nodes, TieBreak(tie_break)).to_vec()
    }

    /// Connects a peer that responds to a probe after `millis`.
    fn connect_at_distance(peers: &mut Peers, peer: NodeId, millis: u64) {
        let (sent_at, received_at) = (Instant::default(), Instant::from_micros(millis * 1_000));
        peers.link_up(peer);
        peers.probes.on_connected(peer);
        let number = peers.probes.on_probe_sent(sent_at, peer);
        peers.probes.on_probe_response(
            received_at,
            peer,
            number,
            ProcessTime { boot: BootNumber(1), instant: received_at },
        );
    }

    #[test]
    fn near_peer_precedes_untried_distant_peers() {
        let (mut peers, now) = (Peers::default(), Instant::from_micros(100_000));
        let nodes = [2, 3, 4].map(NodeId::new);
        for (node, millis) in nodes.into_iter().zip([70, 1, 70]) {
            connect_at_distance(&mut peers, node, millis);
        }
        peers.record_latency(now, nodes[1], RequestKind::Read, Duration::from_millis(2));
        assert_eq!(
            [0, 1, 2].map(|tie_break| by_speed(&peers, now, &nodes, tie_break)[0]),
            [nodes[1]; 3]
        );
        assert_eq!(peers.hedge_delay(now, nodes[0], RequestKind::Put), Duration::from_millis(120));
    }

    #[test]
    fn fallback_for_late_primary_avoids_other_primary_zones() {
        let mut ring = single_partition_ring(7, 3);
        for (member, zone) in ring.members.values_mut().zip(["a", "b", "c", "a", "b", "c", "d"]) {
            zone.clone_into(&mut member.zone);
        }
        let (primaries, late_primary) = (ring.table[0].clone(), NodeId::new(2));
        let (view, now) = (
            View { ring: Some(Arc::new(ring)), ..View::alone(NodeId::new(1)) },
            Instant::default(),
        );
        let allowed = |peers: &Peers| {
            [4, 5, 6, 7].map(|fallback| {
                peers.may_use_fallback(&view, NodeId::new(fallback), late_primary, &primaries, true)
            })
        };
        let mut peers = Peers::default();
        connect_at_distance(&mut peers, late_primary, 70);
        assert_eq!(allowed(&peers), [false, true, false, true]);
        peers.suspect(now, late_primary);
        assert_eq!(allowed(&peers), [false, true, false, true], "it still responds to probes");
        assert_eq!(allowed(&Peers::default()), [true; 4]);
    }

    #[test]
    fn slow_peer_is_retried_after_decay() {
        let (mut peers, nodes) = peers_with_one_slow();
        let mut first_choices = BTreeSet::new();
        let mut retried_at = None;
        for secs in 0..100 {
            let now = Instant::default().after(Duration::from_secs(secs));
            for tie_break in 0..3 {
                let first = by_speed(&peers, now, &nodes, tie_break)[0];
                first_choices.insert(first);
                if first == nodes[0] && retried_at.is_none() {
                    retried_at = Some(secs);
                }
                peers.record_latency(now, first, RequestKind::Read, Duration::from_micros(600));
            }
        }
        // After six halvings, 40 ms is less than twice 600 µs.
        assert_eq!(retried_at, Some(60));
        assert_eq!(first_choices.len(), 3);
        let end = Instant::default().after(Duration::from_secs(100));
        assert!((0..3).any(|tie_break| by_speed(&peers, end, &nodes, tie_break)[0] == nodes[0]));
    }

    #[test]
    fn still_slow_peer_is_demoted_after_one_response() {
        let (mut peers, nodes) = peers_with_one_slow();
        let mut now = Instant::default();
        for _ in 0..60 {
            now = now.after(Duration::from_secs(1));
            for &fast in &nodes[1..] {
                peers.record_latency(now, fast, RequestKind::Read, Duration::from_micros(600));
            }
        }
        assert_eq!(by_speed(&peers, now, &nodes, 0)[0], nodes[0]);
        peers.record_latency(now, nodes[0], RequestKind::Read, Duration::from_millis(40));
        assert!((0..3).all(|tie_break| by_speed(&peers, now, &nodes, tie_break)[2] == nodes[0]));
    }

    #[test]
    fn fastest_peers_come_first_and_ties_rotate() {
        let (peers, nodes) = peers_with_one_slow();
        let order = |tie_break| by_speed(&peers, Instant::default(), &nodes, tie_break);
        assert_eq!(order(0), [nodes[1], nodes[2], nodes[0]]);
        assert_eq!(order(2), [nodes[2], nodes[1], nodes[0]], "511 and 513 microseconds are equal");
    }
}
