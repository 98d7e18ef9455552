//! The numbers in `identity/` that a node can start without.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_core::identity::BootNumber;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::time::WallTime;

use super::file::{self, FileKind};

#[derive(Debug)]
struct NumberFile {
    kind: FileKind,
    /// Locked during a write. Readers never wait for the disk.
    directory: Mutex<PathBuf>,
    /// 0 if the file is missing or damaged.
    number: AtomicU64,
}

impl NumberFile {
    fn load(directory: PathBuf, kind: FileKind) -> Self {
        let payload = file::read(&directory, kind).unwrap_or_else(|error| {
            tracing::warn!(%error, "identity/{} can't be read, and will be replaced", kind.name());
            None
        });
        let number = payload.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
        Self { kind, directory: Mutex::new(directory), number: AtomicU64::new(number) }
    }

    fn get(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    /// Blocks until the new number is on disk, unless it is unchanged.
    fn update(&self, change: impl FnOnce(u64) -> u64) -> io::Result<()> {
        let directory = self.directory.lock();
        let number = change(self.get());
        if number != self.get() {
            file::write(&directory, self.kind, &number.to_be_bytes())?;
            self.number.store(number, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// When something has last happened, in whole seconds.
#[derive(Debug)]
pub(crate) struct SavedTime(NumberFile);

impl SavedTime {
    /// When the last backup ended. It is kept so that a restart doesn't trigger a missed-backup alert.
    pub(crate) fn last_backup(directory: PathBuf) -> Self {
        Self(NumberFile::load(directory, FileKind::Backup))
    }

    /// When the whole cluster went back to a copy. An export must not take the objects that it has lost since for erased.
    pub(crate) fn last_rollback(directory: PathBuf) -> Self {
        Self(NumberFile::load(directory, FileKind::Rollback))
    }

    pub(crate) fn get(&self) -> Option<WallTime> {
        let seconds = self.0.get();
        (seconds > 0).then(|| WallTime::from_millis(seconds.saturating_mul(1000)))
    }

    /// Syncs at most once per second, however often clients report a backup.
    pub(crate) fn set(&self, time: WallTime) -> io::Result<()> {
        self.0.update(|_| time.as_millis() / 1000)
    }
}

/// About the highest collection round that the store has had. Fencing tokens continue above it, even if a sole owner has lost
/// the rounds in its store.
#[derive(Debug)]
pub(crate) struct HighestRound {
    file: NumberFile,
    /// A round whose write has failed, as on a full disk.
    unwritten: Option<CollectRound>,
}

impl HighestRound {
    pub(crate) fn load(directory: PathBuf) -> Self {
        Self { file: NumberFile::load(directory, FileKind::Round), unwritten: None }
    }

    pub(crate) fn get(&self) -> CollectRound {
        CollectRound(self.file.get())
    }

    /// Writes the round, if there is one. After a failure, each later call tries again.
    pub(crate) fn raise(&mut self, round: Option<CollectRound>) {
        let unwritten = self.unwritten.take();
        let Some(round) = round.max(unwritten) else { return };
        if let Err(error) = self.file.update(|old| old.max(round.0)) {
            if unwritten.is_none() {
                tracing::warn!(%error, "identity/round can't be updated");
            }
            self.unwritten = Some(round);
        }
    }
}

/// A recent mark of the store. It makes a node without other replicas its own witness, so that it notices a copy of the
/// store from its latest run (rule 19).
#[derive(Debug)]
pub(crate) struct SavedMark {
    directory: PathBuf,
    mark: Mark,
    saved_at: Instant,
}

impl SavedMark {
    /// Each save delays the store's writes by a few syncs.
    const INTERVAL: Duration = Duration::from_mins(1);

    /// A missing or damaged file is no evidence, like the lowest mark.
    pub(crate) fn load(directory: PathBuf) -> Self {
        let payload = file::read(&directory, FileKind::Mark).ok().flatten();
        let bits = payload.and_then(|bytes| bytes.try_into().ok()).map_or(0, u128::from_be_bytes);
        let mark = Mark { boot: BootNumber((bits >> 64) as u64), syncs: bits as u64 };
        Self { directory, mark, saved_at: Instant::now() }
    }

    pub(crate) const fn get(&self) -> Mark {
        self.mark
    }

    pub(crate) fn is_due(&self) -> bool {
        self.saved_at.elapsed() >= Self::INTERVAL
    }

    /// Saves a mark that the store has synced. After a failure, the previous one stays true.
    pub(crate) fn save(&mut self, mark: Mark) {
        self.saved_at = Instant::now();
        let payload = [mark.boot.0.to_be_bytes(), mark.syncs.to_be_bytes()].concat();
        match file::write(&self.directory, FileKind::Mark, &payload) {
            Ok(()) => self.mark = mark,
            Err(error) => tracing::debug!(%error, "identity/mark can't be updated"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persists_time_and_ignores_damaged_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let load = || SavedTime::last_backup(directory.path().to_owned());
        assert_eq!(load().get(), None);
        load().set(WallTime::from_millis(7000)).expect("writable");
        assert_eq!(load().get(), Some(WallTime::from_millis(7000)));
        std::fs::write(directory.path().join("backup"), "damaged").expect("writable");
        assert_eq!(load().get(), None);
    }

    #[test]
    fn round_is_written_once_the_disk_works_again() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let directory = root.path().join("missing");
        let mut highest = HighestRound::load(directory.clone());
        highest.raise(Some(CollectRound(7)));
        assert_eq!(highest.get(), CollectRound(0));
        std::fs::create_dir(&directory).expect("writable");
        highest.raise(None);
        assert_eq!(HighestRound::load(directory).get(), CollectRound(7));
    }
}
