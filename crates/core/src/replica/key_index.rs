//! Indexes of a bucket's keys, on disk (rule 26, indexes). The store itself is in token order, with all buckets mixed.
//!
//! An index in key order serves listings by prefix. One in token order lets a listing of a small bucket skip the others.
//! Listings create an index and build it, one step for each request. From then on its rows are in the same batches as their
//! objects. An index that nobody reads ends, so other buckets cost nothing.

mod reading;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) use self::rows::Order;
pub use self::rows::key_index_rows;
use self::rows::{Head, IndexId, Listed, Tenure};
use super::rows::Row;
use super::snapshot::ownership;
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
const KEPT_FOR: Duration = Duration::from_hours(7 * 24);

/// How exactly the time of that listing is saved.
const SAVED_EVERY: Duration = Duration::from_hours(1);

/// The most indexes of a shard. A new one replaces the one that was unused for longest.
const MAX_INDEXES: usize = 2048;

/// How many rows one step deletes.
const ROWS_PER_STEP: usize = 2048;

#[derive(Clone, Debug, Default)]
pub(super) struct KeyIndexes {
    shard: u8,
    tenure: Tenure,
    indexes: BTreeMap<BucketName, Vec<KeyIndex>>,
    /// How many were created since the start.
    created: u32,
    /// Indexes that have ended, and their rows that are not deleted yet.
    ended: Vec<(IndexId, KeyRange)>,
    /// The last batch that is on disk.
    pub(super) synced: Ticket,
}

#[derive(Clone, Debug)]
struct KeyIndex {
    id: IndexId,
    head: Head,
    is_saved: bool,
    /// The last row that was indexed in each partition that is partly covered.
    building: BTreeMap<Partition, StoreKey>,
    /// The last batch of the build. The store shows its rows once it is synced.
    built: Ticket,
    /// Partitions that this node has given up. Their rows are still in the index.
    stale: BTreeSet<Partition>,
    /// Whether it is wrong, and only waits to be ended.
    is_void: bool,
}

impl KeyIndex {
    fn new(id: IndexId, head: Head) -> Self {
        let (building, stale) = Default::default();
        Self {
            id,
            head,
            is_saved: false,
            building,
            built: Ticket::default(),
            stale,
            is_void: false,
        }
    }

    fn put(
        &self,
        key: &ObjectKey,
        (encoded, state): (&EncodedState, &ObjectState),
        batch: &mut Batch,
    ) {
        let value = match self.head.order {
            Order::Key => Listed::of(encoded, state).encode(key.key()),
            Order::Token => bytes::Bytes::new(),
        };
        batch.put(Keyspace::Meta, self.id.row_key(self.head.order, key), value);
    }

    fn save(&mut self, tenure: Tenure, batch: &mut Batch) {
        // With stale rows, the next start must not continue it.
        let ownership = if self.stale.is_empty() { tenure.ownership } else { 0 };
        batch.put(
            Keyspace::Meta,
            self.id.head_key(),
            self.head.encode(Tenure { ownership, ..tenure }),
        );
        self.is_saved = true;
    }
}

impl Listed {
    fn of(encoded: &EncodedState, state: &ObjectState) -> Self {
        Self { outline: state.clone().outline(), bytes: encoded.as_bytes().len() as u64 }
    }
}

impl KeyIndexes {
    #[inline]
    pub(super) fn has(&self, key: &ObjectKey) -> bool {
        !self.indexes.is_empty() && !key.is_member() && self.indexes.contains_key(key.bucket())
    }

    /// Adds the rows for a write to its batch. `is_new` says whether the object may not have existed.
    pub(super) fn written(
        &self,
        (key, is_new): (&ObjectKey, bool),
        after: Option<(&EncodedState, &ObjectState)>,
        batch: &mut Batch,
    ) {
        for index in self.indexes.get(key.bucket()).into_iter().flatten() {
            match after {
                Some(after) if is_new || index.head.order == Order::Key => {
                    index.put(key, after, batch);
                }
                Some(_) => {}
                None => batch.delete(Keyspace::Meta, index.id.row_key(index.head.order, key)),
            }
        }
    }

