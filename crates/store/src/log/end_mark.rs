//! The end mark: a file with a lower bound for the synced end of the log. Without it, a truncated log would
//! look complete.
//!
//! ```text
//! slot   CRC-32C of all that follows: u32, segment: u64, offset: u64, length of the segment: u64
//! ```
//!
//! The file has two slots in different sectors, which are overwritten alternately. A torn write thus leaves
//! the previous mark intact, and an update needs no free space. The mark is written when a segment gets its
//! first frame, and when the log is opened or closed.

use std::io;

use bytes::{Buf, BufMut};

use super::Position;
use super::format::SegmentId;
use crate::disk::{Disk, WriteFile};

pub(crate) const NAME: &str = "log-end";
const SLOT_BYTES: usize = 28;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const FILE_BYTES: u64 = SLOT_OFFSETS[1] + SLOT_BYTES as u64;

/// A lower bound for the synced end of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EndMark {
    pub(super) end: Position,
    /// The length of the last segment, or 0 if unknown. After a crash, this is the only way to detect
    /// truncation.
    pub(super) segment_bytes: u64,
}

impl EndMark {
    /// Reads the newest mark, or the default if there is none.
    pub(super) fn read(disk: &dyn Disk, log_id: u64) -> io::Result<Self> {
        let [first, second] = read_slots(disk, log_id)?;
        Ok(first.max(second))
    }

    fn encode(self, log_id: u64) -> Vec<u8> {
        let mut fields = Vec::with_capacity(SLOT_BYTES);
        fields.put_u64_le(self.end.segment);
        fields.put_u64_le(self.end.offset);
        fields.put_u64_le(self.segment_bytes);
        let checksum = SegmentId { log: log_id, segment: self.end.segment }.checksum(&fields);
        [&checksum.to_le_bytes()[..], &fields].concat()
    }

    fn decode(slot: &[u8; SLOT_BYTES], log_id: u64) -> Option<Self> {
        let mut fields = &slot[4..];
        let end = Position { segment: fields.get_u64_le(), offset: fields.get_u64_le() };
        let mark = Self { end, segment_bytes: fields.get_u64_le() };
        (mark.encode(log_id) == slot).then_some(mark)
    }
}

/// Writes the end mark file.
pub(super) struct EndMarkWriter {
    file: Box<dyn WriteFile>,
    log_id: u64,
    newest: EndMark,
    next_slot: usize,
}

impl EndMarkWriter {
    /// Opens the file, which is created if it is missing or incomplete.
    pub(super) fn open(disk: &dyn Disk, log_id: u64) -> io::Result<Self> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME)?,
            result => result?,
        };
        let [first, second] = read_slots(disk, log_id)?;
        if disk.reader(NAME).length()? < FILE_BYTES {
            let mut contents = first.encode(log_id);
            contents.resize(FILE_BYTES as usize, 0);
            file.write_at(&contents, 0)?;
            file.sync()?;
        }
        disk.sync_dir()?;
        Ok(Self { file, log_id, newest: first.max(second), next_slot: usize::from(first > second) })
    }

    /// Durably records a new segment's length and the end of its first frame.
    pub(super) fn start_segment(&mut self, end: Position, segment_bytes: u64) -> io::Result<()> {
        self.write(EndMark { end, segment_bytes })
    }

    /// Durably records that the log is synced up to `end`.
    pub(super) fn advance(&mut self, end: Position) -> io::Result<()> {
        let is_same_segment = end.segment == self.newest.end.segment;
        let segment_bytes = if is_same_segment { self.newest.segment_bytes } else { 0 };
        self.write(EndMark { end, segment_bytes })
    }

    fn write(&mut self, mark: EndMark) -> io::Result<()> {
        // Don't mark an empty segment: it has no data to lose, and the next start may free it.
        if mark.end.offset == 0 || mark <= self.newest {
            return Ok(());
        }
        self.file.write_at(&mark.encode(self.log_id), SLOT_OFFSETS[self.next_slot])?;
        self.file.sync()?;
        (self.newest, self.next_slot) = (mark, 1 - self.next_slot);
        Ok(())
    }
}

/// Reads both slots. A missing, torn or unreadable slot yields the default mark.
fn read_slots(disk: &dyn Disk, log_id: u64) -> io::Result<[EndMark; 2]> {
    let file = disk.reader(NAME);
    let read = |offset| {
        let mut slot = [0; SLOT_BYTES];
        match file.read_at(&mut slot, offset) {
            Ok(()) => Ok(EndMark::decode(&slot, log_id).unwrap_or_default()),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::InvalidData => Ok(EndMark::default()),
                _ => Err(error),
            },
        }
    };
    Ok([read(SLOT_OFFSETS[0])?, read(SLOT_OFFSETS[1])?])
}
