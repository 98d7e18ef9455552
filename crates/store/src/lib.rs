//! Local persistence engines behind the core's [`Store`](stator_core::protocol::store::Store) trait (the
//! paper, section 5: the engine is pluggable, so that it can suit the application's objects).
//!
//! Two engines implement the same contract, which a shared conformance suite (`tests/conformance`) checks:
//!
//! - [`LogStore`]: the disk engine, a value log with an index of sorted tables;
//! - [`MemoryStore`]: ordered maps in memory, for tests, caches and the simulator. Its [`MemoryDisk`]
//!   outlives a simulated crash, and loses, keeps or damages data on request.
//!
//! The stores of the first release have a third engine, which is only read, to [`convert`] them.
//!
//! To understand [`LogStore`], start with `engine`, then follow a write into `log` and `index`. Both build on
//! `disk`, which tests simulate at the sector level.
//!
//! The contract: synced data survives a crash, batches are atomic, and reading a corrupt value returns an
//! error that names its key, never bad data. After a failed write or sync, an engine accepts no more writes,
//! unless it merely ran out of space.

mod directory;
mod disk;
mod engine;
pub mod file_system;
mod index;
mod keyspaces;
mod limits;
mod log;
mod log_store;
mod lsm;
mod memory;
mod migration;
mod on_disk;
mod poison;
mod range;
mod record;
mod salvage;

pub use directory::{OpenError, retry_while_busy};
pub use disk::{with_priority, with_progress};
pub use log::Gap;
pub use log_store::{Excision, LogStore};
pub use lsm::TornTail;
pub use memory::{MemoryDisk, MemorySnapshot, MemoryStore};
pub use migration::{check_room_to_convert, convert, needs_conversion};
pub use on_disk::{
    DiskSettings, OpenedStore, clear_suspect, exists_in, open_on_disk, release_spare,
};
pub use salvage::{
    copy_range, copy_readable, find_damage, find_damaged_values, has_readable_keys, is_readable,
};
