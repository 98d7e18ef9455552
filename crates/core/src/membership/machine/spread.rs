//! Spreads facts through one gossip round per heartbeat interval, and through direct pushes when an operator
//! is waiting.
//!
//! Each node gossips with a random peer every second (section 4.8.1 of the paper). One round in ten also goes
//! to a suspected peer, and to a seed if no peer is reachable, so that two separated halves of a cluster find
//! each other again (the paper's logical partitions).

mod buckets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use crate::feature::DataFormat;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{Facts, FactsDigest};
use crate::ring::{Ring, RingVersion};
use crate::time::{Deadline, Instant};
use buckets::RunningQuery;
pub(super) use buckets::{BucketQuery, NextStep};

/// One gossip round in this many also goes to an unreachable node.
const ROUNDS_PER_DOWN_PROBE: u32 = 10;

/// How long an operator waits for peers to acknowledge a change that is already in effect.
const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Which members must acknowledge a push before the operator gets a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushQuorum {
    /// A majority of the members and, until the given time, every reachable one. On failure, the error lists those that
    /// did not respond.
    Majority { all_live_until: Instant },
    /// A majority, or all reachable members. A later commit requires a majority anyway.
    MajorityOrAllLive,
    /// A majority and every reachable member. Once the deadline passes, a majority is enough.
    MajorityAndAllLive,
    /// All reachable members. The facts are already in effect, so the operator never gets an error.
    BestEffort,
    /// Any member, provided that the cluster has no users. Fails as soon as this node learns of one.
    AnyWithoutUsers,
}

/// Facts being pushed to all peers, and the operator's request that waits for them.
#[derive(Debug)]
pub(super) struct Push {
    facts: Facts,
    acked_by: BTreeSet<NodeId>,
    waiter: PushWaiter,
}

/// All pushes in progress, by number.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    last_number: u64,
    in_flight: BTreeMap<u64, Push>,
    queries: BTreeMap<u64, RunningQuery>,
}

impl Pushes {
    /// Records that a peer, or this node, has the pushed facts on disk.
    pub(super) fn on_ack(&mut self, from: NodeId, number: u64) {
        if let Some(push) = self.in_flight.get_mut(&number) {
            push.acked_by.insert(from);
        }
        if let Some(query) = self.queries.get_mut(&number) {
            query.on_ack(from);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let pushes = self.in_flight.values().map(|push| push.waiter.deadline);
        pushes.chain(self.queries.values().filter_map(RunningQuery::next_deadline)).min()
    }
}

/// A request that completes once its push is acknowledged.
#[derive(Debug)]
pub(super) struct PushWaiter {
    pub(super) requester: AdminId,
    pub(super) response: AdminResponse,
    pub(super) quorum: PushQuorum,
    pub(super) deadline: Instant,
}

impl Membership {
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

    pub(super) fn gossip_round(&mut self) {
        let suspected = &self.peers.suspected;
        let (down, live): (Vec<NodeId>, Vec<NodeId>) =
            self.peers.all().partition(|node| suspected.contains_key(node));
        let probe_down = self.random.below(ROUNDS_PER_DOWN_PROBE) == 0;
        if let Some(peer) = self.pick(&live) {
            self.probe(peer);
        }
        if (probe_down || live.is_empty())
            && let Some(peer) = self.pick(&down)
        {
            self.probe(peer);
        }
        let is_isolated =
            live.is_empty() && self.discovery.is_none() && !self.config.seeds.is_empty();
        if probe_down && is_isolated {
            let seed = self.random.below(self.config.seeds.len() as u32) as usize;
            self.out.push(MembershipEffect::Introduce(self.config.seeds[seed].clone()));
        }
    }

    fn pick(&mut self, nodes: &[NodeId]) -> Option<NodeId> {
        let index = self.random.below(u32::try_from(nodes.len()).ok()?);
        nodes.get(index as usize).copied()
    }

    /// Sends a peer the fingerprint of this node's facts.
    fn probe(&mut self, peer: NodeId) {
        let fingerprint = self.facts.fingerprint();
        self.send(peer, MembershipMessage::Probe { fingerprint });
    }

