//! Stator's own disk store: the engine plus its directory and background threads.
//!
//! ```text
//! store/version   the engine and format version
//! store/lock      held while the store is open
//! store/suspect   present if the store must be checked before use; holds the reason
//! store/scrub     how far the files have been verified
//! store/data/     N.log, N.table, N.state, N.copy, log-end
//! ```
//!
//! | thread | does |
//! | --- | --- |
//! | the caller of [`Store::write`] | writes and syncs the log, then acknowledges |
//! | `stator-log` | prepares the log's next segments |
//! | `stator-index` | flushes, merges and cleans |

mod excision;
mod threads;

use std::fmt;
use std::fs::{self, File};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::{
    Batch, FilteredPage, KeyRange, Keyspace, ReadStore, Remains, ScanItem, SizedKey, Store,
    StoreError, StoreStats, Summarized, ValueFilter, VerifyStep,
};

pub use self::excision::Excision;
use self::excision::index_range;
use self::threads::Threads;
use crate::directory::{OpenError, lock, replace_durably, suspect, write_durably};
use crate::disk::{self, Disk, RealDisk};
use crate::engine::{Engine, RecoveryReport, Sizes, VerifyCursor};
use crate::salvage::next_key;
use crate::{DiskSettings, TornTail, file_system, limits, record};

const MIB: u64 = 1 << 20;
const SIZES: Sizes = Sizes {
    segment: 16 * MIB,
    memtable: 8 * MIB,
    log_per_memtable: 64 * MIB,
    table: 8 * MIB,
    first_level: 64 * MIB,
};

/// The maximum size of one commit. A larger batch is never split.
const MAX_COMMIT_BYTES: usize = 4 << 20;
/// The number of keys deleted per batch when dropping a range.
const DROP_BATCH_KEYS: usize = 1024;

pub(crate) const VERSION_FILE: &str = "version";
/// The format of a new store, which the previous release can open.
pub(crate) const FORMAT: &[u8] = b"STA\x02";
/// Format 3 adds summaries and compression. Its files may still have data of format 2.
const PACKED_FORMAT: &[u8] = b"STA\x03";
pub(crate) const VERIFY_CURSOR_FILE: &str = "scrub";

/// How many files a store keeps open for reading. Connections need most of the process's descriptors.
fn max_open_files() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 8).min(4096).max(limit / 32).clamp(16, 32_768) as usize
}

/// A store on disk.
pub struct LogStore {
    dir: PathBuf,
    // Must be dropped before the lock, since the threads use the directory.
    threads: Threads,
    pub(crate) engine: Arc<Engine>,
    syncs: AtomicU64,
    /// The time that the last write spent in syncs.
    last_sync_micros: AtomicU64,
    torn_tail: Option<TornTail>,
    pub(crate) is_segment_missing: bool,
    /// The batches that the last write committed before it ran out of space.
    committed_prefix: Mutex<Vec<Batch>>,
    /// Loaded by the first verification.
    verify_cursor: Mutex<Option<VerifyCursor>>,
    _lock: File,
}

impl LogStore {
    /// Whether `dir` contains a store of this engine.
    pub(crate) fn exists_in(dir: &Path) -> bool {
        fs::read(dir.join(VERSION_FILE)).is_ok_and(|marker| marker.starts_with(&FORMAT[..3]))
    }

