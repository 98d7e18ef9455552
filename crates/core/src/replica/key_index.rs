//! On-disk indexes of a bucket's keys (safety rule 26). The store itself is in token order and interleaves
//! all buckets.
//!
//! A key-order index serves prefix listings. A token-order index lets a listing of a small bucket skip other
//! buckets. The first listing creates the index, and each request advances its build by one step. From then
//! on, index rows are written in the same batches as their objects. Unused indexes are dropped, so buckets
//! that are never listed cost nothing.

mod reading;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::rows::{IndexHead, IndexId, IndexScope};
use super::StoreKey;
use super::commits::CommitQueue;
use super::trees::snapshot::ownership_hash;
use crate::encoded::EncodedState;
use crate::identity::BootNumber;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Generation, ObjectKey, ObjectState};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{
    Batch, KeyRange, Keyspace, ReadPriority, ReadStore, StoreError, Warmup, scan_page,
};
use crate::time::WallTime;
use crate::token::{Partition, ShardSlot};

pub use self::rows::key_index_rows;
pub(super) use self::rows::{IndexEntry, Order};

/// How long an index outlives its last listing.
const IDLE_TIMEOUT: Duration = Duration::from_hours(7 * 24);

/// How often the time of the last listing is persisted.
const SAVE_INTERVAL: Duration = Duration::from_hours(1);

/// Maximum number of indexes per shard. At the limit, the least recently used one is evicted.
const MAX_INDEXES: usize = 2048;

/// Maximum number of rows deleted per step.
const ROWS_PER_STEP: usize = 2048;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyIndexes {
    shard: u8,
    scope: IndexScope,
    indexes: BTreeMap<BucketName, Vec<KeyIndex>>,
    /// The number of pages that were added to indexes.
    pub(super) pages: u64,
    /// Number of indexes created since startup.
    created_count: u32,
    /// Dropped indexes, each with the range of rows still to be deleted.
    dropped: Vec<(IndexId, KeyRange)>,
    /// The last batch that is on disk.
    synced: Ticket,
}

#[derive(Clone, Debug)]
struct KeyIndex {
    id: IndexId,
    head: IndexHead,
    is_saved: bool,
    /// The last indexed row of each partially built partition.
    build_cursors: BTreeMap<Partition, StoreKey>,
    /// The build's last batch. Its rows become visible in the store once it is synced.
    build_ticket: Ticket,
    /// Partitions that this node no longer owns, but whose rows are still in the index.
    stale: BTreeSet<Partition>,
    /// Whether the index is invalid and waiting to be dropped.
    is_invalid: bool,
}

/// One step of building a bucket's index for some partitions.
pub(super) struct BuildStep<'a> {
    bucket: &'a BucketName,
    order: Order,
    partitions: &'a BTreeSet<Partition>,
    batch: Batch,
}

/// Reads from an index that covers all of a listing's partitions.
pub(super) struct IndexReader {
    id: IndexId,
    bucket: BucketName,
}

impl KeyIndex {
    fn new(id: IndexId, head: IndexHead) -> Self {
        let (build_cursors, stale) = Default::default();
        Self {
            id,
            head,
            is_saved: false,
            build_cursors,
            build_ticket: Ticket::default(),
            stale,
            is_invalid: false,
        }
    }

    fn put(&self, key: &ObjectKey, encoded: &EncodedState, state: &ObjectState, batch: &mut Batch) {
        let value = match self.head.order {
            Order::Key => IndexEntry::new(encoded, state).encode(key.key()),
            Order::Token => bytes::Bytes::new(),
        };
        batch.put(Keyspace::Meta, self.id.row_key(self.head.order, key), value);
    }

    fn save(&mut self, scope: IndexScope, batch: &mut Batch) {
        // An index with stale rows must not be resumed after a restart.
        let ownership = if self.stale.is_empty() { scope.ownership } else { 0 };
        batch.put(
            Keyspace::Meta,
            self.id.head_key(),
            self.head.encode(IndexScope { ownership, ..scope }),
        );
        self.is_saved = true;
    }
}

