//! The format in which a store keeps objects.
//!
//! ```text
//! key   = token (16 bytes) bucket length (2 bytes) bucket key          if that is short enough
//!       | token (16 bytes) ff ff BLAKE3(bucket length, bucket, key)    otherwise
//! value = encoded state                                                in the first case
//!       | bucket length, bucket, key length, key, encoded state        in the second
//! ```
//!
//! Keys begin with the token, so a partition is a single range, whatever Q is. The state is stored in the
//! form in which it was sent, so that no value has to be copied.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::object::ObjectKey;
use crate::object::fields::{DecodeError, Reader, put_name};
use crate::protocol::message::EncodedState;
use crate::protocol::store::{KeyRange, MAX_STORE_KEY};
use crate::token::{Partition, PartitionCount, Token};

const TOKEN: usize = 16;
const HASHED: u16 = u16::MAX;

/// The key of an object in a store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreKey(Bytes);

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreKey(")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(")")
    }
}

impl StoreKey {
    pub fn of(key: &ObjectKey) -> Self {
        let (bucket, name) = key.spelling();
        let len = TOKEN + 2 + bucket.len() + name.len();
        let mut out = Vec::with_capacity(len.min(MAX_STORE_KEY));
        out.extend_from_slice(&key.token().to_be_bytes());
        if len <= MAX_STORE_KEY {
            out.extend_from_slice(&(bucket.len() as u16).to_be_bytes());
            out.extend_from_slice(bucket);
            out.extend_from_slice(name);
        } else {
            out.extend_from_slice(&HASHED.to_be_bytes());
            let mut hasher = blake3::Hasher::new();
            hasher.update(&(bucket.len() as u64).to_be_bytes());
            hasher.update(bucket).update(name);
            out.extend_from_slice(hasher.finalize().as_bytes());
        }
        Self(out.into())
    }

    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The token at the beginning of the key.
    pub fn token(&self) -> Option<Token> {
        let (token, _) = self.as_bytes().split_first_chunk::<16>()?;
        Some(Token::new(u128::from_be_bytes(*token)))
    }

    /// The range of the objects from token `first` to token `last`, inclusive.
    pub fn range(first: Token, last: Token) -> KeyRange {
        KeyRange {
            from: Bytes::copy_from_slice(&first.to_be_bytes()),
            to: Bytes::copy_from_slice(&last.to_be_bytes()),
        }
    }

    /// The range of the objects in a partition, after a given one.
    pub fn range_after(
        partitions: PartitionCount,
        partition: Partition,
        after: Option<&Bytes>,
    ) -> KeyRange {
        let (first, last) = partitions.range_of(partition);
        let mut range = Self::range(first, last);
        if let Some(after) = after {
            range.from = range.from.max([&after[..], &[0]].concat().into());
        }
        range
    }

    /// The object's name, unless the key contains only its hash.
    pub(super) fn spelled(&self) -> Result<Option<ObjectKey>, DecodeError> {
        let rest = self.0.get(TOKEN..).ok_or(DecodeError::Truncated)?;
        let (length, _) = rest.split_first_chunk::<2>().ok_or(DecodeError::Truncated)?;
        let length = u16::from_be_bytes(*length);
        if length == HASHED {
            return Ok(None);
        }
        let start = TOKEN + 2;
        let end = start + usize::from(length);
        if end > self.0.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(Some(ObjectKey::spelled(self.0.slice(start..end), self.0.slice(end..))?))
    }
}

/// The value to store for an object.
pub fn encode_record(at: &StoreKey, key: &ObjectKey, state: &EncodedState) -> Bytes {
    if at.0[TOKEN..TOKEN + 2] != HASHED.to_be_bytes() {
        return state.as_bytes().clone();
    }
    let name_len = key.bucket().as_bytes().len() + key.key().as_bytes().len();
    let mut out = BytesMut::with_capacity(name_len + state.as_bytes().len() + 16);
    put_name(&mut out, key);
    out.put_slice(state.as_bytes());
    out.freeze()
}

/// The name and the state of a stored object.
pub fn decode_record(
    at: &StoreKey,
    value: &Bytes,
) -> Result<(ObjectKey, EncodedState), DecodeError> {
    if let Some(key) = at.spelled()? {
        return Ok((key, EncodedState::from_bytes(value.clone())));
    }
    let mut reader = Reader::new(value.clone());
    let key = reader.name()?;
    if StoreKey::of(&key) != *at {
        return Err(DecodeError::NotCanonical("a record under another object's key"));
    }
    Ok((key, EncodedState::from_bytes(reader.rest())))
}
