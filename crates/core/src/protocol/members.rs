//! Questions to a replica's index of a collection, and its answers (rule 26, indexes).
//!
//! An answer has a [`Filter`] of all members. Two filters show exactly which members differ between two replicas, however
//! many are equal. It is an invertible Bloom lookup table (Eppstein et al., "What's the Difference?", SIGCOMM 2011).

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_128;

use crate::object::Container;
use crate::time::Stamp;
use crate::types::{Rank, ScoreRange};

/// The most members in one answer.
pub const MAX_RANKED: u32 = 8192;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexQuery {
    pub container: Container,
    /// The floor of the head that the reader has seen.
    pub floor: Stamp,
    /// The width of the filter: a power of two, at most [`Filter::MAX_WIDTH`].
    pub width: u32,
    /// For a sorted set, the members to return, and how many at most.
    pub range: Option<(ScoreRange, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexAnswer {
    /// The replica has indexed some more members. The reader asks again.
    Building,
    /// The reader must list the members: the index has no room for them, for example.
    Unavailable,
    Ready(IndexPage),
}

/// A replica's members at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexPage {
    pub count: u64,
    pub filter: Filter,
    pub members: Vec<Rank>,
}

/// One state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// The lower half of the row's token.
    pub token: u64,
    /// A hash of the row.
    pub hash: u64,
}

impl Item {
    /// The item's checksum, and the bits that choose its cells.
    fn hashes(self) -> (u32, u128) {
        let bits = xxh3_128([self.token.to_le_bytes(), self.hash.to_le_bytes()].as_flattened());
        ((bits >> 96) as u32, bits)
    }
}

/// The sum of some items. With only one of them, it can be read back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cell {
    item: Item,
    check: u32,
    count: i32,
}

impl Cell {
    const BYTES: usize = 24;

    const fn add(&mut self, other: Self, sign: i32) {
        self.item = Item {
            token: self.item.token ^ other.item.token,
            hash: self.item.hash ^ other.item.hash,
        };
        self.check ^= other.check;
        self.count = self.count.wrapping_add(other.count.wrapping_mul(sign));
    }
}

/// Each item is in one cell of each row. Two filters can be compared if they differ in up to about twice as many items as a
/// row has cells.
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
    /// The memory of the widest filter.
    pub const MAX_BYTES: usize = Self::ROWS * Self::MAX_WIDTH as usize * Cell::BYTES;

    pub fn new(width: u32) -> Self {
        Self(vec![Cell::default(); Self::ROWS * width as usize].into())
    }

    const fn width(&self) -> usize {
        self.0.len() / Self::ROWS
    }

    /// Adds an item, or removes it if `sign` is -1. Returns its cells.
    pub fn add(&mut self, item: Item, sign: i32) -> [usize; Self::ROWS] {
        let ((check, bits), width) = (item.hashes(), self.width());
        std::array::from_fn(|row| {
            let place = row * width + (bits >> (32 * row)) as usize % width;
            self.0[place].add(Cell { item, check, count: 1 }, sign);
            place
        })
    }

    /// The same items in a narrower filter.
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

    /// None if the filters are too narrow for their difference.
    pub fn difference(&self, other: &Self) -> Option<Difference> {
        let (mut rest, mut found) = (self.clone(), Difference::default());
        rest.0.iter_mut().zip(&other.0).for_each(|(ours, theirs)| ours.add(*theirs, -1));
        let mut places: Vec<usize> = (0..rest.0.len()).collect();
        // Each item empties a cell for good, unless a peer has sent nonsense.
        while let Some(place) =
            places.pop().filter(|_| found.ours.len() + found.theirs.len() < self.0.len())
        {
            let Cell { item, check, count } = rest.0[place];
            if count.unsigned_abs() == 1 && check == item.hashes().0 {
                if count > 0 { &mut found.ours } else { &mut found.theirs }.push(item);
                places.extend(rest.add(item, -count));
            }
        }
        let is_whole =
            self.width() == other.width() && rest.0.iter().all(|cell| *cell == Cell::default());
        is_whole.then_some(found)
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.0.len() * Cell::BYTES);
        for cell in &self.0 {
            out.put_u64(cell.item.token);
            out.put_u64(cell.item.hash);
            out.put_u32(cell.check);
            out.put_i32(cell.count);
        }
        out.into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let cell = |mut bytes: &[u8]| {
            let item = Item { token: bytes.get_u64(), hash: bytes.get_u64() };
            Cell { item, check: bytes.get_u32(), count: bytes.get_i32() }
        };
        let is_whole = !bytes.is_empty() && bytes.len().is_multiple_of(Self::ROWS * Cell::BYTES);
        is_whole.then(|| Self(bytes.chunks(Cell::BYTES).map(cell).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(tokens: std::ops::Range<u64>, width: u32) -> Filter {
        let mut filter = Filter::new(Filter::MAX_WIDTH);
        for token in tokens {
            filter.add(Item { token, hash: !token }, 1);
        }
        Filter::decode(&filter.folded(width).encode()).expect("a filter")
    }

    #[test]
    fn filters_show_their_exact_difference_or_nothing() {
        let tokens = |items: Vec<Item>| {
            let mut tokens: Vec<u64> = items.iter().map(|item| item.token).collect();
            tokens.sort_unstable();
            tokens
        };
        for (differing, width, fits) in
            [(0, 16, true), (4, 16, true), (100, 16, false), (800, 1024, true)]
        {
            let found =
                filter(0..10_000, width).difference(&filter(differing..10_000 + differing, width));
            let expected = ((0..differing).collect(), (10_000..10_000 + differing).collect());
            assert_eq!(
                found.map(|it| (tokens(it.ours), tokens(it.theirs))),
                fits.then_some(expected)
            );
        }
    }
}
