//! Opens a store: loads the state file and the tables, then replays the log.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::thread;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use stator_core::protocol::store::MAX_STORE_KEY;

use super::maintenance::Maintenance;
use super::state::State;
use super::{Engine, Sizes, View};
use crate::disk::Disk;
use crate::index::{Levels, Memtable, Table, rebuild_table, table_name, table_number};
use crate::log::{Change, DamagedValue, Location, Log, OpenedLog, segment_name};
use crate::poison::Poison;
use crate::salvage::next_key;

const MAX_OPEN_THREADS: usize = 16;
const MIN_TABLES_PER_THREAD: usize = 64;

/// Problems found in the log during recovery.
#[derive(Debug)]
pub(crate) struct RecoveryReport {
    /// The size of the torn frame at the end of the log.
    pub(crate) torn_bytes: Option<u64>,
    /// Synced values that are now damaged. Reads of their keys fail until they are overwritten.
    pub(crate) damaged: Vec<DamagedValue>,
    /// The name of a missing segment that held live values.
    pub(crate) missing_segment: Option<String>,
    /// The name of a table that has lost both its directory and blocks.
    pub(crate) damaged_table: Option<String>,
}

impl Engine {
    /// Opens the store on `disk`, which must hold no other files. `id` is used only for a new store, and must
    /// be unique.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        sizes: Sizes,
        id: u64,
    ) -> io::Result<(Self, RecoveryReport)> {
        let (number, mut state) = if let Some(newest) = State::recover(&*disk)? {
            newest
        } else {
            let state = State { log: id, replay_from: 1, ..State::default() };
            state.write(&*disk, 1)?;
            (1, state)
        };
        let tables = open_tables(&*disk, &state.levels)?;
        state.dead_entries = state.dead_entries.min(tables.max_dead_entries());
        let damaged_table = tables.tables().find(|table| table.has_lost_blocks());
        let damaged_table = damaged_table.map(|table| table_name(table.number));
        let growth = sizes.growth(&tables);
        let grown_sizes = sizes.grown(growth);
        let mut memtables = vec![Memtable::new(0, state.replay_from)];
        let mut damaged = Vec::new();
        let mut apply = |location: Location, change: Result<Change, DamagedValue>| {
            if grown_sizes.is_full(&memtables[0]) {
                memtables.insert(0, Memtable::new(memtables.len() as u64, location.segment));
            }
            match change {
                Ok(change) => memtables[0].insert(std::iter::once((location, &change))),
                Err(value) => {
                    memtables[0].insert_damaged(location, &value);
                    damaged.push(value);
                }
            }
        };
        let from = state.replay_position();
        let in_use = |segment| state.segments.contains_key(&segment);
        let OpenedLog { log, writer, torn_bytes } =
            Log::open(&disk, state.log, sizes.segment, from, in_use, &mut apply)?;
        let existing_segments = log.segment_numbers();
        let missing_segment =
            state.segments.keys().find(|segment| !existing_segments.contains(segment));
        let missing_segment = missing_segment.map(|segment| segment_name(*segment));
        let segment_ends = state.segment_ends();
        let maintenance = Maintenance::new(number, state);
        // The replayed deletions may free any amount. This much is enough for a flush on a full disk.
        let unflushed_dead_bytes = sizes.first_level / 64;
        let view = View { active: memtables.remove(0), sealed: memtables, tables, segment_ends };
        let engine = Self {
            disk,
            sizes,
            log,
            writer: writer.map(Mutex::new),
            view: RwLock::new(Arc::new(view)),
            maintenance: Mutex::new(maintenance),
            keeps_deletions: AtomicBool::new(false),
            last_unpacked: OnceLock::new(),
            growth: growth.into(),
            backlog_percent: AtomicU64::new(0),
            recent_bytes: Default::default(),
            unflushed_dead_bytes: unflushed_dead_bytes.into(),
            stats: Mutex::default(),
            has_committed: AtomicBool::new(false),
            poison: Poison::default(),
            throttle: OnceLock::new(),
        };
        engine.update_pressure(&engine.lock_maintenance());
        if let Some(gap) = engine.gap() {
            // Stop maintenance too, because a flush would advance the replay position past the gap.
            engine.stop(&gap.to_string());
        }
        Ok((engine, RecoveryReport { torn_bytes, damaged, missing_segment, damaged_table }))
    }

    /// Frees about `bytes` of a closed store's spare segments. Returns the number of bytes freed.
    pub(crate) fn release_spare(disk: &Arc<dyn Disk>, bytes: u64) -> io::Result<u64> {
        let Some(state) = State::read(&**disk)? else { return Ok(0) };
        let in_use = |segment| state.segments.contains_key(&segment);
        Log::release_spare(disk, state.log, state.replay_position(), in_use, bytes)
    }
}

