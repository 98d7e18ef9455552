//! A map from keys to byte rows, stored in a single bounded buffer.
//!
//! The buffer is a circular log with second-chance eviction (CLOCK). Rows are appended, and overwrite the
//! oldest ones once the buffer is full. A row survives an eviction pass if it was read, or if its bucket is within
//! its [share](super::shares). Rows are not allocated individually, so millions of them don't fragment the heap. A lookup touches two memory
//! locations: the index entry and the row.
//!
//! ```text
//! row = size (4 bytes) state len (4) payload len (4) key len (2) flags (1) values (1) digest (16)
//!       tree sum (16) key payload padding
//! ```

use hashbrown::HashTable;

use super::shares::{ActiveGroups, GROUP_COUNT, Group};
use crate::collections::KeyHasher;
use crate::merkle::TreeSum;
use crate::object::ObjectDigest;

// Byte offsets of the fields in a row. The row's size is at offset 0.
const STATE_LEN_OFFSET: usize = 4;
const PAYLOAD_LEN_OFFSET: usize = 8;
const KEY_LEN_OFFSET: usize = 12;
const FLAGS_OFFSET: usize = 14;
const VALUES_OFFSET: usize = 15;
const DIGEST_OFFSET: usize = 16;
const SUM_OFFSET: usize = 32;
const HEADER_LEN: usize = 48;
/// Row alignment, which lets a four-byte index entry address 64 GiB.
const ALIGN: usize = 16;
/// Maximum number of rows that get a second chance during one allocation.
const MAX_SECOND_CHANCES: usize = 8;
/// Maximum number of rows that their buckets' shares save during one allocation. It bounds a write's delay.
const MAX_PROTECTED_ROWS: usize = 256;
/// The size of the smallest object's row, in bytes.
const MIN_ROW_BYTES: usize = 96;
/// The average size of an index entry, in bytes.
const INDEX_ENTRY_BYTES: usize = 8;

/// Flag set while the index points to the row.
const LIVE: u8 = 1;
/// Flag set when the row is accessed, which gives it a second chance.
const REFERENCED: u8 = 2;
/// The row's [`Group`] takes the other bits of its flags.
const GROUP_SHIFT: u8 = 2;

/// The fixed fields of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) digest: ObjectDigest,
    /// The object's contribution to its tree; zero if not computed.
    pub(super) sum: TreeSum,
    /// The size of the encoded state.
    pub(super) len: u32,
    /// Number of distinct values in the state.
    pub(super) values: u8,
    pub(super) group: Group,
}

/// The position of a row, in units of [`ALIGN`].
#[derive(Clone, Copy, Debug)]
struct RowPos(u32);

impl RowPos {
    const fn from_offset(offset: usize) -> Self {
        Self((offset / ALIGN) as u32)
    }

    const fn offset(self) -> usize {
        self.0 as usize * ALIGN
    }
}

#[derive(Debug)]
pub(super) struct CircularLog {
    /// Grows with the rows, up to the capacity.
    bytes: Vec<u8>,
    capacity: usize,
    index: HashTable<RowPos>,
    hasher: KeyHasher,
    /// Where the next row is written.
    head: usize,
    /// Where the oldest row begins. The space from `head` to here is free.
    oldest: usize,
    /// The end of the rows written before the last wraparound.
    end: usize,
    /// The size of each group's live rows.
    group_bytes: [usize; GROUP_COUNT],
}

/// How many more rows an allocation may move instead of evicting them.
struct Moves {
    referenced: usize,
    protected: usize,
}

impl CircularLog {
    /// Creates an empty log that uses at most `bytes`, including the estimated size of its index.
    pub(super) fn new(bytes: u64, hasher: KeyHasher) -> Self {
        let capacity = bytes as usize / (MIN_ROW_BYTES + INDEX_ENTRY_BYTES) * MIN_ROW_BYTES;
        Self {
            bytes: Vec::new(),
            capacity,
            index: HashTable::new(),
            hasher,
            head: 0,
            oldest: 0,
            end: 0,
            group_bytes: [0; GROUP_COUNT],
        }
    }

    /// The memory in use, in bytes.
    pub(super) fn used_bytes(&self) -> u64 {
        (self.bytes.len() + self.index.len() * INDEX_ENTRY_BYTES) as u64
    }

