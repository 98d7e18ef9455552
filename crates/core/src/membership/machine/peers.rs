//! Handles heartbeats and handshakes, and tracks which peers are down.
//!
//! In a small cluster, every peer gets a heartbeat in every interval. In a large one, peers get them
//! round-robin, once every few intervals. That keeps a node's traffic constant as the cluster grows, but
//! silence is detected later. Requests are not affected (rule 18, failure detection): a peer that misses a
//! deadline is suspected immediately, and gets a heartbeat in every interval until it responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::shared::Shared;
use super::{Membership, MembershipConfig};
use super::{exchange, identity, moving, time};
use crate::feature::FEATURE_LEVEL;
use crate::identity::NodeId;
use crate::membership::detector::Detector;
use crate::membership::effect::{Introduction, MembershipEffect, MembershipObservation};
use crate::membership::facts::Facts;
use crate::membership::{MembershipMessage, staging};
use crate::ring::view::Suspicion;
use crate::ring::{Change, Ring, StagedChange, Weight};
use crate::time::Instant;

/// The maximum number of heartbeats per interval, not counting those to suspected peers.
const MAX_HEARTBEATS_PER_ROUND: usize = 32;
/// If a heartbeat round is this many intervals late, this node itself was paused.
const PAUSE_INTERVALS: u32 = 3;
/// A visitor (a node that is not watched) is no longer listed after this many intervals of silence.
const VISIT_INTERVALS: u32 = 20;
/// A non-member is considered gone after this many intervals of silence. A node that can't reach its seeds
/// retries more often than that.
const GONE_INTERVALS: u32 = 120;

/// The peers that are watched: all members, leaving members, and nodes that want to join.
#[derive(Debug)]
pub(super) struct Peers {
    interval: Duration,
    threshold: f64,
    pub(super) next_heartbeat: Instant,
    /// Counts intervals, to select the peers for each round.
    round: usize,
    /// The heartbeat sequence number. It starts above any number from an earlier boot, so peers don't need to
    /// be told about a restart.
    sequence: u64,
    /// The revision of the facts that the watched peers were derived from.
    revision: Option<u64>,
    detectors: BTreeMap<NodeId, Detector>,
    /// The feature level of each peer that has sent a heartbeat since this node started.
    versions: BTreeMap<NodeId, u32>,
    /// The peers that have connected again since their last heartbeat, perhaps with another release.
    reconnected: BTreeSet<NodeId>,
    /// See [`View::feature_levels`](crate::ring::view::View).
    pub(super) older_versions: Arc<BTreeMap<NodeId, u32>>,
    /// Nodes of other clusters.
    pub(super) foreign: BTreeSet<NodeId>,
    /// Nodes that are not watched, and when they were last seen.
    visitors: BTreeMap<NodeId, Instant>,
    /// Their feature levels, since one may replace a member.
    pub(super) visitor_versions: BTreeMap<NodeId, u32>,
    /// The weight in each node's last request to join. A discard erases the request, and no other fact has it.
    pub(super) requested_weights: BTreeMap<NodeId, Weight>,
    /// The peers that are doubted or considered down.
    pub(super) suspected: Arc<BTreeMap<NodeId, Suspicion>>,
}

