//! Computes the [`RowSummary`] of an object.

use bytes::Bytes;

use super::collecting::is_compactable;
use super::expiry::DueTimes;
use super::{StoreKey, decode_record};
use crate::encoded::EncodedState;
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::store::{Due, RowSummary};
use crate::time::{Stamp, WallTime};
use crate::types::{Head, member_value};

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
    let (due, vector_len) = if let Some(vector_len) = permanent_vector_len(encoded) {
        (Due::Never, vector_len)
    } else {
        let due = match decoded {
            Some(state) => due(key, encoded, state)?,
            None => due(key, encoded, &encoded.decode().ok()?)?,
        };
        (due, ObjectState::encoded_vector_len(bytes).ok()?)
    };
    Some(RowSummary::new(
        digest,
        bytes.len().try_into().ok()?,
        values.try_into().ok()?,
        vector_len.try_into().ok()?,
        due,
    ))
}

/// The length of the vector, if the state will never need expiry or collection.
#[inline]
pub(super) fn permanent_vector_len(encoded: &EncodedState) -> Option<usize> {
    let vector_len = ObjectState::permanent_vector_len(encoded.as_bytes()).ok()??;
    (vector_len <= PRUNE_THRESHOLD).then_some(vector_len)
}

/// Returns `None` for a plain row that a summary can't describe, such as a tombstone, whose age the scrub reports.
fn due(key: &ObjectKey, encoded: &EncodedState, state: &ObjectState) -> Option<Due> {
    let start = WallTime::default();
    let DueTimes { expire, collect } = DueTimes::for_row(key, encoded, state, start);
    if state.entries().is_empty() {
        let is_settled = collect.is_none() && !is_compactable(state);
        return is_settled.then(|| expire.map_or(Due::Never, Due::Expiry));
    }
    let oldest =
        state.entries().iter().filter(|entry| entry.cell.is_value()).map(|entry| entry.since).min();
    let is_live = |head: Head| head.value.is_some() && !state.has_collection_head();
    Some(match oldest.filter(|_| !is_compactable(state)) {
        Some(since) if key.is_member() && member_value(state, Stamp::default()).is_some() => {
            Due::Floor(since)
        }
        Some(_) if !key.is_member() && is_live(Head::from_state(state)) => {
            collect.map_or(Due::Never, Due::Collection)
        }
        _ => Due::Collection(start),
    })
}
