//! An in-memory disk for core tests. Writes become readable once synced.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use super::{Batch, KeyRange, Keyspace, ReadStore, ScanItem, StoreError, WriteOp};
use crate::protocol::effect::{Effect, Effects, Ticket};

#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) synced: BTreeMap<(Keyspace, Bytes), Bytes>,
    pub(crate) unsynced: VecDeque<(Ticket, Batch)>,
    /// Entries that can't be read until they are written again.
    pub(crate) damaged: Vec<Bytes>,
    /// Number of hints read by scans.
    pub(crate) hints_read: Cell<usize>,
    /// Number of objects read by scans.
    pub(crate) objects_read: Cell<usize>,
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
        for op in self.unsynced.drain(..).flat_map(|(_, batch)| batch.into_ops()) {
            match op {
                WriteOp::Put { keyspace, key, value } => {
                    self.damaged.retain(|damaged| *damaged != key);
                    self.synced.insert((keyspace, key), value);
                }
                WriteOp::Delete { keyspace, key } => drop(self.synced.remove(&(keyspace, key))),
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

    /// Whether there is an object under this key.
    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.synced.contains_key(&(Keyspace::Objects, key.clone()))
    }

    pub(crate) fn rows(&self, keyspace: Keyspace) -> BTreeMap<Bytes, Bytes> {
        let rows = self.synced.iter().filter(|((space, _), _)| *space == keyspace);
        rows.map(|((_, key), value)| (key.clone(), value.clone())).collect()
    }

    fn read(&self, keyspace: Keyspace, key: &Bytes, value: &Bytes) -> Result<Bytes, StoreError> {
        if self.damaged.contains(key) {
            return Err(StoreError::Corrupt { keyspace, key: format!("{key:?}") });
        }
        Ok(value.clone())
    }
}

impl ReadStore for Disk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let key = Bytes::copy_from_slice(key);
        let value = self.synced.get(&(keyspace, key.clone()));
        value.map(|value| self.read(keyspace, &key, value)).transpose()
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let from = Bound::Included((keyspace, range.from.clone()));
        let rows = self.synced.range((from, Bound::Unbounded));
        let rows = rows.take_while(|((space, key), _)| *space == keyspace && range.contains(key));
        let item = |((_, key), value): (&(Keyspace, Bytes), &Bytes)| {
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
