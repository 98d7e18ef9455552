//! Marks, which record a store's sync progress (rule 19, lost data).
//!
//! Locally, a store that was restored from a snapshot is indistinguishable from one that crashed. Only peers
//! can detect the rollback, because they remember the highest mark that they have seen from it. The store
//! keeps the last mark of each recent run.
//!
//! ```text
//! key = "mark/" boot (8 bytes)                  value = syncs (8 bytes)
//! key = "witness/" peer (8 bytes) shard (1)     value = boot (8 bytes) syncs (8 bytes)
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

use crate::identity::{BootNumber, NodeId};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError, WriteOp};

const OWN_PREFIX: &[u8] = b"mark/";
const WITNESS_PREFIX: &[u8] = b"witness/";
/// Number of runs that a store remembers. Witnessed marks from older runs are ignored.
const MAX_RUNS: usize = 64;

/// A position in a store's sync history. The default sorts before all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub boot: BootNumber,
    /// Number of batch groups synced since that boot.
    pub syncs: u64,
}

impl Mark {
    /// The initial mark of a run.
    pub const fn first(boot: BootNumber) -> Self {
        Self { boot, syncs: 0 }
    }

    /// Advances the mark for a group of batches that will be synced together, and records it in the last
    /// batch.
    ///
    /// A group that contains only peers' marks doesn't advance it. Otherwise two idle nodes would keep saving
    /// each other's marks forever.
    pub fn advance(&mut self, group: &mut [Batch]) {
        if group.iter().any(has_data)
            && let Some(last) = group.last_mut()
        {
            self.syncs += 1;
            self.record(last);
        }
    }

    fn record(self, batch: &mut Batch) {
        let value = Bytes::copy_from_slice(&self.syncs.to_be_bytes());
        batch.put(Keyspace::Meta, own_mark_key(self.boot), value);
    }
}

/// Whether a batch contains anything other than peers' marks.
fn has_data(batch: &Batch) -> bool {
    let is_witness_op = |op: &WriteOp| matches!(op, WriteOp::Put { keyspace: Keyspace::Meta, key, .. } if key.starts_with(WITNESS_PREFIX));
    !batch.ops().iter().all(is_witness_op)
}

/// The last mark of each recent run of a store.
#[derive(Clone, Debug, Default)]
pub struct RunHistory(BTreeMap<BootNumber, u64>);

impl RunHistory {
    pub fn load(store: &(impl ReadStore + ?Sized)) -> Result<Self, StoreError> {
        let mut runs = BTreeMap::new();
        for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(OWN_PREFIX), usize::MAX)? {
            if let Some(boot) = parse_u64_after(OWN_PREFIX, &row.key) {
                runs.insert(BootNumber(boot), row.value?.try_get_u64().unwrap_or_default());
            }
        }
        Ok(Self(runs))
    }

    /// Records the start of a run, and drops the oldest ones.
    pub fn start_run(&self, boot: BootNumber, batch: &mut Batch) {
        for &old in self.0.keys().rev().skip(MAX_RUNS) {
            batch.delete(Keyspace::Meta, own_mark_key(old));
        }
        Mark::first(boot).record(batch);
    }

    /// Drops all runs, so that no witnessed mark can signal a rollback. Used to accept a restore of the whole
    /// cluster.
    pub fn clear(&mut self, batch: &mut Batch) {
        for boot in std::mem::take(&mut self.0).into_keys() {
            batch.delete(Keyspace::Meta, own_mark_key(boot));
        }
    }

    /// Whether the store was in use before this boot, and so may have been rolled back.
    pub fn has_run_before(&self, boot: BootNumber) -> bool {
        self.0.keys().any(|&run| run < boot)
    }

    /// Whether the store is missing writes that it had synced when a peer saw `witnessed`. Marks from before
    /// the oldest run belong to a previous store.
    pub fn is_behind(&self, current: BootNumber, witnessed: Mark) -> bool {
        self.0.keys().next().is_some_and(|&oldest| oldest <= witnessed.boot)
            && witnessed.boot != current
            && self.0.get(&witnessed.boot).copied().unwrap_or_default() < witnessed.syncs
    }
}

/// Saves the highest mark that a shard has seen from a peer.
pub fn save_witnessed(batch: &mut Batch, shard: u8, peer: NodeId, mark: Mark) {
    let key = [WITNESS_PREFIX, &peer.get().to_be_bytes(), &[shard]].concat();
    let value = [mark.boot.0.to_be_bytes(), mark.syncs.to_be_bytes()].concat();
    batch.put(Keyspace::Meta, key.into(), value.into());
}

/// Loads the peer marks saved by all shards, since the shard count may have changed. Skips damaged rows.
pub fn load_witnessed(store: &dyn ReadStore) -> Result<Vec<(NodeId, Mark)>, StoreError> {
    let rows = store.scan(Keyspace::Meta, &KeyRange::for_prefix(WITNESS_PREFIX), usize::MAX)?;
    let marks = rows.into_iter().filter_map(|row| {
        let (peer, mut value) = (parse_u64_after(WITNESS_PREFIX, &row.key)?, row.value.ok()?);
        let boot = BootNumber(value.try_get_u64().ok()?);
        Some((NodeId::new(peer), Mark { boot, syncs: value.try_get_u64().ok()? }))
    });
    Ok(marks.collect())
}

fn own_mark_key(boot: BootNumber) -> Bytes {
    [OWN_PREFIX, &boot.0.to_be_bytes()].concat().into()
}

fn parse_u64_after(prefix: &[u8], key: &[u8]) -> Option<u64> {
    key.strip_prefix(prefix)?.try_get_u64().ok()
}

#[cfg(test)]
mod tests;
