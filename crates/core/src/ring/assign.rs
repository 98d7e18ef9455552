//! Assigns partitions to members. The goals: each member is within one replica of its ideal, partitions are
//! spread over zones, few replicas move, and each member's partitions are spread evenly over its shards.
//!
//! This is a min-cost flow problem, with one unit of flow per replica. A unit flows from a partition through
//! a zone and a member to the sink. A member's capacity is the integer part of its ideal, plus one if the
//! ideal is fractional (for only as many members as necessary). A replica that stays is free and a move has a
//! cost, so the min-cost flow moves the fewest replicas over all ways to round the ideals.
//!
//! Partition p belongs to shard p mod S, so a unit reaches its member through that shard. The fuller a shard
//! is, the more the next unit costs. [`Priority`] determines whether this cost outweighs the cost of a move.
//!
//! ```text
//!            k           1              1                 whole part
//!   source ----> partition ----> its zone ----> shard ----> member ----> sink
//!                    \-- k - zones --^                         \-- 1 --> spare --^
//!                   if there are fewer zones                   if there is a fraction
//! ```
//!
//! There is always a flow that places every replica. Proof: give each member the same fraction of every
//! partition, namely its ideal divided by Q. This satisfies all bounds, and since the bounds are integers, an
//! integral flow exists too. That flow saturates every edge into the sink, so each member gets at least the
//! integer part of its ideal. It also saturates every edge out of the source, so each partition is spread
//! over as many zones as possible.

use super::flow::{Edge, EdgeSpec, Network, Vertex};
use super::ideals::{Demand, Share, Site};
use super::rendezvous;
use crate::token::{Partition, PartitionCount};

/// Which goal wins when minimising moves conflicts with balancing shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    FewestMoves,
    /// Allows extra moves whose only purpose is to relieve an overloaded shard.
    EvenShards,
}

impl Priority {
    /// The cost of a move. With `FewestMoves`, it exceeds the shards' costs along any path.
    const fn move_cost(self) -> i32 {
        match self {
            Self::FewestMoves => 1 << 16,
            Self::EvenShards => 1,
        }
    }

    /// The edges from a shard to its member. `even_load` is the lowest possible partition count of the
    /// fullest shard.
    fn shard_edges(self, even_load: u32) -> impl Iterator<Item = EdgeSpec> {
        // Ordinary plans also fill the emptier shards first, so that the next plan starts from balanced
        // shards.
        let (free, step) = match self {
            Self::FewestMoves => (even_load.saturating_sub(1), 1),
            Self::EvenShards => (even_load, 64),
        };
        let capacities = [free, 1, 1, 1, PartitionCount::MAX];
        (0..)
            .zip(capacities)
            .map(move |(level, capacity)| EdgeSpec { capacity, cost: level * step })
    }
}

/// Numbers the vertices of the network.
#[derive(Clone, Copy, Debug)]
struct Layout {
    sites: usize,
    /// The maximum shard count of any site.
    shards: usize,
    partitions: usize,
    zones: usize,
}

impl Layout {
    const SOURCE: Vertex = Vertex(0);
    const SINK: Vertex = Vertex(1);
    /// Carries the replicas that members get by rounding their ideals up.
    const SPARE: Vertex = Vertex(2);
    const FIXED_VERTICES: usize = 3;

    const fn site(site: usize) -> Vertex {
        Vertex((Self::FIXED_VERTICES + site) as u32)
    }

    const fn shard(self, site: usize, shard: u8) -> Vertex {
        Vertex((Self::FIXED_VERTICES + self.sites + site * self.shards + shard as usize) as u32)
    }

    /// The site that `vertex` belongs to, or `None` if it is not a shard vertex.
    fn site_of(self, vertex: Vertex) -> Option<usize> {
        let site =
            (vertex.0 as usize).checked_sub(Self::FIXED_VERTICES + self.sites)? / self.shards;
        (site < self.sites).then_some(site)
    }

    const fn first_partition(self) -> usize {
        Self::FIXED_VERTICES + self.sites * (1 + self.shards)
    }

    const fn partition(self, partition: usize) -> Vertex {
        Vertex((self.first_partition() + partition) as u32)
    }

    /// The vertex for replicas that may share a zone with another replica of the partition.
    const fn sharing(self, partition: usize) -> Vertex {
        Vertex((self.first_partition() + self.partitions + partition) as u32)
    }

    const fn zone(self, partition: usize, zone: usize) -> Vertex {
        Vertex((self.first_zone() + partition * self.zones + zone) as u32)
    }

    const fn first_zone(self) -> usize {
        self.first_partition() + 2 * self.partitions
    }

    /// The partition that `vertex` belongs to, or `None` if it is not a zone vertex.
    fn partition_of(self, vertex: Vertex) -> Option<usize> {
        (vertex.0 as usize).checked_sub(self.first_zone()).map(|offset| offset / self.zones)
    }

    const fn vertices(self) -> usize {
        self.first_zone() + self.partitions * self.zones
    }
}

/// The state before an assignment. Sites are identified by index.
#[derive(Clone, Copy, Debug)]
pub(super) struct AssignInput<'a> {
    pub(super) sites: &'a [Site],
    /// The ideal number of replicas of each site. Their sum is the number of replicas to place.
    pub(super) ideals: &'a [Share],
    /// The current holders of each partition.
    pub(super) holders: &'a [Vec<usize>],
    /// The number of shards of each site, at least 1.
    pub(super) shards: &'a [u8],
}

