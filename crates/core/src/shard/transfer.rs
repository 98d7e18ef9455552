//! This node's side of a ring change: pulling and confirming incoming partitions, and handing over outgoing
//! ones.

mod inbound;
mod milestone;
mod outbound;

pub use inbound::{Inbound, sources_needed};
pub use milestone::Milestone;
pub use outbound::{Outbound, receivers_needed};

#[cfg(test)]
mod tests;
