//! Continues without the majority after that is lost for good.
//!
//! This goes beyond rule 15: no majority chooses the next ring, since there is none to ask. It is an
//! operator's last resort. If the members that were given up are alive after all and change their ring too,
//! there are two clusters. Writes that only they have are lost with them. Therefore it is refused while a
//! majority can be reached, and every later ring records which versions were forced.

use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId};
use crate::membership::detector::Detector;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::Facts;
use crate::ring::view::Suspicion;
use crate::ring::{Change, StagedChange, plan_for};
use crate::time::Deadline;

impl Membership {
    /// Gives up all members that can't be reached. While partitions move, these members are only declared
    /// dead, so that the change can finish without them.
    pub(super) fn recover(&mut self, id: AdminId, deadline: Deadline) -> Result<(), AdminError> {
        let ring = self.ring_as_member().cloned().ok_or(AdminError::NotMember)?;
        let (silent, living): (Vec<NodeId>, Vec<NodeId>) =
            ring.members.keys().partition(|node| self.is_silent(**node));
        if living.len() >= ring.majority() {
            return Err(self.majority_lives(living, ring.majority()));
        }
        if self.is_change_under_way() {
            self.declare_dead(id, silent.into_iter().collect(), deadline);
            return Ok(());
        }
        let gone = silent.into_iter().map(|node| Change { node, change: StagedChange::RemoveDead });
        let mut next =
            plan_for(&self.facts.facts().shard_counts(), &ring, &gone.collect::<Vec<_>>())?.ring;
        next.forced.insert(next.version);
        let version = next.version;
        let next = Arc::new(next);
        // Any attempt in the register of this ring is now void.
        if let Some(requester) = self.attempt.take().and_then(|attempt| attempt.requester) {
            self.reply(requester.id, Err(AdminError::Overtaken { chosen: version }));
        }
        self.learn(&Facts { ring: Some(Arc::clone(&next)), ..Facts::default() });
        self.out.push(MembershipEffect::Observe(MembershipObservation::RingForced(version)));
        self.push_ring(id, next, deadline);
        Ok(())
    }

    /// Why these members, a majority, are not given up. Some may be gone, but only since a moment ago, or this node
    /// has only just started: then nobody can tell yet.
    fn majority_lives(&self, living: Vec<NodeId>, majority: usize) -> AdminError {
        let name = |node: &NodeId| self.name_of(*node);
        let (reached, missing): (Vec<NodeId>, Vec<NodeId>) =
            living.into_iter().partition(|node| self.is_reached(*node));
        let missing = if reached.len() < majority { missing } else { Vec::new() };
        AdminError::MajorityLives {
            names: reached.iter().map(name).collect(),
            missing: missing.iter().map(name).collect(),
        }
    }

    /// Whether a member was heard since this node started, and is not suspected.
    fn is_reached(&self, node: NodeId) -> bool {
        let was_met = self.peers.detector(node).is_some_and(Detector::was_met);
        node == self.config.me || was_met && !self.peers.suspected.contains_key(&node)
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.peers.suspected.get(&node) == Some(&Suspicion::Down)
    }
}
