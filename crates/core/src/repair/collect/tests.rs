//! Tests collection across complete shards: which data is dropped or kept, and which messages are refused.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use crate::driver::Disk;
use crate::encoded::EncodedState;
use crate::identity::{ActorId, NodeId};
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, ObjectState, Sibling};
use crate::protocol::collect::{CollectRequest, CollectResponse, CollectRound};
use crate::protocol::message::{
    AckStage, ExchangeRequest, ReplicateRefusal, RequestId, ShardMessage,
};
use crate::protocol::store::Batch;
use crate::repair::exchange::tests::world::{NetworkFaults, World, node, object, state_with_write};
use crate::replica::Rounds;
use crate::ring::RingVersion;
use crate::shard::StoreCondition;
use crate::time::Stamp;
use crate::token::Partition;
use crate::version::Dot;

/// Long enough for the first round, including some retries.
const ROUND_DURATION: Duration = Duration::from_secs(50);

/// The state `before` after a delete that covers all of it.
fn deleted(mut before: ObjectState, actor: u64) -> ObjectState {
    let context = Context::from_state(&before);
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let tombstone = Sibling::new(dot, Stamp::default(), Content::Tombstone);
    before.write(ConflictRule::Siblings, &context, tombstone);
    before
}

/// Higher than the round that a node adopts after losing its store.
const HIGH_ROUND: CollectRound = CollectRound(1 << 42);

fn value() -> ObjectState {
    state_with_write(1, Bytes::from_static(b"old"))
}

fn tombstone() -> EncodedState {
    EncodedState::from_state(&deleted(value(), 2))
}

