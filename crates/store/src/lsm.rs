//! Reads the stores of the first release, which used fjall, an LSM tree. They are converted before a node uses them
//! ([`crate::migration`]).
//!
//! Such a store is one fjall database, with a fjall keyspace for each [`Keyspace`].

mod journal;
mod recovery;

use std::cell::RefCell;
use std::path::Path;

use bytes::Bytes;
use fjall::{Database, Guard};
use stator_core::protocol::store::{KeyRange, Keyspace, ScanItem, StoreError};

pub use self::journal::TornTail;
pub(crate) use self::recovery::{check_format, exists_in};
use crate::directory::OpenError;
use crate::keyspaces::PerKeyspace;
use crate::{limits, range, record};

pub(crate) struct FjallStore {
    keyspaces: PerKeyspace<fjall::Keyspace>,
    /// The torn journal tail that was truncated on open. It contains no acknowledged write.
    pub(crate) torn_tail: Option<TornTail>,
    _database: Database,
}

impl FjallStore {
    /// Opens the store in `dir`. This replays the journals, which can be slow.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        recovery::open(dir)
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        limits::check_key(key)?;
        let result = self.keyspaces.get(keyspace).get(key);
        match result.map_err(|error| read_error(keyspace, key, &error))? {
            None => Ok(None),
            Some(stored) => record::open(keyspace, key, stored.into()).map(Some),
        }
    }

    pub(crate) fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        limits::check_range(range)?;
        let Some(bounds) = range::bounds(range) else {
            return Ok(Vec::new());
        };
        let entries = self.keyspaces.get(keyspace).range::<Bytes, _>(bounds);
        let items: Result<_, fjall::Error> =
            entries.take(limit).map(|entry| scan_item(keyspace, entry)).collect();
        items.map_err(|error| StoreError::Damaged(format!("a scan failed: {error}")))
    }
}

/// Converts an entry of a scan. A damaged value in the value log becomes an item that names its key. A
/// damaged table block hides its keys, so the whole scan fails.
fn scan_item(keyspace: Keyspace, entry: Guard) -> Result<ScanItem, fjall::Error> {
    let key = RefCell::new(Bytes::new());
    let result = entry.into_inner_if(|entry_key| {
        key.replace(entry_key.clone().into());
        true
    });
    let key = key.into_inner();
    match result {
        Ok((_, stored)) => {
            let stored = stored.map(Bytes::from).unwrap_or_default();
            Ok(ScanItem { value: record::open(keyspace, &key, stored), key })
        }
        Err(error) if key.is_empty() => Err(error),
        Err(error) => Ok(ScanItem { value: Err(read_error(keyspace, &key, &error)), key }),
    }
}

/// Converts a read error. A fjall checksum mismatch is reported as damage to `key`.
fn read_error(keyspace: Keyspace, key: &[u8], error: &fjall::Error) -> StoreError {
    match error {
        fjall::Error::Storage(fjall::LsmError::Io(_)) | fjall::Error::Io(_) => engine_error(error),
        fjall::Error::Storage(_) => record::corrupt(keyspace, key),
        _ => engine_error(error),
    }
}

fn engine_error(error: &fjall::Error) -> StoreError {
    StoreError::Engine(error.to_string())
}

#[cfg(test)]
pub(crate) mod tests;
