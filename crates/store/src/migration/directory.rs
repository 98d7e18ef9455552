//! The directory layout of a store that is migrating from fjall to Stator's own engine.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::copy::PROGRESS_FILE;
use crate::directory::{LOCK_FILE, OpenError, lock, replace_durably, suspect, write_durably};
use crate::log_store::{FORMAT, VERIFY_CURSOR_FILE, VERSION_FILE};
use crate::{DiskEngine, DiskSettings, FjallStore, LogStore, file_system};

/// The temporary name of the new version file.
const TEMP_VERSION_FILE: &str = "version.new";

/// The old store's directory.
pub(super) fn old_dir(dir: &Path) -> PathBuf {
    dir.join("fjall")
}

/// The stores that a directory contains, or will contain once opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layers {
    New,
    /// A migration is in progress or about to start.
    Both,
    Old {
        /// The additional free space needed for a second copy, if that is what blocks the migration.
        missing_bytes: Option<u64>,
    },
}

impl Layers {
    pub(crate) fn detect(dir: &Path, settings: &DiskSettings) -> io::Result<Self> {
        if LogStore::exists_in(dir) {
            let is_migrating = file_system::try_exists(&old_dir(dir))?
                || file_system::try_exists(&dir.join(PROGRESS_FILE))?;
            return Ok(if is_migrating { Self::Both } else { Self::New });
        }
        match (FjallStore::exists_in(dir), settings.engine) {
            (false, DiskEngine::Log) => Ok(Self::New),
            (true, DiskEngine::Log) if FjallStore::has_supported_format(dir) => {
                let disk = file_system::disk_space(dir)?;
                let needed = disk_usage(dir)? + settings.min_free_bytes;
                Ok(match needed.saturating_sub(disk.free_bytes) {
                    0 => Self::Both,
                    shortfall => Self::Old { missing_bytes: Some(shortfall) },
                })
            }
            _ => Ok(Self::Old { missing_bytes: None }),
        }
    }
}

/// The disk usage of all files under `dir`.
fn disk_usage(dir: &Path) -> io::Result<u64> {
    let bytes = file_system::entries(dir)?.into_iter().map(|path| {
        let metadata = file_system::retry(|| fs::symlink_metadata(&path))?;
        if metadata.is_dir() { disk_usage(&path) } else { Ok(metadata.blocks() * 512) }
    });
    bytes.sum()
}

/// Moves fjall's files into a subdirectory. A crash at any point leaves either a plain fjall store or a
/// partial move. Older versions of Stator refuse to open a partial move, and the next call completes it.
pub(super) fn move_fjall_files(dir: &Path) -> Result<(), OpenError> {
    let _lock = lock(dir)?;
    let move_files = || {
        let old_dir = old_dir(dir);
        if !LogStore::exists_in(dir) {
            file_system::create_dir_all(&old_dir)?;
            write_durably(&old_dir, VERSION_FILE, &fs::read(dir.join(VERSION_FILE))?)?;
            // The progress file lets the next start notice if the old store has been removed.
            write_durably(dir, PROGRESS_FILE, &[])?;
            replace_durably(dir, VERSION_FILE, FORMAT)?;
        } else if !file_system::try_exists(&old_dir)? {
            return Ok(());
        }
        for path in file_system::entries(dir)? {
            let name = path.file_name().unwrap_or_default();
            if !belongs_to_new_store(&name.to_string_lossy()) {
                file_system::rename(&path, &old_dir.join(name))?;
            }
        }
        File::open(&old_dir)?.sync_all()?;
        File::open(dir)?.sync_all()
    };
    move_files().map_err(|error: io::Error| OpenError::from_io(dir, error))
}

fn belongs_to_new_store(name: &str) -> bool {
    let names = [
        VERSION_FILE,
        TEMP_VERSION_FILE,
        VERIFY_CURSOR_FILE,
        LOCK_FILE,
        suspect::MARKER_FILE,
        PROGRESS_FILE,
        "data",
        "fjall",
    ];
    names.contains(&name)
}
