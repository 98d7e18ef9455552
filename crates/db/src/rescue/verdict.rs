//! Compares a rescued row with the cluster's, and finds the merges that would hide, expire or double a value.

use stator_core::object::{
    Amount, Cell, ConflictRule, Content, Entry, ObjectKey, ObjectState, Sibling, StrongState,
    Value, WriteId, Writer,
};
use stator_core::protocol::collect::CollectRound;
use stator_core::replica::LINEAGE_SPAN;
use stator_core::strong::Revision;
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Document, Head, Kind, last_exact_delete, member_value, was_emptied};

use super::RescueOutcome::{Conflict, Known, Superseded};
use super::{RescueConflict, RescueOutcome, RescuedRow, RowSource};

/// The upper half of the id of a strong write that a rescue made.
const RESCUE_ID_TAG: u128 = u64::from_be_bytes(*b"rescued:") as u128;

/// Whether readers see a typed or plain value in an object's own row.
fn is_live(state: &ObjectState, now: WallTime) -> bool {
    let head = Head::from_state(state);
    head.live(now).is_some() || head.has_plain_value(state, now)
}

/// Like [`is_live`], but also for a member's row.
pub(super) fn is_visible(
    key: &ObjectKey,
    state: &ObjectState,
    head: Option<&Head>,
    now: WallTime,
) -> bool {
    let Some((container, _)) = key.member() else { return is_live(state, now) };
    head.is_none_or(|head| head.container(now) == Some(container))
        && member_value(state, head.map(|head| head.floor).unwrap_or_default()).is_some()
}

fn live_kind(state: &ObjectState, now: WallTime) -> Option<Kind> {
    Head::from_state(state).live(now).map(Document::kind)
}

/// Whether `merged` shows a value of the type that `part` has.
fn keeps_type(part: &ObjectState, merged: &ObjectState, now: WallTime) -> bool {
    if let Some(kind) = live_kind(part, now) {
        return live_kind(merged, now) == Some(kind);
    }
    // A counter doesn't hide a number, but starts from it.
    let mut values = part.siblings().iter().filter_map(|sibling| sibling.live(now));
    let is_base = live_kind(merged, now) == Some(Kind::Counter)
        && values.any(|value| Amount::parse(&value.bytes).is_some());
    is_base || Head::from_state(merged).has_plain_value(merged, now)
}

/// Whether `test` holds for a member's value in `state`, in `other` and in `merged`, if `state` has a write that `other`
/// hasn't seen. A nested map is tested field by field.
fn any_unseen_value(
    [state, other, merged]: [&ObjectState; 3],
    floor: Stamp,
    test: fn(&Document, &Document, &Document) -> bool,
) -> bool {
    use Document::Map;
    match [state, other, merged].map(|state| member_value(state, floor)) {
        [Some(Map(values)), Some(Map(others)), Some(Map(results))] => {
            let mut names = unseen_entries(state, other).filter_map(|entry| entry.slot.as_ref());
            names.any(|name| match [&values, &others, &results].map(|fields| fields.get(name)) {
                [Some(value), Some(other), Some(result)] => test(value, other, result),
                _ => false,
            })
        }
        [Some(value), Some(other_value), Some(result)] => {
            has_unseen_write(state, other) && test(&value, &other_value, &result)
        }
        _ => false,
    }
}

/// A counter is exempt: it ranks lowest, so it only wins by starting from a register or by being set later.
fn loses_type(part: &Document, merged: &Document) -> bool {
    part.kind() != merged.kind() && merged.kind() != Kind::Counter
}

fn loses_value(part: &Document, merged: &Document) -> bool {
    loses_type(part, merged) || part.kind() == Kind::Register && part != merged
}

/// The entries of `state` that `other` hasn't seen, except for delete markers.
fn unseen_entries<'a>(
    state: &'a ObjectState,
    other: &ObjectState,
) -> impl Iterator<Item = &'a Entry> {
    let entries = state.entries().iter();
    entries.filter(|entry| !entry.cell.is_delete() && !other.vector().covers(entry.dot))
}

/// Whether `state` contains a write that `other` hasn't seen, ignoring delete markers.
pub(super) fn has_unseen_write(state: &ObjectState, other: &ObjectState) -> bool {
    unseen_entries(state, other).next().is_some()
        || state.siblings().iter().any(|sibling| !other.has_seen(sibling))
}

