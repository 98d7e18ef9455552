//! Keeps the replicas of a partition in sync, and garbage-collects data on all of them.

pub mod collect;
pub mod exchange;
