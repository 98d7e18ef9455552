//! The engine of Stator's own store: a [`Log`] that keeps the values, and an index of sorted tables.
//!
//! ```text
//! commit -> log (one write, one sync) -> memtable -> acknowledged
//!                                           |
//!                             flush: tables of level 0 -> merges: deeper levels
//!                                           |
//!                             clean: segments of the log that are mostly dead are freed
//! ```
//!
//! Readers never wait for a flush, a merge or the cleaner. Writers wait for at most one short cleaner step,
//! unless maintenance is far behind. The engine has no threads and no clock; [`LogStore`](crate::LogStore)
//! provides both. Tests on the simulated disk show that a crash between any two steps loses nothing.
//!
//! An entry becomes visible only once it is durable, so a table never contains data that the log could lose.

mod cleaner;
mod excision;
mod garbage;
mod maintenance;
mod read;
mod recovery;
mod remains;
mod state;
mod verify;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::io::Errno;
use stator_core::protocol::store::{Batch, EngineStats, StoreError, StoreStats};

use self::cleaner::SLOWDOWN_PERCENT;
pub(crate) use self::excision::KeySet;
use self::maintenance::Maintenance;
pub(crate) use self::read::Lookup;
pub(crate) use self::recovery::RecoveryReport;
pub(crate) use self::verify::VerifyCursor;
use crate::disk::Disk;
use crate::index::{Entries, Entry, Levels, Memtable, index_key};
use crate::log::{Change, Gap, Log, LogWriter, frame_bytes};
use crate::poison::Poison;
use crate::{file_system, limits};

/// Writes stall at this many sealed memtables, which is about 512 MiB of log with 1 KiB values.
const MAX_SEALED_MEMTABLES: usize = 8;
/// Writes stall at this many level 0 tables, since each one slows down every lookup.
const MAX_L0_TABLES: usize = 24;
/// Beyond this many, writes are slowed, so that a long merge ends before they stall.
const SLOWDOWN_L0_TABLES: usize = 16;

/// Memtables and level 1 grow up to this factor with the index, since larger ones need fewer merges.
const MAX_GROWTH: u64 = 4;
/// The time that a write takes per MiB if the whole log is dead, or level 0 is full.
const MAX_DELAY_PER_MIB: Duration = Duration::from_millis(500);
const MAX_WRITE_DELAY: Duration = Duration::from_millis(100);

/// Size limits for the components of a small store, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) segment: u64,
    /// The size at which a memtable is sealed.
    pub(crate) memtable: u64,
    /// The maximum amount of log that one memtable may cover. This bounds replay time.
    pub(crate) log_per_memtable: u64,
    pub(crate) table: u64,
    pub(crate) first_level: u64,
}

impl Sizes {
    /// The factor by which a store with these tables has outgrown the sizes.
    fn growth(&self, tables: &Levels) -> u64 {
        (tables.bytes() / (2 * self.first_level)).clamp(1, MAX_GROWTH)
    }

    const fn grown(self, growth: u64) -> Self {
        Self {
            memtable: growth * self.memtable,
            table: growth * self.table,
            first_level: growth * self.first_level,
            ..self
        }
    }

    fn is_full(&self, memtable: &Memtable) -> bool {
        memtable.bytes() >= self.memtable || memtable.log_bytes() >= self.log_per_memtable
    }

    /// Preallocated log space reserved for future restarts, each of which commits a small record.
    const fn headroom(&self) -> u64 {
        self.segment / 256
    }
}

pub(crate) struct Engine {
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    log: Arc<Log>,
    writer: Result<Mutex<LogWriter>, Gap>,
    view: RwLock<Arc<View>>,
    maintenance: Mutex<Maintenance>,
    /// Whether merges must keep deletions, because they shadow values in an older store.
    keeps_deletions: AtomicBool,
    /// Set once the engine writes format 3, to the segment that was active then.
    last_unpacked: OnceLock<u64>,
    /// See [`Sizes::growth`].
    growth: AtomicU64,
    /// See [`cleaner::Cleaner::backlog_percent`].
    backlog_percent: AtomicU64,
    /// The bytes committed since the cleaner began its current segment, and while it worked on the previous one.
    recent_bytes: [AtomicU64; 2],
    /// An estimate of the bytes that the deletions in the active memtable will free.
    unflushed_dead_bytes: AtomicU64,
    /// The counters, and the figures that need the maintenance lock.
    stats: Mutex<EngineStats>,
    /// False until the first commit, which may use the log's headroom.
    has_committed: AtomicBool,
    poison: Poison,
    /// Called between chunks of background work to throttle it, with whether the work is urgent.
    throttle: OnceLock<Box<dyn Fn(bool) + Send + Sync>>,
}

