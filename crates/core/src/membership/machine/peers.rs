//! Heartbeats, handshakes, and which peers are considered down.
//!
//! In a small cluster, every peer gets a heartbeat in every interval. In a large one, each node would send
//! more with every node that is added. There, each peer's turn comes every few intervals, so that a node's
//! traffic doesn't grow, and silence alone is noticed later. Requests are not affected by that (rule 18,
//! failure detection): a peer that misses a deadline is suspected at once, and gets a heartbeat in every
//! interval until it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::versions::PROBES;
use super::{Membership, MembershipConfig};
use crate::identity::NodeId;
use crate::membership::detector::Detector;
use crate::membership::effect::{Introduction, MembershipEffect, MembershipObservation};
use crate::membership::{MembershipMessage, SUPPORTS, staging};
use crate::ring::Ring;
use crate::ring::view::Suspicion;
use crate::time::Instant;

/// To how many peers a node sends a heartbeat in one interval, not counting those that it suspects.
const BEATS_AT_ONCE: usize = 32;
/// If a heartbeat round is this many intervals late, this node itself was paused.
const PAUSE_INTERVALS: u32 = 3;
/// A visitor is forgotten after a silence of this many intervals.
const VISIT_INTERVALS: u32 = 20;
/// After so many heartbeat intervals of silence, a node that is no member is considered gone. One that can't reach
/// its seeds tries again more often.
const GONE_INTERVALS: u32 = 120;

/// The peers that are watched: all members, leaving members, and nodes that want to join.
#[derive(Debug)]
pub(super) struct Peers {
    interval: Duration,
    threshold: f64,
    pub(super) next_beat: Instant,
    /// Counts intervals, to determine whose turn it is.
    round: usize,
    /// Counts heartbeats. It starts above all numbers of earlier starts, so that peers can continue to count
    /// after a restart without being told.
    sequence: u64,
    /// The edition of the facts from which the watched peers were taken.
    edition: Option<u64>,
    detectors: BTreeMap<NodeId, Detector>,
    /// What the version of each peer supports that has sent a heartbeat since this node started.
    versions: BTreeMap<NodeId, u32>,
    /// See [`View::outdated`](crate::ring::view::View).
    pub(super) outdated: Arc<BTreeSet<NodeId>>,
    /// Nodes of other clusters.
    pub(super) foreign: BTreeSet<NodeId>,
    /// Nodes that are not watched, and when they were last heard.
    visitors: BTreeMap<NodeId, Instant>,
    /// The peers that are not trusted.
    pub(super) suspected: Arc<BTreeMap<NodeId, Suspicion>>,
}

impl Peers {
    pub(super) fn new(config: &MembershipConfig) -> Self {
        Self {
            interval: config.heartbeat_interval,
            threshold: config.phi_threshold,
            next_beat: Instant::default(),
            round: 0,
            sequence: config.boot.0 << 32,
            edition: None,
            detectors: BTreeMap::new(),
            versions: BTreeMap::new(),
            outdated: Arc::default(),
            foreign: BTreeSet::new(),
            visitors: BTreeMap::new(),
            suspected: Arc::default(),
        }
    }