    /// Handles a peer's probe, and starts an exchange if the fingerprints differ.
    pub(super) fn on_probe(&mut self, from: NodeId, fingerprint: u64) {
        if fingerprint != self.facts.fingerprint() {
            self.sync_with(from);
        }
    }

    /// Starts a gossip exchange by sending a digest.
    pub(super) fn sync_with(&mut self, peer: NodeId) {
        let digest = self.facts.digest();
        self.send(peer, MembershipMessage::Digest(digest));
    }

    /// Requests a newer ring from a peer that has it.
    pub(super) fn request_ring(&mut self, peer: NodeId, version: RingVersion) {
        let current = self.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        if self.disk.knows_cluster && !self.peers.foreign.contains(&peer) && version > current {
            self.sync_with(peer);
        }
    }

    /// Sends the newest ring to a peer that doesn't know it (rule 16, ring versions).
    pub(super) fn send_ring(&mut self, to: NodeId) {
        self.send_facts(to, self.ring_facts(), None);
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

    pub(super) fn on_digest(&mut self, from: NodeId, digest: &FactsDigest) {
        if !self.check_digest(digest) {
            return;
        }
        let facts = self.facts.delta_for(digest);
        let wants = self.facts.is_behind(digest).then(|| self.facts.digest());
        if wants.is_some() || facts != Facts::default() {
            self.send_facts(from, facts, wants);
        }
    }

    pub(super) fn on_delta(&mut self, from: NodeId, facts: &Facts, wants: Option<FactsDigest>) {
        let mut facts = facts.clone();
        if !self.screen_facts(&mut facts) || self.may_omit_decision(from) {
            return;
        }
        if self.may_have_stripped_ring(from, &facts) {
            return self.contact_members(&facts);
        }
        self.merge_facts(&facts);
        let Some(wants) = wants else { return };
        self.pushes.queries.values_mut().for_each(|query| query.on_answer(from));
        if !self.check_digest(&wants) {
            return;
        }
        let facts = self.facts.delta_for(&wants);
        if facts != Facts::default() {
            self.send_facts(from, facts, None);
        }
    }

    pub(super) fn on_push(&mut self, from: NodeId, number: u64, facts: &Facts) {
        let mut facts = facts.clone();
        if !self.screen_facts(&mut facts)
            || self.may_omit_decision(from)
            || self.may_have_stripped_ring(from, &facts)
        {
            return;
        }
        self.merge_facts(&facts);
        let current = self.facts.facts();
        let is_outside_ring =
            current.ring.as_ref().is_some_and(|ring| !ring.members.contains_key(&from));
        // This is `AdminRequest::ConfirmNoUsers`, since a non-member pushes nothing else that is empty.
        if is_outside_ring && current.access.is_enforced() && facts == Facts::default() {
            let users = Facts { access: current.access.clone(), ..Facts::default() };
            return self.send_facts(from, users, None);
        }
        self.send_after_facts(from, MembershipMessage::PushAck { number });
    }

    /// Pushes facts to all peers, and responds to the operator once enough have acknowledged.
    pub(super) fn push(&mut self, facts: Facts, waiter: PushWaiter) {
        self.merge_facts(&facts);
        self.pushes.last_number += 1;
        let number = self.pushes.last_number;
        let push = Push { facts, acked_by: BTreeSet::new(), waiter };
        self.pushes.in_flight.insert(number, push);
        self.send_after_facts(self.config.me, MembershipMessage::PushAck { number });
        for to in self.ring_peers() {
            self.send_push(to, number);
        }
    }

    fn send_push(&mut self, to: NodeId, number: u64) {
        let Some(push) = self.pushes.in_flight.get(&number) else { return };
        let facts = Box::new(push.facts.clone());
        // An older member acknowledges even if it has users, but it first responds to the digest with them.
        if push.waiter.quorum == PushQuorum::AnyWithoutUsers
            && self.facts.facts().format_of(to) < DataFormat::SECOND
        {
            self.sync_with(to);
        }
        self.send(to, MembershipMessage::Push { number, facts });
    }

    /// Pushes a newly committed ring.
    pub(super) fn push_ring(&mut self, requester: AdminId, ring: Arc<Ring>, deadline: Deadline) {
        self.push_best_effort(
            requester,
            self.ring_facts(),
            AdminResponse::Committed(ring),
            deadline,
        );
    }

    /// Pushes facts that are already in effect. The operator waits only briefly for acknowledgements.
    pub(super) fn push_best_effort(
        &mut self,
        requester: AdminId,
        facts: Facts,
        response: AdminResponse,
        deadline: Deadline,
    ) {
        let deadline = deadline.at().min(self.now.instant.after(BEST_EFFORT_TIMEOUT));
        self.push(
            facts,
            PushWaiter { requester, response, quorum: PushQuorum::BestEffort, deadline },
        );
    }

    /// The members of the newest ring and all other watched peers, excluding this node. Both sets are needed
    /// because members of a ring adopted in this step may not be watched yet.
    pub(super) fn ring_peers(&self) -> Vec<NodeId> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied());
        let mut peers: BTreeSet<NodeId> = members.chain(self.peers.all()).collect();
        peers.remove(&self.config.me);
        peers.into_iter().collect()
    }

