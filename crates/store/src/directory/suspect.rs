//! The `suspect` marker file, which records that a store hit disk damage, and why.
//!
//! Small values share a block with a single checksum. If a block is damaged, the engine can't tell which keys
//! it held, can't skip it, and fails permanently when it has to compact it. The store then rejects writes
//! until it has been checked and repaired (safety rule 19, lost data; the trap "damaged blocks"). The marker
//! triggers the check at the next start, even after a crash.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use stator_core::protocol::store::StoreError;

use super::write_durably;
use crate::file_system;

pub(crate) const MARKER_FILE: &str = "suspect";

/// Writes the marker durably.
pub(crate) fn set(dir: &Path, reason: &str) -> io::Result<()> {
    write_durably(dir, MARKER_FILE, reason.as_bytes())
}

/// Writes the marker if `error` indicates damage. A salvage meets thousands of such errors, so only the first is recorded.
pub(crate) fn set_if_damaged(dir: &Path, error: &StoreError) {
    if let StoreError::Damaged(reason) = error
        && !file_system::exists(&dir.join(MARKER_FILE))
    {
        // If the marker can't be written, the next start detects the damage again.
        let _ = set(dir, reason);
    }
}

/// Returns the reason stored in the marker, or `None` if there is no marker.
pub(crate) fn get(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(dir.join(MARKER_FILE)) {
        Ok(reason) => Ok(Some(String::from_utf8_lossy(&reason).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes the marker durably.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    match file_system::remove_file(&dir.join(MARKER_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}
