use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, Metadata, Sibling, Value};
use crate::types::{
    Change, Command, CommandMinter, Deletion, Document, Edit, Seen, Tally, Update, compact_row,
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
    let mut minter = CommandMinter {
        next_dot,
        rule: RULE,
        stamp: Stamp::at(wall),
        wall,
        fallback_time,
        yields_since: None,
    };
    let seen = Some(Seen { state: head.clone(), ..Seen::default() });
    let change = Change { seen, ..change };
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

fn put_ten(second: u64, expiry: Option<u64>) -> ObjectState {
    let metadata = Metadata { expires_at: expiry.map(at), ..Metadata::default() };
    let content = Content::Value(Value { bytes: "10".into(), metadata });
    let dot = Dot { actor: ActorId::new(second << 8), counter: 1 };
    let mut number = ObjectState::default();
    number.write(RULE, &Context::default(), Sibling::new(dot, Stamp::at(at(second)), content));
    number
}

fn renewal(expiry: u64) -> Change {
    Change::expiry(Seen::default(), Some(at(expiry)))
}

fn total(head: &ObjectState) -> String {
    let Some(Document::Counter(total)) = Head::from_state(head).value else { panic!("{head:?}") };
    total.to_string()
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
    for (head, expected) in [(merged, "1"), (written, "2")] {
        assert_eq!(total(&head), expected);
        assert_eq!(expiry(&head), None);
    }
}

#[test]
fn late_renewal_keeps_a_predecessor_alive() {
    let old = create(1, PRIMARY, increment(Some(10)));
    let renewed = write(old.clone(), 9, PRIMARY, renewal(50));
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
        let old = write(create(1, PRIMARY, change(None)), 2, PRIMARY, renewal(3));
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
        let anns = write(create(1, PRIMARY, change(None)), 2, PRIMARY, renewal(10));
        let bobs = create(3, is_fallback, change(None));
        for (second, expected) in [(9, Some(at(10))), (20, None)] {
            let merged = anns.clone().merge(write(bobs.clone(), second, is_fallback, change(None)));
            assert_eq!(expiry(&merged), expected);
        }
    }
}

#[test]
fn increment_after_the_expiry_of_an_unseen_number_is_kept() {
    let old = write(put_ten(1, Some(3)), 2, PRIMARY, increment(None));
    assert_eq!(expiry(&old), Some(at(3)));
    for (is_fallback, expected) in [(FALLBACK, "3"), (PRIMARY, "14")] {
        let mut head = old.clone().merge(create(4, is_fallback, increment(None)));
        for second in [5, 6] {
            head = write(head, second, PRIMARY, increment(None));
        }
        let head = fold(&head);
        assert_eq!(total(&head), expected);
        assert_eq!(expiry(&head), None);
    }
}

#[test]
fn renewal_after_a_creation_keeps_the_old_value_alive() {
    let counter = write(put_ten(1, Some(4)), 2, PRIMARY, increment(None));
    let renewed = write(write(counter, 3, PRIMARY, renewal(50)), 7, PRIMARY, renewal(60));
    let merged = renewed.merge(create(6, FALLBACK, increment(None)));
    assert_eq!(total(&merged), "12");
    assert_eq!(expiry(&merged), Some(at(60)));
}

#[test]
fn renewal_of_the_new_value_does_not_revive_its_predecessor() {
    let new = write(create(6, FALLBACK, increment(None)), 7, FALLBACK, renewal(60));
    let merged = create(1, PRIMARY, increment(Some(4))).merge(new);
    assert_eq!(total(&merged), "1");
    assert_eq!(expiry(&merged), Some(at(60)));
}

#[test]
fn new_counter_begins_with_its_base() {
    for lifetime in [None, Some(60)] {
        let new = write(put_ten(6, lifetime), 7, FALLBACK, increment(None));
        let merged = create(1, PRIMARY, increment(Some(4))).merge(new);
        for (head, expected) in
            [(write(merged.clone(), 8, PRIMARY, increment(None)), "12"), (merged, "11")]
        {
            assert_eq!(total(&head), expected);
            assert_eq!(expiry(&head), lifetime.map(at));
        }
    }
}

