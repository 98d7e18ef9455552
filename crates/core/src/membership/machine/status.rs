//! The status of the cluster as this node sees it, for operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::{ClusterStatus, MemberState, MemberStatus};
use crate::membership::detector::Detector;
use crate::membership::facts::Addresses;
use crate::membership::staging;
use crate::ring::{Member, Ring, RingVersion, StagedChange, Weight};

impl Membership {
    /// All members and joining nodes, sorted by name. This node is included even if it is neither.
    pub(super) fn status(&self) -> ClusterStatus {
        let ring = self.facts.ring();
        let dead = self.facts.facts().dead();
        let members = ring.into_iter().flat_map(|ring| &ring.members);
        let members = members.map(|(&node, member)| {
            // A node that was removed while it was down is still a member of the ring that it knows.
            let is_expelled = node == self.config.me && self.is_removed();
            let state =
                if is_expelled { MemberState::Removed } else { self.member_state(node, &dead) };
            self.member_status(node, member.clone(), state)
        });
        let mut all: Vec<MemberStatus> = members.collect();
        all.extend(self.joining_status());
        all.extend(self.waiting_status());
        all.extend(self.leaving_status(&dead));
        if !all.iter().any(|status| status.id == self.config.me) {
            all.push(self.own_status(ring));
        }
        all.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        ClusterStatus { ring: ring.cloned(), members: all, change: self.change_status() }
    }

    /// Nodes that were declared dead count as removed at once, since nothing waits for them or accepts anything
    /// from them any more.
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
            let StagedChange::Join { name, zone, weight } = staged.change else { return None };
            let member = Member { name, zone, weight };
            Some(self.member_status(staged.node, member, MemberState::Joining))
        })
    }

    /// Nodes that want to join under the name of a member that is up.
    fn waiting_status(&self) -> impl Iterator<Item = MemberStatus> {
        self.waiting_for_a_name().filter_map(move |(node, _)| {
            let fact = self.facts.facts().nodes.get(&node)?;
            let (name, zone) = (fact.name.clone(), fact.zone.clone());
            let member = Member { name, zone, weight: Weight::DEFAULT };
            Some(self.member_status(node, member, MemberState::Joining))
        })
    }

    /// Former members from which other nodes still take over partitions.
    fn leaving_status(&self, dead: &BTreeSet<NodeId>) -> impl Iterator<Item = MemberStatus> {
        let facts = self.facts.facts();
        let left = facts.change.previous.iter().flat_map(|left| &left.members);
        left.filter(|(node, _)| facts.is_leaving(**node)).map(move |(&node, member)| {
            let state = match self.member_state(node, dead) {
                MemberState::Up => MemberState::Leaving,
                other => other,
            };
            self.member_status(node, member.clone(), state)
        })
    }

    /// This node, if it is no member and its join is not staged: it was removed, its join was discarded, or
    /// it has not found its cluster yet.
    fn own_status(&self, ring: Option<&Arc<Ring>>) -> MemberStatus {
        let removed = ring.is_some_and(|ring| ring.removed.contains(&self.config.me));
        let state = if removed { MemberState::Removed } else { MemberState::Joining };
        self.member_status(self.config.me, self.config.member(), state)
    }

    fn member_status(&self, id: NodeId, member: Member, state: MemberState) -> MemberStatus {
        let fact = self.facts.facts().nodes.get(&id);
        let own = id == self.config.me;
        let detector = self.peers.detector(id);
        let last_heard = detector.and_then(Detector::last_heard);
        let addresses = if own {
            self.config.addresses.clone()
        } else {
            fact.map_or_else(Addresses::default, |fact| fact.addresses.clone())
        };
        MemberStatus {
            id,
            name: member.name,
            zone: member.zone,
            weight: member.weight,
            addresses,
            state,
            phi: detector.map_or(0.0, |detector| detector.phi(self.now.instant)),
            share: self.facts.ring().map_or(0.0, |ring| ring.share(id)),
            ring: fact.map_or(RingVersion::NONE, |fact| fact.ring),
            silent_for: if own {
                Some(std::time::Duration::ZERO)
            } else {
                last_heard.map(|heard| self.now.instant.since(heard))
            },
        }
    }
}
