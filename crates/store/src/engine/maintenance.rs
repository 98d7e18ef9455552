//! Background maintenance: flushing memtables, merging tables, and cleaning log segments that are mostly
//! dead. One thread does all of it, step by step. Writers stall only if it falls far behind.
//!
//! Each step makes its result durable and then swaps the view. The next step frees the files that are no
//! longer referenced. A failed step changes nothing.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;
use stator_core::protocol::store::{Batch, StoreError, WriteOp};

use super::state::{SegmentUsage, State};
use super::{Engine, MAX_L0_TABLES, MAX_SEALED_MEMTABLES, View};
use crate::index::{Entry, Levels, MergeIter, Table, TableWriter, op_key, table_name};
use crate::log::Location;

/// The number of entries processed between throttle points: a millisecond or two of work.
const ENTRIES_PER_CHUNK: usize = 1024;
/// The cleaner rewrites values in batches of about this size, since each batch blocks commits.
const CLEAN_BATCH_BYTES: usize = 256 * 1024;
/// The log is cleaned once this percentage of it is dead. A lower threshold would rewrite more of each
/// segment.
const MAX_DEAD_PERCENT: u64 = 50;
/// Cleaning is urgent once dead data exceeds twice the live data by this many segments. The slack is needed
/// because one merge can uncover a lot of dead data at once.
const MAX_DEAD_SEGMENTS: u64 = 64;

/// The state of background maintenance.
pub(super) struct Maintenance {
    /// The contents of the current state file.
    state: State,
    /// The number of the current state file.
    state_number: u64,
    next_table: u64,
    /// Damaged segments, which are kept until nothing refers to them.
    damaged_segments: BTreeSet<u64>,
    /// Inputs of finished merges. Readers that hold an older view may still use them.
    obsolete_tables: Vec<Arc<Table>>,
    /// Segments that nothing refers to.
    unused_segments: Vec<u64>,
    /// Whether older state files may still exist.
    has_old_state: bool,
}

impl Maintenance {
    pub(super) fn new(state_number: u64, state: State) -> Self {
        let next_table = state.levels.iter().flatten().max().map_or(1, |last| last + 1);
        Self {
            state,
            state_number,
            next_table,
            damaged_segments: BTreeSet::new(),
            obsolete_tables: Vec::new(),
            unused_segments: Vec::new(),
            has_old_state: true,
        }
    }

    fn has_table(&self, table: u64) -> bool {
        self.state.levels.iter().flatten().any(|number| *number == table)
    }

    /// Returns the segment with the least live data and the end of its last frame, or `None` if too little of
    /// the log is dead. With `force`, any segment that is over 10% dead qualifies.
    fn segment_to_clean(&self, force: bool) -> Option<(u64, u64)> {
        let dead_percent = |usage: &SegmentUsage| usage.dead_bytes() * 100 / usage.end.max(1);
        let (number, usage) =
            self.cleanable_segments().max_by_key(|(_, usage)| dead_percent(usage))?;
        let (dead_bytes, live_bytes) = self.dead_and_live_bytes();
        let is_due = if force {
            dead_percent(usage) > 10
        } else {
            dead_bytes * 100 > (dead_bytes + live_bytes) * MAX_DEAD_PERCENT
        };
        is_due.then_some((*number, usage.end))
    }

    /// The segments that can be cleaned.
    fn cleanable_segments(&self) -> impl Iterator<Item = (&u64, &SegmentUsage)> {
        let segments = self.state.segments.range(..self.state.replay_from);
        segments.filter(|(number, _)| !self.damaged_segments.contains(number))
    }

    /// The dead and the live bytes in all cleanable segments.
    fn dead_and_live_bytes(&self) -> (u64, u64) {
        let dead = self.cleanable_segments().map(|(_, usage)| usage.dead_bytes()).sum::<u64>();
        (dead, self.cleanable_segments().map(|(_, usage)| usage.end).sum::<u64>() - dead)
    }
}

const fn is_chunk_end(index: usize) -> bool {
    index % ENTRIES_PER_CHUNK == ENTRIES_PER_CHUNK - 1
}

impl Engine {
    /// Runs one flush, one merge and one cleaning step. Returns whether any of them did work. With `force`,
    /// repeated calls eventually free all reclaimable space.
    pub(crate) fn maintain(&self, force: bool) -> Result<bool, StoreError> {
        let steps: [&dyn Fn() -> Result<bool, StoreError>; 3] =
            [&|| self.flush(), &|| self.merge(force), &|| self.clean(force)];
        let (mut made_progress, mut no_space_error) = (false, None);
        for step in steps {
            match step() {
                Ok(did_work) => made_progress |= did_work,
                // Out of space. Continue, since the next step may free some.
                Err(error) if self.health().is_ok() => no_space_error = Some(error),
                result => return result,
            }
        }
        no_space_error.filter(|_| !made_progress).map_or(Ok(made_progress), Err)
    }

