//! Work on whole partitions: scrubbing them, saving and loading their trees, and deleting those that were
//! handed over (rules 12 and 17).

use std::time::Duration;

use super::cache::Summary;
use super::changes::WriteCause;
use super::expiry::DueTimes;
use super::marks::Extent;
use super::read::OldState;
use super::rows::{Row, Rows};
use super::scrub::{ScrubPage, ScrubProgress};
use super::trees::PartitionTree;
use super::{Replica, StoreKey, Unreadable, delete_snapshot, quarantine_row};
use crate::identity::BootNumber;
use crate::object::ObjectKey;
use crate::protocol::effect::Effects;
use crate::protocol::store::{
    Batch, Keyspace, ReadPriority, ReadStore, RowSummary, StoreError, Warmup,
};
use crate::time::{Now, WallTime};
use crate::token::Partition;

/// One step of deleting a partition's objects.
#[derive(Debug)]
pub struct PurgeStep {
    /// The deletions.
    pub batch: Batch,
    /// The last deleted key, if there may be more after it.
    pub resume_after: Option<StoreKey>,
}

impl Replica {
    /// The next page to scrub, of about `max_bytes` but at least one object; `None` if no scrub is due.
    pub fn next_scrub_page(
        &self,
        now: Now,
        interval: Duration,
        max_bytes: u64,
    ) -> Option<ScrubPage> {
        self.scrub.next_page(&self.trees, &self.lifecycles, now, interval, max_bytes)
    }

