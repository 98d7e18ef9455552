//! The directory of a store that moves from fjall to Stator's own engine.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::copy::PROGRESS;
use crate::directory::{LOCK, OpenError, lock, suspect, write_durably};
use crate::log_store::{FORMAT, MARKER};
use crate::{DiskEngine, DiskSettings, FjallStore, LogStore, file_system};

/// The new marker, until it is whole.
const NEW_MARKER: &str = "version.new";

/// Where the old store is.
pub(super) fn old(dir: &Path) -> PathBuf {
    dir.join("fjall")
}

/// Which stores are in a directory, or will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layers {
    New,
    /// A move is under way, or begins now.
    Both,
    Old {
        /// How many bytes the disk lacks for a second copy, if that is what the move waits for.
        lacks_room: Option<u64>,
    },
}

impl Layers {
    pub(crate) fn of(dir: &Path, settings: &DiskSettings) -> io::Result<Self> {
        if LogStore::is_in(dir) {
            let is_moving = file_system::try_exists(&old(dir))?
                || file_system::try_exists(&dir.join(PROGRESS))?;
            return Ok(if is_moving { Self::Both } else { Self::New });
        }
        match (FjallStore::is_in(dir), settings.engine) {
            (false, DiskEngine::Log) => Ok(Self::New),
            (true, DiskEngine::Log) if FjallStore::is_known(dir) => {
                let disk = file_system::space(dir)?;
                let needed = bytes_in(dir)? + settings.spare_bytes;
                Ok(match needed.saturating_sub(disk.free_bytes) {
                    0 => Self::Both,
                    lacking => Self::Old { lacks_room: Some(lacking) },
                })
            }
            _ => Ok(Self::Old { lacks_room: None }),
        }
    }
}

/// How much of the disk the files of a directory take.
fn bytes_in(dir: &Path) -> io::Result<u64> {
    let bytes = file_system::entries(dir)?.into_iter().map(|path| {
        let found = file_system::retry(|| fs::symlink_metadata(&path))?;
        if found.is_dir() { bytes_in(&path) } else { Ok(found.blocks() * 512) }
    });
    bytes.sum()
}

/// Moves fjall's files into a directory of their own. A crash at any point leaves either a store of fjall, or
/// one that an older version of Stator refuses, and this function completes.
pub(super) fn set_fjall_aside(dir: &Path) -> Result<(), OpenError> {
    let _locked = lock(dir)?;
    let move_files = || {
        let old = old(dir);
        if !LogStore::is_in(dir) {
            file_system::create_dir_all(&old)?;
            write_durably(&old, MARKER, &fs::read(dir.join(MARKER))?)?;
            // If somebody removes the old store, the next start notices.
            write_durably(dir, PROGRESS, &[])?;
            write_durably(dir, NEW_MARKER, FORMAT)?;
            file_system::rename(&dir.join(NEW_MARKER), &dir.join(MARKER))?;
            File::open(dir)?.sync_all()?;
        } else if !file_system::try_exists(&old)? {
            return Ok(());
        }
        for path in file_system::entries(dir)? {
            let name = path.file_name().unwrap_or_default();
            if !is_ours(&name.to_string_lossy()) {
                file_system::rename(&path, &old.join(name))?;
            }
        }
        File::open(&old)?.sync_all()?;
        File::open(dir)?.sync_all()
    };
    move_files().map_err(|error: io::Error| OpenError::from_io(dir, error))
}

fn is_ours(name: &str) -> bool {
    let ours = [MARKER, NEW_MARKER, LOCK, suspect::MARK, PROGRESS, "data", "fjall"];
    ours.contains(&name)
}
