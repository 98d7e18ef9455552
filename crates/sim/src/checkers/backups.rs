//! For every write acknowledged before a backup started, the backup contains that write or one that
//! supersedes it, and none of the versions that it superseded.
//!
//! This applies to writes whose durable quorum exceeds the number of nodes missing from the backup.

use stator_core::object::ConflictRule;

use super::{collected_stamps, format_writes};
use crate::event::DisplayTime;
use crate::history::{CallOutcome, History, KeyBackup, KeyHistory, Origin};

pub(super) fn check(history: &History, key: &KeyHistory) -> Vec<String> {
    key.backups.iter().flat_map(|backup| check_backup(history, key, backup)).collect()
}

fn check_backup(history: &History, key: &KeyHistory, backup: &KeyBackup) -> Vec<String> {
    let authors = backup.versions.iter().map(|version| &version.origin);
    if authors.clone().any(|author| *author == Origin::Untraced) {
        return Vec::new();
    }
    let backed_up: Vec<usize> = authors
        .filter_map(|author| if let Origin::Write(index) = author { Some(*index) } else { None })
        .collect();
    let is_required = |index: &usize| {
        let write = &key.writes[*index];
        let call = history.call(write.call);
        call.outcome == CallOutcome::Done
            && call.ended_at.is_some_and(|at| at <= backup.started_at)
            && usize::from(write.quorum.w.min(write.quorum.dw)) > backup.missing_nodes
    };
    let required = (0..key.writes.len()).filter(is_required);
    let covered = key
        .seen_in(backed_up.iter().copied().chain(key.collected_deletes(Some(backup.ended_at))))
        .may_supersede;
    let newest = backup.versions.iter().map(|version| (version.stamp, version.dot));
    let newest = newest.chain(collected_stamps(key, Some(backup.ended_at))).max();
    let is_lost = |index: usize| match key.rule {
        ConflictRule::Siblings => !covered.contains(index),
        ConflictRule::LastWriteWins => {
            let mint = key.writes[index].mints.first();
            let version = mint.and_then(|mint| Some((mint.stamp?, mint.dot)));
            version.is_some_and(|version| newest.is_none_or(|newest| newest < version))
        }
    };
    let mut violations = Vec::new();
    for index in required {
        let (write, contents) =
            (format_writes(key, [index]), format_writes(key, backed_up.iter().copied()));
        if is_lost(index) {
            let (started_at, missing) = (DisplayTime(backup.started_at), backup.missing_nodes);
            violations.push(format!(
                "the backup of {started_at}, with {missing} nodes missing, lacks the earlier write {write}: it has {contents}"
            ));
        }
        let resurrected =
            backed_up.iter().find(|other| key.writes[index].must_supersede.contains(**other));
        if let Some(&resurrected) = resurrected {
            let resurrected = format_writes(key, [resurrected]);
            let started_at = DisplayTime(backup.started_at);
            violations.push(format!(
                "the backup of {started_at} has {resurrected}, which {write} had superseded before"
            ));
        }
    }
    violations
}
