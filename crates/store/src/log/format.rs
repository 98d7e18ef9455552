//! The on-disk format of frames and records. Integers are little endian.
//!
//! ```text
//! frame   "LOG1", CRC-32C of all that follows but the values: u32, segment: u64, number: u64, length of the
//!         records: u32, records
//! record  CRC-32C of all that follows: u32, kind: u8, keyspace: u8, key length: u16, value length: u32,
//!         key, value
//! packed  the value of such a record: summary or zeros: 32 bytes, size if compressed or 0: u32, payload
//! ```
//!
//! The frame checksum excludes the values, so a frame with a damaged value still yields all its keys. Every
//! checksum also covers the log id and the segment number, which prevents stale data in a recycled segment,
//! or a log stored inside a value, from being mistaken for part of this segment.

use std::num::NonZero;
use std::ops::Range;

use bytes::{Buf, Bytes};
use stator_core::protocol::store::{Keyspace, RowSummary};

use super::DamagedValue;
use super::change::{Change, Content, Packed};
use crate::keyspaces;

pub(super) const MAGIC: &[u8; 4] = b"LOG1";
const FRAME_HEADER_BYTES: usize = 28;
const RECORD_HEADER_BYTES: usize = 12;
const PUT: u8 = 1;
const DELETE: u8 = 2;
/// A put of a large value, since format 3.
const PACKED: u8 = 3;
const PACKED_HEADER_BYTES: usize = RowSummary::ENCODED_BYTES + 4;

/// Identifies a segment of a particular log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentId {
    pub(super) log: u64,
    pub(super) segment: u64,
}

impl SegmentId {
    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(self.seed(), bytes)
    }

    /// The seed for all checksums in this segment.
    fn seed(self) -> u32 {
        crc32c::crc32c([self.log.to_le_bytes(), self.segment.to_le_bytes()].as_flattened())
    }
}

/// The length of the frame that holds these changes.
pub(super) fn frame_len(changes: &[Change]) -> usize {
    let record_len = |change: &Change| RECORD_HEADER_BYTES + change.key.len() + value_len(change);
    FRAME_HEADER_BYTES + changes.iter().map(record_len).sum::<usize>()
}

fn value_len(change: &Change) -> usize {
    match &change.content {
        Content::Deleted => 0,
        Content::Plain(value) => value.len(),
        Content::Packed(packed) => PACKED_HEADER_BYTES + packed.payload.len(),
    }
}

/// Encodes a frame into an empty buffer. Returns the offset of each record.
pub(super) fn write_frame(
    buffer: &mut Vec<u8>,
    segment_id: SegmentId,
    number: u64,
    changes: &[Change],
) -> Vec<usize> {
    buffer.resize(FRAME_HEADER_BYTES, 0);
    let seed = segment_id.seed();
    let offsets: Vec<_> = changes.iter().map(|change| write_record(buffer, seed, change)).collect();
    let length = (buffer.len() - FRAME_HEADER_BYTES) as u32;
    buffer[..4].copy_from_slice(MAGIC);
    buffer[8..16].copy_from_slice(&segment_id.segment.to_le_bytes());
    buffer[16..24].copy_from_slice(&number.to_le_bytes());
    buffer[24..28].copy_from_slice(&length.to_le_bytes());
    // Collect the bytes first, since checksumming many short slices is mostly overhead.
    let mut checksum_input = Vec::with_capacity(FRAME_HEADER_BYTES + offsets.len() * 64);
    checksum_input.extend_from_slice(&buffer[8..FRAME_HEADER_BYTES]);
    for (offset, change) in offsets.iter().zip(changes) {
        let key_end = offset + RECORD_HEADER_BYTES + change.key.len();
        checksum_input.extend_from_slice(&buffer[*offset..key_end]);
    }
    let checksum = crc32c::crc32c_append(seed, &checksum_input);
    buffer[4..8].copy_from_slice(&checksum.to_le_bytes());
    offsets
}

fn write_record(buffer: &mut Vec<u8>, seed: u32, change: &Change) -> usize {
    let offset = buffer.len();
    let kind = match change.content {
        Content::Deleted => DELETE,
        Content::Plain(_) => PUT,
        Content::Packed(_) => PACKED,
    };
    let mut header = [0; RECORD_HEADER_BYTES];
    header[4..6].copy_from_slice(&[kind, keyspaces::number(change.keyspace)]);
    header[6..8].copy_from_slice(&(change.key.len() as u16).to_le_bytes());
    header[8..].copy_from_slice(&(value_len(change) as u32).to_le_bytes());
    buffer.extend_from_slice(&header);
    buffer.extend_from_slice(&change.key);
    match &change.content {
        Content::Deleted => {}
        Content::Plain(value) => buffer.extend_from_slice(value),
        Content::Packed(Packed { summary, plain_bytes, payload }) => {
            buffer.extend_from_slice(&summary.as_ref().map(RowSummary::encode).unwrap_or_default());
            buffer.extend_from_slice(&plain_bytes.map_or(0, NonZero::get).to_le_bytes());
            buffer.extend_from_slice(payload);
        }
    }
    let checksum = crc32c::crc32c_append(seed, &buffer[offset + 4..]);
    buffer[offset..offset + 4].copy_from_slice(&checksum.to_le_bytes());
    offset
}

