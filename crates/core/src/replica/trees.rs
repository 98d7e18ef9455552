//! The Merkle trees of this shard's partitions. They are updated in the same step as the objects (section 4.7
//! of the paper; safety rule 12).
//!
//! A partition's tree is either built from the summaries and the small values of its objects (see [`super::scrub`]) or loaded from a
//! snapshot saved during a clean shutdown. From then on, each write updates one leaf. If a write can't read
//! the previous state, the leaf is recomputed from its objects.

pub(super) mod snapshot;

use std::collections::BTreeSet;

use super::StoreKey;
use super::buckets::{BucketCounts, CountedBuckets};
use super::cache::{CachedVersions, Summary};
use super::collecting::is_dead;
use super::read::OldState;
use super::rows::Rows;
use crate::collections::Table;
use crate::encoded::EncodedState;
use crate::merkle::{LeafIndex, Tree, TreeSum};
use crate::object::{BucketName, ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::status::ScrubStats;
use crate::protocol::store::RowSummary;
use crate::protocol::stored::{PartialUsage, StorageUsage};
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount};

/// An object's contribution to its partition's tree and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ObjectCounts {
    sum: TreeSum,
    state_bytes: u64,
    /// Whether the object has no value and is awaiting collection.
    is_garbage: bool,
    /// The contribution to the bucket's usage, including the key's size.
    usage: StorageUsage,
}

impl ObjectCounts {
    /// Computes the contribution of a state with this digest. Member rows count towards the size but not the
    /// object count.
    pub(super) fn new(key: &ObjectKey, digest: ObjectDigest, usage: StorageUsage) -> Self {
        Self::with_sum(key, TreeSum::for_object(key, digest), usage)
    }

    pub(super) fn from_summary(key: &ObjectKey, summary: &Summary) -> Self {
        let sum = summary.sum.unwrap_or_else(|| TreeSum::for_object(key, summary.digest));
        Self::with_sum(key, sum, StorageUsage::object(summary.values, summary.len))
    }

    fn with_sum(key: &ObjectKey, sum: TreeSum, usage: StorageUsage) -> Self {
        let (state_bytes, is_garbage) = (usage.bytes, usage.deletions > 0);
        let objects = if key.is_member() { StorageUsage::default() } else { usage };
        let usage = StorageUsage { bytes: state_bytes + key.counted_bytes(), ..objects };
        Self { sum, state_bytes, is_garbage, usage }
    }

    /// Number of bytes freed by replacing `self` with `after`.
    pub(super) const fn freed_bytes(self, after: Self) -> u64 {
        self.usage.bytes.saturating_sub(after.usage.bytes)
    }

    /// The previous state's contribution, or `None` if that state is unknown.
    pub(super) fn from_old_state(key: &ObjectKey, before: &OldState) -> Option<Self> {
        match before {
            OldState::Absent => Some(Self::default()),
            OldState::State(state) if let Some(manifest) = state.manifest() => {
                Some(Self::from_summary(key, &Summary::new(state, *manifest)))
            }
            OldState::State(state) => {
                let values =
                    ObjectState::count_encoded_values(state.as_bytes()).unwrap_or_default();
                let usage = StorageUsage::object(values, state.as_bytes().len() as u64);
                Some(Self::new(key, state.digest(), usage))
            }
            OldState::Cached(CachedVersions { summary, .. }) | OldState::Replaced(summary) => {
                Some(Self::from_summary(key, summary))
            }
            OldState::Unknown => None,
        }
    }
}

/// A partition's Merkle tree and statistics.
#[derive(Clone, Debug, Default)]
pub(super) struct PartitionTree {
    merkle: Tree,
    /// Leaves whose sum is not known.
    dirty: BTreeSet<LeafIndex>,
    stats: ScrubStats,
    /// The size of the partition's states.
    bytes: u64,
    /// Usage per bucket.
    buckets: BucketCounts,
    /// Number of valueless rows awaiting collection.
    garbage: u64,
}

