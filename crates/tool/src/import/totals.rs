//! Counts an import's objects by outcome, and tells whether it has done the whole job.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::Outcome;
use stator_client::human::counted;

use super::{StoreError, StoreOutcome};
use crate::failure::{Exit, Failure};

/// The maximum number of keys to list as examples of unsupported types.
const MAX_EXAMPLE_KEYS: usize = 5;

/// Counts of a stream's records by outcome. Each record is in exactly one of `objects`, `skipped`, `kept`, `expired`,
/// `deleted`, `failed` and `left_out`.
#[derive(Default, Serialize)]
pub struct Totals {
    pub read: u64,
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// Keys that weren't missing, in an import of only those.
    pub kept: u64,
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
    /// Objects that failed because they exceed the maximum size.
    pub too_large: u64,
    /// Objects that failed because another writer has changed or deleted them.
    pub conflicts: u64,
    /// Keys from an earlier import that a running Redis server has deleted since.
    pub gone: u64,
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
            StoreOutcome::Kept => self.kept += 1,
            StoreOutcome::Expired => self.expired += 1,
        }
    }

    pub fn add_failure(&mut self, failure: &StoreError) {
        self.failed += 1;
        self.denied += u64::from(matches!(failure, StoreError::Denied(_)));
        self.too_large += u64::from(matches!(failure, StoreError::TooLarge(_)));
        self.conflicts += u64::from(matches!(failure, StoreError::Conflict(_)));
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
        let accounted = self.objects
            + self.skipped
            + self.kept
            + self.expired
            + self.deleted
            + self.failed
            + left_out;
        let missing = read.abs_diff(accounted);
        self.read = read;
        self.failed += missing;
        self.seconds = elapsed.as_secs_f64();
        missing
    }

    /// Fails unless the bucket has every record of an import, apart from those that the user has excepted.
    pub fn check(&self) -> Result<(), Failure> {
        let errors = self.failed - self.conflicts;
        let mut faults = Vec::new();
        if errors > 0 {
            faults.push((
                format!("{} could not be stored", counted(errors, "object")),
                self.error_advice(errors),
            ));
        }
        if self.conflicts > 0 {
            let text = format!(
                "{} left alone, since others have changed or deleted them",
                counted(self.conflicts, "object")
            );
            faults.push((text, "--add accepts that, and --overwrite replaces them"));
        }
        if self.gone > 0 {
            let text = format!(
                "{} still here, although Redis has deleted them",
                counted(self.gone, "key")
            );
            faults.push((text, "an import never deletes: remove them with `stator delete`"));
        }
        if !self.left_out.is_empty() {
            faults.push((
                self.describe_unsupported(),
                "--as-json stores lists and streams as JSON documents; a HyperLogLog must be filled again with PFADD",
            ));
        }
        if faults.is_empty() {
            return Ok(());
        }
        let (texts, advice): (Vec<_>, Vec<_>) = faults.into_iter().unzip();
        let is_indeterminate = self.failed > 0 && self.indeterminate == self.failed;
        let exit = if is_indeterminate { Exit::Indeterminate } else { Exit::Failed };
        Err(Failure::new(texts.join("; ")).with_advice(advice.join("; ")).with_exit(exit))
    }

    const fn error_advice(&self, errors: u64) -> &'static str {
        if self.denied > 0 {
            "an import reads each key before it writes it, and deletes a set or a map to replace it: have an administrator run \
             `stator user set NAME --grant read,write,delete,list:BUCKET`, and run the same import again"
        } else if self.too_large == errors {
            "leave them out (in a folder, with --exclude), or start every node with a larger --max-object-bytes"
        } else {
            "fix the errors above, and run the same import again: objects already stored are skipped"
        }
    }

    fn describe_unsupported(&self) -> String {
        let count = self.left_out.values().sum();
        let kinds: Vec<_> =
            self.left_out.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
        let examples = self.unsupported_examples.join(", ");
        let more = if count > self.unsupported_examples.len() as u64 { ", …" } else { "" };
        let keys = counted(count, "key");
        format!(
            "{keys} left out, since Stator has no such types ({}): {examples}{more}",
            kinds.join(", ")
        )
    }
}
