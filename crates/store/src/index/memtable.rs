//! Entries in memory, which the log also has.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map;
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use stator_core::protocol::store::{Keyspace, WriteOp};

use super::{Entries, Entry, index_key, is_object};
use crate::log::{DamagedValue, Place};
use crate::spaces;

/// Values of at least this many bytes stay in the log. The index refers to them.
const STAYS_IN_LOG: usize = 512;
/// What an entry takes beside its key and its value, approximately.
const OVERHEAD: usize = 100;
/// How many entries are copied at once for a reader, who then holds up no writer.
const CHUNK: usize = 64;
const TREES: usize = Keyspace::ALL.len() << 8;

/// An ordered map that one thread writes and any may read.
pub(crate) struct Memtable {
    /// Counts the store's memtables since it was opened.
    pub(crate) number: u64,
    /// The first segment that may have one of its entries.
    pub(crate) log_from: u64,
    contents: RwLock<Contents>,
}

struct Contents {
    /// By the first two bytes of their keys, which are the keyspace and, for objects, part of a hash. Small trees are
    /// shallow, so a search misses the processor's cache less often.
    entries: Box<[BTreeMap<Key, Entry>]>,
    bytes: usize,
    objects: usize,
    logged: u64,
    ends: BTreeMap<u64, u64>,
}

/// A key with a copy of its first bytes, which decide most comparisons without a look at other memory. Its order is
/// that of the bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    first: u64,
    bytes: Bytes,
}

impl Key {
    fn of(bytes: Bytes) -> Self {
        let padded = || std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
        let first = bytes.first_chunk().copied().unwrap_or_else(padded);
        Self { first: u64::from_be_bytes(first), bytes }
    }
}

/// The tree in which a key belongs.
fn tree_of(key: &[u8]) -> usize {
    let byte = |at| key.get(at).copied().map_or(0, usize::from);
    (byte(0) << 8 | byte(1)).min(TREES - 1)
}

impl Default for Contents {
    fn default() -> Self {
        let entries = (0..TREES).map(|_| BTreeMap::new()).collect();
        Self { entries, bytes: 0, objects: 0, logged: 0, ends: BTreeMap::new() }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.bytes
    }
}

impl Contents {
    fn enter(&mut self, place: Place, key: Bytes, entry: Entry) {
        self.logged += u64::from(place.length);
        self.bytes += size(&key, &entry);
        self.objects += usize::from(is_object(&key, &entry));
        match self.entries[tree_of(&key)].entry(Key::of(key)) {
            btree_map::Entry::Vacant(place) => drop(place.insert(entry)),
            btree_map::Entry::Occupied(mut found) => {
                let old = found.insert(entry);
                self.bytes -= size(&found.key().bytes, &old);
                self.objects -= usize::from(is_object(&found.key().bytes, &old));
            }
        }
    }
}

impl Memtable {
    pub(crate) fn new(number: u64, log_from: u64) -> Arc<Self> {
        Arc::new(Self { number, log_from, contents: RwLock::default() })
    }

    /// Enters changes that are in the log, in the order of their frames.
    pub(crate) fn enter<'a>(&self, changes: impl Iterator<Item = (Place, &'a WriteOp)>) {
        let mut contents = self.contents.write().unwrap_or_else(PoisonError::into_inner);
        let mut changes = changes.peekable();
        while let Some((place, op)) = changes.next() {
            let (key, entry) = entry_of(place, op);
            contents.enter(place, key, entry);
            if changes.peek().is_none_or(|(next, _)| next.segment != place.segment) {
                contents.ends.insert(place.segment, place.end());
            }
        }
    }

    /// Enters the place of a damaged value, so that nobody takes an older one for the newest.
    pub(crate) fn enter_damaged(&self, place: Place, value: &DamagedValue) {
        let mut contents = self.contents.write().unwrap_or_else(PoisonError::into_inner);
        contents.enter(place, index_key(value.keyspace, &value.key), Entry::Place(place));
        contents.ends.insert(place.segment, place.end());
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Entry> {
        self.read().entries[tree_of(key)].get(key).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.read().bytes == 0
    }

    /// Bytes in memory, approximately.
    pub(crate) fn bytes(&self) -> u64 {
        self.read().bytes as u64
    }

    /// How many bytes of the log must be read to make it again.
    pub(crate) fn logged(&self) -> u64 {
        self.read().logged
    }

    /// Where its last record ends, in each segment.
    pub(crate) fn ends(&self) -> BTreeMap<u64, u64> {
        self.read().ends.clone()
    }

    pub(crate) fn objects(&self) -> u64 {
        self.read().objects as u64
    }

    /// All entries from `from` on. Those written meanwhile may be among them.
    pub(crate) fn entries(self: &Arc<Self>, from: Bytes) -> Entries {
        let memtable = Arc::clone(self);
        let mut next = Some(Bound::Included(from));
        let chunks = std::iter::from_fn(move || {
            let chunk = memtable.chunk(next.take()?);
            next = chunk.last().map(|(key, _)| Bound::Excluded(key.clone()));
            Some(chunk)
        });
        Box::new(chunks.flatten().map(Ok))
    }

    fn chunk(&self, from: Bound<Bytes>) -> Vec<(Bytes, Entry)> {
        let contents = self.read();
        let first = match &from {
            Bound::Included(key) | Bound::Excluded(key) => tree_of(key),
            Bound::Unbounded => 0,
        };
        let found = contents.entries[first].range((from.map(Key::of), Bound::Unbounded));
        let found = found.chain(contents.entries[first + 1..].iter().flatten());
        found.take(CHUNK).map(|(key, entry)| (key.bytes.clone(), entry.clone())).collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.contents.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Copies what stays in memory, since the change may be a part of a much larger network buffer.
fn entry_of(place: Place, op: &WriteOp) -> (Bytes, Entry) {
    let (keyspace, key, value) = match op {
        WriteOp::Put { keyspace, key, value } => (keyspace, key, value),
        WriteOp::Delete { keyspace, key } => (keyspace, key, &Bytes::new()),
    };
    let is_small = value.len() < STAYS_IN_LOG;
    let copied = if is_small { &value[..] } else { &[] };
    let mut buffer = Vec::with_capacity(1 + key.len() + copied.len());
    buffer.push(spaces::number(*keyspace));
    buffer.extend_from_slice(key);
    buffer.extend_from_slice(copied);
    let mut buffer = Bytes::from(buffer.into_boxed_slice());
    let entry = match op {
        WriteOp::Delete { .. } => Entry::Deleted,
        WriteOp::Put { .. } if is_small => Entry::Value(buffer.split_off(1 + key.len())),
        WriteOp::Put { .. } => Entry::Place(place),
    };
    (buffer, entry)
}

fn size(key: &Bytes, entry: &Entry) -> usize {
    let value = if let Entry::Value(value) = entry { value.len() } else { 0 };
    key.len() + value + OVERHEAD
}