impl PartitionTree {
    /// Applies a change to one of the partition's objects. `bucket` is the bucket's index, if it is tracked.
    pub(super) fn update(
        &mut self,
        bucket: Option<usize>,
        leaf: LeafIndex,
        before: Option<ObjectCounts>,
        after: ObjectCounts,
    ) {
        self.bytes += after.state_bytes;
        self.garbage += u64::from(after.is_garbage);
        if let Some(bucket) = bucket {
            let before = before.unwrap_or_default().usage;
            self.buckets.replace(bucket, before, after.usage);
        }
        match before {
            Some(before) => {
                // Saturate, because a tree loaded from a snapshot may have inexact counts.
                self.bytes = self.bytes.saturating_sub(before.state_bytes);
                self.garbage = self.garbage.saturating_sub(before.is_garbage.into());
                self.merkle.replace(leaf, before.sum, after.sum);
            }
            None => drop(self.dirty.insert(leaf)),
        }
    }

    /// Adds an object that a scrub has read. `state` is `None` if it can't be decoded.
    pub(super) fn add(
        &mut self,
        bucket: Option<usize>,
        leaf: LeafIndex,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: Option<&ObjectState>,
        wall: WallTime,
    ) {
        let values = state.map_or(0, ObjectState::count_distinct_values);
        let usage = StorageUsage::object(values, encoded.as_bytes().len() as u64);
        let counts = ObjectCounts::new(key, encoded.digest(), usage);
        self.update(bucket, leaf, Some(ObjectCounts::default()), counts);
        let Some(state) = state else { return };
        let stats = &mut self.stats;
        let vector_len = state.vector().len() as u32;
        stats.longest_vector = stats.longest_vector.max(vector_len);
        if !is_dead(state, wall) {
            return;
        }
        let written_at = state.siblings().iter().map(|sibling| sibling.stamp.wall()).max();
        stats.oldest_tombstone = match (stats.oldest_tombstone, written_at) {
            (Some(oldest), Some(written_at)) => Some(oldest.min(written_at)),
            (oldest, written_at) => oldest.or(written_at),
        };
    }

    /// Like [`Self::add`], for an object whose value was not read.
    pub(super) fn add_summarized(
        &mut self,
        bucket: Option<usize>,
        leaf: LeafIndex,
        key: &ObjectKey,
        summary: &RowSummary,
    ) {
        let counts = ObjectCounts::from_summary(key, &Summary::from_stored(summary));
        self.update(bucket, leaf, Some(ObjectCounts::default()), counts);
        self.stats.longest_vector = self.stats.longest_vector.max(summary.vector_len.into());
    }

    /// Records that a leaf's sum is no longer known.
    pub(super) fn mark_dirty(&mut self, leaf: LeafIndex) {
        self.dirty.insert(leaf);
    }

    /// Like [`Self::update`], for a write at time `now`.
    #[inline]
    pub(super) fn on_write(
        &mut self,
        bucket: Option<usize>,
        leaf: LeafIndex,
        before: Option<ObjectCounts>,
        after: ObjectCounts,
        now: WallTime,
    ) {
        self.update(bucket, leaf, before, after);
        if after.is_garbage {
            let oldest = self.stats.oldest_tombstone.filter(|_| self.garbage > 1);
            self.stats.oldest_tombstone = oldest.or(Some(now));
        }
    }

    /// Only the next scrub can tell the age of the remaining tombstones. Until then it counts from this round.
    pub(super) const fn on_tombstones_dropped(&mut self, now: WallTime) {
        self.stats.oldest_tombstone = Some(now);
    }

    pub(super) fn forget_bucket_counts(&mut self) {
        self.buckets = BucketCounts::default();
    }
}

/// The partitions of one shard, and their trees.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trees {
    partitions: Option<PartitionCount>,
    owned: BTreeSet<Partition>,
    by_partition: Table<Partition, PartitionTree>,
    /// Trees that were saved for the next start and have not changed since.
    saved: BTreeSet<Partition>,
    buckets: CountedBuckets,
    /// Partitions that may have rows of dropped buckets.
    unswept: BTreeSet<Partition>,
}

