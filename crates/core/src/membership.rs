//! Cluster membership: tracks the members, their reachability and the current ring.
//!
//! See sections 4.8 and 4.9 of the paper. Gossip spreads grow-only facts. Each node runs its own phi accrual
//! failure detector, which affects only routing (safety rule 18, failure detection). A majority of the
//! members chooses each new ring (safety rule 15, majorities).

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
