//! The file operations that the log and the tables need.
//!
//! These are traits so that the engine runs unchanged on a simulated disk that tears, loses and rejects
//! writes (`disk/simulated.rs`).

mod gate;
mod read_mode;
mod real;
#[cfg(test)]
mod simulated;

use std::io;
use std::ops::Range;
use std::sync::Arc;

pub(crate) use self::gate::is_repairing;
pub(crate) use self::read_mode::{read_pipelined, without_blocking};
pub use self::read_mode::{with_priority, with_progress};
pub(crate) use self::real::{RealDisk, thread_sync_time};
#[cfg(test)]
pub(crate) use self::simulated::{Fault, SimulatedDisk};

/// If reading a whole file fails, it is read in chunks of this size to recover as much as possible.
const SECTOR_BYTES: usize = 512;

/// A flat directory of files. Syncing one file does not sync the others.
pub(crate) trait Disk: Send + Sync {
    /// Creates an empty file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>>;

    /// Opens an existing file for writing, without truncating it.
    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>>;

    /// Returns a reader that opens the file lazily. If the file is later renamed or removed, reads may fail,
    /// and the old name must not be reused.
    fn reader(&self, name: &str) -> Arc<dyn ReadFile>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Renames a file. `new_name` must not exist.
    fn rename(&self, name: &str, new_name: &str) -> io::Result<()>;

    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes the creation, renaming and removal of files durable.
    fn sync_dir(&self) -> io::Result<()>;
}

pub(crate) trait ReadFile: Send + Sync {
    fn length(&self) -> io::Result<u64>;

    /// Fills the whole buffer. Fails with [`io::ErrorKind::InvalidData`] if part of the range is unreadable
    /// or past the end of the file, and with [`io::ErrorKind::WouldBlock`] within [`without_blocking`].
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Hints that a range will be read soon, so that the OS can load it in the background.
    fn prefetch(&self, _offset: u64, _length: u32) {}
}

/// A file open for writing. It is kept open because the OS may forget a write error once the file is closed.
pub(crate) trait WriteFile: Send + Sync {
    /// Writes all bytes, extending the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Preallocates the file to the given length without writing its blocks, which read as zeros. Returns
    /// `false` if the file system doesn't support this.
    fn allocate(&self, _length: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Shortens the file.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable. After an error, data written since the last sync may be
    /// lost, even if it is still readable and later syncs succeed.
    fn sync(&self) -> io::Result<()>;
}

/// Returns a file's contents and its unreadable ranges. Those ranges are zero-filled, so they match no
/// checksum.
pub(crate) fn read_all(file: &dyn ReadFile) -> io::Result<(Vec<u8>, Vec<Range<usize>>)> {
    let mut bytes = vec![0; file.length()? as usize];
    let is_readable = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(false),
        result => result.map(|()| true),
    };
    let mut unreadable = Vec::new();
    if !is_readable(file.read_at(&mut bytes, 0))? {
        for (number, chunk) in bytes.chunks_mut(SECTOR_BYTES).enumerate() {
            let offset = number * SECTOR_BYTES;
            if !is_readable(file.read_at(chunk, offset as u64))? {
                chunk.fill(0);
                unreadable.push(offset..offset + chunk.len());
            }
        }
    }
    Ok((bytes, unreadable))
}