    /// Follows a change of the shard's partitions.
    pub(super) fn own(&mut self, before: &BTreeSet<Partition>, owned: &BTreeSet<Partition>) {
        self.tenure.ownership = ownership(owned);
        for index in self.indexes.values_mut().flatten().filter(|_| before != owned) {
            index.is_void |= !index.stale.is_disjoint(owned);
            index.stale.extend(before.difference(owned));
            index.head.covered.retain(|partition| owned.contains(partition));
            index.is_saved = false;
        }
    }

    /// Stops using the indexes of a bucket.
    pub(super) fn void(&mut self, bucket: &BucketName) {
        self.indexes.get_mut(bucket).into_iter().flatten().for_each(|index| index.is_void = true);
    }

    fn get_mut(&mut self, bucket: &BucketName, order: Order) -> Option<&mut KeyIndex> {
        self.indexes
            .get_mut(bucket)?
            .iter_mut()
            .find(|index| index.head.order == order && !index.is_void)
    }

    fn end(&mut self, id: IndexId, batch: &mut Batch) {
        batch.put(Keyspace::Meta, id.head_key(), bytes::Bytes::new());
        self.ended.push((id, id.keys(&[], &[])));
    }

    fn end_where(&mut self, ends: impl Fn(&KeyIndex) -> bool, batch: &mut Batch) {
        let all = self
            .indexes
            .values_mut()
            .flat_map(|indexes| indexes.extract_if(.., |index| ends(index)));
        for id in all.map(|index| index.id).collect::<Vec<_>>() {
            self.end(id, batch);
        }
        self.indexes.retain(|_, indexes| !indexes.is_empty());
    }

    fn create(&mut self, head: Head, batch: &mut Batch) {
        let all = self.indexes.values().flatten();
        let oldest = all
            .clone()
            .min_by_key(|index| index.head.used_at)
            .filter(|_| all.count() >= MAX_INDEXES);
        if let Some(oldest) = oldest.map(|index| index.id) {
            self.end_where(|index| index.id == oldest, batch);
        }
        self.created += 1;
        let mut index =
            KeyIndex::new(IndexId::new(self.shard, self.tenure.boot, self.created), head);
        index.save(self.tenure, batch);
        self.indexes.entry(index.head.bucket.clone()).or_default().push(index);
    }

    fn delete_ended(&mut self, store: &dyn ReadStore, batch: &mut Batch) -> Result<(), StoreError> {
        let Some((id, rest)) = self.ended.last_mut() else { return Ok(()) };
        // The store shows all rows of an index once it shows the mark that was written after them.
        if !store.get(Keyspace::Meta, &id.head_key())?.is_some_and(|head| head.is_empty()) {
            return Ok(());
        }
        let (rows, has_more) = scan_page(store, Keyspace::Meta, rest, ROWS_PER_STEP)?;
        if let Some(last) = rows.last() {
            *rest = rest.after(&last.key);
        }
        for row in rows {
            batch.freed += row.bytes() as u64;
            batch.delete(Keyspace::Meta, row.key);
        }
        if !has_more {
            batch.delete(Keyspace::Meta, id.head_key());
            self.ended.pop();
        }
        Ok(())
    }
}

