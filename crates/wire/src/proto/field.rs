//! Decodes single fields and checks that they are present, within bounds and of the right length.

use bytes::Bytes;
use stator_core::identity::ClusterId;
use stator_core::object::{BucketName, DecodeError, Key, ObjectDigest, ObjectKey};
use stator_core::token::{Partition, PartitionCount};

use crate::error::WireError;

/// The name of a field, as `message.field`, for errors.
pub(crate) type Field = &'static str;

/// Unwraps a field that every sender must set.
pub(crate) fn required<T>(field: Field, value: Option<T>) -> Result<T, WireError> {
    value.ok_or(WireError::Missing { field })
}

/// Unwraps a oneof field. `None` means a kind that this version doesn't know.
pub(crate) fn known_kind<T>(field: Field, kind: Option<T>) -> Result<T, WireError> {
    kind.ok_or(WireError::UnknownKind { field })
}

pub(crate) fn in_range(field: Field, value: u32, min: u32, max: u32) -> Result<u32, WireError> {
    if (min..=max).contains(&value) {
        return Ok(value);
    }
    let (value, min, max) = (u64::from(value), u64::from(min), u64::from(max));
    Err(WireError::OutOfRange { field, value, min, max })
}

pub(crate) fn byte(field: Field, value: u32) -> Result<u8, WireError> {
    in_range(field, value, 0, u32::from(u8::MAX)).map(|value| value as u8)
}

pub(crate) fn positive_byte(field: Field, value: u32) -> Result<u8, WireError> {
    in_range(field, value, 1, u32::from(u8::MAX)).map(|value| value as u8)
}

/// Checks the length of a list.
pub(crate) fn check_len(field: Field, actual: usize, max_len: usize) -> Result<(), WireError> {
    if actual > max_len {
        return Err(WireError::Length { field, actual, expected: max_len });
    }
    Ok(())
}

/// Decodes a partition index. The receiver must still check that its ring has that partition.
pub(crate) fn partition(field: Field, value: u32) -> Result<Partition, WireError> {
    in_range(field, value, 0, PartitionCount::MAX - 1).map(Partition::new)
}

fn array16(field: Field, bytes: &[u8]) -> Result<[u8; 16], WireError> {
    bytes.try_into().map_err(|_| WireError::Length { field, actual: bytes.len(), expected: 16 })
}

pub(crate) fn encode_cluster(cluster: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&cluster.get().to_be_bytes())
}

pub(crate) fn cluster(field: Field, bytes: &[u8]) -> Result<ClusterId, WireError> {
    Ok(ClusterId::new(u128::from_be_bytes(array16(field, bytes)?)))
}

pub(crate) fn encode_digest(digest: &ObjectDigest) -> Bytes {
    Bytes::copy_from_slice(digest.as_bytes())
}

pub(crate) fn digest(field: Field, bytes: &[u8]) -> Result<ObjectDigest, WireError> {
    Ok(ObjectDigest::new(array16(field, bytes)?))
}

/// Decodes a bucket name without copying it out of the frame.
pub(crate) fn bucket(field: Field, bytes: Bytes) -> Result<BucketName, WireError> {
    BucketName::new(bytes).map_err(|source| WireError::Name { field, source })
}

/// Decodes the key of an object or member row without copying it out of the frame.
pub(crate) fn object_key(field: Field, bucket: Bytes, key: Bytes) -> Result<ObjectKey, WireError> {
    ObjectKey::from_encoded_parts(bucket, key).map_err(|source| WireError::Name { field, source })
}

pub(crate) fn key(field: Field, bytes: Bytes) -> Result<Key, WireError> {
    Key::new(bytes).map_err(|source| WireError::Name { field, source })
}

pub(crate) fn encode_object_key(key: &ObjectKey) -> (Bytes, Bytes) {
    let (first, second) = key.encoded_parts();
    (first.clone(), second.clone())
}

/// Names the field whose bytes the core has failed to decode.
pub(super) fn decoded<T>(
    field: &'static str,
    result: Result<T, DecodeError>,
) -> Result<T, WireError> {
    result.map_err(|source| WireError::State { field, source })
}
