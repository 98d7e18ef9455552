//! When a partition moves (rule 17), its new owners pull it from enough old owners that know the new ring,
//! and then confirm it.

use super::world::{NetworkFaults, World, node, object, state_with_write};
use super::*;
use crate::identity::NodeId;
use crate::protocol::collect::{CollectRequest, CollectResponse, CollectRound};
use crate::protocol::message::{ReadResponse, ReplicateRefusal, RequestId, ShardMessage};
use crate::ring::RingVersion;
use crate::ring::transfer::{Epoch, MoveLevel};

const NEW_OWNERS: [u64; 3] = [3, 4, 5];

fn announce_move_to(world: &mut World, nodes: std::ops::RangeInclusive<u64>, level: MoveLevel) {
    for id in nodes.map(node) {
        world.announce_move(id, &NEW_OWNERS, level);
    }
}

fn all_confirmed(world: &World) -> bool {
    NEW_OWNERS.iter().all(|&id| world.has_confirmed(node(id)))
}

/// A node's response to a read of "key 1" at this level.
fn read(world: &mut World, id: NodeId, level: MoveLevel) -> ReadResponse {
    world.read(id, Epoch { ring: RingVersion(3), level })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Despite lost and duplicated messages and crashes, once all new owners have confirmed, each has every
    /// write that was on two of the three old owners.
    #[test]
    fn confirmed_owners_have_all_acknowledged_writes(
        writes in prop::collection::vec((1_u64..=3, any::<u8>()), 0..80),
        seed in any::<u64>(),
        loss_percent in 0_u32..15,
        crashes in prop::collection::vec((1_u64..=5, 1_u64..20), 0..4),
    ) {
        let mut world = World::new(5, seed);
        let copies: Vec<(u64, u8)> =
            writes.iter().flat_map(|(owner, name)| [(*owner, *name), (owner % 3 + 1, *name)]).collect();
        // The same write is on two of the old owners, as if they had acknowledged it.
        let mut by_node: BTreeMap<(u64, u8), crate::object::ObjectState> = BTreeMap::new();
        for (number, pair) in copies.chunks(2).enumerate() {
            let write = state_with_write(number as u64 + 1, format!("write {number}").into());
            for copy in pair {
                let entry = by_node.entry(*copy).or_default();
                *entry = std::mem::take(entry).merge(write.clone());
            }
        }
        let mut expected: BTreeMap<ObjectKey, crate::object::ObjectState> = BTreeMap::new();
        for ((owner, name), state) in &by_node {
            let key = object(&format!("key {name}"));
            world.store(node(*owner), &key, &EncodedState::from_state(state));
            let entry = expected.entry(key).or_default();
            *entry = std::mem::take(entry).merge(state.clone());
        }
        world.faults = NetworkFaults { loss_percent, duplicate_percent: 10 };
        world.start();
        announce_move_to(&mut world, 1..=5, MoveLevel::Both);
        for (victim, delay_secs) in crashes {
            world.run_for(seconds(delay_secs));
            world.restart(node(victim), StoreCondition::Intact);
        }
        world.faults = NetworkFaults::default();
        prop_assert!(world.run_until(LONG_TIMEOUT, all_confirmed));
        for id in NEW_OWNERS.map(node) {
            let objects = world.objects(id);
            for (key, state) in &expected {
                let bytes = objects.get(StoreKey::for_object(key).as_bytes()).expect("it was pulled");
                let (_, actual) = crate::replica::decode_record(&StoreKey::for_object(key), bytes)
                    .expect("a whole record");
                let actual = actual.decode().expect("a state");
                prop_assert_eq!(actual.clone().merge(state.clone()), actual);
            }
        }
    }
}

fn five_nodes(seed: u64) -> World {
    let mut world = World::new(5, seed);
    for owner in 1..=3 {
        for number in 0..40_u64 {
            let state = state_with_write(number + 1, Bytes::from_static(b"value"));
            world.store(
                node(owner),
                &object(&format!("key {number}")),
                &EncodedState::from_state(&state),
            );
        }
    }
    world.start();
    world.run_for(seconds(5));
    world
}

