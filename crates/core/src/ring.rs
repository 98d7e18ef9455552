//! The ring: the members with their zones and weights, and a table that maps each of Q partitions to an
//! ordered list of owners. See sections 4.2, 4.3 and 6.2 of the paper (strategy 3: equal-sized partitions,
//! placed by a planner).
//!
//! The planner never puts two replicas of a partition on one node, spreads them over zones, keeps every
//! member within one partition of its ideal share, and moves as few replicas as it can. It also balances each
//! position in the owner lists, and each member's shards (rule 14, planning).
//!
//! A ring is immutable and versioned. A majority of its members chooses the next one
//! ([`crate::membership::register`], rule 15, majorities).

mod assign;
mod bucket_limit;
mod cache;
mod changes;
mod danger;
mod flow;
mod ideals;
mod input;
mod order;
mod plan;
mod positions;
mod regions;
mod rendezvous;
mod replicas;
mod shards;
mod staged;
mod tolerance;
pub mod transfer;
pub mod view;
mod walk;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

pub use crate::identity::RegionId;
pub use bucket_limit::BucketLimit;
pub use cache::RingCache;
pub use danger::Danger;
pub use plan::{Change, Move, Plan, PlanError, plan, plan_with_shards};
pub use regions::{InvalidRegionName, Region};
pub use replicas::{MAX_REPLICAS, ReplicaHistory, check_buckets};
pub use shards::{ShardCounts, ShardUtilization};
pub use staged::{StageSlot, StagedChange, WHOLE_RING};
pub use tolerance::{Copies, Tolerance, tolerance};

pub use crate::identity::RingVersion;
use crate::identity::{ClusterId, NodeId};
use crate::lifecycle::Databases;
use crate::token::{Partition, PartitionCount, Token};

/// A member's relative capacity. Each member's share of the ring is proportional to its weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Weight(u32);

impl Weight {
    /// The default weight of a node.
    pub const DEFAULT: Self = Self(100);
    /// The largest weight.
    pub const MAX: u32 = 10_000;

    /// Returns `None` unless `weight` is from 1 to [`Self::MAX`]. A node that should own nothing leaves the
    /// ring instead.
    pub fn new(weight: u32) -> Option<Self> {
        (1..=Self::MAX).contains(&weight).then_some(Self(weight))
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's human-readable name, unique within the ring.
    pub name: String,
    /// Nodes in one zone are likely to fail together: a rack or a data centre, for example.
    pub zone: String,
    /// Never changes. Zones lie within a region.
    pub region: RegionId,
    pub weight: Weight,
}

impl Member {
    /// The zone of a node that was started without one.
    pub const NO_ZONE: &str = "default";

    /// The zone of a node that is configured with this one, which may be empty.
    pub fn zone_or_default(configured: &str) -> String {
        if configured.is_empty() { Self::NO_ZONE } else { configured }.to_owned()
    }

    pub fn has_zone(&self) -> bool {
        self.zone != Self::NO_ZONE
    }
}

/// Marks a ring that returns partitions to their old owners ([`transfer::cancel`]). Such a ring may be
/// unbalanced, and its lists may be short or have dead owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cancellation {
    /// The partitions whose old owners may be missing data. They recover as after a total loss (rule 19).
    pub lost: BTreeSet<Partition>,
}

/// One version of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    pub cluster: ClusterId,
    pub version: RingVersion,
    /// How many replicas each partition has in each region, if there are enough nodes.
    pub replicas: u8,
    /// None until `replicas` is changed for the first time.
    pub replica_history: Option<ReplicaHistory>,
    /// The number of partitions (Q in the paper).
    pub partitions: PartitionCount,
    /// The regions of the members, ordered by id. Never empty.
    pub regions: Vec<Region>,
    pub members: BTreeMap<NodeId, Member>,
    /// Former members. Only a cancellation can reinstate them, so gossip can't bring them back.
    pub removed: BTreeSet<NodeId>,
    /// The nodes that an operator declared dead. Moves don't wait for them, and their messages are rejected.
    /// They are former members, except for dead owners after a cancellation.
    pub dead: BTreeSet<NodeId>,
    /// Versions that an operator forced because there was no majority left to choose them.
    pub forced: BTreeSet<RingVersion>,
    /// Set if this ring cancels the change to the previous one.
    pub cancellation: Option<Cancellation>,
    /// How many removals have been undone by cancellations.
    pub reinstated: u64,
    /// Whether Redis databases 0 to 15 are strong. Set by the founder and never changed.
    pub strong_databases: bool,
    /// Whether the founder has named peers, and no commit has followed. It takes no data until then, since each
    /// write would have a single copy (rule 14).
    pub awaits_members: bool,
    /// The Redis databases that this ring makes strong (rule 28).
    pub converted: Databases,
    /// For each partition, in token order, its owners in order of preference, region by region.
    pub table: Vec<Vec<NodeId>>,
    pub cache: RingCache,
}

