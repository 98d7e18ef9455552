//! Checks that every engine provides the guarantees that the core and the node rely on.
//!
//! The suite also covers engine-specific faults: a killed process, flipped bytes in a file, and a failing
//! disk.

mod batches;
mod children;
mod damage;
mod drop_range;
mod engines;
mod kill;
mod log_damage;
mod model;
mod poison;
mod reopen;
mod scans;
mod sizes;
