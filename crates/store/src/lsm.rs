//! The engine of stores from earlier versions: fjall, an LSM tree in safe Rust with a journal, bloom filters,
//! compaction and a value log for large values.
//!
//! One database in one directory has one fjall keyspace for each [`Keyspace`]. Only one thread writes,
//! the node's store writer; any thread may read. A read sees everything written before it began. A read
//! that runs beside a write may see a part of its batch. (The core never does, since it looks at its own
//! unsynced states first.)
//!
//! Durability: a write goes to the journal's buffer, and [`Store::sync`] is one `fdatasync` of the
//! journal. After a failed write or sync nothing more is written, nor after a scan that met damage which
//! it can't skip. Then the store is suspect ([`Opened::suspicion`](crate::Opened)), and stays so when it is
//! opened again.

mod drop_range;
mod journal;
mod newest_journal;
mod opening;
mod settings;
mod upkeep;

use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use fjall::{Database, Guard, OwnedWriteBatch, PersistMode};
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats, WriteOp,
};

pub use self::journal::TornTail;
use self::newest_journal::NewestJournal;
pub use self::settings::FjallSettings;
use self::upkeep::Reclaim;
use crate::directory::{OpenError, suspect};
use crate::poison::Poison;
use crate::spaces::PerKeyspace;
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
    // After the database, whose end interrupts its work.
    reclaim: Reclaim,
    /// Whether anything was written since the last sync.
    unsynced: AtomicBool,
    syncs: AtomicU64,
}

impl FjallStore {
    /// Whether the store in `dir` is of this kind.
    pub(crate) fn is_in(dir: &Path) -> bool {
        opening::is_in(dir)
    }

    /// Whether the store in `dir` has the format that this version reads.
    pub(crate) fn is_known(dir: &Path) -> bool {
        opening::is_known(dir)
    }

    /// Opens the store in `dir`, which is created if missing. Reads and replays the journals, which
    /// takes its time.
    pub fn open(dir: &Path, settings: &FjallSettings) -> Result<Self, OpenError> {
        opening::open(dir, settings)
    }

    /// The torn end of the journal that opening had to cut off after a crash. Worth a line in the log:
    /// it has no acknowledged write, unless the disk lied about a sync.
    pub fn torn_tail(&self) -> Option<TornTail> {
        self.torn_tail
    }

    /// Records a failed write or sync. An engine that had already given up does not say why: for want of
    /// room on the disk, or because of damage that it met in the background.
    fn write_failed(&self, what: &str, error: &fjall::Error) -> StoreError {
        match error {
            fjall::Error::Poisoned if self.is_short_of_room() => {
                self.poison.set(what, "the disk is full")
            }
            fjall::Error::Poisoned => self.damaged("the engine's background work failed"),
            _ => self.poison.set(what, error),
        }
    }

    fn is_short_of_room(&self) -> bool {
        let objects = self.keyspaces.get(Keyspace::Objects);
        crate::file_system::space(&self.dir)
            .is_ok_and(|disk| disk.free_bytes < upkeep::bytes(objects))
    }

    /// Stops all writes and marks the store as suspect for its next opening.
    fn damaged(&self, why: &str) -> StoreError {
        // If the disk takes no mark, the next start meets the damage again.
        let _ = suspect::set(&self.dir, why);
        let damaged = StoreError::Damaged(why.to_owned());
        self.poison.because(damaged.to_string());
        damaged
    }

    /// Merges `batches` into one engine batch, which makes them atomic together: more than the contract
    /// requires. Of several changes to one key only the last is kept. All of them would have the same
    /// sequence number, so that the engine could not order them, and what is not written needs no
    /// compaction.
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
        self.reclaim.wrote(batch.len());
        let seal = || {
            Keyspace::ALL.into_iter().try_for_each(|keyspace| {
                let (buffer, most) =
                    (self.keyspaces.get(keyspace), self.buffer_bytes.get(keyspace));
                upkeep::seal_if_full(&self.database, buffer, *most)
            })
        };
        batch.commit().and_then(|()| seal()).map_err(|error| self.write_failed("a write", &error))
    }

    fn persist(&self) -> Result<(), StoreError> {
        let hand_over = || {
            let handed_over = self.database.persist(PersistMode::Buffer);
            handed_over.map_err(|error| self.write_failed("a sync", &error))
        };
        hand_over()?;
        let is_another = self.journal.sync().map_err(|error| self.poison.set("a sync", error))?;
        if is_another {
            // The worker may have met an error in the new journal before that was open here.
            hand_over()?;
        }
        self.unsynced.store(false, Ordering::Release);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl ReadStore for FjallStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        limits::check_key(key)?;
        let found = self.keyspaces.get(keyspace).get(key);
        match found.map_err(|error| read_error(keyspace, key, &error))? {
            None => Ok(None),
            Some(stored) => record::open(keyspace, key, stored.into()).map(Some),
        }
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
        let found = self.keyspaces.get(keyspace).range::<Bytes, _>(bounds);
        let items: Result<_, fjall::Error> =
            found.take(limit).map(|entry| scan_item(keyspace, entry)).collect();
        items.map_err(|error| self.damaged(&format!("a scan failed: {error}")))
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

    /// Counts the blocks that the journals really occupy, not their preallocated size.
    fn stats(&self) -> StoreStats {
        let tables: u64 = self.keyspaces.iter().map(fjall::Keyspace::disk_space).sum();
        let objects = self.keyspaces.get(Keyspace::Objects).approximate_len();
        StoreStats {
            disk_bytes: tables + journal::disk_bytes(&self.dir),
            approximate_objects: objects as u64,
            syncs: self.syncs.load(Ordering::Relaxed),
            compaction_bytes: upkeep::bytes(self.keyspaces.get(Keyspace::Objects)),
            migrated_percent: None,
        }
    }

    fn reclaim(&self) {
        self.reclaim.begin(&self.database, self.keyspaces.get(Keyspace::Objects));
    }
}

impl fmt::Debug for FjallStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut form = formatter.debug_struct("FjallStore");
        form.field("dir", &self.dir).field("poison", &self.poison).finish_non_exhaustive()
    }
}

/// Converts an entry of a scan. A damaged value in the value log becomes an item that names its key. A
/// damaged table block hides its keys, so the whole scan fails.
fn scan_item(keyspace: Keyspace, entry: Guard) -> Result<ScanItem, fjall::Error> {
    let key = RefCell::new(Bytes::new());
    let loaded = entry.into_inner_if(|found| {
        key.replace(found.clone().into());
        true
    });
    let key = key.into_inner();
    match loaded {
        Ok((_, stored)) => {
            let stored = stored.map(Bytes::from).unwrap_or_default();
            Ok(ScanItem { value: record::open(keyspace, &key, stored), key })
        }
        Err(error) if key.is_empty() => Err(error),
        Err(error) => Ok(ScanItem { value: Err(read_error(keyspace, &key, &error)), key }),
    }
}

/// Why `key` could not be read. If the engine's own checksums don't match, the requested key is damaged.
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
