//! Turns a delay histogram into a distribution that can be sampled.

use super::delays::{BucketRange, DelayHistogram, bucket_of};
use crate::random::Random;

/// The number of iterations that refine a one-way distribution. More would overfit the samples.
const EM_ITERATIONS: usize = 20;
/// The number of parts into which the initial guess divides a round trip.
const INITIAL_SPLITS: usize = 16;

/// A distribution of delays, in microseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Distribution {
    /// The non-empty buckets, each with its cumulative probability.
    cdf: Vec<(f64, BucketRange)>,
}

impl Distribution {
    /// The distribution of a histogram, or `None` if it is empty.
    pub fn from_histogram(delays: &DelayHistogram) -> Option<Self> {
        let weights: Vec<f64> = delays.counts().iter().map(|&count| f64::from(count)).collect();
        Self::from_weights(&weights)
    }

    /// Derives the most likely one-way distribution, assuming that both directions of a round trip share it.
    /// Uses expectation maximisation: each iteration splits all round trips according to the previous guess,
    /// and the resulting one-way delays form the next guess.
    pub fn from_round_trips(round_trips: &DelayHistogram) -> Option<Self> {
        let mut weights = initial_guess(round_trips);
        for _ in 0..EM_ITERATIONS {
            weights = refine(round_trips, &weights);
        }
        Self::from_weights(&weights)
    }

    fn from_weights(weights: &[f64]) -> Option<Self> {
        let total: f64 = weights.iter().sum();
        if total <= 0.0 {
            return None;
        }
        let mut cumulative = 0.0;
        let cdf = weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0).map(
            |(bucket, weight)| {
                cumulative += weight / total;
                (cumulative, BucketRange::for_bucket(bucket))
            },
        );
        Some(Self { cdf: cdf.collect() })
    }

    pub fn sample(&self, random: &mut Random) -> f64 {
        let bits = random.bits();
        let quantile = (bits >> 32) as f64 / (1_u64 << 32) as f64;
        let offset = (bits & 0xffff_ffff) as f64 / (1_u64 << 32) as f64;
        let index = self.cdf.partition_point(|(cumulative, _)| *cumulative <= quantile);
        let (_, range) = self.cdf[index.min(self.cdf.len() - 1)];
        offset.mul_add(range.width, range.start)
    }
}

fn midpoint(bucket: usize) -> f64 {
    let BucketRange { start, width } = BucketRange::for_bucket(bucket);
    width.mul_add(0.5, start)
}

/// Builds the initial guess by splitting every round trip at evenly spaced points, weighted towards the
/// middle. Without the weighting, constant delays could be mistaken for a mix of shorter and longer delays
/// with the same sum.
fn initial_guess(round_trips: &DelayHistogram) -> Vec<f64> {
    let mut weights = vec![0.0; DelayHistogram::BUCKETS];
    for (bucket, &count) in round_trips.counts().iter().enumerate().filter(|(_, count)| **count > 0)
    {
        for split in 1..INITIAL_SPLITS {
            let part = midpoint(bucket) * split as f64 / INITIAL_SPLITS as f64;
            let weight = split.min(INITIAL_SPLITS - split).pow(2) as f64;
            weights[bucket_of(part as u64)] += f64::from(count) * weight;
        }
    }
    let total: f64 = weights.iter().sum();
    weights.iter().map(|weight| weight / total.max(1.0)).collect()
}

/// One expectation-maximisation step: splits all round trips according to `weights`, and returns the new
/// weights.
fn refine(round_trips: &DelayHistogram, weights: &[f64]) -> Vec<f64> {
    let nonempty_buckets: Vec<usize> =
        (0..weights.len()).filter(|&part| weights[part] > 0.0).collect();
    let sum_of = |a: usize, b: usize| bucket_of((midpoint(a) + midpoint(b)) as u64);
    let mut likelihood = vec![0.0; DelayHistogram::BUCKETS];
    for &a in &nonempty_buckets {
        for &b in &nonempty_buckets {
            likelihood[sum_of(a, b)] += weights[a] * weights[b];
        }
    }
    let mut next = vec![0.0; DelayHistogram::BUCKETS];
    let total = f64::from(round_trips.count()).max(1.0);
    for &a in &nonempty_buckets {
        for &b in &nonempty_buckets {
            let sum = sum_of(a, b);
            let frequency = f64::from(round_trips.counts()[sum]) / total;
            if likelihood[sum] > 0.0 {
                next[a] += frequency * weights[a] * weights[b] / likelihood[sum];
            }
        }
    }
    next
}
