//! A histogram of delays with logarithmic buckets. It has a fixed size, records samples without allocating,
//! and can be merged.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;

/// The number of buckets for each doubling of the delay.
const SUB_BUCKETS: usize = 4;
const SUB_BUCKET_BITS: u32 = SUB_BUCKETS.ilog2();
/// The last bucket starts above one minute, beyond any timeout.
const BUCKETS: usize = 26 * SUB_BUCKETS;
/// At this number of samples, all counts are halved, so that recent samples weigh more.
const MAX_SAMPLES: u32 = 8192;

/// A histogram of delays with four buckets for each doubling. The newest samples weigh most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayHistogram {
    counts: [u32; BUCKETS],
    total: u32,
}

impl Default for DelayHistogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], total: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct BucketRange {
    pub(super) start: f64,
    pub(super) width: f64,
}

impl BucketRange {
    pub(super) const fn for_bucket(bucket: usize) -> Self {
        if bucket < SUB_BUCKETS {
            return Self { start: bucket as f64, width: 1.0 };
        }
        let shift = bucket / SUB_BUCKETS - 1;
        let start = (SUB_BUCKETS + bucket % SUB_BUCKETS) << shift;
        Self { start: start as f64, width: (1_u64 << shift) as f64 }
    }
}

pub(super) fn bucket_of(micros: u64) -> usize {
    let bucket = if micros < SUB_BUCKETS as u64 {
        micros as usize
    } else {
        let shift = micros.ilog2() - SUB_BUCKET_BITS;
        let sub_bucket = (micros >> shift) as usize - SUB_BUCKETS;
        (shift as usize + 1) * SUB_BUCKETS + sub_bucket
    };
    bucket.min(BUCKETS - 1)
}

impl DelayHistogram {
    pub(super) const BUCKETS: usize = BUCKETS;

    pub fn record(&mut self, delay: Duration) {
        if self.total >= MAX_SAMPLES {
            self.halve();
        }
        self.counts[bucket_of(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX))] += 1;
        self.total += 1;
    }

    fn halve(&mut self) {
        for count in &mut self.counts {
            *count /= 2;
        }
        self.total = self.counts.iter().sum();
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        for (count, other_count) in self.counts.iter_mut().zip(&other.counts) {
            *count = count.saturating_add(*other_count);
        }
        self.total = self.total.saturating_add(other.total);
    }

    /// The number of samples.
    pub const fn count(&self) -> u32 {
        self.total
    }

    pub(super) const fn counts(&self) -> &[u32; BUCKETS] {
        &self.counts
    }

    /// The delay that `fraction` of the samples don't exceed, or `None` if there are no samples.
    pub fn quantile(&self, fraction: f64) -> Option<Duration> {
        let rank = f64::from(self.total) * fraction.clamp(0.0, 1.0);
        let mut cumulative = 0.0;
        for (bucket, &count) in self.counts.iter().enumerate() {
            let count = f64::from(count);
            if count > 0.0 && cumulative + count >= rank {
                let BucketRange { start, width } = BucketRange::for_bucket(bucket);
                let micros = ((rank - cumulative) / count).mul_add(width, start);
                return Some(Duration::from_secs_f64(micros / 1e6));
            }
            cumulative += count;
        }
        None
    }
}

/// The delays of a node's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteDelays {
    /// The time from the start of a put until the local copy is on disk.
    pub own_syncs: DelayHistogram,
    pub replicas: BTreeMap<NodeId, ReplicaDelays>,
}

/// The delays of writes to one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaDelays {
    /// Network round-trip times, excluding the time spent at the replica.
    pub round_trips: DelayHistogram,
    /// The time from a state's arrival until it is on disk, as measured by the replica.
    pub syncs: DelayHistogram,
}

impl WriteDelays {
    /// Adds the delays of another shard of the same node.
    pub fn merge(&mut self, other: &Self) {
        self.own_syncs.merge(&other.own_syncs);
        for (&node, delays) in &other.replicas {
            let replica = self.replicas.entry(node).or_default();
            replica.round_trips.merge(&delays.round_trips);
            replica.syncs.merge(&delays.syncs);
        }
    }
}
