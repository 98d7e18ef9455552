use std::time::Duration;

use bytes::Bytes;

use super::super::ScrubProgress;
use super::super::tests::{Disk, WAITER, mint, object, replica_with_cache};
use super::*;
use crate::object::context::Context;
use crate::object::{Ballot, ConflictRule, Content, Metadata, Sibling, Value};
use crate::protocol::collect::{CollectRound, DropCounts, MAX_CANDIDATES};
use crate::protocol::effect::Effects;
use crate::replica::Replica;
use crate::replica::garbage::{Agreement, Decision};
use crate::time::{Instant, Now, Stamp};
use crate::version::Dot;

const PARTITION: Partition = Partition::new(0);

fn value() -> Content {
    Content::Value(Value { bytes: Bytes::from_static(b"x"), metadata: Metadata::default() })
}

/// Builds a state with a superseded write from each actor in `superseded`, and a sibling from each in
/// `siblings`.
fn state(
    superseded: impl IntoIterator<Item = u64>,
    siblings: impl IntoIterator<Item = u64>,
    content: &Content,
) -> ObjectState {
    let mut state = ObjectState::default();
    let write = |state: &mut ObjectState, actor, seen: &Context| {
        let dot = Dot { actor: ActorId::new(actor), counter: 1 };
        let sibling = Sibling::new(dot, Stamp::default(), content.clone());
        state.write(ConflictRule::Siblings, seen, sibling);
    };
    for actor in superseded {
        let context = Context::from_state(&state);
        write(&mut state, actor, &context);
    }
    let context = Context::from_state(&state);
    siblings.into_iter().for_each(|actor| write(&mut state, actor, &context));
    state
}

fn tombstone(actor: u64) -> ObjectState {
    state([], [actor], &Content::Tombstone)
}

/// A replica with its disk and pending batches.
struct Fixture {
    replica: Replica,
    disk: Disk,
    out: Effects,
    wall: WallTime,
}

impl Fixture {
    fn new() -> Self {
        let (disk, out) = (Disk::default(), Effects::new());
        Self { replica: replica_with_cache(1, 1 << 20), disk, out, wall: WallTime::default() }
    }

    fn store(&mut self, name: &str, state: &ObjectState) {
        self.buffer(name, state);
        let ticket = self.disk.apply(&mut self.out).expect("one batch");
        self.replica.on_synced(ticket);
    }

    fn buffer(&mut self, name: &str, state: &ObjectState) {
        let (key, state) = (object("carts", name.as_bytes()), EncodedState::from_state(state));
        self.replica.merge(&key, &state, WAITER, &self.disk, &mut self.out).expect("merged");
    }

    fn scrub(&mut self) {
        let instant = Instant::default().after(Duration::from_hours(1));
        let (now, interval) = (Now { instant, wall: self.wall }, Duration::ZERO);
        while self.replica.scrub(now, interval, u64::MAX, &self.disk, &mut self.out)
            != Some(ScrubProgress::Finished(PARTITION))
        {}
    }

    fn search(&mut self) -> Candidates {
        self.replica.collector.start_pass(PARTITION, self.wall);
        self.replica.find_candidates(self.wall, PARTITION, &self.disk)
    }

    fn agree(&mut self, round: CollectRound, candidates: &[Candidate]) -> Option<Agreement> {
        self.replica.agree(self.wall, PARTITION, round, candidates, &self.disk, &mut self.out)
    }

    fn drop_collected(&mut self, candidates: &[Candidate]) -> DropCounts {
        let live = BTreeSet::new();
        let (wall, disk) = (self.wall, &self.disk);
        self.replica.drop_collected(
            wall,
            Decision { partition: PARTITION, is_leader: true, candidates, live: &live },
            disk,
            &mut self.out,
        )
    }
}

fn candidate(name: &str, state: &ObjectState) -> Candidate {
    let key = object("carts", name.as_bytes());
    Candidate {
        token: key.token(),
        sum: TreeSum::for_object(&key, EncodedState::from_state(state).digest()),
    }
}

fn expiring(actor: u64, millis: u64) -> ObjectState {
    let expires_at = Some(WallTime::from_millis(millis));
    let metadata = Metadata { expires_at, ..Metadata::default() };
    let content = Content::Value(Value { bytes: Bytes::from_static(b"x"), metadata });
    state([], [actor], &content)
}

