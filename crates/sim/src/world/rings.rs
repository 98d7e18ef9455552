//! Checks each new ring against the operators' requests and the members' disks: its replica placement is
//! valid (safety rule 14), a majority chose it (safety rule 15), and an operator requested it (safety rule
//! 18). Violations are reported under `bounds`.

use std::collections::BTreeSet;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::membership::effect::{MembershipEffect, Save};
use stator_core::membership::register::{RegisterMessage, Votes};
use stator_core::ring::view::View;
use stator_core::ring::{Ring, RingVersion, StagedChange};

use super::World;
use crate::members::Member;
use crate::placement;

/// The requests that operators have made, whether or not they succeeded.
#[derive(Debug, Default)]
pub(super) struct AdminLog {
    commits: BTreeSet<RingVersion>,
    /// Members that were staged to leave or be replaced.
    departures: BTreeSet<NodeId>,
    dead: BTreeSet<NodeId>,
    replicas: BTreeSet<u8>,
    /// The ring versions for which a rebalance was requested.
    rebalanced: BTreeSet<RingVersion>,
    /// The ring versions whose change an operator has cancelled.
    halted: BTreeSet<RingVersion>,
    /// The ring versions in which a database was closed for conversion.
    converting: BTreeSet<RingVersion>,
    /// For the drills to inspect.
    pub(super) last_response: Option<AdminResponse>,
    /// Whether a forced ring was requested after a majority was permanently lost. Forcing a ring gives up on
    /// every unresponsive member.
    is_forced: bool,
}

impl AdminLog {
    /// Whether an operator has allowed the cluster to go on without this node.
    pub(super) fn is_given_up(&self, node: NodeId) -> bool {
        self.is_forced || self.dead.contains(&node)
    }

    pub(super) fn rebalances(&self, version: RingVersion) -> bool {
        self.rebalanced.contains(&version)
    }
}

impl World {
    pub(super) fn record_admin_request(&mut self, request: &AdminRequest) {
        match request {
            AdminRequest::Commit { version, .. } => {
                self.admin_log.commits.insert(*version);
            }
            AdminRequest::Stage { node, change: StagedChange::RemoveDead }
            | AdminRequest::GiveUp(node) => {
                self.admin_log.dead.insert(*node);
            }
            AdminRequest::Stage {
                node,
                change: StagedChange::Leave | StagedChange::ReplaceBy(_),
            } => {
                self.admin_log.departures.insert(*node);
            }
            AdminRequest::Stage { change: StagedChange::Replicas(replicas), .. } => {
                self.admin_log.replicas.insert(*replicas);
            }
            AdminRequest::Stage { change: StagedChange::Rebalance(version), .. } => {
                self.admin_log.rebalanced.insert(version.next());
            }
            AdminRequest::Cancel(version) => {
                self.admin_log.halted.insert(*version);
            }
            AdminRequest::Recover => {
                self.admin_log.is_forced |= self.live_members().len() < self.layout.ring.majority();
            }
            _ => {}
        }
    }

    /// Checks a membership effect before it is executed.
    pub(super) fn check_membership(&mut self, node: usize, effect: &MembershipEffect) {
        match effect {
            MembershipEffect::Send {
                message: MembershipMessage::Register { base, message },
                ..
            } => {
                let member = self.nodes[node].member.as_ref();
                if member.is_some_and(|member| is_unsaved(member.votes(), *base, message)) {
                    self.report_violation(node, "sent a vote that is not on its disk");
                }
            }
            MembershipEffect::Save { save: Save::Cluster { facts, .. }, .. } => {
                self.admin_log.converting.insert(facts.converting.ring);
                self.check_formats(node, facts);
            }
            MembershipEffect::Publish { view, .. } => {
                self.check_view(node, view);
                self.check_levels(node, view);
            }
            _ => {}
        }
    }

