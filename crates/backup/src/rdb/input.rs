//! The primitives of an RDB file: lengths and strings.

use std::io::Read;

use super::error::{RdbError, RdbErrorKind};

/// The maximum memory reserved for a string before its bytes have been read.
const MAX_PREALLOC_BYTES: u64 = 64 << 10;

/// The memory limit for one value. A larger value couldn't be stored, since no node allows a request more
/// memory.
pub(crate) const MAX_VALUE_BYTES: u64 = 256 << 20;
/// The memory that a string uses in addition to its bytes.
const STRING_OVERHEAD: u64 = 64;

/// LZF's maximum compression ratio: three bytes expand to at most 264.
const MAX_LZF_RATIO: u64 = 88;

/// The bit-reversed CRC-64/REDIS polynomial.
const POLYNOMIAL: u64 = 0x95AC_9329_AC4B_C9B5;
const CRC_TABLE: [u64; 256] = crc_table();

const fn crc_table() -> [u64; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = (byte as u64, 0);
        while bit < 8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ POLYNOMIAL } else { crc >> 1 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

/// Computes the CRC-64 of `bytes`.
pub(super) fn crc64(bytes: &[u8]) -> u64 {
    update_crc(0, bytes)
}

fn update_crc(crc: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(crc, |crc, byte| CRC_TABLE[usize::from(crc as u8 ^ byte)] ^ crc >> 8)
}

/// A decoded length prefix.
enum Length {
    Plain(u64),
    /// The string has a special encoding: an integer or LZF.
    Encoded(u8),
}

/// A reader that tracks its offset and checksum.
pub(super) struct Input<R> {
    source: R,
    offset: u64,
    checksum: u64,
    /// The current value's remaining memory budget, or `None` once it is exceeded.
    budget: Option<u64>,
}

impl<R: Read> Input<R> {
    pub(super) const fn new(source: R) -> Self {
        Self { source, offset: 0, checksum: 0, budget: Some(MAX_VALUE_BYTES) }
    }

    /// Resets the budget for the next key and value.
    pub(super) const fn reset_budget(&mut self) {
        self.budget = Some(MAX_VALUE_BYTES);
    }

    /// Whether the current value has exceeded its budget. Its strings are then skipped, and returned empty.
    pub(super) const fn is_over_budget(&self) -> bool {
        self.budget.is_none()
    }

    /// Charges a string to the budget. Returns `false` if the budget is exceeded.
    pub(super) fn charge(&mut self, length: u64) -> bool {
        let cost = length.saturating_add(STRING_OVERHEAD);
        self.budget = self.budget.and_then(|remaining| remaining.checked_sub(cost));
        self.budget.is_some()
    }

    pub(super) const fn error(&self, reason: RdbErrorKind) -> RdbError {
        RdbError { offset: self.offset, reason }
    }

    /// The checksum of all bytes read so far.
    pub(super) const fn checksum(&self) -> u64 {
        self.checksum
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbErrorKind> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.advance(&bytes);
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, RdbErrorKind> {
        self.array().map(|[byte]| byte)
    }

    /// Reads exactly `count` bytes.
    pub(super) fn bytes(&mut self, count: u64) -> Result<Vec<u8>, RdbErrorKind> {
        let mut bytes = Vec::with_capacity(count.min(MAX_PREALLOC_BYTES) as usize);
        self.source.by_ref().take(count).read_to_end(&mut bytes)?;
        self.advance(&bytes);
        if (bytes.len() as u64) < count { Err(RdbErrorKind::Truncated) } else { Ok(bytes) }
    }

    /// Reads `count` bytes, or fewer at the end of the source.
    pub(super) fn read_up_to(&mut self, count: u64) -> Result<Vec<u8>, RdbErrorKind> {
        let mut bytes = Vec::new();
        self.source.by_ref().take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn skip(&mut self, mut count: u64) -> Result<(), RdbErrorKind> {
        while count > 0 {
            count -= self.bytes(count.min(MAX_PREALLOC_BYTES))?.len() as u64;
        }
        Ok(())
    }

    fn advance(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.checksum = update_crc(self.checksum, bytes);
    }

    fn length(&mut self) -> Result<Length, RdbErrorKind> {
        let first = self.byte()?;
        Ok(match first {
            0..0x40 => Length::Plain(first.into()),
            0x40..0x80 => Length::Plain(u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0x82..0xC0 => return Err(RdbErrorKind::Damaged("there is no valid length")),
            0xC0.. => Length::Encoded(first & 0x3F),
        })
    }

    /// Reads a length-encoded integer.
    pub(super) fn count(&mut self) -> Result<u64, RdbErrorKind> {
        match self.length()? {
            Length::Plain(count) => Ok(count),
            Length::Encoded(_) => Err(RdbErrorKind::Damaged("there is no valid number")),
        }
    }

    pub(super) fn string(&mut self) -> Result<Vec<u8>, RdbErrorKind> {
        let number = match self.length()? {
            Length::Plain(count) if self.charge(count) => return self.bytes(count),
            Length::Plain(count) => return self.skip(count).map(|()| Vec::new()),
            Length::Encoded(0) => i8::from_le_bytes(self.array()?).into(),
            Length::Encoded(1) => i16::from_le_bytes(self.array()?).into(),
            Length::Encoded(2) => i32::from_le_bytes(self.array()?),
            Length::Encoded(3) => {
                let (packed_len, raw_len) = (self.count()?, self.count()?);
                if raw_len / MAX_LZF_RATIO > packed_len {
                    return Err(RdbErrorKind::Damaged("a string can't be unpacked"));
                }
                if !self.charge(packed_len.max(raw_len)) {
                    return self.skip(packed_len).map(|()| Vec::new());
                }
                let packed = self.bytes(packed_len)?;
                return decompress_lzf(&packed, raw_len)
                    .ok_or(RdbErrorKind::Damaged("a string can't be unpacked"));
            }
            Length::Encoded(_) => return Err(RdbErrorKind::Damaged("there is no valid string")),
        };
        self.charge(0);
        Ok(number.to_string().into_bytes())
    }
}

/// Decompresses LZF, which consists of literal runs and back-references.
fn decompress_lzf(mut packed: &[u8], length: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(first) = packed.split_off_first() {
        if *first < 32 {
            bytes.extend_from_slice(packed.split_off(..=usize::from(*first))?);
        } else {
            let mut count = usize::from(first >> 5) + 2;
            if count == 9 {
                count += usize::from(*packed.split_off_first()?);
            }
            let distance = usize::from(first & 0x1F) << 8 | usize::from(*packed.split_off_first()?);
            let from = bytes.len().checked_sub(distance + 1)?;
            // Copy byte by byte, since the reference may overlap its own output.
            for i in from..from + count {
                bytes.push(bytes[i]);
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
    fn checksum_matches_crc64_redis() {
        // The check value of CRC-64/REDIS in the catalogue of CRC algorithms.
        assert_eq!(crc64(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
    }

    #[test]
    fn lzf_reference_may_overlap_output() {
        assert_eq!(decompress_lzf(&[0, b'a', 0x80, 0], 7).as_deref(), Some(&b"aaaaaaa"[..]));
        assert_eq!(
            decompress_lzf(&[0, b'a', 0xE0, 1, 0], 11).as_deref(),
            Some(&b"aaaaaaaaaaa"[..])
        );
        for (packed, length) in [(&[0, b'a', 0x80, 1][..], 7), (&[1, b'a'], 2), (&[0, b'a'], 2)] {
            assert_eq!(decompress_lzf(packed, length), None, "{packed:?}");
        }
    }
}
