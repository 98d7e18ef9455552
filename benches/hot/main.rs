//! Microbenchmarks for each stage of a request, showing the cost of allocations, copies and lookups. See
//! `docs/internals/measurements.md` for end-to-end numbers.
//!
//! ```text
//! cargo bench --bench hot [-- FILTER]       shards, wire::, store::put ...
//! ```
//!
//! Timings depend on the machine and its load, so compare them only within one run. Regressions are caught by
//! `crates/core/tests/cost` instead, which counts work on the same cluster of shards. The benchmarks use only
//! public APIs.

#[path = "../../crates/core/tests/cost/cluster.rs"]
mod cluster;
mod node;
mod object;
mod placement;
mod shards;
mod store;
mod wire;

use std::time::Duration;

use divan::Divan;

/// Minimum run time per benchmark, since the first iterations hit cold caches.
const MIN_TIME: Duration = Duration::from_millis(500);

fn main() {
    Divan::default().min_time(MIN_TIME).config_with_args().main();
}
