//! A table: sorted entries in a file that never changes.
//!
//! ```text
//! block, block, …    about 4 KiB each
//! directory          the last key and the end of each block; the filter
//! footer             start of the directory: u64, objects: u64, CRC-32C of all from there on: u32, "TBL1"
//! ```
//!
//! The directory stays in memory, which takes a few bytes for each key. A look-up then reads one
//! block, or none if the filter excludes the key. Blocks are cached by the system.

mod block;
mod filter;
mod writer;

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use self::block::Block;
use self::filter::Filter;
pub(crate) use self::writer::TableWriter;
use super::{Entries, Entry};
use crate::disk::{Disk, ReadFile};

const MAGIC: &[u8; 4] = b"TBL1";
const FOOTER: usize = 24;

pub(crate) struct Table {
    pub(crate) number: u64,
    /// The length of its file.
    pub(crate) bytes: u64,
    /// How many of its entries are objects.
    pub(crate) objects: u64,
    pub(crate) first_key: Bytes,
    blocks: Vec<BlockAt>,
    filter: Filter,
    file: Arc<dyn ReadFile>,
}

struct BlockAt {
    last_key: Bytes,
    end: u64,
}

/// The name of a table's file.
pub(crate) fn name(number: u64) -> String {
    format!("{number}.table")
}

/// The number of the table that a file has, if it has one.
pub(crate) fn number(name: &str) -> Option<u64> {
    name.strip_suffix(".table")?.parse().ok()
}

impl Table {
    pub(crate) fn open(disk: &dyn Disk, number: u64) -> io::Result<Self> {
        let file = disk.reader(&name(number));
        let bytes = file.length()?;
        let footer_at = bytes.checked_sub(FOOTER as u64).ok_or_else(|| damaged(number))?;
        let mut footer = [0; FOOTER];
        file.read_at(&mut footer, footer_at)?;
        let mut fields = &footer[..];
        let (at, objects, checksum) =
            (fields.get_u64_le(), fields.get_u64_le(), fields.get_u32_le());
        let length = footer_at.checked_sub(at).filter(|_| fields == MAGIC);
        let mut directory = vec![0; length.ok_or_else(|| damaged(number))? as usize];
        file.read_at(&mut directory, at)?;
        if directory_checksum(number, &directory, &footer[..16]) != checksum {
            return Err(damaged(number));
        }
        let read = read_directory(directory.into()).ok_or_else(|| damaged(number))?;
        let (first_key, blocks, filter) = read;
        Ok(Self { number, bytes, objects, first_key, blocks, filter, file })
    }

    pub(crate) fn last_key(&self) -> &Bytes {
        self.blocks.last().map_or(&self.first_key, |block| &block.last_key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        if key < &self.first_key[..] || !self.filter.may_have(key) {
            return Ok(None);
        }
        let block = self.block_of(key);
        if block == self.blocks.len() {
            return Ok(None);
        }
        let block = self.block(block)?;
        let at = block.first_from(key);
        let found = (at < block.len()).then(|| block.entry(at).ok_or_else(|| damaged(self.number)));
        Ok(found.transpose()?.and_then(|(found, entry)| (found == key).then_some(entry)))
    }

    /// The entries from `from` on.
    pub(crate) fn entries(self: &Arc<Self>, from: &[u8]) -> Entries {
        let table = Arc::clone(self);
        let first = self.block_of(from);
        let from = Bytes::copy_from_slice(from);
        let blocks = (first..self.blocks.len()).map(move |number| {
            let block = table.block(number)?;
            let start = if number == first { block.first_from(&from) } else { 0 };
            // One at a time, since a short scan takes few entries of each table.
            let name = table.number;
            Ok((start..block.len()).map(move |at| block.entry(at).ok_or_else(|| damaged(name))))
        });
        Box::new(blocks.flat_map(|block: io::Result<_>| {
            let (entries, error) = block
                .map_or_else(|error| (None, Some(Err(error))), |entries| (Some(entries), None));
            entries.into_iter().flatten().chain(error)
        }))
    }

    /// The first block that may have a key from `key` on.
    fn block_of(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| &block.last_key[..] < key)
    }

    fn block(&self, number: usize) -> io::Result<Block> {
        let start = number.checked_sub(1).map_or(0, |before| self.blocks[before].end);
        let mut bytes = vec![0; (self.blocks[number].end - start) as usize];
        self.file.read_at(&mut bytes, start)?;
        Block::read(bytes.into(), seed(self.number, start)).ok_or_else(|| damaged(self.number))
    }
}

/// Checksums begin with this, so that no other table's block, nor one from elsewhere in the table, is taken
/// for the right one.
fn seed(table: u64, at: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&table.to_le_bytes()), &at.to_le_bytes())
}

fn directory_checksum(table: u64, directory: &[u8], fields: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed(table, u64::MAX), directory), fields)
}

fn read_directory(mut directory: Bytes) -> Option<(Bytes, Vec<BlockAt>, Filter)> {
    let first_key = take_key(&mut directory)?;
    let count = directory.try_get_u32_le().ok()?;
    let blocks = (0..count).map(|_| {
        let last_key = take_key(&mut directory)?;
        Some(BlockAt { last_key, end: directory.try_get_u64_le().ok()? })
    });
    Some((first_key, blocks.collect::<Option<_>>()?, Filter::read(directory)))
}

fn take_key(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::from(bytes.try_get_u16_le().ok()?);
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn damaged(table: u64) -> io::Error {
    let text = format!("{} is damaged: a checksum does not match", name(table));
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests;