/// A snapshot of the current set of memtables and tables. Readers may hold it as long as they need.
struct View {
    active: Arc<Memtable>,
    /// Newest first.
    sealed: Vec<Arc<Memtable>>,
    tables: Levels,
    /// Where the flushed part of each segment ends.
    segment_ends: Arc<BTreeMap<u64, u64>>,
}

impl View {
    /// The newest entry of a key, if it is in memory.
    fn get_from_memtables(&self, key: &[u8]) -> Option<Entry> {
        self.memtables().find_map(|memtable| memtable.get(key))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        match self.get_from_memtables(key) {
            None => self.tables.get(key),
            entry => Ok(entry),
        }
    }

    fn with_tables(&self, tables: Levels) -> Self {
        let (active, segment_ends) = (Arc::clone(&self.active), Arc::clone(&self.segment_ends));
        Self { active, sealed: self.sealed.clone(), tables, segment_ends }
    }

    /// Where the last frame of each segment ends.
    fn segment_ends(&self) -> BTreeMap<u64, u64> {
        let mut ends = BTreeMap::clone(&self.segment_ends);
        for (segment, end) in self.memtables().flat_map(|memtable| memtable.segment_ends()) {
            ends.entry(segment).and_modify(|other| *other = end.max(*other)).or_insert(end);
        }
        ends
    }

    fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.sealed)
    }

    /// Returns one iterator per source, starting at `from`, newest source first.
    fn entries(&self, from: &Bytes) -> Vec<Entries> {
        let memtables = self.memtables().map(|memtable| memtable.entries(from.clone()));
        memtables.chain(self.tables.entries(from)).collect()
    }

    /// Like [`Self::entries`], but descending, and without `end` itself.
    fn entries_before(&self, end: &Bytes) -> Vec<Entries> {
        let memtables = self.memtables().map(|memtable| memtable.entries_before(end.clone()));
        memtables.chain(self.tables.entries_before(end)).collect()
    }
}

impl Engine {
    /// Atomically makes `batches` durable and visible. Returns `false` if the disk is full, in which case the
    /// batches may still be applied once space is available, before any later change.
    pub(crate) fn commit(&self, batches: &[Batch]) -> Result<bool, StoreError> {
        limits::check_batches(batches)?;
        let changes = Change::from_batches(batches, self.packs());
        let mut writer = self.writer()?;
        let is_retry = writer.pending() == Some(&changes);
        let is_finished = self.finish_pending(&mut writer)?;
        if is_retry || !is_finished {
            return Ok(is_finished);
        }
        let is_first = !self.has_committed.load(Ordering::Relaxed);
        let headroom = if is_first { 0 } else { self.sizes.headroom() };
        let is_written = self.write(&mut writer, &changes, headroom)?;
        self.has_committed.fetch_or(is_written, Ordering::Relaxed);
        let bytes: usize = batches.iter().map(Batch::bytes).sum();
        self.recent_bytes[0].fetch_add(bytes as u64, Ordering::Relaxed);
        let freed_bytes = batches.iter().map(|batch| batch.freed_bytes).sum();
        self.unflushed_dead_bytes.fetch_add(freed_bytes, Ordering::Relaxed);
        if is_written {
            self.stats.lock().written.commits += frame_bytes(&changes);
        }
        Ok(is_written)
    }

    /// Retries the frame that ran out of space, if any. Returns whether new frames can be written.
    fn finish_pending(&self, writer: &mut LogWriter) -> Result<bool, StoreError> {
        self.poison.check()?;
        let Some(changes) = writer.pending().map(<[Change]>::to_vec) else { return Ok(true) };
        self.append(writer, &changes)
    }

    fn write(
        &self,
        writer: &mut LogWriter,
        changes: &[Change],
        headroom: u64,
    ) -> Result<bool, StoreError> {
        self.poison.check()?;
        if changes.is_empty() {
            return Ok(true);
        }
        match writer.reserve(changes, headroom) {
            Err(error) if is_full(&error) => return Ok(false),
            result => result.map_err(|error| self.handle_io_error("the log", &error))?,
        }
        self.append(writer, changes)
    }

