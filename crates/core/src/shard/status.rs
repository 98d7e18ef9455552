//! Shard introspection: its partitions, its status, the local copy of an object, and readiness for client
//! requests.

use std::collections::{BTreeMap, BTreeSet};

use crate::bucket::{BucketProperties, FixedProperties, MutableProperties};
use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule, ObjectKey};
use crate::protocol::effect::DiskLevel;
use crate::protocol::status::{
    BackgroundCounts, LastComparison, OwnCopy, PartitionStatus, ShardStatus,
};
use crate::protocol::stored::{BucketPart, PartialUsage};
use crate::quorum::QuorumOptions;
use crate::repair::exchange::is_initiator;
use crate::ring::Ring;
use crate::shard::{Phase, Shard};
use crate::step::Env;
use crate::token::Partition;

impl Shard {
    /// The partitions stored on this shard, excluding those that it has handed over.
    pub(super) fn stored_partitions(&self) -> impl Iterator<Item = Partition> {
        let ring = self.view.ring.as_ref().map(|ring| ring.version);
        let is_released = move |p: &Partition| {
            Some(self.outbound.handed_over.ring) == ring && self.outbound.is_released(*p)
        };
        self.partitions_with_data().filter(move |partition| !is_released(partition))
    }

    /// When this replica was last found to be equal to those of the other owners.
    fn last_comparison(&self, partition: Partition) -> LastComparison {
        let me = self.config.me;
        let owners = self.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
        let pairs = owners.map(|&owner| (partition, owner)).filter(|pair| pair.1 != me);
        pairs.filter(|&pair| is_initiator(me, pair)).fold(
            LastComparison::ByPeers,
            |oldest, pair| match (oldest, self.schedule.last_in_sync(pair)) {
                (LastComparison::Pending, _) | (_, None) => LastComparison::Pending,
                (LastComparison::At(earlier), Some(at)) => LastComparison::At(earlier.min(at)),
                (LastComparison::ByPeers, Some(at)) => LastComparison::At(at),
            },
        )
    }

    /// The other owners of a partition that may be missing writes.
    fn lagging_owners(&self, partition: Partition) -> BTreeSet<NodeId> {
        let Some(ring) = &self.view.ring else { return BTreeSet::new() };
        let owners = &self.view.placement(ring, partition, None).read_ring.table[partition.index()];
        let may_lag = |&peer: &NodeId| {
            !self.peers.is_connected(peer) || self.schedule.is_out_of_sync((partition, peer))
        };
        owners.iter().copied().filter(|&peer| peer != self.config.me).filter(may_lag).collect()
    }

    /// This node's copy of an object; `None` if it knows no ring.
    pub(super) fn own_copy(&mut self, key: &ObjectKey, env: &mut Env<'_>) -> Option<OwnCopy> {
        let ring = self.view.ring.clone()?;
        let key = &key.in_generation(self.view.lifecycles.generation(key.bucket()));
        let partition = ring.partition_of(key.token());
        let state = self.replica.read(key, env.store, env.out);
        Some(OwnCopy {
            partition,
            is_replica: self.view.has_data(&ring, partition),
            is_readable: self.readable.contains(partition),
            round: self.replica.rounds.get(partition),
            state: state.map_err(|unreadable| unreadable.0),
            hints: self.hints.by_owner(key, env.store).map_err(|unreadable| unreadable.0),
        })
    }

    /// The response to [`Query::Status`](crate::protocol::query::Query::Status).
    pub fn status(&self) -> ShardStatus {
        let partitions = self.stored_partitions().map(|partition| {
            let scrub_stats = self.replica.trees.scrub_stats(partition);
            let status = PartitionStatus {
                root: self.replica.trees.merkle(partition).map(crate::merkle::Tree::root),
                is_readable: self.readable.contains(partition),
                actor: self.replica.actor(partition),
                bytes: self.replica.trees.bytes(partition),
                quarantined: self.replica.quarantine.count(partition) as u32,
                round: self.replica.rounds.get(partition),
                scrub_stats,
                scrubbed_at: self.replica.scrub.finished_at(partition),
                last_comparison: self.last_comparison(partition),
            };
            (partition, status)
        });
        let lagging = self.stored_partitions().filter_map(|partition| {
            let owners = self.lagging_owners(partition);
            (!owners.is_empty()).then_some((partition, owners))
        });
        let (damaged, refilled_objects) = self.replica.quarantine.damage_counts();
        ShardStatus {
            partitions: partitions.collect(),
            lagging_owners: lagging.collect(),
            hints: self.hints.index.by_owner(),
            counting_hints: !self.hints_counted,
            misplaced_hints: self.hints_placed_ring
                != self.view.ring.as_ref().map(|ring| ring.version),
            background: BackgroundCounts {
                damaged,
                refilled_objects,
                budgeted_bytes: self.budget.spent(),
                ..self.counts
            },
            garbage: self
                .stored_partitions()
                .map(|partition| self.replica.trees.garbage_count(partition))
                .sum(),
            budget: self.budget.allowance().get(),
            disk_reserved: self.disk != DiskLevel::Enough,
            writes: self.sampler.delays().clone(),
            cache: self.replica.cache_counts(),
            stored: self.limited_bucket_usage(),
        }
    }

