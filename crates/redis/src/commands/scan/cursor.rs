//! `SCAN` cursors. They are below 2^53, because clients store them in a native number type, which may be a
//! signed integer or a double.
//!
//! Starting with the most significant bit, a cursor consists of a set format bit, the first 40 bits of a
//! token, and a 12-bit checksum. Earlier versions use the first 64 bits of a token instead. These legacy
//! cursors are still accepted, so that a scan can continue on an upgraded node, though one in 2^24 is
//! mistaken for the new format.

/// The number of leading token bits in a cursor.
const GROUP_BITS: u32 = 40;
const CHECK_BITS: u32 = 12;
/// Distinguishes new cursors from old ones.
const FORMAT_BIT: u64 = 1 << (GROUP_BITS + CHECK_BITS);

/// The group of a token, given its upper half. Keys with the same leading bits form a group, which is never
/// split between two batches.
pub(super) const fn group(high_bits: u64) -> u64 {
    high_bits >> (64 - GROUP_BITS)
}

/// The start of a batch: the upper half of the first token that it may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor(u64);

impl Cursor {
    /// Where a scan begins.
    pub(super) const START: Self = Self(0);

    /// The position before all keys of `group`.
    pub(super) const fn before(group: u64) -> Self {
        Self(group << (64 - GROUP_BITS))
    }

    /// Decodes a cursor sent by a client.
    pub(super) const fn decode(number: u64) -> Self {
        let group = (number & (FORMAT_BIT - 1)) >> CHECK_BITS;
        let cursor = Self::before(group);
        if cursor.encode() == number { cursor } else { Self(number) }
    }

    /// Encodes the cursor for a client.
    pub(super) const fn encode(self) -> u64 {
        let group = group(self.0);
        FORMAT_BIT | group << CHECK_BITS | checksum(group)
    }

    pub(super) const fn high_bits(self) -> u64 {
        self.0
    }
}

/// A checksum. Any function that mixes all bits will do.
const fn checksum(group: u64) -> u64 {
    (group ^ 0x5ca0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - CHECK_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_fits_in_double() {
        for group in [0, 1, 2, 0x12_3456_789a, (1 << GROUP_BITS) - 1] {
            let cursor = Cursor::before(group);
            let encoded = cursor.encode();
            assert!(encoded > 0 && encoded < 1 << 53, "{encoded}");
            assert_eq!(Cursor::decode(encoded), cursor);
        }
    }

    #[test]
    fn legacy_cursors_are_accepted() {
        for number in
            [0, 1, 5, 1 << 44, FORMAT_BIT, FORMAT_BIT + 12_345, 1 << 53, 1 << 63, u64::MAX]
        {
            assert_eq!(Cursor::decode(number).high_bits(), number);
        }
    }
}
