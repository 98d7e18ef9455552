//! Tracks bucket usage in each of a shard's partitions ([`crate::protocol::stored`]).
//!
//! A scrub counts a partition's objects, and each write updates the counts. A shard tracks the first buckets
//! that it sees, up to a limit, plus all buckets with a size limit. Each tracked bucket gets an index, so
//! that a partition only stores a list of counts and a write looks up its bucket once.

use std::collections::{BTreeMap, BTreeSet};

use super::{Replica, ReplicaLimits};
use crate::object::BucketName;
use crate::protocol::stored::{BucketPart, PartialUsage, StorageUsage};
use crate::token::Partition;

/// The buckets whose usage a shard tracks.
#[derive(Clone, Debug)]
pub(super) struct CountedBuckets {
    /// See [`ReplicaLimits::counted_buckets`].
    pub(super) max: usize,
    indexes: BTreeMap<BucketName, usize>,
    /// Number of tracked buckets when the limit was first exceeded. These have been counted since their first
    /// object.
    complete_below: Option<usize>,
    /// The buckets whose size is limited.
    limited: BTreeSet<BucketName>,
}

impl Default for CountedBuckets {
    fn default() -> Self {
        let max = ReplicaLimits::DEFAULT.counted_buckets;
        Self { max, indexes: BTreeMap::new(), complete_below: None, limited: BTreeSet::new() }
    }
}

/// Per-bucket usage of one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct BucketCounts {
    /// Usage by bucket index. Missing trailing entries are empty.
    usage: Vec<StorageUsage>,
    /// Buckets with a lower index were counted from the start of the scrub; `None` if nothing was counted.
    counted_below: Option<usize>,
}

impl BucketCounts {
    /// Replaces an object's contribution to its bucket's usage.
    pub(super) fn replace(&mut self, bucket: usize, before: StorageUsage, after: StorageUsage) {
        if self.usage.len() <= bucket {
            self.usage.resize(bucket + 1, StorageUsage::default());
        }
        self.usage[bucket] = self.usage[bucket].plus(after).minus(before);
    }
}

impl CountedBuckets {
    /// Returns empty counts for a partition that is about to be scrubbed.
    pub(super) fn new_counts(&self) -> BucketCounts {
        BucketCounts { usage: Vec::new(), counted_below: Some(self.indexes.len()) }
    }

    /// Returns the index of a non-empty bucket, assigning one if needed; `None` if there are too many
    /// buckets.
    pub(super) fn get_or_assign(&mut self, bucket: &BucketName) -> Option<usize> {
        if let Some(index) = self.indexes.get(bucket) {
            return Some(*index);
        }
        if self.indexes.len() >= self.max {
            self.mark_overflowed();
        }
        if self.has_overflowed() {
            return self.indexes.get(bucket).copied();
        }
        Some(self.add(bucket))
    }

    /// Stops tracking new buckets, except those with a size limit.
    pub(super) fn mark_overflowed(&mut self) {
        if !self.has_overflowed() {
            self.complete_below = Some(self.indexes.len());
            let limited = std::mem::take(&mut self.limited);
            self.set_limited(limited);
        }
    }

    /// Whether some buckets are untracked because there are too many.
    pub(super) const fn has_overflowed(&self) -> bool {
        self.complete_below.is_some()
    }

    /// Assigns the next index to a bucket.
    fn add(&mut self, bucket: &BucketName) -> usize {
        let index = self.indexes.len();
        self.indexes.insert(bucket.detached(), index);
        index
    }

    fn set_limited(&mut self, limited: BTreeSet<BucketName>) {
        for bucket in &limited {
            if self.has_overflowed() && !self.indexes.contains_key(bucket) {
                self.add(bucket);
            }
        }
        self.limited = limited;
    }

    /// Empties a bucket in the counts of one partition.
    pub(super) fn clear(&self, bucket: &BucketName, counts: &mut BucketCounts) {
        if let Some(usage) = self.indexes.get(bucket).and_then(|&index| counts.usage.get_mut(index))
        {
            *usage = StorageUsage::default();
        }
    }

    /// A bucket's usage in a partition; `None` if it was not counted.
    fn usage(&self, bucket: &BucketName, counts: &BucketCounts) -> Option<StorageUsage> {
        match self.indexes.get(bucket) {
            Some(&index) => self.usage_at(index, counts),
            // Without an overflow, a bucket that has no index has never had an object.
            None => (!self.has_overflowed() && counts.counted_below.is_some())
                .then(StorageUsage::default),
        }
    }