    /// Opens the store in `dir`, which is created if missing.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, SIZES, false)
    }

    pub(crate) fn open_with_settings(
        dir: &Path,
        settings: &DiskSettings,
    ) -> Result<Self, OpenError> {
        let memtable = settings.memtable_bytes.unwrap_or(SIZES.memtable);
        Self::open_with(dir, Sizes { memtable, ..SIZES }, false)
    }

    /// Opens a store that overlays an older one, and so must keep its deletions.
    pub(crate) fn open_overlay(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, SIZES, true)
    }

    fn open_with(dir: &Path, sizes: Sizes, keeps_deletions: bool) -> Result<Self, OpenError> {
        let io_error = |error| OpenError::from_io(dir, error);
        file_system::create_dir_all(dir).map_err(io_error)?;
        let lock = lock(dir)?;
        let (engine, recovery) = open_engine(dir, sizes)?;
        let is_segment_missing = recovery.missing_segment.is_some();
        // A running node copes with damaged objects and hints, but not with the loss of its own records.
        let lost_value = recovery.damaged.iter().find(|value| value.keyspace == Keyspace::Meta);
        let loss_reason =
            lost_value.map(|value| record::corrupt(value.keyspace, &value.key).to_string());
        let missing_file = recovery.missing_segment.map(|name| format!("{name} is missing"));
        let damaged_table = recovery.damaged_table.map(|name| format!("{name} is damaged"));
        if let Some(reason) = missing_file.or(loss_reason).or(damaged_table) {
            suspect::set(dir, &reason).map_err(io_error)?;
        }
        engine.set_keep_deletions(keeps_deletions);
        let engine = Arc::new(engine);
        let threads = Threads::start(&engine, dir).map_err(io_error)?;
        let torn_tail = recovery.torn_bytes.map(|bytes| TornTail { bytes });
        let (dir, syncs, last_sync_micros) = (dir.to_owned(), AtomicU64::new(0), AtomicU64::new(0));
        let committed_prefix = Mutex::default();
        Ok(Self {
            dir,
            threads,
            engine,
            syncs,
            last_sync_micros,
            torn_tail,
            is_segment_missing,
            committed_prefix,
            verify_cursor: Mutex::default(),
            _lock: lock,
        })
    }

    /// See [`crate::release_spare`].
    pub(crate) fn release_spare(dir: &Path, bytes: u64) -> Result<u64, OpenError> {
        let io_error = |error| OpenError::from_io(dir, error);
        let _lock = lock(dir)?;
        let disk: Arc<dyn Disk> =
            Arc::new(RealDisk::open(dir.join("data"), max_open_files()).map_err(io_error)?);
        Engine::release_spare(&disk, bytes).map_err(io_error)
    }

    /// The torn frame discarded from the end of the log on open, if any.
    pub fn torn_tail(&self) -> Option<TornTail> {
        self.torn_tail
    }

    /// Runs `commit` with backpressure. If `commit` returns `false`, meaning that the disk is full, it is
    /// retried briefly.
    pub(crate) fn write_with(
        &self,
        commit: impl Fn(&Engine) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        self.threads.wait_for_maintenance(&self.engine)?;
        self.threads.wait_for_space(&self.engine, || commit(&self.engine))?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.threads.wake(&self.engine);
        Ok(())
    }

    /// Commits batches in groups. A retry skips the groups that are already committed. Otherwise, a crash
    /// right after rewriting the first group would leave its older values shadowing those of the second.
    fn write_groups(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let lock_prefix = || self.committed_prefix.lock();
        let prefix = std::mem::take(&mut *lock_prefix());
        let mut count = if batches.starts_with(&prefix) { prefix.len() } else { 0 };
        for group in limits::group_batches(&batches[count..], MAX_COMMIT_BYTES) {
            let bytes = || group.iter().map(Batch::bytes).sum();
            if let Some(delay) = self.engine.write_delay(bytes) {
                std::thread::sleep(delay);
                self.engine.record_stall(delay);
            }
            self.write_with(|engine| engine.commit(group))
                .inspect_err(|_| *lock_prefix() = batches[..count].to_vec())?;
            count += group.len();
        }
        Ok(())
    }

    /// Marks the store as suspect if `outcome` reports damage.
    fn record_damage<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        outcome.inspect_err(|error| suspect::set_if_damaged(&self.dir, error))
    }
}

/// Opens the engine of a locked directory.
fn open_engine(dir: &Path, sizes: Sizes) -> Result<(Engine, RecoveryReport), OpenError> {
    let is_packed = ensure_version_file(dir)?;
    let disk = RealDisk::open(dir.join("data"), max_open_files())
        .map_err(|error| OpenError::from_io(dir, error))?;
    let new_id = RandomState::new().build_hasher().finish();
    let result = Engine::open(Arc::new(disk), sizes, new_id);
    let (engine, recovery) = result.map_err(|error| OpenError::from_engine_io(dir, error))?;
    if is_packed {
        engine.upgrade_format();
    }
    Ok((engine, recovery))
}

