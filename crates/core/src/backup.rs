//! Reads a partition for a backup, including every write that was acknowledged before the backup started.
//!
//! An acknowledged write is on `dw` disks (by default W), each on behalf of a different owner: either as the
//! owner's own copy, or as a hint on a fallback. Reading all but `dw` - 1 of the owners is therefore enough,
//! provided that all their hints were delivered first. An unreachable node counts as missing, and so does an
//! owner that may still have undelivered hints ([`Survey`]). A write has its `dw` disks within one region, so each
//! region may lack that many. The rest is still half of all owners, which every majority of a strong key meets.
//!
//! The backup has its own Merkle tree, like a replica (section 4.7 of the paper). A leaf that is equal on all
//! owners is read from one of them, and its objects are verified against its sum. A divergent leaf is read
//! from all owners and merged. The merged responses must come from the same collection round; otherwise one
//! owner's old version could outlive a tombstone that another has already dropped (safety rule 13,
//! collection).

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

/// The target total size of the objects in a batch. Kept small because a batch stays in memory until all its
/// sources are read and is then hashed in one go, which could starve a node on the same machine of CPU.
const BATCH_BYTES: usize = 1 << 20;
/// The number of leaves in the first batch, when leaf sizes are still unknown.
const INITIAL_BATCH_LEAVES: usize = 8;
/// The maximum number of leaves in a batch. The rest of a request is reserved for the empty leaves between
/// them.
const MAX_BATCH_LEAVES: usize = MAX_LEAVES_COPIED / 2;
/// How many responses in a row a source may send from an earlier collection round. It can't catch up while it
/// is cut off from the other owners.
const MAX_STALE_RESPONSES: u32 = 50;

/// Copies the changed leaves of one partition. The caller sends the requests.
#[derive(Debug)]
pub struct PartitionCopy {
    partitions: PartitionCount,
    partition: Partition,
    survey: Arc<Survey>,
    /// How many copies of a write may be missing in each region: W - 1.
    max_missing: usize,
    /// The leaf sums of the existing backup. Empty if it has no data for this partition.
    backup_sums: Vec<TreeSum>,
    /// Nodes whose leaf sums have not been requested yet.
    unqueried: Vec<NodeId>,
    queried: BTreeSet<NodeId>,
    leaves: BTreeMap<NodeId, (Epoch, CopiedLeaves)>,
    round: CollectRound,
    stale_responses: u32,
    /// The owners to read from. `None` until their leaves have been compared.
    sources: Option<Vec<NodeId>>,
    /// Selects the source for leaves that are equal on all owners. Starts at the partition number to spread
    /// the load across owners.
    source_index: usize,
    /// The nodes that may have the only copies of some writes.
    missing: BTreeSet<NodeId>,
    /// Changed leaves that are equal on all sources.
    equal_leaves: BTreeMap<LeafIndex, TreeSum>,
    divergent_leaves: BTreeSet<LeafIndex>,
    /// Leaves that were empty on all sources.
    empty_leaves: BTreeSet<LeafIndex>,
    batch: Option<Batch>,
    leaves_per_batch: usize,
    copied_leaves: Vec<CopiedLeaf>,
}

/// Leaves that are being read.
#[derive(Debug)]
struct Batch {
    leaves: BTreeSet<LeafIndex>,
    /// `leaves`, plus the empty leaves between them.
    requested_leaves: BTreeSet<LeafIndex>,
    /// Whether the batch is read from all sources and merged, rather than from a single source.
    is_merged: bool,
    /// The sources still to be read. The current one is last.
    remaining_sources: Vec<NodeId>,
    cursor: Option<Bytes>,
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

/// The caller's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyAction {
    /// Send this request to the node, and pass the response to [`PartitionCopy::on_response`].
    Send(NodeId, CopyRequest),
    /// Replace these leaves in the backup. Some may now be empty.
    Store(Vec<CopiedLeaf>),
    /// All changes have been copied.
    Done,
    /// Too many copies are unavailable because these nodes are missing. The caller can retry later.
    Missing(BTreeSet<NodeId>),
}

impl PartitionCopy {
    /// Starts a copy from `nodes`, which are known to have the partition. `backup_sums` are the leaf sums of
    /// the existing backup.
    pub fn new(
        partitions: PartitionCount,
        partition: Partition,
        nodes: impl IntoIterator<Item = NodeId>,
        survey: Arc<Survey>,
        max_missing: usize,
        backup_sums: Vec<TreeSum>,
    ) -> Self {
        Self {
            partitions,
            partition,
            survey,
            max_missing,
            backup_sums,
            unqueried: nodes.into_iter().collect(),
            queried: BTreeSet::new(),
            leaves: BTreeMap::new(),
            round: CollectRound::default(),
            stale_responses: 0,
            sources: None,
            source_index: partition.index(),
            missing: BTreeSet::new(),
            equal_leaves: BTreeMap::new(),
            divergent_leaves: BTreeSet::new(),
            empty_leaves: BTreeSet::new(),
            batch: None,
            leaves_per_batch: INITIAL_BATCH_LEAVES,
            copied_leaves: Vec::new(),
        }
    }

