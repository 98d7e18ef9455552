//! How evenly a ring loads the shards of its members.

use std::collections::BTreeMap;

use super::Ring;
use crate::identity::NodeId;

/// The shard count of each node. Unknown nodes are assumed to have one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardCounts(BTreeMap<NodeId, u8>);

impl ShardCounts {
    pub fn get(&self, node: NodeId) -> u8 {
        self.0.get(&node).map_or(1, |&shards| shards.max(1))
    }
}

impl FromIterator<(NodeId, u8)> for ShardCounts {
    fn from_iter<I: IntoIterator<Item = (NodeId, u8)>>(counts: I) -> Self {
        Self(counts.into_iter().collect())
    }
}

/// The fraction of total shard capacity in use once the busiest shard is saturated, assuming equal load on
/// all partitions. Each member's shards are measured against that member's weighted share.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ShardUtilization {
    pub actual: f64,
    /// The utilization if every member's partitions were spread evenly over its shards. Only more partitions
    /// can raise it.
    pub attainable: f64,
}

impl ShardUtilization {
    pub fn compute(ring: &Ring, shards: &ShardCounts) -> Self {
        let empty_load = |&node: &NodeId| (node, vec![0_u32; shards.get(node).into()]);
        let mut loads: BTreeMap<NodeId, Vec<u32>> = ring.members.keys().map(empty_load).collect();
        for (partition, owners) in ring.partitions.all().zip(&ring.table) {
            for &owner in owners {
                if let Some(load) = loads.get_mut(&owner) {
                    load[usize::from(partition.shard(shards.get(owner)))] += 1;
                }
            }
        }
        let ideals = super::input::PlanInput::from_ring(ring).ideals;
        let mut result = Self { actual: 1.0, attainable: 1.0 };
        for (load, ideal) in loads.values().zip(ideals) {
            let count = load.len() as u32;
            let (busiest, owned) =
                (load.iter().copied().max().unwrap_or(0), load.iter().sum::<u32>());
            let utilization = |busiest: u32| ideal.as_f64() / f64::from(count * busiest.max(1));
            result.actual = result.actual.min(utilization(busiest));
            result.attainable = result.attainable.min(utilization(owned.div_ceil(count)));
        }
        result
    }
}
