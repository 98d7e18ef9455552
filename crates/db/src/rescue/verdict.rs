//! Compares a rescued row with the cluster's, and finds the merges that would hide, expire or double a value.

use stator_core::object::{
    Cell, ConflictRule, Content, ObjectState, Sibling, StrongState, Value, WriteId, Writer,
};
use stator_core::protocol::collect::CollectRound;
use stator_core::replica::MAX_BALLOT_LEAD;
use stator_core::strong::Revision;
use stator_core::time::WallTime;
use stator_core::types::{Document, Head};

use super::RescueOutcome::{Conflict, Known, Superseded};
use super::{RescueConflict, RescueOutcome, RescuedRow, RowSource};

/// The upper half of the id of a strong write that a rescue made.
const RESCUE_ID_TAG: u128 = u64::from_be_bytes(*b"rescued:") as u128;

/// Whether readers see a typed or plain value in an object's own row.
pub(super) fn is_live(state: &ObjectState, now: WallTime) -> bool {
    let head = Head::from_state(state);
    head.live(now).is_some() || head.has_plain_value(state, now)
}

/// Whether `state` contains a write that `other` hasn't seen, ignoring delete markers.
pub(super) fn has_unseen_write(state: &ObjectState, other: &ObjectState) -> bool {
    let entries = state.entries().iter().filter(|entry| !entry.cell.is_marker());
    let siblings = state.siblings().iter().map(|sibling| sibling.dot);
    entries.map(|entry| entry.dot).chain(siblings).any(|dot| !other.vector().covers(dot))
}

/// Gives a row its bucket's conflict rule, which may differ in another cluster or after a forced recovery.
pub(super) fn with_rule(state: &ObjectState, rule: ConflictRule) -> ObjectState {
    let converted = state.clone().with_rule(rule);
    // Last-write-wins may have hidden the sibling behind the typed value, or the reverse.
    let reveals_value = rule < state.rule()
        && !state.siblings().is_empty()
        && Head::from_state(&converted).value.is_some();
    if reveals_value { state.clone() } else { converted }
}

/// Returns the outcome for an object's own row that must not be merged.
pub(super) fn judge_head(
    row: &RescuedRow,
    current: &ObjectState,
    merged: &ObjectState,
    now: WallTime,
) -> Option<RescueOutcome> {
    let (rescued, head) = (&row.state, Head::from_state(merged));
    let is_last_write_wins = merged.rule() == ConflictRule::LastWriteWins;
    let has_own_value = is_live(current, now) && has_unseen_write(current, rescued);
    if has_own_value && merged.rule() != current.rule() {
        return Some(Conflict(RescueConflict::OtherRule));
    }
    if has_own_value && head.has_expired(now) && !Head::from_state(current).has_expired(now) {
        return Some(Conflict(RescueConflict::ExpiredValue));
    }
    let is_plain = Head::from_state(rescued).value.is_none();
    if let ([theirs], [ours]) = (rescued.siblings(), current.siblings())
        && is_last_write_wins
        && is_plain
        && head.value.is_none()
    {
        if ours.content == theirs.content {
            return (!has_unseen_write(merged, current)).then_some(Known);
        }
        if !rescued.vector().covers(ours.dot) && are_renewals(ours, theirs) {
            let is_shorter = ours.content != Content::Tombstone && expiry(ours) < expiry(theirs);
            return Some(if is_shorter {
                Conflict(RescueConflict::OtherExpiry)
            } else {
                Superseded
            });
        }
    }
    // A counter doesn't hide a number, but starts from it.
    let is_behind_typed = is_last_write_wins
        && is_plain
        && head.value.is_some_and(|value| !matches!(value, Document::Counter(_)));
    let is_hidden = is_behind_typed || is_live(rescued, now) && !is_live(merged, now);
    (is_hidden || !has_unseen_write(merged, current)).then_some(match row.source {
        // A restore writes old values with new times.
        RowSource::Foreign => Conflict(RescueConflict::OtherValue),
        RowSource::Member | RowSource::Diverged => Superseded,
    })
}

/// Whether both versions may stem from one write. `EXPIRE`, `PERSIST` and `GETDEL` keep that write's time (rule 7), so
/// their stamps don't show which came last.
fn are_renewals(ours: &Sibling, theirs: &Sibling) -> bool {
    let bytes = |sibling: &Sibling| sibling.content.clone().into_value().map(|value| value.bytes);
    ours.stamp.wall() == theirs.stamp.wall() && (!ours.has_bytes() || bytes(ours) == bytes(theirs))
}

fn expiry(sibling: &Sibling) -> WallTime {
    let value = sibling.content.clone().into_value();
    value.and_then(|value| value.metadata.expires_at).unwrap_or(WallTime::from_millis(u64::MAX))
}

/// Whether the cluster may have the row's increments under other ids: folded by a collection round, or restored as a total.
pub(super) fn may_count_twice(
    row: &RescuedRow,
    current: &ObjectState,
    merged: &ObjectState,
    round: CollectRound,
) -> bool {
    let is_folded = writers(current).any(|writer| writer == Writer::Folded);
    let may_be_restored = row.source == RowSource::Foreign
        && writers(merged).next().is_some()
        && has_unseen_write(current, &row.state);
    is_folded && row.may_be_collected(round) || may_be_restored
}

fn writers(state: &ObjectState) -> impl Iterator<Item = Writer> {
    let cells = state.entries().iter().map(|entry| &entry.cell);
    cells.filter_map(|cell| if let Cell::Count(step) = cell { Some(step.writer) } else { None })
}

/// Returns the outcome for a strong key that has a value or a tombstone in the cluster. It is never overwritten: even a
/// later write may have failed on the removed node.
pub(super) fn judge_strong(
    row: &RescuedRow,
    current: &StrongState,
    now: WallTime,
) -> RescueOutcome {
    if row.fence > Some(current.fence) {
        return Conflict(RescueConflict::OtherStrongState);
    }
    let ours = current.as_object();
    let is_stored =
        |value: &Value| ours.siblings().iter().any(|sibling| sibling.live(now) == Some(value));
    if row.state.siblings().iter().filter_map(|sibling| sibling.live(now)).all(is_stored) {
        return Known;
    }
    let last_write = Revision::from_state(current).last_write;
    let is_later = if last_write.0 >> 64 == RESCUE_ID_TAG {
        write_id(row) >= last_write
    } else {
        row.state.newest_stamp().wall() > ours.newest_stamp().wall()
    };
    // Versions jump after a loss. Without a jump, a majority has kept the key's history.
    let is_continued = highest_version(&ours)
        .checked_sub(highest_version(&row.state))
        .is_some_and(|lead| lead < MAX_BALLOT_LEAD / 2);
    match row.source {
        RowSource::Member if is_continued && !is_later => Known,
        RowSource::Member | RowSource::Diverged if !is_later => Superseded,
        _ => Conflict(RescueConflict::OtherStrongState),
    }
}

/// A restored strong key gets a new time. Its write id keeps the original one, so that a newer value on a second node isn't
/// taken for an outdated one.
pub(super) fn write_id(row: &RescuedRow) -> WriteId {
    WriteId(RESCUE_ID_TAG << 64 | u128::from(row.state.newest_stamp().to_bits()))
}

fn highest_version(state: &ObjectState) -> u64 {
    state.siblings().iter().map(|sibling| sibling.dot.counter).max().unwrap_or_default()
}
