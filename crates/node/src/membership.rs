//! Membership's thread: gossip, failure detection and the choice of rings (the paper, 4.8), driven by
//! the state machine of [`stator_core::membership`], and the listener for peers. Both need little time
//! but must not wait for a shard's work.

mod actor;
mod gate;
mod peers;
mod thread;

pub(crate) use gate::ReadinessGate;
pub(crate) use thread::{Setup, spawn};
