//! Counts what became of the objects of an import.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::Outcome;

use super::store::Stored;

/// How many keys are named that were left out because of their type.
const NAMED: usize = 5;

/// What became of the objects of a stream.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// Objects that have expired.
    pub expired: u64,
    /// Objects with several values, in buckets that keep one: the newest was stored.
    pub newest_only: u64,
    pub failed: u64,
    /// Failed puts that may appear later.
    pub indeterminate: u64,
    /// Keys of types that Stator does not have, by type.
    pub left_out: BTreeMap<&'static str, u64>,
    /// The first of them.
    #[serde(skip)]
    pub named: Vec<String>,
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

    pub(super) fn fail(&mut self, outcome: Outcome) {
        self.failed += 1;
        self.indeterminate += u64::from(outcome == Outcome::Indeterminate);
    }

    pub(super) fn leave_out(&mut self, kind: &'static str, key: String) {
        *self.left_out.entry(kind).or_default() += 1;
        if self.named.len() < NAMED {
            self.named.push(key);
        }
    }

    pub(super) fn end(&mut self, after: Duration) {
        self.seconds = after.as_secs_f64();
    }

    /// Whether there was anything to import.
    pub fn is_any(&self) -> bool {
        let others = self.left_out.values().sum::<u64>();
        self.objects + self.skipped + self.expired + self.failed + others > 0
    }
}
