//! A table: an immutable file of sorted entries.
//!
//! ```text
//! block, block, …    about 4 KiB each
//! directory          the first key; in format 3, the log bytes; an upper bound and the end of each block; the filter
//! footer             start of the directory: u64, objects: u64, CRC-32C of all from there on: u32, "TBL1" or "TBL2"
//! ```
//!
//! The directory is kept in memory, at a cost of a few bytes per key. A lookup reads one block, or none if
//! the filter excludes the key. Block caching is left to the OS.

mod block;
mod filter;
mod rebuild;
mod writer;

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, Bytes};

use self::block::Block;
use self::filter::Filter;
pub(crate) use self::rebuild::rebuild;
pub(crate) use self::writer::TableWriter;
use super::{Entries, Entry};
use crate::disk::{Disk, ReadFile};

/// The last bytes of a table in store formats 2 and 3.
const MAGICS: [&[u8; 4]; 2] = [b"TBL1", b"TBL2"];
const FOOTER_BYTES: usize = 24;
/// Verification reads about this many bytes at a time.
const VERIFIED_BYTES: u64 = 1 << 20;
/// A merge reads about this many bytes of each input at a time.
const MERGED_BYTES: u64 = 256 << 10;
/// Values in the log are negligible below this fraction of their table's size.
const MIN_LOG_BYTES_DIVISOR: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableFormat {
    /// Store format 2.
    Plain,
    /// Store format 3 without compression, for tables that will soon be merged.
    Uncompressed,
    Compressed,
}

pub(crate) struct Table {
    pub(crate) number: u64,
    /// The file size.
    pub(crate) bytes: u64,
    /// The number of entries that are objects.
    pub(crate) objects: u64,
    /// The size of the records at which the entries point. A table of format 2 doesn't record it.
    log_bytes: u64,
    pub(crate) first_key: Bytes,
    last_key: Bytes,
    is_packed: bool,
    directory: Bytes,
    /// Where each block's upper bound and end are in `directory`.
    blocks: Box<[u32]>,
    filter: Filter,
    file: Arc<dyn ReadFile>,
    /// Whether only the directory in memory is good.
    is_directory_damaged: AtomicBool,
}

