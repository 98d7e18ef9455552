//! The key under which a store keeps an object.
//!
//! ```text
//! key = token (16 bytes) bucket length (2 bytes) bucket key          if that is short enough
//!     | token (16 bytes) ff ff BLAKE3(bucket length, bucket, key)    otherwise
//! ```
//!
//! It begins with the token, so a partition is a single range, whatever Q is.

use std::fmt;

use bytes::Bytes;

use super::{DecodeError, ObjectKey};
use crate::token::Token;

const TOKEN: usize = 16;
const HEAD: usize = TOKEN + 2;
const HASHED: [u8; 2] = [0xff; 2];

/// The key of an object in a store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreKey(Bytes);

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreKey(")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(")")
    }
}

impl StoreKey {
    /// The longest key, in bytes.
    pub const MAX_LEN: usize = 2048;

    pub fn of(key: &ObjectKey) -> Self {
        key.store_key().clone()
    }

    /// The key for a token and a [spelling](ObjectKey::spelling).
    pub(super) fn new(token: Token, first: &[u8], second: &[u8]) -> Self {
        let mut head = [0; HEAD];
        head[..TOKEN].copy_from_slice(&token.to_be_bytes());
        let len = HEAD + first.len() + second.len();
        if len > Self::MAX_LEN {
            head[TOKEN..].copy_from_slice(&HASHED);
            let mut hasher = blake3::Hasher::new();
            hasher.update(&(first.len() as u64).to_be_bytes()).update(first).update(second);
            return Self([&head[..], hasher.finalize().as_bytes()].concat().into());
        }
        head[TOKEN..].copy_from_slice(&(first.len() as u16).to_be_bytes());
        let mut out = Vec::with_capacity(len);
        out.extend_from_slice(&head);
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

    /// A copy to keep. The key itself may share the memory of a whole message.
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
        self.0.get(TOKEN..HEAD) == Some(&HASHED)
    }

    /// The [spelling](ObjectKey::spelling) of the object's name, unless the key has only its hash.
    #[inline]
    pub(crate) fn spelling(&self) -> Result<Option<(Bytes, Bytes)>, DecodeError> {
        let Some(&[.., high, low]) = self.0.first_chunk::<HEAD>() else {
            return Err(DecodeError::Truncated);
        };
        if [high, low] == HASHED {
            return Ok(None);
        }
        let end = HEAD + usize::from(u16::from_be_bytes([high, low]));
        if end > self.0.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(Some((self.0.slice(HEAD..end), self.0.slice(end..))))
    }
}
