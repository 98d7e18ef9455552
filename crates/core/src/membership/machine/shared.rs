//! The state that all parts of the membership use, and the basic steps: look a node up, merge facts, send a message.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::MembershipConfig;
use super::disk::Disk;
use super::moving::MoveState;
use super::peers::Peers;
use super::time;
use super::time::Timekeeper;
use crate::identity::{ClusterId, NodeId};
use crate::lifecycle::Databases;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResult};
use crate::membership::detector::Detector;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{Facts, FactsDigest};
use crate::membership::gossip::FactBase;
use crate::membership::register::Acceptor;
use crate::object::BucketName;
use crate::random::Random;
use crate::ring::Ring;
use crate::ring::view::Suspicion;
use crate::time::{Now, Stamp};

/// Above this count, buckets are sent in a separate message, so that users and rings still arrive if the
/// buckets exceed the link's size limit.
pub(super) const MAX_INLINE_BUCKETS: usize = 1000;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: MembershipConfig,
    pub(super) random: Random,
    pub(super) cluster: Option<ClusterId>,
    pub(super) facts: FactBase,
    pub(super) acceptor: Acceptor,
    pub(super) disk: Disk,
    pub(super) peers: Peers,
    pub(super) moves: MoveState,
    pub(super) time: Timekeeper,
    /// Messages from this node to itself, which let it vote and acknowledge like any other member.
    pub(super) loopback: VecDeque<MembershipMessage>,
    pub(super) stopped: bool,
    /// The cluster time of the current step.
    pub(super) now: Now,
    /// The effects of the current step.
    pub(super) out: Vec<MembershipEffect>,
}

impl Shared {
    pub(super) fn ring_as_member(&self) -> Option<&Arc<Ring>> {
        self.facts.ring().filter(|ring| ring.members.contains_key(&self.config.me))
    }

    pub(super) fn member_ring(&self) -> Result<&Ring, AdminError> {
        self.ring_as_member().map(AsRef::as_ref).ok_or(AdminError::NotMember)
    }

    /// A node's peer address, or an empty string if it is unknown.
    pub(super) fn address_of(&self, node: NodeId) -> String {
        let fact = self.facts.facts().nodes.get(&node);
        fact.map_or_else(String::new, |fact| fact.addresses.peer.clone())
    }