    /// Whether maintenance is so far behind that it should not be throttled.
    pub(crate) fn has_backlog(&self) -> bool {
        let view = self.view();
        let (dead, live) = self.lock_maintenance().dead_and_live_bytes();
        view.sealed.len() > MAX_SEALED_MEMTABLES / 4
            || view.tables.level0_count() > MAX_L0_TABLES / 2
            || dead > 2 * live + MAX_DEAD_SEGMENTS * self.sizes.segment
    }

    /// Takes the maintenance lock. The set of tables can't change while it is held.
    pub(super) fn lock_maintenance(&self) -> MutexGuard<'_, Maintenance> {
        self.maintenance.lock()
    }

    /// Starts a step by freeing the files that are no longer referenced.
    fn start_step(&self) -> Result<MutexGuard<'_, Maintenance>, StoreError> {
        self.poison.check()?;
        let mut maintenance = self.lock_maintenance();
        let result = self.free_unused(&mut maintenance);
        result.map_err(|error| self.handle_io_error("freeing space", &error))?;
        Ok(maintenance)
    }

    /// Frees old state files, unused segments and obsolete tables. Failed removals are retried at the next
    /// step.
    fn free_unused(&self, maintenance: &mut Maintenance) -> io::Result<()> {
        if maintenance.has_old_state {
            State::remove_before(&*self.disk, maintenance.state_number)?;
            maintenance.has_old_state = false;
        }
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
        let mut maintenance = self.start_step()?;
        let view = self.view();
        let Some(newest) = view.sealed.first() else { return Ok(false) };
        let mut state = maintenance.state.clone();
        assert!(state.replay_from <= view.active.first_segment, "the replay never moves back");
        state.replay_from = view.active.first_segment;
        let mut flush = || {
            let sources = view.sealed.iter().map(|memtable| memtable.entries(Bytes::new()));
            let entries = MergeIter::new(sources.collect(), drop)?.inspect(|entry| {
                if let Ok((_, Entry::Location(location))) = entry {
                    state.segments.entry(location.segment).or_default().live +=
                        u64::from(location.length);
                }
            });
            self.write_tables(&mut maintenance.next_table, entries, &[])
        };
        let tables = flush().map_err(|error| self.handle_io_error("a table", &error))?;
        for (segment, end) in view.sealed.iter().flat_map(|memtable| memtable.segment_ends()) {
            let usage = state.segments.entry(segment).or_default();
            usage.end = usage.end.max(end);
        }
        let tables = view.tables.with_flushed(tables);
        let without_flushed = |view: &View, tables| {
            let newer = view.sealed.iter().filter(|memtable| memtable.number > newest.number);
            View { active: Arc::clone(&view.active), sealed: newer.cloned().collect(), tables }
        };
        self.publish(&mut maintenance, state, tables, without_flushed)?;
        Ok(true)
    }

    /// Merges some tables into the next level. Returns whether there was anything to merge. With `force`,
    /// merging continues until no table holds overwritten or deleted entries.
    pub(crate) fn merge(&self, force: bool) -> Result<bool, StoreError> {
        let mut maintenance = self.start_step()?;
        let view = self.view();
        let Some(job) = view.tables.next_merge(self.sizes.first_level, force) else {
            return Ok(false);
        };
        let mut state = maintenance.state.clone();
        let mut merge = || {
            let on_shadowed = |entry| {
                if let Entry::Location(location) = entry
                    && let Some(usage) = state.segments.get_mut(&location.segment)
                {
                    // The count was read from disk and may be wrong, so assert only in debug builds.
                    debug_assert!(
                        usage.live >= location.length.into(),
                        "a flush counted the value"
                    );
                    usage.live = usage.live.saturating_sub(location.length.into());
                }
            };
            let drops_deletions =
                job.drops_deletions && !self.keeps_deletions.load(Ordering::Acquire);
            let entries = MergeIter::new(job.entries(), on_shadowed)?
                .filter(|entry| !(drops_deletions && matches!(entry, Ok((_, Entry::Deleted)))));
            self.write_tables(&mut maintenance.next_table, entries, &job.split_keys)
        };
        let outputs = merge().map_err(|error| self.handle_io_error("merging tables", &error))?;
        let tables = view.tables.with_merged(&job, outputs);
        self.publish(&mut maintenance, state, tables, View::with_tables)?;
        maintenance.obsolete_tables.extend(job.inputs().cloned());
        Ok(true)
    }

    /// Whether writes are about to stall.
    fn is_near_stall(&self) -> bool {
        self.view().sealed.len() >= MAX_SEALED_MEMTABLES / 2
    }

    /// Pauses after a chunk of work, unless writes are about to stall.
    fn throttle(&self) {
        if let Some(throttle) = self.throttle.get().filter(|_| !self.is_near_stall()) {
            throttle();
        }
    }

    /// Writes `entries` to as many tables as needed, starting a new table at each of `split_keys`.
    fn write_tables(
        &self,
        next_table: &mut u64,
        entries: impl Iterator<Item = io::Result<(Bytes, Entry)>>,
        split_keys: &[Bytes],
    ) -> io::Result<Vec<Arc<Table>>> {
        let first_table = *next_table;
        let mut split_keys = split_keys.iter().peekable();
        let write = || {
            let mut tables = Vec::new();
            let mut current: Option<TableWriter<'_>> = None;
            for (index, entry) in entries.enumerate() {
                if is_chunk_end(index) && !self.is_near_stall() {
                    current.as_mut().map_or(Ok(()), TableWriter::sync_written)?;
                    self.throttle();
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
                    *next_table += 1;
                    TableWriter::create(&*self.disk, *next_table - 1)?
                };
                table.push(key, &entry)?;
                if table.bytes() >= self.sizes.table {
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
            (first_table..*next_table)
                .for_each(|number| drop(self.disk.remove(&table_name(number))));
        }
        result
    }

    /// Makes a step durable and visible.
    fn publish(
        &self,
        maintenance: &mut Maintenance,
        mut state: State,
        tables: Levels,
        build_view: impl FnOnce(&View, Levels) -> View,
    ) -> Result<(), StoreError> {
        state.levels = tables.table_numbers();
        let mut unused = Vec::new();
        state.segments.retain(|number, usage| {
            let is_unused = *number < state.replay_from && usage.live == 0;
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
        (maintenance.state, maintenance.state_number, maintenance.has_old_state) =
            (state, number, true);
        maintenance.unused_segments.append(&mut unused);
        self.update_view(|old| build_view(old, tables));
        Ok(())
    }

    /// Frees the segment with the least live data, after appending that data to the log. Returns whether
    /// there was a segment to clean.
    pub(crate) fn clean(&self, force: bool) -> Result<bool, StoreError> {
        let mut maintenance = self.start_step()?;
        let Some((segment, end)) = maintenance.segment_to_clean(force) else {
            return Ok(false);
        };
        let on_error = |error| self.handle_io_error("cleaning the log", &error);
        let Some(records) = self.log.records(segment, end).map_err(on_error)? else {
            maintenance.damaged_segments.insert(segment);
            return Ok(true);
        };
        let (mut live_values, mut bytes) = (Vec::new(), 0);
        for (index, (location, op)) in records.into_iter().enumerate() {
            if is_chunk_end(index) {
                self.throttle();
            }
            let entry = self.view().get(&op_key(&op)).map_err(on_error)?;
            if entry == Some(Entry::Location(location)) {
                bytes += location.length as usize;
                live_values.push((location, op));
            }
            if bytes >= CLEAN_BATCH_BYTES {
                self.move_values(std::mem::take(&mut live_values))?;
                bytes = 0;
            }
        }
        self.move_values(live_values)?;
        // Tables may still refer to the segment, but newer entries shadow those references.
        let mut state = maintenance.state.clone();
        state.segments.get_mut(&segment).expect("the segment was chosen from this state").live = 0;
        self.publish(&mut maintenance, state, self.view().tables.clone(), View::with_tables)?;
        Ok(true)
    }

    /// Appends `values` to the log again, skipping any that have since been overwritten.
    fn move_values(&self, mut values: Vec<(Location, WriteOp)>) -> Result<(), StoreError> {
        let no_space_error =
            || self.handle_io_error("cleaning the log", &io::ErrorKind::StorageFull.into());
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Err(no_space_error());
        }
        let view = self.view();
        // The caller holds the maintenance lock, so the tables are unchanged and any newer entry is in a
        // memtable.
        values.retain(|(location, op)| {
            view.get_from_memtables(&op_key(op))
                .is_none_or(|entry| entry == Entry::Location(*location))
        });
        let mut batch = Batch::new();
        for (_, op) in values {
            if let WriteOp::Put { keyspace, key, value } = op {
                batch.put(keyspace, key, value);
            }
        }
        let is_written = self.write(&mut writer, &[batch], self.sizes.headroom())?;
        is_written.then_some(()).ok_or_else(no_space_error)
    }
}
