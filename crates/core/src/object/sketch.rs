//! Estimates how many different items there were, in at most 16 KiB: HyperLogLog (Flajolet et al., 2007) with the
//! estimator of Ertl (2017). The standard error is 0.81 %.
//!
//! Replicas compare encodings, so the hash is fixed, and equal sketches have equal bytes.

use std::cmp::Reverse;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const HIGHEST_RANK: u8 = (u64::BITS - INDEX_BITS + 1) as u8;
/// The size of a register's index and rank in a sparse sketch.
const PAIR: usize = 3;
/// Sorting fewer ranks than this is cheaper than a pass over all registers.
const SORTED: usize = 1024;

/// For each register, the highest rank of its items. A sketch lists the registers in use for as long as that is shorter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sketch(Bytes);

impl Sketch {
    pub fn of<T: AsRef<[u8]>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::with(items.into_iter().map(|item| {
            let hash = xxh3_64(item.as_ref());
            let rank = (hash >> INDEX_BITS).trailing_zeros().min(u32::from(HIGHEST_RANK) - 1) + 1;
            (hash as u16 % REGISTERS as u16, rank as u8)
        }))
    }

    /// The sketch with this encoding, if it is one.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let sketch = Self(bytes);
        let fits = |(index, rank)| usize::from(index) < REGISTERS && rank <= HIGHEST_RANK;
        (sketch.used().all(fits) && Self::with(sketch.used()) == sketch).then_some(sketch)
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The sketch of the items of both.
    pub fn union(&self, other: &Self) -> Self {
        Self::with(self.used().chain(other.used()))
    }

    pub fn estimate(&self) -> u64 {
        let mut counts = [0.0; HIGHEST_RANK as usize + 1];
        for (_, rank) in self.used() {
            counts[usize::from(rank)] += 1.0;
        }
        let (all, used) = (REGISTERS as f64, counts.iter().sum::<f64>());
        if self.0.is_empty() {
            return 0;
        }
        let ranked = counts[1..].iter().rev().fold(0.0, |sum: f64, count| sum.midpoint(*count));
        let sum = ranked + all * sigma(1.0 - used / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }

    /// The registers in use, with their ranks.
    fn used(&self) -> impl Iterator<Item = (u16, u8)> {
        let (dense, sparse) =
            self.0.split_at(if self.0.len() == REGISTERS { REGISTERS } else { 0 });
        let listed =
            sparse.chunks_exact(PAIR).map(|it| (u16::from_be_bytes([it[0], it[1]]), it[2]));
        (0..).zip(dense.iter().copied()).chain(listed).filter(|(_, rank)| *rank > 0)
    }

    fn with(mut ranks: impl Iterator<Item = (u16, u8)>) -> Self {
        let mut first: Vec<_> = ranks.by_ref().take(SORTED).collect();
        if first.len() < SORTED {
            first.sort_unstable_by_key(|&(index, rank)| (index, Reverse(rank)));
            first.dedup_by_key(|(index, _)| *index);
            return Self::sparse(first.into_iter());
        }
        let mut dense = vec![0; REGISTERS];
        for (index, rank) in first.into_iter().chain(ranks) {
            dense[usize::from(index)] = rank.max(dense[usize::from(index)]);
        }
        let dense = Self(dense.into());
        if dense.used().count() * PAIR >= REGISTERS {
            return dense;
        }
        Self::sparse(dense.used())
    }

    fn sparse(used: impl Iterator<Item = (u16, u8)>) -> Self {
        Self(used.flat_map(|(index, rank)| [(index >> 8) as u8, index as u8, rank]).collect())
    }
}

/// Ertl's correction for the share of registers that are unused.
fn sigma(unused: f64) -> f64 {
    let (mut power, mut weight, mut sum) = (unused, 1.0, unused);
    while power > f64::EPSILON {
        power *= power;
        sum += power * weight;
        weight *= 2.0;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(items: std::ops::Range<u64>) -> Sketch {
        Sketch::of(items.map(u64::to_be_bytes))
    }

    #[test]
    fn few_items_are_counted_exactly_and_many_within_three_standard_errors() {
        for count in 0..20 {
            assert_eq!(of(0..count).estimate(), count);
        }
        for count in [1_000, 7_000, 50_000, 400_000] {
            let error = of(0..count).estimate().abs_diff(count) as f64 / count as f64;
            assert!(error < 3.0 * 0.0081, "{count}: {error}");
        }
    }

    #[test]
    fn a_union_is_the_sketch_of_all_items() {
        assert_eq!(of(0..60).union(&of(40..100)), of(0..100));
        assert_eq!(of(0..5_000).union(&of(4_000..9_000)), of(0..9_000));
    }

    #[test]
    fn only_the_canonical_encoding_is_decoded() {
        for sketch in [of(0..0), of(0..9), of(0..9_000)] {
            assert_eq!(Sketch::decode(sketch.0.clone()), Some(sketch));
        }
        let wrong: [&[u8]; 5] = [&[0], &[0, 1, 0], &[64, 0, 1], &[0, 0, 52], &[0, 2, 1, 0, 1, 1]];
        for bytes in wrong {
            assert_eq!(Sketch::decode(Bytes::from_static(bytes)), None, "{bytes:?}");
        }
    }
}
