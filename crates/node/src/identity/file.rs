//! A small file of `identity/`: checked when it is read, and replaced whole or not at all.
//!
//! ```text
//! file = format (1 byte, 1) kind (1 byte) payload checksum (4 bytes, big-endian CRC-32C of all before)
//! ```
//!
//! The file is written under a temporary name, synced and renamed, and then the directory is synced: a
//! crash leaves either the old file or the new one. On a full disk, the new version is written over a spare file
//! instead, which then changes places with the old one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use stator_store::file_system;

const FORMAT: u8 = 1;
const HEADER: usize = 2;
const CHECKSUM: usize = 4;
const TEMPORARY: &str = "tmp";
const SPARE: &str = "spare";
/// By how much a file can grow on a full disk, at least.
const SPARE_BYTES: u64 = 4096;

/// The files of `identity/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    /// The node's id and count of starts.
    Node,
    /// The cluster and all facts about it.
    Cluster,
    /// The votes that the node gave in registers.
    Votes,
    /// The addresses through which a node without a cluster was to join one.
    Join,
    /// When the last complete backup ended.
    Backup,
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
        }
    }
}

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// The file system's error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not what was written.
    #[error("{0}")]
    Damaged(&'static str),
}

/// Reads the payload of a file; none if there is no such file.
pub(super) fn read(directory: &Path, kind: FileKind) -> Result<Option<Vec<u8>>, ReadError> {
    let bytes = match fs::read(directory.join(kind.name())) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    payload(&bytes, kind).map(|payload| Some(payload.to_vec())).map_err(ReadError::Damaged)
}

fn payload(bytes: &[u8], kind: FileKind) -> Result<&[u8], &'static str> {
    if bytes.len() < HEADER + CHECKSUM {
        return Err("it is too short");
    }
    let (checked, checksum) = bytes.split_at(bytes.len() - CHECKSUM);
    if crc32c::crc32c(checked).to_be_bytes() != *checksum {
        return Err("its checksum does not match");
    }
    if checked[0] != FORMAT {
        return Err("it was written in a format that this version of Stator does not know");
    }
    if checked[1] != kind.tag() {
        return Err("it is a copy of another file of identity/");
    }
    Ok(&checked[HEADER..])
}

/// Replaces a file durably.
pub(super) fn write(directory: &Path, kind: FileKind, payload: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEADER + payload.len() + CHECKSUM);
    bytes.extend_from_slice(&[FORMAT, kind.tag()]);
    bytes.extend_from_slice(payload);
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_be_bytes());

    match replace(directory, kind, &bytes) {
        Err(error) if file_system::is_full(&error) => replace_by_spare(directory, kind, &bytes)?,
        replaced => replaced?,
    }
    sync_directory(directory)?;
    reserve(directory, kind);
    Ok(())
}

fn replace(directory: &Path, kind: FileKind, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary(directory, kind);
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    file_system::rename(&temporary, &directory.join(kind.name()))
}

/// Needs no new blocks, unless the file system is copy-on-write.
fn replace_by_spare(directory: &Path, kind: FileKind, bytes: &[u8]) -> io::Result<()> {
    // If the last exchange is not on disk, the spare is still the file there.
    sync_directory(directory)?;
    let (spare, path) = (spare(directory, kind), directory.join(kind.name()));
    let mut file = File::options().create(true).truncate(false).write(true).open(&spare)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    if file_system::exchange(&spare, &path)? { Ok(()) } else { file_system::rename(&spare, &path) }
}

/// Makes the spare of a file large enough for the next version, as far as the disk has room.
pub(super) fn reserve(directory: &Path, kind: FileKind) {
    let length = |path: &Path| file_system::metadata(path).map_or(0, |found| found.len());
    let spare = spare(directory, kind);
    let wanted = (length(&directory.join(kind.name())) + SPARE_BYTES).next_multiple_of(SPARE_BYTES);
    let missing = wanted.saturating_sub(length(&spare));
    let extend = || {
        // As above, only a synced directory shows which file is the spare.
        sync_directory(directory)?;
        let mut file = File::options().create(true).append(true).open(&spare)?;
        file.write_all(&vec![0; missing as usize])?;
        file.sync_all()
    };
    if missing > 0
        && let Err(error) = extend()
    {
        tracing::debug!(%error, path = %spare.display(), "no room is reserved");
    }
}

/// Makes new names in a directory durable.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn temporary(directory: &Path, kind: FileKind) -> PathBuf {
    directory.join(kind.name()).with_extension(TEMPORARY)
}

fn spare(directory: &Path, kind: FileKind) -> PathBuf {
    directory.join(kind.name()).with_extension(SPARE)
}

#[cfg(test)]
mod tests;
