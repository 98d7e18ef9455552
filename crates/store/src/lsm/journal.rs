//! Checks fjall's journals before fjall opens them.
//!
//! A machine crash can tear the end of the journal, because the pages of the last batch may reach the disk in
//! any order. fjall refuses to open a journal with a complete batch whose checksum is wrong, and after damage
//! in the middle of a journal it silently discards all later batches, even acknowledged ones. This module
//! therefore checks the journals first, relying on one invariant:
//!
//! *The store has at most one unsynced batch, so only the last batch of the newest journal can be torn. Any
//! other broken batch was once complete and has since been damaged on disk.*
//!
//! A torn tail is truncated. Damage is reported as an error, and the files are left unchanged.
//!
//! ```text
//! batch = start, items, end          start = 1, item count: u32, sequence number: u64
//! item  = 2, type: u8, compression: u8, keyspace: u64, key length: u16,
//!         value length: u32, stored length: u32, key, stored value
//!       | 4, keyspace: u64           (the keyspace was emptied)
//! end   = 3, XXH3 of the items: u64, "FJL" 3            integers are little endian
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

const START: u8 = 1;
const START_LEN: usize = 13;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const TRAILER: &[u8; 4] = b"FJL\x03";

/// A write that was torn by a crash, and discarded from the end of the journal or log on open. It was never
/// synced, so it was never reported as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The number of bytes discarded.
    pub bytes: u64,
}

/// An error from checking the journals.
#[derive(Debug)]
pub(super) enum JournalError {
    Io(io::Error),
    /// Damage on disk, with its position for the operator.
    Damaged(String),
}

impl From<io::Error> for JournalError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Checks all journals in `dir` and truncates a torn tail. Requires exclusive access to the journals.
pub(super) fn repair(dir: &Path) -> Result<Option<TornTail>, JournalError> {
    let mut journals = list(dir)?;
    let Some((_, newest)) = journals.pop() else {
        return Ok(None);
    };
    for (_, path) in &journals {
        // A journal is synced completely before the next one begins, so only the newest can have a torn
        // end.
        if let Some(broken_batch) = find_broken_batch(path)? {
            return Err(damage_error(path, broken_batch.offset));
        }
    }
    let Some(broken_batch) = find_broken_batch(&newest)? else {
        return Ok(None);
    };
    if broken_batch.is_followed_by_valid_batch()? {
        return Err(damage_error(&newest, broken_batch.offset));
    }
    let file = OpenOptions::new().write(true).open(&newest)?;
    file.set_len(broken_batch.offset)?;
    file.sync_all()?;
    Ok(Some(TornTail { bytes: broken_batch.rest.len() as u64 }))
}

/// The journals in `dir`, oldest first.
pub(super) fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut journals = Vec::new();
    for path in crate::file_system::entries(dir)? {
        if let Some(number) = parse_number(&path) {
            journals.push((number, path));
        }
    }
    journals.sort();
    Ok(journals)
}

fn parse_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".jnl")?.parse().ok()
}

fn damage_error(path: &Path, offset: u64) -> JournalError {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    JournalError::Damaged(format!("journal {name} is damaged at byte {offset}, before its end"))
}

/// The first incomplete batch of a journal.
struct BrokenBatch {
    /// The offset of the batch in bytes.
    offset: u64,
    /// The rest of the file from `offset`, excluding the preallocated zeros at the end.
    rest: Vec<u8>,
}