impl Ring {
    /// Creates the first ring of a new cluster, in which the founder owns every partition.
    pub fn bootstrap(
        cluster: ClusterId,
        partitions: PartitionCount,
        replicas: u8,
        founder: NodeId,
        member: Member,
    ) -> Self {
        Self {
            cluster,
            version: RingVersion(1),
            replicas,
            replica_history: None,
            partitions,
            regions: vec![Region::default()],
            members: BTreeMap::from([(founder, member)]),
            removed: BTreeSet::new(),
            dead: BTreeSet::new(),
            forced: BTreeSet::new(),
            cancellation: None,
            reinstated: 0,
            awaits_members: false,
            strong_databases: false,
            converted: Databases::default(),
            table: vec![vec![founder]; partitions.get() as usize],
            cache: RingCache::default(),
        }
    }

    /// The version under which a restore counts. While a dead node is still a member, that is the ring which removes it.
    pub fn restore_version(&self, dead: &BTreeSet<NodeId>) -> RingVersion {
        let has_dead_member = dead.iter().any(|node| self.members.contains_key(node));
        if has_dead_member { self.version.next() } else { self.version }
    }

    /// The next ring, which moves nothing. It makes `converted` strong, and aborts all other conversions.
    #[must_use]
    pub fn deciding(&self, converted: Databases) -> Self {
        Self { version: self.version.next(), converted, cancellation: None, ..self.clone() }
    }

    pub fn partition_of(&self, token: Token) -> Partition {
        self.partitions.partition_of(token)
    }

    /// The primaries of a partition in a region, for a bucket with `n` replicas: the first `n` nodes of the
    /// region's list, or all if there are fewer.
    #[inline]
    pub fn primaries(&self, region: RegionId, partition: Partition, n: u8) -> &[NodeId] {
        let Some(ring) = self.region(region) else { return &[] };
        let owners = &ring.table[partition.index()];
        &owners[..owners.len().min(usize::from(n))]
    }

    /// The primaries of a partition in all regions.
    pub fn all_primaries(&self, partition: Partition, n: u8) -> impl Iterator<Item = NodeId> {
        self.regions.iter().flat_map(move |region| self.primaries(region.id, partition, n)).copied()
    }

    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.members.get(&node).map(|member| member.zone.as_str())
    }

    /// Whether `node` is an owner of `partition` in this ring.
    pub fn owns(&self, node: NodeId, partition: Partition) -> bool {
        self.table[partition.index()].contains(&node)
    }

    /// The fallbacks for a region's primaries that can't be reached: the next `2n` nodes in the partition's
    /// fixed order of that region's members (rule 14, planning). `n` is at most the ring's `replicas`.
    #[inline]
    pub fn fallbacks(&self, region: RegionId, partition: Partition, n: u8) -> &[NodeId] {
        self.region(region).map_or(&[], |ring| ring.cache.walks.fallbacks(ring, partition, n))
    }

    /// The non-owners in all regions that may hold hints for the partition, whatever the bucket's replica count.
    pub fn hint_holders(&self, partition: Partition) -> BTreeSet<NodeId> {
        let fallbacks = self.region_rings().flat_map(|ring| {
            ring.cache.walks.fallbacks(ring, partition, ring.table[partition.index()].len() as u8)
        });
        fallbacks.copied().collect()
    }

    /// The replica history of the next ring, if its replica count is `replicas`.
    fn history_with(&self, replicas: u8) -> Option<ReplicaHistory> {
        let unchanged = ReplicaHistory { initial: self.replicas, lowest: self.replicas };
        let history = self.replica_history.or((replicas != self.replicas).then_some(unchanged))?;
        Some(ReplicaHistory { lowest: history.lowest.min(replicas), ..history })
    }

    /// The lowest replica count that the cluster has ever been configured with, or that a cancellation has
    /// left to a partition.
    pub fn lowest_replicas(&self) -> u8 {
        let lowest = self.replica_history.map_or(self.replicas, |history| history.lowest);
        lowest.min(self.current_replicas())
    }

    /// The replica count, or the fewest owners that a cancellation has left to a partition. Meant for the ring of
    /// one region.
    pub fn current_replicas(&self) -> u8 {
        // A ring that decides a conversion keeps the short lists, but not the cancellation.
        let lists = self
            .table
            .iter()
            .filter(|owners| self.cancellation.is_some() || owners.len() < self.target_replicas());
        lists.map(|owners| owners.len() as u8).fold(self.replicas, u8::min)
    }

    /// The number of owners that each partition should have, in all regions together.
    pub fn target_replicas(&self) -> usize {
        self.region_rings().map(|ring| ring.members.len().min(self.replicas.into())).sum()
    }

    /// How often a member has been removed. Never decreases from one ring to the next. In the ring of one region,
    /// only that region's members count.
    pub fn removal_count(&self) -> u64 {
        match self.regions[..] {
            [Region { removals: Some(removals), .. }] => removals,
            _ => self.reinstated.saturating_add(self.removed.len() as u64),
        }
    }

    /// How many members form a majority. The dead owners that a cancellation has kept don't vote.
    pub fn majority(&self) -> usize {
        self.members.keys().filter(|node| !self.dead.contains(node)).count() / 2 + 1
    }

    /// The fraction of all replicas that `node` owns, from 0 to 1.
    pub fn share(&self, node: NodeId) -> f64 {
        let total: usize = self.table.iter().map(Vec::len).sum();
        let owned = self.table.iter().filter(|replicas| replicas.contains(&node)).count();
        owned as f64 / total.max(1) as f64
    }
}

#[cfg(test)]
pub(crate) mod tests;
