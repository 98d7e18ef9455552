//! The end mark: a file that says how far the log was synced, at least. Without it, a log that has lost its end would
//! look like one that ends there.
//!
//! ```text
//! slot   CRC-32C of all that follows: u32, segment: u64, offset: u64, length of the segment: u64
//! ```
//!
//! The file has two slots in different sectors, which are overwritten in turn. So a torn write leaves the previous mark,
//! and a full disk has room for the next. The mark is set when a segment gets its first frame, and when the log is
//! opened or closed.

use std::io;

use bytes::{Buf, BufMut};

use super::Position;
use super::format::Home;
use crate::disk::{Disk, WriteFile};

pub(crate) const NAME: &str = "log-end";
const SLOT_BYTES: usize = 28;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const FILE_BYTES: u64 = SLOT_OFFSETS[1] + SLOT_BYTES as u64;

/// How far the log was synced, at least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub(super) end: Position,
    /// The length of the last segment, or 0 if it is not known. After a crash, only this shows that it was truncated.
    pub(super) segment_bytes: u64,
}

impl Mark {
    /// The newest mark; the default if there is none.
    pub(super) fn read(disk: &dyn Disk, log: u64) -> io::Result<Self> {
        let [first, second] = read_slots(disk, log)?;
        Ok(first.max(second))
    }

    fn encode(self, log: u64) -> Vec<u8> {
        let mut fields = Vec::with_capacity(SLOT_BYTES);
        fields.put_u64_le(self.end.segment);
        fields.put_u64_le(self.end.at);
        fields.put_u64_le(self.segment_bytes);
        let checksum = Home { log, segment: self.end.segment }.checksum(&fields);
        [&checksum.to_le_bytes()[..], &fields].concat()
    }

    fn decode(slot: &[u8; SLOT_BYTES], log: u64) -> Option<Self> {
        let mut fields = &slot[4..];
        let end = Position { segment: fields.get_u64_le(), at: fields.get_u64_le() };
        let mark = Self { end, segment_bytes: fields.get_u64_le() };
        (mark.encode(log) == slot).then_some(mark)
    }
}

/// Writes marks.
pub(super) struct EndMark {
    file: Box<dyn WriteFile>,
    log: u64,
    newest: Mark,
    next_slot: usize,
}

impl EndMark {
    /// Opens the file, which is created if it is missing or incomplete.
    pub(super) fn open(disk: &dyn Disk, log: u64) -> io::Result<Self> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME)?,
            opened => opened?,
        };
        let [first, second] = read_slots(disk, log)?;
        if disk.reader(NAME).length()? < FILE_BYTES {
            let mut contents = first.encode(log);
            contents.resize(FILE_BYTES as usize, 0);
            file.write_at(&contents, 0)?;
            file.sync()?;
        }
        disk.sync_names()?;
        Ok(Self { file, log, newest: first.max(second), next_slot: usize::from(first > second) })
    }

    /// Durably records that a segment of `segment_bytes` has its first frame, which ends at `end`.
    pub(super) fn begin_segment(&mut self, end: Position, segment_bytes: u64) -> io::Result<()> {
        self.write(Mark { end, segment_bytes })
    }

    /// Durably records that the log is synced up to `end`.
    pub(super) fn advance(&mut self, end: Position) -> io::Result<()> {
        let is_same = end.segment == self.newest.end.segment;
        let segment_bytes = if is_same { self.newest.segment_bytes } else { 0 };
        self.write(Mark { end, segment_bytes })
    }

    fn write(&mut self, mark: Mark) -> io::Result<()> {
        // An empty segment has nothing to lose, and the next start may free it.
        if mark.end.at == 0 || mark <= self.newest {
            return Ok(());
        }
        self.file.write_at(&mark.encode(self.log), SLOT_OFFSETS[self.next_slot])?;
        self.file.sync()?;
        (self.newest, self.next_slot) = (mark, 1 - self.next_slot);
        Ok(())
    }
}

/// A slot that is missing, torn or unreadable has the default mark.
fn read_slots(disk: &dyn Disk, log: u64) -> io::Result<[Mark; 2]> {
    let file = disk.reader(NAME);
    let read = |at| {
        let mut slot = [0; SLOT_BYTES];
        match file.read_at(&mut slot, at) {
            Ok(()) => Ok(Mark::decode(&slot, log).unwrap_or_default()),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::InvalidData => Ok(Mark::default()),
                _ => Err(error),
            },
        }
    };
    Ok([read(SLOT_OFFSETS[0])?, read(SLOT_OFFSETS[1])?])
}