/// Gives a row its bucket's conflict rule, which may differ in another cluster or after a forced recovery. Returns
/// `None` if that would reveal a value or a member that last-write-wins has replaced.
pub(super) fn with_rule(state: &ObjectState, rule: ConflictRule) -> Option<ObjectState> {
    let converted = state.clone().with_rule(rule);
    let outline = |state| {
        let (head, start) = (Head::from_state(state), WallTime::default());
        (head.has_plain_value(state, start), head.container(start).map(|_| head.floor), head.value)
    };
    (rule >= state.rule() || outline(state) == outline(&converted)).then_some(converted)
}

/// The outcome for a value that readers wouldn't see after the merge.
const fn hidden(row: &RescuedRow) -> RescueOutcome {
    match row.source {
        // A restore writes old values with new times.
        RowSource::Foreign => Conflict(RescueConflict::OtherValue),
        RowSource::Member | RowSource::Diverged => Superseded,
    }
}

/// Returns the outcome for a member that must not be merged: it loses to a delete of its collection or to the cluster's
/// value, or would hide a value of another type.
pub(super) fn judge_member(
    key: &ObjectKey,
    row: &RescuedRow,
    current: &ObjectState,
    merged: &ObjectState,
    head: &Head,
    now: WallTime,
) -> Option<RescueOutcome> {
    if !is_visible(key, merged, Some(head), now) {
        return Some(hidden(row));
    }
    let states = [current, &row.state, merged];
    if any_unseen_value(states, head.floor, |ours, _, result| loses_type(ours, result)) {
        return Some(Conflict(RescueConflict::OtherType));
    }
    let is_unchanged = member_value(current, head.floor) == member_value(merged, head.floor);
    let must_stop = is_unchanged || row.source == RowSource::Foreign;
    (must_stop && is_member_superseded(row, current, merged, head)).then(|| hidden(row))
}

/// Whether a rescued member, or any field of it, loses to the cluster's value.
pub(super) fn is_member_superseded(
    row: &RescuedRow,
    current: &ObjectState,
    merged: &ObjectState,
    head: &Head,
) -> bool {
    any_unseen_value([&row.state, current, merged], head.floor, |theirs, ours, result| {
        result == ours && loses_value(theirs, result)
    })
}

/// Whether a rescued typed value would hide a value that it never saw. Types compete by rank and not by time.
pub(super) fn hides_other_type(
    rescued: &ObjectState,
    current: &ObjectState,
    merged: &ObjectState,
    now: WallTime,
) -> bool {
    live_kind(rescued, now).is_some()
        && is_live(current, now)
        && has_unseen_write(current, rescued)
        && !keeps_type(current, merged, now)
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
    if keeps_removed_members(current, merged, now) {
        return Some(Conflict(RescueConflict::Refilled));
    }
    let has_own_value = is_live(current, now) && has_unseen_write(current, rescued);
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
        // Renewals of one version have stamps, which the merge compares.
        if ours.dot != theirs.dot && !has_replaced(rescued, ours) && are_renewals(ours, theirs) {
            let is_shorter = ours.content != Content::Tombstone && expiry(ours) < expiry(theirs);
            return Some(if is_shorter {
                Conflict(RescueConflict::OtherExpiry)
            } else {
                Superseded
            });
        }
    }
    let is_hidden = !keeps_type(rescued, merged, now)
        || !has_unseen_write(merged, current)
        || loses_to_typed_value(rescued, current, merged, now);
    is_hidden.then(|| hidden(row))
}

/// Whether a register or a plain number leaves the cluster's register or counter as it is.
fn loses_to_typed_value(
    rescued: &ObjectState,
    current: &ObjectState,
    merged: &ObjectState,
    now: WallTime,
) -> bool {
    let [theirs, ours, result] = [rescued, current, merged].map(Head::from_state);
    let Some(value) = result.live(now) else { return false };
    let adds_sibling = theirs.has_plain_value(rescued, now) && result.has_plain_value(merged, now);
    !adds_sibling
        && (&result.value, result.expires_at) == (&ours.value, ours.expires_at)
        && theirs.live(now).is_none_or(|theirs| loses_value(theirs, value))
}

