//! The storage key of an object.
//!
//! ```text
//! key = token (16 bytes) bucket length (2 bytes) bucket key          if that is short enough
//!     | token (16 bytes) ff ff BLAKE3(bucket length, bucket, key)    otherwise
//! ```
//!
//! The key begins with the token, so each partition is a contiguous range regardless of the partition count.

use std::fmt;

use bytes::Bytes;

use super::{DecodeError, Hex, ObjectKey};
use crate::token::Token;

const TOKEN_LEN: usize = 16;
const HEADER_LEN: usize = TOKEN_LEN + 2;
const HASHED_MARKER: [u8; 2] = [0xff; 2];
const FINGERPRINT_HASH_LEN: usize = 16;

/// The key of an object in a store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreKey(Bytes);

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreKey({})", Hex(&self.0))
    }
}

impl StoreKey {
    /// The maximum length in bytes.
    pub const MAX_LEN: usize = 2048;

    pub fn for_object(key: &ObjectKey) -> Self {
        key.store_key().clone()
    }

    /// Builds the key from a token and an [encoded name](ObjectKey::encoded_parts).
    pub(super) fn new(token: Token, first: &[u8], second: &[u8]) -> Self {
        let mut header = [0; HEADER_LEN];
        header[..TOKEN_LEN].copy_from_slice(&token.to_be_bytes());
        let len = HEADER_LEN + first.len() + second.len();
        if len > Self::MAX_LEN {
            header[TOKEN_LEN..].copy_from_slice(&HASHED_MARKER);
            let mut hasher = blake3::Hasher::new();
            hasher.update(&(first.len() as u64).to_be_bytes()).update(first).update(second);
            return Self([&header[..], hasher.finalize().as_bytes()].concat().into());
        }
        header[TOKEN_LEN..].copy_from_slice(&(first.len() as u16).to_be_bytes());
        let mut out = Vec::with_capacity(len);
        out.extend_from_slice(&header);
        out.extend_from_slice(first);
        out.extend_from_slice(second);
        Self(out.into_boxed_slice().into())
    }

    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// A short identifier: the token and a hash of the key. It is the same for a key and its placeholder.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let token = &self.0[..self.0.len().min(TOKEN_LEN)];
        if self.is_placeholder() {
            return [token, &self.0[HEADER_LEN..]].concat();
        }
        [token, &blake3::hash(&self.0).as_bytes()[..FINGERPRINT_HASH_LEN]].concat()
    }

    /// Stands for a key of which only the fingerprint is known. No object is stored under it.
    pub(crate) fn placeholder(fingerprint: &[u8]) -> Self {
        let (token, hash) = fingerprint.split_at(fingerprint.len().min(TOKEN_LEN));
        Self([token, &HASHED_MARKER, hash].concat().into())
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.is_hashed() && self.0.len() == HEADER_LEN + FINGERPRINT_HASH_LEN
    }

    /// Returns a copy for long-term storage. The original may keep a whole message in memory.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// The token at the beginning of the key.
    #[inline]
    pub fn token(&self) -> Option<Token> {
        Some(Token::new(u128::from_be_bytes(*self.0.first_chunk()?)))
    }

    /// Whether the key has only a hash of the object's name.
    #[inline]
    pub fn is_hashed(&self) -> bool {
        self.0.get(TOKEN_LEN..HEADER_LEN) == Some(&HASHED_MARKER)
    }

    /// The bucket of a stored key, unless that takes decoding: for a hashed key, a member or a later generation.
    pub(crate) fn plain_bucket(key: &[u8]) -> Option<&[u8]> {
        let (&[.., high, low], rest) = key.split_first_chunk::<HEADER_LEN>()?;
        rest.get(..usize::from(u16::from_be_bytes([high, low]))).filter(|name| !name.is_empty())
    }

    /// The object's [encoded name](ObjectKey::encoded_parts), or `None` if the key has only its hash.
    #[inline]
    pub(crate) fn encoded_parts(&self) -> Result<Option<(Bytes, Bytes)>, DecodeError> {
        let Some(&[.., high, low]) = self.0.first_chunk::<HEADER_LEN>() else {
            return Err(DecodeError::Truncated);
        };
        if [high, low] == HASHED_MARKER {
            return Ok(None);
        }
        let end = HEADER_LEN + usize::from(u16::from_be_bytes([high, low]));
        if end > self.0.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(Some((self.0.slice(HEADER_LEN..end), self.0.slice(end..))))
    }
}