/// The facts about a table that are not in its directory.
#[derive(Clone, Copy)]
struct Layout {
    bytes: u64,
    objects: u64,
    is_packed: bool,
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
        Self::load(disk.reader(&name(number)), number)
    }

    fn load(file: Arc<dyn ReadFile>, number: u64) -> io::Result<Self> {
        let bytes = file.length()?;
        let footer_offset =
            bytes.checked_sub(FOOTER_BYTES as u64).ok_or_else(|| damage_error(number))?;
        let mut footer = [0; FOOTER_BYTES];
        file.read_at(&mut footer, footer_offset)?;
        let mut fields = &footer[..];
        let (directory_offset, objects, checksum) =
            (fields.get_u64_le(), fields.get_u64_le(), fields.get_u32_le());
        let is_packed = fields == MAGICS[1];
        let length = footer_offset
            .checked_sub(directory_offset)
            .filter(|_| is_packed || fields == MAGICS[0]);
        let mut directory = vec![0; length.ok_or_else(|| damage_error(number))? as usize];
        file.read_at(&mut directory, directory_offset)?;
        if directory_checksum(number, &directory, &footer[..16]) != checksum {
            return Err(damage_error(number));
        }
        let layout = Layout { bytes, objects, is_packed };
        Self::with_directory(file, number, layout, directory.into())
            .ok_or_else(|| damage_error(number))
    }

    fn with_directory(
        file: Arc<dyn ReadFile>,
        number: u64,
        layout: Layout,
        directory: Bytes,
    ) -> Option<Self> {
        let Layout { bytes, objects, is_packed } = layout;
        let mut rest = directory.clone();
        let first_key = take_key(&mut rest)?;
        let log_bytes = if is_packed { rest.try_get_u64_le().ok()? } else { 0 };
        let count = rest.try_get_u32_le().ok()?;
        let mut last_key = first_key.clone();
        let blocks = (0..count).map(|_| {
            let start = (directory.len() - rest.len()) as u32;
            last_key = take_key(&mut rest)?;
            rest.try_get_u64_le().ok().map(|_| start)
        });
        let blocks = blocks.collect::<Option<_>>()?;
        Some(Self {
            number,
            bytes,
            objects,
            log_bytes,
            first_key,
            last_key,
            is_packed,
            directory,
            blocks,
            filter: Filter::from_bytes(rest),
            file,
            is_directory_damaged: false.into(),
        })
    }

    /// Whether [`rebuild`] has found only some of the blocks.
    pub(crate) fn has_lost_blocks(&self) -> bool {
        self.filter.key_count() == 0
    }

    /// Whether the table must be written again before the good directory is lost.
    pub(crate) fn is_directory_damaged(&self) -> bool {
        self.is_directory_damaged.load(Ordering::Relaxed)
    }

    pub(crate) const fn last_key(&self) -> &Bytes {
        &self.last_key
    }

    /// The number of entries, as the size of the filter implies it.
    pub(crate) fn entry_count(&self) -> u64 {
        self.filter.key_count().max(1)
    }

    /// Whether the entries may point at enough of the log to look for garbage there.
    pub(crate) const fn has_large_values(&self) -> bool {
        !self.is_packed || self.log_bytes > self.bytes / MIN_LOG_BYTES_DIVISOR
    }

    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        key >= &self.first_key[..] && key <= &self.last_key[..] && self.filter.may_contain(key)
    }

    /// The block that has the key, unless the table certainly lacks it.
    fn candidate_block(&self, key: &[u8]) -> Option<usize> {
        let may_contain = key >= &self.first_key[..] && self.filter.may_contain(key);
        may_contain.then(|| self.find_block(key)).filter(|index| *index < self.blocks.len())
    }

    /// Starts to read the key's block, and returns its size. Returns `None` if the table lacks the key.
    pub(crate) fn prefetch(&self, key: &[u8]) -> Option<usize> {
        let Range { start, end } = self.block_range(self.candidate_block(key)?);
        self.file.prefetch(start, (end - start) as u32);
        Some((end - start) as usize)
    }

    /// Checks the next blocks from `offset` on, or the directory after the last. Returns the offset at which to continue.
    pub(crate) fn verify(&self, offset: u64) -> io::Result<u64> {
        let first = self.block_at(offset);
        if first == self.blocks.len() {
            match Self::load(Arc::clone(&self.file), self.number) {
                Err(error) if is_damage(&error) => {
                    self.is_directory_damaged.store(true, Ordering::Relaxed);
                }
                result => drop(result?),
            }
            return Ok(self.bytes);
        }
        let blocks = self.blocks_from(first, VERIFIED_BYTES);
        for (start, block) in self.read_blocks(blocks.clone())? {
            Block::verify(&block, checksum_seed(self.number, start))
                .ok_or_else(|| damage_error(self.number))?;
        }
        Ok(self.block_range(blocks.end - 1).end)
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        let Some(block_index) = self.candidate_block(key) else { return Ok(None) };
        let block = self.read_block(block_index)?;
        let index = block.lower_bound(key);
        let candidate = (index < block.len())
            .then(|| block.entry(index).ok_or_else(|| damage_error(self.number)));
        Ok(candidate
            .transpose()?
            .and_then(|(entry_key, entry)| (entry_key == key).then_some(entry)))
    }

    /// Like [`Self::get`], but the block that stands for those which [`rebuild`] has not found counts as empty.
    pub(crate) fn get_remaining(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        let is_lost = self.has_lost_blocks() && self.find_block(key) + 1 == self.blocks.len();
        if is_lost { Ok(None) } else { self.get(key) }
    }

    /// Iterates over the entries starting at `from`, reading one block at a time.
    pub(crate) fn entries(self: &Arc<Self>, from: &[u8]) -> Entries {
        let table = Arc::clone(self);
        let first = self.find_block(from);
        let from = Bytes::copy_from_slice(from);
        self.flatten((first..self.blocks.len()).map(move |number| {
            let block = table.read_block(number)?;
            let start = if number == first { block.lower_bound(&from) } else { 0 };
            Ok((start..block.len(), block))
        }))
    }

    /// Iterates over the entries before `end`, in descending order.
    pub(crate) fn entries_before(self: &Arc<Self>, end: &Bytes) -> Entries {
        let (table, end) = (Arc::clone(self), end.clone());
        let blocks = 0..self.blocks.len().min(self.find_block(&end) + 1);
        self.flatten(blocks.rev().map(move |number| {
            let block = table.read_block(number)?;
            Ok(((0..block.lower_bound(&end)).rev(), block))
        }))
    }

    /// Iterates over all entries with large reads. A merge alternates between many tables, which defeats the OS's read-ahead.
    pub(crate) fn all_entries(self: &Arc<Self>) -> Entries {
        let (table, mut next, mut buffered) = (Arc::clone(self), 0, Vec::new().into_iter());
        self.flatten(std::iter::from_fn(move || {
            if buffered.len() == 0 && next < table.blocks.len() {
                let blocks = table.blocks_from(next, MERGED_BYTES);
                next = blocks.end;
                match table.read_blocks(blocks) {
                    Ok(blocks) => buffered = blocks.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            let (start, bytes) = buffered.next()?;
            Some(table.decode_block(start, bytes).map(|block| (0..block.len(), block)))
        }))
    }

    /// Iterates over the entries of the readable blocks, from the one that may have `from`. An unreadable one is an error,
    /// unless `may_skip` allows its key range.
    pub(crate) fn readable_entries(
        self: &Arc<Self>,
        from: &[u8],
        may_skip: impl Fn(RangeInclusive<&[u8]>) -> bool + Send + 'static,
    ) -> Entries {
        let table = Arc::clone(self);
        self.flatten((self.find_block(from)..self.blocks.len()).filter_map(move |index| {
            match table.read_block(index) {
                Err(error) if is_damage(&error) && may_skip(table.block_keys(index)) => None,
                result => Some(result.map(|block| (0..block.len(), block))),
            }
        }))
    }

    /// Whether an unreadable block spans all of `keys`.
    pub(crate) fn is_within_damage(&self, keys: &Range<Bytes>) -> io::Result<bool> {
        let spans = |index: &usize| {
            let block = self.block_keys(*index);
            *block.start() <= &keys.start[..] && &keys.end[..] <= *block.end()
        };
        // A key that is one block's upper bound is also the next one's lower bound.
        for index in (self.find_block(&keys.start)..self.blocks.len()).take(2).filter(spans) {
            match self.read_block(index) {
                Err(error) if is_damage(&error) => return Ok(true),
                result => drop(result?),
            }
        }
        Ok(false)
    }

    /// Iterates over the entries of each block, at the given indexes.
    fn flatten<I: Iterator<Item = usize> + Send + 'static>(
        &self,
        blocks: impl Iterator<Item = io::Result<(I, Block)>> + Send + 'static,
    ) -> Entries {
        let number = self.number;
        Box::new(blocks.flat_map(move |block| {
            let (block, error) =
                block.map_or_else(|error| (None, Some(Err(error))), |block| (Some(block), None));
            // Decode lazily, since a short scan needs only a few entries from each table.
            let entries = block.map(|(indexes, block)| {
                indexes.map(move |index| block.entry(index).ok_or_else(|| damage_error(number)))
            });
            entries.into_iter().flatten().chain(error)
        }))
    }

    /// The index of the block that contains this offset of the file.
    fn block_at(&self, offset: u64) -> usize {
        self.blocks.partition_point(|at| self.block_bounds(*at).1 <= offset)
    }

    /// The blocks from `first` on that make up about `bytes`.
    fn blocks_from(&self, first: usize, bytes: u64) -> Range<usize> {
        first..(self.block_at(self.block_range(first).start + bytes) + 1).min(self.blocks.len())
    }

    /// The index of the first block that may have a key at or after `key`.
    fn find_block(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|at| self.block_bounds(*at).0 < key)
    }

    /// The upper bound of a block's keys and its end in the file, from this position of the directory.
    fn block_bounds(&self, at: u32) -> (&[u8], u64) {
        let mut entry = &self.directory[at as usize..];
        let length = entry.get_u16_le();
        let (key, mut rest) = entry.split_at(length.into());
        (key, rest.get_u64_le())
    }

    /// The keys that a block may have.
    fn block_keys(&self, index: usize) -> RangeInclusive<&[u8]> {
        let upper_bound = |index: usize| self.block_bounds(self.blocks[index]).0;
        index.checked_sub(1).map_or(&self.first_key[..], upper_bound)..=upper_bound(index)
    }

    fn block_range(&self, index: usize) -> Range<u64> {
        let end = |index: usize| self.block_bounds(self.blocks[index]).1;
        index.checked_sub(1).map_or(0, end)..end(index)
    }

    fn read_block(&self, index: usize) -> io::Result<Block> {
        let Range { start, end } = self.block_range(index);
        let mut bytes = vec![0; (end - start) as usize];
        self.file.read_at(&mut bytes, start)?;
        self.decode_block(start, bytes.into())
    }

    /// Reads adjacent blocks at once. Returns the offset and the bytes of each.
    fn read_blocks(&self, blocks: Range<usize>) -> io::Result<Vec<(u64, Bytes)>> {
        let base = self.block_range(blocks.start).start;
        let mut bytes = vec![0; (self.block_range(blocks.end - 1).end - base) as usize];
        self.file.read_at(&mut bytes, base)?;
        let mut bytes = Bytes::from(bytes);
        let split = |Range { start, end }| (start, bytes.split_to((end - start) as usize));
        Ok(blocks.map(|index| self.block_range(index)).map(split).collect())
    }

    fn decode_block(&self, offset: u64, bytes: Bytes) -> io::Result<Block> {
        Block::decode(bytes, checksum_seed(self.number, offset), self.is_packed)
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

fn take_key(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::from(bytes.try_get_u16_le().ok()?);
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

fn damage_error(table: u64) -> io::Error {
    let message = format!("{} is damaged: a checksum does not match", name(table));
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
