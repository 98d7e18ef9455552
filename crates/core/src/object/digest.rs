//! The digest of a state, by which replicas find out whether they have the same one (rules 10 and 12).
//!
//! ```text
//! digest = BLAKE3(the canonical encoding, with XXH3-128(bytes) for each value's bytes), cut to 128 bits
//! ```
//!
//! The dots are covered by the cryptographic hash, and a dot names one value for ever (rule 1, actor ids).
//! So two different states never have the same digest, whatever clients write. The values' own hash only
//! serves to find an error, one dot with two values. It is ten times as fast as BLAKE3.

use std::fmt;

use xxhash_rust::xxh3::xxh3_128;

use super::name::ObjectKey;
use super::strong::StrongState;

/// A 128-bit digest of a state's canonical encoding: equal digests mean equal states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectDigest([u8; 16]);

impl ObjectDigest {
    /// The digest of a canonical encoding. If the bytes are not one, BLAKE3 covers them all.
    pub fn of_encoded(encoded: &[u8]) -> Self {
        let hash = match condensed(encoded) {
            Some(condensed) => blake3::hash(&condensed),
            None => blake3::hash(encoded),
        };
        let mut digest = [0; 16];
        digest.copy_from_slice(&hash.as_bytes()[..16]);
        Self(digest)
    }

    /// The digest of data that follows from this state and `part`.
    pub(super) fn of_part(&self, part: &[u8]) -> Self {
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

/// BLAKE3 over both parts of a name, each after its length, and then `rest`. With a key, this is a MAC.
pub(crate) fn hash_with_name(
    key: Option<&[u8; 32]>,
    name: &ObjectKey,
    rest: &[u8],
) -> blake3::Hash {
    let hash = |input: &[u8]| match key {
        Some(key) => blake3::keyed_hash(key, input),
        None => blake3::hash(input),
    };
    let (first, second) = name.spelling();
    let [first_len, second_len] = [first, second].map(|part| (part.len() as u64).to_be_bytes());
    let parts: [&[u8]; 5] = [&first_len, first, &second_len, second, rest];
    // For a short input, a `Hasher` costs as much again as the hash itself.
    let (mut input, mut len) = ([0; 128], 0);
    for part in parts {
        let Some(room) = input.get_mut(len..len + part.len()) else { return hash(&parts.concat()) };
        room.copy_from_slice(part);
        len += part.len();
    }
    hash(&input[..len])
}

/// An encoding in which hashes replace the bytes of values. None if its structure is wrong, or that of a strong key.
fn condensed(encoded: &[u8]) -> Option<Vec<u8>> {
    if StrongState::is_encoded(encoded) {
        return None;
    }
    let mut walk = Walk { rest: encoded };
    // Everything but the bytes of values is copied. `from` starts where the next copy does.
    let mut from = encoded;
    let mut out = Vec::with_capacity(256);
    walk.skip(2)?;
    for _ in 0..walk.number()? {
        walk.skip(8)?;
        walk.number()?;
    }
    for _ in 0..walk.number()? {
        walk.skip(8)?;
        walk.number()?;
        walk.skip(8)?;
        if walk.skip(1)? == [0] {
            continue;
        }
        walk.number()?;
        walk.text()?;
        for _ in 0..walk.number()? {
            walk.text()?;
            walk.text()?;
        }
        let len = walk.number()?;
        out.extend_from_slice(&from[..from.len() - walk.rest.len()]);
        let bytes = walk.skip(len)?;
        out.extend_from_slice(&xxh3_128(bytes).to_be_bytes());
        from = walk.rest;
    }
    out.extend_from_slice(from);
    Some(out)
}

/// Steps through an encoding ([`super::codec`]) without decoding it.
struct Walk<'a> {
    rest: &'a [u8],
}

impl<'a> Walk<'a> {
    fn skip(&mut self, len: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(usize::try_from(len).ok()?)?;
        self.rest = rest;
        Some(taken)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.rest.split_first()?;
            self.rest = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.skip(len)
    }
}

impl fmt::Display for ObjectDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ObjectDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectDigest({self})")
    }
}

#[cfg(test)]
mod tests;
