//! Tracks bucket usage in each of a shard's partitions ([`crate::protocol::stored`]).
//!
//! A scrub counts a partition's objects, and each write updates the counts. A shard tracks the first buckets
//! that it sees, up to a limit, plus all buckets with a size limit. Each tracked bucket gets an index, so
//! that a partition only stores a list of counts and a write looks up its bucket once.

use std::collections::{BTreeMap, BTreeSet};

use super::ReplicaLimits;
use crate::object::BucketName;
use crate::protocol::stored::{BucketPart, PartialUsage, StorageUsage};

/// The buckets whose usage a shard tracks.
#[derive(Clone, Debug)]
pub(super) struct CountedBuckets {
    /// See [`ReplicaLimits::counted_buckets`].
    max: usize,
    indexes: BTreeMap<BucketName, usize>,
    /// The indexes of dropped buckets. Their usage is zero in all partitions.
    free: Vec<usize>,
    /// The number of buckets tracked when the limit was first exceeded. Buckets with a lower index have been
    /// counted since their first object.
    complete_below: Option<usize>,
    /// The buckets whose size is limited.
    limited: BTreeSet<BucketName>,
}

impl Default for CountedBuckets {
    fn default() -> Self {
        let max = ReplicaLimits::DEFAULT.counted_buckets;
        Self {
            max,
            indexes: BTreeMap::new(),
            free: Vec::new(),
            complete_below: None,
            limited: BTreeSet::new(),
        }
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
        BucketCounts { usage: Vec::new(), counted_below: Some(self.next_index()) }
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
            self.complete_below = Some(self.next_index());
            let limited = std::mem::take(&mut self.limited);
            self.set_limited(limited);
        }
    }

    /// Whether some buckets are untracked because there are too many.
    pub(super) const fn has_overflowed(&self) -> bool {
        self.complete_below.is_some()
    }

    fn next_index(&self) -> usize {
        self.indexes.len() + self.free.len()
    }

    /// Frees the index of a dropped bucket, whose usage must have been cleared in all partitions.
    pub(super) fn release(&mut self, bucket: &BucketName) {
        if !self.has_overflowed() {
            self.free.extend(self.indexes.remove(bucket));
        }
    }

    /// Ends an overflow if `bucket_count` buckets fit. Returns whether all counts must be discarded.
    pub(super) fn reset_if_fitting(&mut self, bucket_count: usize) -> bool {
        let is_reset = self.has_overflowed() && bucket_count < self.max;
        if is_reset {
            *self = Self {
                max: self.max,
                limited: std::mem::take(&mut self.limited),
                ..Self::default()
            };
        }
        is_reset
    }

    /// Assigns an index to a bucket.
    fn add(&mut self, bucket: &BucketName) -> usize {
        // After an overflow, a low index would claim that the bucket was always counted.
        let reused = if self.has_overflowed() { None } else { self.free.pop() };
        let index = reused.unwrap_or_else(|| self.next_index());
        self.indexes.insert(bucket.detached(), index);
        index
    }

    pub(super) fn set_limited(&mut self, limited: BTreeSet<BucketName>) {
        for bucket in &limited {
            if self.has_overflowed() && !self.indexes.contains_key(bucket) {
                self.add(bucket);
            }
        }
        self.limited = limited;
    }

    /// Resets a bucket's usage to zero in one partition's counts.
    pub(super) fn clear(&self, bucket: &BucketName, counts: &mut BucketCounts) {
        if let Some(usage) = self.indexes.get(bucket).and_then(|&index| counts.usage.get_mut(index))
        {
            *usage = StorageUsage::default();
        }
    }

    /// A bucket's usage in a partition; `None` if it was not counted.
    pub(super) fn usage(&self, bucket: &BucketName, counts: &BucketCounts) -> Option<StorageUsage> {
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

    /// Returns a partition's counts by bucket name so that they can be saved. Returns `None` if any are
    /// missing, which forces a recount at the next startup. Omits buckets that were tracked only for a size
    /// limit that has since been removed, because other partitions may never have counted them.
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

    pub(super) const fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    /// Sums each bucket's usage across partitions. `partition_counts` returns the counts to include for a
    /// given replication factor.
    pub(super) fn total<'a>(
        &self,
        default_replicas: u8,
        replicas: impl Fn(&BucketName) -> u8,
        partition_counts: impl Fn(u8) -> Vec<&'a BucketCounts>,
    ) -> PartialUsage {
        let counts_for = |replicas| {
            let mut counts = partition_counts(replicas);
            counts.retain(|counts| counts.counted_below.is_some());
            counts
        };
        let mut counts_by_replicas =
            BTreeMap::from([(default_replicas, counts_for(default_replicas))]);
        let complete_partitions = if self.has_overflowed() {
            0
        } else {
            counts_by_replicas[&default_replicas].len() as u64
        };
        let mut part = PartialUsage { buckets: BTreeMap::new(), complete_partitions };
        for (bucket, &index) in &self.indexes {
            let replicas = replicas(bucket);
            let partition_counts =
                counts_by_replicas.entry(replicas).or_insert_with(|| counts_for(replicas));
            let usages = partition_counts.iter().filter_map(|counts| self.usage_at(index, counts));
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
