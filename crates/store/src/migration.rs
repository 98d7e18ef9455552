//! Online migration of a store from fjall to Stator's own engine.
//!
//! ```text
//! store/version, store/data/   the new store
//! store/fjall/                 the old one, which gets no more writes
//! store/moved                  the progress of the copy
//! ```
//!
//! Writes go to the new store. Reads try it first, and fall back to the old store only if the new one has no
//! entry for the key, not even a deletion. A background thread copies the old objects, skipping keys that
//! already have an entry, so the copy can be interrupted and resumed at any point.

mod copy;
mod directory;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use stator_core::protocol::store::{
    Batch, FilteredPage, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats,
    Summarized, ValueFilter, VerifyStep,
};

pub(crate) use self::directory::Layers;
use crate::directory::suspect;
use crate::engine::Lookup;
use crate::log::Gap;
use crate::salvage::next_key;
use crate::{DiskSettings, FjallStore, LogStore, OpenError, TornTail};

/// The maximum number of keys that a scan reads from each store at a time.
const MAX_PAGE_KEYS: usize = 256;

/// A new store layered over an old one that is being copied into it.
pub(crate) struct MigratingStore {
    stores: Arc<Stores>,
    copy_thread: Option<JoinHandle<()>>,
}

struct Stores {
    dir: PathBuf,
    new: LogStore,
    /// `None` once the copy is complete.
    old: RwLock<Option<Arc<FjallStore>>>,
    /// The disk space that the copy must leave free.
    min_free_bytes: u64,
    /// The progress of the copy, in percent.
    percent_copied: AtomicU8,
    is_stopping: AtomicBool,
}

impl MigratingStore {
    /// Opens both layers and resumes the copy.
    pub(crate) fn open(
        dir: &Path,
        settings: &DiskSettings,
    ) -> Result<(Self, Option<TornTail>), OpenError> {
        let io_error = |error| OpenError::from_io(dir, error);
        directory::move_fjall_files(dir)?;
        let is_copied = copy::is_complete(dir);
        let old = if is_copied {
            None
        } else {
            let old_dir = directory::old_dir(dir);
            if !FjallStore::exists_in(&old_dir) {
                let detail = "its directory \"fjall\" is missing, but was only partly copied";
                return Err(OpenError::damaged(dir, detail.to_owned()));
            }
            let result = FjallStore::open(&old_dir, &settings.fjall);
            Some(Arc::new(result.map_err(|error| error.with_store_dir(dir))?))
        };
        let torn_tail = old.as_ref().and_then(|old| old.torn_tail());
        let new = if is_copied { LogStore::open(dir) } else { LogStore::open_overlay(dir) }?;
        let torn_tail = torn_tail.or(new.torn_tail());
        let stores = Arc::new(Stores {
            dir: dir.to_owned(),
            new,
            old: RwLock::new(old),
            min_free_bytes: settings.min_free_bytes,
            percent_copied: AtomicU8::new(0),
            is_stopping: AtomicBool::new(false),
        });
        let thread_stores = Arc::clone(&stores);
        let builder = thread::Builder::new().name("stator-move".to_owned());
        let copy_thread = builder.spawn(move || copy::run(&thread_stores)).map_err(io_error)?;
        Ok((Self { stores, copy_thread: Some(copy_thread) }, torn_tail))
    }

    pub(crate) fn gap(&self) -> Option<Gap> {
        self.stores.new.engine.gap()
    }
}

impl Stores {
    /// The old store, until the copy is complete. Call this before reading the new store, in case the copy
    /// finishes in between.
    fn old(&self) -> Option<Arc<FjallStore>> {
        self.old.read().clone()
    }

    /// Returns an error if either store has failed.
    fn health(&self) -> Result<(), StoreError> {
        self.old().map_or(Ok(()), |old| old.health())?;
        self.new.health()
    }

    /// Returns up to `page_size` live entries from both layers, and the key after which to resume.
    fn scan_page(
        &self,
        old: &FjallStore,
        keyspace: Keyspace,
        range: &KeyRange,
        page_size: usize,
    ) -> Result<(Vec<ScanItem>, Option<Bytes>), StoreError> {
        let new_keys = self.new.engine.keys_with_deleted(keyspace, range, MAX_PAGE_KEYS)?;
        let old_items = old.scan(keyspace, range, page_size)?;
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
                let value = self.new.get(keyspace, &key).transpose()?;
                Some(ScanItem { key, value })
            })
        });
        let page: Vec<ScanItem> = items.take(page_size).collect();
        // Together, the layers may have more entries before `end` than fit into the page.
        let cut = page.last().filter(|_| page.len() == page_size).map(|item| item.key.clone());
        Ok((page, cut.or(end)))
    }
}

