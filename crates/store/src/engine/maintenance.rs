//! Background maintenance: flushing memtables, merging tables, and [cleaning](super::cleaner) the log. One thread does all
//! of it, step by step. A flush interrupts the other two, so writers stall only if merges fall far behind.
//!
//! Each step makes its result durable and then swaps the view. The next step frees the files that are no
//! longer referenced. A failed step changes nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;
use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::{EngineStats, StoreError};

use super::cleaner::Cleaner;
use super::garbage::{DroppedEntries, Garbage, Shadows};
use super::state::State;
use super::{Engine, MAX_L0_TABLES, MAX_SEALED_MEMTABLES, View};
use crate::index::{
    Entry, Levels, MergeIter, MergeJob, Table, TableFormat, TableWriter, table_name,
};

/// The number of entries processed between throttle points: a millisecond or two of work.
const ENTRIES_PER_CHUNK: usize = 1024;
/// Tables double in size with each level below this one, up to `MAX_TABLE_DOUBLINGS` times.
const LAST_SMALL_LEVEL: usize = 2;
const MAX_TABLE_DOUBLINGS: usize = 3;

/// The state of background maintenance.
pub(super) struct Maintenance {
    /// The contents of the current state file.
    pub(super) state: State,
    /// The number of the current state file.
    state_number: u64,
    next_table: u64,
    pub(super) cleaner: Cleaner,
    /// Inputs of finished merges. Readers that hold an older view may still use them.
    pub(super) obsolete_tables: Vec<Arc<Table>>,
    /// Segments that nothing refers to.
    unused_segments: Vec<u64>,
    /// The oldest state file that may still exist, if that is known.
    oldest_state: Option<u64>,
}

impl Maintenance {
    pub(super) fn new(state_number: u64, state: State) -> Self {
        let next_table = state.levels.iter().flatten().max().map_or(1, |last| last + 1);
        Self {
            state,
            state_number,
            next_table,
            cleaner: Cleaner::default(),
            obsolete_tables: Vec::new(),
            unused_segments: Vec::new(),
            oldest_state: None,
        }
    }

    fn has_table(&self, table: u64) -> bool {
        self.state.levels.iter().flatten().any(|number| *number == table)
    }
}

const fn is_chunk_end(index: usize) -> bool {
    index % ENTRIES_PER_CHUNK == ENTRIES_PER_CHUNK - 1
}

impl Engine {
    /// Runs one flush, one merge and one piece of cleaning. Returns whether any of them did work.
    pub(crate) fn maintain(&self, disk: DiskLevel) -> Result<bool, StoreError> {
        // A merge takes much longer than a piece, so the two take turns by the segment.
        let may_merge = || self.has_merge_backlog() || !self.lock_maintenance().cleaner.is_active();
        let merge = || if may_merge() { self.merge(disk) } else { Ok(false) };
        let steps: [&dyn Fn() -> Result<bool, StoreError>; 3] =
            [&|| self.flush(), &merge, &|| self.clean(disk)];
        let (mut made_progress, mut no_space_error) = (false, None);
        for step in steps {
            match step() {
                Ok(did_work) => made_progress |= did_work,
                // Out of space. Continue, since the next step may free some.
                Err(error) if self.health().is_ok() => no_space_error = Some(error),
                result => return result,
            }
        }
        match no_space_error {
            _ if made_progress => Ok(true),
            Some(error) => Err(error),
            None => Ok(self.seal_deletions(disk)),
        }
    }

    /// Seals the memtable if its deletions are worth a flush, since they free nothing before it.
    fn seal_deletions(&self, disk: DiskLevel) -> bool {
        let dead = self.unflushed_dead_bytes.load(Ordering::Relaxed);
        // Each flush brings the next merge into level 1 nearer.
        let garbage = Garbage { dead, live: self.sizes.first_level };
        garbage.is_worth_freeing(disk) && self.seal()
    }

