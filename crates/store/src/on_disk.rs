//! Opens the store in a directory with the engine that made it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use stator_core::protocol::store::Store;

use crate::directory::suspect;
use crate::moving::{Layers, MovingStore};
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
    /// The engine that takes the writes of the existing store in `dir`.
    pub fn of(dir: &Path) -> Self {
        if LogStore::is_in(dir) { Self::Log } else { Self::Fjall }
    }
}

/// Settings of a store on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSettings {
    /// The engine of a new store. An existing one of [`DiskEngine::Fjall`] moves to [`DiskEngine::Log`], and
    /// none moves back.
    pub engine: DiskEngine,
    pub fjall: FjallSettings,
    /// How much free disk space a move leaves alone.
    pub spare_bytes: u64,
}

/// A store that was opened.
pub struct Opened {
    pub store: Arc<dyn Store>,
    /// The torn end of the log that had to be cut off after a crash. It has no acknowledged write, unless the
    /// disk lied about a sync.
    pub torn_tail: Option<TornTail>,
    /// Why the store must be checked before use ([`crate::is_readable`]): an earlier opening met damage, or
    /// the engine failed in the background.
    pub suspicion: Option<String>,
    /// Synced writes are missing. The store accepts no writes, and any value in it may be stale or absent: it is only
    /// good for a salvage.
    pub gap: Option<Gap>,
    /// How many bytes the disk lacks for a move to [`DiskEngine::Log`], if the store has to wait for it.
    pub lacks_room: Option<u64>,
}

/// Opens the store in `dir`, which is created if missing.
pub fn open_on_disk(dir: &Path, settings: &DiskSettings) -> Result<Opened, OpenError> {
    let io = |error| OpenError::from_io(dir, error);
    let (mut gap, mut lacks_room) = (None, None);
    let (store, torn_tail): (Arc<dyn Store>, _) = match Layers::of(dir, settings).map_err(io)? {
        Layers::New => {
            let store = LogStore::open(dir)?;
            gap = store.engine.gap();
            let torn_tail = store.torn_tail();
            (Arc::new(store), torn_tail)
        }
        Layers::Both => {
            let (store, torn_tail) = MovingStore::open(dir, settings)?;
            gap = store.gap();
            (Arc::new(store), torn_tail)
        }
        Layers::Old { lacks_room: lacking } => {
            let store = FjallStore::open(dir, &settings.fjall)?;
            let torn_tail = store.torn_tail();
            lacks_room = lacking;
            (Arc::new(store), torn_tail)
        }
    };
    let suspicion = suspect::get(dir).map_err(io)?;
    Ok(Opened { store, torn_tail, suspicion, gap, lacks_room })
}

/// Gives about `bytes` of the space that the closed store in `dir` has prepared for future writes back to the file system.
/// Returns how much that was. This lets a node start on a full copy-on-write file system, where every write needs room.
pub fn release_spare(dir: &Path, bytes: u64) -> Result<u64, OpenError> {
    if LogStore::is_in(dir) { LogStore::release_spare(dir, bytes) } else { Ok(0) }
}

/// Clears the suspicion of the store in `dir`, which was checked.
pub fn acquit(dir: &Path) -> io::Result<()> {
    suspect::clear(dir)
}
