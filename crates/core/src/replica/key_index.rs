//! Indexes of a bucket's keys, on disk (rule 26, indexes). The store itself is in token order, with all buckets mixed.
//!
//! A key-order index serves prefix listings. A token-order index lets a listing of a small bucket skip other
//! buckets. Listings create an index and build it, one step per request. From then on its rows are written in
//! the same batches as their objects. Unused indexes are dropped, so unlisted buckets cost nothing.

mod reading;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) use self::rows::Order;
pub use self::rows::key_index_rows;
use self::rows::{IndexEntry, IndexHead, IndexId, IndexScope};
use super::rows::Row;
use super::snapshot::ownership_hash;
use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::identity::BootNumber;
use crate::object::{BucketName, ObjectKey, ObjectState};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{
    Batch, KeyRange, Keyspace, PAGE_BYTES, ReadStore, StoreError, scan_page,
};
use crate::token::Partition;

/// How long an index outlives its last listing.
const IDLE_TIMEOUT: Duration = Duration::from_hours(7 * 24);

/// How often the time of the last listing is persisted.
const SAVE_INTERVAL: Duration = Duration::from_hours(1);

/// Maximum number of indexes per shard. At the limit, the least recently used one is evicted.
const MAX_INDEXES: usize = 2048;

/// Maximum number of rows deleted per step.
const ROWS_PER_STEP: usize = 2048;

#[derive(Clone, Debug, Default)]
pub(super) struct KeyIndexes {
    shard: u8,
    scope: IndexScope,
    indexes: BTreeMap<BucketName, Vec<KeyIndex>>,
    /// Number of indexes created since startup.
    created_count: u32,
    /// Dropped indexes, each with the range of rows still to be deleted.
    dropped: Vec<(IndexId, KeyRange)>,
    /// The last batch that is on disk.
    pub(super) synced: Ticket,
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
        self.dropped.push((id, id.key_range(&[], &[])));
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
}

impl Replica {
    /// Resumes the indexes that the previous run maintained for the same partitions. Drops all others, for
    /// example because an older release ran in between.
    pub fn load_key_indexes(
        &mut self,
        shard: u8,
        shards: u8,
        boot: BootNumber,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) {
        let (key_indexes, mut batch) = (&mut self.key_indexes, Batch::new());
        (key_indexes.shard, key_indexes.scope) =
            (shard, IndexScope { boot, shards, ..key_indexes.scope });
        let previous =
            IndexScope { boot: BootNumber(boot.0.saturating_sub(1)), ..key_indexes.scope };
        // Unreadable heads are not saved again, so the next start drops them.
        for row in store.scan(Keyspace::Meta, &rows::head_range(), usize::MAX).unwrap_or_default() {
            let Some(id) =
                IndexId::from_head_key(&row.key).filter(|id| id.shard() % shards == shard)
            else {
                continue;
            };
            match row.value.ok().and_then(|row| IndexHead::decode(row).ok()) {
                Some((head, scope))
                    if scope == previous
                        && head.generation == self.lifecycles.generation(&head.bucket) =>
                {
                    let mut index = KeyIndex::new(id, head);
                    index.save(key_indexes.scope, &mut batch);
                    key_indexes.indexes.entry(index.head.bucket.clone()).or_default().push(index);
                }
                _ => key_indexes.drop_index(id, &mut batch),
            }
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
    }

    /// Saves changed heads, drops unused indexes, and deletes a batch of their rows. Indexes with stale rows
    /// are dropped once all partitions `have_settled`. Returns whether there is more to delete.
    pub fn maintain_key_indexes(
        &mut self,
        have_settled: bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> bool {
        let (key_indexes, mut batch, now) =
            (&mut self.key_indexes, Batch::new(), self.changes.now.wall);
        // On a read error, a later step retries the deletion.
        let _ = key_indexes.purge_dropped(store, &mut batch);
        let has_more = !batch.is_empty() && !key_indexes.dropped.is_empty();
        let should_drop = |index: &KeyIndex| {
            index.is_invalid
                || index.head.used_at.after(IDLE_TIMEOUT) < now
                || have_settled && !index.stale.is_empty()
        };
        key_indexes.drop_where(should_drop, &mut batch);
        for index in key_indexes.indexes.values_mut().flatten().filter(|index| !index.is_saved) {
            index.save(key_indexes.scope, &mut batch);
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
        has_more
    }

    /// Returns the bucket's index if it durably covers these partitions. Otherwise advances the build by one
    /// step.
    fn ensure_key_index(
        &mut self,
        bucket: &BucketName,
        order: Order,
        partitions: &BTreeSet<Partition>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<IndexId>, Unreadable> {
        let (now, mut batch) = (self.changes.now.wall, Batch::new());
        if self.key_indexes.get_mut(bucket, order).is_none() {
            let head = IndexHead {
                bucket: bucket.detached(),
                generation: self.lifecycles.generation(bucket),
                order,
                used_at: now,
                covered: BTreeSet::new(),
            };
            self.key_indexes.create(head, &mut batch);
        }
        let build_result = self.build_key_index(bucket, order, partitions, &mut batch, store, out);
        let ticket = (!batch.is_empty()).then(|| self.commits.write(batch, out));
        let synced = self.key_indexes.synced;
        let Some(index) = self.key_indexes.get_mut(bucket, order) else { return Ok(None) };
        index.build_ticket = ticket.unwrap_or(index.build_ticket);
        if index.head.used_at.after(SAVE_INTERVAL) < now {
            (index.head.used_at, index.is_saved) = (now, false);
        }
        build_result?;
        Ok((index.build_ticket <= synced && partitions.is_subset(&index.head.covered))
            .then_some(index.id))
    }

    fn build_key_index(
        &mut self,
        bucket: &BucketName,
        order: Order,
        partitions: &BTreeSet<Partition>,
        batch: &mut Batch,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        let Some((count, index)) =
            self.trees.partitions.zip(self.key_indexes.get_mut(bucket, order))
        else {
            return Ok(());
        };
        let missing = partitions.difference(&index.head.covered);
        let missing: Vec<_> = missing
            .map(|&partition| (partition, index.build_cursors.get(&partition).cloned()))
            .collect();
        let (mut rows_left, mut bytes_left) = (self.limits.index_rows, PAGE_BYTES);
        for (partition, after) in missing {
            let (mut objects, mut resume_after) = (Vec::new(), None);
            if !self.is_bucket_empty(partition, bucket) {
                if rows_left == 0 || bytes_left == 0 {
                    break;
                }
                let range =
                    StoreKey::range_after(count, partition, after.as_ref().map(StoreKey::as_bytes));
                let page = self.read_page_bounded(&range, rows_left, bytes_left, store)?;
                rows_left = rows_left.saturating_sub(page.rows.len().max(1));
                bytes_left = bytes_left
                    .saturating_sub(page.rows.iter().map(Row::bytes).sum::<u64>() as usize);
                resume_after = page.resume_after;
                for row in page.rows {
                    match row.object {
                        // The object is indexed when it is healed.
                        Err(damaged) => {
                            self.quarantine_unnamed(&row.store_key, partition, &damaged, out)
                        }
                        Ok(object) if self.is_key_of(&object.0, bucket) => objects.push(object),
                        Ok(_) => {}
                    }
                }
            }
            let Some(index) = self.key_indexes.get_mut(bucket, order) else { break };
            for (key, encoded) in objects {
                if let Ok(state) = encoded.decode() {
                    index.put(&key, &encoded, &state, batch);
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
        Ok(())
    }
}

#[cfg(test)]
mod tests;