/// An expired value is collected like a tombstone, but a replica never drops a value that is still live
/// according to its own clock.
#[test]
fn value_is_collected_only_after_expiry() {
    let mut fixture = Fixture::new();
    let (early, late) = (expiring(3, 1000), expiring(4, 2000));
    let mut with_live_sibling = expiring(5, 1000);
    with_live_sibling = with_live_sibling.merge(state([], [6], &value()));
    for (name, state) in [("early", &early), ("late", &late), ("beside", &with_live_sibling)] {
        fixture.store(name, state);
    }
    fixture.scrub();
    assert_eq!(fixture.search().items, [], "nothing has expired");
    fixture.wall = WallTime::from_millis(1000);
    fixture.scrub();
    let tombstones = fixture.replica.trees.scrub_stats(PARTITION).tombstones;
    assert_eq!(tombstones, 0, "an expired value counts once it is stripped");
    let candidates = [candidate("early", &early)];
    assert_eq!(fixture.search().items, candidates, "a live sibling keeps the object");

    let agreement = fixture.agree(CollectRound(1), &candidates).expect("the replica agrees");
    assert_eq!(agreement.matches, [true]);
    fixture.wall = WallTime::from_millis(999);
    assert_eq!(
        fixture.drop_collected(&candidates),
        DropCounts::default(),
        "a clock that is behind"
    );
    fixture.wall = WallTime::from_millis(1000);
    assert_eq!(fixture.drop_collected(&candidates), DropCounts { tombstones: 1, pruned: 0 });
    fixture.scrub();
    assert_eq!(fixture.search().items, [], "it is gone");
    let Fixture { mut replica, mut disk, mut out, .. } = fixture;
    let ticket = disk.apply(&mut out).expect("it was dropped");
    replica.on_synced(ticket);
    assert_eq!(
        replica.read(&object("carts", b"early"), &disk, &mut out),
        Ok(None),
        "deleted on disk"
    );
}

#[test]
fn dead_and_prunable_objects_are_candidates() {
    let long = PRUNE_THRESHOLD as u64 + 1;
    let mut fixture = Fixture::new();
    let (dead, prunable) = (tombstone(1), state(1..long, [50, 51], &value()));
    fixture.store("dead", &dead);
    fixture.store("prunable", &prunable);
    fixture.store("not long", &state(2..long, [50], &value()));
    fixture.store("all siblings", &state([], 1..=long, &value()));
    fixture.scrub();
    let candidates = fixture.search();
    let mut expected = [candidate("dead", &dead), candidate("prunable", &prunable)];
    expected.sort_by_key(|candidate| candidate.token);
    assert_eq!(candidates.items, expected);
    assert_eq!(fixture.replica.collector.marks().active_passes().count(), 0);
}

/// The local actor's entry must stay in the vector, or its next dot would not be fresh.
#[test]
fn sibling_and_local_actor_entries_are_not_pruned() {
    let mut fixture = Fixture::new();
    let others = state([], 1..=PRUNE_THRESHOLD as u64, &value());
    fixture.store("mine", &others);
    let minted = mint(&mut fixture.replica, &mut fixture.disk, &object("carts", b"mine"), "x");
    let mut local = minted.encoded.decode().expect("a state");
    let tombstone = Sibling { content: Content::Tombstone, ..local.siblings()[0].clone() };
    // Supersede the locally minted sibling with a write from another actor.
    let dot = Dot { actor: ActorId::new(1), counter: 2 };
    let seen = Context { dots: Vec::from_iter(minted.dot), ..Context::default() };
    local.write(ConflictRule::Siblings, &seen, Sibling { dot, content: value(), ..tombstone });
    assert_eq!(local.vector().len(), PRUNE_THRESHOLD + 1);
    fixture.store("mine", &local);
    fixture.scrub();
    assert_eq!(fixture.search().items, []);
}

#[test]
fn search_reads_only_marked_rows_once() {
    let mut fixture = Fixture::new();
    fixture.store("value", &state(2..=PRUNE_THRESHOLD as u64, [1], &value()));
    fixture.scrub();
    assert_eq!(fixture.search().bytes, 0, "no vector exceeds the threshold");

    let long = state([], 1..=PRUNE_THRESHOLD as u64 + 1, &value());
    fixture.store("all siblings", &long);
    assert_eq!(fixture.search().bytes, long.encode().len() as u64);
    assert_eq!(fixture.search().bytes, 0, "until the next scrub");
    fixture.scrub();
    assert!(fixture.search().bytes > 0);

    fixture.store("dead", &tombstone(1));
    assert_eq!(fixture.replica.trees.garbage_count(PARTITION), 1);
    let candidates = fixture.search().items;
    assert_eq!(candidates, [candidate("dead", &tombstone(1))], "without a scrub");
    assert_eq!(fixture.search().items, []);
    fixture.replica.collector.retry_candidates(&[candidates[0].token], fixture.wall);
    assert_eq!(fixture.search().items, candidates, "after a round that has failed");
    fixture.drop_collected(&candidates);
    assert_eq!(fixture.replica.trees.garbage_count(PARTITION), 0);
}

