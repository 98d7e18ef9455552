//! The scrub. It reads every object of a partition, a few at a time, while requests continue (rule 12,
//! Merkle trees; the traps "Merkle trees drift from the data" and "damaged objects").
//!
//! The scrub builds the partition's tree after startup, and verifies checksums. If a tree no longer matches
//! its objects, the scrub corrects and reports it. Writes behind the scrub's cursor also update the tree
//! being built; objects ahead of it are read later anyway.
//!
//! The scrub also announces the buckets that it finds. Normally the node that accepts a bucket's first write
//! does so, but it may be lost before the announcement spreads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::collecting::is_dead;
use super::marks::{Extent, GcTask};
use super::rows::Row;
use super::trees::{ObjectCounts, PartitionTree};
use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::{BucketName, ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::{NextPage, ReadStore};
use crate::protocol::stored::StorageUsage;
use crate::time::{Instant, Now, WallTime};
use crate::token::Partition;

/// Maximum number of objects read per step.
const MAX_ROWS_PER_STEP: usize = 256;
/// The assumed size of an object before any was read. It is large, so that the first step reads few
/// objects.
const ASSUMED_OBJECT_BYTES: u64 = 64 << 10;

/// The scrub in progress, and each partition's last completion time.
#[derive(Clone, Debug, Default)]
pub(super) struct Scrub {
    active: Option<ActiveScrub>,
    /// The mean object size in the last non-empty page.
    mean_object_bytes: Option<u64>,
    finished_at: BTreeMap<Partition, Instant>,
    /// The buckets announced since the start.
    announced: BTreeSet<BucketName>,
}

#[derive(Clone, Debug)]
struct ActiveScrub {
    partition: Partition,
    /// The last key that was read.
    cursor: Option<StoreKey>,
    tree: PartitionTree,
}

/// The result of one step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubProgress {
    /// There is more to read.
    InProgress,
    /// The partition is finished. Its tree was correct, or it had none.
    Finished(Partition),
    /// The partition is finished. Its tree was wrong and has been corrected.
    Drifted(Partition),
}

impl Scrub {
    pub(super) fn set_owned(&mut self, owned: &BTreeSet<Partition>) {
        self.finished_at.retain(|partition, _| owned.contains(partition));
        self.active.take_if(|scrub| !owned.contains(&scrub.partition));
    }

    /// Restarts the current scrub, since it may have counted the dropped bucket.
    pub(super) fn on_bucket_dropped(&mut self, bucket: &BucketName) {
        self.active = None;
        self.announced.remove(bucket);
    }

    /// Returns the tree being built if the scrub has already passed this object, in which case writes must
    /// update that tree too.
    pub(super) fn tree_covering(
        &mut self,
        partition: Partition,
        store_key: &StoreKey,
    ) -> Option<&mut PartitionTree> {
        let scrub = self.active.as_mut().filter(|scrub| scrub.partition == partition)?;
        scrub.cursor.as_ref().is_some_and(|cursor| store_key <= cursor).then_some(&mut scrub.tree)
    }
}

impl ActiveScrub {
    fn add(
        &mut self,
        bucket: Option<usize>,
        leaf: LeafIndex,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: Option<&ObjectState>,
        wall: WallTime,
    ) {
        let values = state.map_or(0, ObjectState::count_distinct_values);
        let usage = StorageUsage::object(values, encoded.as_bytes().len() as u64);
        let counts = ObjectCounts::new(key, encoded.digest(), usage);
        self.tree.update(bucket, leaf, Some(ObjectCounts::default()), counts);
        let Some(state) = state else { return };
        let stats = &mut self.tree.stats;
        let vector_len = state.vector().len() as u32;
        stats.longest_vector = stats.longest_vector.max(vector_len);
        if !is_dead(state, wall) {
            return;
        }
        stats.tombstones += 1;
        let written_at = state.siblings().iter().map(|sibling| sibling.stamp.wall()).max();
        stats.oldest_tombstone = match (stats.oldest_tombstone, written_at) {
            (Some(oldest), Some(written_at)) => Some(oldest.min(written_at)),
            (oldest, written_at) => oldest.or(written_at),
        };
    }
}

impl Replica {
    /// Whether any partition still has no tree.
    pub fn is_missing_trees(&self) -> bool {
        self.trees.owned.iter().any(|partition| !self.trees.by_partition.contains_key(partition))
    }

    /// Whether any partition is missing its tree or a bucket's counts, or has rows of a dropped bucket.
    pub fn needs_recount(&self) -> bool {
        self.trees.owned.iter().any(|partition| self.partition_needs_recount(*partition))
    }

    fn partition_needs_recount(&self, partition: Partition) -> bool {
        let is_counted = |tree: &PartitionTree| self.trees.buckets.is_complete(&tree.buckets);
        !self.trees.by_partition.get(&partition).is_some_and(is_counted)
            || self.trees.unswept.contains(&partition)
    }

    /// When the last scrub of a partition was finished; none if there was none since the start.
    pub fn scrubbed_at(&self, partition: Partition) -> Option<Instant> {
        self.scrub.finished_at.get(&partition).copied()
    }

    /// Whether a scrub is in progress.
    pub const fn is_scrubbing(&self) -> bool {
        self.scrub.active.is_some()
    }

