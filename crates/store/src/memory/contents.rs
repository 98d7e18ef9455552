//! The contents of a memory disk: the latest state, and an undo log of unsynced changes.
//!
//! Using an undo log rather than a redo log means that a read is a single lookup, and a sync only has to
//! clear the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, StoreError, WriteOp};

use crate::keyspaces::PerKeyspace;
use crate::range::Bounds;
use crate::record;

/// Records in key order.
pub(super) type Map = BTreeMap<Bytes, Bytes>;

/// The number of deletes per batch when dropping a range. The disk engines also use batches, so a crash may
/// leave a range half dropped. A small size lets the simulator hit that case.
const DROP_BATCH_KEYS: usize = 16;

/// The previous record of a key with an unsynced change.
#[derive(Debug)]
struct UndoEntry {
    keyspace: Keyspace,
    key: Bytes,
    record: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct Contents {
    maps: PerKeyspace<Map>,
    /// The undo entries of each unsynced batch, oldest first.
    unsynced: Vec<Vec<UndoEntry>>,
    /// The size of all keys and records.
    bytes: u64,
    /// Incremented on each open, which closes the stores of earlier generations.
    generation: u64,
    sync_fault: Option<String>,
    full_error: Option<String>,
}

impl Contents {
    pub(super) fn map(&self, keyspace: Keyspace) -> &Map {
        self.maps.get(keyspace)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn unsynced_batches(&self) -> usize {
        self.unsynced.len()
    }

    /// Starts a new generation, closing any open store.
    pub(super) fn next_generation(&mut self) -> u64 {
        self.generation += 1;
        self.generation
    }

    pub(super) fn check_generation(&self, generation: u64) -> Result<(), StoreError> {
        if self.generation == generation {
            return Ok(());
        }
        Err(StoreError::Engine("this store was closed by a crash or opened again".into()))
    }

    pub(super) fn check_space(&self) -> Result<(), String> {
        self.full_error.clone().map_or(Ok(()), Err)
    }

    pub(super) fn set_full(&mut self, cause: Option<String>) {
        self.full_error = cause;
    }

    pub(super) fn set_sync_fault(&mut self, cause: String) {
        self.sync_fault = Some(cause);
    }

    /// Applies one batch. It is visible at once, but not synced.
    pub(super) fn apply(&mut self, batch: Batch) {
        let ops = batch.into_ops();
        let undo = ops.into_iter().map(|op| self.apply_op(op)).collect();
        self.unsynced.push(undo);
    }

    /// Removes every key within `bounds`, in bounded batches.
    pub(super) fn drop_range(&mut self, keyspace: Keyspace, bounds: Bounds) {
        let records = self.map(keyspace).range::<Bytes, _>(bounds);
        let keys: Vec<Bytes> = records.map(|(key, _)| key.clone()).collect();
        for chunk in keys.chunks(DROP_BATCH_KEYS) {
            let mut batch = Batch::new();
            for key in chunk {
                batch.delete(keyspace, key.clone());
            }
            self.apply(batch);
        }
    }

    /// Makes all writes durable, unless a fault was injected.
    pub(super) fn sync(&mut self) -> Result<(), String> {
        if let Some(cause) = self.sync_fault.take() {
            return Err(cause);
        }
        self.unsynced.clear();
        Ok(())
    }

    /// Makes the first `keep_count` unsynced batches durable, and rolls back the rest.
    pub(super) fn lose_unsynced(&mut self, keep_count: usize) {
        for batch in std::mem::take(&mut self.unsynced).into_iter().skip(keep_count).rev() {
            for undo in batch.into_iter().rev() {
                self.set(undo.keyspace, undo.key, undo.record);
            }
        }
    }

    /// Returns a copy of the synced data only.
    pub(super) fn synced_maps(&self) -> PerKeyspace<Map> {
        let mut maps = self.maps.clone();
        for undo in self.unsynced.iter().rev().flat_map(|batch| batch.iter().rev()) {
            let map = maps.get_mut(undo.keyspace);
            match undo.record.clone() {
                Some(record) => map.insert(undo.key.clone(), record),
                None => map.remove(&undo.key),
            };
        }
        maps
    }

    /// Replaces all data.
    pub(super) fn replace(&mut self, maps: PerKeyspace<Map>) {
        let sizes = maps.iter().flatten().map(|(key, record)| key.len() + record.len());
        self.bytes = sizes.sum::<usize>() as u64;
        self.maps = maps;
        self.unsynced.clear();
    }

    /// Flips the lowest bit of a record's last byte, if the key exists.
    pub(super) fn corrupt(&mut self, keyspace: Keyspace, key: &[u8]) -> Option<()> {
        let record = self.maps.get_mut(keyspace).get_mut(key)?;
        let mut damaged = record.to_vec();
        *damaged.last_mut()? ^= 1;
        *record = damaged.into();
        Some(())
    }

    fn apply_op(&mut self, op: WriteOp) -> UndoEntry {
        let (keyspace, key, record) = match op {
            WriteOp::Put { keyspace, key, value } => {
                let sealed = record::seal(keyspace, &key, &value);
                (keyspace, sealed.key, Some(sealed.record))
            }
            WriteOp::Delete { keyspace, key } => (keyspace, key, None),
        };
        let replaced = self.set(keyspace, key.clone(), record);
        UndoEntry { keyspace, key, record: replaced }
    }

    /// Sets or removes one key and returns its previous record.
    fn set(&mut self, keyspace: Keyspace, key: Bytes, record: Option<Bytes>) -> Option<Bytes> {
        let key_len = key.len();
        let added = record.as_ref().map_or(0, |record| key_len + record.len());
        let map = self.maps.get_mut(keyspace);
        let replaced = match record {
            Some(record) => map.insert(key, record),
            None => map.remove(&key),
        };
        let freed = replaced.as_ref().map_or(0, |record| key_len + record.len());
        self.bytes = self.bytes + added as u64 - freed as u64;
        replaced
    }
}
