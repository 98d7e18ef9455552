//! Plans the next ring (section 6.2 of the paper, strategy 3; safety rule 14, planning).
//!
//! The steps: apply the staged changes to the list of members (`changes`), compute each member's ideal
//! number of replicas (`ideals`), assign the partitions to members with the fewest moves (`assign`), and
//! order each partition's replicas (`order`, `positions`). The goals, most important first: distinct nodes, distinct
//! zones, balance within one partition of the ideal, few moves, even shards. A staged rebalance swaps the last two.
//! All steps but the first run once for each region (rule 32).

use std::collections::BTreeSet;

use super::assign::{AssignInput, Priority, assign};
use super::changes::{PlannedMembers, apply_changes};
use super::input::PlanInput;
use super::order::{OwnerChange, OwnerDraft, draft_owners, zones_of};
use super::positions;
use super::warnings::{cluster_warnings, fewer_replicas_danger, region_warnings, shard_warnings};
use crate::identity::NodeId;
use crate::lifecycle::Databases;
use crate::ring::{
    Danger, MAX_REPLICAS, Member, Ring, RingCache, RingVersion, ShardCounts, StagedChange,
};
use crate::token::Partition;

/// A staged change, and the node that it applies to.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub node: NodeId,
    pub change: StagedChange,
}

/// One replica that moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub partition: Partition,
    /// The node that gets a new replica.
    pub to: NodeId,
    /// The node that loses its replica, or `None` if the partition gains one.
    pub from: Option<NodeId>,
}

/// The effect of committing the staged changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The next ring.
    pub ring: Ring,
    pub changes: Vec<Change>,
    pub moves: Vec<Move>,
    /// Warnings for the operator to read before committing, such as zones that give no protection.
    pub warnings: Vec<String>,
    pub dangers: Vec<Danger>,
    /// Members whose removal would lose data. The commit must list them explicitly.
    pub give_up: BTreeSet<NodeId>,
}

impl Plan {
    pub const fn version(&self) -> RingVersion {
        self.ring.version
    }
}

/// Why staged changes can't be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// Two members would have the same name.
    #[error(
        "two members would be called {0}: names must differ, start one of them with another --name"
    )]
    DuplicateName(String),
    /// The change applies to a non-member, or is a join of an existing member.
    #[error("{0}")]
    InvalidChange(String),
    /// Buckets have a default quorum above the new number of replicas.
    #[error(
        "replicas can't be lowered to {replicas}, since these quorums could no longer be met: {}. Lower them with `stator \
         bucket set`, or drop the change with `stator cluster discard`",
        quorums.join(", ")
    )]
    QuorumTooHigh { replicas: u8, quorums: Vec<String> },
    /// No member would be left.
    #[error("no member would be left: a cluster's last node can't leave it")]
    NoMembers,
    /// A node without a region joins a ring that has several.
    #[error(
        "{0} asks to join without a region, but the cluster would have several: start it again with --region"
    )]
    MissingRegion(String),
    #[error(
        "{new} can't replace {old}, which is in another region: start it with the same --region, or let it join and {old} leave"
    )]
    ReplacementInOtherRegion { old: String, new: String },
    #[error(
        "{regions} regions with {replicas} replicas each would give a partition more than {MAX_REPLICAS} owners: lower `stator cluster replicas`, or check the nodes' --region"
    )]
    TooManyOwners { regions: usize, replicas: u8 },
    /// No region would serve requests during the change.
    #[error(
        "no region would have all data both before and after this change: let the new region join first, and the old one leave afterwards"
    )]
    NoRegionStays,
    /// Buckets wait for more regions than the ring would have.
    #[error(
        "too few regions would be left for {}. Lower that with `stator bucket set`, or drop the change with `stator cluster discard`",
        quorums.join(", ")
    )]
    TooFewRegions { quorums: Vec<String> },
}

/// Like [`plan_with_shards`], but assumes one shard per node.
pub fn plan(ring: &Ring, changes: &[Change]) -> Result<Plan, PlanError> {
    plan_with_shards(&ShardCounts::default(), ring, changes)
}

