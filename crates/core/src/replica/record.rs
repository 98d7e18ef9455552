//! The on-disk format of objects.
//!
//! ```text
//! value = encoded state                                            if the [`StoreKey`] contains the name
//!       | bucket length, bucket, key length, key, encoded state    if it has only a hash of the name
//! ```
//!
//! The state is stored in its wire encoding, which avoids copying values.

use bytes::{BufMut, Bytes, BytesMut};

use crate::encoded::EncodedState;
use crate::object::fields::{DecodeError, Reader, put_name};
use crate::object::{ObjectKey, StoreKey};
use crate::protocol::store::KeyRange;
use crate::token::{Partition, PartitionCount, Token};

impl StoreKey {
    /// The range of the objects from token `first` to token `last`, inclusive.
    pub fn range(first: Token, last: Token) -> KeyRange {
        KeyRange {
            from: Bytes::copy_from_slice(&first.to_be_bytes()),
            to: Bytes::copy_from_slice(&last.to_be_bytes()),
        }
    }

    /// The key range of a partition's objects, starting just past `after` if given.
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
    pub(super) fn object_key(&self) -> Result<Option<ObjectKey>, DecodeError> {
        let Some((first, second)) = self.encoded_parts()? else { return Ok(None) };
        Ok(Some(ObjectKey::from_encoded_parts(first, second)?))
    }

    /// The name of a row whose record may be lost. A long name is only in the record.
    pub(super) fn name_in(&self, record: Option<&Bytes>) -> Option<ObjectKey> {
        let decoded = record.and_then(|record| decode_record(self, record).ok());
        decoded.map(|(name, _)| name).or_else(|| self.object_key().ok()?)
    }
}

/// Encodes an object's on-disk record.
pub fn encode_record(store_key: &StoreKey, key: &ObjectKey, state: &EncodedState) -> Bytes {
    if !store_key.is_hashed() {
        return state.as_bytes().clone();
    }
    let name_len = key.bucket().as_bytes().len() + key.key().as_bytes().len();
    let mut out = BytesMut::with_capacity(name_len + state.as_bytes().len() + 16);
    put_name(&mut out, key);
    out.put_slice(state.as_bytes());
    out.freeze()
}

/// Decodes an on-disk record into the object's name and state.
pub fn decode_record(
    store_key: &StoreKey,
    value: &Bytes,
) -> Result<(ObjectKey, EncodedState), DecodeError> {
    if let Some(key) = store_key.object_key()? {
        return Ok((key, EncodedState::from_bytes(value.clone())));
    }
    let mut reader = Reader::new(value.clone());
    let key = reader.name()?;
    if key.store_key() != store_key {
        return Err(DecodeError::NotCanonical("a record under another object's key"));
    }
    Ok((key, EncodedState::from_bytes(reader.rest())))
}
