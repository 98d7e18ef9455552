//! A node's simulated disk, with a single store writer as in production.
//!
//! # Fault model
//!
//! - Batches are queued in memory in submission order. When the writer is idle, it takes all queued batches,
//!   commits them (which makes them visible to reads) and syncs them.
//! - A **crash** loses all queued batches. A random prefix of the committed but unsynced batches survives,
//!   because the engine has a single journal and can lose only its tail. If the cut falls inside a batch, the
//!   batch is **torn**: it fails its checksum during recovery and is dropped entirely, since batches are
//!   atomic.
//! - Synced data survives every crash.
//! - A **slow** disk takes longer for commits and syncs; nothing else changes.
//! - A **wipe** empties the disk. A **rollback** restores an earlier synced state. A **corrupt**
//!   object reads as damaged until it is written again. A **full** disk accepts no more values. What
//!   these faults may destroy is limited: see `crates/sim/src/world/destroy.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};

use bytes::Bytes;
use stator_core::identity::BootNumber;
use stator_core::object::Hex;
use stator_core::protocol::effect::Ticket;
use stator_core::protocol::mark::{Mark, RunHistory};
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, StoreError, WriteOp,
};
use stator_core::replica::key_index_rows;

type Entries = [BTreeMap<Bytes, Bytes>; 3];

/// The contents of a node's disk and its pending writes.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    visible: Entries,
    damaged: BTreeSet<(Keyspace, Bytes)>,
    /// Whether reads of objects and hints fail for now, as when a node has too many open files.
    pub fails_reads: bool,
    pending: VecDeque<PendingBatch>,
    unsynced: Vec<UnsyncedBatch>,
    writer: WriterState,
    /// The sync mark of the last commit, or `None` if the disk doesn't track marks.
    mark: Option<Mark>,
}

/// The state of the store writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriterState {
    /// Ready to take the next batches immediately.
    #[default]
    Idle,
    Committing,
    Syncing,
}

#[derive(Clone, Debug)]
struct PendingBatch {
    shard: u8,
    ticket: Ticket,
    batch: Batch,
}

/// A committed but unsynced batch, with its undo log.
#[derive(Clone, Debug)]
struct UnsyncedBatch {
    shard: u8,
    ticket: Ticket,
    undo: Vec<(Keyspace, Bytes, Option<Bytes>)>,
}

/// A copy of the durable data at one moment.
#[derive(Clone, Debug, Default)]
pub struct Backup(Entries);

/// How many unsynced batches survive a crash, and whether the next one was half written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashPoint {
    /// The number of committed batches that survive, oldest first.
    pub survivors: usize,
    /// Whether the next batch is partly written.
    pub torn: bool,
}

const fn keyspace_index(keyspace: Keyspace) -> usize {
    match keyspace {
        Keyspace::Objects => 0,
        Keyspace::Hints => 1,
        Keyspace::Meta => 2,
    }
}

impl Disk {
    /// Records a boot, as a production node does when it claims its store.
    pub fn record_boot(&mut self, boot: BootNumber) {
        let mut batch = Batch::new();
        RunHistory::load(self).expect("only objects are damaged").start_run(boot, &mut batch);
        self.write_now(batch);
        self.mark = Some(Mark::first(boot));
    }

    /// The mark of the last commit, which may not be synced yet.
    pub fn mark(&self) -> Mark {
        self.mark.unwrap_or_default()
    }

    /// Queues a batch for the writer.
    pub fn enqueue(&mut self, shard: u8, ticket: Ticket, batch: Batch) {
        self.pending.push_back(PendingBatch { shard, ticket, batch });
    }

    pub const fn writer(&self) -> WriterState {
        self.writer
    }

    /// Whether the writer is idle and has pending batches.
    pub fn has_work(&self) -> bool {
        self.writer == WriterState::Idle && !self.pending.is_empty()
    }

    /// Whether all submitted batches are durable.
    pub fn is_idle(&self) -> bool {
        self.writer == WriterState::Idle && self.pending.is_empty()
    }

    /// Starts to commit the waiting batches.
    pub fn start_commit(&mut self) {
        self.writer = WriterState::Committing;
    }