    /// This shard's usage of each bucket that has a size limit.
    fn limited_bucket_usage(&self) -> BTreeMap<BucketName, BucketPart> {
        let Some(ring) = &self.view.ring else { return BTreeMap::new() };
        let part = |bucket: &BucketName| {
            let n = self.view.bucket(bucket).fixed.n;
            let is_primary = |p: &Partition| ring.primaries(*p, n).contains(&self.config.me);
            let partitions = self.stored_partitions().filter(is_primary);
            let usages = partitions
                .filter_map(|partition| self.replica.trees.bucket_usage(partition, bucket));
            usages.fold(BucketPart::default(), |part, usage| {
                part.plus(BucketPart { usage, partitions: 1 })
            })
        };
        self.view
            .access
            .size_limited_buckets()
            .map(|bucket| (bucket.clone(), part(bucket)))
            .collect()
    }

    /// This shard's share of the bucket usage. Each partition is counted by its first primary that is not
    /// `excluded`, so the remaining nodes together count each object once.
    pub(super) fn usage(&self, excluded: &BTreeSet<NodeId>) -> PartialUsage {
        let Some(ring) = &self.view.ring else { return PartialUsage::default() };
        let replicas = |bucket: &BucketName| self.view.bucket(bucket).fixed.n.min(ring.replicas);
        let partitions = |replicas| {
            let is_counted_here = |&partition: &Partition| {
                let mut primaries = ring.primaries(partition, replicas).iter();
                self.readable.contains(partition)
                    && primaries.find(|node| !excluded.contains(node)) == Some(&self.config.me)
            };
            self.stored_partitions().filter(is_counted_here).collect()
        };
        self.replica.trees.usage(ring.replicas, replicas, partitions)
    }
}

impl Shard {
    /// Whether a put and a get of any key of this shard would succeed now with default settings: enough
    /// replicas can be reached, in both rings while a partition moves.
    pub fn is_ready(&self) -> bool {
        let is_running = self.phase == Phase::Running && self.witness.is_open();
        let Some(ring) = self.view.ring_as_member().filter(|_| is_running) else {
            return false;
        };
        self.shard_partitions().all(|partition| {
            let placement = self.view.placement(ring, partition, None);
            let counts_self = self.readable.contains(partition)
                || !placement.read_ring.owns(self.config.me, partition);
            self.reaches_quorum(placement.read_ring, partition, counts_self)
                && placement
                    .second_ring
                    .is_none_or(|second| self.reaches_quorum(second, partition, true))
        })
    }

    fn reaches_quorum(&self, ring: &Ring, partition: Partition, counts_self: bool) -> bool {
        let n = ring.replicas;
        let fixed = FixedProperties { n, conflicts: ConflictRule::Siblings };
        let defaults = BucketProperties { fixed, mutable: MutableProperties::default() };
        let options = QuorumOptions::default();
        let primaries = ring.primaries(partition, n);
        let primary_count = primaries.len() as u8;
        let (Ok(read_quorum), Ok(write_quorum)) = (
            defaults.read_quorum(primary_count, &options),
            defaults.write_quorum(primary_count, &options),
        ) else {
            return false;
        };
        let is_available = |node: &&NodeId| {
            let is_self = **node == self.config.me;
            is_self && counts_self || !is_self && self.peers.is_reachable(&self.view, **node)
        };
        let available =
            primaries.iter().chain(ring.fallbacks(partition, n)).filter(is_available).count();
        available >= usize::from(read_quorum.r().max(write_quorum.w()))
    }
}
