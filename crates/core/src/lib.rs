//! Dynamo itself: versions, quorums, the ring and membership as pure state machines.
//!
//! Nothing here does I/O, reads a clock, starts a thread or draws randomness of its own: time,
//! messages and seeds come in as arguments ([`protocol::effect::Input`]), what to do comes out as
//! values ([`protocol::effect::Effect`]). Production and the simulator run this same code.
//!
//! Read the modules in this order: each uses only those above it, which a test checks. The numbers are
//! sections of the Dynamo paper (DeCandia et al., SOSP 2007). Comments cite the rules of `docs/internals/rules.md` and the traps
//! of `docs/internals/traps.md`.

// The vocabulary: node ids, N, R and W (4.5), clocks, places on the ring (4.2), version vectors (4.4).
pub mod identity;
pub mod quorum;
pub mod random;
pub mod time;
pub mod token;
pub mod version;

// 4.4: an object and its conflicting versions.
pub mod object;

// Maps and lists for the path of a request.
pub mod collections;

// Settings and lifecycle of a bucket, and the tree by which replicas are compared (4.7).
pub mod bucket;
pub mod lifecycle;
pub mod merkle;

// States as they are sent and stored.
pub mod encoded;

// Beyond the paper: keys on which a majority agrees, and values that merge themselves.
pub mod strong;
pub mod types;

// Who may do what.
pub mod access;

// 4.2, 4.3: who owns what, also while that changes.
pub mod ring;

// How likely a read misses a recent write.
pub mod staleness;

// What is said to nodes, clients and the disk, as plain data.
pub mod protocol;

// 4.4: what a node stores of its partitions.
pub mod replica;

// 4.6: what it stores for others.
pub mod hints;

// Which nodes can be reached, and how much background work they are given.
pub mod peers;

// What a state machine works with during one step.
pub mod turn;

// 4.5, 5: the execution of get and put.
pub mod coordinator;

// 4.7: replicas are compared and healed, tombstones collected.
pub mod repair;

// A backup reads the owners as another replica would.
pub mod backup;

// A reader of the change feed follows the change logs of all nodes.
pub mod feed;

// 5: one shard of a node, which runs all of the above.
pub mod shard;

// 4.8: who is in the cluster, who can be heard, and which ring holds.
pub mod membership;
