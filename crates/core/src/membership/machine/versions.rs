//! Disables a feature until all members support it, and keeps older nodes from joining once it is in use.

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::AdminError;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::ring::{Plan, StagedChange};

/// The feature level required for users.
pub(super) const USERS: u32 = 1;
pub(super) const TYPES: u32 = 2;
/// The feature level required for probes and clock comparison.
pub(super) const PROBES: u32 = 3;

/// The feature level required for dropping buckets and making databases strong.
pub(super) const LIFECYCLES: u32 = 4;
/// The feature level required for staged changes to the whole ring.
pub(super) const RESIZING: u32 = 5;

impl Membership {
    /// Fails unless every member has reported support for `feature`.
    pub(super) fn require_feature(
        &self,
        feature: u32,
        make_error: fn(Vec<String>) -> AdminError,
    ) -> Result<(), AdminError> {
        let others =
            self.member_ring()?.members.keys().copied().filter(|node| *node != self.config.me);
        let outdated =
            self.names_of(others.clone().filter(|node| self.is_missing_feature(*node, feature)));
        if !outdated.is_empty() {
            return Err(make_error(outdated));
        }
        let unknown = self.names_of(others.filter(|node| self.peers.version(*node).is_none()));
        if unknown.is_empty() { Ok(()) } else { Err(AdminError::VersionUnknown { names: unknown }) }
    }

    /// Fails if a joining node would ignore users or drops, or could not read typed objects or the staged
    /// changes.
    pub(super) fn check_joiner_versions(&self, plan: &Plan) -> Result<(), AdminError> {
        let joins =
            plan.changes.iter().filter(|staged| matches!(staged.change, StagedChange::Join { .. }));
        let joining = joins.map(|change| change.node);
        let names = self.names_of(joining.clone().filter(|node| self.ignores_users(*node)));
        if !names.is_empty() {
            return Err(AdminError::UsersUnsupported { names });
        }
        let has_dropped = !self.facts.facts().generations.is_empty();
        let names = self.names_of(
            joining
                .clone()
                .filter(|node| has_dropped && self.is_missing_feature(*node, LIFECYCLES)),
        );
        if !names.is_empty() {
            return Err(AdminError::LifecyclesUnsupported { names });
        }
        let has_resized =
            self.facts.facts().staged.keys().any(|(_, slot)| slot.is_for_whole_ring());
        let names = self.names_of(
            joining.clone().filter(|node| has_resized && self.is_missing_feature(*node, RESIZING)),
        );
        if !names.is_empty() {
            return Err(AdminError::ResizingUnsupported { names });
        }
        let uses_types = self.facts.facts().uses_types;
        let names = self
            .names_of(joining.filter(|node| uses_types && self.is_missing_feature(*node, TYPES)));
        if names.is_empty() { Ok(()) } else { Err(AdminError::TypesUnsupported { names }) }
    }

    pub(super) fn names_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.map(|node| self.name_of(node)).collect()
    }

    pub(super) fn is_missing_feature(&self, node: NodeId, feature: u32) -> bool {
        self.peers.version(node).is_some_and(|version| version < feature)
    }

    fn ignores_users(&self, node: NodeId) -> bool {
        self.is_missing_feature(node, USERS) && self.facts.facts().access.is_enforced()
    }

    /// Records a peer's feature level. Warns if the peer is too old to enforce the existing users.
    pub(super) fn record_version(&mut self, from: NodeId, feature_level: u32) {
        let before = self.peers.version(from);
        self.peers.set_version(from, feature_level);
        if before != self.peers.version(from) && self.ignores_users(from) {
            let observation = MembershipObservation::UsersIgnored(from);
            self.out.push(MembershipEffect::Observe(observation));
        }
    }
}
