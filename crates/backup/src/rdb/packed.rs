//! Small collections that servers pack into one string: listpacks and their predecessors.

use super::error::RdbErrorKind;

/// Receives the items of a collection one by one.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Vec<u8>);

fn or_damaged(result: Option<()>) -> Result<(), RdbErrorKind> {
    result.ok_or(RdbErrorKind::Damaged("a small collection is not well formed"))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn byte(rest: &mut &[u8]) -> Option<u8> {
    rest.split_off_first().copied()
}

/// Decodes a signed 24-bit little-endian integer.
fn from_i24([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

fn decimal(number: impl Into<i64>) -> Vec<u8> {
    number.into().to_string().into_bytes()
}

/// Passes each item of a listpack to `sink`.
pub(super) fn listpack(packed: &[u8], sink: Sink<'_>) -> Result<(), RdbErrorKind> {
    or_damaged(parse_listpack(packed, sink))
}

fn parse_listpack(mut rest: &[u8], sink: Sink<'_>) -> Option<()> {
    // Skip the header: the total size, and the item count if it is below 65,535.
    rest.split_off(..6)?;
    loop {
        let len_before = rest.len();
        let first = byte(&mut rest)?;
        let item = match first {
            0..0x80 => decimal(first),
            0x80..0xC0 => rest.split_off(..usize::from(first & 0x3F))?.to_vec(),
            0xC0..0xE0 => {
                let raw = i16::from(first & 0x1F) << 8 | i16::from(byte(&mut rest)?);
                decimal(if raw < 1 << 12 { raw } else { raw - (1 << 13) })
            }
            0xE0..0xF0 => {
                let length = usize::from(first & 0x0F) << 8 | usize::from(byte(&mut rest)?);
                rest.split_off(..length)?.to_vec()
            }
            0xF0 => {
                let length = u32::from_le_bytes(take(&mut rest)?);
                rest.split_off(..length as usize)?.to_vec()
            }
            0xF1 => decimal(i16::from_le_bytes(take(&mut rest)?)),
            0xF2 => decimal(from_i24(take(&mut rest)?)),
            0xF3 => decimal(i32::from_le_bytes(take(&mut rest)?)),
            0xF4 => decimal(i64::from_le_bytes(take(&mut rest)?)),
            0xFF => return rest.is_empty().then_some(()),
            _ => return None,
        };
        sink(item);
        let size = len_before - rest.len();
        skip_backlen(&mut rest, size)?;
    }
}

/// Skips the size that follows each item for backward traversal. It has seven bits per byte, most significant
/// first.
///
/// The width can't be computed from `size`, because servers before Redis 8.8 and Valkey 9.1 encode 16,383 and
/// 2,097,151 with a leading zero byte.
fn skip_backlen(rest: &mut &[u8], size: usize) -> Option<()> {
    let mut decoded = usize::from(byte(rest)?);
    while decoded < size {
        decoded = decoded << 7 | usize::from(byte(rest)?.checked_sub(0x80)?);
    }
    (decoded == size).then_some(())
}

/// Passes each item of a ziplist, the format before Redis 7, to `sink`.
pub(super) fn ziplist(packed: &[u8], sink: Sink<'_>) -> Result<(), RdbErrorKind> {
    or_damaged(parse_ziplist(packed, sink))
}

fn parse_ziplist(mut rest: &[u8], sink: Sink<'_>) -> Option<()> {
    // Skip the header: the total size, the last item's offset, and the item count.
    rest.split_off(..10)?;
    loop {
        // Skip the previous item's size, which is for backward traversal.
        match byte(&mut rest)? {
            0xFF => return Some(()),
            0xFE => drop(rest.split_off(..4)?),
            _ => {}
        }
        let first = byte(&mut rest)?;
        let length = match first {
            0..0x40 => usize::from(first),
            0x40..0x80 => usize::from(first & 0x3F) << 8 | usize::from(byte(&mut rest)?),
            0x80..0xC0 => u32::from_be_bytes(take(&mut rest)?) as usize,
            _ => {
                sink(match first {
                    0xC0 => decimal(i16::from_le_bytes(take(&mut rest)?)),
                    0xD0 => decimal(i32::from_le_bytes(take(&mut rest)?)),
                    0xE0 => decimal(i64::from_le_bytes(take(&mut rest)?)),
                    0xF0 => decimal(from_i24(take(&mut rest)?)),
                    0xFE => decimal(i8::from_le_bytes(take(&mut rest)?)),
                    0xF1..=0xFD => decimal((first & 0x0F) - 1),
                    _ => return None,
                });
                continue;
            }
        };
        sink(rest.split_off(..length)?.to_vec());
    }
}

/// Passes each member of an integer set to `sink`.
pub(super) fn intset(packed: &[u8], sink: Sink<'_>) -> Result<(), RdbErrorKind> {
    let mut rest = packed;
    let mut read_members = || {
        let width = u32::from_le_bytes(take(&mut rest)?);
        let count = u32::from_le_bytes(take(&mut rest)?);
        let mut read_member = || {
            Some(match width {
                2 => decimal(i16::from_le_bytes(take(&mut rest)?)),
                4 => decimal(i32::from_le_bytes(take(&mut rest)?)),
                8 => decimal(i64::from_le_bytes(take(&mut rest)?)),
                _ => return None,
            })
        };
        (0..count).try_for_each(|_| read_member().map(&mut *sink))
    };
    or_damaged(read_members())
}
