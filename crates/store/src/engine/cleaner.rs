//! The cleaner frees a log segment by appending its live values to the log again. That also converts a segment of format 2.
//!
//! Each value needs an index lookup, which may wait for the disk. So the cleaner works in pieces, and flushes run between
//! them.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::{ReadPriority, StoreError};

use super::garbage::Garbage;
use super::state::{SegmentUsage, State};
use super::{Engine, View};
use crate::disk::{read_pipelined, with_priority};
use crate::index::index_key;
use crate::log::{Change, Location, Position, frame_bytes};

/// The number of values that one piece looks up.
const VALUES_PER_PIECE: usize = 1024;
/// Values are rewritten in batches of about this size, since each batch blocks commits.
const BATCH_BYTES: usize = 256 * 1024;
/// Once this percentage of the log is dead, the cleaner neither rests nor waits at the gate, as long as writes go on.
const URGENT_PERCENT: u64 = 37;
/// Writes count as going on if this fraction of a segment was written since the cleaner began its previous segment.
const BUSY_SEGMENT_DIVISOR: u64 = 16;
/// From here on, writes are slowed, so that the store stays within twice its live data.
pub(super) const SLOWDOWN_PERCENT: u64 = 40;
/// The dead segments that don't count towards the last two thresholds, since one flush can uncover several.
const SLACK_SEGMENTS: u64 = 4;

#[derive(Default)]
pub(super) struct Cleaner {
    /// The next frame of the segment that is being cleaned.
    position: Option<Position>,
    /// The large values that were read from it, but not looked up yet.
    values: VecDeque<(Location, Change)>,
    /// Damaged segments, which are kept until nothing refers to them.
    damaged_segments: BTreeSet<u64>,
}

impl Cleaner {
    /// Whether a segment is partly cleaned.
    pub(super) const fn is_active(&self) -> bool {
        self.position.is_some()
    }

    pub(super) fn garbage(&self, state: &State) -> Garbage {
        self.cleanable(state).map(|(_, usage)| usage.garbage()).sum()
    }

    /// The percentage of the log that is dead beyond the slack.
    pub(super) fn backlog_percent(&self, state: &State, segment_bytes: u64) -> u64 {
        let Garbage { dead, live } = self.garbage(state);
        dead.saturating_sub(SLACK_SEGMENTS * segment_bytes) * 100 / (dead + live).max(1)
    }

    /// The live bytes that may still have format 2.
    pub(super) fn unconverted_bytes(&self, state: &State) -> u64 {
        let segments =
            self.cleanable(state).take_while(|(number, _)| Some(*number) <= state.last_unpacked);
        segments.map(|(_, usage)| usage.garbage().live).sum()
    }

    /// Picks the segment with the least live data if cleaning is worth it, or else one that needs conversion.
    fn next_segment(&self, state: &State, disk: DiskLevel) -> Option<u64> {
        let (emptiest, usage) =
            self.cleanable(state).max_by_key(|(_, usage)| usage.garbage().permille())?;
        // With enough space it pays to wait until the whole log is worth it, since more values die meanwhile.
        let garbage = if disk == DiskLevel::Enough { self.garbage(state) } else { usage.garbage() };
        if garbage.is_worth_freeing(disk) {
            return Some(emptiest);
        }
        // A value that doesn't compress grows by its summary, so the conversion waits for space.
        let (oldest, _) = self.cleanable(state).next().filter(|_| disk == DiskLevel::Enough)?;
        (Some(oldest) <= state.last_unpacked).then_some(oldest)
    }

    fn cleanable<'a>(&self, state: &'a State) -> impl Iterator<Item = (u64, &'a SegmentUsage)> {
        let segments = state.segments.range(..state.replay_from);
        let segments = segments.map(|(number, usage)| (*number, usage));
        segments.filter(|(number, _)| !self.damaged_segments.contains(number))
    }
}

impl Engine {
    /// Whether the cleaner must not be held back, because much of the log is dead and the store is still growing.
    pub(crate) fn is_cleaning_urgent(&self) -> bool {
        let written: u64 =
            self.recent_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        self.backlog_percent.load(Ordering::Relaxed) >= URGENT_PERCENT
            && written >= self.sizes.segment / BUSY_SEGMENT_DIVISOR
    }

