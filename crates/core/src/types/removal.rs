//! Plans an exact delete, which removes a collection's members from their own rows (safety rule 24).
//!
//! A floor deletes any number of members in constant time, but also concurrent ones that its writer never saw. So it is
//! only the fallback: for a large collection, and for a head with several types.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::Xxh3;

use super::row::Row;
use super::{Change, Command, Deletion, Edit, Head, MAX_SMALL_MEMBERS, Seen, member_value};
use crate::identity::RegionId;
use crate::object::context::{Context, MemberFingerprint, MemberList, MemberSources};
use crate::object::{Cell, ConflictRule, Container, Entry, ObjectKey, ObjectState};
use crate::time::{Stamp, WallTime};

/// The longest name in a small collection. A nearly full disk has no room for removals with longer keys.
const MAX_SMALL_NAME_BYTES: usize = 1024;

/// The most rows that one removal has, and the size of their keys. It must be a single command: in between two parts, a
/// repeated rename would copy the rest over its complete target.
const MAX_ROWS: usize = 4096;
const MAX_KEY_BYTES: usize = 4 << 20;

/// The replicas that a delete has read.
#[derive(Clone, Copy, Debug)]
pub struct Coverage<'a> {
    pub sources: &'a MemberSources,
    /// Whether they include all primaries of the context's region.
    pub is_complete: bool,
}

impl Coverage<'_> {
    /// Whether the read has all writes that the context has seen. The head can't tell, since it may arrive ahead of its rows.
    fn covers(self, listed: &MemberList) -> bool {
        self.is_complete || self.sources.covers(&listed.sources)
    }
}

/// The rows of a collection that a delete has read.
#[derive(Clone, Debug)]
pub struct Removal {
    /// The head as it was read.
    pub head: Seen,
    pub deletion: Deletion,
    pub members: Vec<(ObjectKey, Change)>,
    key_bytes: usize,
    floor: Stamp,
    /// Whether an earlier delete has already removed the head's type.
    is_repeated: bool,
}

#[derive(Debug)]
pub enum RemovalPlan {
    Exact(Box<Removal>),
    /// The context may have seen writes that the read has missed. Its fingerprints can't remove those.
    Behind,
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
        coverage: Coverage<'_>,
        context: Option<&Context>,
        wall: WallTime,
    ) -> RemovalPlan {
        let listed = context.and_then(|context| context.members.as_ref());
        if context.is_some() && listed.is_none() {
            return RemovalPlan::Floor;
        }
        // If the read covers the context's, any write that it lacks was replaced or collected.
        let unconfirmed = listed.filter(|listed| !coverage.covers(listed));
        let lacks_head =
            context.is_some_and(|context| !head.state.vector().includes(&context.vector));
        if unconfirmed.is_some() && lacks_head {
            return RemovalPlan::Behind;
        }
        let Some(mut removal) = Self::new(head, wall) else { return RemovalPlan::Floor };
        let container = removal.deletion.container;
        let floor = removal.floor;
        if !is_small(live_members(page.clone(), container, floor)) {
            return RemovalPlan::Floor;
        }
        if unconfirmed.is_some_and(|listed| has_unexplained_member(page.clone(), floor, listed)) {
            return RemovalPlan::Behind;
        }
        for (key, row) in page {
            let has_changed = listed.is_some_and(|listed| {
                is_live(key, row, container, floor)
                    && !listed.contains(fingerprint(key, row, floor))
            });
            if has_changed {
                removal.deletion.spares_members = true;
            } else {
                removal.add_row(key, row);
            }
        }
        if !removal.fits_one_command() {
            return RemovalPlan::Floor;
        }
        if let Some(context) = context {
            removal.deletion.covered = context.vector.clone();
        }
        RemovalPlan::Exact(Box::new(removal))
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
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)> + Clone,
    region: RegionId,
    sources: &MemberSources,
    context_stamp: Stamp,
    wall: WallTime,
) -> Option<MemberList> {
    let head = Head::from_state(row);
    let container = head.container(wall).filter(|_| row.rule() == ConflictRule::Siblings)?;
    let members = live_members(page, container, head.floor);
    if !is_small(members.clone()) {
        return None;
    }
    let newest = members.clone().map(|(_, row)| row.newest_stamp()).fold(context_stamp, Stamp::max);
    let mut members: Vec<_> = members.map(|(key, row)| fingerprint(key, row, head.floor)).collect();
    members.sort_unstable();
    Some(MemberList { region, newest, sources: sources.clone(), members: members.into() })
}

/// Drops the members that have changed from a context, and the writers that a round has pruned from its head. The rows must
/// come from all primaries of the context's region.
pub fn unlist_changed<'a>(
    context: &mut Context,
    head: &ObjectState,
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)>,
) {
    let Some(listed) = &mut context.members else { return };
    let floor = Head::floor_of(head);
    let rows: BTreeSet<_> = page.map(|(key, row)| fingerprint(key, row, floor)).collect();
    listed.members =
        listed.members.iter().copied().filter(|member| rows.contains(member)).collect();
    context.vector.retain(|actor| head.vector().get(actor) > 0);
}

/// Whether a listed member matches no row, and shows no sign of a later write or delete.
fn has_unexplained_member<'a>(
    page: impl Iterator<Item = (&'a ObjectKey, &'a ObjectState)>,
    floor: Stamp,
    listed: &MemberList,
) -> bool {
    if floor >= listed.newest {
        return false;
    }
    let mut unchanged = BTreeSet::new();
    let mut written_since = BTreeSet::new();
    for (key, row) in page {
        let fingerprint = fingerprint(key, row, floor);
        if listed.contains(fingerprint) {
            unchanged.insert(fingerprint);
        } else if row.newest_stamp() > listed.newest {
            written_since.insert(fingerprint.name_hash);
        }
    }
    let is_explained = |member: &MemberFingerprint| {
        unchanged.contains(member) || written_since.contains(&member.name_hash)
    };
    !listed.members.iter().all(is_explained)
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
    let [_, _, _, _, _, name_hash @ ..] = hasher.digest().to_be_bytes();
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