impl IndexEntry {
    fn new(encoded: &EncodedState, state: &ObjectState) -> Self {
        Self { outline: state.clone().outline(), bytes: encoded.as_bytes().len() as u64 }
    }
}

impl KeyIndexes {
    #[inline]
    pub(super) fn covers(&self, key: &ObjectKey) -> bool {
        !self.indexes.is_empty() && !key.is_member() && self.indexes.contains_key(key.bucket())
    }

    /// Adds the index updates for a write to its batch. `is_new` is true if the object may not have existed
    /// before.
    pub(super) fn on_write(
        &self,
        key: &ObjectKey,
        is_new: bool,
        after: Option<(&EncodedState, &ObjectState)>,
        batch: &mut Batch,
    ) {
        for index in self.indexes.get(key.bucket()).into_iter().flatten() {
            match after {
                Some((encoded, state)) if is_new || index.head.order == Order::Key => {
                    index.put(key, encoded, state, batch);
                }
                Some(_) => {}
                None => batch.delete(Keyspace::Meta, index.id.row_key(index.head.order, key)),
            }
        }
    }

    /// Updates the indexes after a change of the shard's partitions.
    pub(super) fn set_owned(&mut self, before: &BTreeSet<Partition>, owned: &BTreeSet<Partition>) {
        self.scope.ownership = ownership_hash(owned);
        for index in self.indexes.values_mut().flatten().filter(|_| before != owned) {
            index.is_invalid |= !index.stale.is_disjoint(owned);
            index.stale.extend(before.difference(owned));
            index.head.covered.retain(|partition| owned.contains(partition));
            index.is_saved = false;
        }
    }

    /// Stops using the indexes of a bucket.
    pub(super) fn invalidate(&mut self, bucket: &BucketName) {
        self.indexes
            .get_mut(bucket)
            .into_iter()
            .flatten()
            .for_each(|index| index.is_invalid = true);
    }

    fn get_mut(&mut self, bucket: &BucketName, order: Order) -> Option<&mut KeyIndex> {
        self.indexes
            .get_mut(bucket)?
            .iter_mut()
            .find(|index| index.head.order == order && !index.is_invalid)
    }

    fn drop_index(&mut self, id: IndexId, batch: &mut Batch) {
        batch.put(Keyspace::Meta, id.head_key(), bytes::Bytes::new());
        self.dropped.push((id, id.rows_with(&[])));
    }

    fn drop_where(&mut self, predicate: impl Fn(&KeyIndex) -> bool, batch: &mut Batch) {
        let removed = self
            .indexes
            .values_mut()
            .flat_map(|indexes| indexes.extract_if(.., |index| predicate(index)));
        for id in removed.map(|index| index.id).collect::<Vec<_>>() {
            self.drop_index(id, batch);
        }
        self.indexes.retain(|_, indexes| !indexes.is_empty());
    }

    fn create(&mut self, head: IndexHead, batch: &mut Batch) {
        let indexes = self.indexes.values().flatten();
        let oldest = indexes
            .clone()
            .min_by_key(|index| index.head.used_at)
            .filter(|_| indexes.count() >= MAX_INDEXES);
        if let Some(oldest) = oldest.map(|index| index.id) {
            self.drop_where(|index| index.id == oldest, batch);
        }
        self.created_count += 1;
        let mut index =
            KeyIndex::new(IndexId::new(self.shard, self.scope.boot, self.created_count), head);
        index.save(self.scope, batch);
        self.indexes.entry(index.head.bucket.clone()).or_default().push(index);
    }

