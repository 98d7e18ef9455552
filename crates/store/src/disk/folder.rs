//! A folder of the real file system.

mod readers;

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::readers::Readers;
use super::{Disk, ReadFile, WriteFile};
use crate::file_system;

thread_local! {
    static SYNCED_FOR: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// How long this thread has waited for syncs of files in all.
pub(crate) fn synced_for() -> Duration {
    SYNCED_FOR.get()
}

/// A folder of the real file system.
#[derive(Clone)]
pub(crate) struct Folder {
    path: PathBuf,
    readers: Arc<Readers>,
}

impl Folder {
    /// Opens the folder, which is created if it is missing. At most `most_open` of its files are open to be
    /// read.
    pub(crate) fn open(path: PathBuf, most_open: usize) -> io::Result<Self> {
        if !file_system::exists(&path) {
            file_system::create_dir_all(&path)?;
            path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        }
        Ok(Self { path, readers: Readers::new(most_open) })
    }

    #[cfg(test)]
    pub(crate) fn open_to_read(&self) -> usize {
        self.readers.open()
    }
}

impl Disk for Folder {
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(File::create(self.path.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(OpenOptions::new().write(true).open(self.path.join(name))?))
    }

    fn reader(&self, name: &str) -> Arc<dyn ReadFile> {
        Arc::new(self.readers.reader(self.path.join(name)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        file_system::remove_file(&self.path.join(name))
    }

    fn rename(&self, name: &str, new: &str) -> io::Result<()> {
        file_system::rename(&self.path.join(name), &self.path.join(new))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let paths = file_system::entries(&self.path)?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn sync_names(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

impl WriteFile for File {
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, length: u64) -> io::Result<bool> {
        allocate_by(|| rustix::fs::fallocate(self, rustix::fs::FallocateFlags::empty(), 0, length))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        let began = Instant::now();
        let synced = self.sync_data();
        SYNCED_FOR.set(SYNCED_FOR.get() + began.elapsed());
        synced
    }
}

/// Calls `fallocate`. Returns false if the file system or a sandbox does not support it.
#[cfg(target_os = "linux")]
fn allocate_by(fallocate: impl FnMut() -> rustix::io::Result<()>) -> io::Result<bool> {
    use rustix::io::Errno;

    let Err(error) = file_system::retry(fallocate) else { return Ok(true) };
    match Errno::from_io_error(&error) {
        Some(Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) => Ok(false),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests;
