//! Finds and copies the readable parts of a damaged store.
//!
//! A range that is fully readable is also correct, because the engine has read every block, in every table,
//! that could hold one of its keys. If part of a range is unreadable, none of it can be trusted: the missing
//! block may hold newer versions of the readable keys.

use bytes::Bytes;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError,
};
use stator_core::replica::salvage::Damage;

use crate::record;

/// The number of entries per scan.
const PAGE_SIZE: usize = 64;
const KEYS_PER_PAGE: usize = 4096;
/// A batch is written once it reaches this size.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Reads all of `range`, and returns whether every entry is intact.
pub fn is_readable(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<bool, StoreError> {
    Ok(find_damage(store, keyspace, range)? == Damage::None)
}

/// Whether all keys of `range` are readable. Reads no large values.
pub fn has_readable_keys(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<bool, StoreError> {
    let mut range = range.clone();
    loop {
        match store.scan_keys(keyspace, &range, KEYS_PER_PAGE) {
            Ok((ref keys, true)) if let Some(last) = keys.last() => range = range.after(&last.key),
            Ok(_) => return Ok(true),
            Err(StoreError::Damaged(_)) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
}

/// Reads all of `range`, and classifies any damage.
pub fn find_damage(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<Damage, StoreError> {
    let mut damage = Damage::None;
    for page in pages(store, keyspace, range.clone()) {
        match page {
            Ok(items) if items.iter().all(|item| item.value.is_ok()) => {}
            Ok(_) => damage = Damage::Values,
            Err(StoreError::Damaged(_)) => return Ok(Damage::Keys),
            Err(error) => return Err(error),
        }
    }
    Ok(damage)
}

/// Reads all of a range whose keys are readable, and returns those with damaged values.
pub fn find_damaged_values(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<Vec<Bytes>, StoreError> {
    let mut damaged_keys = Vec::new();
    for page in pages(store, keyspace, range.clone()) {
        for ScanItem { key, value } in page? {
            match value {
                Err(StoreError::Corrupt { .. }) => damaged_keys.push(key),
                result => drop(result?),
            }
        }
    }
    Ok(damaged_keys)
}

/// Copies a range that [`is_readable`] to another store. The copy is durable after that store's next sync.
pub fn copy_range(
    from: &dyn ReadStore,
    to: &dyn Store,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<(), StoreError> {
    let damaged_keys = copy_readable(from, to, keyspace, range)?;
    damaged_keys.first().map_or(Ok(()), |key| Err(record::corrupt(keyspace, key)))
}

/// Like [`copy_range`], but skips damaged values and returns their keys.
pub fn copy_readable(
    from: &dyn ReadStore,
    to: &dyn Store,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<Vec<Bytes>, StoreError> {
    let (mut batch, mut bytes, mut damaged_keys) = (Batch::new(), 0, Vec::new());
    for page in pages(from, keyspace, range.clone()) {
        for ScanItem { key, value } in page? {
            match value {
                Ok(value) => {
                    bytes += key.len() + value.len();
                    batch.put(keyspace, key, value);
                }
                Err(StoreError::Corrupt { .. }) => damaged_keys.push(key),
                Err(error) => return Err(error),
            }
        }
        if bytes >= MAX_BATCH_BYTES {
            to.write(&[std::mem::take(&mut batch)])?;
            bytes = 0;
        }
    }
    to.write(&[batch])?;
    Ok(damaged_keys)
}

/// Iterates over the entries in `range`, one page at a time.
fn pages(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: KeyRange,
) -> impl Iterator<Item = Result<Vec<ScanItem>, StoreError>> {
    let mut remaining = Some(range);
    std::iter::from_fn(move || {
        let mut range = remaining.take()?;
        let page = store.scan(keyspace, &range, PAGE_SIZE);
        if let Ok(items) = &page
            && let Some(last) = items.last()
        {
            range.from = next_key(&last.key);
            remaining = Some(range);
        }
        Some(page)
    })
}

/// The first possible key after `key`.
pub(crate) fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
