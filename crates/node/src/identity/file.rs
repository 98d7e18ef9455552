//! The small files in `identity/`, which are checksummed and replaced atomically.
//!
//! ```text
//! file = format (1 byte) kind (1 byte) payload checksum (4 bytes, big-endian CRC-32C of all before)
//! ```
//!
//! The format of `cluster` is that of the whole data directory (rule 29). The other files have format 1.
//!
//! A file is written under a temporary name, synced and renamed, and then the directory is synced, so a crash
//! leaves either the old or the new version. On a full disk, the new version overwrites a preallocated spare
//! file instead, which is then swapped with the old one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use stator_core::feature::DataFormat;
use stator_store::file_system;

const HEADER_LEN: usize = 2;
const CHECKSUM_LEN: usize = 4;
const TEMP_EXTENSION: &str = "tmp";
const SPARE_EXTENSION: &str = "spare";
/// The minimum extra space in a spare file, which lets the file grow even on a full disk.
const SPARE_BYTES: u64 = 4096;

/// The files of `identity/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    /// The node's id and boot number.
    Node,
    /// The cluster and all facts about it.
    Cluster,
    /// The node's votes in ring registers.
    Votes,
    /// The seed addresses of a requested join.
    Join,
    /// When the last complete backup ended.
    Backup,
    /// The ring that the node had when it learned of its removal.
    Removed,
    /// The highest collection round that the store is known to have had.
    Round,
    /// A recent sync mark of the store.
    Mark,
    /// When the whole cluster was last declared to be restored from a copy.
    Rollback,
}

impl FileKind {
    /// The file's name in the directory.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Cluster => "cluster",
            Self::Votes => "votes",
            Self::Join => "join",
            Self::Backup => "backup",
            Self::Removed => "removed",
            Self::Round => "round",
            Self::Mark => "mark",
            Self::Rollback => "rollback",
        }
    }

    /// A byte that keeps one kind of file from being read as another.
    const fn tag(self) -> u8 {
        match self {
            Self::Node => 1,
            Self::Cluster => 2,
            Self::Votes => 3,
            Self::Join => 4,
            Self::Backup => 5,
            Self::Removed => 6,
            Self::Round => 7,
            Self::Mark => 8,
            Self::Rollback => 9,
        }
    }
}

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// The file system's error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file's contents are corrupt.
    #[error("{0}")]
    Damaged(&'static str),
    #[error(
        "a later version of Stator has raised its format to {0}, so it can't be rolled back: start that version again"
    )]
    NewerFormat(u8),
}

/// Reads a file's payload, or returns `None` if the file doesn't exist.
pub(super) fn read(directory: &Path, kind: FileKind) -> Result<Option<Vec<u8>>, ReadError> {
    let bytes = match fs::read(directory.join(kind.name())) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let payload = verify(&bytes, kind).map_err(ReadError::Damaged)?;
    if DataFormat(bytes[0]) > DataFormat::CURRENT {
        return Err(ReadError::NewerFormat(bytes[0]));
    }
    Ok(Some(payload.to_vec()))
}

fn verify(bytes: &[u8], kind: FileKind) -> Result<&[u8], &'static str> {
    if bytes.len() < HEADER_LEN + CHECKSUM_LEN {
        return Err("it is too short");
    }
    let (body, checksum) = bytes.split_at(bytes.len() - CHECKSUM_LEN);
    if crc32c::crc32c(body).to_be_bytes() != *checksum {
        return Err("its checksum does not match");
    }
    if body[1] != kind.tag() {
        return Err("it is a copy of another file of identity/");
    }
    Ok(&body[HEADER_LEN..])
}

/// Replaces a file durably.
pub(super) fn write(directory: &Path, kind: FileKind, payload: &[u8]) -> io::Result<()> {
    write_with_format(directory, kind, DataFormat::FIRST, payload)
}

pub(super) fn write_with_format(
    directory: &Path,
    kind: FileKind,
    format: DataFormat,
    payload: &[u8],
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEADER_LEN + payload.len() + CHECKSUM_LEN);
    bytes.extend_from_slice(&[format.0, kind.tag()]);
    bytes.extend_from_slice(payload);
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_be_bytes());

    match replace(directory, kind, &bytes) {
        Err(error) if file_system::is_full(&error) => replace_with_spare(directory, kind, &bytes)?,
        result => result?,
    }
    sync_directory(directory)?;
    reserve(directory, kind);
    Ok(())
}

fn replace(directory: &Path, kind: FileKind, bytes: &[u8]) -> io::Result<()> {
    let temp = temp_path(directory, kind);
    let mut file = File::create(&temp)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    file_system::rename(&temp, &directory.join(kind.name()))
}

/// Replaces a file without allocating blocks, unless the file system is copy-on-write.
fn replace_with_spare(directory: &Path, kind: FileKind, bytes: &[u8]) -> io::Result<()> {
    // Until the last swap is durable, the spare is still the live file on disk.
    sync_directory(directory)?;
    let (spare, path) = (spare_path(directory, kind), directory.join(kind.name()));
    let mut file = File::options().create(true).truncate(false).write(true).open(&spare)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    if file_system::exchange(&spare, &path)? { Ok(()) } else { file_system::rename(&spare, &path) }
}

/// Grows a file's spare to fit the next version, if the disk has space.
pub(super) fn reserve(directory: &Path, kind: FileKind) {
    let length = |path: &Path| file_system::metadata(path).map_or(0, |metadata| metadata.len());
    let spare = spare_path(directory, kind);
    let target_len =
        (length(&directory.join(kind.name())) + SPARE_BYTES).next_multiple_of(SPARE_BYTES);
    let missing = target_len.saturating_sub(length(&spare));
    let extend = || {
        // Until the last swap is durable, the spare is still the live file on disk.
        sync_directory(directory)?;
        let mut file = File::options().create(true).append(true).open(&spare)?;
        file.write_all(&vec![0; missing as usize])?;
        file.sync_all()
    };
    if missing > 0
        && let Err(error) = extend()
    {
        tracing::debug!(%error, path = %spare.display(), "failed to reserve space for the spare file");
    }
}

/// Syncs a directory, making newly created and renamed entries durable.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn temp_path(directory: &Path, kind: FileKind) -> PathBuf {
    directory.join(kind.name()).with_extension(TEMP_EXTENSION)
}

fn spare_path(directory: &Path, kind: FileKind) -> PathBuf {
    directory.join(kind.name()).with_extension(SPARE_EXTENSION)
}

#[cfg(test)]
mod tests;
