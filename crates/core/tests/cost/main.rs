//! Deterministic cost tests. They count each request's messages, message bytes, batches, store lookups,
//! timers and allocations.
//!
//! **A put or get must not cost more than its bounds** in `requests.rs`, each of which has a rationale. A
//! performance regression therefore shows up in review as a raised number. These tests are a separate binary
//! because they replace the global allocator.

mod cluster;
mod counts;
mod requests;
