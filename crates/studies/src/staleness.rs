//! Compares the nodes' estimates of probabilistically bounded staleness ([`stator_core::staleness`]) with
//! observed staleness.
//!
//! Production shards run under virtual time with heavy-tailed delays. Each write uses a new key, and its
//! acknowledgement time is known exactly. A read through another node starts a fixed time later, and is stale
//! if it finds nothing. At the end, each node provides an estimate based only on the puts that it sampled.
//!
//! | module | contents |
//! | --- | --- |
//! | [`path`] | delay distributions |
//! | [`cluster`] | shards, disks and frames on one event queue |
//! | [`study`] | writes, reads, and the comparison |
//! | [`command`] | arguments and output of `stator-studies staleness` |

pub mod cluster;
pub mod command;
pub mod path;
pub mod study;

#[cfg(test)]
mod tests;
