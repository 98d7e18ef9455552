//! Reads and writes by bucket. The number of buckets that are told apart is bounded, since each becomes a time series.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Mutex, OnceLock};

use foldhash::fast::RandomState;
use stator_core::object::BucketName;

use crate::lock::lock;

/// How many buckets are counted by name: the first ones that are used after the start.
const MAX_BUCKETS: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketLoad {
    pub reads: u64,
    /// Including deletes.
    pub writes: u64,
}

impl BucketLoad {
    const fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
    }
}

/// The operations on objects that clients have requested from this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketStats {
    pub named: BTreeMap<BucketName, BucketLoad>,
    /// Buckets that don't exist, and those beyond the bound.
    pub other: BucketLoad,
}

#[derive(Debug, Default)]
struct Counts {
    named: HashMap<BucketName, BucketLoad, RandomState>,
    other: BucketLoad,
}

/// Aligned to its own cache lines, so that shards don't slow each other down.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<Counts>);

#[derive(Debug)]
pub(crate) struct BucketCounters {
    shards: Box<[Shard]>,
    /// The buckets that all shards count by name.
    admitted: Mutex<HashSet<BucketName>>,
    /// The same once it is full, so that other buckets take no shared lock.
    full: OnceLock<HashSet<BucketName>>,
}

impl BucketCounters {
    pub(crate) fn new(shards: u8) -> Self {
        let shards = (0..shards).map(|_| Shard::default()).collect();
        Self { shards, admitted: Mutex::default(), full: OnceLock::new() }
    }

    /// Counts an operation. Only a bucket that `exists` gets a name, or reads of made-up ones could use up the bound.
    pub(crate) fn count(
        &self,
        shard: u8,
        bucket: &BucketName,
        load: BucketLoad,
        exists: impl FnOnce() -> bool,
    ) {
        let Some(Shard(counts)) = self.shards.get(usize::from(shard)) else { return };
        let mut counts = lock(counts);
        if let Some(counted) = counts.named.get_mut(bucket) {
            counted.add(load);
        } else if self.admit(bucket, exists) {
            counts.named.insert(bucket.detached(), load);
        } else {
            counts.other.add(load);
        }
    }

    fn admit(&self, bucket: &BucketName, exists: impl FnOnce() -> bool) -> bool {
        if let Some(full) = self.full.get() {
            return full.contains(bucket);
        }
        if !exists() {
            return false;
        }
        let mut admitted = lock(&self.admitted);
        if admitted.len() < MAX_BUCKETS {
            admitted.insert(bucket.detached());
            return true;
        }
        self.full.get_or_init(|| admitted.clone()).contains(bucket)
    }

    pub(crate) fn read(&self) -> BucketStats {
        let mut stats = BucketStats::default();
        for Shard(counts) in &self.shards {
            let counts = lock(counts);
            stats.other.add(counts.other);
            for (bucket, load) in &counts.named {
                stats.named.entry(bucket.clone()).or_default().add(*load);
            }
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_existing_buckets_are_named_and_no_request_is_lost() {
        let counters = BucketCounters::new(2);
        let name = |number: usize| BucketName::new(number.to_string().into()).expect("a name");
        let (read, write) =
            (BucketLoad { reads: 1, writes: 0 }, BucketLoad { reads: 0, writes: 1 });
        for number in 1000..2000 {
            counters.count(0, &name(number), read, || false);
        }
        for number in 0..1000 {
            counters.count(0, &name(number), write, || true);
        }
        // Another shard names the same buckets, in whatever order it meets them.
        for number in (0..1000).rev() {
            counters.count(1, &name(number), read, || true);
        }
        let both = BucketLoad { reads: 1, writes: 1 };
        let stats = counters.read();
        assert_eq!(stats.named, (0..MAX_BUCKETS).map(|number| (name(number), both)).collect());
        assert_eq!(stats.other, BucketLoad { reads: 1800, writes: 800 });
    }
}
