//! Which nodes are in the cluster, which of them can be reached, and which ring is in use.
//!
//! The paper, 4.8 and 4.9. Gossip spreads facts that only grow. Each node judges its peers by phi accrual,
//! for itself and for routing only (rule 18, failure detection). A majority of the members chooses each next
//! ring (rule 15, majorities).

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

pub use machine::{FoundCluster, Membership, MembershipConfig, Restored};
pub use message::{MembershipMessage, SUPPORTS};
