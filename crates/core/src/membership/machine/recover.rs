//! Recovers the cluster after the permanent loss of a majority.
//!
//! This is an operator's last resort, and an exception to safety rule 15: the next ring is forced, because no
//! majority is left to choose it. Writes stored only on the abandoned members are lost. If those members are
//! in fact alive and also change their ring, the cluster splits in two. Recovery is therefore refused while a
//! majority is reachable, and every later ring records which versions were forced.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Membership;
use super::shared::Shared;
use super::{cancel, moving};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId};
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::Facts;
use crate::ring::{Change, StagedChange, plan_with_shards};
use crate::time::Deadline;

impl Membership {
    /// Removes all unreachable members. If partitions are moving, only declares those members dead, so that
    /// the change can finish without them. If it must be cancelled instead, a later call forces that ring.
    pub(super) fn recover(
        &mut self,
        id: AdminId,
        reviewed: Option<&BTreeSet<NodeId>>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        // Leavers may be the only survivors, for example when a single node was being replaced.
        let (facts, me) = (self.shared.facts.facts(), self.shared.config.me);
        let dead = facts.dead();
        let is_leaver = facts.is_leaving(me) && !dead.contains(&me);
        let ring = if is_leaver { self.shared.facts.ring() } else { self.shared.ring_as_member() };
        // The others refuse an expelled node, so they look down to it.
        let ring =
            ring.filter(|_| !self.joiner.is_expelled()).cloned().ok_or(AdminError::NotMember)?;
        let is_down =
            |node| self.shared.is_down(node) && reviewed.is_none_or(|nodes| nodes.contains(&node));
        let (down, live): (Vec<NodeId>, Vec<NodeId>) =
            ring.members.keys().partition(|node| is_down(**node) || ring.dead.contains(node));
        if live.len() >= ring.majority() {
            return Err(majority_alive_error(live, ring.majority(), &self.shared));
        }
        let mut next = if moving::is_change_in_progress(&self.shared) {
            let leavers =
                self.shared.peers.all().filter(|&node| facts.is_leaving(node) && is_down(node));
            // Without a live member, nobody else could declare a leaver dead.
            let down: BTreeSet<NodeId> = leavers.filter(|_| live.is_empty()).chain(down).collect();
            let Some(next) =
                cancel::cancelling_ring(&self.shared).filter(|_| down.is_subset(&dead))
            else {
                self.declare_dead(id, down, deadline);
                return Ok(());
            };
            next
        } else {
            let removals =
                down.into_iter().map(|node| Change { node, change: StagedChange::RemoveDead });
            plan_with_shards(&facts.shard_counts(), &ring, &removals.collect::<Vec<_>>())?.ring
        };
        next.forced.insert(next.version);
        let version = next.version;
        let next = Arc::new(next);
        // The forced ring supersedes any commit attempt in progress.
        if let Some(requester) = self.attempts.abandon() {
            self.shared.reply(requester, Err(AdminError::Superseded { chosen: version }));
        }
        self.shared.merge_facts(&Facts { ring: Some(Arc::clone(&next)), ..Facts::default() });
        self.shared.out.push(MembershipEffect::Observe(MembershipObservation::RingForced(version)));
        self.pushes.push_ring(id, next, deadline, &mut self.shared);
        Ok(())
    }
}

/// Builds the error for a refused recovery. `live` may include dead members that have not been detected
/// yet, because they have only just failed or this node has only just started.
fn majority_alive_error(live: Vec<NodeId>, majority: usize, cx: &Shared) -> AdminError {
    let name = |node: &NodeId| cx.name_of(*node);
    let (reachable, missing): (Vec<NodeId>, Vec<NodeId>) =
        live.into_iter().partition(|node| cx.is_reachable(*node));
    let missing = if reachable.len() < majority { missing } else { Vec::new() };
    AdminError::MajorityAlive {
        names: reachable.iter().map(name).collect(),
        missing: missing.iter().map(name).collect(),
    }
}
