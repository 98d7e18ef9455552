//! Decides what an import does with one object. It replaces only its own versions, and undoes no delete.

use std::borrow::Cow;
use std::time::SystemTime;

use stator_client::types::json;
use stator_client::{Expiry, StoredValue};

use super::journal::Entry;
use crate::writer::collection::is_typed;
use crate::writer::compare::{
    contains, content_type, has_same_expiry, hash, last_expiry, unix_millis,
};
use crate::writer::{NewValues, is_unfinished_typed};

/// What an import may do to the objects of other writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It names those that differ, and fails.
    Report,
    /// It stores only missing keys.
    Add,
    Overwrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Write,
    /// The bucket already has these values.
    Equal,
    /// The user has asked only for missing keys.
    Keep,
    Conflict(Conflict),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Conflict {
    #[error("has a different value that no import has written")]
    Changed,
    #[error("was deleted since an earlier import")]
    Deleted,
    #[error(
        "is missing, and an interrupted import may have stored it before it was deleted (--add stores it)"
    )]
    MaybeDeleted,
    #[error(
        "was changed or deleted while it was being written, and may have only a part of the source's value: check it"
    )]
    Mixed,
}

/// What is known about one key.
pub(super) struct Case<'a> {
    pub(super) entry: Entry,
    pub(super) source: &'a NewValues,
    pub(super) found: &'a [StoredValue],
    /// Whether applications may have used the bucket beside an import.
    pub(super) is_in_use: bool,
    pub(super) now: SystemTime,
}

/// Identifies a value without its times. A typed one is taken as a node would return it.
fn content(value: &StoredValue) -> u128 {
    if is_typed(value) {
        let document = json::read(&value.value).map(|document| json::write(&document).into_bytes());
        return hash(&[&document.map_or(Cow::Borrowed(&value.value[..]), Cow::Owned)]);
    }
    let mut parts = vec![&value.value[..], content_type(value).as_bytes()];
    parts.extend(
        value.meta.iter().flat_map(|(name, text)| [name.as_bytes(), text.trim().as_bytes()]),
    );
    hash(&parts)
}

/// Identifies one write of a value. A typed value's time is left out, since compacting its writes changes it.
fn version(value: &StoredValue) -> u128 {
    let time = if is_typed(value) { "" } else { value.written_at.as_deref().unwrap_or_default() };
    let expiry = if let Expiry::At(at) = value.expiry { unix_millis(at) } else { 0 };
    hash(&[&content(value).to_le_bytes(), time.as_bytes(), &expiry.to_le_bytes()])
}

/// Identifies a set of values, in which a repeated write may have left duplicates. Never 0.
fn digest(values: &[StoredValue], identify: fn(&StoredValue) -> u128) -> u64 {
    let mut hashes: Vec<u128> = values.iter().map(identify).collect();
    hashes.sort_unstable();
    hashes.dedup();
    (hashes.into_iter().fold(0, u128::wrapping_add) as u64).max(1)
}

impl Entry {
    /// Whether these values are as an import has left them.
    pub(super) fn owns(&self, found: &[StoredValue]) -> bool {
        !found.is_empty()
            && (self.written != 0 && self.written == digest(found, version)
                || self.pending != 0 && self.pending == digest(found, content))
    }

    /// The entry once these values are the import's own.
    pub(super) fn adopting(self, found: &[StoredValue]) -> Self {
        Self { written: digest(found, version), pending: 0, expires_at: last_expiry(found), ..self }
    }

    /// The entry after another writer's values were left alone. If they vanish before they expire, they were deleted.
    pub(super) fn leaving(self, found: &[StoredValue]) -> Self {
        if found.is_empty() { self } else { Self { expires_at: last_expiry(found), ..self } }
    }

    /// The entry of a deleted key. It stays deleted for as long as the source keeps it alive.
    pub(super) fn deleted(self, source: &[StoredValue]) -> Self {
        Self { expires_at: self.expires_at.max(last_expiry(source)), ..self }
    }

    /// The entry while `values` are being written.
    pub(super) fn intending(self, values: &[StoredValue]) -> Self {
        Self { pending: digest(values, content), ..self }
    }

    /// Whether the intended write of `values` has left exactly what is `stored`. The intent alone doesn't show a renewal.
    pub(super) fn has_written(&self, values: &[StoredValue], stored: &[StoredValue]) -> bool {
        let typed = values.iter().find(|value| is_typed(value));
        let mut pairs = stored.iter().filter(|stored| is_typed(stored)).zip(typed);
        self.owns(stored) && pairs.all(|(stored, value)| has_same_expiry(stored, value, false))
    }

    /// The entry after the intended write was acknowledged, and `stored` was read back.
    pub(super) fn settled(self, values: &[StoredValue], stored: &[StoredValue]) -> Self {
        if self.has_written(values, stored) {
            return self.adopting(stored);
        }
        // Another writer has changed or deleted it at once.
        let expires_at = last_expiry(if stored.is_empty() { values } else { stored });
        Self { written: 0, pending: 0, expires_at, ..self }
    }
}

