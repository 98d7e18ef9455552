//! The `Disk` implementation for the real file system.

mod readers;

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::readers::FileCache;
use super::{Disk, ReadFile, WriteFile};
use crate::file_system;

thread_local! {
    static SYNC_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The total time this thread has spent in file syncs.
pub(crate) fn thread_sync_time() -> Duration {
    SYNC_TIME.get()
}

/// A directory on the real file system.
#[derive(Clone)]
pub(crate) struct RealDisk {
    path: PathBuf,
    cache: Arc<FileCache>,
}

impl RealDisk {
    /// Opens the directory, creating it if needed. At most `max_open` files are kept open for reading.
    pub(crate) fn open(path: PathBuf, max_open: usize) -> io::Result<Self> {
        file_system::create_dir_all(&path)?;
        Ok(Self { path, cache: FileCache::new(max_open) })
    }

    #[cfg(test)]
    pub(crate) fn open_reader_count(&self) -> usize {
        self.cache.open_count()
    }
}

impl Disk for RealDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(File::create(self.path.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(OpenOptions::new().write(true).open(self.path.join(name))?))
    }

    fn reader(&self, name: &str) -> Arc<dyn ReadFile> {
        Arc::new(self.cache.reader(self.path.join(name)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        file_system::remove_file(&self.path.join(name))
    }

    fn rename(&self, name: &str, new_name: &str) -> io::Result<()> {
        file_system::rename(&self.path.join(name), &self.path.join(new_name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let paths = file_system::entries(&self.path)?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

impl WriteFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, length: u64) -> io::Result<bool> {
        try_allocate(|| rustix::fs::fallocate(self, rustix::fs::FallocateFlags::empty(), 0, length))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        let start = Instant::now();
        let result = self.sync_data();
        SYNC_TIME.set(SYNC_TIME.get() + start.elapsed());
        result
    }
}

/// Calls `fallocate`. Returns false if the file system or a sandbox does not support it.
#[cfg(target_os = "linux")]
fn try_allocate(fallocate: impl FnMut() -> rustix::io::Result<()>) -> io::Result<bool> {
    use rustix::io::Errno;

    let Err(error) = file_system::retry(fallocate) else { return Ok(true) };
    match Errno::from_io_error(&error) {
        Some(Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) => Ok(false),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests;
