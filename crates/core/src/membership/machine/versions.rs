//! Disables a feature until all members support it, and keeps older nodes from joining once it is in use.

use super::shared::Shared;
use crate::feature::{DataFormat, Feature, PeerVersion, supports};
use crate::identity::NodeId;
use crate::lifecycle::Converting;
use crate::membership::admin::AdminError;
use crate::membership::facts::Facts;
use crate::ring::{Plan, StageSlot, WHOLE_RING};

/// Raises this node's format number once all members run a release that reads it (rule 29). Until then, the
/// node can be rolled back.
pub(super) fn raise_format(cx: &mut Shared) {
    let mut upgrades = DataFormat::UPGRADES.into_iter();
    let upgrade = upgrades
        .find(|&(format, feature)| format > cx.disk.format && all_read(format, feature, cx));
    if let Some((format, _)) = upgrade {
        cx.disk.format = format;
        cx.disk.mark_facts_changed();
    }
}

/// Whether every other member has reported `format`, or now runs a release with its `feature`.
fn all_read(format: DataFormat, feature: Feature, cx: &Shared) -> bool {
    let facts = cx.facts.facts();
    let Some(ring) = &facts.ring else { return false };
    let leavers =
        facts.active_change().into_iter().flat_map(|(_, previous)| previous.members.keys());
    // A node that is down may be in the middle of a rollback.
    let has_feature = |node| cx.peers.is_version_fresh(node) && node_supports(node, feature, cx);
    below_format(format, ring.members.keys().chain(leavers).copied(), cx)
        .all(|node| node == cx.config.me || has_feature(node))
}

/// Filters `nodes` for those that have not reported `format`, and were not declared dead. Data that needs this
/// format must wait for them.
fn below_format(
    format: DataFormat,
    nodes: impl Iterator<Item = NodeId>,
    cx: &Shared,
) -> impl Iterator<Item = NodeId> {
    let facts = cx.facts.facts();
    let dead = facts.dead();
    nodes.filter(move |node| facts.format_of(*node) < format && !dead.contains(node))
}

/// Like [`Self::below_format`], for the format of regions, cancellations and conversions.
pub(super) fn with_first_format(
    nodes: impl Iterator<Item = NodeId>,
    cx: &Shared,
) -> impl Iterator<Item = NodeId> {
    below_format(DataFormat::SECOND, nodes, cx)
}

/// The other members. A leaving node counts as one until its handover is complete, and afterwards for as long as it
/// runs, because it still serves requests.
fn serving_peers(cx: &Shared) -> Result<impl Iterator<Item = NodeId>, AdminError> {
    let facts = cx.facts.facts();
    let leavers =
        facts.change.previous.iter().flat_map(|ring| ring.members.keys()).filter(|&&node| {
            facts.has_just_left(node)
                && (facts.is_leaving(node) || cx.peers.version(node).is_some())
        });
    let nodes = cx.member_ring()?.members.keys().chain(leavers);
    Ok(nodes.copied().filter(|node| *node != cx.config.me))
}

/// Fails unless every member has reported its version since this node started.
pub(super) fn require_known_versions(cx: &Shared) -> Result<(), AdminError> {
    let unknown = serving_peers(cx)?.filter(|node| cx.peers.version(*node).is_none());
    let names = cx.names_of(unknown);
    if names.is_empty() { Ok(()) } else { Err(AdminError::VersionUnknown { names }) }
}

/// Fails unless all members support regions, and none can be rolled back to a release that doesn't.
pub(super) fn require_regions(cx: &Shared) -> Result<(), AdminError> {
    let too_old = serving_peers(cx)?.filter(|node| !node_supports(*node, Feature::Regions, cx));
    let names = cx.names_of(too_old);
    if !names.is_empty() {
        return Err(AdminError::RegionsUnsupported { names });
    }
    require_known_versions(cx)?;
    let names = cx.names_of(with_first_format(cx.member_ring()?.members.keys().copied(), cx));
    if names.is_empty() { Ok(()) } else { Err(AdminError::OldFormat { names }) }
}