    pub fn step(&mut self) -> CopyAction {
        if self.sources.is_none() && self.unqueried.is_empty() {
            self.compare();
        }
        let (partition, round) = (self.partition, self.round);
        if let Some(&node) = self.unqueried.last() {
            return CopyAction::Send(node, CopyRequest::new(partition, round, CopyAsk::Leaves));
        }
        let has_no_sources = self.sources.as_ref().is_none_or(Vec::is_empty);
        let lacks_required = !self.missing.is_disjoint(&self.survey.required);
        if has_no_sources
            || lacks_required
            || self.survey.most_in_one_region(&self.missing) > self.max_missing
        {
            return CopyAction::Missing(self.missing.clone());
        }
        if !self.copied_leaves.is_empty() {
            return CopyAction::Store(std::mem::take(&mut self.copied_leaves));
        }
        if self.batch.is_none() {
            self.batch = self.next_batch();
        }
        let Some(batch) = &self.batch else { return CopyAction::Done };
        let Some(&node) = batch.remaining_sources.last() else { return CopyAction::Done };
        let kind =
            CopyAsk::Objects { leaves: batch.requested_leaves.clone(), from: batch.cursor.clone() };
        CopyAction::Send(node, CopyRequest::new(partition, round, kind))
    }

    /// Handles the response to the last request. `None` means that the node did not respond.
    pub fn on_response(&mut self, from: NodeId, response: Option<Copied>) {
        if self.unqueried.last() == Some(&from) {
            self.unqueried.pop();
            self.queried.insert(from);
            if let Some(Copied { epoch, round, answer: CopyAnswer::Leaves(leaves) }) = response {
                self.round = self.round.max(round);
                self.leaves.insert(from, (epoch, leaves));
            }
            return;
        }
        match response {
            Some(Copied { answer: CopyAnswer::Busy, .. }) => self.switch_source(),
            Some(Copied { round, answer: CopyAnswer::Objects { .. }, .. })
                if round < self.round
                    && self.batch.as_ref().is_some_and(|batch| batch.is_merged) =>
            {
                self.stale_responses += 1;
                if self.stale_responses >= MAX_STALE_RESPONSES {
                    self.drop_source(from);
                }
            }
            Some(Copied { round, answer: CopyAnswer::Objects { objects, next }, .. }) => {
                self.stale_responses = 0;
                if self.on_objects(round, objects, next).is_err() {
                    self.drop_source(from);
                }
            }
            _ => self.drop_source(from),
        }
    }

    /// The highest collection round in any owner's response.
    pub fn round(&self) -> CollectRound {
        self.round
    }

    /// The missing nodes. They may hold the only copies of writes acknowledged by fewer than W nodes.
    pub fn missing(&self) -> &BTreeSet<NodeId> {
        &self.missing
    }

    /// Chooses the sources, and finds the leaves that have changed.
    fn compare(&mut self) {
        let newest = self.leaves.values().max_by_key(|(epoch, _)| *epoch);
        let Some((epoch, CopiedLeaves { mut owners, mut fallbacks, .. })) = newest.cloned() else {
            self.missing.clone_from(&self.queried);
            self.sources = Some(Vec::new());
            return;
        };
        owners.retain(|&node| !self.survey.is_skipped(node));
        fallbacks.retain(|&node| !self.survey.is_skipped(node));
        let unqueried = owners.iter().filter(|owner| !self.queried.contains(owner));
        self.unqueried = unqueried.copied().collect();
        if !self.unqueried.is_empty() {
            return;
        }
        // Skip owners that are still on an older ring, since they may acknowledge writes under that ring
        // (safety rule 17, moving partitions).
        let is_source = |owner: &&NodeId| {
            self.leaves.get(owner).is_some_and(|(owner_epoch, _)| owner_epoch.ring == epoch.ring)
        };
        let sources: Vec<NodeId> = owners.iter().filter(is_source).copied().collect();
        let is_complete =
            |owner: &NodeId| sources.contains(owner) && self.survey.has_all_hints(*owner);
        let owners = owners.into_iter().filter(|owner| !is_complete(owner));
        let fallbacks = fallbacks.into_iter().filter(|node| !self.survey.is_reachable(*node));
        self.missing = owners.chain(fallbacks).collect();
        for leaf in (0..LEAVES as u16).filter_map(LeafIndex::new) {
            let sum = |sums: &[TreeSum]| sums.get(usize::from(leaf.get())).copied();
            let backup_sum = sum(&self.backup_sums).unwrap_or_default();
            let mut source_sums =
                sources.iter().map(|node| sum(&self.leaves[node].1.sums).unwrap_or_default());
            let Some(first) = source_sums.next() else { break };
            if !source_sums.all(|other| other == first) {
                self.divergent_leaves.insert(leaf);
            } else if first == TreeSum::default() {
                self.empty_leaves.insert(leaf);
                if first != backup_sum {
                    self.copied_leaves.push(CopiedLeaf { leaf, sum: first, objects: Vec::new() });
                }
            } else if first != backup_sum {
                self.equal_leaves.insert(leaf, first);
            }
        }
        self.leaves.clear();
        self.sources = Some(sources);
    }

