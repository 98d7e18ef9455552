//! File system calls that are retried when a signal interrupts them, as it can on FUSE and network file systems.
//!
//! The standard library retries only calls that open, sync or truncate a file, or read or write a whole buffer.

use std::fs::{self, File, Metadata, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// Retries `call` on `EINTR`.
pub fn retry<T, E: Into<io::Error>>(mut call: impl FnMut() -> Result<T, E>) -> io::Result<T> {
    loop {
        match call().map_err(Into::into) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Whether `error` means that the disk is full or a quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub fn metadata(path: &Path) -> io::Result<Metadata> {
    retry(|| fs::metadata(path))
}

pub fn exists(path: &Path) -> bool {
    metadata(path).is_ok()
}

pub fn try_exists(path: &Path) -> io::Result<bool> {
    retry(|| path.try_exists())
}

/// The paths of a directory's entries.
pub fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    retry(|| fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>())
}

/// Creates a directory and its missing parents, so that they survive a power failure.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing_count = path.ancestors().take_while(|dir| !exists(dir)).count();
    // If its `stat` of an existing directory is interrupted, `std` mistakes the directory for a file.
    let is_dir = || metadata(&path).is_ok_and(|metadata| metadata.is_dir());
    retry(|| fs::create_dir_all(&path))
        .or_else(|error| if is_dir() { Ok(()) } else { Err(error) })?;
    path.ancestors().skip(1).take(missing_count).try_for_each(|parent| match File::open(parent) {
        // A user may write to a directory without being allowed to read it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    })
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry(|| fs::rename(from, to))
}

/// Swaps two files atomically. Returns `false` if either is missing, or if the file system doesn't support
/// swapping.
pub fn exchange(first: &Path, second: &Path) -> io::Result<bool> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    use rustix::io::Errno;

    let swap = || renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE);
    let Err(error) = retry(swap) else { return Ok(true) };
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT | Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => Ok(false),
        _ => Err(error),
    }
}

pub fn remove_file(path: &Path) -> io::Result<()> {
    retry(|| fs::remove_file(path))
}

pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    retry(|| fs::remove_dir_all(path))
}

pub fn try_lock(file: &File) -> Result<(), TryLockError> {
    retry(|| file.try_lock()).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => TryLockError::WouldBlock,
        _ => TryLockError::Error(error),
    })
}

/// The size of a file system.
#[derive(Clone, Copy, Debug)]
pub struct FsSpace {
    /// Excludes the blocks reserved for root.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// Returns the free and total space of the file system that contains `path`.
pub fn disk_space(path: &Path) -> io::Result<FsSpace> {
    let stats = retry(|| rustix::fs::statvfs(path))?;
    Ok(FsSpace {
        free_bytes: stats.f_bavail * stats.f_frsize,
        total_bytes: stats.f_blocks * stats.f_frsize,
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_interrupted_calls_are_retried() {
        let mut results = [Err(Errno::INTR), Err(Errno::INTR), Ok(7), Err(Errno::IO)].into_iter();
        let mut call = || results.next().expect("no call after a result");
        assert_eq!(retry(&mut call).expect("the third call succeeds"), 7);
        assert_eq!(Errno::from_io_error(&retry(call).expect_err("it fails")), Some(Errno::IO));
    }
}
