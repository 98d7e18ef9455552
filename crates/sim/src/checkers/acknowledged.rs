//! No acknowledged write is lost. At the end of the run, each one either still exists or was superseded. Only
//! a surviving write whose writer had seen it, or a delete whose tombstone was collected, may supersede it.
//!
//! In a last-write-wins bucket, the final version is at least as new as every acknowledged write.

use stator_core::object::ConflictRule;

use super::{collected_stamps, format_writes};
use crate::history::{CallOutcome, History, KeyHistory, Origin, ReadResult};

pub(super) fn check(history: &History, key: &KeyHistory) -> Vec<String> {
    let Some(final_read) = key.final_read() else { return check_final_read(history, key) };
    let has_untraced = final_read.versions.iter().any(|version| version.origin == Origin::Untraced);
    if has_untraced {
        return Vec::new();
    }
    match key.rule {
        ConflictRule::Siblings => check_siblings(history, key, final_read),
        ConflictRule::LastWriteWins => check_lww(history, key, final_read),
    }
}

/// Reports a key whose final read failed, which prevents further checks.
fn check_final_read(history: &History, key: &KeyHistory) -> Vec<String> {
    let calls = history.final_reads.iter().map(|&call| history.call(call));
    calls
        .filter(|call| history.keys[call.key].name == key.name && call.outcome != CallOutcome::Done)
        .map(|call| format!("it can't be read from all replicas after healing: {:?}", call.outcome))
        .collect()
}

fn acknowledged_writes<'a>(
    history: &'a History,
    key: &'a KeyHistory,
) -> impl Iterator<Item = usize> + 'a {
    let writes = key.writes.iter().enumerate();
    writes
        .filter(|(_, write)| history.call(write.call).outcome == CallOutcome::Done)
        .map(|(index, _)| index)
}

fn check_siblings(history: &History, key: &KeyHistory, final_read: &ReadResult) -> Vec<String> {
    let covered = key.seen_in(final_read.writes().chain(key.collected_deletes(None))).may_supersede;
    acknowledged_writes(history, key)
        .filter(|&index| !covered.contains(index))
        .map(|index| {
            format!(
                "the acknowledged write {} is lost: the final read returned {}, none of which supersedes it",
                format_writes(key, [index]),
                format_writes(key, final_read.writes()),
            )
        })
        .collect()
}

fn check_lww(history: &History, key: &KeyHistory, final_read: &ReadResult) -> Vec<String> {
    let versions = final_read.versions.iter().map(|version| (version.stamp, version.dot));
    let newest = versions.chain(collected_stamps(key, None)).max();
    acknowledged_writes(history, key)
        .filter_map(|index| {
            let mint = key.writes[index].mints.first()?;
            let stamp = mint.stamp?;
            let is_lost = newest.is_none_or(|newest| newest < (stamp, mint.dot));
            is_lost.then(|| {
                format!(
                    "the acknowledged write {} is lost: at the end there is only {}, which is older",
                    format_writes(key, [index]),
                    format_writes(key, final_read.writes()),
                )
            })
        })
        .collect()
}
