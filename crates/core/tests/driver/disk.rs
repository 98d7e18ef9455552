//! An in-memory disk for core tests. Writes become readable once synced.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use stator_core::protocol::effect::{Effect, Effects, Ticket};
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, StoreError, WriteOp,
};

#[derive(Clone, Default)]
pub(crate) struct Disk {
    synced: BTreeMap<Keyspace, BTreeMap<Bytes, Bytes>>,
    pub(crate) unsynced: VecDeque<(Ticket, Batch)>,
    /// Entries that can't be read until they are written again.
    pub(crate) damaged: Vec<Bytes>,
    /// Makes every scan return an error.
    pub(crate) fails_scans: bool,
    /// Whether every read would wait for the disk.
    pub(crate) is_cold: bool,
    /// Number of hints read by scans.
    pub(crate) hints_read: Cell<usize>,
    /// Number of objects read by scans.
    pub(crate) objects_read: Cell<usize>,
    /// Number of point reads.
    pub(crate) lookups: Cell<u64>,
}

impl Disk {
    /// Takes the batches out of a step's effects and drops the rest.
    pub(crate) fn collect(&mut self, out: &mut Effects) {
        self.unsynced.extend(out.drain().filter_map(|effect| match effect {
            Effect::Write { batch, ticket } => Some((ticket, batch)),
            _ => None,
        }));
    }

    /// Syncs all batches, and returns the last one's ticket.
    pub(crate) fn sync(&mut self) -> Option<Ticket> {
        let last = self.unsynced.back().map(|(ticket, _)| *ticket);
        for op in
            std::mem::take(&mut self.unsynced).into_iter().flat_map(|(_, batch)| batch.into_ops())
        {
            match op {
                WriteOp::Put { keyspace, key, value } => {
                    self.damaged.retain(|damaged| *damaged != key);
                    self.insert(keyspace, key, value);
                }
                WriteOp::Delete { keyspace, key } => {
                    self.synced.entry(keyspace).or_default().remove(&key);
                }
            }
        }
        last
    }

    /// Collects the batches in `out` and syncs them.
    pub(crate) fn apply(&mut self, out: &mut Effects) -> Option<Ticket> {
        self.collect(out);
        self.sync()
    }

    /// Writes and syncs a batch, as the shell does before the shard starts.
    pub(crate) fn write_now(&mut self, batch: Batch) {
        self.unsynced.push_back((Ticket::default(), batch));
        self.sync();
    }

    /// Stores a row directly.
    pub(crate) fn insert(&mut self, keyspace: Keyspace, key: Bytes, value: Bytes) {
        self.synced.entry(keyspace).or_default().insert(key, value);
    }

    /// Whether there is an object under this key.
    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.synced.get(&Keyspace::Objects).is_some_and(|rows| rows.contains_key(key))
    }

    pub(crate) fn rows(&self, keyspace: Keyspace) -> BTreeMap<Bytes, Bytes> {
        self.synced.get(&keyspace).cloned().unwrap_or_default()
    }

    fn read(&self, keyspace: Keyspace, key: &Bytes, value: &Bytes) -> Result<Bytes, StoreError> {
        if self.damaged.contains(key) {
            return Err(StoreError::Corrupt { keyspace, key: format!("{key:?}") });
        }
        Ok(value.clone())
    }
}

impl ReadStore for Disk {
    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        if !self.is_cold {
            read();
        }
        !self.is_cold
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.lookups.set(self.lookups.get() + 1);
        let row = self.synced.get(&keyspace).and_then(|rows| rows.get_key_value(key));
        row.map(|(key, value)| self.read(keyspace, key, value)).transpose()
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let rows = self.synced.get(&keyspace).into_iter().flatten().rev();
        let item = |(key, value): (&Bytes, &Bytes)| ScanItem {
            key: key.clone(),
            value: self.read(keyspace, key, value),
        };
        Ok(rows.filter(|(key, _)| range.contains(*key)).take(limit).map(item).collect())
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        if self.fails_scans {
            return Err(StoreError::Damaged("a table".into()));
        }
        let Some(rows) = self.synced.get(&keyspace) else { return Ok(Vec::new()) };
        let rows = rows.range(range.from.clone()..).take_while(|(key, _)| range.contains(key));
        let item = |(key, value): (&Bytes, &Bytes)| {
            let value = self.read(keyspace, key, value);
            ScanItem { key: key.clone(), value }
        };
        let items: Vec<ScanItem> = rows.take(limit).map(item).collect();
        if keyspace == Keyspace::Hints {
            self.hints_read.set(self.hints_read.get() + items.len());
        }
        if keyspace == Keyspace::Objects {
            self.objects_read.set(self.objects_read.get() + items.len());
        }
        Ok(items)
    }
}
