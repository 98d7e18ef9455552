//! Decides how a state of the source changes the target. A copy replaces and deletes only its own versions.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use stator_client::types::{Kind, json};
use stator_client::{Expiry, StoredValue, human};

use super::journal::{Entry, Hash, hash};
use crate::collection::{into_members, is_typed};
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
fn content_hash(value: &StoredValue) -> Hash {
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

fn state_hash(values: &[StoredValue]) -> Hash {
    values.iter().map(version_hash).fold(0, Hash::wrapping_add)
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Entry {
    /// The entry after `source` was written, and the target was read back as `stored`.
    pub(super) fn new(source: &[StoredValue], stored: &[StoredValue]) -> Self {
        let contents = || source.iter().map(content_hash);
        let find = |content| stored.iter().find(|value| content_hash(value) == content);
        let expiry = |value: &StoredValue| {
            if let Expiry::At(at) = value.expiry { unix_seconds(at) } else { u64::MAX }
        };
        Self {
            source: state_hash(source),
            written: contents()
                .map(|content| find(content).map_or(content, version_hash))
                .collect(),
            is_pending: contents().any(|content| find(content).is_none()),
            expires_at: source.iter().map(expiry).max().unwrap_or(0),
        }
    }

    /// Whether the copy has written a value that has not expired.
    pub(super) fn is_live(&self, now: SystemTime) -> bool {
        self.expires_at > unix_seconds(now)
    }

    /// Records that `values` are about to be written.
    pub(super) fn add_intent(&mut self, values: &[StoredValue]) {
        self.written.extend(values.iter().map(content_hash));
        self.is_pending = true;
    }
}

/// Whether `target` is a collection that has only some of the source's members, as after an interrupted write.
fn is_part_of(source: &[StoredValue], target: &[StoredValue]) -> bool {
    let members = |value: &StoredValue| {
        is_typed(value).then(|| json::read(&value.value).ok().map(into_members)).flatten()
    };
    let ([whole, ..], [part]) = (source, target) else { return false };
    members(whole).zip(members(part)).is_some_and(|(whole, part)| {
        !part.is_empty() && part.iter().all(|(name, value)| whole.get(name) == Some(value))
    })
}

/// Whether equal values may still hide different increments.
fn may_have_counter(value: &StoredValue) -> bool {
    is_typed(value)
        && json::read(&value.value).is_ok_and(|document| {
            matches!(document.kind(), Kind::Counter | Kind::Map | Kind::Sorted)
        })
}

fn is_own(entry: Option<&Entry>, value: &StoredValue) -> bool {
    entry.is_some_and(|entry| {
        entry.written.contains(&version_hash(value)) || entry.written.contains(&content_hash(value))
    })
}

pub(super) fn decide(
    entry: Option<&Entry>,
    source: &[StoredValue],
    target: &[StoredValue],
    overwrite: bool,
    now: SystemTime,
) -> Decision {
    let contents =
        |values: &[StoredValue]| values.iter().map(content_hash).collect::<BTreeSet<_>>();
    let own_count = target.iter().filter(|value| is_own(entry, value)).count();
    let settled = entry.filter(|entry| !entry.is_pending);
    if source.is_empty() {
        return match own_count {
            0 if target.is_empty() => Decision::Equal,
            _ if own_count == target.len() => Decision::Delete,
            _ if overwrite || own_count == 0 && settled.is_some() => Decision::Keep,
            _ => Decision::Conflict,
        };
    }
    let is_deleted = target.is_empty() && settled.is_some_and(|entry| entry.is_live(now));
    let is_unfinished =
        || entry.is_some_and(|entry| entry.is_pending) && is_part_of(source, target);
    let is_equal = contents(source) == contents(target);
    if overwrite || own_count == target.len() && !is_deleted || is_unfinished() {
        return if is_equal { Decision::Equal } else { Decision::Replace };
    }
    match settled {
        Some(entry) if entry.source == state_hash(source) => Decision::Keep,
        Some(_) if source.iter().any(may_have_counter) => Decision::Conflict,
        _ if is_equal => Decision::Equal,
        _ => Decision::Conflict,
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
        let entry = Entry::new(&values("apple@1"), &values("apple@2"));
        // The decisions with the entry, without it, and with `overwrite`.
        for (source, target, expected) in [
            ("apple@1", "apple@2", [Equal, Equal, Equal]),
            ("pear@3", "apple@2", [Replace, Conflict, Replace]),
            ("", "apple@2", [Delete, Conflict, Delete]),
            ("", "apple@3", [Keep, Conflict, Keep]),
            ("", "apple@2 plum@3", [Conflict, Conflict, Keep]),
            ("apple@1", "plum@3", [Keep, Conflict, Replace]),
            ("apple@1", "", [Keep, Replace, Replace]),
            ("pear@3", "", [Conflict, Replace, Replace]),
            ("pear@3", "plum@3", [Conflict, Conflict, Replace]),
        ] {
            let decisions = [(Some(&entry), false), (None, false), (Some(&entry), true)].map(
                |(entry, overwrite)| {
                    decide(entry, &values(source), &values(target), overwrite, UNIX_EPOCH)
                },
            );
            assert_eq!(decisions, expected, "{source:?} to {target:?}");
        }
    }

    #[test]
    fn typed_values_are_finished_but_not_adopted() {
        let typed = |text: &'static str| {
            [StoredValue {
                value: text.into(),
                content_type: Some(json::MEDIA_TYPE.to_owned()),
                ..StoredValue::default()
            }]
        };
        let decide = |entry: &Entry, source: &[_], target| {
            decide(Some(entry), source, &typed(target), false, UNIX_EPOCH)
        };
        assert_eq!(
            decide(&Entry::new(&typed("5"), &typed("5")), &typed("6"), "6"),
            Decision::Conflict,
            "each bucket has its own increment"
        );

        let (mut interrupted, whole) = (Entry::default(), typed(r#"["a","b"]"#));
        interrupted.add_intent(&whole);
        assert_eq!(decide(&interrupted, &whole, r#"["a"]"#), Decision::Replace);
        assert_eq!(decide(&interrupted, &whole, r#"["a","c"]"#), Decision::Conflict);
        assert_eq!(decide(&interrupted, &[], r#"["a"]"#), Decision::Conflict);
    }
}
