//! Which members have which partitions: each member within one replica of its ideal, partitions spread over
//! zones, as few moves as possible, and each member's partitions spread evenly over its shards.
//!
//! This is a flow problem, with one unit of flow for each replica. A unit flows from a partition to a zone,
//! to a member, and out. A member lets through the whole part of its ideal, and one unit more if the ideal
//! has a fraction, for as many members as necessary. Staying costs a replica nothing, and moving does.
//! So a flow of least cost moves the fewest replicas, and no other way to round the ideals moves fewer.
//!
//! Partition p belongs to shard p mod S, so a unit reaches its member through that shard. The fuller a shard is, the
//! more the next unit costs. [`Priority`] says whether that weighs less than a move, or more.
//!
//! ```text
//!            k           1              1                 whole part
//!   source ----> partition ----> its zone ----> shard ----> member ----> sink
//!                    \-- k - zones --^                         \-- 1 --> spare --^
//!                   if there are fewer zones                   if there is a fraction
//! ```
//!
//! There is always a flow that places every replica. Proof: give each member the same fraction of a replica
//! of every partition, its ideal divided by Q. This satisfies all bounds, and a network whose bounds are
//! whole numbers then also has a flow of whole units. That flow fills every edge into the sink, so no
//! member gets less than the whole part of its ideal. It fills every edge out of the source, so each
//! partition is spread over as many zones as possible.

use super::flow::{Edge, Lane, Network, Vertex};
use super::ideals::{Demand, Share, Site};
use super::mix;
use crate::token::{Partition, PartitionCount};

/// Which goal gives way if few moves and even shards contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    FewestMoves,
    /// Replicas move only to relieve a shard, if necessary.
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

    /// The edges from a shard to its member, if `even` partitions is the least that the fullest shard can have.
    fn shard_lanes(self, even: u32) -> impl Iterator<Item = Lane> {
        // Ordinary plans also fill the emptier shards first, so that the next plan finds them even.
        let (free, step) = match self {
            Self::FewestMoves => (even.saturating_sub(1), 1),
            Self::EvenShards => (even, 64),
        };
        let capacities = [free, 1, 1, 1, PartitionCount::MAX];
        (0..).zip(capacities).map(move |(level, capacity)| Lane { capacity, cost: level * step })
    }
}

/// Numbers the vertices of the network.
#[derive(Clone, Copy, Debug)]
struct Layout {
    sites: usize,
    /// The most shards of any site.
    shards: usize,
    partitions: usize,
    zones: usize,
}

impl Layout {
    const SOURCE: Vertex = Vertex(0);
    const SINK: Vertex = Vertex(1);
    /// Carries the replicas that members have beyond the whole parts of their ideals.
    const SPARE: Vertex = Vertex(2);
    const FIXED: usize = 3;

    const fn site(site: usize) -> Vertex {
        Vertex((Self::FIXED + site) as u32)
    }

    const fn shard(self, site: usize, shard: u8) -> Vertex {
        Vertex((Self::FIXED + self.sites + site * self.shards + shard as usize) as u32)
    }

    /// The site of a vertex, if the vertex is one of its shards.
    fn site_of(self, vertex: Vertex) -> Option<usize> {
        let site = (vertex.0 as usize).checked_sub(Self::FIXED + self.sites)? / self.shards;
        (site < self.sites).then_some(site)
    }

    const fn first_partition(self) -> usize {
        Self::FIXED + self.sites * (1 + self.shards)
    }

    const fn partition(self, partition: usize) -> Vertex {
        Vertex((self.first_partition() + partition) as u32)
    }

    /// Carries the replicas of a partition that may share a zone with another one.
    const fn sharing(self, partition: usize) -> Vertex {
        Vertex((self.first_partition() + self.partitions + partition) as u32)
    }

    const fn zone(self, partition: usize, zone: usize) -> Vertex {
        Vertex((self.first_zone() + partition * self.zones + zone) as u32)
    }

    const fn first_zone(self) -> usize {
        self.first_partition() + 2 * self.partitions
    }

    /// The partition of a vertex, if the vertex is one of its zones.
    fn partition_of(self, vertex: Vertex) -> Option<usize> {
        (vertex.0 as usize).checked_sub(self.first_zone()).map(|number| number / self.zones)
    }

    const fn vertices(self) -> usize {
        self.first_zone() + self.partitions * self.zones
    }
}

/// The state before an assignment. Sites are named by their index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before<'a> {
    pub(super) sites: &'a [Site],
    /// The ideal number of replicas of each site. Their sum is the number of replicas to place.
    pub(super) ideals: &'a [Share],
    /// The present holders of each partition.
    pub(super) holders: &'a [Vec<usize>],
    /// The number of shards of each site, at least 1.
    pub(super) shards: &'a [u8],
}

