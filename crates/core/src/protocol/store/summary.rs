//! The summary that an engine keeps beside the key of a large object, so that trees, repairs and expiry needn't read its
//! value.
//!
//! ```text
//! version: u8, flags: u8, values: u8, vector length: u8, size: u32, expiry: u64, digest: 16 bytes
//! ```

use bytes::{Buf, BufMut};

use crate::object::ObjectDigest;
use crate::time::WallTime;

/// Summaries of another version are ignored. It must change with the digest's algorithm.
const VERSION: u8 = 1;
const HAS_EXPIRY: u8 = 1;
const MAY_BE_GARBAGE: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowSummary {
    pub digest: ObjectDigest,
    /// The size of the encoded state.
    pub bytes: u32,
    /// The number of distinct values.
    pub values: u8,
    pub vector_len: u8,
    /// When the last plain or strong value expires.
    pub expires_at: Option<WallTime>,
    /// Whether only the value shows when the row can be collected, as for a typed row.
    pub may_be_garbage: bool,
}

impl RowSummary {
    pub const ENCODED_BYTES: usize = 32;

    /// Whether expiry or collection may have something to do with this row at time `at`.
    pub fn is_due(&self, at: WallTime) -> bool {
        self.may_be_garbage || self.expires_at.is_some_and(|expiry| expiry <= at)
    }

    pub fn encode(&self) -> [u8; Self::ENCODED_BYTES] {
        let mut encoded = [0; Self::ENCODED_BYTES];
        let mut out = &mut encoded[..];
        let flags = u8::from(self.expires_at.is_some()) * HAS_EXPIRY
            + u8::from(self.may_be_garbage) * MAY_BE_GARBAGE;
        out.put_slice(&[VERSION, flags, self.values, self.vector_len]);
        out.put_u32_le(self.bytes);
        out.put_u64_le(self.expires_at.unwrap_or_default().as_millis());
        out.put_slice(self.digest.as_bytes());
        encoded
    }

    /// Returns `None` unless `encoded` is a summary of the current version.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let (&[VERSION, flags, values, vector_len], mut rest) = encoded.split_first_chunk()? else {
            return None;
        };
        let bytes = rest.try_get_u32_le().ok()?;
        let expiry = WallTime::from_millis(rest.try_get_u64_le().ok()?);
        Some(Self {
            digest: ObjectDigest::new(rest.try_into().ok()?),
            bytes,
            values,
            vector_len,
            expires_at: (flags & HAS_EXPIRY != 0).then_some(expiry),
            may_be_garbage: flags & MAY_BE_GARBAGE != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_version_decodes() {
        for (expires_at, may_be_garbage) in [(None, true), (Some(WallTime::from_millis(7)), false)]
        {
            let digest = ObjectDigest::new([9; 16]);
            let summary = RowSummary {
                digest,
                bytes: 600,
                values: 2,
                vector_len: 3,
                expires_at,
                may_be_garbage,
            };
            let mut encoded = summary.encode();
            assert_eq!(RowSummary::decode(&encoded), Some(summary));
            assert_eq!(RowSummary::decode(&encoded[..31]), None);
            encoded[0] += 1;
            assert_eq!(RowSummary::decode(&encoded), None);
        }
    }
}
