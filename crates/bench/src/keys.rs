//! Key selection and naming.

use std::fmt::Write;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rand::Rng;
use rand::rngs::SmallRng;
use rand_distr::Zipf;

/// The distribution of requests over keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// All keys equally often.
    Uniform,
    /// A few keys very often and most of them rarely, like YCSB's scrambled zipfian.
    Zipfian,
    /// All keys in order, wrapping around at the end.
    Sequential,
}

/// A multiplier that scatters popular keys over the key space: a prime larger than any key count, and far
/// from round numbers.
const SCRAMBLE_PRIME: u64 = 6_949_403_093;

/// Generates zero-based key numbers.
#[derive(Clone, Debug)]
pub(crate) struct KeyGenerator {
    count: NonZeroU32,
    sampler: Sampler,
}

#[derive(Clone, Debug)]
enum Sampler {
    Uniform,
    Zipfian(Zipf<f64>),
    Sequential(Arc<AtomicU32>),
}

impl KeyGenerator {
    /// Creates a generator over `count` keys. Clones of a sequential generator share their position.
    pub(crate) fn new(count: NonZeroU32, distribution: Distribution, exponent: f64) -> Self {
        let sampler = match distribution {
            Distribution::Uniform => Sampler::Uniform,
            Distribution::Zipfian => Sampler::Zipfian(
                Zipf::new(f64::from(count.get()), exponent)
                    .expect("there is a key, and the exponent is not below zero"),
            ),
            Distribution::Sequential => Sampler::Sequential(Arc::default()),
        };
        Self { count, sampler }
    }

    pub(crate) fn next(&self, rng: &mut SmallRng) -> u32 {
        let count = self.count.get();
        match &self.sampler {
            Sampler::Uniform => rng.random_range(0..count),
            Sampler::Zipfian(zipf) => self.key_for_rank(rng.sample(zipf) as u32 - 1),
            Sampler::Sequential(next) => next.fetch_add(1, Ordering::Relaxed) % count,
        }
    }

    /// Maps a popularity rank to a key. The mapping is one-to-one and scatters adjacent ranks across the key
    /// space, as in YCSB's scrambled zipfian.
    fn key_for_rank(&self, rank: u32) -> u32 {
        (u64::from(rank) * (SCRAMBLE_PRIME % u64::from(self.count.get()))
            % u64::from(self.count.get())) as u32
    }
}

/// Replaces the contents of `out` with the key's name.
pub(crate) fn write_name(prefix: &str, key: u32, out: &mut String) {
    out.clear();
    write!(out, "{prefix}{key:08}").expect("writing to a String can't fail");
}

#[cfg(test)]
mod tests;
