//! The losses that the cluster can survive, as one node sees it: how many more nodes or zones may be
//! lost.

use std::collections::BTreeSet;

use stator_core::identity::NodeId;
use stator_core::protocol::status::ShardStatus;
use stator_core::ring::view::View;
use stator_core::ring::{Copies, Ring, Tolerance, tolerance};
use stator_core::token::Partition;

/// The losses after which each partition still has enough copies that are in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endurance {
    /// One copy is enough.
    pub(crate) data: Tolerance,
    /// A majority is needed: then reads and writes with the default quorum need no fallbacks.
    pub(crate) quorum: Tolerance,
    /// Partitions of this node that have fewer copies in sync than they should.
    pub(crate) under_replicated: usize,
}

impl Endurance {
    /// Judges by the newest ring, and by what this node knows of all copies.
    pub(crate) fn of(ring: &Ring, view: &View, shards: &ShardStatus) -> Self {
        let copies =
            || ring.partitions.all().map(|partition| copies(ring, view, shards, partition));
        let own = shards.partitions.keys();
        let lacking = own.filter(|&&partition| {
            in_sync(ring, view, shards, partition).len() < ring.table[partition.index()].len()
        });
        Self {
            data: tolerance(copies(), 1),
            quorum: tolerance(copies(), ring.replicas / 2 + 1),
            under_replicated: lacking.count(),
        }
    }
}

fn copies<'a>(
    ring: &'a Ring,
    view: &View,
    shards: &ShardStatus,
    partition: Partition,
) -> Copies<'a> {
    let nodes = in_sync(ring, view, shards, partition);
    let zones = nodes.iter().filter_map(|node| Some(ring.members.get(node)?.zone.as_str()));
    // While a partition moves, requests need a quorum of the owners that reads go to.
    let readable = view.placement(ring, partition, None).read_ring;
    Copies { zones: zones.collect(), target: readable.table[partition.index()].len() }
}

/// The nodes that have all of a partition, as far as this node knows: the owners that reads go to,
/// except nodes that are down, nodes that were away and have not caught up, and this node while it is
/// being refilled.
///
/// Of a partition that it does not own, a node knows only the owners and which of them are down.
pub(crate) fn in_sync(
    ring: &Ring,
    view: &View,
    shards: &ShardStatus,
    partition: Partition,
) -> BTreeSet<NodeId> {
    let has = |&node: &NodeId| {
        if node == view.me {
            return shards.partitions.get(&partition).is_some_and(|own| own.is_readable);
        }
        let is_behind =
            shards.lagging_owners.get(&partition).is_some_and(|them| them.contains(&node));
        !is_behind && !view.suspected.contains_key(&node) && !view.dead.contains(&node)
    };
    let readable = view.placement(ring, partition, None).read_ring;
    readable.table[partition.index()].iter().copied().filter(has).collect()
}
