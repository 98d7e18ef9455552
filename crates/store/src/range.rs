//! Converts the core's [`KeyRange`], whose end is a prefix, to the bounds of ordered maps.

use std::ops::Bound;

use bytes::Bytes;
use stator_core::protocol::store::KeyRange;

pub(crate) type Bounds = (Bound<Bytes>, Bound<Bytes>);

/// Returns the bounds of `range`, or `None` if it is empty.
pub(crate) fn bounds(range: &KeyRange) -> Option<Bounds> {
    let from = Bound::Included(range.from.clone());
    let Some(end) = range.end() else {
        return Some((from, Bound::Unbounded));
    };
    // An ordered map panics if the start is after the end.
    (range.from < end).then_some((from, Bound::Excluded(end)))
}

#[cfg(test)]
mod tests;
