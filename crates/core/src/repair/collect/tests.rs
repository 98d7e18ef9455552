//! Whole owners that collect together: which data is dropped, which is not, and which messages are refused.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use crate::encoded::EncodedState;
use crate::identity::{ActorId, NodeId};
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, ObjectState, Sibling};
use crate::protocol::collect::{CollectAnswer, CollectAsk, CollectRound};
use crate::protocol::message::{AckStage, ExchangeAsk, ReplicateRefusal, RequestId, ShardMessage};
use crate::protocol::store::Batch;
use crate::protocol::store::disk::Disk;
use crate::repair::exchange::tests::world::{Weather, World, node, object, written};
use crate::replica::Rounds;
use crate::ring::RingVersion;
use crate::shard::StoreStanding;
use crate::time::Stamp;
use crate::token::Partition;
use crate::version::Dot;

/// Long enough for the first round, including some retries.
const ROUND: Duration = Duration::from_secs(50);

/// The state `before` after a delete that covers all of it.
fn deleted(mut before: ObjectState, actor: u64) -> ObjectState {
    let seen = Context::of(&before);
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let tombstone = Sibling { dot, stamp: Stamp::default(), content: Content::Tombstone };
    before.write(ConflictRule::Siblings, &seen, tombstone);
    before
}

/// Above what a node adopts that has lost its store.
const LATER: CollectRound = CollectRound(1 << 42);

fn value() -> ObjectState {
    written(1, Bytes::from_static(b"old"))
}

fn tombstone() -> EncodedState {
    EncodedState::of(&deleted(value(), 2))
}

fn three_with(state: &EncodedState, seed: u64) -> World {
    owners_with(3, state, seed)
}

fn owners_with(count: u64, state: &EncodedState, seed: u64) -> World {
    let mut world = World::new(count, seed);
    for owner in (1..=count).map(node) {
        world.store(owner, &object("k"), state);
    }
    world.start();
    world
}

/// Sends a node the state of `k` as it was read at `round`, and returns its immediate answer.
fn offer(
    world: &mut World,
    at: NodeId,
    state: &EncodedState,
    round: CollectRound,
) -> Option<Result<AckStage, ReplicateRefusal>> {
    world.offer(at, ("k", state), round)
}

#[test]
fn a_tombstone_that_all_owners_hold_is_dropped_by_all() {
    let mut world = three_with(&tombstone(), 1);
    world.pass(ROUND);
    for owner in (1..=3).map(node) {
        assert!(world.objects(owner).is_empty(), "at {owner}");
    }
}

#[test]
fn a_node_that_is_alone_needs_nobody_to_drop_a_tombstone() {
    let mut world = owners_with(1, &tombstone(), 9);
    world.pass(ROUND);
    assert!(world.objects(node(1)).is_empty());
}

/// Age alone is never a reason to collect.
#[test]
fn doomstones_a_tombstone_stays_while_an_owner_is_away() {
    let mut world = three_with(&tombstone(), 2);
    world.cut(node(3));
    world.pass(Duration::from_hours(1));
    assert_eq!(world.objects(node(1)).len(), 1);
    assert_eq!(world.objects(node(2)).len(), 1);
    world.restart(node(3), StoreStanding::Kept);
    world.pass(ROUND);
    assert!(world.objects(node(1)).is_empty() && world.objects(node(3)).is_empty());
}

#[test]
fn a_frame_from_before_a_collection_is_refused_and_brings_nothing_back() {
    let mut world = three_with(&tombstone(), 3);
    let old = EncodedState::of(&value());
    assert_eq!(offer(&mut world, node(2), &old, CollectRound(0)), Some(Ok(AckStage::Durable)));
    world.pass(ROUND);
    let refused = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(offer(&mut world, node(2), &old, CollectRound(0)), refused);
    assert!(world.objects(node(2)).is_empty());
    world.restart(node(2), StoreStanding::Kept);
    assert_eq!(offer(&mut world, node(2), &old, CollectRound(0)), refused, "the round is durable");
}

#[test]
fn a_node_that_lost_its_store_takes_no_state_before_it_knows_the_round() {
    let mut world = three_with(&tombstone(), 4);
    world.pass(ROUND);
    let old = EncodedState::of(&value());
    world.restart(node(2), StoreStanding::Lost);
    let refused = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(offer(&mut world, node(2), &old, CollectRound(0)), refused, "it knows no round yet");
    world.pass(Duration::from_secs(5));
    assert_eq!(
        offer(&mut world, node(2), &old, CollectRound(0)),
        refused,
        "it knows the others' round"
    );
    let taken = offer(&mut world, node(2), &old, LATER);
    assert_eq!(taken, Some(Ok(AckStage::Received)), "and takes what was read at a later one");
}

#[test]
fn a_node_that_crashes_right_after_it_lost_its_store_still_knows_that_it_knows_no_round() {
    let mut world = three_with(&tombstone(), 8);
    world.pass(ROUND);
    world.restart(node(2), StoreStanding::Lost);
    // The node dies before any of its writes is on disk. Its new store is found as it was left.
    world.restart(node(2), StoreStanding::Kept);
    let old = EncodedState::of(&value());
    let refused = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(offer(&mut world, node(2), &old, CollectRound(0)), refused);
}

