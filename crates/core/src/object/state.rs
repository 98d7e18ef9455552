//! The replicated state of an object: its siblings and the vector of writes that it has seen.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::entry::{Cell, Entry};
use super::visible::VersionCounts;
use super::{Amount, Renewal, Sketch};
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// How concurrent versions of an object are resolved (rule 7, last write wins).
///
/// The rule is stored in the state, so that all replicas merge alike even before they learn the bucket's
/// properties. If two states disagree, last-write-wins takes precedence, since it is chosen when the bucket
/// is created and never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictRule {
    /// Keep every concurrent version; the application merges them.
    #[default]
    Siblings,
    /// Keep the version with the highest (stamp, actor).
    LastWriteWins,
}

impl ConflictRule {
    /// The rule's name in a bucket's `conflicts` property.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::LastWriteWins => "lww",
        }
    }
}

/// The metadata that a client stores with a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Metadata {
    /// The `Content-Type` that the client sent, or empty if there was none.
    pub content_type: Bytes,
    /// User metadata (`Stator-Meta-*`): names in lower case, sorted, without duplicates.
    pub user: Vec<(Bytes, Bytes)>,
    /// The absolute wall-clock time at which the value expires. Replicated and hashed with the value.
    pub expires_at: Option<WallTime>,
}

/// A stored value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    /// The bytes, shared with the network frame or stored record from which they were read.
    pub bytes: Bytes,
    pub metadata: Metadata,
}

/// A sibling's content: a value or a tombstone.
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
    /// The minting replica's hybrid clock timestamp. It resolves conflicts in last-write-wins buckets, and is
    /// only informational in others.
    pub stamp: Stamp,
    pub content: Content,
    /// The latest change of the value's expiry, if there was one.
    pub renewal: Option<Renewal>,
}

impl Sibling {
    pub const fn new(dot: Dot, stamp: Stamp, content: Content) -> Self {
        Self { dot, stamp, content, renewal: None }
    }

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
    /// The entries of a typed object. Like siblings, they are sorted by dot and covered by the vector.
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

    /// Removes and returns the version with the highest (stamp, dot), for readers that only need that
    /// version.
    #[inline]
    pub fn take_newest(&mut self) -> Option<Sibling> {
        if self.siblings.len() <= 1 {
            return self.siblings.pop();
        }
        let rank = |&index: &usize| (self.siblings[index].stamp, self.siblings[index].dot);
        let newest = (0..self.siblings.len()).max_by_key(rank)?;
        Some(self.siblings.remove(newest))
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entries that affect a value, now or after a late update.
    pub(crate) fn effective_entries(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter().filter(|entry| !entry.cell.is_removal())
    }

    /// Whether there is anything but tombstones, stripped values and markers.
    pub fn has_values(&self) -> bool {
        self.siblings.iter().any(Sibling::has_bytes)
            || self.entries.iter().any(|entry| entry.cell.is_value())
    }

    /// Whether this is or was the head of a set or map, even if another value has won over it.
    pub fn has_collection_head(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.cell, Cell::Head(_)))
    }

    /// Like [`Self::has_collection_head`], but also after an exact delete, which may have spared members.
    pub fn may_have_members(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.cell, Cell::Head(_) | Cell::Deleted(_)))
    }

    /// Whether releases before 0.4.0 can't decode this state.
    pub fn needs_third_format(&self) -> bool {
        let is_new = |entry: &Entry| {
            entry.tie != 0 || matches!(entry.cell, Cell::Deleted(_) | Cell::Created(_))
        };
        self.newest_renewal().is_some() || self.entries.iter().any(is_new)
    }

    /// A copy for a removal, which needs no values. It keeps the vector, the counts and the markers.
    pub(crate) fn versions_and_counts(&self) -> Self {
        let is_needed =
            |entry: &&Entry| matches!(entry.cell, Cell::Count(_) | Cell::Cleared { .. });
        let entries = self.effective_entries().filter(is_needed).cloned().collect();
        Self { rule: self.rule, siblings: Vec::new(), vector: self.vector.clone(), entries }
    }

    /// A state with this state's vector, the given siblings, and no entries.
    pub(crate) fn with_siblings(&self, mut siblings: Vec<Sibling>) -> Self {
        siblings.sort_by_key(|sibling| sibling.dot);
        Self { rule: self.rule, siblings, vector: self.vector.clone(), entries: Vec::new() }
    }

    /// The version vector of the writes that this state has seen.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Whether the object was never written, as far as this state knows.
    pub fn is_unwritten(&self) -> bool {
        self.vector.is_empty()
    }

    /// The stamp of the sibling with this dot; the lowest stamp if there is none.
    pub fn stamp_of(&self, dot: Dot) -> Stamp {
        self.sibling(dot).map_or_else(Stamp::default, |sibling| sibling.stamp)
    }

    /// Removes the values' bytes, for listings. If there are several values, each is replaced by its hash, so
    /// that equal values can still be recognised. A counter keeps its initial number.
    pub fn outline(mut self) -> Self {
        let has_several = self.count_values() > 1;
        let is_number = |bytes: &Bytes| Amount::parse(bytes).is_some();
        for entry in &mut self.entries {
            match &mut entry.cell {
                Cell::Register(bytes) if !is_number(bytes) => bytes.clear(),
                Cell::Distinct(sketch) => *sketch = Sketch::default(),
                _ => {}
            }
        }
        for sibling in &mut self.siblings {
            if let Content::Value(value) = &mut sibling.content
                && (self.entries.is_empty() || !is_number(&value.bytes))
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

    /// Counts the versions that a reader would see. Call this on an [`Self::outline`].
    pub fn outlined_versions(&self, at: WallTime) -> VersionCounts {
        let is_missing_hash = |sibling: &Sibling| matches!(&sibling.content, Content::Value(value) if value.bytes.is_empty());
        // Version 0.1.0 sends no hashes, so assume that all values differ.
        if self.count_values() > 1 && self.siblings.iter().any(is_missing_hash) {
            let values = self.siblings.iter().filter(|sibling| sibling.live(at).is_some()).count();
            let deletions = (self.siblings.len() - values) as u32;
            return VersionCounts { values: values as u32, deletions };
        }
        self.count_visible(at)
    }

    fn count_values(&self) -> usize {
        self.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone).count()
    }

    /// Returns a copy without sibling contents, keeping dots, stamps, renewals and the vector. Writes and merges depend
    /// only on those (safety rules 4 and 5), so they affect the copy exactly as they affect the full state.
    pub fn without_contents(&self) -> Self {
        let without_content =
            |sibling: &Sibling| Sibling { content: Content::Tombstone, ..sibling.clone() };
        let siblings = self.siblings.iter().map(without_content).collect();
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