    /// Writes a frame into reserved space. A copy-on-write file system may still run out of space.
    fn append(&self, writer: &mut LogWriter, changes: &[Change]) -> Result<bool, StoreError> {
        let locations = match writer.write(changes) {
            Err(error) if is_full(&error) => return Ok(false),
            result => result.map_err(|error| self.poison.set("a write to the log", error))?,
        };
        // A background thread may have hit an error that affects this write.
        self.poison.check()?;
        let view = self.view();
        view.active.insert(locations.into_iter().zip(changes));
        if self.grown_sizes().is_full(&view.active) {
            self.seal_active(writer);
        }
        Ok(true)
    }

    /// Seals the active memtable, and returns `true`, unless it is empty.
    pub(crate) fn seal(&self) -> bool {
        let Ok(writer) = self.writer() else { return false };
        let has_entries = !self.view().active.is_empty();
        if has_entries {
            self.seal_active(&writer);
        }
        has_entries
    }

    fn seal_active(&self, writer: &LogWriter) {
        self.unflushed_dead_bytes.store(0, Ordering::Relaxed);
        self.update_view(|view| View {
            active: Memtable::new(view.active.number + 1, writer.segment()),
            sealed: view.memtables().cloned().collect(),
            ..view.with_tables(view.tables.clone())
        });
    }

