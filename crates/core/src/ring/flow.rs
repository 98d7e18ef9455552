//! Finds a flow of least cost through a network.
//!
//! This is the primal-dual method. Potentials make the reduced cost of every usable edge 0 or more. Flow is
//! pushed along edges whose reduced cost is 0 (Dinic's blocking flows). When there is no such path left,
//! Dijkstra's algorithm finds the cheapest remaining one, and new potentials make that one free. At every
//! moment the flow has the least cost for its size. Placing replicas takes few phases, so this is
//! fast. Nothing depends on randomness or on the order of a hash map, so equal networks give equal flows.

use std::collections::{BTreeMap, VecDeque};

/// A vertex of a network, numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Vertex(pub(super) u32);

impl Vertex {
    const fn index(self) -> usize {
        self.0 as usize
    }
}

/// An edge of a network, numbered from 0 in the order of addition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge(u32);

/// The capacity and cost of an edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lane {
    /// The most units that the edge carries.
    pub(super) capacity: u32,
    /// The cost of each unit.
    pub(super) cost: i32,
}

impl Lane {
    pub(super) const fn free(capacity: u32) -> Self {
        Self { capacity, cost: 0 }
    }
}

/// An edge, with the remaining capacity in both directions.
#[derive(Clone, Copy, Debug)]
struct Entry {
    from: Vertex,
    to: Vertex,
    cost: i32,
    room: u32,
    back: u32,
}

/// An edge as seen from one of its ends. The halves of one vertex are adjacent in memory, because most of
/// the time is spent on iterating over them.
#[derive(Clone, Copy, Debug)]
struct Half {
    to: Vertex,
    /// The index of the other half of the same edge.
    pair: u32,
    room: u32,
    cost: i32,
}

/// The level of a vertex from which the current phase can't reach the sink.
const DEAD: u32 = u32::MAX;
/// The distance of an unreachable vertex.
const FAR: i64 = i64::MAX;

/// A network and the flow through it.
#[derive(Debug)]
pub(super) struct Network {
    source: Vertex,
    sink: Vertex,
    edges: Vec<Entry>,
    /// For each vertex, where its halves begin. The last entry is their end.
    begin: Vec<u32>,
    halves: Vec<Half>,
    /// For each edge, the index of its half in forward direction. Edges beyond this list were added later.
    forward: Vec<u32>,
    potential: Vec<i64>,
    level: Vec<u32>,
    /// For each vertex, the half to try next in the current phase.
    current: Vec<u32>,
}

impl Network {
    /// A network with this many vertices and no edges.
    pub(super) fn new(vertices: usize, source: Vertex, sink: Vertex) -> Self {
        Self {
            source,
            sink,
            edges: Vec::new(),
            begin: vec![0; vertices + 1],
            halves: Vec::new(),
            forward: Vec::new(),
            potential: vec![0; vertices],
            level: vec![DEAD; vertices],
            current: vec![0; vertices],
        }
    }

    /// Adds an edge. Its cost must not be negative. After the first flow, only edges with a cost above 0
    /// may be added, and only as long as all flow went along free paths.
    pub(super) fn add(&mut self, from: Vertex, to: Vertex, lane: Lane) -> Edge {
        debug_assert!(lane.cost >= 0, "the first potentials are 0, which needs costs of 0 or more");
        let edge = Edge(self.edges.len() as u32);
        let Lane { capacity: room, cost } = lane;
        self.edges.push(Entry { from, to, cost, room, back: 0 });
        edge
    }

    /// Raises the capacity of an edge by one. The flow keeps its least cost only if no path with a cost was
    /// used so far.
    pub(super) fn widen(&mut self, edge: Edge) {
        match self.forward.get(edge.0 as usize) {
            Some(half) => self.halves[*half as usize].room += 1,
            None => self.edges[edge.0 as usize].room += 1,
        }
    }

