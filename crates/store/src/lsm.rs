//! The legacy engine: fjall, an LSM tree in safe Rust with a journal, Bloom filters, compaction and a value
//! log for large values.
//!
//! The store is one fjall database with a fjall keyspace for each [`Keyspace`]. Only the node's store writer
//! writes, but any thread may read. A read sees all writes that finished before it started, and may see part
//! of a concurrent batch. (The core never does, since it checks its own unsynced states first.)
//!
//! Durability: a write goes to the journal's buffer, and [`Store::sync`] is one `fdatasync` of the journal.
//! The store refuses writes after a failed write or sync, or after a scan hits damage that it can't skip.
//! Damage also marks it as suspect ([`OpenedStore::suspect_reason`](crate::OpenedStore)), which persists
//! across restarts.

mod compaction;
mod drop_range;
mod journal;
mod newest_journal;
mod recovery;
mod settings;

use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use fjall::{Database, Guard, OwnedWriteBatch, PersistMode};
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats, WriteOp,
};

use self::compaction::Reclaimer;
pub use self::journal::TornTail;
use self::newest_journal::NewestJournal;
pub use self::settings::FjallSettings;
use crate::directory::{OpenError, suspect};
use crate::keyspaces::PerKeyspace;
use crate::poison::Poison;
use crate::{limits, range, record};

/// A store on disk.
pub struct FjallStore {
    dir: PathBuf,
    database: Database,
    keyspaces: PerKeyspace<fjall::Keyspace>,
    buffer_bytes: PerKeyspace<u64>,
    journal: NewestJournal,
    torn_tail: Option<TornTail>,
    poison: Poison,
    // Must be dropped after the database, because closing the database interrupts a running reclaim.
    reclaim: Reclaimer,
    /// Whether anything was written since the last sync.
    unsynced: AtomicBool,
    syncs: AtomicU64,
}

impl FjallStore {
    /// Whether `dir` contains a store of this engine.
    pub(crate) fn exists_in(dir: &Path) -> bool {
        recovery::exists_in(dir)
    }

    /// Whether the store in `dir` has the format that this version reads.
    pub(crate) fn has_supported_format(dir: &Path) -> bool {
        recovery::has_supported_format(dir)
    }

    /// Opens the store in `dir`, creating it if needed. This replays the journals, which can be slow.
    pub fn open(dir: &Path, settings: &FjallSettings) -> Result<Self, OpenError> {
        recovery::open(dir, settings)
    }

    /// The torn journal tail that was truncated on open, if any. It is worth logging, but contains no
    /// acknowledged write unless the disk lied about a sync.
    pub fn torn_tail(&self) -> Option<TornTail> {
        self.torn_tail
    }

    /// Records a failed write or sync. A poisoned fjall gives no cause, so this infers one: a full disk, or
    /// damage found in the background.
    fn handle_write_error(&self, operation: &str, error: &fjall::Error) -> StoreError {
        match error {
            fjall::Error::Poisoned if self.is_low_on_space() => {
                self.poison.set(operation, "the disk is full")
            }
            fjall::Error::Poisoned => self.mark_damaged("the engine's background work failed"),
            _ => self.poison.set(operation, error),
        }
    }

    fn is_low_on_space(&self) -> bool {
        let objects = self.keyspaces.get(Keyspace::Objects);
        crate::file_system::disk_space(&self.dir)
            .is_ok_and(|disk| disk.free_bytes < compaction::headroom_bytes(objects))
    }

    /// Stops all writes and marks the store as suspect for the next start.
    fn mark_damaged(&self, reason: &str) -> StoreError {
        // If the marker can't be written, the next start detects the damage again.
        let _ = suspect::set(&self.dir, reason);
        let error = StoreError::Damaged(reason.to_owned());
        self.poison.set_cause(error.to_string());
        error
    }

    /// Merges `batches` into one atomic fjall batch, a stronger guarantee than the contract requires. Only
    /// the last change to each key is kept, because changes in a batch share a sequence number and fjall
    /// could not order them. This also saves compaction work.
    fn merge(&self, batches: &[Batch]) -> OwnedWriteBatch {
        let ops: Vec<&WriteOp> = batches.iter().flat_map(Batch::ops).collect();
        let mut merged = OwnedWriteBatch::with_capacity(self.database.clone(), ops.len());
        let mut seen = HashSet::with_capacity(ops.len());
        for op in ops.iter().rev() {
            match op {
                WriteOp::Put { keyspace, key, value } if seen.insert((*keyspace, key)) => {
                    let sealed = record::seal(*keyspace, key, value);
                    merged.insert(self.keyspaces.get(*keyspace), sealed.key, sealed.record);
                }
                WriteOp::Delete { keyspace, key } if seen.insert((*keyspace, key)) => {
                    merged.remove(self.keyspaces.get(*keyspace), &key[..]);
                }
                // A later change to the same key replaces this one.
                WriteOp::Put { .. } | WriteOp::Delete { .. } => {}
            }
        }
        merged
    }

