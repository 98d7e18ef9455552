//! Opens a fjall store: creates the directory, cleans up after any crash, then starts the engine.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use fjall::compaction::Leveled;
use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{Database, KeyspaceCreateOptions, KvSeparationOptions};
use stator_core::protocol::store::Keyspace;

use super::compaction::Reclaimer;
use super::journal::{self, JournalError, TornTail};
use super::newest_journal::NewestJournal;
use super::{FjallSettings, FjallStore};
use crate::directory::{OpenError, lock, retry_while_busy};
use crate::file_system;
use crate::keyspaces::PerKeyspace;
use crate::poison::Poison;

/// The engine writes this marker once a new directory is complete.
const MARKER: &str = "version";
/// fjall rejects a lower limit on open files.
const MIN_OPEN_FILES: usize = 10;
const FIRST_JOURNAL: &str = "0.jnl";
const TABLES_DIR: &str = "keyspaces";
/// The only format whose journals [`journal`] can read.
const MARKER_CONTENT: &[u8] = b"FJL\x03";

/// Whether `dir` contains a fjall store.
pub(super) fn exists_in(dir: &Path) -> bool {
    fs::read(dir.join(MARKER)).is_ok_and(|marker| marker.starts_with(&MARKER_CONTENT[..3]))
        || file_system::exists(&dir.join(TABLES_DIR))
}

pub(super) fn has_supported_format(dir: &Path) -> bool {
    fs::read(dir.join(MARKER)).is_ok_and(|marker| marker == MARKER_CONTENT)
}

pub(super) fn open(dir: &Path, settings: &FjallSettings) -> Result<FjallStore, OpenError> {
    file_system::create_dir_all(dir).map_err(|error| OpenError::from_io(dir, error))?;
    let torn_tail = recover(dir)?;
    let open = || {
        Database::builder(dir)
            .cache_size(settings.cache_bytes)
            .max_journaling_size(settings.max_journal_bytes.max(FjallSettings::MIN_JOURNAL_BYTES))
            .worker_threads(settings.workers.max(1))
            .max_cached_files(Some(settings.max_open_files.max(MIN_OPEN_FILES)))
            .open()
    };
    let database = retry_while_busy(open, |error| matches!(error, fjall::Error::Locked))
        .map_err(|error| OpenError::from_engine(dir, error))?;
    let keyspaces = PerKeyspace::try_from_fn(|keyspace| {
        database.keyspace(keyspace.name(), || options(keyspace, settings))
    })
    .map_err(|error| OpenError::from_engine(dir, error))?;
    let journal = NewestJournal::open(dir).map_err(|error| OpenError::from_io(dir, error))?;
    Ok(FjallStore {
        dir: dir.to_path_buf(),
        database,
        keyspaces,
        buffer_bytes: PerKeyspace::from_fn(|keyspace| settings.buffer_bytes(keyspace)),
        journal,
        torn_tail,
        poison: Poison::default(),
        reclaim: Reclaimer::default(),
        unsynced: AtomicBool::new(false),
        syncs: AtomicU64::new(0),
    })
}

/// Cleans up after a crash while holding the directory lock, then releases the lock for fjall. If another
/// process takes it in between, that process finds a consistent store.
fn recover(dir: &Path) -> Result<Option<TornTail>, OpenError> {
    let _lock = lock(dir)?;
    let io_error = |error| OpenError::from_io(dir, error);
    match fs::read(dir.join(MARKER)) {
        Ok(marker) if marker == MARKER_CONTENT => {
            journal::repair(dir).map_err(|error| match error {
                JournalError::Io(error) => OpenError::from_io(dir, error),
                JournalError::Damaged(detail) => OpenError::damaged(dir, detail),
            })
        }
        // Leave it to fjall to report the unsupported format.
        Ok(marker) if !marker.is_empty() => Ok(None),
        Ok(_) => remove_unfinished(dir).map(|()| None),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            remove_unfinished(dir).map(|()| None)
        }
        Err(error) => Err(io_error(error)),
    }
}

/// Removes the leftovers of a crash during store creation, which would make fjall fail. The marker is written
/// last, so such a crash leaves at most an empty journal. Anything more is real data that has lost its
/// marker, and is left alone.
fn remove_unfinished(dir: &Path) -> Result<(), OpenError> {
    let has_tables =
        file_system::entries(&dir.join(TABLES_DIR)).is_ok_and(|tables| !tables.is_empty());
    if has_tables {
        let detail = format!("its file {MARKER:?} is missing or empty, but it has data");
        return Err(OpenError::damaged(dir, detail));
    }
    for name in [FIRST_JOURNAL, MARKER] {
        match file_system::remove_file(&dir.join(name)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(OpenError::from_io(dir, error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The number of level 0 object tables that triggers a compaction. It is also the size of level 1, in tables.
/// With ten million 100-byte objects and a 32 MiB write buffer, this writes 40% less and uses at least 20%
/// less CPU than 4 tables and 16 MiB (decision 15).
const L0_THRESHOLD: u8 = 8;

/// The options of a new keyspace.
fn options(keyspace: Keyspace, settings: &FjallSettings) -> KeyspaceCreateOptions {
    let options =
        KeyspaceCreateOptions::default().max_memtable_size(settings.buffer_bytes(keyspace));
    match keyspace {
        // Pin the indexes and filters of all tables in memory, at about three bytes per object. Otherwise,
        // fjall would load them through its cache for the lower levels, hundreds of KiB at a time. With ten
        // million objects and a 32 MiB cache, that nearly doubled the cost of a lookup.
        Keyspace::Objects => options
            .index_block_pinning_policy(PinningPolicy::all(true))
            .index_block_partitioning_policy(PartitioningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::all(false))
            .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(L0_THRESHOLD)))
            .with_kv_separation(Some(kv_separation(settings))),
        // These keyspaces hold small or short-lived data, and need no value log.
        Keyspace::Hints | Keyspace::Meta => options,
    }
}

fn kv_separation(settings: &FjallSettings) -> KvSeparationOptions {
    KvSeparationOptions::default().separation_threshold(settings.separation_threshold)
}

#[cfg(test)]
mod tests;
