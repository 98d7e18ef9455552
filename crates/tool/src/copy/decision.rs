//! Decides how a state of the source changes the target. A copy replaces and deletes only its own versions.

use std::collections::BTreeSet;
use std::time::SystemTime;

use stator_client::types::{Document, Kind, json};
use stator_client::{Expiry, StoredValue, human};

use super::journal::{Entry, Hash};
use crate::writer::collection::is_typed;
use crate::writer::compare::{content_type, hash, is_subset, last_expiry, unix_millis, written_at};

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
    /// The source has a higher fence, but raising the target's would rewrite another writer's value.
    FenceBlocked,
}

/// Identifies a value, whenever it was written.
fn content_hash(value: &StoredValue) -> Hash {
    let content_type = content_type(value);
    let expiry = if let Expiry::At(at) = value.expiry { human::rfc3339(at) } else { String::new() };
    let mut parts = vec![&value.value[..], content_type.as_bytes(), expiry.as_bytes()];
    parts.extend(value.meta.iter().flat_map(|(name, text)| [name.as_bytes(), text.as_bytes()]));
    hash(&parts)
}

/// Identifies one write of a value.
fn version_hash(value: &StoredValue) -> Hash {
    match &value.written_at {
        Some(time) => hash(&[&content_hash(value).to_le_bytes(), time.as_bytes()]),
        None => content_hash(value),
    }
}

/// Identifies a state of the source. A typed value's time is left out, since compacting several writes changes it.
fn state_hash(values: &[StoredValue]) -> Hash {
    let hash = |value| if is_typed(value) { content_hash(value) } else { version_hash(value) };
    values.iter().map(hash).fold(0, Hash::wrapping_add)
}

/// The time at which to judge whether a key's copy is live: when the source last wrote the key.
///
/// For example, a copied session expires at 12:30. If the source renewed it at 12:20 and the target is empty at 12:40,
/// the application may have deleted it at 12:25. A write from 12:35 is newer than any such delete.
pub(super) fn write_time(source: &[StoredValue], now: SystemTime) -> SystemTime {
    source.iter().filter_map(written_at).max().map_or(now, |time| time.min(now))
}

impl Entry {
    /// The entry after `source` was written, and the target was read back as `stored`.
    pub(super) fn new(source: &[StoredValue], stored: &[StoredValue]) -> Self {
        let contents = || source.iter().map(content_hash);
        let find = |content| stored.iter().find(|value| content_hash(value) == content);
        Self {
            source: state_hash(source),
            written: contents()
                .map(|content| find(content).map_or(content, version_hash))
                .collect(),
            is_pending: contents().any(|content| find(content).is_none()),
            is_deleting: false,
            is_sent: false,
            expires_at: last_expiry(source),
        }
    }

    /// Whether the copy has written a value that has not expired.
    pub(super) fn is_live(&self, now: SystemTime) -> bool {
        self.expires_at > unix_millis(now)
    }

    /// The entry while `values` are being written, or `None` if the key needs none. The write may never happen,
    /// so an earlier copy of the key stays on record.
    pub(super) fn with_intent(
        entry: Option<&Self>,
        values: &[StoredValue],
        now: SystemTime,
    ) -> Option<Self> {
        let mut entry = entry.cloned().or_else(|| (!values.is_empty()).then(Self::default))?;
        let was_copied = entry.is_live(now);
        // If a copied 5 has become 6, that may as well be the application's increment.
        let is_recognisable = |value: &&StoredValue| !was_copied || !may_have_counter(value);
        entry.written.extend(values.iter().filter(is_recognisable).map(content_hash));
        entry.is_pending = true;
        entry.is_deleting |= values.is_empty();
        if was_copied {
            entry.expires_at = entry.expires_at.max(last_expiry(values));
        }
        Some(entry)
    }

