use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::identity::ActorId;
use crate::object::{Amount, ConflictRule, ObjectState, Sketch};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

const NOW: WallTime = WallTime::from_millis(1_000_000);

/// The copies of one member's row.
struct Replicas {
    rows: Vec<ObjectState>,
    minted: u64,
    /// The floor and the stamp of the head, as the next update has seen them.
    within: (Stamp, Stamp),
    wall: WallTime,
}

impl Replicas {
    fn new(count: usize) -> Self {
        Self {
            rows: vec![ObjectState::default(); count],
            minted: 0,
            within: (Stamp::default(), Stamp::at(NOW)),
            wall: NOW,
        }
    }

    /// Updates the row at one replica. None removes the member.
    fn write(&mut self, at: usize, update: Option<&Update>) -> Result<(), TypeError> {
        let within = Some(self.within);
        let mut change = Change { seen: Some(Seen::default()), within, ..Change::default() };
        match update {
            Some(update) => change.push(None, update),
            None => change.edits.push(Edit::Clear(None)),
        }
        assert_eq!(Change::decode(change.encode()).as_ref(), Ok(&change));
        let mut row = self.rows[at].clone();
        let mut dot = || {
            self.minted += 1;
            Dot { actor: ActorId::new(at as u64 + 1), counter: self.minted }
        };
        let stamp = Stamp::mint(self.wall, [row.newest_stamp()]).next();
        row.begin_typed_write(ConflictRule::Siblings, dot());
        change.apply(&mut row, Minter { dot: &mut dot, stamp, wall: self.wall })?;
        self.rows[at] = row;
        Ok(())
    }

    fn update(&mut self, at: usize, update: &Update) {
        self.write(at, Some(update)).expect("the update fits the type");
    }

    fn send(&mut self, from: usize, to: usize) {
        self.rows[to] = self.rows[to].clone().merge(self.rows[from].clone());
    }

    /// The value once every replica has heard from all others.
    fn settled(&mut self) -> Option<Document> {
        let all = self.rows.iter().cloned().reduce(ObjectState::merge).expect("a replica");
        self.rows.fill(all);
        member_value(&self.rows[0], Stamp::default())
    }
}

fn add(number: i64) -> Update {
    Update::add(Amount::from(number))
}

fn counter(number: i64) -> Document {
    Document::Counter(Amount::from(number))
}

fn tally(writer: u64, sequence: u64, total: i64) -> Update {
    Update::Tally(Tally { writer, sequence, total: Amount::from(total), since: NOW })
}

fn member(name: &'static str, is_inserted: bool) -> Update {
    Update::Members(BTreeMap::from([(Bytes::from(name), is_inserted)]))
}

fn name() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec!["a", "b", "c"]).prop_map(Bytes::from)
}

fn scalar_update() -> impl Strategy<Value = Update> {
    prop_oneof![
        3 => (-9..9_i64).prop_map(add),
        1 => (-9..9_i64).prop_map(|number| Update::Set(counter(number))),
        1 => (-9..9_i64).prop_map(Update::Min),
        1 => (-9..9_i64).prop_map(Update::Max),
        1 => name().prop_map(|item| Update::Observe(Sketch::of([item]))),
        1 => name().prop_map(|text| Update::Set(Document::Register(text))),
        1 => any::<bool>().prop_map(|is_on| Update::Set(Document::Flag(is_on))),
    ]
}

fn any_update() -> impl Strategy<Value = Option<Update>> {
    use prop::collection::btree_map;
    prop::option::of(prop_oneof![
        2 => scalar_update(),
        1 => btree_map(name(), any::<bool>(), 1..3).prop_map(Update::Members),
        1 => btree_map(name(), prop::option::of(scalar_update()), 1..3).prop_map(Update::Fields),
    ])
}

