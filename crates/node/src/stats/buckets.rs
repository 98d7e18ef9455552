//! Read and write counts per bucket. The number of tracked buckets is limited, since each becomes a time
//! series.

use std::collections::{BTreeMap, HashMap, HashSet};

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use stator_core::object::BucketName;

/// The number of buckets tracked individually. The first buckets used after startup get the slots, until
/// they are dropped.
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

/// Per-bucket counts of the object operations that clients have sent to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketStats {
    pub by_name: BTreeMap<BucketName, BucketLoad>,
    /// The combined load on nonexistent buckets and on buckets beyond the tracking limit.
    pub other: BucketLoad,
}

#[derive(Debug, Default)]
struct Counts {
    by_name: HashMap<BucketName, BucketLoad, RandomState>,
    other: BucketLoad,
    /// A copy of the tracked buckets once there is no room for more, so that the others take no shared lock.
    frozen: Option<HashSet<BucketName>>,
}

/// Aligned to its own cache lines, so that shards don't slow each other down.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ShardCounts(Mutex<Counts>);

#[derive(Debug)]
pub(crate) struct BucketCounters {
    shards: Box<[ShardCounts]>,
    /// The individually tracked buckets, shared by all shards.
    admitted: Mutex<HashSet<BucketName>>,
}

impl BucketCounters {
    pub(crate) fn new(shards: u8) -> Self {
        let shards = (0..shards).map(|_| ShardCounts::default()).collect();
        Self { shards, admitted: Mutex::default() }
    }

    /// Counts an operation. A bucket is tracked only if it `exists`, so that reads of made-up names can't
    /// exhaust the limit.
    pub(crate) fn count(
        &self,
        shard: u8,
        bucket: &BucketName,
        load: BucketLoad,
        exists: impl FnOnce() -> bool,
    ) {
        let Some(ShardCounts(counts)) = self.shards.get(usize::from(shard)) else { return };
        let mut counts = counts.lock();
        if let Some(total) = counts.by_name.get_mut(bucket) {
            total.add(load);
        } else if self.admit(&mut counts, bucket, exists) {
            counts.by_name.insert(bucket.detached(), load);
        } else {
            counts.other.add(load);
        }
    }

    fn admit(
        &self,
        counts: &mut Counts,
        bucket: &BucketName,
        exists: impl FnOnce() -> bool,
    ) -> bool {
        if let Some(frozen) = &counts.frozen {
            return frozen.contains(bucket);
        }
        if !exists() {
            return false;
        }
        let mut admitted = self.admitted.lock();
        if admitted.len() < MAX_BUCKETS {
            admitted.insert(bucket.detached());
            return true;
        }
        counts.frozen.insert(admitted.clone()).contains(bucket)
    }

    /// Frees the slots of dropped buckets. Their counts move to `other`, so that the totals never fall.
    pub(crate) fn release(&self, is_dropped: impl Fn(&BucketName) -> bool) {
        if self.admitted.lock().extract_if(&is_dropped).count() == 0 {
            return;
        }
        for ShardCounts(counts) in &self.shards {
            let Counts { by_name, other, frozen } = &mut *counts.lock();
            by_name
                .extract_if(|bucket, _| is_dropped(bucket))
                .for_each(|(_, load)| other.add(load));
            *frozen = None;
        }
    }

    pub(crate) fn read(&self) -> BucketStats {
        let mut stats = BucketStats::default();
        for ShardCounts(counts) in &self.shards {
            let counts = counts.lock();
            stats.other.add(counts.other);
            for (bucket, load) in &counts.by_name {
                stats.by_name.entry(bucket.clone()).or_default().add(*load);
            }
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_excess_buckets_count_as_other() {
        let counters = BucketCounters::new(2);
        let name = |index: usize| BucketName::new(index.to_string().into()).expect("a name");
        let (read, write) =
            (BucketLoad { reads: 1, writes: 0 }, BucketLoad { reads: 0, writes: 1 });
        for index in 1000..2000 {
            counters.count(0, &name(index), read, || false);
        }
        for index in 0..1000 {
            counters.count(0, &name(index), write, || true);
        }
        // Another shard tracks the same buckets, regardless of the order in which it sees them.
        for index in (0..1000).rev() {
            counters.count(1, &name(index), read, || true);
        }
        let expected = BucketLoad { reads: 1, writes: 1 };
        let stats = counters.read();
        assert_eq!(stats.by_name, (0..MAX_BUCKETS).map(|index| (name(index), expected)).collect());
        assert_eq!(stats.other, BucketLoad { reads: 1800, writes: 800 });

        counters.release(|_| true);
        counters.count(0, &name(999), write, || true);
        let other = BucketLoad { reads: 2000, writes: 1000 };
        assert_eq!(counters.read(), BucketStats { by_name: [(name(999), write)].into(), other });
    }
}
