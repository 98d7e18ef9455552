//! A Bloom filter over a table's keys (Bloom, 1970).
//!
//! Each key sets a few bits, chosen by its hash. If any of them is unset, the key is absent. The false
//! positive rate is about 0.15%. It adds up over the tables that a lookup passes, of which level 0 alone may have ten.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const BITS_PER_KEY: u64 = 14;
/// Part of the format, unlike the size of a filter.
const PROBES: u64 = 7;

pub(super) struct Filter {
    bits: Bytes,
}

/// Derives all of a key's bit positions from one hash (Kirsch and Mitzenmacher, 2006).
fn probes(hash: u64, bits: u64) -> impl Iterator<Item = (usize, u8)> {
    let step = hash.rotate_left(32) | 1;
    (0..PROBES).map(move |probe| {
        let bit = hash.wrapping_add(probe.wrapping_mul(step)) % bits;
        ((bit / 8) as usize, 1 << (bit % 8))
    })
}

pub(super) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

impl Filter {
    pub(super) fn build(hashes: &[u64]) -> Vec<u8> {
        let mut bits = vec![0; (hashes.len() as u64 * BITS_PER_KEY).div_ceil(8) as usize];
        let count = 8 * bits.len() as u64;
        for hash in hashes {
            probes(*hash, count).for_each(|(byte, bit)| bits[byte] |= bit);
        }
        bits
    }

    pub(super) const fn from_bytes(bits: Bytes) -> Self {
        Self { bits }
    }

    /// Too low for the tables of releases up to 0.3.0, which have ten bits per key.
    pub(super) fn key_count(&self) -> u64 {
        8 * self.bits.len() as u64 / BITS_PER_KEY
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let bits = 8 * self.bits.len() as u64;
        bits == 0 || probes(hash(key), bits).all(|(byte, bit)| self.bits[byte] & bit != 0)
    }
}