    /// The reads of [`Self::maintain`].
    pub(crate) fn warm_purge(&self) -> Option<Warmup> {
        let (id, remaining) = self.dropped.last()?.clone();
        Some(Warmup::new(ReadPriority::Cleanup, move |store| {
            store.get(Keyspace::Meta, &id.head_key())?;
            scan_page(store, Keyspace::Meta, &remaining, ROWS_PER_STEP)
        }))
    }

    fn purge_dropped(
        &mut self,
        store: &dyn ReadStore,
        batch: &mut Batch,
    ) -> Result<(), StoreError> {
        let Some((id, remaining)) = self.dropped.last_mut() else { return Ok(()) };
        // The drop marker is written last, so once it is visible in the store, all rows are too.
        if !store.get(Keyspace::Meta, &id.head_key())?.is_some_and(|head| head.is_empty()) {
            return Ok(());
        }
        let (rows, has_more) = scan_page(store, Keyspace::Meta, remaining, ROWS_PER_STEP)?;
        if let Some(last) = rows.last() {
            *remaining = remaining.after(&last.key);
        }
        for row in rows {
            batch.freed_bytes += row.bytes() as u64;
            batch.delete(Keyspace::Meta, row.key);
        }
        if !has_more {
            batch.delete(Keyspace::Meta, id.head_key());
            self.dropped.pop();
        }
        Ok(())
    }

