//! Cursors of `SCAN`: numbers below 2^53, because clients store them in their language's type for
//! numbers, be it a signed integer or a double.
//!
//! From the highest bit, a cursor has a 1, the first 40 bits of a token, and 12 bits that check them.
//! Nodes of earlier versions send the first 64 bits of a token unchanged, and a scan that began there
//! can continue here. One in 2^24 of those old cursors is mistaken for a new one.

/// How many of a token's first bits a cursor has.
const GROUP_BITS: u32 = 40;
const CHECK_BITS: u32 = 12;
/// Distinguishes new cursors from old ones.
const MARK: u64 = 1 << (GROUP_BITS + CHECK_BITS);

/// The first bits of a token whose upper half is `upper`. Keys with the same first bits are one
/// group, which is never split between two pieces.
pub(super) const fn group(upper: u64) -> u64 {
    upper >> (64 - GROUP_BITS)
}

/// Where a piece begins: the upper half of the first token that may be in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor(u64);

impl Cursor {
    /// Where a scan begins.
    pub(super) const START: Self = Self(0);

    /// Before all keys of a group.
    pub(super) const fn before(group: u64) -> Self {
        Self(group << (64 - GROUP_BITS))
    }

    /// Parses a number from a client.
    pub(super) const fn read(number: u64) -> Self {
        let group = (number & (MARK - 1)) >> CHECK_BITS;
        let cursor = Self::before(group);
        if cursor.written() == number { cursor } else { Self(number) }
    }

    /// The number for a client.
    pub(super) const fn written(self) -> u64 {
        let group = group(self.0);
        MARK | group << CHECK_BITS | check(group)
    }

    pub(super) const fn upper(self) -> u64 {
        self.0
    }
}

/// A checksum. Any function that mixes all bits will do.
const fn check(group: u64) -> u64 {
    (group ^ 0x5ca0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - CHECK_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again_and_fits_into_a_double() {
        for group in [0, 1, 2, 0x12_3456_789a, (1 << GROUP_BITS) - 1] {
            let cursor = Cursor::before(group);
            let written = cursor.written();
            assert!(written > 0 && written < 1 << 53, "{written}");
            assert_eq!(Cursor::read(written), cursor);
        }
    }

    #[test]
    fn cursors_of_earlier_versions_are_taken_as_they_are() {
        for number in [0, 1, 5, 1 << 44, MARK, MARK + 12_345, 1 << 53, 1 << 63, u64::MAX] {
            assert_eq!(Cursor::read(number).upper(), number);
        }
    }
}
