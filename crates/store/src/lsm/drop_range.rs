//! Removes every key of a range: one tombstone per key, in bounded batches.
//!
//! fjall has no journaled range delete. It can drop whole tables, but replaying an older journal would
//! restore their keys. A keyspace per partition could be dropped in one step, but each would permanently need
//! its own memtable and files, which is too costly for an event as rare as a ring change.

use bytes::Bytes;
use fjall::OwnedWriteBatch;
use stator_core::protocol::store::{KeyRange, Keyspace, StoreError};

use super::{FjallStore, engine_error};
use crate::range;
use crate::salvage::next_key;

/// Removals per engine batch. This bounds memory (keys have at most 2 KiB) and how long other writes
/// wait, and is large enough that the sync between batches hardly matters.
const KEYS_PER_BATCH: usize = 1024;

/// Removes every key in `range`. Not atomic: a crash may leave some keys behind.
pub(super) fn drop_range(
    store: &FjallStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<(), StoreError> {
    let mut remaining = range.clone();
    loop {
        let keys = first_keys(store, keyspace, &remaining)?;
        let Some(last) = keys.last() else {
            return Ok(());
        };
        remaining.from = next_key(last);
        let mut batch = OwnedWriteBatch::with_capacity(store.database.clone(), keys.len());
        for key in keys {
            batch.remove(store.keyspaces.get(keyspace), key);
        }
        store.commit(batch)?;
    }
}

/// Returns the first `KEYS_PER_BATCH` keys in `range`. Does not read values, so that keys with damaged values
/// can be removed too.
fn first_keys(
    store: &FjallStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<Vec<Bytes>, StoreError> {
    let Some(bounds) = range::bounds(range) else {
        return Ok(Vec::new());
    };
    let entries = store.keyspaces.get(keyspace).range::<Bytes, _>(bounds);
    let keys = entries.take(KEYS_PER_BATCH).map(|entry| entry.key().map(Bytes::from));
    keys.collect::<Result<_, _>>().map_err(|error| engine_error(&error))
}
