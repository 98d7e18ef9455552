//! Applies a write to one row at the minting replica, replacing existing entries with new ones that each get
//! their own dot.

mod codec;
mod editor;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::editor::Editor;
use super::expiry::is_permanent;
use super::{
    CounterExpiry, DEDUP_RETENTION, Document, Head, MAX_ENTRIES, Rescoring, Score, TypeError,
    Update, runs,
};
use crate::object::context::Context;
use crate::object::{
    Amount, Cell, ConflictRule, Container, CounterStep, Entry, Generation, ObjectState, Sibling,
    Slot, Writer,
};
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// The maximum total size of a row's values. This is half the 64 MiB limit on rows sent to older nodes,
/// because a merge can double a row's size.
const MAX_ROW_BYTES: usize = 32 << 20;
/// The maximum number of edits in a change. Each takes a pass over the row's entries.
const MAX_EDITS: usize = 8 * MAX_ENTRIES;
/// An upper bound on the encoded size of a client's counter entry.
const CLIENT_ENTRY_BYTES: usize = 128;
/// An upper bound on the length of a formatted score.
const SCORE_BYTES: usize = 32;

/// A write to one row of a typed object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The row as read from a quorum. The minting replica merges it first, so that the edits apply on top of
    /// it.
    pub seen: Option<Seen>,
    /// Set for member rows: the head's floor, and the stamp that this update gave the head.
    pub head_stamps: Option<(Stamp, Stamp)>,
    /// When the object expires, if this change creates it.
    pub expires_at: Option<WallTime>,
    /// Whether counters must be integers.
    pub integer_only: bool,
    /// Set for a write of a collection's head that [`Edit::ConfirmHead`] will follow. It keeps the head's rank, and may
    /// stand beside other values that its read has seen.
    pub keeps_rank: bool,
    pub edits: Vec<Edit>,
}

/// A state, and the collection round at which it was read (rule 13).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub round: u64,
    /// The bucket's generation. Not forwarded, because the shard that first receives the change checks it
    /// (safety rule 27).
    pub generation: Option<Generation>,
    pub state: ObjectState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Clears a slot, or the whole row if the slot is `None`.
    Clear(Slot),
    /// Writes a cell. For a node's counter step, `total` is the amount to add.
    Write(Slot, Cell),
    /// Confirms a collection's head with this rank, unless a floor has removed it meanwhile. Needs the second data format.
    ConfirmHead(Container, Stamp),
    /// Clears the row of a sorted set's member, if its score is within these bounds.
    Trim(RangeInclusive<Score>),
    /// Clears a head as it was in [`Change::seen`]. Later updates survive.
    ClearSeen,
    /// Sets the expiry of the plain values in [`Change::seen`]. Needs the third data format.
    Renew(Option<WallTime>),
    /// The head's part of an exact delete or replacement. It sets no floor. Only commands have this edit, and the next three.
    Delete(Box<Deletion>),
    /// Removes the entries of a member's row as it was read. Later updates survive.
    ///
    /// That state is never merged, so it may be from before a collection round, like a context.
    Remove(Box<ObjectState>),
    /// Deletes the members up to this stamp, and keeps the head. It ends the replacement of a large collection.
    RaiseFloor(Stamp),
    /// Replaces the score of a sorted set's member, based on the one at the minting replica.
    Rescore(Rescoring),
}

/// The versions that an exact delete removes from a head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub container: Container,
    /// The writes that the delete has seen.
    pub covered: VersionVector,
    /// Whether some members stay, so that only plain values are removed here.
    pub spares_members: bool,
}

impl Edit {
    fn slot(&self) -> &Slot {
        match self {
            Self::Clear(slot) | Self::Write(slot, _) => slot,
            _ => &None,
        }
    }
}

/// The dots and times that the minting replica supplies to a change.
pub struct Minter<'a> {
    /// Returns the next dot. All dots must come from the same actor.
    pub next_dot: &'a mut dyn FnMut() -> Dot,
    /// The stamp for new entries. It exceeds all stamps in the row by at least two, to leave room for a
    /// tombstone in between.
    pub stamp: Stamp,
    pub wall: WallTime,
    /// Whether this node mints in place of a primary, and so may have only a part of the value.
    pub is_fallback: bool,
}

