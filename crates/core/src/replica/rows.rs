//! Reads stored objects in order, including changes that are not on disk yet.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::buffer::Buffer;
use super::quarantine::{Damaged, Quarantine};
use super::{StoreKey, Unreadable, decode_record};
use crate::collections::KeyHasher;
use crate::encoded::EncodedState;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::{BucketName, ObjectKey};
use crate::protocol::message::LeafItem;
use crate::protocol::store::{
    FilteredPage, KeyRange, PAGE_BYTES, ReadPriority, ReadStore, RowSummary, StoreError,
    ValueFilter, Warmup,
};
use crate::time::Stamp;
use crate::token::{Partition, PartitionCount, Token};
use crate::types::Head;

/// One object, or the key of a damaged one.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) store_key: StoreKey,
    pub(super) object: Result<(ObjectKey, EncodedState), Damaged>,
}

impl Row {
    /// The size of the state; 0 if it is damaged.
    pub(super) fn bytes(&self) -> u64 {
        self.object.as_ref().map_or(0, |(_, state)| state.as_bytes().len() as u64)
    }
}

/// One page of the objects in a range.
#[derive(Clone, Debug, Default)]
pub(super) struct RowPage {
    pub(super) rows: Vec<Row>,
    /// The objects whose values a filter has skipped. They may be damaged, but are not quarantined.
    pub(super) skipped: Vec<(StoreKey, Option<RowSummary>)>,
    /// The last key that was read, if there may be more after it.
    pub(super) resume_after: Option<StoreKey>,
}

impl RowPage {
    pub(super) fn len(&self) -> usize {
        self.rows.len() + self.skipped.len()
    }

    /// About how many bytes were read.
    pub(super) fn bytes(&self) -> u64 {
        let skipped =
            self.skipped.iter().map(|(key, _)| key.as_bytes().len() + RowSummary::ENCODED_BYTES);
        self.rows.iter().map(Row::bytes).sum::<u64>() + skipped.sum::<usize>() as u64
    }

    /// The skipped objects that have a summary.
    pub(super) fn summaries(&self) -> impl Iterator<Item = (ObjectKey, &RowSummary)> {
        let skipped = self.skipped.iter();
        skipped.filter_map(|(key, summary)| {
            Some((ObjectKey::from_store_key(key.clone())?, summary.as_ref()?))
        })
    }
}

/// Skips the values of other buckets.
pub(super) fn wants_bucket(bucket: &BucketName) -> impl Fn(&Bytes, Option<&RowSummary>) -> bool {
    move |key, _| {
        let decode = || ObjectKey::from_store_key(StoreKey::from_bytes(key.clone()));
        match StoreKey::plain_bucket(key) {
            Some(name) => name == bucket.as_bytes(),
            None => decode().is_none_or(|key| key.bucket() == bucket),
        }
    }
}

/// The objects of a leaf.
#[derive(Debug, Default)]
pub(super) struct LeafSums {
    /// The sums of the readable objects, by token.
    pub(super) sums: BTreeMap<Token, TreeSum>,
    pub(super) damaged: Vec<StoreKey>,
}

/// The newest state of every object that has an unsynced batch; `None` if the object was deleted.
pub(super) type ObjectBuffer = Buffer<(ObjectKey, Option<EncodedState>)>;

/// A read-only view of a shard's objects: the store, overlaid with the object buffer.
pub(crate) struct Rows<'a> {
    buffer: &'a ObjectBuffer,
    quarantine: &'a Quarantine,
    store: &'a dyn ReadStore,
}

impl<'a> Rows<'a> {
    pub(super) const fn new(
        buffer: &'a ObjectBuffer,
        quarantine: &'a Quarantine,
        store: &'a dyn ReadStore,
    ) -> Self {
        Self { buffer, quarantine, store }
    }

    /// Prepares a read for another thread, which sees only the store.
    pub(crate) fn warmup<T>(
        priority: ReadPriority,
        read: impl Fn(&Rows<'_>) -> T + Send + Sync + 'static,
    ) -> Warmup {
        Warmup::new(priority, move |store| {
            read(&Rows::new(&Buffer::new(KeyHasher::default()), &Quarantine::default(), store))
        })
    }

    /// The underlying store, which has only synced writes.
    pub(super) const fn store(&self) -> &'a dyn ReadStore {
        self.store
    }

    /// Whether the object's newest state is on disk.
    pub(super) fn is_synced(&self, key: &ObjectKey) -> bool {
        self.buffer.get(key.store_key().as_bytes()).is_none()
    }

    /// The unsynced writes in a range. Deletions have no state.
    pub(super) fn unsynced(
        &self,
        range: &KeyRange,
    ) -> impl Iterator<Item = &'a (ObjectKey, Option<EncodedState>)> + use<'a> {
        self.buffer.range(range).map(|(_, write)| write)
    }

    /// Scans a range, reading at most `limit` objects from the store and overlaying the buffered states.
    pub(super) fn scan_rows(&self, range: &KeyRange, limit: usize) -> Result<RowPage, Unreadable> {
        self.read_page_bounded(range, limit, usize::MAX)
    }