    /// Commits all waiting batches, which makes them visible but not durable, and begins the sync.
    pub fn commit(&mut self) {
        let (waiters, mut batches): (Vec<_>, Vec<_>) = self
            .pending
            .drain(..)
            .map(|pending| ((pending.shard, pending.ticket), pending.batch))
            .unzip();
        if let Some(mark) = &mut self.mark {
            mark.advance(&mut batches);
        }
        for ((shard, ticket), batch) in waiters.into_iter().zip(batches) {
            let undo = batch.into_ops().into_iter().map(|op| self.apply(op)).collect();
            self.unsynced.push(UnsyncedBatch { shard, ticket, undo });
        }
        self.writer = WriterState::Syncing;
    }

    /// Completes the sync, making all committed batches durable. Returns each shard's newest ticket.
    pub fn sync(&mut self) -> BTreeMap<u8, Ticket> {
        self.writer = WriterState::Idle;
        let mut newest = BTreeMap::new();
        for batch in self.unsynced.drain(..) {
            newest.insert(batch.shard, batch.ticket);
        }
        newest
    }

    /// Writes a batch durably while the node is down.
    pub fn write_now(&mut self, batch: Batch) {
        for op in batch.into_ops() {
            self.apply(op);
        }
    }

    pub fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// The number of committed but unsynced batches.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Simulates a process crash. Returns the number of batches lost, including queued ones.
    pub fn crash(&mut self, point: CrashPoint) -> usize {
        let lost = self.pending.len() + self.unsynced.len().saturating_sub(point.survivors);
        self.pending.clear();
        while self.unsynced.len() > point.survivors {
            let batch = self.unsynced.pop().expect("it is longer than the survivors");
            for (keyspace, key, old_value) in batch.undo.into_iter().rev() {
                let entries = &mut self.visible[keyspace_index(keyspace)];
                match old_value {
                    Some(value) => entries.insert(key, value),
                    None => entries.remove(&key),
                };
            }
        }
        self.unsynced.clear();
        self.writer = WriterState::Idle;
        lost
    }

    /// The value that a key would have after a crash that loses all unsynced batches.
    pub fn durable(&self, keyspace: Keyspace, key: &[u8]) -> Option<Bytes> {
        let changes = self.unsynced.iter().flat_map(|batch| &batch.undo);
        let mut matches =
            changes.filter(|(space, entry_key, _)| *space == keyspace && entry_key == key);
        match matches.next() {
            Some((_, _, old_value)) => old_value.clone(),
            None => self.visible[keyspace_index(keyspace)].get(key).cloned(),
        }
    }

    /// Returns a key's latest value, including pending writes.
    pub fn latest(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Bytes> {
        let pending =
            self.pending.iter().rev().flat_map(|pending| pending.batch.ops().iter().rev());
        let newest = pending.map(|op| match op {
            WriteOp::Put { keyspace: space, key, value } => (*space, key, Some(value)),
            WriteOp::Delete { keyspace: space, key } => (*space, key, None),
        });
        let mut matches =
            newest.filter(|(space, entry_key, _)| *space == keyspace && entry_key[..] == *key);
        match matches.next() {
            Some((_, _, value)) => value,
            None => self.visible[keyspace_index(keyspace)].get(key),
        }
    }

    /// Whether a range has any entries, including pending writes.
    pub fn has_any(&self, keyspace: Keyspace, range: &KeyRange) -> bool {
        let pending = self.pending.iter().flat_map(|pending| pending.batch.ops());
        let mut puts = pending.filter_map(|op| match op {
            WriteOp::Put { keyspace: space, key, .. } => Some((*space, key)),
            WriteOp::Delete { .. } => None,
        });
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Included(&range.from), Bound::Unbounded);
        let first = self.visible[keyspace_index(keyspace)].range::<[u8], _>(bounds).next();
        first.is_some_and(|(key, _)| range.contains(key))
            || puts.any(|(space, key)| space == keyspace && range.contains(key))
    }

