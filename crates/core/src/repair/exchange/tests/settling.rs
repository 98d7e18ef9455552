//! A node that lost its store (safety rule 19, lost data) is refilled immediately, but becomes readable only
//! after exchanges with enough other owners. Exchanges only count if they start once the maximum request
//! timeout has elapsed since the restart.

use super::world::{NetworkFaults, World, node, object, size};
use super::*;
use crate::identity::BootNumber;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::{AckStage, ReadResponse};
use crate::protocol::observe::Observation;
use crate::protocol::store::Keyspace;
use crate::ring::RingVersion;
use crate::ring::transfer::Epoch;

const LOST_NODE: NodeId = NodeId::new(1);

fn three_with_data(seed: u64) -> World {
    let mut world = World::new(3, seed);
    fill(&mut world, 3, 500);
    world.start();
    world.run_for(seconds(10));
    world
}

/// A node's response to a read of an object that all nodes have.
fn read(world: &mut World, id: NodeId) -> ReadResponse {
    world.read(id, Epoch::settled(RingVersion(2)))
}

/// How many partitions the lost node has marked as unsettled on disk.
fn unsettled_count(world: &World) -> usize {
    world.records(LOST_NODE).keys().filter(|key| key.starts_with(b"unsettled/")).count()
}

/// Higher than the round that a node adopts after losing its store.
const HIGH_ROUND: CollectRound = CollectRound(1 << 42);

fn is_settled(world: &World) -> bool {
    world.observations.iter().any(|(id, observation)| {
        *id == LOST_NODE && matches!(observation, Observation::Refilled(_))
    })
}

#[test]
fn settling_requires_recent_complete_authoritative_exchange() {
    let since = Instant::default().after(seconds(10));
    let (peer, partition) = (node(2), Partition::new(3));
    let outcome = ExchangeOutcome {
        peer,
        partition,
        started_at: since,
        is_authoritative: true,
        completeness: crate::protocol::message::Completeness::Complete,
        pulled_all: true,
        transferred: Some(1),
        has_caught_up: true,
    };
    assert!(outcome.covers_all_before(since));
    assert!(
        ExchangeOutcome { transferred: None, ..outcome }.covers_all_before(since),
        "failed pushes don't matter"
    );
    assert!(!ExchangeOutcome { is_authoritative: false, ..outcome }.covers_all_before(since));
    assert!(!ExchangeOutcome { pulled_all: false, ..outcome }.covers_all_before(since));
    assert!(!outcome.covers_all_before(since.after(Duration::from_micros(1))));
}

#[test]
fn refilled_replica_is_readable_only_after_max_deadline() {
    let mut world = three_with_data(1);
    world.restart(LOST_NODE, StoreCondition::Lost);
    world.run_for(seconds(8));
    assert_eq!(world.objects(LOST_NODE).len(), 500, "refilled early");
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::Unknown);
    assert!(!is_settled(&world));
    world.run_for(seconds(10));
    assert!(is_settled(&world));
    assert!(matches!(read(&mut world, LOST_NODE), ReadResponse::State(Some(_))));
    world.objects(LOST_NODE);
    assert_eq!(unsettled_count(&world), 0, "nothing is unsettled any more");
}

/// Each object is pulled from only one peer.
#[test]
fn refill_transfers_each_object_about_once() {
    let mut world = three_with_data(2);
    let data_bytes: usize = world.objects(LOST_NODE).values().map(Bytes::len).sum();
    world.sent.clear();
    world.restart(LOST_NODE, StoreCondition::Lost);
    world.run_for(seconds(8));
    let sent_bytes = world.sent.iter().filter(|(_, to, _)| *to == LOST_NODE).map(
        |(_, _, message)| match message {
            ShardMessage::Replicate { state, .. } => state.as_bytes().len(),
            ShardMessage::ExchangeResponse { response, .. } => {
                response.states().iter().map(|(_, state)| state.as_bytes().len()).sum()
            }
            _ => 0,
        },
    );
    let sent_bytes: usize = sent_bytes.sum();
    assert!(
        sent_bytes >= data_bytes && sent_bytes * 10 <= data_bytes * 11,
        "{sent_bytes} bytes for {data_bytes}"
    );
    assert!(world.sent.iter().map(|(_, _, message)| size(message)).max() < Some(1 << 20));
}

/// Whether the initiator continues an exchange after a response with this completeness.
fn continues_after(completeness: Completeness) -> bool {
    let mut world = three_with_data(9);
    world.sent.clear();
    let root_request = |world: &World| {
        world.sent.iter().find_map(|(from, to, message)| match message {
            ShardMessage::Exchange { request, body: ExchangeRequest::Root(_), .. } => {
                Some((*from, *to, *request))
            }
            _ => None,
        })
    };
    assert!(world.run_until(seconds(90), |world| root_request(world).is_some()));
    let (initiator, peer, request) = root_request(&world).expect("an exchange has started");
    let response = ExchangeResponse::Branches(vec![TreeSum::default(); crate::merkle::FAN_OUT]);
    let message =
        ShardMessage::ExchangeResponse { request, round: CollectRound(0), completeness, response };
    let is_leaves_request = |message: &_| {
        matches!(message, ShardMessage::Exchange { body: ExchangeRequest::Leaves(_), .. })
    };
    world.inject(peer, initiator, message).iter().any(is_leaves_request)
}

