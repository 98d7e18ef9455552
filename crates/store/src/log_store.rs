//! Stator's own store on disk: the engine with its folder and its threads.
//!
//! ```text
//! store/version   which engine and format the directory is of
//! store/lock      held while the store is open
//! store/suspect   why the store must be checked before it is used, if it must
//! store/data/     N.log, N.table, N.state, log-end
//! ```
//!
//! | thread | does |
//! | --- | --- |
//! | the caller of [`Store::write`] | writes and syncs the log, then acknowledges |
//! | `stator-log` | prepares the log's next segments |
//! | `stator-index` | flushes, merges and cleans |

mod threads;

use std::fmt;
use std::fs::{self, File};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, SizedKey, Store, StoreError, StoreStats,
};

use self::threads::Threads;
use crate::directory::{OpenError, lock, suspect, write_durably};
use crate::disk::{self, Disk, Folder};
use crate::engine::{Engine, Sizes};
use crate::salvage::just_after;
use crate::{TornTail, file_system, limits, record};

const MIB: u64 = 1 << 20;
const SIZES: Sizes = Sizes {
    segment: 16 * MIB,
    memtable: 8 * MIB,
    logged: 64 * MIB,
    table: 8 * MIB,
    first_level: 64 * MIB,
};

/// How many files are open to be read, at most. Many systems let a process open 1,024, most of them for
/// connections.
const OPEN_FILES: usize = 128;
/// What is written and synced at once, in bytes. A larger batch stays together.
const MOST_AT_ONCE: usize = 4 << 20;
/// How many keys are removed at once when a range is dropped.
const DROPPED_AT_ONCE: usize = 1024;

pub(crate) const MARKER: &str = "version";
pub(crate) const FORMAT: &[u8] = b"STA\x02";

/// A store on disk.
pub struct LogStore {
    dir: PathBuf,
    // Before the lock, since its threads use the folder.
    threads: Threads,
    pub(crate) engine: Arc<Engine>,
    syncs: AtomicU64,
    /// How many microseconds of the last write were syncs.
    synced_for: AtomicU64,
    torn_tail: Option<TornTail>,
    /// The batches that the last write had committed when it ran out of room.
    committed: Mutex<Vec<Batch>>,
    _lock: File,
}

impl LogStore {
    /// Whether the store in `dir` is of this kind. A missing one is of any kind.
    pub(crate) fn is_in(dir: &Path) -> bool {
        fs::read(dir.join(MARKER)).is_ok_and(|marker| marker.starts_with(&FORMAT[..3]))
    }

    /// Opens the store in `dir`, which is created if missing.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, SIZES, false)
    }

    /// Opens a store whose deletions hide what an older one has.
    pub(crate) fn open_over_another(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, SIZES, true)
    }

    fn open_with(dir: &Path, sizes: Sizes, keeps_deletions: bool) -> Result<Self, OpenError> {
        let io = |error| OpenError::from_io(dir, error);
        file_system::create_dir_all(dir).map_err(io)?;
        let lock = lock(dir)?;
        mark(dir)?;
        let folder = Folder::open(dir.join("data"), OPEN_FILES).map_err(io)?;
        let new_id = RandomState::new().build_hasher().finish();
        let opened = Engine::open(Arc::new(folder), sizes, new_id);
        let (engine, flaws) = opened.map_err(|error| OpenError::from_engine_io(dir, error))?;
        // The other replicas heal an object. Hints and the node's own records are nowhere else.
        let lost = flaws.damaged.iter().find(|value| value.keyspace != Keyspace::Objects);
        let lost = lost.map(|value| record::corrupt(value.keyspace, &value.key).to_string());
        if let Some(why) = flaws.missing.map(|name| format!("{name} is missing")).or(lost) {
            suspect::set(dir, &why).map_err(io)?;
        }
        engine.keep_deletions(keeps_deletions);
        let engine = Arc::new(engine);
        let threads = Threads::start(&engine, dir).map_err(io)?;
        let torn_tail = flaws.torn.map(|bytes| TornTail { bytes });
        let (dir, syncs, synced_for) = (dir.to_owned(), AtomicU64::new(0), AtomicU64::new(0));
        let committed = Mutex::default();
        Ok(Self { dir, threads, engine, syncs, synced_for, torn_tail, committed, _lock: lock })
    }

    /// See [`crate::release_spare`].
    pub(crate) fn release_spare(dir: &Path, bytes: u64) -> Result<u64, OpenError> {
        let io = |error| OpenError::from_io(dir, error);
        let _lock = lock(dir)?;
        let disk: Arc<dyn Disk> = Arc::new(Folder::open(dir.join("data"), OPEN_FILES).map_err(io)?);
        Engine::release_spare(&disk, bytes).map_err(io)
    }

    /// What was left out of the log's end at opening.
    pub fn torn_tail(&self) -> Option<TornTail> {
        self.torn_tail
    }

    /// Writes what the engine takes by `commit`, which returns whether there was room.
    pub(crate) fn write_by(
        &self,
        commit: impl Fn(&Engine) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        self.threads.catch_up(&self.engine)?;
        self.threads.wait_for_room(&self.engine, || commit(&self.engine))?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.threads.wake(&self.engine);
        Ok(())
    }

    /// Commits batches in groups. A retry continues behind the committed ones: a crash after the first group was written
    /// again would leave it on top of the second.
    fn write_groups(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let committed = || self.committed.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = std::mem::take(&mut *committed());
        let mut count = if batches.starts_with(&earlier) { earlier.len() } else { 0 };
        for group in limits::groups(&batches[count..], MOST_AT_ONCE) {
            self.write_by(|engine| engine.commit(group))
                .inspect_err(|_| *committed() = batches[..count].to_vec())?;
            self.threads.count(group);
            count += group.len();
        }
        Ok(())
    }

    /// Marks the store for its next opening if a part of it is damaged.
    fn noted<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        outcome.inspect_err(|error| suspect::note(&self.dir, error))
    }
}

