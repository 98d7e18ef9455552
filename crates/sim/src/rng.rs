//! A seeded random generator with uniform, exponential and heavy-tailed distributions.

use std::time::Duration;

use stator_core::random::Random;

/// A probability in parts per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chance(pub u32);

impl Chance {
    pub const NEVER: Self = Self(0);

    pub const fn percent(percent: u32) -> Self {
        Self(percent * 10_000)
    }

    pub const fn per_mille(per_mille: u32) -> Self {
        Self(per_mille * 1_000)
    }
}

/// A random generator with the methods that a simulation needs.
#[derive(Clone, Debug)]
pub struct Rng(Random);

impl Rng {
    /// Creates a run's root generator. All other generators in the run are derived from it by name.
    pub fn from_seed(seed: u64) -> Self {
        Self(Random::from_seed(blake3::derive_key("stator-sim run", &seed.to_le_bytes())))
    }

    /// Derives a child generator, which depends only on the seed and `name`, not on earlier draws.
    pub fn child(&self, name: &str) -> Self {
        Self(self.0.child(name))
    }

    /// Converts this into the generator type that the core's state machines use.
    pub fn into_random(self) -> Random {
        self.0
    }

    pub fn bits(&mut self) -> u64 {
        self.0.bits()
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.0.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns a number in `-max..=max`.
    pub fn plus_minus(&mut self, max: u32) -> i64 {
        i64::from(max) - self.below(2 * u64::from(max) + 1).cast_signed()
    }

    /// Returns an index in `0..len`.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Picks one of `choices`, which must not be empty.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.index(choices.len())]
    }

    /// Returns `true` with probability `chance`.
    pub fn roll(&mut self, chance: Chance) -> bool {
        self.below(1_000_000) < u64::from(chance.0)
    }

    /// Returns a duration in `low..=high`, with microsecond resolution.
    pub fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        Duration::from_micros(self.between(low.as_micros() as u64, high.as_micros() as u64))
    }

    /// Samples an exponential distribution, capped at ten times the mean.
    pub fn exponential(&mut self, mean: Duration) -> Duration {
        mean.mul_f64((-self.fraction().ln()).min(10.0))
    }

    /// Samples a heavy-tailed duration (Pareto, shape 1.1) between `min` and `max`.
    pub fn pareto(&mut self, min: Duration, max: Duration) -> Duration {
        let factor = self.fraction().powf(-1.0 / 1.1);
        Duration::from_secs_f64((min.as_secs_f64() * factor).min(max.as_secs_f64()))
    }

    /// Returns a number in (0, 1].
    pub fn fraction(&mut self) -> f64 {
        ((self.0.bits() >> 11) + 1) as f64 / (1u64 << 53) as f64
    }
}
