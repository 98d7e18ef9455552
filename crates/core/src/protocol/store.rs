//! The core's interface to a local persistence engine (the paper, 5).
//!
//! The core only reads from the store ([`ReadStore`]). It can ask whether a read would wait for the disk, and have another thread run it first ([`Warmup`]). Writes are
//! emitted as effects, one [`Batch`] per
//! change, so that a change and its metadata are recorded atomically. The shell has a single store writer,
//! which commits and syncs the batches through [`Store`].

mod batch;
mod summary;
mod warmup;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

pub use self::batch::{Batch, WriteOp};
pub use self::summary::{Due, RowSummary};
pub use self::warmup::Warmup;
use super::effect::DiskLevel;

/// The separate key spaces of a store. Each is ordered by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// Objects in the partitions that this node replicates. Keys begin with the token.
    Objects,
    /// Full object states stored on behalf of other nodes.
    Hints,
    /// Node metadata: the store's last boot number, collection rounds, saved trees, damaged objects and
    /// transfer progress.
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

/// An engine may store values of at least this size apart from their keys. Reading one then costs an additional disk read.
pub const LARGE_VALUE_BYTES: usize = 512;

/// The longest key that a store accepts, in bytes.
pub const MAX_STORE_KEY: usize = crate::object::StoreKey::MAX_LEN;

/// An inclusive key range whose upper bound is a prefix: it also contains every key that starts with `to`.
/// This lets a token range be expressed by its first and last token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first possible key.
    pub from: Bytes,
    /// The last possible prefix.
    pub to: Bytes,
}

impl KeyRange {
    /// All keys that begin with this prefix.
    pub const fn for_prefix(prefix: &'static [u8]) -> Self {
        Self { from: Bytes::from_static(prefix), to: Bytes::from_static(prefix) }
    }

    /// The part of the range after a key.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Self {
        Self { from: self.from.clone().max([key, &[0]].concat().into()), to: self.to.clone() }
    }

    /// The first key after the range, or `None` if `to` has only `0xff` bytes.
    pub fn end(&self) -> Option<Bytes> {
        let last = self.to.iter().rposition(|byte| *byte != 0xff)?;
        let mut end = self.to[..=last].to_vec();
        end[last] += 1;
        Some(end.into())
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

/// An object's value, or its summary if that saved a read.
#[derive(Clone, Debug)]
pub enum Summarized {
    Value(Bytes),
    Summary(RowSummary),
}

/// Decides from an object's key, and from the summary that a large one has, whether a scan reads its value.
pub type ValueFilter<'a> = &'a dyn Fn(&Bytes, Option<&RowSummary>) -> bool;

/// A page of objects, of which a [`ValueFilter`] may have skipped some.
#[derive(Clone, Debug, Default)]
pub struct FilteredPage {
    pub items: Vec<ScanItem>,
    pub skipped: Vec<(Bytes, Option<RowSummary>)>,
    /// The last key, if there may be more after it.
    pub resume_after: Option<Bytes>,
}

impl FilteredPage {
    /// Reads a page with all its values.
    pub fn unfiltered(
        store: &(impl ReadStore + ?Sized),
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Self, StoreError> {
        let (items, has_more) = scan_bounded(store, Keyspace::Objects, range, limit, max_bytes)?;
        let resume_after = items.last().filter(|_| has_more).map(|last| last.key.clone());
        Ok(Self { items, skipped: Vec::new(), resume_after })
    }
}

/// Whom a disk read serves. Background reads are admitted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadPriority {
    Client,
    /// Repairs, moves, hints, and building trees.
    Repair,
    /// Expiry, collection, and the engine's cleaner.
    Cleanup,
    Backup,
    Scrub,
}

/// One step of checking a store's files against their checksums.
#[derive(Clone, Debug, Default)]
pub struct VerifyStep {
    /// The bytes that count towards a pass over [`StoreStats::disk_bytes`].
    pub bytes: u64,
    /// The objects whose current value is damaged.
    pub damaged: Vec<Bytes>,
    pub is_pass_finished: bool,
}

/// A key, and the approximate size of its entry.
#[derive(Clone, Debug)]
pub struct SizedKey {
    pub key: Bytes,
    pub bytes: u64,
}

/// Store statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes on disk, or in memory for the memory engine.
    pub disk_bytes: u64,
    pub approximate_objects: u64,
    /// Number of syncs since the store was opened.
    pub syncs: u64,
    /// Free disk space that the engine may need for compaction, in bytes.
    pub compaction_bytes: u64,
    pub engine: EngineStats,
}