    /// Scrubs one page. Returns the progress and the number of bytes read.
    pub fn scrub_page(
        &mut self,
        now: Now,
        page: &ScrubPage,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(ScrubProgress, u64), Unreadable> {
        let partition = page.partition;
        let mut tree = self.scrub.resume(partition).unwrap_or_else(|| self.trees.new_tree());
        let page = page.read(&self.rows(store))?;
        let bytes = page.bytes();
        for (key, summary) in page.summaries() {
            self.scrub_summary(&key, summary, &mut tree, now.wall, out);
        }
        for row in page.rows {
            self.scrub_row(row, partition, &mut tree, now.wall, out);
        }
        if let Some(cursor) = page.resume_after {
            self.scrub.suspend(partition, cursor, tree);
            return Ok((ScrubProgress::InProgress, bytes));
        }
        let is_unswept = self.scrub.finish(partition, now.instant);
        let progress = if self.trees.replace(partition, tree) {
            ScrubProgress::Drifted(partition)
        } else {
            ScrubProgress::Finished(partition)
        };
        if is_unswept {
            self.trees.mark_unswept(partition);
        }
        Ok((progress, bytes))
    }

    fn scrub_summary(
        &mut self,
        key: &ObjectKey,
        summary: &RowSummary,
        tree: &mut PartitionTree,
        wall: WallTime,
        out: &mut Effects,
    ) {
        if self.lifecycles.is_dropped(key) {
            let before = OldState::Replaced(Summary::from_stored(summary));
            self.write_state(key, &before, None, WriteCause::Maintenance, out);
        } else if let Some((_, leaf)) = self.trees.locate(key) {
            self.scrub.announce_bucket(key, out);
            tree.add_summarized(self.trees.track_bucket(key.bucket()), leaf, key, summary);
            self.mark_summarized(key, summary, wall);
        }
    }

    fn scrub_row(
        &mut self,
        row: Row,
        partition: Partition,
        tree: &mut PartitionTree,
        wall: WallTime,
        out: &mut Effects,
    ) {
        match row.object {
            Err(damaged) => self.quarantine_row(&row.store_key, partition, &damaged, out),
            Ok((key, state)) if self.lifecycles.is_dropped(&key) => {
                self.delete_dropped(&key, state, partition, out);
            }
            Ok((key, encoded)) => {
                self.scrub.announce_bucket(&key, out);
                let Some((_, leaf)) = self.trees.locate(&key) else { return };
                // The row is readable again. The current tree has left it out, which is no drift.
                if self.quarantine.contains(&row.store_key) {
                    self.invalidate_leaf(&row.store_key, partition, leaf, out);
                }
                let bucket = self.trees.track_bucket(key.bucket());
                let state = encoded.decode().ok();
                tree.add(bucket, leaf, &key, &encoded, state.as_ref(), wall);
                let Some(state) = state else { return };
                self.mark_row(&key, &encoded, &state, wall);
                if !state.entries().is_empty() {
                    // Whether a typed row is garbage may depend on the object's other rows.
                    self.collector.mark(&key, Extent::Leaf, wall);
                }
            }
        }
    }

    /// Runs one scrub step. Returns `None` if no scrub is due.
    #[cfg(test)]
    pub(super) fn scrub(
        &mut self,
        now: Now,
        interval: Duration,
        max_bytes: u64,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<ScrubProgress> {
        let page = self.next_scrub_page(now, interval, max_bytes)?;
        Some(self.scrub_page(now, &page, store, out).expect("readable").0)
    }

    /// Recomputes the dirty leaves of all trees. Returns whether there were any.
    pub fn recompute_dirty_leaves(&mut self, store: &dyn ReadStore) -> bool {
        let rows = Rows::new(&self.buffer, &self.quarantine, store);
        // The recomputed leaves exclude damaged objects, so evict those from the cache. Otherwise a later
        // write would subtract the cached state from the tree.
        self.trees.recompute_dirty_leaves(&rows, |damaged| self.cache.remove(damaged))
    }

    /// Saves every complete tree for the next start.
    pub fn save_trees(&mut self, boot: BootNumber, out: &mut Effects) {
        let first_due = |partition| DueTimes {
            expire: self.expiry.marks().first_due(partition),
            collect: self.collector.marks().first_due(partition),
        };
        let batch = self.trees.save(boot, self.lifecycles.drop_count(), first_due);
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
    }

    /// Loads the trees saved by the previous run, and marks the partitions that had garbage.
    pub fn load_trees(&mut self, boot: BootNumber, store: &dyn ReadStore) {
        self.trees.load(boot, self.lifecycles.drop_count(), store, |partition, due| {
            if let Some(due) = due.expire {
                self.expiry.mark_partition(partition, due);
            }
            if let Some(due) = due.collect {
                self.collector.mark_partition(partition, due);
            }
        });
    }

    /// Whether all writes to a partition are on disk, so that a store scan sees all of its objects.
    pub fn is_synced(&self, partition: Partition) -> bool {
        self.trees.partitions().is_none_or(|partitions| {
            let range = StoreKey::range_after(partitions, partition, None);
            self.buffer.range(&range).next().is_none()
        })
    }

    /// The reads of [`Self::purge`].
    pub(crate) fn warm_purge(
        &self,
        partition: Partition,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Option<Warmup> {
        let range = StoreKey::range_after(
            self.trees.partitions()?,
            partition,
            after.map(StoreKey::as_bytes),
        );
        Some(Warmup::new(ReadPriority::Cleanup, move |store| {
            store.scan_keys(Keyspace::Objects, &range, limit)
        }))
    }

    /// Deletes up to `limit` of a partition's objects following `after`, and retires its actor id. The final
    /// step also deletes the partition's metadata.
    ///
    /// The partition must no longer be read or merged into locally. All of its writes must be on disk
    /// ([`Self::is_synced`]), or a pending write could add an object behind the cursor.
    pub fn purge(
        &mut self,
        partition: Partition,
        after: Option<&StoreKey>,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<PurgeStep, StoreError> {
        let mut batch = Batch::new();
        let Some(partitions) = self.trees.partitions() else {
            return Ok(PurgeStep { batch, resume_after: None });
        };
        self.actors.retire(&partition);
        let range = StoreKey::range_after(partitions, partition, after.map(StoreKey::as_bytes));
        let (rows, has_more) = store.scan_keys(Keyspace::Objects, &range, limit)?;
        let mut last = None;
        for row in rows {
            batch.delete(Keyspace::Objects, row.key.clone());
            batch.freed_bytes += row.bytes;
            let store_key = StoreKey::from_bytes(row.key);
            self.cache.remove(&store_key);
            last = Some(store_key);
        }
        if let Some(last) = last.filter(|_| has_more) {
            return Ok(PurgeStep { batch, resume_after: Some(last) });
        }
        for store_key in self.quarantine.remove_partition(partition) {
            batch.delete(Keyspace::Meta, quarantine_row(&store_key));
        }
        delete_snapshot(&mut batch, partition);
        Ok(PurgeStep { batch, resume_after: None })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Disk, WAITER, mint, object, replica, write};
    use super::*;
    use crate::object::context::Context;
    use crate::protocol::effect::Effects;
    use crate::time::WallTime;

    const PARTITION: Partition = Partition::new(0);

    #[test]
    fn purge_deletes_in_steps_and_retires_actor_id() {
        let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
        let keys: Vec<_> = (0_u8..5).map(|number| object("carts", &[number])).collect();
        for key in &keys {
            mint(&mut replica, &mut disk, key, "x");
        }
        let before = replica.actor(PARTITION).expect("it has minted");
        let (mut after, mut steps) = (None, 0);
        loop {
            let step = replica.purge(PARTITION, after.as_ref(), 2, &disk).expect("readable");
            let ticket = replica.commits.write(step.batch, &mut out);
            assert_eq!(disk.apply(&mut out), Some(ticket));
            steps += 1;
            let Some(resume_after) = step.resume_after else { break };
            after = Some(resume_after);
        }
        assert_eq!(steps, 3);
        assert!(keys.iter().all(|key| !disk.contains(StoreKey::for_object(key).as_bytes())));
        assert_eq!(replica.actor(PARTITION), None);
        mint(&mut replica, &mut disk, &keys[0], "y");
        assert_ne!(replica.actor(PARTITION), Some(before), "rule 1");
    }

    #[test]
    fn is_synced_waits_for_buffered_writes() {
        let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
        let key = object("carts", b"alice");
        assert!(replica.is_synced(PARTITION));
        let put = write(&key, "x", Context::default(), 100);
        replica.mint(WallTime::default(), put, WAITER, &disk, &mut out).expect("minted");
        assert!(!replica.is_synced(PARTITION), "the write could land behind the purge cursor");
        let ticket = disk.apply(&mut out).expect("it was written");
        replica.on_synced(ticket);
        assert!(replica.is_synced(PARTITION));
    }
}
