//! The smallest parts of an RDB file: lengths and strings.

use std::io::Read;

use super::error::{RdbError, Why};

/// Memory that is reserved for a string before its bytes have been read.
const RESERVED: u64 = 64 << 10;

/// The most memory for one value. No node grants a request more, so a larger value could not be stored.
pub(crate) const MAX_VALUE_BYTES: u64 = 256 << 20;
/// The memory that a string takes beside its bytes.
const STRING_OVERHEAD: u64 = 64;

/// Three bytes of LZF repeat at most 264.
const MAX_LZF_RATIO: u64 = 88;

/// The polynomial of the checksum (CRC-64/REDIS), bits reversed.
const POLYNOMIAL: u64 = 0x95AC_9329_AC4B_C9B5;
const SUMS: [u64; 256] = sums();

const fn sums() -> [u64; 256] {
    let mut sums = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let (mut sum, mut bit) = (byte as u64, 0);
        while bit < 8 {
            sum = if sum & 1 == 1 { sum >> 1 ^ POLYNOMIAL } else { sum >> 1 };
            bit += 1;
        }
        sums[byte] = sum;
        byte += 1;
    }
    sums
}

/// The checksum of bytes.
pub(super) fn sum_of(bytes: &[u8]) -> u64 {
    add(0, bytes)
}

fn add(sum: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(sum, |sum, byte| SUMS[usize::from(sum as u8 ^ byte)] ^ sum >> 8)
}

/// What stands where a length does.
enum Length {
    Of(u64),
    /// The string is written in a shorter way.
    Short(u8),
}

/// Reads a source, and sums it up.
pub(super) struct Input<R> {
    source: R,
    at: u64,
    sum: u64,
    /// The memory that the current value may still take; none once it is too large.
    budget: Option<u64>,
}

impl<R: Read> Input<R> {
    pub(super) const fn new(source: R) -> Self {
        Self { source, at: 0, sum: 0, budget: Some(MAX_VALUE_BYTES) }
    }

    /// Renews the budget, for the next key and its value.
    pub(super) const fn begin_value(&mut self) {
        self.budget = Some(MAX_VALUE_BYTES);
    }

    /// Whether the current value has exceeded its budget. Its strings are then skipped, and returned empty.
    pub(super) const fn is_over_budget(&self) -> bool {
        self.budget.is_none()
    }

    /// Takes the memory for a string from the budget. False if there is not enough.
    pub(super) fn charge(&mut self, length: u64) -> bool {
        let cost = length.saturating_add(STRING_OVERHEAD);
        self.budget = self.budget.and_then(|left| left.checked_sub(cost));
        self.budget.is_some()
    }

    pub(super) const fn error(&self, why: Why) -> RdbError {
        RdbError { at: self.at, why }
    }

    /// The checksum of all that was read.
    pub(super) const fn sum(&self) -> u64 {
        self.sum
    }

    pub(super) fn exact<const N: usize>(&mut self) -> Result<[u8; N], Why> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.pass(&bytes);
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Why> {
        self.exact().map(|[byte]| byte)
    }

    /// So many bytes.
    pub(super) fn bytes(&mut self, count: u64) -> Result<Vec<u8>, Why> {
        let mut bytes = Vec::with_capacity(count.min(RESERVED) as usize);
        self.source.by_ref().take(count).read_to_end(&mut bytes)?;
        self.pass(&bytes);
        if (bytes.len() as u64) < count { Err(Why::EndsEarly) } else { Ok(bytes) }
    }

    /// The next bytes, or fewer at the end of the source.
    pub(super) fn up_to(&mut self, count: u64) -> Result<Vec<u8>, Why> {
        let mut bytes = Vec::new();
        self.source.by_ref().take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn skip(&mut self, mut count: u64) -> Result<(), Why> {
        while count > 0 {
            count -= self.bytes(count.min(RESERVED))?.len() as u64;
        }
        Ok(())
    }

    fn pass(&mut self, bytes: &[u8]) {
        self.at += bytes.len() as u64;
        self.sum = add(self.sum, bytes);
    }

    fn length(&mut self) -> Result<Length, Why> {
        let first = self.byte()?;
        Ok(match first {
            0..0x40 => Length::Of(first.into()),
            0x40..0x80 => Length::Of(u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Of(u32::from_be_bytes(self.exact()?).into()),
            0x81 => Length::Of(u64::from_be_bytes(self.exact()?)),
            0x82..0xC0 => return Err(Why::Damaged("there is no valid length")),
            0xC0.. => Length::Short(first & 0x3F),
        })
    }

    /// A number that is written as a length.
    pub(super) fn count(&mut self) -> Result<u64, Why> {
        match self.length()? {
            Length::Of(count) => Ok(count),
            Length::Short(_) => Err(Why::Damaged("there is no valid number")),
        }
    }

    pub(super) fn string(&mut self) -> Result<Vec<u8>, Why> {
        let number = match self.length()? {
            Length::Of(count) if self.charge(count) => return self.bytes(count),
            Length::Of(count) => return self.skip(count).map(|()| Vec::new()),
            Length::Short(0) => i8::from_le_bytes(self.exact()?).into(),
            Length::Short(1) => i16::from_le_bytes(self.exact()?).into(),
            Length::Short(2) => i32::from_le_bytes(self.exact()?),
            Length::Short(3) => {
                let (packed, whole) = (self.count()?, self.count()?);
                if whole / MAX_LZF_RATIO > packed {
                    return Err(Why::Damaged("a string can't be unpacked"));
                }
                if !self.charge(packed.max(whole)) {
                    return self.skip(packed).map(|()| Vec::new());
                }
                let packed = self.bytes(packed)?;
                return unpacked(&packed, whole).ok_or(Why::Damaged("a string can't be unpacked"));
            }
            Length::Short(_) => return Err(Why::Damaged("there is no valid string")),
        };
        self.charge(0);
        Ok(number.to_string().into_bytes())
    }
}

/// Unpacks LZF: bytes as they are, and references to what came before.
fn unpacked(mut packed: &[u8], length: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(first) = packed.split_off_first() {
        if *first < 32 {
            bytes.extend_from_slice(packed.split_off(..=usize::from(*first))?);
        } else {
            let mut count = usize::from(first >> 5) + 2;
            if count == 9 {
                count += usize::from(*packed.split_off_first()?);
            }
            let back = usize::from(first & 0x1F) << 8 | usize::from(*packed.split_off_first()?);
            let from = bytes.len().checked_sub(back + 1)?;
            // It may reach into what it adds.
            for at in from..from + count {
                bytes.push(bytes[at]);
            }
        }
        if bytes.len() as u64 > length {
            return None;
        }
    }
    (bytes.len() as u64 == length).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_servers() {
        // The check value of CRC-64/REDIS in the catalogue of CRC algorithms.
        assert_eq!(sum_of(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
    }

    #[test]
    fn a_reference_may_reach_into_what_it_adds() {
        assert_eq!(unpacked(&[0, b'a', 0x80, 0], 7).as_deref(), Some(&b"aaaaaaa"[..]));
        assert_eq!(unpacked(&[0, b'a', 0xE0, 1, 0], 11).as_deref(), Some(&b"aaaaaaaaaaa"[..]));
        for (packed, length) in [(&[0, b'a', 0x80, 1][..], 7), (&[1, b'a'], 2), (&[0, b'a'], 2)] {
            assert_eq!(unpacked(packed, length), None, "{packed:?}");
        }
    }
}
