//! Background work: memtables become tables, tables are merged, and segments of the log that are mostly dead
//! are freed. One thread does all of it, step by step. Writers wait only if it is far behind.
//!
//! Each step first makes its result durable, then exchanges the view. The next one gives back what nothing
//! refers to any more. A step that fails leaves everything as it was.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, StoreError, WriteOp};

use super::state::{State, Usage};
use super::{Engine, MOST_SEALED, MOST_UNMERGED, View};
use crate::index::{Entry, Levels, Merge, Table, TableWriter, op_key, table_name};
use crate::log::Place;

/// So many entries are a piece of work, which takes a millisecond or two.
const PIECE: usize = 1024;
/// The cleaner writes values again in steps of about this size, since commits wait for each.
const STEP: usize = 256 * 1024;
/// The log is cleaned once so many percent of it are dead. With fewer, more of each segment would have to be written
/// again.
const DEAD: u64 = 50;
/// Cleaning is urgent once the log has so many segments' worth of dead data, and twice as much as live data. A merge
/// finds much of it at once, which is no reason to hurry.
const MOST_DEAD_SEGMENTS: u64 = 64;

/// What the background work knows.
pub(super) struct Upkeep {
    /// The state as it is on disk, and its number.
    state: State,
    number: u64,
    next_table: u64,
    /// Segments with damage stay until nothing refers to them.
    damaged: BTreeSet<u64>,
    /// Tables that were merged. Whoever took the view before may still read them.
    merged: Vec<Arc<Table>>,
    /// Segments that nothing refers to.
    unused: Vec<u64>,
    /// Whether there may be older states.
    has_old_state: bool,
}

impl Upkeep {
    pub(super) fn new(number: u64, state: State) -> Self {
        let next_table = state.levels.iter().flatten().max().map_or(1, |last| last + 1);
        Self {
            state,
            number,
            next_table,
            damaged: BTreeSet::new(),
            merged: Vec::new(),
            unused: Vec::new(),
            has_old_state: true,
        }
    }

    fn has(&self, table: u64) -> bool {
        self.state.levels.iter().flatten().any(|known| *known == table)
    }

    /// The segment with the least live data, and where its last frame ends; none if too little of the log is
    /// dead. With `all`, any dead data counts.
    fn to_clean(&self, all: bool) -> Option<(u64, u64)> {
        let dead = |usage: &Usage| usage.dead() * 100 / usage.end.max(1);
        let (number, usage) = self.closed().max_by_key(|(_, usage)| dead(usage))?;
        let (dead_bytes, live_bytes) = self.shares();
        let is_due = if all {
            dead(usage) > 10
        } else {
            dead_bytes * 100 > (dead_bytes + live_bytes) * DEAD
        };
        is_due.then_some((*number, usage.end))
    }

    /// The segments that can be cleaned.
    fn closed(&self) -> impl Iterator<Item = (&u64, &Usage)> {
        let segments = self.state.segments.range(..self.state.replay_from);
        segments.filter(|(number, _)| !self.damaged.contains(number))
    }

    /// How many bytes of these segments are dead and live.
    fn shares(&self) -> (u64, u64) {
        let dead = self.closed().map(|(_, usage)| usage.dead()).sum::<u64>();
        (dead, self.closed().map(|(_, usage)| usage.end).sum::<u64>() - dead)
    }
}

const fn ends_piece(entry: usize) -> bool {
    entry % PIECE == PIECE - 1
}

impl Engine {
    /// Takes a step of each kind. Returns whether there was anything to do. With `all`, all space that can be
    /// freed is freed in the end.
    pub(crate) fn work(&self, all: bool) -> Result<bool, StoreError> {
        let steps: [&dyn Fn() -> Result<bool, StoreError>; 3] =
            [&|| self.flush(), &|| self.merge(all), &|| self.clean(all)];
        let (mut did_something, mut without_room) = (false, None);
        for step in steps {
            match step() {
                Ok(did) => did_something |= did,
                // The next step may make some.
                Err(error) if self.health().is_ok() => without_room = Some(error),
                failed => return failed,
            }
        }
        without_room.filter(|_| !did_something).map_or(Ok(did_something), Err)
    }

    /// Whether the background work should not rest.
    pub(crate) fn is_late(&self) -> bool {
        let view = self.view();
        let (dead, live) = self.upkeep().shares();
        view.sealed.len() > MOST_SEALED / 4
            || view.tables.unmerged() > MOST_UNMERGED / 2
            || dead > 2 * live + MOST_DEAD_SEGMENTS * self.sizes.segment
    }