/// Whether a head without members would remove anything. Otherwise it may be a renewal, whose hint has only the head.
pub(super) fn acts_as_delete(rescued: &ObjectState, current: &ObjectState, now: WallTime) -> bool {
    let (theirs, ours) = (Head::from_state(rescued), Head::from_state(current));
    let sets_expiry = rescued.entries().iter().any(|entry| matches!(entry.cell, Cell::Expiry(_)));
    let removes = |container| {
        let hides_value = if is_live(current, now) {
            theirs.floor > ours.floor || ours.container(now) != Some(container)
        } else {
            // Another node's value may be rescued next.
            !sets_expiry
        };
        hides_value || theirs.is_deleted || was_emptied(rescued, container)
    };
    !theirs.has_plain_value(rescued, now) && theirs.container(now).is_some_and(removes)
}

/// Whether removed members would stay for good. The last removal clears the expiry, but a rescue applies only the
/// removals of a replacement.
fn keeps_removed_members(current: &ObjectState, merged: &ObjectState, now: WallTime) -> bool {
    let (ours, result) = (Head::from_state(current), Head::from_state(merged));
    ours.expires_at.is_some_and(|at| at > now)
        && !ours.is_deleted
        && has_same_members(&ours, &result)
        && result.container(now).is_some_and(|kind| was_emptied(merged, kind))
}

/// Whether a renewal would prolong members that have expired in the cluster, or that the node had removed.
pub(super) fn prolongs_dead_members(
    row: &RescuedRow,
    current: &ObjectState,
    merged: &ObjectState,
    now: WallTime,
) -> bool {
    let (ours, result) = (Head::from_state(current), Head::from_state(merged));
    let is_prolonged =
        ours.expires_at.is_some_and(|at| result.expires_at.is_none_or(|renewed| renewed > at));
    // A node with a ring of its own may have collected the tombstones of its removals.
    let may_have_removals = row.has_ignored_removal || row.source == RowSource::Diverged;
    // A replacement has removed the expired members.
    let is_replaced = last_exact_delete(merged) > last_exact_delete(current);
    is_prolonged
        && (ours.has_expired(now) && !is_replaced || may_have_removals)
        && has_same_members(&ours, &result)
        && result.container(now).is_some()
}

/// Whether the merge takes a value from an object's own row. A set or map has its values in other rows.
pub(super) fn removes_value(current: &ObjectState, merged: &ObjectState, now: WallTime) -> bool {
    let (ours, result) = (Head::from_state(current), Head::from_state(merged));
    let is_kept = |sibling: &Sibling| {
        let mut others = result.independent_siblings(merged);
        others.any(|other| other.dot == sibling.dot && other.live(now).is_some())
    };
    let mut values = ours.independent_siblings(current).filter(|value| value.live(now).is_some());
    let is_scalar = ours.live(now).is_some() && ours.container(now).is_none();
    !values.all(is_kept) || is_scalar && ours.live(now) != result.live(now)
}

/// The stamp up to which the merge deletes the members of the cluster's set or map, if it deletes any.
pub(super) fn raised_floor(
    current: &ObjectState,
    merged: &ObjectState,
    now: WallTime,
) -> Option<Stamp> {
    let (ours, result) = (Head::from_state(current), Head::from_state(merged));
    let is_kept = result.container(now) == Some(ours.container(now)?);
    let floor = if is_kept { result.floor } else { Stamp::from_bits(u64::MAX) };
    (floor > ours.floor).then_some(floor)
}

fn has_same_members(head: &Head, other: &Head) -> bool {
    head.value == other.value && head.floor == other.floor
}

/// Whether a state has seen a version, and no renewal may have followed.
fn has_replaced(state: &ObjectState, sibling: &Sibling) -> bool {
    state.vector().covers(sibling.dot) && sibling.renewal.is_none()
}

/// Whether both versions may stem from one write. `GETDEL`, and `EXPIRE` before 0.4.0, keep that write's time (rule 7), so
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
    // A restore sets the total as a register.
    let is_set_later = |count: &Entry| {
        current.entries().iter().any(|total| {
            matches!(total.cell, Cell::Register(_))
                && total.slot == count.slot
                && total.stamp > count.stamp
        })
    };
    let mut new_counts = (merged.entries().iter()).filter(|entry| {
        matches!(entry.cell, Cell::Count(_)) && !current.vector().covers(entry.dot)
    });
    is_folded && row.may_be_collected(round) || may_be_restored || new_counts.any(is_set_later)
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
        .is_some_and(|lead| lead < LINEAGE_SPAN / 2);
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
