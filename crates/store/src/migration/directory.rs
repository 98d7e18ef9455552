//! The directory layout of a store that is migrating from fjall to Stator's own engine.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::directory::{LOCK_FILE, OpenError, lock, replace_durably, suspect, write_durably};
use crate::log_store::{FORMAT, VERIFY_CURSOR_FILE, VERSION_FILE};
use crate::{LogStore, file_system, lsm};

/// The progress file holds either [`COMPLETE`], or a checksum, a keyspace number and the next key. It may
/// lag, since copying is idempotent.
pub(super) const PROGRESS_FILE: &str = "moved";
pub(super) const COMPLETE: &[u8] = b"all";

/// The temporary name of the new version file.
const TEMP_VERSION_FILE: &str = "version.new";

/// The old store's directory.
pub(super) fn old_dir(dir: &Path) -> PathBuf {
    dir.join("fjall")
}

/// How far a directory's store is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Old,
    Copying,
    /// Only the old store's files remain to be removed.
    Copied,
    /// The store needs no conversion, or doesn't exist yet.
    New,
}

impl Stage {
    pub(super) fn detect(dir: &Path) -> Result<Self, OpenError> {
        if !LogStore::exists_in(dir) {
            return if lsm::exists_in(dir) {
                lsm::check_format(dir).map(|()| Self::Old)
            } else {
                Ok(Self::New)
            };
        }
        let io_error = |error| OpenError::from_io(dir, error);
        match fs::read(dir.join(PROGRESS_FILE)) {
            Ok(progress) if progress == COMPLETE => Ok(Self::Copied),
            Ok(_) => Ok(Self::Copying),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(error)),
            Err(_) if file_system::try_exists(&old_dir(dir)).map_err(io_error)? => {
                Ok(Self::Copying)
            }
            Err(_) => Ok(Self::New),
        }
    }
}

/// The disk usage of all files under `dir`.
pub(super) fn disk_usage(dir: &Path) -> io::Result<u64> {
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

/// The progress file goes last. Without it, the rest of the old store would be copied again.
pub(super) fn remove_old_store(dir: &Path) -> io::Result<()> {
    match file_system::remove_dir_all(&old_dir(dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => File::open(dir)?.sync_all()?,
    }
    file_system::remove_file(&dir.join(PROGRESS_FILE))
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