/// Opens the tables in `levels` and removes all others, which are leftovers of an interrupted flush or merge.
fn open_tables(disk: &dyn Disk, levels: &[Vec<u64>]) -> io::Result<Levels> {
    let live_tables: BTreeSet<u64> = levels.iter().flatten().copied().collect();
    for name in disk.list()? {
        if table_number(&name).is_some_and(|number| !live_tables.contains(&number)) {
            disk.remove(&name)?;
        }
    }
    let levels = levels.iter().enumerate().map(|(level, numbers)| {
        let opened = open_intact(disk, numbers)?;
        let tables = rebuild_damaged(disk, numbers, opened, level > 0)?;
        Ok(tables.into_iter().map(Arc::new).collect())
    });
    Ok(Levels::new(levels.collect::<io::Result<_>>()?))
}

/// Opens tables in parallel, since each takes two reads, and a large store has thousands. Returns `None` for a damaged one.
fn open_intact(disk: &dyn Disk, numbers: &[u64]) -> io::Result<Vec<Option<Table>>> {
    let open_one = |number: &u64| match Table::open(disk, *number) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        result => result.map(Some),
    };
    let open = |numbers: &[u64]| numbers.iter().map(open_one).collect::<io::Result<Vec<_>>>();
    let share = numbers.len().div_ceil(MAX_OPEN_THREADS).max(MIN_TABLES_PER_THREAD);
    if numbers.len() <= share {
        return open(numbers);
    }
    thread::scope(|scope| {
        let threads: Vec<_> =
            numbers.chunks(share).map(|part| scope.spawn(|| open(part))).collect();
        let mut tables = Vec::new();
        for thread in threads {
            tables.extend(thread.join().expect("opening doesn't panic")?);
        }
        Ok(tables)
    })
}

/// Fills in the damaged tables of a level. In a sorted level, the neighbours bound their keys.
fn rebuild_damaged(
    disk: &dyn Disk,
    numbers: &[u64],
    mut opened: Vec<Option<Table>>,
    is_sorted: bool,
) -> io::Result<Vec<Table>> {
    let mut tables: Vec<Table> = Vec::new();
    for (index, number) in numbers.iter().enumerate() {
        let previous = tables.last().filter(|_| is_sorted);
        let table = if let Some(table) = opened[index].take() {
            table
        } else {
            let next = opened[index..].iter().flatten().next().filter(|_| is_sorted);
            let first = previous.map_or_else(Bytes::new, |table| next_key(table.last_key()));
            let last = key_before(next.map_or(&[u8::MAX], |table| &table.first_key));
            rebuild_table(disk, *number, first..=last)?
        };
        if previous.is_some_and(|previous| *previous.last_key() >= table.first_key)
            || table.first_key > *table.last_key()
        {
            let message =
                format!("{} and the table before it are both damaged", table_name(*number));
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        tables.push(table);
    }
    Ok(tables)
}

/// The last possible key before `key`.
fn key_before(key: &[u8]) -> Bytes {
    let mut before = key.to_vec();
    if let Some(last @ 1..) = before.pop() {
        before.push(last - 1);
        before.resize(MAX_STORE_KEY + 1, u8::MAX);
    }
    before.into()
}
