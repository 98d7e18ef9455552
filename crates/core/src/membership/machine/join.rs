//! Founds a cluster, or joins one through seed nodes.
//!
//! A single node founds the cluster (section 4.8.2 of the paper; safety rule 14). If it has seeds, it must
//! first reach all of them and find that none knows a cluster. Every other node stages a join, unless a
//! member with the same name is up. A node persists what it has learned about its cluster before sending any
//! messages to it, so it can restart without options or seeds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use crate::identity::{ClusterId, NodeId};
use crate::membership::effect::{Introduction, MembershipEffect, MembershipObservation};
use crate::membership::facts::{Facts, StagedFact};
use crate::ring::{Region, Ring, RingVersion, StageSlot, StagedChange};
use crate::time::{Instant, Stamp};

/// The maximum delay between two rounds of contacting the seeds.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How many heartbeat intervals a member must be down before a node with its name requests to replace it.
const REPLACE_AFTER_INTERVALS: u32 = 5;

/// A node's membership state in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JoinState {
    Member,
    Joining,
    /// The node requests to replace a down member with the same name.
    Returning(NodeId),
    /// A member with the same name is up, so the node waits.
    NameTaken(NodeId),
    /// The node is in a new region, and waits until all members are upgraded.
    AwaitingUpgrade,
    /// The node was removed from the ring, and knew this version at the time.
    Removed(RingVersion),
}

/// The evidence that this node was removed without its knowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expulsion {
    /// A seed says so. It may itself be a removed node that has forced a ring, so any member can overrule it.
    Alleged,
    /// A member says so.
    Confirmed,
}

/// A node's search for its cluster, or for members whose addresses have changed.
#[derive(Debug)]
pub(super) struct Discovery {
    next_round: Instant,
    backoff: Duration,
    /// Seeds that were reached in this round and know no cluster.
    seeds_without_cluster: BTreeSet<String>,
    /// Members of the discovered cluster. This node announces itself to them once its facts are durable.
    contacts: BTreeSet<NodeId>,
}

impl Discovery {
    const fn new(now: Instant, backoff: Duration) -> Self {
        Self {
            next_round: now,
            backoff,
            seeds_without_cluster: BTreeSet::new(),
            contacts: BTreeSet::new(),
        }
    }

    pub(super) const fn next_deadline(&self) -> Instant {
        self.next_round
    }
}

impl Membership {
    /// Founds a cluster, or starts looking for one. Called at startup.
    pub(super) fn start_discovery(&mut self) {
        if self.config.seeds.is_empty() {
            if self.cluster.is_none() {
                self.bootstrap();
            }
            return;
        }
        self.discovery = Some(Discovery::new(self.now.instant, self.config.heartbeat_interval));
    }

    fn bootstrap(&mut self) {
        let Some(config) = self.config.bootstrap else { return };
        let (me, member) = (self.config.me, self.config.member());
        let ring = Ring {
            strong_databases: config.strong_databases,
            regions: vec![
                self.config.region.as_deref().map_or_else(Region::default, Region::first),
            ],
            ..Ring::bootstrap(config.cluster, config.partitions, config.replicas, me, member)
        };
        self.cluster = Some(config.cluster);
        self.discovery = None;
        self.merge_facts(&Facts { ring: Some(Arc::new(ring)), ..Facts::default() });
    }

    pub(super) fn on_seed_reached(&mut self, seed: &str, introduction: Introduction) {
        if let Some(discovery) = &mut self.discovery
            && introduction.cluster.is_none()
        {
            discovery.seeds_without_cluster.insert(seed.to_owned());
        }
        self.on_handshake(introduction);
        self.maybe_bootstrap();
    }

    fn maybe_bootstrap(&mut self) {
        let Some(discovery) = &self.discovery else { return };
        let no_seed_has_cluster =
            self.config.seeds.iter().all(|seed| discovery.seeds_without_cluster.contains(seed));
        if self.cluster.is_none() && no_seed_has_cluster {
            self.bootstrap();
        }
    }

    /// Contacts the seeds with exponential backoff until this node knows a ring and, if it is a member, has
    /// heard from all other members. This lets members find each other even after their addresses have
    /// changed.
    pub(super) fn poll_seeds(&mut self) {
        if self.is_discovery_complete() {
            self.discovery = None;
        }
        let Some(discovery) = &mut self.discovery else { return };
        if self.now.instant < discovery.next_round {
            return;
        }
        discovery.next_round = self.now.instant.after(discovery.backoff);
        discovery.backoff = (discovery.backoff * 2).min(MAX_BACKOFF);
        discovery.seeds_without_cluster.clear();
        for seed in &self.config.seeds {
            self.out.push(MembershipEffect::Introduce(seed.clone()));
        }
        if self.disk.knows_cluster && self.facts.ring().is_none() {
            self.announce();
        }
    }

