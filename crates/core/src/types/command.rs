//! A command: the changes to several rows of one typed object, which a replica mints together (safety rule 24).
//!
//! All its entries have one stamp, so of two concurrent commands, one wins every field that they have in common.

mod codec;

use super::{
    Change, Edit, ExpiryMarks, Head, Minter, Seen, TypeError, member_rank, rank_to_confirm,
    yielding_stamp,
};
use crate::object::{Cell, ConflictRule, Container, Generation, ObjectKey, ObjectState};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// The head's change. That of an insertion sets the members' [`Change::head_stamps`].
    pub head: Option<Change>,
    /// The members' rows. A row without edits is only sent to the replicas.
    pub members: Vec<(ObjectKey, Change)>,
    pub basis: Basis,
    /// Whether the client has asked for a delete, which needs another permission than an update.
    pub is_delete: bool,
}

/// Who reads a command's rows from a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Basis {
    /// The writer has read them, and has checked the object's type.
    #[default]
    Checked,
    /// The minting replica will read them.
    Unread,
    /// Like [`Self::Unread`], but without a read quorum the command counts as concurrent with all others.
    UnreadOrBlind,
    /// The minting replica has read them. If the object has another type, the writer must look for its members.
    Unchecked,
}

/// The effect of a command at its minting replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    pub stamp: Stamp,
    pub head: Option<RowReceipt>,
    pub members: Vec<RowReceipt>,
}

/// The effect of a command on one row. Both states are empty for a member of a deleted collection, since nobody needs them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowReceipt {
    pub key: ObjectKey,
    pub is_edited: bool,
    pub before: ObjectState,
    pub after: ObjectState,
}

/// The dots and times that the minting replica supplies to a command.
pub struct CommandMinter<'a> {
    /// Returns the next dot for the row with this index.
    pub next_dot: &'a mut dyn FnMut(usize) -> Dot,
    pub rule: ConflictRule,
    /// Like [`Minter::stamp`], for all rows.
    pub stamp: Stamp,
    pub wall: WallTime,
    /// Set if this node mints in place of a primary: the latest time that no clock disputes.
    pub fallback_time: Option<WallTime>,
    /// Set if the command keeps the members that exist, as that of a restore does.
    pub yields_since: Option<Stamp>,
}

impl CommandMinter<'_> {
    /// Applies a change to the row with this index. Returns its first dot, unless it has no edits.
    fn apply(
        &mut self,
        index: usize,
        change: &Change,
        row: &mut ObjectState,
    ) -> Result<Option<Dot>, TypeError> {
        if change.edits.is_empty() {
            return Ok(None);
        }
        let dot = (self.next_dot)(index);
        row.begin_typed_write(self.rule, dot);
        self.in_row(index, |minter| change.apply(row, minter))?;
        Ok(Some(dot))
    }

    /// A member that yields is dated by its own row alone. For example, the head may already have the stamp of a client's
    /// `HSET` whose field this replica lacks, and a stamp above the head's would replace that field.
    fn apply_to_member(
        &mut self,
        index: usize,
        change: &mut Change,
        row: &mut ObjectState,
    ) -> Result<Option<Dot>, TypeError> {
        let Some(since) = self.yields_since else { return self.apply(index, change, row) };
        change.yield_to(row, since, self.wall);
        let stamp = yielding_stamp([&*change], since, row.newest_stamp(), self.wall);
        CommandMinter { next_dot: &mut *self.next_dot, stamp, ..*self }.apply(index, change, row)
    }

    fn in_row<T>(&mut self, index: usize, write: impl FnOnce(Minter<'_>) -> T) -> T {
        let Self { stamp, wall, .. } = *self;
        let is_fallback = self.fallback_time.is_some();
        write(Minter { next_dot: &mut || (self.next_dot)(index), stamp, wall, is_fallback })
    }
}