/// Plans the ring that follows `ring` with these `changes`.
///
/// The result depends only on the arguments, so nodes with the same state compute the same plan. Fails if any
/// change can't be applied.
pub fn plan_with_shards(
    shards: &ShardCounts,
    ring: &Ring,
    changes: &[Change],
) -> Result<Plan, PlanError> {
    let membership = apply_changes(ring, changes)?;
    let is_rebalance =
        changes.iter().any(|change| matches!(change.change, StagedChange::Rebalance(_)));
    let priority = if is_rebalance { Priority::EvenShards } else { Priority::FewestMoves };
    let (mut table, mut moves, mut warnings) =
        (vec![Vec::new(); ring.table.len()], Vec::new(), Vec::new());
    let has_several_regions = membership.regions.len() > 1;
    let with_region = |name: &str, warning: String| {
        if has_several_regions { format!("in the region {name}, {warning}") } else { warning }
    };
    for region in &membership.regions {
        let part = plan_region(
            shards,
            &ring.restricted_to(region),
            &membership.restricted_to(region),
            priority,
        );
        for (owners, local_owners) in table.iter_mut().zip(part.table) {
            owners.extend(local_owners);
        }
        moves.extend(part.moves);
        warnings
            .extend(part.warnings.into_iter().map(|warning| with_region(&region.name, warning)));
    }
    if is_rebalance && changes.len() == 1 && table == ring.table && ring.cancellation.is_none() {
        warnings.push(
            "the ring is balanced already, so this changes nothing: drop it with `stator cluster discard`"
                .to_owned(),
        );
    }
    warnings.extend(membership.rejoined.iter().map(|name| {
        format!(
            "this replaces {name} with an empty node: data that only the old one has will be lost, \
             and if the old {name} is still running, it is shut out for good"
        )
    }));
    warnings.extend(membership.zone_heirs.iter().map(|node| {
        let Member { name, zone, .. } = &membership.members[node];
        format!("{name} has no --zone, so it takes the zone {zone} of the node that it replaces")
    }));
    let next = Ring {
        cluster: ring.cluster,
        version: ring.version.next(),
        replicas: membership.replicas,
        replica_history: ring.history_with(membership.replicas),
        partitions: ring.partitions,
        regions: membership.regions,
        members: membership.members,
        removed: membership.removed,
        dead: membership.dead,
        forced: ring.forced.clone(),
        cancellation: None,
        reinstated: ring.reinstated,
        awaits_members: false,
        converted: Databases::default(),
        strong_databases: ring.strong_databases,
        table,
        cache: RingCache::default(),
    };
    warnings.extend(cluster_warnings(ring, &next));
    for (region, part) in next.regions.iter().zip(next.region_rings()) {
        let shard_warnings = shard_warnings(part, shards, priority).into_iter();
        warnings.extend(shard_warnings.map(|warning| with_region(&region.name, warning)));
    }
    let dangers = fewer_replicas_danger(ring, &next).into_iter().collect();
    Ok(Plan {
        ring: next,
        changes: changes.to_vec(),
        moves,
        warnings,
        dangers,
        give_up: BTreeSet::new(),
    })
}

/// One region's part of a plan.
struct RegionPlan {
    table: Vec<Vec<NodeId>>,
    moves: Vec<Move>,
    warnings: Vec<String>,
}

/// Assigns the partitions to the members of one region. `ring` has only its current members.
fn plan_region(
    shards: &ShardCounts,
    ring: &Ring,
    membership: &PlannedMembers,
    priority: Priority,
) -> RegionPlan {
    let input = PlanInput::new(ring, membership);
    let PlanInput { sites, ideals, holders, demand, .. } = &input;
    let shard_counts: Vec<u8> = sites.iter().map(|site| shards.get(site.node)).collect();
    let assignment =
        assign(AssignInput { sites, ideals, holders, shards: &shard_counts }, *demand, priority);
    let drafts = order_owners(ring, membership, &input, &assignment);
    let moves = drafts.iter().flat_map(|draft| draft.moves.iter().cloned()).collect();
    let mut table: Vec<Vec<NodeId>> = drafts.into_iter().map(|draft| draft.owners).collect();
    positions::balance(&mut table, &ring.table);
    debug_assert!(
        table.iter().all(|owners| {
            let members: BTreeSet<_> =
                owners.iter().filter(|node| membership.members.contains_key(node)).collect();
            members.len() == owners.len() && owners.len() as u64 == demand.replicas
        }),
        "each partition has all its replicas, on distinct members"
    );
    RegionPlan { table, moves, warnings: region_warnings(membership.replicas, &input) }
}

/// Orders the holders of each partition, and records which replicas moved.
fn order_owners(
    ring: &Ring,
    membership: &PlannedMembers,
    input: &PlanInput,
    assignment: &[Vec<usize>],
) -> Vec<OwnerDraft> {
    let zones = zones_of(&ring.members, &membership.members);
    let mut drafts = Vec::with_capacity(assignment.len());
    for (partition, holders) in ring.partitions.all().zip(assignment) {
        let after: BTreeSet<NodeId> = holders.iter().map(|site| input.sites[*site].node).collect();
        let change =
            OwnerChange { partition, before: &ring.table[partition.index()], after: &after };
        drafts.push(draft_owners(change, &membership.replaced, &zones));
    }
    drafts
}

#[cfg(test)]
mod tests;