impl Before<'_> {
    /// Adds the edge by which a site gets a partition.
    fn connect(
        self,
        network: &mut Network,
        layout: Layout,
        (partition, site): (Partition, usize),
        cost: i32,
    ) {
        let from = layout.zone(partition.index(), self.sites[site].zone);
        let to = layout.shard(site, partition.shard(self.shards[site]));
        network.add(from, to, Lane { capacity: 1, cost });
    }
}

/// The new holders of each partition, sorted by site.
pub(super) fn assign(before: Before<'_>, demand: Demand, priority: Priority) -> Vec<Vec<usize>> {
    let layout = Layout {
        sites: before.sites.len(),
        shards: before.shards.iter().copied().max().map_or(1, usize::from),
        partitions: before.holders.len(),
        zones: demand.zones,
    };
    let mut network = Network::new(layout.vertices(), Layout::SOURCE, Layout::SINK);
    add_members(&mut network, before.ideals, demand);
    add_shards(&mut network, layout, before, priority);
    let mut entries = Vec::with_capacity(layout.partitions);
    for partition in 0..layout.partitions {
        entries.push(add_partition(&mut network, layout, partition, (before, demand)));
    }
    // Replicas that can stay are placed first, one of each partition at a time. This spreads the moves over
    // the partitions: one loses two of its replicas only if that can't be avoided.
    let mut placed = 0;
    for _ in 0..demand.copies {
        for entry in &entries {
            network.widen(*entry);
        }
        placed += network.push_free();
    }
    for partition in 0..layout.partitions {
        add_moves(&mut network, layout, partition, (before, priority));
    }
    placed += network.push_up_to(demand.total() - placed);
    debug_assert_eq!(placed, demand.total(), "ideals within their bounds can always be met");
    holders(&mut network, layout)
}

/// Adds the edges that limit how much each member has.
fn add_members(network: &mut Network, ideals: &[Share], demand: Demand) {
    for (site, ideal) in ideals.iter().enumerate() {
        let whole = Lane::free(ideal.floor() as u32);
        network.add(Layout::site(site), Layout::SINK, whole);
        if ideal.is_fractional() {
            network.add(Layout::site(site), Layout::SPARE, Lane::free(1));
        }
    }
    let spare = demand.total() - ideals.iter().map(|ideal| ideal.floor()).sum::<u64>();
    network.add(Layout::SPARE, Layout::SINK, Lane::free(spare as u32));
}

/// Adds the edges from each member's shards to the member.
fn add_shards(network: &mut Network, layout: Layout, before: Before<'_>, priority: Priority) {
    for (site, (&shards, ideal)) in before.shards.iter().zip(before.ideals).enumerate() {
        if shards == 1 {
            network.add(layout.shard(site, 0), Layout::site(site), Lane::free(PartitionCount::MAX));
            continue;
        }
        let even = ideal.ceil().div_ceil(shards.into()) as u32;
        for shard in 0..shards {
            for lane in priority.shard_lanes(even) {
                network.add(layout.shard(site, shard), Layout::site(site), lane);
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
    (before, demand): (Before<'_>, Demand),
) -> Edge {
    let start = layout.partition(partition);
    let entry = network.add(Layout::SOURCE, start, Lane::free(0));
    let sharing = Lane::free(demand.sharing() as u32);
    if sharing.capacity > 0 {
        network.add(start, layout.sharing(partition), sharing);
    }
    for zone in 0..layout.zones {
        let end = layout.zone(partition, zone);
        network.add(start, end, Lane::free(1));
        if sharing.capacity > 0 {
            network.add(layout.sharing(partition), end, sharing);
        }
    }
    // Each partition has its own order, so that it is not always the same member that keeps its replicas.
    let id = Partition::new(partition as u32);
    let mut holders = before.holders[partition].clone();
    holders.sort_by_key(|site| mix::rank(id, before.sites[*site].node));
    for site in holders {
        before.connect(network, layout, (id, site), 0);
    }
    entry
}

/// Adds the edges to members that do not have the partition. Each partition has its own order of members.
/// This way a member shares its partitions with many others, and all of them can help when it fails.
fn add_moves(
    network: &mut Network,
    layout: Layout,
    partition: usize,
    (before, priority): (Before<'_>, Priority),
) {
    let id = Partition::new(partition as u32);
    let holders = &before.holders[partition];
    let mut others: Vec<(u64, usize)> = (0..layout.sites)
        .filter(|site| !holders.contains(site))
        .map(|site| (mix::rank(id, before.sites[site].node), site))
        .collect();
    others.sort_unstable();
    for (_, site) in others {
        before.connect(network, layout, (id, site), priority.move_cost());
    }
}

/// Reads the holders of each partition from the flow.
fn holders(network: &mut Network, layout: Layout) -> Vec<Vec<usize>> {
    let mut holders = vec![Vec::new(); layout.partitions];
    for (from, to) in network.carrying() {
        if let (Some(partition), Some(site)) = (layout.partition_of(from), layout.site_of(to)) {
            holders[partition].push(site);
        }
    }
    for sites in &mut holders {
        sites.sort_unstable();
    }
    holders
}
