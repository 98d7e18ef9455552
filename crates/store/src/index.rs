//! The index, which maps each key to its value or, for a large value, to its location in the log.
//!
//! ```text
//! newest   memtable           in memory; takes new entries
//!          sealed memtables   in memory; wait to be written to tables
//!          level 0            recently flushed tables, whose key ranges may overlap
//!          level 1            tables sorted by key, without overlaps
//! oldest   level 2 and below  like level 1, each ten times as large as the one above
//! ```
//!
//! This is a log-structured merge tree (O'Neil et al., 1996): memtables are flushed to tables, and each level
//! is merged into the next. A lookup searches from newest to oldest and returns the first entry it finds.
//! Large values stay in the log, so merges copy only keys and locations (Lu et al., "WiscKey", FAST 2016).

mod levels;
mod memtable;
mod merge;
mod table;

use std::io;

use bytes::Bytes;
use stator_core::protocol::store::{Keyspace, RowSummary};

pub(crate) use self::levels::{Levels, MergeJob};
pub(crate) use self::memtable::Memtable;
pub(crate) use self::merge::MergeIter;
pub(crate) use self::table::{
    Table, TableFormat, TableWriter, name as table_name, number as table_number,
    rebuild as rebuild_table,
};
use crate::keyspaces;
use crate::log::Location;

/// The index entry for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Value(Bytes),
    Location(Location, Option<RowSummary>),
    /// A tombstone, kept as long as any table has an older entry for the key.
    Deleted,
}

impl Entry {
    pub(crate) const fn location(&self) -> Option<Location> {
        match self {
            Self::Location(location, _) => Some(*location),
            Self::Value(_) | Self::Deleted => None,
        }
    }
}

/// An iterator over entries in key order.
pub(crate) type Entries = Box<dyn Iterator<Item = io::Result<(Bytes, Entry)>> + Send>;

/// Prefixes `key` with its keyspace, so that each keyspace is contiguous in the index.
pub(crate) fn index_key(keyspace: Keyspace, key: &[u8]) -> Bytes {
    [&[keyspaces::number(keyspace)], key].concat().into()
}

/// Whether an entry adds an object to the store.
fn is_object(key: &[u8], entry: &Entry) -> bool {
    key.first() == Some(&keyspaces::number(Keyspace::Objects)) && *entry != Entry::Deleted
}
