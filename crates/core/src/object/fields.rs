//! The fields that all encodings are made of: numbers, bytes, names, vectors and values. Each has one canonical form.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::name::{NameError, ObjectKey};
use super::state::{Metadata, Value};
use crate::identity::ActorId;
use crate::time::WallTime;
use crate::version::VersionVector;

/// Why bytes are not the canonical encoding of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
// Copies of a result would straddle a tag of one byte, and each would stall the processor: decoding would take half as
// long again.
#[repr(u64)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("the encoded object is cut off")]
    Truncated,
    /// In a format that this version does not know.
    #[error("the object has format {0}, which this version does not know")]
    UnknownFormat(u8),
    /// Bytes that no encoder writes.
    #[error("the encoded object is damaged: {0}")]
    NotCanonical(&'static str),
    #[error("the name is damaged: {0}")]
    Name(#[from] NameError),
}

pub(crate) fn put_number(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.put_slice(bytes);
}

pub(crate) fn put_name(out: &mut BytesMut, key: &ObjectKey) {
    let (first, second) = key.spelling();
    put_bytes(out, first);
    put_bytes(out, second);
}

pub(crate) fn put_vector(out: &mut BytesMut, vector: &VersionVector) {
    put_number(out, vector.len() as u64);
    for &(actor, counter) in vector.entries() {
        out.put_u64(actor.get());
        put_number(out, counter);
    }
}

/// Reads typed values from the front of a buffer, without copying.
#[derive(Debug)]
pub(crate) struct Reader<B = Bytes>(B);

impl<B: Buf> Reader<B> {
    pub(crate) fn new(bytes: B) -> Self {
        Self(bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, DecodeError> {
        self.0.try_get_u8().map_err(|_| DecodeError::Truncated)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, DecodeError> {
        self.byte()?.try_into().map_err(|_| DecodeError::NotCanonical("a flag is neither 0 nor 1"))
    }

    pub(crate) fn fixed(&mut self) -> Result<u64, DecodeError> {
        self.0.try_get_u64().map_err(|_| DecodeError::Truncated)
    }

    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7f);
            if shift == 63 && part > 1 {
                return Err(DecodeError::NotCanonical("a number is too large"));
            }
            number |= part << shift;
            if byte & 0x80 == 0 {
                if byte == 0 && shift > 0 {
                    return Err(DecodeError::NotCanonical("a number is not in its shortest form"));
                }
                return Ok(number);
            }
        }
        Err(DecodeError::NotCanonical("a number is too long"))
    }

    /// The number of items that follow, each of at least `least` bytes. It is checked against the remaining
    /// bytes, so that a declared length never causes an allocation larger than what was sent.
    pub(crate) fn count(&mut self, least: usize) -> Result<usize, DecodeError> {
        let count = self.number()?;
        if count > (self.0.remaining() / least) as u64 {
            return Err(DecodeError::Truncated);
        }
        Ok(count as usize)
    }

    /// Skips a text or bytes.
    fn skip(&mut self) -> Result<(), DecodeError> {
        let len = self.count(1)?;
        self.0.advance(len);
        Ok(())
    }

    pub(crate) fn end(self) -> Result<(), DecodeError> {
        if self.0.has_remaining() {
            Err(DecodeError::NotCanonical("bytes are left over"))
        } else {
            Ok(())
        }
    }

    pub(crate) fn vector(&mut self) -> Result<VersionVector, DecodeError> {
        let count = self.count(9)?;
        let mut entries: Vec<(ActorId, u64)> = Vec::with_capacity(count);
        for _ in 0..count {
            let entry = (ActorId::new(self.fixed()?), self.number()?);
            if entry.1 == 0 || entries.last().is_some_and(|last| last.0 >= entry.0) {
                return Err(DecodeError::NotCanonical("a version vector is out of order"));
            }
            entries.push(entry);
        }
        Ok(VersionVector::from_sorted(entries))
    }
}

impl Reader {
    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.count(1)?;
        Ok(self.0.split_to(len))
    }

    /// The name of an object.
    pub(crate) fn name(&mut self) -> Result<ObjectKey, DecodeError> {
        Ok(ObjectKey::spelled(self.bytes()?, self.bytes()?)?)
    }

    /// The remaining bytes.
    pub(crate) fn rest(self) -> Bytes {
        self.0
    }
}

pub(super) fn put_value(out: &mut BytesMut, value: &Value) {
    put_number(out, value.metadata.expires_at.map_or(0, |at| at.as_millis().saturating_add(1)));
    put_bytes(out, &value.metadata.content_type);
    put_number(out, value.metadata.user.len() as u64);
    for (name, text) in &value.metadata.user {
        put_bytes(out, name);
        put_bytes(out, text);
    }
    put_bytes(out, &value.bytes);
}

pub(super) fn take_value(reader: &mut Reader) -> Result<Value, DecodeError> {
    let expires_at = reader.number()?.checked_sub(1).map(WallTime::from_millis);
    let content_type = reader.bytes()?;
    let count = reader.count(2)?;
    let mut user: Vec<(Bytes, Bytes)> = Vec::with_capacity(count);
    for _ in 0..count {
        let entry = (reader.bytes()?, reader.bytes()?);
        if user.last().is_some_and(|last| last.0 >= entry.0) {
            return Err(DecodeError::NotCanonical("metadata is out of order"));
        }
        user.push(entry);
    }
    let bytes = reader.bytes()?;
    Ok(Value { bytes, metadata: Metadata { content_type, user, expires_at } })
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
