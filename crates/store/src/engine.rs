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
//! Readers never wait for a flush, a merge or the cleaner. Writers wait for one short step of the cleaner, and
//! while the rest is far behind. The engine has no threads and no clock: [`LogStore`](crate::LogStore) gives it
//! those, and the simulated disk shows that a crash between any two of its steps loses nothing.
//!
//! An entry is visible once it is durable, so that no table can have what the log may lose.

mod opening;
mod state;
mod upkeep;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use rustix::io::Errno;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ScanItem, SizedKey, StoreError, StoreStats, WriteOp,
};

use self::upkeep::Upkeep;
use crate::disk::Disk;
use crate::index::{Entries, Entry, Levels, Memtable, Merge, index_key, op_key};
use crate::log::{Gap, Log, LogWriter, Place};
use crate::poison::Poison;
use crate::salvage::just_after;
use crate::{file_system, limits, range, record};

/// How many memtables may be full: half a gigabyte of log with values of 1 KiB.
const MOST_SEALED: usize = 8;
/// How many tables may wait to be merged. Each takes its time at every look-up.
const MOST_UNMERGED: usize = 24;

/// How large the engine's parts are, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) segment: u64,
    /// When a memtable is full.
    pub(crate) memtable: u64,
    /// How much of the log a memtable may take. This bounds the replay.
    pub(crate) logged: u64,
    pub(crate) table: u64,
    pub(crate) first_level: u64,
}

impl Sizes {
    fn is_full(&self, memtable: &Memtable) -> bool {
        memtable.bytes() >= self.memtable || memtable.logged() >= self.logged
    }

    /// How much of the log's prepared space is left to later starts, each of which commits a small record.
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
    upkeep: Mutex<Upkeep>,
    /// Whether deletions are kept for good, since they hide what an older store has.
    keeps_deletions: AtomicBool,
    /// False until the first commit, which may use the log's headroom.
    has_committed: AtomicBool,
    poison: Poison,
    /// Called between pieces of background work.
    rest: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// What a store has of a key.
pub(crate) enum Found {
    Value(Bytes),
    Deleted,
    /// Not even a deletion, which an older store's value would need.
    Nothing,
}

impl Found {
    fn value(self) -> Option<Bytes> {
        match self {
            Self::Value(value) => Some(value),
            Self::Deleted | Self::Nothing => None,
        }
    }
}

/// Where to look for entries at one moment. Readers take it and keep it for as long as they need it.
struct View {
    active: Arc<Memtable>,
    /// The newest first.
    sealed: Vec<Arc<Memtable>>,
    tables: Levels,
}

impl View {
    /// The newest entry of a key, if it is in memory.
    fn in_memory(&self, key: &[u8]) -> Option<Entry> {
        self.memtables().find_map(|memtable| memtable.get(key))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        match self.in_memory(key) {
            None => self.tables.get(key),
            found => Ok(found),
        }
    }

    fn with_tables(&self, tables: Levels) -> Self {
        Self { active: Arc::clone(&self.active), sealed: self.sealed.clone(), tables }
    }

    fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.sealed)
    }

    /// The entries from `from` on, the newest sources first.
    fn entries(&self, from: &Bytes) -> Vec<Entries> {
        let memtables = self.memtables().map(|memtable| memtable.entries(from.clone()));
        memtables.chain(self.tables.entries(from)).collect()
    }
}

impl Engine {
    /// Makes changes durable and visible, together or not at all. Returns whether there was room for them. If
    /// not, they may still take effect once there is, before any later change.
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

