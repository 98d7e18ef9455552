//! The canonical encoding of a state: equal states have equal bytes, on every node.
//!
//! ```text
//! state   = format (1 byte, 1) rule (1 byte) vector siblings
//!         | format (1 byte, 3) rule (1 byte) vector siblings entries       if there are any entries
//! vector  = count, count × (actor: 8 bytes, counter)
//! sibling = actor: 8 bytes, counter, stamp: 8 bytes, content
//! content = 0 (a tombstone) | 1, value | 2, renewal, value
//! renewal = stamp: 8 bytes, actor: 8 bytes
//! value   = expiry (0 = none, else ms + 1), content type, count, count × (name, text), bytes
//! ```
//!
//! Numbers without a stated width are shortest-form LEB128. Strings and byte arrays are length-prefixed.
//! Decoding rejects anything non-canonical (wrong order, duplicates, overlong numbers, trailing bytes), so
//! that a digest of the bytes is a digest of the state.

use bytes::{Buf, BufMut, Bytes};

use super::entry::Entry;
use super::fields::{
    DecodeError, Reader, put_number, put_value, put_vector, read_value, skip_value,
};
use super::renewal::Renewal;
use super::state::{ConflictRule, Content, ObjectState, Sibling};
use super::strong::StrongState;
use crate::identity::ActorId;
use crate::time::Stamp;
use crate::version::Dot;

/// The format byte that begins every encoded state.
pub const FORMAT: u8 = 1;
/// The format byte of a state with entries.
const TYPED_FORMAT: u8 = 3;

pub(super) const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
/// Needs [`crate::feature::DataFormat::THIRD`].
pub(super) const RENEWED_VALUE: u8 = 2;

impl ObjectState {
    /// Encodes the state in its canonical form.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_size_hint());
        out.put_u8(if self.entries.is_empty() { FORMAT } else { TYPED_FORMAT });
        out.put_u8(match self.rule {
            ConflictRule::Siblings => 0,
            ConflictRule::LastWriteWins => 1,
        });
        put_vector(&mut out, &self.vector);
        put_number(&mut out, self.siblings.len() as u64);
        for sibling in &self.siblings {
            put_sibling(&mut out, sibling);
        }
        if !self.entries.is_empty() {
            put_number(&mut out, self.entries.len() as u64);
            self.entries.iter().for_each(|entry| entry.encode(&mut out));
        }
        out.into()
    }

    fn encoded_size_hint(&self) -> usize {
        let value_size = |sibling: &Sibling| match &sibling.content {
            Content::Value(value) => value.bytes.len() + value.metadata.content_type.len() + 64,
            Content::Tombstone => 32,
        };
        let entries = self.entries.iter().map(|entry| entry.cell.bytes() + 64).sum::<usize>();
        16 + self.vector.len() * 18 + entries + self.siblings.iter().map(value_size).sum::<usize>()
    }

    /// Decodes a canonical encoding without copying the values. A strong key is converted to an ordinary
    /// object ([`StrongState::as_object`]).
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        if StrongState::is_encoded(encoded) {
            return Ok(StrongState::decode(encoded)?.as_object());
        }
        let read_content =
            |reader: &mut Reader<&[u8]>| Ok(Content::Value(read_value(reader, encoded)?));
        let mut reader = Reader::new(&encoded[..]);
        let mut state = Self::decode_with(&mut reader, read_content)?;
        if encoded[0] == TYPED_FORMAT {
            state.read_entries(Reader::new(reader.rest_of(encoded)))?;
        } else {
            reader.end()?;
        }
        Ok(state)
    }

    fn read_entries(&mut self, mut reader: Reader) -> Result<(), DecodeError> {
        let count = reader.count(27)?;
        // A write adds an entry before it is encoded again.
        self.entries.reserve(count + 1);
        for _ in 0..count {
            let entry = Entry::decode(&mut reader)?;
            if self.entries.last().is_some_and(|last| last.dot >= entry.dot) {
                return Err(DecodeError::NotCanonical("entries are out of order"));
            }
            if entry.dot.counter == 0 || !self.vector.covers(entry.dot) {
                return Err(DecodeError::NotCanonical("an entry that its vector has not seen"));
            }
            self.entries.push(entry);
        }
        if self.entries.is_empty() {
            return Err(DecodeError::NotCanonical("a typed object without entries"));
        }
        reader.end()
    }

    /// Like [`Self::decode`] followed by [`Self::without_contents`], but skips the values. Fails for a typed
    /// object, whose versions alone don't determine a merge.
    pub fn decode_versions(encoded: &[u8]) -> Result<Self, DecodeError> {
        if StrongState::is_encoded(encoded) {
            let state = StrongState::decode(&Bytes::copy_from_slice(encoded))?;
            return Ok(state.as_object().without_contents());
        }
        let mut reader = Reader::new(encoded);
        let state = Self::decode_with(&mut reader, |reader| {
            skip_value(reader)?;
            Ok(Content::Tombstone)
        })?;
        reader.end()?;
        Ok(state)
    }

    /// Counts the distinct values in an encoded state, including expired ones.
    pub fn count_encoded_values(encoded: &[u8]) -> Result<u32, DecodeError> {
        if StrongState::is_encoded(encoded) {
            return StrongState::count_encoded_values(encoded);
        }
        let mut reader = Reader::new(encoded);
        let decode_and_count =
            || Ok(Self::decode(&Bytes::copy_from_slice(encoded))?.count_distinct_values());
        if reader.byte()? == TYPED_FORMAT {
            return decode_and_count();
        }
        skip_rule_and_vector(&mut reader)?;
        match reader.count(18)? {
            0 => Ok(0),
            // Most objects have one sibling. This case allocates nothing.
            1 => {
                // The expiry of a stripped value is encoded as 1.
                Ok(u32::from(skip_to_value(&mut reader)? && reader.number()? != 1))
            }
            _ => decode_and_count(),
        }
    }

    /// The length of the vector, if an encoded state is a single value without an expiry. This detects the
    /// common case without decoding.
    #[inline]
    pub fn permanent_vector_len(encoded: &[u8]) -> Result<Option<usize>, DecodeError> {
        if StrongState::is_encoded(encoded) {
            return Ok(StrongState::is_permanent(encoded)?.then_some(1));
        }
        let mut reader = Reader::new(encoded);
        if reader.byte()? != FORMAT {
            return Ok(None);
        }
        let vector_len = skip_rule_and_vector(&mut reader)?;
        if reader.count(18)? != 1 {
            return Ok(None);
        }
        Ok((skip_to_value(&mut reader)? && reader.number()? == 0).then_some(vector_len))
    }

    /// The number of entries in an encoded state's vector.
    pub fn encoded_vector_len(encoded: &[u8]) -> Result<usize, DecodeError> {
        if StrongState::is_encoded(encoded) {
            return Ok(1);
        }
        let mut reader = Reader::new(encoded);
        reader.byte()?;
        skip_rule_and_vector(&mut reader)
    }

    /// Whether an encoded state has entries.
    pub fn is_typed(encoded: &[u8]) -> bool {
        encoded.first() == Some(&TYPED_FORMAT)
    }

    fn decode_with<B: Buf>(
        reader: &mut Reader<B>,
        read_content: impl Fn(&mut Reader<B>) -> Result<Content, DecodeError>,
    ) -> Result<Self, DecodeError> {
        match reader.byte()? {
            FORMAT | TYPED_FORMAT => {}
            other => return Err(DecodeError::UnknownFormat(other)),
        }
        let rule = match reader.byte()? {
            0 => ConflictRule::Siblings,
            1 => ConflictRule::LastWriteWins,
            _ => return Err(DecodeError::NotCanonical("an unknown conflict rule")),
        };
        let vector = reader.vector()?;
        let count = reader.count(18)?;
        let mut siblings: Vec<Sibling> = Vec::with_capacity(count);
        for _ in 0..count {
            let sibling = read_sibling(reader, &read_content)?;
            if siblings.last().is_some_and(|last| last.dot >= sibling.dot) {
                return Err(DecodeError::NotCanonical("siblings are out of order"));
            }
            if sibling.dot.counter == 0 || !vector.covers(sibling.dot) {
                return Err(DecodeError::NotCanonical("a sibling that its vector has not seen"));
            }
            siblings.push(sibling);
        }
        if rule == ConflictRule::LastWriteWins && siblings.len() > 1 {
            return Err(DecodeError::NotCanonical("a last-write-wins object with siblings"));
        }
        Ok(Self { rule, siblings, vector, entries: Vec::new() })
    }
}

