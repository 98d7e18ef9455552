//! The rank with which a collection's head competes against a concurrent plain value or another type (safety rule 24).
//!
//! An insertion writes the head before its members, and may fail in between. An empty collection would then hide an
//! acknowledged write. So that first write removes nothing and keeps the head's rank. A third one *confirms* the head: it
//! raises the rank to the `since` of a member that was written, and removes an earlier type.

use std::time::Duration;

use super::Head;
use super::expiry::is_initial;
use super::row::Row;
use crate::object::{Cell, ConflictRule, Container, Entry, ObjectState, Sibling, Writer};
use crate::time::Stamp;

/// The rank of a new collection, which loses to every other value.
pub(super) const LOWEST: Stamp = Stamp::from_bits(1);
/// With last-write-wins, how far a head's rank may trail its newest member. A busy collection thus needs only one
/// additional write per second.
const MAX_LAG: Duration = Duration::from_secs(1);

/// The rank of a head's entry. Older releases don't set `since`, and rank by their stamp.
pub(super) fn of(entry: &Entry) -> Stamp {
    if entry.since == Stamp::default() { entry.stamp } else { entry.since }
}

/// With last-write-wins, whether a plain value wins over this head. One that had expired when the head was written doesn't.
pub(super) fn loses_to(head: &Entry, put: &Sibling) -> bool {
    of(head) <= put.stamp && put.live(head.stamp.wall()).is_some()
}

/// Whether the row has a head of this type that was confirmed once, although another value may have won over it.
pub fn was_confirmed(head: &ObjectState, container: Container) -> bool {
    head.entries().iter().any(|entry| entry.cell == Cell::Head(container) && of(entry) != LOWEST)
}

/// Whether a last removal has taken away the collection's expiry, and no update has set one since.
pub fn was_emptied(head: &ObjectState, container: Container) -> bool {
    let expiries = head.entries().iter().filter(|entry| matches!(entry.cell, Cell::Expiry(_)));
    let newest = expiries.max_by_key(|entry| (entry.stamp, entry.dot));
    newest.is_some_and(|entry| {
        entry.cell == Cell::Expiry(None)
            && entry.since == expiry_scope(container)
            && !is_initial(entry)
    })
}

/// Whether the row has the heads of several types.
pub fn has_rival_heads(head: &ObjectState) -> bool {
    let cells = head.entries().iter().map(|entry| &entry.cell);
    let mut heads = cells.filter(|cell| matches!(cell, Cell::Head(_)));
    heads.next().is_some_and(|first| heads.any(|other| other != first))
}

/// The `since` of an expiry that applies only to a collection of this type, so that a failed insertion doesn't expire a
/// concurrent value of another type.
pub(super) const fn expiry_scope(container: Container) -> Stamp {
    Stamp::from_bits(match container {
        Container::Set => 1,
        Container::Sorted => 2,
        Container::Map => 3,
    })
}

/// Whether the entry is a head whose rank no member above the floor has raised. It yields to any other type.
pub(super) fn is_unconfirmed(entry: &Entry, floor: Stamp) -> bool {
    matches!(entry.cell, Cell::Head(_))
        && entry.since != Stamp::default()
        && entry.since <= floor.max(LOWEST)
}

/// The highest rank that a member's row justifies: a put with a lower stamp leaves this member in place. A client's
/// increment justifies none, since it may repeat one that the put has removed.
pub fn member_rank(state: &ObjectState) -> Stamp {
    let is_tally =
        |entry: &Entry| matches!(entry.cell, Cell::Count(step) if step.writer == Writer::Client);
    let row = Row::new(state, None);
    let entries = row.live_entries().filter(|entry| !is_tally(entry));
    entries.map(|entry| entry.since).max().unwrap_or_default()
}