    /// Completes the frame that has run out of room, if there is one. Returns whether new ones can follow.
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
            reserved => reserved.map_err(|error| self.fail("the log", &error))?,
        }
        self.append(writer, batches)
    }

    /// Writes a frame whose place is reserved. A copy-on-write file system may have no room for it all the same.
    fn append(&self, writer: &mut LogWriter, batches: &[Batch]) -> Result<bool, StoreError> {
        let places = match writer.write(batches) {
            Err(error) if is_full(&error) => return Ok(false),
            written => written.map_err(|error| self.poison.set("a write to the log", error))?,
        };
        // The background work may have met an error that concerns what was just written.
        self.poison.check()?;
        let view = self.view();
        view.active.enter(places.into_iter().zip(batches.iter().flat_map(Batch::ops)));
        if self.sizes.is_full(&view.active) {
            self.seal_active(writer);
        }
        Ok(true)
    }

    /// Begins a new memtable, if the active one has anything.
    pub(crate) fn seal(&self) {
        let Ok(writer) = self.writer() else { return };
        if !self.view().active.is_empty() {
            self.seal_active(&writer);
        }
    }

    fn seal_active(&self, writer: &LogWriter) {
        self.change_view(|view| View {
            active: Memtable::new(view.active.number + 1, writer.segment()),
            sealed: view.memtables().cloned().collect(),
            tables: view.tables.clone(),
        });
    }

    /// Writes values of whose keys the store knows nothing, not even a deletion. Returns whether there was room.
    pub(crate) fn commit_unknown(&self, batch: &Batch) -> Result<bool, StoreError> {
        // Tables stay as they are meanwhile, so that others can write while they are read.
        let _unchanged = self.upkeep();
        let view = self.view();
        let mut unknown = Vec::new();
        for op in batch.ops() {
            let known = view.get(&op_key(op)).map_err(|error| self.fail("a read", &error))?;
            unknown.extend(known.is_none().then_some(op));
        }
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Ok(false);
        }
        let view = self.view();
        let unknown = unknown.into_iter().filter(|op| view.in_memory(&op_key(op)).is_none());
        self.write(&mut writer, &[unknown.cloned().collect()], self.sizes.headroom())
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.find(keyspace, key).map(Found::value)
    }

    pub(crate) fn find(&self, keyspace: Keyspace, key: &[u8]) -> Result<Found, StoreError> {
        limits::check_key(key)?;
        let index_key = index_key(keyspace, key);
        let mut tried = None;
        loop {
            let found =
                self.view().get(&index_key).map_err(|error| read_failed(keyspace, key, &error))?;
            let place = match found {
                None => return Ok(Found::Nothing),
                Some(Entry::Deleted) => return Ok(Found::Deleted),
                // A copy, since the entry is a part of a whole block.
                Some(Entry::Value(value)) => {
                    return Ok(Found::Value(Bytes::copy_from_slice(&value)));
                }
                Some(Entry::Place(place)) => place,
            };
            let read = self.value_at(place, keyspace, key);
            match read.map_err(|error| read_failed(keyspace, key, &error))? {
                Some(value) => return Ok(Found::Value(value)),
                // The cleaner may have moved the value since the index was asked. It never does so twice
                // from one place.
                None if tried == Some(place) => return Err(record::corrupt(keyspace, key)),
                None => tried = Some(place),
            }
        }
    }

    /// The value at a place; none if it is damaged, or is no longer there.
    fn value_at(&self, place: Place, keyspace: Keyspace, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.log.read(place)?.and_then(|found| match found {
            WriteOp::Put { keyspace: its, key: name, value } if its == keyspace && name == key => {
                Some(value)
            }
            _ => None,
        }))
    }

    /// The entries of `range` in the order of their keys, at most `limit`.
    pub(crate) fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        limits::check_range(range)?;
        let (mut found, mut range) = (Vec::new(), range.clone());
        loop {
            let most = limit - found.len();
            let entries = self.present(keyspace, &range, most);
            let entries = entries.map_err(|error| self.fail("a scan", &error))?;
            let (count, last) = (entries.len(), entries.last().map(|(key, _)| key.slice(1..)));
            // Neighbouring keys are scattered over the log. The disk reads the others while the first is awaited.
            for (_, entry) in entries.iter().skip(1) {
                if let Entry::Place(place) = entry {
                    self.log.prefetch(*place);
                }
            }
            let items = entries.into_iter();
            found.extend(items.filter_map(|(key, entry)| self.item(keyspace, &key[1..], entry)));
            // Of a full page, some may have been deleted meanwhile.
            match last {
                Some(last) if count == most && found.len() < limit => {
                    range.from = just_after(&last);
                }
                _ => return Ok(found),
            }
        }
    }

    /// Reads an entry's value. None if it was deleted meanwhile.
    fn item(&self, keyspace: Keyspace, key: &[u8], entry: Entry) -> Option<ScanItem> {
        let value = match entry {
            Entry::Value(value) => Ok(Some(Bytes::copy_from_slice(&value))),
            Entry::Place(place) => match self.value_at(place, keyspace, key) {
                Ok(Some(value)) => Ok(Some(value)),
                _ => self.get(keyspace, key),
            },
            Entry::Deleted => Ok(None),
        };
        Some(ScanItem { value: value.transpose()?, key: Bytes::copy_from_slice(key) })
    }

    /// The first keys of a range and their newest entries, without deletions.
    fn present(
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
        Ok(Merge::new(sources, drop)?.take_while(move |entry| match entry {
            Ok((key, _)) => range.contains(key),
            Err(_) => true,
        }))
    }

    /// The first keys of a range. Values are not read, so that damaged ones can be removed too.
    pub(crate) fn keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<SizedKey>, StoreError> {
        limits::check_range(range)?;
        let entries = self.present(keyspace, range, limit);
        let entries = entries.map_err(|error| self.fail("a scan", &error))?;
        let sized = |(key, entry): (Bytes, Entry)| {
            let bytes = match entry {
                Entry::Value(value) => (key.len() + value.len()) as u64,
                Entry::Place(place) => place.length.into(),
                Entry::Deleted => 0,
            };
            SizedKey { key: key.slice(1..), bytes }
        };
        Ok(entries.into_iter().map(sized).collect())
    }

    /// The first keys of a range that the store knows, deleted ones included.
    pub(crate) fn known(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let entries = self.entries(keyspace, range).and_then(|entries| {
            entries.take(limit).map(|entry| Ok(entry?.0.slice(1..))).collect::<io::Result<_>>()
        });
        entries.map_err(|error| self.fail("a scan", &error))
    }

    /// Keeps deletions until this is called again, or drops them once no table has an older entry.
    pub(crate) fn keep_deletions(&self, keep: bool) {
        self.keeps_deletions.store(keep, Ordering::Release);
    }

    /// Whether the log's next segments should be prepared.
    pub(crate) fn is_log_short(&self) -> bool {
        self.log.is_short()
    }

    /// Whether writers should wait, since the background work is far behind.
    pub(crate) fn is_behind(&self) -> bool {
        let view = self.view();
        view.sealed.len() >= MOST_SEALED || view.tables.unmerged() >= MOST_UNMERGED
    }

    /// How many memtables wait to be written to tables.
    pub(crate) fn sealed(&self) -> usize {
        self.view().sealed.len()
    }

    /// Prepares the log's next segments.
    pub(crate) fn prepare(&self) -> Result<(), StoreError> {
        self.log.prepare().map_err(|error| self.fail("the log", &error))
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
        objects += view.memtables().map(|memtable| memtable.objects()).sum::<u64>();
        // A flush of all that is in memory, a merge, and what the cleaner writes before it frees anything.
        let upkeep_bytes = view.memtables().count() as u64 * self.sizes.memtable
            + view.tables.largest_merge(self.sizes.first_level)
            + 2 * self.sizes.segment;
        StoreStats {
            disk_bytes,
            approximate_objects: objects,
            compaction_bytes: upkeep_bytes,
            ..StoreStats::default()
        }
    }

    /// Lets the background work rest between its pieces.
    pub(crate) fn rest_by(&self, rest: impl Fn() + Send + Sync + 'static) {
        self.rest.get_or_init(|| Box::new(rest));
    }

    /// The gap in the log, if it has one. The store can then only be read.
    pub(crate) fn gap(&self) -> Option<Gap> {
        self.writer.as_ref().err().copied()
    }

    /// Records where the log ends, for a clean stop.
    pub(crate) fn mark_end(&self) -> Result<(), StoreError> {
        self.poison.check()?;
        self.writer()?.mark_end().map_err(|error| self.fail("the log's end mark", &error))
    }

    /// Refuses all writes from now on.
    pub(crate) fn stop(&self, why: &str) {
        self.poison.because(why.to_owned());
    }

    pub(crate) fn health(&self) -> Result<(), StoreError> {
        self.poison.check()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn change_view(&self, change: impl FnOnce(&View) -> View) {
        let mut view = self.view.write().unwrap_or_else(PoisonError::into_inner);
        *view = Arc::new(change(&view));
    }

    fn writer(&self) -> Result<MutexGuard<'_, LogWriter>, StoreError> {
        let writer = self.writer.as_ref().map_err(|gap| StoreError::Poisoned(gap.to_string()))?;
        Ok(writer.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// An error of the disk. Without room, nothing was changed and the step can be tried again. After any
    /// other error the disk may have lost what was written before, and the store takes no more writes.
    fn fail(&self, what: &str, error: &io::Error) -> StoreError {
        match error.kind() {
            _ if is_full(error) => {
                StoreError::Engine(format!("there is no room for {what}: {error}"))
            }
            io::ErrorKind::InvalidData => {
                self.poison.because(format!("{what} failed: {error}"));
                StoreError::Damaged(error.to_string())
            }
            _ => self.poison.set(what, error),
        }
    }
}

/// Whether the disk, or the number of files that may be open, left no room. There may be some later.
fn is_full(error: &io::Error) -> bool {
    file_system::is_full(error)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

fn read_failed(keyspace: Keyspace, key: &[u8], error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => record::corrupt(keyspace, key),
        _ => StoreError::Engine(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
