//! Counts what became of the objects of an import, and reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::Outcome;
use stator_client::human::counted;

use super::store::Stored;
use crate::commands::files;
use crate::failure::{Ended, Exit, Failure};
use crate::output;

/// How many keys are named that were left out because of their type.
const NAMED: usize = 5;

#[derive(Default, Serialize)]
pub(super) struct Totals {
    objects: u64,
    bytes: u64,
    skipped: u64,
    /// Objects that have expired.
    expired: u64,
    /// Objects with several values, in buckets that keep one: the newest was stored.
    newest_only: u64,
    failed: u64,
    /// Failed puts that may appear later.
    indeterminate: u64,
    /// Keys of types that Stator does not have, by type.
    left_out: BTreeMap<&'static str, u64>,
    /// The first of them.
    #[serde(skip)]
    named: Vec<String>,
    seconds: f64,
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
    pub(super) fn is_any(&self) -> bool {
        let others = self.left_out.values().sum::<u64>();
        self.objects + self.skipped + self.expired + self.failed + others > 0
    }

    pub(super) fn report(&self, json: bool) -> Result<(), Failure> {
        if json {
            return output::json(self);
        }
        output::line(&files::copied(self.objects, self.bytes, self.seconds, self.skipped))?;
        if self.expired > 0 {
            let expired = counted(self.expired, "object");
            output::line(&format!("{expired} not imported: expired already"))?;
        }
        files::report_newest_only(self.newest_only)
    }

    /// How the import ends. Whatever is not stored makes it fail.
    pub(super) fn ended(&self) -> Ended {
        let left_out = (!self.left_out.is_empty()).then(|| self.left_out_text());
        if self.failed > 0 {
            if let Some(text) = left_out {
                anstream::eprintln!("{text}");
            }
            let failed = counted(self.failed, "object");
            let failure = Failure::new(format!("{failed} could not be stored"));
            let failure = failure.try_next(
                "correct what is named above, and run the same import again: objects already \
                 stored are skipped",
            );
            let in_doubt = self.indeterminate == self.failed;
            return Err(if in_doubt { failure.exit_with(Exit::Indeterminate) } else { failure });
        }
        let Some(text) = left_out else { return Ok(Exit::Done) };
        Err(Failure::new(text).try_next("add --as-json to store them as JSON documents"))
    }

    fn left_out_text(&self) -> String {
        let count = self.left_out.values().sum();
        let kinds = self.left_out.iter().map(|(kind, count)| format!("{kind}: {count}"));
        let (kinds, named) = (kinds.collect::<Vec<_>>().join(", "), self.named.join(", "));
        let more = if count > NAMED as u64 { ", …" } else { "" };
        let keys = counted(count, "key");
        format!("{keys} left out, since Stator has no such types ({kinds}): {named}{more}")
    }
}