/// Updates at three replicas. After each one, a replica hears from another one.
fn history<T: std::fmt::Debug>(
    update: impl Strategy<Value = T>,
) -> impl Strategy<Value = Vec<(usize, T, usize, usize)>> {
    prop::collection::vec((0..3_usize, update, 0..3_usize, 0..3_usize), 1..16)
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(history in history(any_update())) {
        let mut replicas = Replicas::new(3);
        for (at, update, from, to) in history {
            let _ = replicas.write(at, update.as_ref());
            replicas.send(from, to);
        }
        let merged = |a: &ObjectState, b: &ObjectState| a.clone().merge(b.clone());
        let [a, b, c] = &replicas.rows[..] else { unreachable!() };
        prop_assert_eq!(merged(a, b).encode(), merged(b, a).encode());
        prop_assert_eq!(merged(&merged(a, b), c).encode(), merged(a, &merged(b, c)).encode());
        prop_assert_eq!(&merged(a, a), a);
        let all = merged(&merged(a, b), c);
        prop_assert_eq!(ObjectState::decode(&all.encode()), Ok(all));
    }

    #[test]
    fn without_concurrency_a_row_behaves_like_a_variable(history in history(any_update())) {
        let (mut replicas, mut variable) = (Replicas::new(3), None);
        for (at, update, ..) in history {
            // The coordinator refuses these before they reach a row.
            let Ok(after) = update.as_ref().map_or(Ok(None), |it| it.apply(variable.clone())) else { continue };
            prop_assert_eq!(replicas.write(at, update.as_ref()), Ok(()));
            variable = after;
            prop_assert_eq!(&replicas.settled(), &variable);
        }
    }

    #[test]
    fn a_counter_ends_at_the_sum_of_its_increments(history in history(-99..99_i64)) {
        let mut replicas = Replicas::new(3);
        for (at, number, from, to) in &history {
            replicas.update(*at, &add(*number));
            replicas.send(*from, *to);
        }
        prop_assert_eq!(replicas.settled(), Some(counter(history.iter().map(|it| it.1).sum())));
        prop_assert!(replicas.rows[0].entries().len() <= 3, "one entry for each actor");
    }

    #[test]
    fn a_tally_counts_once_wherever_and_whenever_it_is_repeated(history in history(1..9_u8)) {
        let mut replicas = Replicas::new(3);
        for (at, sequence, from, to) in &history {
            replicas.update(*at, &tally(7, u64::from(*sequence), i64::from(*sequence) * 10));
            replicas.send(*from, *to);
        }
        let last = history.iter().map(|it| i64::from(it.1)).max().unwrap_or_default();
        prop_assert_eq!(replicas.settled(), Some(counter(last * 10)));
    }
}

#[test]
fn an_insertion_wins_over_a_removal_that_has_not_seen_it() {
    let mut replicas = Replicas::new(2);
    replicas.update(0, &member("kept", true));
    replicas.update(0, &member("gone", true));
    replicas.settled();
    replicas.update(0, &member("kept", true));
    replicas.update(1, &member("kept", false));
    replicas.update(1, &member("gone", false));
    assert_eq!(replicas.settled(), Some(Document::Set(BTreeSet::from(["kept".into()]))));
}

#[test]
fn concurrent_writes_merge_by_their_type() {
    let flag = |is_on| Update::Set(Document::Flag(is_on));
    for (first, second, merged) in [
        (flag(true), flag(false), Document::Flag(true)),
        (flag(false), flag(true), Document::Flag(true)),
        (Update::Set(counter(5)), Update::Set(counter(5)), counter(5)),
        (Update::Min(3), Update::Min(5), Document::Min(3)),
        (Update::Max(5), Update::Max(3), Document::Max(5)),
    ] {
        let mut replicas = Replicas::new(2);
        replicas.update(0, &first);
        replicas.update(1, &second);
        assert_eq!(replicas.settled(), Some(merged));
    }
}

#[test]
fn a_reset_removes_only_the_increments_that_it_has_seen() {
    let mut replicas = Replicas::new(2);
    replicas.update(0, &add(100));
    replicas.settled();
    replicas.write(1, None).expect("a removal");
    replicas.update(0, &add(1));
    assert_eq!(replicas.settled(), Some(counter(1)));
}

#[test]
fn an_update_from_before_a_delete_takes_no_later_one_along() {
    let text = Document::Register("text".into());
    for (update, value) in [(add(1), counter(2)), (Update::Set(text.clone()), text)] {
        let mut replicas = Replicas::new(1);
        let (before, floor) = (replicas.within, Stamp::at(NOW));
        for within in [(floor, floor.next()), before] {
            replicas.within = within;
            replicas.update(0, &update);
        }
        assert_eq!(member_value(&replicas.rows[0], floor), Some(value));
    }
}

#[test]
fn a_tally_that_is_repeated_after_a_reset_does_not_come_back() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &tally(7, 1, 5));
    replicas.write(0, None).expect("a removal");
    replicas.update(0, &tally(7, 1, 5));
    assert_eq!(replicas.settled(), None);
    replicas.update(0, &tally(7, 2, 8));
    assert_eq!(replicas.settled(), Some(counter(3)));
}

