//! Frames and records, as they are in a segment. Integers are little endian.
//!
//! ```text
//! frame   "LOG1", CRC-32C of all that follows but the values: u32, segment: u64, number: u64, length of the
//!         records: u32, records
//! record  CRC-32C of all that follows: u32, kind: u8, keyspace: u8, key length: u16, value length: u32,
//!         key, value
//! ```
//!
//! So a frame with a damaged value still has all its keys. Every checksum also covers the log's id and the
//! segment's number. So neither what a reused segment held before, nor a copy of some log that somebody stored as a
//! value, can pass for a part of this segment.

use std::ops::Range;

use bytes::{Buf, Bytes};
use stator_core::protocol::store::{Keyspace, WriteOp};

use super::DamagedValue;
use crate::spaces;

pub(super) const MAGIC: &[u8; 4] = b"LOG1";
const FRAME_HEAD: usize = 28;
const RECORD_HEAD: usize = 12;
const PUT: u8 = 1;
const DELETE: u8 = 2;

/// Which segment of which log bytes belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Home {
    pub(super) log: u64,
    pub(super) segment: u64,
}

impl Home {
    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(self.seed(), bytes)
    }

    /// The checksum of the log's id and the segment's number, with which all others begin.
    fn seed(self) -> u32 {
        crc32c::crc32c([self.log.to_le_bytes(), self.segment.to_le_bytes()].as_flattened())
    }
}

/// The length of the frame that holds these changes.
pub(super) fn frame_len<'a>(ops: impl Iterator<Item = &'a WriteOp>) -> usize {
    let records = ops.map(|op| {
        let (_, _, key, value) = parts(op);
        RECORD_HEAD + key.len() + value.len()
    });
    FRAME_HEAD + records.sum::<usize>()
}

/// Appends a frame to an empty buffer. Returns where in it each record begins.
pub(super) fn write_frame<'a>(
    buffer: &mut Vec<u8>,
    home: Home,
    number: u64,
    ops: impl Iterator<Item = &'a WriteOp>,
) -> Vec<usize> {
    buffer.resize(FRAME_HEAD, 0);
    let seed = home.seed();
    let places: Vec<_> = ops.map(|op| write_record(buffer, seed, op)).collect();
    let length = (buffer.len() - FRAME_HEAD) as u32;
    buffer[..4].copy_from_slice(MAGIC);
    buffer[8..16].copy_from_slice(&home.segment.to_le_bytes());
    buffer[16..24].copy_from_slice(&number.to_le_bytes());
    buffer[24..28].copy_from_slice(&length.to_le_bytes());
    // Gathered first, since a checksum of a few bytes is mostly overhead.
    let mut covered = Vec::with_capacity(FRAME_HEAD + places.len() * 64);
    covered.extend_from_slice(&buffer[8..FRAME_HEAD]);
    for place in &places {
        let record = &buffer[*place..];
        let (key_end, _) = lengths(record).unwrap_or_default();
        covered.extend_from_slice(&record[..key_end]);
    }
    let checksum = crc32c::crc32c_append(seed, &covered);
    buffer[4..8].copy_from_slice(&checksum.to_le_bytes());
    places
}

fn write_record(buffer: &mut Vec<u8>, seed: u32, op: &WriteOp) -> usize {
    let at = buffer.len();
    let (kind, keyspace, key, value) = parts(op);
    buffer.extend_from_slice(&[0; 4]);
    buffer.extend_from_slice(&[kind, spaces::number(keyspace)]);
    buffer.extend_from_slice(&(key.len() as u16).to_le_bytes());
    buffer.extend_from_slice(&(value.len() as u32).to_le_bytes());
    buffer.extend_from_slice(key);
    buffer.extend_from_slice(value);
    let checksum = crc32c::crc32c_append(seed, &buffer[at + 4..]);
    buffer[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
    at
}

fn parts(op: &WriteOp) -> (u8, Keyspace, &[u8], &[u8]) {
    match op {
        WriteOp::Put { keyspace, key, value } => (PUT, *keyspace, key, value),
        WriteOp::Delete { keyspace, key } => (DELETE, *keyspace, key, &[]),
    }
}

/// A frame that was read. All of it is whole, except for the values.
pub(super) struct Frame {
    pub(super) number: u64,
    /// Where in the frame each record is.
    pub(super) records: Vec<Range<usize>>,
}

impl Frame {
    /// The frame at the start of `bytes`; none if there is none, or a damaged one.
    pub(super) fn read(bytes: &[u8], home: Home) -> Option<Self> {
        let mut head = bytes.get(..FRAME_HEAD)?;
        if !head.starts_with(MAGIC) {
            return None;
        }
        head.advance(MAGIC.len());
        let checksum = head.get_u32_le();
        let (segment, number) = (head.get_u64_le(), head.get_u64_le());
        if segment != home.segment {
            return None;
        }
        let bytes = bytes.get(..FRAME_HEAD + head.get_u32_le() as usize)?;
        let mut found = home.checksum(&bytes[8..FRAME_HEAD]);
        let (mut records, mut at) = (Vec::new(), FRAME_HEAD);
        while at < bytes.len() {
            let (key_end, length) = lengths(&bytes[at..])?;
            found = crc32c::crc32c_append(found, &bytes[at..at + key_end]);
            records.push(at..at + length);
            at += length;
        }
        (found == checksum).then_some(Self { number, records })
    }

    /// The length of the frame, head included.
    pub(super) fn length(&self) -> usize {
        self.records.last().map_or(FRAME_HEAD, |last| last.end)
    }
}

/// How long the frame at the start of `bytes` was to be, if one was begun there.
pub(super) fn begun_frame(bytes: &Bytes, home: Home) -> Option<u64> {
    let mut head = bytes.get(..FRAME_HEAD)?;
    let has_head = head.starts_with(MAGIC) && head[8..16] == home.segment.to_le_bytes();
    let has_record = || matches!(read_record(&bytes.slice(FRAME_HEAD..), home), Some(Ok(_)));
    head.advance(FRAME_HEAD - 4);
    let length = FRAME_HEAD + head.get_u32_le() as usize;
    (has_head || has_record()).then(|| length.min(bytes.len()) as u64)
}

/// Where the key of the record at the start of `bytes` ends, and the record; none if no record is there.
fn lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let mut head = bytes.get(4..RECORD_HEAD)?;
    let (kind, keyspace) = (head.get_u8(), head.get_u8());
    let key_end = RECORD_HEAD + usize::from(head.get_u16_le());
    let length = key_end + head.get_u32_le() as usize;
    let is_known = matches!(kind, PUT | DELETE) && usize::from(keyspace) < Keyspace::ALL.len();
    (is_known && length <= bytes.len()).then_some((key_end, length))
}

/// Reads the record at the start of `bytes`; none if no record is there. The key of a damaged value is right
/// only if the frame is whole.
pub(super) fn read_record(bytes: &Bytes, home: Home) -> Option<Result<WriteOp, DamagedValue>> {
    let (key_end, length) = lengths(bytes)?;
    let keyspace = Keyspace::ALL[usize::from(bytes[5])];
    let key = bytes.slice(RECORD_HEAD..key_end);
    if home.checksum(&bytes[4..length]).to_le_bytes() != bytes[..4] {
        return Some(Err(DamagedValue { keyspace, key }));
    }
    Some(Ok(match bytes[4] {
        PUT => WriteOp::Put { keyspace, key, value: bytes.slice(key_end..length) },
        _ => WriteOp::Delete { keyspace, key },
    }))
}