/// Skips the conflict rule and the version vector. Returns the vector's length.
#[inline]
fn skip_rule_and_vector(reader: &mut Reader<&[u8]>) -> Result<usize, DecodeError> {
    reader.byte()?;
    let length = reader.count(9)?;
    for _ in 0..length {
        reader.fixed_u64()?;
        reader.number()?;
    }
    Ok(length)
}

/// Skips the start of a sibling. Returns whether a value follows.
#[inline]
fn skip_to_value(reader: &mut Reader<&[u8]>) -> Result<bool, DecodeError> {
    reader.fixed_u64()?;
    reader.number()?;
    reader.fixed_u64()?;
    match reader.byte()? {
        RENEWED_VALUE => read_renewal(reader).map(|_| true),
        kind => Ok(kind == VALUE),
    }
}

fn read_renewal(reader: &mut Reader<impl Buf>) -> Result<Renewal, DecodeError> {
    let stamp = Stamp::from_bits(reader.fixed_u64()?);
    Ok(Renewal { stamp, actor: ActorId::new(reader.fixed_u64()?) })
}

fn put_sibling(out: &mut Vec<u8>, sibling: &Sibling) {
    out.put_u64(sibling.dot.actor.get());
    put_number(out, sibling.dot.counter);
    out.put_u64(sibling.stamp.to_bits());
    let Content::Value(value) = &sibling.content else {
        out.put_u8(TOMBSTONE);
        return;
    };
    if let Some(Renewal { stamp, actor }) = sibling.renewal {
        out.put_u8(RENEWED_VALUE);
        out.put_u64(stamp.to_bits());
        out.put_u64(actor.get());
    } else {
        out.put_u8(VALUE);
    }
    put_value(out, value);
}

fn read_sibling<B: Buf>(
    reader: &mut Reader<B>,
    read_content: impl Fn(&mut Reader<B>) -> Result<Content, DecodeError>,
) -> Result<Sibling, DecodeError> {
    let dot = Dot { actor: ActorId::new(reader.fixed_u64()?), counter: reader.number()? };
    let stamp = Stamp::from_bits(reader.fixed_u64()?);
    let kind = reader.byte()?;
    let renewal = if kind == RENEWED_VALUE { Some(read_renewal(reader)?) } else { None };
    let content = match kind {
        TOMBSTONE => Content::Tombstone,
        VALUE | RENEWED_VALUE => read_content(reader)?,
        _ => return Err(DecodeError::NotCanonical("an unknown kind of sibling")),
    };
    Ok(Sibling { dot, stamp, content, renewal })
}

#[cfg(test)]
mod tests;