#[test]
fn runs_that_have_ended_fold_into_one_entry() {
    let mut replicas = Replicas::new(50);
    for at in 0..50 {
        replicas.update(at, &add(1));
        replicas.update(at, &tally(at as u64, 1, 100));
    }
    assert_eq!(replicas.settled(), Some(counter(5050)));
    let live = BTreeSet::from([ActorId::new(1)]);
    let tidy = |wall| {
        let mint = || Dot { actor: ActorId::new(1), counter: 1000 };
        tidied(&replicas.rows[0], (Some(Stamp::default()), wall), &live, mint).expect("ended runs")
    };
    assert_eq!(tidy(NOW).entries().len(), 52, "clients may still repeat their increments");
    let later = tidy(NOW.after(REMEMBERED));
    assert_eq!(later.entries().len(), 2, "the live actor's run, and the sum");
    // A replica that still has the runs brings none of them back.
    replicas.rows[0] = later;
    assert_eq!(replicas.settled(), Some(counter(5050)));
}

#[test]
fn a_reset_that_has_seen_the_runs_removes_their_sum_and_no_other() {
    for (has_seen_them, value) in [(true, None), (false, Some(counter(2)))] {
        let mut replicas = Replicas::new(3);
        if !has_seen_them {
            // Its stamps are above those of the runs.
            (0..5).for_each(|_| replicas.update(2, &add(7)));
            replicas.write(2, None).expect("a removal");
        }
        replicas.update(0, &add(1));
        replicas.update(1, &add(1));
        replicas.settled();
        let mint = || Dot { actor: ActorId::new(9), counter: 1 };
        let folded =
            tidied(&replicas.rows[0], (Some(Stamp::default()), NOW), &BTreeSet::new(), mint);
        replicas.rows[0] = folded.expect("two runs have ended");
        if has_seen_them {
            replicas.write(2, None).expect("a removal");
        }
        assert_eq!(replicas.settled(), value);
    }
}

#[test]
fn an_increment_during_the_delete_of_a_map_brings_no_earlier_one_back() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &add(100));
    let floor = replicas.within.1;
    replicas.within.1 = floor.next();
    replicas.update(0, &add(1));
    assert_eq!(member_value(&replicas.rows[0], floor), None);
}

#[test]
fn a_row_refuses_what_does_not_fit() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &add(i64::MAX));
    assert_eq!(replicas.write(0, Some(&add(1))), Err(TypeError::Overflow));
    let wrong = TypeError::WrongType { found: Some(Kind::Counter), asked: Kind::Max };
    assert_eq!(replicas.write(0, Some(&Update::Max(1))), Err(wrong));
    let names = (0..=MOST_ENTRIES).map(|at| Bytes::from(at.to_string())).collect();
    assert_eq!(replicas.write(0, Some(&Update::Set(Document::Set(names)))), Err(TypeError::Full));
    assert_eq!(replicas.settled(), Some(counter(i64::MAX)));
}

#[test]
fn ids_count_against_the_limit_only_while_they_are_remembered() {
    let (mut replicas, ids) = (Replicas::new(1), MOST_ENTRIES as u64);
    (0..ids).for_each(|id| replicas.update(0, &tally(id, 1, 1)));
    replicas.wall = NOW.after(REPEATABLE);
    assert_eq!(replicas.write(0, Some(&tally(ids, 1, 1))), Err(TypeError::Full));
    replicas.wall = NOW.after(REMEMBERED);
    replicas.update(0, &tally(ids, 1, 1));
    assert_eq!(replicas.settled(), Some(counter(1001)));
}

#[test]
fn a_round_forgets_deleted_runs_unless_they_can_continue() {
    let mut replicas = Replicas::new(30);
    (0..30).for_each(|at| replicas.update(at, &add(100)));
    replicas.update(0, &tally(7, 1, 100));
    replicas.settled();
    for _ in 0..2 {
        replicas.write(0, None).expect("a removal");
    }
    replicas.update(1, &add(1));
    assert_eq!(replicas.settled(), Some(counter(1)));
    assert_eq!(deleted_runs(&replicas.rows[0]).count(), 31);
    for (wall, remembered) in [(NOW, 2), (NOW.after(REMEMBERED), 1)] {
        let mint = || Dot { actor: ActorId::new(99), counter: wall.as_millis() };
        let tidy = tidied(&replicas.rows[0], (None, wall), &BTreeSet::new(), mint);
        replicas.rows[0] = tidy.expect("some runs have ended");
        assert_eq!(replicas.settled(), Some(counter(1)));
        assert_eq!(deleted_runs(&replicas.rows[0]).count(), remembered);
    }
}
