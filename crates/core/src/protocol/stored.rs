//! What is stored in buckets: how many objects, and how large they are. Each object counts once, and not once for each
//! replica.
//!
//! A node counts its part of the partitions ([`StoredPart`]). The parts of several nodes are added up, and where some
//! are missing, the whole is estimated: keys are spread evenly over the partitions.

use std::collections::BTreeMap;

use crate::object::BucketName;

/// Objects, and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Objects with a value. A value that has expired counts until it is collected.
    pub objects: u64,
    /// Those of them with several values.
    pub conflicts: u64,
    /// Deleted objects, whose tombstones are not collected yet.
    pub deletions: u64,
    /// The size of all of them: keys, values, metadata and members. A tombstone counts too, since it keeps its key.
    pub bytes: u64,
}

impl Stored {
    /// One object with `values` different values and a size of `bytes`.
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

    /// The rest without `other`; never below zero.
    pub const fn minus(self, other: Self) -> Self {
        Self {
            objects: self.objects.saturating_sub(other.objects),
            conflicts: self.conflicts.saturating_sub(other.conflicts),
            deletions: self.deletions.saturating_sub(other.deletions),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// The whole, if this is `part` out of `whole`.
    pub fn scaled(self, part: u64, whole: u64) -> Self {
        let scale = |count: u64| {
            let scaled = u128::from(count) * u128::from(whole) / u128::from(part.max(1));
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

/// What a node has of a bucket, and how many partitions that is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketPart {
    pub stored: Stored,
    pub partitions: u64,
}

impl BucketPart {
    pub const fn plus(self, other: Self) -> Self {
        Self {
            stored: self.stored.plus(other.stored),
            partitions: self.partitions + other.partitions,
        }
    }

    /// The whole bucket, if its objects are spread evenly over a ring with so many partitions; none if no partition
    /// was counted.
    pub fn estimate(self, partitions: u64) -> Option<Stored> {
        let whole = || self.stored.scaled(self.partitions, partitions);
        (self.partitions > 0).then(whole)
    }
}

/// The part of a shard, a node or several nodes in what is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredPart {
    pub buckets: BTreeMap<BucketName, BucketPart>,
    /// In how many partitions all other buckets are known to be empty.
    pub others_empty: u64,
}

impl StoredPart {
    pub fn of(&self, bucket: &BucketName) -> BucketPart {
        let empty = BucketPart { partitions: self.others_empty, ..BucketPart::default() };
        self.buckets.get(bucket).copied().unwrap_or(empty)
    }

    /// Adds another part, which is about other partitions.
    pub fn absorb(&mut self, other: &Self) {
        for (bucket, part) in &mut self.buckets {
            *part = part.plus(other.of(bucket));
        }
        for (bucket, part) in &other.buckets {
            if !self.buckets.contains_key(bucket) {
                self.buckets.insert(bucket.clone(), self.of(bucket).plus(*part));
            }
        }
        self.others_empty += other.others_empty;
    }
}

#[cfg(test)]
mod tests;
