//! Converts the core's [`KeyRange`], whose end is a prefix, to the bounds of ordered maps.

use std::ops::Bound;

use bytes::Bytes;
use stator_core::protocol::store::KeyRange;

pub(crate) type Bounds = (Bound<Bytes>, Bound<Bytes>);

/// Returns the bounds of `range`, or `None` if it is empty.
pub(crate) fn bounds(range: &KeyRange) -> Option<Bounds> {
    let from = Bound::Included(range.from.clone());
    let Some(end) = successor(&range.to) else {
        return Some((from, Bound::Unbounded));
    };
    // An ordered map panics if the start is after the end.
    (range.from < end).then_some((from, Bound::Excluded(end)))
}

/// Returns the first key after all keys that start with `prefix`, by incrementing its last non-0xFF byte and
/// dropping the rest. Returns `None` if there is no such byte.
fn successor(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut next = prefix[..=last].to_vec();
    next[last] += 1;
    Some(next.into())
}

#[cfg(test)]
mod tests;
