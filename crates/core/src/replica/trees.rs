//! The Merkle trees of this shard's partitions, which change in the same step as the objects (the paper,
//! 4.7; rule 12, Merkle trees).
//!
//! A partition has a tree when all of its objects have been read (see [`super::scrub`]), or when the tree
//! that a clean stop saved has been loaded. From then on, each write changes one leaf. If the state before
//! a write can't be read, the leaf is computed again from its objects.

use std::collections::{BTreeMap, BTreeSet};

use super::buckets::{BucketCounts, CountedBuckets};
use super::cache::{CachedVersions, Summary};
use super::{Replica, StoreKey, Unreadable};
use crate::collections::Table;
use crate::encoded::EncodedState;
use crate::merkle::{LeafIndex, Tree, TreeSum};
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::message::LeafItem;
use crate::protocol::status::ScrubStats;
use crate::protocol::store::ReadStore;
use crate::protocol::stored::StorageUsage;
use crate::token::{Partition, PartitionCount, Token};

/// The state of an object before a write.
#[derive(Clone, Debug)]
pub(super) enum OldState {
    Absent,
    State(EncodedState),
    /// The state was not read, but its versions and digest are cached.
    Cached(CachedVersions),
    /// Like [`Self::Cached`], but without the versions, for a write that replaces the state unconditionally.
    Replaced(Summary),
    /// The stored bytes could not be read.
    Unknown,
}

impl OldState {
    /// The state's digest, if it is known without hashing.
    pub(super) fn known_digest(&self) -> Option<ObjectDigest> {
        match self {
            Self::Cached(CachedVersions { summary, .. }) | Self::Replaced(summary) => {
                Some(summary.digest)
            }
            Self::State(state) => state.manifest().map(|manifest| manifest.digest),
            Self::Absent | Self::Unknown => None,
        }
    }
}

impl From<Option<EncodedState>> for OldState {
    fn from(state: Option<EncodedState>) -> Self {
        state.map_or(Self::Absent, Self::State)
    }
}

/// An object's contribution to its partition's tree and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ObjectCounts {
    pub(super) sum: TreeSum,
    state_bytes: u64,
    /// Whether the object has no value and is awaiting collection.
    is_garbage: bool,
    /// The contribution to the bucket's usage, including the key's size.
    usage: StorageUsage,
}

impl ObjectCounts {
    /// The contribution of a state with this digest. A member only adds to the size of its object.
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

    /// The contribution before a write; none if it is not known.
    pub(super) fn from_old_state(key: &ObjectKey, from_old_state: &OldState) -> Option<Self> {
        match from_old_state {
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
    pub(super) merkle: Tree,
    /// Leaves whose sum is not known.
    pub(super) dirty: BTreeSet<LeafIndex>,
    pub(super) stats: ScrubStats,
    /// The size of the partition's states.
    pub(super) bytes: u64,
    /// Usage per bucket.
    pub(super) buckets: BucketCounts,
    /// Number of valueless rows awaiting collection.
    pub(super) garbage: u64,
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
                self.bytes = self.bytes.saturating_sub(before.state_bytes);
                self.garbage = self.garbage.saturating_sub(before.is_garbage.into());
                self.merkle.replace(leaf, before.sum, after.sum);
            }
            None => drop(self.dirty.insert(leaf)),
        }
    }
}

/// The objects of a leaf.
#[derive(Debug, Default)]
struct LeafSums {
    /// The sums of the readable objects, by token.
    sums: BTreeMap<Token, TreeSum>,
    damaged: Vec<StoreKey>,
}

/// The partitions of one shard, and their trees.
#[derive(Clone, Debug, Default)]
pub(super) struct Trees {
    pub(super) partitions: Option<PartitionCount>,
    pub(super) owned: BTreeSet<Partition>,
    pub(super) by_partition: Table<Partition, PartitionTree>,
    /// Trees that were saved for the next start and have not changed since.
    pub(super) saved: BTreeSet<Partition>,
    pub(super) buckets: CountedBuckets,
    /// Partitions that may have rows of dropped buckets.
    pub(super) unswept: BTreeSet<Partition>,
}

impl Trees {
    /// The partition and the leaf of an object; none if this node is not a replica of the partition.
    pub(super) fn locate(&self, key: &ObjectKey) -> Option<(Partition, LeafIndex)> {
        self.locate_token(key.token())
    }

    pub(super) fn locate_token(&self, token: Token) -> Option<(Partition, LeafIndex)> {
        let partitions = self.partitions?;
        let partition = partitions.partition_of(token);
        // Check the tree table first: it only has owned partitions, and is faster.
        let is_owned =
            self.by_partition.contains_key(&partition) || self.owned.contains(&partition);
        is_owned.then(|| (partition, LeafIndex::for_token(partitions, token)))
    }
}

