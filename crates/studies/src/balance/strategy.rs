//! The three placement strategies, and the per-node load that each produces.

use std::fmt;

use bytes::BytesMut;
use stator_core::identity::{ClusterId, NodeId};
use stator_core::ring::{Change, Member, RegionId, Ring, Weight, plan};
use stator_core::token::PartitionCount;

use crate::popularity::{Popularity, random_token};
use stator_sim::rng::Rng;

/// The size of a token in strategies 1 and 2: sixteen bytes, plus one for its node.
const BYTES_PER_TOKEN: usize = 16 + 1;
/// The minimum number of partitions per token in strategy 2: "Q is usually set such that Q >> N and Q >> S*T"
/// (6.2).
const PARTITIONS_PER_TOKEN: usize = 8;

/// A strategy and its setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// Strategy 1: this many random tokens per node, which also delimit the partitions.
    Tokens(usize),
    /// Strategy 2: this many random tokens per node, and equal partitions.
    TokensAndPartitions(usize),
    /// Strategy 3: this many equal partitions, assigned by the planner.
    Plan(PartitionCount),
}

impl Strategy {
    /// The strategy's number in the paper.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tokens(_) => 1,
            Self::TokensAndPartitions(_) => 2,
            Self::Plan(_) => 3,
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tokens(tokens) | Self::TokensAndPartitions(tokens) => write!(f, "T={tokens}"),
            Self::Plan(partitions) => write!(f, "Q={}", partitions.get()),
        }
    }
}

/// The number of nodes and of replicas per key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSize {
    /// S in the paper.
    pub nodes: usize,
    /// N in the paper.
    pub replicas: u8,
}

/// An assignment of token ranges to nodes, independent of the strategy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The exclusive end of each consecutive token range, starting from 0. `None` is the end of the ring.
    ends: Vec<Option<u128>>,
    /// The indices of each range's owners.
    owners: Vec<Vec<usize>>,
    /// The size of the metadata that every node must store.
    pub metadata_bytes: usize,
    nodes: usize,
}

impl Placement {
    /// Generates a placement with the given strategy.
    pub fn new(strategy: Strategy, size: ClusterSize, rng: &mut Rng) -> Self {
        match strategy {
            Strategy::Tokens(per_node) => by_tokens(&Tokens::random(per_node, size, rng)),
            Strategy::TokensAndPartitions(per_node) => {
                by_tokens_and_partitions(&Tokens::random(per_node, size, rng))
            }
            Strategy::Plan(partitions) => by_plan(&grow_ring(partitions, size, rng)),
        }
    }

    /// Returns the share of all requests that each node serves as a replica.
    pub fn loads(&self, popularity: &Popularity) -> Vec<f64> {
        let mut loads = vec![0.0; self.nodes];
        let mut start_share = 0.0;
        for (end, owners) in self.ends.iter().zip(&self.owners) {
            let end_share = end.map_or(1.0, |end| popularity.share_below(end));
            for node in owners {
                loads[*node] += end_share - start_share;
            }
            start_share = end_share;
        }
        loads
    }
}

/// All nodes' tokens, in order.
struct Tokens {
    entries: Vec<(u128, usize)>,
    size: ClusterSize,
}

impl Tokens {
    fn random(per_node: usize, size: ClusterSize, rng: &mut Rng) -> Self {
        let owners = (0..size.nodes).flat_map(|node| std::iter::repeat_n(node, per_node));
        let mut entries: Vec<(u128, usize)> =
            owners.map(|node| (random_token(rng), node)).collect();
        entries.sort_unstable();
        Self { entries, size }
    }

    /// Returns the first N distinct nodes on the ring, starting at token `index`.
    fn walk(&self, index: usize) -> Vec<usize> {
        let count = self.size.nodes.min(usize::from(self.size.replicas));
        let mut owners = Vec::with_capacity(count);
        let clockwise =
            self.entries.iter().cycle().skip(index % self.entries.len()).take(self.entries.len());
        for (_, node) in clockwise {
            if !owners.contains(node) {
                owners.push(*node);
            }
            if owners.len() == count {
                break;
            }
        }
        owners
    }

    const fn bytes(&self) -> usize {
        self.entries.len() * BYTES_PER_TOKEN
    }
}

fn by_tokens(tokens: &Tokens) -> Placement {
    // A token owns the range up to and including itself. The range after the last token wraps around to the
    // first.
    let ends = tokens.entries.iter().map(|(token, _)| token.checked_add(1)).chain([None]).collect();
    let owners = (0..=tokens.entries.len()).map(|index| tokens.walk(index)).collect();
    Placement { ends, owners, metadata_bytes: tokens.bytes(), nodes: tokens.size.nodes }
}

fn by_tokens_and_partitions(tokens: &Tokens) -> Placement {
    let count = (tokens.entries.len() * PARTITIONS_PER_TOKEN).next_power_of_two();
    let partitions = PartitionCount::new(count as u32).expect("below the maximum count");
    let last = |partition| partitions.range_of(partition).1.get();
    let ends = partitions.all().map(|partition| last(partition).checked_add(1)).collect();
    let owner = |partition| {
        tokens.walk(tokens.entries.partition_point(|(token, _)| *token <= last(partition)))
    };
    let owners = partitions.all().map(owner).collect();
    Placement { ends, owners, metadata_bytes: tokens.bytes(), nodes: tokens.size.nodes }
}

/// Builds a ring with the planner by joining nodes with random ids one at a time.
pub fn grow_ring(partitions: PartitionCount, size: ClusterSize, rng: &mut Rng) -> Ring {
    let member = |index: usize| Member {
        name: format!("n{}", index + 1),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let founder = NodeId::new(rng.bits());
    let mut ring =
        Ring::bootstrap(ClusterId::new(1), partitions, size.replicas, founder, member(0));
    for index in 1..size.nodes {
        let changes = [Change { node: NodeId::new(rng.bits()), change: member(index).into() }];
        ring = plan(&ring, &changes).expect("ids and names are unique").ring;
    }
    ring
}

fn by_plan(ring: &Ring) -> Placement {
    let ids: Vec<NodeId> = ring.members.keys().copied().collect();
    let index_of = |node: &NodeId| ids.binary_search(node).expect("members alone own partitions");
    let last = |partition| ring.partitions.range_of(partition).1.get();
    Placement {
        ends: ring.partitions.all().map(|partition| last(partition).checked_add(1)).collect(),
        owners: ring.table.iter().map(|list| list.iter().map(index_of).collect()).collect(),
        metadata_bytes: encoded_len(ring)
            - encoded_len(&Ring { table: Vec::new(), ..ring.clone() }),
        nodes: ids.len(),
    }
}

fn encoded_len(ring: &Ring) -> usize {
    let mut bytes = BytesMut::new();
    stator_wire::proto::encode_ring(ring, &mut bytes);
    bytes.len()
}
