//! Proves that a plan has the fewest possible moves, for rings of any size, by showing that no chain of
//! replica exchanges would save a move.
//!
//! A flow has minimum cost if and only if its residual network has no negative cycle (Klein, 1967), which
//! Bellman-Ford can detect. This module builds the residual network from the finished table and safety rule
//! 14 (planning) alone, without the planner's network. In any valid table, all source and sink edges are
//! saturated, so no cycle uses them. Replicas can only be exchanged between members, between zones, and with
//! members whose ideal may be rounded up.

use std::collections::{BTreeMap, BTreeSet};

use super::bounds::{TOLERANCE, ideals, owned_partitions, replica_count};
use crate::identity::NodeId;
use crate::ring::Ring;

struct Arc {
    from: usize,
    to: usize,
    cost: i64,
}

/// The residual network: where each replica could go instead, and the cost.
struct ResidualNetwork<'a> {
    ring: &'a Ring,
    zones: Vec<&'a str>,
    nodes: BTreeMap<NodeId, usize>,
    arcs: Vec<Arc>,
}

/// The vertex for the replicas gained by rounding ideals up.
const SPARE: usize = 0;

/// Whether `after` needs the fewest moves from `before` of any table that has the same members and satisfies
/// safety rule 14.
pub(super) fn has_minimal_moves(before: &Ring, after: &Ring) -> bool {
    let zones: BTreeSet<&str> = after.members.values().map(|member| &*member.zone).collect();
    let mut network = ResidualNetwork {
        ring: after,
        zones: zones.into_iter().collect(),
        nodes: after.members.keys().copied().zip(SPARE + 1..).collect(),
        arcs: Vec::new(),
    };
    for (node, ideal) in ideals(after) {
        network.add_spare(node, ideal);
    }
    for (partition, old) in before.table.iter().enumerate() {
        network.add_partition(partition, old);
    }
    !network.has_negative_cycle()
}

impl ResidualNetwork<'_> {
    fn add(&mut self, from: usize, to: usize, cost: i64) {
        self.arcs.push(Arc { from, to, cost });
    }

    fn add_spare(&mut self, node: NodeId, ideal: f64) {
        let floor = (ideal + TOLERANCE).floor();
        if ideal - floor <= TOLERANCE {
            return;
        }
        let vertex = self.nodes[&node];
        if owned_partitions(self.ring, node) as f64 > floor {
            self.add(SPARE, vertex, 0);
        } else {
            self.add(vertex, SPARE, 0);
        }
    }

    /// Adds a partition's vertices: one for itself, one for replicas that may share a zone, and one for
    /// each zone.
    fn add_partition(&mut self, partition: usize, old: &[NodeId]) {
        let start = SPARE + 1 + self.nodes.len() + partition * (2 + self.zones.len());
        let (sharing, first_zone) = (start + 1, start + 2);
        let ring = self.ring;
        let holders = &ring.table[partition];
        let max_shared = replica_count(ring).saturating_sub(self.zones.len());
        let mut shared = 0;
        for zone in 0..self.zones.len() {
            let zone_vertex = first_zone + zone;
            let in_zone = |node: &&NodeId| ring.members[*node].zone == self.zones[zone];
            let zone_replicas = holders.iter().filter(in_zone).count();
            shared += zone_replicas.saturating_sub(1);
            if zone_replicas == 0 {
                self.add(start, zone_vertex, 0);
            } else {
                self.add(zone_vertex, start, 0);
            }
            if max_shared > 0 {
                self.add(sharing, zone_vertex, 0);
            }
            if zone_replicas > 1 {
                self.add(zone_vertex, sharing, 0);
            }
        }
        assert!(shared <= max_shared, "spread over as many zones as there are");
        if shared < max_shared {
            self.add(start, sharing, 0);
        }
        if shared > 0 {
            self.add(sharing, start, 0);
        }
        for (node, member) in &ring.members {
            let zone = self.zones.binary_search(&&*member.zone).expect("a member's zone");
            let (zone_vertex, node_vertex) = (first_zone + zone, self.nodes[node]);
            let cost = i64::from(!old.contains(node));
            if holders.contains(node) {
                self.add(node_vertex, zone_vertex, -cost);
            } else {
                self.add(zone_vertex, node_vertex, cost);
            }
        }
    }

    fn has_negative_cycle(&self) -> bool {
        let vertices =
            SPARE + 1 + self.nodes.len() + self.ring.table.len() * (2 + self.zones.len());
        // A path may begin at any vertex, so all distances start at 0.
        let mut distance = vec![0_i64; vertices];
        // A path without a cycle saves each move at most once.
        let max_savings = self.arcs.iter().filter(|arc| arc.cost < 0).count().cast_signed() as i64;
        for _ in 0..=vertices {
            let mut changed = false;
            for arc in &self.arcs {
                let length = distance[arc.from] + arc.cost;
                if length < distance[arc.to] {
                    distance[arc.to] = length;
                    changed = true;
                }
            }
            if !changed {
                return false;
            }
            if distance.iter().any(|length| *length < -max_savings) {
                return true;
            }
        }
        true
    }
}
