//! The wall clock. Only the APIs read it; the core receives the time as an input.

use stator_core::time::WallTime;

/// The cluster's time, which differs from the system clock only if that clock is wrong.
pub(crate) fn now() -> WallTime {
    stator_node::cluster_time()
}
