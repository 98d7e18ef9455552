//! What a shard has of each bucket, in each of its partitions ([`crate::protocol::stored`]).
//!
//! A scrub counts the objects of a partition, and each write changes the counts. The first buckets of a shard
//! are counted, and all buckets whose size is limited. Each gets a number, so that a partition keeps only a list of
//! counts, and a write finds its bucket once.

use std::collections::{BTreeMap, BTreeSet};

use super::{Replica, ReplicaLimits};
use crate::object::BucketName;
use crate::protocol::stored::{BucketPart, Stored, StoredPart};
use crate::token::Partition;

/// The buckets that a shard counts.
#[derive(Clone, Debug)]
pub(super) struct CountedBuckets {
    /// See [`ReplicaLimits::counted_buckets`].
    pub(super) max: usize,
    numbers: BTreeMap<BucketName, usize>,
    /// How many buckets had a number when the first one was left out. Those have been counted since their first object.
    complete_below: Option<usize>,
    /// The buckets whose size is limited.
    limited: BTreeSet<BucketName>,
}

impl Default for CountedBuckets {
    fn default() -> Self {
        let max = ReplicaLimits::DEFAULT.counted_buckets;
        Self { max, numbers: BTreeMap::new(), complete_below: None, limited: BTreeSet::new() }
    }
}

/// What one partition has of each bucket.
#[derive(Clone, Debug, Default)]
pub(super) struct ByBucket {
    /// By the number of the bucket. Buckets that are missing at the end are empty.
    stored: Vec<Stored>,
    /// The buckets with lower numbers were counted from the beginning of the scrub; none if nothing was counted.
    counted_below: Option<usize>,
}

impl ByBucket {
    /// Replaces what an object contributes to its bucket.
    pub(super) fn replace(&mut self, bucket: usize, before: Stored, after: Stored) {
        if self.stored.len() <= bucket {
            self.stored.resize(bucket + 1, Stored::default());
        }
        self.stored[bucket] = self.stored[bucket].plus(after).minus(before);
    }
}

impl CountedBuckets {
    /// The counts of a partition whose objects are about to be counted.
    pub(super) fn begin(&self) -> ByBucket {
        ByBucket { stored: Vec::new(), counted_below: Some(self.numbers.len()) }
    }

    /// The number of a bucket that has an object; none if there are too many buckets.
    pub(super) fn number_of(&mut self, bucket: &BucketName) -> Option<usize> {
        if let Some(number) = self.numbers.get(bucket) {
            return Some(*number);
        }
        if self.numbers.len() >= self.max {
            self.leave_some_out();
        }
        if self.lack_some() {
            return self.numbers.get(bucket).copied();
        }
        Some(self.add(bucket))
    }

    /// From now on, only buckets whose size is limited are added.
    pub(super) fn leave_some_out(&mut self) {
        if !self.lack_some() {
            self.complete_below = Some(self.numbers.len());
            let limited = std::mem::take(&mut self.limited);
            self.limit(limited);
        }
    }

    /// Whether buckets were left out, because there are too many.
    pub(super) const fn lack_some(&self) -> bool {
        self.complete_below.is_some()
    }

    /// Gives a bucket the next number.
    fn add(&mut self, bucket: &BucketName) -> usize {
        let number = self.numbers.len();
        self.numbers.insert(bucket.detached(), number);
        number
    }

    fn limit(&mut self, limited: BTreeSet<BucketName>) {
        for bucket in &limited {
            if self.lack_some() && !self.numbers.contains_key(bucket) {
                self.add(bucket);
            }
        }
        self.limited = limited;
    }

    /// Empties a bucket in the counts of one partition.
    pub(super) fn clear(&self, bucket: &BucketName, counts: &mut ByBucket) {
        if let Some(stored) =
            self.numbers.get(bucket).and_then(|&number| counts.stored.get_mut(number))
        {
            *stored = Stored::default();
        }
    }

    /// What a partition has of a bucket; none if it was not counted.
    fn stored(&self, bucket: &BucketName, counts: &ByBucket) -> Option<Stored> {
        match self.numbers.get(bucket) {
            Some(&number) => self.stored_by(number, counts),
            // Its first object would give it a number.
            None => (!self.lack_some() && counts.counted_below.is_some()).then(Stored::default),
        }
    }

