//! Balances each place in the owner lists, since places differ in their work: the first owner proposes for strong
//! keys, leads collection and serves buckets with `n=1`.
//!
//! All owners store the whole partition, so a new order copies no data. A member with d replicas gets d / k of each of
//! the k places, rounded up or down. Places are filled one after the other, each by a flow of least cost from the
//! partitions to their remaining owners. Such a flow always exists: equal fractions for all remaining owners meet the
//! bounds, and so whole units do too.

use std::collections::BTreeMap;

use super::flow::{Lane, Network, Vertex};
use crate::identity::NodeId;

const SOURCE: Vertex = Vertex(0);
const SINK: Vertex = Vertex(1);
/// Carries the places that members get by rounding up.
const SPARE: Vertex = Vertex(2);
const FIRST_PARTITION: u32 = 3;

/// The cost of reordering a list that changes anyway, and one that would otherwise not move.
const REORDER_MOVING: i32 = 1;
const REORDER_SETTLED: i32 = 3;

/// Reorders the lists of `table`, which all have the same length. `before` is the table of the present ring.
pub(super) fn balance(table: &mut [Vec<NodeId>], before: &[Vec<NodeId>]) {
    let places = table.first().map_or(0, Vec::len);
    // The last place gets the owners that are left.
    for place in 0..places.saturating_sub(1) {
        for (partition, node) in fill(table, before, place) {
            let list = &mut table[partition];
            if let Some(from) = list.iter().position(|&owner| owner == node) {
                list.swap(place, from);
            }
        }
    }
}

/// Chooses each partition's owner for `place`, among those at this place or behind it.
fn fill(table: &[Vec<NodeId>], before: &[Vec<NodeId>], place: usize) -> Vec<(usize, NodeId)> {
    let mut remaining: BTreeMap<NodeId, u32> = BTreeMap::new();
    for &node in table.iter().flat_map(|list| &list[place..]) {
        *remaining.entry(node).or_default() += 1;
    }
    let nodes: Vec<NodeId> = remaining.keys().copied().collect();
    let (partitions, open_places) = (table.len() as u32, (table[0].len() - place) as u32);
    let first_member = FIRST_PARTITION + partitions;
    let member =
        |node: NodeId| Vertex(first_member + nodes.partition_point(|&other| other < node) as u32);

    let mut network = Network::new(first_member as usize + nodes.len(), SOURCE, SINK);
    let mut spare = partitions;
    for (&node, &count) in &remaining {
        network.add(member(node), SINK, Lane::free(count / open_places));
        network.add(member(node), SPARE, Lane::free(u32::from(count % open_places > 0)));
        spare -= count / open_places;
    }
    network.add(SPARE, SINK, Lane::free(spare));
    for (vertex, (list, old)) in (FIRST_PARTITION..).map(Vertex).zip(table.iter().zip(before)) {
        network.add(SOURCE, vertex, Lane::free(1));
        network.add(vertex, member(list[place]), Lane::free(1));
        let cost = if list == old { REORDER_SETTLED } else { REORDER_MOVING };
        for &node in &list[place + 1..] {
            network.add(vertex, member(node), Lane { capacity: 1, cost });
        }
    }
    let placed = network.push_up_to(partitions.into());
    debug_assert_eq!(placed, u64::from(partitions), "every partition has an owner for the place");

    let choice = |(from, to): (Vertex, Vertex)| {
        let node = nodes[to.0.checked_sub(first_member)? as usize];
        Some(((from.0 - FIRST_PARTITION) as usize, node))
    };
    network.carrying().filter_map(choice).collect()
}
