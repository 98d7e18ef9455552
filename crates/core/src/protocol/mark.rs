//! Marks: how far a store has synced (rule 19, lost data).
//!
//! A store that was put back to a snapshot looks like one after a crash. Only peers can tell the difference: they remember
//! the highest mark that they have seen of it. The store keeps the last mark of each of its recent runs.
//!
//! ```text
//! key = "mark/" boot (8 bytes)                  value = syncs (8 bytes)
//! key = "witness/" peer (8 bytes) shard (1)     value = boot (8 bytes) syncs (8 bytes)
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

use crate::identity::{BootNumber, NodeId};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError, WriteOp};

const OWN: &[u8] = b"mark/";
const WITNESSED: &[u8] = b"witness/";
/// How many runs a store remembers. A peer's mark of an older one proves nothing.
const MAX_RUNS: usize = 64;

/// A position in the life of a store. The default is below all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub boot: BootNumber,
    /// How many groups of batches the store has synced since that start.
    pub syncs: u64,
}

impl Mark {
    /// The mark with which a run begins.
    pub const fn first(boot: BootNumber) -> Self {
        Self { boot, syncs: 0 }
    }

    /// Advances the mark for a group of batches that will be synced together, and adds its record to the last one.
    ///
    /// Peers' marks alone don't advance it. Otherwise two idle nodes would save each other's marks for ever.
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
        batch.put(Keyspace::Meta, own_row(self.boot), value);
    }
}

/// Whether a batch has anything but peers' marks.
fn has_data(batch: &Batch) -> bool {
    let is_witnessed = |op: &WriteOp| matches!(op, WriteOp::Put { keyspace: Keyspace::Meta, key, .. } if key.starts_with(WITNESSED));
    !batch.ops().iter().all(is_witnessed)
}

/// The last mark of each recent run of a store.
#[derive(Clone, Debug, Default)]
pub struct Runs(BTreeMap<BootNumber, u64>);

impl Runs {
    pub fn load(store: &(impl ReadStore + ?Sized)) -> Result<Self, StoreError> {
        let mut runs = BTreeMap::new();
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(OWN), usize::MAX)? {
            if let Some(boot) = number_after(OWN, &row.key) {
                runs.insert(BootNumber(boot), row.value?.try_get_u64().unwrap_or_default());
            }
        }
        Ok(Self(runs))
    }

    /// Records the start of a run, and drops the oldest ones.
    pub fn begin(&self, boot: BootNumber, batch: &mut Batch) {
        for &old in self.0.keys().rev().skip(MAX_RUNS) {
            batch.delete(Keyspace::Meta, own_row(old));
        }
        Mark::first(boot).record(batch);
    }

    /// Drops all runs, so that no peer's mark counts against the store. This accepts a restore of the whole cluster.
    pub fn forget(&mut self, batch: &mut Batch) {
        for boot in std::mem::take(&mut self.0).into_keys() {
            batch.delete(Keyspace::Meta, own_row(boot));
        }
    }

    /// Whether the store was in use before this start, so that it may have gone back in time.
    pub fn has_run_before(&self, boot: BootNumber) -> bool {
        self.0.keys().any(|&run| run < boot)
    }

    /// Whether the store lacks something that it had synced when a peer saw this mark. Marks from before the oldest run
    /// belong to a store that this one has replaced.
    pub fn is_behind(&self, current: BootNumber, witnessed: Mark) -> bool {
        self.0.keys().next().is_some_and(|&oldest| oldest <= witnessed.boot)
            && witnessed.boot != current
            && self.0.get(&witnessed.boot).copied().unwrap_or_default() < witnessed.syncs
    }
}

/// Saves the highest mark that a shard has seen of a peer.
pub fn save_witnessed(batch: &mut Batch, shard: u8, peer: NodeId, mark: Mark) {
    let key = [WITNESSED, &peer.get().to_be_bytes(), &[shard]].concat();
    let value = [mark.boot.0.to_be_bytes(), mark.syncs.to_be_bytes()].concat();
    batch.put(Keyspace::Meta, key.into(), value.into());
}

/// The marks of peers that any shard has saved, since the number of shards may have changed. Damaged rows are left out.
pub fn load_witnessed(store: &dyn ReadStore) -> Result<Vec<(NodeId, Mark)>, StoreError> {
    let rows = store.scan(Keyspace::Meta, &KeyRange::of_prefix(WITNESSED), usize::MAX)?;
    let marks = rows.into_iter().filter_map(|row| {
        let (peer, mut value) = (number_after(WITNESSED, &row.key)?, row.value.ok()?);
        let boot = BootNumber(value.try_get_u64().ok()?);
        Some((NodeId::new(peer), Mark { boot, syncs: value.try_get_u64().ok()? }))
    });
    Ok(marks.collect())
}

fn own_row(boot: BootNumber) -> Bytes {
    [OWN, &boot.0.to_be_bytes()].concat().into()
}

fn number_after(prefix: &[u8], key: &[u8]) -> Option<u64> {
    key.strip_prefix(prefix)?.try_get_u64().ok()
}

#[cfg(test)]
mod tests;
