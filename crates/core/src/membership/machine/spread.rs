//! How facts spread: by a gossip round in every heartbeat interval, and by pushes if an operator waits until
//! others know them.
//!
//! The paper, 4.8.1: each node talks to a random peer every second. One round in ten also goes to a suspected
//! peer, and to a seed if no peer can be heard, so that two separated halves of a cluster find each other
//! again (the paper's logical partitions).

mod buckets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminDone, AdminError, AdminId};
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{Facts, FactsDigest};
use crate::ring::{Ring, RingVersion};
use crate::time::{Deadline, Instant};
use buckets::Listing;

/// One gossip round in this many also goes to a node that can't be heard.
const ROUNDS_PER_LONG_SHOT: u32 = 10;

/// How long an operator waits at most until others know something that is in effect anyway.
const COURTESY: Duration = Duration::from_secs(2);

/// How many members must know the facts before the operator gets an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Enough {
    /// A majority of the members. Otherwise the operator learns which ones don't answer.
    Majority,
    /// A majority of the members, or all that can be heard: a later commit requires a majority anyway.
    MajorityOrAllLive,
    /// A majority and every reachable member; at the deadline, only a majority.
    MajorityAndAllLive,
    /// All that can be heard. The facts are in effect anyway, so the operator never gets an error.
    Courtesy,
}

/// Facts on their way to all peers, and the operator's request that waits for them.
#[derive(Debug)]
pub(super) struct Push {
    facts: Facts,
    pushed: BTreeSet<NodeId>,
    waiting: Waiting,
}

/// All pushes in progress, by number.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    last: u64,
    under_way: BTreeMap<u64, Push>,
    listings: BTreeMap<u64, Listing>,
}

impl Pushes {
    /// A peer, or this node itself, has the facts on disk.
    pub(super) fn pushed(&mut self, from: NodeId, number: u64) {
        if let Some(push) = self.under_way.get_mut(&number) {
            push.pushed.insert(from);
        }
        if let Some(listing) = self.listings.get_mut(&number) {
            listing.confirmed(from);
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        let pushes = self.under_way.values().map(|push| push.waiting.deadline);
        pushes.chain(self.listings.values().map(Listing::due)).min()
    }
}

/// A request that is answered once a push has arrived.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) requester: AdminId,
    pub(super) done: AdminDone,
    pub(super) enough: Enough,
    pub(super) deadline: Instant,
}

impl Membership {
    /// Merges facts of this cluster.
    pub(super) fn learn(&mut self, facts: &Facts) {
        let Some(cluster) = self.cluster else { return };
        let before = self.facts.ring().map(|ring| ring.version);
        // Facts that were refused have changed nothing. Their sender gets no answer, since that could
        // not improve them.
        if self.facts.merge(cluster, facts) != Ok(true) {
            return;
        }
        self.disk.facts_changed();
        let now = self.facts.ring().map(|ring| ring.version);
        if let Some(version) = now.filter(|_| now > before) {
            let adopted = MembershipObservation::RingAdopted(version);
            self.out.push(MembershipEffect::Observe(adopted));
        }
    }

    pub(super) fn gossip_round(&mut self) {
        let suspected = &self.peers.suspected;
        let (down, live): (Vec<NodeId>, Vec<NodeId>) =
            self.peers.all().partition(|node| suspected.contains_key(node));
        let long_shot = self.random.below(ROUNDS_PER_LONG_SHOT) == 0;
        if let Some(peer) = self.pick(&live) {
            self.probe(peer);
        }
        if (long_shot || live.is_empty())
            && let Some(peer) = self.pick(&down)
        {
            self.probe(peer);
        }
        let forlorn = live.is_empty() && self.seeking.is_none() && !self.config.seeds.is_empty();
        if long_shot && forlorn {
            let seed = self.random.below(self.config.seeds.len() as u32) as usize;
            self.out.push(MembershipEffect::Introduce(self.config.seeds[seed].clone()));
        }
    }

    fn pick(&mut self, nodes: &[NodeId]) -> Option<NodeId> {
        let index = self.random.below(u32::try_from(nodes.len()).ok()?);
        nodes.get(index as usize).copied()
    }

    /// Asks a peer whether it knows the same facts.
    fn probe(&mut self, peer: NodeId) {
        let fingerprint = self.facts.fingerprint();
        self.send(peer, MembershipMessage::Probe { fingerprint });
    }

    /// A peer has asked whether this node knows the same facts. If not, the two bring each other up to date.
    pub(super) fn answer_probe(&mut self, from: NodeId, fingerprint: u64) {
        if fingerprint != self.facts.fingerprint() {
            self.level_with(from);
        }
    }

    /// Begins to exchange facts with a peer, by sending a digest.
    pub(super) fn level_with(&mut self, peer: NodeId) {
        let digest = self.facts.digest();
        self.send(peer, MembershipMessage::Digest(digest));
    }

    /// Asks a peer that knows a newer ring for it.
    pub(super) fn ask_for_ring(&mut self, peer: NodeId, version: RingVersion) {
        let known = self.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        if self.disk.knows_cluster && !self.peers.foreign.contains(&peer) && version > known {
            self.level_with(peer);
        }
    }

    /// Sends the newest ring to a peer that doesn't know it (rule 16, ring versions).
    pub(super) fn send_ring(&mut self, to: NodeId) {
        self.send_facts(to, self.ring_facts(), None);
    }

    /// The newest ring, the change that led to it, and the facts about its new members, so that a receiver
    /// can reach them at once.
    pub(super) fn ring_facts(&self) -> Facts {
        let known = self.facts.facts();
        let came = |node: &NodeId| {
            let is_member = known.ring.as_ref().is_some_and(|ring| ring.members.contains_key(node));
            let left = known.change.previous.as_ref();
            is_member && !left.is_some_and(|left| left.members.contains_key(node))
        };
        let nodes = known.nodes.iter().filter(|(node, _)| came(node));
        Facts {
            ring: known.ring.clone(),
            change: known.change.clone(),
            nodes: nodes.map(|(node, fact)| (*node, fact.clone())).collect(),
            ..Facts::default()
        }
    }

