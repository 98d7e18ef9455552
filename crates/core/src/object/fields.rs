//! Encoding primitives for numbers, bytes, names, vectors and values. Each has one canonical form.

use bytes::{Buf, BufMut, Bytes};

use super::name::{NameError, ObjectKey};
use super::state::{Metadata, Value};
use crate::identity::ActorId;
use crate::time::WallTime;
use crate::version::{Entries, VersionVector};

/// An error decoding a state from its canonical encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
// With a one-byte tag, each copy of a result would straddle the tag and stall the CPU, making decoding 50 %
// slower.
#[repr(u64)]
pub enum DecodeError {
    /// The input ended unexpectedly.
    #[error("the encoded object is cut off")]
    Truncated,
    /// In a format that this version does not know.
    #[error("the object has format {0}, which this version does not know")]
    UnknownFormat(u8),
    /// The input is malformed or not canonical.
    #[error("the encoded object is damaged: {0}")]
    NotCanonical(&'static str),
    #[error("the name is damaged: {0}")]
    Name(#[from] NameError),
}

#[inline]
pub(crate) fn put_number(out: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

#[inline]
pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.put_slice(bytes);
}

pub(crate) fn put_name(out: &mut impl BufMut, key: &ObjectKey) {
    let (first, second) = key.encoded_parts();
    put_bytes(out, first);
    put_bytes(out, second);
}

pub(crate) fn put_vector(out: &mut impl BufMut, vector: &VersionVector) {
    put_number(out, vector.len() as u64);
    for &(actor, counter) in vector.entries() {
        out.put_u64(actor.get());
        put_number(out, counter);
    }
}

/// Decodes the varint at the start of `bytes`. Returns its value and encoded length.
#[inline]
fn decode_varint(bytes: &[u8]) -> Result<(u64, usize), DecodeError> {
    const MAX_LEN: usize = 10;
    let mut number = 0;
    for (index, &byte) in bytes.iter().take(MAX_LEN).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte >= 0x80 {
            continue;
        }
        return match (index + 1, byte) {
            (2.., 0) => Err(DecodeError::NotCanonical("a number is not in its shortest form")),
            (MAX_LEN, 2..) => Err(DecodeError::NotCanonical("a number is too large")),
            (len, _) => Ok((number, len)),
        };
    }
    let too_long = DecodeError::NotCanonical("a number is too long");
    Err(if bytes.len() < MAX_LEN { DecodeError::Truncated } else { too_long })
}

/// Removes a LEB128 number from the front of `bytes`. Returns `None` if it is truncated or not canonical.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some((*byte).into());
    }
    let (number, len) = decode_varint(bytes).ok()?;
    *bytes = &bytes[len..];
    Some(number)
}

/// Reads typed values from the front of a contiguous buffer, without copying.
#[derive(Debug)]
pub(crate) struct Reader<B = Bytes>(B);

impl<B: Buf> Reader<B> {
    pub(crate) fn new(bytes: B) -> Self {
        Self(bytes)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, DecodeError> {
        self.0.try_get_u8().map_err(|_| DecodeError::Truncated)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, DecodeError> {
        self.byte()?.try_into().map_err(|_| DecodeError::NotCanonical("a flag is neither 0 nor 1"))
    }

    /// Skips the next byte if it is `tag`, and returns whether it was.
    #[inline]
    pub(crate) fn skip_tag(&mut self, tag: u8) -> bool {
        let is_next = self.0.chunk().first() == Some(&tag);
        self.0.advance(is_next.into());
        is_next
    }

    pub(crate) fn fixed_u32(&mut self) -> Result<u32, DecodeError> {
        self.0.try_get_u32().map_err(|_| DecodeError::Truncated)
    }

    #[inline]
    pub(crate) fn fixed_u64(&mut self) -> Result<u64, DecodeError> {
        self.0.try_get_u64().map_err(|_| DecodeError::Truncated)
    }

    #[expect(clippy::inline_always, reason = "a call costs more than decoding a one-byte number")]
    #[inline(always)]
    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        let (number, len) = match self.0.chunk() {
            &[byte, ..] if byte < 0x80 => (byte.into(), 1),
            bytes => decode_varint(bytes)?,
        };
        self.0.advance(len);
        Ok(number)
    }

    /// Reads the number of items that follow, each of at least `min_item_len` bytes. The count is checked
    /// against the remaining bytes, so that it never causes an allocation larger than the input.
    #[expect(clippy::inline_always, reason = "a call costs more than decoding a one-byte number")]
    #[inline(always)]
    pub(crate) fn count(&mut self, min_item_len: usize) -> Result<usize, DecodeError> {
        let count = self.number()?;
        if count.saturating_mul(min_item_len as u64) > self.0.remaining() as u64 {
            return Err(DecodeError::Truncated);
        }
        Ok(count as usize)
    }

    #[inline]
    pub(crate) fn expiry(&mut self) -> Result<Option<WallTime>, DecodeError> {
        Ok(self.number()?.checked_sub(1).map(WallTime::from_millis))
    }

    /// Skips a length-prefixed field.
    #[inline]
    fn skip(&mut self) -> Result<(), DecodeError> {
        let len = self.count(1)?;
        self.0.advance(len);
        Ok(())
    }

    #[inline]
    pub(crate) fn end(self) -> Result<(), DecodeError> {
        if self.0.has_remaining() {
            Err(DecodeError::NotCanonical("bytes are left over"))
        } else {
            Ok(())
        }
    }

    #[expect(clippy::inline_always, reason = "returning a vector costs as much as decoding it")]
    #[inline(always)]
    pub(crate) fn vector(&mut self) -> Result<VersionVector, DecodeError> {
        let count = self.count(9)?;
        let (mut entries, mut last) = (Entries::with_capacity(count), None);
        for _ in 0..count {
            let entry = (ActorId::new(self.fixed_u64()?), self.number()?);
            if entry.1 == 0 || last.replace(entry.0) >= Some(entry.0) {
                return Err(DecodeError::NotCanonical("a version vector is out of order"));
            }
            entries.push(entry);
        }
        Ok(VersionVector::from_sorted(entries))
    }
}

impl Reader {
    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.count(1)?;
        Ok(if len == 0 { Bytes::new() } else { self.0.split_to(len) })
    }

