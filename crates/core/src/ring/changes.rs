//! Applies staged changes to the list of members.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{Change, PlanError};
use crate::identity::NodeId;
use crate::ring::{MAX_REPLICAS, Member, Region, RegionId, Ring, StagedChange};

/// The members after the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedMembers {
    pub(super) regions: Vec<Region>,
    pub(super) members: BTreeMap<NodeId, Member>,
    /// Former members, which may not return.
    pub(super) removed: BTreeSet<NodeId>,
    /// The former members that were declared dead.
    pub(super) dead: BTreeSet<NodeId>,
    /// Maps each replaced node to its replacement.
    pub(super) replaced: BTreeMap<NodeId, NodeId>,
    /// The names of replaced nodes that rejoined under a new id after losing their `identity/`.
    pub(super) rejoined: Vec<String>,
    /// The replacements that have named no zone, and take that of their predecessors.
    pub(super) zone_heirs: Vec<NodeId>,
    pub(super) replicas: u8,
}

impl PlannedMembers {
    /// The members of a ring, unchanged.
    pub(super) fn from_ring(ring: &Ring) -> Self {
        Self {
            regions: ring.regions.clone(),
            members: ring.members.clone(),
            removed: ring.removed.clone(),
            dead: ring.dead.clone(),
            replaced: BTreeMap::new(),
            rejoined: Vec::new(),
            zone_heirs: Vec::new(),
            replicas: ring.replicas,
        }
    }

    /// The members of one region.
    pub(super) fn restricted_to(&self, region: &Region) -> Self {
        let mut part = Self { regions: vec![region.clone()], ..self.clone() };
        part.members.retain(|_, member| member.region == region.id);
        part
    }
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    Removed,
    ReplacedBy(NodeId),
}

/// Applies the changes in a fixed order: first joins, then new weights and zones, then departures.
///
/// A replacement without a staged join inherits the old member's name, zone and weight. With a staged join,
/// it keeps its own name, and its zone if it has one, but still inherits the weight unless a new weight is staged, because
/// replacing a machine shouldn't move other members' data. A node that joins under the old member's name is
/// treated as that member rejoining after losing its directory.
pub(super) fn apply_changes(ring: &Ring, changes: &[Change]) -> Result<PlannedMembers, PlanError> {
    let mut members = ring.members.clone();
    let regions = planned_regions(ring, changes)?;
    let joining = apply_joins(ring, &regions, changes, &mut members)?;
    let reweighted = apply_weights_and_zones(changes, &mut members)?;
    let departures = departures(ring, changes)?;
    let mut replaced = BTreeMap::new();
    let mut dead = ring.dead.clone();
    let mut rejoined = Vec::new();
    let mut zone_heirs = Vec::new();
    for (old, departure) in &departures {
        let old_member = members.remove(old).ok_or_else(|| not_a_member(*old))?;
        let Departure::ReplacedBy(new) = *departure else { continue };
        check_replacement(ring, new, &replaced)?;
        if let Some(member) = members.get(&new).filter(|member| member.region != old_member.region)
        {
            let (old, new) = (old_member.name, member.name.clone());
            return Err(PlanError::ReplacementInOtherRegion { old, new });
        }
        replaced.insert(*old, new);
        if members.get(&new).is_some_and(|member| member.name == old_member.name) {
            // The old directory is lost, so the old id will never be used again.
            dead.insert(*old);
            rejoined.push(old_member.name.clone());
        }
        let Some(member) = members.get_mut(&new).filter(|_| joining.contains(&new)) else {
            members.insert(new, old_member);
            continue;
        };
        if !reweighted.contains(&new) {
            member.weight = old_member.weight;
        }
        if old_member.has_zone() && !member.has_zone() && !has_staged_zone(changes, new) {
            member.zone = old_member.zone;
            zone_heirs.push(new);
        }
    }
    if members.is_empty() {
        return Err(PlanError::NoMembers);
    }
    check_distinct_names(&members)?;
    let mut removed = ring.removed.clone();
    removed.extend(departures.keys());
    let declared_dead = changes.iter().filter(|change| change.change == StagedChange::RemoveDead);
    dead.extend(declared_dead.map(|change| change.node));
    let replicas = changes.iter().find_map(|change| match change.change {
        StagedChange::Replicas(replicas) => Some(replicas),
        _ => None,
    });
    let replicas = replicas.unwrap_or(ring.replicas);
    let regions = ring.next_regions(regions, &members);
    if regions.len() * usize::from(replicas) > MAX_REPLICAS.into() {
        return Err(PlanError::TooManyOwners { regions: regions.len(), replicas });
    }
    // A cancellation can leave a region incomplete. It must still be able to go on if all complete ones are lost.
    let has_lost_complete_regions = ring
        .members
        .iter()
        .all(|(node, member)| dead.contains(node) || !ring.is_complete_in(member.region));
    let may_stay =
        |id| ring.is_complete_in(id) || has_lost_complete_regions && ring.region(id).is_some();
    if !regions.iter().any(|region| may_stay(region.id)) {
        return Err(PlanError::NoRegionStays);
    }
    Ok(PlannedMembers { regions, members, removed, dead, replaced, rejoined, zone_heirs, replicas })
}

fn has_staged_zone(changes: &[Change], node: NodeId) -> bool {
    changes
        .iter()
        .any(|staged| staged.node == node && matches!(staged.change, StagedChange::Zone(_)))
}

