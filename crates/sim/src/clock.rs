//! The true simulated time, from which the nodes' clocks deviate.

use stator_core::time::{Instant, WallTime};

/// The wall clock at the beginning of a run, in milliseconds since the epoch.
const WALL_START: u64 = 1_790_000_000_000;

/// Returns the time that an accurate wall clock shows at `at`.
pub(crate) const fn true_time(at: Instant) -> WallTime {
    WallTime::from_millis(WALL_START + at.as_micros() / 1_000)
}
