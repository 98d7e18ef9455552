//! The reader's view of an object: each distinct live value, and any concurrent deletions.
//!
//! Clients and proxies retry a put whose response was lost (RFC 9110, 9.2.2), which creates two siblings with
//! the same value. Readers should not have to merge such duplicates, or a single value with a deletion. Only
//! the reader's view is reduced: the stored state keeps all siblings, so that every release stores and hashes
//! the same bytes.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::Xxh3;

use super::digest::ObjectDigest;
use super::state::{Content, ObjectState, Sibling, Value};
use crate::time::WallTime;

/// How many versions of an object there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct VersionCounts {
    /// Distinct values that are neither deleted nor expired.
    pub values: u32,
    /// Deletions, and values that have expired.
    pub deletions: u32,
}

impl VersionCounts {
    pub const fn total(self) -> u32 {
        self.values.saturating_add(self.deletions)
    }

    /// The counts, if there is more than one version.
    pub fn if_multiple(self) -> Option<Self> {
        (self.total() > 1).then_some(self)
    }
}

/// The reader's view of an object at one point in time.
#[derive(Clone, Debug)]
pub struct VisibleState<'a> {
    siblings: Vec<&'a Sibling>,
    at: WallTime,
    /// The number of siblings before deduplication.
    stored_count: usize,
    /// How many of the stored siblings have expired.
    expired_count: u32,
}

impl<'a> VisibleState<'a> {
    /// Creates the view of `stored` at wall-clock time `at`. Equal values appear once, and live until the
    /// last of them expires.
    pub fn new(stored: &'a [Sibling], at: WallTime) -> Self {
        let is_expired = |sibling: &&Sibling| {
            sibling.live(at).is_none() && matches!(sibling.content, Content::Value(_))
        };
        Self {
            siblings: if stored.len() < 2 { stored.iter().collect() } else { distinct(stored) },
            at,
            stored_count: stored.len(),
            expired_count: stored.iter().filter(is_expired).count() as u32,
        }
    }

    /// All versions, including deletions.
    pub fn siblings(&self) -> &[&'a Sibling] {
        &self.siblings
    }

    /// The value, if there is exactly one.
    pub fn single_value(&self) -> Option<(&'a Sibling, &'a Value)> {
        let mut live =
            self.siblings.iter().filter_map(|&sibling| Some((sibling, sibling.live(self.at)?)));
        live.next().filter(|_| live.next().is_none())
    }

    pub fn versions(&self) -> VersionCounts {
        let values = self.siblings.iter().filter(|sibling| sibling.live(self.at).is_some()).count();
        VersionCounts { values: values as u32, deletions: (self.siblings.len() - values) as u32 }
    }

    /// A digest that uniquely identifies the response in this `format`. `state` is the digest of the whole
    /// state, and is returned unchanged for an object with one sibling.
    pub fn digest(&self, state: &ObjectDigest, format: &str) -> ObjectDigest {
        if self.stored_count < 2 {
            return *state;
        }
        // Once a single value is visible, the response is the same in every format until that value expires.
        match self.single_value() {
            Some(_) => state.derive(b"value"),
            None => state.derive(&[&self.expired_count.to_be_bytes(), format.as_bytes()].concat()),
        }
    }
}

/// Deduplicates siblings by value.
fn distinct(stored: &[Sibling]) -> Vec<&Sibling> {
    let mut unique: Vec<&Sibling> = Vec::with_capacity(stored.len());
    let mut index_by_hash: BTreeMap<u64, usize> = BTreeMap::new();
    for sibling in stored {
        let Content::Value(value) = &sibling.content else {
            unique.push(sibling);
            continue;
        };
        let index = *index_by_hash.entry(hash(value)).or_insert(unique.len());
        match unique.get_mut(index) {
            Some(other) if has_same_value(other, value) => {
                if rank(sibling) > rank(other) {
                    *other = sibling;
                }
            }
            _ => unique.push(sibling),
        }
    }
    unique
}

/// Ranks siblings with equal values. The one that expires last ranks highest and is shown to readers.
pub(super) fn rank(sibling: &Sibling) -> impl Ord + use<> {
    let expiry = match &sibling.content {
        Content::Value(value) => value.metadata.expires_at,
        Content::Tombstone => None,
    };
    (expiry.is_none(), expiry, sibling.stamp, sibling.dot)
}

/// All parts of a value that readers see.
fn visible_parts(value: &Value) -> impl PartialEq + Hash + use<'_> {
    (&value.metadata.content_type, &value.metadata.user, &value.bytes)
}

fn has_same_value(sibling: &Sibling, value: &Value) -> bool {
    matches!(&sibling.content, Content::Value(other) if visible_parts(other) == visible_parts(value))
}

impl Sibling {
    /// Whether readers see both as the same value.
    pub(crate) fn has_value_of(&self, other: &Self) -> bool {
        matches!(&other.content, Content::Value(value) if has_same_value(self, value))
    }
}

fn hash(value: &Value) -> u64 {
    let mut hasher = Xxh3::new();
    visible_parts(value).hash(&mut hasher);
    hasher.finish()
}

impl ObjectState {
    /// The reader's view of this state at wall-clock time `at`.
    pub fn visible(&self, at: WallTime) -> VisibleState<'_> {
        VisibleState::new(self.siblings(), at)
    }

    /// The number of distinct values, including expired ones.
    pub fn count_distinct_values(&self) -> u32 {
        // Count at time 0, before any value has expired.
        let plain = self.count_visible(WallTime::default()).values;
        plain.max(self.entries().iter().any(|entry| entry.cell.is_value()).into())
    }

    pub fn count_visible(&self, at: WallTime) -> VersionCounts {
        match self.siblings() {
            [] => VersionCounts::default(),
            // Most objects have one sibling. This case allocates nothing.
            [sibling] => match sibling.live(at) {
                Some(_) => VersionCounts { values: 1, deletions: 0 },
                None => VersionCounts { values: 0, deletions: 1 },
            },
            _ => self.visible(at).versions(),
        }
    }
}

#[cfg(test)]
mod tests;