/// The ring's regions under their new names, followed by those that joining nodes add.
fn planned_regions(ring: &Ring, changes: &[Change]) -> Result<Vec<Region>, PlanError> {
    let mut regions = ring.regions.clone();
    for Change { change, .. } in changes {
        match change {
            StagedChange::RenameRegion(name, _) if regions.len() == 1 && changes.len() == 1 => {
                regions[0].name.clone_from(name);
            }
            StagedChange::RenameRegion(..) => {
                let message = "only the single region of a cluster can be renamed, in a plan without other changes";
                return Err(PlanError::InvalidChange(message.to_owned()));
            }
            StagedChange::Join { region: Some(name), .. }
                if regions.iter().all(|region| region.name != *name) =>
            {
                let id = RegionId(regions.last().map_or(0, |last| last.id.0.saturating_add(1)));
                regions.push(Region { id, name: name.clone(), removals: Some(0) });
            }
            _ => {}
        }
    }
    Ok(regions)
}

/// Adds the nodes that join. Returns their ids.
fn apply_joins(
    ring: &Ring,
    regions: &[Region],
    changes: &[Change],
    members: &mut BTreeMap<NodeId, Member>,
) -> Result<BTreeSet<NodeId>, PlanError> {
    let mut joining = BTreeSet::new();
    for Change { node, change } in changes {
        let StagedChange::Join { name, zone, region, weight } = change else { continue };
        check_not_removed(ring, *node)?;
        let is_named = |candidate: &&Region| {
            region.as_ref().map_or(regions.len() == 1, |name| candidate.name == *name)
        };
        let region =
            regions.iter().find(is_named).ok_or_else(|| PlanError::MissingRegion(name.clone()))?.id;
        let member = Member { name: name.clone(), zone: zone.clone(), region, weight: *weight };
        if members.insert(*node, member).is_some() {
            let message =
                format!("node {node} ({name}) can't join: it is already a member, or joins twice");
            return Err(PlanError::InvalidChange(message));
        }
        joining.insert(*node);
    }
    Ok(joining)
}

/// Applies new weights and zones. Returns the nodes whose weight was set.
fn apply_weights_and_zones(
    changes: &[Change],
    members: &mut BTreeMap<NodeId, Member>,
) -> Result<BTreeSet<NodeId>, PlanError> {
    let mut reweighted = BTreeSet::new();
    for Change { node, change } in changes {
        match change {
            StagedChange::Weight(weight) => {
                member_mut(members, *node)?.weight = *weight;
                reweighted.insert(*node);
            }
            StagedChange::Zone(zone) => member_mut(members, *node)?.zone.clone_from(zone),
            _ => {}
        }
    }
    Ok(reweighted)
}

fn member_mut(
    members: &mut BTreeMap<NodeId, Member>,
    node: NodeId,
) -> Result<&mut Member, PlanError> {
    members.get_mut(&node).ok_or_else(|| not_a_member(node))
}

/// The members that leave, and how.
fn departures(ring: &Ring, changes: &[Change]) -> Result<BTreeMap<NodeId, Departure>, PlanError> {
    let mut departures = BTreeMap::new();
    for Change { node, change } in changes {
        let departure = match change {
            StagedChange::Leave | StagedChange::RemoveDead => Departure::Removed,
            StagedChange::ReplaceBy(new) => Departure::ReplacedBy(*new),
            StagedChange::Join { .. }
            | StagedChange::Weight(_)
            | StagedChange::Zone(_)
            | StagedChange::Replicas(_)
            | StagedChange::Rebalance(_)
            | StagedChange::RenameRegion(..) => continue,
        };
        if !ring.members.contains_key(node) {
            return Err(not_a_member(*node));
        }
        if departures.insert(*node, departure).is_some_and(|previous| previous != departure) {
            let message = format!(
                "node {node} can't both leave and be replaced, or be replaced by two nodes: \
                 discard the staged changes and stage only one of these"
            );
            return Err(PlanError::InvalidChange(message));
        }
    }
    // A dead owner leaves even if its staged replacement was left out of the plan.
    for &node in ring.dead.iter().filter(|node| ring.members.contains_key(node)) {
        departures.entry(node).or_insert(Departure::Removed);
    }
    Ok(departures)
}

/// Checks that `new` can replace a departing member.
fn check_replacement(
    ring: &Ring,
    new: NodeId,
    replaced: &BTreeMap<NodeId, NodeId>,
) -> Result<(), PlanError> {
    check_not_removed(ring, new)?;
    if ring.members.contains_key(&new) {
        let message = format!(
            "node {new} can't replace another node: it is a member and has its own partitions; \
             start a new node, or let the old one leave"
        );
        return Err(PlanError::InvalidChange(message));
    }
    if replaced.values().any(|other| *other == new) {
        let message = format!("node {new} can't replace two members: start one new node for each");
        return Err(PlanError::InvalidChange(message));
    }
    Ok(())
}

fn check_not_removed(ring: &Ring, node: NodeId) -> Result<(), PlanError> {
    if !ring.removed.contains(&node) {
        return Ok(());
    }
    let message = format!(
        "node {node} was removed and can't rejoin with the same id: start it with an empty data \
         directory, which gives it a new one"
    );
    Err(PlanError::InvalidChange(message))
}

fn check_distinct_names(members: &BTreeMap<NodeId, Member>) -> Result<(), PlanError> {
    let mut names = BTreeSet::new();
    for member in members.values() {
        if !names.insert(&member.name) {
            return Err(PlanError::DuplicateName(member.name.clone()));
        }
    }
    Ok(())
}

fn not_a_member(node: NodeId) -> PlanError {
    PlanError::InvalidChange(format!(
        "node {node} is not a member: check the cluster's status, and discard the staged changes"
    ))
}
