//! Reads a partition for a backup, so that no write is missing that was acknowledged before the backup began.
//!
//! An acknowledged write is on `dw` disks (by default W), each time for another owner: as the owner's own copy, or as a
//! hint that a fallback keeps for it. So all but `dw` - 1 of the owners are enough, if every hint for them was delivered
//! before they are read. A node that can't be asked counts as missing, and so does an owner for which somebody may still
//! have a hint ([`Survey`]).
//!
//! The backup has a Merkle tree of its own, as another replica would (the paper, 4.7). A leaf that all owners have alike is
//! read from one of them, and its objects must add up to its sum. A leaf in which they differ is read from all of them
//! and merged. All these answers must come from one collection round, or one owner's old version could outlive the
//! deletion that another has already dropped (rule 13, collection).

mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

pub use survey::{HintsReport, Survey};

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::{LEAVES, LeafIndex, TreeSum};
use crate::object::{DecodeError, ObjectKey};
use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{
    Copied, CopiedLeaves, CopyAnswer, CopyAsk, CopyRequest, MAX_LEAVES_COPIED,
};
use crate::ring::transfer::Epoch;
use crate::token::{Partition, PartitionCount};

/// How many bytes of objects a batch of leaves should have. They are in memory until all of its owners were read, and are
/// then hashed in one go, while a node on the same machine may wait for the processor.
const BATCH_BYTES: usize = 1 << 20;
/// How many leaves the first batch has, whose size is not known yet.
const FIRST_LEAVES: usize = 8;
/// The most leaves in a batch. This leaves room in a request for the empty ones between them.
const MOST_LEAVES: usize = MAX_LEAVES_COPIED / 2;

/// Copies what has changed in one partition. Its caller asks the nodes.
#[derive(Debug)]
pub struct PartitionCopy {
    place: (PartitionCount, Partition),
    survey: Arc<Survey>,
    /// How many copies of a write may be missing: W - 1.
    spare: usize,
    /// The sums of the backup's own leaves; none if it has nothing of the partition.
    own: Vec<TreeSum>,
    /// Nodes whose leaves are yet to be asked for.
    unasked: Vec<NodeId>,
    asked: BTreeSet<NodeId>,
    leaves: BTreeMap<NodeId, (Epoch, CopiedLeaves)>,
    round: CollectRound,
    /// The owners that are read; none until they were compared.
    sources: Option<Vec<NodeId>>,
    /// Chooses the source of the leaves that all have alike. It begins at the partition's number, so that all owners
    /// share the work.
    source_index: usize,
    /// The nodes that may have the only copies of some writes.
    missing: BTreeSet<NodeId>,
    /// Leaves that all sources have alike, and those in which they differ.
    alike: BTreeMap<LeafIndex, TreeSum>,
    differing: BTreeSet<LeafIndex>,
    /// Leaves in which no source had anything.
    empty: BTreeSet<LeafIndex>,
    batch: Option<Batch>,
    leaves_at_once: usize,
    copied: Vec<CopiedLeaf>,
}

/// Leaves that are being read.
#[derive(Debug)]
struct Batch {
    leaves: BTreeSet<LeafIndex>,
    /// The same, and empty leaves between them.
    requested: BTreeSet<LeafIndex>,
    /// Whether all sources are read and merged. Otherwise one is enough.
    is_merged: bool,
    /// The sources that are left to read, the present one last.
    readers: Vec<NodeId>,
    from: Option<Bytes>,
    objects: BTreeMap<ObjectKey, EncodedState>,
    bytes: usize,
}

/// The new contents of a leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedLeaf {
    pub leaf: LeafIndex,
    /// The sum of the objects.
    pub sum: TreeSum,
    pub objects: Vec<(ObjectKey, EncodedState)>,
}

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask this node, and pass on its answer.
    Ask(NodeId, CopyRequest),
    /// Store these leaves in place of those that the backup has. Some may have become empty.
    Keep(Vec<CopiedLeaf>),
    /// Everything that has changed was copied.
    Done,
    /// Too many copies are missing, on these nodes. The copy can be begun again later.
    Missing(BTreeSet<NodeId>),
}

impl PartitionCopy {
    /// Begins with the nodes that are known to have the partition. `own` are the sums of the leaves that the backup has.
    pub fn new(
        place: (PartitionCount, Partition),
        nodes: impl IntoIterator<Item = NodeId>,
        survey: Arc<Survey>,
        spare: usize,
        own: Vec<TreeSum>,
    ) -> Self {
        Self {
            place,
            survey,
            spare,
            own,
            unasked: nodes.into_iter().collect(),
            asked: BTreeSet::new(),
            leaves: BTreeMap::new(),
            round: CollectRound::default(),
            sources: None,
            source_index: place.1.index(),
            missing: BTreeSet::new(),
            alike: BTreeMap::new(),
            differing: BTreeSet::new(),
            empty: BTreeSet::new(),
            batch: None,
            leaves_at_once: FIRST_LEAVES,
            copied: Vec::new(),
        }
    }

