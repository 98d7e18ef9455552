//! Tells whether an existing object is older than the backup's, as after a lost disk.
//!
//! Versions prove that, but only within one cluster and one generation of a bucket. Elsewhere a clock can only raise a doubt.

use std::time::Duration;

use stator_client::StoredObject;
use stator_core::time::WallTime;
use stator_core::version::VersionVector;

use super::horizon;
use crate::writer::collection::is_collection;
use crate::writer::compare::{parse_context, strong_version, unix_millis, written_at};

/// The version of an object in a backup.
#[derive(Clone, Debug)]
pub(super) enum SavedVersion {
    Vector(VersionVector),
    Strong(u64),
}

#[derive(Clone, Debug)]
pub(super) struct Saved {
    /// `None` if the existing object's versions mean something else.
    pub(super) version: Option<SavedVersion>,
    pub(super) written_at: WallTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    NotOlder,
    /// The backup's version has seen the existing one.
    Superseded,
    /// It was written before the backup's, which may never have seen it.
    Doubtful,
}

impl Saved {
    /// Whether the backup has seen every insertion into the existing collection. Each of them writes its head.
    pub(super) fn has_seen(&self, existing: &StoredObject) -> bool {
        let Some(SavedVersion::Vector(saved)) = &self.version else { return false };
        let context = existing.context.as_ref().and_then(parse_context);
        context.is_some_and(|found| saved.includes(&found.vector))
    }

    pub(super) fn judge(&self, existing: &StoredObject) -> Age {
        let context = existing.context.as_ref().and_then(parse_context);
        let newest = existing.values.iter().filter_map(written_at).max();
        match (&self.version, context) {
            (Some(SavedVersion::Strong(version)), _) if strong_version(existing) < *version => {
                // A cluster that was rolled back without notice issues its versions again.
                let is_later =
                    newest.is_some_and(|time| unix_millis(time) > self.written_at.as_millis());
                return if is_later { Age::Doubtful } else { Age::Superseded };
            }
            (Some(SavedVersion::Strong(_)), _) => return Age::NotOlder,
            (Some(SavedVersion::Vector(saved)), Some(found)) if found.vector.includes(saved) => {
                return Age::NotOlder;
            }
            (Some(SavedVersion::Vector(saved)), Some(found))
                if saved.includes(&found.vector)
                    && found.dots.iter().all(|dot| saved.covers(*dot)) =>
            {
                return Age::Superseded;
            }
            _ => {}
        }
        // A restore dates its write back, and a collection keeps that time when its members change.
        let margin = if existing.values.iter().any(is_collection) {
            horizon::MARGIN * 2
        } else {
            Duration::ZERO
        };
        let is_earlier =
            newest.is_some_and(|time| unix_millis(time + margin) < self.written_at.as_millis());
        if is_earlier { Age::Doubtful } else { Age::NotOlder }
    }
}
