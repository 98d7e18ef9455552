//! Checking reads that return tombstones.
//!
//! A tombstone doesn't identify its writer, so a client can't tell which delete created it, or how many
//! tombstones are behind a 404. The checkers skip reads for which they would need that information. To cover
//! those reads anyway, a second history is checked, in which each tombstone stands for *every* delete that
//! could have created it, and supersedes every write that those deletes could have removed. A write that is
//! still unaccounted for is really lost.

use stator_sim::history::{
    BitSet, CallKind, CallOutcome, History, KeyHistory, Origin, ReadResult, WriteKind,
};

/// Adds to `may` every write that the tombstones in `reading` could have superseded.
pub(super) fn cover_tombstones(
    history: &History,
    key: usize,
    reading: &ReadResult,
    may: &mut BitSet,
) {
    if !has_tombstone(reading) {
        return;
    }
    let key = &history.keys[key];
    for index in candidates(history, key, reading) {
        may.insert(index);
        may.union_with(&key.writes[index].may_supersede);
        if is_unbounded(history, key, index) {
            (0..key.writes.len()).for_each(|earlier| may.insert(earlier));
        }
    }
}

/// Returns the history with each tombstone replaced by all its candidate deletes. It is only valid for
/// detecting missing writes, not unexpected ones.
pub(super) fn with_every_candidate(history: &History) -> History {
    let mut relaxed = history.clone();
    for (index, key) in history.keys.iter().enumerate() {
        let relaxed_key = &mut relaxed.keys[index];
        for write in (0..key.writes.len()).filter(|&write| is_unbounded(history, key, write)) {
            let all_writes = 0..key.writes.len();
            all_writes.for_each(|other| relaxed_key.writes[write].may_supersede.insert(other));
        }
        for (reading, relaxed_reading) in key.reads.iter().zip(&mut relaxed_key.reads) {
            let Some(tombstone) = relaxed_reading.versions.iter().position(is_tombstone) else {
                continue;
            };
            let template = relaxed_reading.versions[tombstone].clone();
            relaxed_reading.versions.retain(|version| !is_tombstone(version));
            let deletes = candidates(history, key, reading).into_iter().map(|index| {
                stator_sim::history::Version { origin: Origin::Write(index), ..template.clone() }
            });
            relaxed_reading.versions.extend(deletes);
        }
    }
    relaxed
}

/// Whether a write is a delete that may have been applied, so that its tombstone may have been collected.
pub(super) fn may_be_collected(history: &History, write: &stator_sim::history::Write) -> bool {
    let refused = matches!(history.call(write.call).outcome, CallOutcome::Refused(_));
    !matches!(write.kind, WriteKind::Value(_)) && !refused
}

/// Returns the history with every possible tombstone marked as collected, since clients can't observe
/// collection.
pub(super) fn with_collected(history: &History) -> History {
    let mut relaxed = history.clone();
    for key in &mut relaxed.keys {
        for write in key.writes.iter_mut().filter(|write| may_be_collected(history, write)) {
            write.collected_at = Some(history.call(write.call).started_at);
        }
    }
    relaxed
}

fn is_tombstone(version: &stator_sim::history::Version) -> bool {
    version.origin == Origin::Untraced
}

fn has_tombstone(reading: &ReadResult) -> bool {
    reading.versions.iter().any(is_tombstone)
}

/// Returns the deletes that could have created a tombstone in `reading`, i.e. those that started before the
/// read ended and weren't refused. Excludes deletes known to be superseded by another version in `reading`
/// or, for the final read, by an acknowledged write.
fn candidates(history: &History, key: &KeyHistory, reading: &ReadResult) -> Vec<usize> {
    let observed = key.seen_in(reading.writes()).must_supersede;
    let mut superseded = observed;
    if reading.is_final {
        let is_acked = |write: &&stator_sim::history::Write| is_acked_write(history, write.call);
        key.writes
            .iter()
            .filter(is_acked)
            .for_each(|write| superseded.union_with(&write.must_supersede));
    }
    let get = history.call(reading.call);
    let writes = key.writes.iter().enumerate();
    writes
        .filter(|(index, write)| {
            let call = history.call(write.call);
            let is_delete = !matches!(write.kind, WriteKind::Value(_));
            let refused = matches!(call.outcome, CallOutcome::Refused(_));
            let had_started = get.ended_at.is_none_or(|ended_at| call.started_at <= ended_at);
            is_delete && !refused && had_started && !superseded.contains(*index)
        })
        .map(|(index, _)| index)
        .collect()
}

/// Whether a write is a blind delete with an unknown outcome. Its internal read could happen arbitrarily
/// late, so it may supersede any write.
fn is_unbounded(history: &History, key: &KeyHistory, index: usize) -> bool {
    let write = &key.writes[index];
    let refused = matches!(history.call(write.call).outcome, CallOutcome::Refused(_));
    write.kind == WriteKind::BlindDelete && !refused && !is_acked_write(history, write.call)
}

fn is_acked_write(history: &History, call: stator_sim::payload::CallId) -> bool {
    let call = history.call(call);
    matches!(call.kind, CallKind::Write(_)) && call.outcome == CallOutcome::Done
}
