//! Remembers the reads that checked whether an input's data is in memory, so that the input needn't repeat them.
//!
//! It lasts for one step, or for the inputs that resume together. A shard's writes meanwhile are in its buffer, which it reads
//! first.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;

use bytes::Bytes;

use crate::object::StoreKey;
use crate::protocol::store::{
    FilteredPage, KeyRange, Keyspace, ReadStore, ScanItem, SizedKey, StoreError, Summarized,
    ValueFilter,
};
use crate::replica::Need;

/// The range, row limit and byte limit of a scan.
type PageRequest = (KeyRange, usize, usize);

pub(in crate::shard) type PreloadedObject = OnceCell<(StoreKey, Option<Summarized>)>;

pub(super) struct Preloaded<'a> {
    store: &'a dyn ReadStore,
    pub(super) object: PreloadedObject,
    pages: RefCell<Vec<(PageRequest, FilteredPage)>>,
    is_recording: Cell<bool>,
}

impl<'a> Preloaded<'a> {
    pub(super) const fn new(store: &'a dyn ReadStore, object: PreloadedObject) -> Self {
        Self { store, object, pages: RefCell::new(Vec::new()), is_recording: Cell::new(false) }
    }

    /// Returns whether the object could be read without the disk.
    pub(super) fn try_load(&self, key: &StoreKey, need: Need) -> bool {
        self.store.without_blocking(&mut || self.load(key, need))
    }

    /// Does nothing if an object is loaded already.
    pub(super) fn load(&self, key: &StoreKey, need: Need) {
        if self.object.get().is_none()
            && let Ok(object) = need.read(key, self.store)
        {
            self.object.get_or_init(|| (key.clone(), object));
        }
    }

    fn object(&self, key: &[u8]) -> Option<&Option<Summarized>> {
        self.object.get().filter(|(loaded, _)| loaded.as_bytes() == key).map(|(_, object)| object)
    }
}

impl ReadStore for Preloaded<'_> {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.object(key).filter(|_| keyspace == Keyspace::Objects) {
            Some(None) => Ok(None),
            Some(Some(Summarized::Value(value))) => Ok(Some(value.clone())),
            Some(Some(Summarized::Summary(_))) | None => self.store.get(keyspace, key),
        }
    }

    fn get_summarized(&self, key: &[u8]) -> Result<Option<Summarized>, StoreError> {
        self.object(key).map_or_else(|| self.store.get_summarized(key), |object| Ok(object.clone()))
    }

    fn scan_backward(
        &self,
        keyspace: Keyspace,
        range: &Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        self.store.scan_backward(keyspace, range, limit)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        self.store.scan(keyspace, range, limit)
    }

    fn scan_keys(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<SizedKey>, bool), StoreError> {
        self.store.scan_keys(keyspace, range, limit)
    }

    fn scan_filtered(
        &self,
        range: &KeyRange,
        limit: usize,
        max_bytes: usize,
        wants_value: ValueFilter<'_>,
    ) -> Result<FilteredPage, StoreError> {
        // The filter may read this store too, so `pages` must not be borrowed while it runs.
        let (request, mut pages) = ((range.clone(), limit, max_bytes), self.pages.take());
        let is_reusable = |(recorded, page): &(PageRequest, FilteredPage)| {
            *recorded == request
                && !page.skipped.iter().any(|(key, summary)| wants_value(key, summary.as_ref()))
        };
        let recorded = pages.iter().position(is_reusable).map(|index| pages.swap_remove(index).1);
        self.pages.replace(pages);
        if let Some(page) = recorded {
            return Ok(page);
        }
        let page = self.store.scan_filtered(range, limit, max_bytes, wants_value)?;
        if self.is_recording.get() {
            self.pages.borrow_mut().push((request, page.clone()));
        }
        Ok(page)
    }

    fn without_blocking(&self, read: &mut dyn FnMut()) -> bool {
        self.is_recording.set(true);
        let is_cached = self.store.without_blocking(read);
        self.is_recording.set(false);
        if !is_cached {
            self.pages.borrow_mut().clear();
        }
        is_cached
    }
}
