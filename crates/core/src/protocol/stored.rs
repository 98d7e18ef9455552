//! Bucket usage: object counts and sizes. Each object counts once, regardless of its number of replicas.
//!
//! Each node counts its share of the partitions ([`PartialUsage`]), and the shares are summed. If some are
//! missing, the total is extrapolated, since keys are spread evenly over the partitions.

use std::collections::BTreeMap;

use crate::object::BucketName;

/// Object counts and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageUsage {
    /// Objects with a value. A value that has expired counts until it is collected.
    pub objects: u64,
    /// Objects with more than one value.
    pub conflicts: u64,
    /// Deleted objects, whose tombstones are not collected yet.
    pub deletions: u64,
    /// Total size of keys, values, metadata and members. Includes tombstones, since they keep their keys.
    pub bytes: u64,
}

impl StorageUsage {
    /// The usage of a single object with `values` distinct values and a size of `bytes`.
    pub fn object(values: u32, bytes: u64) -> Self {
        Self {
            objects: u64::from(values > 0),
            conflicts: u64::from(values > 1),
            deletions: u64::from(values == 0),
            bytes,
        }
    }

    pub const fn plus(self, other: Self) -> Self {
        Self {
            objects: self.objects + other.objects,
            conflicts: self.conflicts + other.conflicts,
            deletions: self.deletions + other.deletions,
            bytes: self.bytes + other.bytes,
        }
    }

    /// Subtracts `other`, saturating at zero.
    pub const fn minus(self, other: Self) -> Self {
        Self {
            objects: self.objects.saturating_sub(other.objects),
            conflicts: self.conflicts.saturating_sub(other.conflicts),
            deletions: self.deletions.saturating_sub(other.deletions),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Extrapolates from a sample that covers `part` out of `total`.
    pub fn scaled(self, part: u64, total: u64) -> Self {
        let scale = |count: u64| {
            let scaled = u128::from(count) * u128::from(total) / u128::from(part.max(1));
            scaled.try_into().unwrap_or(u64::MAX)
        };
        Self {
            objects: scale(self.objects),
            conflicts: scale(self.conflicts),
            deletions: scale(self.deletions),
            bytes: scale(self.bytes),
        }
    }
}

/// A bucket's usage in a subset of the partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketPart {
    pub usage: StorageUsage,
    pub partitions: u64,
}

impl BucketPart {
    pub const fn plus(self, other: Self) -> Self {
        Self { usage: self.usage.plus(other.usage), partitions: self.partitions + other.partitions }
    }

    /// Extrapolates to a ring of `partitions`, assuming an even spread. Returns `None` if no partition was
    /// counted.
    pub fn estimate(self, partitions: u64) -> Option<StorageUsage> {
        let extrapolate = || self.usage.scaled(self.partitions, partitions);
        (self.partitions > 0).then(extrapolate)
    }
}

/// Bucket usage in the partitions counted by a shard, a node or several nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartialUsage {
    pub buckets: BTreeMap<BucketName, BucketPart>,
    /// Number of partitions in which all unlisted buckets are known to be empty.
    pub complete_partitions: u64,
}

impl PartialUsage {
    pub fn get(&self, bucket: &BucketName) -> BucketPart {
        let empty = BucketPart { partitions: self.complete_partitions, ..BucketPart::default() };
        self.buckets.get(bucket).copied().unwrap_or(empty)
    }

    /// Adds the usage of a disjoint set of partitions.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, part) in &mut self.buckets {
            *part = part.plus(other.get(bucket));
        }
        for (bucket, part) in &other.buckets {
            if !self.buckets.contains_key(bucket) {
                self.buckets.insert(bucket.clone(), self.get(bucket).plus(*part));
            }
        }
        self.complete_partitions += other.complete_partitions;
    }
}

#[cfg(test)]
mod tests;
