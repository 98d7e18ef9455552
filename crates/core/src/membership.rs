//! Which nodes are in the cluster, which of them can be reached, and which ring is in use.
//!
//! The paper, 4.8 and 4.9. Gossip spreads grow-only facts. Each node runs its own phi accrual failure
//! detector, which affects only routing (rule 18, failure detection). A majority of the members chooses each
//! new ring (rule 15, majorities).

pub mod admin;
pub mod clocks;
pub mod detector;
pub mod effect;
pub mod facts;
pub mod gossip;
mod machine;
mod message;
pub mod register;
pub mod staging;

pub use machine::{BootstrapConfig, Membership, MembershipConfig, RestoredState};
pub use message::MembershipMessage;
