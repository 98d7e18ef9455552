//! What the core requires of a local persistence engine (the paper, 5).
//!
//! The core itself only reads from the store ([`ReadStore`]). Its writes leave as effects, one [`Batch`]
//! for each change, so that the change and the marks that belong to it are recorded together or not at all.
//! The shell has a single store writer, which commits and syncs the batches with [`Store`].

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

/// The separate key spaces of a store. Each is ordered by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// The objects of partitions that the node is a replica of. Keys begin with the token.
    Objects,
    /// Whole object states that are kept for other nodes.
    Hints,
    /// The node's own records: in which start the store was last used, collection rounds, saved trees,
    /// damaged objects and the progress of moves.
    Meta,
}

impl Keyspace {
    pub const ALL: [Self; 3] = [Self::Objects, Self::Hints, Self::Meta];

    /// The name on disk.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Objects => "objects",
            Self::Hints => "hints",
            Self::Meta => "meta",
        }
    }
}

/// The longest key that a store accepts, in bytes.
pub const MAX_STORE_KEY: usize = crate::object::StoreKey::MAX_LEN;

/// One change in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOp {
    /// Sets a key.
    Put {
        keyspace: Keyspace,
        /// The key, at most [`MAX_STORE_KEY`] bytes.
        key: Bytes,
        /// The value, of any length.
        value: Bytes,
    },
    /// Removes a key, if it exists.
    Delete { keyspace: Keyspace, key: Bytes },
}

/// Changes that are recorded together or not at all, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Most have one.
    ops: SmallVec<[WriteOp; 1]>,
    /// By how many bytes the stored data shrinks, as far as the writer knows. An engine can't tell without reading.
    pub freed: u64,
}

impl FromIterator<WriteOp> for Batch {
    fn from_iter<I: IntoIterator<Item = WriteOp>>(ops: I) -> Self {
        Self { ops: ops.into_iter().collect(), freed: 0 }
    }
}

impl Batch {
    pub const fn new() -> Self {
        Self { ops: SmallVec::new_const(), freed: 0 }
    }

    pub fn with_capacity(ops: usize) -> Self {
        Self { ops: SmallVec::with_capacity(ops), freed: 0 }
    }

    pub fn put(&mut self, keyspace: Keyspace, key: Bytes, value: Bytes) {
        self.ops.push(WriteOp::Put { keyspace, key, value });
    }

    pub fn delete(&mut self, keyspace: Keyspace, key: Bytes) {
        self.ops.push(WriteOp::Delete { keyspace, key });
    }

    #[inline]
    pub fn ops(&self) -> &[WriteOp] {
        &self.ops
    }

    pub fn into_ops(self) -> Vec<WriteOp> {
        self.ops.into_vec()
    }

    pub fn append(&mut self, mut other: Self) {
        self.ops.append(&mut other.ops);
        self.freed += other.freed;
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// How many bytes its keys and values have.
    #[inline]
    pub fn bytes(&self) -> usize {
        let lengths = self.ops.iter().map(|op| match op {
            WriteOp::Put { key, value, .. } => key.len() + value.len(),
            WriteOp::Delete { key, .. } => key.len(),
        });
        lengths.sum()
    }
}

/// A range of keys. It includes `from`, and all keys up to and beginning with `to`, so that a range of
/// tokens can be given by its first and last token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first possible key.
    pub from: Bytes,
    /// The last possible prefix.
    pub to: Bytes,
}

impl KeyRange {
    /// All keys that begin with this prefix.
    pub const fn of_prefix(prefix: &'static [u8]) -> Self {
        Self { from: Bytes::from_static(prefix), to: Bytes::from_static(prefix) }
    }

    /// The part of the range after a key.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Self {
        Self { from: self.from.clone().max([key, &[0]].concat().into()), to: self.to.clone() }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.from[..] && (key <= &self.to[..] || key.starts_with(&self.to))
    }
}

/// One entry found by a scan.
#[derive(Clone, Debug)]
pub struct ScanItem {
    pub key: Bytes,
    /// The value, or why it can't be read. A damaged entry does not end the scan.
    pub value: Result<Bytes, StoreError>,
}

impl ScanItem {
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// A key, and the approximate size of its entry.
#[derive(Clone, Debug)]
pub struct SizedKey {
    pub key: Bytes,
    pub bytes: u64,
}

/// Figures about a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes on disk, or in memory for the memory engine.
    pub disk_bytes: u64,
    pub approximate_objects: u64,
    /// How many syncs there were since the store was opened.
    pub syncs: u64,
    /// How much free disk space the engine may need to go on, in bytes.
    pub upkeep_bytes: u64,
    /// How much of a store of an older engine was copied to this one, in percent; none if there is none.
    pub moved_percent: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A value does not match its checksum. It is never served and never sent to other nodes.
    #[error("the value of key {key} in {keyspace} is damaged: its checksum does not match", keyspace = keyspace.name())]
    Corrupt {
        keyspace: Keyspace,
        /// The key, in hex.
        key: String,
    },
    /// Part of the store is damaged, beyond a single value. Nothing is written any more, and whatever can
    /// still be read is salvaged before the store is used again.
    #[error("part of the store can't be read (is the disk damaged?): {0}")]
    Damaged(String),
    /// The engine failed to read or write. After a failed write or sync the store accepts no more writes:
    /// the node must stop and recover from the log.
    #[error("the storage engine failed: {0}")]
    Engine(String),
    /// There is no room for a write. A part of it may be written; all of it can be tried again.
    #[error("there is no room on the disk: {0}")]
    Full(String),
    /// An earlier write or sync failed, and the store accepts no more writes.
    #[error("the store stopped after an earlier failure: {0}")]
    Poisoned(String),
}

