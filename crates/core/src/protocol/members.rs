//! Queries and responses for a replica's collection index (rule 26, indexes).
//!
//! A response includes a [`Filter`] of all members. Comparing two filters yields exactly the members that
//! differ between two replicas, regardless of how many are equal. The filter is an invertible Bloom lookup
//! table (Eppstein et al., "What's the Difference?", SIGCOMM 2011).

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_128;

use crate::object::Container;
use crate::time::Stamp;
use crate::types::{Positions, Rank, ScoreRange};

/// Maximum number of members in one response.
pub const MAX_RANKED_MEMBERS: u32 = 8192;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexQuery {
    pub container: Container,
    /// The floor in the collection's head, as seen by the reader.
    pub floor: Stamp,
    /// The width of the filter: a power of two, at most [`Filter::MAX_WIDTH`].
    pub width: u32,
    /// For a sorted set, the score range to return and the member limit.
    pub range: Option<(ScoreRange, u32)>,
    /// The members of that range which the reader wants. If `None`, the response begins with the first, and has
    /// neither a `range_count` nor scores in its filter.
    pub positions: Option<Positions>,
}

impl IndexQuery {
    /// The indexes of the members to return, if a replica has `range_count` in the range. The window has a margin,
    /// since the members on which replicas differ shift the positions. It is empty only if the range is.
    pub fn window(&self, range_count: usize) -> Range<usize> {
        let limit = self.range.as_ref().map_or(0, |(_, limit)| *limit as usize);
        let wanted = self.positions.unwrap_or(Positions::ALL).resolve(range_count);
        let start = wanted.start.saturating_sub(self.width as usize);
        start..range_count.min(wanted.end + self.width as usize).min(start + limit)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexResponse {
    /// The index is still being built. The reader retries.
    Building,
    /// The reader must list the members instead, for example because the index is full.
    Unavailable,
    Ready(IndexPage),
}

/// A snapshot of a replica's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexPage {
    pub count: u64,
    pub filter: Filter,
    pub members: Vec<Rank>,
    /// The number of members in the query's score range.
    pub range_count: Option<u64>,
}

/// One state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// The lower half of the row's token.
    pub token: u64,
    /// A hash of the row.
    pub hash: u64,
    /// The bits of the member's score, which the row determines. They tell the reader where a replica has ranked it.
    pub score: u64,
}

impl Item {
    /// The item's checksum, and the bits that choose its cells.
    fn hashes(self) -> (u32, u128) {
        let bits = xxh3_128([self.token.to_le_bytes(), self.hash.to_le_bytes()].as_flattened());
        ((bits >> 96) as u32, bits)
    }
}

/// The sum of a set of items. A cell with exactly one item can be decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cell {
    item: Item,
    checksum: u32,
    count: i32,
}

impl Cell {
    /// The encoded size, without the score.
    const BYTES: usize = 24;

    const fn add(&mut self, other: Self, sign: i32) {
        self.item = Item {
            token: self.item.token ^ other.item.token,
            hash: self.item.hash ^ other.item.hash,
            score: self.item.score ^ other.item.score,
        };
        self.checksum ^= other.checksum;
        self.count = self.count.wrapping_add(other.count.wrapping_mul(sign));
    }
}

/// An invertible Bloom lookup table. Each item is added to one cell per row. The difference of two filters
/// can be decoded if it has up to about twice as many items as a row has cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter(Box<[Cell]>);

/// The items that only one of two filters has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    pub ours: Vec<Item>,
    pub theirs: Vec<Item>,
}

impl Filter {
    const ROWS: usize = 3;
    pub const MAX_WIDTH: u32 = 1024;
    /// Size of the widest filter.
    pub const MAX_BYTES: usize = Self::ROWS * Self::MAX_WIDTH as usize * size_of::<Cell>();

    pub fn new(width: u32) -> Self {
        Self(vec![Cell::default(); Self::ROWS * width as usize].into())
    }

    const fn width(&self) -> usize {
        self.0.len() / Self::ROWS
    }

    /// Adds an item, or removes it if `sign` is -1. Returns its cells.
    pub fn add(&mut self, item: Item, sign: i32) -> [usize; Self::ROWS] {
        let ((checksum, bits), width) = (item.hashes(), self.width());
        std::array::from_fn(|row| {
            let index = row * width + (bits >> (32 * row)) as usize % width;
            self.0[index].add(Cell { item, checksum, count: 1 }, sign);
            index
        })
    }

