//! A map from keys to rows of bytes, in a single piece of memory of limited size.
//!
//! It is a circular log with a second chance (the CLOCK policy). Rows are written one after the other, and
//! when the memory is full, new rows overwrite the oldest ones. A row that was read since it was written,
//! or since it was last spared, is spared once. Rows are not allocated separately, so millions of them do
//! not fragment the heap. A lookup touches two places in memory: the index entry and the row.
//!
//! ```text
//! row = room (4 bytes) state length (4) kept (4) key length (2) marks (1) values (1) digest (16)
//!       tree sum (16) key kept-bytes room-to-spare
//! ```

use hashbrown::HashTable;

use crate::merkle::TreeSum;
use crate::object::ObjectDigest;

// The offsets of the fields in a row, in bytes. The first field, `room`, is at 0.
const LEN: usize = 4;
const KEPT: usize = 8;
const KEY_LEN: usize = 12;
const MARKS: usize = 14;
const VALUES: usize = 15;
const DIGEST: usize = 16;
const SUM: usize = 32;
const HEADER: usize = 48;
/// Rows begin at multiples of this, so that an index entry of four bytes can address 64 GiB.
const ALIGN: usize = 16;
/// The most rows that are spared to make room for one.
const PASSED_OVER: usize = 8;
/// The size of the smallest object's row, in bytes.
const SMALLEST: usize = 96;
/// The average size of an index entry, in bytes.
const INDEXED: usize = 8;

/// The index refers to this row.
const LIVE: u8 = 1;
/// The row was read.
const ASKED_FOR: u8 = 2;

/// The fixed fields of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) digest: ObjectDigest,
    /// What the object adds to its tree; zero if that was not computed.
    pub(super) sum: TreeSum,
    /// The size of the encoded state.
    pub(super) len: u32,
    /// How many different values the state has.
    pub(super) values: u8,
}

/// The position of a row, in units of [`ALIGN`].
#[derive(Clone, Copy, Debug)]
struct At(u32);

impl At {
    const fn of(offset: usize) -> Self {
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
    index: HashTable<At>,
    /// Where the next row is written.
    head: usize,
    /// Where the oldest row begins. The space from `head` to here is free.
    oldest: usize,
    /// Where the rows of the previous round end.
    end: usize,
}

impl CircularLog {
    /// An empty log of at most this many bytes, including the average size of the index.
    pub(super) fn within(bytes: u64) -> Self {
        let capacity = bytes as usize / (SMALLEST + INDEXED) * SMALLEST;
        Self { bytes: Vec::new(), capacity, index: HashTable::new(), head: 0, oldest: 0, end: 0 }
    }

    /// The memory in use, in bytes.
    pub(super) fn taken(&self) -> u64 {
        (self.bytes.len() + self.index.len() * INDEXED) as u64
    }

    /// The fields and the content of a row.
    pub(super) fn get(&mut self, hash: u64, key: &[u8]) -> Option<(Header, &[u8])> {
        let row = self.find(hash, key)?;
        self.bytes[row + MARKS] |= ASKED_FOR;
        let start = row + HEADER + key.len();
        let kept = self.number(row + KEPT);
        Some((self.header(row), &self.bytes[start..start + kept]))
    }