#[test]
fn continued_tally_counts_from_its_expired_total() {
    let tally = |sequence, total: i64, expiry: Option<u64>| {
        let tally = Tally { writer: 7, sequence, total: total.into(), since: at(0) };
        let mut change = Change { expires_at: expiry.map(at), ..Change::default() };
        change.push(None, &Update::Tally(tally));
        change
    };
    let merged =
        create(1, PRIMARY, tally(1, 40, Some(4))).merge(create(6, FALLBACK, tally(2, 41, None)));
    assert_eq!(total(&merged), "1");
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Add,
    AddWithExpiry,
    Renew,
    Persist,
}

/// The seconds for which [`Step`]s give or renew an expiry.
const LIFETIME: u64 = 6;

/// A side of a split.
struct Side {
    head: ObjectState,
    is_fallback: bool,
    amount: i64,
    /// The second at which its current value began.
    began: u64,
}

impl Side {
    fn is_alive(&self, second: u64) -> bool {
        Head::from_state(&self.head).live(at(second)).is_some()
            || Head::from_state(&self.head).has_plain_value(&self.head, at(second))
    }

    fn step(&mut self, second: u64, step: Step, is_set: bool) {
        let is_typed = Head::from_state(&self.head).live(at(second)).is_some();
        let expiry = matches!(step, Step::AddWithExpiry).then_some(second + LIFETIME);
        let change = match step {
            Step::Renew | Step::Persist if !is_typed => return,
            Step::Renew => renewal(second + LIFETIME),
            Step::Persist => Change::expiry(Seen::default(), None),
            _ if is_set => insertion(expiry),
            _ => {
                let mut change = Change { expires_at: expiry.map(at), ..Change::default() };
                change.push(None, &Update::add(self.amount.into()));
                change
            }
        };
        if self.is_fallback && change.removes_expired_collection(&self.head, at(second)) {
            return;
        }
        if !self.is_alive(second) {
            self.began = second;
        }
        self.head = write(self.head.clone(), second, self.is_fallback, change);
    }
}

fn count(head: &ObjectState, second: u64) -> i64 {
    match Head::from_state(head).live(at(second)) {
        Some(Document::Counter(total)) => total.whole().expect("an integer"),
        _ => 0,
    }
}

proptest! {
    #[test]
    fn healing_keeps_live_values_and_drops_expired_ones(
        is_set: bool,
        base in prop::option::of(prop::option::of(2..10_u64)),
        steps in prop::collection::vec(
            (any::<bool>(), prop::sample::select(vec![Step::Add, Step::AddWithExpiry, Step::Renew, Step::Renew, Step::Persist]), 1..5_u64),
            1..10,
        ),
    ) {
        let number = base.filter(|_| !is_set).map(|expiry| put_ten(1, expiry)).unwrap_or_default();
        let mut primary = Side { head: number, is_fallback: PRIMARY, amount: 1, began: 1 };
        let mut fallback = Side { head: ObjectState::default(), is_fallback: FALLBACK, amount: 1_000, began: 0 };
        let mut now = 1;
        for (is_at_fallback, step, pause) in steps {
            now += pause;
            let side = if is_at_fallback { &mut fallback } else { &mut primary };
            side.step(now, step, is_set);
        }
        let merged = primary.head.clone().merge(fallback.head.clone());
        let head = Head::from_state(&merged);
        for side in [&primary, &fallback] {
            let own = Head::from_state(&side.head);
            if own.live(at(now)).is_some() && own.expires_at.is_some() {
                prop_assert!(head.live(at(now)).is_some(), "a side's expiry hasn't passed");
            }
        }
        if head.live(at(now)).is_some() {
            prop_assert!(count(&merged, now) % 1_000 >= count(&primary.head, now));
            prop_assert!(count(&merged, now) / 1_000 >= count(&fallback.head, now) / 1_000);
            prop_assert!(!primary.is_alive(now) || head.floor == Head::floor_of(&primary.head));
        }
        let old = Head::from_state(&primary.head);
        if fallback.is_alive(now) && old.has_expired(at(fallback.began)) {
            prop_assert_eq!(count(&merged, now), count(&fallback.head, now));
            prop_assert_eq!(head.expires_at, expiry(&fallback.head));
        }
    }
}
