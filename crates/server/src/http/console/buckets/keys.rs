//! Collects one page of matching keys, and the position of the next page.

use bytes::Bytes;
use memchr::memmem;
use stator_core::protocol::request::{ListEntry, ListPosition};
use stator_core::time::WallTime;

/// The maximum number of keys per page.
pub(super) const MAX_PAGE_KEYS: usize = 100;
/// The maximum total size of a page's keys. Each key appears several times in the HTML.
const MAX_PAGE_BYTES: usize = 128 << 10;

/// A row of the key table.
#[derive(Clone, Debug)]
pub(super) struct KeyRow {
    pub(super) key: Bytes,
    /// The number of distinct values.
    pub(super) values: u32,
    pub(super) bytes: u64,
    pub(super) written_at: WallTime,
}

/// Selects the keys to show.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyFilter {
    pub(super) prefix: Bytes,
    /// Keys that contain the delimiter after the prefix belong to a deeper level and are skipped. If empty,
    /// keys at all levels match.
    pub(super) delimiter: Bytes,
    /// Lowercase text that the key must contain after the prefix. Matching ignores case.
    pub(super) text: Vec<u8>,
}

impl KeyFilter {
    fn matches(&self, key: &[u8]) -> bool {
        let Some(rest) = key.strip_prefix(&self.prefix[..]) else { return false };
        if !self.delimiter.is_empty() && memmem::find(rest, &self.delimiter).is_some() {
            return false;
        }
        self.text.is_empty()
            || self.text.len() <= rest.len()
                && memmem::find(&rest.to_ascii_lowercase(), &self.text).is_some()
    }
}

/// The keys of a page.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyPage {
    pub(super) filter: KeyFilter,
    pub(super) rows: Vec<KeyRow>,
    bytes: usize,
    last: Option<ListPosition>,
    /// The position to resume from, if more keys match.
    pub(super) next: Option<ListPosition>,
}

impl KeyPage {
    pub(super) fn new(filter: KeyFilter) -> Self {
        Self { filter, ..Self::default() }
    }

    /// Adds a key if it matches the filter, has a value, and fits on the page.
    pub(super) fn add(&mut self, entry: &ListEntry, now: WallTime) {
        let key = entry.key.key().as_bytes();
        if self.next.is_some() || !self.filter.matches(key) {
            return;
        }
        let values = entry.outline.outlined_versions(now).values;
        if values == 0 {
            return;
        }
        let is_full = self.rows.len() == MAX_PAGE_KEYS || self.bytes > MAX_PAGE_BYTES;
        if is_full {
            self.next.clone_from(&self.last);
            return;
        }
        self.bytes += key.len();
        self.last = Some(entry.position.clone());
        self.rows.push(KeyRow {
            // Copy the key so that it doesn't keep the whole page's buffer alive.
            key: Bytes::copy_from_slice(key),
            values,
            bytes: entry.bytes,
            written_at: entry.outline.newest_stamp().wall(),
        });
    }
}
