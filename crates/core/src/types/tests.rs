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
    dot_counter: u64,
    /// The head's floor and stamp, as seen by the next update.
    head_stamps: (Stamp, Stamp),
    wall: WallTime,
}

impl Replicas {
    fn new(count: usize) -> Self {
        Self {
            rows: vec![ObjectState::default(); count],
            dot_counter: 0,
            head_stamps: (Stamp::default(), Stamp::at(NOW)),
            wall: NOW,
        }
    }

    /// Updates the row at one replica. None removes the member.
    fn write(&mut self, replica: usize, update: Option<&Update>) -> Result<(), TypeError> {
        let head_stamps = Some(self.head_stamps);
        let mut change = Change { seen: Some(Seen::default()), head_stamps, ..Change::default() };
        match update {
            Some(update) => change.push(None, update),
            None => change.edits.push(Edit::Clear(None)),
        }
        assert_eq!(Change::decode(change.encode()).as_ref(), Ok(&change));
        let mut row = self.rows[replica].clone();
        let mut next_dot = || {
            self.dot_counter += 1;
            Dot { actor: ActorId::new(replica as u64 + 1), counter: self.dot_counter }
        };
        let stamp = Stamp::mint(self.wall, [row.newest_stamp()]).next();
        row.begin_typed_write(ConflictRule::Siblings, next_dot());
        let minter = Minter { next_dot: &mut next_dot, stamp, wall: self.wall, is_fallback: false };
        change.apply(&mut row, minter)?;
        self.rows[replica] = row;
        Ok(())
    }

    fn update(&mut self, replica: usize, update: &Update) {
        self.write(replica, Some(update)).expect("the update fits the type");
    }

    fn send(&mut self, from: usize, to: usize) {
        self.rows[to] = self.rows[to].clone().merge(self.rows[from].clone());
    }

