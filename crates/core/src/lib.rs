//! Dynamo itself: versions, quorums, the ring and membership as pure state machines.
//!
//! This crate performs no I/O and has no clock, thread or random source. Time, messages and seeds are passed
//! in ([`protocol::effect::Input`]), and actions are returned as values ([`protocol::effect::Effect`]).
//! Production and the simulator run the same code.
//!
//! Read the modules in this order: each uses only those above it, which a test checks. The numbers are
//! sections of the Dynamo paper (DeCandia et al., SOSP 2007). Comments cite the rules of `docs/internals/rules.md` and the traps
//! of `docs/internals/traps.md`.

// Basic types: node ids, N, R and W (4.5), clocks, ring positions (4.2), version vectors (4.4).
pub mod identity;
pub mod quorum;
pub mod random;
pub mod time;
pub mod token;
pub mod version;

// The features that peers on older releases may be missing.
pub mod feature;

// 4.4: an object and its conflicting versions.
pub mod object;

// Small maps and lists for the request path.
pub mod collections;

// Settings and lifecycle of a bucket, and the tree by which replicas are compared (4.7).
pub mod bucket;
pub mod lifecycle;
pub mod merkle;

// States as they are sent and stored.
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

// 4.4: local storage of a node's partitions.
pub mod replica;

// 4.6: hinted handoff.
pub mod hints;

// Peer reachability and the background budget.
pub mod peers;

// The context of one state machine step.
pub mod step;

// 4.5, 5: the execution of get and put.
pub mod coordinator;

// 4.7: anti-entropy, healing and tombstone collection.
pub mod repair;

// A backup reads the owners as another replica would.
pub mod backup;

// A reader of the change feed follows the change logs of all nodes.
pub mod feed;

// 5: one shard of a node, which runs all of the above.
pub mod shard;

// 4.8: gossip, failure detection and agreement on the ring.
pub mod membership;

// The unit tests share their driver with the cost tests, so it names this crate as they do.
#[cfg(test)]
extern crate self as stator_core;
#[cfg(test)]
#[path = "../tests/driver/mod.rs"]
mod driver;
