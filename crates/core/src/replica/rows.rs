//! Reads stored objects in order, including changes that are not on disk yet.

use std::collections::BTreeMap;

use super::{Replica, StoreKey, Unreadable, decode_record};
use crate::encoded::EncodedState;
use crate::object::ObjectKey;
use crate::protocol::store::{
    KeyRange, Keyspace, PAGE_BYTES, ReadStore, ScanItem, StoreError, scan_bounded,
};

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

impl Replica {
    /// The objects in a range, at most `limit` of them from the store. Buffered states replace stored ones.
    pub(super) fn scan_rows(
        &self,
        range: &KeyRange,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<RowPage, Unreadable> {
        let stored = store.scan(Keyspace::Objects, range, limit).map_err(Unreadable::from_error)?;
        let has_more = stored.len() == limit;
        self.overlay_buffer(range, stored, has_more)
    }

    /// Like [`Self::scan_rows`], but returns fewer objects if they are large.
    pub(super) fn read_page(
        &self,
        range: &KeyRange,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<RowPage, Unreadable> {
        self.read_page_bounded(range, limit, PAGE_BYTES, store)
    }

    /// Like [`Self::read_page`], but with an explicit, approximate byte limit.
    pub(super) fn read_page_bounded(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        store: &dyn ReadStore,
    ) -> Result<RowPage, Unreadable> {
        let result = scan_bounded(store, Keyspace::Objects, range, limit, max_bytes);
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
}

#[cfg(test)]
mod tests;
