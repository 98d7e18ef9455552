//! Moves a store from fjall to Stator's own engine while it is in use.
//!
//! ```text
//! store/version, store/data/   the new store
//! store/fjall/                 the old one, which gets no more writes
//! store/moved                  how far the copy is
//! ```
//!
//! Writes go to the new store. Reads ask it first, and the old one only for keys of which the new one knows
//! nothing, not even a deletion. A thread copies the old objects, each only if the new store knows nothing of
//! its key. So a copy can end and begin again at any point.

mod copy;
mod directory;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError, StoreStats,
};

pub(crate) use self::directory::Layers;
use crate::directory::suspect;
use crate::engine::Found;
use crate::log::Gap;
use crate::salvage::just_after;
use crate::{DiskSettings, FjallStore, LogStore, OpenError, TornTail};

/// How many keys of each store a scan compares at once, at most.
const PAGE: usize = 256;

/// A store that has two layers until the older one is copied.
pub(crate) struct MovingStore {
    layers: Arc<Stores>,
    copying: Option<JoinHandle<()>>,
}

struct Stores {
    dir: PathBuf,
    new: LogStore,
    /// None once all of it is copied.
    old: RwLock<Option<Arc<FjallStore>>>,
    /// How much free disk space the copy leaves alone.
    spare_bytes: u64,
    /// How much was copied, in percent.
    percent: AtomicU8,
    ends: AtomicBool,
}

impl MovingStore {
    /// Opens both layers, and goes on with the copy.
    pub(crate) fn open(
        dir: &Path,
        settings: &DiskSettings,
    ) -> Result<(Self, Option<TornTail>), OpenError> {
        let io = |error| OpenError::from_io(dir, error);
        directory::set_fjall_aside(dir)?;
        let is_copied = copy::is_complete(dir);
        let old = if is_copied {
            None
        } else {
            let old = directory::old(dir);
            if !FjallStore::is_in(&old) {
                let detail = "its folder \"fjall\" is missing, of which only a part was copied";
                return Err(OpenError::damaged(dir, detail.to_owned()));
            }
            let opened = FjallStore::open(&old, &settings.fjall);
            Some(Arc::new(opened.map_err(|error| error.of_whole(dir))?))
        };
        let torn_tail = old.as_ref().and_then(|old| old.torn_tail());
        let new = if is_copied { LogStore::open(dir) } else { LogStore::open_over_another(dir) }?;
        let torn_tail = torn_tail.or(new.torn_tail());
        let layers = Arc::new(Stores {
            dir: dir.to_owned(),
            new,
            old: RwLock::new(old),
            spare_bytes: settings.spare_bytes,
            percent: AtomicU8::new(0),
            ends: AtomicBool::new(false),
        });
        let copied = Arc::clone(&layers);
        let thread = thread::Builder::new().name("stator-move".to_owned());
        let copying = thread.spawn(move || copy::run(&copied)).map_err(io)?;
        Ok((Self { layers, copying: Some(copying) }, torn_tail))
    }

    pub(crate) fn gap(&self) -> Option<Gap> {
        self.layers.new.engine.gap()
    }
}

impl Stores {
    /// The old store, if anything may still be missing in the new one. Take it before asking the new one.
    fn old(&self) -> Option<Arc<FjallStore>> {
        self.old.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// An error if either store has failed.
    fn health(&self) -> Result<(), StoreError> {
        self.old().map_or(Ok(()), |old| old.health())?;
        self.new.health()
    }

    /// At most `most` of the next entries of both layers, without deleted ones, and where to go on.
    fn page(
        &self,
        old: &FjallStore,
        keyspace: Keyspace,
        range: &KeyRange,
        most: usize,
    ) -> Result<(Vec<ScanItem>, Option<Bytes>), StoreError> {
        let known = self.new.engine.known(keyspace, range, PAGE)?;
        let older = old.scan(keyspace, range, most)?;
        // Behind the last key of a full page there may be more, which the other page can't be compared with.
        let ends = [
            known.last().filter(|_| known.len() == PAGE),
            older.last().map(|item| &item.key).filter(|_| older.len() == most),
        ];
        let end = ends.into_iter().flatten().min().cloned();
        let mut entries: BTreeMap<Bytes, Option<ScanItem>> =
            older.into_iter().map(|item| (item.key.clone(), Some(item))).collect();
        entries.extend(known.into_iter().map(|key| (key, None)));
        let compared =
            entries.into_iter().filter(|(key, _)| end.as_ref().is_none_or(|end| key <= end));
        let items = compared.filter_map(|(key, older)| {
            older.or_else(|| {
                let value = self.new.get(keyspace, &key).transpose()?;
                Some(ScanItem { key, value })
            })
        });
        Ok((items.take(most).collect(), end))
    }
}

impl ReadStore for MovingStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let old = self.layers.old();
        match (self.layers.new.engine.find(keyspace, key)?, old) {
            (Found::Value(value), _) => Ok(Some(value)),
            (Found::Nothing, Some(old)) => old.get(keyspace, key),
            _ => Ok(None),
        }
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let Some(old) = self.layers.old() else {
            return self.layers.new.scan(keyspace, range, limit);
        };
        let (mut found, mut range) = (Vec::new(), range.clone());
        while found.len() < limit {
            let most = PAGE.min(limit - found.len());
            let page = self.layers.page(&old, keyspace, &range, most);
            let (items, end) = page.inspect_err(|error| suspect::note(&self.layers.dir, error))?;
            found.extend(items);
            let Some(end) = end else { break };
            range.from = just_after(&end);
        }
        Ok(found)
    }
}

impl Store for MovingStore {
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        self.layers.health()?;
        self.layers.new.write(batches)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.layers.health()
    }

    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError> {
        let mut range = range.clone();
        loop {
            let items = self.scan(keyspace, &range, PAGE)?;
            let Some(last) = items.last() else { return Ok(()) };
            range.from = just_after(&last.key);
            let mut batch = Batch::new();
            for item in items {
                batch.delete(keyspace, item.key);
            }
            self.write(&[batch])?;
        }
    }

    fn health(&self) -> Result<(), StoreError> {
        self.layers.health()
    }

    fn stats(&self) -> StoreStats {
        let new = self.layers.new.stats();
        let Some(old) = self.layers.old().map(|old| old.stats()) else { return new };
        StoreStats {
            disk_bytes: new.disk_bytes + old.disk_bytes,
            // Most of what the new store has was copied.
            approximate_objects: new.approximate_objects.max(old.approximate_objects),
            migrated_percent: Some(self.layers.percent.load(Ordering::Relaxed)),
            ..new
        }
    }

    fn synced_for(&self) -> Duration {
        self.layers.new.synced_for()
    }

    fn reclaim(&self) {
        self.layers.new.reclaim();
    }
}

impl fmt::Debug for MovingStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MovingStore").field("dir", &self.layers.dir).finish_non_exhaustive()
    }
}

impl Drop for MovingStore {
    fn drop(&mut self) {
        self.layers.ends.store(true, Ordering::Release);
        if let Some(copying) = self.copying.take() {
            copying.thread().unpark();
            // A thread that panicked has said so.
            let _ = copying.join();
        }
    }
}

#[cfg(test)]
mod tests;
