//! The digest that replicas use to compare states (rules 10 and 12).
//!
//! ```text
//! digest = BLAKE3(the canonical encoding, with XXH3-128(bytes) for each value's bytes), cut to 128 bits
//! ```
//!
//! The cryptographic hash covers the dots, and a dot identifies one value forever (rule 1, actor ids). So
//! clients can't craft two different states with the same digest. Hashing the values only serves to detect an
//! error (one dot with two values), so it uses XXH3, which is ten times as fast as BLAKE3.

use std::fmt;

use xxhash_rust::xxh3::xxh3_128;

use super::codec::{RENEWED_VALUE, TOMBSTONE};
use super::fields::take_varint;
use super::hex::Hex;
use super::name::ObjectKey;
use super::strong::StrongState;

/// A 128-bit digest of a state's canonical encoding: equal digests mean equal states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectDigest([u8; 16]);

impl ObjectDigest {
    /// Computes the digest of a canonical encoding. Malformed input is hashed entirely with BLAKE3.
    pub fn from_encoded(encoded: &[u8]) -> Self {
        let hash = match condense(encoded) {
            Some(condensed) => blake3::hash(&condensed),
            None => blake3::hash(encoded),
        };
        let mut digest = [0; 16];
        digest.copy_from_slice(&hash.as_bytes()[..16]);
        Self(digest)
    }

    /// Derives a digest for data that is determined by this state and `part`.
    pub(super) fn derive(&self, part: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0).update(part);
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Self(digest)
    }

    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

/// BLAKE3 over the two length-prefixed parts of `name`, followed by `rest`. With a key, this is a MAC.
pub(crate) fn hash_with_name(
    key: Option<&[u8; 32]>,
    name: &ObjectKey,
    rest: &[u8],
) -> blake3::Hash {
    let hash = |input: &[u8]| match key {
        Some(key) => blake3::keyed_hash(key, input),
        None => blake3::hash(input),
    };
    let (first, second) = name.encoded_parts();
    let [first_len, second_len] = [first, second].map(|part| (part.len() as u64).to_be_bytes());
    let parts: [&[u8]; 5] = [&first_len, first, &second_len, second, rest];
    // For a short input, using a `Hasher` would double the cost.
    let (mut input, mut len) = ([0; 128], 0);
    for part in parts {
        let Some(dest) = input.get_mut(len..len + part.len()) else { return hash(&parts.concat()) };
        dest.copy_from_slice(part);
        len += part.len();
    }
    hash(&input[..len])
}

/// Returns the encoding with each value's bytes replaced by their hash, or `None` if it is malformed or
/// belongs to a strong key.
fn condense(encoded: &[u8]) -> Option<Vec<u8>> {
    if StrongState::is_encoded(encoded) {
        return None;
    }
    let mut cursor = Cursor { rest: encoded };
    // Copy everything except the value bytes. `uncopied` is the input that has yet to be copied.
    let mut uncopied = encoded;
    let mut out = Vec::with_capacity(256);
    cursor.skip(2)?;
    for _ in 0..cursor.number()? {
        cursor.skip(8)?;
        cursor.number()?;
    }
    for _ in 0..cursor.number()? {
        cursor.skip(8)?;
        cursor.number()?;
        cursor.skip(8)?;
        match cursor.skip(1)? {
            [TOMBSTONE] => continue,
            [RENEWED_VALUE] => {
                cursor.skip(16)?;
            }
            _ => {}
        }
        cursor.number()?;
        cursor.text()?;
        for _ in 0..cursor.number()? {
            cursor.text()?;
            cursor.text()?;
        }
        let len = cursor.number()?;
        out.extend_from_slice(&uncopied[..uncopied.len() - cursor.rest.len()]);
        let bytes = cursor.skip(len)?;
        out.extend_from_slice(&xxh3_128(bytes).to_be_bytes());
        uncopied = cursor.rest;
    }
    out.extend_from_slice(uncopied);
    Some(out)
}

/// Steps through an encoding ([`super::codec`]) without decoding it.
struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    fn skip(&mut self, len: u64) -> Option<&'a [u8]> {
        let (skipped, rest) = self.rest.split_at_checked(usize::try_from(len).ok()?)?;
        self.rest = rest;
        Some(skipped)
    }

    fn number(&mut self) -> Option<u64> {
        take_varint(&mut self.rest)
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.skip(len)
    }
}

impl fmt::Display for ObjectDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Hex(&self.0))
    }
}

impl fmt::Debug for ObjectDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectDigest({self})")
    }
}

#[cfg(test)]
mod tests;
