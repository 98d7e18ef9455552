use std::time::Duration;

use bytes::Bytes;

use super::super::Scrubbed;
use super::super::tests::{Disk, WAITER, mint, object, replica_with_cache};
use super::*;
use crate::object::context::Context;
use crate::object::{Ballot, ConflictRule, Content, Metadata, Sibling, Value};
use crate::protocol::collect::MAX_CANDIDATES;
use crate::time::{Instant, Now, Stamp};
use crate::version::Dot;

const WHOLE: Partition = Partition::new(0);

fn value() -> Content {
    Content::Value(Value { bytes: Bytes::from_static(b"x"), metadata: Metadata::default() })
}

/// A state that has seen all writes in `gone`, and has a sibling for each one in `siblings`.
fn state(
    gone: impl IntoIterator<Item = u64>,
    siblings: impl IntoIterator<Item = u64>,
    content: &Content,
) -> ObjectState {
    let mut state = ObjectState::default();
    let write = |state: &mut ObjectState, actor, seen: &Context| {
        let dot = Dot { actor: ActorId::new(actor), counter: 1 };
        let new = Sibling { dot, stamp: Stamp::default(), content: content.clone() };
        state.write(ConflictRule::Siblings, seen, new);
    };
    for actor in gone {
        let all = Context::of(&state);
        write(&mut state, actor, &all);
    }
    let all = Context::of(&state);
    siblings.into_iter().for_each(|actor| write(&mut state, actor, &all));
    state
}

fn tombstone(actor: u64) -> ObjectState {
    state([], [actor], &Content::Tombstone)
}

/// A replica, its disk, and the batches that are not on it yet.
struct Held {
    replica: Replica,
    disk: Disk,
    out: Effects,
    wall: WallTime,
}

impl Held {
    fn new() -> Self {
        let (disk, out) = (Disk::default(), Effects::new());
        Self { replica: replica_with_cache(1, 1 << 20), disk, out, wall: WallTime::default() }
    }

    fn store(&mut self, name: &str, state: &ObjectState) {
        self.buffer(name, state);
        let ticket = self.disk.carry_out(&mut self.out).expect("one batch");
        self.replica.synced(ticket);
    }

    fn buffer(&mut self, name: &str, state: &ObjectState) {
        let (key, state) = (object("carts", name.as_bytes()), EncodedState::of(state));
        self.replica.merge(&key, &state, WAITER, &self.disk, &mut self.out).expect("merged");
    }

    fn scrub(&mut self) {
        let instant = Instant::default().after(Duration::from_hours(1));
        let (now, interval) = (Now { instant, wall: self.wall }, Duration::ZERO);
        while self.replica.scrub(now, interval, u64::MAX, &self.disk, &mut self.out)
            != Some(Scrubbed::Finished(WHOLE))
        {}
    }

    fn search(&mut self) -> Candidates {
        self.replica.begin_pass(Chore::Collect, WHOLE, self.wall);
        self.replica.candidates(self.wall, WHOLE, &self.disk)
    }

    fn agree(&mut self, round: CollectRound, candidates: &[Candidate]) -> Option<Agreement> {
        self.replica.agree(self.wall, (WHOLE, round), candidates, &self.disk, &mut self.out)
    }

    fn drop_collected(&mut self, candidates: &[Candidate]) -> Dropped {
        let live = BTreeSet::new();
        let (wall, disk) = (self.wall, &self.disk);
        self.replica.drop_collected(wall, (WHOLE, true), candidates, &live, disk, &mut self.out)
    }
}

fn candidate(name: &str, state: &ObjectState) -> Candidate {
    let key = object("carts", name.as_bytes());
    Candidate { token: key.token(), sum: TreeSum::of(&key, EncodedState::of(state).digest()) }
}

fn expiring(actor: u64, millis: u64) -> ObjectState {
    let expires_at = Some(WallTime::from_millis(millis));
    let metadata = Metadata { expires_at, ..Metadata::default() };
    let content = Content::Value(Value { bytes: Bytes::from_static(b"x"), metadata });
    state([], [actor], &content)
}