impl Command {
    /// The changes in the order of their rows: the head's, if there is one, and then the members'.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.head.iter().chain(self.members.iter().map(|(_, change)| change))
    }

    pub fn changes_mut(&mut self) -> impl Iterator<Item = &mut Change> {
        self.head.iter_mut().chain(self.members.iter_mut().map(|(_, change)| change))
    }

    /// The keys of the rows, in the order of [`Self::changes`].
    pub fn row_keys<'a>(&'a self, head: &'a ObjectKey) -> impl Iterator<Item = &'a ObjectKey> {
        self.head.iter().map(move |_| head).chain(self.member_keys())
    }

    pub fn member_keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.members.iter().map(|(key, _)| key)
    }

    /// The size of the values that the command writes; 0 if it only removes.
    pub fn bytes(&self) -> usize {
        self.changes().map(Change::bytes).sum()
    }

    pub const fn needs_read(&self) -> bool {
        matches!(self.basis, Basis::Unread | Basis::UnreadOrBlind)
    }

    /// Moves the members' keys to their bucket's current generation.
    pub(crate) fn resolve(&mut self, generation: Generation) {
        for (key, _) in self.members.iter_mut().filter(|(key, _)| key.generation() != generation) {
            *key = key.in_generation(generation);
        }
    }

    /// Applies the command to its rows, which are in the order of [`Self::changes`] and include each [`Change::seen`].
    /// Returns the first dot of each row that has edits. On error, the caller must discard the rows.
    pub fn apply(
        &mut self,
        rows: &mut [ObjectState],
        minter: &mut CommandMinter<'_>,
    ) -> Result<Vec<Option<Dot>>, TypeError> {
        assert_eq!(rows.len(), self.changes().count(), "each change has its row");
        let first_member = usize::from(self.head.is_some());
        let mut dots = Vec::with_capacity(rows.len());
        let marks =
            self.head.as_ref().map(|_| ExpiryMarks::before_write(&rows[0], minter.fallback_time));
        if let Some(change) = &self.head {
            if self.basis == Basis::Unchecked && needs_check(change, &rows[0], minter.wall) {
                return Err(TypeError::Unsure);
            }
            dots.push(minter.apply(0, change, &mut rows[0])?);
            if change.inserted_container().is_some() {
                let head_stamps = Some((Head::floor_of(&rows[0]), minter.stamp));
                self.members.iter_mut().for_each(|(_, change)| change.head_stamps = head_stamps);
            }
        }
        for (index, (_, change)) in (first_member..).zip(&mut self.members) {
            dots.push(minter.apply_to_member(index, change, &mut rows[index])?);
        }
        if self.members.len() > 1 {
            set_ties(&mut rows[first_member..], &dots[first_member..]);
        }
        if let Some(container) = self.head.as_ref().and_then(Change::inserted_container) {
            let rank = rows[1..].iter().map(member_rank).max().unwrap_or_default();
            let dot = dots[0].expect("an insertion edits the head");
            rank_head(&mut rows[0], dot, container, rank, minter)?;
        }
        if let (Some(change), Some(marks), Some(&Some(dot))) = (&self.head, marks, dots.first()) {
            minter.in_row(0, |minter| marks.set(&mut rows[0], change, dot, minter));
        }
        Ok(dots)
    }

    /// Dates back the fields and scores that a late command has written, so that they lose to the concurrent ones which
    /// its client wrote later (rule 2). `rows` and `dots` are those of [`Self::apply`].
    pub fn limit_member_stamps(&self, rows: &mut [ObjectState], dots: &[Option<Dot>], max: Stamp) {
        for ((change, row), dot) in self.changes().zip(rows).zip(dots) {
            let Some(dot) = dot.filter(|_| change.yields_to_removal()) else { continue };
            for entry in row.fresh_entries(dot).filter(|new| matches!(new.cell, Cell::Register(_)))
            {
                entry.stamp = entry.stamp.min(max);
            }
        }
    }
}

/// Whether the object has a value of another type than the change. If that is a collection, it may be empty.
fn needs_check(change: &Change, row: &ObjectState, wall: WallTime) -> bool {
    let container = change.inserted_container();
    if container.is_none() && !row.may_have_members() {
        return false;
    }
    let head = Head::from_state(row);
    match head.live(wall) {
        Some(value) => value.kind().container() != container,
        None => container.is_some() && head.has_plain_value(row, wall),
    }
}

/// Gives the new registers of all rows one tie number. It comes from an actor id, which is random.
fn set_ties(rows: &mut [ObjectState], dots: &[Option<Dot>]) {
    let Some(first) = dots.iter().flatten().next() else { return };
    let tie = first.actor.get() as u32 | 1;
    for (row, dot) in rows.iter_mut().zip(dots).filter_map(|(row, dot)| Some((row, (*dot)?))) {
        let registers = row.fresh_entries(dot).filter(|new| matches!(new.cell, Cell::Register(_)));
        registers.for_each(|register| register.tie = tie);
    }
}

/// Raises the head that an insertion has written with `dot` to the rank of its members.
fn rank_head(
    head: &mut ObjectState,
    dot: Dot,
    container: Container,
    member_rank: Stamp,
    minter: &mut CommandMinter<'_>,
) -> Result<(), TypeError> {
    if let Some(rank) = rank_to_confirm(head, container, member_rank) {
        // This also removes an earlier type or an expired value.
        let seen = Some(Seen { state: head.clone(), ..Seen::default() });
        let edits = vec![Edit::ConfirmHead(container, rank)];
        minter.apply(0, &Change { seen, edits, ..Change::default() }, head)?;
    } else {
        for entry in head.fresh_entries(dot).filter(|entry| entry.cell == Cell::Head(container)) {
            entry.since = entry.since.max(member_rank);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