/// Otherwise a shard that learns late of a round that another shard has long left would write it back.
#[test]
fn a_shard_reads_the_rounds_of_its_own_partitions_only() {
    let (mut disk, mut batch) = (Disk::default(), Batch::new());
    Rounds::mark_unknown(&mut batch, [Partition::new(4), Partition::new(5)]);
    disk.write_now(batch);
    let mut rounds = Rounds::default();
    rounds.load(|partition| partition.get() % 2 == 1, &disk).expect("readable");
    assert_eq!(rounds.unknown().collect::<Vec<_>>(), [Partition::new(5)]);
}

/// Only the first owner of a partition runs its rounds.
#[test]
fn nobody_agrees_to_the_round_of_one_who_runs_none() {
    let mut world = three_with(&tombstone(), 9);
    let ask = ShardMessage::Collect {
        request: RequestId::new(0, 902),
        ring: RingVersion(2),
        partition: Partition::new(0),
        round: CollectRound(9),
        ask: CollectAsk::Agree(Vec::new()),
    };
    let said = world.tell(node(3), node(2), ask);
    let answered = said.into_iter().find_map(|said| match said {
        ShardMessage::Collected { round, answer, .. } => Some((round, answer)),
        _ => None,
    });
    assert_eq!(answered, Some((CollectRound(0), CollectAnswer::Declined)));
}

/// Otherwise an owner at a later round, with an object set aside, could never heal that object.
#[test]
fn an_owner_that_is_asked_by_one_at_a_later_round_rises_and_answers_at_that() {
    let mut world = three_with(&tombstone(), 7);
    let ask = ShardMessage::Exchange {
        request: RequestId::new(0, 901),
        ring: RingVersion(2),
        partition: Partition::new(0),
        round: CollectRound(9),
        ask: ExchangeAsk::States(vec![object("k").token()]),
    };
    let said = world.tell(node(3), node(2), ask);
    let answered = said.into_iter().find_map(|said| match said {
        ShardMessage::ExchangeAnswered { round, .. } => Some(round),
        _ => None,
    });
    assert_eq!(answered, Some(CollectRound(9)));
    let refused = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(offer(&mut world, node(2), &tombstone(), CollectRound(8)), refused);
}

/// If no owner knows the round any more, there is nothing left that the round would have to keep out.
#[test]
fn owners_that_have_all_lost_their_stores_take_states_again() {
    let mut world = three_with(&tombstone(), 6);
    (1..=3).map(node).for_each(|owner| world.restart(owner, StoreStanding::Lost));
    world.pass(Duration::from_secs(5));
    let new = EncodedState::of(&value());
    assert_eq!(offer(&mut world, node(2), &new, LATER), Some(Ok(AckStage::Received)));
}

#[test]
fn entries_of_retired_ids_are_pruned_alike_everywhere() {
    let mut state = value();
    for actor in 10..20 {
        let seen = Context::of(&state);
        let dot = Dot { actor: ActorId::new(actor), counter: 3 };
        let content = written(1, Bytes::from_static(b"new")).siblings()[0].content.clone();
        state.write(
            ConflictRule::Siblings,
            &seen,
            Sibling { dot, stamp: Stamp::default(), content },
        );
    }
    assert_eq!(state.vector().len(), 11);
    let mut world = three_with(&EncodedState::of(&state), 5);
    world.pass(ROUND);
    let kept = world.objects(node(1));
    let bytes = kept.values().next().expect("the value stays").clone();
    let pruned = EncodedState::from_bytes(bytes).decode().expect("a state");
    assert_eq!(pruned.vector().entries(), [(ActorId::new(19), 3)]);
    assert_eq!(pruned.siblings(), state.siblings());
    assert!(world.objects(node(2)) == kept && world.objects(node(3)) == kept);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whichever nodes have the value or its delete, whatever is lost or repeated, and whichever nodes are
    /// killed: in the end no node has the value, and all are equal.
    #[test]
    fn what_was_deleted_does_not_come_back(
        held in prop::array::uniform3(0_u8..3),
        seed in any::<u64>(),
        lost in 0_u32..15,
        killed in 1_u64..=3,
        wiped in any::<bool>(),
        turns in 0_usize..400,
    ) {
        // If a fault destroyed the only copy of the delete, there would be nothing to guarantee.
        let deleted_at = |owner: u64| held[owner as usize - 1] == 2;
        prop_assume!((1..=3).any(|owner| deleted_at(owner) && !(wiped && owner == killed)));
        let mut world = World::new(3, seed);
        for (owner, held) in (1..=3).map(node).zip(held) {
            match held {
                0 => {}
                1 => world.store(owner, &object("k"), &EncodedState::of(&value())),
                _ => world.store(owner, &object("k"), &tombstone()),
            }
        }
        world.weather = Weather { lost, twice: 20 };
        world.start();
        world.pass(Duration::from_secs(20));
        (0..turns).for_each(|_| world.turn());
        let readable = if wiped { StoreStanding::Lost } else { StoreStanding::Kept };
        world.restart(node(killed), readable);
        world.pass(Duration::from_mins(1));
        world.weather = Weather::default();
        world.pass(Duration::from_mins(5));
        let (first, deleted) = (world.objects(node(1)), tombstone());
        for record in first.values() {
            prop_assert_eq!(record, deleted.as_bytes(), "the value came back");
        }
        for owner in [node(2), node(3)] {
            prop_assert_eq!(&world.objects(owner), &first);
        }
    }
}
