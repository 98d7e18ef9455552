//! The replicated state of an object: its siblings and the vector of writes that it has seen.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::entry::{Cell, Entry};
use super::shown::Versions;
use super::{Amount, Sketch};
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// How concurrent versions of an object are resolved (rule 7, last write wins).
///
/// The rule is part of the state, so that a replica which does not know a bucket's properties yet merges
/// like all others. If two states differ in it, last-write-wins applies: that choice is made when a bucket
/// is created, and never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictRule {
    /// Keep every concurrent version; the application merges them.
    #[default]
    Siblings,
    /// Keep the version with the highest (stamp, actor).
    LastWriteWins,
}

impl ConflictRule {
    /// The value of a bucket's `conflicts`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::LastWriteWins => "lww",
        }
    }
}

/// What a client stores with a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Metadata {
    /// The `Content-Type`, as given; empty if none was.
    pub content_type: Bytes,
    /// User metadata (`Stator-Meta-*`): names in lower case, sorted, without duplicates.
    pub user: Vec<(Bytes, Bytes)>,
    /// When the value expires, by the wall clock. An absolute time, replicated and hashed with the value.
    pub expires_at: Option<WallTime>,
}

/// A stored value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    /// The bytes, shared with the network frame or stored record from which they were read.
    pub bytes: Bytes,
    pub metadata: Metadata,
}

/// What a sibling has: a value, or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Content {
    Value(Value),
    /// A deletion. Kept until every owner is known to have it (rule 13, collection).
    Tombstone,
}

impl Content {
    /// The size of the value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.bytes.len(),
            Self::Tombstone => 0,
        }
    }

    #[inline]
    pub fn into_value(self) -> Option<Value> {
        match self {
            Self::Value(value) => Some(value),
            Self::Tombstone => None,
        }
    }
}

/// One version of an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sibling {
    /// The write that created this version.
    pub dot: Dot,
    /// When it was written, by the hybrid clock of the minting replica. Last-write-wins buckets decide by
    /// it; others only show it.
    pub stamp: Stamp,
    pub content: Content,
}

impl Sibling {
    /// The value at wall-clock time `at`; none if this is a tombstone, or if the value has expired by then.
    pub fn live(&self, at: WallTime) -> Option<&Value> {
        let Content::Value(value) = &self.content else { return None };
        match value.metadata.expires_at {
            Some(expiry) if expiry <= at => None,
            _ => Some(value),
        }
    }
}

/// The whole replicated state of one object (rule 3). The default is the state of an object that was never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ObjectState {
    pub(super) rule: ConflictRule,
    /// Sorted by dot, without duplicates, and every dot is covered by the vector.
    pub(super) siblings: Vec<Sibling>,
    pub(super) vector: VersionVector,
    /// Those of a typed object, sorted and covered like siblings.
    pub(super) entries: Vec<Entry>,
}

impl ObjectState {
    /// How conflicts are resolved.
    pub fn rule(&self) -> ConflictRule {
        self.rule
    }

    /// The versions, sorted by dot.
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Removes the version with the highest (stamp, dot), for a reader that needs nothing else.
    #[inline]
    pub fn take_newest(&mut self) -> Option<Sibling> {
        if self.siblings.len() <= 1 {
            return self.siblings.pop();
        }
        let rank = |&at: &usize| (self.siblings[at].stamp, self.siblings[at].dot);
        let newest = (0..self.siblings.len()).max_by_key(rank)?;
        Some(self.siblings.remove(newest))
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Whether there is anything but tombstones, stripped values and markers.
    pub fn has_values(&self) -> bool {
        self.siblings.iter().any(Sibling::has_bytes)
            || self.entries.iter().any(|entry| entry.cell.is_value())
    }

    /// The same vector with these siblings, and without entries.
    pub(crate) fn with_only(&self, mut siblings: Vec<Sibling>) -> Self {
        siblings.sort_by_key(|sibling| sibling.dot);
        Self { rule: self.rule, siblings, vector: self.vector.clone(), entries: Vec::new() }
    }

    /// Which writes of the object this state has seen.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Whether the object was never written, as far as this state knows.
    pub fn is_unwritten(&self) -> bool {
        self.vector.is_empty()
    }

    /// The stamp of the sibling with this dot; the lowest stamp if there is none.
    pub fn stamp_of(&self, dot: Dot) -> Stamp {
        self.siblings
            .binary_search_by_key(&dot, |sibling| sibling.dot)
            .map_or_else(|_| Stamp::default(), |at| self.siblings[at].stamp)
    }

    /// The state without the bytes of its values, as listings need it. If there are several values, a hash
    /// replaces each one, so that equal values can still be recognised. A counter keeps the number that it began with.
    pub fn outline(mut self) -> Self {
        let has_several = self.count_values() > 1;
        let is_kept = |bytes: &Bytes| Amount::parse(bytes).is_some();
        for entry in &mut self.entries {
            match &mut entry.cell {
                Cell::Register(bytes) if !is_kept(bytes) => bytes.clear(),
                Cell::Distinct(sketch) => *sketch = Sketch::default(),
                _ => {}
            }
        }
        for sibling in &mut self.siblings {
            if let Content::Value(value) = &mut sibling.content
                && (self.entries.is_empty() || !is_kept(&value.bytes))
            {
                value.bytes = if has_several {
                    Bytes::copy_from_slice(&xxh3_128(&value.bytes).to_be_bytes())
                } else {
                    Bytes::new()
                };
            }
        }
        self
    }

    /// How many versions of the object a reader would see. To be called on an [`Self::outline`].
    pub fn outlined_versions(&self, at: WallTime) -> Versions {
        let lacks_hash = |sibling: &Sibling| matches!(&sibling.content, Content::Value(value) if value.bytes.is_empty());
        // Nodes of the first release send no hashes. Then all values are assumed to differ.
        if self.count_values() > 1 && self.siblings.iter().any(lacks_hash) {
            let values = self.siblings.iter().filter(|sibling| sibling.live(at).is_some()).count();
            let deletions = (self.siblings.len() - values) as u32;
            return Versions { values: values as u32, deletions };
        }
        self.count_shown(at)
    }

    fn count_values(&self) -> usize {
        self.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone).count()
    }

    /// The state without its contents: only dots, stamps and the vector. Rules 4 and 5 look at nothing
    /// else, so a write or a merge has the same effect on the versions as on the whole state.
    pub fn without_contents(&self) -> Self {
        let bare = |sibling: &Sibling| Sibling { content: Content::Tombstone, ..sibling.clone() };
        let siblings = self.siblings.iter().map(bare).collect();
        Self {
            rule: self.rule,
            siblings,
            vector: self.vector.clone(),
            entries: self.entries.clone(),
        }
    }

    /// The highest stamp of all siblings and entries; the lowest possible stamp if there are none.
    pub fn newest_stamp(&self) -> Stamp {
        let entries = self.entries.iter().map(|entry| entry.stamp);
        self.siblings.iter().map(|sibling| sibling.stamp).chain(entries).max().unwrap_or_default()
    }
}