    /// Reads an object's name.
    pub(crate) fn name(&mut self) -> Result<ObjectKey, DecodeError> {
        Ok(ObjectKey::from_encoded_parts(self.bytes()?, self.bytes()?)?)
    }

    /// The remaining bytes.
    pub(crate) fn rest(self) -> Bytes {
        self.0
    }
}

/// Zero-copy reads from a slice, which is faster to advance than [`Bytes`]. The reader's remaining input must
/// be a suffix of `encoded`.
impl Reader<&[u8]> {
    /// Reads a length-prefixed field as a zero-copy slice of `encoded`.
    #[inline]
    pub(super) fn bytes_of(&mut self, encoded: &Bytes) -> Result<Bytes, DecodeError> {
        let len = self.count(1)?;
        if len == 0 {
            return Ok(Bytes::new());
        }
        let start = encoded.len() - self.0.len();
        self.0.advance(len);
        Ok(encoded.slice(start..start + len))
    }

    #[inline]
    pub(super) fn skip_fixed(&mut self, len: usize) -> Result<(), DecodeError> {
        self.0 = self.0.get(len..).ok_or(DecodeError::Truncated)?;
        Ok(())
    }

    /// Skips two numbers. Usually one look at 16 bytes finds the end of the second.
    #[inline]
    pub(super) fn skip_two_numbers(&mut self) -> Result<(), DecodeError> {
        const HIGH_BITS: u128 = u128::from_le_bytes([0x80; 16]);
        let word = self.0.first_chunk().map_or(u128::MAX, |bytes| u128::from_le_bytes(*bytes));
        let ends = !word & HIGH_BITS;
        let later_ends = ends & ends.wrapping_sub(1);
        if later_ends == 0 {
            self.number()?;
            return self.number().map(drop);
        }
        self.skip_fixed(later_ends.trailing_zeros() as usize / 8 + 1)
    }

    /// The remaining bytes.
    pub(super) fn rest_of(self, encoded: &Bytes) -> Bytes {
        encoded.slice(encoded.len() - self.0.len()..)
    }
}

#[inline]
pub(crate) fn put_expiry(out: &mut impl BufMut, expires_at: Option<WallTime>) {
    put_number(out, expires_at.map_or(0, |at| at.as_millis().saturating_add(1)));
}

pub(super) fn put_value(out: &mut impl BufMut, value: &Value) {
    put_expiry(out, value.metadata.expires_at);
    put_bytes(out, &value.metadata.content_type);
    put_number(out, value.metadata.user.len() as u64);
    for (name, text) in &value.metadata.user {
        put_bytes(out, name);
        put_bytes(out, text);
    }
    put_bytes(out, &value.bytes);
}

#[expect(clippy::inline_always, reason = "returning a value costs as much as decoding it")]
#[inline(always)]
pub(super) fn read_value(
    reader: &mut Reader<&[u8]>,
    encoded: &Bytes,
) -> Result<Value, DecodeError> {
    let expires_at = reader.expiry()?;
    let content_type = reader.bytes_of(encoded)?;
    let count = reader.count(2)?;
    let user = if count == 0 { Vec::new() } else { read_user_metadata(reader, encoded, count)? };
    let bytes = reader.bytes_of(encoded)?;
    Ok(Value { bytes, metadata: Metadata { content_type, user, expires_at } })
}

fn read_user_metadata(
    reader: &mut Reader<&[u8]>,
    encoded: &Bytes,
    count: usize,
) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
    let mut user: Vec<(Bytes, Bytes)> = Vec::with_capacity(count);
    for _ in 0..count {
        let entry = (reader.bytes_of(encoded)?, reader.bytes_of(encoded)?);
        if user.last().is_some_and(|last| last.0 >= entry.0) {
            return Err(DecodeError::NotCanonical("metadata is out of order"));
        }
        user.push(entry);
    }
    Ok(user)
}

pub(super) fn skip_value(reader: &mut Reader<impl Buf>) -> Result<(), DecodeError> {
    // The expiry and the content type.
    reader.number()?;
    reader.skip()?;
    for _ in 0..reader.count(2)? {
        reader.skip()?;
        reader.skip()?;
    }
    // The value's bytes.
    reader.skip()
}