    /// Merges all replicas and returns the resulting value.
    fn converge(&mut self) -> Option<Document> {
        let merged_state = self.rows.iter().cloned().reduce(ObjectState::merge).expect("a replica");
        self.rows.fill(merged_state);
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

/// Updates at three replicas, each followed by a merge between two random replicas.
fn history<T: std::fmt::Debug>(
    update: impl Strategy<Value = T>,
) -> impl Strategy<Value = Vec<(usize, T, usize, usize)>> {
    prop::collection::vec((0..3_usize, update, 0..3_usize, 0..3_usize), 1..16)
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(history in history(any_update())) {
        let mut replicas = Replicas::new(3);
        for (replica, update, from, to) in history {
            let _ = replicas.write(replica, update.as_ref());
            replicas.send(from, to);
        }
        let merge = |a: &ObjectState, b: &ObjectState| a.clone().merge(b.clone());
        let [a, b, c] = &replicas.rows[..] else { unreachable!() };
        prop_assert_eq!(merge(a, b).encode(), merge(b, a).encode());
        prop_assert_eq!(merge(&merge(a, b), c).encode(), merge(a, &merge(b, c)).encode());
        prop_assert_eq!(&merge(a, a), a);
        let merged_state = merge(&merge(a, b), c);
        prop_assert_eq!(ObjectState::decode(&merged_state.encode()), Ok(merged_state));
    }

    #[test]
    fn sequential_updates_match_model(history in history(any_update())) {
        let (mut replicas, mut model) = (Replicas::new(3), None);
        for (replica, update, ..) in history {
            // Skip invalid updates, which the coordinator refuses before they reach a row.
            let Ok(expected) = update.as_ref().map_or(Ok(None), |update| update.apply(model.clone())) else { continue };
            prop_assert_eq!(replicas.write(replica, update.as_ref()), Ok(()));
            model = expected;
            prop_assert_eq!(&replicas.converge(), &model);
        }
    }

    #[test]
    fn counter_converges_to_sum_of_increments(history in history(-99..99_i64)) {
        let mut replicas = Replicas::new(3);
        for (replica, number, from, to) in &history {
            replicas.update(*replica, &add(*number));
            replicas.send(*from, *to);
        }
        prop_assert_eq!(replicas.converge(), Some(counter(history.iter().map(|step| step.1).sum())));
        prop_assert!(replicas.rows[0].entries().len() <= 3, "one entry for each actor");
    }

    #[test]
    fn tally_is_idempotent_across_replicas(history in history(1..9_u8)) {
        let mut replicas = Replicas::new(3);
        for (replica, sequence, from, to) in &history {
            replicas.update(*replica, &tally(7, u64::from(*sequence), i64::from(*sequence) * 10));
            replicas.send(*from, *to);
        }
        let last = history.iter().map(|step| i64::from(step.1)).max().unwrap_or_default();
        prop_assert_eq!(replicas.converge(), Some(counter(last * 10)));
    }
}

#[test]
fn insert_wins_over_concurrent_remove() {
    let mut replicas = Replicas::new(2);
    replicas.update(0, &member("kept", true));
    replicas.update(0, &member("gone", true));
    replicas.converge();
    replicas.update(0, &member("kept", true));
    replicas.update(1, &member("kept", false));
    replicas.update(1, &member("gone", false));
    assert_eq!(replicas.converge(), Some(Document::Set(BTreeSet::from(["kept".into()]))));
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
        assert_eq!(replicas.converge(), Some(merged));
    }
}

#[test]
fn reset_removes_only_observed_increments() {
    let mut replicas = Replicas::new(2);
    replicas.update(0, &add(100));
    replicas.converge();
    replicas.write(1, None).expect("a removal");
    replicas.update(0, &add(1));
    assert_eq!(replicas.converge(), Some(counter(1)));
}

#[test]
fn late_pre_delete_update_preserves_later_updates() {
    let text = Document::Register("text".into());
    for (update, value) in [(add(1), counter(2)), (Update::Set(text.clone()), text)] {
        let mut replicas = Replicas::new(1);
        let (old_stamps, floor) = (replicas.head_stamps, Stamp::at(NOW));
        for head_stamps in [(floor, floor.next()), old_stamps] {
            replicas.head_stamps = head_stamps;
            replicas.update(0, &update);
        }
        assert_eq!(member_value(&replicas.rows[0], floor), Some(value));
    }
}

#[test]
fn tally_retried_after_reset_stays_deleted() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &tally(7, 1, 5));
    replicas.write(0, None).expect("a removal");
    replicas.update(0, &tally(7, 1, 5));
    assert_eq!(replicas.converge(), None);
    replicas.update(0, &tally(7, 2, 8));
    assert_eq!(replicas.converge(), Some(counter(3)));
}

#[test]
fn ended_runs_fold_into_one_entry() {
    let mut replicas = Replicas::new(50);
    for replica in 0..50 {
        replicas.update(replica, &add(1));
        replicas.update(replica, &tally(replica as u64, 1, 100));
    }
    assert_eq!(replicas.converge(), Some(counter(5050)));
    let live_actors = BTreeSet::from([ActorId::new(1)]);
    let compact_at = |wall| {
        let mint = || Dot { actor: ActorId::new(1), counter: 1000 };
        compact_row(&replicas.rows[0], Some(Stamp::default()), wall, &live_actors, mint)
            .expect("ended runs")
    };
    assert_eq!(compact_at(NOW).entries().len(), 52, "clients may still repeat their increments");
    let compacted = compact_at(NOW.after(DEDUP_RETENTION));
    assert_eq!(compacted.entries().len(), 2, "the live actor's run, and the sum");
    // Merging with a replica that still has the runs must not resurrect them.
    replicas.rows[0] = compacted;
    assert_eq!(replicas.converge(), Some(counter(5050)));
}

