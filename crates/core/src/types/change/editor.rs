//! Applies the edits of a change to a row, one at a time.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Change, Deletion, Minter};
use crate::object::context::Context;
use crate::object::{
    Amount, Cell, ConflictRule, Container, Content, Entry, ObjectState, Renewal, Sibling, Slot,
    Writer,
};
use crate::time::{MAX_CLOCK_SKEW, Stamp, WallTime};
use crate::types::counter_base::{counter_base, origin};
use crate::types::expiry::{Predecessor, has_expiring_base, is_overruled};
use crate::types::row::Row;
use crate::types::{
    DEDUP_RETENTION, Document, Head, Kind, Rescoring, Score, TypeError, Update, format_score,
    head_rank, runs,
};
use crate::version::Dot;

pub(super) struct Editor<'a, 'm> {
    pub(super) change: &'a Change,
    pub(super) state: &'a mut ObjectState,
    pub(super) minter: Minter<'m>,
    /// The newest stamp that the change has seen.
    pub(super) upto: Stamp,
    /// The `since` stamp of new entries.
    pub(super) since: Stamp,
    /// See [`runs::created_at`]. Taken before the change, and kept by its first marker.
    pub(super) created_at: Option<WallTime>,
    /// Set for the delete of a counter. For example, an `INCR` that races with it replies 2, so its client sets no
    /// expiry, and the increment would stay for ever.
    pub(super) keeps_expiry: bool,
}

impl<'a, 'm> Editor<'a, 'm> {
    pub(super) fn new(change: &'a Change, state: &'a mut ObjectState, minter: Minter<'m>) -> Self {
        Self {
            upto: state.newest_stamp(),
            since: Stamp::default(),
            created_at: runs::created_at(state),
            keeps_expiry: false,
            change,
            state,
            minter,
        }
    }

    /// Removes the matching entries, except for an expiry that must stay.
    fn take_unless_kept(&mut self, predicate: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let is_kept = |entry: &Entry| self.keeps_expiry && matches!(entry.cell, Cell::Expiry(_));
        self.state.take_entries(|entry| predicate(entry) && !is_kept(entry))
    }