    pub fn step(&mut self) -> Next {
        if self.sources.is_none() && self.unasked.is_empty() {
            self.compare();
        }
        let (partition, round) = (self.place.1, self.round);
        if let Some(&node) = self.unasked.last() {
            return Next::Ask(node, CopyRequest::new(partition, round, CopyAsk::Leaves));
        }
        let lacks_sources = self.sources.as_ref().is_none_or(Vec::is_empty);
        if lacks_sources || self.missing.len() > self.spare {
            return Next::Missing(self.missing.clone());
        }
        if !self.copied.is_empty() {
            return Next::Keep(std::mem::take(&mut self.copied));
        }
        if self.batch.is_none() {
            self.batch = self.next_batch();
        }
        let Some(batch) = &self.batch else { return Next::Done };
        let Some(&node) = batch.readers.last() else { return Next::Done };
        let ask = CopyAsk::Objects { leaves: batch.requested.clone(), from: batch.from.clone() };
        Next::Ask(node, CopyRequest::new(partition, round, ask))
    }

    /// Takes the answer of the node that was to be asked; none if it did not answer.
    pub fn answered(&mut self, from: NodeId, answer: Option<Copied>) {
        if self.unasked.last() == Some(&from) {
            self.unasked.pop();
            self.asked.insert(from);
            if let Some(Copied { epoch, round, answer: CopyAnswer::Leaves(leaves) }) = answer {
                self.round = self.round.max(round);
                self.leaves.insert(from, (epoch, leaves));
            }
            return;
        }
        match answer {
            Some(Copied { answer: CopyAnswer::Busy, .. }) => self.switch_source(),
            Some(Copied { round, answer: CopyAnswer::Objects { objects, next }, .. }) => {
                if self.take_objects(round, objects, next).is_err() {
                    self.lose(from);
                }
            }
            _ => self.lose(from),
        }
    }

    /// The latest collection round at which an owner has answered.
    pub fn round(&self) -> CollectRound {
        self.round
    }

    /// The nodes that may have the only copies of writes that fewer than W nodes have acknowledged.
    pub fn missing(&self) -> &BTreeSet<NodeId> {
        &self.missing
    }

    /// Chooses the sources, and finds the leaves that have changed.
    fn compare(&mut self) {
        let newest = self.leaves.values().max_by_key(|(epoch, _)| *epoch);
        let Some((epoch, CopiedLeaves { owners, fallbacks, .. })) = newest.cloned() else {
            self.missing.clone_from(&self.asked);
            self.sources = Some(Vec::new());
            return;
        };
        let unasked = owners.iter().filter(|owner| !self.asked.contains(owner));
        self.unasked = unasked.copied().collect();
        if !self.unasked.is_empty() {
            return;
        }
        // An owner that knows only an older ring may still acknowledge writes by it (rule 17, moving partitions).
        let is_source = |owner: &&NodeId| {
            self.leaves.get(owner).is_some_and(|(known, _)| known.ring == epoch.ring)
        };
        let sources: Vec<NodeId> = owners.iter().filter(is_source).copied().collect();
        let is_whole = |owner: &NodeId| sources.contains(owner) && self.survey.has_all(*owner);
        let owners = owners.into_iter().filter(|owner| !is_whole(owner));
        let fallbacks = fallbacks.into_iter().filter(|node| !self.survey.reaches(*node));
        self.missing = owners.chain(fallbacks).collect();
        for leaf in (0..LEAVES as u16).filter_map(LeafIndex::new) {
            let sum = |sums: &[TreeSum]| sums.get(usize::from(leaf.get())).copied();
            let own = sum(&self.own).unwrap_or_default();
            let mut theirs =
                sources.iter().map(|node| sum(&self.leaves[node].1.sums).unwrap_or_default());
            let Some(first) = theirs.next() else { break };
            if !theirs.all(|other| other == first) {
                self.differing.insert(leaf);
            } else if first == TreeSum::default() {
                self.empty.insert(leaf);
                if first != own {
                    self.copied.push(CopiedLeaf { leaf, sum: first, objects: Vec::new() });
                }
            } else if first != own {
                self.alike.insert(leaf, first);
            }
        }
        self.leaves.clear();
        self.sources = Some(sources);
    }

