//! Balances each position in the owner lists, since positions differ in load: the first owner proposes for
//! strong keys, leads collection and serves buckets with `n=1`.
//!
//! All owners store the whole partition, so reordering copies no data. A member with d replicas gets each of
//! the k positions d / k times, rounded up or down. Positions are filled in order, each by a min-cost flow
//! from the partitions to their remaining owners. Such a flow always exists: equal fractions for all
//! remaining owners meet the bounds, so an integral flow does too.

use std::collections::BTreeMap;

use super::flow::{EdgeSpec, Network, Vertex};
use crate::identity::NodeId;

const SOURCE: Vertex = Vertex(0);
const SINK: Vertex = Vertex(1);
/// Carries the positions that members get by rounding up.
const SPARE: Vertex = Vertex(2);
const FIRST_PARTITION: u32 = 3;

/// The cost of reordering a list that changes anyway.
const REORDER_MOVING_COST: i32 = 1;
/// The cost of reordering a list that would otherwise stay unchanged.
const REORDER_SETTLED_COST: i32 = 3;

/// Reorders the lists of `table`, which all have the same length. `old_table` belongs to the current ring.
pub(super) fn balance(table: &mut [Vec<NodeId>], old_table: &[Vec<NodeId>]) {
    let positions = table.first().map_or(0, Vec::len);
    // The last position gets the remaining owners.
    for position in 0..positions.saturating_sub(1) {
        for (partition, node) in fill(table, old_table, position) {
            let owners = &mut table[partition];
            let from = owners.iter().position(|&owner| owner == node);
            owners.swap(position, from.expect("the flow chooses one of the owners"));
        }
    }
}

/// Chooses each partition's owner for `position`, among the owners at or after it.
fn fill(table: &[Vec<NodeId>], old_table: &[Vec<NodeId>], position: usize) -> Vec<(usize, NodeId)> {
    let mut remaining: BTreeMap<NodeId, u32> = BTreeMap::new();
    for &node in table.iter().flat_map(|owners| &owners[position..]) {
        *remaining.entry(node).or_default() += 1;
    }
    let nodes: Vec<NodeId> = remaining.keys().copied().collect();
    let (partitions, open_positions) = (table.len() as u32, (table[0].len() - position) as u32);
    let first_member = FIRST_PARTITION + partitions;
    let member_vertex =
        |node: NodeId| Vertex(first_member + nodes.partition_point(|&other| other < node) as u32);

    let mut network = Network::new(first_member as usize + nodes.len(), SOURCE, SINK);
    let mut spare = partitions;
    for (&node, &count) in &remaining {
        network.add(member_vertex(node), SINK, EdgeSpec::free(count / open_positions));
        network.add(
            member_vertex(node),
            SPARE,
            EdgeSpec::free(u32::from(count % open_positions > 0)),
        );
        spare -= count / open_positions;
    }
    network.add(SPARE, SINK, EdgeSpec::free(spare));
    for (vertex, (owners, old)) in (FIRST_PARTITION..).map(Vertex).zip(table.iter().zip(old_table))
    {
        network.add(SOURCE, vertex, EdgeSpec::free(1));
        network.add(vertex, member_vertex(owners[position]), EdgeSpec::free(1));
        let cost = if owners == old { REORDER_SETTLED_COST } else { REORDER_MOVING_COST };
        for &node in &owners[position + 1..] {
            network.add(vertex, member_vertex(node), EdgeSpec { capacity: 1, cost });
        }
    }
    let placed = network.push_up_to(partitions.into());
    debug_assert_eq!(
        placed,
        u64::from(partitions),
        "every partition has an owner for the position"
    );

    let to_assignment = |(from, to): (Vertex, Vertex)| {
        let node = nodes[to.0.checked_sub(first_member)? as usize];
        Some(((from.0 - FIRST_PARTITION) as usize, node))
    };
    network.edges_with_flow().filter_map(to_assignment).collect()
}
