//! Checkers for the properties that every history must satisfy, one per file.
//!
//! Each compares the outcomes of writes with the results of reads. It uses the ground truth in
//! [`crate::history`], never the core's own version vectors.

mod abandoned;
mod acknowledged;
mod availability;
mod backups;
mod bounds;
mod convergence;
mod durable;
mod fate;
mod invention;
mod resurrection;
mod siblings;
mod strict;

use std::fmt;

use stator_core::time::{Instant, Stamp};
use stator_core::version::Dot;

use crate::event::DisplayKey;
use crate::history::{History, KeyHistory};
use crate::redis::CommandHistory;
use crate::types::ValueHistory;

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub checker: &'static str,
    /// The index of the affected key.
    pub key: Option<usize>,
    /// A description of the violation.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

/// Finds every violation in a history.
pub fn check(history: &History) -> Vec<Violation> {
    // These come first, since a dropped message can cause other violations.
    let wire = history.wire.iter().cloned();
    let mut violations: Vec<_> =
        wire.map(|message| Violation { checker: "wire", key: None, message }).collect();
    for (index, key) in history.keys.iter().enumerate() {
        let mut report = |checker: &'static str, messages: Vec<String>| {
            violations.extend(messages.into_iter().map(|message| Violation {
                checker,
                key: Some(index),
                message: format!("{}: {message}", DisplayKey(&key.name)),
            }));
        };
        report("acknowledged", acknowledged::check(history, key));
        report("durable", durable::check(key));
        report("resurrection", resurrection::check(history, key));
        report("invention", invention::check(key));
        report("backups", backups::check(history, key));
        report("fate", fate::check(history, key));
        report("siblings", siblings::check(key));
        report("strict", strict::check(history, key));
        report("bounds", bounds::check_key(key));
    }
    let mut report = |checker: &'static str, messages: Vec<String>| {
        let messages = messages.into_iter();
        violations.extend(messages.map(|message| Violation { checker, key: None, message }));
    };
    report("bounds", bounds::check_run(history));
    report("convergence", convergence::check(history));
    report("availability", availability::check(history));
    report("feed", history.feed.clone());
    report("expiry", history.expiry.clone());
    report("ledger", history.ledger.clone());
    report("tools", history.tools.clone());
    report("strong", history.strong.check());
    report("types", history.typed.iter().flat_map(ValueHistory::check).collect());
    report("commands", history.commands.iter().filter_map(CommandHistory::check).collect());
    report("abandoned", history.pipelined.iter().filter_map(abandoned::check).collect());
    violations
}

/// Returns the stamps and dots of the deletes whose tombstones were collected.
fn collected_stamps(
    key: &KeyHistory,
    until: Option<Instant>,
) -> impl Iterator<Item = (Stamp, Dot)> + '_ {
    key.collected_deletes(until).filter_map(|index| {
        let mint = key.writes[index].mints.first()?;
        Some((mint.stamp?, mint.dot))
    })
}

/// Formats writes as they appear in traces, such as `#3, #7`.
fn format_writes(key: &KeyHistory, indices: impl IntoIterator<Item = usize>) -> String {
    let names: Vec<String> =
        indices.into_iter().map(|index| format!("#{}", key.writes[index].call.0)).collect();
    if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
}

#[cfg(test)]
mod tests;
