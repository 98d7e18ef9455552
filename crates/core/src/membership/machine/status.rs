//! Reports this node's view of the cluster to operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::MembershipConfig;
use super::join::Joiner;
use super::shared::Shared;
use super::{moving, planning};
use crate::identity::NodeId;
use crate::membership::admin::{ClusterStatus, MemberState, MemberStatus};
use crate::membership::detector::Detector;
use crate::membership::facts::Addresses;
use crate::membership::staging;
use crate::ring::{Member, Ring, RingVersion, StagedChange, Weight};

/// A member, or a node that wants to be one.
struct Profile {
    name: String,
    zone: String,
    region: Option<String>,
    weight: Weight,
}

impl Profile {
    fn of_member(ring: &Ring, member: &Member) -> Self {
        let Member { name, zone, region, weight } = member.clone();
        Self { name, zone, region: ring.region_name(region).map(str::to_owned), weight }
    }
}

/// All members and joining nodes, sorted by name. This node is included even if it is neither.
pub(super) fn status(joiner: &Joiner, cx: &Shared) -> ClusterStatus {
    let ring = cx.facts.ring();
    let dead = cx.facts.facts().dead();
    let members =
        ring.into_iter().flat_map(|ring| ring.members.iter().map(move |member| (ring, member)));
    let members = members.map(|(ring, (&node, member))| {
        // A node that was removed while it was down is still listed as a member in its own stale ring.
        let is_expelled = node == cx.config.me && joiner.is_removed();
        let state = if is_expelled { MemberState::Removed } else { member_state(node, &dead, cx) };
        member_status(node, Profile::of_member(ring, member), state, cx)
    });
    let mut statuses: Vec<MemberStatus> = members.collect();
    statuses.extend(joining_status(cx));
    statuses.extend(unstaged_status(cx));
    statuses.extend(leaving_status(&dead, cx));
    if !statuses.iter().any(|status| status.id == cx.config.me) {
        statuses.push(own_status(ring, cx));
    }
    statuses.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    ClusterStatus { ring: ring.cloned(), members: statuses, change: moving::change_status(cx) }
}

/// A member's state. Nodes declared dead count as removed immediately, since the cluster no longer waits
/// for them or accepts their messages.
fn member_state(node: NodeId, dead: &BTreeSet<NodeId>, cx: &Shared) -> MemberState {
    if dead.contains(&node) {
        MemberState::Removed
    } else if cx.peers.suspected.contains_key(&node) {
        MemberState::Down
    } else {
        MemberState::Up
    }
}

fn joining_status(cx: &Shared) -> impl Iterator<Item = MemberStatus> {
    staging::pending(cx.facts.facts()).into_iter().filter_map(move |staged| {
        let StagedChange::Join { name, zone, region, weight } = staged.change else {
            return None;
        };
        let member = Profile { name, zone, region, weight };
        Some(member_status(staged.node, member, MemberState::Joining, cx))
    })
}

/// Nodes that wait to join without a staged request: it was discarded, or a member that is up has their name.
fn unstaged_status(cx: &Shared) -> impl Iterator<Item = MemberStatus> {
    let conflicts = planning::name_conflicts(cx).map(|(node, _)| node);
    conflicts.chain(planning::discarded_joiners(cx)).filter_map(move |node| {
        let fact = cx.facts.facts().nodes.get(&node)?;
        let name = fact.name.clone();
        let zone = crate::ring::Member::zone_or_default(&fact.zone);
        let weight = cx.peers.requested_weights.get(&node).copied().unwrap_or(Weight::DEFAULT);
        let member = Profile { name, zone, region: fact.region.clone(), weight };
        Some(member_status(node, member, MemberState::Joining, cx))
    })
}

/// Former members that are still handing over partitions.
fn leaving_status(dead: &BTreeSet<NodeId>, cx: &Shared) -> impl Iterator<Item = MemberStatus> {
    let facts = cx.facts.facts();
    let previous = facts
        .change
        .previous
        .iter()
        .flat_map(|ring| ring.members.iter().map(move |member| (ring, member)));
    previous.filter(|(_, (node, _))| facts.is_leaving(**node)).map(
        move |(ring, (&node, member))| {
            let state = match member_state(node, dead, cx) {
                MemberState::Up => MemberState::Leaving,
                other => other,
            };
            member_status(node, Profile::of_member(ring, member), state, cx)
        },
    )
}

/// The status of this node when it is neither a member nor staged to join: it was removed, its join was
/// discarded, or it has not found its cluster yet.
fn own_status(ring: Option<&Arc<Ring>>, cx: &Shared) -> MemberStatus {
    let is_removed = ring.is_some_and(|ring| ring.removed.contains(&cx.config.me));
    let state = if is_removed { MemberState::Removed } else { MemberState::Joining };
    let MembershipConfig { me, name, zone, region, weight, .. } = cx.config.clone();
    member_status(me, Profile { name, zone, region, weight }, state, cx)
}

fn member_status(id: NodeId, member: Profile, state: MemberState, cx: &Shared) -> MemberStatus {
    let fact = cx.facts.facts().nodes.get(&id);
    let is_me = id == cx.config.me;
    let detector = cx.peers.detector(id);
    let last_seen = detector.and_then(Detector::last_seen);
    let addresses = if is_me {
        cx.config.addresses.clone()
    } else {
        fact.map_or_else(Addresses::default, |fact| fact.addresses.clone())
    };
    let only_region = || {
        let ring = cx.facts.ring().filter(|ring| !ring.has_several_regions())?;
        // A node that has left may have been in another region.
        (ring.regions[0].removals.is_none() || !ring.removed.contains(&id))
            .then(|| ring.region_names())
    };
    MemberStatus {
        id,
        name: member.name,
        zone: member.zone,
        region: member.region.or_else(only_region).unwrap_or_default(),
        weight: member.weight,
        addresses,
        state,
        phi: detector.map_or(0.0, |detector| detector.phi(cx.now.instant)),
        share: cx.facts.ring().map_or(0.0, |ring| ring.share(id)),
        ring: fact.map_or(RingVersion::NONE, |fact| fact.ring),
        silent_for: if is_me {
            Some(std::time::Duration::ZERO)
        } else {
            last_seen.map(|seen_at| cx.now.instant.since(seen_at))
        },
    }
}