    /// Commits one engine batch without syncing it.
    fn commit(&self, batch: OwnedWriteBatch) -> Result<(), StoreError> {
        // At most one batch may be unsynced (see the invariant in `journal`). This costs nothing for a
        // writer that syncs after each write.
        if self.unsynced.load(Ordering::Acquire) {
            self.persist()?;
        }
        self.unsynced.store(true, Ordering::Release);
        self.reclaim.record_writes(batch.len());
        let seal = || {
            Keyspace::ALL.into_iter().try_for_each(|keyspace| {
                let (buffer, max_bytes) =
                    (self.keyspaces.get(keyspace), self.buffer_bytes.get(keyspace));
                compaction::seal_if_full(&self.database, buffer, *max_bytes)
            })
        };
        batch
            .commit()
            .and_then(|()| seal())
            .map_err(|error| self.handle_write_error("a write", &error))
    }

    fn persist(&self) -> Result<(), StoreError> {
        let flush_buffer = || {
            let result = self.database.persist(PersistMode::Buffer);
            result.map_err(|error| self.handle_write_error("a sync", &error))
        };
        flush_buffer()?;
        let has_rotated = self.journal.sync().map_err(|error| self.poison.set("a sync", error))?;
        if has_rotated {
            // fjall's worker may have hit an error in the new journal before we opened it.
            flush_buffer()?;
        }
        self.unsynced.store(false, Ordering::Release);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl ReadStore for FjallStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        limits::check_key(key)?;
        let result = self.keyspaces.get(keyspace).get(key);
        match result.map_err(|error| read_error(keyspace, key, &error))? {
            None => Ok(None),
            Some(stored) => record::open(keyspace, key, stored.into()).map(Some),
        }
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = self.keyspaces.get(keyspace).range::<Bytes, _>(range.clone()).rev();
        let items: Result<_, fjall::Error> =
            entries.take(limit).map(|entry| scan_item(keyspace, entry)).collect();
        items.map_err(|error| self.mark_damaged(&format!("a scan failed: {error}")))
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        limits::check_range(range)?;
        let Some(bounds) = range::bounds(range) else {
            return Ok(Vec::new());
        };
        let entries = self.keyspaces.get(keyspace).range::<Bytes, _>(bounds);
        let items: Result<_, fjall::Error> =
            entries.take(limit).map(|entry| scan_item(keyspace, entry)).collect();
        items.map_err(|error| self.mark_damaged(&format!("a scan failed: {error}")))
    }
}

impl Store for FjallStore {
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        self.poison.check()?;
        limits::check_batches(batches)?;
        let merged = self.merge(batches);
        if merged.is_empty() {
            return Ok(());
        }
        self.commit(merged)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.poison.check()?;
        self.persist()
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        self.poison.check()?;
        limits::check_range(range)?;
        drop_range::drop_range(self, keyspace, range)
    }

    fn health(&self) -> Result<(), StoreError> {
        self.poison.check()
    }

    /// Counts the journals by their allocated blocks rather than their preallocated length.
    fn stats(&self) -> StoreStats {
        let tables: u64 = self.keyspaces.iter().map(fjall::Keyspace::disk_space).sum();
        let objects = self.keyspaces.get(Keyspace::Objects).approximate_len();
        StoreStats {
            disk_bytes: tables + journal::disk_bytes(&self.dir),
            approximate_objects: objects as u64,
            syncs: self.syncs.load(Ordering::Relaxed),
            compaction_bytes: compaction::headroom_bytes(self.keyspaces.get(Keyspace::Objects)),
            migrated_percent: None,
        }
    }

    fn reclaim(&self) {
        self.reclaim.start(&self.database, self.keyspaces.get(Keyspace::Objects));
    }
}

impl fmt::Debug for FjallStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("FjallStore");
        debug.field("dir", &self.dir).field("poison", &self.poison).finish_non_exhaustive()
    }
}

/// Converts an entry of a scan. A damaged value in the value log becomes an item that names its key. A
/// damaged table block hides its keys, so the whole scan fails.
fn scan_item(keyspace: Keyspace, entry: Guard) -> Result<ScanItem, fjall::Error> {
    let key = RefCell::new(Bytes::new());
    let result = entry.into_inner_if(|entry_key| {
        key.replace(entry_key.clone().into());
        true
    });
    let key = key.into_inner();
    match result {
        Ok((_, stored)) => {
            let stored = stored.map(Bytes::from).unwrap_or_default();
            Ok(ScanItem { value: record::open(keyspace, &key, stored), key })
        }
        Err(error) if key.is_empty() => Err(error),
        Err(error) => Ok(ScanItem { value: Err(read_error(keyspace, &key, &error)), key }),
    }
}

/// Converts a read error. A fjall checksum mismatch is reported as damage to `key`.
fn read_error(keyspace: Keyspace, key: &[u8], error: &fjall::Error) -> StoreError {
    match error {
        fjall::Error::Storage(fjall::LsmError::Io(_)) | fjall::Error::Io(_) => engine_error(error),
        fjall::Error::Storage(_) => record::corrupt(keyspace, key),
        _ => engine_error(error),
    }
}

fn engine_error(error: &fjall::Error) -> StoreError {
    StoreError::Engine(error.to_string())
}