#[test]
fn search_resumes_after_candidate_limit() {
    let mut fixture = Fixture::new();
    let dead = tombstone(1);
    for number in 0..=MAX_CANDIDATES {
        fixture.buffer(&number.to_string(), &dead);
    }
    fixture.replica.collector.mark_partition(PARTITION, fixture.wall);
    let first = fixture.search();
    assert_eq!(first.items.len(), MAX_CANDIDATES);
    let second = fixture.search();
    assert_eq!(
        (second.items.len(), fixture.replica.collector.marks().active_passes().count()),
        (1, 0)
    );
    assert!(!first.items.contains(&second.items[0]));
}

/// All owners drop the agreed state, so agreeing to any other state would lose data.
#[test]
fn agrees_only_to_identical_durable_state() {
    let mut fixture = Fixture::new();
    let (dead, newer) = (tombstone(1), tombstone(2));
    fixture.store("same", &dead);
    fixture.store("newer here", &newer);
    fixture.buffer("not on disk", &dead);
    let names = ["same", "newer here", "not on disk", "unknown"];
    let candidates = names.map(|name| candidate(name, &dead));
    let agreement = fixture.agree(CollectRound(1), &candidates).expect("the replica agrees");
    assert_eq!(agreement.matches, [true, false, false, false]);
}

#[test]
fn agrees_only_to_later_rounds() {
    let mut fixture = Fixture::new();
    assert!(!fixture.replica.rounds.has_agreed(PARTITION, CollectRound(1)));
    assert!(fixture.agree(CollectRound(1), &[]).is_some());
    assert!(fixture.replica.rounds.has_agreed(PARTITION, CollectRound(1)));
    assert!(
        fixture.agree(CollectRound(1), &[]).is_none(),
        "the round is not above the current one"
    );
    fixture.replica.advance_round(PARTITION, CollectRound(2), &mut fixture.out);
    assert!(!fixture.replica.rounds.has_agreed(PARTITION, CollectRound(2)));
    assert!(fixture.agree(CollectRound(2), &[]).is_none());
}

/// Dropped tombstones may have been minted locally, so the actor id must be retired (safety rule 1). Pruning
/// never removes a locally minted dot.
#[test]
fn dropping_retires_actor_id_but_pruning_does_not() {
    let mut fixture = Fixture::new();
    mint(&mut fixture.replica, &mut fixture.disk, &object("carts", b"minted"), "x");
    let actor = fixture.replica.actor(PARTITION);
    assert!(actor.is_some());
    let (dead, prunable) = (tombstone(1), state(1..9, [50], &value()));
    for name in ["dead", "dead too", "stays"] {
        fixture.store(name, &dead);
    }
    fixture.store("prunable", &prunable);
    fixture.store("prunable too", &prunable);
    fixture.scrub();
    let pruned = ["prunable", "prunable too"].map(|name| candidate(name, &prunable));
    assert_eq!(fixture.drop_collected(&pruned), DropCounts { tombstones: 0, pruned: 2 });
    assert_eq!(fixture.replica.actor(PARTITION), actor);
    fixture.wall = WallTime::from_millis(9_000);
    let tombstones = ["dead", "dead too"].map(|name| candidate(name, &dead));
    assert_eq!(fixture.drop_collected(&tombstones), DropCounts { tombstones: 2, pruned: 0 });
    assert_eq!(fixture.replica.actor(PARTITION), None);
    let stats = fixture.replica.trees.scrub_stats(PARTITION);
    assert_eq!((stats.tombstones, stats.oldest_tombstone), (1, Some(fixture.wall)));
    fixture.drop_collected(&[candidate("stays", &dead)]);
    let stats = fixture.replica.trees.scrub_stats(PARTITION);
    assert_eq!((stats.tombstones, stats.oldest_tombstone), (0, None));
}

#[test]
fn strong_tombstone_is_dropped_when_old_and_unfenced() {
    let wall = WallTime::from_millis(1 << 40);
    let ballot = Ballot { round: 9, draw: 1 };
    let old = StrongState { ballot, version: 12, ..StrongState::default() };
    let recent = StrongState { written_at: wall, ..old.clone() };
    let fenced = StrongState { fence: 3, ..old.clone() };
    for (state, is_dropped) in [(old, true), (recent, false), (fenced, false)] {
        let mut candidates = Candidates::default();
        let encoded = EncodedState::from_bytes(state.encode());
        assert_eq!(candidates.may_drop_strong(&encoded, wall), is_dropped, "{state:?}");
        // Future versions must exceed the dropped one.
        assert_eq!(candidates.max_version, if is_dropped { 12 } else { 0 });
    }
}