    /// Resumes the indexes that the previous run maintained for the same partitions. Drops all others, since
    /// they may have missed writes, for example while an older release was running.
    pub(crate) fn load(
        &mut self,
        slot: ShardSlot,
        boot: BootNumber,
        lifecycles: &Lifecycles,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let mut batch = Batch::new();
        let ShardSlot { index: shard, count: shards } = slot;
        (self.shard, self.scope) = (shard, IndexScope { boot, shards, ..self.scope });
        let previous = IndexScope { boot: BootNumber(boot.0.saturating_sub(1)), ..self.scope };
        // If the scan fails, the heads aren't saved under this boot, so the next startup drops their indexes.
        for row in store.scan(Keyspace::Meta, &rows::head_range(), usize::MAX).unwrap_or_default() {
            let Some(id) =
                IndexId::from_head_key(&row.key).filter(|id| id.shard() % shards == shard)
            else {
                continue;
            };
            match row.value.ok().and_then(|row| IndexHead::decode(row).ok()) {
                Some((head, scope))
                    if scope == previous
                        && head.generation == lifecycles.generation(&head.bucket) =>
                {
                    let mut index = KeyIndex::new(id, head);
                    index.save(self.scope, &mut batch);
                    self.indexes.entry(index.head.bucket.clone()).or_default().push(index);
                }
                _ => self.drop_index(id, &mut batch),
            }
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }

    /// Saves changed heads, drops unused indexes, and deletes a batch of their rows. If `have_settled` is set
    /// (no partition is moving), also drops indexes with stale rows. Returns whether there is more to delete.
    pub(crate) fn maintain(
        &mut self,
        have_settled: bool,
        now: WallTime,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> bool {
        let mut batch = Batch::new();
        // On a read error, a later step retries the deletion.
        let _ = self.purge_dropped(store, &mut batch);
        let has_more = !batch.is_empty() && !self.dropped.is_empty();
        let should_drop = |index: &KeyIndex| {
            index.is_invalid
                || index.head.used_at.after(IDLE_TIMEOUT) < now
                || have_settled && !index.stale.is_empty()
        };
        self.drop_where(should_drop, &mut batch);
        for index in self.indexes.values_mut().flatten().filter(|index| !index.is_saved) {
            index.save(self.scope, &mut batch);
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
        has_more
    }

    pub(super) const fn on_synced(&mut self, ticket: Ticket) {
        self.synced = ticket;
    }

    /// Starts a build step, first creating the index if the bucket has none for `order`.
    pub(super) fn start_build<'a>(
        &mut self,
        bucket: &'a BucketName,
        generation: Generation,
        order: Order,
        partitions: &'a BTreeSet<Partition>,
        now: WallTime,
    ) -> BuildStep<'a> {
        let mut batch = Batch::new();
        if self.get_mut(bucket, order).is_none() {
            let head = IndexHead {
                bucket: bucket.detached(),
                generation,
                order,
                used_at: now,
                covered: BTreeSet::new(),
            };
            self.create(head, &mut batch);
        }
        BuildStep { bucket, order, partitions, batch }
    }

    fn building(&mut self, step: &BuildStep<'_>) -> &mut KeyIndex {
        self.get_mut(step.bucket, step.order).expect("no index is dropped during a build step")
    }

    fn get(&self, bucket: &BucketName, order: Order) -> Option<&KeyIndex> {
        self.indexes
            .get(bucket)?
            .iter()
            .find(|index| index.head.order == order && !index.is_invalid)
    }

    /// Those of `partitions` that a bucket's index has yet to cover, each with its last indexed row.
    pub(super) fn uncovered(
        &self,
        bucket: &BucketName,
        order: Order,
        partitions: &BTreeSet<Partition>,
    ) -> Vec<(Partition, Option<StoreKey>)> {
        let index = self.get(bucket, order);
        let missing = partitions
            .iter()
            .filter(|partition| index.is_none_or(|index| !index.head.covered.contains(partition)));
        missing
            .map(|partition| {
                (*partition, index.and_then(|index| index.build_cursors.get(partition).cloned()))
            })
            .collect()
    }

    /// Returns a reader if a bucket's index durably covers these partitions.
    pub(super) fn reader(
        &self,
        bucket: &BucketName,
        order: Order,
        partitions: &BTreeSet<Partition>,
    ) -> Option<IndexReader> {
        let index = self.get(bucket, order)?;
        let is_ready =
            index.build_ticket <= self.synced && partitions.is_subset(&index.head.covered);
        is_ready.then(|| IndexReader { id: index.id, bucket: bucket.clone() })
    }

    /// Indexes a partition's next objects. A `resume_after` of `None` marks the partition as fully indexed.
    pub(super) fn extend(
        &mut self,
        step: &mut BuildStep<'_>,
        partition: Partition,
        objects: Vec<(ObjectKey, EncodedState)>,
        resume_after: Option<StoreKey>,
    ) {
        let index = self.building(step);
        for (key, encoded) in objects {
            if let Ok(state) = encoded.decode() {
                index.put(&key, &encoded, &state, &mut step.batch);
            }
        }
        if let Some(last) = resume_after {
            index.build_cursors.insert(partition, last);
        } else {
            index.build_cursors.remove(&partition);
            index.head.covered.insert(partition);
            index.is_saved = false;
        }
    }

    /// Writes the step's rows. Returns a reader if the index durably covers the step's partitions.
    pub(super) fn finish_build(
        &mut self,
        step: BuildStep<'_>,
        now: WallTime,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Option<IndexReader> {
        let index = self.building(&step);
        if !step.batch.is_empty() {
            index.build_ticket = commits.write(step.batch, out);
        }
        if index.head.used_at.after(SAVE_INTERVAL) < now {
            (index.head.used_at, index.is_saved) = (now, false);
        }
        self.reader(step.bucket, step.order, step.partitions)
    }

    pub(super) fn check_invariants(&self) {
        for indexes in self.indexes.values() {
            assert!(!indexes.is_empty(), "writes to a bucket without an index skip indexing");
            for index in indexes {
                assert!(
                    self.dropped.iter().all(|(id, _)| *id != index.id),
                    "the rows of a live index are not being deleted"
                );
            }
        }
    }
}

/// Whether a row is a head in the bucket's current generation, as opposed to a member or a dropped row.
pub(super) fn is_key_of(key: &ObjectKey, bucket: &BucketName, lifecycles: &Lifecycles) -> bool {
    key.bucket() == bucket && !key.is_member() && !lifecycles.is_dropped(key)
}

#[cfg(test)]
mod tests;
