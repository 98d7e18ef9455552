//! Simulates whole clusters: a discrete-event world drives the production core
//! ([`stator_core::shard::Shard`]) with virtual time, simulated networks, disks and clients, and seeded
//! faults. Checkers then verify the history of client calls.
//!
//! The seed determines everything, including which faults are enabled (swarm testing). A world uses no
//! threads, no real clock and only ordered collections, so a seed always produces the same trace, byte for
//! byte.
//!
//! Start reading in [`world`]. [`faults`], [`disk`] and [`network`] define what may go wrong, and
//! [`checkers`] defines what must hold. [`explore`] runs every interleaving of small worlds instead of
//! sampling. The `stator-studies` crate reuses these components for measurements.

pub mod checkers;
pub mod client;
mod clock;
mod codec;
pub mod disk;
pub mod event;
pub mod explain;
pub mod explore;
pub mod faults;
pub mod history;
mod inspect;
pub mod layout;
pub mod lifecycle;
pub mod members;
pub mod network;
pub mod node;
#[cfg(test)]
mod overload;
pub mod page_cache;
pub mod payload;
mod placement;
mod purged;
pub mod queue;
pub mod redis;
pub mod release;
pub mod report;
pub mod rng;
pub mod seeds;
pub mod strong;
pub mod sweep;
pub mod tracer;
pub mod tuning;
pub mod types;
pub mod world;