    fn row(&self) -> Row<'_> {
        Row::new(self.state, self.change.head_stamps.map(|(floor, _)| floor))
    }

    /// Removes the entries that were deleted along with the whole object. Client runs are recorded in a
    /// delete marker, because a client may continue its run.
    pub(super) fn prepare_member(&mut self, floor: Stamp) {
        self.state.take_entries(|entry| entry.cell.is_removal());
        let mut removed =
            self.state.take_entries(|entry| entry.cell.is_value() && entry.since <= floor);
        removed.retain(
            |entry| matches!(entry.cell, Cell::Count(step) if step.writer == Writer::Client),
        );
        let has_lost_creation =
            self.recent_creation().is_some() && runs::created_at(self.state).is_none();
        if !removed.is_empty() || has_lost_creation {
            removed.extend(
                self.state.take_entries(|entry| entry.cell.is_marker() && entry.slot.is_none()),
            );
            // Entries above the floor stay.
            self.add_marker(None, removed, Stamp::default());
        }
    }

    /// Leaves a stamp in a member's row that would have none.
    pub(super) fn date_removal(&mut self) {
        if self.state.entries().is_empty() {
            let dot = (self.minter.next_dot)();
            self.add(dot, Stamp::default(), None, Cell::removal());
        }
    }

    /// Removes the leftovers of writers that created this key without seeing each other. Readers already ignore them.
    pub(super) fn settle_creations(&mut self) {
        if let Some(old) = Predecessor::find(self.state) {
            self.remove_predecessor(&old);
        }
        if is_overruled(self.state) {
            self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
            if has_expiring_base(self.state) {
                let dot = (self.minter.next_dot)();
                self.add(dot, Stamp::default(), None, Cell::Expiry(None));
            }
        }
        if !self.minter.is_fallback {
            self.state.take_entries(|entry| matches!(entry.cell, Cell::Created(_)));
        }
    }

    #[cold]
    fn remove_predecessor(&mut self, old: &Predecessor) {
        let removed =
            self.state.take_entries(|entry| old.has_entry(entry) || entry.cell.is_marker());
        self.add_marker(None, removed, old.floor);
        let siblings = self.state.siblings().iter();
        let kept: Vec<Dot> = siblings
            .filter(|sibling| !old.has_sibling(sibling))
            .map(|sibling| sibling.dot)
            .collect();
        if self.state.rule() == ConflictRule::Siblings {
            self.state.retain_siblings(&kept);
        } else if kept.is_empty() {
            self.clear_siblings();
        }
    }

    /// Removes the head's value if it has expired, along with any leftovers of earlier values.
    pub(super) fn prepare_head(&mut self) -> Result<(), TypeError> {
        let (head, wall) = (Head::from_state(self.state), self.minter.wall);
        let has_expired = head.has_row_expired(self.state, wall);
        if has_expired && self.change.seen.as_ref().is_none_or(|seen| seen.state.is_unwritten()) {
            // No read has confirmed the expiry, and this replica may have missed a renewal.
            return Err(TypeError::Unsure);
        }
        if self.change.is_expiry_only()
            && head.live(wall).is_none()
            && (has_expired || !self.state.has_values())
        {
            // The writer's read found a value, and a renewal sent before the expiry may still be in flight.
            return Err(TypeError::Unsure);
        }
        if self.change.retypes_unseen_value(self.state, wall) {
            return Err(TypeError::Unsure);
        }
        let is_last_write_wins = self.state.rule() == ConflictRule::LastWriteWins;
        if has_expired && is_last_write_wins && self.change.keeps_rank && head.value.is_none() {
            // A tombstone would tie with a renewal that the read missed, so it waits for the confirmation.
            self.clear_entries(None);
        } else if has_expired && self.minter.is_fallback && head.stored_container().is_none() {
            // The primaries may have a folded sum with a longer life, which the marker's stamp would delete.
            let seen = std::mem::take(&mut self.upto);
            self.remove_expired(&head);
            self.upto = seen;
        } else if has_expired {
            self.remove_expired(&head);
        } else if head.is_deleted
            && head.stored_container().is_some_and(|old| self.change.writes_other_type(old))
        {
            // The floor deletes any members that the delete has missed.
            self.clear_entries(None);
        } else if head.value.is_none() {
            if !is_last_write_wins {
                // Readers don't see an expired sibling, so it must not become a counter's base.
                self.retain_live_siblings(&head);
            }
            // A collection that a put outranks may still be confirmed, and then needs its expiry.
            let has_head = self.state.has_collection_head();
            self.take_unless_kept(|entry| {
                matches!(entry.cell, Cell::Expiry(_))
                    && (entry.since == Stamp::default() || !has_head)
            });
        }
        self.state.drop_tombstones();
        Ok(())
    }

    /// Removes the head's typed value. Concurrent plain values stay until their own expiry.
    pub(super) fn remove_expired(&mut self, head: &Head) {
        if self.state.rule() == ConflictRule::LastWriteWins {
            return self.clear(None);
        }
        self.retain_live_siblings(head);
        self.clear_entries(None);
    }

    fn retain_live_siblings(&mut self, head: &Head) {
        let siblings = head.independent_siblings(self.state);
        let live_dots: Vec<Dot> = siblings
            .filter(|sibling| sibling.live(self.minter.wall).is_some())
            .map(|sibling| sibling.dot)
            .collect();
        self.state.retain_siblings(&live_dots);
    }

    fn clear_entries(&mut self, slot: Option<&Bytes>) {
        let removed = self.take_unless_kept(|entry| slot.is_none() || entry.slot.as_ref() == slot);
        let is_head = self.change.head_stamps.is_none();
        let needs_marker =
            |entry: &Entry| is_head || matches!(entry.cell, Cell::Count(_) | Cell::Cleared { .. });
        if removed.iter().any(needs_marker) {
            self.add_marker(slot.cloned(), removed, self.upto);
        }
    }

    pub(super) fn clear(&mut self, slot: Option<&Bytes>) {
        self.clear_entries(slot);
        if slot.is_none() {
            self.clear_siblings();
        }
    }

    /// Has the same result as a clear at a replica with only the seen state, followed by a merge.
    pub(super) fn clear_seen(&mut self) {
        let change = self.change;
        let Some(seen) = &change.seen else { return };
        let mut removed =
            self.take_unless_kept(|entry| change.has_seen(entry.dot) || entry.cell.is_marker());
        // A later increment has replaced its run's entry, but the marker needs the total that was seen.
        removed.extend_from_slice(seen.state.entries());
        self.add_marker(None, removed, seen.state.newest_stamp());
        if self.state.siblings().iter().all(|sibling| change.has_seen(sibling.dot)) {
            self.clear_siblings();
        }
    }

    pub(super) fn delete(&mut self, deletion: &Deletion) {
        let Deletion { container, covered, spares_members } = deletion;
        let is_permanent = super::is_permanent(self.state);
        self.state.take_entries(|entry| match entry.cell {
            Cell::Expiry(Some(_)) => is_permanent,
            Cell::Deleted(old) => old == *container,
            Cell::Head(old) => old == *container && !spares_members && covered.covers(entry.dot),
            _ => false,
        });
        // It stays beside a later insertion too, so that a late write can tell that it was overtaken (rule 2).
        let dot = (self.minter.next_dot)();
        self.add(dot, Stamp::default(), None, Cell::Deleted(*container));
        let dots = self.state.siblings().iter().map(|sibling| sibling.dot);
        let unseen: Vec<Dot> = dots.filter(|dot| !covered.covers(*dot)).collect();
        if unseen.is_empty() {
            self.clear_siblings();
        } else if self.state.rule() == ConflictRule::Siblings {
            self.state.retain_siblings(&unseen);
        }
    }

    pub(super) fn remove(&mut self, read: &ObjectState) {
        let mut removed = self.state.take_covered(read.vector());
        // A later increment has replaced its run's entry, but the marker needs the total that was read.
        removed.extend_from_slice(read.entries());
        if removed.iter().any(|entry| matches!(entry.cell, Cell::Count(_) | Cell::Cleared { .. })) {
            self.add_marker(None, removed, read.newest_stamp());
        }
    }

    pub(super) fn raise_floor(&mut self, floor: Stamp) {
        let markers = self.state.take_entries(|entry| entry.cell.is_marker());
        self.add_marker(None, markers, floor);
    }

    pub(super) fn renew(&mut self, expires_at: Option<WallTime>) -> Result<(), TypeError> {
        let seen = self.change.seen.as_ref().ok_or(TypeError::Unsure)?;
        let renewal = Renewal { stamp: self.minter.stamp, actor: (self.minter.next_dot)().actor };
        let is_renewed = self.state.renew(&seen.state, expires_at, renewal, self.minter.wall);
        if is_renewed { Ok(()) } else { Err(TypeError::Unsure) }
    }

    pub(super) fn trim(&mut self, bounds: &RangeInclusive<Score>) {
        if self.row().value(None).is_some_and(|value| bounds.contains(&Score::from_value(&value))) {
            self.clear(None);
        }
    }

    pub(super) fn rescore(&mut self, rescoring: Rescoring) -> Result<(), TypeError> {
        let current = self.row().value(None).map(|value| Score::from_value(&value).get());
        match rescoring.apply(current).filter(|score| Some(*score) != current) {
            Some(score) => {
                self.clear(None);
                self.write(&None, Cell::Register(format_score(score).into()))
            }
            None => Ok(()),
        }
    }

    fn clear_siblings(&mut self) {
        if self.state.siblings().iter().any(|sibling| sibling.content != Content::Tombstone) {
            // Stamp the tombstone just above the plain value, so that it doesn't undo concurrent writes.
            let stamp = self.state.overwritten_up_to().unwrap_or_default().next();
            let tombstone = Sibling::new((self.minter.next_dot)(), stamp, Content::Tombstone);
            let context = Context { vector: self.state.vector().clone(), ..Context::default() };
            self.state.write_keeping_entries(&context, tombstone);
            self.state.drop_tombstones();
        }
    }

    /// The counter's creation, unless all ids that precede it are too old to be retried.
    fn recent_creation(&self) -> Option<WallTime> {
        self.created_at.filter(|at| at.after(DEDUP_RETENTION) > self.minter.wall)
    }

    /// Adds a delete marker for the `removed` entries, merging in any markers among them.
    pub(super) fn add_marker(&mut self, slot: Slot, removed: Vec<Entry>, mut up_to: Stamp) {
        let creation = self.recent_creation().map(runs::creation_step);
        let mut steps: Vec<_> =
            creation.map(|step| (step, self.minter.stamp)).into_iter().collect();
        for entry in removed {
            match entry.cell {
                Cell::Count(step) => steps.push((step, self.minter.stamp)),
                Cell::Cleared { up_to: old_upto, steps: old_steps } => {
                    up_to = up_to.max(old_upto);
                    steps.extend(old_steps);
                }
                _ => {}
            }
        }
        let (dot, steps) = ((self.minter.next_dot)(), runs::continuable_steps(steps, self.state));
        self.add(dot, Stamp::default(), slot, Cell::Cleared { up_to, steps });
    }

    pub(super) fn write(&mut self, slot: &Slot, cell: Cell) -> Result<(), TypeError> {
        let (dot, is_head) = ((self.minter.next_dot)(), self.change.head_stamps.is_none());
        let mut since = self.since;
        let base = counter_base(self.state);
        let base_amount = base.map(|base| base.amount);
        if is_head && matches!(cell, Cell::Count(_)) {
            let origin = origin(self.state).or_else(|| Some(base?.origin));
            since = origin.unwrap_or(self.minter.stamp);
        }
        let current = self.row().value_at(slot.as_ref(), base_amount);
        let has_plain =
            self.state.siblings().iter().any(|sibling| sibling.live(self.minter.wall).is_some());
        let is_in_slot = |entry: &Entry| entry.slot == *slot;
        let Some(requested) = kind_of(&cell) else {
            if self.change.keeps_rank {
                self.reset_emptied_expiry(current.and_then(|value| value.kind().container()), cell);
            } else if current.is_some() {
                self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
                self.add(dot, since, None, cell);
            }
            return Ok(());
        };
        let is_checked = self.change.keeps_rank && self.is_checked_by_writer(&cell);
        let is_base = requested == Kind::Counter && base_amount.is_some();
        if current.is_none() && has_plain && !is_base && !is_checked {
            let wrong_type = TypeError::WrongType { found: None, asked: requested };
            return Err(if requested == Kind::Counter {
                TypeError::NotANumber
            } else {
                wrong_type
            });
        }
        if let (true, Cell::Head(container)) = (self.change.keeps_rank, &cell) {
            self.write_collection_expiry(*container);
        } else if is_head && current.is_none() && !has_plain && self.change.expires_at.is_some() {
            let dot = (self.minter.next_dot)();
            self.add(dot, self.since, None, Cell::Expiry(self.change.expires_at));
        }
        let is_tally = matches!(cell, Cell::Count(step) if step.writer == Writer::Client);
        let cell = match (cell, current) {
            (Cell::Count(new), current) => {
                let current = current.or(base_amount.map(Document::Counter));
                let amount = if new.writer == Writer::Node { new.total } else { Amount::default() };
                match (Update::Add { amount, is_whole: self.change.integer_only }).apply(current) {
                    Err(TypeError::Overflow) if is_tally => {}
                    result => drop(result?),
                }
                let is_continued = |entry: &Entry| match entry.cell {
                    Cell::Count(old) if new.writer == Writer::Node => {
                        old.writer == Writer::Node
                            && entry.dot.actor == dot.actor
                            && is_in_slot(entry)
                    }
                    Cell::Count(old) => old.run == new.run,
                    _ => false,
                };
                let previous = self.state.take_entries(is_continued);
                // A run covered by a delete of the whole map stays deleted, even if a writer continues it
                // concurrently.
                since = previous.iter().map(|entry| entry.since).min().unwrap_or(since);
                Cell::Count(runs::next_step(new, runs::id(dot, slot.as_ref()), &previous))
            }
            (_, Some(current)) if current.kind() != requested && !is_checked => {
                return Err(TypeError::WrongType { found: Some(current.kind()), asked: requested });
            }
            (cell, current) => {
                let previous = self.state.take_entries(|entry| {
                    is_in_slot(entry) && kind_of(&entry.cell) == Some(requested)
                });
                if is_head && cell.records_origin() {
                    since =
                        previous.iter().map(|old| old.since).fold(self.minter.stamp, Stamp::min);
                } else if self.change.keeps_rank {
                    since = previous.iter().map(head_rank::of).fold(head_rank::LOWEST, Stamp::max);
                    // The first head of a new collection stays until the confirmation, whose floor must spare its members.
                    let first = previous.into_iter().min_by_key(|entry| entry.stamp);
                    if let Some(first) = first.filter(|_| since == head_rank::LOWEST) {
                        self.state.add_entry(first);
                    }
                }
                match (cell, current) {
                    (Cell::Min(new), Some(Document::Min(old))) => Cell::Min(new.min(old)),
                    (Cell::Max(new), Some(Document::Max(old))) => Cell::Max(new.max(old)),
                    (Cell::Distinct(new), Some(Document::Distinct(old))) => {
                        Cell::Distinct(old.union(&new))
                    }
                    (cell, _) => cell,
                }
            }
        };
        self.add(dot, since, slot.clone(), cell);
        // Only the new row shows how much a tally adds.
        if is_tally
            && let Some(Document::Counter(sum)) = self.row().value_at(slot.as_ref(), base_amount)
            && !sum.is_in_range()
        {
            return Err(TypeError::Overflow);
        }
        Ok(())
    }

    /// Writes the expiry of a collection, if this insertion creates it.
    fn write_collection_expiry(&mut self, container: Container) {
        let head = Head::from_state(self.state);
        let starts_anew = head.is_deleted || self.change.replaces_members();
        if starts_anew {
            self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
        }
        let is_new = starts_anew || head.stored_container() != Some(container);
        let mut cells = self.state.entries().iter().map(|entry| &entry.cell);
        // The expiry of an earlier type must not apply to this one.
        let is_needed = is_new
            && (self.change.expires_at.is_some()
                || cells.any(|cell| matches!(cell, Cell::Expiry(Some(_)))));
        if is_needed {
            let (dot, scope) = ((self.minter.next_dot)(), head_rank::expiry_scope(container));
            self.add(dot, scope, None, Cell::Expiry(self.change.expires_at));
        } else if is_new {
            self.outdate_deleted_expiry(container, head.floor);
        }
    }

    /// Outdates an `EXPIRE` that came before the last floor, but hasn't arrived yet. The new entry has that delete's stamp, so it
    /// loses to any expiry of the new collection.
    fn outdate_deleted_expiry(&mut self, container: Container, floor: Stamp) {
        let markers = self.state.entries().iter().filter(|entry| entry.cell.is_marker());
        let Some(deleted_at) = markers.map(|marker| marker.stamp).max() else { return };
        // With last-write-wins, a merge drops the entries below the floor.
        let stamp = deleted_at.max(floor.next());
        let dot = (self.minter.next_dot)();
        let since = head_rank::expiry_scope(container);
        let cell = Cell::Expiry(None);
        self.state.add_entry(Entry { dot, stamp, since, tie: 0, slot: None, cell });
    }

    /// Replaces the expiry of a collection that the writer found empty. Another client may have refilled and renewed it
    /// through other replicas since, so the new entry is stamped just above the one that it replaces, and loses to that renewal.
    fn reset_emptied_expiry(&mut self, container: Option<Container>, cell: Cell) {
        let change = self.change;
        let Some(container) = container else { return };
        if !self.state.entries().iter().all(|entry| change.has_seen(entry.dot)) {
            return;
        }
        let replaced = self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
        // With last-write-wins, a merge drops the entries below the floor.
        let floor = Head::from_state(self.state).floor;
        // Below a delete's mark, it would count as the expiry of the deleted collection.
        let marks =
            self.state.entries().iter().filter(|mark| matches!(mark.cell, Cell::Deleted(_)));
        let stamp =
            replaced.iter().chain(marks).map(|entry| entry.stamp).fold(floor, Stamp::max).next();
        let dot = (self.minter.next_dot)();
        let since = head_rank::expiry_scope(container);
        self.state.add_entry(Entry { dot, stamp, since, tie: 0, slot: None, cell });
    }

    /// Whether the writer has checked the row's values: a plain one, or a collection that it found empty. A collection that
    /// is about to expire may instead have looked expired.
    fn is_checked_by_writer(&self, cell: &Cell) -> bool {
        let (head, wall) = (Head::from_state(self.state), self.minter.wall);
        (head.value.is_none() || head.container(wall.after(2 * MAX_CLOCK_SKEW)).is_some())
            && !self.change.misses_value(self.state, cell, wall)
    }

    pub(super) fn confirm_head(&mut self, container: Container, mut rank: Stamp) {
        let previous = self.state.take_entries(|entry| entry.cell == Cell::Head(container));
        let Some(old_rank) = previous.iter().map(head_rank::of).max() else {
            // An exact delete has spared the members that are being written, unlike a floor.
            let head = Head::from_state(self.state);
            if head.is_deleted && head.stored_container() == Some(container) && rank > head.floor {
                let dot = (self.minter.next_dot)();
                self.add(dot, rank, None, Cell::Head(container));
            }
            return;
        };
        let (change, written_at) = (self.change, previous.iter().map(|entry| entry.stamp).max());
        let old_types = self.state.take_entries(|entry| {
            matches!(entry.cell, Cell::Head(_))
                && change.has_seen(entry.dot)
                && Some(entry.stamp) < written_at
        });
        // A floor deletes the old type's members. It would also delete those of a collection that is not new.
        if let Some(old_stamp) = old_types.iter().map(|entry| entry.stamp).max()
            && old_rank == head_rank::LOWEST
        {
            let floor =
                previous.iter().map(|entry| entry.stamp.previous()).fold(old_stamp, Stamp::min);
            self.raise_floor(floor);
            rank = rank.max(floor.next());
        }
        // Frees an expired value that the head's write has left. The members must stay above its tombstone.
        let is_expired = |sibling: &Sibling| {
            change.has_seen(sibling.dot)
                && written_at.is_some_and(|stamp| sibling.live(stamp.wall()).is_none())
        };
        if self.state.overwritten_up_to().is_some_and(|stamp| stamp.next() < rank)
            && old_rank == head_rank::LOWEST
            && self.state.siblings().iter().all(is_expired)
        {
            self.clear_siblings();
        }
        let dot = (self.minter.next_dot)();
        self.add(dot, rank.max(old_rank), None, Cell::Head(container));
    }

    fn add(&mut self, dot: Dot, since: Stamp, slot: Slot, cell: Cell) {
        self.state.add_entry(Entry { dot, stamp: self.minter.stamp, since, tie: 0, slot, cell });
    }
}

/// The type that a cell gives its slot, or `None` for expiries and delete markers.
const fn kind_of(cell: &Cell) -> Option<Kind> {
    Some(match cell {
        Cell::Count(_) => Kind::Counter,
        Cell::Register(_) => Kind::Register,
        Cell::Flag(_) | Cell::Member => Kind::Flag,
        Cell::Min(_) => Kind::Min,
        Cell::Max(_) => Kind::Max,
        Cell::Distinct(_) => Kind::Distinct,
        Cell::Head(Container::Set) => Kind::Set,
        Cell::Head(Container::Sorted) => Kind::Sorted,
        Cell::Head(Container::Map) => Kind::Map,
        Cell::Expiry(_) | Cell::Created(_) | Cell::Cleared { .. } | Cell::Deleted(_) => {
            return None;
        }
    })
}