#[test]
fn source_must_know_new_ring() {
    let mut world = five_nodes(1);
    announce_move_to(&mut world, 3..=5, MoveLevel::Both);
    world.run_for(seconds(200));
    assert!(!world.has_confirmed(node(4)), "only n3 has learned of it");
    world.announce_move(node(1), &NEW_OWNERS, MoveLevel::Both);
    world.run_for(seconds(200));
    assert!(!world.has_confirmed(node(4)), "a write with w=1 may be only on n2");
    world.announce_move(node(2), &NEW_OWNERS, MoveLevel::Both);
    assert!(world.run_until(seconds(200), all_confirmed));
}

#[test]
fn new_owner_serves_no_reads_until_confirmed() {
    let mut world = five_nodes(2);
    announce_move_to(&mut world, 4..=4, MoveLevel::Both);
    assert_eq!(read(&mut world, node(4), MoveLevel::ReadNew), ReadResponse::Unknown);
    announce_move_to(&mut world, 1..=3, MoveLevel::Both);
    assert!(world.run_until(seconds(200), |world| world.has_confirmed(node(4))));
    let response = read(&mut world, node(4), MoveLevel::ReadNew);
    assert!(matches!(response, ReadResponse::State(Some(_))));
}

#[test]
fn confirmation_survives_crash_but_not_store_loss() {
    let mut world = five_nodes(3);
    announce_move_to(&mut world, 1..=5, MoveLevel::Both);
    assert!(world.run_until(seconds(200), all_confirmed));
    world.restart(node(4), StoreCondition::Intact);
    assert!(world.has_confirmed(node(4)));
    world.restart(node(4), StoreCondition::Lost);
    world.run_for(seconds(8));
    assert!(!world.has_confirmed(node(4)), "its earlier acknowledgements may still be counted");
    assert!(world.run_until(seconds(200), all_confirmed));
}

/// A wiped old owner's data exists only on the other old owners.
#[test]
fn wiped_old_owner_refills_from_old_owners() {
    let mut world = five_nodes(7);
    for id in (1..=3).map(node) {
        world.announce_move(id, &NEW_OWNERS, MoveLevel::Both);
    }
    world.restart(node(1), StoreCondition::Lost);
    assert_eq!(read(&mut world, node(1), MoveLevel::Both), ReadResponse::Unknown);
    world.run_for(seconds(100));
    let response = read(&mut world, node(1), MoveLevel::Both);
    assert!(matches!(response, ReadResponse::State(Some(_))));
}

/// At `ReadNew`, writes may no longer reach the old owners, so a lost store is refilled from the new ones
/// (rule 19, lost data).
#[test]
fn wiped_new_owner_refills_from_new_owners() {
    let mut world = five_nodes(4);
    announce_move_to(&mut world, 1..=5, MoveLevel::Both);
    assert!(world.run_until(seconds(200), all_confirmed));
    announce_move_to(&mut world, 1..=5, MoveLevel::ReadNew);
    world.disconnect(node(1));
    world.disconnect(node(2));
    world.restart(node(4), StoreCondition::Lost);
    assert_eq!(read(&mut world, node(4), MoveLevel::ReadNew), ReadResponse::Unknown);
    world.run_for(seconds(200));
    let response = read(&mut world, node(4), MoveLevel::ReadNew);
    assert!(matches!(response, ReadResponse::State(Some(_))));
}

#[test]
fn old_owner_refuses_writes_for_old_ring() {
    let mut world = five_nodes(5);
    world.announce_move(node(1), &NEW_OWNERS, MoveLevel::Both);
    let state = EncodedState::from_state(&state_with_write(99, Bytes::from_static(b"late")));
    let epoch = Epoch { ring: RingVersion(3), level: MoveLevel::Both };
    let response = world.replicate(node(1), "late", &state, CollectRound::default());
    assert_eq!(response, Some(Err(ReplicateRefusal::Behind(epoch))));
}

#[test]
fn collection_is_declined_while_partition_moves() {
    let mut world = five_nodes(6);
    world.announce_move(node(2), &NEW_OWNERS, MoveLevel::Both);
    let message = ShardMessage::Collect {
        request: RequestId::new(0, 7),
        ring: RingVersion(3),
        partition: crate::token::Partition::new(0),
        round: CollectRound(1),
        body: CollectRequest::Agree(Vec::new()),
    };
    let messages = world.inject(node(3), node(2), message);
    let is_refusal = |message: &_| {
        matches!(message, ShardMessage::CollectResponse { response: CollectResponse::Declined, .. })
    };
    assert!(messages.iter().any(is_refusal), "{messages:?}");
}