/// A decoded frame. Everything except its values has been verified.
pub(super) struct Frame {
    pub(super) number: u64,
    /// The byte range of each record within the frame.
    pub(super) records: Vec<Range<usize>>,
}

impl Frame {
    /// Decodes the frame at the start of `bytes`. Returns `None` if it is absent or damaged.
    pub(super) fn read(bytes: &[u8], segment_id: SegmentId) -> Option<Self> {
        let mut header = bytes.get(..FRAME_HEADER_BYTES)?;
        if !header.starts_with(MAGIC) {
            return None;
        }
        header.advance(MAGIC.len());
        let checksum = header.get_u32_le();
        let (segment, number) = (header.get_u64_le(), header.get_u64_le());
        if segment != segment_id.segment {
            return None;
        }
        let bytes = bytes.get(..FRAME_HEADER_BYTES + header.get_u32_le() as usize)?;
        let mut actual = segment_id.checksum(&bytes[8..FRAME_HEADER_BYTES]);
        let (mut records, mut offset) = (Vec::new(), FRAME_HEADER_BYTES);
        while offset < bytes.len() {
            let (key_end, length) = record_lengths(&bytes[offset..])?;
            actual = crc32c::crc32c_append(actual, &bytes[offset..offset + key_end]);
            records.push(offset..offset + length);
            offset += length;
        }
        (actual == checksum).then_some(Self { number, records })
    }

    /// The length of the frame, including its header.
    pub(super) fn length(&self) -> usize {
        self.records.last().map_or(FRAME_HEADER_BYTES, |last| last.end)
    }
}

/// The length that the frame at the start of `bytes` claims to have. It is not verified.
pub(super) fn claimed_frame_len(bytes: &[u8]) -> Option<usize> {
    let mut length = bytes.get(FRAME_HEADER_BYTES - 4..FRAME_HEADER_BYTES)?;
    Some(FRAME_HEADER_BYTES + length.get_u32_le() as usize)
}

/// The intended length of the partially written frame at the start of `bytes`, if there is one.
pub(super) fn torn_frame_len(bytes: &Bytes, segment_id: SegmentId) -> Option<u64> {
    let header = bytes.get(..FRAME_HEADER_BYTES)?;
    let has_header = header.starts_with(MAGIC) && header[8..16] == segment_id.segment.to_le_bytes();
    let has_record =
        || matches!(read_record(&bytes.slice(FRAME_HEADER_BYTES..), segment_id), Some(Ok(_)));
    let length = claimed_frame_len(header)?;
    (has_header || has_record()).then(|| length.min(bytes.len()) as u64)
}

/// Returns the end of the key and the total length of the record at the start of `bytes`, if there is one.
fn record_lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let mut header = bytes.get(4..RECORD_HEADER_BYTES)?;
    let (kind, keyspace) = (header.get_u8(), header.get_u8());
    let key_end = RECORD_HEADER_BYTES + usize::from(header.get_u16_le());
    let length = key_end + header.get_u32_le() as usize;
    let is_packed = kind == PACKED && length - key_end >= PACKED_HEADER_BYTES;
    let is_valid =
        (matches!(kind, PUT | DELETE) || is_packed) && usize::from(keyspace) < Keyspace::ALL.len();
    (is_valid && length <= bytes.len()).then_some((key_end, length))
}

/// Decodes the record at the start of `bytes`, if there is one. The key of a damaged value can be trusted
/// only if the frame's checksum is valid.
pub(super) fn read_record(
    bytes: &Bytes,
    segment_id: SegmentId,
) -> Option<Result<Change, DamagedValue>> {
    let (key_end, length) = record_lengths(bytes)?;
    let keyspace = Keyspace::ALL[usize::from(bytes[5])];
    let key = bytes.slice(RECORD_HEADER_BYTES..key_end);
    if segment_id.checksum(&bytes[4..length]).to_le_bytes() != bytes[..4] {
        return Some(Err(DamagedValue { keyspace, key }));
    }
    let content = match bytes[4] {
        PUT => Content::Plain(bytes.slice(key_end..length)),
        PACKED => {
            let (summary, mut rest) = bytes[key_end..].split_at(RowSummary::ENCODED_BYTES);
            Content::Packed(Packed {
                summary: RowSummary::decode(summary),
                plain_bytes: NonZero::new(rest.get_u32_le()),
                payload: bytes.slice(key_end + PACKED_HEADER_BYTES..length),
            })
        }
        _ => Content::Deleted,
    };
    Some(Ok(Change { keyspace, key, content }))
}
