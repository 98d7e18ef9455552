//! The scrub, which incrementally visits every object in a partition while requests are being served (safety
//! rule 12, Merkle trees; the trap "Merkle trees drift from the data").
//!
//! The scrub builds the partition's tree after startup. If a tree no longer matches its objects, the scrub
//! corrects and reports it. Writes behind the scrub's cursor also update the tree being built; objects ahead of it are
//! read later anyway. Of a large object it reads only the summary, since the store verifies its files itself.
//!
//! The scrub also announces the buckets that it finds. A bucket is normally announced by the node that
//! accepts its first write, but that node may fail before the announcement spreads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::rows::{RowPage, Rows};
use super::trees::{PartitionTree, Trees};
use super::{StoreKey, Unreadable};
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, ObjectKey};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::{KeyRange, ReadPriority, Warmup};
use crate::time::{Instant, Now};
use crate::token::Partition;

/// Maximum number of objects read per step.
const MAX_ROWS_PER_STEP: usize = 256;
/// A partition skips a turn that comes within this fraction of the interval after its last scrub.
const MIN_GAP_DIVISOR: u64 = 16;

/// The rows that the scrub reads next.
#[derive(Clone, Debug)]
pub struct ScrubPage {
    pub(super) partition: Partition,
    range: KeyRange,
    max_bytes: usize,
    lifecycles: Arc<Lifecycles>,
}

impl ScrubPage {
    pub(super) fn read(&self, rows: &Rows<'_>) -> Result<RowPage, Unreadable> {
        // Deleting a strong key of a dropped bucket needs its version.
        let needs_version =
            |key: ObjectKey| key.bucket().is_strong() && self.lifecycles.is_dropped(&key);
        rows.read_filtered(&self.range, MAX_ROWS_PER_STEP, self.max_bytes, &|key, summary| {
            summary.is_none()
                || ObjectKey::from_store_key(StoreKey::from_bytes(key.clone()))
                    .is_none_or(needs_version)
        })
    }

    pub(crate) fn warmup(&self, priority: ReadPriority) -> Warmup {
        let page = self.clone();
        Rows::warmup(priority, move |rows| page.read(rows))
    }
}

/// The scrub in progress, and each partition's last completion time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrub {
    active: Option<ActiveScrub>,
    /// Whether the active scrub may have passed rows of a bucket that has since been dropped.
    has_missed_drop: bool,
    finished_at: BTreeMap<Partition, Instant>,
    /// Whether partitions that have not been scrubbed since startup are due now.
    distrusts_snapshots: bool,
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

    /// Scrubs all partitions whose trees were loaded from snapshots, without waiting for their turns.
    pub(crate) const fn verify_snapshots(&mut self) {
        self.distrusts_snapshots = true;
    }

    /// Whether a scrub is in progress.
    pub(crate) const fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the next page to scrub: about `max_bytes`, but at least one object. Continues the active
    /// scrub, or else picks a partition without a tree, then one with missing counts, then one whose turn has come.
    pub(super) fn next_page(
        &self,
        trees: &Trees,
        lifecycles: &Arc<Lifecycles>,
        now: Now,
        interval: Duration,
        max_bytes: u64,
    ) -> Option<ScrubPage> {
        let (partition, cursor) = match &self.active {
            Some(scrub) => (scrub.partition, Some(scrub.cursor.as_bytes())),
            None => (self.next_partition(trees, now, interval)?, None),
        };
        let range = StoreKey::range_after(trees.partitions()?, partition, cursor);
        let (max_bytes, lifecycles) =
            (usize::try_from(max_bytes).unwrap_or(usize::MAX), Arc::clone(lifecycles));
        Some(ScrubPage { partition, range, max_bytes, lifecycles })
    }

    fn next_partition(&self, trees: &Trees, now: Now, interval: Duration) -> Option<Partition> {
        let count = trees.partitions()?;
        let has_no_tree = |partition: &&Partition| !trees.contains(**partition);
        // A tree saved during a clean shutdown is trusted until its next turn.
        let last_scrubbed =
            |partition: &Partition| self.finished_at.get(partition).copied().unwrap_or_default();
        // The turns are spread over the interval by the wall clock, so a restart doesn't begin the cycle again.
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let period = millis(interval).max(1);
        let (phase, uptime) =
            (now.wall.as_millis() % period, millis(now.instant.since(Instant::default())));
        let is_due = |partition: &&Partition| {
            let turn = (u128::from(period) * u128::from(partition.get())) >> count.get().ilog2();
            let since_turn =
                phase.checked_sub(turn as u64).unwrap_or_else(|| period - turn as u64 + phase);
            // This runs for each partition in each tick, so the lookup comes last.
            if interval.is_zero() || since_turn >= uptime && !self.distrusts_snapshots {
                return interval.is_zero();
            }
            match self.finished_at.get(*partition) {
                None => true,
                Some(at) => {
                    since_turn.saturating_add(period / MIN_GAP_DIVISOR)
                        < millis(now.instant.since(*at))
                }
            }
        };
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

    /// Announces an object's bucket, once per run.
    pub(super) fn announce_bucket(&mut self, key: &ObjectKey, out: &mut Effects) {
        if !self.announced.contains(key.bucket()) {
            self.announced.insert(key.bucket().clone());
            out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
        }
    }
}