impl Replica {
    /// Sets the partitions that this node is a replica of.
    pub fn set_owned(&mut self, partitions: PartitionCount, owned: BTreeSet<Partition>) {
        self.trees.by_partition.retain(|partition| owned.contains(partition));
        self.scrub.set_owned(&owned);
        self.marks.retain(|(_, partition), _| owned.contains(partition));
        self.member_indexes.retain(|head| owned.contains(&partitions.partition_of(head.token())));
        self.key_indexes.set_owned(&self.trees.owned, &owned);
        self.trees.partitions = Some(partitions);
        self.trees.owned = owned;
    }

    /// The tree of a partition; none while it is incomplete.
    pub fn tree(&self, partition: Partition) -> Option<&Tree> {
        let tree = self.trees.by_partition.get(&partition)?;
        tree.dirty.is_empty().then_some(&tree.merkle)
    }

    /// Statistics from the partition's last scrub.
    pub fn scrub_stats(&self, partition: Partition) -> ScrubStats {
        self.trees.by_partition.get(&partition).map_or_else(ScrubStats::default, |tree| tree.stats)
    }

    /// Total size of the partition's states, as tracked by its tree.
    pub fn bytes(&self, partition: Partition) -> u64 {
        self.trees.by_partition.get(&partition).map_or(0, |tree| tree.bytes)
    }

    /// Number of rows in a partition that await collection.
    pub fn garbage_count(&self, partition: Partition) -> u64 {
        self.trees.by_partition.get(&partition).map_or(0, |tree| tree.garbage)
    }

    /// The contents of a leaf, in token order, without damaged objects.
    pub fn leaf_items(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
        store: &dyn ReadStore,
    ) -> Result<Vec<LeafItem>, Unreadable> {
        let LeafSums { sums, .. } = self.leaf_sums(partitions, partition, leaf, store)?;
        Ok(sums.into_iter().map(|(token, sum)| LeafItem { token, sum: sum.low_bits() }).collect())
    }

    fn leaf_sums(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
        store: &dyn ReadStore,
    ) -> Result<LeafSums, Unreadable> {
        let (first, last) = leaf.range(partitions, partitions.range_of(partition).0);
        let mut contents = LeafSums::default();
        for row in self.scan_rows(&StoreKey::range(first, last), usize::MAX, store)?.rows {
            let Ok((key, state)) = row.object else {
                contents.damaged.push(row.store_key);
                continue;
            };
            let sum = contents.sums.entry(key.token()).or_default();
            *sum = sum.plus(TreeSum::for_object(&key, state.digest()));
        }
        Ok(contents)
    }

    /// All objects with this token, without damaged ones.
    pub fn states_at(&self, token: Token, store: &dyn ReadStore) -> Vec<(ObjectKey, EncodedState)> {
        // Ignore read errors: the peer will request the objects again.
        let result = self.scan_rows(&StoreKey::range(token, token), usize::MAX, store);
        result.map_or_else(
            |_| Vec::new(),
            |page| page.rows.into_iter().filter_map(|row| row.object.ok()).collect(),
        )
    }

    /// Recomputes the dirty leaves. Returns whether there were any.
    pub fn recompute_dirty_leaves(&mut self, store: &dyn ReadStore) -> bool {
        let Some(partitions) = self.trees.partitions else { return false };
        let dirty: Vec<(Partition, LeafIndex)> = self
            .trees
            .by_partition
            .sorted(|tree| !tree.dirty.is_empty())
            .into_iter()
            .flat_map(|(partition, tree)| tree.dirty.iter().map(move |leaf| (partition, *leaf)))
            .collect();
        for &(partition, leaf) in &dirty {
            // A leaf that can't be read now is tried again later.
            let Ok(contents) = self.leaf_sums(partitions, partition, leaf, store) else { continue };
            // The tree no longer includes the damaged objects. So a write to one of them must not find its
            // former state in the cache.
            for store_key in &contents.damaged {
                self.cache.remove(store_key);
            }
            let sum = contents.sums.into_values().fold(TreeSum::default(), TreeSum::plus);
            let Some(tree) = self.trees.by_partition.get_mut(&partition) else { continue };
            tree.merkle.replace(leaf, tree.merkle.leaf(leaf), sum);
            tree.dirty.remove(&leaf);
        }
        !dirty.is_empty()
    }
}

#[cfg(test)]
mod tests;