    /// The bytes of a row as they were written, even if it is damaged.
    pub fn undamaged(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Bytes> {
        self.visible[keyspace_index(keyspace)].get(key)
    }

    pub fn damaged_objects(&self) -> impl Iterator<Item = &Bytes> {
        self.damaged
            .iter()
            .filter(|(keyspace, _)| *keyspace == Keyspace::Objects)
            .map(|(_, key)| key)
    }

    /// Returns the keys of all rows visible to reads.
    pub fn keys(&self, keyspace: Keyspace) -> impl Iterator<Item = &Bytes> {
        self.visible[keyspace_index(keyspace)].keys()
    }

    /// Copies the disk's durable data, leaving out all unsynced batches.
    pub fn backup(&self) -> Backup {
        let mut durable = self.clone();
        durable.crash(CrashPoint { survivors: 0, torn: false });
        Backup(durable.visible)
    }

    /// Restores an earlier state. The node must be down.
    pub fn restore(&mut self, backup: Backup) {
        *self = Self { visible: backup.0, ..Self::default() };
    }

    /// Empties the disk. The node must be down.
    pub fn wipe(&mut self) {
        *self = Self::default();
    }

    /// Removes these objects, including damaged ones. Like a salvage, this also removes the key
    /// indexes. The node must be down.
    pub fn drop_objects(&mut self, rows: &[Bytes]) {
        self.visible[keyspace_index(Keyspace::Objects)].retain(|key, _| !rows.contains(key));
        self.visible[keyspace_index(Keyspace::Meta)]
            .retain(|key, _| !key_index_rows().contains(key));
        self.damaged.retain(|(space, key)| *space != Keyspace::Objects || !rows.contains(key));
    }

    /// Corrupts the `nth` object, modulo the number of objects.
    ///
    /// Returns its store key, or `None` if there are no objects or it is already damaged.
    pub fn corrupt(&mut self, nth: usize) -> Option<Bytes> {
        let objects = &self.visible[keyspace_index(Keyspace::Objects)];
        let key = objects.keys().nth(nth.checked_rem(objects.len())?)?.clone();
        self.damaged.insert((Keyspace::Objects, key.clone())).then_some(key)
    }

    /// Corrupts the object at `key`. Returns `false` if it is missing or already damaged.
    pub fn corrupt_key(&mut self, key: &Bytes) -> bool {
        let exists = self.visible[keyspace_index(Keyspace::Objects)].contains_key(key);
        exists && self.damaged.insert((Keyspace::Objects, key.clone()))
    }

    /// Makes all rows readable again, as after a passing I/O error.
    #[cfg(test)]
    pub fn clear_damage(&mut self) {
        self.damaged.clear();
    }

    #[cfg(test)]
    pub fn corrupt_hints(&mut self) {
        let hints = self.visible[keyspace_index(Keyspace::Hints)].keys();
        self.damaged.extend(hints.map(|key| (Keyspace::Hints, key.clone())));
    }

    fn apply(&mut self, op: WriteOp) -> (Keyspace, Bytes, Option<Bytes>) {
        let (keyspace, key, value) = match op {
            WriteOp::Put { keyspace, key, value } => (keyspace, key, Some(value)),
            WriteOp::Delete { keyspace, key } => (keyspace, key, None),
        };
        if !self.damaged.is_empty() {
            self.damaged.remove(&(keyspace, key.clone()));
        }
        let entries = &mut self.visible[keyspace_index(keyspace)];
        let old_value = match value {
            Some(value) => entries.insert(key.clone(), value),
            None => entries.remove(&key),
        };
        (keyspace, key, old_value)
    }

    fn check(&self, keyspace: Keyspace, key: &Bytes) -> Result<(), StoreError> {
        if self.fails_reads && keyspace != Keyspace::Meta {
            return Err(StoreError::Engine("too many open files".to_owned()));
        }
        if self.damaged.is_empty() || !self.damaged.contains(&(keyspace, key.clone())) {
            return Ok(());
        }
        Err(StoreError::Corrupt { keyspace, key: Hex(key).to_string() })
    }
}

impl ReadStore for Disk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some((key, value)) = self.visible[keyspace_index(keyspace)].get_key_value(key) else {
            return Ok(None);
        };
        self.check(keyspace, key)?;
        Ok(Some(value.clone()))
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let rows = self.visible[keyspace_index(keyspace)].range::<Bytes, _>(..&range.end).rev();
        let items =
            rows.take_while(|(key, _)| range.contains(*key)).take(limit).map(|(key, value)| {
                ScanItem {
                    key: key.clone(),
                    value: self.check(keyspace, key).map(|()| value.clone()),
                }
            });
        Ok(items.collect())
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Included(&range.from), Bound::Unbounded);
        let items = self.visible[keyspace_index(keyspace)]
            .range::<[u8], _>(bounds)
            .take_while(|(key, _)| range.contains(key))
            .take(limit)
            .map(|(key, value)| {
                let value = self.check(keyspace, key).map(|()| value.clone());
                ScanItem { key: key.clone(), value }
            });
        Ok(items.collect())
    }
}

#[cfg(test)]
mod tests;