/// The inner state of the disk engine. Counters begin when the store is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// The last one includes all deeper levels.
    pub levels: [LevelStats; 7],
    /// The bytes of replaced and deleted values in the log.
    pub dead_log_bytes: u64,
    /// An estimate of the same for the tables.
    pub dead_table_bytes: u64,
    /// The live bytes of the log that still have the previous format.
    pub unconverted_bytes: u64,
    pub written: WrittenBytes,
    /// How long writes have waited for maintenance.
    pub stall_time: Duration,
    /// The tables that were written again, because their directories were damaged.
    pub repaired_tables: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LevelStats {
    pub tables: u64,
    pub bytes: u64,
}

/// The bytes that the engine has written, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenBytes {
    pub commits: u64,
    pub flushes: u64,
    pub merges: u64,
    pub cleaning: u64,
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
    /// The damage extends beyond a single value. Writes stop, and all readable data is salvaged before the
    /// store is used again.
    #[error("part of the store can't be read (is the disk damaged?): {0}")]
    Damaged(String),
    /// The engine failed to read or write. After a failed write or sync the store accepts no more writes:
    /// the node must stop and recover from the log.
    #[error("the storage engine failed: {0}")]
    Engine(String),
    /// The disk is full. The write may be partly applied, and can be retried in full.
    #[error("no space left on the disk: {0}")]
    Full(String),
    /// An earlier write or sync failed, and the store accepts no more writes.
    #[error("the store stopped after an earlier failure: {0}")]
    Poisoned(String),
    /// The read would wait for the disk. Occurs only within [`ReadStore::without_blocking`].
    #[error("the data is not in memory")]
    Cold,
}

pub trait ReadStore {
    /// The value of `key`, if it exists.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns up to `limit` entries of `range` in key order. To continue, scan again from just after the
    /// last key.
    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError>;

    /// Returns the last `limit` entries of `range`, in descending order.
    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError>;

    /// Returns up to `limit` keys from the start of `range`, and whether there may be more. Engines that
    /// store values separately from keys skip reading the values.
    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        let (items, has_more) = scan_bounded(self, keyspace, range, limit, PAGE_BYTES)?;
        let to_sized_key = |item: ScanItem| SizedKey { bytes: item.bytes() as u64, key: item.key };
        Ok((items.into_iter().map(to_sized_key).collect(), has_more))
    }

    /// Like [`Self::get`] for an object, but may return its summary instead. A damaged value can have an intact summary.
    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        Ok(self.get(Keyspace::Objects, key)?.map(Summarized::Value))
    }

    /// Returns up to `limit` objects of `range`, and about `max_bytes` of their values. The engine may ignore the filter.
    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        _wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        FilteredPage::unfiltered(self, range, limit, max_bytes)
    }

    /// Runs `read`, whose reads fail with [`StoreError::Cold`] instead of waiting for the disk. Returns whether none did.
    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        read();
        true
    }

    /// Whether a single damaged block spans all of `range`, so that no part of it can be scanned.
    fn is_within_damage(&self, _keyspace: Keyspace, _range: &KeyRange) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// The keys of a range that can't be scanned, as far as the engine can still list them.
    fn remains(&self, _keyspace: Keyspace, _range: &KeyRange) -> Result<Remains, StoreError> {
        Ok(Box::new(std::iter::empty()))
    }

    /// Like [`Self::get`], but if nothing at all is known about some lost keys, this one is taken not to be among them.
    fn get_remaining(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get(keyspace, key)
    }
}

/// The keys that intact blocks have within the range of damaged ones. Some may be deleted: [`ReadStore::get_remaining`]
/// has their values, or fails.
pub type Remains = Box<dyn Iterator<Item = Result<Bytes, StoreError>>>;

/// Approximate byte limit of [`scan_page`].
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// Entry size assumed for a page's first read, before actual sizes are known.
const ASSUMED_ENTRY_BYTES: usize = 1 << 20;

/// Returns up to `limit` entries of a range, capped at a few MiB, and whether there may be more. Values can
/// have any size, so an entry limit alone bounds neither memory nor time.
pub fn scan_page(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
    limit: usize,
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    scan_bounded(store, keyspace, range, limit, PAGE_BYTES)
}

/// Like [`scan_page`], but with an explicit, approximate byte limit.
pub(crate) fn scan_bounded(
    store: &(impl ReadStore + ?Sized),
    keyspace: Keyspace,
    range: &KeyRange,
    limit: usize,
    max_bytes: usize,
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    read_bounded(limit, max_bytes, |last, count| match last {
        Some(last) => store.scan(keyspace, &range.after(last), count),
        None => store.scan(keyspace, range, count),
    })
}

