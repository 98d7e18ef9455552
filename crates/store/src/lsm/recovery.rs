//! Opens a fjall store: checks its format, cleans up after any crash, then starts the engine.

use std::fs;
use std::io;
use std::path::Path;

use fjall::{Database, KeyspaceCreateOptions};

use super::FjallStore;
use super::journal::{self, JournalError, TornTail};
use crate::directory::{OpenError, lock, retry_while_busy};
use crate::file_system;
use crate::keyspaces::PerKeyspace;

/// The engine writes this marker once a new directory is complete.
pub(super) const MARKER: &str = "version";
const TABLES_DIR: &str = "keyspaces";
/// The only format whose journals [`journal`] can read.
pub(super) const MARKER_CONTENT: &[u8] = b"FJL\x03";
const CACHE_BYTES: u64 = 32 << 20;
/// A scan reads one file of each level at a time.
const MAX_OPEN_FILES: usize = 32;

/// Whether `dir` contains a fjall store. A crash while one was created leaves neither a marker nor a table.
pub(crate) fn exists_in(dir: &Path) -> bool {
    fs::read(dir.join(MARKER)).is_ok_and(|marker| marker.starts_with(&MARKER_CONTENT[..3]))
        || file_system::entries(&dir.join(TABLES_DIR)).is_ok_and(|tables| !tables.is_empty())
}

/// Fails unless the store in `dir` has the format that this version reads.
pub(crate) fn check_format(dir: &Path) -> Result<(), OpenError> {
    match fs::read(dir.join(MARKER)) {
        Ok(marker) if marker == MARKER_CONTENT => Ok(()),
        Ok(marker) if !marker.is_empty() => {
            let found = String::from_utf8_lossy(&marker).escape_default().to_string();
            Err(OpenError::Format { dir: dir.to_owned(), found })
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(OpenError::from_io(dir, error))
        }
        _ => {
            let detail = format!("its file {MARKER:?} is missing or empty, but it has data");
            Err(OpenError::damaged(dir, detail))
        }
    }
}

pub(super) fn open(dir: &Path) -> Result<FjallStore, OpenError> {
    check_format(dir)?;
    let torn_tail = repair_journals(dir)?;
    let open = || {
        Database::builder(dir)
            .cache_size(CACHE_BYTES)
            .worker_threads(1)
            .max_cached_files(Some(MAX_OPEN_FILES))
            .open()
    };
    let database = retry_while_busy(open, |error| matches!(error, fjall::Error::Locked))
        .map_err(|error| OpenError::from_engine(dir, error))?;
    // An existing keyspace keeps its own options.
    let keyspaces = PerKeyspace::try_from_fn(|keyspace| {
        database.keyspace(keyspace.name(), KeyspaceCreateOptions::default)
    })
    .map_err(|error| OpenError::from_engine(dir, error))?;
    Ok(FjallStore { keyspaces, torn_tail, _database: database })
}

/// Holds the directory lock meanwhile, and then releases it for fjall. If another process takes it in between, that
/// process finds a consistent store.
fn repair_journals(dir: &Path) -> Result<Option<TornTail>, OpenError> {
    let _lock = lock(dir)?;
    journal::repair(dir).map_err(|error| match error {
        JournalError::Io(error) => OpenError::from_io(dir, error),
        JournalError::Damaged(detail) => OpenError::damaged(dir, detail),
    })
}