    /// Returns the next page to scrub: about `max_bytes`, but at least one object. Continues the active
    /// scrub, or else picks a partition without a tree, then one with missing counts, then one not scrubbed
    /// for `interval`.
    pub fn next_scrub_page(
        &self,
        now: Instant,
        interval: Duration,
        max_bytes: u64,
    ) -> Option<(Partition, NextPage)> {
        let (partition, cursor) = match &self.scrub.active {
            Some(scrub) => (scrub.partition, scrub.cursor.as_ref().map(StoreKey::as_bytes)),
            None => (self.next_scrub_partition(now, interval)?, None),
        };
        let range = StoreKey::range_after(self.trees.partitions?, partition, cursor);
        let mean_bytes = self.scrub.mean_object_bytes.unwrap_or(ASSUMED_OBJECT_BYTES).max(1);
        let limit = (max_bytes / mean_bytes).clamp(1, MAX_ROWS_PER_STEP as u64) as usize;
        Some((partition, NextPage { range, extra_ranges: Vec::new(), limit }))
    }

    /// Scrubs the page just returned by [`Self::next_scrub_page`]. Returns the progress and the number of
    /// bytes read.
    pub fn scrub_page(
        &mut self,
        now: Now,
        partition: Partition,
        page: &NextPage,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(ScrubProgress, u64), Unreadable> {
        let mut scrub = self.scrub.active.take().unwrap_or_else(|| ActiveScrub {
            partition,
            cursor: None,
            tree: PartitionTree {
                buckets: self.trees.buckets.new_counts(),
                ..PartitionTree::default()
            },
        });
        let page = self.read_page(&page.range, page.limit, store)?;
        let bytes = page.rows.iter().map(Row::bytes).sum::<u64>();
        if let Some(mean) = bytes.checked_div(page.rows.len() as u64) {
            self.scrub.mean_object_bytes = Some(mean);
        }
        for row in page.rows {
            self.scrub_row(row, &mut scrub, now.wall, out);
        }
        if page.resume_after.is_some() {
            scrub.cursor = page.resume_after;
            self.scrub.active = Some(scrub);
            return Ok((ScrubProgress::InProgress, bytes));
        }
        Ok((self.finish_scrub(now.instant, scrub), bytes))
    }

    /// Takes the scrub's next step; none if no scrub is due.
    #[cfg(test)]
    pub(super) fn scrub(
        &mut self,
        now: Now,
        interval: Duration,
        max_bytes: u64,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<ScrubProgress> {
        let (partition, page) = self.next_scrub_page(now.instant, interval, max_bytes)?;
        Some(self.scrub_page(now, partition, &page, store, out).expect("readable").0)
    }

    fn next_scrub_partition(&self, now: Instant, interval: Duration) -> Option<Partition> {
        let has_no_tree = |partition: &&Partition| !self.trees.by_partition.contains_key(partition);
        // A tree saved by a clean stop is trusted for one interval.
        let last_scrubbed = |partition: &Partition| {
            self.scrub.finished_at.get(partition).copied().unwrap_or_default()
        };
        let is_due = |partition: &&Partition| now >= last_scrubbed(partition).after(interval);
        let owned = || self.trees.owned.iter();
        // Pick the least recently scrubbed partition, so that none starves if a full cycle takes longer than
        // the interval.
        let oldest = || owned().filter(is_due).min_by_key(|partition| last_scrubbed(partition));
        let uncounted = || owned().find(|partition| self.partition_needs_recount(**partition));
        owned().find(has_no_tree).or_else(uncounted).or_else(oldest).copied()
    }

    fn scrub_row(&mut self, row: Row, scrub: &mut ActiveScrub, wall: WallTime, out: &mut Effects) {
        match row.object {
            Err(damaged) => {
                self.quarantine_unnamed(&row.store_key, scrub.partition, &damaged, out);
                if row
                    .store_key
                    .object_key()
                    .is_ok_and(|name| name.is_some_and(|name| self.lifecycles.is_dropped(&name)))
                {
                    self.discard(&row.store_key, out);
                }
            }
            Ok((key, state)) if self.lifecycles.is_dropped(&key) => {
                self.delete_dropped(&key, state, scrub.partition, out);
            }
            Ok((key, encoded)) => {
                if !self.scrub.announced.contains(key.bucket()) {
                    self.scrub.announced.insert(key.bucket().clone());
                    out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
                }
                let Some((_, leaf)) = self.trees.locate(&key) else { return };
                let bucket = self.trees.buckets.get_or_assign(key.bucket());
                let state = encoded.decode().ok();
                scrub.add(bucket, leaf, &key, &encoded, state.as_ref(), wall);
                let Some(state) = state else { return };
                self.mark_row(&key, &encoded, &state, wall);
                if !state.entries().is_empty() {
                    // Whether a typed row is garbage may depend on the object's other rows.
                    self.add_mark(GcTask::Collect, &key, Extent::Leaf, wall);
                }
            }
        }
    }

    fn finish_scrub(&mut self, now: Instant, scrub: ActiveScrub) -> ScrubProgress {
        let partition = scrub.partition;
        self.scrub.finished_at.insert(partition, now);
        self.trees.unswept.remove(&partition);
        let old = self.trees.by_partition.insert(partition, scrub.tree);
        // Trees with dirty leaves can't be checked for drift.
        let drifted = old
            .filter(|old| old.dirty.is_empty())
            .zip(self.trees.by_partition.get(&partition).filter(|new| new.dirty.is_empty()))
            .is_some_and(|(old, new)| old.merkle.root() != new.merkle.root());
        if drifted { ScrubProgress::Drifted(partition) } else { ScrubProgress::Finished(partition) }
    }
}
