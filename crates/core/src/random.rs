//! Deterministic randomness. The caller seeds one generator, and each component gets a named child of it, so
//! that one component's draws never affect another's.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use crate::identity::ActorId;

/// A deterministic generator (ChaCha8). It is seeded by the operating system in production, and from the
/// run's seed in the simulator.
#[derive(Clone, Debug)]
pub struct Random(ChaCha8Rng);

impl Random {
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(ChaCha8Rng::from_seed(seed))
    }

    /// Derives an independent generator for the component `name`. The result depends only on the seed and the
    /// name.
    pub fn child(&self, name: &str) -> Self {
        Self::from_seed(blake3::derive_key(name, &self.0.get_seed()))
    }

    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0. Uniform, with a bias below 2⁻³².
    pub fn below(&mut self, bound: u32) -> u32 {
        ((u64::from(self.0.next_u32()) * u64::from(bound)) >> 32) as u32
    }

    /// A fresh actor id (rule 1).
    pub fn actor(&mut self) -> ActorId {
        ActorId::new(self.bits())
    }
}
