//! The directory of a store on disk, whichever engine it has.

mod open_error;
pub(crate) mod suspect;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub use self::open_error::OpenError;
use crate::file_system;

/// Both engines lock this file.
pub(crate) const LOCK: &str = "lock";

/// For how long a lock may still be held by a process that has ended. After a kill, the system needs a moment for a
/// process with much memory, and a child that is being started has the locks of its parent until it runs.
const STILL_HELD: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(20);

/// Takes something that only one process may have. If it is taken, tries again for a moment.
pub fn once_free<T, E>(
    mut take: impl FnMut() -> Result<T, E>,
    is_taken: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let until = Instant::now() + STILL_HELD;
    loop {
        match take() {
            Err(error) if is_taken(&error) && Instant::now() < until => sleep(PAUSE),
            result => return result,
        }
    }
}

/// Locks the directory until the file is closed.
pub(crate) fn lock(dir: &Path) -> Result<File, OpenError> {
    let opened = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK));
    let file = opened.map_err(|error| OpenError::from_io(dir, error))?;
    match once_free(
        || file_system::try_lock(&file),
        |error| matches!(error, TryLockError::WouldBlock),
    ) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { dir: dir.to_path_buf() }),
        Err(TryLockError::Error(error)) => Err(OpenError::from_io(dir, error)),
    }
}

/// Writes a small file, and returns once it is on disk.
pub(crate) fn write_durably(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let mut file = File::create(dir.join(name))?;
    file.write_all(content)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_is_released_in_a_moment_is_waited_for() {
        let dir = tempfile::tempdir().expect("a directory");
        let held = lock(dir.path()).expect("free");
        let holder = std::thread::spawn(move || {
            sleep(PAUSE * 5);
            drop(held);
        });
        lock(dir.path()).expect("it becomes free");
        holder.join().expect("it ends");
    }
}
