//! Plans the next ring (the paper, 6.2, strategy 3; rule 14, planning).
//!
//! The steps: apply the staged changes to the list of members (`changes`), compute each member's ideal
//! number of replicas (`ideals`), assign the partitions to members with the fewest moves (`assign`), and
//! order each partition's replicas (`order`, `places`). The goals, most important first: distinct nodes, distinct
//! zones, balance within one partition of the ideal, few moves, even shards. A staged rebalance swaps the last two.

use std::collections::BTreeSet;

use super::assign::{Before, Priority, assign};
use super::changes::{Membership, take_in};
use super::grounds::Grounds;
use super::order::{Draft, Shift, draft, zones_of};
use super::places;
use super::warnings::{fewer_replicas, shard_warnings, warnings};
use crate::identity::NodeId;
use crate::ring::{Ring, RingVersion, ShardCounts, StagedChange, Walks};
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
    /// The node that gives its replica up in return; none if the partition gains a replica.
    pub from: Option<NodeId>,
}

/// What a commit of the staged changes would do.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The next ring.
    pub ring: Ring,
    pub changes: Vec<Change>,
    pub moves: Vec<Move>,
    /// What the operator should know before the commit, such as zones that protect nothing. Texts that
    /// begin with `DANGER` come first.
    pub warnings: Vec<String>,
    /// Members whose removal would lose data. A commit has to name them.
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
    /// A change for a node that is not a member, or a join of a node that is one.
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
}

/// [`plan_for`] nodes with one shard each.
pub fn plan(ring: &Ring, changes: &[Change]) -> Result<Plan, PlanError> {
    plan_for(&ShardCounts::default(), ring, changes)
}

/// Plans the ring that follows `ring` with these `changes`.
///
/// The result depends only on the arguments, so nodes that know the same make the same plan. If one change
/// can't be applied, the result is an error.
pub fn plan_for(shards: &ShardCounts, ring: &Ring, changes: &[Change]) -> Result<Plan, PlanError> {
    let membership = take_in(ring, changes)?;
    let grounds = Grounds::new(ring, &membership);
    let Grounds { sites, ideals, holders, demand, .. } = &grounds;
    let counts: Vec<u8> = sites.iter().map(|site| shards.of(site.node)).collect();
    let rebalances =
        changes.iter().any(|change| matches!(change.change, StagedChange::Rebalance(_)));
    let priority = if rebalances { Priority::EvenShards } else { Priority::FewestMoves };
    let assigned = assign(Before { sites, ideals, holders, shards: &counts }, *demand, priority);
    let drafts = order(ring, &membership, &grounds, &assigned);
    let moves = drafts.iter().flat_map(|draft| draft.moves.iter().cloned()).collect();
    let mut table: Vec<Vec<NodeId>> = drafts.into_iter().map(|draft| draft.list).collect();
    places::balance(&mut table, &ring.table);
    let mut warnings = warnings(&membership.members, membership.replicas, &grounds);
    warnings.extend(fewer_replicas(ring.replicas, membership.replicas));
    if rebalances && changes.len() == 1 && table == ring.table {
        warnings.push(
            "the ring is balanced already, so this changes nothing: drop it with `stator cluster discard`"
                .to_owned(),
        );
    }
    warnings.extend(membership.returned.iter().map(|name| {
        format!(
            "this replaces {name} with an empty node: data that only the old one has will be lost, \
             and if the old {name} is still running, it is shut out for good"
        )
    }));
    let ring = Ring {
        cluster: ring.cluster,
        version: ring.version.next(),
        replicas: membership.replicas,
        replica_history: ring.history_with(membership.replicas),
        partitions: ring.partitions,
        members: membership.members,
        removed: membership.removed,
        dead: membership.dead,
        forced: ring.forced.clone(),
        strong_databases: ring.strong_databases,
        table,
        walks: Walks::default(),
    };
    warnings.extend(shard_warnings(&ring, shards, priority));
    Ok(Plan { ring, changes: changes.to_vec(), moves, warnings, give_up: BTreeSet::new() })
}

/// Orders the holders of each partition, and records which replicas moved.
fn order(
    ring: &Ring,
    membership: &Membership,
    grounds: &Grounds,
    assigned: &[Vec<usize>],
) -> Vec<Draft> {
    let zones = zones_of(&ring.members, &membership.members);
    let mut drafts = Vec::with_capacity(assigned.len());
    for (partition, holders) in ring.partitions.all().zip(assigned) {
        let after: BTreeSet<NodeId> =
            holders.iter().map(|site| grounds.sites[*site].node).collect();
        let shift = Shift { partition, before: &ring.table[partition.index()], after: &after };
        drafts.push(draft(shift, &membership.replaced, &zones));
    }
    drafts
}

#[cfg(test)]
mod tests;