impl Case<'_> {
    pub(super) fn decide(&self, mode: Mode) -> Decision {
        match mode {
            _ if self.is_equal() => Decision::Equal,
            Mode::Overwrite => Decision::Write,
            _ if self.found.is_empty() => self.decide_missing(mode),
            Mode::Add if self.is_unfinished() => Decision::Write,
            Mode::Add => Decision::Keep,
            Mode::Report if self.entry.owns(self.found) => Decision::Write,
            // In a bucket that is in use, the application may have removed the missing members.
            Mode::Report if !self.is_in_use && self.is_unfinished() => Decision::Write,
            Mode::Report => Decision::Conflict(Conflict::Changed),
        }
    }

    fn decide_missing(&self, mode: Mode) -> Decision {
        let was_deleted = self.entry.expires_at > unix_millis(self.now);
        match mode {
            Mode::Add if was_deleted => Decision::Keep,
            Mode::Report if was_deleted => Decision::Conflict(Conflict::Deleted),
            Mode::Report if self.is_in_use && self.entry.pending != 0 => {
                Decision::Conflict(Conflict::MaybeDeleted)
            }
            _ => Decision::Write,
        }
    }

    fn is_equal(&self) -> bool {
        let NewValues { values, has_ttl, .. } = self.source;
        let is_same = |found: &StoredValue, value: &StoredValue| {
            !is_unfinished_typed(found)
                && has_same_expiry(found, value, *has_ttl)
                && content(found) == content(value)
        };
        values.iter().all(|value| self.found.iter().any(|found| is_same(found, value)))
            && self.found.iter().all(|found| values.iter().any(|value| is_same(found, value)))
    }

    /// Whether an interrupted write of these values has left only some of its siblings or members.
    fn is_unfinished(&self) -> bool {
        self.entry.pending == digest(&self.source.values, content)
            && contains(&self.source.values, self.found)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const ALL_MODES: [Mode; 3] = [Mode::Report, Mode::Add, Mode::Overwrite];

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn value(text: &'static str, written_at: &str) -> StoredValue {
        let written_at = Some(written_at.to_owned());
        StoredValue {
            value: text.into(),
            written_at,
            expiry: Expiry::Never,
            ..StoredValue::default()
        }
    }

    fn decide(
        entry: Entry,
        source: &[StoredValue],
        found: &[StoredValue],
        is_in_use: bool,
    ) -> [Decision; 3] {
        let source = NewValues { values: source.to_vec(), ..NewValues::default() };
        let case = Case { entry, source: &source, found, is_in_use, now: at(100) };
        ALL_MODES.map(|mode| case.decide(mode))
    }

    #[test]
    fn replaces_only_its_own_versions() {
        use Decision::{Equal, Keep, Write};
        let own = [value("old", "1")];
        let entry = Entry::default().adopting(&own);
        let new = [value("new", "")];
        let changed = [Decision::Conflict(Conflict::Changed), Keep, Write];
        assert_eq!(decide(entry, &new, &own, true), [Write, Keep, Write]);
        assert_eq!(decide(entry, &own, &own, true), [Equal; 3]);
        assert_eq!(decide(entry, &new, &[value("theirs", "2")], true), changed);
        assert_eq!(decide(entry, &new, &[value("old", "2")], true), changed, "written again");
        let renewed = StoredValue { expiry: Expiry::At(at(500)), ..own[0].clone() };
        assert_eq!(decide(entry, &new, &[renewed], true), changed);
        assert_eq!(decide(Entry::default(), &new, &own, true), changed);
    }

    #[test]
    fn undoes_no_delete_but_renews_what_has_expired() {
        use Decision::{Keep, Write};
        let source = [value("v", "")];
        let deleted = [Decision::Conflict(Conflict::Deleted), Keep, Write];
        for entry in [Entry::default().adopting(&source), Entry::default().leaving(&source)] {
            assert_eq!(decide(entry, &source, &[], true), deleted);
        }
        let expired = Entry::default()
            .adopting(&[StoredValue { expiry: Expiry::At(at(99)), ..source[0].clone() }]);
        assert_eq!(decide(expired, &source, &[], true), [Write; 3]);
        assert_eq!(decide(expired.deleted(&source), &source, &[], true), deleted, "it was renewed");
    }

    #[test]
    fn interrupted_write_is_finished_only_if_nobody_else_can_have_changed_it() {
        use Decision::Write;
        let source = [value("a", ""), value("b", "")];
        let entry = Entry::default().intending(&source);
        for (found, conflict) in
            [(&source[..0], Conflict::MaybeDeleted), (&source[..1], Conflict::Changed)]
        {
            assert_eq!(decide(entry, &source, found, false), [Write; 3]);
            assert_eq!(
                decide(entry, &source, found, true),
                [Decision::Conflict(conflict), Write, Write]
            );
        }
        assert!(entry.owns(&[value("b", "2"), value("a", "1"), value("a", "3")]));
    }
}