    /// Cleans one piece of a segment, and frees the segment after the last. Returns whether there was one to clean.
    pub(crate) fn clean(&self, disk: DiskLevel) -> Result<bool, StoreError> {
        let mut guard = self.start_step()?;
        let maintenance = &mut *guard;
        let (cleaner, state) = (&mut maintenance.cleaner, &maintenance.state);
        // After an error the segment starts over, so that no value is left behind. A merge may also have freed it.
        let mut values = std::mem::take(&mut cleaner.values);
        let position = cleaner.position.take();
        let mut position = match position.filter(|at| state.segments.contains_key(&at.segment)) {
            Some(position) => position,
            None if let Some(segment) = cleaner.next_segment(state, disk) => {
                values.clear();
                let [current, previous] = &self.recent_bytes;
                previous.store(current.swap(0, Ordering::Relaxed), Ordering::Relaxed);
                Position { segment, offset: 0 }
            }
            None => return Ok(false),
        };
        let end = state.segments[&position.segment].end;
        let on_error = |error| self.handle_io_error("cleaning the log", &error);
        let is_urgent = disk >= DiskLevel::Low || self.is_cleaning_urgent();
        if values.is_empty() {
            let frames =
                gated(is_urgent, || self.log.read_frames(position, end)).map_err(on_error)?;
            let Some(frames) = frames.filter(|frames| frames.damaged.is_empty()) else {
                cleaner.damaged_segments.insert(position.segment);
                self.update_pressure(maintenance);
                return Ok(true);
            };
            position = frames.next;
            // No table points at a deletion or a small value.
            values.extend(frames.changes.into_iter().filter(|(_, change)| change.is_large()));
        }
        let piece = values.drain(..values.len().min(VALUES_PER_PIECE)).collect();
        let live = gated(is_urgent, || live_values(&self.view(), piece)).map_err(on_error)?;
        self.move_values(live)?;
        if position.offset < end || !values.is_empty() {
            (cleaner.position, cleaner.values) = (Some(position), values);
        } else {
            // Tables may still refer to the segment, but newer entries shadow those references.
            let mut state = state.clone();
            state.segments.entry(position.segment).and_modify(|usage| usage.live = 0);
            self.publish(maintenance, state, self.view().tables.clone(), View::with_tables)?;
        }
        self.throttle();
        Ok(true)
    }

    /// Appends values to the log again. The caller must have held the maintenance lock since it looked them up.
    fn move_values(&self, values: Vec<(Location, Change)>) -> Result<(), StoreError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (location, mut change) in values {
            if self.packs() {
                change.pack();
            }
            bytes += location.length as usize;
            batch.push((location, change));
            if bytes >= BATCH_BYTES {
                self.move_batch(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        self.move_batch(batch)
    }

    /// Appends values to the log again, skipping any that have since been overwritten.
    fn move_batch(&self, mut values: Vec<(Location, Change)>) -> Result<(), StoreError> {
        let no_space_error =
            || self.handle_io_error("cleaning the log", &io::ErrorKind::StorageFull.into());
        let mut writer = self.writer()?;
        if !self.finish_pending(&mut writer)? {
            return Err(no_space_error());
        }
        let view = self.view();
        // The tables are unchanged since the lookups, so any newer entry is in a memtable.
        values.retain(|(location, change)| {
            view.get_from_memtables(&index_key(change.keyspace, &change.key))
                .is_none_or(|entry| entry.location() == Some(*location))
        });
        let changes: Vec<Change> = values.into_iter().map(|(_, change)| change).collect();
        let is_written = self.write(&mut writer, &changes, self.sizes.headroom())?;
        if is_written {
            self.stats.lock().written.cleaning += frame_bytes(&changes);
        }
        is_written.then_some(()).ok_or_else(no_space_error)
    }
}

fn gated<T>(is_urgent: bool, read: impl FnOnce() -> T) -> T {
    if is_urgent { read() } else { with_priority(ReadPriority::Cleanup, read) }
}

/// Keeps the values at which the index points.
fn live_values(
    view: &View,
    values: Vec<(Location, Change)>,
) -> io::Result<Vec<(Location, Change)>> {
    let keys: Vec<_> =
        values.iter().map(|(_, change)| index_key(change.keyspace, &change.key)).collect();
    let mut entries = Vec::with_capacity(keys.len());
    read_pipelined(
        &keys,
        |key| view.tables.prefetch(key),
        |key| {
            entries.push(view.get(key).map(|entry| entry?.location()));
            ControlFlow::Continue(())
        },
    );
    let current = entries.into_iter().collect::<io::Result<Vec<_>>>()?;
    let live = values.into_iter().zip(current).filter(|((at, _), current)| Some(*at) == *current);
    Ok(live.map(|(value, _)| value).collect())
}
