//! The completion time of the last backup. It is persisted so that a restart doesn't trigger a missed-backup
//! alert.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use stator_core::time::WallTime;

use super::file::{self, FileKind};

#[derive(Debug)]
pub(crate) struct LastBackup {
    /// Locked during a write. Readers never wait for the disk.
    directory: Mutex<PathBuf>,
    /// Seconds since the Unix epoch, or 0 if there has been no backup.
    seconds: AtomicU64,
}

impl LastBackup {
    /// Reads the time from `identity/`. Only a metric depends on it, so a damaged file doesn't stop the node.
    pub(crate) fn load(directory: PathBuf) -> Self {
        let payload = file::read(&directory, FileKind::Backup).unwrap_or_else(|error| {
            tracing::warn!(%error, "identity/backup can't be read: the next backup replaces it");
            None
        });
        let seconds = payload.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
        Self { directory: Mutex::new(directory), seconds: AtomicU64::new(seconds) }
    }

    pub(crate) fn get(&self) -> Option<WallTime> {
        let seconds = self.seconds.load(Ordering::Relaxed);
        (seconds > 0).then(|| WallTime::from_millis(seconds.saturating_mul(1000)))
    }

    /// Blocks until the time is on disk.
    pub(crate) fn set(&self, time: WallTime) -> io::Result<()> {
        let seconds = time.as_millis() / 1000;
        let directory = self.directory.lock();
        // Sync at most once per second, however often clients report a backup.
        if self.seconds.load(Ordering::Relaxed) != seconds {
            file::write(&directory, FileKind::Backup, &seconds.to_be_bytes())?;
            self.seconds.store(seconds, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persists_time_and_ignores_damaged_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let load = || LastBackup::load(directory.path().to_owned());
        assert_eq!(load().get(), None);
        load().set(WallTime::from_millis(7000)).expect("writable");
        assert_eq!(load().get(), Some(WallTime::from_millis(7000)));
        std::fs::write(directory.path().join("backup"), "damaged").expect("writable");
        assert_eq!(load().get(), None);
    }
}
