//! Lock-free histograms: each value costs one atomic addition for its bucket and one for the sum. Each
//! busy thread has its own histograms; they are merged when they are read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bucket bounds for durations in microseconds, from an in-memory read to the maximum timeout.
static LATENCY_BOUNDS_MICROS: [u64; 17] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_000_000, 3_000_000, 5_000_000, 10_000_000,
];

static SIBLING_BOUNDS: [u64; 9] = [0, 1, 2, 3, 5, 10, 20, 50, 100];

pub(super) type LatencyHistogram = Histogram<{ LATENCY_BOUNDS_MICROS.len() }>;
pub(super) type SiblingHistogram = Histogram<{ SIBLING_BOUNDS.len() }>;

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self::new(&LATENCY_BOUNDS_MICROS)
    }
}

impl Default for SiblingHistogram {
    fn default() -> Self {
        Self::new(&SIBLING_BOUNDS)
    }
}

/// A histogram with fixed, inclusive upper bounds for its buckets.
#[derive(Debug)]
pub(crate) struct Histogram<const N: usize> {
    bounds: &'static [u64; N],
    buckets: [AtomicU64; N],
    overflow: AtomicU64,
    sum: AtomicU64,
}

impl<const N: usize> Histogram<N> {
    fn new(bounds: &'static [u64; N]) -> Self {
        let buckets = std::array::from_fn(|_| AtomicU64::new(0));
        Self { bounds, buckets, overflow: AtomicU64::new(0), sum: AtomicU64::new(0) }
    }

    pub(super) fn add(&self, value: u64) {
        let index = self.bounds.partition_point(|&bound| bound < value);
        self.buckets.get(index).unwrap_or(&self.overflow).fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> Distribution {
        let buckets = self.buckets.iter().chain([&self.overflow]);
        let counts = buckets.map(|count| count.load(Ordering::Relaxed)).collect();
        Distribution { bounds: self.bounds, counts, sum: self.sum.load(Ordering::Relaxed) }
    }
}

/// A snapshot of a histogram.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// The inclusive upper bounds of the buckets, ascending.
    pub bounds: &'static [u64],
    /// The number of values in each bucket; the last bucket is for values above every bound.
    pub counts: Vec<u64>,
    pub sum: u64,
}

impl Distribution {
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The count of each non-empty bucket, keyed by upper bound. Values above the highest bound are counted
    /// under that bound.
    pub fn nonempty_buckets(&self) -> BTreeMap<u64, u64> {
        let mut buckets = BTreeMap::new();
        let bounds = self.bounds.iter().chain(self.bounds.last());
        for (bound, count) in bounds.zip(&self.counts).filter(|(_, count)| **count > 0) {
            *buckets.entry(*bound).or_default() += count;
        }
        buckets
    }

    /// The difference from an earlier snapshot of the same histogram. An empty snapshot counts as all zeros.
    pub fn since(&self, earlier: &Self) -> Self {
        let earlier_counts = earlier.counts.iter().copied().chain(std::iter::repeat(0));
        let counts = self
            .counts
            .iter()
            .zip(earlier_counts)
            .map(|(current, previous)| current.saturating_sub(previous));
        Self {
            bounds: self.bounds,
            counts: counts.collect(),
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// Adds another distribution of the same kind.
    pub(super) fn merge(&mut self, other: Self) {
        if self.counts.is_empty() {
            *self = other;
            return;
        }
        for (count, other_count) in self.counts.iter_mut().zip(other.counts) {
            *count += other_count;
        }
        self.sum += other.sum;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let histogram = SiblingHistogram::default();
        for value in [0, 1, 1, 2, 4, 5, 100, 101, 5000] {
            histogram.add(value);
        }
        let snapshot = histogram.read();
        assert_eq!(snapshot.counts, [1, 2, 1, 0, 2, 0, 0, 0, 1, 2]);
        assert_eq!((snapshot.count(), snapshot.sum), (9, 5214));
    }

    #[test]
    fn merge_sums_histograms() {
        let (first, second) = (SiblingHistogram::default(), SiblingHistogram::default());
        first.add(1);
        second.add(1);
        second.add(7);
        let mut merged = Distribution::default();
        merged.merge(first.read());
        merged.merge(second.read());
        assert_eq!((merged.counts[1], merged.counts[5], merged.sum), (2, 1, 9));
    }

    #[test]
    fn since_returns_difference() {
        let histogram = SiblingHistogram::default();
        let empty = Distribution::default();
        (0..99).for_each(|_| histogram.add(4));
        let earlier = histogram.read();
        assert_eq!(earlier.since(&empty), earlier);
        assert_eq!(earlier.nonempty_buckets(), BTreeMap::from([(5, 99)]));
        for value in [2, 100, 7000] {
            histogram.add(value);
        }
        let delta = histogram.read().since(&earlier);
        assert_eq!((delta.count(), delta.sum), (3, 7102));
        assert_eq!(
            delta.nonempty_buckets(),
            BTreeMap::from([(2, 1), (100, 2)]),
            "7000 is beyond them all"
        );
        assert_eq!(empty.nonempty_buckets(), BTreeMap::new());
    }
}
