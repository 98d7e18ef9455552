//! How many more node or zone failures the cluster can survive, as seen by one node.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::identity::NodeId;
use stator_core::protocol::status::ShardStatus;
use stator_core::ring::view::View;
use stator_core::ring::{Copies, Member, Ring, Tolerance, tolerance};
use stator_core::token::Partition;

/// How many failures the cluster can tolerate while every partition keeps enough in-sync replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultTolerance {
    /// How many failures can be tolerated without losing a partition's last replica.
    pub data: Tolerance,
    /// How many failures can be tolerated without losing a majority. Strong keys need one of all owners, and
    /// requests with the default quorum need one in this node's region to avoid fallbacks.
    pub quorum: Tolerance,
    /// The number of this node's partitions with too few in-sync replicas.
    pub under_replicated: usize,
}

impl FaultTolerance {
    /// Computes the tolerance from the newest ring and this node's knowledge of the replicas.
    pub fn new(ring: &Ring, view: &View, shards: &ShardStatus) -> Self {
        // Two regions may use the same names for zones.
        let zone = |(&node, member): (&NodeId, &Member)| {
            (node, format!("{}/{}", member.region.0, member.zone))
        };
        let zones: BTreeMap<NodeId, String> = ring.members.iter().map(zone).collect();
        let copies = |counts: fn(&View, NodeId) -> bool| {
            let zones = &zones;
            ring.partitions.all().map(move |partition| {
                let in_sync = in_sync_replicas(ring, view, shards, partition).into_iter();
                let zones = in_sync
                    .filter(|&node| counts(view, node))
                    .filter_map(|node| Some(&**zones.get(&node)?));
                // While a partition moves, requests need a quorum of the owners that serve reads.
                let owners =
                    &view.placement(ring, partition, None).read_ring.table[partition.index()];
                Copies {
                    zones: zones.collect(),
                    target: owners.iter().filter(|&&node| counts(view, node)).count(),
                }
            })
        };
        let mut quorum =
            tolerance(copies(|view, node| !view.is_in_other_region(node)), ring.replicas / 2 + 1);
        if ring.has_several_regions() {
            let overall = tolerance(copies(|_, _| true), ring.target_replicas() as u8 / 2 + 1);
            quorum = if view.is_in_service(view.region) { quorum.min(overall) } else { overall };
        }
        let local_partitions = shards.partitions.keys();
        let under_replicated = local_partitions.filter(|&&partition| {
            in_sync_replicas(ring, view, shards, partition).len()
                < ring.table[partition.index()].len()
        });
        Self {
            data: tolerance(copies(|_, _| true), 1),
            quorum,
            under_replicated: under_replicated.count(),
        }
    }
}

/// The nodes with a complete copy of a partition, as far as this node knows. These are the owners that serve
/// reads, except those that are down or still catching up, and this node while it is being refilled.
///
/// For a partition that it doesn't own, a node knows only the owners and which of them are down.
pub fn in_sync_replicas(
    ring: &Ring,
    view: &View,
    shards: &ShardStatus,
    partition: Partition,
) -> BTreeSet<NodeId> {
    let is_in_sync = |&node: &NodeId| {
        if node == view.me {
            return shards.partitions.get(&partition).is_some_and(|status| status.is_readable);
        }
        let is_behind =
            shards.lagging_owners.get(&partition).is_some_and(|nodes| nodes.contains(&node));
        !is_behind && !view.suspected.contains_key(&node) && !view.dead.contains(&node)
    };
    let read_ring = view.placement(ring, partition, None).read_ring;
    read_ring.table[partition.index()].iter().copied().filter(is_in_sync).collect()
}
