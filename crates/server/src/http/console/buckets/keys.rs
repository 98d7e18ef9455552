//! The keys that a page shows: those that match, up to a limit, and where the next page begins.

use bytes::Bytes;
use memchr::memmem;
use stator_core::protocol::request::{ListEntry, ListPosition};
use stator_core::time::WallTime;

/// How many keys are on a page.
pub(super) const ON_A_PAGE: usize = 100;
/// How many bytes the keys of a page have. Each is in the page several times.
const BYTES_ON_A_PAGE: usize = 128 << 10;

/// One of the keys.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) key: Bytes,
    /// How many different values it has.
    pub(super) values: u32,
    pub(super) bytes: u64,
    pub(super) written: WallTime,
}

/// What is looked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Wanted {
    pub(super) prefix: Bytes,
    /// Keys that have this behind the prefix belong to a lower level. If it is empty, there are no levels.
    pub(super) delimiter: Bytes,
    /// What the key has behind the prefix, in lower case. Letters of either case match.
    pub(super) text: Vec<u8>,
}

impl Wanted {
    fn is(&self, key: &[u8]) -> bool {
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
pub(super) struct Keys {
    pub(super) wanted: Wanted,
    pub(super) found: Vec<Found>,
    bytes: usize,
    last: Option<ListPosition>,
    /// Where the next page continues, if there are more such keys.
    pub(super) next: Option<ListPosition>,
}

impl Keys {
    pub(super) fn of(wanted: Wanted) -> Self {
        Self { wanted, ..Self::default() }
    }

    /// Adds a key if it is wanted, has a value, and there is room.
    pub(super) fn add(&mut self, entry: &ListEntry, at: WallTime) {
        let key = entry.key.key().as_bytes();
        if self.next.is_some() || !self.wanted.is(key) {
            return;
        }
        let values = entry.outline.outlined_versions(at).values;
        if values == 0 {
            return;
        }
        let is_full = self.found.len() == ON_A_PAGE || self.bytes > BYTES_ON_A_PAGE;
        if is_full {
            self.next.clone_from(&self.last);
            return;
        }
        self.bytes += key.len();
        self.last = Some(entry.position.clone());
        self.found.push(Found {
            // A copy, since the key may share the memory of a whole page.
            key: Bytes::copy_from_slice(key),
            values,
            bytes: entry.bytes,
            written: entry.outline.newest_stamp().wall(),
        });
    }
}
