//! Decides whether a late write would undo the writes that others have made to its row since it arrived.

use stator_core::object::{Cell, ConflictRule, Content, Entry, ObjectState, Sibling};
use stator_core::protocol::request::{NewValue, Operation, Precedence};
use stator_core::strong::{self, Condition, Work};
use stator_core::time::Stamp;
use stator_core::types::{Change, Edit};

/// What a write does to the data that is already there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It removes only versions that its client has named, such as a put that adds a sibling.
    Harmless,
    /// It merges with other additions, such as an increment.
    Adds,
    /// Like [`Self::Adds`], for the member of a set. The result is the same as if a newer removal had followed it.
    InsertsMember,
    /// It removes a member, as a newer removal may have done already.
    RemovesMember,
    /// It sets the expiry of a value, which applies to later additions too.
    Renews,
    /// A plain put or delete. The result is the same as if a newer plain write had followed it.
    Overwrites,
    /// Like [`Self::Overwrites`], for the value of a map's field, or for a member's score.
    OverwritesMember,
    /// Any other write. It can't be ordered before a newer one afterwards, since either may depend on the other.
    Modifies,
}

/// The stamps between which a late write judges the versions of its row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cutoffs {
    /// Versions up to here are the connection's own, or precede the time at which its client may have left.
    pub(super) known: Stamp,
    /// Like [`Self::known`], for tombstones and delete markers. It is higher after the connection's own flush.
    pub(super) known_deletes: Stamp,
    /// Versions above this were certainly written after the late write had arrived.
    pub(super) arrived: Stamp,
    /// A higher stamp is from a wrong clock, and doesn't show when its version was written. So the version may be newer,
    /// and the late write can neither replace it nor yield to it.
    pub(super) now: Stamp,
    /// Whether stamps show at all which versions are newer. See [`is_time_in_doubt`](crate::bulk_delete::is_time_in_doubt).
    pub(super) are_reliable: bool,
    /// For a member's row, the floor of its collection.
    pub(super) floor: Option<Stamp>,
}

impl Cutoffs {
    fn is_newer_sibling(self, sibling: &Sibling) -> bool {
        self.is_newer(sibling.stamp, sibling.content == Content::Tombstone)
    }

    fn is_newer_entry(self, entry: &Entry) -> bool {
        // The entries that came with a creation have its stamp.
        !matches!(entry.cell, Cell::Created(_))
            && !self.is_deleted(entry)
            && self.is_newer(entry.stamp, entry.cell.is_delete())
    }

    /// Whether a member was deleted with its collection, perhaps by the same transaction.
    fn is_deleted(self, entry: &Entry) -> bool {
        entry.cell.is_value() && Some(entry.since) <= self.floor
    }

    fn is_newer(self, stamp: Stamp, is_delete: bool) -> bool {
        let known = if is_delete { self.known_deletes } else { self.known };
        known < stamp
    }

    /// Whether a version was certainly written after the late write had arrived.
    fn is_later(self, stamp: Stamp) -> bool {
        self.arrived < stamp && stamp <= self.now
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nobody else has written the row.
    Write,
    /// Others have written the row, but this write leaves their data alone.
    WriteBeside,
    /// The write counts as made on arrival, and overwritten since.
    Yield,
    Refuse,
}

impl Effect {
    pub(super) fn of(operation: &Operation, rule: ConflictRule) -> Self {
        let is_strong = operation.bucket().is_strong();
        match operation {
            Operation::Put(put) => match &put.value {
                NewValue::Typed(change) => Self::of_change(change),
                NewValue::Command(_) => unreachable!("a command is judged row by row"),
                _ if is_strong && put.context.is_some() => Self::Harmless,
                _ if is_strong => Self::Modifies,
                _ if rule == ConflictRule::Siblings => Self::Harmless,
                NewValue::Replacement => Self::Modifies,
                _ if put.precedence == Precedence::AboveSeen => Self::Modifies,
                _ => Self::Overwrites,
            },
            Operation::Delete { .. } if is_strong => Self::Modifies,
            Operation::Delete { .. } => Self::Overwrites,
            Operation::Strong(request) if let Work::Write(write) = &request.work => {
                // A strong key doesn't record how it was written, so increments pass every write.
                let is_harmless = request.context.is_some()
                    || matches!(write.condition, Condition::Versions(_) | Condition::Equals(_))
                    || matches!(write.change, strong::Change::Add { .. });
                if is_harmless { Self::Harmless } else { Self::Modifies }
            }
            _ => Self::Harmless,
        }
    }

