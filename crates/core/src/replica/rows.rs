//! Reads stored objects in order, including changes that are not on disk yet.

use std::collections::BTreeMap;

use super::{Replica, StoreKey, Unreadable, decode_record};
use crate::encoded::EncodedState;
use crate::object::ObjectKey;
use crate::protocol::store::{
    KeyRange, Keyspace, PAGE_BYTES, ReadStore, ScanItem, StoreError, scan_within,
};

/// One object, or the key of a damaged one.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) at: StoreKey,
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

/// Some of the objects in a range.
#[derive(Clone, Debug)]
pub(super) struct Rows {
    pub(super) rows: Vec<Row>,
    /// The last key that was read, if there may be more after it.
    pub(super) more_after: Option<StoreKey>,
}

impl Replica {
    /// The objects in a range, at most `limit` of them from the store. Buffered states replace stored ones.
    pub(super) fn rows(
        &self,
        range: &KeyRange,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<Rows, Unreadable> {
        let stored = store.scan(Keyspace::Objects, range, limit).map_err(Unreadable::because)?;
        let has_more = stored.len() == limit;
        self.with_buffered(range, stored, has_more)
    }

    /// The next objects in a range, as [`Self::rows`] finds them, but fewer if they are large.
    pub(super) fn page(
        &self,
        range: &KeyRange,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<Rows, Unreadable> {
        self.page_within(range, (limit, PAGE_BYTES), store)
    }

    /// The same, of at most so many objects and about so many bytes.
    pub(super) fn page_within(
        &self,
        range: &KeyRange,
        most: (usize, usize),
        store: &dyn ReadStore,
    ) -> Result<Rows, Unreadable> {
        let found = scan_within(store, Keyspace::Objects, range, most);
        let (stored, has_more) = found.map_err(Unreadable::because)?;
        self.with_buffered(range, stored, has_more)
    }

    fn with_buffered(
        &self,
        range: &KeyRange,
        stored: Vec<ScanItem>,
        has_more: bool,
    ) -> Result<Rows, Unreadable> {
        let more_after = has_more
            .then(|| stored.last().map(|item| StoreKey::from_bytes(item.key.clone())))
            .flatten();
        let mut rows = BTreeMap::new();
        for item in stored {
            let at = StoreKey::from_bytes(item.key);
            let object = match item.value {
                Ok(value) => decode_record(&at, &value).map_err(|error| Damaged(error.to_string())),
                Err(error @ StoreError::Corrupt { .. }) => Err(Damaged(error.to_string())),
                Err(error) => return Err(Unreadable(error.to_string())),
            };
            rows.insert(at, object);
        }
        for (at, (key, state)) in self.buffer.range(range) {
            let at = StoreKey::from_bytes(at.clone());
            if more_after.as_ref().is_some_and(|last| at > *last) {
                break;
            }
            match state {
                Some(state) => rows.insert(at, Ok((key.clone(), state.clone()))),
                None => rows.remove(&at),
            };
        }
        let rows = rows.into_iter().map(|(at, object)| Row { at, object }).collect();
        Ok(Rows { rows, more_after })
    }
}

#[cfg(test)]
mod tests;