impl BrokenBatch {
    /// Whether a complete batch follows this one. Tries every byte offset, since the broken batch's lengths
    /// can't be trusted. The checksum rules out accidental matches.
    fn is_followed_by_valid_batch(&self) -> io::Result<bool> {
        for offset in 1..self.rest.len() {
            let mut candidate = &self.rest[offset..];
            if looks_like_batch(candidate) && read_batch(&mut candidate)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether `bytes` starts with a batch header and an item. This cheap test rules out most offsets without
/// computing a checksum.
fn looks_like_batch(bytes: &[u8]) -> bool {
    bytes[0] == START && matches!(bytes.get(START_LEN), Some(&(ITEM | CLEAR)))
}

/// Finds a journal's first incomplete batch. Returns `None` if only preallocated zeros follow the last
/// complete one.
fn find_broken_batch(path: &Path) -> io::Result<Option<BrokenBatch>> {
    let mut reader = BufReader::with_capacity(256 * 1024, File::open(path)?);
    let mut offset = 0;
    while let Some(length) = read_batch(&mut reader)? {
        offset += length;
    }
    reader.seek(SeekFrom::Start(offset))?;
    let rest = read_without_trailing_zeros(&mut reader)?;
    Ok((!rest.is_empty()).then_some(BrokenBatch { offset, rest }))
}

/// Reads to the end. Allocates memory only for the bytes before the trailing zeros.
fn read_without_trailing_zeros(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    const CHUNK_BYTES: usize = 64 * 1024;
    let (mut chunk, zero_chunk) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut rest = Vec::new();
    let mut zeros = 0;
    loop {
        let length = crate::file_system::retry(|| reader.read(&mut chunk))?;
        if length == 0 {
            rest.truncate(rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            return Ok(rest);
        }
        // Journals are preallocated, so the tail is mostly zeros. Compare whole chunks for speed.
        if chunk[..length] == zero_chunk[..length] {
            zeros += length;
            continue;
        }
        rest.resize(rest.len() + zeros, 0);
        rest.extend_from_slice(&chunk[..length]);
        zeros = 0;
    }
}

/// Returns the length of the batch at the start of `reader`, or `None` if it is incomplete.
fn read_batch(reader: &mut impl Read) -> io::Result<Option<u64>> {
    match parse_batch(reader) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        other => other,
    }
}

fn parse_batch(reader: &mut impl Read) -> io::Result<Option<u64>> {
    let mut input = ChecksumReader { reader, length: 0, checksum: Xxh3::new() };
    let [START, ..] = input.take::<1>()? else {
        return Ok(None);
    };
    let item_count = u32::from_le_bytes(input.take()?);
    let _sequence_number = u64::from_le_bytes(input.take()?);
    input.checksum.reset();
    for _ in 0..item_count {
        if input.skip_item()?.is_none() {
            return Ok(None);
        }
    }
    let checksum = input.checksum.digest();
    let [END, ..] = input.take::<1>()? else {
        return Ok(None);
    };
    let stored_checksum = u64::from_le_bytes(input.take()?);
    let is_valid = stored_checksum == checksum && &input.take::<4>()? == TRAILER;
    Ok(is_valid.then_some(input.length))
}

/// Counts and checksums the bytes that are read.
struct ChecksumReader<'a, R> {
    reader: &'a mut R,
    length: u64,
    checksum: Xxh3,
}

impl<R: Read> ChecksumReader<'_, R> {
    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes)?;
        self.length += N as u64;
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    /// Skips one item. Returns `None` if the input doesn't start with one.
    fn skip_item(&mut self) -> io::Result<Option<()>> {
        match self.take::<1>()? {
            [ITEM] => {
                let _type_compression_keyspace = self.take::<10>()?;
                let key_len = u16::from_le_bytes(self.take()?);
                let _value_len = u32::from_le_bytes(self.take()?);
                let stored_len = u32::from_le_bytes(self.take()?);
                self.skip(u64::from(key_len) + u64::from(stored_len))?;
            }
            [CLEAR] => {
                let _keyspace = self.take::<8>()?;
            }
            _ => return Ok(None),
        }
        Ok(Some(()))
    }

    /// Skips bytes in small chunks, since a length from a torn batch can't be trusted for an allocation.
    fn skip(&mut self, mut length: u64) -> io::Result<()> {
        let mut chunk = [0; 4096];
        while length > 0 {
            let chunk_len = chunk.len().min(length as usize);
            self.reader.read_exact(&mut chunk[..chunk_len])?;
            self.checksum.update(&chunk[..chunk_len]);
            self.length += chunk_len as u64;
            length -= chunk_len as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