    fn is_discovery_complete(&self) -> bool {
        let Some(ring) = self.facts.ring() else { return false };
        let me = self.config.me;
        let is_seen = |node: &NodeId| {
            let detector = self.peers.detector(*node);
            *node == me || detector.is_some_and(|detector| detector.last_seen().is_some())
        };
        !ring.members.contains_key(&me) || ring.members.keys().all(is_seen)
    }

    /// Joins the cluster of the first peer that has one.
    pub(super) fn adopt_cluster(&mut self, contact: NodeId, cluster: ClusterId) {
        if self.discovery.is_none() {
            return;
        }
        self.cluster = Some(cluster);
        self.disk.mark_facts_changed();
        self.remember_contact(contact);
    }

    /// Asks the members in another joiner's facts for the ring, if this node has none yet.
    pub(super) fn contact_members(&mut self, facts: &Facts) {
        let (None, Some(ring)) = (self.facts.ring(), &facts.ring) else { return };
        for fact in ring.members.keys().filter_map(|member| facts.nodes.get(member)) {
            self.out.push(MembershipEffect::Introduce(fact.addresses.peer.clone()));
        }
    }

    pub(super) fn remember_contact(&mut self, contact: NodeId) {
        if let Some(discovery) = &mut self.discovery {
            discovery.contacts.insert(contact);
        }
    }

    /// Stages this node's join if it is not a member.
    ///
    /// A down member with the same name is assumed to be this node before it lost its directory and id, so
    /// the node asks to replace that member. Operators may discard the request, so it is staged only once per
    /// boot unless it changes.
    pub(super) fn request_join(&mut self) {
        let me = self.config.me;
        let Some(ring) = self.facts.ring().filter(|_| !self.stopped).cloned() else { return };
        // A removed node can't rejoin under the same id, but a cancellation may reinstate it. And the member that expelled
        // it may have forced a ring of its own, and been removed since.
        let may_return =
            ring.reinstated > 0 || self.expulsion.is_some() && !ring.dead.contains(&me);
        if let Some(JoinState::Removed(version)) = self.join_state
            && !(version < ring.version && may_return && ring.members.contains_key(&me))
        {
            return;
        }
        if ring.members.contains_key(&me) {
            if self.is_removed() {
                // A member that missed the cancelled ring would spread this node's staged departure again.
                self.stage_own(me, None);
                self.expulsion = None;
            }
            return self.report_join_state(JoinState::Member);
        }
        if ring.removed.contains(&me) {
            return self.report_join_state(JoinState::Removed(ring.version));
        }
        match self.config.region.as_deref().map(|name| ring.find_region(name)) {
            None if ring.has_several_regions() => {
                let names = ring.region_names();
                self.stop(&format!(
                    "this cluster has the regions {names}, so a node can't join without one: start it again with --region"
                ));
                return;
            }
            // An older member would relay the request without its region.
            Some(None) if self.with_first_format(ring.members.keys().copied()).next().is_some() => {
                return self.report_join_state(JoinState::AwaitingUpgrade);
            }
            _ => {}
        }
        let namesake = ring.members.iter().find(|(_, member)| member.name == self.config.name);
        let join_state = match namesake {
            Some((&old, _)) => match self.is_namesake_up(old) {
                Some(true) => return self.report_join_state(JoinState::NameTaken(old)),
                Some(false) => JoinState::Returning(old),
                None => return,
            },
            None => JoinState::Joining,
        };
        self.report_join_state(join_state);
        if self.requested_join == Some(join_state) {
            return;
        }
        self.requested_join = Some(join_state);
        self.stage_own(me, Some(self.config.join()));
        if let JoinState::Returning(old) = join_state {
            self.stage_own(old, Some(StagedChange::ReplaceBy(me)));
        }
        self.out.push(MembershipEffect::Observe(MembershipObservation::JoinStaged(me)));
        self.announce();
    }

    fn stage_own(&mut self, node: NodeId, change: Option<StagedChange>) {
        let fact = StagedFact { at: self.mint(), change };
        if self.facts.merge_staged(node, StageSlot::Membership, &fact) {
            self.disk.mark_facts_changed();
        }
    }

