//! Decides how a state of the source changes the target. A copy replaces and deletes only its own versions.

use std::collections::BTreeSet;

use stator_client::{Expiry, StoredValue, human};

use super::journal::{Entry, Hash, hash};
use crate::collection::is_typed;
use crate::files::DEFAULT_CONTENT_TYPE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The target already has these values.
    Equal,
    Replace,
    Delete,
    /// Another writer's change stays, since the source has no newer value.
    Keep,
    /// The copy can't tell which is newer.
    Conflict,
}

/// Identifies a value, whenever it was written.
pub(super) fn content_hash(value: &StoredValue) -> Hash {
    let content_type = value.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE);
    let expiry = if let Expiry::At(at) = value.expiry { human::rfc3339(at) } else { String::new() };
    let mut parts = vec![&value.value[..], content_type.as_bytes(), expiry.as_bytes()];
    parts.extend(value.meta.iter().flat_map(|(name, text)| [name.as_bytes(), text.as_bytes()]));
    hash(&parts)
}

/// Identifies one write of a value. A typed value's time is left out, since compaction changes it.
fn version_hash(value: &StoredValue) -> Hash {
    match value.written_at.as_ref().filter(|_| !is_typed(value)) {
        Some(time) => hash(&[&content_hash(value).to_le_bytes(), time.as_bytes()]),
        None => content_hash(value),
    }
}

pub(super) fn state_hash(values: &[StoredValue]) -> Hash {
    values.iter().map(version_hash).fold(0, Hash::wrapping_add)
}

/// The entry after `source` was written, and the target was read back as `stored`.
pub(super) fn entry_for(source: &[StoredValue], stored: &[StoredValue]) -> Entry {
    let version_of = |content| {
        stored.iter().find(|value| content_hash(value) == content).map_or(content, version_hash)
    };
    Entry {
        source: state_hash(source),
        written: source.iter().map(content_hash).map(version_of).collect(),
    }
}

pub(super) fn is_own(entry: Option<&Entry>, value: &StoredValue) -> bool {
    entry.is_some_and(|entry| {
        entry.written.contains(&version_hash(value)) || entry.written.contains(&content_hash(value))
    })
}

pub(super) fn decide(
    entry: Option<&Entry>,
    source: &[StoredValue],
    target: &[StoredValue],
    overwrite: bool,
) -> Decision {
    let contents =
        |values: &[StoredValue]| values.iter().map(content_hash).collect::<BTreeSet<_>>();
    let own_count = target.iter().filter(|value| is_own(entry, value)).count();
    let is_untouched = own_count == target.len();
    if source.is_empty() {
        return match own_count {
            0 if is_untouched => Decision::Equal,
            0 if entry.is_some() || overwrite => Decision::Keep,
            _ if is_untouched => Decision::Delete,
            _ if overwrite => Decision::Keep,
            _ => Decision::Conflict,
        };
    }
    let is_repeated = entry.is_some_and(|entry| entry.source == state_hash(source));
    if is_repeated && !overwrite && (target.is_empty() || !is_untouched) {
        Decision::Keep
    } else if contents(source) == contents(target) {
        Decision::Equal
    } else if is_untouched || overwrite {
        Decision::Replace
    } else {
        Decision::Conflict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses words such as `apple@1`: a value, and the time of its write.
    fn values(text: &str) -> Vec<StoredValue> {
        let words = text.split_whitespace().filter_map(|word| word.split_once('@'));
        words
            .map(|(value, time)| StoredValue {
                value: value.to_owned().into(),
                written_at: Some(time.to_owned()),
                ..StoredValue::default()
            })
            .collect()
    }

    #[test]
    fn only_own_versions_are_replaced_or_deleted() {
        use Decision::{Conflict, Delete, Equal, Keep, Replace};
        let entry = entry_for(&values("apple@1"), &values("apple@2"));
        // The decisions with the entry, without it, and with `overwrite`.
        for (source, target, expected) in [
            ("apple@1", "apple@2", [Equal, Equal, Equal]),
            ("pear@3", "apple@2", [Replace, Conflict, Replace]),
            ("", "apple@2", [Delete, Conflict, Delete]),
            ("", "apple@3", [Keep, Conflict, Keep]),
            ("", "apple@2 plum@3", [Conflict, Conflict, Keep]),
            ("apple@1", "plum@3", [Keep, Conflict, Replace]),
            ("apple@1", "", [Keep, Replace, Replace]),
            ("pear@3", "plum@3", [Conflict, Conflict, Replace]),
        ] {
            let decisions = [(Some(&entry), false), (None, false), (Some(&entry), true)].map(
                |(entry, overwrite)| decide(entry, &values(source), &values(target), overwrite),
            );
            assert_eq!(decisions, expected, "{source:?} to {target:?}");
        }
    }
}
