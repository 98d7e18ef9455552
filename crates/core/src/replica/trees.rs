//! The Merkle trees of this shard's partitions, which change in the same step as the objects (the paper,
//! 4.7; rule 12, Merkle trees).
//!
//! A partition has a tree when all of its objects have been read (see [`super::scrub`]), or when the tree
//! that a clean stop saved has been loaded. From then on, each write changes one leaf. If the state before
//! a write can't be read, the leaf is computed again from its objects.

use std::collections::{BTreeMap, BTreeSet};

use super::buckets::{ByBucket, CountedBuckets};
use super::cache::{Cached, Summary};
use super::{Replica, StoreKey, Unreadable};
use crate::collections::Table;
use crate::encoded::EncodedState;
use crate::merkle::{LeafIndex, Tree, TreeSum};
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::message::LeafItem;
use crate::protocol::status::Found;
use crate::protocol::store::ReadStore;
use crate::protocol::stored::Stored;
use crate::token::{Partition, PartitionCount, Token};

/// The state of an object before a write.
#[derive(Clone, Debug)]
pub(super) enum Before {
    Nothing,
    State(EncodedState),
    /// The state was not read, but its versions and digest are cached.
    Cached(Cached),
    /// The same without the versions, for a write that replaces the state whatever they are.
    Replaced(Summary),
    /// The stored bytes could not be read.
    Unknown,
}

impl Before {
    /// The state's digest, if it is known without hashing.
    pub(super) fn known_digest(&self) -> Option<ObjectDigest> {
        match self {
            Self::Cached(Cached { summary, .. }) | Self::Replaced(summary) => Some(summary.digest),
            Self::State(state) => state.manifest().map(|manifest| manifest.digest),
            Self::Nothing | Self::Unknown => None,
        }
    }
}

impl From<Option<EncodedState>> for Before {
    fn from(state: Option<EncodedState>) -> Self {
        state.map_or(Self::Nothing, Self::State)
    }
}

/// What an object contributes to its partition's tree and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) sum: TreeSum,
    state_bytes: u64,
    /// Whether it has no value, and only waits for collection.
    is_garbage: bool,
    /// What it adds to its bucket, including its name.
    stored: Stored,
}

impl Counts {
    /// The contribution of a state with this digest. A member only adds to the size of its object.
    pub(super) fn of(key: &ObjectKey, digest: ObjectDigest, stored: Stored) -> Self {
        Self::with_sum(key, TreeSum::of(key, digest), stored)
    }

    pub(super) fn summarised(key: &ObjectKey, summary: &Summary) -> Self {
        let sum = summary.sum.unwrap_or_else(|| TreeSum::of(key, summary.digest));
        Self::with_sum(key, sum, Stored::object(summary.values, summary.len))
    }

    fn with_sum(key: &ObjectKey, sum: TreeSum, stored: Stored) -> Self {
        let (state_bytes, is_garbage) = (stored.bytes, stored.deletions > 0);
        let objects = if key.is_member() { Stored::default() } else { stored };
        let stored = Stored { bytes: state_bytes + key.counted_bytes(), ..objects };
        Self { sum, state_bytes, is_garbage, stored }
    }

    /// How many bytes a write frees.
    pub(super) const fn shrinks_to(self, after: Self) -> u64 {
        self.stored.bytes.saturating_sub(after.stored.bytes)
    }

    /// The contribution before a write; none if it is not known.
    pub(super) fn before(key: &ObjectKey, before: &Before) -> Option<Self> {
        match before {
            Before::Nothing => Some(Self::default()),
            Before::State(state) if let Some(manifest) = state.manifest() => {
                Some(Self::summarised(key, &Summary::of(state, *manifest)))
            }
            Before::State(state) => {
                let values = ObjectState::values_in(state.as_bytes()).unwrap_or_default();
                let stored = Stored::object(values, state.as_bytes().len() as u64);
                Some(Self::of(key, state.digest(), stored))
            }
            Before::Cached(Cached { summary, .. }) | Before::Replaced(summary) => {
                Some(Self::summarised(key, summary))
            }
            Before::Unknown => None,
        }
    }
}

/// The tree of one partition, and what else the last scrub found.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept {
    pub(super) tree: Tree,
    /// Leaves whose sum is not known.
    pub(super) dirty: BTreeSet<LeafIndex>,
    pub(super) found: Found,
    /// The size of the partition's states.
    pub(super) bytes: u64,
    /// What each bucket has here.
    pub(super) buckets: ByBucket,
    /// How many rows have no value, and wait for collection.
    pub(super) garbage: u64,
}

impl Kept {
    /// Records that an object of this partition has changed. `bucket` is its bucket's number, if that is counted.
    pub(super) fn changed(
        &mut self,
        (bucket, leaf): (Option<usize>, LeafIndex),
        before: Option<Counts>,
        after: Counts,
    ) {
        self.bytes += after.state_bytes;
        self.garbage += u64::from(after.is_garbage);
        if let Some(bucket) = bucket {
            let before = before.unwrap_or_default().stored;
            self.buckets.replace(bucket, before, after.stored);
        }
        match before {
            Some(before) => {
                self.bytes = self.bytes.saturating_sub(before.state_bytes);
                self.garbage = self.garbage.saturating_sub(before.is_garbage.into());
                self.tree.replace(leaf, before.sum, after.sum);
            }
            None => drop(self.dirty.insert(leaf)),
        }
    }
}

