//! Opens a store: its state, its tables, then what only the log has.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use stator_core::protocol::store::WriteOp;

use super::state::State;
use super::upkeep::Upkeep;
use super::{Engine, Sizes, View};
use crate::disk::Disk;
use crate::index::{Levels, Memtable, Table, table_number};
use crate::log::{DamagedValue, Log, OpenedLog, Place, segment_name};
use crate::poison::Poison;

/// What the log had that can't be used.
#[derive(Debug)]
pub(crate) struct Flaws {
    /// How many bytes the torn frame at its end had.
    pub(crate) torn: Option<u64>,
    /// Values that were synced once. Reads of their keys fail until they are written again.
    pub(crate) damaged: Vec<DamagedValue>,
    /// A file that is missing, and with it some values.
    pub(crate) missing: Option<String>,
}

impl Engine {
    /// Opens the store on a disk that holds nothing else. `id` is used if the store is new, and must be
    /// that of no other store.
    pub(crate) fn open(disk: Arc<dyn Disk>, sizes: Sizes, id: u64) -> io::Result<(Self, Flaws)> {
        let (number, state) = if let Some(found) = State::newest(&*disk)? {
            found
        } else {
            let state = State { log: id, replay_from: 1, ..State::default() };
            state.write(&*disk, 1)?;
            (1, state)
        };
        let tables = open_tables(&*disk, &state.levels)?;
        let mut memtables = vec![Memtable::new(0, state.replay_from)];
        let mut damaged = Vec::new();
        let mut enter = |place: Place, change: Result<WriteOp, DamagedValue>| {
            if sizes.is_full(&memtables[0]) {
                memtables.insert(0, Memtable::new(memtables.len() as u64, place.segment));
            }
            match change {
                Ok(op) => memtables[0].enter(std::iter::once((place, &op))),
                Err(value) => {
                    memtables[0].enter_damaged(place, &value);
                    damaged.push(value);
                }
            }
        };
        let from = state.replay_position();
        let in_use = |segment| state.segments.contains_key(&segment);
        let log_of = (state.log, sizes.segment);
        let OpenedLog { log, writer, torn } = Log::open(&disk, log_of, from, in_use, &mut enter)?;
        let present = log.numbers();
        let missing = state.segments.keys().find(|segment| !present.contains(segment));
        let missing = missing.map(|segment| segment_name(*segment));
        let upkeep = Upkeep::new(number, state);
        let view = View { active: memtables.remove(0), sealed: memtables, tables };
        let engine = Self {
            disk,
            sizes,
            log,
            writer: writer.map(Mutex::new),
            view: RwLock::new(Arc::new(view)),
            upkeep: Mutex::new(upkeep),
            keeps_deletions: AtomicBool::new(false),
            has_committed: AtomicBool::new(false),
            poison: Poison::default(),
            rest: OnceLock::new(),
        };
        if let Some(gap) = engine.gap() {
            // A flush would move the replay past the gap.
            engine.stop(&gap.to_string());
        }
        Ok((engine, Flaws { torn, damaged, missing }))
    }

    /// Gives back about `bytes` of a closed store's prepared segments. Returns how much that was.
    pub(crate) fn release_spare(disk: &Arc<dyn Disk>, bytes: u64) -> io::Result<u64> {
        let Some((_, state)) = State::read_newest(&**disk)? else { return Ok(0) };
        let in_use = |segment| state.segments.contains_key(&segment);
        Log::release_spare(disk, state.log, state.replay_position(), in_use, bytes)
    }
}

/// Opens the tables of the state. Removes all others: what a crash left of a flush or a merge.
fn open_tables(disk: &dyn Disk, levels: &[Vec<u64>]) -> io::Result<Levels> {
    let known: BTreeSet<u64> = levels.iter().flatten().copied().collect();
    for name in disk.names()? {
        if table_number(&name).is_some_and(|number| !known.contains(&number)) {
            disk.remove(&name)?;
        }
    }
    let open = |number: &u64| Table::open(disk, *number).map(Arc::new);
    let levels = levels.iter().map(|level| level.iter().map(open).collect());
    Ok(Levels::new(levels.collect::<io::Result<_>>()?))
}