/// Checks the version file, or creates it in a new directory. It is written first, so that no other engine
/// treats the directory as empty. Returns whether the store has format 3.
fn ensure_version_file(dir: &Path) -> Result<bool, OpenError> {
    let io_error = |error| OpenError::from_io(dir, error);
    match fs::read(dir.join(VERSION_FILE)) {
        Ok(marker) if marker == FORMAT || marker == PACKED_FORMAT => Ok(marker == PACKED_FORMAT),
        Ok(marker) if !marker.is_empty() => {
            let found = String::from_utf8_lossy(&marker).escape_default().to_string();
            Err(OpenError::Format { dir: dir.to_owned(), found })
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(error)),
        _ if file_system::exists(&dir.join("data")) => {
            let detail = format!("its file {VERSION_FILE:?} is missing or empty, but it has data");
            Err(OpenError::damaged(dir, detail))
        }
        _ => write_durably(dir, VERSION_FILE, FORMAT).map(|()| false).map_err(io_error),
    }
}

impl ReadStore for LogStore {
    fn is_within_damage(&self, keyspace: Keyspace, range: &KeyRange) -> Result<bool, StoreError> {
        self.engine.is_within_damage(&index_range(keyspace, range))
    }

    fn remains(&self, keyspace: Keyspace, range: &KeyRange) -> Result<Remains, StoreError> {
        self.engine.remains(&index_range(keyspace, range))
    }

    fn get_remaining(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get_remaining(keyspace, key)
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get(keyspace, key)
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        self.record_damage(self.engine.scan_backward(keyspace, range, limit))
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        self.record_damage(self.engine.scan(keyspace, range, limit))
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        let keys = self.record_damage(self.engine.keys(keyspace, range, limit))?;
        let has_more = keys.len() == limit;
        Ok((keys, has_more))
    }

    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        self.engine.get_summarized(key)
    }

    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        let keyspace = Keyspace::Objects;
        self.record_damage(self.engine.scan_filtered(
            keyspace,
            range,
            limit,
            max_bytes,
            wants_value,
        ))
    }

    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        disk::without_blocking(read)
    }
}

impl Store for LogStore {
    /// Syncs before returning, so all visible data is durable.
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        limits::check_batches(batches)?;
        let before = disk::thread_sync_time();
        let result = self.write_groups(batches);
        let elapsed = disk::thread_sync_time().saturating_sub(before);
        self.last_sync_micros.store(elapsed.as_micros() as u64, Ordering::Relaxed);
        result
    }

    /// Nothing is left to sync: [`Self::write`] returns once its changes are on disk.
    fn sync(&self) -> Result<(), StoreError> {
        self.engine.health()
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        let mut range = range.clone();
        loop {
            let keys = self.record_damage(self.engine.keys(keyspace, &range, DROP_BATCH_KEYS))?;
            let Some(last) = keys.last() else { return Ok(()) };
            range.from = next_key(&last.key);
            let mut batch = Batch::new();
            for SizedKey { key, bytes } in keys {
                batch.freed_bytes += bytes;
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

    fn last_sync_duration(&self) -> Duration {
        Duration::from_micros(self.last_sync_micros.load(Ordering::Relaxed))
    }

    fn set_disk_level(&self, level: DiskLevel) {
        self.engine.set_disk_low(level >= DiskLevel::Low);
        self.threads.set_disk_level(level);
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        if !self.engine.packs() {
            replace_durably(&self.dir, VERSION_FILE, PACKED_FORMAT).map_err(|error| {
                StoreError::Engine(format!("{VERSION_FILE:?} can't be replaced: {error}"))
            })?;
            self.engine.upgrade_format();
        }
        Ok(())
    }

    fn has_newest_format(&self) -> bool {
        self.engine.packs()
    }

    fn verify(&self) -> Result<Option<VerifyStep>, StoreError> {
        // Losing the cursor only repeats a part of the pass, so it needs no sync and its errors don't matter.
        let path = self.dir.join(VERIFY_CURSOR_FILE);
        let saved = || serde_json::from_slice(&fs::read(&path).ok()?).ok();
        let mut cursor = self.verify_cursor.lock();
        let cursor = cursor.get_or_insert_with(|| saved().unwrap_or_default());
        let step = self.record_damage(self.engine.verify(cursor))?;
        let _ = serde_json::to_vec(cursor).map(|json| fs::write(&path, json));
        Ok(Some(step))
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        // Stop the threads first, since the cleaner also writes to the log.
        self.threads.stop();
        // If this fails, the next start treats the shutdown as a crash.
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