/// Each replica decides by its own clock. A value that has not expired here is not dropped here, whatever
/// others think. An expired one is collected like a tombstone.
#[test]
fn an_expired_value_is_collected_like_a_tombstone_and_not_before() {
    let mut held = Held::new();
    let (early, late) = (expiring(3, 1000), expiring(4, 2000));
    let mut beside = expiring(5, 1000);
    beside = beside.merge(state([], [6], &value()));
    for (name, state) in [("early", &early), ("late", &late), ("beside", &beside)] {
        held.store(name, state);
    }
    held.scrub();
    assert_eq!(held.search().found, [], "nothing has expired");
    held.wall = WallTime::from_millis(1000);
    held.scrub();
    assert_eq!(held.replica.found(WHOLE).tombstones, 1);
    let candidates = [candidate("early", &early)];
    assert_eq!(held.search().found, candidates, "a living value beside it keeps an object");

    let agreed = held.agree(CollectRound(1), &candidates).expect("it can tell");
    assert_eq!(agreed.same, [true]);
    held.wall = WallTime::from_millis(999);
    assert_eq!(held.drop_collected(&candidates), Dropped::default(), "a clock that is behind");
    held.wall = WallTime::from_millis(1000);
    assert_eq!(held.drop_collected(&candidates), Dropped { tombstones: 1, pruned: 0 });
    held.scrub();
    assert_eq!(held.search().found, [], "it is gone");
    let Held { mut replica, mut disk, mut out, .. } = held;
    let ticket = disk.carry_out(&mut out).expect("it was dropped");
    replica.synced(ticket);
    assert_eq!(replica.read(&object("carts", b"early"), &disk, &mut out), Ok(None), "for good");
}

#[test]
fn what_is_dead_and_what_can_be_pruned_of_a_long_vector_may_be_collected() {
    let long = LONG_VECTOR as u64 + 1;
    let mut held = Held::new();
    let (dead, prunable) = (tombstone(1), state(1..long, [50, 51], &value()));
    held.store("dead", &dead);
    held.store("prunable", &prunable);
    held.store("not long", &state(2..long, [50], &value()));
    held.store("all siblings", &state([], 1..=long, &value()));
    held.scrub();
    let found = held.search();
    let mut expected = [candidate("dead", &dead), candidate("prunable", &prunable)];
    expected.sort_by_key(|candidate| candidate.token);
    assert_eq!(found.found, expected);
    assert_eq!(held.replica.passes(Chore::Collect).count(), 0);
}

/// The entry of the actor id that mints here must stay in the vector. Without it, the next dot would not be
/// fresh.
#[test]
fn a_vector_of_siblings_and_the_id_that_mints_here_is_left_alone() {
    let mut held = Held::new();
    let others = state([], 1..=LONG_VECTOR as u64, &value());
    held.store("mine", &others);
    let minted = mint(&mut held.replica, &mut held.disk, &object("carts", b"mine"), "x");
    let mut mine = minted.encoded.decode().expect("a state");
    let tombstone = Sibling { content: Content::Tombstone, ..mine.siblings()[0].clone() };
    // A sibling of another actor replaces the one that was minted here.
    let dot = Dot { actor: ActorId::new(1), counter: 2 };
    let seen = Context { dots: vec![minted.dot], ..Context::default() };
    mine.write(ConflictRule::Siblings, &seen, Sibling { dot, content: value(), ..tombstone });
    assert_eq!(mine.vector().len(), LONG_VECTOR + 1);
    held.store("mine", &mine);
    held.scrub();
    assert_eq!(held.search().found, []);
}

#[test]
fn a_search_reads_only_where_a_write_or_a_scrub_has_left_a_mark_and_once() {
    let mut held = Held::new();
    held.store("value", &state(2..=LONG_VECTOR as u64, [1], &value()));
    held.scrub();
    assert_eq!(held.search().bytes, 0, "its longest vector is not long");

    let long = state([], 1..=LONG_VECTOR as u64 + 1, &value());
    held.store("all siblings", &long);
    assert_eq!(held.search().bytes, long.encode().len() as u64);
    assert_eq!(held.search().bytes, 0, "until the next scrub");
    held.scrub();
    assert!(held.search().bytes > 0);

    held.store("dead", &tombstone(1));
    assert_eq!(held.replica.garbage(WHOLE), 1);
    let found = held.search().found;
    assert_eq!(found, [candidate("dead", &tombstone(1))], "without a scrub");
    assert_eq!(held.search().found, []);
    held.replica.retry_candidates(&[found[0].token], held.wall);
    assert_eq!(held.search().found, found, "after a round that has failed");
    held.drop_collected(&found);
    assert_eq!(held.replica.garbage(WHOLE), 0);
}

