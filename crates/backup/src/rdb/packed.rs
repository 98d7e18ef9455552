//! Small collections, which servers keep in one string: listpacks, and the forms that came before them.

use super::error::Why;

/// Receives the items of a collection one by one.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Vec<u8>);

fn or_damaged(read: Option<()>) -> Result<(), Why> {
    read.ok_or(Why::Damaged("a small collection is not well formed"))
}

fn number<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn byte(rest: &mut &[u8]) -> Option<u8> {
    rest.split_off_first().copied()
}

/// A number of three bytes, with its sign.
fn of_three([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

fn text(number: impl Into<i64>) -> Vec<u8> {
    number.into().to_string().into_bytes()
}

/// The items of a listpack.
pub(super) fn listpack(packed: &[u8], sink: Sink<'_>) -> Result<(), Why> {
    or_damaged(of_listpack(packed, sink))
}

fn of_listpack(mut rest: &[u8], sink: Sink<'_>) -> Option<()> {
    // Its size, and the number of items if that is below 65,535.
    rest.split_off(..6)?;
    loop {
        let before = rest.len();
        let first = byte(&mut rest)?;
        let item = match first {
            0..0x80 => text(first),
            0x80..0xC0 => rest.split_off(..usize::from(first & 0x3F))?.to_vec(),
            0xC0..0xE0 => {
                let raw = i16::from(first & 0x1F) << 8 | i16::from(byte(&mut rest)?);
                text(if raw < 1 << 12 { raw } else { raw - (1 << 13) })
            }
            0xE0..0xF0 => {
                let length = usize::from(first & 0x0F) << 8 | usize::from(byte(&mut rest)?);
                rest.split_off(..length)?.to_vec()
            }
            0xF0 => {
                let length = u32::from_le_bytes(number(&mut rest)?);
                rest.split_off(..length as usize)?.to_vec()
            }
            0xF1 => text(i16::from_le_bytes(number(&mut rest)?)),
            0xF2 => text(of_three(number(&mut rest)?)),
            0xF3 => text(i32::from_le_bytes(number(&mut rest)?)),
            0xF4 => text(i64::from_le_bytes(number(&mut rest)?)),
            0xFF => return rest.is_empty().then_some(()),
            _ => return None,
        };
        sink(item);
        let size = before - rest.len();
        skip_size(&mut rest, size)?;
    }
}

/// Skips the size that follows an item for reading backwards: seven bits in each byte, the highest first.
///
/// Servers before Redis 8.8 and Valkey 9.1 write 16,383 and 2,097,151 with a leading zero, so the width is read from the
/// bytes, and not computed.
fn skip_size(rest: &mut &[u8], size: usize) -> Option<()> {
    let mut read = usize::from(byte(rest)?);
    while read < size {
        read = read << 7 | usize::from(byte(rest)?.checked_sub(0x80)?);
    }
    (read == size).then_some(())
}

/// The items of a ziplist, which servers before Redis 7 wrote.
pub(super) fn ziplist(packed: &[u8], sink: Sink<'_>) -> Result<(), Why> {
    or_damaged(of_ziplist(packed, sink))
}

fn of_ziplist(mut rest: &[u8], sink: Sink<'_>) -> Option<()> {
    // Its size, the place of the last item, and the number of items.
    rest.split_off(..10)?;
    loop {
        // The size of the item before, for reading backwards.
        match byte(&mut rest)? {
            0xFF => return Some(()),
            0xFE => drop(rest.split_off(..4)?),
            _ => {}
        }
        let first = byte(&mut rest)?;
        let length = match first {
            0..0x40 => usize::from(first),
            0x40..0x80 => usize::from(first & 0x3F) << 8 | usize::from(byte(&mut rest)?),
            0x80..0xC0 => u32::from_be_bytes(number(&mut rest)?) as usize,
            _ => {
                sink(match first {
                    0xC0 => text(i16::from_le_bytes(number(&mut rest)?)),
                    0xD0 => text(i32::from_le_bytes(number(&mut rest)?)),
                    0xE0 => text(i64::from_le_bytes(number(&mut rest)?)),
                    0xF0 => text(of_three(number(&mut rest)?)),
                    0xFE => text(i8::from_le_bytes(number(&mut rest)?)),
                    0xF1..=0xFD => text((first & 0x0F) - 1),
                    _ => return None,
                });
                continue;
            }
        };
        sink(rest.split_off(..length)?.to_vec());
    }
}

/// The members of a set of whole numbers.
pub(super) fn intset(packed: &[u8], sink: Sink<'_>) -> Result<(), Why> {
    let mut rest = packed;
    let mut members = || {
        let width = u32::from_le_bytes(number(&mut rest)?);
        let count = u32::from_le_bytes(number(&mut rest)?);
        let mut member = || {
            Some(match width {
                2 => text(i16::from_le_bytes(number(&mut rest)?)),
                4 => text(i32::from_le_bytes(number(&mut rest)?)),
                8 => text(i64::from_le_bytes(number(&mut rest)?)),
                _ => return None,
            })
        };
        (0..count).try_for_each(|_| member().map(&mut *sink))
    };
    or_damaged(members())
}
