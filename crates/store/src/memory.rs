//! The memory engine: an ordered map for each keyspace, behind one lock.
//!
//! It honours the same contract as the disk engines, including the difference between written and synced
//! data, so that the simulator can crash it. It stores the same checksummed records, so damage is detected in
//! the same way. A node may also use it (`engine = "memory"`) as a cache that is empty after a restart.
//!
//! The engine is deterministic: it has no threads, clock or randomness.

mod contents;
mod disk;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats,
};

use self::contents::Contents;
pub use self::disk::{MemoryDisk, MemorySnapshot};
use crate::poison::Poison;
use crate::{limits, range, record};

/// An in-memory store. It stays open until its [`MemoryDisk`] is crashed, restored, wiped or reopened. After
/// that, every call fails, as if the process had died.
#[derive(Debug)]
pub struct MemoryStore {
    contents: Arc<RwLock<Contents>>,
    /// The disk's generation when this store was opened.
    generation: u64,
    poison: Poison,
    syncs: AtomicU64,
}

impl MemoryStore {
    /// An empty store with its own disk.
    pub fn new() -> Self {
        MemoryDisk::new().open()
    }

    fn from_contents(contents: Arc<RwLock<Contents>>, generation: u64) -> Self {
        Self { contents, generation, poison: Poison::default(), syncs: AtomicU64::new(0) }
    }

    fn read(&self) -> Result<RwLockReadGuard<'_, Contents>, StoreError> {
        let contents = self.contents.read();
        contents.check_generation(self.generation)?;
        Ok(contents)
    }

    fn write_lock(&self) -> Result<RwLockWriteGuard<'_, Contents>, StoreError> {
        self.poison.check()?;
        let contents = self.contents.write();
        contents.check_generation(self.generation)?;
        Ok(contents)
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl ReadStore for MemoryStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        limits::check_key(key)?;
        let Some(stored) = self.read()?.map(keyspace).get(key).cloned() else {
            return Ok(None);
        };
        record::open(keyspace, key, stored).map(Some)
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let contents = self.read()?;
        let records = contents.map(keyspace).range::<Bytes, _>(..&range.end).rev();
        let items =
            records.take_while(|(key, _)| range.contains(*key)).take(limit).map(|(key, stored)| {
                ScanItem { key: key.clone(), value: record::open(keyspace, key, stored.clone()) }
            });
        Ok(items.collect())
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        limits::check_range(range)?;
        let contents = self.read()?;
        let Some(bounds) = range::bounds(range) else {
            return Ok(Vec::new());
        };
        let records = contents.map(keyspace).range::<Bytes, _>(bounds).take(limit);
        let items = records.map(|(key, stored)| ScanItem {
            key: key.clone(),
            value: record::open(keyspace, key, stored.clone()),
        });
        Ok(items.collect())
    }
}

impl Store for MemoryStore {
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let mut contents = self.write_lock()?;
        limits::check_batches(batches)?;
        contents.check_space().map_err(|cause| self.poison.set("a write", cause))?;
        for batch in batches {
            contents.apply(batch.clone());
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut contents = self.write_lock()?;
        contents.sync().map_err(|cause| self.poison.set("a sync", cause))?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        let mut contents = self.write_lock()?;
        limits::check_range(range)?;
        contents.check_space().map_err(|cause| self.poison.set("a write", cause))?;
        if let Some(bounds) = range::bounds(range) {
            contents.drop_range(keyspace, bounds);
        }
        Ok(())
    }

    fn health(&self) -> Result<(), StoreError> {
        self.write_lock().map(drop)
    }

    fn stats(&self) -> StoreStats {
        let contents = self.contents.read();
        StoreStats {
            disk_bytes: contents.bytes(),
            approximate_objects: contents.map(Keyspace::Objects).len() as u64,
            syncs: self.syncs.load(Ordering::Relaxed),
            ..StoreStats::default()
        }
    }
}

#[cfg(test)]
mod tests;
