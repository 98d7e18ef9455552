//! Finds and copies the readable parts of a damaged store.
//!
//! If a range can be read completely, its content is what was written: for that, the engine has read every
//! block in every table that may have one of its keys. An unreadable range may lack a block with newer
//! versions of what is readable, so none of it can be trusted.

use bytes::Bytes;
use stator_core::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store, StoreError,
};
use stator_core::replica::salvage::Damage;

use crate::record;

/// How many entries are read at once.
const AT_ONCE: usize = 64;
/// Entries are written together up to this many bytes.
const MOST_BYTES: usize = 4 << 20;

/// Whether every entry of a range is readable and as written. Reads them all.
pub fn is_readable(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<bool, StoreError> {
    Ok(damage_in(store, keyspace, range)? == Damage::None)
}

/// What can't be read of a range. Reads all its entries.
pub fn damage_in(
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

/// Copies a range that [`is_readable`] to another store. The copy is durable after that store's next sync.
pub fn copy_range(
    from: &dyn ReadStore,
    to: &dyn Store,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<(), StoreError> {
    let damaged = copy_readable(from, to, keyspace, range)?;
    damaged.first().map_or(Ok(()), |key| Err(record::corrupt(keyspace, key)))
}

/// Like [`copy_range`], for a range that may have damaged values. Leaves them out, and returns their keys.
pub fn copy_readable(
    from: &dyn ReadStore,
    to: &dyn Store,
    keyspace: Keyspace,
    range: &KeyRange,
) -> Result<Vec<Bytes>, StoreError> {
    let (mut batch, mut bytes, mut damaged) = (Batch::new(), 0, Vec::new());
    for page in pages(from, keyspace, range.clone()) {
        for ScanItem { key, value } in page? {
            match value {
                Ok(value) => {
                    bytes += key.len() + value.len();
                    batch.put(keyspace, key, value);
                }
                Err(StoreError::Corrupt { .. }) => damaged.push(key),
                Err(error) => return Err(error),
            }
        }
        if bytes >= MOST_BYTES {
            to.write(&[std::mem::take(&mut batch)])?;
            bytes = 0;
        }
    }
    to.write(&[batch])?;
    Ok(damaged)
}

/// The entries of a range, page by page.
fn pages(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    range: KeyRange,
) -> impl Iterator<Item = Result<Vec<ScanItem>, StoreError>> {
    let mut rest = Some(range);
    std::iter::from_fn(move || {
        let mut range = rest.take()?;
        let page = store.scan(keyspace, &range, AT_ONCE);
        if let Ok(items) = &page
            && let Some(last) = items.last()
        {
            range.from = just_after(&last.key);
            rest = Some(range);
        }
        Some(page)
    })
}

/// The first possible key after `key`.
pub(crate) fn just_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