    /// While this is held, tables stay as they are.
    pub(super) fn upkeep(&self) -> MutexGuard<'_, Upkeep> {
        self.upkeep.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a step: gives back what nothing refers to since the last one.
    fn begin(&self) -> Result<MutexGuard<'_, Upkeep>, StoreError> {
        self.poison.check()?;
        let mut upkeep = self.upkeep();
        let freed = self.free_unused(&mut upkeep);
        freed.map_err(|error| self.fail("freeing space", &error))?;
        Ok(upkeep)
    }

    /// What fails is tried again at the next step.
    fn free_unused(&self, upkeep: &mut Upkeep) -> io::Result<()> {
        if upkeep.has_old_state {
            State::remove_before(&*self.disk, upkeep.number)?;
            upkeep.has_old_state = false;
        }
        while let Some(segment) = upkeep.unused.last() {
            self.log.free(*segment)?;
            upkeep.unused.pop();
            self.rest();
        }
        let is_unused = |table: &Arc<Table>| Arc::strong_count(table) == 1;
        while let Some(unused) = upkeep.merged.iter().position(is_unused) {
            self.disk.remove(&table_name(upkeep.merged[unused].number))?;
            upkeep.merged.swap_remove(unused);
            self.rest();
        }
        Ok(())
    }

    /// Writes the sealed memtables to tables. Returns whether there were any.
    pub(crate) fn flush(&self) -> Result<bool, StoreError> {
        let mut upkeep = self.begin()?;
        let view = self.view();
        let Some(newest) = view.sealed.first() else { return Ok(false) };
        let mut state = upkeep.state.clone();
        state.replay_from = view.active.log_from;
        let mut flush = || {
            let sources = view.sealed.iter().map(|memtable| memtable.entries(Bytes::new()));
            let entries = Merge::new(sources.collect(), drop)?.inspect(|entry| {
                if let Ok((_, Entry::Place(place))) = entry {
                    state.segments.entry(place.segment).or_default().live +=
                        u64::from(place.length);
                }
            });
            self.write_tables(&mut upkeep.next_table, entries, &[])
        };
        let tables = flush().map_err(|error| self.fail("a table", &error))?;
        for (segment, end) in view.sealed.iter().flat_map(|memtable| memtable.ends()) {
            let usage = state.segments.entry(segment).or_default();
            usage.end = usage.end.max(end);
        }
        let tables = view.tables.with_newest(tables);
        let without_flushed = |view: &View, tables| {
            let newer = view.sealed.iter().filter(|memtable| memtable.number > newest.number);
            View { active: Arc::clone(&view.active), sealed: newer.cloned().collect(), tables }
        };
        self.publish(&mut upkeep, state, tables, without_flushed)?;
        Ok(true)
    }

    /// Merges some tables into the next level. Returns whether there was anything to merge. With `all`,
    /// merges go on until no table keeps anything replaced or deleted.
    pub(crate) fn merge(&self, all: bool) -> Result<bool, StoreError> {
        let mut upkeep = self.begin()?;
        let view = self.view();
        let Some(job) = view.tables.next_merge(self.sizes.first_level, all) else {
            return Ok(false);
        };
        let mut state = upkeep.state.clone();
        let mut merge = || {
            let replaced = |entry| {
                if let Entry::Place(place) = entry
                    && let Some(usage) = state.segments.get_mut(&place.segment)
                {
                    usage.live = usage.live.saturating_sub(place.length.into());
                }
            };
            let ends_deletions =
                job.ends_deletions && !self.keeps_deletions.load(Ordering::Acquire);
            let kept = Merge::new(job.entries(), replaced)?
                .filter(|entry| !(ends_deletions && matches!(entry, Ok((_, Entry::Deleted)))));
            self.write_tables(&mut upkeep.next_table, kept, &job.cuts)
        };
        let merged = merge().map_err(|error| self.fail("merging tables", &error))?;
        let tables = view.tables.with_merged(&job, merged);
        self.publish(&mut upkeep, state, tables, View::with_tables)?;
        upkeep.merged.extend(job.inputs().cloned());
        Ok(true)
    }

    /// Whether writers may soon wait for the background work.
    fn is_pressing(&self) -> bool {
        self.view().sealed.len() >= MOST_SEALED / 2
    }

    /// Rests after a piece of a step, unless that is pressing.
    fn rest(&self) {
        if let Some(rest) = self.rest.get().filter(|_| !self.is_pressing()) {
            rest();
        }
    }

    /// Writes entries to as many tables as they need. None has keys on both sides of a cut.
    fn write_tables(
        &self,
        next: &mut u64,
        entries: impl Iterator<Item = io::Result<(Bytes, Entry)>>,
        cuts: &[Bytes],
    ) -> io::Result<Vec<Arc<Table>>> {
        let first = *next;
        let mut cuts = cuts.iter().peekable();
        let write = || {
            let mut tables = Vec::new();
            let mut open: Option<TableWriter<'_>> = None;
            for (count, entry) in entries.enumerate() {
                if ends_piece(count) && !self.is_pressing() {
                    open.as_mut().map_or(Ok(()), TableWriter::sync_written)?;
                    self.rest();
                }
                let (key, entry) = entry?;
                let mut is_cut = false;
                while cuts.next_if(|cut| **cut <= key).is_some() {
                    is_cut = true;
                }
                if let Some(table) = open.take_if(|_| is_cut) {
                    tables.push(Arc::new(table.finish()?));
                }
                let mut table = if let Some(table) = open.take() {
                    table
                } else {
                    *next += 1;
                    TableWriter::create(&*self.disk, *next - 1)?
                };
                table.push(key, &entry)?;
                if table.bytes() >= self.sizes.table {
                    tables.push(Arc::new(table.finish()?));
                } else {
                    open = Some(table);
                }
            }
            if let Some(last) = open {
                tables.push(Arc::new(last.finish()?));
            }
            Ok(tables)
        };
        let written = write();
        if written.is_err() {
            // What can't be removed now is removed by the next start.
            (first..*next).for_each(|number| drop(self.disk.remove(&table_name(number))));
        }
        written
    }

    /// Makes a step durable and visible.
    fn publish(
        &self,
        upkeep: &mut Upkeep,
        mut state: State,
        tables: Levels,
        view: impl FnOnce(&View, Levels) -> View,
    ) -> Result<(), StoreError> {
        state.levels = tables.numbers();
        let mut unused = Vec::new();
        state.segments.retain(|number, usage| {
            let is_unused = *number < state.replay_from && usage.live == 0;
            if is_unused {
                unused.push(*number);
            }
            !is_unused
        });
        let number = upkeep.number + 1;
        if let Err(error) = state.write(&*self.disk, number) {
            // The state may be on disk nevertheless. Its tables can only go once it has gone for good.
            if State::remove(&*self.disk, number).is_ok() {
                let new = tables.tables().filter(|table| !upkeep.has(table.number));
                new.for_each(|table| drop(self.disk.remove(&table_name(table.number))));
            }
            return Err(self.fail("the store's state", &error));
        }
        (upkeep.state, upkeep.number, upkeep.has_old_state) = (state, number, true);
        upkeep.unused.append(&mut unused);
        self.change_view(|old| view(old, tables));
        Ok(())
    }

    /// Frees the segment with the least live data, after writing that again at the end of the log. Returns
    /// whether there was one to clean.
    pub(crate) fn clean(&self, all: bool) -> Result<bool, StoreError> {
        let mut upkeep = self.begin()?;
        let Some((segment, end)) = upkeep.to_clean(all) else {
            return Ok(false);
        };
        let failed = |error| self.fail("cleaning the log", &error);
        let Some(records) = self.log.records(segment, end).map_err(failed)? else {
            upkeep.damaged.insert(segment);
            return Ok(true);
        };
        let (mut step, mut bytes) = (Vec::new(), 0);
        for (count, (place, op)) in records.into_iter().enumerate() {
            if ends_piece(count) {
                self.rest();
            }
            let found = self.view().get(&op_key(&op)).map_err(failed)?;
            if found == Some(Entry::Place(place)) {
                bytes += place.length as usize;
                step.push((place, op));
            }
            if bytes >= STEP {
                self.move_values(std::mem::take(&mut step))?;
                bytes = 0;
            }
        }
        self.move_values(step)?;
        // Some tables still refer to the segment, but newer entries hide that.
        let mut state = upkeep.state.clone();
        state.segments.entry(segment).or_default().live = 0;
        self.publish(&mut upkeep, state, self.view().tables.clone(), View::with_tables)?;
        Ok(true)
    }

    /// Writes values again at the end of the log, unless they were replaced meanwhile.
    fn move_values(&self, mut values: Vec<(Place, WriteOp)>) -> Result<(), StoreError> {
        let full = || self.fail("cleaning the log", &io::ErrorKind::StorageFull.into());
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Err(full());
        }
        let view = self.view();
        // Whoever calls this is the only one to change tables, so a newer entry can only be in memory.
        values.retain(|(place, op)| {
            view.in_memory(&op_key(op)).is_none_or(|found| found == Entry::Place(*place))
        });
        let mut batch = Batch::new();
        for (_, op) in values {
            if let WriteOp::Put { keyspace, key, value } = op {
                batch.put(keyspace, key, value);
            }
        }
        let is_written = self.write(&mut writer, &[batch], self.sizes.headroom())?;
        is_written.then_some(()).ok_or_else(full)
    }
}
