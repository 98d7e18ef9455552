//! Estimates how stale reads are in a running cluster, from the delays of its own writes. This is
//! probabilistically bounded staleness (PBS; Bailis et al., VLDB 2012).
//!
//! Section 4.5 of the Dynamo paper allows R + W ≤ N for lower latency, at the cost of consistency. This
//! module quantifies that cost. Each node samples the puts that it coordinates
//! ([`crate::peers::DelaySampler`]), recording when its own batch is on disk and when each replica's
//! acknowledgement arrives. Each replica measures and reports its own sync time; the remainder is the network
//! round trip. From these delays, [`StalenessModel::estimate`] simulates random writes and reads:
//!
//! ```text
//! put   here ────────W────────▶ replica      visible there on arrival (the object buffer), here at once
//!       own sync     replica's sync
//!       here ◀───────A──────── replica       acknowledged: w of the copies, dw of them on disk
//! get   t later, through another node: itself if it is a replica, and others, R in all
//!       reader ──────R──────▶ replica        stale if the get meets no replica that has the write
//! ```
//!
//! The assumptions:
//!
//! - Both directions of a round trip have the same distribution. Only the whole round trip is measured,
//!   because different nodes' clocks are never compared. [`Distribution::from_round_trips`] derives the most
//!   likely one-way distribution, which preserves the long tail that halving would shorten.
//! - Delays are independent of each other, and replicas are as far from each other as from this node.
//! - Replicas are reachable. The model ignores fallbacks, repairs, hedged reads, and reads through the
//!   write's coordinator (which sees the write immediately). Except for fallbacks, these all make reads
//!   fresher.

mod delays;
mod distribution;
mod model;

pub use delays::{DelayHistogram, ReplicaDelays, WriteDelays};
pub use distribution::Distribution;
pub use model::{Estimate, QuorumSetting, StalenessModel};

#[cfg(test)]
mod tests;
