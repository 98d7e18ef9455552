//! Writes a table, entry by entry.

use std::io;

use bytes::{BufMut, Bytes};

use super::block::BlockWriter;
use super::filter::{self, Filter};
use super::{MAGIC, Table, checksum_seed, directory_checksum, name};
use crate::disk::{Disk, WriteFile};
use crate::index::{Entry, is_object};

const BLOCK_BYTES: usize = 4096;
/// Blocks are written this many bytes at a time.
const WRITE_BUFFER_BYTES: usize = 256 * 1024;

pub(crate) struct TableWriter<'a> {
    disk: &'a dyn Disk,
    number: u64,
    file: Box<dyn WriteFile>,
    block: BlockWriter,
    /// Finished blocks that have not been written yet.
    buffer: Vec<u8>,
    written: u64,
    is_synced: bool,
    /// The last key and the end of each block.
    block_index: Vec<u8>,
    block_count: u32,
    hashes: Vec<u64>,
    objects: u64,
    first_key: Option<Bytes>,
    last_key: Bytes,
}

impl<'a> TableWriter<'a> {
    pub(crate) fn create(disk: &'a dyn Disk, number: u64) -> io::Result<Self> {
        Ok(Self {
            disk,
            number,
            file: disk.create(&name(number))?,
            block: BlockWriter::default(),
            buffer: Vec::new(),
            written: 0,
            is_synced: true,
            block_index: Vec::new(),
            block_count: 0,
            hashes: Vec::new(),
            objects: 0,
            first_key: None,
            last_key: Bytes::new(),
        })
    }

    /// Appends an entry. Keys must be pushed in ascending order.
    pub(crate) fn push(&mut self, key: Bytes, entry: &Entry) -> io::Result<()> {
        debug_assert!(self.last_key < key, "a table's keys ascend");
        self.block.push(&key, entry);
        self.hashes.push(filter::hash(&key));
        self.objects += u64::from(is_object(&key, entry));
        self.first_key.get_or_insert_with(|| key.clone());
        self.last_key = key;
        if self.block.len() >= BLOCK_BYTES {
            self.finish_block();
        }
        if self.buffer.len() >= WRITE_BUFFER_BYTES { self.flush_buffer() } else { Ok(()) }
    }

    /// The table's size so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn finish_block(&mut self) {
        let block = self.block.finish(checksum_seed(self.number, self.bytes()));
        self.buffer.extend_from_slice(&block);
        put_key(&mut self.block_index, &self.last_key);
        let end = self.bytes();
        self.block_index.put_u64_le(end);
        self.block_count += 1;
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
        if self.block.len() > 0 {
            self.finish_block();
        }
        let directory_offset = self.bytes();
        let mut directory = Vec::new();
        put_key(&mut directory, self.first_key.as_deref().expect("no table is empty"));
        directory.put_u32_le(self.block_count);
        directory.put_slice(&self.block_index);
        directory.put_slice(&Filter::build(&self.hashes));
        let fields = [directory_offset.to_le_bytes(), self.objects.to_le_bytes()].concat();
        let checksum = directory_checksum(self.number, &directory, &fields);
        for part in [&directory[..], &fields, &checksum.to_le_bytes(), MAGIC] {
            self.buffer.extend_from_slice(part);
        }
        self.flush_buffer()?;
        self.file.sync()?;
        Table::open(self.disk, self.number)
    }
}

fn put_key(bytes: &mut Vec<u8>, key: &[u8]) {
    bytes.put_u16_le(key.len() as u16);
    bytes.put_slice(key);
}
