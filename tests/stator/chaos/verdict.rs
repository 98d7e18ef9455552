//! Runs the checkers on a round, and formats the history of the affected keys.

use std::fmt::Write as _;

use stator_sim::checkers::{Violation, check};
use stator_sim::history::{CallKind, History};
use stator_sim::payload::CallId;

use super::tombstones::{with_collected, with_every_candidate};

/// The checkers that only look for missing writes, and so are valid when tombstones are expanded.
const LOST_WRITE_CHECKERS: [&str; 2] = ["acknowledged", "strict"];

/// Runs the checkers on a history and returns all violations.
pub(super) fn find_violations(history: &History) -> Vec<Violation> {
    let history = &with_collected(history);
    let mut violations = check(history);
    let additional = check(&with_every_candidate(history));
    let additional =
        additional.into_iter().filter(|violation| LOST_WRITE_CHECKERS.contains(&violation.checker));
    for violation in additional {
        if !violations.contains(&violation) {
            violations.push(violation);
        }
    }
    violations
}

/// Formats the violations, followed by every call on the affected keys in start order.
pub(super) fn format_report(history: &History, violations: &[Violation]) -> String {
    let mut text = String::new();
    let mut keys: Vec<usize> = violations.iter().filter_map(|violation| violation.key).collect();
    keys.sort_unstable();
    keys.dedup();
    for violation in violations {
        let _ = writeln!(text, "{violation}");
    }
    for key in keys {
        let name = history.keys[key].name.to_string();
        let _ = writeln!(text, "\n{:.120} ({:?})", name, history.keys[key].rule);
        for call in (0..history.calls.len()).filter(|&call| history.calls[call].key == key) {
            let _ = writeln!(text, "{}", format_call(history, CallId(call as u64)));
        }
    }
    text
}

fn format_call(history: &History, id: CallId) -> String {
    let call = history.call(id);
    let key = &history.keys[call.key];
    let ended_at = call.ended_at.map_or_else(|| "?".to_owned(), |at| at.as_micros().to_string());
    let operation = match call.kind {
        CallKind::Write(index) => {
            let write = &key.writes[index];
            let seen: Vec<u64> =
                write.must_supersede.iter().map(|seen| key.writes[seen].call.0).collect();
            let newest = &seen[seen.len().saturating_sub(5)..];
            format!("{:?} {:?} over ..{newest:?}", write.kind, write.quorum)
        }
        CallKind::Get { r, mode, .. } => {
            let result = key.reads.iter().find(|reading| reading.call == id);
            let versions = result.map(|reading| {
                let names = reading.versions.iter().map(|version| match &version.origin {
                    stator_sim::history::Origin::Write(index) => {
                        format!("#{}", key.writes[*index].call.0)
                    }
                    other => format!("{other:?}"),
                });
                names.collect::<Vec<_>>()
            });
            format!("Get r={r} {mode:?} {versions:?}")
        }
    };
    let started_at = call.started_at.as_micros();
    format!(
        "{started_at}..{ended_at} #{} client {} at n{}: {operation} {:?}",
        id.0,
        call.client,
        call.node + 1,
        call.outcome
    )
}
