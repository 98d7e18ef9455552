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

    /// The entry while `values` are being written, or `None` if the key needs none.
    pub(super) fn with_intent(entry: Option<&Self>, values: &[StoredValue]) -> Option<Self> {
        let mut entry = entry.cloned().or_else(|| (!values.is_empty()).then(Self::default))?;
        entry.written.extend(values.iter().map(content_hash));
        entry.is_pending = true;
        Some(entry)
    }

    /// Makes any state of the source count as new.
    pub(super) fn without_source(self) -> Self {
        Self { source: 0, ..self }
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
mod tests;
