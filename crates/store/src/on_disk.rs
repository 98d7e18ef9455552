//! Opens a disk store with the engine that created it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use stator_core::protocol::store::Store;

use crate::directory::suspect;
use crate::migration::{Layers, needs_conversion};
use crate::{Gap, LogStore, OpenError, TornTail, lsm};

/// Settings of a store on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSettings {
    /// Replaces the size at which recent writes go into a table, so that a test gets tables early.
    pub memtable_bytes: Option<u64>,
}

/// An open store, and any problems found while opening it.
pub struct OpenedStore {
    pub store: Arc<dyn Store>,
    /// The torn log tail that was discarded after a crash, if any. It contains no acknowledged write unless
    /// the disk lied about a sync.
    pub torn_tail: Option<TornTail>,
    /// Why the store must be checked before use ([`crate::is_readable`]): an earlier run found damage, or the
    /// engine failed in the background.
    pub suspect_reason: Option<String>,
    /// Set if synced writes are missing. The store is then read-only, and any value may be stale or absent,
    /// so it is only good for salvage.
    pub gap: Option<Gap>,
    /// Whether the store is read-only, because [`crate::convert`] has not finished.
    pub needs_conversion: bool,
    /// Whether a whole file of values is missing.
    pub is_segment_missing: bool,
}

/// Whether `dir` contains a store of either engine.
pub fn exists_in(dir: &Path) -> bool {
    LogStore::exists_in(dir) || lsm::exists_in(dir)
}

/// Opens the store in `dir`, which is created if missing.
pub fn open_on_disk(dir: &Path, settings: &DiskSettings) -> Result<OpenedStore, OpenError> {
    let needs_conversion = needs_conversion(dir)?;
    let mut is_segment_missing = false;
    let (gap, torn_tail, store): (_, _, Arc<dyn Store>) = if needs_conversion {
        let layers = Layers::open(dir)?;
        let new = layers.new.as_ref();
        let torn_tail = layers.old.torn_tail.or(new.and_then(LogStore::torn_tail));
        (new.and_then(|new| new.engine.gap()), torn_tail, Arc::new(layers))
    } else {
        let store = LogStore::open_with_settings(dir, settings)?;
        is_segment_missing = store.is_segment_missing;
        (store.engine.gap(), store.torn_tail(), Arc::new(store))
    };
    let suspect_reason = suspect::get(dir).map_err(|error| OpenError::from_io(dir, error))?;
    Ok(OpenedStore { store, torn_tail, suspect_reason, gap, needs_conversion, is_segment_missing })
}

/// Releases about `bytes` of the space that the closed store in `dir` has preallocated, and returns the
/// amount released. This lets a node start on a full copy-on-write file system, where every write needs free
/// space.
pub fn release_spare(dir: &Path, bytes: u64) -> Result<u64, OpenError> {
    if LogStore::exists_in(dir) { LogStore::release_spare(dir, bytes) } else { Ok(0) }
}

/// Removes the suspect marker after the store in `dir` has been checked.
pub fn clear_suspect(dir: &Path) -> io::Result<()> {
    suspect::clear(dir)
}
