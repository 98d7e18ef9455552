//! Disables a feature until all members support it, and keeps older nodes from joining once it is in use.

use super::Membership;
use crate::feature::{DataFormat, Feature, PeerVersion, supports};
use crate::identity::NodeId;
use crate::membership::admin::AdminError;
use crate::membership::facts::Facts;
use crate::ring::{Plan, StageSlot, WHOLE_RING};

impl Membership {
    /// Raises this node's format number once all members run a release that reads it (rule 29). Until then, the
    /// node can be rolled back.
    pub(super) fn raise_format(&mut self) {
        let mut upgrades = DataFormat::UPGRADES.into_iter();
        let upgrade = upgrades
            .find(|&(format, feature)| format > self.disk.format && self.all_read(format, feature));
        if let Some((format, _)) = upgrade {
            self.disk.format = format;
            self.disk.mark_facts_changed();
        }
    }

    /// The newest format that all members read. From the third on it never falls, although a ring may arrive before
    /// the facts of its new members.
    pub(super) fn common_format(&self) -> DataFormat {
        // Older releases may still join a cluster of the second format.
        let kept = self.published.common_format().filter(|&format| format >= DataFormat::THIRD);
        self.facts.facts().common_format().max(kept.unwrap_or(DataFormat::FIRST))
    }

    /// Whether every other member has reported `format`, or now runs a release with its `feature`.
    fn all_read(&self, format: DataFormat, feature: Feature) -> bool {
        let facts = self.facts.facts();
        let Some(ring) = &facts.ring else { return false };
        let leavers =
            facts.active_change().into_iter().flat_map(|(_, previous)| previous.members.keys());
        // A node that is down may be in the middle of a rollback.
        let has_feature = |node| self.peers.is_version_fresh(node) && self.supports(node, feature);
        self.below_format(format, ring.members.keys().chain(leavers).copied())
            .all(|node| node == self.config.me || has_feature(node))
    }

    /// Filters `nodes` for those that have not reported `format`, and were not declared dead. Data that needs this
    /// format must wait for them.
    fn below_format(
        &self,
        format: DataFormat,
        nodes: impl Iterator<Item = NodeId>,
    ) -> impl Iterator<Item = NodeId> {
        let facts = self.facts.facts();
        let dead = facts.dead();
        nodes.filter(move |node| facts.format_of(*node) < format && !dead.contains(node))
    }

    /// Like [`Self::below_format`], for the format of regions, cancellations and conversions.
    pub(super) fn with_first_format(
        &self,
        nodes: impl Iterator<Item = NodeId>,
    ) -> impl Iterator<Item = NodeId> {
        self.below_format(DataFormat::SECOND, nodes)
    }

    /// The other members. A leaving node counts as one until its handover is complete, and afterwards for as long as it
    /// runs, because it still serves requests.
    fn serving_peers(&self) -> Result<impl Iterator<Item = NodeId>, AdminError> {
        let facts = self.facts.facts();
        let leavers =
            facts.change.previous.iter().flat_map(|ring| ring.members.keys()).filter(|&&node| {
                facts.has_just_left(node)
                    && (facts.is_leaving(node) || self.peers.version(node).is_some())
            });
        let nodes = self.member_ring()?.members.keys().chain(leavers);
        Ok(nodes.copied().filter(|node| *node != self.config.me))
    }

    /// Fails unless every member has reported its version since this node started.
    pub(super) fn require_known_versions(&self) -> Result<(), AdminError> {
        let unknown = self.serving_peers()?.filter(|node| self.peers.version(*node).is_none());
        let names = self.names_of(unknown);
        if names.is_empty() { Ok(()) } else { Err(AdminError::VersionUnknown { names }) }
    }

    /// Fails unless all members support regions, and none can be rolled back to a release that doesn't.
    pub(super) fn require_regions(&self) -> Result<(), AdminError> {
        let too_old = self.serving_peers()?.filter(|node| !self.supports(*node, Feature::Regions));
        let names = self.names_of(too_old);
        if !names.is_empty() {
            return Err(AdminError::RegionsUnsupported { names });
        }
        self.require_known_versions()?;
        let names =
            self.names_of(self.with_first_format(self.member_ring()?.members.keys().copied()));
        if names.is_empty() { Ok(()) } else { Err(AdminError::OldFormat { names }) }
    }