    /// Returns a row's header and payload, and marks it as referenced.
    pub(super) fn get(&mut self, hash: u64, key: &[u8]) -> Option<(Header, &[u8])> {
        let row = self.find(hash, key)?;
        self.bytes[row + FLAGS_OFFSET] |= REFERENCED;
        let start = row + HEADER_LEN + key.len();
        let payload_len = self.read_u32(row + PAYLOAD_LEN_OFFSET);
        Some((self.header(row), &self.bytes[start..start + payload_len]))
    }

    /// The size of a row's state. Doesn't count as a use.
    #[inline]
    pub(super) fn state_len(&self, hash: u64, key: &[u8]) -> Option<u32> {
        Some(self.read_u32(self.find(hash, key)? + STATE_LEN_OFFSET) as u32)
    }

    /// Writes a row, reusing the key's previous slot if it fits. Rows larger than an eighth of the capacity
    /// are not cached.
    pub(super) fn insert(
        &mut self,
        hash: u64,
        key: &[u8],
        header: Header,
        payload: &[u8],
        active: &ActiveGroups,
    ) {
        let size = (HEADER_LEN + key.len() + payload.len()).next_multiple_of(ALIGN);
        if let Some(row) = self.find(hash, key) {
            let old_size = self.read_u32(row);
            if (size..=2 * size).contains(&old_size) {
                self.write_row(row, old_size, key, header, payload);
                self.bytes[row + FLAGS_OFFSET] |= REFERENCED;
                return;
            }
        }
        self.remove(hash, key);
        if size > self.capacity / 8 {
            return;
        }
        let row = self.allocate(size, active);
        self.group_bytes[usize::from(header.group.0)] += size;
        self.write_row(row, size, key, header, payload);
        let Self { index, bytes, hasher, .. } = self;
        index.insert_unique(hash, RowPos::from_offset(row), |pos| {
            hasher.hash(key_at(bytes, pos.offset()))
        });
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) {
        let Self { index, bytes, .. } = self;
        if let Ok(entry) = index.find_entry(hash, |pos| has_key(bytes, pos.offset(), key)) {
            let row = entry.get().offset();
            entry.remove();
            self.release(row);
        }
    }

    /// Marks a row that has left the index as dead.
    fn release(&mut self, row: usize) {
        let (group, size) = (self.group(row), self.read_u32(row));
        self.group_bytes[usize::from(group.0)] -= size;
        self.bytes[row + FLAGS_OFFSET] = 0;
    }