    /// The name of a node, or its id if the name is unknown.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        if let Some(member) = self.facts.ring().and_then(|ring| ring.members.get(&node)) {
            return member.name.clone();
        }
        self.facts.facts().nodes.get(&node).map_or_else(|| node.to_string(), |f| f.name.clone())
    }

    pub(super) fn names_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.map(|node| self.name_of(node)).collect()
    }

    /// The names of the members that are not in `responders`.
    pub(super) fn missing_members(&self, responders: &BTreeSet<NodeId>) -> Vec<String> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys());
        members.filter(|node| !responders.contains(node)).map(|&node| self.name_of(node)).collect()
    }

    /// The members of the newest ring and all other watched peers, excluding this node. Both sets are needed
    /// because members of a ring adopted in this step may not be watched yet.
    pub(super) fn ring_peers(&self) -> Vec<NodeId> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied());
        let mut peers: BTreeSet<NodeId> = members.chain(self.peers.all()).collect();
        peers.remove(&self.config.me);
        peers.into_iter().collect()
    }

    pub(super) fn live_peers(&self) -> impl Iterator<Item = NodeId> {
        time::members(self)
            .filter(|node| *node != self.config.me && !self.disk.facts.dead.contains(node))
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        node == self.config.me || !self.peers.suspected.contains_key(&node)
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.peers.suspected.get(&node) == Some(&Suspicion::Down)
    }

    /// Whether a member was seen since this node started, and is not suspected.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        let was_seen = self.peers.detector(node).is_some_and(Detector::was_seen);
        node == self.config.me || was_seen && !self.peers.suspected.contains_key(&node)
    }

    /// Whether `nodes` include a majority of the members, and this node is one.
    pub(super) fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.ring_as_member().is_some_and(|ring| {
            ring.members.keys().filter(|node| nodes.contains(node)).count() >= ring.majority()
        })
    }

    /// Fails unless a majority is reachable. Without this check, both sides of a split could create the same
    /// bucket with different properties, and one side could lose values when they merge.
    pub(super) fn require_majority(&self, ring: &Ring) -> Result<(), AdminError> {
        let is_down = |node: &&NodeId| self.peers.suspected.contains_key(node);
        let down: Vec<String> =
            ring.members.keys().filter(is_down).map(|&node| self.name_of(node)).collect();
        if ring.members.len() - down.len() >= ring.majority() {
            return Ok(());
        }
        Err(AdminError::NoMajority { names: down })
    }

    /// Returns a stamp above all known stamps.
    pub(super) fn mint(&self) -> (Stamp, NodeId) {
        (Stamp::mint(self.now.wall, self.facts.stamps()), self.config.me)
    }

    /// Merges facts of this cluster.
    pub(super) fn merge_facts(&mut self, facts: &Facts) {
        let Some(cluster) = self.cluster else { return };
        let before = self.facts.ring().map(|ring| ring.version);
        let drops = self.untimed_drops(facts);
        // Invalid facts change nothing. The sender is not notified, since it could not correct them.
        if self.facts.merge(cluster, facts) != Ok(true) {
            return;
        }
        if !drops.generations.is_empty() {
            _ = self.facts.merge(cluster, &drops);
        }
        self.disk.mark_facts_changed();
        let after = self.facts.ring().map(|ring| ring.version);
        if let Some(version) = after.filter(|_| after > before) {
            let observation = MembershipObservation::RingAdopted(version);
            self.out.push(MembershipEffect::Observe(observation));
            self.apply_decision();
        }
    }

    /// Returns the drops in `facts` that are new to this member and have no time, with the present time.
    fn untimed_drops(&self, facts: &Facts) -> Facts {
        let mut drops = Facts::default();
        for (bucket, &generation) in &facts.generations {
            if generation > self.facts.facts().generation(bucket)
                && !facts.drop_times.contains_key(bucket)
                && self.ring_as_member().is_some()
            {
                drops.generations.insert(bucket.clone(), generation);
                drops.drop_times.insert(bucket.clone(), self.now.wall);
            }
        }
        drops
    }

    /// Applies the newest ring's decision, in the same save as the ring.
    fn apply_decision(&mut self) {
        let converted = self.facts.ring().map(|ring| ring.converted).unwrap_or_default();
        for database in converted.iter() {
            if !self.facts.facts().strong_databases.contains(database) {
                let drop = self.next_generation(BucketName::for_redis_database(database));
                self.merge_facts(&Facts { strong_databases: Databases::single(database), ..drop });
            }
        }
    }

    pub(super) fn next_generation(&self, bucket: BucketName) -> Facts {
        let generation = self.facts.facts().generation(&bucket).next();
        Facts {
            generations: [(bucket.clone(), generation)].into(),
            drop_times: [(bucket, self.now.wall)].into(),
            ..Facts::default()
        }
    }

    /// The newest ring, the change that led to it, and the facts about its new members, so that a receiver
    /// can reach them at once.
    pub(super) fn ring_facts(&self) -> Facts {
        let facts = self.facts.facts();
        let is_new_member = |node: &NodeId| {
            let is_member = facts.ring.as_ref().is_some_and(|ring| ring.members.contains_key(node));
            let previous = facts.change.previous.as_ref();
            is_member && !previous.is_some_and(|previous| previous.members.contains_key(node))
        };
        let nodes = facts.nodes.iter().filter(|(node, _)| is_new_member(node));
        Facts {
            ring: facts.ring.clone(),
            change: facts.change.clone(),
            nodes: nodes.map(|(node, fact)| (*node, fact.clone())).collect(),
            ..Facts::default()
        }
    }

    /// Sends a message. Messages to this node itself go through the loopback queue.
    pub(super) fn send(&mut self, to: NodeId, mut message: MembershipMessage) {
        if let MembershipMessage::Heartbeat { clock, .. } = &mut message {
            *clock = Some(self.time.clocks.sample_for(to, self.time.system_now));
        }
        if let MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } =
            &mut message
        {
            // A peer must not see a conversion end without its result.
            facts.strong_databases = self.facts.facts().strong_databases;
        }
        if to == self.config.me {
            self.loopback.push_back(message);
        } else {
            self.out.push(MembershipEffect::Send { to, message });
        }
    }

    /// Sends a message once the current votes are durable.
    pub(super) fn send_after_votes(&mut self, to: NodeId, message: MembershipMessage) {
        if let Some(message) = self.disk.hold_for_votes(to, message) {
            self.send(to, message);
        }
    }

    /// Sends a message once the current facts are durable.
    pub(super) fn send_after_facts(&mut self, to: NodeId, message: MembershipMessage) {
        if let Some(message) = self.disk.hold_for_facts(to, message) {
            self.send(to, message);
        }
    }

    /// Sends `facts`. If `wants` is set, the receiver responds with the facts that this digest is missing.
    pub(super) fn send_facts(&mut self, to: NodeId, mut facts: Facts, wants: Option<FactsDigest>) {
        if facts.buckets.len() > MAX_INLINE_BUCKETS {
            let buckets = Facts {
                buckets: std::mem::take(&mut facts.buckets),
                generations: facts.generations.clone(),
                drop_times: facts.drop_times.clone(),
                ..Facts::default()
            };
            self.send_facts(to, std::mem::replace(&mut facts, buckets), None);
        }
        self.send(to, MembershipMessage::Delta { facts: Box::new(facts), wants });
    }

    /// Sends the fact about `node` to `to`.
    pub(super) fn send_fact_about(&mut self, node: NodeId, to: NodeId) {
        if let Some(fact) = self.facts.facts().nodes.get(&node).cloned() {
            self.send_facts(to, Facts { nodes: [(node, fact)].into(), ..Facts::default() }, None);
        }
    }

    /// Sends the newest ring to a peer that doesn't know it (rule 16, ring versions).
    pub(super) fn send_ring(&mut self, to: NodeId) {
        self.send_facts(to, self.ring_facts(), None);
    }

    /// Starts a gossip exchange by sending a digest.
    pub(super) fn sync_with(&mut self, peer: NodeId) {
        let digest = self.facts.digest();
        self.send(peer, MembershipMessage::Digest(digest));
    }

    /// Like [`Self::sync_with`], but the peer responds even if its facts are the same.
    pub(super) fn ask_for_facts(&mut self, peer: NodeId) {
        let mut digest = self.facts.digest();
        digest.staged = !digest.staged;
        self.send(peer, MembershipMessage::Digest(digest));
    }

    /// Responds to an operator's request.
    pub(super) fn reply(&mut self, id: AdminId, result: AdminResult) {
        self.out.push(MembershipEffect::Reply { id, result });
    }

    pub(super) fn stop(&mut self, reason: &str) -> bool {
        if !self.stopped {
            self.stopped = true;
            self.loopback.clear();
            self.out.push(MembershipEffect::Stop(reason.to_owned()));
        }
        false
    }
}
