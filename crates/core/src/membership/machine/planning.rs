//! Decides which staged changes a commit includes, and whether it would lose data.
//!
//! Nodes are added and removed by an operator (section 4.8.1 of the paper). This module maintains two
//! invariants, even for changes staged by an older version. First, a joining node never displaces a live
//! member with the same name. Second, a plan that loses data lists the members that it gives up, and the
//! commit must list them too.

mod absent;

use std::collections::{BTreeMap, BTreeSet};

use super::moving;
use super::moving::reports;
use super::shared::Shared;
use crate::identity::NodeId;
use crate::membership::admin::AdminError;
use crate::membership::staging;
use crate::ring::transfer::cancel;
use crate::ring::view::Suspicion;
use crate::ring::{
    Change, Danger, Plan, PlanError, Ring, StageSlot, StagedChange, check_buckets, plan_with_shards,
};
use crate::token::Partition;

/// The staged changes, split into those that are included and those that are not.
#[derive(Debug, Default)]
struct Selection {
    included: Vec<Change>,
    /// Explains to the operator why the other changes are excluded.
    warnings: Vec<String>,
}

/// The plan for committing all staged changes. It is empty if nothing is staged.
pub(super) fn plan(cx: &Shared) -> Result<Plan, AdminError> {
    let ring = cx.ring_as_member().ok_or(AdminError::NotMember)?;
    let Selection { included, mut warnings } = select_staged(ring, cx);
    let is_included =
        |node| included.iter().any(|staged| staged.change == StagedChange::ReplaceBy(node));
    let conflicts = name_conflicts(cx).filter(|&(node, _)| !is_included(node));
    warnings.extend(conflicts.map(|(node, old)| name_conflict_warning(node, old, cx)));
    let is_waiting = |node: &NodeId| !is_included(*node);
    warnings.extend(discarded_joiners(cx).filter(is_waiting).map(|node| {
        let name = cx.name_of(node);
        format!(
            "{name} waits to join, but its request was discarded: stop it, or stage it again with \
             `stator cluster join {node}`"
        )
    }));
    if included.is_empty() {
        let ring = Ring { version: ring.version.next(), ..Ring::clone(ring) };
        return Ok(Plan {
            ring,
            changes: included,
            moves: Vec::new(),
            warnings,
            dangers: Vec::new(),
            give_up: BTreeSet::new(),
        });
    }
    let facts = cx.facts.facts();
    check_replacements(ring, &included, cx)?;
    let mut plan = plan_with_shards(&facts.shard_counts(), ring, &included)?;
    plan.warnings.extend(check_buckets(&facts.buckets, ring, &plan.ring)?);
    let known_dead = cx.facts.facts().dead();
    let dead = plan.ring.dead.difference(&known_dead).copied().collect();
    let (give_up, dangers) = assess_data_loss(&dead, cx);
    plan.give_up = give_up;
    plan.dangers.splice(0..0, dangers);
    plan.warnings.splice(0..0, absent::down_member_warnings(ring, &plan.ring, cx));
    plan.warnings.extend(warnings);
    let all_dead = &dead | &known_dead;
    if moving::active_transition(cx)
        .is_some_and(|change| cancel::has_orphans(change, &reports(facts, &all_dead)))
    {
        plan.warnings.push(
            "these moves won't happen: without the dead nodes, the change in progress can't \
             finish and is cancelled. Plan again afterwards"
                .to_owned(),
        );
    }
    Ok(plan)
}

/// Fails if a replacement is configured for another region. The planner can't tell unless it has asked to join.
fn check_replacements(ring: &Ring, changes: &[Change], cx: &Shared) -> Result<(), PlanError> {
    for Change { node: old, change } in changes {
        if let StagedChange::ReplaceBy(new) = change
            && let Some(fact) = cx.facts.facts().nodes.get(new)
            && fact
                .region
                .as_ref()
                .is_some_and(|name| ring.find_region(name) != ring.region_of(*old))
        {
            return Err(PlanError::ReplacementInOtherRegion {
                old: cx.name_of(*old),
                new: fact.name.clone(),
            });
        }
    }
    Ok(())
}