impl Replica {
    /// Continues the indexes that the previous start has maintained, for the same partitions. All others end: an older
    /// release may have run in between, for example.
    pub fn load_key_indexes(
        &mut self,
        (shard, shards): (u8, u8),
        boot: BootNumber,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) {
        let (all, mut batch) = (&mut self.key_indexes, Batch::new());
        (all.shard, all.tenure) = (shard, Tenure { boot, shards, ..all.tenure });
        let previous = Tenure { boot: BootNumber(boot.0.saturating_sub(1)), ..all.tenure };
        // Heads that can't be read now are not saved either, so the next start ends them.
        for row in store.scan(Keyspace::Meta, &rows::heads(), usize::MAX).unwrap_or_default() {
            let Some(id) = IndexId::of_head(&row.key).filter(|id| id.shard() % shards == shard)
            else {
                continue;
            };
            match row.value.ok().and_then(|row| Head::decode(row).ok()) {
                Some((head, tenure))
                    if tenure == previous
                        && head.generation == self.lifecycles.generation(&head.bucket) =>
                {
                    let mut index = KeyIndex::new(id, head);
                    index.save(all.tenure, &mut batch);
                    all.indexes.entry(index.head.bucket.clone()).or_default().push(index);
                }
                _ => all.end(id, &mut batch),
            }
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
    }

    /// Saves the heads that have changed, ends the indexes that nobody reads, and deletes some of their rows. Those with
    /// stale rows end once all partitions `have_settled`. Returns whether there is more to delete.
    pub fn maintain_key_indexes(
        &mut self,
        have_settled: bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> bool {
        let (all, mut batch, now) = (&mut self.key_indexes, Batch::new(), self.changes.now.wall);
        // What can't be read now is deleted by a later step.
        let _ = all.delete_ended(store, &mut batch);
        let has_more = !batch.is_empty() && !all.ended.is_empty();
        let ends = |index: &KeyIndex| {
            index.is_void
                || index.head.used_at.after(KEPT_FOR) < now
                || have_settled && !index.stale.is_empty()
        };
        all.end_where(ends, &mut batch);
        for index in all.indexes.values_mut().flatten().filter(|index| !index.is_saved) {
            index.save(all.tenure, &mut batch);
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
        has_more
    }

    /// The index of a bucket, if it has every key of these partitions on disk. Otherwise this takes a step of building it.
    fn key_index(
        &mut self,
        (bucket, order): (&BucketName, Order),
        partitions: &BTreeSet<Partition>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<IndexId>, Unreadable> {
        let (now, mut batch) = (self.changes.now.wall, Batch::new());
        if self.key_indexes.get_mut(bucket, order).is_none() {
            let head = Head {
                bucket: bucket.detached(),
                generation: self.lifecycles.generation(bucket),
                order,
                used_at: now,
                covered: BTreeSet::new(),
            };
            self.key_indexes.create(head, &mut batch);
        }
        let built = self.build((bucket, order), partitions, &mut batch, store, out);
        let ticket = (!batch.is_empty()).then(|| self.commits.write(batch, out));
        let synced = self.key_indexes.synced;
        let Some(index) = self.key_indexes.get_mut(bucket, order) else { return Ok(None) };
        index.built = ticket.unwrap_or(index.built);
        if index.head.used_at.after(SAVED_EVERY) < now {
            (index.head.used_at, index.is_saved) = (now, false);
        }
        built?;
        Ok((index.built <= synced && partitions.is_subset(&index.head.covered)).then_some(index.id))
    }

    fn build(
        &mut self,
        (bucket, order): (&BucketName, Order),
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
            .map(|&partition| (partition, index.building.get(&partition).cloned()))
            .collect();
        let (mut rows_left, mut bytes_left) = (self.limits.index_rows, PAGE_BYTES);
        for (partition, after) in missing {
            let (mut found, mut more_after) = (Vec::new(), None);
            if !self.lacks_bucket(partition, bucket) {
                if rows_left == 0 || bytes_left == 0 {
                    break;
                }
                let range =
                    StoreKey::range_after(count, partition, after.as_ref().map(StoreKey::as_bytes));
                let page = self.page_within(&range, (rows_left, bytes_left), store)?;
                rows_left = rows_left.saturating_sub(page.rows.len().max(1));
                bytes_left = bytes_left
                    .saturating_sub(page.rows.iter().map(Row::bytes).sum::<u64>() as usize);
                more_after = page.more_after;
                for row in page.rows {
                    match row.object {
                        // It gets its row when it is healed.
                        Err(damaged) => self.set_aside_unnamed(&row.at, partition, &damaged, out),
                        Ok(object) if self.is_key_of(&object.0, bucket) => found.push(object),
                        Ok(_) => {}
                    }
                }
            }
            let Some(index) = self.key_indexes.get_mut(bucket, order) else { break };
            for (key, encoded) in found {
                if let Ok(state) = encoded.decode() {
                    index.put(&key, (&encoded, &state), batch);
                }
            }
            if let Some(last) = more_after {
                index.building.insert(partition, last);
            } else {
                index.building.remove(&partition);
                index.head.covered.insert(partition);
                index.is_saved = false;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
