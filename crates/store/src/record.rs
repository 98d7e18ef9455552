//! The record format of the fjall and memory engines.
//!
//! ```text
//!  4 bytes, little endian                                  the rest
//! +-------------------------------------------------------+---------+
//! | CRC-32C of keyspace name, key length (LE), key, value | value   |
//! +-------------------------------------------------------+---------+
//! ```
//!
//! The checksum also covers the keyspace and the key, so an intact record under the wrong key is detected as
//! corrupt. Including the key length catches a shifted boundary between key and value.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use stator_core::object::Hex;
use stator_core::protocol::store::{Keyspace, StoreError};

/// The size of a record's checksum, in bytes.
pub(crate) const CHECKSUM_LEN: usize = 4;

/// A key and its record, ready to be stored.
pub(crate) struct SealedRecord {
    pub(crate) key: Bytes,
    pub(crate) record: Bytes,
}

/// Copies a key and its checksummed value into a new buffer. The copy is deliberate: long-lived data must not
/// pin the much larger network buffer that it arrived in.
pub(crate) fn seal(keyspace: Keyspace, key: &[u8], value: &[u8]) -> SealedRecord {
    let mut buffer = BytesMut::with_capacity(key.len() + CHECKSUM_LEN + value.len());
    buffer.put_slice(key);
    buffer.put_u32_le(checksum(keyspace, key, value));
    buffer.put_slice(value);
    let mut record = buffer.freeze();
    let key = record.split_to(key.len());
    SealedRecord { key, record }
}

/// Verifies a record's checksum and returns its value without copying.
pub(crate) fn open(keyspace: Keyspace, key: &[u8], mut record: Bytes) -> Result<Bytes, StoreError> {
    if record.len() < CHECKSUM_LEN {
        return Err(corrupt(keyspace, key));
    }
    let stored = record.get_u32_le();
    if stored != checksum(keyspace, key, &record) {
        return Err(corrupt(keyspace, key));
    }
    Ok(record)
}

/// Builds the error for a damaged value.
pub(crate) fn corrupt(keyspace: Keyspace, key: &[u8]) -> StoreError {
    StoreError::Corrupt { keyspace, key: Hex(key).to_string() }
}

fn checksum(keyspace: Keyspace, key: &[u8], value: &[u8]) -> u32 {
    let crc = crc32c::crc32c(keyspace.name().as_bytes());
    let crc = crc32c::crc32c_append(crc, &(key.len() as u32).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value)
}

#[cfg(test)]
mod tests;
