//! A simple reference solver for the minimum number of moves. It adds one replica at a time along the
//! cheapest path of exchanges (Bellman-Ford), filling the integer parts of the ideals first. Slow, so only
//! for small rings.

use std::collections::{BTreeMap, BTreeSet};

use super::bounds::{TOLERANCE, ideals, replica_count};
use crate::identity::NodeId;
use crate::ring::Ring;

#[derive(Clone, Copy)]
struct Arc {
    from: usize,
    to: usize,
    capacity: usize,
    cost: i64,
}

/// The fewest moves from `before` to any table for the members of `after` that follows rule 14 (planning).
pub(super) fn fewest_moves(before: &Ring, after: &Ring) -> usize {
    let mut arcs = Vec::new();
    let mut names: BTreeMap<String, usize> = BTreeMap::new();
    let mut vertex = |name: String| {
        let next = names.len();
        *names.entry(name).or_insert(next)
    };
    let (source, sink) = (vertex("source".into()), vertex("sink".into()));
    let mut add = |from, to, capacity, cost| {
        arcs.push(Arc { from, to, capacity, cost });
        arcs.push(Arc { from: to, to: from, capacity: 0, cost: -cost });
    };
    let replica_count = replica_count(after);
    let zones: BTreeSet<&str> = after.members.values().map(|member| &*member.zone).collect();
    let spread = zones.len().min(replica_count);
    for (partition, old) in before.table.iter().enumerate() {
        let start = vertex(format!("partition {partition}"));
        let sharing = vertex(format!("more of {partition}"));
        add(source, start, replica_count, 0);
        add(start, sharing, replica_count - spread, 0);
        for zone in &zones {
            let zone_vertex = vertex(format!("{partition} in {zone}"));
            add(start, zone_vertex, 1, 0);
            add(sharing, zone_vertex, replica_count, 0);
        }
        for (node, member) in &after.members {
            let zone_vertex = vertex(format!("{partition} in {}", member.zone));
            let cost = i64::from(!old.contains(node));
            add(zone_vertex, vertex(format!("member {node}")), 1, cost);
        }
    }
    // Replicas beyond the integer parts carry a large penalty, so that they are placed last.
    let penalty = 1_000_000;
    let ideals: BTreeMap<NodeId, f64> = ideals(after);
    let mut floors = 0;
    for (node, ideal) in &ideals {
        let floor = (ideal + TOLERANCE).floor();
        floors += floor as usize;
        let member = vertex(format!("member {node}"));
        add(member, sink, floor as usize, 0);
        add(member, sink, usize::from(ideal - floor > TOLERANCE), penalty);
    }
    let total = replica_count * after.table.len();
    let mut cost = 0;
    for _ in 0..total {
        cost += push(&mut arcs, names.len(), source, sink);
    }
    let penalized_units = i64::try_from(total - floors).expect("small rings");
    usize::try_from(cost - penalty * penalized_units).expect("costs are non-negative")
}

/// Pushes one unit along a cheapest path. Returns the cost.
fn push(arcs: &mut [Arc], vertices: usize, source: usize, sink: usize) -> i64 {
    let mut best: Vec<Option<(i64, usize)>> = vec![None; vertices];
    best[source] = Some((0, usize::MAX));
    let mut changed = true;
    while changed {
        changed = false;
        for (index, arc) in arcs.iter().enumerate().filter(|(_, arc)| arc.capacity > 0) {
            let Some((distance, _)) = best[arc.from] else { continue };
            if best[arc.to].is_none_or(|(best_distance, _)| distance + arc.cost < best_distance) {
                best[arc.to] = Some((distance + arc.cost, index));
                changed = true;
            }
        }
    }
    let (cost, _) = best[sink].expect("every replica can be placed");
    let mut vertex = sink;
    while let Some((_, index)) = best[vertex].filter(|_| vertex != source) {
        arcs[index].capacity -= 1;
        arcs[index ^ 1].capacity += 1;
        vertex = arcs[index].from;
    }
    cost
}
