use std::collections::BTreeSet;

use super::*;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, Metadata, Sibling, Value};
use crate::types::{
    Change, Command, CommandMinter, Deletion, Document, Edit, Seen, Update, compact_row,
};
use crate::version::Dot;

const RULE: ConflictRule = ConflictRule::Siblings;
const PRIMARY: bool = false;
const FALLBACK: bool = true;

fn at(seconds: u64) -> WallTime {
    WallTime::from_millis(seconds * 1_000)
}

/// Applies a change to a head. Each second has its own actor.
fn write(mut head: ObjectState, second: u64, is_fallback: bool, change: Change) -> ObjectState {
    let mut counter = 0;
    let next_dot = &mut |_| {
        counter += 1;
        Dot { actor: ActorId::new(second << 8), counter }
    };
    let wall = at(second);
    let fallback_time = is_fallback.then_some(wall);
    let mut minter =
        CommandMinter { next_dot, rule: RULE, stamp: Stamp::at(wall), wall, fallback_time };
    let change = Change { seen: Some(Seen::default()), ..change };
    let mut command = Command { head: Some(change), ..Command::default() };
    command.apply(std::slice::from_mut(&mut head), &mut minter).expect("the change fits the type");
    head
}

fn increment(expiry: Option<u64>) -> Change {
    let mut change = Change { expires_at: expiry.map(at), ..Change::default() };
    change.push(None, &Update::add(1.into()));
    change
}

fn insertion(expiry: Option<u64>) -> Change {
    let edits = vec![Edit::Write(None, Cell::Head(Container::Set))];
    Change { expires_at: expiry.map(at), keeps_rank: true, edits, ..Change::default() }
}

fn create(second: u64, is_fallback: bool, change: Change) -> ObjectState {
    write(ObjectState::default(), second, is_fallback, change)
}

fn fold(head: &ObjectState) -> ObjectState {
    let dot = || Dot { actor: ActorId::new(1), counter: 1 };
    compact_row(head, None, at(5), &BTreeSet::new(), dot).expect("two runs have ended")
}

fn expiry(head: &ObjectState) -> Option<WallTime> {
    Head::from_state(head).expires_at
}

#[test]
fn fallback_does_not_delete_an_unseen_folded_sum() {
    let counter = write(create(1, PRIMARY, increment(None)), 2, PRIMARY, increment(None));
    let part = write(create(10, FALLBACK, increment(Some(11))), 12, FALLBACK, increment(Some(50)));
    let head = Head::from_state(&fold(&counter).merge(part));
    assert_eq!(head.value, Some(Document::Counter(3.into())));
    assert_eq!(head.expires_at, None);
}

#[test]
fn folding_keeps_the_expiry_of_the_oldest_run() {
    for (first, second) in [(Some(50), None), (None, Some(50))] {
        let merged =
            create(1, PRIMARY, increment(first)).merge(create(2, FALLBACK, increment(second)));
        assert_eq!(expiry(&merged), first.map(at));
        let written = write(merged, 3, PRIMARY, increment(None));
        assert_eq!(expiry(&fold(&written)), first.map(at));
    }
}

#[test]
fn unseen_value_that_has_expired_does_not_end_a_new_one() {
    for change in [increment, insertion] {
        let old = create(1, PRIMARY, change(Some(10)));
        for (second, expected) in [(9, Some(at(10))), (10, None)] {
            assert_eq!(
                expiry(&old.clone().merge(create(second, FALLBACK, change(None)))),
                expected
            );
        }
    }
}

#[test]
fn survivor_of_a_delete_keeps_its_longer_life() {
    let cart = create(1, PRIMARY, insertion(Some(1_000)));
    let covered = cart.vector().clone();
    let deletion = Deletion { container: Container::Set, covered, spares_members: false };
    let delete = Change { edits: vec![Edit::Delete(Box::new(deletion))], ..Change::default() };
    let new_cart =
        write(create(4, FALLBACK, insertion(Some(50))), 5, FALLBACK, insertion(Some(51)));
    let merged = write(cart.clone(), 2, PRIMARY, delete).merge(new_cart);
    assert_eq!(expiry(&merged), Some(at(50)));
    let survivor = write(cart, 3, PRIMARY, insertion(None));
    assert_eq!(expiry(&merged.merge(survivor)), Some(at(1_000)));
}

