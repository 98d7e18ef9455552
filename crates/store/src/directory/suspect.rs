//! The mark of a store that met damage on its disk: a file beside the engine's own that says why.
//!
//! Small values share blocks, each under one checksum of the engine. For a damaged block, the engine
//! can't tell which keys were in it, can't skip it, and fails for good once it has to compact it. Such a
//! store accepts no more writes and is checked and repaired before it is used again (rule 19, lost data;
//! the trap "damaged blocks"). The mark makes sure of that at the next start, however this process
//! ends.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use stator_core::protocol::store::StoreError;

use super::write_durably;
use crate::file_system;

pub(crate) const MARK: &str = "suspect";

/// Sets the mark durably.
pub(crate) fn set(dir: &Path, why: &str) -> io::Result<()> {
    write_durably(dir, MARK, why.as_bytes())
}

/// Marks the store if an error says that a part of it is damaged.
pub(crate) fn note(dir: &Path, error: &StoreError) {
    if let StoreError::Damaged(why) = error {
        // If the disk takes no mark, the next start meets the damage again.
        let _ = set(dir, why);
    }
}

/// Why the store is marked; none if it is not.
pub(crate) fn get(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(dir.join(MARK)) {
        Ok(why) => Ok(Some(String::from_utf8_lossy(&why).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes the mark durably.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    match file_system::remove_file(&dir.join(MARK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}