    /// The ends of all edges that carry flow.
    pub(super) fn carrying(&mut self) -> impl Iterator<Item = (Vertex, Vertex)> + '_ {
        self.lay_out();
        let room_back = |half: u32| self.halves[self.halves[half as usize].pair as usize].room;
        self.edges
            .iter()
            .zip(&self.forward)
            .filter(move |(_, half)| room_back(**half) > 0)
            .map(|(edge, _)| (edge.from, edge.to))
    }

    /// Sorts the halves by vertex, if edges were added since this was last done.
    fn lay_out(&mut self) {
        if self.forward.len() == self.edges.len() {
            return;
        }
        for (edge, half) in self.edges.iter_mut().zip(&self.forward) {
            let half = self.halves[*half as usize];
            (edge.room, edge.back) = (half.room, self.halves[half.pair as usize].room);
        }
        self.begin.fill(0);
        for edge in &self.edges {
            self.begin[edge.from.index() + 1] += 1;
            self.begin[edge.to.index() + 1] += 1;
        }
        for vertex in 1..self.begin.len() {
            self.begin[vertex] += self.begin[vertex - 1];
        }
        let mut next = self.begin.clone();
        let mut take = |vertex: Vertex| {
            let place = &mut next[vertex.index()];
            *place += 1;
            *place - 1
        };
        let blank = Half { to: self.source, pair: 0, room: 0, cost: 0 };
        self.halves.clear();
        self.halves.resize(2 * self.edges.len(), blank);
        self.forward.clear();
        for edge in &self.edges {
            let (there, back) = (take(edge.from), take(edge.to));
            let Entry { from, to, cost, room, .. } = *edge;
            self.halves[there as usize] = Half { to, pair: back, room, cost };
            self.halves[back as usize] =
                Half { to: from, pair: there, room: edge.back, cost: -cost };
            self.forward.push(there);
        }
    }

    /// Pushes as much flow as possible along paths that are free at the current potentials. Returns the
    /// number of units.
    pub(super) fn push_free(&mut self) -> u64 {
        self.push_free_up_to(u64::MAX)
    }

    /// Pushes up to `wanted` units, along the cheapest paths first. Returns the number of units.
    pub(super) fn push_up_to(&mut self, wanted: u64) -> u64 {
        let mut pushed = self.push_free_up_to(wanted);
        while pushed < wanted && self.reprice() {
            pushed += self.push_free_up_to(wanted - pushed);
        }
        pushed
    }

    fn push_free_up_to(&mut self, wanted: u64) -> u64 {
        self.lay_out();
        let mut pushed = 0;
        while pushed < wanted && self.find_levels() {
            self.current.copy_from_slice(&self.begin[..self.begin.len() - 1]);
            while pushed < wanted && self.push_unit() {
                pushed += 1;
            }
        }
        pushed
    }

    fn halves_of(&self, vertex: Vertex) -> &[Half] {
        let (begin, end) = (self.begin[vertex.index()], self.begin[vertex.index() + 1]);
        &self.halves[begin as usize..end as usize]
    }

    /// The cost of a half at the current potentials. It is 0 or more where capacity is left.
    fn reduced(&self, from: Vertex, half: &Half) -> i64 {
        i64::from(half.cost) + self.potential[from.index()] - self.potential[half.to.index()]
    }

    fn free(&self, from: Vertex, half: &Half) -> bool {
        half.room > 0 && self.reduced(from, half) == 0
    }

    /// Numbers the vertices by their distance from the source along free edges. Returns whether the sink
    /// was reached.
    fn find_levels(&mut self) -> bool {
        self.level.fill(DEAD);
        self.level[self.source.index()] = 0;
        let mut queue = VecDeque::from([self.source]);
        while let Some(from) = queue.pop_front() {
            let below = self.level[from.index()] + 1;
            let (begin, end) = (self.begin[from.index()], self.begin[from.index() + 1]);
            for half in &self.halves[begin as usize..end as usize] {
                if self.level[half.to.index()] != DEAD || !self.free(from, half) {
                    continue;
                }
                self.level[half.to.index()] = below;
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
            if let Some(half) = self.step_down(vertex) {
                path.push(half);
                vertex = self.halves[half as usize].to;
                continue;
            }
            self.level[vertex.index()] = DEAD;
            let Some(half) = path.pop() else { return false };
            vertex = self.halves[self.halves[half as usize].pair as usize].to;
        }
        for half in path {
            let pair = self.halves[half as usize].pair;
            self.halves[half as usize].room -= 1;
            self.halves[pair as usize].room += 1;
        }
        true
    }

    /// The next free half that leads from a vertex to the next level.
    fn step_down(&mut self, vertex: Vertex) -> Option<u32> {
        let below = self.level[vertex.index()].checked_add(1)?;
        let (from, end) = (self.current[vertex.index()], self.begin[vertex.index() + 1]);
        let found = (from..end).find(|half| {
            let half = &self.halves[*half as usize];
            self.level[half.to.index()] == below && self.free(vertex, half)
        });
        self.current[vertex.index()] = found.unwrap_or(end);
        found
    }

    /// Raises the potentials until the cheapest remaining path is free. Returns whether there is such a
    /// path.
    fn reprice(&mut self) -> bool {
        let mut distance = vec![FAR; self.potential.len()];
        distance[self.source.index()] = 0;
        let mut queue = BTreeMap::from([(0, vec![self.source])]);
        while let Some((so_far, vertices)) = queue.pop_first() {
            // Exact distances beyond the sink's are not needed.
            if so_far >= distance[self.sink.index()] {
                break;
            }
            for from in vertices {
                if so_far > distance[from.index()] {
                    continue;
                }
                for half in self.halves_of(from).iter().filter(|half| half.room > 0) {
                    let length = so_far + self.reduced(from, half);
                    if length < distance[half.to.index()] {
                        distance[half.to.index()] = length;
                        queue.entry(length).or_insert_with(Vec::new).push(half.to);
                    }
                }
            }
        }
        let reached = distance[self.sink.index()];
        if reached == FAR {
            return false;
        }
        for (potential, distance) in self.potential.iter_mut().zip(distance) {
            *potential += distance.min(reached);
        }
        true
    }
}

#[cfg(test)]
mod tests;