/// Marks a new directory, before anything else is in it, so that no other engine takes it for an empty one.
fn mark(dir: &Path) -> Result<(), OpenError> {
    let io = |error| OpenError::from_io(dir, error);
    match fs::read(dir.join(MARKER)) {
        Ok(marker) if marker == FORMAT => Ok(()),
        Ok(marker) if !marker.is_empty() => {
            let found = String::from_utf8_lossy(&marker).escape_default().to_string();
            Err(OpenError::Format { dir: dir.to_owned(), found })
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(error)),
        _ if file_system::exists(&dir.join("data")) => {
            let detail = format!("its file {MARKER:?} is missing or empty, but it has data");
            Err(OpenError::damaged(dir, detail))
        }
        _ => write_durably(dir, MARKER, FORMAT).map_err(io),
    }
}

impl ReadStore for LogStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        self.noted(self.engine.scan(keyspace, range, limit))
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        let keys = self.noted(self.engine.keys(keyspace, range, limit))?;
        let has_more = keys.len() == limit;
        Ok((keys, has_more))
    }
}

impl Store for LogStore {
    /// Makes the changes durable at once: what is visible is on disk.
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        limits::check_batches(batches)?;
        let before = disk::synced_for();
        let written = self.write_groups(batches);
        let took = disk::synced_for().saturating_sub(before);
        self.synced_for.store(took.as_micros() as u64, Ordering::Relaxed);
        written
    }

    /// Nothing is left to sync: [`Self::write`] returns once its changes are on disk.
    fn sync(&self) -> Result<(), StoreError> {
        self.engine.health()
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        let mut range = range.clone();
        loop {
            let keys = self.noted(self.engine.keys(keyspace, &range, DROPPED_AT_ONCE))?;
            let Some(last) = keys.last() else { return Ok(()) };
            range.from = just_after(&last.key);
            let mut batch = Batch::new();
            for SizedKey { key, .. } in keys {
                batch.delete(keyspace, key);
            }
            self.write(&[batch])?;
        }
    }

    fn health(&self) -> Result<(), StoreError> {
        self.engine.health()
    }

    fn stats(&self) -> StoreStats {
        StoreStats { syncs: self.syncs.load(Ordering::Relaxed), ..self.engine.stats() }
    }

    fn synced_for(&self) -> Duration {
        Duration::from_micros(self.synced_for.load(Ordering::Relaxed))
    }

    fn reclaim(&self) {
        self.threads.reclaim();
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        // The cleaner writes to the log too.
        self.threads.stop();
        // Without the mark, this stop counts as a crash.
        let _ = self.engine.mark_end();
    }
}

impl fmt::Debug for LogStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LogStore").field("dir", &self.dir).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
