//! Files that are open to be read. A large store has thousands of files, and a process may have only a thousand
//! open. So the one that was not read for the longest time is closed, and opened again when it is needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Display, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use rustix::io::Errno;

use crate::disk::ReadFile;
use crate::file_system;

/// The lock is never held while a file is opened, read or closed.
pub(super) struct Readers {
    most_open: usize,
    open: RwLock<BTreeMap<u64, Open>>,
    /// The number of the next reader.
    next: AtomicU64,
    /// How many files were opened. This is the time by which the oldest is found.
    openings: AtomicU64,
}

struct Open {
    file: Arc<File>,
    last_read: AtomicU64,
}

/// A file that is open or can be opened. Its number tells it from an earlier file of the same name.
pub(super) struct Reader {
    number: u64,
    path: PathBuf,
    readers: Arc<Readers>,
}

impl Readers {
    pub(super) fn new(most_open: usize) -> Arc<Self> {
        let (open, next, openings) = Default::default();
        Arc::new(Self { most_open, open, next, openings })
    }

    pub(super) fn reader(self: &Arc<Self>, path: PathBuf) -> Reader {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Reader { number, path, readers: Arc::clone(self) }
    }

    fn get(&self, number: u64) -> Option<Arc<File>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let found = open.get(&number)?;
        found.last_read.store(self.openings.load(Ordering::Relaxed), Ordering::Relaxed);
        Some(Arc::clone(&found.file))
    }

    /// Returns what is no longer needed, to be closed by the caller.
    fn add(&self, number: u64, file: Arc<File>) -> [Option<Open>; 2] {
        let now = self.openings.fetch_add(1, Ordering::Relaxed) + 1;
        let mut open = self.changing();
        // Another thread may have opened the same file.
        let same = open.insert(number, Open { file, last_read: now.into() });
        let is_over = open.len() > self.most_open;
        let by_age = open.iter().min_by_key(|(_, open)| open.last_read.load(Ordering::Relaxed));
        let oldest = by_age.map(|(number, _)| *number).filter(|_| is_over);
        [same, oldest.and_then(|oldest| open.remove(&oldest))]
    }

    fn changing(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, Open>> {
        self.open.write().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    pub(super) fn open(&self) -> usize {
        self.changing().len()
    }
}

impl Reader {
    fn file(&self) -> io::Result<Arc<File>> {
        if let Some(file) = self.readers.get(self.number) {
            return Ok(file);
        }
        let file = File::open(&self.path).map_err(|error| self.missing(error))?;
        let file = Arc::new(file);
        drop(self.readers.add(self.number, Arc::clone(&file)));
        Ok(file)
    }

    /// Names the file if it is missing.
    fn missing(&self, error: io::Error) -> io::Error {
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

impl ReadFile for Reader {
    fn length(&self) -> io::Result<u64> {
        Ok(file_system::metadata(&self.path).map_err(|error| self.missing(error))?.len())
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.file()?.read_exact_at(buffer, at).map_err(|error| {
            let is_unreadable = Errno::from_io_error(&error) == Some(Errno::IO);
            if is_unreadable || error.kind() == io::ErrorKind::UnexpectedEof {
                let text = format!("{} can't be read at byte {at}: {error}", self.name());
                io::Error::new(io::ErrorKind::InvalidData, text)
            } else {
                error
            }
        })
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, at: u64, length: u32) {
        if let (Ok(file), Some(length)) = (self.file(), std::num::NonZero::new(length.into())) {
            let _ = rustix::fs::fadvise(&file, at, Some(length), rustix::fs::Advice::WillNeed);
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let open = self.readers.changing().remove(&self.number);
        // Closed here, without the lock.
        drop(open);
    }
}
