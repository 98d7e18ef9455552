//! The state file: which tables and segments the store consists of, and where the replay of its log begins.
//!
//! Each state is a new file, `N.state`: a checksum, then JSON. The newest whole one counts, and the one
//! before is removed once it is durable.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::log::Position;

const EXTENSION: &str = ".state";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The log's id.
    pub(super) log: u64,
    /// The first segment with entries that no table has.
    pub(super) replay_from: u64,
    /// The tables of each level.
    pub(super) levels: Vec<Vec<u64>>,
    /// The segments before `replay_from` that are still in use, and all that tables refer to.
    pub(super) segments: BTreeMap<u64, Usage>,
}

/// What a segment of the log is good for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage {
    /// How many bytes tables refer to. Some of these references may be hidden by newer entries.
    pub(super) live: u64,
    /// Where the last frame ends.
    pub(super) end: u64,
}

impl Usage {
    pub(super) fn dead(&self) -> u64 {
        self.end.saturating_sub(self.live)
    }
}

impl State {
    /// Reads the newest state and its number, and makes it durable; none if the store is new.
    pub(super) fn newest(disk: &dyn Disk) -> io::Result<Option<(u64, Self)>> {
        let Some((number, state)) = Self::read_newest(disk)? else { return Ok(None) };
        // After a failed sync, the system may show a state that is not on the disk.
        let file = disk.open(&name(number))?;
        file.write_at(&read(disk, number)?, 0)?;
        file.sync()?;
        disk.sync_names()?;
        Ok(Some((number, state)))
    }

    /// Where the replay of the log begins.
    pub(super) fn replay_position(&self) -> Position {
        let flushed = self.segments.get(&self.replay_from).map_or(0, |usage| usage.end);
        Position { segment: self.replay_from, at: flushed }
    }

    /// Reads the newest state and its number, and writes nothing.
    pub(super) fn read_newest(disk: &dyn Disk) -> io::Result<Option<(u64, Self)>> {
        let names = disk.names()?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| number(name)).collect();
        numbers.sort_unstable();
        for number in numbers.iter().rev() {
            if let Some(state) = Self::decode(&read(disk, *number)?)? {
                return Ok(Some((*number, state)));
            }
        }
        // The first state is written before anything else. A crash may have torn it.
        if numbers.len() <= 1 && names.iter().all(|name| number(name).is_some()) {
            return Ok(None);
        }
        let text = "it has data, but no intact *.state file";
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    }

    /// None if the file is torn.
    fn decode(bytes: &[u8]) -> io::Result<Option<Self>> {
        let Some((checksum, json)) = bytes.split_first_chunk() else { return Ok(None) };
        if crc32c::crc32c(json).to_le_bytes() != *checksum {
            return Ok(None);
        }
        serde_json::from_slice(json).map(Some).map_err(io::Error::from)
    }

    /// Makes the state durable, and with it the names of all files that it refers to.
    pub(super) fn write(&self, disk: &dyn Disk, number: u64) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let checksum = crc32c::crc32c(&json).to_le_bytes();
        // The state's name must not be durable before those of its tables.
        disk.sync_names()?;
        let file = disk.create(&name(number))?;
        file.write_at(&[&checksum[..], &json].concat(), 0)?;
        file.sync()?;
        disk.sync_names()
    }

    /// Removes a state durably, if it exists.
    pub(super) fn remove(disk: &dyn Disk, number: u64) -> io::Result<()> {
        match disk.remove(&name(number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_names(),
        }
    }

    /// Removes the states before `newest`.
    pub(super) fn remove_before(disk: &dyn Disk, newest: u64) -> io::Result<()> {
        let names = disk.names()?;
        let old = names.iter().filter(|name| number(name).is_some_and(|number| number < newest));
        old.into_iter().try_for_each(|name| disk.remove(name))
    }
}

fn read(disk: &dyn Disk, number: u64) -> io::Result<Vec<u8>> {
    let file = disk.reader(&name(number));
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn name(number: u64) -> String {
    format!("{number}{EXTENSION}")
}

fn number(name: &str) -> Option<u64> {
    name.strip_suffix(EXTENSION)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use stator_core::random::Random;

    use super::*;
    use crate::disk::{Fault, SimulatedDisk};

    /// After a failed sync, a process that starts again sees what the disk does not have.
    #[test]
    fn a_state_that_was_read_outlives_a_power_failure() {
        for call in 0..5 {
            let disk = SimulatedDisk::new();
            State { log: 1, ..State::default() }.write(&disk, 1).expect("the disk works");
            disk.fail_at(disk.calls() + call, Fault::Error);
            let failed = State { log: 2, ..State::default() }.write(&disk, 2);
            failed.expect_err("one call fails");
            disk.fail_at(u64::MAX, Fault::Error);
            let read = State::newest(&disk).expect("the disk works again");
            disk.restart(&mut Random::from_seed([call as u8; 32]));
            assert_eq!(State::newest(&disk).expect("the disk works"), read, "call {call}");
        }
    }
}
