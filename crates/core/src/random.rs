//! Deterministic randomness. The caller seeds one generator, and each component gets a named child of it, so
//! that one component's draws never affect another's.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use crate::identity::ActorId;

/// A deterministic generator (ChaCha8). In production its seed comes from the operating system, in the
/// simulator from the run's one seed.
#[derive(Clone, Debug)]
pub struct Random(ChaCha8Rng);

impl Random {
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(ChaCha8Rng::from_seed(seed))
    }

    /// A separate generator for the part called `name`. The same seed and name always give the same one.
    pub fn child(&self, name: &str) -> Self {
        Self::from_seed(blake3::derive_key(name, &self.0.get_seed()))
    }

    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `bound`, uniform but for a bias below 2⁻³²; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u32) -> u32 {
        ((u64::from(self.0.next_u32()) * u64::from(bound)) >> 32) as u32
    }

    /// A fresh actor id (rule 1).
    pub fn actor(&mut self) -> ActorId {
        ActorId::new(self.bits())
    }
}
