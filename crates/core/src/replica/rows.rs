//! Reads stored objects in order, including changes that are not on disk yet.

use std::collections::BTreeMap;

use super::buffer::Buffer;
use super::{StoreKey, Unreadable, decode_record};
use crate::encoded::EncodedState;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::ObjectKey;
use crate::protocol::message::LeafItem;
use crate::protocol::store::{
    KeyRange, Keyspace, PAGE_BYTES, ReadStore, ScanItem, StoreError, scan_bounded,
};
use crate::token::{Partition, PartitionCount, Token};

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

/// Stored bytes that have a wrong checksum or can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Damaged(pub(super) String);

/// One page of the objects in a range.
#[derive(Clone, Debug)]
pub(super) struct RowPage {
    pub(super) rows: Vec<Row>,
    /// The last key that was read, if there may be more after it.
    pub(super) resume_after: Option<StoreKey>,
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
    store: &'a dyn ReadStore,
}

impl<'a> Rows<'a> {
    pub(super) const fn new(buffer: &'a ObjectBuffer, store: &'a dyn ReadStore) -> Self {
        Self { buffer, store }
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
        let stored =
            self.store.scan(Keyspace::Objects, range, limit).map_err(Unreadable::from_error)?;
        let has_more = stored.len() == limit;
        self.overlay_buffer(range, stored, has_more)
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
        let result = scan_bounded(self.store, Keyspace::Objects, range, limit, max_bytes);
        let (stored, has_more) = result.map_err(Unreadable::from_error)?;
        self.overlay_buffer(range, stored, has_more)
    }

    fn overlay_buffer(
        &self,
        range: &KeyRange,
        stored: Vec<ScanItem>,
        has_more: bool,
    ) -> Result<RowPage, Unreadable> {
        let resume_after = has_more
            .then(|| stored.last().map(|item| StoreKey::from_bytes(item.key.clone())))
            .flatten();
        let mut rows = BTreeMap::new();
        for item in stored {
            let store_key = StoreKey::from_bytes(item.key);
            let object = match item.value {
                Ok(value) => {
                    decode_record(&store_key, &value).map_err(|error| Damaged(error.to_string()))
                }
                Err(error @ StoreError::Corrupt { .. }) => Err(Damaged(error.to_string())),
                Err(error) => return Err(Unreadable(error.to_string())),
            };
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
        Ok(RowPage { rows, resume_after })
    }

    pub(super) fn sole_object_at(&self, token: Token) -> Option<(ObjectKey, EncodedState)> {
        let mut rows = self.scan_rows(&StoreKey::range(token, token), 2).ok()?.rows.into_iter();
        let object = rows.next()?.object.ok()?;
        rows.next().is_none().then_some(object)
    }

    /// Returns all objects with this token, skipping damaged ones.
    pub(crate) fn states_at(&self, token: Token) -> Vec<(ObjectKey, EncodedState)> {
        // Ignore read errors: the peer will request the objects again.
        let result = self.scan_rows(&StoreKey::range(token, token), usize::MAX);
        result.map_or_else(
            |_| Vec::new(),
            |page| page.rows.into_iter().filter_map(|row| row.object.ok()).collect(),
        )
    }

    /// Returns a leaf's items in token order, skipping damaged objects.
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
        for row in self.scan_rows(&StoreKey::range(first, last), usize::MAX)?.rows {
            let Ok((key, state)) = row.object else {
                contents.damaged.push(row.store_key);
                continue;
            };
            let sum = contents.sums.entry(key.token()).or_default();
            *sum = sum.plus(TreeSum::for_object(&key, state.digest()));
        }
        Ok(contents)
    }
}

#[cfg(test)]
mod tests;