    /// Like [`Self::maintain`], but postpones cleaning if it can wait, since it would take half of the disk.
    pub(crate) fn maintain_beside_repairs(&self, disk: DiskLevel) -> Result<bool, StoreError> {
        if disk >= DiskLevel::Low || self.is_cleaning_urgent() {
            return self.maintain(disk);
        }
        match self.flush().and_then(|has_flushed| Ok(has_flushed | self.merge(disk)?)) {
            // The disk is full, and the cleaner may free some space.
            Err(_) if self.health().is_ok() => self.maintain(disk),
            result => result,
        }
    }

    /// Whether maintenance is so far behind that it should not be throttled.
    fn has_backlog(&self) -> bool {
        self.sealed_count() > MAX_SEALED_MEMTABLES / 4
            || self.has_merge_backlog()
            || self.is_cleaning_urgent()
    }

    fn has_merge_backlog(&self) -> bool {
        self.view().tables.level0_count() > MAX_L0_TABLES / 2
    }

    /// Updates the figures that writers read without the maintenance lock.
    pub(super) fn update_pressure(&self, maintenance: &Maintenance) {
        let percent = maintenance.cleaner.backlog_percent(&maintenance.state, self.sizes.segment);
        self.backlog_percent.store(percent, Ordering::Relaxed);
        let tables = &self.view().tables;
        self.growth.store(self.sizes.growth(tables), Ordering::Relaxed);
        let Maintenance { cleaner, state, .. } = maintenance;
        let dead_log_bytes = cleaner.garbage(state).dead;
        let dead_table_bytes = Garbage::of_tables(state, tables).dead;
        let unconverted_bytes = cleaner.unconverted_bytes(state);
        let mut stats = self.stats.lock();
        *stats = EngineStats { dead_log_bytes, dead_table_bytes, unconverted_bytes, ..*stats };
    }