    fn usage_at(&self, index: usize, counts: &BucketCounts) -> Option<StorageUsage> {
        let counted_below = counts.counted_below?.max(self.complete_below.unwrap_or(usize::MAX));
        let usage = || counts.usage.get(index).copied().unwrap_or_default();
        (index < counted_below).then(usage)
    }

    /// Whether a partition has counts for all required buckets.
    pub(super) fn is_complete(&self, counts: &BucketCounts) -> bool {
        counts.counted_below.is_some()
            && self.limited.iter().all(|bucket| self.usage(bucket, counts).is_some())
    }

    /// Returns a partition's counts by bucket name, for saving. Returns `None` if some are missing, so that
    /// the next start recounts. Omits buckets that were tracked only for a since-removed size limit, because
    /// other partitions may never have counted them.
    pub(super) fn by_name<'a>(
        &'a self,
        counts: &'a BucketCounts,
    ) -> Option<impl Iterator<Item = (&'a BucketName, StorageUsage)>> {
        let is_exact = |(bucket, index): &(&BucketName, &usize)| {
            self.complete_below.is_none_or(|below| **index < below)
                || self.limited.contains(*bucket)
        };
        let entries =
            self.indexes.iter().filter(is_exact).map(|(bucket, &index)| {
                (bucket, counts.usage.get(index).copied().unwrap_or_default())
            });
        let is_non_empty =
            |(_, usage): &(&BucketName, StorageUsage)| *usage != StorageUsage::default();
        self.is_complete(counts).then(|| entries.filter(is_non_empty))
    }

    /// Restores the counts of a partition.
    pub(super) fn restore(&mut self, saved: &[(BucketName, StorageUsage)]) -> BucketCounts {
        let mut counts = BucketCounts { usage: Vec::new(), counted_below: Some(0) };
        for (bucket, usage) in saved {
            let index = self.indexes.get(bucket).copied().unwrap_or_else(|| self.add(bucket));
            counts.replace(index, StorageUsage::default(), *usage);
        }
        counts
    }
}

impl Replica {
    /// Sets the buckets that have a size limit. Partitions are scrubbed to count any that were untracked.
    pub fn set_limited_buckets(&mut self, limited: BTreeSet<BucketName>) {
        self.trees.buckets.set_limited(limited);
    }

    /// A bucket's usage in a partition; `None` until it has been counted.
    pub fn bucket_usage(&self, partition: Partition, bucket: &BucketName) -> Option<StorageUsage> {
        self.trees.buckets.usage(bucket, &self.trees.by_partition.get(&partition)?.buckets)
    }

    /// Whether a partition is known to have no row of a bucket. Damaged rows are not counted.
    pub fn is_bucket_empty(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.bucket_usage(partition, bucket) == Some(StorageUsage::default())
            && self.tree(partition).is_some()
            && (self.quarantine.is_empty() || self.quarantined_count(partition) == 0)
    }

    /// This shard's usage of all buckets. `replicas` gives a bucket's replication factor, which is usually
    /// `default_replicas`. `partitions` gives the partitions to count for a replication factor.
    pub fn usage(
        &self,
        default_replicas: u8,
        replicas: impl Fn(&BucketName) -> u8,
        partitions: impl Fn(u8) -> Vec<Partition>,
    ) -> PartialUsage {
        let buckets = &self.trees.buckets;
        let counts_for = |replicas| -> Vec<&BucketCounts> {
            let partitions = partitions(replicas).into_iter();
            let trees = partitions.filter_map(|partition| self.trees.by_partition.get(&partition));
            trees
                .map(|entry| &entry.buckets)
                .filter(|entry| entry.counted_below.is_some())
                .collect()
        };
        let mut counts_by_replicas =
            BTreeMap::from([(default_replicas, counts_for(default_replicas))]);
        let complete_partitions = if buckets.has_overflowed() {
            0
        } else {
            counts_by_replicas[&default_replicas].len() as u64
        };
        let mut part = PartialUsage { buckets: BTreeMap::new(), complete_partitions };
        for (bucket, &index) in &buckets.indexes {
            let replicas = replicas(bucket);
            let partition_counts =
                counts_by_replicas.entry(replicas).or_insert_with(|| counts_for(replicas));
            let usages =
                partition_counts.iter().filter_map(|counts| buckets.usage_at(index, counts));
            let total = usages.fold(BucketPart::default(), |total, usage| {
                total.plus(BucketPart { usage, partitions: 1 })
            });
            part.buckets.insert(bucket.clone(), total);
        }
        part
    }
}

#[cfg(test)]
mod tests;
