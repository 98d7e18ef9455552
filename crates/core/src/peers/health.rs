//! Which peers can be reached, and how fast they usually answer. This decides which nodes are asked, and
//! nothing else (rule 18, failure detection).
//!
//! | a peer is | if it is connected and | requests |
//! | --- | --- | --- |
//! | healthy | nobody suspects it | go to it first |
//! | healthy, but slow | it has lately missed a [probe](super::probes) | go to it after other healthy ones of its role |
//! | doubted | it has missed a deadline, or answers no probes | go to it if there are too few healthy ones |
//! | down | the failure detector says so | don't go to it |
//!
//! Among healthy peers, near ones come first, then fast ones, then those in this node's zone.
//!
//! *Reachable* means healthy or doubted. A peer that is *connecting* may become so in a moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use smallvec::SmallVec;

use super::distance;
use super::probes::Probes;
use crate::collections::{NodeMap, Nodes};
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::ring::Ring;
use crate::ring::view::{Suspicion, View};
use crate::time::Instant;
use crate::token::Partition;

/// What a shard knows about its peers from its own traffic.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    connected: NodeMap<()>,
    /// Peers that have no connection and could not be reached at the last attempt.
    unreachable: BTreeSet<NodeId>,
    /// Peers that missed a deadline, and until when they are avoided for it.
    suspected: BTreeMap<NodeId, Instant>,
    /// For each [`RequestKind`].
    usual: NodeMap<[UsualTime; 3]>,
    /// The members in other zones than this node.
    in_other_zones: NodeMap<()>,
    pub probes: Probes,
}

/// The kind of a request. A put waits for disks and a read does not, so the speed of one says nothing
/// about the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// A read of a state or its digest.
    Read,
    /// A page of a listing.
    List,
    /// A put. Its usual time is learned from forwarded puts.
    Put,
}

/// How long a peer is avoided after a missed deadline, unless it is heard from before. After that its
/// probes decide. A peer of an older release answers none, and is tried again.
const AVOIDED_FOR: Duration = Duration::from_secs(2);

/// A peer is distant if its round trip exceeds twice the nearest one's by this much. Less may be a queue.
const DISTANT_MICROS: u64 = 5_000;

/// A healthy node that may be asked.
#[derive(Clone, Copy)]
struct Candidate {
    is_slow: bool,
    is_in_other_zone: bool,
    round_trip: u64,
    /// Its usual time; none if it was never asked.
    micros: Option<u64>,
    /// Among equally good nodes.
    position: u64,
    node: NodeId,
}

