//! Cuts key ranges out of every table, so that a store goes on without its unreadable blocks (rule 19, lost data).
//!
//! An unreadable block may have hidden older entries, so its range must go in all levels at once.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use stator_core::protocol::store::StoreError;

use super::garbage::DroppedEntries;
use super::{Engine, View};
use crate::index::{Table, table_name};

/// Ranges of index keys that are sorted, and neither overlap nor touch.
#[derive(Clone, Debug)]
pub(crate) struct KeySet(Arc<[Range<Bytes>]>);

impl FromIterator<Range<Bytes>> for KeySet {
    fn from_iter<I: IntoIterator<Item = Range<Bytes>>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup_by(|next, previous| {
            let is_joined = next.start <= previous.end;
            if is_joined && next.end > previous.end {
                previous.end = next.end.clone();
            }
            is_joined
        });
        Self(ranges.into())
    }
}

impl KeySet {
    /// The first range that ends after `key`.
    fn range_from(&self, key: &[u8]) -> Option<&Range<Bytes>> {
        self.0.get(self.0.partition_point(|range| range.end <= key))
    }

    fn covers(&self, keys: &RangeInclusive<&[u8]>) -> bool {
        self.range_from(keys.end()).is_some_and(|range| range.start <= keys.start())
    }

    fn overlaps(&self, table: &Table) -> bool {
        self.range_from(&table.first_key).is_some_and(|range| range.start <= table.last_key())
    }
}

impl Engine {
    /// The files of the tables that may have some of these keys.
    pub(crate) fn table_files(&self, keys: &KeySet) -> Vec<String> {
        let view = self.view();
        let tables = view.tables.tables().filter(|table| keys.overlaps(table));
        tables.map(|table| table_name(table.number)).collect()
    }

    /// Atomically removes the keys. Fails if a block outside of them is unreadable. Nothing may be committed meanwhile.
    pub(crate) fn excise(&self, keys: &KeySet) -> Result<(), StoreError> {
        self.seal();
        self.flush()?;
        let mut maintenance = self.start_step()?;
        let old_tables = self.view().tables.clone();
        let mut tables = old_tables.clone();
        let mut dropped = DroppedEntries::default();
        let mut obsolete = Vec::new();
        for job in old_tables.rewrites(|table| keys.overlaps(table)) {
            let table = job.inputs().next().expect("a rewrite has one input");
            let excised = keys.clone();
            let entries =
                table.readable_entries(&[], move |block| excised.covers(&block)).filter(|item| {
                    let Ok((key, entry)) = item else { return true };
                    let is_excised = keys.covers(&(&key[..]..=&key[..]));
                    if is_excised {
                        dropped.add(entry);
                    }
                    !is_excised
                });
            let result = self.write_tables(&mut maintenance, job.output_level, entries, &[]);
            let outputs =
                result.map_err(|error| self.handle_io_error("dropping damaged keys", &error))?;
            tables = tables.with_merged(&job, outputs);
            obsolete.push(Arc::clone(table));
        }
        let mut state = maintenance.state.clone();
        dropped.record(&mut state);
        self.publish(&mut maintenance, state, tables, View::with_tables)?;
        maintenance.obsolete_tables.append(&mut obsolete);
        Ok(())
    }
}
