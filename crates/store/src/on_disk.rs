//! Opens a disk store with the engine that created it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use stator_core::protocol::store::Store;

use crate::directory::suspect;
use crate::migration::{Layers, MigratingStore};
use crate::{FjallSettings, FjallStore, Gap, LogStore, OpenError, TornTail};

/// An engine that stores objects on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskEngine {
    /// Stator's own ([`LogStore`]).
    #[default]
    Log,
    /// The engine of earlier versions ([`FjallStore`]).
    Fjall,
}

impl DiskEngine {
    /// Detects which engine handles writes for the existing store in `dir`.
    pub fn detect(dir: &Path) -> Self {
        if LogStore::exists_in(dir) { Self::Log } else { Self::Fjall }
    }
}

/// Settings of a store on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSettings {
    /// The engine for a new store. An existing [`DiskEngine::Fjall`] store can migrate to
    /// [`DiskEngine::Log`], but not the reverse.
    pub engine: DiskEngine,
    pub fjall: FjallSettings,
    /// The disk space that a migration must leave free.
    pub min_free_bytes: u64,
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
    /// The additional free space needed before the store can migrate to [`DiskEngine::Log`], if any.
    pub missing_bytes: Option<u64>,
}

/// Whether `dir` contains a store of either engine.
pub fn exists_in(dir: &Path) -> bool {
    LogStore::exists_in(dir) || FjallStore::exists_in(dir)
}

/// Opens the store in `dir`, which is created if missing.
pub fn open_on_disk(dir: &Path, settings: &DiskSettings) -> Result<OpenedStore, OpenError> {
    let io_error = |error| OpenError::from_io(dir, error);
    let (mut gap, mut missing_bytes) = (None, None);
    let (store, torn_tail): (Arc<dyn Store>, _) =
        match Layers::detect(dir, settings).map_err(io_error)? {
            Layers::New => {
                let store = LogStore::open(dir)?;
                gap = store.engine.gap();
                let torn_tail = store.torn_tail();
                (Arc::new(store), torn_tail)
            }
            Layers::Both => {
                let (store, torn_tail) = MigratingStore::open(dir, settings)?;
                gap = store.gap();
                (Arc::new(store), torn_tail)
            }
            Layers::Old { missing_bytes: shortfall } => {
                let store = FjallStore::open(dir, &settings.fjall)?;
                let torn_tail = store.torn_tail();
                missing_bytes = shortfall;
                (Arc::new(store), torn_tail)
            }
        };
    let suspect_reason = suspect::get(dir).map_err(io_error)?;
    Ok(OpenedStore { store, torn_tail, suspect_reason, gap, missing_bytes })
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
