//! The state file: which tables and segments the store consists of, and where the replay of its log begins.
//!
//! Each state is written to a new file, `N.state`, as a checksum followed by JSON. Once that is durable,
//! a second copy follows as `N.copy`, and the predecessors are removed. A bad state without a copy was torn by a crash, so
//! its predecessor still holds. With a copy it was complete, and an older state must not be used.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::garbage::Garbage;
use crate::disk::{Disk, read_all};
use crate::file_system;
use crate::log::Position;

const ORIGINAL: &str = ".state";
const COPY: &str = ".copy";
const CHECKSUM_BYTES: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The log's id.
    pub(super) log: u64,
    /// The first segment with entries that are not yet in a table.
    pub(super) replay_from: u64,
    /// The tables of each level.
    pub(super) levels: Vec<Vec<u64>>,
    /// Segments before `replay_from` that are still in use, and all segments that tables refer to.
    pub(super) segments: BTreeMap<u64, SegmentUsage>,
    /// In format 3, the last segment that may have large values of format 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_unpacked: Option<u64>,
    /// An estimate of the deletions and shadowed entries in the tables. Release 0.3.0 doesn't keep it.
    #[serde(default = "unknown_count")]
    pub(super) dead_entries: u64,
}

const fn unknown_count() -> u64 {
    u64::MAX
}

/// The space usage of a log segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentUsage {
    /// The number of bytes referenced by tables, including references shadowed by newer entries.
    pub(super) live: u64,
    /// The part of `live` that is known to be shadowed. It may be too low, but never too high. Release 0.3.0 drops it.
    #[serde(default)]
    pub(super) shadowed: u64,
    /// Where the last frame ends.
    pub(super) end: u64,
}

impl SegmentUsage {
    pub(super) const fn garbage(&self) -> Garbage {
        let live = self.live.saturating_sub(self.shadowed);
        Garbage { dead: self.end.saturating_sub(live), live }
    }

    /// Records that the tables no longer refer to these bytes.
    pub(super) fn release(&mut self, bytes: u64) {
        // The count was read from disk and may be wrong, so assert only in debug builds.
        debug_assert!(self.live >= bytes, "a flush counted the values");
        self.live = self.live.saturating_sub(bytes);
        self.shadowed = self.shadowed.saturating_sub(bytes);
    }
}

impl State {
    /// Reads the newest state and its number, and makes it durable. Returns `None` for a new store.
    pub(super) fn recover(disk: &dyn Disk) -> io::Result<Option<(u64, Self)>> {
        let Some((number, bytes)) = read_newest(disk)? else { return Ok(None) };
        // After a failed sync, a file may exist only in the page cache, so write it again. That also mends a damaged one.
        overwrite(disk, &file_name(number, ORIGINAL), &bytes)?;
        disk.sync_dir()?;
        match overwrite(disk, &file_name(number, COPY), &bytes).and_then(|()| disk.sync_dir()) {
            // A start must work on a full disk. The next state gets a copy.
            Err(error) if file_system::is_full(&error) => {}
            result => result?,
        }
        Ok(Some((number, Self::decode(&bytes)?)))
    }

    /// Where the flushed part of each segment ends.
    pub(super) fn segment_ends(&self) -> Arc<BTreeMap<u64, u64>> {
        Arc::new(self.segments.iter().map(|(number, usage)| (*number, usage.end)).collect())
    }

    /// Where the replay of the log begins.
    pub(super) fn replay_position(&self) -> Position {
        let flushed = self.segments.get(&self.replay_from).map_or(0, |usage| usage.end);
        Position { segment: self.replay_from, offset: flushed }
    }

    /// Like [`Self::recover`], but read-only.
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Option<Self>> {
        read_newest(disk)?.map(|(_, bytes)| Self::decode(&bytes)).transpose()
    }

    fn decode(intact: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(&intact[CHECKSUM_BYTES..])?)
    }

    /// Durably writes the state, and syncs the directory entries of all files that it refers to.
    pub(super) fn write(&self, disk: &dyn Disk, number: u64) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let checksum = crc32c::crc32c(&json).to_le_bytes();
        // The tables' directory entries must be durable before the state's.
        disk.sync_dir()?;
        let bytes = [&checksum[..], &json].concat();
        for extension in [ORIGINAL, COPY] {
            let file = disk.create(&file_name(number, extension))?;
            file.write_at(&bytes, 0)?;
            file.sync()?;
            disk.sync_dir()?;
        }
        Ok(())
    }

    /// Removes a state durably, if it exists.
    pub(super) fn remove(disk: &dyn Disk, number: u64) -> io::Result<()> {
        for extension in [COPY, ORIGINAL] {
            remove_if_exists(disk, &file_name(number, extension))?;
            disk.sync_dir()?;
        }
        Ok(())
    }

    /// Removes the states before `newest`. Without `oldest`, they have to be found in the directory.
    pub(super) fn remove_before(
        disk: &dyn Disk,
        oldest: Option<u64>,
        newest: u64,
    ) -> io::Result<()> {
        let numbers: Vec<u64> = match oldest {
            Some(oldest) => (oldest..newest).collect(),
            None => disk.list()?.iter().filter_map(|name| parse_file_name(name)).collect(),
        };
        for number in numbers.into_iter().filter(|number| *number < newest) {
            remove_if_exists(disk, &file_name(number, COPY))?;
            remove_if_exists(disk, &file_name(number, ORIGINAL))?;
        }
        Ok(())
    }
}

