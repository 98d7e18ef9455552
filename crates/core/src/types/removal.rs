//! Plans an exact delete, which removes a collection's members from their own rows (safety rule 24).
//!
//! A floor deletes any number of members in constant time, but also concurrent ones that its writer never saw. So it is
//! only the fallback: for a large collection, and for a head with several types.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::Xxh3;

use super::row::Row;
use super::{Change, Command, Deletion, Edit, Head, MAX_SMALL_MEMBERS, Seen, member_value};
use crate::identity::ActorId;
use crate::object::context::{Context, ListedMember, MemberFingerprint, MemberList};
use crate::object::{Cell, ConflictRule, Container, Entry, ObjectKey, ObjectState};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// The longest name in a small collection. A nearly full disk has no room for removals with longer keys.
const MAX_SMALL_NAME_BYTES: usize = 1024;

/// The most rows that one removal has, and the size of their keys. It must be a single command: in between two parts, a
/// repeated rename would copy the rest over its complete target.
const MAX_ROWS: usize = 4096;
const MAX_KEY_BYTES: usize = 4 << 20;

/// The rows of a collection that a delete has read.
#[derive(Clone, Debug)]
pub struct Removal {
    /// The head as it was read.
    pub head: Seen,
    pub deletion: Deletion,
    pub members: Vec<(ObjectKey, Change)>,
    /// Whether the context lists a member that matches no row. Either it has changed since, or only other replicas have it.
    /// The head can't tell, since a repair may carry it ahead of its rows.
    pub has_unmatched: bool,
    key_bytes: usize,
    floor: Stamp,
    /// Whether an earlier delete has already removed the head's type.
    is_repeated: bool,
}

#[derive(Debug)]
pub enum RemovalPlan {
    Exact(Box<Removal>),
    /// The context has seen writes that the read has missed. Its fingerprints can't remove those.
    Behind {
        /// Whether the context's floor would spare all members that it doesn't list.
        is_floor_safe: bool,
    },
    Floor,
}

impl Removal {
    /// Starts with no members. Returns `None` unless the head is that of one collection and nothing else.
    pub fn new(read: Seen, wall: WallTime) -> Option<Self> {
        let head = Head::from_state(&read.state);
        let container = head.container(wall)?;
        let is_other = |entry: &Entry| entry.cell.is_value() && entry.cell != Cell::Head(container);
        if read.state.entries().iter().any(is_other) {
            return None;
        }
        let covered = read.state.vector().clone();
        Some(Self {
            head: read,
            deletion: Deletion { container, covered, spares_members: false },
            members: Vec::new(),
            has_unmatched: false,
            key_bytes: 0,
            floor: head.floor,
            is_repeated: head.is_deleted,
        })
    }

    /// Plans the delete of a collection whose member rows are all in `page`. With a context, it spares the members that
    /// have changed since.
    pub fn plan<'a>(
        head: Seen,
        page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone,
        context: Option<&Context>,
        wall: WallTime,
    ) -> RemovalPlan {
        if context.is_some_and(|context| context.members.is_none()) {
            return RemovalPlan::Floor;
        }
        if let Some(context) = context
            && !head.state.vector().includes(&context.vector)
        {
            return RemovalPlan::Behind {
                is_floor_safe: is_floor_safe(&head.state, page, context),
            };
        }
        let Some(mut removal) = Self::new(head, wall) else { return RemovalPlan::Floor };
        let container = removal.deletion.container;
        let floor = removal.floor;
        if !is_small(live_members(page.clone(), container, floor)) {
            return RemovalPlan::Floor;
        }
        let listed = context.and_then(|context| context.members.as_ref());
        let mut matched = 0;
        for (key, row) in page.clone() {
            if let Some(listed) = listed.filter(|_| is_live(key, row, container, floor)) {
                if !listed.contains(fingerprint(key, row, floor)) {
                    removal.deletion.spares_members = true;
                    continue;
                }
                matched += 1;
            }
            removal.add_row(key, row);
        }
        removal.has_unmatched = listed.is_some_and(|listed| matched < listed.members.len());
        if removal.has_unmatched && context.is_some_and(|context| removal.is_behind(page, context))
        {
            return RemovalPlan::Behind { is_floor_safe: false };
        }
        if !removal.fits_one_command() {
            return RemovalPlan::Floor;
        }
        if let Some(context) = context {
            removal.deletion.covered = context.vector.clone();
        }
        RemovalPlan::Exact(Box::new(removal))
    }

    /// Whether the row of a listed member is missing, or older than it was in the context's read.
    fn is_behind<'a>(
        &self,
        page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)>,
        context: &Context,
    ) -> bool {
        // After a round, the member may also have been removed and collected.
        let Some(listed) = context.members.as_ref().filter(|list| list.round >= self.head.round)
        else {
            return false;
        };
        let mut matched = BTreeSet::new();
        let mut changed_at = [Stamp::default(); 256];
        for (key, row) in page {
            let fingerprint = fingerprint(key, row, self.floor);
            if listed.contains(fingerprint) {
                matched.insert(fingerprint);
            } else {
                let newest = &mut changed_at[usize::from(fingerprint.name_hash)];
                *newest = last_write(row).unwrap_or(context.stamp).max(*newest);
            }
        }
        listed.members.iter().filter(|member| !matched.contains(&member.fingerprint)).any(
            |member| {
                let newest = changed_at[usize::from(member.fingerprint.name_hash)];
                member.earliest_stamp(context.stamp) > newest.max(self.floor)
            },
        )
    }

    /// Removes a member's row as it was read.
    pub fn add_row(&mut self, key: &ObjectKey, row: &ObjectState) {
        let mut seen = Seen { state: ObjectState::default(), ..self.head };
        let mut edits = Vec::new();
        if is_live(key, row, self.deletion.container, self.floor) {
            edits.push(Edit::Remove(Box::new(row.versions_and_counts())));
        } else if member_value(row, Stamp::default()).is_none() {
            // Perhaps only one replica has this removal. The member would return after the delete, if that one fails.
            seen.state = row.clone();
        } else {
            return;
        }
        let head_stamps = Some((self.floor, Stamp::default()));
        let change = Change { seen: Some(seen), head_stamps, edits, ..Change::default() };
        self.members.push((key.clone(), change));
        self.key_bytes += key.counted_bytes() as usize;
    }

    pub const fn fits_one_command(&self) -> bool {
        self.members.len() <= MAX_ROWS && self.key_bytes <= MAX_KEY_BYTES
    }

    pub fn into_command(self) -> Command {
        let is_done = self.is_repeated && self.members.iter().all(|(_, row)| row.edits.is_empty());
        let edits = if is_done { Vec::new() } else { vec![Edit::Delete(Box::new(self.deletion))] };
        let head = Change { seen: Some(self.head), edits, ..Change::default() };
        Command { head: Some(head), members: self.members, is_delete: true, ..Command::default() }
    }
}

