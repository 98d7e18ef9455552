//! Scans a bucket's keys for a limited time and sums them by prefix, one level deep, like `du` for
//! directories.
//!
//! Keys arrive in hash order, so a partial scan is an unbiased sample of the bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use stator_core::object::BucketName;
use stator_core::protocol::request::{ListEntry, ListPage, ListPosition};
use stator_core::protocol::stored::StorageUsage;
use stator_core::quorum::{Level as Replicas, QuorumSettings};
use stator_core::time::WallTime;
use stator_core::token::Token;
use stator_db::{Scan, ThrottledScan};
use tokio::time::Instant;

use super::members;
use crate::http::api_state::ApiState;
use crate::http::problem::{Problem, kind};
use crate::http::query::DbOptions;

/// The maximum number of separately counted prefixes. Keys arrive in hash order, so the prefixes with the
/// most keys tend to be found first.
const MAX_PREFIXES: usize = 1000;
/// The limit on the total length of separately counted prefixes.
const MAX_PREFIX_BYTES: usize = 1 << 20;

/// The key prefix to summarise, and the delimiter between levels.
#[derive(Clone, Debug, Default)]
pub(in crate::http) struct LevelQuery {
    pub(in crate::http) prefix: Bytes,
    /// The separator between levels. If empty, keys are not grouped.
    pub(in crate::http) delimiter: Bytes,
}

impl LevelQuery {
    /// Strips the prefix from `key`, or returns `None` if it doesn't match.
    fn strip_prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&self.prefix[..])
    }

    /// The length of the key's next-level prefix, or `None` if it has no further delimiter.
    fn next_level(&self, rest: &[u8]) -> Option<usize> {
        let delimiter = &self.delimiter[..];
        if delimiter.is_empty() {
            return None;
        }
        let offset = memmem::find(rest, delimiter)?;
        Some(self.prefix.len() + offset + delimiter.len())
    }
}

/// The usage accumulated for one level of prefixes.
#[derive(Clone, Debug, Default)]
pub(in crate::http) struct LevelUsage {
    pub(in crate::http) query: LevelQuery,
    /// All objects under the prefix.
    pub(in crate::http) total: StorageUsage,
    /// The objects without a further delimiter.
    pub(in crate::http) keys: StorageUsage,
    pub(in crate::http) prefixes: BTreeMap<Bytes, StorageUsage>,
    prefix_bytes: usize,
    /// The number of objects listed without a size, which version 0.1.0 nodes don't report.
    without_size: u64,
    /// Objects whose prefixes didn't fit in `prefixes`.
    pub(in crate::http) others: StorageUsage,
}

impl LevelUsage {
    pub(in crate::http) fn new(query: LevelQuery) -> Self {
        Self { query, ..Self::default() }
    }

    pub(in crate::http) fn add(&mut self, entry: &ListEntry) {
        let key = entry.key.key().as_bytes();
        let Some(rest) = self.query.strip_prefix(key) else { return };
        // Evaluate as of the Unix epoch, so that expired values still count.
        let values = entry.outline.outlined_versions(WallTime::default()).values;
        let object = StorageUsage::object(values, entry.bytes);
        self.without_size += u64::from(entry.bytes == 0);
        self.total = self.total.plus(object);
        let slot = match self.query.next_level(rest) {
            None => &mut self.keys,
            Some(end) => {
                let prefix = &key[..end];
                let has_capacity =
                    self.prefixes.len() < MAX_PREFIXES && self.prefix_bytes < MAX_PREFIX_BYTES;
                if has_capacity && !self.prefixes.contains_key(prefix) {
                    self.prefix_bytes += end;
                    // Copy the prefix so that it doesn't keep the whole page's buffer alive.
                    self.prefixes.insert(Bytes::copy_from_slice(prefix), StorageUsage::default());
                }
                self.prefixes.get_mut(prefix).unwrap_or(&mut self.others)
            }
        };
        *slot = slot.plus(object);
    }