impl Candidate {
    /// Lower is better. A node that was never asked comes first among the near ones, so that it is tried.
    #[inline]
    fn order(&self, (nearest, fastest): (u64, u64)) -> u64 {
        let is_distant = self.round_trip > 2 * nearest + DISTANT_MICROS;
        let rank = self.micros.map_or(0, |micros| 1 + UsualTime::rank(micros, fastest));
        u64::from(self.is_slow) << 63
            | u64::from(is_distant) << 62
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

impl Peers {
    /// The connection to a peer is up. This ends a suspicion, since the peer answers again or has restarted.
    pub fn link_up(&mut self, peer: NodeId) {
        self.connected.insert(peer, ());
        self.unreachable.remove(&peer);
        self.suspected.remove(&peer);
    }

    pub fn link_down(&mut self, peer: NodeId) {
        self.connected.remove(peer);
        self.unreachable.remove(&peer);
    }

    /// A connection to a peer could not be made. Returns whether that is new.
    pub fn dialled_in_vain(&mut self, peer: NodeId) -> bool {
        !self.connected(peer) && self.unreachable.insert(peer)
    }

    /// A peer has missed a deadline. Returns whether the peer was not already suspected.
    pub fn suspect(&mut self, now: Instant, peer: NodeId) -> bool {
        let until = self.suspected.insert(peer, now.after(AVOIDED_FOR));
        until.is_none_or(|until| until <= now)
    }

    pub fn heard(&mut self, peer: NodeId) {
        if !self.suspected.is_empty() {
            self.suspected.remove(&peer);
        }
    }

    /// A peer answered a request of this kind after `took`.
    pub fn answered(&mut self, now: Instant, (peer, kind): (NodeId, RequestKind), took: Duration) {
        self.usual.get_or_default(peer)[kind as usize].observe(now, took);
    }

    /// Notes the zones of a new ring.
    pub fn locate(&mut self, ring: &Ring, me: NodeId) {
        self.in_other_zones = NodeMap::default();
        let Some(own) = ring.zone_of(me) else { return };
        for (&node, _) in ring.members.iter().filter(|(_, member)| member.zone != own) {
            self.in_other_zones.insert(node, ());
        }
    }

    /// The round trip to a peer; zero if it is unknown.
    pub fn round_trip(&self, peer: NodeId) -> Duration {
        Duration::from_micros(self.probes.standing(peer).1)
    }

    /// How many times more background work may be in flight to a peer than to a near one, for the same throughput.
    pub fn scale(&self, peer: NodeId) -> usize {
        distance::scale(self.round_trip(peer))
    }

    /// Whether a fallback may stand in for a primary that is merely late (rule 8, quorums). While the primary answers its
    /// probes in time, no fallback may that shares its zone with another primary: both copies could be lost together.
    pub fn may_stand_in(
        &self,
        (view, now): (&View, Instant),
        (fallback, owner): (NodeId, NodeId),
        primaries: &[NodeId],
    ) -> bool {
        let is_well = self.healthy(view, now, owner)
            && self.probes.is_probed(owner)
            && !self.probes.is_slow(owner);
        let Some(ring) = view.ring.as_deref().filter(|_| is_well) else { return true };
        let zone = ring.zone_of(fallback);
        zone == ring.zone_of(owner)
            || primaries.iter().all(|&primary| ring.zone_of(primary) != zone)
    }

    pub fn connected(&self, peer: NodeId) -> bool {
        self.connected.contains(peer)
    }

    pub fn all_connected(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().map(|(peer, ())| peer)
    }

    /// Whether a connection is being made, and nothing suggests yet that this will fail.
    pub fn connecting(&self, view: &View, peer: NodeId) -> bool {
        !self.connected(peer)
            && !self.unreachable.contains(&peer)
            && view.suspected.get(&peer) != Some(&Suspicion::Down)
    }

    /// Whether a peer that has not answered may do so in a moment.
    pub fn may_answer_yet(&self, view: &View, peer: NodeId) -> bool {
        self.reachable(view, peer) || self.connecting(view, peer)
    }

    /// Whether a peer is expected to answer: it is connected, and suspected neither by this shard nor by the
    /// node's failure detector.
    #[expect(clippy::inline_always, reason = "every request asks about each of its replicas")]
    #[inline(always)]
    pub fn healthy(&self, view: &View, now: Instant, peer: NodeId) -> bool {
        self.connected(peer)
            && !view.suspected.contains_key(&peer)
            && self.suspected.get(&peer).is_none_or(|&until| until <= now)
            && !self.probes.is_silent(peer)
    }

    /// Whether a peer may answer: it is connected and not considered down. Peers that have only missed a
    /// deadline are asked if there are too few healthy ones, so a mere suspicion never refuses a request.
    pub fn reachable(&self, view: &View, peer: NodeId) -> bool {
        self.connected(peer) && view.suspected.get(&peer) != Some(&Suspicion::Down)
    }

    /// The healthy ones of `nodes` except this node, best first for this kind of request. Nodes that are
    /// about equally fast are ordered by `tie_break`: the keys of a partition are spread over its replicas, and
    /// each key stays with one replica.
    #[inline]
    pub fn healthy_by_speed(
        &self,
        view: &View,
        (now, kind): (Instant, RequestKind),
        (nodes, tie_break): (&[NodeId], TieBreak),
    ) -> Nodes {
        let count = (nodes.len() - usize::from(nodes.contains(&view.me))) as u64;
        let first_position = count - tie_break.0.checked_rem(count).unwrap_or_default();
        let (mut healthy, mut fastest) = (SmallVec::<[Candidate; 4]>::new(), u64::MAX);
        let mut nearest = u64::from(u32::MAX);
        for (position, &node) in
            (first_position..).zip(nodes.iter().filter(|&&node| node != view.me))
        {
            if self.healthy(view, now, node) {
                let micros = self.usual((node, kind)).map(|usual| usual.micros(now));
                fastest = fastest.min(micros.unwrap_or(u64::MAX));
                let (is_slow, round_trip) = self.probes.standing(node);
                nearest = nearest.min(round_trip);
                let (is_in_other_zone, position) =
                    (self.in_other_zones.contains(node), position % count);
                healthy.push(Candidate {
                    is_slow,
                    is_in_other_zone,
                    round_trip,
                    micros,
                    position,
                    node,
                });
            }
        }
        let (healthy, best) = (healthy.as_mut_slice(), (nearest, fastest));
        match healthy {
            // The usual case, in which a call of the sort costs more than the rest.
            [first, second] if first.order(best) > second.order(best) => healthy.swap(0, 1),
            [_, _] => {}
            _ => healthy.sort_unstable_by_key(|candidate| candidate.order(best)),
        }
        let mut sorted = Nodes::new();
        for candidate in healthy {
            sorted.push(candidate.node);
        }
        sorted
    }

    /// The nodes of `nodes`, except this node, that are reachable but not healthy, in the given order.
    pub fn doubted(&self, view: &View, now: Instant, nodes: &[NodeId]) -> Vec<NodeId> {
        let doubted = |&node: &NodeId| {
            node != view.me && self.reachable(view, node) && !self.healthy(view, now, node)
        };
        nodes.iter().copied().filter(doubted).collect()
    }

    /// How long a peer may take for this kind of request before another one is asked as well (rule 10, reads).
    pub fn patience(&self, now: Instant, asked: (NodeId, RequestKind)) -> Duration {
        Duration::from_micros(self.patience_micros(now, asked))
    }

    fn patience_micros(&self, now: Instant, asked: (NodeId, RequestKind)) -> u64 {
        let (_, round_trip) = self.probes.standing(asked.0);
        let unknown = round_trip + UsualTime::UNKNOWN_MICROS;
        self.usual(asked).map_or(unknown, |usual| usual.patience_micros(now, round_trip))
    }

    fn usual(&self, (peer, kind): (NodeId, RequestKind)) -> Option<&UsualTime> {
        Some(&self.usual.get(peer)?[kind as usize]).filter(|usual| usual.samples > 0)
    }

    /// When all peers in `asked` will have had the time that they usually need for this kind of request.
    pub fn all_slow_at(
        &self,
        (now, kind): (Instant, RequestKind),
        asked: impl Iterator<Item = NodeId>,
    ) -> Instant {
        let longest = asked.map(|peer| self.patience_micros(now, (peer, kind))).max();
        Instant::from_micros(
            now.as_micros().saturating_add(longest.unwrap_or(UsualTime::UNKNOWN_MICROS)),
        )
    }
}

/// Smoothed answer time and its deviation, estimated as TCP estimates round trips (RFC 6298). The estimate
/// shrinks while there are no answers. Otherwise a peer that was slow once would never be asked again, and
/// would be considered slow for ever.
#[derive(Clone, Copy, Debug, Default)]
struct UsualTime {
    mean_micros: f64,
    deviation_micros: f64,
    samples: u64,
    last: Instant,
}

impl UsualTime {
    /// How long to wait, beyond the round trip, for a peer about which nothing else is known.
    const UNKNOWN_MICROS: u64 = 50_000;
    /// Below this, a second request costs more than waiting.
    const MIN_MICROS: u64 = 5_000;

    /// The estimate is halved after each such period without an answer.
    const FADES_IN: Duration = Duration::from_secs(10);

    fn observe(&mut self, now: Instant, took: Duration) {
        let micros = Instant::default().after(took).as_micros() as f64;
        *self = self.faded(now);
        self.last = now;
        if self.samples == 0 {
            (self.mean_micros, self.deviation_micros) = (micros, micros / 2.0);
        } else {
            let error = micros - self.mean_micros;
            self.mean_micros += error / 8.0;
            self.deviation_micros += (error.abs() - self.deviation_micros) / 4.0;
        }
        self.samples += 1;
    }

    /// The estimate after the silence until `now`.
    #[inline]
    fn faded(&self, now: Instant) -> Self {
        if now < self.last.after(Self::FADES_IN) { *self } else { self.after_silence(now) }
    }

    #[cold]
    fn after_silence(&self, now: Instant) -> Self {
        let silent = now.since(self.last).as_secs() / Self::FADES_IN.as_secs();
        let left = 0.5f64.powi(silent.min(64) as i32);
        let (mean_micros, deviation_micros) =
            (self.mean_micros * left, self.deviation_micros * left);
        Self { mean_micros, deviation_micros, ..*self }
    }

    fn patience_micros(&self, now: Instant, round_trip: u64) -> u64 {
        let Self { mean_micros, deviation_micros, .. } = self.faded(now);
        let margin = 4.0 * deviation_micros;
        // After a silence, a small estimate says nothing.
        let is_fresh = now < self.last.after(Self::FADES_IN);
        let min = if is_fresh { Self::MIN_MICROS } else { Self::UNKNOWN_MICROS };
        whole(mean_micros + margin).max(round_trip + min)
    }

    fn micros(&self, now: Instant) -> u64 {
        whole(self.faded(now).mean_micros).max(1)
    }

    /// How much slower than the fastest, in doublings. Smaller differences are noise, and reacting to them
    /// would send all traffic to one peer.
    const fn rank(micros: u64, fastest: u64) -> u32 {
        (micros / fastest).ilog2()
    }
}

/// Saturates at 71 minutes, far above any timeout. A cast to 64 bits takes four times the instructions.
fn whole(micros: f64) -> u64 {
    (micros as u32).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::identity::BootNumber;
    use crate::protocol::probe::ProcessTime;
    use crate::ring::tests::of_one_partition;

    const PEER: NodeId = NodeId::new(7);

    #[test]
    fn a_suspicion_ends_with_a_sign_of_life_or_after_a_while() {
        let mut peers = Peers::default();
        let view = View::alone(NodeId::new(1));
        let now = Instant::from_micros(1);
        peers.link_up(PEER);
        assert!(peers.healthy(&view, now, PEER));
        assert!(peers.suspect(now, PEER));
        assert!(!peers.suspect(now, PEER), "a second suspicion is no news");
        assert!(!peers.healthy(&view, now, PEER));
        assert!(peers.healthy(&view, now.after(AVOIDED_FOR), PEER), "it is tried again");
        peers.heard(PEER);
        assert!(peers.healthy(&view, now, PEER));
        peers.link_down(PEER);
        assert!(!peers.healthy(&view, now, PEER));
    }

    #[test]
    fn a_peer_that_the_detector_holds_to_be_down_is_not_healthy() {
        let mut peers = Peers::default();
        let mut view = View::alone(NodeId::new(1));
        peers.link_up(PEER);
        view.suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Down)]));
        assert!(!peers.healthy(&view, Instant::default(), PEER));
        assert!(!peers.reachable(&view, PEER));
        view.suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Doubted)]));
        assert!(!peers.healthy(&view, Instant::default(), PEER));
        assert!(peers.reachable(&view, PEER), "a doubt refuses nothing");
        assert_eq!(peers.doubted(&view, Instant::default(), &[PEER]), [PEER]);
    }

    #[test]
    fn patience_follows_what_is_usual() {
        let mut peers = Peers::default();
        let now = Instant::default();
        let patience = |peers: &Peers| peers.patience(now, (PEER, RequestKind::Read));
        assert_eq!(patience(&peers), Duration::from_micros(UsualTime::UNKNOWN_MICROS));
        peers.answered(now, (PEER, RequestKind::Read), Duration::from_millis(20));
        assert_eq!(patience(&peers), Duration::from_millis(60), "one answer says little");
        for _ in 0..100 {
            peers.answered(now, (PEER, RequestKind::Read), Duration::from_millis(20));
            peers.answered(now, (PEER, RequestKind::Put), Duration::from_secs(1));
        }
        let usual = Duration::from_millis(20)..Duration::from_millis(30);
        assert!(usual.contains(&patience(&peers)), "puts say nothing of reads");
        for _ in 0..100 {
            peers.answered(now, (PEER, RequestKind::Read), Duration::from_millis(80));
        }
        assert!(patience(&peers) >= Duration::from_millis(80));
    }

    /// Three connected peers. The first took 40 ms for reads, the others half a millisecond.
    fn one_of_three_is_slow() -> (Peers, Vec<NodeId>) {
        let mut peers = Peers::default();
        let nodes: Vec<NodeId> = (2..=4).map(NodeId::new).collect();
        for (&node, micros) in nodes.iter().zip([40_000, 511, 513]) {
            peers.link_up(node);
            let took = Duration::from_micros(micros);
            peers.answered(Instant::default(), (node, RequestKind::Read), took);
        }
        (peers, nodes)
    }

    fn by_speed(peers: &Peers, now: Instant, (nodes, tie_break): (&[NodeId], u64)) -> Vec<NodeId> {
        let view = View::alone(NodeId::new(1));
        peers
            .healthy_by_speed(&view, (now, RequestKind::Read), (nodes, TieBreak(tie_break)))
            .to_vec()
    }

    /// Connects a peer that answers a probe after so many milliseconds.
    fn connect_at_distance(peers: &mut Peers, peer: NodeId, millis: u64) {
        let (sent, answered) = (Instant::default(), Instant::from_micros(millis * 1_000));
        peers.link_up(peer);
        peers.probes.connected(peer);
        peers.probes.probe_sent(sent, peer);
        peers.probes.probe_answered(
            answered,
            peer,
            ProcessTime { boot: BootNumber(1), instant: answered },
        );
    }

    #[test]
    fn a_near_peer_is_asked_before_distant_ones_that_were_never_tried() {
        let (mut peers, now) = (Peers::default(), Instant::from_micros(100_000));
        let nodes = [2, 3, 4].map(NodeId::new);
        for (node, millis) in nodes.into_iter().zip([70, 1, 70]) {
            connect_at_distance(&mut peers, node, millis);
        }
        peers.answered(now, (nodes[1], RequestKind::Read), Duration::from_millis(2));
        assert_eq!(
            [0, 1, 2].map(|tie_break| by_speed(&peers, now, (&nodes, tie_break))[0]),
            [nodes[1]; 3]
        );
        assert_eq!(peers.patience(now, (nodes[0], RequestKind::Put)), Duration::from_millis(120));
    }

    #[test]
    fn a_late_primary_is_not_replaced_from_the_zone_of_another() {
        let mut ring = of_one_partition(7, 3);
        for (member, zone) in ring.members.values_mut().zip(["a", "b", "c", "a", "b", "c", "d"]) {
            zone.clone_into(&mut member.zone);
        }
        let (primaries, late) = (ring.table[0].clone(), NodeId::new(2));
        let (view, now) = (
            View { ring: Some(Arc::new(ring)), ..View::alone(NodeId::new(1)) },
            Instant::default(),
        );
        let allowed = |peers: &Peers| {
            [4, 5, 6, 7].map(|fallback| {
                peers.may_stand_in((&view, now), (NodeId::new(fallback), late), &primaries)
            })
        };
        let mut peers = Peers::default();
        connect_at_distance(&mut peers, late, 70);
        assert_eq!(allowed(&peers), [false, true, false, true]);
        peers.suspect(now, late);
        assert_eq!(allowed(&peers), [true; 4]);
    }

    #[test]
    fn a_peer_that_was_slow_once_gets_another_chance() {
        let (mut peers, nodes) = one_of_three_is_slow();
        let mut firsts = BTreeSet::new();
        let mut when_it_was_asked = None;
        for secs in 0..100 {
            let now = Instant::default().after(Duration::from_secs(secs));
            for tie_break in 0..3 {
                let first = by_speed(&peers, now, (&nodes, tie_break))[0];
                firsts.insert(first);
                if first == nodes[0] && when_it_was_asked.is_none() {
                    when_it_was_asked = Some(secs);
                }
                peers.answered(now, (first, RequestKind::Read), Duration::from_micros(600));
            }
        }
        // After six halvings, 40 ms have become less than twice 600 µs.
        assert_eq!(when_it_was_asked, Some(60));
        assert_eq!(firsts.len(), 3);
        let end = Instant::default().after(Duration::from_secs(100));
        assert!((0..3).any(|tie_break| by_speed(&peers, end, (&nodes, tie_break))[0] == nodes[0]));
    }

    #[test]
    fn one_that_is_still_slow_is_known_to_be_after_one_answer() {
        let (mut peers, nodes) = one_of_three_is_slow();
        let mut now = Instant::default();
        for _ in 0..60 {
            now = now.after(Duration::from_secs(1));
            for &fast in &nodes[1..] {
                peers.answered(now, (fast, RequestKind::Read), Duration::from_micros(600));
            }
        }
        assert_eq!(by_speed(&peers, now, (&nodes, 0))[0], nodes[0]);
        peers.answered(now, (nodes[0], RequestKind::Read), Duration::from_millis(40));
        assert!((0..3).all(|tie_break| by_speed(&peers, now, (&nodes, tie_break))[2] == nodes[0]));
    }

    #[test]
    fn the_fastest_healthy_peers_come_first_and_equals_take_turns() {
        let (peers, nodes) = one_of_three_is_slow();
        let by_lot = |tie_break| by_speed(&peers, Instant::default(), (&nodes, tie_break));
        assert_eq!(by_lot(0), [nodes[1], nodes[2], nodes[0]]);
        assert_eq!(by_lot(2), [nodes[2], nodes[1], nodes[0]], "511 and 513 microseconds are equal");
    }
}
