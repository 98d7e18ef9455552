//! Applies staged changes to the list of members.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{Change, PlanError};
use crate::identity::NodeId;
use crate::ring::{Member, Ring, StagedChange};

/// The members after the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) members: BTreeMap<NodeId, Member>,
    /// Former members, which may not return.
    pub(super) removed: BTreeSet<NodeId>,
    /// Those former members that were declared dead.
    pub(super) dead: BTreeSet<NodeId>,
    /// Each replaced node, with the one that takes its place.
    pub(super) replaced: BTreeMap<NodeId, NodeId>,
    /// The names of replaced nodes that have returned under a new id, after the loss of their `identity/`.
    pub(super) returned: Vec<String>,
    pub(super) replicas: u8,
}

impl Membership {
    /// The members of a ring, unchanged.
    pub(super) fn of(ring: &Ring) -> Self {
        Self {
            members: ring.members.clone(),
            removed: ring.removed.clone(),
            dead: ring.dead.clone(),
            replaced: BTreeMap::new(),
            returned: Vec::new(),
            replicas: ring.replicas,
        }
    }
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    Gone,
    ReplacedBy(NodeId),
}

/// Applies the changes, whatever their order: first joins, then new weights and zones, then departures.
///
/// A replacement without a staged join takes over the old member's name, zone and weight. A replacement
/// that joins keeps its own name and zone. It takes over the weight unless one is staged for it, because
/// replacing a machine is no reason to move the data of others. A node that joins under the old member's
/// name is that member, returned without its directory.
pub(super) fn take_in(ring: &Ring, changes: &[Change]) -> Result<Membership, PlanError> {
    let mut members = ring.members.clone();
    let joining = join(ring, changes, &mut members)?;
    let weighed = adjust(changes, &mut members)?;
    let departures = departures(ring, changes)?;
    let mut replaced = BTreeMap::new();
    let mut dead = ring.dead.clone();
    let mut returned = Vec::new();
    for (old, departure) in &departures {
        let leaver = members.remove(old).ok_or_else(|| not_a_member(*old))?;
        let Departure::ReplacedBy(new) = *departure else { continue };
        check_replacement(ring, new, &replaced)?;
        replaced.insert(*old, new);
        if members.get(&new).is_some_and(|member| member.name == leaver.name) {
            // The old directory is lost, so nobody will ever use the old id again.
            dead.insert(*old);
            returned.push(leaver.name.clone());
        }
        if !joining.contains(&new) {
            members.insert(new, leaver);
        } else if !weighed.contains(&new)
            && let Some(member) = members.get_mut(&new)
        {
            member.weight = leaver.weight;
        }
    }
    if members.is_empty() {
        return Err(PlanError::NoMembers);
    }
    distinct_names(&members)?;
    let mut removed = ring.removed.clone();
    removed.extend(departures.keys());
    let declared = changes.iter().filter(|change| change.change == StagedChange::RemoveDead);
    dead.extend(declared.map(|change| change.node));
    let replicas = changes.iter().find_map(|change| match change.change {
        StagedChange::Replicas(replicas) => Some(replicas),
        _ => None,
    });
    let replicas = replicas.unwrap_or(ring.replicas);
    Ok(Membership { members, removed, dead, replaced, returned, replicas })
}

/// Adds the nodes that join. Returns their ids.
fn join(
    ring: &Ring,
    changes: &[Change],
    members: &mut BTreeMap<NodeId, Member>,
) -> Result<BTreeSet<NodeId>, PlanError> {
    let mut joining = BTreeSet::new();
    for Change { node, change } in changes {
        let StagedChange::Join { name, zone, weight } = change else { continue };
        never_removed(ring, *node)?;
        let member = Member { name: name.clone(), zone: zone.clone(), weight: *weight };
        if members.insert(*node, member).is_some() {
            let text =
                format!("node {node} ({name}) can't join: it is already a member, or joins twice");
            return Err(PlanError::InvalidChange(text));
        }
        joining.insert(*node);
    }
    Ok(joining)
}

/// Applies new weights and zones. Returns the nodes whose weight was set.
fn adjust(
    changes: &[Change],
    members: &mut BTreeMap<NodeId, Member>,
) -> Result<BTreeSet<NodeId>, PlanError> {
    let mut weighed = BTreeSet::new();
    for Change { node, change } in changes {
        match change {
            StagedChange::Weight(weight) => {
                known(members, *node)?.weight = *weight;
                weighed.insert(*node);
            }
            StagedChange::Zone(zone) => known(members, *node)?.zone.clone_from(zone),
            _ => {}
        }
    }
    Ok(weighed)
}

fn known(members: &mut BTreeMap<NodeId, Member>, node: NodeId) -> Result<&mut Member, PlanError> {
    members.get_mut(&node).ok_or_else(|| not_a_member(node))
}

/// The members that leave, and how.
fn departures(ring: &Ring, changes: &[Change]) -> Result<BTreeMap<NodeId, Departure>, PlanError> {
    let mut departures = BTreeMap::new();
    for Change { node, change } in changes {
        let departure = match change {
            StagedChange::Leave | StagedChange::RemoveDead => Departure::Gone,
            StagedChange::ReplaceBy(new) => Departure::ReplacedBy(*new),
            StagedChange::Join { .. }
            | StagedChange::Weight(_)
            | StagedChange::Zone(_)
            | StagedChange::Replicas(_)
            | StagedChange::Rebalance(_) => continue,
        };
        if !ring.members.contains_key(node) {
            return Err(not_a_member(*node));
        }
        if departures.insert(*node, departure).is_some_and(|before| before != departure) {
            let text = format!(
                "node {node} can't both leave and be replaced, or be replaced by two nodes: \
                 discard the staged changes and stage only one of these"
            );
            return Err(PlanError::InvalidChange(text));
        }
    }
    Ok(departures)
}

/// Whether `new` can take the place of a member that leaves.
fn check_replacement(
    ring: &Ring,
    new: NodeId,
    replaced: &BTreeMap<NodeId, NodeId>,
) -> Result<(), PlanError> {
    never_removed(ring, new)?;
    if ring.members.contains_key(&new) {
        let text = format!(
            "node {new} can't replace another node: it is a member and has its own partitions; \
             start a new node, or let the old one leave"
        );
        return Err(PlanError::InvalidChange(text));
    }
    if replaced.values().any(|other| *other == new) {
        let text = format!("node {new} can't replace two members: start one new node for each");
        return Err(PlanError::InvalidChange(text));
    }
    Ok(())
}

fn never_removed(ring: &Ring, node: NodeId) -> Result<(), PlanError> {
    if !ring.removed.contains(&node) {
        return Ok(());
    }
    let text = format!(
        "node {node} was removed and can't rejoin with the same id: start it with an empty data \
         directory, which gives it a new one"
    );
    Err(PlanError::InvalidChange(text))
}

fn distinct_names(members: &BTreeMap<NodeId, Member>) -> Result<(), PlanError> {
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