impl AssignInput<'_> {
    /// Adds the edge that assigns a partition to a site.
    fn connect(
        self,
        network: &mut Network,
        layout: Layout,
        partition: Partition,
        site: usize,
        cost: i32,
    ) {
        let from = layout.zone(partition.index(), self.sites[site].zone);
        let to = layout.shard(site, partition.shard(self.shards[site]));
        network.add(from, to, EdgeSpec { capacity: 1, cost });
    }
}

/// Computes the new holders of each partition, sorted by site.
pub(super) fn assign(
    input: AssignInput<'_>,
    demand: Demand,
    priority: Priority,
) -> Vec<Vec<usize>> {
    let layout = Layout {
        sites: input.sites.len(),
        shards: input.shards.iter().copied().max().expect("a plan has members").into(),
        partitions: input.holders.len(),
        zones: demand.zones,
    };
    let mut network = Network::new(layout.vertices(), Layout::SOURCE, Layout::SINK);
    add_members(&mut network, input.ideals, demand);
    add_shards(&mut network, layout, input, priority);
    let mut source_edges = Vec::with_capacity(layout.partitions);
    for partition in 0..layout.partitions {
        source_edges.push(add_partition(&mut network, layout, partition, input, demand));
    }
    // Place the replicas that can stay first, one per partition in each pass. This spreads out the moves, so
    // two replicas of the same partition move only if that is unavoidable.
    let mut placed = 0;
    for _ in 0..demand.replicas {
        for edge in &source_edges {
            network.widen(*edge);
        }
        placed += network.push_free();
    }
    for partition in 0..layout.partitions {
        add_moves(&mut network, layout, partition, input, priority);
    }
    placed += network.push_up_to(demand.total() - placed);
    debug_assert_eq!(placed, demand.total(), "ideals within their bounds can always be met");
    holders(&mut network, layout)
}

/// Adds the edges that limit each member's replica count.
fn add_members(network: &mut Network, ideals: &[Share], demand: Demand) {
    for (site, ideal) in ideals.iter().enumerate() {
        let integer_part = EdgeSpec::free(ideal.floor() as u32);
        network.add(Layout::site(site), Layout::SINK, integer_part);
        if ideal.is_fractional() {
            network.add(Layout::site(site), Layout::SPARE, EdgeSpec::free(1));
        }
    }
    let spare = demand.total() - ideals.iter().map(|ideal| ideal.floor()).sum::<u64>();
    network.add(Layout::SPARE, Layout::SINK, EdgeSpec::free(spare as u32));
}

/// Adds the edges from each member's shards to the member.
fn add_shards(network: &mut Network, layout: Layout, input: AssignInput<'_>, priority: Priority) {
    for (site, (&shards, ideal)) in input.shards.iter().zip(input.ideals).enumerate() {
        if shards == 1 {
            network.add(
                layout.shard(site, 0),
                Layout::site(site),
                EdgeSpec::free(PartitionCount::MAX),
            );
            continue;
        }
        let even_load = ideal.ceil().div_ceil(shards.into()) as u32;
        for shard in 0..shards {
            for spec in priority.shard_edges(even_load) {
                network.add(layout.shard(site, shard), Layout::site(site), spec);
            }
        }
    }
}

/// Adds the edges of one partition, except those for moves. Returns the edge from the source, which has no
/// capacity yet.
fn add_partition(
    network: &mut Network,
    layout: Layout,
    partition: usize,
    input: AssignInput<'_>,
    demand: Demand,
) -> Edge {
    let start = layout.partition(partition);
    let source_edge = network.add(Layout::SOURCE, start, EdgeSpec::free(0));
    let sharing = EdgeSpec::free(demand.replicas_sharing_zone() as u32);
    if sharing.capacity > 0 {
        network.add(start, layout.sharing(partition), sharing);
    }
    for zone in 0..layout.zones {
        let end = layout.zone(partition, zone);
        network.add(start, end, EdgeSpec::free(1));
        if sharing.capacity > 0 {
            network.add(layout.sharing(partition), end, sharing);
        }
    }
    // Use a different order for each partition, so that the same member isn't always favoured.
    let id = Partition::new(partition as u32);
    let mut holders = input.holders[partition].clone();
    holders.sort_by_key(|site| rendezvous::rank(id, input.sites[*site].node));
    for site in holders {
        input.connect(network, layout, id, site, 0);
    }
    source_edge
}

/// Adds the edges to members that don't hold the partition. Each partition ranks the members differently, so
/// that a member shares its partitions with many peers, all of which can help when it fails.
fn add_moves(
    network: &mut Network,
    layout: Layout,
    partition: usize,
    input: AssignInput<'_>,
    priority: Priority,
) {
    let id = Partition::new(partition as u32);
    let holders = &input.holders[partition];
    let mut others: Vec<(u64, usize)> = (0..layout.sites)
        .filter(|site| !holders.contains(site))
        .map(|site| (rendezvous::rank(id, input.sites[site].node), site))
        .collect();
    others.sort_unstable();
    for (_, site) in others {
        input.connect(network, layout, id, site, priority.move_cost());
    }
}

/// Reads the holders of each partition from the flow.
fn holders(network: &mut Network, layout: Layout) -> Vec<Vec<usize>> {
    let mut holders = vec![Vec::new(); layout.partitions];
    for (from, to) in network.edges_with_flow() {
        if let (Some(partition), Some(site)) = (layout.partition_of(from), layout.site_of(to)) {
            holders[partition].push(site);
        }
    }
    for sites in &mut holders {
        sites.sort_unstable();
    }
    holders
}
