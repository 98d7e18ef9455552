//! Founds a cluster, or joins one through seed nodes.
//!
//! A single node founds the cluster (section 4.8.2 of the paper; safety rule 14). If it has seeds, it must
//! first reach all of them and find that none knows a cluster. Every other node stages a join, unless a
//! member with the same name is up. A node persists what it has learned about its cluster before sending any
//! messages to it, so it can restart without options or seeds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::shared::Shared;
use super::{disk, moving, versions};
use crate::identity::{ClusterId, NodeId};
use crate::membership::effect::{Introduction, MembershipEffect, MembershipObservation};
use crate::membership::facts::{Facts, StagedFact};
use crate::ring::{Region, Ring, RingVersion, StageSlot, StagedChange};
use crate::time::Instant;

/// The maximum delay between two rounds of contacting the seeds.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How many heartbeat intervals a member must be down before a node with its name requests to replace it.
const REPLACE_AFTER_INTERVALS: u32 = 5;

/// A node's membership state in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinState {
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
enum Expulsion {
    /// A seed says so. It may itself be a removed node that has forced a ring, so any member can overrule it.
    Alleged,
    /// A member says so.
    Confirmed,
}

/// A node's search for its cluster, or for members whose addresses have changed.
#[derive(Debug)]
struct Discovery {
    next_round: Instant,
    backoff: Duration,
    /// Seeds that were reached in this round and know no cluster.
    seeds_without_cluster: BTreeSet<String>,
    /// Whether any seed has turned out to be another node, and not this one.
    has_met_peer: bool,
    /// Members of the discovered cluster. This node announces itself to them once its facts are durable.
    contacts: BTreeSet<NodeId>,
}

impl Discovery {
    const fn new(now: Instant, backoff: Duration) -> Self {
        Self {
            next_round: now,
            backoff,
            seeds_without_cluster: BTreeSet::new(),
            has_met_peer: false,
            contacts: BTreeSet::new(),
        }
    }
}

/// This node's way into its cluster, and out of it.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    discovery: Option<Discovery>,
    /// The last reported join state.
    join_state: Option<JoinState>,
    expulsion: Option<Expulsion>,
    /// When the member that shares this node's name first appeared to be down.
    namesake_down_since: Option<Instant>,
    /// The last join request that this node has staged since it started.
    requested_join: Option<JoinState>,
}

impl Joiner {
    /// The state of a node that had saved its expulsion before it stopped.
    pub(super) fn expelled() -> Self {
        Self { expulsion: Some(Expulsion::Confirmed), ..Self::default() }
    }

    pub(super) const fn is_expelled(&self) -> bool {
        self.expulsion.is_some()
    }

    pub(super) const fn is_searching(&self) -> bool {
        self.discovery.is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.discovery.as_ref().map(|discovery| discovery.next_round)
    }

    /// Founds a cluster, or starts looking for one. Called at startup.
    pub(super) fn start_discovery(&mut self, cx: &mut Shared) {
        if cx.config.seeds.is_empty() {
            if cx.cluster.is_none() {
                self.bootstrap(cx);
            }
            return;
        }
        self.discovery = Some(Discovery::new(cx.now.instant, cx.config.heartbeat_interval));
    }

    fn bootstrap(&mut self, cx: &mut Shared) {
        let Some(config) = cx.config.bootstrap else { return };
        let (me, member) = (cx.config.me, cx.config.member());
        let ring = Ring {
            strong_databases: config.strong_databases,
            awaits_members: self.discovery.as_ref().is_some_and(|discovery| discovery.has_met_peer),
            regions: vec![cx.config.region.as_deref().map_or_else(Region::default, Region::first)],
            ..Ring::bootstrap(config.cluster, config.partitions, config.replicas, me, member)
        };
        cx.cluster = Some(config.cluster);
        self.discovery = None;
        cx.merge_facts(&Facts { ring: Some(Arc::new(ring)), ..Facts::default() });
    }

    pub(super) fn record_seed(&mut self, seed: &str, introduction: Introduction, cx: &Shared) {
        if let Some(discovery) = &mut self.discovery
            && introduction.cluster.is_none()
        {
            discovery.seeds_without_cluster.insert(seed.to_owned());
            discovery.has_met_peer |= introduction.node != cx.config.me;
        }
    }