    /// The number of matching keys scanned.
    pub(in crate::http) const fn read_keys(&self) -> u64 {
        self.total.objects + self.total.deletions
    }

    /// Whether every object was scanned and its exact size is known.
    pub(in crate::http) fn is_exact(&self, scan: &TimedScan) -> bool {
        scan.is_complete() && !scan.has_estimates && self.without_size == 0
    }

    /// Extrapolates `sample`, counted in the scanned part, to the whole bucket.
    pub(in crate::http) fn estimate(&self, sample: StorageUsage, scan: &TimedScan) -> StorageUsage {
        let scaled = if scan.is_complete() {
            sample
        } else {
            sample.scaled(scan.scanned_tokens(), u64::MAX)
        };
        let (sized, total) = (self.read_keys() - self.without_size, self.read_keys());
        StorageUsage { bytes: scaled.scaled(sized, total).bytes, ..scaled }
    }
}

/// A time-limited scan of a bucket's keys.
pub(in crate::http) struct TimedScan {
    scan: ThrottledScan,
    start: u64,
    deadline: Instant,
    /// Whether any collection's size was estimated.
    has_estimates: bool,
}

impl TimedScan {
    pub(in crate::http) fn new(
        api: &ApiState,
        bucket: BucketName,
        after: Option<(Token, ListPosition)>,
        time_limit: Duration,
    ) -> Result<Self, Problem> {
        let view = api.backend.view();
        let Some(ring) = &view.ring else {
            let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let scan = Scan::new(ring, bucket, after);
        Ok(Self {
            start: scan.progress(),
            scan: ThrottledScan::new(scan),
            deadline: Instant::now() + time_limit,
            has_estimates: false,
        })
    }

    /// Returns the next page, or `None` at the end of the bucket or after the deadline. Always reads at least
    /// one page. Entry sizes include the key and all members, as in the bucket's totals.
    pub(in crate::http) async fn next(
        &mut self,
        api: &ApiState,
    ) -> Result<Option<ListPage>, Problem> {
        let has_started = self.scan.scan.progress() > self.start;
        if self.is_done() || has_started && Instant::now() >= self.deadline {
            return Ok(None);
        }
        // One replica is enough for an overview.
        let quorum = QuorumSettings { r: Some(Replicas::One), ..QuorumSettings::default() };
        let after = self.position();
        let page = self
            .scan
            .next_page(&api.db(DbOptions { quorum, timeout: None }), ThrottledScan::PAGE_SIZE)
            .await;
        let mut page = page.map_err(Problem::from_read)?;
        for entry in page.entries.iter_mut().filter(|entry| entry.bytes > 0) {
            entry.bytes += entry.key.counted_bytes();
            if after.iter().chain(&page.next).any(|end| end.splits(&entry.key)) {
                let members = members::measure(api, &entry.key, quorum, self.deadline).await;
                entry.bytes = entry.bytes.saturating_add(members.bytes);
                self.has_estimates |= !members.is_exact;
            }
        }
        Ok(Some(page))
    }

    pub(in crate::http) fn is_done(&self) -> bool {
        self.scan.scan.is_done()
    }

    /// The position at which another scan can resume; `None` at the end.
    pub(in crate::http) fn position(&self) -> Option<ListPosition> {
        self.scan.scan.position()
    }

    /// Whether all of the bucket was read.
    fn is_complete(&self) -> bool {
        self.is_done() && self.start == 0
    }

    fn scanned_tokens(&self) -> u64 {
        self.scan.scan.progress() - self.start
    }

    /// The fraction of the bucket that this scan has covered.
    pub(in crate::http) fn scanned_fraction(&self) -> f64 {
        self.scanned_tokens() as f64 / u64::MAX as f64
    }

    /// The current position as a fraction of the bucket, including any part before this scan's start.
    pub(in crate::http) fn progress(&self) -> f64 {
        self.scan.scan.progress() as f64 / u64::MAX as f64
    }
}