    /// Fails if a joining node is too old for a feature in use.
    pub(super) fn check_joiner_versions(&self, plan: &Plan) -> Result<(), AdminError> {
        let (facts, ring) = (self.facts.facts(), self.member_ring()?);
        // A replacement may join without a staged join.
        let joining =
            plan.ring.members.keys().copied().filter(|node| !ring.members.contains_key(node));
        let check = |feature, is_used: bool, make_error: fn(Vec<String>) -> AdminError| {
            let names = self
                .names_of(joining.clone().filter(|&node| is_used && !self.supports(node, feature)));
            if names.is_empty() { Ok(()) } else { Err(make_error(names)) }
        };
        let has_cancelled = ring.cancellation.is_some() || ring.reinstated > 0;
        let uses_regions = plan.ring.uses_regions()
            || facts.staged.contains_key(&(WHOLE_RING, StageSlot::RegionName))
            || facts.buckets.values().any(|fact| fact.mutable.quorum.region_confirms.is_some());
        check(Feature::Regions, uses_regions, |names| AdminError::RegionsUnsupported { names })?;
        // Older releases ignore the ranks of collections, and would hide or delete the values that won over them.
        let may_have_ranks = facts.uses_types && self.disk.format >= DataFormat::SECOND;
        let needs_second = has_cancelled || may_have_ranks;
        check(Feature::SecondFormat, needs_second, |names| AdminError::FormatUnsupported {
            names,
        })?;
        // Any value may have been renewed, and older releases can't decode it then.
        let needs_third = self.disk.format >= DataFormat::THIRD;
        check(Feature::ThirdFormat, needs_third, |names| AdminError::FormatUnsupported { names })?;
        // A joiner may have stopped before this node heard its version.
        let format = self.disk.format.max(DataFormat::SECOND);
        // Without its report, other joiners would go back to the write path of older releases.
        let needs_report = self.common_format() >= DataFormat::THIRD;
        let unknown = self
            .below_format(format, joining)
            .filter(|&node| needs_report || self.version_of(node).is_none());
        let names = self.names_of(unknown.filter(|_| uses_regions || needs_second || needs_third));
        if names.is_empty() { Ok(()) } else { Err(AdminError::VersionUnknown { names }) }
    }

    fn version_of(&self, node: NodeId) -> Option<u32> {
        self.peers.version(node).or_else(|| self.peers.visitor_versions.get(&node).copied())
    }

    /// Whether `delta` has a new ring from an older node that only waits to join. New fields, such as regions, don't wait
    /// for that node's upgrade, and it relays rings without them.
    pub(super) fn may_have_stripped_ring(&self, from: NodeId, delta: &Facts) -> bool {
        let facts = self.facts.facts();
        let Some(theirs) = &delta.ring else { return false };
        let is_at_risk = facts.ring.as_ref().map_or(!theirs.removed.contains(&from), |ours| {
            self.disk.format >= DataFormat::SECOND
                && theirs.version > ours.version
                && !ours.members.contains_key(&from)
        });
        is_at_risk
            && !theirs.members.contains_key(&from)
            && facts.format_of(from).max(delta.format_of(from)) < DataFormat::SECOND
    }

    pub(super) fn names_of(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.map(|node| self.name_of(node)).collect()
    }

    /// Whether a node supports `feature`. Assumed to be true until its first heartbeat arrives.
    pub(super) fn supports(&self, node: NodeId, feature: Feature) -> bool {
        self.version_of(node).is_none_or(|level| supports(PeerVersion::Level(level), feature))
    }

    /// Records a peer's feature level.
    pub(super) fn record_version(&mut self, from: NodeId, feature_level: u32) {
        if self.peers.detector(from).is_none() && !self.facts.facts().has_just_left(from) {
            self.peers.visitor_versions.insert(from, feature_level);
            return;
        }
        self.peers.visitor_versions.remove(&from);
        self.peers.set_version(from, feature_level);
    }
}
