//! The memtable: an in-memory index of recent log entries.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use stator_core::protocol::store::Keyspace;

use super::{Entries, Entry, index_key, is_object};
use crate::keyspaces;
use crate::log::{Change, Content, DamagedValue, Location};

/// The approximate memory overhead of an entry, excluding its key and value.
const ENTRY_OVERHEAD: usize = 140;
/// Iterators copy this many entries at a time, so that they block the writer only briefly.
const ENTRIES_PER_CHUNK: usize = 64;
/// Many scans want only a few entries.
const ENTRIES_IN_FIRST_CHUNK: usize = 8;
const TREE_COUNT: usize = Keyspace::ALL.len() << 8;

/// An ordered map with one writer and any number of readers.
pub(crate) struct Memtable {
    /// A sequence number, counted from when the store was opened.
    pub(crate) number: u64,
    /// The first log segment that may contain entries of this memtable.
    pub(crate) first_segment: u64,
    contents: RwLock<Contents>,
}

struct Contents {
    /// Sharded by the first two key bytes: the keyspace and, for objects, part of a hash. Small trees are
    /// shallow, so a search causes fewer CPU cache misses.
    entries: Box<[BTreeMap<Key, Entry>]>,
    bytes: usize,
    objects: usize,
    log_bytes: u64,
    segment_ends: BTreeMap<u64, u64>,
}

/// A key with an inline copy of its prefix, which decides most comparisons without following a pointer. Sorts
/// like the raw bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    prefix: u64,
    bytes: Bytes,
}

impl Key {
    fn new(bytes: Bytes) -> Self {
        let padded = || std::array::from_fn(|index| bytes.get(index).copied().unwrap_or(0));
        let prefix = bytes.first_chunk().copied().unwrap_or_else(padded);
        Self { prefix: u64::from_be_bytes(prefix), bytes }
    }
}

/// The tree in which a key belongs.
fn tree_index(key: &[u8]) -> usize {
    let byte = |index| key.get(index).copied().map_or(0, usize::from);
    (byte(0) << 8 | byte(1)).min(TREE_COUNT - 1)
}

impl Default for Contents {
    fn default() -> Self {
        let entries = (0..TREE_COUNT).map(|_| BTreeMap::new()).collect();
        Self { entries, bytes: 0, objects: 0, log_bytes: 0, segment_ends: BTreeMap::new() }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.bytes
    }
}

impl Contents {
    fn insert(&mut self, location: Location, key: Bytes, entry: Entry) {
        self.log_bytes += u64::from(location.length);
        self.bytes += entry_size(&key, &entry);
        self.objects += usize::from(is_object(&key, &entry));
        match self.entries[tree_index(&key)].entry(Key::new(key)) {
            btree_map::Entry::Vacant(slot) => drop(slot.insert(entry)),
            btree_map::Entry::Occupied(mut slot) => {
                let old = slot.insert(entry);
                self.bytes -= entry_size(&slot.key().bytes, &old);
                self.objects -= usize::from(is_object(&slot.key().bytes, &old));
            }
        }
    }
}

impl Memtable {
    pub(crate) fn new(number: u64, first_segment: u64) -> Arc<Self> {
        Arc::new(Self { number, first_segment, contents: RwLock::default() })
    }

