//! The state file: which tables and segments the store consists of, and where the replay of its log begins.
//!
//! Each state is written to a new file, `N.state`, as a checksum followed by JSON. The newest intact file
//! wins. Once a new file is durable, its predecessor is removed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::log::Position;

const EXTENSION: &str = ".state";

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
}

/// The space usage of a log segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentUsage {
    /// The number of bytes referenced by tables, including references shadowed by newer entries.
    pub(super) live: u64,
    /// Where the last frame ends.
    pub(super) end: u64,
}

impl SegmentUsage {
    pub(super) fn dead_bytes(&self) -> u64 {
        self.end.saturating_sub(self.live)
    }
}

impl State {
    /// Reads the newest state and its number, and makes it durable. Returns `None` for a new store.
    pub(super) fn recover(disk: &dyn Disk) -> io::Result<Option<(u64, Self)>> {
        let Some((number, state)) = Self::read_newest(disk)? else { return Ok(None) };
        // After a failed sync, the state may exist only in the page cache, so write it again.
        let file = disk.open(&file_name(number))?;
        file.write_at(&read(disk, number)?, 0)?;
        file.sync()?;
        disk.sync_dir()?;
        Ok(Some((number, state)))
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
    pub(super) fn read_newest(disk: &dyn Disk) -> io::Result<Option<(u64, Self)>> {
        let names = disk.list()?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| parse_file_name(name)).collect();
        numbers.sort_unstable();
        for number in numbers.iter().rev() {
            if let Some(state) = Self::decode(&read(disk, *number)?)? {
                return Ok(Some((*number, state)));
            }
        }
        // The first state file is written before anything else, so if there is no other file, the store is
        // new, even if a crash tore that file.
        if numbers.len() <= 1 && names.iter().all(|name| parse_file_name(name).is_some()) {
            return Ok(None);
        }
        let message = "it has data, but no intact *.state file";
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    /// Returns `None` if the file is torn.
    fn decode(bytes: &[u8]) -> io::Result<Option<Self>> {
        let Some((checksum, json)) = bytes.split_first_chunk() else { return Ok(None) };
        if crc32c::crc32c(json).to_le_bytes() != *checksum {
            return Ok(None);
        }
        serde_json::from_slice(json).map(Some).map_err(io::Error::from)
    }

    /// Durably writes the state, and syncs the directory entries of all files that it refers to.
    pub(super) fn write(&self, disk: &dyn Disk, number: u64) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let checksum = crc32c::crc32c(&json).to_le_bytes();
        // The tables' directory entries must be durable before the state's.
        disk.sync_dir()?;
        let file = disk.create(&file_name(number))?;
        file.write_at(&[&checksum[..], &json].concat(), 0)?;
        file.sync()?;
        disk.sync_dir()
    }

    /// Removes a state durably, if it exists.
    pub(super) fn remove(disk: &dyn Disk, number: u64) -> io::Result<()> {
        match disk.remove(&file_name(number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_dir(),
        }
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
            match disk.remove(&file_name(number)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

fn read(disk: &dyn Disk, number: u64) -> io::Result<Vec<u8>> {
    let file = disk.reader(&file_name(number));
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn file_name(number: u64) -> String {
    format!("{number}{EXTENSION}")
}

fn parse_file_name(name: &str) -> Option<u64> {
    name.strip_suffix(EXTENSION)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use stator_core::random::Random;

    use super::*;
    use crate::disk::{Fault, SimulatedDisk};

    /// After a failed sync, a restarted process may read a state that exists only in the page cache.
    #[test]
    fn recovered_state_survives_power_failure() {
        for call in 0..5 {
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
}
