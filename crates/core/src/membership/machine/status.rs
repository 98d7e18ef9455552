//! Reports this node's view of the cluster to operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Membership, MembershipConfig};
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

impl Membership {
    /// All members and joining nodes, sorted by name. This node is included even if it is neither.
    pub(super) fn status(&self) -> ClusterStatus {
        let ring = self.facts.ring();
        let dead = self.facts.facts().dead();
        let members =
            ring.into_iter().flat_map(|ring| ring.members.iter().map(move |member| (ring, member)));
        let members = members.map(|(ring, (&node, member))| {
            // A node that was removed while it was down is still listed as a member in its own stale ring.
            let is_expelled = node == self.config.me && self.is_removed();
            let state =
                if is_expelled { MemberState::Removed } else { self.member_state(node, &dead) };
            self.member_status(node, Profile::of_member(ring, member), state)
        });
        let mut statuses: Vec<MemberStatus> = members.collect();
        statuses.extend(self.joining_status());
        statuses.extend(self.name_conflict_status());
        statuses.extend(self.leaving_status(&dead));
        if !statuses.iter().any(|status| status.id == self.config.me) {
            statuses.push(self.own_status(ring));
        }
        statuses.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        ClusterStatus { ring: ring.cloned(), members: statuses, change: self.change_status() }
    }

    /// A member's state. Nodes declared dead count as removed immediately, since the cluster no longer waits
    /// for them or accepts their messages.
    fn member_state(&self, node: NodeId, dead: &BTreeSet<NodeId>) -> MemberState {
        if dead.contains(&node) {
            MemberState::Removed
        } else if self.peers.suspected.contains_key(&node) {
            MemberState::Down
        } else {
            MemberState::Up
        }
    }

    fn joining_status(&self) -> impl Iterator<Item = MemberStatus> {
        staging::pending(self.facts.facts()).into_iter().filter_map(move |staged| {
            let StagedChange::Join { name, zone, region, weight } = staged.change else {
                return None;
            };
            let member = Profile { name, zone, region, weight };
            Some(self.member_status(staged.node, member, MemberState::Joining))
        })
    }

    /// Nodes that want to join under the name of a member that is up.
    fn name_conflict_status(&self) -> impl Iterator<Item = MemberStatus> {
        self.name_conflicts().filter_map(move |(node, _)| {
            let fact = self.facts.facts().nodes.get(&node)?;
            let (name, zone) = (fact.name.clone(), fact.zone.clone());
            let member =
                Profile { name, zone, region: fact.region.clone(), weight: Weight::DEFAULT };
            Some(self.member_status(node, member, MemberState::Joining))
        })
    }

    /// Former members that are still handing over partitions.
    fn leaving_status(&self, dead: &BTreeSet<NodeId>) -> impl Iterator<Item = MemberStatus> {
        let facts = self.facts.facts();
        let previous = facts
            .change
            .previous
            .iter()
            .flat_map(|ring| ring.members.iter().map(move |member| (ring, member)));
        previous.filter(|(_, (node, _))| facts.is_leaving(**node)).map(
            move |(ring, (&node, member))| {
                let state = match self.member_state(node, dead) {
                    MemberState::Up => MemberState::Leaving,
                    other => other,
                };
                self.member_status(node, Profile::of_member(ring, member), state)
            },
        )
    }

    /// The status of this node when it is neither a member nor staged to join: it was removed, its join was
    /// discarded, or it has not found its cluster yet.
    fn own_status(&self, ring: Option<&Arc<Ring>>) -> MemberStatus {
        let is_removed = ring.is_some_and(|ring| ring.removed.contains(&self.config.me));
        let state = if is_removed { MemberState::Removed } else { MemberState::Joining };
        let MembershipConfig { me, name, zone, region, weight, .. } = self.config.clone();
        self.member_status(me, Profile { name, zone, region, weight }, state)
    }

    fn member_status(&self, id: NodeId, member: Profile, state: MemberState) -> MemberStatus {
        let fact = self.facts.facts().nodes.get(&id);
        let is_me = id == self.config.me;
        let detector = self.peers.detector(id);
        let last_seen = detector.and_then(Detector::last_seen);
        let addresses = if is_me {
            self.config.addresses.clone()
        } else {
            fact.map_or_else(Addresses::default, |fact| fact.addresses.clone())
        };
        let only_region = || {
            let ring = self.facts.ring().filter(|ring| !ring.has_several_regions())?;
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
            phi: detector.map_or(0.0, |detector| detector.phi(self.now.instant)),
            share: self.facts.ring().map_or(0.0, |ring| ring.share(id)),
            ring: fact.map_or(RingVersion::NONE, |fact| fact.ring),
            silent_for: if is_me {
                Some(std::time::Duration::ZERO)
            } else {
                last_seen.map(|seen_at| self.now.instant.since(seen_at))
            },
        }
    }
}
