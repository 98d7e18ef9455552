//! The tie numbers with which a head's entries record their writer's knowledge of the expiry. They need the third data format.
//!
//! | entry | 0 | any other number |
//! | --- | --- | --- |
//! | an expiry | a renewal or a replacement, or any expiry of an older release | it is initial, or a fallback has renewed a value that it created |
//! | a value | its writer took it for permanent | its writer knew of an expiry, and the number names that entry |

use super::{has_expiring_base, predecessor};
use crate::object::{Cell, Entry, ObjectState};
use crate::time::{Stamp, WallTime};
use crate::types::{Change, Edit, Head, Minter, head_rank};
use crate::version::Dot;

const INITIAL: u32 = 1;
/// The mark of an expiry that belongs to a fallback's new value, and says nothing about its [predecessor](super::predecessor).
const OF_SUCCESSOR: u32 = 2;
/// The mark of a restored counter's expiry. It is initial, and counts as older than its stamp.
const RESTORED: u32 = 3;
/// The mark of a counter that expires with its base. It is even, so it names no entry.
const EXPIRES_WITH_BASE: u32 = 2;

/// The facts about a head's row that a write must note before it changes the row.
pub(crate) struct ExpiryMarks {
    /// The entry whose expiry holds.
    known: Option<Dot>,
    /// The time of a fallback's write, if its row has no live value.
    creates_at: Option<WallTime>,
    is_restore: bool,
}

impl ExpiryMarks {
    /// At a fallback, `fallback_time` is the latest time that no clock disputes.
    pub(crate) fn before_write(row: &ObjectState, fallback_time: Option<WallTime>) -> Self {
        let has_expiry = row.entries().iter().any(is_expiry);
        let setting = has_expiry.then(|| Head::with_expiry(row).1).flatten();
        let known = setting.and_then(|setting| Some(setting.entry?.dot));
        let creates_at = fallback_time.filter(|&time| {
            let head = Head::from_state(row);
            head.is_deleted || head.live(time).is_none()
        });
        Self { known, creates_at, is_restore: false }
    }

    /// A restore's replacement has found no value either, so it must not shorten the life of one that it has missed.
    pub(crate) const fn for_restore(self, is_restore: bool) -> Self {
        Self { is_restore, ..self }
    }

    /// Marks the entries that `change` has written, from `first_dot` on.
    pub(crate) fn set(
        self,
        row: &mut ObjectState,
        change: &Change,
        first_dot: Dot,
        minter: Minter<'_>,
    ) {
        let stamp = minter.stamp;
        let expiries = row.entries().iter().filter(|entry| is_expiry(entry)).count();
        let is_creation = match change.inserted_container() {
            // An insertion that finds nothing at a fallback must not make the primaries' collection permanent.
            Some(container) if self.creates_at.is_some() && expiries == 0 => {
                let dot = (minter.next_dot)();
                let since = head_rank::expiry_scope(container);
                let cell = Cell::Expiry(None);
                row.add_entry(Entry { dot, stamp, since, tie: 0, slot: None, cell });
                true
            }
            // A second entry is one that the writer has seen, and means to override.
            _ => change.expires_at.is_some() && expiries == 1,
        };
        let is_replacement = !self.is_restore
            && matches!(change.edits.first(), Some(Edit::Clear(None) | Edit::Delete(_)));
        if let Some(time) = self.creates_at {
            record_creation(row, first_dot, time, minter.next_dot, stamp);
        }
        let is_successor = minter.is_fallback && predecessor::is_only_successor(row);
        let is_count = |edit: &Edit| matches!(edit, Edit::Write(None, Cell::Count(_)));
        let restores_counter = self.is_restore && change.edits.iter().any(is_count);
        let mut known = self.known;
        for expiry in row.fresh_entries(first_dot).filter(|entry| is_expiry(entry)) {
            if is_creation && !is_replacement && expiry.stamp == stamp {
                expiry.tie = if restores_counter { RESTORED } else { INITIAL };
            } else if is_successor {
                expiry.tie = OF_SUCCESSOR;
            }
            known = Some(expiry.dot);
        }
        let Some(mark) = mark_for(row, known) else { return };
        for entry in row.fresh_entries(first_dot).filter(|entry| takes_mark(entry)) {
            entry.tie = mark;
        }
    }
}

/// Adds a [`Cell::Created`], if the write has added a value. A counter begins with its base, which may be older than the write.
fn record_creation(
    row: &mut ObjectState,
    first_dot: Dot,
    time: WallTime,
    next_dot: &mut dyn FnMut() -> Dot,
    stamp: Stamp,
) {
    let values = row.fresh_entries(first_dot).filter(|entry| entry.cell.is_value());
    let Some(since) = values.map(|entry| predecessor::start_of(entry)).min() else { return };
    let cell = Cell::Created(time.min(since.wall()));
    row.add_entry(Entry { dot: next_dot(), stamp, since, tie: 0, slot: None, cell });
}

/// The mark for new value entries, or `None` if the value is known to be permanent.
fn mark_for(row: &ObjectState, known: Option<Dot>) -> Option<u32> {
    match row.entries().iter().find(|entry| Some(entry.dot) == known) {
        Some(expiry) if expiry.cell == Cell::Expiry(None) && !is_initial(expiry) => None,
        Some(expiry) => Some(name(expiry)),
        None => has_expiring_base(row).then_some(EXPIRES_WITH_BASE),
    }
}

/// Whether an expiry entry came with an update that found no value.
pub(in crate::types) const fn is_initial(expiry: &Entry) -> bool {
    matches!(expiry.tie, INITIAL | RESTORED)
}

pub(super) const fn is_restored(expiry: &Entry) -> bool {
    expiry.tie == RESTORED
}

pub(super) const fn is_present(value: &Entry) -> bool {
    takes_mark(value) && value.tie != 0
}

pub(super) const fn is_missing(value: &Entry) -> bool {
    takes_mark(value) && value.tie == 0
}

/// The expiry entry that a value's mark names, unless it has been replaced.
pub(super) fn named_expiry<'a>(row: &'a ObjectState, value: &Entry) -> Option<&'a Entry> {
    row.entries().iter().find(|entry| is_expiry(entry) && name(entry) == value.tie)
}

/// An odd number that tells a row's few expiry entries apart. Actor ids are random.
const fn name(expiry: &Entry) -> u32 {
    (expiry.dot.actor.get().wrapping_add(expiry.dot.counter) as u32) << 1 | 1
}

/// A register's tie number has another use, and only a replacement writes one.
const fn takes_mark(entry: &Entry) -> bool {
    entry.cell.records_origin() || matches!(entry.cell, Cell::Head(_))
}

const fn is_expiry(entry: &Entry) -> bool {
    matches!(entry.cell, Cell::Expiry(_))
}
