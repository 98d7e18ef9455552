//! The wall clock, which only the APIs read: the core is given the time and never asks for it.

use stator_core::time::WallTime;

/// The cluster's time, which differs from the system's only if that is wrong.
pub(crate) fn now() -> WallTime {
    stator_node::cluster_time()
}