    fn next_batch(&mut self) -> Option<Batch> {
        let count = self.leaves_per_batch;
        let is_merged = self.equal_leaves.is_empty();
        let leaves: BTreeSet<LeafIndex> = if is_merged {
            self.divergent_leaves.iter().take(count).copied().collect()
        } else {
            self.equal_leaves.keys().take(count).copied().collect()
        };
        (!leaves.is_empty()).then(|| self.new_batch(leaves, is_merged))
    }

    fn new_batch(&self, leaves: BTreeSet<LeafIndex>, is_merged: bool) -> Batch {
        let remaining_sources = self.batch_sources(is_merged);
        let (requested_leaves, objects, bytes) = (self.fill_gaps(&leaves), BTreeMap::new(), 0);
        Batch {
            leaves,
            requested_leaves,
            is_merged,
            remaining_sources,
            cursor: None,
            objects,
            bytes,
        }
    }

    fn batch_sources(&self, is_merged: bool) -> Vec<NodeId> {
        let sources = self.sources.as_deref().unwrap_or_default();
        let is_near = |node: &&NodeId| !self.survey.distant.contains(node);
        let near: Vec<NodeId> = sources.iter().filter(is_near).copied().collect();
        let candidates = if near.is_empty() { sources } else { &near };
        match self.source_index.checked_rem(candidates.len()) {
            Some(index) if !is_merged => vec![candidates[index]],
            _ => sources.to_vec(),
        }
    }

    /// Switches to the next source if the batch can be read from any of them. Without this, all active
    /// partitions would soon be waiting for a single busy node.
    fn switch_source(&mut self) {
        self.source_index += 1;
        let readers = self.batch_sources(false);
        if let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_merged) {
            batch.remaining_sources = readers;
        }
    }

    /// Adds the empty leaves between `leaves`, because a node seeks in its store once per contiguous run.
    fn fill_gaps(&self, leaves: &BTreeSet<LeafIndex>) -> BTreeSet<LeafIndex> {
        let mut requested = leaves.clone();
        for (before, after) in leaves.iter().zip(leaves.iter().skip(1)) {
            let gap = (before.get() + 1..after.get()).filter_map(LeafIndex::new);
            let fits = requested.len() + gap.clone().count() <= MAX_LEAVES_COPIED;
            if fits && gap.clone().all(|leaf| self.empty_leaves.contains(&leaf)) {
                requested.extend(gap);
            }
        }
        requested
    }

    fn on_objects(
        &mut self,
        round: CollectRound,
        objects: Vec<(ObjectKey, EncodedState)>,
        next: Option<Bytes>,
    ) -> Result<(), DecodeError> {
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        if batch.is_merged && round > self.round {
            self.round = round;
            self.batch = Some(self.new_batch(batch.leaves, true));
            return Ok(());
        }
        for (key, state) in objects {
            batch.bytes += state.as_bytes().len();
            let state = match batch.objects.get(&key) {
                Some(existing) if *existing != state => existing.merge(&state)?,
                _ => state,
            };
            batch.objects.insert(key, state);
        }
        batch.cursor = next;
        if batch.cursor.is_none() {
            batch.remaining_sources.pop();
        }
        if batch.remaining_sources.is_empty() {
            self.finish(batch);
        } else {
            self.batch = Some(batch);
        }
        Ok(())
    }

    fn finish(&mut self, batch: Batch) {
        let bytes_per_leaf = batch.bytes / batch.leaves.len().max(1);
        self.leaves_per_batch = (BATCH_BYTES / bytes_per_leaf.max(1)).clamp(1, MAX_BATCH_LEAVES);
        let mut leaves: BTreeMap<LeafIndex, CopiedLeaf> = BTreeMap::new();
        for leaf in batch.leaves {
            let (sum, objects) = (TreeSum::default(), Vec::new());
            leaves.insert(leaf, CopiedLeaf { leaf, sum, objects });
        }
        for (key, state) in batch.objects {
            let leaf = leaves.get_mut(&LeafIndex::for_token(self.partitions, key.token()));
            let Some(leaf) = leaf else { continue };
            leaf.sum = leaf.sum.plus(TreeSum::for_object(&key, state.digest()));
            leaf.objects.push((key, state));
        }
        for (leaf, copied) in leaves {
            self.divergent_leaves.remove(&leaf);
            // The leaf changed after the comparison, possibly on only some owners, so read it from all.
            if self.equal_leaves.remove(&leaf).is_some_and(|sum| sum != copied.sum) {
                self.divergent_leaves.insert(leaf);
            } else {
                self.copied_leaves.push(copied);
            }
        }
    }

    /// Drops a failed source and restarts the current batch without it.
    fn drop_source(&mut self, node: NodeId) {
        self.missing.insert(node);
        self.stale_responses = 0;
        self.sources.iter_mut().for_each(|sources| sources.retain(|source| *source != node));
        if let Some(Batch { leaves, is_merged, .. }) = self.batch.take() {
            self.batch = Some(self.new_batch(leaves, is_merged));
        }
    }
}

#[cfg(test)]
mod tests;
