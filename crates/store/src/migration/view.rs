//! A store that is not converted yet, for reading only: a rescue must leave it unchanged, and a salvage copies its
//! readable part.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats,
};

use super::Layers;
use crate::LogStore;
use crate::engine::Lookup;
use crate::salvage::next_key;

/// The maximum number of keys that a scan reads from each store at a time.
const MAX_PAGE_KEYS: usize = 256;

impl Layers {
    /// Returns up to `page_size` live entries from both layers, and the key after which to resume.
    fn scan_page(
        &self,
        new: &LogStore,
        keyspace: Keyspace,
        range: &KeyRange,
        page_size: usize,
    ) -> Result<(Vec<ScanItem>, Option<Bytes>), StoreError> {
        let new_keys = new.engine.keys_with_deleted(keyspace, range, MAX_PAGE_KEYS)?;
        let old_items = self.old.scan(keyspace, range, page_size)?;
        // A full page may be followed by more keys, so the merge is valid only up to its last key.
        let ends = [
            new_keys.last().filter(|_| new_keys.len() == MAX_PAGE_KEYS),
            old_items.last().map(|item| &item.key).filter(|_| old_items.len() == page_size),
        ];
        let end = ends.into_iter().flatten().min().cloned();
        let mut entries: BTreeMap<Bytes, Option<ScanItem>> =
            old_items.into_iter().map(|item| (item.key.clone(), Some(item))).collect();
        entries.extend(new_keys.into_iter().map(|key| (key, None)));
        let merged =
            entries.into_iter().filter(|(key, _)| end.as_ref().is_none_or(|end| key <= end));
        let items = merged.filter_map(|(key, old_item)| {
            old_item.or_else(|| {
                let value = new.get(keyspace, &key).transpose()?;
                Some(ScanItem { key, value })
            })
        });
        let page: Vec<ScanItem> = items.take(page_size).collect();
        // Together, the layers may have more entries before `end` than fit into the page.
        let cut = page.last().filter(|_| page.len() == page_size).map(|item| item.key.clone());
        Ok((page, cut.or(end)))
    }
}

impl ReadStore for Layers {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.new.as_ref().map(|new| new.engine.lookup(keyspace, key)).transpose()? {
            Some(Lookup::Value(value)) => Ok(Some(value)),
            Some(Lookup::Absent) | None => self.old.get(keyspace, key),
            Some(_) => Ok(None),
        }
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let Some(new) = &self.new else { return self.old.scan(keyspace, range, limit) };
        let mut results = Vec::new();
        let mut range = range.clone();
        while results.len() < limit {
            let page_size = MAX_PAGE_KEYS.min(limit - results.len());
            let (items, end) = self.scan_page(new, keyspace, &range, page_size)?;
            results.extend(items);
            let Some(end) = end else { break };
            range.from = next_key(&end);
        }
        Ok(results)
    }

    /// Only a running node lists backwards.
    fn scan_backward(
        &self,
        _: Keyspace,
        _: &Range<Bytes>,
        _: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        Err(unconverted())
    }
}

impl Store for Layers {
    fn write(&self, _: &[Batch]) -> Result<(), StoreError> {
        Err(unconverted())
    }

    fn sync(&self) -> Result<(), StoreError> {
        Err(unconverted())
    }

    fn drop_range(&self, _: Keyspace, _: &KeyRange) -> Result<(), StoreError> {
        Err(unconverted())
    }

    fn health(&self) -> Result<(), StoreError> {
        Err(unconverted())
    }

    fn stats(&self) -> StoreStats {
        StoreStats::default()
    }

    fn has_newest_format(&self) -> bool {
        self.new.as_ref().is_some_and(LogStore::has_newest_format)
    }
}

fn unconverted() -> StoreError {
    StoreError::Engine("it has the engine of 0.1.0, and is not converted yet".to_owned())
}