    fn group(&self, row: usize) -> Group {
        Group(self.bytes[row + FLAGS_OFFSET] >> GROUP_SHIFT)
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<usize> {
        let entry = self.index.find(hash, |pos| has_key(&self.bytes, pos.offset(), key))?;
        Some(entry.offset())
    }

    /// Evicts rows until `size` bytes are free, and returns the offset of that space.
    fn allocate(&mut self, size: usize, active: &ActiveGroups) -> usize {
        let mut moves = Moves { referenced: MAX_SECOND_CHANCES, protected: MAX_PROTECTED_ROWS };
        while self.oldest - self.head < size {
            if self.oldest < self.end {
                self.evict_oldest(&mut moves, active);
            } else if self.capacity - self.head >= size {
                // All rows from before the wraparound have been evicted, so the rest of the buffer is free.
                self.oldest = self.capacity;
            } else {
                (self.end, self.head, self.oldest) = (self.head, 0, 0);
            }
        }
        let row = self.head;
        self.head += size;
        if self.bytes.len() < self.head {
            self.bytes.resize(self.head, 0);
        }
        row
    }

    /// Evicts the oldest row, or moves it to the head if it gets a second chance.
    fn evict_oldest(&mut self, moves: &mut Moves, active: &ActiveGroups) {
        let row = self.oldest;
        let (size, flags) = (self.read_u32(row), self.bytes[row + FLAGS_OFFSET]);
        self.oldest += size;
        if flags & LIVE == 0 {
            return;
        }
        let (hash, group) = (self.hasher.hash(key_at(&self.bytes, row)), self.group(row));
        let is_protected =
            self.group_bytes[usize::from(group.0)] <= active.share(group, self.capacity);
        let remaining = if is_protected { &mut moves.protected } else { &mut moves.referenced };
        let mut entry =
            self.index.find_entry(hash, |pos| pos.offset() == row).expect("live rows are indexed");
        if flags & REFERENCED == 0 && !is_protected || *remaining == 0 {
            entry.remove();
            return self.release(row);
        }
        *remaining -= 1;
        *entry.get_mut() = RowPos::from_offset(self.head);
        self.bytes[row + FLAGS_OFFSET] &= !REFERENCED;
        self.bytes.copy_within(row..row + size, self.head);
        self.head += size;
    }

    #[inline]
    fn header(&self, row: usize) -> Header {
        let digest = field(&self.bytes, row + DIGEST_OFFSET);
        let sum = field(&self.bytes, row + SUM_OFFSET);
        let sum = TreeSum::from_bits(u128::from_ne_bytes(sum));
        let (len, values) =
            (self.read_u32(row + STATE_LEN_OFFSET) as u32, self.bytes[row + VALUES_OFFSET]);
        Header { digest: ObjectDigest::new(digest), sum, len, values, group: self.group(row) }
    }

    fn write_row(&mut self, row: usize, size: usize, key: &[u8], header: Header, payload: &[u8]) {
        let bytes = &mut self.bytes[row..row + size];
        bytes[..4].copy_from_slice(&(size as u32).to_ne_bytes());
        bytes[STATE_LEN_OFFSET..STATE_LEN_OFFSET + 4].copy_from_slice(&header.len.to_ne_bytes());
        bytes[PAYLOAD_LEN_OFFSET..PAYLOAD_LEN_OFFSET + 4]
            .copy_from_slice(&(payload.len() as u32).to_ne_bytes());
        bytes[KEY_LEN_OFFSET..KEY_LEN_OFFSET + 2]
            .copy_from_slice(&(key.len() as u16).to_ne_bytes());
        (bytes[FLAGS_OFFSET], bytes[VALUES_OFFSET]) =
            (LIVE | header.group.0 << GROUP_SHIFT, header.values);
        bytes[DIGEST_OFFSET..DIGEST_OFFSET + 16].copy_from_slice(header.digest.as_bytes());
        bytes[SUM_OFFSET..SUM_OFFSET + 16].copy_from_slice(&header.sum.to_bits().to_ne_bytes());
        bytes[HEADER_LEN..HEADER_LEN + key.len()].copy_from_slice(key);
        bytes[HEADER_LEN + key.len()..][..payload.len()].copy_from_slice(payload);
    }

    fn read_u32(&self, offset: usize) -> usize {
        u32::from_ne_bytes(field(&self.bytes, offset)) as usize
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.bytes.len() <= self.capacity, "the log stays within its capacity");
        assert!(self.head <= self.oldest, "new rows never overwrite unevicted ones");
        let (mut live, mut group_bytes) = (0, [0; GROUP_COUNT]);
        for (mut row, end) in [(0, self.head), (self.oldest, self.end)] {
            while row < end {
                if self.bytes[row + FLAGS_OFFSET] & LIVE != 0 {
                    let indexed = self
                        .find(self.hasher.hash(key_at(&self.bytes, row)), key_at(&self.bytes, row));
                    assert_eq!(indexed, Some(row), "live rows are indexed");
                    live += 1;
                    group_bytes[usize::from(self.group(row).0)] += self.read_u32(row);
                }
                let size = self.read_u32(row);
                assert!((HEADER_LEN..=end - row).contains(&size), "rows are contiguous");
                row += size;
            }
        }
        assert_eq!(live, self.index.len(), "only live rows are indexed");
        assert_eq!(group_bytes, self.group_bytes);
    }
}

#[inline]
fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("every row has a whole header")
}

fn key_at(bytes: &[u8], row: usize) -> &[u8] {
    let len = u16::from_ne_bytes(field(bytes, row + KEY_LEN_OFFSET));
    &bytes[row + HEADER_LEN..][..usize::from(len)]
}

#[inline]
fn has_key(bytes: &[u8], row: usize, key: &[u8]) -> bool {
    key_at(bytes, row) == key
}

#[cfg(test)]
mod tests;
