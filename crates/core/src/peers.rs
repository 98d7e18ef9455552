//! Measures a shard's peers from its own traffic, and limits background traffic to them.

pub mod budget;
mod changes;
pub mod delivery;
mod distance;
mod health;
pub mod pacing;
pub mod probes;
mod sampler;

pub use changes::Changes;
pub use distance::MAX_SCALE;
pub use health::{Peers, RequestKind, TieBreak};
pub use sampler::DelaySampler;