    /// Resends pushes to peers that have not acknowledged them.
    pub(super) fn resend_pushes(&mut self) {
        let peers = self.ring_peers();
        let mut unacked = Vec::new();
        for (&number, push) in &self.pushes.in_flight {
            let missing = peers.iter().filter(|peer| !push.acked_by.contains(peer));
            unacked.extend(missing.map(|&to| (to, number)));
        }
        for (to, number) in unacked {
            self.send_push(to, number);
        }
        self.retry_queries();
    }

    /// Responds to the operators whose pushes have reached their quorum or deadline.
    pub(super) fn finish_pushes(&mut self) {
        self.advance_queries();
        let now = self.now.instant;
        let has_users = self.facts.facts().access.is_enforced();
        let is_finished = |push: &Push| {
            self.has_push_quorum(push)
                || now >= push.waiter.deadline
                || has_users && push.waiter.quorum == PushQuorum::AnyWithoutUsers
        };
        let finished: Vec<u64> = (self.pushes.in_flight.iter())
            .filter(|(_, push)| is_finished(push))
            .map(|(&number, _)| number)
            .collect();
        for number in finished {
            let push = self.pushes.in_flight.remove(&number).expect("the push was just listed");
            let result =
                if push.waiter.quorum == PushQuorum::BestEffort || self.has_push_quorum(&push) {
                    Ok(push.waiter.response)
                } else {
                    Err(AdminError::Unreachable { names: self.missing_members(&push.acked_by) })
                };
            self.reply(push.waiter.requester, result);
        }
    }

    fn has_push_quorum(&self, push: &Push) -> bool {
        let Some(ring) = self.facts.ring() else { return false };
        if !push.acked_by.contains(&self.config.me) {
            return false;
        }
        let members = ring.members.keys();
        let majority =
            members.clone().filter(|node| push.acked_by.contains(node)).count() >= ring.majority();
        let suspected = &self.peers.suspected;
        let all_live = || {
            members.clone().all(|node| push.acked_by.contains(node) || suspected.contains_key(node))
        };
        match push.waiter.quorum {
            PushQuorum::Majority { all_live_until } => {
                majority
                    && (all_live() || self.now.instant >= all_live_until.min(push.waiter.deadline))
            }
            PushQuorum::MajorityOrAllLive => majority || all_live(),
            PushQuorum::MajorityAndAllLive => {
                majority && (all_live() || self.now.instant >= push.waiter.deadline)
            }
            PushQuorum::BestEffort => all_live(),
            PushQuorum::AnyWithoutUsers => {
                !self.facts.facts().access.is_enforced()
                    && members.clone().any(|node| push.acked_by.contains(node))
            }
        }
    }

    /// The names of the members that are not in `responders`.
    pub(super) fn missing_members(&self, responders: &BTreeSet<NodeId>) -> Vec<String> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys());
        members.filter(|node| !responders.contains(node)).map(|&node| self.name_of(node)).collect()
    }
}