impl Change {
    /// Deletes the version of the object that a quorum read returned, and any later one at the minting replica.
    pub fn delete(seen: Seen) -> Self {
        Self { seen: Some(seen), edits: vec![Edit::Clear(None)], ..Self::default() }
    }

    /// Deletes only the version that was read.
    pub fn delete_seen(seen: Seen) -> Self {
        Self { seen: Some(seen), edits: vec![Edit::ClearSeen], ..Self::default() }
    }

    pub const fn is_delete_seen(&self) -> bool {
        matches!(self.edits.as_slice(), [Edit::ClearSeen])
    }

    /// Whether the change deletes an object, as opposed to replacing it or removing a member.
    fn is_delete(&self) -> bool {
        self.head_stamps.is_none()
            && matches!(self.edits[..], [Edit::Clear(None) | Edit::ClearSeen])
    }

    /// Renews the plain values that were read. The row need not be typed.
    pub fn renewal(seen: Seen, expires_at: Option<WallTime>) -> Self {
        Self { seen: Some(seen), edits: vec![Edit::Renew(expires_at)], ..Self::default() }
    }

    /// Sets the expiry of a typed value.
    pub fn expiry(seen: Seen, expires_at: Option<WallTime>) -> Self {
        let edits = vec![Edit::Write(None, Cell::Expiry(expires_at))];
        Self { seen: Some(seen), edits, ..Self::default() }
    }

    pub const fn is_renewal(&self) -> bool {
        matches!(self.edits.as_slice(), [Edit::Renew(_)])
    }

    /// Changes nothing, but waits until the put's quorums have a state that was read. The row need not be typed.
    pub fn confirmation(seen: Seen) -> Self {
        Self { seen: Some(seen), ..Self::default() }
    }

    pub const fn is_confirmation(&self) -> bool {
        self.edits.is_empty() && self.seen.is_some() && self.head_stamps.is_none()
    }

    pub fn removes_member(&self) -> bool {
        self.head_stamps.is_some()
            && matches!(self.edits[..], [Edit::Clear(None) | Edit::Trim(_) | Edit::Remove(_)])
    }

    /// Whether the change inserts a set's member or overwrites a field. A late one counts as made on arrival, and then
    /// undone by a later removal (rule 2).
    pub fn yields_to_removal(&self) -> bool {
        self.head_stamps.is_some()
            && matches!(
                self.edits[..],
                [Edit::Write(None, Cell::Member)] | [Edit::Clear(None), Edit::Write(None, _)]
            )
    }

    /// The type of the collection, if this is the head's part of an insertion.
    pub fn inserted_container(&self) -> Option<Container> {
        match self.edits.last()? {
            Edit::Write(None, Cell::Head(container)) => Some(*container),
            _ => None,
        }
    }

    /// Whether the change writes a value that is not a collection of this type.
    fn writes_other_type(&self, container: Container) -> bool {
        let is_other = |cell: &Cell| cell.is_value() && *cell != Cell::Head(container);
        self.edits.iter().any(|edit| matches!(edit, Edit::Write(_, cell) if is_other(cell)))
    }

    /// Whether this is the head's part of a replacement that sets no floor first.
    pub(super) fn replaces_members(&self) -> bool {
        matches!(self.edits[..], [Edit::Delete(_), _])
    }

    /// Whether the change may replace a head's value, and so must first remove an expired one.
    fn updates_head(&self) -> bool {
        self.head_stamps.is_none()
            && !matches!(
                self.edits[..],
                [Edit::ConfirmHead(..) | Edit::Renew(_) | Edit::Delete(_) | Edit::RaiseFloor(_)]
            )
    }

    fn is_expiry_only(&self) -> bool {
        matches!(self.edits[..], [Edit::Write(_, Cell::Expiry(_))])
    }

    /// Whether the change replaces a collection with another type and would remove a value that its read
    /// didn't see. For example, if two clients both find an empty set and increment that key, the second must
    /// read again, or it would undo the first client's increment.
    fn retypes_unseen_value(&self, state: &ObjectState, wall: WallTime) -> bool {
        let (Some(seen), [first, ..], [.., Edit::Write(None, cell)]) =
            (&self.seen, &self.edits[..], &self.edits[..])
        else {
            return false;
        };
        (self.keeps_rank || *first == Edit::Clear(None))
            && Head::from_state(&seen.state)
                .container(wall)
                .is_some_and(|old| *cell != Cell::Head(old))
            && self.misses_value(state, cell, wall)
    }