#[test]
fn reset_removes_folded_sum_only_if_it_saw_runs() {
    for (reset_sees_runs, expected) in [(true, None), (false, Some(counter(2)))] {
        let mut replicas = Replicas::new(3);
        if !reset_sees_runs {
            // Give this reset higher stamps than the runs.
            (0..5).for_each(|_| replicas.update(2, &add(7)));
            replicas.write(2, None).expect("a removal");
        }
        replicas.update(0, &add(1));
        replicas.update(1, &add(1));
        replicas.converge();
        let mint = || Dot { actor: ActorId::new(9), counter: 1 };
        let folded =
            compact_row(&replicas.rows[0], Some(Stamp::default()), NOW, &BTreeSet::new(), mint);
        replicas.rows[0] = folded.expect("two runs have ended");
        if reset_sees_runs {
            replicas.write(2, None).expect("a removal");
        }
        assert_eq!(replicas.converge(), expected);
    }
}

#[test]
fn increment_concurrent_with_map_delete_resurrects_nothing() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &add(100));
    let floor = replicas.head_stamps.1;
    replicas.head_stamps.1 = floor.next();
    replicas.update(0, &add(1));
    assert_eq!(member_value(&replicas.rows[0], floor), None);
}

#[test]
fn row_rejects_overflow_wrong_type_and_excess_entries() {
    let mut replicas = Replicas::new(1);
    replicas.update(0, &add(i64::MAX));
    assert_eq!(replicas.write(0, Some(&add(1))), Err(TypeError::Overflow));
    let wrong_type = TypeError::WrongType { found: Some(Kind::Counter), asked: Kind::Max };
    assert_eq!(replicas.write(0, Some(&Update::Max(1))), Err(wrong_type));
    let names = (0..=MAX_ENTRIES).map(|index| Bytes::from(index.to_string())).collect();
    assert_eq!(replicas.write(0, Some(&Update::Set(Document::Set(names)))), Err(TypeError::Full));
    assert_eq!(replicas.converge(), Some(counter(i64::MAX)));
}

#[test]
fn nested_counters_count_towards_limit() {
    let increment = |names: std::ops::Range<usize>| {
        Update::Fields(names.map(|name| (name.to_string().into(), Some(add(1)))).collect())
    };
    let mut replicas = Replicas::new(1);
    replicas.update(0, &increment(0..MAX_ENTRIES));
    assert_eq!(
        replicas.write(0, Some(&increment(MAX_ENTRIES..MAX_ENTRIES + 1))),
        Err(TypeError::Full)
    );
    replicas.update(0, &increment(0..1));
}

#[test]
fn expired_client_ids_do_not_count_towards_limit() {
    let (mut replicas, ids) = (Replicas::new(1), MAX_ENTRIES as u64);
    (0..ids).for_each(|id| replicas.update(0, &tally(id, 1, 1)));
    replicas.wall = NOW.after(RETRY_WINDOW);
    assert_eq!(replicas.write(0, Some(&tally(ids, 1, 1))), Err(TypeError::Full));
    replicas.wall = NOW.after(DEDUP_RETENTION);
    replicas.update(0, &tally(ids, 1, 1));
    assert_eq!(replicas.converge(), Some(counter(1001)));
}

#[test]
fn compaction_drops_deleted_runs_that_cannot_continue() {
    let mut replicas = Replicas::new(30);
    (0..30).for_each(|replica| replicas.update(replica, &add(100)));
    replicas.update(0, &tally(7, 1, 100));
    replicas.converge();
    for _ in 0..2 {
        replicas.write(0, None).expect("a removal");
    }
    replicas.update(1, &add(1));
    assert_eq!(replicas.converge(), Some(counter(1)));
    assert_eq!(deleted_runs(&replicas.rows[0]).count(), 31);
    for (wall, expected_runs) in [(NOW, 2), (NOW.after(DEDUP_RETENTION), 1)] {
        let mint = || Dot { actor: ActorId::new(99), counter: wall.as_millis() };
        let compacted = compact_row(&replicas.rows[0], None, wall, &BTreeSet::new(), mint);
        replicas.rows[0] = compacted.expect("some runs have ended");
        assert_eq!(replicas.converge(), Some(counter(1)));
        assert_eq!(deleted_runs(&replicas.rows[0]).count(), expected_runs);
    }
}