    pub(super) fn maybe_bootstrap(&mut self, cx: &mut Shared) {
        let Some(discovery) = &self.discovery else { return };
        let no_seed_has_cluster =
            cx.config.seeds.iter().all(|seed| discovery.seeds_without_cluster.contains(seed));
        if cx.cluster.is_none() && no_seed_has_cluster {
            self.bootstrap(cx);
        }
    }

    /// Contacts the seeds with exponential backoff until this node knows a ring and, if it is a member, has
    /// heard from all other members. This lets members find each other even after their addresses have
    /// changed.
    pub(super) fn poll_seeds(&mut self, cx: &mut Shared) {
        if Self::is_discovery_complete(cx) {
            self.discovery = None;
        }
        let Some(discovery) = &mut self.discovery else { return };
        if cx.now.instant < discovery.next_round {
            return;
        }
        discovery.next_round = cx.now.instant.after(discovery.backoff);
        discovery.backoff = (discovery.backoff * 2).min(MAX_BACKOFF);
        discovery.seeds_without_cluster.clear();
        for seed in &cx.config.seeds {
            cx.out.push(MembershipEffect::Introduce(seed.clone()));
        }
        if cx.disk.knows_cluster && cx.facts.ring().is_none() {
            self.announce(cx);
        }
    }

    fn is_discovery_complete(cx: &Shared) -> bool {
        let Some(ring) = cx.facts.ring() else { return false };
        let me = cx.config.me;
        let is_seen = |node: &NodeId| {
            let detector = cx.peers.detector(*node);
            *node == me || detector.is_some_and(|detector| detector.last_seen().is_some())
        };
        !ring.members.contains_key(&me) || ring.members.keys().all(is_seen)
    }