/// The stamp of the last exact delete or replacement that a head records. The members that it removed have that stamp too.
pub fn last_exact_delete(head: &ObjectState) -> Option<Stamp> {
    let marks = head.entries().iter().filter(|entry| matches!(entry.cell, Cell::Deleted(_)));
    marks.map(|mark| mark.stamp).max()
}

/// The members for the context of a read, or `None` unless it is a small collection in a bucket with siblings.
pub fn list_members<'a>(
    row: &ObjectState,
    round: u64,
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone,
    context_stamp: Stamp,
    wall: WallTime,
) -> Option<MemberList> {
    let head = Head::from_state(row);
    let container = head.container(wall).filter(|_| row.rule() == ConflictRule::Siblings)?;
    let members = live_members(page, container, head.floor);
    if !is_small(members.clone()) {
        return None;
    }
    let list = |(key, row): (&ObjectKey, &ObjectState)| {
        ListedMember::new(fingerprint(key, row, head.floor), row.newest_stamp(), context_stamp)
    };
    let mut members: Vec<_> = members.map(list).collect();
    members.sort_unstable();
    Some(MemberList { round, members: members.into() })
}

/// For example, a cart is read in one region and deleted in another, which is cut off and has an older item of its own.
fn is_floor_safe<'a>(
    head: &ObjectState,
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone,
    context: &Context,
) -> bool {
    let head = Head::from_state(head);
    let Some(container) = head.stored_container() else { return true };
    let listed = context.members.as_ref();
    live_members(page, container, head.floor).all(|(key, row)| {
        listed.is_some_and(|listed| listed.contains(fingerprint(key, row, head.floor)))
            || Row::new(row, Some(head.floor))
                .live_entries()
                .all(|entry| entry.since > context.stamp)
    })
}

/// The stamp of a row's last write, unless that may have left no entry: for example, the removal from a nested set.
fn last_write(row: &ObjectState) -> Option<Stamp> {
    let has_entry = |&(actor, counter): &(ActorId, u64)| {
        row.entries().iter().any(|entry| entry.dot == Dot { actor, counter })
    };
    row.vector().entries().iter().all(has_entry).then(|| row.newest_stamp())
}

fn is_live(key: &ObjectKey, row: &ObjectState, container: Container, floor: Stamp) -> bool {
    key.member().is_some_and(|(own, _)| own == container)
        && Row::new(row, Some(floor)).live_entries().next().is_some()
}

fn live_members<'a>(
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone,
    container: Container,
    floor: Stamp,
) -> impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone {
    page.filter(move |(key, row)| is_live(key, row, container, floor))
}

fn is_small<'a>(members: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)>) -> bool {
    let mut names = members.filter_map(|(key, _)| key.member()).map(|(_, name)| name).enumerate();
    names.all(|(index, name)| index < MAX_SMALL_MEMBERS && name.len() <= MAX_SMALL_NAME_BYTES)
}

/// Hashes a member's name and dots. A round folds counts under new dots, so these contribute their sum, and their newest
/// stamp. Without the stamp, a repeated checkout would also remove an item that was added again with the same count.
fn fingerprint(key: &ObjectKey, state: &ObjectState, floor: Stamp) -> MemberFingerprint {
    let row = Row::new(state, Some(floor));
    let mut hasher = Xxh3::new();
    hasher.update(&key.token().get().to_be_bytes());
    let name_hash = hasher.digest() as u8;
    let mut counted_at = Stamp::default();
    for entry in row.live_entries() {
        if matches!(entry.cell, Cell::Count(_)) {
            counted_at = counted_at.max(entry.stamp);
        } else {
            hasher.update(&entry.dot.actor.get().to_be_bytes());
            hasher.update(&entry.dot.counter.to_be_bytes());
        }
    }
    hasher.update(&counted_at.to_bits().to_be_bytes());
    hasher.update(&row.sum(row.live_entries()).unwrap_or_default().0.to_be_bytes());
    let [_, _, _, row_hash @ ..] = hasher.digest().to_be_bytes();
    MemberFingerprint { name_hash, row_hash }
}