impl Trees {
    /// Returns an object's partition and leaf, or `None` if this node doesn't replicate the partition.
    pub(super) fn locate(&self, key: &ObjectKey) -> Option<(Partition, LeafIndex)> {
        let (partitions, token) = (self.partitions?, key.token());
        let partition = partitions.partition_of(token);
        // Check the tree table first: it only has owned partitions, and is faster.
        let is_owned =
            self.by_partition.contains_key(&partition) || self.owned.contains(&partition);
        is_owned.then(|| (partition, LeafIndex::for_token(partitions, token)))
    }

    pub(super) fn set_owned(&mut self, partitions: PartitionCount, owned: BTreeSet<Partition>) {
        self.by_partition.retain(|partition| owned.contains(partition));
        (self.partitions, self.owned) = (Some(partitions), owned);
    }

    /// The ring's partition count; `None` until the node has a ring.
    pub(super) const fn partitions(&self) -> Option<PartitionCount> {
        self.partitions
    }

    pub(super) const fn owned(&self) -> &BTreeSet<Partition> {
        &self.owned
    }

    /// Whether a partition has a tree, possibly with dirty leaves.
    pub(super) fn contains(&self, partition: Partition) -> bool {
        self.by_partition.contains_key(&partition)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, partition: Partition) -> Option<&mut PartitionTree> {
        self.by_partition.get_mut(&partition)
    }

    /// The partition's Merkle tree; `None` if it isn't built yet or has dirty leaves.
    pub(crate) fn merkle(&self, partition: Partition) -> Option<&Tree> {
        let tree = self.by_partition.get(&partition)?;
        tree.dirty.is_empty().then_some(&tree.merkle)
    }

    /// Statistics from the partition's last scrub and the writes since.
    pub(crate) fn scrub_stats(&self, partition: Partition) -> ScrubStats {
        self.by_partition.get(&partition).map_or_else(ScrubStats::default, |tree| ScrubStats {
            tombstones: tree.garbage,
            oldest_tombstone: tree.stats.oldest_tombstone.filter(|_| tree.garbage > 0),
            ..tree.stats
        })
    }

    /// Total size of the partition's states, as tracked by its tree.
    pub(crate) fn bytes(&self, partition: Partition) -> u64 {
        self.by_partition.get(&partition).map_or(0, |tree| tree.bytes)
    }

    /// Number of rows in a partition that await collection.
    pub(crate) fn garbage_count(&self, partition: Partition) -> u64 {
        self.by_partition.get(&partition).map_or(0, |tree| tree.garbage)
    }

    /// Sets the buckets that have a size limit. Adding a previously untracked bucket triggers a scrub to
    /// count it.
    pub(crate) fn set_limited_buckets(&mut self, limited: BTreeSet<BucketName>) {
        self.buckets.set_limited(limited);
    }

    /// A bucket's usage in a partition; `None` until it has been counted.
    pub(crate) fn bucket_usage(
        &self,
        partition: Partition,
        bucket: &BucketName,
    ) -> Option<StorageUsage> {
        self.buckets.usage(bucket, &self.by_partition.get(&partition)?.buckets)
    }

    /// Whether any partition still has no tree.
    pub(crate) fn is_any_missing(&self) -> bool {
        self.owned.iter().any(|partition| !self.by_partition.contains_key(partition))
    }

    /// Whether any partition is missing its tree or a bucket's counts, or has rows of a dropped bucket.
    pub(crate) fn needs_recount(&self) -> bool {
        self.owned.iter().any(|partition| self.partition_needs_recount(*partition))
    }

    /// Whether the node has received a ring since startup.
    pub(crate) const fn has_partitions(&self) -> bool {
        self.partitions.is_some()
    }

    pub(super) fn partition_needs_recount(&self, partition: Partition) -> bool {
        let is_counted = |tree: &PartitionTree| self.buckets.is_complete(&tree.buckets);
        !self.by_partition.get(&partition).is_some_and(is_counted)
            || self.unswept.contains(&partition)
    }

    /// This shard's usage of all buckets. `replicas` gives a bucket's replication factor, which is usually
    /// `default_replicas`. `partitions` gives the partitions to count for a replication factor.
    pub(crate) fn usage(
        &self,
        default_replicas: u8,
        replicas: impl Fn(&BucketName) -> u8,
        partitions: impl Fn(u8) -> Vec<Partition>,
    ) -> PartialUsage {
        let counts = |partition| Some(&self.by_partition.get(&partition)?.buckets);
        self.buckets.total(default_replicas, replicas, |replicas| {
            partitions(replicas).into_iter().filter_map(counts).collect()
        })
    }