/// Fails if a joining node is too old for a feature in use.
pub(super) fn check_joiner_versions(
    plan: &Plan,
    common_format: DataFormat,
    cx: &Shared,
) -> Result<(), AdminError> {
    let (facts, ring) = (cx.facts.facts(), cx.member_ring()?);
    // A replacement may join without a staged join.
    let joining = plan.ring.members.keys().copied().filter(|node| !ring.members.contains_key(node));
    let check = |feature, is_used: bool, make_error: fn(Vec<String>) -> AdminError| {
        let names = cx
            .names_of(joining.clone().filter(|&node| is_used && !node_supports(node, feature, cx)));
        if names.is_empty() { Ok(()) } else { Err(make_error(names)) }
    };
    let has_cancelled = ring.cancellation.is_some() || ring.reinstated > 0;
    let uses_regions = plan.ring.uses_regions()
        || facts.staged.contains_key(&(WHOLE_RING, StageSlot::RegionName))
        || facts.buckets.values().any(|fact| fact.mutable.quorum.region_confirms.is_some());
    check(Feature::Regions, uses_regions, |names| AdminError::RegionsUnsupported { names })?;
    // Older releases ignore the ranks of collections, and would hide or delete the values that won over them.
    let may_have_ranks = facts.uses_types && cx.disk.format >= DataFormat::SECOND;
    let needs_second = has_cancelled || may_have_ranks;
    check(Feature::SecondFormat, needs_second, |names| AdminError::FormatUnsupported { names })?;
    // Any value may have been renewed, and older releases can't decode it then.
    let needs_third = cx.disk.format >= DataFormat::THIRD;
    check(Feature::ThirdFormat, needs_third, |names| AdminError::FormatUnsupported { names })?;
    // Older releases would merge properties by their groups, and undo concurrent changes.
    let needs_fourth = cx.disk.format >= DataFormat::FOURTH;
    check(Feature::FourthFormat, needs_fourth, |names| AdminError::FormatUnsupported { names })?;
    // A joiner may have stopped before this node heard its version.
    let format = cx.disk.format.max(DataFormat::SECOND);
    // Without its report, other joiners would go back to the write path of older releases.
    let needs_report = common_format >= DataFormat::THIRD;
    let unknown = below_format(format, joining, cx)
        .filter(|&node| needs_report || version_of(node, cx).is_none());
    let names = cx.names_of(unknown.filter(|_| uses_regions || needs_second || needs_third));
    if names.is_empty() { Ok(()) } else { Err(AdminError::VersionUnknown { names }) }
}

fn version_of(node: NodeId, cx: &Shared) -> Option<u32> {
    cx.peers.version(node).or_else(|| cx.peers.visitor_versions.get(&node).copied())
}

/// Whether `delta` has a new ring from an older node that only waits to join. New fields, such as regions, don't wait
/// for that node's upgrade, and it relays rings without them.
pub(super) fn may_have_stripped_ring(from: NodeId, delta: &Facts, cx: &Shared) -> bool {
    let facts = cx.facts.facts();
    let Some(theirs) = &delta.ring else { return false };
    let is_at_risk = facts.ring.as_ref().map_or(!theirs.removed.contains(&from), |ours| {
        cx.disk.format >= DataFormat::SECOND
            && theirs.version > ours.version
            && !ours.members.contains_key(&from)
    });
    is_at_risk
        && !theirs.members.contains_key(&from)
        && facts.format_of(from).max(delta.format_of(from)) < DataFormat::SECOND
}

/// Whether a node supports `feature`. Assumed to be true until its first heartbeat arrives.
fn node_supports(node: NodeId, feature: Feature, cx: &Shared) -> bool {
    version_of(node, cx).is_none_or(|level| supports(PeerVersion::Level(level), feature))
}

/// Records a peer's feature level.
pub(super) fn record_version(from: NodeId, feature_level: u32, cx: &mut Shared) {
    if cx.peers.detector(from).is_none() && !cx.facts.facts().has_just_left(from) {
        cx.peers.visitor_versions.insert(from, feature_level);
        return;
    }
    cx.peers.visitor_versions.remove(&from);
    cx.peers.set_version(from, feature_level);
}

/// Whether a peer might relay the deciding ring without its decision, because its release doesn't know the field.
pub(super) fn may_omit_decision(peer: NodeId, cx: &Shared) -> bool {
    cx.facts.facts().converting != Converting::default()
        && !node_supports(peer, Feature::SecondFormat, cx)
}
