//! The scrub. It reads every object of a partition, a few at a time, while requests continue (rule 12,
//! Merkle trees; the traps "Merkle trees drift from the data" and "damaged objects").
//!
//! The scrub builds the partition's tree after a start, and verifies checksums. If a tree no longer matches
//! its objects, the scrub corrects it and reports that. A write to an object that the scrub has passed also
//! changes the tree that is being built. Objects ahead of it are read later anyway.
//!
//! The scrub also announces the buckets that it finds. Normally the node that accepts a bucket's first
//! write announces the bucket, but that node may be lost before any other hears of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::collecting::is_dead;
use super::marks::{Chore, Extent};
use super::rows::Row;
use super::trees::{Counts, Kept};
use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::{BucketName, ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::{NextPage, ReadStore};
use crate::protocol::stored::Stored;
use crate::time::{Instant, Now, WallTime};
use crate::token::Partition;

/// The most objects read in one step.
const ROWS_AT_ONCE: usize = 256;
/// The assumed size of an object before any was read. It is large, so that the first step reads few
/// objects.
const GUESSED_BYTES: u64 = 64 << 10;

/// The scrub that is under way, and when each partition was last finished.
#[derive(Clone, Debug, Default)]
pub(super) struct Scrub {
    under_way: Option<UnderWay>,
    /// The average size of the objects in the last page that had any.
    usual_bytes: Option<u64>,
    finished: BTreeMap<Partition, Instant>,
    /// The buckets announced since the start.
    told: BTreeSet<BucketName>,
}

#[derive(Clone, Debug)]
struct UnderWay {
    partition: Partition,
    /// The last key that was read.
    reached: Option<StoreKey>,
    kept: Kept,
}

/// The result of one step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// There is more to read.
    Partly,
    /// The scrub of this partition is finished, and its tree was correct, or there was none.
    Finished(Partition),
    /// The scrub of this partition is finished, and its tree was wrong. It is corrected now.
    Drifted(Partition),
}

impl Scrub {
    pub(super) fn own(&mut self, owned: &BTreeSet<Partition>) {
        self.finished.retain(|partition, _| owned.contains(partition));
        self.under_way.take_if(|scrub| !owned.contains(&scrub.partition));
    }

    /// Begins the present scrub again, since it may have counted a bucket that was dropped.
    pub(super) fn forget(&mut self, bucket: &BucketName) {
        self.under_way = None;
        self.told.remove(bucket);
    }

    /// The tree that is being built, if the scrub has already passed this object. Changes of the object then
    /// concern this tree as well.
    pub(super) fn tree_with(&mut self, partition: Partition, at: &StoreKey) -> Option<&mut Kept> {
        let scrub = self.under_way.as_mut().filter(|scrub| scrub.partition == partition)?;
        scrub.reached.as_ref().is_some_and(|reached| at <= reached).then_some(&mut scrub.kept)
    }
}

impl UnderWay {
    fn add(
        &mut self,
        place: (Option<usize>, LeafIndex),
        key: &ObjectKey,
        (encoded, state): (&EncodedState, Option<&ObjectState>),
        wall: WallTime,
    ) {
        let values = state.map_or(0, ObjectState::count_different_values);
        let stored = Stored::object(values, encoded.as_bytes().len() as u64);
        let counts = Counts::of(key, encoded.digest(), stored);
        self.kept.changed(place, Some(Counts::default()), counts);
        let Some(state) = state else { return };
        let found = &mut self.kept.found;
        let vector = state.vector().len() as u32;
        found.longest_vector = found.longest_vector.max(vector);
        if !is_dead(state, wall) {
            return;
        }
        found.tombstones += 1;
        let written = state.siblings().iter().map(|sibling| sibling.stamp.wall()).max();
        found.oldest_tombstone = match (found.oldest_tombstone, written) {
            (Some(oldest), Some(written)) => Some(oldest.min(written)),
            (oldest, written) => oldest.or(written),
        };
    }
}

impl Replica {
    /// Whether any partition still has no tree.
    pub fn lacks_trees(&self) -> bool {
        self.trees.owned.iter().any(|partition| !self.trees.kept.contains_key(partition))
    }

    /// Whether any partition still has no tree, lacks the counts of some bucket, or has rows of a dropped one.
    pub fn lacks_counts(&self) -> bool {
        self.trees.owned.iter().any(|partition| self.lacks_counts_of(*partition))
    }

    fn lacks_counts_of(&self, partition: Partition) -> bool {
        let is_counted = |kept: &Kept| self.trees.buckets.are_counted_in(&kept.buckets);
        !self.trees.kept.get(&partition).is_some_and(is_counted)
            || self.trees.unswept.contains(&partition)
    }

    /// When the last scrub of a partition was finished; none if there was none since the start.
    pub fn scrubbed_at(&self, partition: Partition) -> Option<Instant> {
        self.scrub.finished.get(&partition).copied()
    }

    /// Whether a partition is partly scrubbed.
    pub const fn is_scrubbing(&self) -> bool {
        self.scrub.under_way.is_some()
    }