#[test]
fn next_write_removes_an_expired_predecessor_for_good() {
    let old = write(create(1, PRIMARY, increment(Some(10))), 2, PRIMARY, increment(None));
    let merged = old.clone().merge(create(11, FALLBACK, increment(None)));
    let written = write(merged.clone(), 12, PRIMARY, increment(None)).merge(old);
    for (head, total) in [(merged, 1), (written, 2)] {
        assert_eq!(Head::from_state(&head).value, Some(Document::Counter(total.into())));
        assert_eq!(expiry(&head), None);
    }
}

#[test]
fn late_renewal_keeps_a_predecessor_alive() {
    let old = create(1, PRIMARY, increment(Some(10)));
    let renewed = write(old.clone(), 9, PRIMARY, Change::expiry(Seen::default(), Some(at(50))));
    let head = Head::from_state(&old.merge(create(11, FALLBACK, increment(None))).merge(renewed));
    assert_eq!(head.value, Some(Document::Counter(2.into())));
    assert_eq!(head.expires_at, Some(at(50)));
}

/// Two regions are cut off from each other, so each has primaries.
#[test]
fn value_that_began_after_an_unseen_expiry_stays_permanent() {
    let maximum = |expiry: Option<u64>| {
        let edits = vec![Edit::Write(None, Cell::Max(1))];
        Change { expires_at: expiry.map(at), edits, ..Change::default() }
    };
    for change in [increment, maximum] {
        let renewal = Change::expiry(Seen::default(), Some(at(3)));
        let old = write(create(1, PRIMARY, change(None)), 2, PRIMARY, renewal);
        let merged = old.merge(create(4, PRIMARY, change(None)));
        let dot = || Dot { actor: ActorId::new(1), counter: 1 };
        assert_eq!(compact_row(&merged, None, at(5), &BTreeSet::new(), dot), None);
        assert_eq!(expiry(&write(merged, 5, PRIMARY, change(None))), None);
    }
}

#[test]
fn addition_after_an_unseen_expiry_is_kept() {
    for (change, is_fallback) in [increment, insertion]
        .into_iter()
        .flat_map(|change| [(change, PRIMARY), (change, FALLBACK)])
    {
        let renewal = Change::expiry(Seen::default(), Some(at(10)));
        let anns = write(create(1, PRIMARY, change(None)), 2, PRIMARY, renewal);
        let bobs = create(3, is_fallback, change(None));
        for (second, expected) in [(9, Some(at(10))), (20, None)] {
            let merged = anns.clone().merge(write(bobs.clone(), second, is_fallback, change(None)));
            assert_eq!(expiry(&merged), expected);
        }
    }
}

#[test]
fn increment_after_the_expiry_of_an_unseen_number_is_kept() {
    let metadata = Metadata { expires_at: Some(at(3)), ..Metadata::default() };
    let content = Content::Value(Value { bytes: "10".into(), metadata });
    let dot = Dot { actor: ActorId::new(2), counter: 1 };
    let mut number = ObjectState::default();
    number.write(RULE, &Context::default(), Sibling::new(dot, Stamp::at(at(1)), content));
    let old = write(number, 2, PRIMARY, increment(None));
    assert_eq!(expiry(&old), Some(at(3)));
    for (is_fallback, total) in [(FALLBACK, 3), (PRIMARY, 14)] {
        let mut head = old.clone().merge(create(4, is_fallback, increment(None)));
        for second in [5, 6] {
            head = write(head, second, PRIMARY, increment(None));
        }
        let head = Head::from_state(&fold(&head));
        assert_eq!(head.value, Some(Document::Counter(total.into())));
        assert_eq!(head.expires_at, None);
    }
}