/// A refilling replica pulls data through its own exchanges. If others pushed as well, everything would be
/// sent twice.
#[test]
fn nothing_is_pushed_to_refilling_replica() {
    assert!(continues_after(Completeness::Complete));
    assert!(continues_after(Completeness::Damaged), "its undamaged objects may be newer");
    assert!(!continues_after(Completeness::Lost(BootNumber(2))));
}

#[test]
fn settling_needs_more_than_one_other_owner() {
    let mut world = three_with_data(3);
    world.restart(LOST_NODE, StoreCondition::Lost);
    world.disconnect(node(3));
    world.run_for(seconds(60));
    assert_eq!(world.objects(LOST_NODE).len(), 500);
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::Unknown);
    world.restart(node(3), StoreCondition::Intact);
    assert!(world.run_until(seconds(30), is_settled));
}

#[test]
fn unreadable_owners_cannot_settle_others() {
    let mut world = three_with_data(4);
    world.restart(LOST_NODE, StoreCondition::Lost);
    world.restart(node(2), StoreCondition::Lost);
    world.run_for(seconds(120));
    assert_eq!(world.objects(LOST_NODE).len(), 500);
    assert_eq!(world.objects(node(2)).len(), 500);
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::Unknown);
    assert_eq!(read(&mut world, node(2)), ReadResponse::Unknown);
    assert!(matches!(read(&mut world, node(3)), ReadResponse::State(Some(_))));
}

/// Data that is lost everywhere can't be recovered, so the owners must settle anyway to make new writes
/// readable.
#[test]
fn owners_settle_after_all_stores_are_lost() {
    let mut world = three_with_data(8);
    (1..=3).for_each(|id| world.restart(node(id), StoreCondition::Lost));
    world.run_for(seconds(5));
    let state = EncodedState::from_state(&state_with_write(7, "new".into()));
    world.replicate(node(2), "new", &state, HIGH_ROUND);
    world.run_for(seconds(120));
    for id in (1..=3).map(node) {
        assert_eq!(world.objects(id).len(), 1);
        assert_eq!(read(&mut world, id), ReadResponse::State(None));
    }
}

/// The node is killed before it is in sync. It restarts with its store intact, but must wait out the maximum
/// request timeout again before serving reads.
#[test]
fn settling_resumes_after_restart() {
    let mut world = three_with_data(5);
    world.restart(LOST_NODE, StoreCondition::Lost);
    world.run_for(seconds(8));
    assert_eq!(unsettled_count(&world), 1, "the partition is marked as unsettled on disk");
    world.restart(LOST_NODE, StoreCondition::Intact);
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::Unknown);
    world.run_for(seconds(9));
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::Unknown);
    assert!(world.run_until(seconds(20), is_settled));
}

/// The node accepts writes before it is in sync, and none of them is lost.
#[test]
fn unsettled_replica_accepts_writes() {
    let mut world = three_with_data(6);
    world.faults = NetworkFaults { loss_percent: 20, duplicate_percent: 20 };
    world.restart(LOST_NODE, StoreCondition::Lost);
    // The node must first learn the collection round from the other owners.
    world.run_for(seconds(5));
    assert!(!is_settled(&world));
    let (key, state) =
        (object("new"), EncodedState::from_state(&state_with_write(7, "new".into())));
    assert_eq!(world.replicate(LOST_NODE, "new", &state, HIGH_ROUND), Some(Ok(AckStage::Received)));
    world.run_for(seconds(60));
    world.faults = NetworkFaults::default();
    world.run_for(seconds(90));
    for id in (1..=3).map(node) {
        let objects = world.objects(id);
        assert_eq!(objects.len(), 501);
        assert_eq!(objects.get(StoreKey::for_object(&key).as_bytes()), Some(state.as_bytes()));
    }
}

/// A founder without other members has no peer to refill from.
#[test]
fn sole_owner_settles_immediately() {
    let mut world = World::new(1, 7);
    world.restart(LOST_NODE, StoreCondition::Lost);
    assert!(is_settled(&world));
    assert_eq!(read(&mut world, LOST_NODE), ReadResponse::State(None));
}

/// Without its marks, a store is indistinguishable from one that was rolled back.
#[test]
fn shard_serves_reads_only_after_loading_marks() {
    let mut world = three_with_data(9);
    let row = Bytes::from([&b"mark/"[..], &[0; 8]].concat());
    world.disk(node(1)).insert(Keyspace::Meta, row.clone(), Bytes::from_static(&[0; 8]));
    world.disk(node(1)).damaged.push(row);
    world.restart(node(1), StoreCondition::Intact);
    world.run_for(seconds(10));
    assert_eq!(read(&mut world, node(1)), ReadResponse::Unknown);
    world.disk(node(1)).damaged.clear();
    world.run_for(seconds(1));
    assert!(matches!(read(&mut world, node(1)), ReadResponse::State(_)));
}