/// Excludes joining nodes that are down, since their replicas would stay empty, and those that share a
/// name with a remaining member or another joining node.
fn select_staged(ring: &Ring, cx: &Shared) -> Selection {
    let staged = staging::pending(cx.facts.facts());
    let mut selection = Selection::default();
    if let Some(rename) = staged.iter().find(|staged| staged.change.slot() == StageSlot::RegionName)
    {
        let warning =
            "the other staged changes wait for the next plan, since a region is renamed on its own";
        selection.warnings.extend((staged.len() > 1).then(|| warning.to_owned()));
        selection.included.push(rename.clone());
        return selection;
    }
    let mut excluded: BTreeSet<NodeId> = BTreeSet::new();
    let mut joining: BTreeMap<&str, NodeId> = BTreeMap::new();
    for (node, name) in joins(&staged) {
        if cx.is_down(node) {
            excluded.insert(node);
            selection.warnings.push(format!(
                "{name} ({node}, {}) asks to join, but it is down, so it is left out: start it \
                 again, or drop all requests with `stator cluster discard`",
                cx.address_of(node)
            ));
            continue;
        }
        let namesake = ring.members.iter().find(|(_, member)| member.name == name);
        if let Some((&old, _)) = namesake {
            let is_leaving = staged.iter().any(|change| change.node == old && is_departure(change));
            if !is_leaving || replaces_live_member(old, node, cx) {
                excluded.insert(node);
                selection.warnings.extend(
                    (!is_replaced_by_operator(old, node, cx))
                        .then(|| name_conflict_warning(node, old, cx)),
                );
            }
            continue;
        }
        let Some(&other) = joining.get(name) else {
            joining.insert(name, node);
            continue;
        };
        // If two joining nodes share a name, prefer the one that is up, and otherwise the first.
        let is_doubted = |node| cx.peers.suspected.contains_key(&node);
        let loser = if is_doubted(other) && !is_doubted(node) { other } else { node };
        joining.insert(name, if loser == node { other } else { node });
        excluded.insert(loser);
        selection.warnings.push(format!(
            "another node ({loser}, {}) also asks to join as {name} and is left out: give one \
             of the two another --name",
            cx.address_of(loser)
        ));
    }
    let is_included = |change: &Change| match &change.change {
        StagedChange::Join { .. } => !excluded.contains(&change.node),
        StagedChange::ReplaceBy(new) if cx.is_down(*new) => false,
        StagedChange::ReplaceBy(new) => {
            !excluded.contains(new) || is_replaced_by_operator(change.node, *new, cx)
        }
        _ => true,
    };
    selection.included = staged.iter().filter(|change| is_included(change)).cloned().collect();
    selection
}

/// Whether `new` would replace a member with the same name that may still be up. Only an operator can
/// request that. The old node then hands over its data, and the new one takes its name and partitions.
fn replaces_live_member(old: NodeId, new: NodeId, cx: &Shared) -> bool {
    replacement_of(old, cx).is_some_and(|(replacement, _)| replacement == new)
        && !is_gone(old, new, cx)
}

/// Whether the replacement of `old` by `new` was staged by an operator rather than by `new` itself.
fn is_replaced_by_operator(old: NodeId, new: NodeId, cx: &Shared) -> bool {
    replacement_of(old, cx)
        .is_some_and(|(replacement, staged_by)| replacement == new && staged_by != new)
}

/// The staged replacement for `old`, and the node that staged it.
fn replacement_of(old: NodeId, cx: &Shared) -> Option<(NodeId, NodeId)> {
    let staged = cx.facts.facts().staged.get(&(old, StageSlot::Membership))?;
    let Some(StagedChange::ReplaceBy(new)) = staged.change else { return None };
    Some((new, staged.at.1))
}

/// Whether member `old` is certainly gone, given that `new` claims its name. A brief suspicion is not
/// enough, unless `new` has the same address.
fn is_gone(old: NodeId, new: NodeId, cx: &Shared) -> bool {
    match cx.peers.suspected.get(&old) {
        Some(Suspicion::Down) => true,
        Some(Suspicion::Doubted) => {
            let address = cx.address_of(old);
            !address.is_empty() && address == cx.address_of(new)
        }
        None => false,
    }
}

fn name_conflict_warning(node: NodeId, member: NodeId, cx: &Shared) -> String {
    let (name, address) = (cx.name_of(member), cx.address_of(node));
    format!(
        "another node ({node}, {address}) asks to join as {name}, but {name} is up, or was a \
         moment ago, so the new node is left out. Give it another --name, or let it replace \
         {name}: `stator cluster replace {name} {node}`"
    )
}

/// Returns `(node, member)` pairs where `node` has not asked to join because the live `member` has its
/// name.
pub(super) fn name_conflicts(cx: &Shared) -> impl Iterator<Item = (NodeId, NodeId)> {
    let facts = cx.facts.facts();
    let ring = facts.ring.as_ref();
    let joining: BTreeSet<NodeId> = staging::joining(facts).collect();
    cx.peers.visitors(cx.now.instant).filter_map(move |node| {
        let (ring, fact) = (ring?, facts.nodes.get(&node)?);
        let namesake = ring.members.iter().find(|(_, member)| member.name == fact.name);
        let is_outside = !ring.members.contains_key(&node) && !ring.removed.contains(&node);
        namesake
            .filter(|_| is_outside && !joining.contains(&node))
            .map(|(&member, _)| (node, member))
    })
}

