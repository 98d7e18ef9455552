//! Reads values by key and by range.

use std::io;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use stator_core::protocol::store::{
    FilteredPage, KeyRange, Keyspace, RowSummary, ScanItem, SizedKey, StoreError, Summarized,
    ValueFilter,
};

use super::{Engine, View};
use crate::disk::read_pipelined;
use crate::index::{Entry, MergeIter, index_key};
use crate::log::{Change, Location};
use crate::salvage::next_key;
use crate::{limits, range, record};

/// The result of looking up a key.
pub(crate) enum Lookup {
    Value(Bytes),
    Summary(RowSummary),
    Deleted,
    /// The key has no entry, not even a deletion, so a value in an older store still applies.
    Absent,
}

impl Lookup {
    fn into_value(self) -> Option<Bytes> {
        match self {
            Self::Value(value) => Some(value),
            Self::Summary(_) | Self::Deleted | Self::Absent => None,
        }
    }
}

impl Engine {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.lookup(keyspace, key).map(Lookup::into_value)
    }

    /// The value that a sole owner keeps once an operator has accepted a loss. It may be outdated.
    pub(crate) fn get_remaining(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        let find = |view: &View, key: &[u8]| match view.get_from_memtables(key) {
            None => view.tables.get_remaining(key),
            entry => Ok(entry),
        };
        self.lookup_with(keyspace, key, false, find).map(Lookup::into_value)
    }

    pub(crate) fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        Ok(match self.lookup_with(Keyspace::Objects, key, true, View::get)? {
            Lookup::Summary(summary) => Some(Summarized::Summary(summary)),
            lookup => lookup.into_value().map(Summarized::Value),
        })
    }

    pub(crate) fn lookup(&self, keyspace: Keyspace, key: &[u8]) -> Result<Lookup, StoreError> {
        self.lookup_with(keyspace, key, false, View::get)
    }

    fn lookup_with(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        accepts_summary: bool,
        find: impl Fn(&View, &[u8]) -> io::Result<Option<Entry>>,
    ) -> Result<Lookup, StoreError> {
        limits::check_key(key)?;
        let index_key = index_key(keyspace, key);
        let mut last_location = None;
        loop {
            let entry = find(&self.view(), &index_key)
                .map_err(|error| read_error(keyspace, key, &error))?;
            let location = match entry {
                None => return Ok(Lookup::Absent),
                Some(Entry::Deleted) => return Ok(Lookup::Deleted),
                // Copy the value, so that it doesn't keep the whole block alive.
                Some(Entry::Value(value)) => {
                    return Ok(Lookup::Value(Bytes::copy_from_slice(&value)));
                }
                Some(Entry::Location(_, Some(summary))) if accepts_summary => {
                    return Ok(Lookup::Summary(summary));
                }
                Some(Entry::Location(location, _)) => location,
            };
            let result = self.value_at(location, keyspace, key);
            match result.map_err(|error| read_error(keyspace, key, &error))? {
                Some(value) => return Ok(Lookup::Value(value)),
                // The cleaner may have moved the value since the index lookup, so retry. A second miss at the
                // same location means damage.
                None if last_location == Some(location) => {
                    return Err(record::corrupt(keyspace, key));
                }
                None => last_location = Some(location),
            }
        }
    }

    /// Reads the value at `location`. Returns `None` if it is damaged or has been moved.
    fn value_at(
        &self,
        location: Location,
        keyspace: Keyspace,
        key: &[u8],
    ) -> io::Result<Option<Bytes>> {
        let change = self.log.read(location)?;
        let change = change.filter(|change| change.keyspace == keyspace && change.key == key);
        Ok(change.and_then(Change::into_value))
    }

    /// Returns up to `limit` entries of `range` in key order.
    pub(crate) fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let (mut results, mut range) = (Vec::new(), range.clone());
        // Concurrent deletes may shorten a page.
        while results.len() < limit {
            let page = self.scan_filtered(
                keyspace,
                &range,
                limit - results.len(),
                usize::MAX,
                &|_, _| true,
            )?;
            results.extend(page.items);
            let Some(last) = page.resume_after else { break };
            range.from = next_key(&last);
        }
        Ok(results)
    }

    /// Returns the last `limit` entries of `range`, in descending order.
    pub(crate) fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        let on_error = |error| self.handle_io_error("a scan", &error);
        let start = index_key(keyspace, &range.start);
        let sources = self.view().entries_before(&index_key(keyspace, &range.end));
        let mut items = Vec::new();
        for entry in MergeIter::descending(sources, drop).map_err(on_error)? {
            let (key, entry) = entry.map_err(on_error)?;
            if key < start || items.len() == limit {
                break;
            }
            items.extend(self.read_item(keyspace, &key[1..], &entry));
        }
        Ok(items)
    }

    /// See [`stator_core::protocol::store::ReadStore::scan_filtered`].
    pub(crate) fn scan_filtered(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        limits::check_range(range)?;
        let on_error = |error| self.handle_io_error("a scan", &error);
        let (mut page, mut wanted, mut bytes) = (FilteredPage::default(), Vec::new(), 0);
        for entry in self.entries(keyspace, range).map_err(on_error)? {
            let (key, entry) = entry.map_err(on_error)?;
            let key = key.slice(1..);
            match &entry {
                Entry::Deleted => continue,
                Entry::Location(_, summary) if !wants_value(&key, summary.as_ref()) => {
                    page.skipped.push((Bytes::copy_from_slice(&key), *summary));
                }
                Entry::Value(_) if !wants_value(&key, None) => {
                    page.skipped.push((key.clone(), None));
                }
                _ => {
                    bytes += key.len() + estimated_bytes(&entry);
                    wanted.push((key.clone(), entry));
                }
            }
            if wanted.len() + page.skipped.len() >= limit || bytes >= max_bytes.max(1) {
                page.resume_after = Some(Bytes::copy_from_slice(&key));
                break;
            }
        }
        self.read_items(keyspace, &wanted, max_bytes, &mut page);
        Ok(page)
    }

    /// Reads values into the page. Ends it early if compressed ones turn out to exceed `max_bytes`.
    fn read_items(
        &self,
        keyspace: Keyspace,
        entries: &[(Bytes, Entry)],
        max_bytes: usize,
        page: &mut FilteredPage,
    ) {
        // Adjacent keys are scattered across the log.
        let prefetch = |(_, entry): &(Bytes, Entry)| {
            entry.location().inspect(|at| self.log.prefetch(*at)).map_or(0, |at| at.length as usize)
        };
        let mut bytes = 0;
        let mut read = |(key, entry): &(Bytes, Entry)| {
            let Some(item) = self.read_item(keyspace, key, entry) else {
                return ControlFlow::Continue(());
            };
            bytes += item.value.as_ref().map_or(0, Bytes::len);
            let is_full = bytes > max_bytes;
            if is_full {
                page.skipped.retain(|(skipped, _)| skipped < key);
                page.resume_after = Some(item.key.clone());
            }
            page.items.push(item);
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if entries.iter().any(|(_, entry)| entry.location().is_some()) {
            read_pipelined(entries, prefetch, read);
        } else {
            let _ = entries.iter().try_for_each(&mut read);
        }
    }

    /// Reads an entry's value. Returns `None` if it was deleted concurrently.
    fn read_item(&self, keyspace: Keyspace, key: &[u8], entry: &Entry) -> Option<ScanItem> {
        let value = match entry {
            Entry::Value(value) => Ok(Some(Bytes::copy_from_slice(value))),
            Entry::Location(location, _) => match self.value_at(*location, keyspace, key) {
                Ok(Some(value)) => Ok(Some(value)),
                _ => self.get(keyspace, key),
            },
            Entry::Deleted => Ok(None),
        };
        Some(ScanItem { value: value.transpose()?, key: Bytes::copy_from_slice(key) })
    }

    /// Returns the first `limit` live keys in `range`, each with its newest entry.
    pub(super) fn live_entries(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> io::Result<Vec<(Bytes, Entry)>> {
        let entries = self.entries(keyspace, range)?;
        entries.filter(|entry| !matches!(entry, Ok((_, Entry::Deleted)))).take(limit).collect()
    }

    /// The newest entry of each key in a range, deletions included.
    fn entries(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> io::Result<impl Iterator<Item = io::Result<(Bytes, Entry)>> + use<>> {
        let from = index_key(keyspace, &range.from);
        let range = KeyRange { from: from.clone(), to: index_key(keyspace, &range.to) };
        let is_empty = range::bounds(&range).is_none();
        let sources = if is_empty { Vec::new() } else { self.view().entries(&from) };
        Ok(MergeIter::new(sources, drop)?.take_while(move |entry| match entry {
            Ok((key, _)) => range.contains(key),
            Err(_) => true,
        }))
    }

    /// Returns the first `limit` live keys in `range`. Does not read values, so that keys with damaged values
    /// can still be listed and removed.
    pub(crate) fn keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<SizedKey>, StoreError> {
        limits::check_range(range)?;
        let entries = self.live_entries(keyspace, range, limit);
        let entries = entries.map_err(|error| self.handle_io_error("a scan", &error))?;
        let to_sized_key = |(key, entry): (Bytes, Entry)| {
            let bytes = match entry {
                Entry::Value(value) => (key.len() + value.len()) as u64,
                Entry::Location(location, _) => location.length.into(),
                Entry::Deleted => 0,
            };
            SizedKey { key: key.slice(1..), bytes }
        };
        Ok(entries.into_iter().map(to_sized_key).collect())
    }

    /// Returns the first `limit` keys of `range`, including deleted ones.
    pub(crate) fn keys_with_deleted(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let entries = self.entries(keyspace, range).and_then(|entries| {
            entries.take(limit).map(|entry| Ok(entry?.0.slice(1..))).collect::<io::Result<_>>()
        });
        entries.map_err(|error| self.handle_io_error("a scan", &error))
    }
}

/// The size of an entry's value, or a lower bound if that is compressed and has no summary.
fn estimated_bytes(entry: &Entry) -> usize {
    match entry {
        Entry::Value(value) => value.len(),
        Entry::Location(at, summary) => summary.map_or(at.length, |summary| summary.bytes) as usize,
        Entry::Deleted => 0,
    }
}

fn read_error(keyspace: Keyspace, key: &[u8], error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => record::corrupt(keyspace, key),
        io::ErrorKind::WouldBlock => StoreError::Cold,
        _ => StoreError::Engine(error.to_string()),
    }
}
