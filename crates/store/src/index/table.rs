//! A table: an immutable file of sorted entries.
//!
//! ```text
//! block, block, …    about 4 KiB each
//! directory          the last key and the end of each block; the filter
//! footer             start of the directory: u64, objects: u64, CRC-32C of all from there on: u32, "TBL1"
//! ```
//!
//! The directory is kept in memory, at a cost of a few bytes per key. A lookup reads one block, or none if
//! the filter excludes the key. Block caching is left to the OS.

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
const FOOTER_BYTES: usize = 24;

pub(crate) struct Table {
    pub(crate) number: u64,
    /// The file size.
    pub(crate) bytes: u64,
    /// The number of entries that are objects.
    pub(crate) objects: u64,
    pub(crate) first_key: Bytes,
    blocks: Vec<BlockMeta>,
    filter: Filter,
    file: Arc<dyn ReadFile>,
}

struct BlockMeta {
    last_key: Bytes,
    end: u64,
}

/// The name of a table's file.
pub(crate) fn name(number: u64) -> String {
    format!("{number}.table")
}

/// Parses the table number from a file name. Returns `None` for other files.
pub(crate) fn number(name: &str) -> Option<u64> {
    name.strip_suffix(".table")?.parse().ok()
}

impl Table {
    pub(crate) fn open(disk: &dyn Disk, number: u64) -> io::Result<Self> {
        let file = disk.reader(&name(number));
        let bytes = file.length()?;
        let footer_offset =
            bytes.checked_sub(FOOTER_BYTES as u64).ok_or_else(|| damage_error(number))?;
        let mut footer = [0; FOOTER_BYTES];
        file.read_at(&mut footer, footer_offset)?;
        let mut fields = &footer[..];
        let (directory_offset, objects, checksum) =
            (fields.get_u64_le(), fields.get_u64_le(), fields.get_u32_le());
        let length = footer_offset.checked_sub(directory_offset).filter(|_| fields == MAGIC);
        let mut directory = vec![0; length.ok_or_else(|| damage_error(number))? as usize];
        file.read_at(&mut directory, directory_offset)?;
        if directory_checksum(number, &directory, &footer[..16]) != checksum {
            return Err(damage_error(number));
        }
        let parsed = read_directory(directory.into()).ok_or_else(|| damage_error(number))?;
        let (first_key, blocks, filter) = parsed;
        Ok(Self { number, bytes, objects, first_key, blocks, filter, file })
    }

    pub(crate) fn last_key(&self) -> &Bytes {
        self.blocks.last().map_or(&self.first_key, |block| &block.last_key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        if key < &self.first_key[..] || !self.filter.may_contain(key) {
            return Ok(None);
        }
        let block_index = self.find_block(key);
        if block_index == self.blocks.len() {
            return Ok(None);
        }
        let block = self.read_block(block_index)?;
        let index = block.lower_bound(key);
        let candidate = (index < block.len())
            .then(|| block.entry(index).ok_or_else(|| damage_error(self.number)));
        Ok(candidate
            .transpose()?
            .and_then(|(entry_key, entry)| (entry_key == key).then_some(entry)))
    }

    /// Iterates over the entries starting at `from`.
    pub(crate) fn entries(self: &Arc<Self>, from: &[u8]) -> Entries {
        let table = Arc::clone(self);
        let first = self.find_block(from);
        let from = Bytes::copy_from_slice(from);
        let blocks = (first..self.blocks.len()).map(move |number| {
            let block = table.read_block(number)?;
            let start = if number == first { block.lower_bound(&from) } else { 0 };
            // Decode lazily, since a short scan needs only a few entries from each table.
            let table_number = table.number;
            Ok((start..block.len())
                .map(move |index| block.entry(index).ok_or_else(|| damage_error(table_number))))
        });
        Box::new(blocks.flat_map(|block: io::Result<_>| {
            let (entries, error) = block
                .map_or_else(|error| (None, Some(Err(error))), |entries| (Some(entries), None));
            entries.into_iter().flatten().chain(error)
        }))
    }

    /// The index of the first block with a key at or after `key`.
    fn find_block(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| &block.last_key[..] < key)
    }

    fn read_block(&self, index: usize) -> io::Result<Block> {
        let start = index.checked_sub(1).map_or(0, |previous| self.blocks[previous].end);
        let mut bytes = vec![0; (self.blocks[index].end - start) as usize];
        self.file.read_at(&mut bytes, start)?;
        Block::decode(bytes.into(), checksum_seed(self.number, start))
            .ok_or_else(|| damage_error(self.number))
    }
}

/// The checksum seed for a block. It makes a block from another table or offset fail verification.
fn checksum_seed(table: u64, offset: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&table.to_le_bytes()), &offset.to_le_bytes())
}

fn directory_checksum(table: u64, directory: &[u8], fields: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(checksum_seed(table, u64::MAX), directory), fields)
}

fn read_directory(mut directory: Bytes) -> Option<(Bytes, Vec<BlockMeta>, Filter)> {
    let first_key = take_key(&mut directory)?;
    let count = directory.try_get_u32_le().ok()?;
    let blocks = (0..count).map(|_| {
        let last_key = take_key(&mut directory)?;
        Some(BlockMeta { last_key, end: directory.try_get_u64_le().ok()? })
    });
    Some((first_key, blocks.collect::<Option<_>>()?, Filter::from_bytes(directory)))
}

fn take_key(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::from(bytes.try_get_u16_le().ok()?);
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn damage_error(table: u64) -> io::Error {
    let message = format!("{} is damaged: a checksum does not match", name(table));
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