/// The running nodes whose request to join was discarded. [`name_conflicts`] has those with a member's name.
pub(super) fn discarded_joiners(cx: &Shared) -> impl Iterator<Item = NodeId> {
    let facts = cx.facts.facts();
    cx.peers.visitors(cx.now.instant).filter(move |node| {
        let (Some(ring), Some(fact)) = (&facts.ring, facts.nodes.get(node)) else { return false };
        let request = facts.staged.get(&(*node, StageSlot::Membership));
        request.is_some_and(|request| request.change.is_none())
            && !ring.members.contains_key(node)
            && !ring.removed.contains(node)
            && ring.members.values().all(|member| member.name != fact.name)
    })
}

/// Assesses the impact of declaring these nodes dead. Returns the nodes whose data would be lost, and
/// the reasons.
pub(super) fn assess_data_loss(
    dead: &BTreeSet<NodeId>,
    cx: &Shared,
) -> (BTreeSet<NodeId>, Vec<Danger>) {
    let mut give_up = BTreeSet::new();
    let mut dangers = Vec::new();
    for &node in dead.iter().filter(|node| cx.is_up(**node)) {
        let name = cx.name_of(node);
        give_up.insert(node);
        dangers.push(Danger::RunningNode { name });
    }
    let (holders, partitions) = sole_holders(dead, cx);
    if partitions > 0 {
        let names: Vec<String> = holders.iter().map(|&node| cx.name_of(node)).collect();
        give_up.extend(holders);
        dangers.push(Danger::OnlyCopies { partitions, names });
    }
    let partitions = count_lost_majorities(dead, cx);
    if partitions > 0 {
        give_up.extend(dead);
        dangers.push(Danger::LostMajority { partitions });
    }
    (give_up, dangers)
}

/// The partitions that would lose a majority of their owners. With one region, that needs no permission.
fn count_lost_majorities(dead: &BTreeSet<NodeId>, cx: &Shared) -> usize {
    let known_dead = cx.facts.facts().dead();
    let all_dead = dead | &known_dead;
    let ring = cx.facts.ring().filter(|ring| ring.has_several_regions());
    let is_lost = |owners: &&Vec<NodeId>| {
        cancel::is_mostly_dead(owners, &all_dead) && !cancel::is_mostly_dead(owners, &known_dead)
    };
    ring.map_or(0, |ring| ring.table.iter().filter(is_lost).count())
}

/// Finds the partitions whose only copies are on `dead` nodes. Returns the nodes holding them and the
/// partition count.
fn sole_holders(dead: &BTreeSet<NodeId>, cx: &Shared) -> (BTreeSet<NodeId>, usize) {
    let (mut holders, mut partitions) = (BTreeSet::new(), 0);
    let Some(ring) = cx.facts.ring() else { return (holders, partitions) };
    let known_dead = cx.facts.facts().dead();
    let all_dead = dead | &known_dead;
    let reports = reports(cx.facts.facts(), &all_dead);
    for partition in ring.partitions.all() {
        let mut copies = holders_of(ring, partition, cx);
        copies.retain(|node| !known_dead.contains(node));
        if let Some(change) = moving::active_transition(cx)
            && cancel::is_lost(change, partition, &reports)
        {
            // The old owners' copies may be stale.
            copies.retain(|node| ring.owns(*node, partition));
        }
        if !copies.is_empty() && copies.is_subset(dead) {
            partitions += 1;
            holders.extend(copies);
        }
    }
    (holders, partitions)
}

/// The nodes that have a copy of a partition: its owners, except those that have yet to pull it, and the
/// previous owners that have not handed it over.
fn holders_of(ring: &Ring, partition: Partition, cx: &Shared) -> BTreeSet<NodeId> {
    let facts = cx.facts.facts();
    let owners = ring.table[partition.index()].iter().copied();
    let Some((_, previous)) = facts.active_change() else { return owners.collect() };
    let Some(old_owners) = previous.table.get(partition.index()) else {
        return owners.collect();
    };
    if ring.cancellation.is_some() {
        // The previous owners have only partial copies.
        return owners.collect();
    }
    let progress_of = |node: &NodeId| {
        let progress = facts.nodes.get(node).map(|fact| &fact.progress);
        progress.filter(|progress| progress.ring == ring.version)
    };
    let has_pulled = |node: &NodeId| {
        old_owners.contains(node)
            || progress_of(node).is_some_and(|progress| progress.confirmed.contains(&partition))
    };
    let has_kept = |node: &&NodeId| {
        !progress_of(node).is_some_and(|progress| progress.handed_over.contains(&partition))
    };
    owners.filter(has_pulled).chain(old_owners.iter().filter(has_kept).copied()).collect()
}

fn joins(staged: &[Change]) -> impl Iterator<Item = (NodeId, &str)> {
    staged.iter().filter_map(|change| match &change.change {
        StagedChange::Join { name, .. } => Some((change.node, name.as_str())),
        _ => None,
    })
}

const fn is_departure(change: &Change) -> bool {
    matches!(
        change.change,
        StagedChange::Leave | StagedChange::RemoveDead | StagedChange::ReplaceBy(_)
    )
}