    pub(super) const fn set_max_buckets(&mut self, max: usize) {
        self.buckets.set_max(max);
    }

    /// Returns a bucket's index in the usage counts, assigning one if needed. Returns `None` if there are too
    /// many buckets.
    #[inline]
    pub(super) fn track_bucket(&mut self, bucket: &BucketName) -> Option<usize> {
        self.buckets.get_or_assign(bucket)
    }

    /// Resets a dropped bucket's usage in a partition.
    pub(super) fn clear_bucket(&mut self, partition: Partition, bucket: &BucketName) {
        if let Some(tree) = self.by_partition.get_mut(&partition) {
            self.buckets.clear(bucket, &mut tree.buckets);
        }
    }

    /// Like [`Self::clear_bucket`], but for a tree that a scrub is still building.
    pub(super) fn clear_bucket_in(&self, tree: &mut PartitionTree, bucket: &BucketName) {
        self.buckets.clear(bucket, &mut tree.buckets);
    }

    /// Lets another bucket take the place of a dropped one, whose usage was cleared.
    pub(super) fn release_bucket(&mut self, bucket: &BucketName) {
        self.buckets.release(bucket);
    }

    /// Discards the counts if some buckets are untracked, but `bucket_count` would fit. Returns whether it did.
    pub(super) fn reset_counts_if_fitting(&mut self, bucket_count: usize) -> bool {
        let is_reset = self.buckets.reset_if_fitting(bucket_count);
        for partition in self.owned.iter().filter(|_| is_reset) {
            if let Some(tree) = self.by_partition.get_mut(partition) {
                tree.forget_bucket_counts();
            }
        }
        is_reset
    }

    /// Requests a scrub of a partition that may have rows of a dropped bucket.
    pub(super) fn mark_unswept(&mut self, partition: Partition) {
        self.unswept.insert(partition);
    }

    /// An empty tree, for a scrub to fill.
    pub(super) fn new_tree(&self) -> PartitionTree {
        PartitionTree { buckets: self.buckets.new_counts(), ..PartitionTree::default() }
    }

    /// Installs the tree that a scrub has built. Returns whether the previous one had drifted.
    pub(super) fn replace(&mut self, partition: Partition, tree: PartitionTree) -> bool {
        assert!(self.owned.contains(&partition), "a scrub ends when its partition moves away");
        // Trees with dirty leaves can't be checked for drift.
        let has_drifted = tree.dirty.is_empty()
            && self.merkle(partition).is_some_and(|old| old.root() != tree.merkle.root());
        self.unswept.remove(&partition);
        self.by_partition.insert(partition, tree);
        has_drifted
    }

    /// Recomputes the dirty leaves, and reports each damaged object in them. Returns whether any were dirty.
    pub(super) fn recompute_dirty_leaves(
        &mut self,
        rows: &Rows<'_>,
        mut on_damaged: impl FnMut(&StoreKey),
    ) -> bool {
        let Some(partitions) = self.partitions else { return false };
        let dirty = self.by_partition.keys(|tree| !tree.dirty.is_empty());
        for &partition in &dirty {
            let tree = self.by_partition.get_mut(&partition).expect("the key is from this table");
            tree.dirty.retain(|&leaf| {
                // A leaf that can't be read now is tried again later.
                let Ok(contents) = rows.leaf_sums(partitions, partition, leaf) else { return true };
                contents.damaged.iter().for_each(&mut on_damaged);
                let sum = contents.sums.into_values().fold(TreeSum::default(), TreeSum::plus);
                tree.merkle.replace(leaf, tree.merkle.leaf(leaf), sum);
                false
            });
        }
        !dirty.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        let owned = self.owned.iter().filter(|&&partition| self.contains(partition));
        assert_eq!(owned.count(), self.by_partition.len(), "only owned partitions have trees");
    }
}

#[cfg(test)]
mod tests;
