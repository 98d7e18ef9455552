//! A block: entries in key order, followed by their offsets for binary search.
//!
//! ```text
//! entry   key length: u16, kind: u8, key, payload
//! body    entries, start of each: u16, number of entries: u16
//! block   body, CRC-32C: u32                                             in format 2
//!       | body or its LZ4 block, its size if compressed or 0: u16, CRC-32C: u32   in format 3
//! ```

use bytes::{Buf, BufMut, Bytes};
use stator_core::protocol::store::RowSummary;

use super::super::Entry;
use super::TableFormat;
use crate::log::Location;

const ENTRY_HEADER_BYTES: usize = 3;
const VALUE: u8 = 1;
const LOCATION: u8 = 2;
const DELETED: u8 = 3;
/// A block is stored compressed only if that saves one in this many bytes.
const MIN_SAVING_DIVISOR: usize = 8;

#[derive(Default)]
pub(super) struct BlockWriter {
    bytes: Vec<u8>,
    offsets: Vec<u16>,
}

impl BlockWriter {
    pub(super) fn push(&mut self, key: &[u8], entry: &Entry) {
        self.offsets.push(self.bytes.len() as u16);
        self.bytes.put_u16_le(key.len() as u16);
        let kind = match entry {
            Entry::Value(_) => VALUE,
            Entry::Location(..) => LOCATION,
            Entry::Deleted => DELETED,
        };
        self.bytes.put_u8(kind);
        self.bytes.put_slice(key);
        match entry {
            Entry::Value(value) => self.bytes.put_slice(value),
            Entry::Location(location, summary) => {
                self.bytes.put_u64_le(location.segment);
                self.bytes.put_u64_le(location.offset);
                self.bytes.put_u32_le(location.length);
                if let Some(summary) = summary {
                    self.bytes.put_slice(&summary.encode());
                }
            }
            Entry::Deleted => {}
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len() + 2 * self.offsets.len()
    }

    /// Returns the encoded block and resets the writer.
    pub(super) fn finish(&mut self, seed: u32, format: TableFormat) -> Vec<u8> {
        let mut bytes = std::mem::take(&mut self.bytes);
        let count = self.offsets.len() as u16;
        self.offsets.drain(..).for_each(|start| bytes.put_u16_le(start));
        bytes.put_u16_le(count);
        if format != TableFormat::Plain {
            let plain_len = bytes.len();
            let compressed = (format == TableFormat::Compressed)
                .then(|| lz4_flex::block::compress(&bytes))
                .filter(|block| block.len() <= plain_len - plain_len / MIN_SAVING_DIVISOR);
            let size = if compressed.is_some() { plain_len as u16 } else { 0 };
            bytes = compressed.unwrap_or(bytes);
            bytes.put_u16_le(size);
        }
        let checksum = crc32c::crc32c_append(seed, &bytes);
        bytes.put_u32_le(checksum);
        bytes
    }
}

pub(super) struct Block {
    entries: Bytes,
    offsets: Bytes,
}

impl Block {
    /// Returns `None` if the block is damaged.
    pub(super) fn decode(mut bytes: Bytes, seed: u32, has_size: bool) -> Option<Self> {
        bytes.truncate(Self::verify(&bytes, seed)?);
        let take_u16 =
            |bytes: &mut Bytes| Some(bytes.split_off(bytes.len().checked_sub(2)?).get_u16_le());
        if has_size && let size @ 1.. = take_u16(&mut bytes)? {
            bytes = lz4_flex::block::decompress(&bytes, size.into()).ok()?.into();
        }
        let count = take_u16(&mut bytes)?;
        let offsets = bytes.split_off(bytes.len().checked_sub(2 * usize::from(count))?);
        Some(Self { entries: bytes, offsets })
    }

    /// Returns the size of the block without its checksum, or `None` if that doesn't match.
    pub(super) fn verify(bytes: &[u8], seed: u32) -> Option<usize> {
        let (body, checksum) = bytes.split_last_chunk()?;
        (crc32c::crc32c_append(seed, body).to_le_bytes() == *checksum).then_some(body.len())
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len() / 2
    }

    /// The index of the first entry with a key at or after `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if self.key(middle).is_some_and(|middle_key| middle_key < key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn bounds(&self, index: usize) -> (usize, usize) {
        let start = |index: usize| (&self.offsets[2 * index..]).get_u16_le().into();
        let end = if index + 1 < self.len() { start(index + 1) } else { self.entries.len() };
        (start(index), end)
    }

    fn key(&self, index: usize) -> Option<&[u8]> {
        let (start, end) = self.bounds(index);
        let entry = self.entries.get(start..end)?;
        let length = usize::from(entry.get(..2)?.get_u16_le());
        entry.get(ENTRY_HEADER_BYTES..ENTRY_HEADER_BYTES + length)
    }

    /// Returns `None` if the entry is malformed.
    pub(super) fn entry(&self, index: usize) -> Option<(Bytes, Entry)> {
        let key = self.entries.slice_ref(self.key(index)?);
        let (start, end) = self.bounds(index);
        let mut payload = self.entries.slice(start + ENTRY_HEADER_BYTES + key.len()..end);
        let entry = match self.entries[start + 2] {
            VALUE => Entry::Value(payload),
            LOCATION => {
                let location = Location {
                    segment: payload.try_get_u64_le().ok()?,
                    offset: payload.try_get_u64_le().ok()?,
                    length: payload.try_get_u32_le().ok()?,
                };
                Entry::Location(location, RowSummary::decode(&payload))
            }
            DELETED => Entry::Deleted,
            _ => return None,
        };
        Some((key, entry))
    }
}
