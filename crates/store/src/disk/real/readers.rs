//! An LRU cache of files open for reading. A large store has thousands of files, but a process may be limited
//! to about a thousand descriptors, so files are closed and then reopened on demand.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Display, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockWriteGuard};
use rustix::io::Errno;

use crate::disk::{ReadFile, read_mode};
use crate::file_system;

/// The number of files among which the least recently read one is closed. Comparing all would take too long.
const EVICTION_SAMPLE: usize = 16;

/// The open files, by reader id. The lock is never held while a file is opened, read or closed.
pub(super) struct FileCache {
    max_open: usize,
    files: RwLock<BTreeMap<u64, CachedFile>>,
    /// The id of the next reader.
    next_id: AtomicU64,
    /// The number of files opened so far. Serves as the LRU clock.
    clock: AtomicU64,
}

struct CachedFile {
    file: Arc<File>,
    last_read: AtomicU64,
}

/// A lazily opened file. The id distinguishes it from an earlier file with the same name.
pub(super) struct Reader {
    id: u64,
    path: PathBuf,
    cache: Arc<FileCache>,
}

impl FileCache {
    pub(super) fn new(max_open: usize) -> Arc<Self> {
        let (files, next_id, clock) = Default::default();
        Arc::new(Self { max_open, files, next_id, clock })
    }

    pub(super) fn reader(self: &Arc<Self>, path: PathBuf) -> Reader {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        Reader { id, path, cache: Arc::clone(self) }
    }

    fn get(&self, id: u64) -> Option<Arc<File>> {
        let files = self.files.read();
        let entry = files.get(&id)?;
        entry.last_read.store(self.clock.load(Ordering::Relaxed), Ordering::Relaxed);
        Some(Arc::clone(&entry.file))
    }

    /// Caches a file. Returns any replaced or evicted files, so that the caller can close them outside the
    /// lock.
    fn insert(&self, id: u64, file: Arc<File>) -> [Option<CachedFile>; 2] {
        let now = self.clock.fetch_add(1, Ordering::Relaxed) + 1;
        let mut files = self.files_mut();
        // Another thread may have opened the same file.
        let replaced = files.insert(id, CachedFile { file, last_read: now.into() });
        // The sample begins at another file each time.
        let start = now.wrapping_mul(0x9e37_79b9_7f4a_7c15) % self.next_id.load(Ordering::Relaxed);
        let sample = files.range(start..).chain(files.range(..start)).take(EVICTION_SAMPLE);
        let least_recent = sample.min_by_key(|(_, entry)| entry.last_read.load(Ordering::Relaxed));
        let oldest = least_recent.map(|(id, _)| *id).filter(|_| files.len() > self.max_open);
        [replaced, oldest.and_then(|oldest| files.remove(&oldest))]
    }

    fn files_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, CachedFile>> {
        self.files.write()
    }

    #[cfg(test)]
    pub(super) fn open_count(&self) -> usize {
        self.files_mut().len()
    }
}

impl Reader {
    fn file(&self) -> io::Result<Arc<File>> {
        if let Some(file) = self.cache.get(self.id) {
            return Ok(file);
        }
        let file = File::open(&self.path).map_err(|error| self.annotate_error(error))?;
        let file = Arc::new(file);
        drop(self.cache.insert(self.id, Arc::clone(&file)));
        Ok(file)
    }

    fn read_blocking(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file()?.read_exact_at(buffer, offset).map_err(|error| {
            let is_unreadable = Errno::from_io_error(&error) == Some(Errno::IO);
            if is_unreadable || error.kind() == io::ErrorKind::UnexpectedEof {
                let message = format!("{} can't be read at byte {offset}: {error}", self.name());
                io::Error::new(io::ErrorKind::InvalidData, message)
            } else {
                error
            }
        })
    }

    /// Adds the file name to a `NotFound` error.
    fn annotate_error(&self, error: io::Error) -> io::Error {
        match error.kind() {
            kind @ io::ErrorKind::NotFound => {
                io::Error::new(kind, format!("{} is missing", self.name()))
            }
            _ => error,
        }
    }

    fn name(&self) -> Display<'_> {
        self.path.file_name().map_or(&*self.path, Path::new).display()
    }
}

/// Fills the buffer from the page cache, and returns whether that had everything. Some file systems always refuse.
#[cfg(target_os = "linux")]
fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    let (length, flags) = (buffer.len(), rustix::io::ReadWriteFlags::NOWAIT);
    rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buffer)], offset, flags) == Ok(length)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [u8], _: u64) -> bool {
    false
}

impl ReadFile for Reader {
    fn length(&self) -> io::Result<u64> {
        Ok(file_system::metadata(&self.path).map_err(|error| self.annotate_error(error))?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        read_mode::read(
            buffer,
            |buffer| self.cache.get(self.id).is_some_and(|file| read_cached(&file, buffer, offset)),
            |buffer| self.read_blocking(buffer, offset),
        )
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset: u64, length: u32) {
        if let (Ok(file), Some(length)) = (self.file(), std::num::NonZero::new(length.into())) {
            let _ = rustix::fs::fadvise(&file, offset, Some(length), rustix::fs::Advice::WillNeed);
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let file = self.cache.files_mut().remove(&self.id);
        // Close the file outside the lock.
        drop(file);
    }
}