    /// Like [`Self::scan_rows`], but returns fewer objects if they are large.
    pub(super) fn read_page(&self, range: &KeyRange, limit: usize) -> Result<RowPage, Unreadable> {
        self.read_page_bounded(range, limit, PAGE_BYTES)
    }

    /// Like [`Self::read_page`], but with an explicit, approximate byte limit.
    pub(super) fn read_page_bounded(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
    ) -> Result<RowPage, Unreadable> {
        self.read_filtered(range, limit, max_bytes, &|_, _| true)
    }

    /// Like [`Self::read_page_bounded`], but may skip the values that the filter rejects.
    pub(super) fn read_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<RowPage, Unreadable> {
        // A damaged value keeps its summary, but must stay out of trees. Otherwise nobody would heal it.
        let is_quarantined = |key: &Bytes| {
            !self.quarantine.is_empty()
                && self.quarantine.contains(&StoreKey::from_bytes(key.clone()))
        };
        let wants_value: ValueFilter<'_> =
            &|key, summary| wants_value(key, summary) || is_quarantined(key);
        let page = self.store.scan_filtered(range, limit, max_bytes, wants_value);
        self.overlay_buffer(range, page.map_err(Unreadable::from_error)?)
    }

    fn overlay_buffer(&self, range: &KeyRange, page: FilteredPage) -> Result<RowPage, Unreadable> {
        let resume_after = page.resume_after.map(StoreKey::from_bytes);
        let skipped = page.skipped.into_iter().filter(|(key, _)| self.buffer.get(key).is_none());
        let skipped = skipped.map(|(key, summary)| (StoreKey::from_bytes(key), summary)).collect();
        let mut rows = BTreeMap::new();
        for item in page.items {
            let store_key = StoreKey::from_bytes(item.key);
            let object = match item.value {
                Ok(value) => {
                    decode_record(&store_key, &value).map_err(|error| Damaged(error.to_string()))
                }
                Err(error @ StoreError::Corrupt { .. }) => Err(Damaged(error.to_string())),
                Err(error) => return Err(Unreadable(error.to_string())),
            };
            if object.is_err() {
                self.quarantine.suspects.borrow_mut().push(store_key.clone());
            }
            rows.insert(store_key, object);
        }
        for (store_key, (key, state)) in self.buffer.range(range) {
            let store_key = StoreKey::from_bytes(store_key.clone());
            if resume_after.as_ref().is_some_and(|last| store_key > *last) {
                break;
            }
            match state {
                Some(state) => rows.insert(store_key, Ok((key.clone(), state.clone()))),
                None => rows.remove(&store_key),
            };
        }
        let rows = rows.into_iter().map(|(store_key, object)| Row { store_key, object }).collect();
        Ok(RowPage { rows, skipped, resume_after })
    }

    pub(super) fn sole_object_at(&self, token: Token) -> Option<(ObjectKey, EncodedState)> {
        let mut rows = self.scan_rows(&StoreKey::range(token, token), 2).ok()?.rows.into_iter();
        let object = rows.next()?.object.ok()?;
        rows.next().is_none().then_some(object)
    }

    /// The floor of a member's head. A head that is missing or unreadable deletes nothing, since another replica may have it.
    pub(super) fn floor_of(&self, member: &ObjectKey) -> Stamp {
        let head = self.sole_object_at(member.head().token());
        let state = head.and_then(|(_, state)| state.decode().ok());
        state.as_ref().map(Head::from_state).unwrap_or_default().floor
    }

    /// Returns all objects with this token, skipping damaged ones.
    pub(crate) fn states_at(
        &self,
        token: Token,
    ) -> Result<Vec<(ObjectKey, EncodedState)>, Unreadable> {
        let page = self.scan_rows(&StoreKey::range(token, token), usize::MAX)?;
        Ok(page.rows.into_iter().filter_map(|row| row.object.ok()).collect())
    }

    /// Returns a leaf's items in token order, skipping the objects that are known to be damaged.
    pub(crate) fn leaf_items(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
    ) -> Result<Vec<LeafItem>, Unreadable> {
        let LeafSums { sums, .. } = self.leaf_sums(partitions, partition, leaf)?;
        Ok(sums.into_iter().map(|(token, sum)| LeafItem { token, sum: sum.low_bits() }).collect())
    }

    pub(super) fn leaf_sums(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaf: LeafIndex,
    ) -> Result<LeafSums, Unreadable> {
        let (first, last) = leaf.range(partitions, partitions.range_of(partition).0);
        let mut contents = LeafSums::default();
        let range = StoreKey::range(first, last);
        let page =
            self.read_filtered(&range, usize::MAX, usize::MAX, &|_, summary| summary.is_none())?;
        let mut add = |key: &ObjectKey, digest| {
            let sum = contents.sums.entry(key.token()).or_default();
            *sum = sum.plus(TreeSum::for_object(key, digest));
        };
        page.summaries().for_each(|(key, summary)| add(&key, summary.digest));
        for row in page.rows {
            match row.object {
                Ok((key, state)) => add(&key, state.digest()),
                Err(_) => contents.damaged.push(row.store_key),
            }
        }
        Ok(contents)
    }
}

#[cfg(test)]
mod tests;
