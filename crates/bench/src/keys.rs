//! Chooses keys and names them.

use std::fmt::Write;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rand::Rng;
use rand::rngs::SmallRng;
use rand_distr::Zipf;

/// Which keys are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// All keys equally often.
    Uniform,
    /// A few keys very often and most of them rarely, like YCSB's scrambled zipfian.
    Zipfian,
    /// All keys in order, again and again.
    Sequential,
}

/// A prime above every number of keys, and not near a round one, which spreads popular keys over the key
/// space.
const SPREAD: u64 = 6_949_403_093;

/// Draws keys as numbers from 0.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    count: NonZeroU32,
    draw: Draw,
}

#[derive(Clone, Debug)]
enum Draw {
    Uniform,
    Zipfian(Zipf<f64>),
    Sequential(Arc<AtomicU32>),
}

impl Keys {
    /// Draws from this many keys. Clones share their position in a sequence.
    pub(crate) fn new(count: NonZeroU32, distribution: Distribution, exponent: f64) -> Self {
        let draw = match distribution {
            Distribution::Uniform => Draw::Uniform,
            Distribution::Zipfian => Draw::Zipfian(
                Zipf::new(f64::from(count.get()), exponent)
                    .expect("there is a key, and the exponent is not below zero"),
            ),
            Distribution::Sequential => Draw::Sequential(Arc::default()),
        };
        Self { count, draw }
    }

    pub(crate) fn next(&self, random: &mut SmallRng) -> u32 {
        let count = self.count.get();
        match &self.draw {
            Draw::Uniform => random.random_range(0..count),
            Draw::Zipfian(zipf) => self.of_rank(random.sample(zipf) as u32 - 1),
            Draw::Sequential(next) => next.fetch_add(1, Ordering::Relaxed) % count,
        }
    }

    /// The key with this rank of popularity. Each rank has its own key, and keys with neighbouring ranks
    /// are not neighbours in the key space, as in YCSB's scrambled zipfian.
    fn of_rank(&self, rank: u32) -> u32 {
        (u64::from(rank) * (SPREAD % u64::from(self.count.get())) % u64::from(self.count.get()))
            as u32
    }
}

/// Writes a key's name into an empty string.
pub(crate) fn name(prefix: &str, key: u32, into: &mut String) {
    into.clear();
    write!(into, "{prefix}{key:08}").expect("a text takes what is written");
}

#[cfg(test)]
mod tests;