    fn check_view(&mut self, node: usize, view: &View) {
        // A leaving node treats itself as dead until the new ring is on its disk.
        if view.dead.iter().any(|&dead| dead != view.me && !self.admin_log.is_given_up(dead)) {
            self.report_violation(node, "treats a node as dead that no operator has given up");
        }
        let Some(ring) = &view.ring else { return };
        if self.rings.contains_key(&ring.version) {
            return;
        }
        let mut violations = if ring.cancellation.is_some() {
            self.check_cancellation(ring)
        } else if self.admin_log.converting.contains(&self.layout.ring.version)
            && **ring == self.layout.ring.deciding(ring.converted)
        {
            // The placement is unchanged, and `check_lifecycle` checks the decision.
            Vec::new()
        } else {
            self.check_plan(ring)
        };
        violations.extend(self.check_succession(ring));
        for violation in violations {
            self.report_violation(
                node,
                &format!("uses ring {}, which {violation}", ring.version.0),
            );
        }
    }

    /// Checks a planned ring against the operators' requests.
    fn check_plan(&self, ring: &Ring) -> Vec<&'static str> {
        let (previous, admin_log) = (&self.layout.ring, &self.admin_log);
        let mut violations = placement::check(ring);
        let is_former = |node: &NodeId| {
            !previous.members.contains_key(node)
                && self.rings.values().any(|earlier| earlier.members.contains_key(node))
        };
        if ring.members.keys().any(is_former) {
            violations.push("brings back a removed node");
        }
        if ring.replicas != previous.replicas && !admin_log.replicas.contains(&ring.replicas) {
            violations.push("has a number of replicas that no operator has asked for");
        }
        if !ring.forced.contains(&ring.version) && !admin_log.commits.contains(&ring.version) {
            violations.push("no operator has committed");
        }
        violations
    }

    /// Checks that a cancellation has a reason, and only returns to the ring before the cancelled one.
    fn check_cancellation(&self, ring: &Ring) -> Vec<&'static str> {
        let cancelled = &self.layout.ring;
        let original = &self.rings[&RingVersion(cancelled.version.0 - 1)];
        let mut violations = Vec::new();
        let is_dead =
            |owners: &Vec<NodeId>| owners.iter().all(|&node| self.admin_log.is_given_up(node));
        if !self.admin_log.halted.contains(&cancelled.version)
            && !cancelled.table.iter().any(is_dead)
        {
            violations.push("cancels a change that could finish");
        }
        let mut lists = ring.table.iter().zip(original.table.iter().zip(&cancelled.table));
        if lists.any(|(owners, (old, new))| owners != old && owners != new) {
            violations.push("gives a partition neither its old owners nor its new ones");
        }
        if ring.members.keys().any(|node| {
            !original.members.contains_key(node) && !cancelled.members.contains_key(node)
        }) {
            violations.push("brings back a node that an earlier change has removed");
        }
        violations
    }

    /// Checks that `ring` is a valid successor of the newest ring.
    fn check_succession(&self, ring: &Ring) -> Vec<&'static str> {
        let (previous, admin_log) = (&self.layout.ring, &self.admin_log);
        let mut violations = Vec::new();
        let may_leave =
            |node: &NodeId| admin_log.departures.contains(node) || admin_log.is_given_up(*node);
        if previous.members.keys().any(|node| !ring.members.contains_key(node) && !may_leave(node))
        {
            violations.push("is missing a member that no operator has removed");
        }
        if ring.forced.contains(&ring.version) {
            if !admin_log.is_forced {
                violations.push("was forced while a majority was alive");
            }
            return violations;
        }
        // Voting on the next ring can't start before this one is in use, so all its votes are still on disk.
        let voters = previous.members.keys().filter(|id| !previous.dead.contains(id));
        let voter_count = voters.clone().count();
        let voters = voters.map(|&id| &self.nodes[self.layout.index_of(id)]);
        let votes = voters.filter_map(|voter| voter.member.as_ref()).map(Member::votes);
        let accepted = votes.filter(|votes| {
            votes.accepted.iter().any(|(_, accepted_ring)| **accepted_ring == *ring)
        });
        if 2 * accepted.count() <= voter_count {
            violations.push("no majority has accepted on disk");
        }
        violations
    }
}

/// Whether a message carries a vote that its sender has not yet saved.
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