    /// Whether `state` has a value that the change's read didn't see. Another insertion's head of the same type doesn't
    /// count, unless the change would remove it.
    fn misses_value(&self, state: &ObjectState, cell: &Cell, wall: WallTime) -> bool {
        let clears = self.edits.contains(&Edit::Clear(None));
        let is_other = |entry: &&Entry| clears || entry.cell != *cell;
        let entries = state.entries().iter().filter(|entry| entry.cell.is_value()).filter(is_other);
        let siblings = state.siblings().iter().filter(|sibling| sibling.live(wall).is_some());
        let mut dots = entries.map(|entry| entry.dot).chain(siblings.map(|sibling| sibling.dot));
        dots.any(|dot| !self.has_seen(dot))
    }

    /// Whether the change is based on a read from before this collection round. If that is unknown, every read is.
    pub fn was_read_before(&self, round: Option<u64>) -> bool {
        self.seen.as_ref().is_some_and(|seen| round.is_none_or(|round| seen.round < round))
    }

    fn has_seen(&self, dot: Dot) -> bool {
        self.seen.as_ref().is_some_and(|seen| seen.state.vector().covers(dot))
    }

    /// Whether the change would remove a value that has expired by `wall`, but not by the `undisputed` time
    /// (rule 25).
    pub fn removes_disputed(
        &self,
        state: &ObjectState,
        wall: WallTime,
        undisputed: WallTime,
    ) -> bool {
        // The client wants the value gone, whether it has expired or not.
        let deletes_all = self.is_delete() && !self.is_delete_seen();
        if wall == undisputed || !self.updates_head() || deletes_all {
            return false;
        }
        let head = Head::from_state(state);
        let is_disputed =
            |sibling: &Sibling| sibling.live(wall).is_none() && sibling.live(undisputed).is_some();
        let has_disputed_sibling = state.siblings().iter().any(is_disputed);
        if head.is_deleted {
            false
        } else if head.has_row_expired(state, wall) {
            has_disputed_sibling || !head.has_row_expired(state, undisputed)
        } else {
            has_disputed_sibling && head.value.is_none()
        }
    }

    /// Whether the change would remove an expired collection with a floor, although the client has asked for no delete.
    pub fn removes_expired_collection(&self, state: &ObjectState, wall: WallTime) -> bool {
        if !self.updates_head() || !state.has_collection_head() {
            return false;
        }
        let head = Head::from_state(state);
        let adds_value = |edit: &Edit| matches!(edit, Edit::Write(_, cell) if cell.is_value());
        head.stored_container().is_some()
            && head.has_expired(wall)
            && self.edits.iter().any(adds_value)
    }

    /// Adds the edits for an update of a slot, or of the whole row.
    pub fn push(&mut self, slot: Slot, update: &Update) {
        let cell = match update {
            Update::Add { amount, is_whole } => {
                self.integer_only |= is_whole;
                Cell::Count(CounterStep {
                    writer: Writer::Node,
                    run: 0,
                    sequence: 0,
                    total: *amount,
                })
            }
            Update::Tally(tally) => {
                // One client may increment several slots of a row, so each slot needs its own run.
                let run = slot
                    .as_ref()
                    .map_or(tally.writer, |name| xxh3_64_with_seed(name, tally.writer));
                Cell::Count(CounterStep {
                    writer: Writer::Client,
                    run,
                    sequence: tally.sequence,
                    total: tally.total,
                })
            }
            Update::Min(number) => Cell::Min(*number),
            Update::Max(number) => Cell::Max(*number),
            Update::Observe(sketch) => Cell::Distinct(sketch.clone()),
            Update::Members(members) => {
                return self.edits.extend(members.iter().map(|(name, is_inserted)| {
                    let slot = Some(name.clone());
                    if *is_inserted { Edit::Write(slot, Cell::Member) } else { Edit::Clear(slot) }
                }));
            }
            Update::Fields(fields) | Update::Scores(fields) => {
                for (name, update) in fields {
                    match update {
                        Some(update) => self.push(Some(name.clone()), update),
                        None => self.edits.push(Edit::Clear(Some(name.clone()))),
                    }
                }
                return;
            }
            Update::Set(document) => {
                self.edits.push(Edit::Clear(slot.clone()));
                match document {
                    Document::Counter(amount) => {
                        // The initial value is a register, so that two concurrent `Set` updates don't add up.
                        self.edits.push(Edit::Write(
                            slot.clone(),
                            Cell::Register(amount.to_string().into()),
                        ));
                        return self.push(slot, &Update::add(Amount::default()));
                    }
                    Document::Set(_) | Document::Sorted(_) | Document::Map(_) => {
                        return self.push(slot, &Update::with_members_of(document.clone()));
                    }
                    Document::Register(bytes) => Cell::Register(bytes.clone()),
                    Document::Flag(is_on) => Cell::Flag(*is_on),
                    Document::Min(number) => Cell::Min(*number),
                    Document::Max(number) => Cell::Max(*number),
                    Document::Distinct(sketch) => Cell::Distinct(sketch.clone()),
                }
            }
        };
        self.edits.push(Edit::Write(slot, cell));
    }