    /// Writes only the values whose keys have no entry, not even a deletion. Returns `false` if the disk is
    /// full.
    pub(crate) fn commit_if_absent(&self, batch: &Batch) -> Result<bool, StoreError> {
        let changes = Change::from_batches(std::slice::from_ref(batch), self.packs());
        // Freeze the tables, so that they can be searched without holding the writer lock.
        let _guard = self.lock_maintenance();
        let view = self.view();
        let (mut absent, key) =
            (Vec::new(), |change: &Change| index_key(change.keyspace, &change.key));
        for change in changes {
            let existing =
                view.get(&key(&change)).map_err(|error| self.handle_io_error("a read", &error))?;
            absent.extend(existing.is_none().then_some(change));
        }
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Ok(false);
        }
        let view = self.view();
        absent.retain(|change| view.get_from_memtables(&key(change)).is_none());
        self.write(&mut writer, &absent, self.sizes.headroom())
    }

    /// Starts to write format 3, and to convert the log so far. The store's version file must already name that format.
    pub(crate) fn upgrade_format(&self) {
        if let Ok(writer) = self.writer() {
            // A commit that was encoded before this may still begin the next segment.
            self.last_unpacked.get_or_init(|| writer.segment() + 1);
        }
    }

    /// Whether the engine writes format 3.
    pub(crate) fn packs(&self) -> bool {
        self.last_unpacked.get().is_some()
    }

    fn grown_sizes(&self) -> Sizes {
        self.sizes.grown(self.growth.load(Ordering::Relaxed))
    }

    /// How long a write of this size should wait, so that the cleaner and the merges keep up. Grows with their backlog.
    pub(crate) fn write_delay(&self, bytes: impl FnOnce() -> usize) -> Option<Duration> {
        let excess =
            |value: u64, from: u64, to: u64| value.saturating_sub(from) as f64 / (to - from) as f64;
        let dead = excess(self.backlog_percent.load(Ordering::Relaxed), SLOWDOWN_PERCENT, 100);
        let tables = self.view().tables.level0_count() as u64;
        let unmerged = excess(tables, SLOWDOWN_L0_TABLES as u64, MAX_L0_TABLES as u64);
        let fraction = Some(dead.max(unmerged)).filter(|fraction| *fraction > 0.0)?;
        let mebibytes = bytes() as f64 / f64::from(1 << 20);
        Some(MAX_DELAY_PER_MIB.mul_f64(fraction * mebibytes).min(MAX_WRITE_DELAY))
    }

    /// Sets whether merges keep all deletions. By default, a deletion is dropped once no table has an older
    /// entry.
    pub(crate) fn set_keep_deletions(&self, keep: bool) {
        self.keeps_deletions.store(keep, Ordering::Release);
    }

    /// Whether the log's next segments should be prepared.
    pub(crate) fn needs_spare_segments(&self) -> bool {
        self.log.needs_spares()
    }

    /// Whether writers should wait because background work is far behind.
    pub(crate) fn should_stall_writes(&self) -> bool {
        let view = self.view();
        view.sealed.len() >= MAX_SEALED_MEMTABLES || view.tables.level0_count() >= MAX_L0_TABLES
    }

    /// The number of memtables waiting to be flushed.
    pub(crate) fn sealed_count(&self) -> usize {
        self.view().sealed.len()
    }

    /// Prepares the log's next segments.
    pub(crate) fn prepare_segments(&self) -> Result<(), StoreError> {
        self.log.prepare().map_err(|error| self.handle_io_error("the log", &error))
    }

    /// Sets whether freed segments go back to the file system instead of becoming spares.
    pub(crate) fn set_disk_low(&self, is_low: bool) {
        self.log.set_disk_low(is_low);
    }

    pub(crate) fn record_stall(&self, time: Duration) {
        self.stats.lock().stall_time += time;
    }

    pub(crate) fn stats(&self) -> StoreStats {
        let view = self.view();
        let (mut disk_bytes, mut objects) = (self.log.used_bytes(), 0);
        for table in view.tables.tables() {
            disk_bytes += table.bytes;
            objects += table.objects;
        }
        objects += view.memtables().map(|memtable| memtable.object_count()).sum::<u64>();
        // Space for flushing all memtables, for one merge, and for the values that the cleaner copies before
        // it frees a segment.
        let sizes = self.grown_sizes();
        let maintenance_bytes = view.memtables().count() as u64 * sizes.memtable
            + view.tables.max_merge_bytes(sizes.first_level)
            + 2 * self.log.largest_segment_bytes();
        let mut engine = *self.stats.lock();
        for (number, tables) in view.tables.levels().enumerate() {
            let level = &mut engine.levels[number.min(engine.levels.len() - 1)];
            level.tables += tables.len() as u64;
            level.bytes += tables.iter().map(|table| table.bytes).sum::<u64>();
        }
        StoreStats {
            engine,
            disk_bytes,
            approximate_objects: objects,
            compaction_bytes: maintenance_bytes,
            ..StoreStats::default()
        }
    }

    /// Sets the callback that throttles background work.
    pub(crate) fn set_throttle(&self, throttle: impl Fn(bool) + Send + Sync + 'static) {
        self.throttle.get_or_init(|| Box::new(throttle));
    }

    /// The gap in the log, if any. A store with a gap is read-only.
    pub(crate) fn gap(&self) -> Option<Gap> {
        self.writer.as_ref().err().copied()
    }

    /// Records where the log ends. Called on a clean shutdown.
    pub(crate) fn mark_end(&self) -> Result<(), StoreError> {
        self.poison.check()?;
        self.writer()?
            .mark_end()
            .map_err(|error| self.handle_io_error("the log's end mark", &error))
    }

    /// Refuses all writes from now on.
    pub(crate) fn stop(&self, reason: &str) {
        self.poison.set_cause(reason.to_owned());
    }

    pub(crate) fn health(&self) -> Result<(), StoreError> {
        self.poison.check()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    fn update_view(&self, update: impl FnOnce(&View) -> View) {
        let mut view = self.view.write();
        *view = Arc::new(update(&view));
    }

    fn writer(&self) -> Result<MutexGuard<'_, LogWriter>, StoreError> {
        let writer = self.writer.as_ref().map_err(|gap| StoreError::Poisoned(gap.to_string()))?;
        Ok(writer.lock())
    }

    /// Converts a disk error. Running out of space changes nothing, so the step can be retried. Any other
    /// error poisons the store, since the disk may have lost earlier writes.
    fn handle_io_error(&self, operation: &str, error: &io::Error) -> StoreError {
        match error.kind() {
            io::ErrorKind::WouldBlock => StoreError::Cold,
            _ if is_full(error) => {
                StoreError::Engine(format!("no space left for {operation}: {error}"))
            }
            io::ErrorKind::InvalidData => {
                self.poison.set_cause(format!("{operation} failed: {error}"));
                StoreError::Damaged(error.to_string())
            }
            _ => self.poison.set(operation, error),
        }
    }
}

/// Whether `error` means that disk space or file descriptors ran out, which may be temporary.
fn is_full(error: &io::Error) -> bool {
    file_system::is_full(error)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests;