pub trait ReadStore {
    /// The value of `key`, if it exists.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// The entries of `range` in key order, at most `limit`. To continue, scan again from just after the
    /// last key.
    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError>;

    /// The first keys of `range`, at most `limit`, and whether there may be more. An engine that stores values
    /// apart from their keys doesn't read them.
    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        let (items, has_more) = scan_within(self, keyspace, range, (limit, PAGE_BYTES))?;
        let sized = |item: ScanItem| SizedKey { bytes: item.bytes() as u64, key: item.key };
        Ok((items.into_iter().map(sized).collect(), has_more))
    }
}

/// About how many bytes [`scan_page`] reads.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// It first reads one entry for each so many bytes of the page, to learn how large they are.
const BYTES_PER_FIRST_ENTRY: usize = 1 << 20;

/// The next entries of a range, at most `limit` and not much more than a few MiB, and whether there may be more.
/// Values have any size, so a number of entries alone bounds neither memory nor time.
pub fn scan_page(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
    limit: usize,
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    scan_within(store, keyspace, range, (limit, PAGE_BYTES))
}

/// The same, of at most so many entries and about so many bytes.
pub(crate) fn scan_within(
    store: &(impl ReadStore + ?Sized),
    keyspace: Keyspace,
    range: &KeyRange,
    (limit, most_bytes): (usize, usize),
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    let (mut found, mut range) = (Vec::new(), range.clone());
    let (mut bytes, mut count) = (0, (most_bytes / BYTES_PER_FIRST_ENTRY).clamp(1, 4).min(limit));
    loop {
        let page = store.scan(keyspace, &range, count)?;
        let has_more = page.len() == count;
        bytes += page.iter().map(ScanItem::bytes).sum::<usize>();
        found.extend(page);
        let Some(last) = found.last().filter(|_| has_more) else { return Ok((found, false)) };
        let mean = (bytes / found.len()).max(1);
        let fitting = most_bytes.saturating_sub(bytes) / mean;
        count = fitting.min(8 * count).min(limit - found.len());
        if count == 0 {
            return Ok((found, true));
        }
        range.from = [&last.key[..], &[0]].concat().into();
    }
}

/// A page of objects that background work reads next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextPage {
    pub(crate) range: KeyRange,
    /// Further ranges, which are read while the page has room.
    pub(crate) following: Vec<KeyRange>,
    /// The most objects in it.
    pub(crate) limit: usize,
}

impl NextPage {
    /// Reads the page and drops it. Done on another thread, this spares the shard the wait for the disk.
    pub fn read_ahead(&self, store: &dyn ReadStore) {
        let (mut rows, mut bytes) = (self.limit, PAGE_BYTES);
        for range in std::iter::once(&self.range).chain(&self.following) {
            // The shard meets the same error, and reports it.
            let Ok((found, _)) = scan_within(store, Keyspace::Objects, range, (rows, bytes)) else {
                return;
            };
            rows -= found.len();
            bytes = bytes.saturating_sub(found.iter().map(ScanItem::bytes).sum());
            if rows == 0 || bytes == 0 {
                return;
            }
        }
    }
}

/// A local persistence engine. All threads of a node share it, but only the store writer calls `write`,
/// `sync` and `drop_range`.
pub trait Store: ReadStore + Send + Sync {
    /// Applies all batches. Reads see them at once, and after a crash each batch is there as a whole or not
    /// at all. They may not be durable yet.
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError>;

    /// Makes everything that was written before this call durable (fsync). After an error the store accepts
    /// no more writes.
    fn sync(&self) -> Result<(), StoreError>;

    /// Removes every key of the range. This is durable after the next [`Self::sync`].
    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError>;

    /// An error if the store has failed and accepts no more writes.
    fn health(&self) -> Result<(), StoreError>;

    fn stats(&self) -> StoreStats;

    /// How long the last [`Self::write`] synced. Some engines do that at once, and leave nothing to [`Self::sync`].
    fn synced_for(&self) -> Duration {
        Duration::ZERO
    }

    /// Begins to free the space of deleted and replaced values, in the background. Called now and then while
    /// the disk is nearly full.
    fn reclaim(&self) {}
}

impl<S: ReadStore + ?Sized> ReadStore for std::sync::Arc<S> {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        (**self).get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        (**self).scan(keyspace, range, limit)
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        (**self).scan_keys(keyspace, range, limit)
    }
}

#[cfg(test)]
pub(crate) mod disk;

#[cfg(test)]
mod tests {
    use super::disk::Disk;
    use super::*;

    #[test]
    fn a_page_ends_with_its_limit_or_with_a_few_large_values() {
        let mut disk = Disk::default();
        let mut batch = Batch::new();
        for key in 0..200_u8 {
            let length = if key < 100 { 10 } else { 3 << 20 };
            batch.put(Keyspace::Objects, vec![key].into(), vec![0; length].into());
        }
        disk.write_now(batch);
        let page = |from: u8, limit| {
            let range = KeyRange { from: vec![from].into(), to: Bytes::new() };
            let (found, has_more) =
                scan_page(&disk, Keyspace::Objects, &range, limit).expect("readable");
            (found.first().map(|item| item.key[0]), found.len(), has_more)
        };
        assert_eq!(page(0, 90), (Some(0), 90, true));
        assert_eq!(page(0, 3), (Some(0), 3, true));
        assert_eq!(page(150, 1024), (Some(150), 4, true));
        assert_eq!(page(198, 1024), (Some(198), 2, false));
        assert_eq!(page(250, 1024), (None, 0, false));
    }
}
