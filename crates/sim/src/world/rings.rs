//! Checks each new ring against the operators' requests and the members' disks, for the checker `bounds`: where it
//! places replicas (rule 14), who chose it (rule 15), and that an operator asked for it (rule 18).

use std::collections::BTreeSet;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::admin::AdminRequest;
use stator_core::membership::effect::MembershipEffect;
use stator_core::membership::register::{RegisterMessage, Votes};
use stator_core::ring::view::View;
use stator_core::ring::{Ring, RingVersion, StagedChange};

use super::World;
use crate::members::Member;
use crate::placement;

/// What operators have asked for, whatever the answer was.
#[derive(Debug, Default)]
pub(super) struct Orders {
    commits: BTreeSet<RingVersion>,
    /// Members that are to leave the ring, in any way.
    departures: BTreeSet<NodeId>,
    dead: BTreeSet<NodeId>,
    replicas: BTreeSet<u8>,
    /// The versions of the rings that are to be rebalanced ones.
    rebalanced: BTreeSet<RingVersion>,
    /// Whether a ring was to be forced while a majority was gone for good. That gives up every silent member.
    is_forced: bool,
}

impl Orders {
    /// Whether an operator has allowed the cluster to go on without this node.
    pub(super) fn gives_up(&self, node: NodeId) -> bool {
        self.is_forced || self.dead.contains(&node)
    }

    pub(super) fn rebalances(&self, version: RingVersion) -> bool {
        self.rebalanced.contains(&version)
    }
}

impl World {
    pub(super) fn note_order(&mut self, request: &AdminRequest) {
        match request {
            AdminRequest::Commit { version, .. } => {
                self.orders.commits.insert(*version);
            }
            AdminRequest::Stage { node, change: StagedChange::RemoveDead } => {
                self.orders.dead.insert(*node);
            }
            AdminRequest::Stage {
                node,
                change: StagedChange::Leave | StagedChange::ReplaceBy(_),
            } => {
                self.orders.departures.insert(*node);
            }
            AdminRequest::Stage { change: StagedChange::Replicas(replicas), .. } => {
                self.orders.replicas.insert(*replicas);
            }
            AdminRequest::Stage { change: StagedChange::Rebalance(version), .. } => {
                self.orders.rebalanced.insert(version.next());
            }
            AdminRequest::Recover => {
                self.orders.is_forced |= self.living_members().len() < self.layout.ring.majority();
            }
            _ => {}
        }
    }

    /// Checks an effect of a node's membership before it is carried out.
    pub(super) fn judge_membership(&mut self, node: usize, effect: &MembershipEffect) {
        match effect {
            MembershipEffect::Send {
                message: MembershipMessage::Register { base, message },
                ..
            } => {
                let member = self.nodes[node].member.as_ref();
                if member.is_some_and(|member| is_unsaved(member.votes(), *base, message)) {
                    self.amiss(node, "sent a vote that is not on its disk");
                }
            }
            MembershipEffect::Publish { view, .. } => {
                self.judge_view(node, view);
                self.judge_levels(node, view);
            }
            _ => {}
        }
    }

    fn judge_view(&mut self, node: usize, view: &View) {
        // A node that leaves shuts itself out until the new ring is on its disk.
        if view.dead.iter().any(|&dead| dead != view.me && !self.orders.gives_up(dead)) {
            self.amiss(node, "treats a node as dead that no operator has given up");
        }
        let Some(ring) = &view.ring else { return };
        if self.rings.contains_key(&ring.version) {
            return;
        }
        let mut found = placement::check(ring);
        found.extend(self.check_succession(ring));
        for what in found {
            self.amiss(node, &format!("uses ring {}, which {what}", ring.version.0));
        }
    }

    /// What is wrong with a ring as the successor of the newest one.
    fn check_succession(&self, ring: &Ring) -> Vec<&'static str> {
        let (before, orders) = (&self.layout.ring, &self.orders);
        let mut found = Vec::new();
        let is_former = |node: &NodeId| {
            !before.members.contains_key(node)
                && self.rings.values().any(|earlier| earlier.members.contains_key(node))
        };
        if ring.members.keys().any(is_former) {
            found.push("brings back a removed node");
        }
        let may_go = |node: &NodeId| orders.departures.contains(node) || orders.gives_up(*node);
        if before.members.keys().any(|node| !ring.members.contains_key(node) && !may_go(node)) {
            found.push("lacks a member that no operator has removed");
        }
        if ring.replicas != before.replicas && !orders.replicas.contains(&ring.replicas) {
            found.push("has a number of replicas that no operator has asked for");
        }
        if ring.forced.contains(&ring.version) {
            if !orders.is_forced {
                found.push("was forced while a majority was alive");
            }
            return found;
        }
        if !orders.commits.contains(&ring.version) {
            found.push("no operator has committed");
        }
        // Nobody votes on the next ring before this one is in use, so all votes for it are still there.
        let voters = before.members.keys().map(|&id| &self.nodes[self.layout.place_of(id)]);
        let votes = voters.filter_map(|voter| voter.member.as_ref()).map(Member::votes);
        let accepted = votes.filter(|votes| votes.accepted.iter().any(|(_, it)| **it == *ring));
        if 2 * accepted.count() <= before.members.len() {
            found.push("no majority has accepted on disk");
        }
        found
    }
}

/// Whether a message is a vote that a crash would make its sender forget.
fn is_unsaved(saved: &Votes, base: RingVersion, message: &RegisterMessage) -> bool {
    match message {
        RegisterMessage::Promise { ballot, .. } => (saved.base, saved.promised) < (base, *ballot),
        RegisterMessage::Accepted { ballot } => {
            let accepted = saved.accepted.as_ref().map(|(ballot, _)| *ballot);
            (saved.base, accepted) < (base, Some(*ballot))
        }
        _ => false,
    }
}
