//! A folder of files, as the log and the tables need it.
//!
//! A trait, so that the engine runs unchanged on a disk that tears, loses and refuses writes
//! (`disk/simulated.rs`).

mod folder;
#[cfg(test)]
mod simulated;

use std::io;
use std::sync::Arc;

pub(crate) use self::folder::{Folder, synced_for};
#[cfg(test)]
pub(crate) use self::simulated::{Fault, SimulatedDisk};

/// A folder. Its files don't share their unsynced writes.
pub(crate) trait Disk: Send + Sync {
    /// Creates an empty file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>>;

    /// Opens a file to write over it.
    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>>;

    /// A file to read, which is opened when it is needed. After it was renamed or removed, reads may fail, and
    /// no other file may have its name.
    fn reader(&self, name: &str) -> Arc<dyn ReadFile>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Renames a file. No other has the new name.
    fn rename(&self, name: &str, new: &str) -> io::Result<()>;

    fn names(&self) -> io::Result<Vec<String>>;

    /// Makes the creation, renaming and removal of files durable.
    fn sync_names(&self) -> io::Result<()>;
}

pub(crate) trait ReadFile: Send + Sync {
    fn length(&self) -> io::Result<u64>;

    /// Fills the whole buffer. Fails with [`io::ErrorKind::InvalidData`] if the disk can't read a part of it, or
    /// the file ends before.
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()>;

    /// Begins to load bytes that will be read soon, without waiting for them. This is only advice.
    fn prefetch(&self, _at: u64, _length: u32) {}
}

/// An open file. It stays open, since the system may forget a failed write once a file is closed.
pub(crate) trait WriteFile: Send + Sync {
    /// Writes all bytes. Behind the end, the file grows.
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;

    /// Makes the file so long and reserves its blocks without writing them: they read as zeros. Returns whether the
    /// file system can do that.
    fn allocate(&self, _length: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Shortens the file.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable. After an error, what was written since the last sync
    /// may be lost, even if it can still be read and later syncs succeed.
    fn sync(&self) -> io::Result<()>;
}