/// Like [`scan_page`], but from the end of the range.
pub(crate) fn scan_page_backward(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &Range<Bytes>,
    limit: usize,
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    read_bounded(limit, PAGE_BYTES, |last, count| {
        let end = last.unwrap_or(&range.end).clone();
        store.scan_backward(keyspace, &(range.start.clone()..end), count)
    })
}

/// Fills a page with ever larger reads. `read` returns a number of entries that follow the last key so far.
fn read_bounded(
    limit: usize,
    max_bytes: usize,
    read: impl Fn(Option<&Bytes>, usize) -> Result<Vec<ScanItem>, StoreError>,
) -> Result<(Vec<ScanItem>, bool), StoreError> {
    let mut items = Vec::<ScanItem>::new();
    let (mut bytes, mut count) = (0, (max_bytes / ASSUMED_ENTRY_BYTES).clamp(1, 4).min(limit));
    loop {
        let page = read(items.last().map(|last| &last.key), count)?;
        let has_more = page.len() == count;
        bytes += page.iter().map(ScanItem::bytes).sum::<usize>();
        items.extend(page);
        if !has_more || items.is_empty() {
            return Ok((items, false));
        }
        let mean_bytes = (bytes / items.len()).max(1);
        let capacity = max_bytes.saturating_sub(bytes) / mean_bytes;
        count = capacity.min(8 * count).min(limit - items.len());
        if count == 0 {
            return Ok((items, true));
        }
    }
}

/// A local persistence engine. All threads of a node share it, but only the store writer calls `write`,
/// `sync` and `drop_range`.
pub trait Store: ReadStore + Send + Sync {
    /// Applies all batches. They are visible to reads immediately, but may not be durable yet. Each batch is
    /// atomic across a crash.
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError>;

    /// Makes everything that was written before this call durable (fsync). After an error the store accepts
    /// no more writes.
    fn sync(&self) -> Result<(), StoreError>;

    /// Removes every key of the range. This is durable after the next [`Self::sync`].
    fn drop_range(&self, keyspace: Keyspace, range: &KeyRange) -> Result<(), StoreError>;

    /// Returns an error if the store has failed and no longer accepts writes.
    fn health(&self) -> Result<(), StoreError>;

    fn stats(&self) -> StoreStats;

    /// Time that the last [`Self::write`] spent syncing. Some engines sync there instead of in
    /// [`Self::sync`].
    fn last_sync_duration(&self) -> Duration {
        Duration::ZERO
    }

    /// Reports how full the disk is. The fuller it is, the more an engine may rewrite to free some space.
    fn set_disk_level(&self, _level: DiskLevel) {}

    /// Starts to write the engine's newest format, which earlier releases can't open, and converts the existing data in
    /// the background (safety rule 29).
    fn upgrade_format(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether [`Self::upgrade_format`] has ever succeeded on this store.
    fn has_newest_format(&self) -> bool {
        false
    }

    /// Checks the next part of the store's files, in a cycle that continues after a restart. Returns `None` if the engine
    /// has no summaries, since the shards' scrub then reads every value.
    fn verify(&self) -> Result<Option<VerifyStep>, StoreError> {
        Ok(None)
    }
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

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        (**self).scan_backward(keyspace, range, limit)
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        (**self).scan_keys(keyspace, range, limit)
    }

    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        (**self).get_summarized(key)
    }

    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        (**self).scan_filtered(range, limit, max_bytes, wants_value)
    }

    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        (**self).without_blocking(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Disk;

    #[test]
    fn scan_page_stops_at_entry_or_byte_limit() {
        let mut disk = Disk::default();
        let mut batch = Batch::new();
        for key in 0..200_u8 {
            let length = if key < 100 { 10 } else { 3 << 20 };
            batch.put(Keyspace::Objects, vec![key].into(), vec![0; length].into());
        }
        disk.write_now(batch);
        let page = |from: u8, limit| {
            let range = KeyRange { from: vec![from].into(), to: Bytes::new() };
            let (items, has_more) =
                scan_page(&disk, Keyspace::Objects, &range, limit).expect("readable");
            (items.first().map(|item| item.key[0]), items.len(), has_more)
        };
        assert_eq!(page(0, 90), (Some(0), 90, true));
        assert_eq!(page(0, 3), (Some(0), 3, true));
        assert_eq!(page(150, 1024), (Some(150), 4, true));
        assert_eq!(page(198, 1024), (Some(198), 2, false));
        assert_eq!(page(250, 1024), (None, 0, false));
    }
}
