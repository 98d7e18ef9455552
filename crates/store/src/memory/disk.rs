//! The memory disk, which outlives a memory store's simulated process and supports fault injection.
//!
//! Faults are deterministic. The simulator derives their arguments from its seed.

use std::sync::Arc;

use parking_lot::RwLock;
use stator_core::protocol::store::Keyspace;

use super::MemoryStore;
use super::contents::{Contents, Map};
use crate::keyspaces::PerKeyspace;

/// An in-memory disk. Clones are cheap handles to the same disk, which lives until all handles and stores are
/// dropped.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    contents: Arc<RwLock<Contents>>,
}

/// A backup of a disk's synced data. Cheap to create, since keys and values are shared, not copied.
#[derive(Clone, Debug)]
pub struct MemorySnapshot {
    maps: PerKeyspace<Map>,
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens a store on the disk, simulating a process start. Any previous store is closed without data loss.
    /// To lose unsynced data, crash the disk first.
    pub fn open(&self) -> MemoryStore {
        let generation = self.contents.write().next_generation();
        MemoryStore::from_contents(Arc::clone(&self.contents), generation)
    }

    /// How many batches were written since the last sync.
    pub fn unsynced_batches(&self) -> usize {
        self.contents.write().unsynced_batches()
    }

    /// Simulates a power failure and closes the open store. As with a torn journal, the first
    /// `unsynced_batches_kept` unsynced batches survive and the rest are lost.
    pub fn crash_keeping(&self, unsynced_batches_kept: usize) {
        let mut contents = self.contents.write();
        contents.lose_unsynced(unsynced_batches_kept);
        contents.next_generation();
    }

    /// Damages a stored record, so that reads fail until the key is overwritten. Returns `None` if the key
    /// doesn't exist.
    pub fn corrupt(&self, keyspace: Keyspace, key: &[u8]) -> Option<()> {
        self.contents.write().corrupt(keyspace, key)
    }

    /// Takes a snapshot of the synced data.
    pub fn snapshot(&self) -> MemorySnapshot {
        MemorySnapshot { maps: self.contents.write().synced_maps() }
    }

    /// Replaces all data with `snapshot`, and closes the open store.
    pub fn restore(&self, snapshot: &MemorySnapshot) {
        let mut contents = self.contents.write();
        contents.replace(snapshot.maps.clone());
        contents.next_generation();
    }

    /// Erases all data, as if the disk had been replaced, and closes the open store.
    pub fn wipe(&self) {
        let mut contents = self.contents.write();
        contents.replace(PerKeyspace::default());
        contents.next_generation();
    }

    /// Makes the next sync fail. The next [`Self::crash_keeping`] decides how much unsynced data is lost.
    pub fn fail_next_sync(&self) {
        self.contents.write().set_sync_fault("input/output error".into());
    }

    /// Fills the disk: writes fail until [`Self::clear_full`].
    pub fn set_full(&self) {
        self.contents.write().set_full(Some("no space left on device".into()));
    }

    /// Frees space. A store that failed to write in the meantime stays poisoned and must be opened
    /// again.
    pub fn clear_full(&self) {
        self.contents.write().set_full(None);
    }
}
