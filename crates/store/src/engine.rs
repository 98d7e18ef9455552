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

mod maintenance;
mod recovery;
mod state;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::io::Errno;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ScanItem, SizedKey, StoreError, StoreStats, WriteOp,
};

use self::maintenance::Maintenance;
use crate::disk::Disk;
use crate::index::{Entries, Entry, Levels, Memtable, MergeIter, index_key, op_key};
use crate::log::{Gap, Location, Log, LogWriter};
use crate::poison::Poison;
use crate::salvage::next_key;
use crate::{file_system, limits, range, record};

/// Writes stall at this many sealed memtables, which is about 512 MiB of log with 1 KiB values.
const MAX_SEALED_MEMTABLES: usize = 8;
/// Writes stall at this many level 0 tables, since each one slows down every lookup.
const MAX_L0_TABLES: usize = 24;

/// Size limits for the engine's components, in bytes.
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
    /// False until the first commit, which may use the log's headroom.
    has_committed: AtomicBool,
    poison: Poison,
    /// Called between chunks of background work to throttle it.
    throttle: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// The result of looking up a key.
pub(crate) enum Lookup {
    Value(Bytes),
    Deleted,
    /// The key has no entry, not even a deletion, so a value in an older store still applies.
    Absent,
}

impl Lookup {
    fn into_value(self) -> Option<Bytes> {
        match self {
            Self::Value(value) => Some(value),
            Self::Deleted | Self::Absent => None,
        }
    }
}

/// A snapshot of the current set of memtables and tables. Readers may hold it as long as they need.
struct View {
    active: Arc<Memtable>,
    /// Newest first.
    sealed: Vec<Arc<Memtable>>,
    tables: Levels,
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
        Self { active: Arc::clone(&self.active), sealed: self.sealed.clone(), tables }
    }

    fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.sealed)
    }

    /// Returns one iterator per source, starting at `from`, newest source first.
    fn entries(&self, from: &Bytes) -> Vec<Entries> {
        let memtables = self.memtables().map(|memtable| memtable.entries(from.clone()));
        memtables.chain(self.tables.entries(from)).collect()
    }
}

impl Engine {
    /// Atomically makes `batches` durable and visible. Returns `false` if the disk is full, in which case the
    /// batches may still be applied once space is available, before any later change.
    pub(crate) fn commit(&self, batches: &[Batch]) -> Result<bool, StoreError> {
        limits::check_batches(batches)?;
        let mut writer = self.writer()?;
        let is_retry = writer.pending() == Some(batches);
        let is_finished = self.finish_pending(&mut writer)?;
        if is_retry || !is_finished {
            return Ok(is_finished);
        }
        let is_first = !self.has_committed.load(Ordering::Relaxed);
        let headroom = if is_first { 0 } else { self.sizes.headroom() };
        let is_written = self.write(&mut writer, batches, headroom)?;
        self.has_committed.fetch_or(is_written, Ordering::Relaxed);
        Ok(is_written)
    }

    /// Retries the frame that ran out of space, if any. Returns whether new frames can be written.
    fn finish_pending(&self, writer: &mut LogWriter) -> Result<bool, StoreError> {
        self.poison.check()?;
        let Some(batches) = writer.pending().map(<[Batch]>::to_vec) else { return Ok(true) };
        self.append(writer, &batches)
    }

    fn write(
        &self,
        writer: &mut LogWriter,
        batches: &[Batch],
        headroom: u64,
    ) -> Result<bool, StoreError> {
        self.poison.check()?;
        if batches.iter().all(Batch::is_empty) {
            return Ok(true);
        }
        match writer.reserve(batches, headroom) {
            Err(error) if is_full(&error) => return Ok(false),
            result => result.map_err(|error| self.handle_io_error("the log", &error))?,
        }
        self.append(writer, batches)
    }