#[test]
fn a_round_takes_so_many_candidates_and_the_next_goes_on_after_them() {
    let mut held = Held::new();
    let dead = tombstone(1);
    for number in 0..=MAX_CANDIDATES {
        held.buffer(&number.to_string(), &dead);
    }
    held.replica.mark_partition(Chore::Collect, WHOLE, held.wall);
    let first = held.search();
    assert_eq!(first.found.len(), MAX_CANDIDATES);
    let second = held.search();
    assert_eq!((second.found.len(), held.replica.passes(Chore::Collect).count()), (1, 0));
    assert!(!first.found.contains(&second.found[0]));
}

/// Everybody drops what all agree on, so agreeing to any other state would lose it.
#[test]
fn only_the_very_state_that_is_here_on_disk_is_agreed_to() {
    let mut held = Held::new();
    let (dead, newer) = (tombstone(1), tombstone(2));
    held.store("same", &dead);
    held.store("newer here", &newer);
    held.buffer("not on disk", &dead);
    let names = ["same", "newer here", "not on disk", "unknown"];
    let candidates = names.map(|name| candidate(name, &dead));
    let agreement = held.agree(CollectRound(1), &candidates).expect("it can tell");
    assert_eq!(agreement.same, [true, false, false, false]);
}

#[test]
fn a_round_is_agreed_to_once_and_by_nobody_who_only_rose_to_it() {
    let mut held = Held::new();
    assert!(!held.replica.rounds.has_agreed(WHOLE, CollectRound(1)));
    assert!(held.agree(CollectRound(1), &[]).is_some());
    assert!(held.replica.rounds.has_agreed(WHOLE, CollectRound(1)));
    assert!(held.agree(CollectRound(1), &[]).is_none(), "it is not above the one that it is at");
    held.replica.advance_round(WHOLE, CollectRound(2), &mut held.out);
    assert!(!held.replica.rounds.has_agreed(WHOLE, CollectRound(2)));
    assert!(held.agree(CollectRound(2), &[]).is_none());
}

/// Rule 1: dropped tombstones may have been minted here, but a pruned vector has lost nothing of the kind.
#[test]
fn dropped_tombstones_are_counted_and_retire_the_id_and_pruning_does_not() {
    let mut held = Held::new();
    mint(&mut held.replica, &mut held.disk, &object("carts", b"minted"), "x");
    let actor = held.replica.actor(WHOLE);
    assert!(actor.is_some());
    let (dead, prunable) = (tombstone(1), state(1..9, [50], &value()));
    for name in ["dead", "dead too", "stays"] {
        held.store(name, &dead);
    }
    held.store("prunable", &prunable);
    held.store("prunable too", &prunable);
    held.scrub();
    let pruned = ["prunable", "prunable too"].map(|name| candidate(name, &prunable));
    assert_eq!(held.drop_collected(&pruned), Dropped { tombstones: 0, pruned: 2 });
    assert_eq!(held.replica.actor(WHOLE), actor);
    let gone = ["dead", "dead too"].map(|name| candidate(name, &dead));
    assert_eq!(held.drop_collected(&gone), Dropped { tombstones: 2, pruned: 0 });
    assert_eq!(held.replica.actor(WHOLE), None);
    let found = held.replica.found(WHOLE);
    assert_eq!((found.tombstones, found.oldest_tombstone), (1, Some(Stamp::default().wall())));
    held.drop_collected(&[candidate("stays", &dead)]);
    let found = held.replica.found(WHOLE);
    assert_eq!((found.tombstones, found.oldest_tombstone), (0, None));
}

#[test]
fn the_deletion_of_a_strong_key_goes_when_nobody_can_need_it_any_more() {
    let wall = WallTime::from_millis(1 << 40);
    let ballot = Ballot { round: 9, draw: 1 };
    let old = StrongState { ballot, version: 12, ..StrongState::default() };
    let young = StrongState { written: wall, ..old.clone() };
    let fenced = StrongState { fence: 3, ..old.clone() };
    for (state, is_dropped) in [(old, true), (young, false), (fenced, false)] {
        let mut candidates = Candidates::default();
        let encoded = EncodedState::from_bytes(state.encode());
        assert_eq!(candidates.may_drop_strong(&encoded, wall), is_dropped, "{state:?}");
        // The next versions must be higher.
        assert_eq!(candidates.highest, if is_dropped { 12 } else { 0 });
    }
}
