//! Opens a store on disk: first the directory, then what a crash may have left in it, then the engine.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use fjall::compaction::Leveled;
use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{Database, KeyspaceCreateOptions, KvSeparationOptions};
use stator_core::protocol::store::Keyspace;

use super::journal::{self, JournalError, TornTail};
use super::newest_journal::NewestJournal;
use super::upkeep::Reclaim;
use super::{FjallSettings, FjallStore};
use crate::directory::{OpenError, lock, once_free};
use crate::file_system;
use crate::poison::Poison;
use crate::spaces::PerKeyspace;

/// The engine writes this marker once a new directory is complete.
const MARKER: &str = "version";
/// The engine accepts no smaller number of open files.
const LEAST_OPEN_FILES: usize = 10;
const FIRST_JOURNAL: &str = "0.jnl";
const TABLES: &str = "keyspaces";
/// The only format whose journals [`journal`] can read.
const MARKER_CONTENT: &[u8] = b"FJL\x03";

/// Whether a directory has a store of this engine.
pub(super) fn is_in(dir: &Path) -> bool {
    fs::read(dir.join(MARKER)).is_ok_and(|marker| marker.starts_with(&MARKER_CONTENT[..3]))
        || file_system::exists(&dir.join(TABLES))
}

pub(super) fn is_known(dir: &Path) -> bool {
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
            .max_cached_files(Some(settings.open_files.max(LEAST_OPEN_FILES)))
            .open()
    };
    let database = once_free(open, |error| matches!(error, fjall::Error::Locked))
        .map_err(|error| OpenError::from_engine(dir, error))?;
    let keyspaces = PerKeyspace::try_make(|keyspace| {
        database.keyspace(keyspace.name(), || options(keyspace, settings))
    })
    .map_err(|error| OpenError::from_engine(dir, error))?;
    let journal = NewestJournal::open(dir).map_err(|error| OpenError::from_io(dir, error))?;
    Ok(FjallStore {
        dir: dir.to_path_buf(),
        database,
        keyspaces,
        buffer_bytes: PerKeyspace::make(|keyspace| settings.buffer_bytes(keyspace)),
        journal,
        torn_tail,
        poison: Poison::default(),
        reclaim: Reclaim::default(),
        unsynced: AtomicBool::new(false),
        syncs: AtomicU64::new(0),
    })
}

/// Repairs what a crash may have left, while nobody else can have the store open. Then releases the lock
/// for the engine; another process that takes it in between finds the store in order.
fn recover(dir: &Path) -> Result<Option<TornTail>, OpenError> {
    let _locked = lock(dir)?;
    let io = |error| OpenError::from_io(dir, error);
    match fs::read(dir.join(MARKER)) {
        Ok(marker) if marker == MARKER_CONTENT => {
            journal::repair(dir).map_err(|error| match error {
                JournalError::Io(error) => OpenError::from_io(dir, error),
                JournalError::Damaged(detail) => OpenError::damaged(dir, detail),
            })
        }
        // Another format: the engine reports which.
        Ok(marker) if !marker.is_empty() => Ok(None),
        Ok(_) => remove_unfinished(dir).map(|()| None),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            remove_unfinished(dir).map(|()| None)
        }
        Err(error) => Err(io(error)),
    }
}

/// Removes what a crash during the very first opening left, on which the engine would fail. The marker
/// is written last, so without it there is at most an empty journal. Anything more is data that has lost
/// its marker, and is left alone.
fn remove_unfinished(dir: &Path) -> Result<(), OpenError> {
    let has_tables = file_system::entries(&dir.join(TABLES)).is_ok_and(|tables| !tables.is_empty());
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

/// How many tables of objects gather before they are merged into the first level, which is as large as
/// this many full tables. With ten million objects of 100 bytes and a write buffer of 32 MiB, this
/// writes two fifths less than 4 tables and 16 MiB, and needs at least a fifth less CPU (decision 15).
const GATHERED_TABLES: u8 = 8;

/// The options of a new keyspace.
fn options(keyspace: Keyspace, settings: &FjallSettings) -> KeyspaceCreateOptions {
    let options =
        KeyspaceCreateOptions::default().max_memtable_size(settings.buffer_bytes(keyspace));
    match keyspace {
        // Indexes and filters of all tables stay in memory, which takes about three bytes per object.
        // The engine would otherwise load those of the lower levels through its cache, each of them
        // hundreds of KiB: with ten million objects and 32 MiB of cache, a look-up cost nearly twice as
        // much.
        Keyspace::Objects => options
            .index_block_pinning_policy(PinningPolicy::all(true))
            .index_block_partitioning_policy(PartitioningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::all(false))
            .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(GATHERED_TABLES)))
            .with_kv_separation(Some(separation(settings))),
        // Small and short-lived: neither needs a value log.
        Keyspace::Hints | Keyspace::Meta => options,
    }
}

fn separation(settings: &FjallSettings) -> KvSeparationOptions {
    KvSeparationOptions::default().separation_threshold(settings.separate_values_from)
}

#[cfg(test)]
mod tests;