    /// Inserts changes that are already in the log. They must be in log order.
    pub(crate) fn insert<'a>(&self, changes: impl Iterator<Item = (Location, &'a Change)>) {
        let mut contents = self.contents.write();
        let mut changes = changes.peekable();
        while let Some((location, change)) = changes.next() {
            let (key, entry) = to_entry(location, change);
            contents.insert(location, key, entry);
            if changes.peek().is_none_or(|(next, _)| next.segment != location.segment) {
                contents.segment_ends.insert(location.segment, location.end());
            }
        }
    }

    /// Inserts the location of a damaged value, so that reads fail instead of returning an older value.
    pub(crate) fn insert_damaged(&self, location: Location, value: &DamagedValue) {
        let mut contents = self.contents.write();
        let entry = Entry::Location(location, None);
        contents.insert(location, index_key(value.keyspace, &value.key), entry);
        contents.segment_ends.insert(location.segment, location.end());
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Entry> {
        self.contents.read().entries[tree_index(key)].get(key).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.contents.read().bytes == 0
    }

    /// The approximate memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.contents.read().bytes as u64
    }

    /// The number of log bytes that a replay must read to rebuild this memtable.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.contents.read().log_bytes
    }

    /// The end offset of this memtable's last record in each segment.
    pub(crate) fn segment_ends(&self) -> BTreeMap<u64, u64> {
        self.contents.read().segment_ends.clone()
    }

    pub(crate) fn object_count(&self) -> u64 {
        self.contents.read().objects as u64
    }

    /// Iterates over the entries starting at `from`. Concurrent writes may or may not be included.
    pub(crate) fn entries(self: &Arc<Self>, from: Bytes) -> Entries {
        let memtable = Arc::clone(self);
        let mut next = Some(Bound::Included(from));
        let mut size = ENTRIES_IN_FIRST_CHUNK;
        let chunks = std::iter::from_fn(move || {
            let chunk = memtable.chunk(next.take()?, size);
            size = ENTRIES_PER_CHUNK.min(2 * size);
            next = chunk.last().map(|(key, _)| Bound::Excluded(key.clone()));
            Some(chunk)
        });
        Box::new(chunks.flatten().map(Ok))
    }

    /// Like [`Self::entries`], but descending, and without `end` itself.
    pub(crate) fn entries_before(self: &Arc<Self>, end: Bytes) -> Entries {
        let (memtable, mut next) = (Arc::clone(self), Some(end));
        let chunks = std::iter::from_fn(move || {
            let (end, contents) = (next.take()?, memtable.contents.read());
            let (earlier, rest) = contents.entries.split_at(tree_index(&end));
            let entries = earlier.iter().flatten().chain(rest[0].range(..Key::new(end)));
            let chunk = copy_chunk(entries.rev(), ENTRIES_PER_CHUNK);
            next = chunk.last().map(|(key, _)| key.clone());
            Some(chunk)
        });
        Box::new(chunks.flatten().map(Ok))
    }

    fn chunk(&self, from: Bound<Bytes>, size: usize) -> Vec<(Bytes, Entry)> {
        let contents = self.contents.read();
        let first_tree = match &from {
            Bound::Included(key) | Bound::Excluded(key) => tree_index(key),
            Bound::Unbounded => 0,
        };
        let entries = contents.entries[first_tree].range((from.map(Key::new), Bound::Unbounded));
        copy_chunk(entries.chain(contents.entries[first_tree + 1..].iter().flatten()), size)
    }
}

fn copy_chunk<'a>(
    entries: impl Iterator<Item = (&'a Key, &'a Entry)>,
    size: usize,
) -> Vec<(Bytes, Entry)> {
    let mut chunk = Vec::with_capacity(size);
    chunk.extend(entries.take(size).map(|(key, entry)| (key.bytes.clone(), entry.clone())));
    chunk
}

/// Builds a change's index entry. Copies the key and any inline value, since they may point into a much larger network
/// buffer.
fn to_entry(location: Location, change: &Change) -> (Bytes, Entry) {
    let inline_value = match &change.content {
        Content::Plain(value) if !change.is_large() => Some(&value[..]),
        _ => None,
    };
    let mut buffer = Vec::with_capacity(1 + change.key.len() + inline_value.map_or(0, <[u8]>::len));
    buffer.push(keyspaces::number(change.keyspace));
    buffer.extend_from_slice(&change.key);
    if let Some(value) = inline_value {
        buffer.extend_from_slice(value);
    }
    let mut buffer = Bytes::from(buffer.into_boxed_slice());
    let entry = match &change.content {
        Content::Deleted => Entry::Deleted,
        _ if inline_value.is_some() => Entry::Value(buffer.split_off(1 + change.key.len())),
        Content::Plain(_) => Entry::Location(location, None),
        Content::Packed(packed) => Entry::Location(location, packed.summary),
    };
    (buffer, entry)
}

fn entry_size(key: &Bytes, entry: &Entry) -> usize {
    let value = if let Entry::Value(value) = entry { value.len() } else { 0 };
    key.len() + value + ENTRY_OVERHEAD
}
