//! A block: entries in key order, followed by their offsets for binary search.
//!
//! ```text
//! entry   key length: u16, kind: u8, key, payload
//! block   entries, start of each: u16, number of entries: u16, CRC-32C: u32
//! ```

use bytes::{Buf, BufMut, Bytes};

use super::super::Entry;
use crate::log::Location;

const ENTRY_HEADER_BYTES: usize = 3;
const VALUE: u8 = 1;
const LOCATION: u8 = 2;
const DELETED: u8 = 3;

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
            Entry::Location(_) => LOCATION,
            Entry::Deleted => DELETED,
        };
        self.bytes.put_u8(kind);
        self.bytes.put_slice(key);
        match entry {
            Entry::Value(value) => self.bytes.put_slice(value),
            Entry::Location(location) => {
                self.bytes.put_u64_le(location.segment);
                self.bytes.put_u64_le(location.offset);
                self.bytes.put_u32_le(location.length);
            }
            Entry::Deleted => {}
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len() + 2 * self.offsets.len()
    }

    /// Returns the encoded block and resets the writer.
    pub(super) fn finish(&mut self, seed: u32) -> Vec<u8> {
        let mut bytes = std::mem::take(&mut self.bytes);
        let count = self.offsets.len() as u16;
        self.offsets.drain(..).for_each(|start| bytes.put_u16_le(start));
        bytes.put_u16_le(count);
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
    pub(super) fn decode(mut bytes: Bytes, seed: u32) -> Option<Self> {
        let body_len = bytes.len().checked_sub(4)?;
        let checksum = bytes.split_off(body_len).get_u32_le();
        if crc32c::crc32c_append(seed, &bytes) != checksum {
            return None;
        }
        let count = bytes.split_off(body_len.checked_sub(2)?).get_u16_le();
        let offsets = bytes.split_off(bytes.len().checked_sub(2 * usize::from(count))?);
        Some(Self { entries: bytes, offsets })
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
            LOCATION => Entry::Location(Location {
                segment: payload.try_get_u64_le().ok()?,
                offset: payload.try_get_u64_le().ok()?,
                length: payload.try_get_u32_le().ok()?,
            }),
            DELETED => Entry::Deleted,
            _ => return None,
        };
        Some((key, entry))
    }
}
