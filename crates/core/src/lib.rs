//! Dynamo itself: versions, quorums, the ring and membership as pure state machines.
//!
//! This crate performs no I/O and has no clock, thread or random source. Time, messages and seeds are passed
//! in ([`protocol::effect::Input`]), and actions are returned as values ([`protocol::effect::Effect`]).
//! Production and the simulator run the same code.
//!
//! Read the modules in the order listed: each depends only on those above it, and a test enforces this. The
//! numbers refer to sections of the Dynamo paper (DeCandia et al., SOSP 2007). Comments cite the safety rules
//! in `docs/internals/rules.md` and the traps in `docs/internals/traps.md`.

// Basic types: node ids, N, R and W (4.5), clocks, ring positions (4.2), version vectors (4.4).
pub mod identity;
pub mod quorum;
pub mod random;
pub mod time;
pub mod token;
pub mod version;

// Quoting for the commands that errors suggest.
pub mod quote;

// The features that peers on older releases may be missing.
pub mod feature;

// 4.4: an object and its conflicting versions.
pub mod object;

// Small maps and lists for the request path.
pub mod collections;

// Bucket settings, bucket lifecycle, and the Merkle tree used to compare replicas (4.7).
pub mod bucket;
pub mod lifecycle;
pub mod merkle;

// Object states in their wire and storage encoding.
pub mod encoded;

// Beyond the paper: linearizable keys and CRDTs.
pub mod strong;
pub mod types;

// Users and permissions.
pub mod access;

// 4.2, 4.3: partition ownership and rebalancing.
pub mod ring;

// The probability that a read misses a recent write.
pub mod staleness;

// Peer messages, client requests and store operations, as plain data.
pub mod protocol;

// Decides when client requests start, and sheds overload.
pub mod admission;

// 4.4: local storage of a node's partitions.
pub mod replica;

// 4.6: hinted handoff.
pub mod hints;

// Peer reachability and the background budget.
pub mod peers;

// Whom a read asks.
pub mod routes;

// The context of one state machine step.
pub mod step;

// 4.5, 5: the execution of get and put.
pub mod coordinator;

// 4.7: anti-entropy, healing and tombstone collection.
pub mod repair;

// Backups, which pull from the owners like an extra replica.
pub mod backup;

// The change feed reader, which follows the change logs of all nodes.
pub mod feed;

// 5: one shard of a node, which runs all of the above.
pub mod shard;

// 4.8: gossip, failure detection and agreement on the ring.
pub mod membership;
pub mod offline;

// The test driver is shared with the cost tests, so it refers to this crate by its external name.
#[cfg(test)]
extern crate self as stator_core;
#[cfg(test)]
#[path = "../tests/driver/mod.rs"]
mod driver;
