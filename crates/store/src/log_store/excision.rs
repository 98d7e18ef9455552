//! Repairs a closed store in place, by dropping the ranges that can't be read.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, StoreError};

use super::{SIZES, open_engine};
use crate::directory::{OpenError, lock, suspect};
use crate::engine::{Engine, KeySet};
use crate::index::index_key;
use crate::{file_system, keyspaces};

/// The ranges that a damaged store must drop, and the record of that loss.
#[derive(Debug, Default)]
pub struct Excision {
    /// Durable before anything is dropped. Its keys must lie outside of the ranges.
    pub record: Batch,
    /// Each consists of whole tokens or prefixes.
    pub ranges: Vec<(Keyspace, KeyRange)>,
}

impl Excision {
    /// Repairs the store in `dir`, and clears its suspect marker. The tables that lose objects or hints are kept in `aside`.
    /// After a crash, the store is either whole or still suspect.
    pub fn apply(&self, dir: &Path, aside: &Path) -> Result<(), OpenError> {
        let io_error = |error| OpenError::from_io(dir, error);
        let store_error = |source| OpenError::Repair { dir: dir.to_owned(), source };
        let _lock = lock(dir)?;
        let (engine, _) = open_engine(dir, SIZES)?;
        self.commit_record(&engine).map_err(store_error)?;
        let lost = self.keys(|keyspace| keyspace != Keyspace::Meta);
        set_aside(&dir.join("data"), &engine.table_files(&lost), aside).map_err(io_error)?;
        engine
            .excise(&self.keys(|_| true))
            .and_then(|()| engine.mark_end())
            .map_err(store_error)?;
        suspect::clear(dir).map_err(io_error)
    }

    fn commit_record(&self, engine: &Engine) -> Result<(), StoreError> {
        if !engine.commit(std::slice::from_ref(&self.record))? {
            return Err(StoreError::Full("the loss can't be recorded".to_owned()));
        }
        engine.seal();
        engine.flush().map(drop)
    }

    fn keys(&self, includes: impl Fn(Keyspace) -> bool) -> KeySet {
        let ranges = self.ranges.iter().filter(|(keyspace, _)| includes(*keyspace));
        ranges.map(|(keyspace, range)| index_range(*keyspace, range)).collect()
    }
}

/// Includes the abbreviations of both ends. No row has such a key, but the bounds of blocks do: `[7]` separates the tokens
/// `[6, …]` from `[7, 0, 0, …]`.
pub(super) fn index_range(keyspace: Keyspace, range: &KeyRange) -> Range<Bytes> {
    let length = range.from.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let end = range.end().map_or_else(
        || vec![keyspaces::number(keyspace) + 1].into(),
        |end| index_key(keyspace, &end),
    );
    index_key(keyspace, &range.from[..length])..[&end[..], &[0]].concat().into()
}

/// Tables never change, so a second name keeps one without a copy.
fn set_aside(data: &Path, names: &[String], aside: &Path) -> io::Result<()> {
    file_system::create_dir_all(aside)?;
    for name in names {
        let [from, to] = [data, aside].map(|dir| dir.join(name));
        if file_system::retry(|| fs::hard_link(&from, &to)).is_err() {
            // The store may be a mount of its own. An unreadable sector ends the copy early.
            let _ = fs::copy(&from, &to);
        }
    }
    File::open(aside)?.sync_all()
}
