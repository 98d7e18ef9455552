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
//! *Reachable* means healthy or doubted. A peer that is *connecting* may become so in a moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::probes::Probes;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::ring::view::{Suspicion, View};
use crate::time::Instant;
use crate::token::Partition;

/// What a shard knows about its peers from its own traffic.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    connected: BTreeSet<NodeId>,
    /// Peers that have no connection and could not be reached at the last attempt.
    unreachable: BTreeSet<NodeId>,
    /// Peers that missed a deadline, and until when they are avoided for it.
    suspected: BTreeMap<NodeId, Instant>,
    usual: BTreeMap<(NodeId, RequestKind), UsualTime>,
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
        self.connected.insert(peer);
        self.unreachable.remove(&peer);
        self.suspected.remove(&peer);
    }

    pub fn link_down(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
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
        self.suspected.remove(&peer);
    }

    /// A peer answered a request of this kind after `took`.
    pub fn answered(&mut self, now: Instant, (peer, kind): (NodeId, RequestKind), took: Duration) {
        self.usual.entry((peer, kind)).or_default().observe(now, took);
    }

    pub fn connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    pub fn all_connected(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().copied()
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

    /// The healthy ones of `nodes` except this node, fastest first for this kind of request. Nodes that are
    /// about equally fast are ordered by `tie_break`: the keys of a partition are spread over its replicas, and
    /// each key stays with one replica.
    pub fn healthy_by_speed(
        &self,
        view: &View,
        (now, kind): (Instant, RequestKind),
        (nodes, tie_break): (&[NodeId], TieBreak),
    ) -> Vec<NodeId> {
        let mut healthy = Vec::with_capacity(nodes.len());
        healthy.extend(nodes.iter().filter(|&&node| node != view.me));
        if let Some(turn) = tie_break.0.checked_rem(healthy.len() as u64) {
            healthy.rotate_left(turn as usize);
        }
        healthy.retain(|&node| self.healthy(view, now, node));
        let micros = |node: &NodeId| Some(self.usual.get(&(*node, kind))?.micros(now));
        let fastest = healthy.iter().filter_map(micros).min();
        healthy.sort_by_key(|node| {
            let rank =
                micros(node).zip(fastest).map(|(own, fastest)| UsualTime::rank(own, fastest));
            (self.probes.is_slow(*node), rank)
        });
        healthy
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
        let usual = self.usual.get(&asked);
        usual.map_or(UsualTime::UNKNOWN, |usual| usual.patience(now))
    }

    /// When all peers in `asked` will have had the time that they usually need for this kind of request.
    pub fn all_slow_at(
        &self,
        (now, kind): (Instant, RequestKind),
        asked: impl Iterator<Item = NodeId>,
    ) -> Instant {
        let patience = asked.map(|peer| self.patience(now, (peer, kind))).max();
        now.after(patience.unwrap_or(UsualTime::UNKNOWN))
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
    /// How long to wait for a peer about which nothing is known.
    const UNKNOWN: Duration = Duration::from_millis(50);
    /// Below this, a second request costs more than waiting.
    const LEAST: Duration = Duration::from_millis(5);

    /// The estimate is halved after each such period without an answer.
    const FADES_IN: Duration = Duration::from_secs(10);

    fn observe(&mut self, now: Instant, took: Duration) {
        let micros = took.as_micros() as f64;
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
    fn faded(&self, now: Instant) -> Self {
        if now < self.last.after(Self::FADES_IN) {
            return *self;
        }
        let silent = now.since(self.last).as_secs() / Self::FADES_IN.as_secs();
        let left = 0.5f64.powi(silent.min(64) as i32);
        let (mean_micros, deviation_micros) =
            (self.mean_micros * left, self.deviation_micros * left);
        Self { mean_micros, deviation_micros, ..*self }
    }

    fn patience(&self, now: Instant) -> Duration {
        let Self { mean_micros, deviation_micros, .. } = self.faded(now);
        let micros = 4.0f64.mul_add(deviation_micros, mean_micros);
        // After a silence, a small estimate says nothing.
        let is_fresh = now.since(self.last) < Self::FADES_IN;
        let least = if is_fresh { Self::LEAST } else { Self::UNKNOWN };
        Duration::from_micros(micros as u64).max(least)
    }

    fn micros(&self, now: Instant) -> u64 {
        (self.faded(now).mean_micros as u64).max(1)
    }

    /// How much slower than the fastest, in doublings. Smaller differences are noise, and reacting to them
    /// would send all traffic to one peer.
    const fn rank(micros: u64, fastest: u64) -> u32 {
        (micros / fastest).ilog2()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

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
        assert_eq!(patience(&peers), UsualTime::UNKNOWN);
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
        peers.healthy_by_speed(&view, (now, RequestKind::Read), (nodes, TieBreak(tie_break)))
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