/// The objects of a leaf.
#[derive(Debug, Default)]
struct Sums {
    /// The sums of the readable objects, by token.
    sums: BTreeMap<Token, TreeSum>,
    damaged: Vec<StoreKey>,
}

/// The partitions of one shard, and their trees.
#[derive(Clone, Debug, Default)]
pub(super) struct Trees {
    pub(super) partitions: Option<PartitionCount>,
    pub(super) owned: BTreeSet<Partition>,
    pub(super) kept: Table<Partition, Kept>,
    /// Trees that were saved for the next start and have not changed since.
    pub(super) saved: BTreeSet<Partition>,
    pub(super) buckets: CountedBuckets,
    /// Partitions that may have rows of dropped buckets.
    pub(super) unswept: BTreeSet<Partition>,
}

impl Trees {
    /// The partition and the leaf of an object; none if this node is not a replica of the partition.
    pub(super) fn place_of(&self, key: &ObjectKey) -> Option<(Partition, LeafIndex)> {
        self.place_at(key.token())
    }

    pub(super) fn place_at(&self, token: Token) -> Option<(Partition, LeafIndex)> {
        let partitions = self.partitions?;
        let partition = partitions.partition_of(token);
        // Only owned partitions have trees, and those are found faster.
        let is_owned = self.kept.contains_key(&partition) || self.owned.contains(&partition);
        is_owned.then(|| (partition, LeafIndex::of(partitions, token)))
    }
}

impl Replica {
    /// Sets the partitions that this node is a replica of.
    pub fn own(&mut self, partitions: PartitionCount, owned: BTreeSet<Partition>) {
        self.trees.kept.retain(|partition| owned.contains(partition));
        self.scrub.own(&owned);
        self.marks.retain(|(_, partition), _| owned.contains(partition));
        self.member_indexes.retain(|head| owned.contains(&partitions.partition_of(head.token())));
        self.key_indexes.own(&self.trees.owned, &owned);
        self.trees.partitions = Some(partitions);
        self.trees.owned = owned;
    }

    /// The tree of a partition; none while it is incomplete.
    pub fn tree(&self, partition: Partition) -> Option<&Tree> {
        let kept = self.trees.kept.get(&partition)?;
        kept.dirty.is_empty().then_some(&kept.tree)
    }

    /// What the last scrub of a partition found.
    pub fn found(&self, partition: Partition) -> Found {
        self.trees.kept.get(&partition).map_or_else(Found::default, |kept| kept.found)
    }

    /// The size of a partition's states, as far as the tree knows them.
    pub fn bytes(&self, partition: Partition) -> u64 {
        self.trees.kept.get(&partition).map_or(0, |kept| kept.bytes)
    }

    /// How many rows of a partition wait for collection.
    pub fn garbage(&self, partition: Partition) -> u64 {
        self.trees.kept.get(&partition).map_or(0, |kept| kept.garbage)
    }

    /// The contents of a leaf, in token order, without damaged objects.
    pub fn items(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
        store: &dyn ReadStore,
    ) -> Result<Vec<LeafItem>, Unreadable> {
        let Sums { sums, .. } = self.sums(partitions, partition, leaf, store)?;
        Ok(sums.into_iter().map(|(token, sum)| LeafItem { token, sum: sum.short() }).collect())
    }

    fn sums(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
        store: &dyn ReadStore,
    ) -> Result<Sums, Unreadable> {
        let (first, last) = leaf.range(partitions, partitions.range_of(partition).0);
        let mut found = Sums::default();
        for row in self.rows(&StoreKey::range(first, last), usize::MAX, store)?.rows {
            let Ok((key, state)) = row.object else {
                found.damaged.push(row.at);
                continue;
            };
            let sum = found.sums.entry(key.token()).or_default();
            *sum = sum.plus(TreeSum::of(&key, state.digest()));
        }
        Ok(found)
    }

    /// All objects with this token, without damaged ones.
    pub fn states_at(&self, token: Token, store: &dyn ReadStore) -> Vec<(ObjectKey, EncodedState)> {
        // If the objects can't be read now, the peer that lacks them will ask again.
        let found = self.rows(&StoreKey::range(token, token), usize::MAX, store);
        found.map_or_else(
            |_| Vec::new(),
            |page| page.rows.into_iter().filter_map(|row| row.object.ok()).collect(),
        )
    }

    /// Computes the leaves whose sum is not known. Returns whether there were any.
    pub fn clean_leaves(&mut self, store: &dyn ReadStore) -> bool {
        let Some(partitions) = self.trees.partitions else { return false };
        let dirty: Vec<(Partition, LeafIndex)> = self
            .trees
            .kept
            .sorted(|kept| !kept.dirty.is_empty())
            .into_iter()
            .flat_map(|(partition, kept)| kept.dirty.iter().map(move |leaf| (partition, *leaf)))
            .collect();
        for &(partition, leaf) in &dirty {
            // A leaf that can't be read now is tried again later.
            let Ok(found) = self.sums(partitions, partition, leaf, store) else { continue };
            // The tree no longer includes the damaged objects. So a write to one of them must not find its
            // former state in the cache.
            for at in &found.damaged {
                self.cache.remove(at);
            }
            let sum = found.sums.into_values().fold(TreeSum::default(), TreeSum::plus);
            let Some(kept) = self.trees.kept.get_mut(&partition) else { continue };
            kept.tree.replace(leaf, kept.tree.leaf(leaf), sum);
            kept.dirty.remove(&leaf);
        }
        !dirty.is_empty()
    }
}

#[cfg(test)]
mod tests;