    pub(super) fn answer_digest(&mut self, from: NodeId, digest: &FactsDigest) {
        if !self.check_digest(digest) {
            return;
        }
        self.compare_buckets(from, digest.buckets);
        let facts = self.facts.delta_for(digest);
        let wants = self.facts.lacks(digest).then(|| self.facts.digest());
        if wants.is_some() || facts != Facts::default() {
            self.send_facts(from, facts, wants);
        }
    }

    pub(super) fn take_delta(&mut self, from: NodeId, facts: &Facts, wants: Option<FactsDigest>) {
        let mut facts = facts.clone();
        if !self.check_facts(&mut facts) {
            return;
        }
        self.learn(&facts);
        let Some(wants) = wants else { return };
        if !self.check_digest(&wants) {
            return;
        }
        let facts = self.facts.delta_for(&wants);
        if facts != Facts::default() {
            self.send_facts(from, facts, None);
        }
    }

    pub(super) fn take_push(&mut self, from: NodeId, number: u64, facts: &Facts) {
        let mut facts = facts.clone();
        if !self.check_facts(&mut facts) {
            return;
        }
        self.learn(&facts);
        self.send_after_facts(from, MembershipMessage::Pushed { number });
    }

    /// Spreads facts to all peers, and answers the operator after that.
    pub(super) fn push(&mut self, facts: Facts, waiting: Waiting) {
        self.learn(&facts);
        self.pushes.last += 1;
        let number = self.pushes.last;
        let push = Push { facts: facts.clone(), pushed: BTreeSet::new(), waiting };
        self.pushes.under_way.insert(number, push);
        self.send_after_facts(self.config.me, MembershipMessage::Pushed { number });
        for to in self.peers_of_ring() {
            let message = MembershipMessage::Push { number, facts: Box::new(facts.clone()) };
            self.send(to, message);
        }
    }

    /// Spreads the ring that an operator has brought about.
    pub(super) fn push_ring(&mut self, requester: AdminId, ring: Arc<Ring>, deadline: Deadline) {
        self.push_done(requester, self.ring_facts(), AdminDone::Committed(ring), deadline);
    }

    /// Spreads what an operator has brought about, and then tells the operator. It is in effect anyway, so the
    /// operator doesn't wait for long.
    pub(super) fn push_done(
        &mut self,
        requester: AdminId,
        facts: Facts,
        done: AdminDone,
        deadline: Deadline,
    ) {
        let deadline = deadline.at().min(self.now.instant.after(COURTESY));
        self.push(facts, Waiting { requester, done, enough: Enough::Courtesy, deadline });
    }

    /// The members of the newest ring and all other watched peers, except this node. (If the ring was adopted
    /// in this very step, some of its members are not watched yet.)
    pub(super) fn peers_of_ring(&self) -> Vec<NodeId> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied());
        let mut peers: BTreeSet<NodeId> = members.chain(self.peers.all()).collect();
        peers.remove(&self.config.me);
        peers.into_iter().collect()
    }

    /// Sends pushes again to peers that have not confirmed them.
    pub(super) fn repeat_pushes(&mut self) {
        let peers = self.peers_of_ring();
        let mut messages = Vec::new();
        for (&number, push) in &self.pushes.under_way {
            for &to in peers.iter().filter(|peer| !push.pushed.contains(peer)) {
                let facts = Box::new(push.facts.clone());
                messages.push((to, MembershipMessage::Push { number, facts }));
            }
        }
        for (to, message) in messages {
            self.send(to, message);
        }
        self.repeat_listings();
    }

    /// Answers the operators whose pushes have arrived or reached their deadline.
    pub(super) fn finish_pushes(&mut self) {
        self.go_on_listing();
        let now = self.now.instant;
        let ended = |push: &Push| self.has_arrived(push) || now >= push.waiting.deadline;
        let ended: Vec<u64> = (self.pushes.under_way.iter())
            .filter(|(_, push)| ended(push))
            .map(|(&number, _)| number)
            .collect();
        for number in ended {
            let Some(push) = self.pushes.under_way.remove(&number) else { continue };
            let reply = if push.waiting.enough == Enough::Courtesy || self.has_arrived(&push) {
                Ok(push.waiting.done)
            } else {
                Err(AdminError::Unreachable { names: self.missing(&push.pushed) })
            };
            self.reply(push.waiting.requester, reply);
        }
    }

    fn has_arrived(&self, push: &Push) -> bool {
        let Some(ring) = self.facts.ring() else { return false };
        if !push.pushed.contains(&self.config.me) {
            return false;
        }
        let members = ring.members.keys();
        let majority =
            members.clone().filter(|node| push.pushed.contains(node)).count() >= ring.majority();
        let suspected = &self.peers.suspected;
        let all_live = || {
            members.clone().all(|node| push.pushed.contains(node) || suspected.contains_key(node))
        };
        match push.waiting.enough {
            Enough::Majority => majority,
            Enough::MajorityOrAllLive => majority || all_live(),
            Enough::MajorityAndAllLive => {
                majority && (all_live() || self.now.instant >= push.waiting.deadline)
            }
            Enough::Courtesy => all_live(),
        }
    }

    /// The names of the members that are not in `answered`.
    pub(super) fn missing(&self, answered: &BTreeSet<NodeId>) -> Vec<String> {
        let members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys());
        members.filter(|node| !answered.contains(node)).map(|&node| self.name_of(node)).collect()
    }
}
