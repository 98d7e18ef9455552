//! The fixed order of members from which a partition's fallbacks are chosen (section 4.6 of the paper).
//!
//! In the paper, hints go to the nodes that follow the primaries on the ring. Here, partitions are placed by
//! a planner rather than by position, so each partition orders the nodes by a hash of partition and node. The
//! order alternates between zones, starting with the zones that hold the fewest of the partition's replicas,
//! so that a zone outage never takes out all fallbacks. Joins and departures never change the relative order
//! of two members in the same zone.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::rendezvous;
use crate::identity::NodeId;
use crate::ring::Ring;
use crate::token::Partition;

/// Each partition's fallback order, computed lazily and cached, since every request needs one.
#[derive(Default)]
pub(super) struct Walks(OnceLock<Box<[Walk]>>);

type Walk = OnceLock<Box<[NodeId]>>;

impl Walks {
    /// Up to `2n` non-owners, in the partition's fallback order. All owners are excluded, even if a bucket
    /// uses only some of them.
    pub(super) fn fallbacks<'a>(
        &'a self,
        ring: &Ring,
        partition: Partition,
        n: u8,
    ) -> &'a [NodeId] {
        let empty_cache = || ring.table.iter().map(|_| Walk::new()).collect();
        let walk = self.0.get_or_init(empty_cache)[partition.index()].get_or_init(|| {
            let mut walk = walk(ring, partition);
            walk.truncate(2 * usize::from(ring.replicas));
            walk.into()
        });
        &walk[..walk.len().min(2 * usize::from(n))]
    }
}

/// All members that are not replicas of the partition, in the partition's order.
fn walk(ring: &Ring, partition: Partition) -> Vec<NodeId> {
    let replicas = &ring.table[partition.index()];
    let mut zone_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for member in replicas.iter().filter_map(|node| ring.members.get(node)) {
        *zone_counts.entry(&member.zone).or_default() += 1;
    }
    let mut others: Vec<(u64, NodeId, &str)> = ring
        .members
        .iter()
        .filter(|(node, _)| !replicas.contains(node))
        .map(|(node, member)| (rendezvous::rank(partition, *node), *node, member.zone.as_str()))
        .collect();
    others.sort_unstable();
    let mut walk: Vec<(usize, NodeId)> = others
        .into_iter()
        .map(|(_, node, zone)| {
            let count = zone_counts.entry(zone).or_default();
            *count += 1;
            (*count, node)
        })
        .collect();
    // The sort is stable, so nodes keep their hash order within each pass over the zones.
    walk.sort_by_key(|(round, _)| *round);
    walk.into_iter().map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests;
