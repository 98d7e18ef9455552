//! Opens a table whose directory is damaged, by deriving the directory from the blocks.
//!
//! A block doesn't record its length, but it ends in a checksum that covers its table and offset.

use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};

use super::block::Block;
use super::writer::DirectoryWriter;
use super::{FOOTER_BYTES, Layout, Table, checksum_seed, name};
use crate::disk::{Disk, read_all};
use crate::index::Entry;

/// A block has about 4 KiB and one more entry.
const MAX_BLOCK_BYTES: usize = 16 << 10;

/// An intact block.
struct FoundBlock {
    entries: Vec<(Bytes, Entry)>,
    is_packed: bool,
    end: usize,
}

/// If a block is damaged too, the rest of the `possible_keys` becomes unreadable, so that no older entry shows through.
pub(crate) fn rebuild(
    disk: &dyn Disk,
    number: u64,
    possible_keys: RangeInclusive<Bytes>,
) -> io::Result<Table> {
    let file = disk.reader(&name(number));
    let bytes = Bytes::from(read_all(&*file)?.0);
    let mut directory = DirectoryWriter::default();
    let mut end = 0;
    let mut is_packed = false;
    while let Some(block) = find_block(&bytes, end, number) {
        block.entries.into_iter().for_each(|(key, entry)| directory.push(key, &entry));
        end = block.end;
        is_packed = block.is_packed;
        directory.end_block(&directory.last_key.clone(), end as u64);
    }
    // The footer or the start of the directory confirms that no block is missing.
    let footer = bytes.last_chunk::<FOOTER_BYTES>();
    let is_complete = end > 0
        && (footer.is_some_and(|footer| (&footer[..]).get_u64_le() == end as u64)
            || bytes[end..].starts_with(&directory.header(is_packed)));
    if !is_complete {
        let (first, last) = possible_keys.into_inner();
        directory.first_key.get_or_insert(first);
        // A block of one byte never passes its check.
        directory.end_block(&last, end as u64 + 1);
        directory.hashes.clear();
    }
    let layout = Layout { bytes: bytes.len() as u64, objects: directory.objects, is_packed };
    let table = Table::with_directory(file, number, layout, directory.encode(is_packed).into());
    let table = table.expect("the directory has just been encoded");
    table.is_directory_damaged.store(true, Ordering::Relaxed);
    Ok(table)
}

fn find_block(bytes: &Bytes, start: usize, table: u64) -> Option<FoundBlock> {
    let seed = checksum_seed(table, start as u64);
    let mut checksum = seed;
    let windows = bytes[start..].array_windows::<5>().take(MAX_BLOCK_BYTES);
    windows.enumerate().find_map(|(index, [last_byte, stored @ ..])| {
        checksum = crc32c::crc32c_append(checksum, &[*last_byte]);
        if checksum.to_le_bytes() != *stored {
            return None;
        }
        let end = start + index + 5;
        // A block decodes, and has entries, only in its own format.
        [true, false].into_iter().find_map(|is_packed| {
            let block = Block::decode(bytes.slice(start..end), seed, is_packed)?;
            let entries: Vec<_> =
                (0..block.len()).map(|index| block.entry(index)).collect::<Option<_>>()?;
            (!entries.is_empty()).then_some(FoundBlock { entries, is_packed, end })
        })
    })
}
