//! Reads around damaged blocks (rule 19, lost data).
//!
//! A block of a small table can span most of the store, and no scan gets past it. But it has only a few keys, and its
//! table's filter rules out nearly all others.

use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use stator_core::protocol::store::{Remains, StoreError};

use super::{Engine, View};
use crate::index::MergeIter;
use crate::salvage::next_key;

impl Engine {
    /// Whether a single damaged block spans these index keys.
    pub(crate) fn is_within_damage(&self, keys: &Range<Bytes>) -> Result<bool, StoreError> {
        let spans = |block: &RangeInclusive<&[u8]>| {
            *block.start() <= &keys.start[..] && &keys.end[..] <= *block.end()
        };
        let first = keys.start.clone()..next_key(&keys.start);
        for table in self.view().tables.tables() {
            if !table.damaged_blocks(&first, spans).map_err(read_error)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes index keys, and returns the keys of their keyspace.
    pub(crate) fn remains(&self, keys: &Range<Bytes>) -> Result<Remains, StoreError> {
        let view = self.view();
        let mut damaged = Vec::new();
        for table in view.tables.tables() {
            let blocks = table.damaged_blocks(keys, |_| true).map_err(read_error)?;
            damaged.extend(blocks.into_iter().map(|block| (table, block)));
        }
        let bounds = damaged.iter().flat_map(|(_, block)| [*block.start(), *block.end()]);
        let mut doubtful: Vec<Bytes> = bounds.map(Bytes::copy_from_slice).collect();
        doubtful.retain(|bound| keys.contains(bound));
        for key in readable_keys(&view, keys).map_err(read_error)? {
            let key = key.map_err(read_error)?;
            if damaged
                .iter()
                .any(|(table, block)| block.contains(&&key[..]) && table.may_contain(&key))
            {
                doubtful.push(Bytes::copy_from_slice(&key));
            }
        }
        let keys = readable_keys(&view, keys).map_err(read_error)?;
        Ok(Remains {
            keys: Box::new(keys.map(|key| Ok(key.map_err(read_error)?.slice(1..)))),
            doubtful: doubtful.iter().map(|key| key.slice(1..)).collect(),
        })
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
