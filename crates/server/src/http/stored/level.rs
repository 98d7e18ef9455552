//! Reads a bucket's keys for a limited time, and adds them up by their prefixes, one level deep, as `du` does with
//! folders.
//!
//! Keys come in the order of their hashes, so those that were read are a fair sample of the whole bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use stator_core::object::BucketName;
use stator_core::protocol::request::{ListEntry, ListPage, ListPosition};
use stator_core::protocol::stored::StorageUsage;
use stator_core::quorum::{Level as Replicas, QuorumOptions};
use stator_core::time::WallTime;
use stator_core::token::Token;
use stator_db::{Scan, ThrottledScan};
use tokio::time::Instant;

use super::members;
use crate::http::front::Front;
use crate::http::problem::{Problem, kind};
use crate::http::query::DbOptions;

/// The most prefixes that are counted separately, and the most bytes of their names. Keys come in the order of their
/// hashes, so large prefixes are found first.
const MOST_PREFIXES: usize = 1000;
const MOST_PREFIX_BYTES: usize = 1 << 20;

/// The prefix of the keys that are meant, and what ends the next level.
#[derive(Clone, Debug, Default)]
pub(in crate::http) struct Asked {
    pub(in crate::http) prefix: Bytes,
    /// If it is empty, there are no further levels.
    pub(in crate::http) delimiter: Bytes,
}

impl Asked {
    /// The rest of a key that has the prefix.
    fn rest<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&self.prefix[..])
    }

    /// The length of the longer prefix to which a key belongs; none if it has no further delimiter.
    fn next_level(&self, rest: &[u8]) -> Option<usize> {
        let delimiter = &self.delimiter[..];
        if delimiter.is_empty() {
            return None;
        }
        let at = memmem::find(rest, delimiter)?;
        Some(self.prefix.len() + at + delimiter.len())
    }
}

/// What was read of a level.
#[derive(Clone, Debug, Default)]
pub(in crate::http) struct Level {
    pub(in crate::http) asked: Asked,
    /// Everything with the prefix.
    pub(in crate::http) all: StorageUsage,
    /// The objects without a further delimiter.
    pub(in crate::http) keys: StorageUsage,
    pub(in crate::http) prefixes: BTreeMap<Bytes, StorageUsage>,
    prefix_bytes: usize,
    /// How many objects came without their size, from nodes of the first release.
    without_size: u64,
    /// What belongs to prefixes that are too many.
    pub(in crate::http) others: StorageUsage,
}

impl Level {
    pub(in crate::http) fn of(asked: Asked) -> Self {
        Self { asked, ..Self::default() }
    }

    pub(in crate::http) fn add(&mut self, entry: &ListEntry) {
        let key = entry.key.key().as_bytes();
        let Some(rest) = self.asked.rest(key) else { return };
        // At the beginning of time, nothing had expired.
        let values = entry.outline.outlined_versions(WallTime::default()).values;
        let object = StorageUsage::object(values, entry.bytes);
        self.without_size += u64::from(entry.bytes == 0);
        self.all = self.all.plus(object);
        let place = match self.asked.next_level(rest) {
            None => &mut self.keys,
            Some(end) => {
                let prefix = &key[..end];
                let has_room =
                    self.prefixes.len() < MOST_PREFIXES && self.prefix_bytes < MOST_PREFIX_BYTES;
                if has_room && !self.prefixes.contains_key(prefix) {
                    self.prefix_bytes += end;
                    // A copy, since the key may share the memory of a whole page.
                    self.prefixes.insert(Bytes::copy_from_slice(prefix), StorageUsage::default());
                }
                self.prefixes.get_mut(prefix).unwrap_or(&mut self.others)
            }
        };
        *place = place.plus(object);
    }

    /// How many objects were found.
    pub(in crate::http) const fn read_keys(&self) -> u64 {
        self.all.objects + self.all.deletions
    }

    /// Whether all objects were read, with their sizes.
    pub(in crate::http) fn is_exact(&self, reading: &Reading) -> bool {
        reading.is_whole() && !reading.has_estimates && self.without_size == 0
    }

    /// What the whole bucket has, if this was found in what was read.
    pub(in crate::http) fn estimate(&self, found: StorageUsage, reading: &Reading) -> StorageUsage {
        let whole = if reading.is_whole() { found } else { found.scaled(reading.read(), u64::MAX) };
        let (sized, all) = (self.read_keys() - self.without_size, self.read_keys());
        StorageUsage { bytes: whole.scaled(sized, all).bytes, ..whole }
    }
}

/// Reads a bucket's keys until the time is up.
pub(in crate::http) struct Reading {
    scan: ThrottledScan,
    began: u64,
    until: Instant,
    /// Whether the size of some object's members is an estimate.
    has_estimates: bool,
}

impl Reading {
    pub(in crate::http) fn begin(
        front: &Front,
        bucket: BucketName,
        after: Option<(Token, ListPosition)>,
        patience: Duration,
    ) -> Result<Self, Problem> {
        let view = front.backend.view();
        let Some(ring) = &view.ring else {
            let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let scan = Scan::new(ring, bucket, after);
        Ok(Self {
            began: scan.progress(),
            scan: ThrottledScan::new(scan),
            until: Instant::now() + patience,
            has_estimates: false,
        })
    }

    /// The next keys; none at the end of the bucket, or if the time is up. At least one page is read. The size of an entry
    /// is what counts for its bucket: with its key and all its members.
    pub(in crate::http) async fn next(
        &mut self,
        front: &Front,
    ) -> Result<Option<ListPage>, Problem> {
        let has_begun = self.scan.scan.progress() > self.began;
        if self.is_at_end() || has_begun && Instant::now() >= self.until {
            return Ok(None);
        }
        // One replica is enough for an overview.
        let quorum = QuorumOptions { r: Some(Replicas::One), ..QuorumOptions::default() };
        let after = self.position();
        let page = self
            .scan
            .next_page(&front.db(DbOptions { quorum, timeout: None }), ThrottledScan::PAGE_SIZE)
            .await;
        let mut page = page.map_err(Problem::of_read)?;
        for entry in page.entries.iter_mut().filter(|entry| entry.bytes > 0) {
            entry.bytes += entry.key.counted_bytes();
            if after.iter().chain(&page.next).any(|end| end.splits(&entry.key)) {
                let members = members::measure(front, &entry.key, quorum, self.until).await;
                entry.bytes = entry.bytes.saturating_add(members.bytes);
                self.has_estimates |= !members.is_exact;
            }
        }
        Ok(Some(page))
    }

    pub(in crate::http) fn is_at_end(&self) -> bool {
        self.scan.scan.is_done()
    }

    /// Where another reading could continue; none at the end.
    pub(in crate::http) fn position(&self) -> Option<ListPosition> {
        self.scan.scan.position()
    }

    /// Whether all of the bucket was read.
    fn is_whole(&self) -> bool {
        self.is_at_end() && self.began == 0
    }

    fn read(&self) -> u64 {
        self.scan.scan.progress() - self.began
    }

    /// How much of the bucket was read.
    pub(in crate::http) fn share(&self) -> f64 {
        self.read() as f64 / u64::MAX as f64
    }

    /// How much of the bucket is behind the last key, also if this reading began later.
    pub(in crate::http) fn reached(&self) -> f64 {
        self.scan.scan.progress() as f64 / u64::MAX as f64
    }
}