    /// All watched peers.
    pub(super) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.detectors.keys().copied()
    }

    pub(super) fn detector(&self, node: NodeId) -> Option<&Detector> {
        self.detectors.get(&node)
    }

    pub(super) fn message(&mut self, now: Instant, from: NodeId) {
        match self.detectors.get_mut(&from) {
            Some(detector) => detector.message(now),
            None => self.visited(now, from),
        }
    }

    fn handshake(&mut self, now: Instant, with: NodeId) {
        match self.detectors.get_mut(&with) {
            Some(detector) => detector.handshake(now),
            None => self.visited(now, with),
        }
    }

    pub(super) fn heartbeat(&mut self, now: Instant, from: NodeId, sequence: u64, heard: u64) {
        if let Some(detector) = self.detectors.get_mut(&from) {
            detector.heartbeat(now, sequence, heard);
        }
    }

    /// Notes what a peer's version supports.
    pub(super) fn supports(&mut self, peer: NodeId, supports: u32) {
        if self.detectors.contains_key(&peer) {
            self.versions.insert(peer, supports);
            if self.outdated.contains(&peer) != (supports < PROBES) {
                let outdated = self.versions.iter().filter(|(_, version)| **version < PROBES);
                self.outdated = Arc::new(outdated.map(|(&node, _)| node).collect());
            }
        }
    }

    /// What the version of a peer supports; none if it has not been heard since this node started.
    pub(super) fn version(&self, peer: NodeId) -> Option<u32> {
        self.versions.get(&peer).copied()
    }

    fn visited(&mut self, now: Instant, by: NodeId) {
        let longest = self.interval * GONE_INTERVALS;
        self.visitors.retain(|_, last| now.since(*last) < longest);
        self.visitors.insert(by, now);
    }

    pub(super) fn visitors(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let longest = self.interval * VISIT_INTERVALS;
        let lately = self.visitors.iter().filter(move |(_, last)| now.since(**last) < longest);
        lately.map(|(&node, _)| node)
    }

    /// Whether a node that is no member may be there: it was heard lately, or its silence says nothing yet.
    pub(super) fn may_be_there(&self, now: Instant, node: NodeId) -> bool {
        let detector = self.detectors.get(&node);
        let is_down = self.suspected.get(&node) == Some(&Suspicion::Down);
        let visit = self.visitors.get(&node).copied();
        let last = detector.and_then(Detector::last_heard).or(visit);
        detector.is_some() && !is_down
            || last.is_some_and(|last| now.since(last) < self.interval * GONE_INTERVALS)
    }

    /// The peer has missed a deadline, or its connection broke.
    pub(super) fn suspect(&mut self, node: NodeId) {
        let next = self.sequence + 1;
        if let Some(detector) = self.detectors.get_mut(&node) {
            detector.suspect(next);
        }
    }

    /// Watches exactly these peers from now on.
    fn watch(&mut self, nodes: &BTreeSet<NodeId>, now: Instant) {
        for (node, detector) in self.detectors.extract_if(.., |node, _| !nodes.contains(node)) {
            self.visitors.extend(detector.last_heard().map(|last| (node, last)));
        }
        self.versions.retain(|node, _| nodes.contains(node));
        let interval = self.interval * turns(nodes.len()) as u32;
        for &node in nodes {
            let detector = self.detectors.entry(node);
            detector.or_insert_with(|| Detector::new(interval, now)).expect_every(interval);
        }
    }

    /// The heartbeats of a round, if it is time for one.
    fn beat(&mut self, now: Instant) -> Option<Vec<(NodeId, MembershipMessage)>> {
        if now < self.next_beat {
            return None;
        }
        let late = now.since(self.next_beat);
        if late > self.interval * PAUSE_INTERVALS {
            self.detectors.values_mut().for_each(|detector| detector.forgive(now, late));
        }
        self.next_beat = now.after(self.interval);
        self.sequence += 1;
        self.round = self.round.wrapping_add(1);
        let (sequence, round) = (self.sequence, self.round);
        let turns = turns(self.detectors.len());
        let to_send = |(place, (&node, detector)): (usize, (&NodeId, &Detector))| {
            let is_its_turn = place % turns == round % turns;
            let wants_answer = turns > 1 && detector.is_doubted();
            let heard = detector.sequence();
            let message = heartbeat(sequence, heard, wants_answer);
            (is_its_turn || wants_answer).then_some((node, message))
        };
        Some(self.detectors.iter().enumerate().filter_map(to_send).collect())
    }

    /// A heartbeat outside the rounds, for a peer that has just connected or has asked for one.
    fn out_of_turn(&mut self, node: NodeId, wants_answer: bool) -> Option<MembershipMessage> {
        let heard = self.detectors.get(&node)?.sequence();
        self.sequence += 1;
        Some(heartbeat(self.sequence, heard, wants_answer))
    }

    /// Judges all peers again. Returns which of them went down or came up.
    fn judge(&mut self, now: Instant) -> Vec<MembershipObservation> {
        let threshold = self.threshold;
        let suspected: BTreeMap<NodeId, Suspicion> = self
            .detectors
            .iter()
            .filter_map(|(&node, detector)| Some((node, detector.suspicion(now, threshold)?)))
            .collect();
        if *self.suspected == suspected {
            return Vec::new();
        }
        let before = &self.suspected;
        let went = suspected.keys().filter(|node| !before.contains_key(node));
        let went = went.map(|&node| MembershipObservation::PeerDown(node));
        let came = before.keys().filter(|node| !suspected.contains_key(node));
        let came = came.filter(|node| self.detectors.contains_key(node));
        let came = came.map(|&node| MembershipObservation::PeerUp(node));
        let news = went.chain(came).collect();
        self.suspected = Arc::new(suspected);
        news
    }
}

