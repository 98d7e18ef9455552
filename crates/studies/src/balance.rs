//! Compares three placement strategies by load balance and metadata size per node, as in figure 8 of the
//! paper (6.2).
//!
//! | strategy | ownership |
//! | --- | --- |
//! | 1 | T random tokens per node; the range up to a token belongs to that token's node and the next N - 1 distinct nodes on the ring |
//! | 2 | T random tokens per node, and many equal partitions; a partition belongs to the first N distinct nodes after its end |
//! | 3 | equal partitions, assigned by Stator's planner ([`stator_core::ring::plan()`]) as nodes join one by one |
//!
//! Differences from the paper: request shares are computed rather than sampled ([`crate::popularity`]), and
//! metadata is measured in bytes on the wire. A token takes 16 bytes plus one for its node; the table of
//! strategy 3 uses the production encoding (`stator_wire::proto::encode_ring`). The node list, which all
//! strategies need, is excluded. A request counts as load on all N replicas of its key.

pub mod command;
pub mod plot;
pub mod strategy;
pub mod study;

#[cfg(test)]
mod tests;