    fn next_batch(&mut self) -> Option<Batch> {
        let count = self.leaves_at_once;
        let is_merged = self.alike.is_empty();
        let leaves: BTreeSet<LeafIndex> = if is_merged {
            self.differing.iter().take(count).copied().collect()
        } else {
            self.alike.keys().take(count).copied().collect()
        };
        (!leaves.is_empty()).then(|| self.batch_of(leaves, is_merged))
    }

    fn batch_of(&self, leaves: BTreeSet<LeafIndex>, is_merged: bool) -> Batch {
        let readers = self.readers(is_merged);
        let (requested, objects, bytes) = (self.without_gaps(&leaves), BTreeMap::new(), 0);
        Batch { leaves, requested, is_merged, readers, from: None, objects, bytes }
    }

    fn readers(&self, is_merged: bool) -> Vec<NodeId> {
        let sources = self.sources.as_deref().unwrap_or_default();
        match self.source_index.checked_rem(sources.len()) {
            Some(index) if !is_merged => vec![sources[index]],
            _ => sources.to_vec(),
        }
    }

    /// Continues at the next source if any will do. Otherwise all partitions in progress would soon wait for the one node
    /// that backs off.
    fn switch_source(&mut self) {
        self.source_index += 1;
        let readers = self.readers(false);
        if let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_merged) {
            batch.readers = readers;
        }
    }

    /// Adds the empty leaves between two of these, since a node searches its store once for each run of leaves.
    fn without_gaps(&self, leaves: &BTreeSet<LeafIndex>) -> BTreeSet<LeafIndex> {
        let mut requested = leaves.clone();
        for (before, after) in leaves.iter().zip(leaves.iter().skip(1)) {
            let gap = (before.get() + 1..after.get()).filter_map(LeafIndex::new);
            let fits = requested.len() + gap.clone().count() <= MAX_LEAVES_COPIED;
            if fits && gap.clone().all(|leaf| self.empty.contains(&leaf)) {
                requested.extend(gap);
            }
        }
        requested
    }

    fn take_objects(
        &mut self,
        round: CollectRound,
        objects: Vec<(ObjectKey, EncodedState)>,
        next: Option<Bytes>,
    ) -> Result<(), DecodeError> {
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        if batch.is_merged && round != self.round {
            self.round = self.round.max(round);
            self.batch = Some(self.batch_of(batch.leaves, true));
            return Ok(());
        }
        for (key, state) in objects {
            batch.bytes += state.as_bytes().len();
            let state = match batch.objects.get(&key) {
                Some(known) if *known != state => known.merge(&state)?,
                _ => state,
            };
            batch.objects.insert(key, state);
        }
        batch.from = next;
        if batch.from.is_none() {
            batch.readers.pop();
        }
        if batch.readers.is_empty() {
            self.finish(batch);
        } else {
            self.batch = Some(batch);
        }
        Ok(())
    }

    fn finish(&mut self, batch: Batch) {
        let bytes_each = batch.bytes / batch.leaves.len().max(1);
        self.leaves_at_once = (BATCH_BYTES / bytes_each.max(1)).clamp(1, MOST_LEAVES);
        let mut found: BTreeMap<LeafIndex, CopiedLeaf> = BTreeMap::new();
        for leaf in batch.leaves {
            let (sum, objects) = (TreeSum::default(), Vec::new());
            found.insert(leaf, CopiedLeaf { leaf, sum, objects });
        }
        for (key, state) in batch.objects {
            let leaf = found.get_mut(&LeafIndex::of(self.place.0, key.token()));
            let Some(leaf) = leaf else { continue };
            leaf.sum = leaf.sum.plus(TreeSum::of(&key, state.digest()));
            leaf.objects.push((key, state));
        }
        for (leaf, copied) in found {
            self.differing.remove(&leaf);
            // What has changed since the owners were compared may be known to some of them only.
            if self.alike.remove(&leaf).is_some_and(|sum| sum != copied.sum) {
                self.differing.insert(leaf);
            } else {
                self.copied.push(copied);
            }
        }
    }

    /// A source can't be read any more. The present batch begins again without it.
    fn lose(&mut self, node: NodeId) {
        self.missing.insert(node);
        self.sources.iter_mut().for_each(|sources| sources.retain(|source| *source != node));
        if let Some(Batch { leaves, is_merged, .. }) = self.batch.take() {
            self.batch = Some(self.batch_of(leaves, is_merged));
        }
    }
}

#[cfg(test)]
mod tests;