    /// Joins the cluster of the first peer that has one.
    pub(super) fn adopt_cluster(&mut self, contact: NodeId, cluster: ClusterId, cx: &mut Shared) {
        if self.discovery.is_none() {
            return;
        }
        cx.cluster = Some(cluster);
        cx.disk.mark_facts_changed();
        self.remember_contact(contact);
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
    pub(super) fn request_join(&mut self, cx: &mut Shared) {
        let me = cx.config.me;
        let Some(ring) = cx.facts.ring().filter(|_| !cx.stopped).cloned() else { return };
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
                Self::stage_own(me, None, cx);
                self.expulsion = None;
            }
            return self.report_join_state(JoinState::Member, cx);
        }
        if ring.removed.contains(&me) {
            return self.report_join_state(JoinState::Removed(ring.version), cx);
        }
        match cx.config.region.as_deref().map(|name| ring.find_region(name)) {
            None if ring.has_several_regions() => {
                let names = ring.region_names();
                cx.stop(&format!(
                    "this cluster has the regions {names}, so a node can't join without one: start it again with --region"
                ));
                return;
            }
            // An older member would relay the request without its region.
            Some(None)
                if versions::with_first_format(ring.members.keys().copied(), cx)
                    .next()
                    .is_some() =>
            {
                return self.report_join_state(JoinState::AwaitingUpgrade, cx);
            }
            _ => {}
        }
        let namesake = ring.members.iter().find(|(_, member)| member.name == cx.config.name);
        let join_state = match namesake {
            Some((&old, _)) => match self.is_namesake_up(old, cx) {
                Some(true) => return self.report_join_state(JoinState::NameTaken(old), cx),
                Some(false) => JoinState::Returning(old),
                None => return,
            },
            None => JoinState::Joining,
        };
        self.report_join_state(join_state, cx);
        if self.requested_join == Some(join_state) {
            return;
        }
        self.requested_join = Some(join_state);
        Self::stage_own(me, Some(cx.config.join()), cx);
        if let JoinState::Returning(old) = join_state {
            Self::stage_own(old, Some(StagedChange::ReplaceBy(me)), cx);
        }
        cx.out.push(MembershipEffect::Observe(MembershipObservation::JoinStaged(me)));
        self.announce(cx);
    }

    fn stage_own(node: NodeId, change: Option<StagedChange>, cx: &mut Shared) {
        let fact = StagedFact { at: cx.mint(), change };
        if cx.facts.merge_staged(node, StageSlot::Membership, &fact) {
            cx.disk.mark_facts_changed();
        }
    }

    /// Reports this node's join state whenever it changes.
    fn report_join_state(&mut self, join_state: JoinState, cx: &mut Shared) {
        if self.join_state == Some(join_state) {
            return;
        }
        self.join_state = Some(join_state);
        let observation = match join_state {
            JoinState::NameTaken(member) => MembershipObservation::NameTaken {
                name: cx.config.name.clone(),
                member,
                address: cx.address_of(member),
            },
            JoinState::AwaitingUpgrade => {
                let members =
                    cx.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied());
                MembershipObservation::RegionsUnsupported {
                    names: cx.names_of(versions::with_first_format(members, cx)),
                }
            }
            JoinState::Removed(_) => MembershipObservation::Removed,
            JoinState::Member => MembershipObservation::Member,
            JoinState::Joining | JoinState::Returning(_) => return,
        };
        cx.out.push(MembershipEffect::Observe(observation));
    }

    /// Handles a peer's notice that this node was removed from the ring. A node that was down during its
    /// removal can't learn of it by gossip.
    pub(super) fn on_expelled(&mut self, by: Option<NodeId>, cx: &mut Shared) {
        let is_accepted =
            cx.peers.all().any(|node| is_live_member(node, cx) && cx.is_reachable(node));
        let is_removed = |node| {
            let facts = cx.facts.facts();
            facts.dead().contains(&node)
                || !facts.is_leaving(node)
                    && facts.ring.iter().any(|ring| ring.removed.contains(&node))
        };
        // The only member can't be removed without its own vote.
        let is_alone = cx.ring_as_member().is_some_and(|ring| ring.members.len() == 1)
            && !moving::is_change_in_progress(cx);
        if by.map_or(is_accepted || is_alone, is_removed) {
            return;
        }
        let version = self.report_removal(cx);
        if by.is_none() {
            self.expulsion.get_or_insert(Expulsion::Alleged);
        } else if self.expulsion.replace(Expulsion::Confirmed) != Some(Expulsion::Confirmed) {
            disk::save_expulsion(version, cx);
        }
    }

    /// Reports that this node was removed. Returns the version of its ring.
    pub(super) fn report_removal(&mut self, cx: &mut Shared) -> RingVersion {
        let version = cx.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        self.report_join_state(JoinState::Removed(version), cx);
        version
    }

    /// Withdraws an alleged expulsion, since a member that knew of it would send nothing.
    pub(super) fn on_accepted_by(&mut self, peer: NodeId, cx: &mut Shared) {
        if self.expulsion == Some(Expulsion::Alleged) && is_live_member(peer, cx) {
            (self.expulsion, self.join_state) = (None, None);
        }
    }

    /// Whether this node was removed from the ring, as far as it knows.
    pub(super) fn is_removed(&self) -> bool {
        matches!(self.join_state, Some(JoinState::Removed(_)))
    }

    /// Whether the member with this node's name is up, or `None` if that is not known yet. A brief suspicion
    /// is not enough to consider it down.
    fn is_namesake_up(&mut self, member: NodeId, cx: &mut Shared) -> Option<bool> {
        if seems_up(member, cx)? {
            self.namesake_down_since = None;
            return Some(true);
        }
        let since = *self.namesake_down_since.get_or_insert(cx.now.instant);
        let is_confirmed =
            cx.now.instant.since(since) >= cx.config.heartbeat_interval * REPLACE_AFTER_INTERVALS;
        is_confirmed.then_some(false)
    }

    /// Sends all facts, including this node's own, to the discovered members and requests theirs.
    pub(super) fn announce(&mut self, cx: &mut Shared) {
        let contacts = self.discovery.as_ref().map(|discovery| discovery.contacts.clone());
        for contact in contacts.unwrap_or_default() {
            let (facts, wants) = (cx.facts.facts().clone(), cx.facts.digest());
            cx.send_facts(contact, facts, Some(wants));
        }
    }
}

fn is_live_member(peer: NodeId, cx: &Shared) -> bool {
    peer != cx.config.me
        && cx.facts.ring().is_some_and(|ring| ring.members.contains_key(&peer))
        && !cx.facts.facts().dead().contains(&peer)
}

/// Whether a member seems to be up. As a non-member, this node only gets heartbeats in response to its
/// own.
fn seems_up(member: NodeId, cx: &Shared) -> Option<bool> {
    let detector = cx.peers.detector(member)?;
    if detector.is_doubted() {
        return Some(false);
    }
    if cx.is_down(member) && (detector.has_echoed() || !detector.was_seen()) {
        return Some(false);
    }
    detector.was_seen().then_some(true)
}
