//! Finds a minimum-cost flow through a network.
//!
//! Uses the primal-dual method. Potentials keep the reduced cost of every usable edge non-negative. Flow is
//! pushed along "free" edges, whose reduced cost is 0 (Dinic's blocking flows). When no free path is left,
//! Dijkstra's algorithm finds the cheapest remaining path, and the potentials are updated to make it free.
//! The flow always has the minimum cost for its value. Placing replicas takes few phases, so this is fast.
//! The result is deterministic: nothing depends on randomness or hash map order.

use std::collections::{BTreeMap, VecDeque};

/// A vertex of a network, numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Vertex(pub(super) u32);

impl Vertex {
    const fn index(self) -> usize {
        self.0 as usize
    }
}

/// An edge of a network, numbered from 0 in insertion order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge(u32);

/// The capacity and cost of an edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct EdgeSpec {
    /// The maximum flow through the edge.
    pub(super) capacity: u32,
    /// The cost of each unit.
    pub(super) cost: i32,
}

impl EdgeSpec {
    pub(super) const fn free(capacity: u32) -> Self {
        Self { capacity, cost: 0 }
    }
}

/// An edge, with the remaining capacity in both directions.
#[derive(Clone, Copy, Debug)]
struct ResidualEdge {
    from: Vertex,
    to: Vertex,
    cost: i32,
    residual: u32,
    reverse_residual: u32,
}

/// An edge as seen from one of its endpoints. A vertex's half-edges are contiguous in memory, because
/// iterating over them dominates the running time.
#[derive(Clone, Copy, Debug)]
struct HalfEdge {
    to: Vertex,
    /// The index of the other half of the same edge.
    twin: u32,
    residual: u32,
    cost: i32,
}

/// The level of a vertex from which the current phase can't reach the sink.
const DEAD_END: u32 = u32::MAX;
/// The distance of an unreachable vertex.
const UNREACHABLE: i64 = i64::MAX;

/// A network and the flow through it.
#[derive(Debug)]
pub(super) struct Network {
    source: Vertex,
    sink: Vertex,
    edges: Vec<ResidualEdge>,
    /// The index of each vertex's first half-edge, followed by the total number of half-edges.
    offsets: Vec<u32>,
    halves: Vec<HalfEdge>,
    /// The index of each edge's forward half. Edges added since the last `build_adjacency` have no entry.
    forward: Vec<u32>,
    potential: Vec<i64>,
    level: Vec<u32>,
    /// For each vertex, the half-edge to try next in the current phase.
    current: Vec<u32>,
}

impl Network {
    /// Creates a network with the given number of vertices and no edges.
    pub(super) fn new(vertices: usize, source: Vertex, sink: Vertex) -> Self {
        Self {
            source,
            sink,
            edges: Vec::new(),
            offsets: vec![0; vertices + 1],
            halves: Vec::new(),
            forward: Vec::new(),
            potential: vec![0; vertices],
            level: vec![DEAD_END; vertices],
            current: vec![0; vertices],
        }
    }

    /// Adds an edge with a non-negative cost. Once flow has been pushed, the cost must be positive, and all
    /// flow so far must have used free paths.
    pub(super) fn add(&mut self, from: Vertex, to: Vertex, spec: EdgeSpec) -> Edge {
        debug_assert!(spec.cost >= 0, "the first potentials are 0, which needs costs of 0 or more");
        let edge = Edge(self.edges.len() as u32);
        let EdgeSpec { capacity: residual, cost } = spec;
        self.edges.push(ResidualEdge { from, to, cost, residual, reverse_residual: 0 });
        edge
    }

    /// Raises an edge's capacity by one. The flow remains min-cost only if all paths used so far were free.
    pub(super) fn widen(&mut self, edge: Edge) {
        match self.forward.get(edge.0 as usize) {
            Some(half) => self.halves[*half as usize].residual += 1,
            None => self.edges[edge.0 as usize].residual += 1,
        }
    }