    fn stored_by(&self, number: usize, counts: &ByBucket) -> Option<Stored> {
        let counted_below = counts.counted_below?.max(self.complete_below.unwrap_or(usize::MAX));
        let stored = || counts.stored.get(number).copied().unwrap_or_default();
        (number < counted_below).then(stored)
    }

    /// Whether a partition has the counts of all buckets that it should have.
    pub(super) fn are_counted_in(&self, counts: &ByBucket) -> bool {
        counts.counted_below.is_some()
            && self.limited.iter().all(|bucket| self.stored(bucket, counts).is_some())
    }

    /// The counts of a partition, to be saved. None if some are missing, so that the next start counts again. A bucket
    /// that was counted only for a limit that it no longer has is left out: other partitions may never have counted it.
    pub(super) fn named<'a>(
        &'a self,
        counts: &'a ByBucket,
    ) -> Option<impl Iterator<Item = (&'a BucketName, Stored)>> {
        let is_exact = |(bucket, number): &(&BucketName, &usize)| {
            self.complete_below.is_none_or(|below| **number < below)
                || self.limited.contains(*bucket)
        };
        let counted = self.numbers.iter().filter(is_exact).map(|(bucket, &number)| {
            (bucket, counts.stored.get(number).copied().unwrap_or_default())
        });
        let is_there = |(_, stored): &(&BucketName, Stored)| *stored != Stored::default();
        self.are_counted_in(counts).then(|| counted.filter(is_there))
    }

    /// Restores the counts of a partition.
    pub(super) fn restore(&mut self, saved: &[(BucketName, Stored)]) -> ByBucket {
        let mut counts = ByBucket { stored: Vec::new(), counted_below: Some(0) };
        for (bucket, stored) in saved {
            let number = self.numbers.get(bucket).copied().unwrap_or_else(|| self.add(bucket));
            counts.replace(number, Stored::default(), *stored);
        }
        counts
    }
}

impl Replica {
    /// Sets the buckets whose size is limited. If some of them were not counted, partitions are scrubbed for it.
    pub fn limit_buckets(&mut self, limited: BTreeSet<BucketName>) {
        self.trees.buckets.limit(limited);
    }

    /// What a partition has of a bucket; none while that has not been counted.
    pub fn stored_of(&self, partition: Partition, bucket: &BucketName) -> Option<Stored> {
        self.trees.buckets.stored(bucket, &self.trees.kept.get(&partition)?.buckets)
    }

    /// Whether a partition is known to have no row of a bucket. Damaged rows are not counted.
    pub fn lacks_bucket(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.stored_of(partition, bucket) == Some(Stored::default())
            && self.tree(partition).is_some()
            && (self.quarantine.is_empty() || self.quarantined_count(partition) == 0)
    }

    /// What this shard has of all buckets. `replicas` says how many replicas a bucket's objects have: usually
    /// `usual_replicas`. `partitions` are those that count for buckets with so many replicas.
    pub fn stored_part(
        &self,
        usual_replicas: u8,
        replicas: impl Fn(&BucketName) -> u8,
        partitions: impl Fn(u8) -> Vec<Partition>,
    ) -> StoredPart {
        let counted = &self.trees.buckets;
        let kept = |replicas| -> Vec<&ByBucket> {
            let all = partitions(replicas).into_iter();
            let all = all.filter_map(|partition| self.trees.kept.get(&partition));
            all.map(|kept| &kept.buckets).filter(|kept| kept.counted_below.is_some()).collect()
        };
        let mut kept_by_replicas = BTreeMap::from([(usual_replicas, kept(usual_replicas))]);
        let others_empty =
            if counted.lack_some() { 0 } else { kept_by_replicas[&usual_replicas].len() as u64 };
        let mut part = StoredPart { buckets: BTreeMap::new(), others_empty };
        for (bucket, &number) in &counted.numbers {
            let replicas = replicas(bucket);
            let kept = kept_by_replicas.entry(replicas).or_insert_with(|| kept(replicas));
            let known = kept.iter().filter_map(|counts| counted.stored_by(number, counts));
            let all = known.fold(BucketPart::default(), |all, stored| {
                all.plus(BucketPart { stored, partitions: 1 })
            });
            part.buckets.insert(bucket.clone(), all);
        }
        part
    }
}

#[cfg(test)]
mod tests;
