//! Keeps features out of a cluster until all members know them, and keeps older nodes out afterwards.

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::AdminError;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::ring::{Plan, StagedChange};

/// What a version must support to know users, and typed objects.
pub(super) const USERS: u32 = 1;
pub(super) const TYPES: u32 = 2;
/// What it must support to answer probes and to compare clocks.
pub(super) const PROBES: u32 = 3;

/// What it must support to drop buckets and to make databases strong.
pub(super) const LIFECYCLES: u32 = 4;
/// What it must support to read staged changes of the whole ring.
pub(super) const RESIZING: u32 = 5;

impl Membership {
    /// Fails unless every member has said that its version supports a feature.
    pub(super) fn do_all_support(
        &self,
        feature: u32,
        too_old: fn(Vec<String>) -> AdminError,
    ) -> Result<(), AdminError> {
        let others = self.member_ring()?.members.keys().copied().filter(|it| *it != self.config.me);
        let old = self.names_of(others.clone().filter(|node| self.lacks(*node, feature)));
        if !old.is_empty() {
            return Err(too_old(old));
        }
        let unheard = self.names_of(others.filter(|node| self.peers.version(*node).is_none()));
        if unheard.is_empty() { Ok(()) } else { Err(AdminError::Unheard { names: unheard }) }
    }

    /// Refuses to let a node join that would ignore users or drops, or could not read typed objects or the staged changes.
    pub(super) fn may_join(&self, plan: &Plan) -> Result<(), AdminError> {
        let joins = plan.changes.iter().filter(|it| matches!(it.change, StagedChange::Join { .. }));
        let joining = joins.map(|change| change.node);
        let names = self.names_of(joining.clone().filter(|node| self.ignores_users(*node)));
        if !names.is_empty() {
            return Err(AdminError::TooOld { names });
        }
        let has_dropped = !self.facts.facts().generations.is_empty();
        let names = self
            .names_of(joining.clone().filter(|node| has_dropped && self.lacks(*node, LIFECYCLES)));
        if !names.is_empty() {
            return Err(AdminError::WithoutLifecycles { names });
        }
        let has_resized =
            self.facts.facts().staged.keys().any(|(_, slot)| slot.is_for_whole_ring());
        let names = self
            .names_of(joining.clone().filter(|node| has_resized && self.lacks(*node, RESIZING)));
        if !names.is_empty() {
            return Err(AdminError::WithoutResizing { names });
        }
        let uses_types = self.facts.facts().uses_types;
        let names = self.names_of(joining.filter(|node| uses_types && self.lacks(*node, TYPES)));
        if names.is_empty() { Ok(()) } else { Err(AdminError::WithoutTypes { names }) }
    }

    pub(super) fn names_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.map(|node| self.name_of(node)).collect()
    }

    pub(super) fn lacks(&self, node: NodeId, feature: u32) -> bool {
        self.peers.version(node).is_some_and(|version| version < feature)
    }

    fn ignores_users(&self, node: NodeId) -> bool {
        self.lacks(node, USERS) && self.facts.facts().access.is_enforced()
    }

    /// Notes what a peer's version supports. Warns of a member that was started with an older version.
    pub(super) fn take_version(&mut self, from: NodeId, supports: u32) {
        let before = self.peers.version(from);
        self.peers.supports(from, supports);
        if before != self.peers.version(from) && self.ignores_users(from) {
            let ignored = MembershipObservation::UsersIgnored(from);
            self.out.push(MembershipEffect::Observe(ignored));
        }
    }
}
