//! The storage format of hints.
//!
//! ```text
//! key   = token (16 bytes) owner (8 bytes) BLAKE3(bucket length, bucket, key), cut to 16 bytes
//! value = when stored (8 bytes, ms) bucket length, bucket, key length, key, state
//! ```
//!
//! Keys begin with the token, so the hints of a partition form a single range, and so do those of an
//! object.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::fields::{DecodeError, Reader, put_name};
use crate::object::{Hex, ObjectKey};
use crate::protocol::message::TokenRange;
use crate::protocol::store::KeyRange;
use crate::time::WallTime;

const KEY_LEN: usize = 16 + 8 + 16;

/// The key of a hint in a store. There is one for each owner and object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HintKey(Bytes);

impl fmt::Debug for HintKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HintKey({})", Hex(&self.0))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The primary for which the hint is kept.
    pub owner: NodeId,
    pub key: ObjectKey,
    /// The object's whole state.
    pub state: EncodedState,
    pub stored_at: WallTime,
}

impl HintKey {
    pub fn new(owner: NodeId, key: &ObjectKey) -> Self {
        let (bucket, name) = key.encoded_parts();
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(bucket.len() as u64).to_be_bytes()).update(bucket).update(name);
        let mut out = BytesMut::with_capacity(KEY_LEN);
        out.put_slice(&key.token().to_be_bytes());
        out.put_u64(owner.get());
        out.put_slice(&hasher.finalize().as_bytes()[..16]);
        Self(out.freeze())
    }

    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn owner(&self) -> Option<NodeId> {
        Some(NodeId::new(u64::from_be_bytes(self.0.get(16..24)?.try_into().ok()?)))
    }

    /// The key range of these tokens, starting after `after` if given.
    pub(super) fn range(tokens: TokenRange, after: Option<&Self>) -> KeyRange {
        let (first, last) = tokens;
        let from = match after {
            None => Bytes::copy_from_slice(&first.to_be_bytes()),
            Some(after) => [&after.0[..], &[0]].concat().into(),
        };
        KeyRange { from, to: Bytes::copy_from_slice(&last.to_be_bytes()) }
    }
}

/// Encodes a hint as a store value.
pub(super) fn encode(hint: &Hint) -> Bytes {
    let name_len = hint.key.bucket().as_bytes().len() + hint.key.key().as_bytes().len();
    let state = hint.state.as_bytes();
    let mut out = BytesMut::with_capacity(16 + name_len + state.len() + 16);
    out.put_u64(hint.stored_at.as_millis());
    put_name(&mut out, &hint.key);
    out.put_slice(state);
    out.freeze()
}

impl Hint {
    pub fn decode(hint_key: &HintKey, value: &Bytes) -> Result<Self, DecodeError> {
        let owner = hint_key.owner().ok_or(DecodeError::Truncated)?;
        let mut reader = Reader::new(value.clone());
        let stored_at = WallTime::from_millis(reader.fixed_u64()?);
        let key = reader.name()?;
        if HintKey::new(owner, &key) != *hint_key {
            return Err(DecodeError::NotCanonical("a hint under another hint's key"));
        }
        Ok(Self { owner, key, state: EncodedState::from_bytes(reader.rest()), stored_at })
    }
}
