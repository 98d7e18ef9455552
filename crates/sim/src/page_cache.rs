//! The memory in front of a simulated [`Disk`], and the summaries of its large rows.
//!
//! A stored row is *cold* until something reads it, and again after an eviction. As on a real disk, a damaged value keeps
//! an intact summary.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use stator_core::protocol::effect::WarmupId;
use stator_core::protocol::store::{
    FilteredPage, KeyRange, Keyspace, ReadStore, RowSummary, ScanItem, SizedKey, StoreError,
    Summarized, ValueFilter, Warmup,
};
use stator_core::replica::summarize;
use stator_core::time::Instant;

use crate::disk::Disk;
use crate::event::Process;
use crate::rng::Rng;
use crate::tuning::Tuning;

/// A row's index entry, or its value if that is stored apart.
type Page = (Keyspace, Bytes, bool);

#[derive(Debug, Default)]
pub struct PageCache {
    /// `None` if every row is always in memory.
    pub rng: Option<Rng>,
    large_row_bytes: Option<usize>,
    pages: RefCell<BTreeSet<Page>>,
    /// Set during a read that must not block, to whether it has met a cold row.
    has_missed: Cell<Option<bool>>,
    disk_reads: Cell<u64>,
    /// The reads that are running on other threads, by shard.
    pub warmups: Vec<(u8, WarmupId, Warmup)>,
    /// The senders of parked messages, by node and request id.
    pub senders: BTreeMap<(usize, u64), Process>,
    /// When the store next verifies its files.
    pub verify_at: Instant,
}

/// A disk as a shard sees it.
pub struct CachedDisk<'a> {
    cache: &'a PageCache,
    disk: &'a Disk,
}

impl PageCache {
    pub fn new(tuning: &Tuning, rng: Rng) -> Self {
        Self {
            rng: tuning.read_ahead.map(|_| rng),
            large_row_bytes: tuning.large_row_bytes,
            ..Self::default()
        }
    }

    pub const fn over<'a>(&'a self, disk: &'a Disk) -> CachedDisk<'a> {
        CachedDisk { cache: self, disk }
    }

    pub fn evict_all(&mut self) {
        self.pages.get_mut().clear();
    }

    /// The number of large values in memory.
    #[cfg(test)]
    pub fn cached_values(&self) -> usize {
        self.pages.borrow().iter().filter(|(.., is_value)| *is_value).count()
    }

    #[cfg(test)]
    pub fn has_value(&self, key: &stator_core::object::ObjectKey) -> bool {
        self.pages.borrow().contains(&(Keyspace::Objects, key.store_key().as_bytes().clone(), true))
    }

    /// The number of disk reads since the last call.
    pub fn take_disk_reads(&self) -> u64 {
        self.disk_reads.take()
    }
}

impl CachedDisk<'_> {
    fn load(&self, keyspace: Keyspace, key: &[u8], is_value: bool) -> Result<(), StoreError> {
        // The node's own records are few and often read, except for the rows of change logs and key indexes.
        let is_bulk = key.starts_with(b"w/e/") || key.starts_with(b"i/r/");
        if self.cache.rng.is_none() || keyspace == Keyspace::Meta && !is_bulk {
            return Ok(());
        }
        let (page, mut pages) =
            ((keyspace, Bytes::copy_from_slice(key), is_value), self.cache.pages.borrow_mut());
        if self.cache.has_missed.get().is_some() && !pages.contains(&page) {
            self.cache.has_missed.set(Some(true));
            return Err(StoreError::Cold);
        }
        self.cache.disk_reads.update(|reads| reads + u64::from(pages.insert(page)));
        Ok(())
    }

    fn load_row(&self, keyspace: Keyspace, key: &[u8]) -> Result<(), StoreError> {
        self.load(keyspace, key, false)?;
        if self.large_record(key).is_some() { self.load(keyspace, key, true) } else { Ok(()) }
    }

    fn large_record(&self, key: &[u8]) -> Option<&Bytes> {
        let min_bytes = self.cache.large_row_bytes?;
        self.disk.undamaged(Keyspace::Objects, key).filter(|record| record.len() >= min_bytes)
    }

    fn summary(&self, key: &[u8]) -> Option<RowSummary> {
        summarize(&Bytes::copy_from_slice(key), self.large_record(key)?)
    }
}

impl ReadStore for CachedDisk<'_> {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.disk.undamaged(keyspace, key).is_some() {
            self.load_row(keyspace, key)?;
        }
        self.disk.get(keyspace, key)
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let items = self.disk.scan_backward(keyspace, range, limit)?;
        items.iter().try_for_each(|item| self.load_row(keyspace, &item.key))?;
        Ok(items)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let items = self.disk.scan(keyspace, range, limit)?;
        items.iter().try_for_each(|item| self.load_row(keyspace, &item.key))?;
        Ok(items)
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        let (keys, has_more) = self.disk.scan_keys(keyspace, range, limit)?;
        keys.iter().try_for_each(|row| self.load(keyspace, &row.key, false))?;
        Ok((keys, has_more))
    }

    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        let Some(summary) = self.summary(key) else {
            return Ok(self.get(Keyspace::Objects, key)?.map(Summarized::Value));
        };
        self.load(Keyspace::Objects, key, false).map(|()| Some(Summarized::Summary(summary)))
    }

    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        let mut page = self.disk.scan_filtered(range, limit, max_bytes, wants_value)?;
        for item in std::mem::take(&mut page.items) {
            let summary = self.summary(&item.key);
            if self.large_record(&item.key).is_none() || wants_value(&item.key, summary.as_ref()) {
                self.load_row(Keyspace::Objects, &item.key)?;
                page.items.push(item);
            } else {
                self.load(Keyspace::Objects, &item.key, false)?;
                page.skipped.push((item.key, summary));
            }
        }
        Ok(page)
    }

    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        self.cache.has_missed.set(Some(false));
        read();
        self.cache.has_missed.take() == Some(false)
    }
}