    /// Reports this node's join state whenever it changes.
    fn report_join_state(&mut self, join_state: JoinState) {
        if self.join_state == Some(join_state) {
            return;
        }
        self.join_state = Some(join_state);
        let observation = match join_state {
            JoinState::NameTaken(member) => MembershipObservation::NameTaken {
                name: self.config.name.clone(),
                member,
                address: self.address_of(member),
            },
            JoinState::AwaitingUpgrade => {
                let members =
                    self.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied());
                MembershipObservation::RegionsUnsupported {
                    names: self.names_of(self.with_first_format(members)),
                }
            }
            JoinState::Removed(_) => MembershipObservation::Removed,
            JoinState::Member => MembershipObservation::Member,
            JoinState::Joining | JoinState::Returning(_) => return,
        };
        self.out.push(MembershipEffect::Observe(observation));
    }

    /// Handles a peer's notice that this node was removed from the ring. A node that was down during its
    /// removal can't learn of it by gossip.
    pub(super) fn on_expelled(&mut self, by: Option<NodeId>) {
        let is_accepted =
            self.peers.all().any(|node| self.is_live_member(node) && self.is_reachable(node));
        let is_removed = |node| {
            let facts = self.facts.facts();
            facts.dead().contains(&node)
                || !facts.is_leaving(node)
                    && facts.ring.iter().any(|ring| ring.removed.contains(&node))
        };
        // The only member can't be removed without its own vote.
        let is_alone = self.ring_as_member().is_some_and(|ring| ring.members.len() == 1)
            && !self.is_change_in_progress();
        if by.map_or(is_accepted || is_alone, is_removed) {
            return;
        }
        let version = self.report_removal();
        if by.is_none() {
            self.expulsion.get_or_insert(Expulsion::Alleged);
        } else if self.expulsion.replace(Expulsion::Confirmed) != Some(Expulsion::Confirmed) {
            self.save_expulsion(version);
        }
    }

    /// Reports that this node was removed. Returns the version of its ring.
    pub(super) fn report_removal(&mut self) -> RingVersion {
        let version = self.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        self.report_join_state(JoinState::Removed(version));
        version
    }

    /// Withdraws an alleged expulsion, since a member that knew of it would send nothing.
    pub(super) fn on_accepted_by(&mut self, peer: NodeId) {
        if self.expulsion == Some(Expulsion::Alleged) && self.is_live_member(peer) {
            (self.expulsion, self.join_state) = (None, None);
        }
    }

    fn is_live_member(&self, peer: NodeId) -> bool {
        peer != self.config.me
            && self.facts.ring().is_some_and(|ring| ring.members.contains_key(&peer))
            && !self.facts.facts().dead().contains(&peer)
    }

    /// Whether this node was removed from the ring, as far as it knows.
    pub(super) fn is_removed(&self) -> bool {
        matches!(self.join_state, Some(JoinState::Removed(_)))
    }

    /// Whether the member with this node's name is up, or `None` if that is not known yet. A brief suspicion
    /// is not enough to consider it down.
    fn is_namesake_up(&mut self, member: NodeId) -> Option<bool> {
        if self.seems_up(member)? {
            self.namesake_down_since = None;
            return Some(true);
        }
        let since = *self.namesake_down_since.get_or_insert(self.now.instant);
        let is_confirmed = self.now.instant.since(since)
            >= self.config.heartbeat_interval * REPLACE_AFTER_INTERVALS;
        is_confirmed.then_some(false)
    }

    /// Whether a member seems to be up. As a non-member, this node only gets heartbeats in response to its
    /// own.
    fn seems_up(&self, member: NodeId) -> Option<bool> {
        let detector = self.peers.detector(member)?;
        if detector.is_doubted() {
            return Some(false);
        }
        if self.is_down(member) && (detector.has_echoed() || !detector.was_seen()) {
            return Some(false);
        }
        detector.was_seen().then_some(true)
    }

    /// Returns a stamp above all known stamps.
    pub(super) fn mint(&self) -> (Stamp, NodeId) {
        (Stamp::mint(self.now.wall, self.facts.stamps()), self.config.me)
    }

    /// Sends all facts, including this node's own, to the discovered members and requests theirs.
    pub(super) fn announce(&mut self) {
        let contacts = self.discovery.as_ref().map(|discovery| discovery.contacts.clone());
        for contact in contacts.unwrap_or_default() {
            let (facts, wants) = (self.facts.facts().clone(), self.facts.digest());
            self.send_facts(contact, facts, Some(wants));
        }
    }
}
