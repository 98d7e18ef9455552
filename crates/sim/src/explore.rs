//! A model checker that explores every interleaving of small worlds. Like the simulator, it runs the
//! production core, but it enumerates choices instead of sampling them.
//!
//! A world has three nodes, one key and a few client calls. Each state has a list of possible
//! [`choice::Choice`]s: an in-flight frame is delivered or lost; a store writer commits or syncs; a node
//! crashes or starts; a connection breaks or is established; a client makes its next call; a timer fires.
//! [`search`] applies each to a copy of the state and continues from every unvisited result. In each terminal
//! state, with nothing in flight and all nodes running, the key is read from all replicas and the checkers
//! run. They also run on every intermediate history.
//!
//! # What is enumerated, and what is not
//!
//! - Frames arrive in every possible order, even within a connection, which TCP would not allow.
//! - A crash loses the store writer's queue and any suffix of the committed but unsynced batches. Frames from
//!   a dead process may arrive at any time, or never. This covers crashes in the middle of a step.
//! - Clocks are frozen. A timer fires when nothing else can happen or, if the scenario allows it, at any
//!   earlier time. There is no failure detector: broken connections are noticed eventually, and a node
//!   suspects peers that time out.
//! - A response to a finished request is assumed to arrive immediately, since it could only change how long a
//!   suspicion lasts.
//! - Two nodes exchange probes as soon as they connect. Background work, such as anti-entropy, never starts.
//! - A response reaches its client immediately. This is the strictest case, since fewer calls would start
//!   after a delayed response.
//! - States are compared by a 128-bit hash of their entire contents. There is no symmetry reduction, because
//!   nodes are not interchangeable: the preference list orders them, reads start with its first node, and the
//!   scripts name their coordinators.

pub mod choice;
mod cluster;
mod final_read;
pub mod findings;
mod frame;
mod host;
pub mod scenario;
pub mod search;
mod step;

/// The hash that identifies states and parts of states.
type Fingerprint = u128;

/// Hashes part of a state, using its `Debug` output.
fn fingerprint_of(part: &impl std::fmt::Debug) -> Fingerprint {
    let hash = blake3::hash(format!("{part:?}").as_bytes());
    let (first, _) = hash.as_bytes().split_first_chunk().expect("a hash has 32 bytes");
    Fingerprint::from_le_bytes(*first)
}