    /// Writes a frame into reserved space. A copy-on-write file system may still run out of space.
    fn append(&self, writer: &mut LogWriter, batches: &[Batch]) -> Result<bool, StoreError> {
        let locations = match writer.write(batches) {
            Err(error) if is_full(&error) => return Ok(false),
            result => result.map_err(|error| self.poison.set("a write to the log", error))?,
        };
        // A background thread may have hit an error that affects this write.
        self.poison.check()?;
        let view = self.view();
        view.active.insert(locations.into_iter().zip(batches.iter().flat_map(Batch::ops)));
        if self.sizes.is_full(&view.active) {
            self.seal_active(writer);
        }
        Ok(true)
    }

    /// Seals the active memtable unless it is empty.
    pub(crate) fn seal(&self) {
        let Ok(writer) = self.writer() else { return };
        if !self.view().active.is_empty() {
            self.seal_active(&writer);
        }
    }

    fn seal_active(&self, writer: &LogWriter) {
        self.update_view(|view| View {
            active: Memtable::new(view.active.number + 1, writer.segment()),
            sealed: view.memtables().cloned().collect(),
            tables: view.tables.clone(),
        });
    }

    /// Writes only the values whose keys have no entry, not even a deletion. Returns `false` if the disk is
    /// full.
    pub(crate) fn commit_if_absent(&self, batch: &Batch) -> Result<bool, StoreError> {
        // Freeze the tables, so that they can be searched without holding the writer lock.
        let _guard = self.lock_maintenance();
        let view = self.view();
        let mut absent_ops = Vec::new();
        for op in batch.ops() {
            let existing =
                view.get(&op_key(op)).map_err(|error| self.handle_io_error("a read", &error))?;
            absent_ops.extend(existing.is_none().then_some(op));
        }
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Ok(false);
        }
        let view = self.view();
        let absent_ops =
            absent_ops.into_iter().filter(|op| view.get_from_memtables(&op_key(op)).is_none());
        self.write(&mut writer, &[absent_ops.cloned().collect()], self.sizes.headroom())
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.lookup(keyspace, key).map(Lookup::into_value)
    }

    pub(crate) fn lookup(&self, keyspace: Keyspace, key: &[u8]) -> Result<Lookup, StoreError> {
        limits::check_key(key)?;
        let index_key = index_key(keyspace, key);
        let mut last_location = None;
        loop {
            let entry =
                self.view().get(&index_key).map_err(|error| read_error(keyspace, key, &error))?;
            let location = match entry {
                None => return Ok(Lookup::Absent),
                Some(Entry::Deleted) => return Ok(Lookup::Deleted),
                // Copy the value, so that it doesn't keep the whole block alive.
                Some(Entry::Value(value)) => {
                    return Ok(Lookup::Value(Bytes::copy_from_slice(&value)));
                }
                Some(Entry::Location(location)) => location,
            };
            let result = self.value_at(location, keyspace, key);
            match result.map_err(|error| read_error(keyspace, key, &error))? {
                Some(value) => return Ok(Lookup::Value(value)),
                // The cleaner may have moved the value since the index lookup, so retry. A second miss at the
                // same location means damage.
                None if last_location == Some(location) => {
                    return Err(record::corrupt(keyspace, key));
                }
                None => last_location = Some(location),
            }
        }
    }

    /// Reads the value at `location`. Returns `None` if it is damaged or has been moved.
    fn value_at(
        &self,
        location: Location,
        keyspace: Keyspace,
        key: &[u8],
    ) -> io::Result<Option<Bytes>> {
        Ok(self.log.read(location)?.and_then(|op| match op {
            WriteOp::Put { keyspace: op_keyspace, key: op_key, value }
                if op_keyspace == keyspace && op_key == key =>
            {
                Some(value)
            }
            _ => None,
        }))
    }

    /// Returns up to `limit` entries of `range` in key order.
    pub(crate) fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        limits::check_range(range)?;
        let (mut results, mut range) = (Vec::new(), range.clone());
        loop {
            let remaining = limit - results.len();
            let entries = self.live_entries(keyspace, &range, remaining);
            let entries = entries.map_err(|error| self.handle_io_error("a scan", &error))?;
            let (count, last) = (entries.len(), entries.last().map(|(key, _)| key.slice(1..)));
            // Adjacent keys are scattered across the log, so prefetch the other values while reading the
            // first.
            for (_, entry) in entries.iter().skip(1) {
                if let Entry::Location(location) = entry {
                    self.log.prefetch(*location);
                }
            }
            let items = entries.into_iter();
            results.extend(
                items.filter_map(|(key, entry)| self.read_item(keyspace, &key[1..], entry)),
            );
            // Concurrent deletes may have shortened a full page. If so, read more.
            match last {
                Some(last) if count == remaining && results.len() < limit => {
                    range.from = next_key(&last);
                }
                _ => return Ok(results),
            }
        }
    }

    /// Reads an entry's value. Returns `None` if it was deleted concurrently.
    fn read_item(&self, keyspace: Keyspace, key: &[u8], entry: Entry) -> Option<ScanItem> {
        let value = match entry {
            Entry::Value(value) => Ok(Some(Bytes::copy_from_slice(&value))),
            Entry::Location(location) => match self.value_at(location, keyspace, key) {
                Ok(Some(value)) => Ok(Some(value)),
                _ => self.get(keyspace, key),
            },
            Entry::Deleted => Ok(None),
        };
        Some(ScanItem { value: value.transpose()?, key: Bytes::copy_from_slice(key) })
    }

    /// Returns the first `limit` live keys in `range`, each with its newest entry.
    fn live_entries(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> io::Result<Vec<(Bytes, Entry)>> {
        let entries = self.entries(keyspace, range)?;
        entries.filter(|entry| !matches!(entry, Ok((_, Entry::Deleted)))).take(limit).collect()
    }

    /// The newest entry of each key in a range, deletions included.
    fn entries(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> io::Result<impl Iterator<Item = io::Result<(Bytes, Entry)>> + use<>> {
        let from = index_key(keyspace, &range.from);
        let range = KeyRange { from: from.clone(), to: index_key(keyspace, &range.to) };
        let is_empty = range::bounds(&range).is_none();
        let sources = if is_empty { Vec::new() } else { self.view().entries(&from) };
        Ok(MergeIter::new(sources, drop)?.take_while(move |entry| match entry {
            Ok((key, _)) => range.contains(key),
            Err(_) => true,
        }))
    }

    /// Returns the first `limit` live keys in `range`. Does not read values, so that keys with damaged values
    /// can still be listed and removed.
    pub(crate) fn keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<SizedKey>, StoreError> {
        limits::check_range(range)?;
        let entries = self.live_entries(keyspace, range, limit);
        let entries = entries.map_err(|error| self.handle_io_error("a scan", &error))?;
        let to_sized_key = |(key, entry): (Bytes, Entry)| {
            let bytes = match entry {
                Entry::Value(value) => (key.len() + value.len()) as u64,
                Entry::Location(location) => location.length.into(),
                Entry::Deleted => 0,
            };
            SizedKey { key: key.slice(1..), bytes }
        };
        Ok(entries.into_iter().map(to_sized_key).collect())
    }

    /// Returns the first `limit` keys of `range`, including deleted ones.
    pub(crate) fn keys_with_deleted(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let entries = self.entries(keyspace, range).and_then(|entries| {
            entries.take(limit).map(|entry| Ok(entry?.0.slice(1..))).collect::<io::Result<_>>()
        });
        entries.map_err(|error| self.handle_io_error("a scan", &error))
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

    /// The size of all tables.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.view().tables.tables().map(|table| table.bytes).sum()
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
        let maintenance_bytes = view.memtables().count() as u64 * self.sizes.memtable
            + view.tables.max_merge_bytes(self.sizes.first_level)
            + 2 * self.sizes.segment;
        StoreStats {
            disk_bytes,
            approximate_objects: objects,
            compaction_bytes: maintenance_bytes,
            ..StoreStats::default()
        }
    }

    /// Sets the callback that throttles background work.
    pub(crate) fn set_throttle(&self, throttle: impl Fn() + Send + Sync + 'static) {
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

fn read_error(keyspace: Keyspace, key: &[u8], error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => record::corrupt(keyspace, key),
        _ => StoreError::Engine(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
