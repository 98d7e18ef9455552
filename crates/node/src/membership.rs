//! The membership thread. It runs the peer listener and the [`stator_core::membership`] state machine, which
//! handles gossip, failure detection and ring agreement (section 4.8 of the paper). Neither needs much CPU,
//! but they get their own thread so that they never wait for a busy shard.

mod actor;
mod gate;
mod peers;
mod thread;

pub(crate) use gate::ReadinessGate;
pub(crate) use thread::{Setup, spawn};