impl Peers {
    pub(super) fn new(config: &MembershipConfig) -> Self {
        Self {
            interval: config.heartbeat_interval,
            threshold: config.phi_threshold,
            next_heartbeat: Instant::default(),
            round: 0,
            sequence: config.boot.0 << 32,
            revision: None,
            detectors: BTreeMap::new(),
            versions: BTreeMap::new(),
            reconnected: BTreeSet::new(),
            older_versions: Arc::default(),
            foreign: BTreeSet::new(),
            visitors: BTreeMap::new(),
            visitor_versions: BTreeMap::new(),
            requested_weights: BTreeMap::new(),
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

    pub(super) fn on_message(&mut self, now: Instant, from: NodeId) {
        match self.detectors.get_mut(&from) {
            Some(detector) => detector.on_message(now),
            None => self.record_visitor(now, from),
        }
    }

    fn on_handshake(&mut self, now: Instant, peer: NodeId) {
        self.reconnected.extend(self.versions.contains_key(&peer).then_some(peer));
        match self.detectors.get_mut(&peer) {
            Some(detector) => detector.on_handshake(now),
            None => self.record_visitor(now, peer),
        }
    }

    pub(super) fn on_heartbeat(&mut self, now: Instant, from: NodeId, sequence: u64, echo: u64) {
        if let Some(detector) = self.detectors.get_mut(&from) {
            detector.on_heartbeat(now, sequence, echo);
        }
    }

    /// Records a peer's feature level.
    pub(super) fn set_version(&mut self, peer: NodeId, version: u32) {
        self.reconnected.remove(&peer);
        if self.versions.insert(peer, version) != Some(version) {
            self.update_older_versions();
        }
    }

    /// Forgets the feature levels of unwatched nodes, except for former members that may still be running.
    fn prune_versions(&mut self, now: Instant, facts: &Facts) {
        let mut versions = std::mem::take(&mut self.versions);
        versions.retain(|&node, _| {
            self.detectors.contains_key(&node)
                || facts.has_just_left(node) && self.may_be_alive(now, node)
        });
        self.versions = versions;
        self.update_older_versions();
    }

    fn update_older_versions(&mut self) {
        let older = self.versions.iter().filter(|(_, version)| **version < FEATURE_LEVEL);
        if !older.clone().eq(self.older_versions.iter()) {
            self.older_versions =
                Arc::new(older.map(|(&node, &version)| (node, version)).collect());
        }
    }

    /// A peer's feature level, or `None` if it has sent no heartbeat since this node started.
    pub(super) fn version(&self, peer: NodeId) -> Option<u32> {
        self.versions.get(&peer).copied()
    }

    /// Whether a peer is up, and [`Self::version`] describes its current process.
    pub(super) fn is_version_fresh(&self, peer: NodeId) -> bool {
        self.versions.contains_key(&peer)
            && !self.reconnected.contains(&peer)
            && !self.suspected.contains_key(&peer)
    }

    fn record_visitor(&mut self, now: Instant, node: NodeId) {
        let max_age = self.interval * GONE_INTERVALS;
        self.visitors.retain(|_, last_seen| now.since(*last_seen) < max_age);
        self.visitors.insert(node, now);
        self.visitor_versions.retain(|node, _| self.visitors.contains_key(node));
    }

    pub(super) fn visitors(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let max_age = self.interval * VISIT_INTERVALS;
        let recent =
            self.visitors.iter().filter(move |(_, last_seen)| now.since(**last_seen) < max_age);
        recent.map(|(&node, _)| node)
    }

    /// Whether a non-member may be alive: it was seen recently, or has not been silent long enough to tell.
    pub(super) fn may_be_alive(&self, now: Instant, node: NodeId) -> bool {
        let detector = self.detectors.get(&node);
        let is_down = self.suspected.get(&node) == Some(&Suspicion::Down);
        let visit = self.visitors.get(&node).copied();
        let last_seen = detector.and_then(Detector::last_seen).or(visit);
        detector.is_some() && !is_down
            || last_seen
                .is_some_and(|last_seen| now.since(last_seen) < self.interval * GONE_INTERVALS)
    }

    /// Suspects a peer after a missed deadline or a broken connection.
    pub(super) fn suspect(&mut self, node: NodeId) {
        let next = self.sequence + 1;
        if let Some(detector) = self.detectors.get_mut(&node) {
            detector.suspect(next);
        }
    }

    /// Replaces the set of watched peers.
    fn watch(&mut self, nodes: &BTreeSet<NodeId>, now: Instant) {
        for (node, detector) in self.detectors.extract_if(.., |node, _| !nodes.contains(node)) {
            self.visitors.extend(detector.last_seen().map(|last_seen| (node, last_seen)));
        }
        let interval = self.interval * cycle_length(nodes.len()) as u32;
        for &node in nodes {
            let detector = self.detectors.entry(node);
            detector.or_insert_with(|| Detector::new(interval, now)).set_interval(interval);
        }
    }

    /// Remembers the weights of the staged joins, for as long as their nodes are watched or visit.
    fn record_requested_weights(&mut self, facts: &Facts) {
        for Change { node, change } in staging::pending(facts) {
            if let StagedChange::Join { weight, .. } = change {
                self.requested_weights.insert(node, weight);
            }
        }
        self.requested_weights.retain(|node, _| {
            self.detectors.contains_key(node) || self.visitors.contains_key(node)
        });
    }

    /// Starts a round if one is due, and returns the heartbeats to send.
    fn poll_heartbeats(&mut self, now: Instant) -> Option<Vec<(NodeId, MembershipMessage)>> {
        if now < self.next_heartbeat {
            return None;
        }
        let delay = now.since(self.next_heartbeat);
        if delay > self.interval * PAUSE_INTERVALS {
            self.detectors.values_mut().for_each(|detector| detector.discount_pause(now, delay));
        }
        self.next_heartbeat = now.after(self.interval);
        self.sequence += 1;
        self.round = self.round.wrapping_add(1);
        let (sequence, round) = (self.sequence, self.round);
        let cycle = cycle_length(self.detectors.len());
        let to_send = |(index, (&node, detector)): (usize, (&NodeId, &Detector))| {
            let is_due = index % cycle == round % cycle;
            let wants_response = cycle > 1 && detector.is_doubted();
            let echo = detector.sequence();
            let message = heartbeat(sequence, echo, wants_response);
            (is_due || wants_response).then_some((node, message))
        };
        Some(self.detectors.iter().enumerate().filter_map(to_send).collect())
    }

    /// Builds an unscheduled heartbeat for a peer that has just connected or has requested one.
    fn extra_heartbeat(&mut self, node: NodeId, wants_response: bool) -> Option<MembershipMessage> {
        let echo = self.detectors.get(&node)?.sequence();
        self.sequence += 1;
        Some(heartbeat(self.sequence, echo, wants_response))
    }

    /// Re-evaluates all peers. Returns an observation for each that went down or came up.
    fn update_suspicions(&mut self, now: Instant) -> Vec<MembershipObservation> {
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
        let newly_down = suspected.keys().filter(|node| !before.contains_key(node));
        let newly_down = newly_down.map(|&node| MembershipObservation::PeerDown(node));
        let newly_up = before.keys().filter(|node| !suspected.contains_key(node));
        let newly_up = newly_up.filter(|node| self.detectors.contains_key(node));
        let newly_up = newly_up.map(|&node| MembershipObservation::PeerUp(node));
        let observations = newly_down.chain(newly_up).collect();
        self.suspected = Arc::new(suspected);
        observations
    }
}

/// Builds a heartbeat. The clock sample is added at send time.
const fn heartbeat(sequence: u64, echo: u64, wants_response: bool) -> MembershipMessage {
    MembershipMessage::Heartbeat {
        sequence,
        echo,
        wants_response,
        feature_level: FEATURE_LEVEL,
        clock: None,
    }
}

/// How many intervals it takes to send each of `peers` one heartbeat.
fn cycle_length(peers: usize) -> usize {
    peers.div_ceil(MAX_HEARTBEATS_PER_ROUND).max(1)
}

impl Membership {
    /// Sends heartbeats and starts a gossip round, once per interval.
    pub(super) fn heartbeat_round(&mut self) {
        let Some(heartbeats) = self.shared.peers.poll_heartbeats(self.shared.now.instant) else {
            return;
        };
        if !self.shared.disk.knows_cluster {
            return;
        }
        self.shared.peers.prune_versions(self.shared.now.instant, self.shared.facts.facts());
        time::compare_clocks(&mut self.shared);
        for (to, message) in heartbeats {
            self.shared.send(to, message);
        }
        exchange::gossip_round(&self.joiner, &mut self.shared);
        moving::broadcast_progress(&mut self.shared);
        self.pushes.resend(&mut self.shared);
        self.catch_up.retry(&mut self.shared);
    }

    /// Handles a completed handshake.
    pub(super) fn on_handshake(&mut self, introduction: Introduction) {
        let Introduction { node, cluster, boot, nonce } = introduction;
        if node == self.shared.config.me {
            if (boot, nonce) != (self.shared.config.boot, self.shared.config.nonce) {
                identity::on_duplicate_identity(&mut self.shared);
            }
            return;
        }
        let Some(cluster) = cluster else { return };
        let Some(own_cluster) = self.shared.cluster else {
            return self.joiner.adopt_cluster(node, cluster, &mut self.shared);
        };
        if own_cluster != cluster {
            self.shared.peers.foreign.insert(node);
            let observation = MembershipObservation::ForeignCluster { node, cluster };
            self.shared.out.push(MembershipEffect::Observe(observation));
            return;
        }
        self.shared.peers.foreign.remove(&node);
        self.shared.peers.on_handshake(self.shared.now.instant, node);
        self.greet(introduction);
    }

    /// Sends the initial messages to a peer in the same cluster. A restarted peer first gets its own last
    /// known fact back, so that it can detect a stale identity before it is asked to vote (safety rule 19,
    /// lost data).
    fn greet(&mut self, peer: Introduction) {
        if !self.shared.disk.knows_cluster {
            return self.joiner.remember_contact(peer.node);
        }
        let last_fact = self.shared.facts.facts().nodes.get(&peer.node);
        if last_fact.is_some_and(|fact| (fact.version.boot, fact.nonce) != (peer.boot, peer.nonce))
        {
            self.shared.send_fact_about(peer.node, peer.node);
        }
        // The peer needs this node's current address before it can send anything back.
        self.shared.send_fact_about(self.shared.config.me, peer.node);
        let wants_clock = !self.shared.time.clocks.has_measured(peer.node);
        if let Some(heartbeat) = self.shared.peers.extra_heartbeat(peer.node, wants_clock) {
            self.shared.send(peer.node, heartbeat);
        }
        if self.catch_up.awaits(peer.node) {
            self.shared.ask_for_facts(peer.node);
        } else {
            self.shared.sync_with(peer.node);
        }
    }
}

/// Handles a heartbeat. An unwatched sender has either left the ring and still coordinates requests, or
/// is waiting because its name is taken. It gets a response, so that it knows which nodes are reachable.
pub(super) fn on_heartbeat(
    from: NodeId,
    sequence: u64,
    echo: u64,
    wants_response: bool,
    cx: &mut Shared,
) {
    if cx.peers.detector(from).is_some() {
        cx.peers.on_heartbeat(cx.now.instant, from, sequence, echo);
        if wants_response && let Some(response) = cx.peers.extra_heartbeat(from, false) {
            cx.send(from, response);
        }
        return;
    }
    // Only members respond, and only to non-members, so a response never triggers another.
    let is_non_member = |ring: &Arc<Ring>| !ring.members.contains_key(&from);
    if cx.ring_as_member().is_some_and(is_non_member) {
        let echo = sequence;
        let sequence = cx.peers.sequence;
        cx.send(from, heartbeat(sequence, echo, false));
    }
}

/// Updates the set of watched peers from the facts, and reports those that went up or down.
pub(super) fn watch_peers(cx: &mut Shared) {
    if cx.peers.revision != Some(cx.disk.revision) {
        cx.peers.revision = Some(cx.disk.revision);
        let facts = cx.facts.facts();
        let members = facts.ring.iter().flat_map(|ring| ring.members.keys().copied());
        let previous =
            facts.change.previous.iter().flat_map(|previous| previous.members.keys().copied());
        let leaving = previous.filter(|&node| facts.is_leaving(node));
        let mut nodes: BTreeSet<NodeId> =
            members.chain(leaving).chain(staging::joining(facts)).collect();
        nodes.remove(&cx.config.me);
        cx.peers.watch(&nodes, cx.now.instant);
        cx.peers.record_requested_weights(facts);
    }
    for observation in cx.peers.update_suspicions(cx.now.instant) {
        cx.out.push(MembershipEffect::Observe(observation));
    }
}

#[cfg(test)]
mod tests;
