//! Local persistence engines behind the core's [`Store`](stator_core::protocol::store::Store) trait (the
//! paper, section 5: the engine is pluggable, so that it can suit the application's objects).
//!
//! Three engines keep one contract, which one conformance suite (`tests/conformance`) checks for all:
//!
//! - [`LogStore`]: a log that keeps the values, and an index of sorted tables: what a node has on disk;
//! - [`FjallStore`]: an LSM tree, for stores of earlier versions, which move to a [`LogStore`] while they are in use;
//! - [`MemoryStore`]: ordered maps in memory, for tests, caches and the simulator. Its [`MemoryDisk`]
//!   outlives a simulated crash, and loses, keeps or damages data on request.
//!
//! To read [`LogStore`], begin with its `engine`, then follow a write into the `log` and the `index`. Below
//! them is a `disk` that tests simulate down to its sectors.
//!
//! The contract: synced data survives a crash, a batch is stored whole or not at all, and a value whose
//! bytes changed on disk is an error that names its key, never data. An engine that failed to write or
//! sync accepts no more writes, unless it only lacked room.

mod directory;
mod disk;
mod engine;
pub mod file_system;
mod index;
mod limits;
mod log;
mod log_store;
mod lsm;
mod memory;
mod moving;
mod on_disk;
mod poison;
mod range;
mod record;
mod salvage;
mod spaces;

pub use directory::{OpenError, once_free};
pub use log::Gap;
pub use log_store::LogStore;
pub use lsm::{FjallSettings, FjallStore, TornTail};
pub use memory::{MemoryDisk, MemorySnapshot, MemoryStore};
pub use on_disk::{DiskEngine, DiskSettings, Opened, acquit, open_on_disk, release_spare};
pub use salvage::{copy_range, copy_readable, damage_in, is_readable};
