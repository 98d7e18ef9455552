//! The summary that an engine keeps beside the key of a large object, so that trees, repairs and expiry needn't read its
//! value.
//!
//! ```text
//! version: u8, kind of due: u8, values: u8, vector length: u8, size: u32, time or stamp: u64, digest: 16 bytes
//! ```

use bytes::{Buf, BufMut};

use crate::object::ObjectDigest;
use crate::time::{Stamp, WallTime};

/// Summaries of another version are ignored. It must change with the digest's algorithm.
const VERSION: u8 = 1;

/// When expiry or collection needs a row's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Never,
    /// When its last plain or strong value expires.
    Expiry(WallTime),
    /// When a round may delete or shrink it.
    Collection(WallTime),
    /// Once its head's floor reaches this stamp. Only for a member.
    Floor(Stamp),
}

/// A [`Due`] without its payload. Keeping the two apart lets a summary fit into an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DueKind {
    Never = 0,
    Expiry = 1,
    Collection = 2,
    Floor = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowSummary {
    due_kind: DueKind,
    /// The number of distinct values.
    pub values: u8,
    pub vector_len: u8,
    /// The size of the encoded state.
    pub bytes: u32,
    due_bits: u64,
    pub digest: ObjectDigest,
}

impl RowSummary {
    pub const ENCODED_BYTES: usize = 32;

    pub const fn new(
        digest: ObjectDigest,
        bytes: u32,
        values: u8,
        vector_len: u8,
        due: Due,
    ) -> Self {
        let (due_kind, due_bits) = match due {
            Due::Never => (DueKind::Never, 0),
            Due::Expiry(at) => (DueKind::Expiry, at.as_millis()),
            Due::Collection(at) => (DueKind::Collection, at.as_millis()),
            Due::Floor(stamp) => (DueKind::Floor, stamp.to_bits()),
        };
        Self { due_kind, values, vector_len, bytes, due_bits, digest }
    }

    pub const fn due(&self) -> Due {
        match self.due_kind {
            DueKind::Never => Due::Never,
            DueKind::Expiry => Due::Expiry(WallTime::from_millis(self.due_bits)),
            DueKind::Collection => Due::Collection(WallTime::from_millis(self.due_bits)),
            DueKind::Floor => Due::Floor(Stamp::from_bits(self.due_bits)),
        }
    }

    #[inline]
    pub fn encode(&self) -> [u8; Self::ENCODED_BYTES] {
        let mut encoded = [0; Self::ENCODED_BYTES];
        let mut out = &mut encoded[..];
        out.put_slice(&[VERSION, self.due_kind as u8, self.values, self.vector_len]);
        out.put_u32_le(self.bytes);
        out.put_u64_le(self.due_bits);
        out.put_slice(self.digest.as_bytes());
        encoded
    }

    /// Returns `None` unless `encoded` is a summary of the current version.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let (&[VERSION, kind, values, vector_len], mut rest) = encoded.split_first_chunk()? else {
            return None;
        };
        let bytes = rest.try_get_u32_le().ok()?;
        let due_bits = rest.try_get_u64_le().ok()?;
        let kinds = [DueKind::Never, DueKind::Expiry, DueKind::Collection, DueKind::Floor];
        let due_kind = kinds.into_iter().find(|known| *known as u8 == kind)?;
        let digest = ObjectDigest::new(rest.try_into().ok()?);
        Some(Self { due_kind, values, vector_len, bytes, due_bits, digest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_version_decodes() {
        let (at, stamp) = (WallTime::from_millis(7), Stamp::from_bits(8));
        for due in [Due::Never, Due::Expiry(at), Due::Collection(at), Due::Floor(stamp)] {
            let summary = RowSummary::new(ObjectDigest::new([9; 16]), 600, 2, 3, due);
            assert_eq!(summary.due(), due);
            let mut encoded = summary.encode();
            assert_eq!(RowSummary::decode(&encoded), Some(summary));
            assert_eq!(RowSummary::decode(&encoded[..31]), None);
            encoded[0] += 1;
            assert_eq!(RowSummary::decode(&encoded), None);
        }
    }
}