/// The rank with which a head must be confirmed before its update is acknowledged, or `None` if it needs no confirmation.
pub fn rank_to_confirm(
    head: &ObjectState,
    container: Container,
    member_rank: Stamp,
) -> Option<Stamp> {
    let entries = head.entries().iter().filter(|entry| entry.cell == Cell::Head(container));
    let entry = entries.max_by_key(|entry| of(entry))?;
    let is_stale = head.rule() == ConflictRule::LastWriteWins
        && of(entry).wall().after(MAX_LAG) < member_rank.wall();
    let floor = Head::from_state(head).floor;
    (is_stale || is_unconfirmed(entry, floor) || has_rival_heads(head))
        .then(|| member_rank.max(floor.max(LOWEST).next()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ActorId;
    use crate::object::context::Context;
    use crate::object::{Content, Metadata, Sibling, Value};
    use crate::time::WallTime;
    use crate::types::{Change, Edit, Minter, Seen};
    use crate::version::Dot;

    const RULE: ConflictRule = ConflictRule::LastWriteWins;

    fn at(millis: u64) -> Stamp {
        Stamp::at(WallTime::from_millis(millis))
    }

    fn apply(head: &mut ObjectState, millis: u64, edit: Edit) {
        let keeps_rank = matches!(edit, Edit::Write(..));
        let seen = Some(Seen::default());
        let change = Change { seen, keeps_rank, edits: vec![edit], ..Change::default() };
        assert_eq!(Change::decode(change.encode()).as_ref(), Ok(&change));
        let (stamp, mut counter) = (at(millis), millis);
        let mut next_dot = || {
            counter += 1;
            Dot { actor: ActorId::new(1), counter }
        };
        head.begin_typed_write(RULE, next_dot());
        let minter =
            Minter { next_dot: &mut next_dot, stamp, wall: stamp.wall(), is_fallback: false };
        change.apply(head, minter).expect("the change fits the type");
    }

    fn new_set(millis: u64) -> ObjectState {
        let mut head = ObjectState::default();
        apply(&mut head, millis, Edit::Write(None, Cell::Head(Container::Set)));
        head
    }

    fn put(millis: u64) -> ObjectState {
        let content = Content::Value(Value { bytes: "text".into(), metadata: Metadata::default() });
        let (dot, mut state) = (Dot { actor: ActorId::new(2), counter: 1 }, ObjectState::default());
        state.write(RULE, &Context::default(), Sibling::new(dot, at(millis), content));
        state
    }

    #[test]
    fn raised_head_wins_only_over_puts_that_spare_its_member() {
        for (put_at, set_wins) in [(1_000, true), (2_500, false)] {
            let mut head = new_set(2_000).merge(put(put_at));
            assert_eq!(Head::from_state(&head).value, None);
            let mut other_replica = new_set(2_000);
            for head in [&mut head, &mut other_replica] {
                apply(head, 3_000, Edit::ConfirmHead(Container::Set, at(2_000)));
                let merged = head.clone().merge(put(put_at));
                assert_eq!(Head::from_state(&merged).value.is_some(), set_wins);
            }
        }
    }

    #[test]
    fn confirmation_does_not_recreate_deleted_head() {
        let mut head = new_set(1_000);
        apply(&mut head, 2_000, Edit::Clear(None));
        apply(&mut head, 3_000, Edit::ConfirmHead(Container::Set, at(1_000)));
        assert!(!head.has_collection_head());
    }

    #[test]
    fn busy_collection_is_raised_once_per_second() {
        let mut head = new_set(1_000);
        assert_eq!(rank_to_confirm(&head, Container::Set, at(1_000)), Some(at(1_000)));
        apply(&mut head, 1_010, Edit::ConfirmHead(Container::Set, at(1_000)));
        apply(&mut head, 2_000, Edit::Write(None, Cell::Head(Container::Set)));
        assert_eq!(rank_to_confirm(&head, Container::Set, at(2_000)), None);
        assert_eq!(rank_to_confirm(&head, Container::Set, at(2_001)), Some(at(2_001)));
    }
}
