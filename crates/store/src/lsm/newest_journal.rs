//! Syncs the newest journal through a separate file descriptor.
//!
//! fjall's worker also syncs the journal. If that fails, the OS drops the dirty pages and reports the error
//! once per open file. fjall's writer shares its file with the worker, so its next sync would succeed
//! although data was lost.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::journal;

#[derive(Debug)]
pub(super) struct NewestJournal {
    dir: PathBuf,
    /// The newest journal's number and file.
    newest: Mutex<(u64, File)>,
}

impl NewestJournal {
    /// Opens the newest journal of an open store.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let (number, path) = journal::list(dir)?.pop().ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { dir: dir.to_path_buf(), newest: Mutex::new((number, File::open(path)?)) })
    }

    /// Syncs the data that fjall has flushed to the OS. Returns whether fjall has rotated to a new journal
    /// since the last call.
    ///
    /// Uses `fdatasync`, not `fsync`: it writes the data and the metadata needed to find it (length and
    /// blocks), and recovery reads nothing else.
    pub(super) fn sync(&self) -> io::Result<bool> {
        let mut newest = self.newest.lock();
        newest.1.sync_data()?;
        let mut has_rotated = false;
        loop {
            let number = newest.0 + 1;
            match File::open(journal::path(&self.dir, number)) {
                Ok(file) => *newest = (number, file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(has_rotated),
                Err(error) => return Err(error),
            }
            newest.1.sync_data()?;
            has_rotated = true;
        }
    }
}