    /// Returns a narrower filter with the same items.
    #[must_use]
    pub fn folded(&self, width: u32) -> Self {
        let mut folded = Self::new(width);
        for (row, narrow) in self.0.chunks(self.width()).zip(folded.0.chunks_mut(width as usize)) {
            for part in row.chunks(narrow.len()) {
                narrow.iter_mut().zip(part).for_each(|(sum, cell)| sum.add(*cell, 1));
            }
        }
        folded
    }

    pub fn clear_scores(&mut self) {
        self.0.iter_mut().for_each(|cell| cell.item.score = 0);
    }

    /// Decodes the difference, or returns `None` if the filters are too narrow for it.
    pub fn difference(&self, other: &Self) -> Option<Difference> {
        let (mut residue, mut difference) = (self.clone(), Difference::default());
        residue.0.iter_mut().zip(&other.0).for_each(|(ours, theirs)| ours.add(*theirs, -1));
        let mut pending: Vec<usize> = (0..residue.0.len()).collect();
        // Each decoded item permanently empties a cell. The bound guards against a malformed filter from a
        // peer.
        while let Some(index) =
            pending.pop().filter(|_| difference.ours.len() + difference.theirs.len() < self.0.len())
        {
            let Cell { item, checksum, count } = residue.0[index];
            if count.unsigned_abs() == 1 && checksum == item.hashes().0 {
                if count > 0 { &mut difference.ours } else { &mut difference.theirs }.push(item);
                pending.extend(residue.add(item, -count));
            }
        }
        let is_complete =
            self.width() == other.width() && residue.0.iter().all(|cell| *cell == Cell::default());
        is_complete.then_some(difference)
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.0.len() * Cell::BYTES);
        for cell in &self.0 {
            out.put_u64(cell.item.token);
            out.put_u64(cell.item.hash);
            out.put_u32(cell.checksum);
            out.put_i32(cell.count);
        }
        out.into()
    }

    /// The score of each cell, or nothing if all are 0. They are encoded apart, since older releases have none.
    pub fn scores(&self) -> Vec<u64> {
        let scores = self.0.iter().map(|cell| cell.item.score);
        if scores.clone().all(|score| score == 0) { Vec::new() } else { scores.collect() }
    }

    pub fn decode(bytes: &[u8], scores: &[u64]) -> Option<Self> {
        let mut scores = scores.iter().copied();
        let cell = |mut bytes: &[u8]| {
            let score = scores.next().unwrap_or(0);
            let item = Item { token: bytes.get_u64(), hash: bytes.get_u64(), score };
            Cell { item, checksum: bytes.get_u32(), count: bytes.get_i32() }
        };
        let has_valid_len =
            !bytes.is_empty() && bytes.len().is_multiple_of(Self::ROWS * Cell::BYTES);
        has_valid_len.then(|| Self(bytes.chunks(Cell::BYTES).map(cell).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(tokens: std::ops::Range<u64>, width: u32) -> Filter {
        let mut filter = Filter::new(Filter::MAX_WIDTH);
        for token in tokens {
            filter.add(Item { token, hash: !token, score: token * 3 }, 1);
        }
        let filter = filter.folded(width);
        Filter::decode(&filter.encode(), &filter.scores()).expect("a filter")
    }

    #[test]
    fn difference_is_exact_or_none() {
        let tokens = |items: Vec<Item>| {
            assert!(items.iter().all(|item| item.score == item.token * 3));
            let mut tokens: Vec<u64> = items.iter().map(|item| item.token).collect();
            tokens.sort_unstable();
            tokens
        };
        for (differing, width, fits) in
            [(0, 16, true), (4, 16, true), (100, 16, false), (800, 1024, true)]
        {
            let actual =
                filter(0..10_000, width).difference(&filter(differing..10_000 + differing, width));
            let expected = ((0..differing).collect(), (10_000..10_000 + differing).collect());
            assert_eq!(
                actual.map(|diff| (tokens(diff.ours), tokens(diff.theirs))),
                fits.then_some(expected)
            );
        }
    }
}
