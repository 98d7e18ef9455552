//! No resurrection: a version superseded by an acknowledged write or delete is absent from the final read of
//! all replicas.

use super::format_writes;
use crate::history::{CallOutcome, History, KeyHistory};

pub(super) fn check(history: &History, key: &KeyHistory) -> Vec<String> {
    let Some(final_read) = key.final_read() else { return Vec::new() };
    let mut violations = Vec::new();
    for survivor in final_read.writes() {
        let superseded_by = key.writes.iter().position(|write| {
            write.must_supersede.contains(survivor)
                && history.call(write.call).outcome == CallOutcome::Done
        });
        if let Some(successor) = superseded_by {
            violations.push(format!(
                "{} is in the final read, although the acknowledged {} superseded it",
                format_writes(key, [survivor]),
                format_writes(key, [successor]),
            ));
        }
    }
    violations
}
