//! Counts an import's objects by outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::Outcome;

use super::{StoreError, StoreOutcome};

/// The maximum number of keys to list as examples of unsupported types.
const MAX_EXAMPLE_KEYS: usize = 5;

/// Counts of a stream's records by outcome. Each record is in exactly one of `objects`, `skipped`, `expired`,
/// `deleted`, `failed` and `left_out`.
#[derive(Default, Serialize)]
pub struct Totals {
    pub read: u64,
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// Objects that have expired.
    pub expired: u64,
    /// Keys that were deleted from a running Redis server between listing and reading. For a bucket copy, the
    /// deletions replayed from the source.
    pub deleted: u64,
    /// Objects reduced to their newest value, because their bucket keeps only one.
    pub newest_only: u64,
    pub failed: u64,
    /// Objects that failed because the user lacks permission.
    pub denied: u64,
    /// Failed puts that may still take effect.
    pub indeterminate: u64,
    /// The number of skipped keys of each unsupported type.
    pub left_out: BTreeMap<&'static str, u64>,
    /// The first few keys of unsupported types.
    #[serde(skip)]
    pub unsupported_examples: Vec<String>,
    pub warnings: u64,
    pub seconds: f64,
}

impl Totals {
    pub fn add(&mut self, outcome: &StoreOutcome) {
        match outcome {
            StoreOutcome::Put { bytes, newest_only } => {
                self.objects += 1;
                self.bytes += bytes;
                self.newest_only += u64::from(*newest_only);
            }
            StoreOutcome::Skipped => self.skipped += 1,
            StoreOutcome::Expired => self.expired += 1,
        }
    }

    pub fn add_failure(&mut self, failure: &StoreError) {
        self.failed += 1;
        self.denied += u64::from(matches!(failure, StoreError::Denied(_)));
        self.indeterminate += u64::from(matches!(
            failure,
            StoreError::Failed { outcome: Outcome::Indeterminate, .. }
        ));
    }

    pub fn add_unsupported(&mut self, kind: &'static str, key: String) {
        *self.left_out.entry(kind).or_default() += 1;
        if self.unsupported_examples.len() < MAX_EXAMPLE_KEYS {
            self.unsupported_examples.push(key);
        }
    }

    /// Finalises the totals. Counts any unaccounted records as failures, and returns how many there were.
    pub fn finish(&mut self, read: u64, elapsed: Duration) -> u64 {
        let left_out = self.left_out.values().sum::<u64>();
        let counted =
            self.objects + self.skipped + self.expired + self.deleted + self.failed + left_out;
        let missing = read.abs_diff(counted);
        self.read = read;
        self.failed += missing;
        self.seconds = elapsed.as_secs_f64();
        missing
    }
}
