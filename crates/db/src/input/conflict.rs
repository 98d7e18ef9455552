//! Decides whether a late write would undo the writes that others have made to its row since it arrived.

use stator_core::object::{Cell, ConflictRule, ObjectState};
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
    /// It sets the expiry of a typed value, which applies to later additions too.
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
    /// Versions above this were certainly written after the late write had arrived.
    pub(super) arrived: Stamp,
    /// A higher stamp is from a wrong clock, and doesn't show when its version was written.
    pub(super) now: Stamp,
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

    fn of_change(change: &Change) -> Self {
        let adds = |edit: &Edit| matches!(edit, Edit::Write(_, cell) if is_addition(cell));
        match change.edits[..] {
            [] | [Edit::ClearSeen | Edit::ConfirmHead(..)] => Self::Harmless,
            [Edit::Write(None, Cell::Expiry(_))] => Self::Renews,
            _ if change.edits.iter().all(adds) => Self::Adds,
            [Edit::Write(None, _)] | [Edit::Clear(None), Edit::Write(None, _)]
                if change.head_stamps.is_some() =>
            {
                Self::OverwritesMember
            }
            _ => Self::Modifies,
        }
    }

    /// Judges a late write by its row's current state.
    pub(super) fn judge(self, state: &ObjectState, cutoffs: Cutoffs) -> Verdict {
        let is_newer = |stamp: Stamp| cutoffs.known < stamp && stamp <= cutoffs.now;
        let mut plain = state.siblings().iter().map(|sibling| sibling.stamp);
        let has_newer_plain = plain.clone().any(is_newer);
        let mut newer = state.entries().iter().filter(|entry| is_newer(entry.stamp)).peekable();
        if !has_newer_plain && newer.peek().is_none() {
            return Verdict::Write;
        }
        let follows_arrival = |stamp: Stamp| is_newer(stamp) && stamp > cutoffs.arrived;
        let mut values = state.entries().iter().filter(|entry| !entry.cell.is_marker());
        match self {
            Self::Harmless => Verdict::WriteBeside,
            Self::Adds
                if !has_newer_plain
                    && newer.all(|entry| {
                        is_addition(&entry.cell) || matches!(entry.cell, Cell::Expiry(_))
                    }) =>
            {
                Verdict::WriteBeside
            }
            Self::Renews if !has_newer_plain && newer.all(|entry| is_addition(&entry.cell)) => {
                Verdict::WriteBeside
            }
            // Other siblings or older members would outlive a delete that yields.
            Self::Overwrites
                if plain.len() == 1 && plain.all(follows_arrival) && values.next().is_none() =>
            {
                Verdict::Yield
            }
            Self::OverwritesMember
                if values.all(|entry| is_newer(entry.stamp))
                    && (plain.any(follows_arrival)
                        || newer.any(|entry| {
                            !is_addition(&entry.cell) && follows_arrival(entry.stamp)
                        })) =>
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
