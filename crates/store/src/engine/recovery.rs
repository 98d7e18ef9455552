//! Opens a store: loads the state file and the tables, then replays the log.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use stator_core::protocol::store::WriteOp;

use super::maintenance::Maintenance;
use super::state::State;
use super::{Engine, Sizes, View};
use crate::disk::Disk;
use crate::index::{Levels, Memtable, Table, table_number};
use crate::log::{DamagedValue, Location, Log, OpenedLog, segment_name};
use crate::poison::Poison;

/// Problems found in the log during recovery.
#[derive(Debug)]
pub(crate) struct RecoveryReport {
    /// The size of the torn frame at the end of the log.
    pub(crate) torn_bytes: Option<u64>,
    /// Synced values that are now damaged. Reads of their keys fail until they are overwritten.
    pub(crate) damaged: Vec<DamagedValue>,
    /// The name of a missing segment that held live values.
    pub(crate) missing_segment: Option<String>,
}

impl Engine {
    /// Opens the store on `disk`, which must hold no other files. `id` is used only for a new store, and must
    /// be unique.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        sizes: Sizes,
        id: u64,
    ) -> io::Result<(Self, RecoveryReport)> {
        let (number, state) = if let Some(newest) = State::recover(&*disk)? {
            newest
        } else {
            let state = State { log: id, replay_from: 1, ..State::default() };
            state.write(&*disk, 1)?;
            (1, state)
        };
        let tables = open_tables(&*disk, &state.levels)?;
        let mut memtables = vec![Memtable::new(0, state.replay_from)];
        let mut damaged = Vec::new();
        let mut apply = |location: Location, change: Result<WriteOp, DamagedValue>| {
            if sizes.is_full(&memtables[0]) {
                memtables.insert(0, Memtable::new(memtables.len() as u64, location.segment));
            }
            match change {
                Ok(op) => memtables[0].insert(std::iter::once((location, &op))),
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
        let maintenance = Maintenance::new(number, state);
        let view = View { active: memtables.remove(0), sealed: memtables, tables };
        let engine = Self {
            disk,
            sizes,
            log,
            writer: writer.map(Mutex::new),
            view: RwLock::new(Arc::new(view)),
            maintenance: Mutex::new(maintenance),
            keeps_deletions: AtomicBool::new(false),
            has_committed: AtomicBool::new(false),
            poison: Poison::default(),
            throttle: OnceLock::new(),
        };
        if let Some(gap) = engine.gap() {
            // Stop maintenance too, because a flush would advance the replay position past the gap.
            engine.stop(&gap.to_string());
        }
        Ok((engine, RecoveryReport { torn_bytes, damaged, missing_segment }))
    }

    /// Frees about `bytes` of a closed store's spare segments. Returns the number of bytes freed.
    pub(crate) fn release_spare(disk: &Arc<dyn Disk>, bytes: u64) -> io::Result<u64> {
        let Some((_, state)) = State::read_newest(&**disk)? else { return Ok(0) };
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
    let open = |number: &u64| Table::open(disk, *number).map(Arc::new);
    let levels = levels.iter().map(|level| level.iter().map(open).collect());
    Ok(Levels::new(levels.collect::<io::Result<_>>()?))
}