/// Returns the number and the intact bytes of the current state, or `None` for a new store.
fn read_newest(disk: &dyn Disk) -> io::Result<Option<(u64, Vec<u8>)>> {
    let names = disk.list()?;
    let numbers: BTreeSet<u64> = names.iter().filter_map(|name| parse_file_name(name)).collect();
    for &number in numbers.iter().rev() {
        let [original, copy] = [ORIGINAL, COPY].map(|extension| file_name(number, extension));
        // Release 0.3.0 leaves copies behind, so one without its original may be outdated.
        if !names.contains(&original) {
            let message = format!("{original} is missing, and {copy} may be outdated");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        if let Some(bytes) = read_intact(disk, &original)? {
            return Ok(Some((number, bytes)));
        }
        if names.contains(&copy) {
            let Some(bytes) = read_intact(disk, &copy)? else { break };
            return Ok(Some((number, bytes)));
        }
    }
    // The first state file is written before anything else, so if there is no other file, the store is
    // new, even if a crash tore that file.
    if names.len() <= 1 && names.iter().all(|name| name.ends_with(ORIGINAL)) {
        return Ok(None);
    }
    let message = "it has data, but its current *.state file is damaged or missing";
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Returns `None` if the file is torn or damaged.
fn read_intact(disk: &dyn Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    let (bytes, _) = read_all(&*disk.reader(name))?;
    let is_intact = bytes.split_first_chunk::<CHECKSUM_BYTES>().is_some_and(|(checksum, json)| {
        !json.is_empty() && crc32c::crc32c(json).to_le_bytes() == *checksum
    });
    Ok(is_intact.then_some(bytes))
}

/// Writes a file in place, so that a crash leaves an intact one intact.
fn overwrite(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = match disk.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(name)?,
        result => result?,
    };
    file.write_at(bytes, 0)?;
    if disk.reader(name).length()? > bytes.len() as u64 {
        file.truncate(bytes.len() as u64)?;
    }
    file.sync()
}

fn remove_if_exists(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn file_name(number: u64, extension: &str) -> String {
    format!("{number}{extension}")
}

fn parse_file_name(name: &str) -> Option<u64> {
    name.strip_suffix(ORIGINAL).or(name.strip_suffix(COPY))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use stator_core::random::Random;

    use super::*;
    use crate::disk::{Fault, SimulatedDisk};

    /// After a failed sync, a restarted process may read a state that exists only in the page cache.
    #[test]
    fn recovered_state_survives_power_failure() {
        for call in 0..9 {
            let disk = SimulatedDisk::new();
            State { log: 1, ..State::default() }.write(&disk, 1).expect("the disk works");
            disk.fail_at(disk.calls() + call, Fault::Error);
            let result = State { log: 2, ..State::default() }.write(&disk, 2);
            result.expect_err("one call fails");
            disk.fail_at(u64::MAX, Fault::Error);
            let recovered = State::recover(&disk).expect("the disk works again");
            disk.restart(&mut Random::from_seed([call as u8; 32]));
            assert_eq!(State::recover(&disk).expect("the disk works"), recovered, "call {call}");
        }
    }

    #[test]
    fn damaged_state_is_replaced_by_its_copy_and_never_by_an_older_one() {
        let disk = SimulatedDisk::new();
        let state = |log| State { log, ..State::default() };
        (1..=2).for_each(|number| state(number).write(&disk, number).expect("the disk works"));
        for name in ["2.state", "2.copy", "2.state"] {
            disk.make_unreadable(name, 9);
            assert_eq!(State::recover(&disk).expect("one is intact"), Some((2, state(2))));
        }
        disk.flip_bit("2.state", 9);
        disk.flip_bit("2.copy", 9);
        State::recover(&disk).expect_err("both are damaged");
        // Release 0.3.0 has replaced the first state, and its own is lost.
        for name in ["1.state", "2.state", "2.copy"] {
            disk.remove(name).expect("it exists");
        }
        State::recover(&disk).expect_err("the copy is outdated");
    }
}
