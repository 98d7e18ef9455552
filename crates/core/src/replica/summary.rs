//! Computes the [`RowSummary`] of an object.

use bytes::Bytes;

use super::collecting::is_compactable;
use super::expiry::DueTimes;
use super::{StoreKey, decode_record};
use crate::encoded::EncodedState;
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::store::RowSummary;
use crate::time::WallTime;

/// Summarizes a stored record. Returns `None` if readers need its value anyway.
pub fn summarize(store_key: &Bytes, record: &Bytes) -> Option<RowSummary> {
    let (key, encoded) = decode_record(&StoreKey::from_bytes(store_key.clone()), record).ok()?;
    let state = encoded.decode().ok()?;
    summarize_state(&key, &encoded, encoded.digest(), state.count_distinct_values(), Some(&state))
}

/// Like [`summarize`], for a writer that knows the digest and the number of values, and may have decoded the state.
pub(super) fn summarize_state(
    key: &ObjectKey,
    encoded: &EncodedState,
    digest: ObjectDigest,
    values: u32,
    decoded: Option<&ObjectState>,
) -> Option<RowSummary> {
    // The name of such an object is only in its value.
    if key.store_key().is_hashed() {
        return None;
    }
    let bytes = encoded.as_bytes();
    let permanent = RowSummary {
        digest,
        bytes: bytes.len().try_into().ok()?,
        values: values.try_into().ok()?,
        vector_len: ObjectState::encoded_vector_len(bytes).ok()?.try_into().ok()?,
        expires_at: None,
        may_be_garbage: false,
    };
    if ObjectState::is_permanent(bytes, PRUNE_THRESHOLD).ok()? {
        return Some(permanent);
    }
    let state = match decoded {
        Some(state) => state,
        None => &encoded.decode().ok()?,
    };
    let due = DueTimes::for_row(key, encoded, state, WallTime::default());
    let is_typed = !state.entries().is_empty();
    // The scrub counts tombstones and their age.
    (is_typed || due.collect.is_none()).then_some(RowSummary {
        expires_at: due.expire,
        may_be_garbage: is_typed || is_compactable(state),
        ..permanent
    })
}
