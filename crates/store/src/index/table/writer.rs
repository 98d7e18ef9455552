//! Writes a table, entry by entry.

use std::io;

use bytes::{BufMut, Bytes};

use super::block::BlockWriter;
use super::filter::{self, Filter};
use super::{MAGICS, Table, TableFormat, checksum_seed, directory_checksum, name};
use crate::disk::{Disk, WriteFile};
use crate::index::{Entry, is_object};

const BLOCK_BYTES: usize = 4096;
/// Blocks are written this many bytes at a time.
const WRITE_BUFFER_BYTES: usize = 256 * 1024;

pub(crate) struct TableWriter<'a> {
    disk: &'a dyn Disk,
    number: u64,
    format: TableFormat,
    file: Box<dyn WriteFile>,
    block: BlockWriter,
    /// Finished blocks that have not been written yet.
    buffer: Vec<u8>,
    written: u64,
    is_synced: bool,
    directory: DirectoryWriter,
}

impl<'a> TableWriter<'a> {
    pub(crate) fn create(disk: &'a dyn Disk, number: u64, format: TableFormat) -> io::Result<Self> {
        Ok(Self {
            disk,
            number,
            format,
            file: disk.create(&name(number))?,
            block: BlockWriter::default(),
            buffer: Vec::new(),
            written: 0,
            is_synced: true,
            directory: DirectoryWriter::default(),
        })
    }

    /// Appends an entry. Keys must be pushed in ascending order.
    pub(crate) fn push(&mut self, key: Bytes, entry: &Entry) -> io::Result<()> {
        if self.block.len() >= BLOCK_BYTES {
            let last_key = self.directory.last_key.clone();
            self.finish_block(separator(&last_key, &key));
        }
        self.block.push(&key, entry);
        self.directory.push(key, entry);
        if self.buffer.len() >= WRITE_BUFFER_BYTES { self.flush_buffer() } else { Ok(()) }
    }

    /// The table's size so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn finish_block(&mut self, upper_bound: &[u8]) {
        let block = self.block.finish(checksum_seed(self.number, self.bytes()), self.format);
        self.buffer.extend_from_slice(&block);
        self.directory.end_block(upper_bound, self.bytes());
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buffer, self.written)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.is_synced = false;
        Ok(())
    }

    /// Syncs the data written so far. Syncing a whole table at once would delay all other syncs on the disk.
    pub(crate) fn sync_written(&mut self) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_synced, true) {
            self.file.sync()?;
        }
        Ok(())
    }

    /// Makes the table's contents durable. The caller must sync the directory.
    pub(crate) fn finish(mut self) -> io::Result<Table> {
        self.finish_block(&self.directory.last_key.clone());
        let directory_offset = self.bytes();
        let is_packed = self.format != TableFormat::Plain;
        let directory = self.directory.encode(is_packed);
        let fields =
            [directory_offset.to_le_bytes(), self.directory.objects.to_le_bytes()].concat();
        let checksum = directory_checksum(self.number, &directory, &fields);
        for part in
            [&directory[..], &fields, &checksum.to_le_bytes(), MAGICS[usize::from(is_packed)]]
        {
            self.buffer.extend_from_slice(part);
        }
        self.flush_buffer()?;
        self.file.sync()?;
        Ok(Table { log_bytes: self.directory.log_bytes, ..Table::open(self.disk, self.number)? })
    }
}

/// Collects a table's directory.
#[derive(Default)]
pub(super) struct DirectoryWriter {
    /// The upper bound and the end of each block.
    block_index: Vec<u8>,
    block_count: u32,
    /// Without any, the filter allows every key.
    pub(super) hashes: Vec<u64>,
    pub(super) objects: u64,
    log_bytes: u64,
    pub(super) first_key: Option<Bytes>,
    pub(super) last_key: Bytes,
}

impl DirectoryWriter {
    pub(super) fn push(&mut self, key: Bytes, entry: &Entry) {
        debug_assert!(self.last_key < key, "a table's keys ascend");
        self.log_bytes += entry.location().map_or(0, |location| u64::from(location.length));
        self.hashes.push(filter::hash(&key));
        self.objects += u64::from(is_object(&key, entry));
        self.first_key.get_or_insert_with(|| key.clone());
        self.last_key = key;
    }

    pub(super) fn end_block(&mut self, upper_bound: &[u8], end: u64) {
        put_key(&mut self.block_index, upper_bound);
        self.block_index.put_u64_le(end);
        self.block_count += 1;
    }

    /// The bytes before the bounds of the blocks.
    pub(super) fn header(&self, is_packed: bool) -> Vec<u8> {
        let mut header = Vec::new();
        put_key(&mut header, self.first_key.as_deref().expect("no table is empty"));
        if is_packed {
            header.put_u64_le(self.log_bytes);
        }
        header.put_u32_le(self.block_count);
        header
    }

    pub(super) fn encode(&self, is_packed: bool) -> Vec<u8> {
        let mut directory = self.header(is_packed);
        directory.put_slice(&self.block_index);
        directory.put_slice(&Filter::build(&self.hashes));
        directory
    }
}

/// A short key that is at least `last`, and below `next`. Keys begin with a hash, so a few bytes usually suffice.
fn separator<'a>(last: &'a [u8], next: &'a [u8]) -> &'a [u8] {
    let common = last.iter().zip(next).take_while(|(a, b)| a == b).count();
    if common + 1 < next.len() { &next[..=common] } else { last }
}

fn put_key(bytes: &mut Vec<u8>, key: &[u8]) {
    bytes.put_u16_le(key.len() as u16);
    bytes.put_slice(key);
}
