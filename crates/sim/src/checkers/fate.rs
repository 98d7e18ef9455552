//! A refused write has no effect: no replica mints it and no get returns it. (`invention` checks that an
//! indeterminate write appears in full or not at all.)

use super::format_writes;
use crate::history::{CallOutcome, History, KeyHistory};

pub(super) fn check(history: &History, key: &KeyHistory) -> Vec<String> {
    let refusal = |index: usize| match &history.call(key.writes[index].call).outcome {
        CallOutcome::Refused(reason) => Some(reason),
        _ => None,
    };
    let mut violations = Vec::new();
    for (index, write) in key.writes.iter().enumerate() {
        if let (Some(reason), false) = (refusal(index), write.mints.is_empty()) {
            let name = format_writes(key, [index]);
            violations.push(format!("the write {name} was refused ({reason}) and yet minted"));
        }
    }
    for read in &key.reads {
        for index in read.writes() {
            if let Some(reason) = refusal(index) {
                violations.push(format!(
                    "the get #{} returned {}, which was refused ({reason})",
                    read.call.0,
                    format_writes(key, [index]),
                ));
            }
        }
    }
    violations
}