impl ReadStore for MigratingStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let old = self.stores.old();
        match (self.stores.new.engine.lookup(keyspace, key)?, old) {
            (Lookup::Value(value), _) => Ok(Some(value)),
            (Lookup::Absent, Some(old)) => old.get(keyspace, key),
            _ => Ok(None),
        }
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let old = self.stores.old();
        let mut items = self.stores.new.scan_backward(keyspace, range, limit)?;
        let Some(old) = old else { return Ok(items) };
        let (mut range, mut old_count) = (range.clone(), 0);
        if let Some(last) = items.last().filter(|_| items.len() == limit) {
            range.start = last.key.clone();
        }
        while old_count < limit {
            let page = old.scan_backward(keyspace, &range, MAX_PAGE_KEYS.min(limit));
            let page =
                page.inspect_err(|error| suspect::set_if_damaged(&self.stores.dir, error))?;
            let Some(last) = page.last() else { break };
            range.end = last.key.clone();
            for item in page {
                // Read it again, since the new store may have copied, replaced or deleted it.
                if let Some(value) = self.get(keyspace, &item.key).transpose() {
                    items.push(ScanItem { value, ..item });
                    old_count += 1;
                }
            }
        }
        items.sort_by(|a, b| b.key.cmp(&a.key));
        items.dedup_by(|a, b| a.key == b.key);
        items.truncate(limit);
        Ok(items)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let Some(old) = self.stores.old() else {
            return self.stores.new.scan(keyspace, range, limit);
        };
        let (mut results, mut range) = (Vec::new(), range.clone());
        while results.len() < limit {
            let page_size = MAX_PAGE_KEYS.min(limit - results.len());
            let page = self.stores.scan_page(&old, keyspace, &range, page_size);
            let (items, end) =
                page.inspect_err(|error| suspect::set_if_damaged(&self.stores.dir, error))?;
            results.extend(items);
            let Some(end) = end else { break };
            range.from = next_key(&end);
        }
        Ok(results)
    }

    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        if self.stores.old().is_none() {
            return self.stores.new.get_summarized(key);
        }
        Ok(self.get(Keyspace::Objects, key)?.map(Summarized::Value))
    }

    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        if self.stores.old().is_none() {
            return self.stores.new.scan_filtered(range, limit, max_bytes, wants_value);
        }
        FilteredPage::unfiltered(self, range, limit, max_bytes)
    }

    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        self.stores.new.without_blocking(read)
    }
}

impl Store for MigratingStore {
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        self.stores.health()?;
        self.stores.new.write(batches)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.stores.health()
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        let mut range = range.clone();
        loop {
            let items = self.scan(keyspace, &range, MAX_PAGE_KEYS)?;
            let Some(last) = items.last() else { return Ok(()) };
            range.from = next_key(&last.key);
            let mut batch = Batch::new();
            for item in items {
                batch.delete(keyspace, item.key);
            }
            self.write(&[batch])?;
        }
    }

    fn health(&self) -> Result<(), StoreError> {
        self.stores.health()
    }

    fn stats(&self) -> StoreStats {
        let new = self.stores.new.stats();
        let Some(old) = self.stores.old().map(|old| old.stats()) else { return new };
        StoreStats {
            disk_bytes: new.disk_bytes + old.disk_bytes,
            // Most objects in the new store are copies, so a sum would count them twice.
            approximate_objects: new.approximate_objects.max(old.approximate_objects),
            migrated_percent: Some(self.stores.percent_copied.load(Ordering::Relaxed)),
            ..new
        }
    }

    fn last_sync_duration(&self) -> Duration {
        self.stores.new.last_sync_duration()
    }

    fn reclaim(&self) {
        self.stores.new.reclaim();
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.stores.new.upgrade_format()
    }

    fn has_newest_format(&self) -> bool {
        self.stores.new.has_newest_format()
    }

    fn verify(&self) -> Result<Option<VerifyStep>, StoreError> {
        self.stores.new.verify()
    }
}

impl fmt::Debug for MigratingStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("MigratingStore")
            .field("dir", &self.stores.dir)
            .finish_non_exhaustive()
    }
}

impl Drop for MigratingStore {
    fn drop(&mut self) {
        self.stores.is_stopping.store(true, Ordering::Release);
        if let Some(copy_thread) = self.copy_thread.take() {
            copy_thread.thread().unpark();
            // The panic hook has already reported any panic.
            let _ = copy_thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