    /// The ends of all edges that carry flow.
    pub(super) fn edges_with_flow(&mut self) -> impl Iterator<Item = (Vertex, Vertex)> + '_ {
        self.build_adjacency();
        let reverse_residual =
            |half: u32| self.halves[self.halves[half as usize].twin as usize].residual;
        self.edges
            .iter()
            .zip(&self.forward)
            .filter(move |(_, half)| reverse_residual(**half) > 0)
            .map(|(edge, _)| (edge.from, edge.to))
    }

    /// Groups the half-edges by vertex, if edges were added since the last call.
    fn build_adjacency(&mut self) {
        if self.forward.len() == self.edges.len() {
            return;
        }
        for (edge, half) in self.edges.iter_mut().zip(&self.forward) {
            let half = self.halves[*half as usize];
            (edge.residual, edge.reverse_residual) =
                (half.residual, self.halves[half.twin as usize].residual);
        }
        self.offsets.fill(0);
        for edge in &self.edges {
            self.offsets[edge.from.index() + 1] += 1;
            self.offsets[edge.to.index() + 1] += 1;
        }
        for vertex in 1..self.offsets.len() {
            self.offsets[vertex] += self.offsets[vertex - 1];
        }
        let mut next = self.offsets.clone();
        let mut next_slot = |vertex: Vertex| {
            let slot = &mut next[vertex.index()];
            *slot += 1;
            *slot - 1
        };
        let placeholder = HalfEdge { to: self.source, twin: 0, residual: 0, cost: 0 };
        self.halves.clear();
        self.halves.resize(2 * self.edges.len(), placeholder);
        self.forward.clear();
        for edge in &self.edges {
            let (forward, reverse) = (next_slot(edge.from), next_slot(edge.to));
            let ResidualEdge { from, to, cost, residual, .. } = *edge;
            self.halves[forward as usize] = HalfEdge { to, twin: reverse, residual, cost };
            self.halves[reverse as usize] =
                HalfEdge { to: from, twin: forward, residual: edge.reverse_residual, cost: -cost };
            self.forward.push(forward);
        }
    }

    /// Pushes as much flow as possible along paths that are free at the current potentials. Returns the
    /// number of units.
    pub(super) fn push_free(&mut self) -> u64 {
        self.push_free_up_to(u64::MAX)
    }

    /// Pushes up to `max_units` units, along the cheapest paths first. Returns the number of units.
    pub(super) fn push_up_to(&mut self, max_units: u64) -> u64 {
        let mut pushed = self.push_free_up_to(max_units);
        while pushed < max_units && self.update_potentials() {
            pushed += self.push_free_up_to(max_units - pushed);
        }
        pushed
    }

    fn push_free_up_to(&mut self, max_units: u64) -> u64 {
        self.build_adjacency();
        let mut pushed = 0;
        while pushed < max_units && self.find_levels() {
            self.current.copy_from_slice(&self.offsets[..self.offsets.len() - 1]);
            while pushed < max_units && self.push_unit() {
                pushed += 1;
            }
        }
        pushed
    }

    fn halves_of(&self, vertex: Vertex) -> &[HalfEdge] {
        let (start, end) = (self.offsets[vertex.index()], self.offsets[vertex.index() + 1]);
        &self.halves[start as usize..end as usize]
    }

    /// The cost of a half-edge at the current potentials. Non-negative if it has residual capacity.
    fn reduced_cost(&self, from: Vertex, half: &HalfEdge) -> i64 {
        i64::from(half.cost) + self.potential[from.index()] - self.potential[half.to.index()]
    }

    fn is_free(&self, from: Vertex, half: &HalfEdge) -> bool {
        half.residual > 0 && self.reduced_cost(from, half) == 0
    }

    /// Numbers the vertices by their distance from the source along free edges. Returns whether the sink
    /// was reached.
    fn find_levels(&mut self) -> bool {
        self.level.fill(DEAD_END);
        self.level[self.source.index()] = 0;
        let mut queue = VecDeque::from([self.source]);
        while let Some(from) = queue.pop_front() {
            let next_level = self.level[from.index()] + 1;
            let (start, end) = (self.offsets[from.index()], self.offsets[from.index() + 1]);
            for half in &self.halves[start as usize..end as usize] {
                if self.level[half.to.index()] != DEAD_END || !self.is_free(from, half) {
                    continue;
                }
                self.level[half.to.index()] = next_level;
                if half.to == self.sink {
                    return true;
                }
                queue.push_back(half.to);
            }
        }
        false
    }

    /// Pushes one unit along the levels. Returns whether there was a path.
    fn push_unit(&mut self) -> bool {
        let mut path: Vec<u32> = Vec::new();
        let mut vertex = self.source;
        while vertex != self.sink {
            if let Some(half) = self.next_free_half(vertex) {
                path.push(half);
                vertex = self.halves[half as usize].to;
                continue;
            }
            self.level[vertex.index()] = DEAD_END;
            let Some(half) = path.pop() else { return false };
            vertex = self.halves[self.halves[half as usize].twin as usize].to;
        }
        for half in path {
            let twin = self.halves[half as usize].twin;
            self.halves[half as usize].residual -= 1;
            self.halves[twin as usize].residual += 1;
        }
        true
    }

    /// Advances to the next free half-edge that leads from `vertex` to the next level.
    fn next_free_half(&mut self, vertex: Vertex) -> Option<u32> {
        let next_level = self.level[vertex.index()].checked_add(1)?;
        let (from, end) = (self.current[vertex.index()], self.offsets[vertex.index() + 1]);
        let next = (from..end).find(|half| {
            let half = &self.halves[*half as usize];
            self.level[half.to.index()] == next_level && self.is_free(vertex, half)
        });
        self.current[vertex.index()] = next.unwrap_or(end);
        next
    }

    /// Raises the potentials until the cheapest remaining path is free. Returns whether there is such a
    /// path.
    fn update_potentials(&mut self) -> bool {
        let mut distance = vec![UNREACHABLE; self.potential.len()];
        distance[self.source.index()] = 0;
        let mut queue = BTreeMap::from([(0, vec![self.source])]);
        while let Some((from_distance, vertices)) = queue.pop_first() {
            // Exact distances beyond the sink's are not needed.
            if from_distance >= distance[self.sink.index()] {
                break;
            }
            for from in vertices {
                if from_distance > distance[from.index()] {
                    continue;
                }
                for half in self.halves_of(from).iter().filter(|half| half.residual > 0) {
                    let length = from_distance + self.reduced_cost(from, half);
                    if length < distance[half.to.index()] {
                        distance[half.to.index()] = length;
                        queue.entry(length).or_insert_with(Vec::new).push(half.to);
                    }
                }
            }
        }
        let sink_distance = distance[self.sink.index()];
        if sink_distance == UNREACHABLE {
            return false;
        }
        for (potential, distance) in self.potential.iter_mut().zip(distance) {
            *potential += distance.min(sink_distance);
        }
        true
    }
}

#[cfg(test)]
mod tests;