    /// The size of the values that the change writes; 0 if it only removes.
    pub fn bytes(&self) -> usize {
        let bytes = |edit: &Edit| match edit {
            Edit::Write(_, cell) => cell.bytes(),
            Edit::Rescore(_) => SCORE_BYTES,
            _ => 0,
        };
        self.edits.iter().map(bytes).sum()
    }

    /// Rejects a change that is too large for any row, before spending time on its edits.
    pub fn check(&self) -> Result<(), TypeError> {
        // The edits of one slot are adjacent.
        let has_write = |edits: &&[Edit]| edits.iter().any(|edit| matches!(edit, Edit::Write(..)));
        let slots = self.edits.chunk_by(|a, b| a.slot() == b.slot()).filter(has_write);
        let writes = self.edits.iter().filter(|edit| matches!(edit, Edit::Write(..)));
        let name_bytes: usize =
            writes.filter_map(|edit| edit.slot().as_ref()).map(Bytes::len).sum();
        if self.edits.len() > MAX_EDITS
            || slots.count() > MAX_ENTRIES
            || self.bytes() + name_bytes > MAX_ROW_BYTES
        {
            return Err(TypeError::Full);
        }
        Ok(())
    }

    /// Applies the change to a row. [`Self::seen`] must already be merged into `state`. On error, the caller
    /// must discard `state`.
    pub fn apply(&self, state: &mut ObjectState, minter: Minter<'_>) -> Result<(), TypeError> {
        self.check()?;
        let wall = minter.wall;
        if self.head_stamps.is_none() && !self.edits.is_empty() && may_need_settling(state) {
            let minter = Minter { next_dot: &mut *minter.next_dot, ..minter };
            Editor::new(self, state, minter).settle_creations();
        }
        let old_size = size(state, wall);
        // If a late update finds entries written after a delete, it is ordered after that delete too.
        let since_stamps = state.entries().iter().map(|entry| entry.since);
        let since = self
            .head_stamps
            .map_or(Stamp::default(), |(_, since)| since_stamps.fold(since, Stamp::max));
        let keeps_expiry = self.is_delete() && !state.has_collection_head() && !is_permanent(state);
        let expiry = keeps_expiry.then(|| CounterExpiry::of(state)).flatten();
        let mut editor = Editor { since, keeps_expiry, ..Editor::new(self, state, minter) };
        if let Some((floor, _)) = self.head_stamps {
            editor.prepare_member(floor);
        } else if self.updates_head() {
            editor.prepare_head()?;
        }
        for edit in &self.edits {
            let result = match edit {
                Edit::Clear(slot) => {
                    editor.clear(slot.as_ref());
                    Ok(())
                }
                Edit::Write(slot, cell) => editor.write(slot, cell.clone()),
                Edit::ConfirmHead(container, rank) => {
                    editor.confirm_head(*container, *rank);
                    Ok(())
                }
                Edit::Trim(bounds) => {
                    editor.trim(bounds);
                    Ok(())
                }
                Edit::ClearSeen => {
                    editor.clear_seen();
                    Ok(())
                }
                Edit::Rescore(rescoring) => editor.rescore(*rescoring),
                Edit::Renew(expires_at) => editor.renew(*expires_at),
                Edit::Delete(deletion) => {
                    editor.delete(deletion);
                    Ok(())
                }
                Edit::Remove(read) => {
                    editor.remove(read);
                    Ok(())
                }
                Edit::RaiseFloor(floor) => {
                    editor.raise_floor(*floor);
                    Ok(())
                }
            };
            // Without a quorum read, the error may only mean that this replica is stale.
            result.map_err(|error| if self.seen.is_none() { TypeError::Unsure } else { error })?;
        }
        if self.removes_member() {
            editor.date_removal();
        }
        if let Some(expiry) = expiry {
            expiry.restore(editor.state, editor.minter.next_dot);
        }
        let (entries, bytes) = size(state, wall);
        let is_full =
            entries > MAX_ENTRIES.max(old_size.0) || bytes > MAX_ROW_BYTES.max(old_size.1);
        if is_full { Err(TypeError::Full) } else { Ok(()) }
    }

