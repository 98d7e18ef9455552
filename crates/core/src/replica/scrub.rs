//! The scrub, which incrementally reads every object in a partition while requests are being served (safety
//! rule 12, Merkle trees; the traps "Merkle trees drift from the data" and "damaged objects").
//!
//! The scrub builds the partition's tree after startup, and verifies checksums. If a tree no longer matches
//! its objects, the scrub corrects and reports it. Writes behind the scrub's cursor also update the tree
//! being built; objects ahead of it are read later anyway.
//!
//! The scrub also announces the buckets that it finds. A bucket is normally announced by the node that
//! accepts its first write, but that node may fail before the announcement spreads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::StoreKey;
use super::rows::Row;
use super::trees::{PartitionTree, Trees};
use crate::object::{BucketName, ObjectKey};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::NextPage;
use crate::time::Instant;
use crate::token::Partition;

/// Maximum number of objects read per step.
const MAX_ROWS_PER_STEP: usize = 256;
/// The object size assumed until actual sizes are known. Deliberately large, so that the first step reads few
/// objects.
const ASSUMED_OBJECT_BYTES: u64 = 64 << 10;

/// The scrub in progress, and each partition's last completion time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrub {
    active: Option<ActiveScrub>,
    /// Whether the active scrub may have passed rows of a bucket that has since been dropped.
    has_missed_drop: bool,
    /// The mean object size in the last non-empty page.
    mean_object_bytes: Option<u64>,
    finished_at: BTreeMap<Partition, Instant>,
    /// The buckets announced since startup.
    announced: BTreeSet<BucketName>,
}

#[derive(Clone, Debug)]
struct ActiveScrub {
    partition: Partition,
    /// The last key that was read.
    cursor: StoreKey,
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

    /// Removes a dropped bucket from the active scrub's counts. The scrub continues, since frequent restarts
    /// would keep a large partition from ever getting its tree.
    pub(super) fn on_bucket_dropped(&mut self, bucket: &BucketName, trees: &Trees) {
        if let Some(scrub) = &mut self.active {
            trees.clear_bucket_in(&mut scrub.tree, bucket);
            self.has_missed_drop |= trees.partition_needs_recount(scrub.partition);
        }
        self.announced.remove(bucket);
    }

    pub(super) fn forget_bucket_counts(&mut self) {
        if let Some(scrub) = &mut self.active {
            scrub.tree.forget_bucket_counts();
        }
    }

    /// Returns the tree being built if the scrub has already passed this object, in which case writes must
    /// update that tree too.
    pub(super) fn tree_covering(
        &mut self,
        partition: Partition,
        store_key: &StoreKey,
    ) -> Option<&mut PartitionTree> {
        let scrub = self.active.as_mut().filter(|scrub| scrub.partition == partition)?;
        (*store_key <= scrub.cursor).then_some(&mut scrub.tree)
    }

    /// When the partition's last scrub finished; `None` if none has finished since startup.
    pub(crate) fn finished_at(&self, partition: Partition) -> Option<Instant> {
        self.finished_at.get(&partition).copied()
    }

    /// Whether a scrub is in progress.
    pub(crate) const fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the next page to scrub: about `max_bytes`, but at least one object. Continues the active
    /// scrub, or else picks a partition without a tree, then one with missing counts, then one not scrubbed
    /// for `interval`.
    pub(crate) fn next_page(
        &self,
        trees: &Trees,
        now: Instant,
        interval: Duration,
        max_bytes: u64,
    ) -> Option<(Partition, NextPage)> {
        let (partition, cursor) = match &self.active {
            Some(scrub) => (scrub.partition, Some(scrub.cursor.as_bytes())),
            None => (self.next_partition(trees, now, interval)?, None),
        };
        let range = StoreKey::range_after(trees.partitions()?, partition, cursor);
        let mean_bytes = self.mean_object_bytes.unwrap_or(ASSUMED_OBJECT_BYTES).max(1);
        let limit = (max_bytes / mean_bytes).clamp(1, MAX_ROWS_PER_STEP as u64) as usize;
        Some((partition, NextPage { range, extra_ranges: Vec::new(), limit }))
    }

    fn next_partition(&self, trees: &Trees, now: Instant, interval: Duration) -> Option<Partition> {
        let has_no_tree = |partition: &&Partition| !trees.contains(**partition);
        // A tree saved during a clean shutdown is trusted for one interval.
        let last_scrubbed =
            |partition: &Partition| self.finished_at.get(partition).copied().unwrap_or_default();
        let is_due = |partition: &&Partition| now >= last_scrubbed(partition).after(interval);
        let owned = || trees.owned().iter();
        // Pick the least recently scrubbed partition, so that none starves if a full cycle takes longer than
        // the interval.
        let oldest = || owned().filter(is_due).min_by_key(|partition| last_scrubbed(partition));
        let uncounted = || {
            owned()
                .filter(|partition| trees.partition_needs_recount(**partition))
                .min_by_key(|partition| last_scrubbed(partition))
        };
        owned().find(has_no_tree).or_else(uncounted).or_else(oldest).copied()
    }

    /// Takes the partially built tree so that the caller can add a page. Writes don't update the tree until
    /// it is handed back with `Self::suspend`.
    pub(super) fn resume(&mut self, partition: Partition) -> Option<PartitionTree> {
        let scrub = self.active.take()?;
        assert_eq!(scrub.partition, partition, "one partition is scrubbed at a time");
        Some(scrub.tree)
    }

    /// Saves a partially built tree, which covers all objects up to `cursor`, for the next step.
    pub(super) fn suspend(&mut self, partition: Partition, cursor: StoreKey, tree: PartitionTree) {
        self.active = Some(ActiveScrub { partition, cursor, tree });
    }

    /// Ends the scrub. Returns whether the partition needs another one to delete the rows of dropped buckets.
    pub(super) fn finish(&mut self, partition: Partition, now: Instant) -> bool {
        self.finished_at.insert(partition, now);
        std::mem::take(&mut self.has_missed_drop)
    }

    /// Updates the mean object size, which determines the next page's row limit. Returns the total size of
    /// `rows` in bytes.
    pub(super) fn record_page(&mut self, rows: &[Row]) -> u64 {
        let bytes = rows.iter().map(Row::bytes).sum::<u64>();
        self.mean_object_bytes = bytes.checked_div(rows.len() as u64).or(self.mean_object_bytes);
        bytes
    }

    /// Announces an object's bucket, once per run.
    pub(super) fn announce_bucket(&mut self, key: &ObjectKey, out: &mut Effects) {
        if !self.announced.contains(key.bucket()) {
            self.announced.insert(key.bucket().clone());
            out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
        }
    }
}
