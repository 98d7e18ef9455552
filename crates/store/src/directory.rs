//! Store directory handling shared by both disk engines.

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
pub(crate) const LOCK_FILE: &str = "lock";

/// How long a lock may outlive its process. The OS takes a moment to tear down a killed process with a lot of
/// memory, and a forked child holds its parent's locks until it execs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Acquires an exclusive resource, retrying briefly while another process holds it.
pub fn retry_while_busy<T, E>(
    mut acquire: impl FnMut() -> Result<T, E>,
    is_busy: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match acquire() {
            Err(error) if is_busy(&error) && Instant::now() < deadline => sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// Locks the directory until the file is closed.
pub(crate) fn lock(dir: &Path) -> Result<File, OpenError> {
    let result =
        OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK_FILE));
    let file = result.map_err(|error| OpenError::from_io(dir, error))?;
    match retry_while_busy(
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

/// Replaces a small file, so that a crash leaves either its old or its new content.
pub(crate) fn replace_durably(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.new");
    write_durably(dir, &temporary, content)?;
    file_system::rename(&dir.join(temporary), &dir.join(name))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_waits_briefly_for_release() {
        let dir = tempfile::tempdir().expect("a directory");
        let guard = lock(dir.path()).expect("free");
        let holder = std::thread::spawn(move || {
            sleep(RETRY_INTERVAL * 5);
            drop(guard);
        });
        lock(dir.path()).expect("it becomes free");
        holder.join().expect("it ends");
    }
}