    /// The intent once its write of `values` is sent. If the target `is_in_use`, the application may see and delete
    /// them, even if the copy never learns the outcome. So they count as copied.
    pub(super) fn with_write_sent(mut self, values: &[StoredValue], is_in_use: bool) -> Self {
        self.is_sent |= !values.is_empty();
        if is_in_use && !values.is_empty() {
            (self.expires_at, self.is_deleting) = (self.expires_at.max(last_expiry(values)), false);
        }
        self
    }

    /// The entry after the copy has left the application's `target` alone. If those values vanish before they
    /// expire, they were deleted.
    pub(super) fn with_foreign(entry: Option<Self>, target: &[StoredValue]) -> Option<Self> {
        if target.is_empty() {
            return entry;
        }
        let entry = entry.unwrap_or_default();
        Some(Self {
            expires_at: entry.expires_at.max(last_expiry(target)),
            is_deleting: false,
            ..entry
        })
    }

    /// Keeps the expiry of the `previous` entry if it has passed. A lagging copy skips renewals that have expired
    /// too, and the next one may still be older than a delete in the target.
    pub(super) fn with_past_expiry(self, previous: Option<&Self>, now: SystemTime) -> Self {
        let past = previous.filter(|entry| !entry.is_live(now)).map_or(0, |entry| entry.expires_at);
        Self { expires_at: self.expires_at.max(past), ..self }
    }

    /// The entry after the source was dropped. The target's values are no longer the copy's to replace or delete,
    /// but a key that is missing there is still known to be deleted.
    pub(super) fn disowned(self) -> Self {
        Self { expires_at: self.expires_at, is_sent: self.is_sent, ..Self::default() }
    }

    /// The entry once applications may use the target, if a write of the key has an unknown outcome.
    pub(super) fn assume_copied(&self) -> Option<Self> {
        self.is_sent.then(|| Self { expires_at: u64::MAX, is_deleting: false, ..self.clone() })
    }

    /// Whether a collection was read back incomplete, although the copy has written all of it.
    pub(super) fn is_incomplete(&self, source: &[StoredValue], now: SystemTime) -> bool {
        self.is_pending
            && self.is_live(now)
            && matches!(source, [value] if is_typed(value) && !may_have_counter(value))
    }

    /// Makes any state of the source count as new.
    pub(super) fn without_source(self) -> Self {
        Self { source: 0, ..self }
    }
}

/// Whether `target` is a collection that has only some of the source's members, as after an interrupted write.
fn is_part_of(source: &[StoredValue], target: &[StoredValue]) -> bool {
    matches!((source, target), ([whole, ..], [part]) if is_subset(part, whole))
}

/// Whether equal values may still hide different increments.
fn may_have_counter(value: &StoredValue) -> bool {
    fn has_counter(document: &Document) -> bool {
        match document {
            Document::Map(fields) => fields.values().any(has_counter),
            other => matches!(other.kind(), Kind::Counter | Kind::Sorted),
        }
    }
    is_typed(value) && json::read(&value.value).is_ok_and(|document| has_counter(&document))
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
    let was_copied = entry.is_some_and(|entry| entry.is_live(now));
    let is_deleted =
        target.is_empty() && was_copied && entry.is_some_and(|entry| !entry.is_deleting);
    // After an earlier copy, it may be the application that has removed the missing members.
    let is_unfinished =
        || entry.is_some_and(|entry| entry.is_pending) && !was_copied && is_part_of(source, target);
    let is_equal = contents(source) == contents(target);
    if overwrite || own_count == target.len() && !is_deleted || is_unfinished() {
        return if is_equal { Decision::Equal } else { Decision::Replace };
    }
    // Only a typed value can be written in part.
    let is_unchanged = |entry: &Entry| {
        entry.source == state_hash(source) && !(entry.is_pending && source.iter().any(is_typed))
    };
    match entry {
        Some(entry) if is_unchanged(entry) => Decision::Keep,
        Some(_) if (was_copied || settled.is_some()) && source.iter().any(may_have_counter) => {
            Decision::Conflict
        }
        _ if is_equal => Decision::Equal,
        _ => Decision::Conflict,
    }
}

#[cfg(test)]
mod tests;