fn three_owners_with(state: &EncodedState, seed: u64) -> World {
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

/// Sends a node the state of `k` as read at `round`, and returns its immediate response.
fn replicate(
    world: &mut World,
    to: NodeId,
    state: &EncodedState,
    round: CollectRound,
) -> Option<Result<AckStage, ReplicateRefusal>> {
    world.replicate(to, "k", state, round)
}

#[test]
fn tombstone_on_all_owners_is_collected() {
    let mut world = three_owners_with(&tombstone(), 1);
    world.run_for(ROUND_DURATION);
    for owner in (1..=3).map(node) {
        assert!(world.objects(owner).is_empty(), "at {owner}");
    }
}

#[test]
fn single_node_collects_tombstone() {
    let mut world = owners_with(1, &tombstone(), 9);
    world.run_for(ROUND_DURATION);
    assert!(world.objects(node(1)).is_empty());
}

/// A tombstone is never collected based on age alone.
#[test]
fn tombstone_is_kept_while_owner_is_down() {
    let mut world = three_owners_with(&tombstone(), 2);
    world.disconnect(node(3));
    world.run_for(Duration::from_hours(1));
    assert_eq!(world.objects(node(1)).len(), 1);
    assert_eq!(world.objects(node(2)).len(), 1);
    world.restart(node(3), StoreCondition::Intact);
    world.run_for(ROUND_DURATION);
    assert!(world.objects(node(1)).is_empty() && world.objects(node(3)).is_empty());
}

#[test]
fn state_from_earlier_round_is_refused() {
    let mut world = three_owners_with(&tombstone(), 3);
    let old = EncodedState::from_state(&value());
    assert_eq!(replicate(&mut world, node(2), &old, CollectRound(0)), Some(Ok(AckStage::Durable)));
    world.run_for(ROUND_DURATION);
    let refusal = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(replicate(&mut world, node(2), &old, CollectRound(0)), refusal);
    assert!(world.objects(node(2)).is_empty());
    world.restart(node(2), StoreCondition::Intact);
    assert_eq!(
        replicate(&mut world, node(2), &old, CollectRound(0)),
        refusal,
        "the round is durable"
    );
}

#[test]
fn wiped_node_refuses_states_until_round_is_known() {
    let mut world = three_owners_with(&tombstone(), 4);
    world.run_for(ROUND_DURATION);
    let old = EncodedState::from_state(&value());
    world.restart(node(2), StoreCondition::Lost);
    let refusal = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(
        replicate(&mut world, node(2), &old, CollectRound(0)),
        refusal,
        "it knows no round yet"
    );
    world.run_for(Duration::from_secs(5));
    assert_eq!(
        replicate(&mut world, node(2), &old, CollectRound(0)),
        refusal,
        "it knows the others' round"
    );
    let response = replicate(&mut world, node(2), &old, HIGH_ROUND);
    assert_eq!(response, Some(Ok(AckStage::Received)), "a state from a later round is accepted");
}

#[test]
fn round_stays_unknown_after_wipe_and_crash() {
    let mut world = three_owners_with(&tombstone(), 8);
    world.run_for(ROUND_DURATION);
    world.restart(node(2), StoreCondition::Lost);
    // The node crashes before any write is synced, and restarts with its new store intact.
    world.restart(node(2), StoreCondition::Intact);
    let old = EncodedState::from_state(&value());
    let refusal = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(replicate(&mut world, node(2), &old, CollectRound(0)), refusal);
}

/// Otherwise a shard could overwrite another shard's round with a stale one.
#[test]
fn shard_loads_only_own_rounds() {
    let (mut disk, mut batch) = (Disk::default(), Batch::new());
    Rounds::mark_unknown(&mut batch, [Partition::new(4), Partition::new(5)]);
    disk.write_now(batch);
    let mut rounds = Rounds::default();
    rounds.load(|partition| partition.get() % 2 == 1, &disk).expect("readable");
    assert_eq!(rounds.unknown().collect::<Vec<_>>(), [Partition::new(5)]);
}

/// Only the first owner of a partition runs its rounds.
#[test]
fn round_from_non_leader_is_declined() {
    let mut world = three_owners_with(&tombstone(), 9);
    let message = ShardMessage::Collect {
        request: RequestId::new(0, 902),
        ring: RingVersion(2),
        partition: Partition::new(0),
        round: CollectRound(9),
        body: CollectRequest::Agree(Vec::new()),
    };
    let sent = world.inject(node(3), node(2), message);
    let response = sent.into_iter().find_map(|message| match message {
        ShardMessage::CollectResponse { round, response, .. } => Some((round, response)),
        _ => None,
    });
    assert_eq!(response, Some((CollectRound(0), CollectResponse::Declined)));
}

/// Otherwise an owner at a later round could never heal a quarantined object.
#[test]
fn owner_adopts_later_round_of_requester() {
    let mut world = three_owners_with(&tombstone(), 7);
    let message = ShardMessage::Exchange {
        request: RequestId::new(0, 901),
        ring: RingVersion(2),
        partition: Partition::new(0),
        round: CollectRound(9),
        body: ExchangeRequest::States(vec![object("k").token()]),
    };
    let sent = world.inject(node(3), node(2), message);
    let response_round = sent.into_iter().find_map(|message| match message {
        ShardMessage::ExchangeResponse { round, .. } => Some(round),
        _ => None,
    });
    assert_eq!(response_round, Some(CollectRound(9)));
    let refusal = Some(Err(ReplicateRefusal::EarlierRound));
    assert_eq!(replicate(&mut world, node(2), &tombstone(), CollectRound(8)), refusal);
}

/// If every owner has lost the round, no stale states remain that would need rejecting.
#[test]
fn owners_accept_states_after_all_stores_are_lost() {
    let mut world = three_owners_with(&tombstone(), 6);
    (1..=3).map(node).for_each(|owner| world.restart(owner, StoreCondition::Lost));
    world.run_for(Duration::from_secs(5));
    let state = EncodedState::from_state(&value());
    assert_eq!(replicate(&mut world, node(2), &state, HIGH_ROUND), Some(Ok(AckStage::Received)));
}

#[test]
fn retired_actors_are_pruned_on_all_owners() {
    let mut state = value();
    for actor in 10..20 {
        let context = Context::from_state(&state);
        let dot = Dot { actor: ActorId::new(actor), counter: 3 };
        let content = state_with_write(1, Bytes::from_static(b"new")).siblings()[0].content.clone();
        state.write(ConflictRule::Siblings, &context, Sibling::new(dot, Stamp::default(), content));
    }
    assert_eq!(state.vector().len(), 11);
    let mut world = three_owners_with(&EncodedState::from_state(&state), 5);
    world.run_for(ROUND_DURATION);
    let objects = world.objects(node(1));
    let bytes = objects.values().next().expect("the value stays").clone();
    let pruned = EncodedState::from_bytes(bytes).decode().expect("a state");
    assert_eq!(pruned.vector().entries(), [(ActorId::new(19), 3)]);
    assert_eq!(pruned.siblings(), state.siblings());
    assert!(world.objects(node(2)) == objects && world.objects(node(3)) == objects);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any placement of the value and its tombstone, with lost and duplicated messages and a crash, all
    /// nodes converge and none has the value.
    #[test]
    fn deleted_value_is_not_resurrected(
        initial in prop::array::uniform3(0_u8..3),
        seed in any::<u64>(),
        loss_percent in 0_u32..15,
        victim in 1_u64..=3,
        wiped in any::<bool>(),
        steps in 0_usize..400,
    ) {
        // If a fault destroyed the only copy of the delete, there would be nothing to guarantee.
        let deleted_at = |owner: u64| initial[owner as usize - 1] == 2;
        prop_assume!((1..=3).any(|owner| deleted_at(owner) && !(wiped && owner == victim)));
        let mut world = World::new(3, seed);
        for (owner, content) in (1..=3).map(node).zip(initial) {
            match content {
                0 => {}
                1 => world.store(owner, &object("k"), &EncodedState::from_state(&value())),
                _ => world.store(owner, &object("k"), &tombstone()),
            }
        }
        world.faults = NetworkFaults { loss_percent, duplicate_percent: 20 };
        world.start();
        world.run_for(Duration::from_secs(20));
        (0..steps).for_each(|_| world.run_next());
        let standing = if wiped { StoreCondition::Lost } else { StoreCondition::Intact };
        world.restart(node(victim), standing);
        world.run_for(Duration::from_mins(1));
        world.faults = NetworkFaults::default();
        world.run_for(Duration::from_mins(5));
        let (first, deleted) = (world.objects(node(1)), tombstone());
        for record in first.values() {
            prop_assert_eq!(record, deleted.as_bytes(), "the value came back");
        }
        for owner in [node(2), node(3)] {
            prop_assert_eq!(&world.objects(owner), &first);
        }
    }
}
