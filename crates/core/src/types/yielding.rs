//! Lets a restore's write lose to the writes that its read has missed (safety rule 24).
//!
//! For example, a restore finds no cart, and a client adds a field before the restore writes the same one. The minting
//! replica leaves out an edit that would replace such a value. It may not have that value yet, so it also dates the write back.
//! An import's write is dated back too, but refused as a whole, so that the import can name the key.

use std::time::Duration;

use super::{Change, Edit, Head, member_value};
use crate::object::{Cell, Entry, ObjectState};
use crate::time::{MAX_CLOCK_SKEW, Stamp, WallTime};

/// The expiry that marks a typed object until its restore is complete: 9876-05-04T03:02:01Z.
pub const UNFINISHED: WallTime = WallTime::from_millis(249_499_969_321_000);

/// Lets the last renewal win over the mark of a repeated insertion, although each request names the same time a little differently.
const RENEWAL_LEAD: Duration = Duration::from_secs(5);

/// The stamp of changes that yield to the writes after `since`. `seen` is the newest stamp in their rows.
pub(crate) fn yielding_stamp<'a>(
    changes: impl IntoIterator<Item = &'a Change>,
    since: Stamp,
    seen: Stamp,
    wall: WallTime,
) -> Stamp {
    let changes: Vec<&Change> = changes.into_iter().collect();
    let is_insertion = changes.iter().any(|change| change.inserted_container().is_some());
    let earliest_for = |edit: &Edit| match edit {
        // The check of a tally needs to know when the counter was set.
        Edit::Write(_, Cell::Count(_)) => Stamp::at(wall.before(2 * MAX_CLOCK_SKEW)),
        Edit::Write(_, Cell::Expiry(_)) if !is_insertion => {
            Stamp::at(since.wall().after(RENEWAL_LEAD))
        }
        _ => since,
    };
    let edits = changes.iter().flat_map(|change| &change.edits);
    let earliest = edits.map(earliest_for).fold(since, Stamp::max);
    earliest.max(seen.next()).next()
}

/// The stamp of exclusive changes. It stays well below `since`, so that the writer's next request doesn't take them for another's.
pub(crate) fn exclusive_stamp<'a>(
    changes: impl IntoIterator<Item = &'a Change>,
    since: Stamp,
    seen: Stamp,
    wall: WallTime,
) -> Stamp {
    yielding_stamp(changes, Stamp::at(since.wall().before(2 * RENEWAL_LEAD)), seen, wall)
}

impl Change {
    /// Whether the row has a write from after `since` that this change could undo. An insertion or a renewal undoes no
    /// insertion of another member.
    pub(crate) fn is_overtaken(&self, row: &ObjectState, since: Stamp) -> bool {
        let keeps_members = self.edits.iter().all(|edit| {
            matches!(
                edit,
                Edit::Write(None, Cell::Head(_) | Cell::Expiry(_)) | Edit::ConfirmHead(..)
            )
        });
        let is_at_risk = |entry: &&Entry| !keeps_members || !matches!(entry.cell, Cell::Head(_));
        let entries = row.entries().iter().filter(is_at_risk).map(|entry| entry.stamp);
        let mut stamps = entries.chain(row.siblings().iter().map(|sibling| sibling.stamp));
        !self.edits.is_empty() && stamps.any(|stamp| stamp > since)
    }

    /// Drops the edits if they would replace a value in `row`, or an expiry that was set after `since`.
    pub(crate) fn yield_to(&mut self, row: &ObjectState, since: Stamp, wall: WallTime) {
        let is_overtaken = match (&self.edits[..], self.head_stamps) {
            ([Edit::Clear(None), _, ..], Some((floor, _))) => member_value(row, floor).is_some(),
            ([Edit::Clear(None), Edit::Write(..), ..], None) => {
                self.inserted_container().is_none() && has_own_value(row, wall)
            }
            ([Edit::Write(None, Cell::Expiry(_))], None) => has_later_expiry(row, since),
            // A restore puts its plain values with their expiry, so these are a client's.
            ([Edit::Renew(_)], None) => true,
            _ => false,
        };
        if is_overtaken {
            self.edits.clear();
        }
    }
}

/// If the writer has found an empty collection, its change begins with a second [`Edit::Clear`] and doesn't get here.
fn has_own_value(row: &ObjectState, wall: WallTime) -> bool {
    let head = Head::from_state(row);
    head.has_plain_value(row, wall) || head.live(wall).is_some() && !head.is_deleted
}

fn has_later_expiry(row: &ObjectState, since: Stamp) -> bool {
    let is_later = |entry: &Entry| {
        entry.stamp > since && matches!(entry.cell, Cell::Expiry(at) if at != Some(UNFINISHED))
    };
    Head::from_state(row).expires_at != Some(UNFINISHED) && row.entries().iter().any(is_later)
}