    pub(super) fn of_change(change: &Change) -> Self {
        let adds = |edit: &Edit| matches!(edit, Edit::Write(_, cell) if is_addition(cell));
        match change.edits[..] {
            []
            | [
                Edit::ClearSeen
                | Edit::ConfirmHead(..)
                | Edit::Delete(_)
                | Edit::Remove(_)
                | Edit::RaiseFloor(_),
            ] => Self::Harmless,
            [Edit::Write(None, Cell::Expiry(_)) | Edit::Renew(_)] => Self::Renews,
            [Edit::Write(None, Cell::Member)] => Self::InsertsMember,
            _ if change.removes_member() => Self::RemovesMember,
            _ if change.edits.iter().all(adds) => Self::Adds,
            [Edit::Write(None, _)] | [Edit::Clear(None), Edit::Write(None, _)]
                if change.head_stamps.is_some() =>
            {
                Self::OverwritesMember
            }
            _ => Self::Modifies,
        }
    }

    /// Whether the write may count as made on arrival, and then undone by a member's removal.
    pub(super) const fn yields_to_removal(self) -> bool {
        matches!(self, Self::InsertsMember | Self::OverwritesMember)
    }

    /// Judges a late write by its row's current state.
    pub(super) fn judge(self, state: &ObjectState, cutoffs: Cutoffs) -> Verdict {
        if !cutoffs.are_reliable && self != Self::Harmless {
            return Verdict::Refuse;
        }
        let newer_plain: Vec<_> =
            state.siblings().iter().filter(|sibling| cutoffs.is_newer_sibling(sibling)).collect();
        let newer: Vec<_> =
            state.entries().iter().filter(|entry| cutoffs.is_newer_entry(entry)).collect();
        let renewal = state.newest_renewal().filter(|&stamp| cutoffs.is_newer(stamp, false));
        match (self, renewal) {
            (Self::Renews, Some(stamp)) if cutoffs.is_later(stamp) => return Verdict::Yield,
            (Self::Renews | Self::Modifies, Some(_)) => return Verdict::Refuse,
            _ if newer_plain.is_empty() && newer.is_empty() => return Verdict::Write,
            _ => {}
        }
        let all_newer_are = |is_allowed: fn(&Cell) -> bool| {
            newer_plain.is_empty() && newer.iter().all(|entry| is_allowed(&entry.cell))
        };
        let has_later_plain = newer_plain.iter().any(|sibling| cutoffs.is_later(sibling.stamp));
        let is_overwritten = has_later_plain
            || newer.iter().any(|entry| !is_addition(&entry.cell) && cutoffs.is_later(entry.stamp));
        let is_live = |entry: &&Entry| !entry.cell.is_delete() && !cutoffs.is_deleted(entry);
        let mut values = state.entries().iter().filter(is_live);
        match self {
            Self::Harmless => Verdict::WriteBeside,
            Self::Adds
                if all_newer_are(|cell| is_addition(cell) || matches!(cell, Cell::Expiry(_))) =>
            {
                Verdict::WriteBeside
            }
            Self::Renews | Self::InsertsMember if all_newer_are(is_addition) => {
                Verdict::WriteBeside
            }
            Self::RemovesMember if all_newer_are(Cell::is_marker) => Verdict::WriteBeside,
            // Other siblings or older members would outlive a delete that yields.
            Self::Overwrites
                if has_later_plain && state.siblings().len() == 1 && values.next().is_none() =>
            {
                Verdict::Yield
            }
            Self::InsertsMember | Self::OverwritesMember
                if is_overwritten && values.all(|entry| cutoffs.is_newer_entry(entry)) =>
            {
                Verdict::Yield
            }
            _ => Verdict::Refuse,
        }
    }
}

const fn is_addition(cell: &Cell) -> bool {
    matches!(
        cell,
        Cell::Count(_)
            | Cell::Max(_)
            | Cell::Min(_)
            | Cell::Distinct(_)
            | Cell::Member
            | Cell::Head(_)
    )
}
