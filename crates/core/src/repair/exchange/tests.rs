mod ages;
mod moving;
mod responding;
mod settling;
mod streaming;
mod throttling;
pub(crate) mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::encoded::EncodedState;
use crate::object::ObjectKey;
use crate::replica::StoreKey;
use crate::shard::StoreCondition;

use world::{NetworkFaults, World, node, object, size, state_with_write};

const LONG_TIMEOUT: Duration = Duration::from_mins(50);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Writes as `(node number, key number)` pairs.
type Writes = Vec<(u64, u8)>;

/// Stores `writes` on their nodes. Returns the merged objects.
fn scatter(world: &mut World, writes: &Writes) -> BTreeMap<Bytes, Bytes> {
    let mut by_node: BTreeMap<(u64, ObjectKey), crate::object::ObjectState> = BTreeMap::new();
    let mut expected: BTreeMap<ObjectKey, crate::object::ObjectState> = BTreeMap::new();
    for (number, (owner, name)) in writes.iter().enumerate() {
        let key = object(&format!("key {name}"));
        let write = state_with_write(number as u64 + 1, format!("write {number}").into());
        for entry in
            [by_node.entry((*owner, key.clone())).or_default(), expected.entry(key).or_default()]
        {
            *entry = std::mem::take(entry).merge(write.clone());
        }
    }
    for ((owner, key), state) in by_node {
        world.store(node(owner), &key, &EncodedState::from_state(&state));
    }
    let bytes = |state| EncodedState::from_state(state).as_bytes().clone();
    expected
        .iter()
        .map(|(key, state)| (StoreKey::for_object(key).as_bytes().clone(), bytes(state)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Despite lost and duplicated messages, a complete exchange leaves both replicas with the union of their
    /// data.
    #[test]
    fn one_complete_exchange_makes_two_replicas_identical(
        writes in prop::collection::vec((1_u64..=2, any::<u8>()), 0..120),
        seed in any::<u64>(),
        loss_percent in 0_u32..20,
        duplicate_percent in 0_u32..30,
    ) {
        let mut world = World::new(2, seed);
        let expected = scatter(&mut world, &writes);
        world.faults = NetworkFaults { loss_percent, duplicate_percent };
        world.start();
        let has_completed = |world: &World| world.exchanges().iter().any(|(_, transferred)| transferred.is_some());
        prop_assert!(world.run_until(LONG_TIMEOUT, has_completed), "no exchange was ever complete");
        prop_assert_eq!(&world.objects(node(1)), &expected);
        prop_assert_eq!(&world.objects(node(2)), &expected);
    }

    /// Three replicas converge despite lost messages and a crash partway through.
    #[test]
    fn three_replicas_converge_despite_message_loss(
        writes in prop::collection::vec((1_u64..=3, any::<u8>()), 0..120),
        seed in any::<u64>(),
        loss_percent in 0_u32..20,
        victim in 1_u64..=3,
        steps in 0_usize..200,
    ) {
        let mut world = World::new(3, seed);
        let expected = scatter(&mut world, &writes);
        world.faults = NetworkFaults { loss_percent, duplicate_percent: 10 };
        world.start();
        (0..steps).for_each(|_| world.run_next());
        world.restart(node(victim), StoreCondition::Intact);
        world.run_for(Duration::from_secs(20));
        world.faults = NetworkFaults::default();
        world.run_for(Duration::from_secs(90));
        for id in (1..=3).map(node) {
            prop_assert_eq!(&world.objects(id), &expected, "at {}", id);
        }
    }
}

fn fill(world: &mut World, owners: u64, objects: usize) {
    for number in 0..objects {
        let value = Bytes::from(format!("value {number}"));
        let state = EncodedState::from_state(&state_with_write(number as u64 + 1, value));
        for owner in (1..=owners).map(node) {
            world.store(owner, &object(&format!("key {number}")), &state);
        }
    }
}

/// Runs until one exchange has ended, and returns its messages.
fn first_exchange(world: &mut World) -> Vec<ShardMessage> {
    world.start();
    assert!(world.run_until(LONG_TIMEOUT, |world| !world.exchanges().is_empty()));
    let initiator = world.exchanges()[0].0;
    let involves_initiator =
        |(from, to, _): &(NodeId, NodeId, _)| *from == initiator || *to == initiator;
    world.sent.drain(..).filter(involves_initiator).map(|(_, _, message)| message).collect()
}

#[test]
fn equal_replicas_exchange_one_message_each_way() {
    let mut world = World::new(2, 1);
    fill(&mut world, 2, 300);
    let messages = first_exchange(&mut world);
    assert_eq!(world.exchanges(), [(world.exchanges()[0].0, Some(0))]);
    let requests =
        messages.iter().filter(|message| matches!(message, ShardMessage::Exchange { .. })).count();
    assert_eq!((requests, messages.len()), (1, 2), "{messages:?}");
    assert!(messages.iter().map(size).sum::<usize>() < 200);
}

#[test]
fn few_differences_need_little_traffic() {
    let mut world = World::new(2, 2);
    fill(&mut world, 2, 20_000);
    for number in 0..10_u64 {
        let key = object(&format!("key {number}"));
        let newer = state_with_write(number + 1, format!("value {number}").into())
            .merge(state_with_write(100_000 + number, Bytes::from_static(&[7; 1000])));
        world.store(node(1 + number % 2), &key, &EncodedState::from_state(&newer));
    }
    let messages = first_exchange(&mut world);
    assert_eq!(world.exchanges()[0].1, Some(10));
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
    let bytes: usize = messages.iter().map(size).sum();
    let states = messages.iter().map(|message| match message {
        ShardMessage::Replicate { .. }
        | ShardMessage::ExchangeResponse { response: ExchangeResponse::States { .. }, .. } => {
            size(message)
        }
        _ => 0,
    });
    let states: usize = states.sum();
    // Root, leaves, items and states in both directions, and five pushed states.
    assert!(messages.len() <= 4 * 2 + 5 * 2, "{} messages", messages.len());
    assert!(states < 14_000, "{states} bytes of states: each moves once");
    assert!(bytes - states < 15_000, "{} bytes to find ten differences", bytes - states);
}

/// Objects that don't fit into one response are split across several.
#[test]
fn responses_with_large_states_are_bounded() {
    let mut world = World::new(2, 3);
    for number in 0..6 {
        let value = Bytes::from(vec![number as u8; 50 << 10]);
        let state = EncodedState::from_state(&state_with_write(number + 1, value));
        world.store(node(1 + number % 2), &object(&format!("key {number}")), &state);
    }
    let messages = first_exchange(&mut world);
    assert_eq!(world.exchanges()[0].1, Some(6));
    assert!(messages.iter().all(|message| size(message) < MAX_STATES_BYTES + (1 << 10)));
    assert_eq!(world.objects(node(1)).len(), 6);
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
}

/// A broken connection aborts the exchange. Once the peer returns, a new exchange completes the work.
#[test]
fn aborted_exchange_is_retried_when_peer_returns() {
    let mut world = World::new(2, 4);
    for number in 0..600 {
        let state =
            EncodedState::from_state(&state_with_write(number + 1, Bytes::from_static(b"x")));
        world.store(node(1), &object(&format!("key {number}")), &state);
    }
    world.start();
    let is_transferring = |world: &World| {
        world.sent.iter().any(|(_, _, message)| match message {
            ShardMessage::ExchangeResponse { response, .. } => !response.states().is_empty(),
            other => matches!(other, ShardMessage::Replicate { .. }),
        })
    };
    assert!(world.run_until(LONG_TIMEOUT, is_transferring));
    world.disconnect(node(2));
    assert!(world.exchanges().iter().any(|(_, transferred)| transferred.is_none()));
    world.restart(node(2), StoreCondition::Intact);
    assert!(world.objects(node(2)).len() < 600);
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.objects(node(2)), world.objects(node(1)));
}

/// Without a response, the exchange times out and is retried.
#[test]
fn exchange_times_out_without_response() {
    let mut world = World::new(2, 5);
    world.faults = NetworkFaults { loss_percent: 100, duplicate_percent: 0 };
    world.start();
    world.run_for(Duration::from_secs(30));
    let exchanges = world.exchanges();
    assert!(
        exchanges.len() > 4 && exchanges.iter().all(|(_, transferred)| transferred.is_none()),
        "{exchanges:?}"
    );
    assert!(exchanges.len() < 16, "retries are delayed: {}", exchanges.len());
}

/// When idle, only one of the two owners initiates exchanges, about once a minute.
#[test]
fn idle_replicas_are_compared_once_a_minute() {
    let mut world = World::new(2, 6);
    world.start();
    world.run_for(Duration::from_secs(15));
    let before = world.exchanges().len();
    world.run_for(Duration::from_mins(10));
    let exchanges = &world.exchanges()[before..];
    assert!((8..=14).contains(&exchanges.len()), "{}", exchanges.len());
    assert!(
        exchanges.iter().all(|(initiator, _)| *initiator == exchanges[0].0),
        "one owner initiates all"
    );
}
