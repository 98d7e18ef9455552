//! Counts what became of the objects of an import.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::Outcome;

use super::store::{NotStored, Stored};

/// How many keys are named that were left out because of their type.
const NAMED: usize = 5;

/// What became of the records of a stream. Each one is counted in exactly one of `objects`, `skipped`, `expired`,
/// `deleted`, `failed` and `left_out`.
#[derive(Default, Serialize)]
pub struct Totals {
    pub read: u64,
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// Objects that have expired.
    pub expired: u64,
    /// Keys that a running Redis listed, and no longer had when they were read. In a copy, the source's deletions.
    pub deleted: u64,
    /// Objects with several values, in buckets that keep one: the newest was stored.
    pub newest_only: u64,
    pub failed: u64,
    /// Failed objects for which the user lacks a permission.
    pub denied: u64,
    /// Failed puts that may appear later.
    pub indeterminate: u64,
    /// Keys of types that Stator does not have, by type.
    pub left_out: BTreeMap<&'static str, u64>,
    /// The first of them.
    #[serde(skip)]
    pub named: Vec<String>,
    pub warnings: u64,
    pub seconds: f64,
}

impl Totals {
    pub(super) fn add(&mut self, stored: &Stored) {
        match stored {
            Stored::Put { bytes, newest_only } => {
                self.objects += 1;
                self.bytes += bytes;
                self.newest_only += u64::from(*newest_only);
            }
            Stored::Skipped => self.skipped += 1,
            Stored::Expired => self.expired += 1,
        }
    }

    pub(super) fn fail(&mut self, failure: &NotStored) {
        self.failed += 1;
        self.denied += u64::from(matches!(failure, NotStored::Denied(_)));
        self.indeterminate +=
            u64::from(matches!(failure, NotStored::Failed { outcome: Outcome::Indeterminate, .. }));
    }

    pub(super) fn leave_out(&mut self, kind: &'static str, key: String) {
        *self.left_out.entry(kind).or_default() += 1;
        if self.named.len() < NAMED {
            self.named.push(key);
        }
    }

    /// Closes the totals. Returns the number of records that were read but not counted, which now count as failed.
    pub(super) fn end(&mut self, read: u64, after: Duration) -> u64 {
        let left_out = self.left_out.values().sum::<u64>();
        let counted =
            self.objects + self.skipped + self.expired + self.deleted + self.failed + left_out;
        let missing = read.abs_diff(counted);
        self.read = read;
        self.failed += missing;
        self.seconds = after.as_secs_f64();
        missing
    }
}