    /// Writes a row, in place of the key's previous one if it fits there. A row that needs more than an
    /// eighth of the memory is not kept.
    pub(super) fn insert(&mut self, hash: u64, key: &[u8], header: Header, kept: &[u8]) {
        let room = (HEADER + key.len() + kept.len()).next_multiple_of(ALIGN);
        if let Some(row) = self.find(hash, key) {
            let has = self.number(row);
            if (room..=2 * room).contains(&has) {
                self.fill(row, has, key, header, kept);
                self.bytes[row + MARKS] |= ASKED_FOR;
                return;
            }
        }
        self.remove(hash, key);
        if room > self.capacity / 8 {
            return;
        }
        let row = self.make_room(room);
        self.fill(row, room, key, header, kept);
        let Self { index, bytes, .. } = self;
        index.insert_unique(hash, At::of(row), |at| hash_at(bytes, at.offset()));
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) {
        let Self { index, bytes, .. } = self;
        if let Ok(found) = index.find_entry(hash, |at| has_key(bytes, at.offset(), key)) {
            let row = found.get().offset();
            found.remove();
            bytes[row + MARKS] = 0;
        }
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<usize> {
        let found = self.index.find(hash, |at| has_key(&self.bytes, at.offset(), key))?;
        Some(found.offset())
    }

    /// Makes room for a row of this size. Returns its position.
    fn make_room(&mut self, room: usize) -> usize {
        let mut chances = PASSED_OVER;
        while self.oldest - self.head < room {
            if self.oldest < self.end {
                self.give_up_oldest(&mut chances);
            } else if self.capacity - self.head >= room {
                // There is only free space behind the last row of the previous round.
                self.oldest = self.capacity;
            } else {
                (self.end, self.head, self.oldest) = (self.head, 0, 0);
            }
        }
        let row = self.head;
        self.head += room;
        if self.bytes.len() < self.head {
            self.bytes.resize(self.head, 0);
        }
        row
    }

    /// Removes the oldest row. If it has earned a second chance, it is moved to the front instead.
    fn give_up_oldest(&mut self, chances: &mut usize) {
        let row = self.oldest;
        let (room, marks) = (self.number(row), self.bytes[row + MARKS]);
        self.oldest += room;
        if marks & LIVE == 0 {
            return;
        }
        let hash = hash_at(&self.bytes, row);
        let Ok(mut found) = self.index.find_entry(hash, |at| at.offset() == row) else { return };
        if marks & ASKED_FOR == 0 || *chances == 0 {
            found.remove();
            return;
        }
        *chances -= 1;
        *found.get_mut() = At::of(self.head);
        self.bytes[row + MARKS] = LIVE;
        self.bytes.copy_within(row..row + room, self.head);
        self.head += room;
    }

    fn header(&self, row: usize) -> Header {
        let digest = self.bytes[row + DIGEST..].first_chunk().copied().unwrap_or_default();
        let sum = self.bytes[row + SUM..].first_chunk().copied().unwrap_or_default();
        let sum = TreeSum::from_bits(u128::from_ne_bytes(sum));
        let (len, values) = (self.number(row + LEN) as u32, self.bytes[row + VALUES]);
        Header { digest: ObjectDigest::new(digest), sum, len, values }
    }

    fn fill(&mut self, row: usize, room: usize, key: &[u8], header: Header, kept: &[u8]) {
        let bytes = &mut self.bytes[row..row + room];
        bytes[..4].copy_from_slice(&(room as u32).to_ne_bytes());
        bytes[LEN..LEN + 4].copy_from_slice(&header.len.to_ne_bytes());
        bytes[KEPT..KEPT + 4].copy_from_slice(&(kept.len() as u32).to_ne_bytes());
        bytes[KEY_LEN..KEY_LEN + 2].copy_from_slice(&(key.len() as u16).to_ne_bytes());
        (bytes[MARKS], bytes[VALUES]) = (LIVE, header.values);
        bytes[DIGEST..DIGEST + 16].copy_from_slice(header.digest.as_bytes());
        bytes[SUM..SUM + 16].copy_from_slice(&header.sum.to_bits().to_ne_bytes());
        bytes[HEADER..HEADER + key.len()].copy_from_slice(key);
        bytes[HEADER + key.len()..][..kept.len()].copy_from_slice(kept);
    }

    fn number(&self, at: usize) -> usize {
        let number = self.bytes[at..].first_chunk();
        number.map_or(0, |number| u32::from_ne_bytes(*number) as usize)
    }
}

fn key_at(bytes: &[u8], row: usize) -> &[u8] {
    let len = bytes[row + KEY_LEN..].first_chunk().map_or(0, |len| u16::from_ne_bytes(*len));
    &bytes[row + HEADER..][..usize::from(len)]
}

fn has_key(bytes: &[u8], row: usize, key: &[u8]) -> bool {
    key_at(bytes, row) == key
}

fn hash_at(bytes: &[u8], row: usize) -> u64 {
    super::hash_of(key_at(bytes, row))
}

#[cfg(test)]
mod tests;