    /// Takes the maintenance lock. The set of tables can't change while it is held.
    pub(super) fn lock_maintenance(&self) -> MutexGuard<'_, Maintenance> {
        self.maintenance.lock()
    }

    /// Starts a step by freeing the files that are no longer referenced.
    pub(super) fn start_step(&self) -> Result<MutexGuard<'_, Maintenance>, StoreError> {
        self.poison.check()?;
        let mut maintenance = self.lock_maintenance();
        if maintenance.state.last_unpacked.is_none() && self.packs() {
            maintenance.state.last_unpacked = self.last_unpacked.get().copied();
            self.update_pressure(&maintenance);
        }
        let result = self.free_unused(&mut maintenance);
        result.map_err(|error| self.handle_io_error("freeing space", &error))?;
        Ok(maintenance)
    }

    /// Frees old state files, unused segments and obsolete tables. Failed removals are retried at the next
    /// step.
    fn free_unused(&self, maintenance: &mut Maintenance) -> io::Result<()> {
        State::remove_before(&*self.disk, maintenance.oldest_state, maintenance.state_number)?;
        maintenance.oldest_state = Some(maintenance.state_number);
        while let Some(segment) = maintenance.unused_segments.last() {
            self.log.free(*segment)?;
            maintenance.unused_segments.pop();
            self.throttle();
        }
        let is_unused = |table: &Arc<Table>| Arc::strong_count(table) == 1;
        while let Some(index) = maintenance.obsolete_tables.iter().position(is_unused) {
            self.disk.remove(&table_name(maintenance.obsolete_tables[index].number))?;
            maintenance.obsolete_tables.swap_remove(index);
            self.throttle();
        }
        Ok(())
    }

    /// Writes the sealed memtables to tables. Returns whether there were any.
    pub(crate) fn flush(&self) -> Result<bool, StoreError> {
        self.flush_locked(&mut *self.start_step()?)
    }

    fn flush_locked(&self, maintenance: &mut Maintenance) -> Result<bool, StoreError> {
        let view = self.view();
        let Some(newest) = view.sealed.first() else { return Ok(false) };
        let mut state = maintenance.state.clone();
        assert!(state.replay_from <= view.active.first_segment, "the replay never moves back");
        state.replay_from = view.active.first_segment;
        let mut shadows = Shadows::new(&view.tables);
        let mut flush = || {
            let sources = view.sealed.iter().map(|memtable| memtable.entries(Bytes::new()));
            let entries = MergeIter::new(sources.collect(), drop)?.inspect(|item| {
                let Ok((key, entry)) = item else { return };
                shadows.add(key, entry);
                if let Some(location) = entry.location() {
                    state.segments.entry(location.segment).or_default().live +=
                        u64::from(location.length);
                }
            });
            self.write_tables(maintenance, 0, entries, &[])
        };
        let tables = flush().map_err(|error| self.handle_io_error("a table", &error))?;
        shadows.record(&mut state);
        self.stats.lock().written.flushes += tables.iter().map(|table| table.bytes).sum::<u64>();
        for (segment, end) in view.sealed.iter().flat_map(|memtable| memtable.segment_ends()) {
            let usage = state.segments.entry(segment).or_default();
            usage.end = usage.end.max(end);
        }
        let tables = view.tables.with_flushed(tables);
        let without_flushed = |view: &View, tables| {
            let newer = view.sealed.iter().filter(|memtable| memtable.number > newest.number);
            View { sealed: newer.cloned().collect(), ..view.with_tables(tables) }
        };
        self.publish(maintenance, state, tables, without_flushed)?;
        Ok(true)
    }

    /// Runs one merge. Returns whether there was anything to merge.
    pub(crate) fn merge(&self, disk: DiskLevel) -> Result<bool, StoreError> {
        let mut maintenance = self.start_step()?;
        let tables = self.view().tables.clone();
        if let Some(job) = tables.rewrites(Table::is_directory_damaged).next() {
            self.run_merge(&mut maintenance, &job)?;
            self.stats.lock().repaired_tables += 1;
            return Ok(true);
        }
        let garbage = Garbage::of_tables(&maintenance.state, &tables);
        // A small index would otherwise be rewritten all the time.
        let is_negligible = disk == DiskLevel::Enough && garbage.dead < self.sizes.first_level / 2;
        let may_merge_early = garbage.is_worth_freeing(disk) && !is_negligible;
        let job = tables
            .next_merge(self.grown_sizes().first_level, self.sizes.table)
            .or_else(|| may_merge_early.then(|| tables.early_merge())?);
        let Some(job) = job else { return Ok(false) };
        self.run_merge(&mut maintenance, &job).map(|()| true)
    }

    pub(super) fn run_merge(
        &self,
        maintenance: &mut Maintenance,
        job: &MergeJob,
    ) -> Result<(), StoreError> {
        let mut dropped = DroppedEntries::default();
        let mut deletions = 0;
        let mut merge = || {
            let drops_deletions =
                job.drops_deletions && !self.keeps_deletions.load(Ordering::Acquire);
            let entries =
                MergeIter::new(job.entries(), |entry| dropped.add(&entry))?.filter(|entry| {
                    let is_dropped = drops_deletions && matches!(entry, Ok((_, Entry::Deleted)));
                    deletions += u64::from(is_dropped);
                    !is_dropped
                });
            self.write_tables(maintenance, job.output_level, entries, &job.split_keys)
        };
        let outputs = merge().map_err(|error| self.handle_io_error("merging tables", &error))?;
        self.stats.lock().written.merges += outputs.iter().map(|table| table.bytes).sum::<u64>();
        // Flushes may have changed the state and level 0 meanwhile.
        let mut state = maintenance.state.clone();
        dropped.record(&mut state);
        state.dead_entries = state.dead_entries.saturating_sub(deletions);
        let tables = self.view().tables.with_merged(job, outputs);
        self.publish(maintenance, state, tables, View::with_tables)?;
        maintenance.obsolete_tables.extend(job.inputs().cloned());
        Ok(())
    }

    /// Whether writes are about to stall.
    fn is_near_stall(&self) -> bool {
        self.sealed_count() >= MAX_SEALED_MEMTABLES / 2
    }

    /// Pauses after a chunk of work, unless there is a backlog. One can arise in the middle of a long merge.
    pub(super) fn throttle(&self) {
        if let Some(throttle) = self.throttle.get() {
            throttle(self.has_backlog());
        }
    }

    /// Writes `entries` to as many tables of `level` as needed, starting a new table at each of `split_keys`.
    pub(super) fn write_tables(
        &self,
        maintenance: &mut Maintenance,
        level: usize,
        entries: impl Iterator<Item = io::Result<(Bytes, Entry)>>,
        split_keys: &[Bytes],
    ) -> io::Result<Vec<Arc<Table>>> {
        let doublings = level.saturating_sub(LAST_SMALL_LEVEL).min(MAX_TABLE_DOUBLINGS);
        let (max_bytes, format) = match level {
            _ if !self.packs() => (self.sizes.table << doublings, TableFormat::Plain),
            0 => (self.grown_sizes().table, TableFormat::Uncompressed),
            _ => (self.sizes.table << doublings, TableFormat::Compressed),
        };
        let mut numbers = Vec::new();
        let mut split_keys = split_keys.iter().peekable();
        let write = || {
            let (mut tables, mut may_flush) = (Vec::new(), true);
            let mut current: Option<TableWriter<'_>> = None;
            for (index, entry) in entries.enumerate() {
                if is_chunk_end(index) {
                    let unsynced = current.as_mut().filter(|_| !self.is_near_stall());
                    unsynced.map_or(Ok(()), TableWriter::sync_written)?;
                    self.throttle();
                }
                if is_chunk_end(index) && level > 0 && may_flush {
                    // After a full disk, the merge may still free some space. Other errors have stopped the store.
                    may_flush = self.flush_locked(maintenance).is_ok();
                    self.health().map_err(io::Error::other)?;
                }
                let (key, entry) = entry?;
                let mut should_split = false;
                while split_keys.next_if(|split_key| **split_key <= key).is_some() {
                    should_split = true;
                }
                if let Some(table) = current.take_if(|_| should_split) {
                    tables.push(Arc::new(table.finish()?));
                }
                let mut table = if let Some(table) = current.take() {
                    table
                } else {
                    numbers.push(maintenance.next_table);
                    maintenance.next_table += 1;
                    TableWriter::create(&*self.disk, maintenance.next_table - 1, format)?
                };
                table.push(key, &entry)?;
                if table.bytes() >= max_bytes {
                    tables.push(Arc::new(table.finish()?));
                } else {
                    current = Some(table);
                }
            }
            if let Some(last) = current {
                tables.push(Arc::new(last.finish()?));
            }
            Ok(tables)
        };
        let result = write();
        if result.is_err() {
            // Any table that can't be removed now is removed at the next start.
            for number in numbers {
                let _ = self.disk.remove(&table_name(number));
            }
        }
        result
    }

    /// Makes a step durable and visible.
    pub(super) fn publish(
        &self,
        maintenance: &mut Maintenance,
        mut state: State,
        tables: Levels,
        build_view: impl FnOnce(&View, Levels) -> View,
    ) -> Result<(), StoreError> {
        state.levels = tables.table_numbers();
        state.dead_entries = state.dead_entries.min(tables.max_dead_entries());
        let mut unused = Vec::new();
        state.segments.retain(|number, usage| {
            let is_unused = *number < state.replay_from && usage.garbage().live == 0;
            if is_unused {
                unused.push(*number);
            }
            !is_unused
        });
        let number = maintenance.state_number + 1;
        if let Err(error) = state.write(&*self.disk, number) {
            // The state file may have reached the disk despite the error, so remove it durably before
            // deleting the new tables that it refers to.
            if State::remove(&*self.disk, number).is_ok() {
                let new_tables =
                    tables.tables().filter(|table| !maintenance.has_table(table.number));
                new_tables.for_each(|table| drop(self.disk.remove(&table_name(table.number))));
            }
            return Err(self.handle_io_error("the store's state", &error));
        }
        let segment_ends = state.segment_ends();
        (maintenance.state, maintenance.state_number) = (state, number);
        maintenance.unused_segments.append(&mut unused);
        self.update_view(|old| View { segment_ends, ..build_view(old, tables) });
        self.update_pressure(maintenance);
        Ok(())
    }
}