    /// Adds a delete marker for the entries in `old_entries` that a plain write has replaced.
    pub fn mark_overwritten(
        state: &mut ObjectState,
        old_entries: Vec<Entry>,
        created_at: Option<WallTime>,
        context: &Context,
        minter: Minter<'_>,
    ) {
        let is_removed = |old: &Entry| !state.entries().iter().any(|entry| entry.dot == old.dot);
        let removed: Vec<Entry> = old_entries.into_iter().filter(is_removed).collect();
        // With last-write-wins, the write's own stamp deletes the members.
        let has_members = context.is_typed && state.rule() == ConflictRule::Siblings;
        if has_members
            || removed
                .iter()
                .any(|entry| entry.cell.is_marker() || matches!(entry.cell, Cell::Count(_)))
        {
            let change = Self::default();
            let mut editor = Editor { created_at, ..Editor::new(&change, state, minter) };
            editor.add_marker(None, removed, context.stamp);
        }
    }
}

/// Deletes a head's expired value during a collection round. This raises the head's floor, which deletes the
/// members too.
pub fn without_expired(
    mut state: ObjectState,
    wall: WallTime,
    mut mint: impl FnMut() -> Dot,
) -> ObjectState {
    let (head, upto) = (Head::from_state(&state), state.newest_stamp());
    assert!(head.has_row_expired(&state, wall), "a round deletes only expired values");
    let stamp = Stamp::mint(wall, [upto]).next();
    let minter = Minter { next_dot: &mut mint, stamp, wall, is_fallback: false };
    Editor::new(&Change::default(), &mut state, minter).remove_expired(&head);
    state
}

/// A cheap check for [`Editor::settle_creations`]. The sibling may be a counter's base.
fn may_need_settling(state: &ObjectState) -> bool {
    let has_sibling = !state.siblings().is_empty();
    let mut cells = state.entries().iter().map(|entry| &entry.cell);
    cells.any(|cell| has_sibling || matches!(cell, Cell::Created(_) | Cell::Expiry(Some(_))))
}

/// The number of members of a row's nested set or map.
fn count_slots(state: &ObjectState) -> usize {
    let values = state.entries().iter().filter(|entry| entry.cell.is_value());
    values.filter_map(|entry| entry.slot.as_ref()).collect::<BTreeSet<_>>().len()
}

/// The number of client-created entries in a row, or of its members if that is higher, and the size of their values. Client ids that are too old
/// to be retried count only towards the size, because collection rounds can't fold them while a node is down.
/// Ids kept in delete markers also count only towards the size.
fn size(state: &ObjectState, wall: WallTime) -> (usize, usize) {
    let is_node_count =
        |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer != Writer::Client);
    let values =
        state.entries().iter().filter(|entry| entry.cell.is_value() && !is_node_count(&entry.cell));
    let is_id = |entry: &Entry| matches!(entry.cell, Cell::Count(_));
    let is_old_id =
        |entry: &&Entry| is_id(entry) && entry.stamp.wall().after(DEDUP_RETENTION) <= wall;
    let bytes = |entry: &Entry| {
        let value = if is_id(entry) { CLIENT_ENTRY_BYTES } else { entry.cell.bytes() };
        value + entry.slot.as_ref().map_or(0, Bytes::len)
    };
    let deleted_ids =
        runs::deleted(state).filter(|(step, _)| step.writer == Writer::Client).count();
    let entries = values.clone().filter(|entry| !is_old_id(entry)).count();
    (
        entries.max(count_slots(state)),
        values.map(bytes).sum::<usize>() + deleted_ids * CLIENT_ENTRY_BYTES,
    )
}
