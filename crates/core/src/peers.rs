//! Measures a shard's peers from its own traffic, and limits background traffic to them.

pub mod budget;
pub mod delivery;
mod distance;
mod health;
pub mod probes;
mod sampler;

pub use distance::MAX_SCALE;
pub use health::{Peers, RequestKind, TieBreak};
pub use sampler::DelaySampler;