    /// What the scrub reads next: about `room` bytes, but at least one object. It continues, or begins with the partition
    /// that needs it most: one without a tree, one that lacks counts, or one that was not scrubbed for `interval`.
    pub fn next_to_scrub(
        &self,
        now: Instant,
        interval: Duration,
        room: u64,
    ) -> Option<(Partition, NextPage)> {
        let (partition, reached) = match &self.scrub.under_way {
            Some(scrub) => (scrub.partition, scrub.reached.as_ref().map(StoreKey::as_bytes)),
            None => (self.next_to_look_at(now, interval)?, None),
        };
        let range = StoreKey::range_after(self.trees.partitions?, partition, reached);
        let usual = self.scrub.usual_bytes.unwrap_or(GUESSED_BYTES).max(1);
        let limit = (room / usual).clamp(1, ROWS_AT_ONCE as u64) as usize;
        Some((partition, NextPage { range, following: Vec::new(), limit }))
    }

    /// Scrubs what [`Self::next_to_scrub`] has just named. Returns the result and the number of bytes read.
    pub fn scrub_page(
        &mut self,
        now: Now,
        (partition, page): (Partition, &NextPage),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(Scrubbed, u64), Unreadable> {
        let mut scrub = self.scrub.under_way.take().unwrap_or_else(|| UnderWay {
            partition,
            reached: None,
            kept: Kept { buckets: self.trees.buckets.begin(), ..Kept::default() },
        });
        let page = self.page(&page.range, page.limit, store)?;
        let bytes = page.rows.iter().map(Row::bytes).sum::<u64>();
        if let Some(mean) = bytes.checked_div(page.rows.len() as u64) {
            self.scrub.usual_bytes = Some(mean);
        }
        for row in page.rows {
            self.look_at(row, &mut scrub, now.wall, out);
        }
        if page.more_after.is_some() {
            scrub.reached = page.more_after;
            self.scrub.under_way = Some(scrub);
            return Ok((Scrubbed::Partly, bytes));
        }
        Ok((self.finish_look(now.instant, scrub), bytes))
    }

    /// Takes the scrub's next step; none if no scrub is due.
    #[cfg(test)]
    pub(super) fn scrub(
        &mut self,
        now: Now,
        interval: Duration,
        room: u64,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<Scrubbed> {
        let (partition, page) = self.next_to_scrub(now.instant, interval, room)?;
        Some(self.scrub_page(now, (partition, &page), store, out).expect("readable").0)
    }

    fn next_to_look_at(&self, now: Instant, interval: Duration) -> Option<Partition> {
        let without = |partition: &&Partition| !self.trees.kept.contains_key(partition);
        // A tree saved by a clean stop is trusted for one interval.
        let since =
            |partition: &Partition| self.scrub.finished.get(partition).copied().unwrap_or_default();
        let due = |partition: &&Partition| now >= since(partition).after(interval);
        let owned = || self.trees.owned.iter();
        // If scrubbing all partitions takes longer than the interval, the one that has waited longest comes
        // first, so that none is left out.
        let longest = || owned().filter(due).min_by_key(|partition| since(partition));
        let unmeasured = || owned().find(|partition| self.lacks_counts_of(**partition));
        owned().find(without).or_else(unmeasured).or_else(longest).copied()
    }

    fn look_at(&mut self, row: Row, scrub: &mut UnderWay, wall: WallTime, out: &mut Effects) {
        match row.object {
            Err(damaged) => {
                self.set_aside_unnamed(&row.at, scrub.partition, &damaged, out);
                if row
                    .at
                    .spelled()
                    .is_ok_and(|name| name.is_some_and(|name| self.lifecycles.is_dropped(&name)))
                {
                    self.discard(&row.at, out);
                }
            }
            Ok((key, state)) if self.lifecycles.is_dropped(&key) => {
                self.delete_dropped((&key, state), scrub.partition, out);
            }
            Ok((key, encoded)) => {
                if !self.scrub.told.contains(key.bucket()) {
                    self.scrub.told.insert(key.bucket().clone());
                    out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
                }
                let Some((_, leaf)) = self.trees.place_of(&key) else { return };
                let bucket = self.trees.buckets.number_of(key.bucket());
                let state = encoded.decode().ok();
                scrub.add((bucket, leaf), &key, (&encoded, state.as_ref()), wall);
                let Some(state) = state else { return };
                self.mark_row(&key, (&encoded, &state), wall);
                if !state.entries().is_empty() {
                    // Whether it is garbage may depend on the rows beside it.
                    self.add_mark(Chore::Collect, (&key, Extent::Leaf), wall);
                }
            }
        }
    }

    fn finish_look(&mut self, now: Instant, scrub: UnderWay) -> Scrubbed {
        let partition = scrub.partition;
        self.scrub.finished.insert(partition, now);
        self.trees.unswept.remove(&partition);
        let kept = self.trees.kept.insert(partition, scrub.kept);
        // A leaf that is marked as unknown can't show whether writes have kept the tree correct.
        let drifted = kept
            .filter(|kept| kept.dirty.is_empty())
            .zip(self.trees.kept.get(&partition).filter(|found| found.dirty.is_empty()))
            .is_some_and(|(kept, found)| kept.tree.root() != found.tree.root());
        if drifted { Scrubbed::Drifted(partition) } else { Scrubbed::Finished(partition) }
    }
}