/// A heartbeat without its clock, which is added when it is sent.
const fn heartbeat(sequence: u64, heard: u64, wants_answer: bool) -> MembershipMessage {
    MembershipMessage::Heartbeat { sequence, heard, wants_answer, supports: SUPPORTS, clock: None }
}

/// In how many intervals each of this many peers gets one heartbeat.
fn turns(peers: usize) -> usize {
    peers.div_ceil(BEATS_AT_ONCE).max(1)
}

impl Membership {
    /// Handles a heartbeat. If the sender is not watched, it has left the ring and still coordinates requests,
    /// or it waits because its name is taken. It gets an answer, so that it knows which nodes can be reached.
    pub(super) fn take_heartbeat(
        &mut self,
        from: NodeId,
        (sequence, heard, wants_answer): (u64, u64, bool),
    ) {
        if self.peers.detector(from).is_some() {
            self.peers.heartbeat(self.now.instant, from, sequence, heard);
            if wants_answer && let Some(answer) = self.peers.out_of_turn(from, false) {
                self.send(from, answer);
            }
            return;
        }
        // Only members answer, and only to nodes that are not members, so an answer is never answered itself.
        let is_stranger = |ring: &Arc<Ring>| !ring.members.contains_key(&from);
        if self.ring_as_member().is_some_and(is_stranger) {
            let heard = sequence;
            let sequence = self.peers.sequence;
            self.send(from, heartbeat(sequence, heard, false));
        }
    }

    /// Sends heartbeats and begins a gossip round in every interval.
    pub(super) fn beat(&mut self) {
        let Some(heartbeats) = self.peers.beat(self.now.instant) else { return };
        if !self.disk.knows_cluster {
            return;
        }
        self.compare_clocks();
        for (to, message) in heartbeats {
            self.send(to, message);
        }
        self.gossip_round();
        self.tell_progress();
        self.repeat_pushes();
    }

    /// Watches the peers that follow from the facts, and reports which are up or down.
    pub(super) fn watch_peers(&mut self) {
        if self.peers.edition != Some(self.disk.edition) {
            self.peers.edition = Some(self.disk.edition);
            let facts = self.facts.facts();
            let members = facts.ring.iter().flat_map(|ring| ring.members.keys().copied());
            let left = facts.change.previous.iter().flat_map(|left| left.members.keys().copied());
            let leaving = left.filter(|&node| facts.is_leaving(node));
            let mut nodes: BTreeSet<NodeId> =
                members.chain(leaving).chain(staging::joining(facts)).collect();
            nodes.remove(&self.config.me);
            self.peers.watch(&nodes, self.now.instant);
        }
        for observation in self.peers.judge(self.now.instant) {
            self.out.push(MembershipEffect::Observe(observation));
        }
    }

    /// A handshake has shown which node is at the other end of a connection.
    pub(super) fn introduced(&mut self, introduction: Introduction) {
        let Introduction { node, cluster, boot, nonce } = introduction;
        if node == self.config.me {
            if (boot, nonce) != (self.config.boot, self.config.nonce) {
                self.met_copy();
            }
            return;
        }
        let Some(cluster) = cluster else { return };
        let Some(mine) = self.cluster else { return self.adopt_cluster(node, cluster) };
        if mine != cluster {
            self.peers.foreign.insert(node);
            let met = MembershipObservation::ForeignCluster { node, cluster };
            self.out.push(MembershipEffect::Observe(met));
            return;
        }
        self.peers.foreign.remove(&node);
        self.peers.handshake(self.now.instant, node);
        self.greet(introduction);
    }

    /// Sends the first messages to a peer of the same cluster. If the peer has restarted, it first gets what
    /// this node remembers about it. If its identity is an old copy, it learns that before it is asked for a
    /// vote (rule 19, lost data).
    fn greet(&mut self, peer: Introduction) {
        if !self.disk.knows_cluster {
            return self.remember_contact(peer.node);
        }
        let remembered = self.facts.facts().nodes.get(&peer.node);
        if remembered.is_some_and(|fact| (fact.version.boot, fact.nonce) != (peer.boot, peer.nonce))
        {
            self.send_fact_about(peer.node, peer.node);
        }
        // The peer needs this node's present address before it can send anything to it.
        self.send_fact_about(self.config.me, peer.node);
        let wants_clock = !self.clocks.has_measured(peer.node);
        if let Some(heartbeat) = self.peers.out_of_turn(peer.node, wants_clock) {
            self.send(peer.node, heartbeat);
        }
        self.level_with(peer.node);
    }
}

#[cfg(test)]
mod tests;
