//! Errors from opening a disk store, with advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use stator_core::protocol::store::StoreError;

/// An error from opening a disk store. Nothing was written unless the message says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process uses the store.
    #[error(
        "the store in {dir} is in use: another stator uses this data directory; stop it, or give this one its own data directory", dir = dir.display()
    )]
    InUse {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The directory or its file system can't be written.
    #[error(
        "the store in {dir} can't be written to: {source}; check the owner and the permissions of \
         the directory and that its file system is not mounted read-only", dir = dir.display()
    )]
    NotWritable {
        /// The store's directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// There is not enough disk space to open the store.
    #[error(
        "there is no space for the store in {dir}: {source}; free some space on its file system \
         (an empty store needs about 70 MiB) and start again", dir = dir.display()
    )]
    DiskFull {
        /// The store's directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The store has the engine of the first release, and a second copy doesn't fit on the disk.
    #[error(
        "the store in {dir} must be converted from the engine of 0.1.0, and the disk lacks {} MiB for that, so nothing \
         was changed: free that much and start again, or go on with the release that you ran before",
        missing_bytes.div_ceil(1 << 20), dir = dir.display()
    )]
    NoRoomToConvert {
        /// The store's directory.
        dir: PathBuf,
        /// The additional free space that the conversion needs.
        missing_bytes: u64,
    },
    /// The new store has refused a write during a conversion.
    #[error(
        "the conversion of the store in {dir} has stopped: {source}; check the disk and its free space, and start \
         again: it continues where it stopped", dir = dir.display()
    )]
    Conversion {
        /// The store's directory.
        dir: PathBuf,
        /// The error of the write.
        source: StoreError,
    },
    /// The unreadable parts could not be dropped.
    #[error(
        "the repair of the store in {dir} has stopped: {source}; check the disk and its free space, and start again",
        dir = dir.display()
    )]
    Repair {
        /// The store's directory.
        dir: PathBuf,
        /// The error of the step.
        source: StoreError,
    },
    /// The path, or a part of it, is a file.
    #[error("{dir} is not a directory: choose a directory, or a path that does not exist yet", dir = dir.display())]
    NotADirectory {
        /// The configured path.
        dir: PathBuf,
    },
    /// The store was written by a version of the engine that this one can't read.
    #[error(
        "the store in {dir} has a format that this version can't read: {found}; \
         run the version of stator that wrote it, or move the directory away and let the node \
         refill from its peers", dir = dir.display()
    )]
    Format {
        /// The store's directory.
        dir: PathBuf,
        /// The format version found on disk.
        found: String,
    },
    /// The store's files fail their checksums or are inconsistent with each other.
    #[error(
        "the store in {dir} is damaged: {detail}; move the directory away (keep it until the node has recovered) and start again: the node refills from its peers. A single node has none: restore a backup", dir = dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// Any other I/O error.
    #[error("the store in {dir} did not open: {source}; check the disk, and start again", dir = dir.display())]
    Io {
        /// The store's directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl OpenError {
    /// Classifies an I/O error.
    pub(crate) fn from_io(dir: &Path, source: io::Error) -> Self {
        let dir = dir.to_path_buf();
        match source.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                Self::NotWritable { dir, source }
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { dir, source }
            }
            io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
                Self::NotADirectory { dir }
            }
            _ => Self::Io { dir, source },
        }
    }

    /// Classifies a fjall error.
    pub(crate) fn from_engine(dir: &Path, error: fjall::Error) -> Self {
        match error {
            fjall::Error::Locked => Self::InUse { dir: dir.to_path_buf() },
            fjall::Error::Io(source) | fjall::Error::Storage(fjall::LsmError::Io(source)) => {
                if Errno::from_io_error(&source) == Some(Errno::IO) {
                    return Self::damaged(dir, format!("the disk failed: {source}"));
                }
                Self::from_engine_io(dir, source)
            }
            fjall::Error::InvalidVersion(version) => {
                let found = version.map_or("unknown".to_owned(), |version| version.to_string());
                Self::Format { dir: dir.to_path_buf(), found }
            }
            other => Self::damaged(dir, other.to_string()),
        }
    }

    /// Attributes damage in a subdirectory to the whole store in `dir`, since that is the directory an
    /// operator must move away.
    pub(crate) fn with_store_dir(self, dir: &Path) -> Self {
        match self {
            Self::Damaged { dir: subdir, detail } => {
                Self::damaged(dir, format!("in {}, {detail}", subdir.display()))
            }
            error => error,
        }
    }

    pub(crate) fn damaged(dir: &Path, detail: String) -> Self {
        Self::Damaged { dir: dir.to_path_buf(), detail }
    }

    /// Classifies an engine's I/O error. The engine reads only its own files, so a missing or truncated file
    /// means damage. A failed write or sync does not.
    pub(crate) fn from_engine_io(dir: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::NotFound
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput => Self::damaged(dir, source.to_string()),
            _ => Self::from_io(dir, source),
        }
    }
}

#[cfg(test)]
mod tests;
