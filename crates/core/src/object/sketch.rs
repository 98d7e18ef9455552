//! Estimates the number of distinct items in at most 16 KiB: HyperLogLog (Flajolet et al., 2007) with the
//! estimator of Ertl (2017). The standard error is 0.81 %.
//!
//! Replicas compare encodings, so the hash is fixed, and equal sketches have equal bytes.

use std::cmp::Reverse;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const MAX_RANK: u8 = (u64::BITS - INDEX_BITS + 1) as u8;
/// The size of a register's index and rank in a sparse sketch.
const SPARSE_ENTRY_LEN: usize = 3;
/// Sorting fewer ranks than this is cheaper than a pass over all registers.
const SORT_THRESHOLD: usize = 1024;

/// A HyperLogLog sketch, which holds the highest rank seen in each register. Stored sparsely while that takes
/// less space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sketch(Bytes);

impl Sketch {
    pub fn of<T: AsRef<[u8]>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::from_ranks(items.into_iter().map(|item| {
            let hash = xxh3_64(item.as_ref());
            let rank = (hash >> INDEX_BITS).trailing_zeros().min(u32::from(MAX_RANK) - 1) + 1;
            (hash as u16 % REGISTERS as u16, rank as u8)
        }))
    }

    /// Returns `None` unless `bytes` is a canonical encoding.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let sketch = Self(bytes);
        let is_valid = |(index, rank)| usize::from(index) < REGISTERS && rank <= MAX_RANK;
        (sketch.used_registers().all(is_valid)
            && Self::from_ranks(sketch.used_registers()) == sketch)
            .then_some(sketch)
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The sketch of the union of both item sets.
    pub fn union(&self, other: &Self) -> Self {
        Self::from_ranks(self.used_registers().chain(other.used_registers()))
    }

    pub fn estimate(&self) -> u64 {
        let mut counts = [0.0; MAX_RANK as usize + 1];
        for (_, rank) in self.used_registers() {
            counts[usize::from(rank)] += 1.0;
        }
        let (total, used) = (REGISTERS as f64, counts.iter().sum::<f64>());
        if self.0.is_empty() {
            return 0;
        }
        let weighted_sum =
            counts[1..].iter().rev().fold(0.0, |sum: f64, count| sum.midpoint(*count));
        let sum = weighted_sum + total * sigma(1.0 - used / total);
        (total * total / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }

    /// The registers in use, with their ranks.
    fn used_registers(&self) -> impl Iterator<Item = (u16, u8)> {
        let (dense, sparse) =
            self.0.split_at(if self.0.len() == REGISTERS { REGISTERS } else { 0 });
        let sparse_entries = sparse
            .chunks_exact(SPARSE_ENTRY_LEN)
            .map(|entry| (u16::from_be_bytes([entry[0], entry[1]]), entry[2]));
        (0..).zip(dense.iter().copied()).chain(sparse_entries).filter(|(_, rank)| *rank > 0)
    }

    fn from_ranks(mut ranks: impl Iterator<Item = (u16, u8)>) -> Self {
        let mut prefix: Vec<_> = ranks.by_ref().take(SORT_THRESHOLD).collect();
        if prefix.len() < SORT_THRESHOLD {
            prefix.sort_unstable_by_key(|&(index, rank)| (index, Reverse(rank)));
            prefix.dedup_by_key(|(index, _)| *index);
            return Self::sparse(prefix.into_iter());
        }
        let mut dense = vec![0; REGISTERS];
        for (index, rank) in prefix.into_iter().chain(ranks) {
            dense[usize::from(index)] = rank.max(dense[usize::from(index)]);
        }
        let dense = Self(dense.into());
        if dense.used_registers().count() * SPARSE_ENTRY_LEN >= REGISTERS {
            return dense;
        }
        Self::sparse(dense.used_registers())
    }

    fn sparse(registers: impl Iterator<Item = (u16, u8)>) -> Self {
        Self(registers.flat_map(|(index, rank)| [(index >> 8) as u8, index as u8, rank]).collect())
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

    fn sketch_of(items: std::ops::Range<u64>) -> Sketch {
        Sketch::of(items.map(u64::to_be_bytes))
    }

    #[test]
    fn estimate_is_within_error_bounds() {
        for count in 0..20 {
            assert_eq!(sketch_of(0..count).estimate(), count);
        }
        for count in [1_000, 7_000, 50_000, 400_000] {
            let error = sketch_of(0..count).estimate().abs_diff(count) as f64 / count as f64;
            assert!(error < 3.0 * 0.0081, "{count}: {error}");
        }
    }

    #[test]
    fn union_equals_sketch_of_all_items() {
        assert_eq!(sketch_of(0..60).union(&sketch_of(40..100)), sketch_of(0..100));
        assert_eq!(sketch_of(0..5_000).union(&sketch_of(4_000..9_000)), sketch_of(0..9_000));
    }

    #[test]
    fn decodes_only_canonical_encoding() {
        for sketch in [sketch_of(0..0), sketch_of(0..9), sketch_of(0..9_000)] {
            assert_eq!(Sketch::decode(sketch.0.clone()), Some(sketch));
        }
        let invalid: [&[u8]; 5] = [&[0], &[0, 1, 0], &[64, 0, 1], &[0, 0, 52], &[0, 2, 1, 0, 1, 1]];
        for bytes in invalid {
            assert_eq!(Sketch::decode(Bytes::from_static(bytes)), None, "{bytes:?}");
        }
    }
}
