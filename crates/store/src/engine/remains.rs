//! Reads around damaged blocks (rule 19, lost data).
//!
//! A block of a small table can span most of the store, and no scan gets past it. But it has only a few keys, and its
//! table's filter rules out nearly all others. One bad sector can destroy both the block and the filter, and the older
//! values are then kept.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use stator_core::protocol::store::{Remains, StoreError};

use super::{Engine, View};
use crate::index::MergeIter;

impl Engine {
    /// Whether a single damaged block spans these index keys.
    pub(crate) fn is_within_damage(&self, keys: &Range<Bytes>) -> Result<bool, StoreError> {
        for table in self.view().tables.tables() {
            if table.is_within_damage(keys).map_err(read_error)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes index keys, and returns the keys of their keyspace.
    pub(crate) fn remains(&self, keys: &Range<Bytes>) -> Result<Remains, StoreError> {
        let keys = readable_keys(&self.view(), keys).map_err(read_error)?;
        Ok(Box::new(keys.map(|key| Ok(key.map_err(read_error)?.slice(1..)))))
    }
}

fn readable_keys(
    view: &View,
    keys: &Range<Bytes>,
) -> io::Result<impl Iterator<Item = io::Result<Bytes>> + use<>> {
    let Range { start, end } = keys.clone();
    let memtables = view.memtables().map(|memtable| memtable.entries(start.clone()));
    let sources = memtables.chain(view.tables.readable_entries(&start)).collect();
    let all = MergeIter::new(sources, drop)?.map(|entry| entry.map(|(key, _)| key));
    Ok(all
        .skip_while(move |key| key.as_ref().is_ok_and(|key| *key < start))
        .take_while(move |key| !key.as_ref().is_ok_and(|key| *key >= end)))
}

fn read_error(error: io::Error) -> StoreError {
    StoreError::Engine(error.to_string())
}
