//! A node that lost its store (rule 19, lost data) is refilled at once. It becomes readable only after it has
//! been compared with enough others, at least the longest deadline after its start.

use super::world::{Weather, World, node, object, size};
use super::*;
use crate::identity::BootNumber;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::{AckStage, ReadAnswer};
use crate::protocol::observe::Observation;
use crate::protocol::store::Keyspace;
use crate::ring::RingVersion;
use crate::ring::transfer::Epoch;

const LOST: NodeId = NodeId::new(1);

fn three_with_data(seed: u64) -> World {
    let mut world = World::new(3, seed);
    fill(&mut world, 3, 500);
    world.start();
    world.pass(seconds(10));
    world
}

/// A node's answer to a read of an object that all nodes have.
fn answer(world: &mut World, at: NodeId) -> ReadAnswer {
    world.read(at, Epoch::settled(RingVersion(2)))
}

/// How many partitions the lost node has written down as unsettled.
fn unsettled(world: &World) -> usize {
    world.records(LOST).keys().filter(|key| key.starts_with(b"unsettled/")).count()
}

/// Above what a node adopts that has lost its store.
const LATER: CollectRound = CollectRound(1 << 42);

fn is_settled(world: &World) -> bool {
    world.observed.iter().any(|(at, seen)| *at == LOST && matches!(seen, Observation::Refilled(_)))
}

#[test]
fn only_complete_late_exchanges_with_those_who_count_settle() {
    let since = Instant::default().after(seconds(10));
    let (peer, partition) = (node(2), Partition::new(3));
    let whole = ExchangeEnded {
        peer,
        partition,
        began: since,
        counts: true,
        completeness: crate::protocol::message::Completeness::Whole,
        pulled: true,
        transferred: Some(1),
    };
    assert!(whole.covers_all_before(since));
    assert!(
        ExchangeEnded { transferred: None, ..whole }.covers_all_before(since),
        "what was pushed is no matter"
    );
    assert!(!ExchangeEnded { counts: false, ..whole }.covers_all_before(since));
    assert!(!ExchangeEnded { pulled: false, ..whole }.covers_all_before(since));
    assert!(!whole.covers_all_before(since.after(Duration::from_micros(1))));
}

#[test]
fn data_comes_back_at_once_and_counts_only_after_the_longest_deadline() {
    let mut world = three_with_data(1);
    world.restart(LOST, StoreStanding::Lost);
    world.pass(seconds(8));
    assert_eq!(world.objects(LOST).len(), 500, "refilled early");
    assert_eq!(answer(&mut world, LOST), ReadAnswer::Unknown);
    assert!(!is_settled(&world));
    world.pass(seconds(10));
    assert!(is_settled(&world));
    assert!(matches!(answer(&mut world, LOST), ReadAnswer::State(Some(_))));
    world.objects(LOST);
    assert_eq!(unsettled(&world), 0, "nothing is unsettled any more");
}

/// Each object is pulled from only one peer.
#[test]
fn a_refill_moves_each_object_about_once() {
    let mut world = three_with_data(2);
    let needed: usize = world.objects(LOST).values().map(Bytes::len).sum();
    world.sent.clear();
    world.restart(LOST, StoreStanding::Lost);
    world.pass(seconds(8));
    let moved = world.sent.iter().filter(|(_, to, _)| *to == LOST).map(|(_, _, said)| match said {
        ShardMessage::Replicate { state, .. } => state.as_bytes().len(),
        ShardMessage::ExchangeAnswered { answer, .. } => {
            answer.states().iter().map(|(_, state)| state.as_bytes().len()).sum()
        }
        _ => 0,
    });
    let moved: usize = moved.sum();
    assert!(moved >= needed && moved * 10 <= needed * 11, "{moved} bytes for {needed}");
    assert!(world.sent.iter().map(|(_, _, message)| size(message)).max() < Some(1 << 20));
}

/// Whether an owner continues an exchange that it has begun, after an answer with this completeness.
fn goes_on_with(has: Completeness) -> bool {
    let mut world = three_with_data(9);
    world.sent.clear();
    let roots = |world: &World| {
        world.sent.iter().find_map(|(from, to, said)| match said {
            ShardMessage::Exchange { request, ask: ExchangeAsk::Root(_), .. } => {
                Some((*from, *to, *request))
            }
            _ => None,
        })
    };
    assert!(world.until(seconds(90), |world| roots(world).is_some()));
    let (asker, peer, request) = roots(&world).expect("one was begun");
    let answer = ExchangeAnswer::Branches(vec![TreeSum::default(); crate::merkle::FAN_OUT]);
    let message = ShardMessage::ExchangeAnswered { request, round: CollectRound(0), has, answer };
    let asks_for_leaves =
        |said: &_| matches!(said, ShardMessage::Exchange { ask: ExchangeAsk::Leaves(_), .. });
    world.tell(peer, asker, message).iter().any(asks_for_leaves)
}

/// The replica pulls data by exchanges of its own. If others pushed as well, everything would be sent twice.
#[test]
fn a_replica_that_is_being_refilled_is_left_to_pull() {
    assert!(goes_on_with(Completeness::Whole));
    assert!(goes_on_with(Completeness::Damaged), "of the rest it may have more");
    assert!(!goes_on_with(Completeness::Lost(BootNumber(2))));
}

#[test]
fn one_other_owner_is_not_enough() {
    let mut world = three_with_data(3);
    world.restart(LOST, StoreStanding::Lost);
    world.cut(node(3));
    world.pass(seconds(60));
    assert_eq!(world.objects(LOST).len(), 500);
    assert_eq!(answer(&mut world, LOST), ReadAnswer::Unknown);
    world.restart(node(3), StoreStanding::Kept);
    assert!(world.until(seconds(30), is_settled));
}

#[test]
fn owners_that_do_not_count_themselves_settle_nobody() {
    let mut world = three_with_data(4);
    world.restart(LOST, StoreStanding::Lost);
    world.restart(node(2), StoreStanding::Lost);
    world.pass(seconds(120));
    assert_eq!(world.objects(LOST).len(), 500);
    assert_eq!(world.objects(node(2)).len(), 500);
    assert_eq!(answer(&mut world, LOST), ReadAnswer::Unknown);
    assert_eq!(answer(&mut world, node(2)), ReadAnswer::Unknown);
    assert!(matches!(answer(&mut world, node(3)), ReadAnswer::State(Some(_))));
}

/// Nobody can bring back what is gone everywhere, and what is written from now on must be readable.
#[test]
fn owners_that_have_all_lost_their_stores_settle_each_other() {
    let mut world = three_with_data(8);
    (1..=3).for_each(|id| world.restart(node(id), StoreStanding::Lost));
    world.pass(seconds(5));
    let state = EncodedState::of(&written(7, "new".into()));
    world.offer(node(2), ("new", &state), LATER);
    world.pass(seconds(120));
    for id in (1..=3).map(node) {
        assert_eq!(world.objects(id).len(), 1);
        assert_eq!(answer(&mut world, id), ReadAnswer::State(None));
    }
}

/// The node is killed before it is in sync. At the next start its store is there, but still not readable
/// until the longest deadline has passed again.
#[test]
fn a_restart_in_the_middle_goes_on() {
    let mut world = three_with_data(5);
    world.restart(LOST, StoreStanding::Lost);
    world.pass(seconds(8));
    assert_eq!(unsettled(&world), 1, "it is written down that the partition is unsettled");
    world.restart(LOST, StoreStanding::Kept);
    assert_eq!(answer(&mut world, LOST), ReadAnswer::Unknown);
    world.pass(seconds(9));
    assert_eq!(answer(&mut world, LOST), ReadAnswer::Unknown);
    assert!(world.until(seconds(20), is_settled));
}

/// The node accepts writes before it is in sync, and none of them is lost.
#[test]
fn an_unsettled_replica_takes_writes() {
    let mut world = three_with_data(6);
    world.weather = Weather { lost: 20, twice: 20 };
    world.restart(LOST, StoreStanding::Lost);
    // The node first has to learn the collection round of the others.
    world.pass(seconds(5));
    assert!(!is_settled(&world));
    let (key, state) = (object("new"), EncodedState::of(&written(7, "new".into())));
    assert_eq!(world.offer(LOST, ("new", &state), LATER), Some(Ok(AckStage::Received)));
    world.pass(seconds(60));
    world.weather = Weather::default();
    world.pass(seconds(90));
    for id in (1..=3).map(node) {
        let objects = world.objects(id);
        assert_eq!(objects.len(), 501);
        assert_eq!(objects.get(StoreKey::of(&key).as_bytes()), Some(state.as_bytes()));
    }
}

/// A founder without other members has nobody to ask.
#[test]
fn an_only_owner_counts_at_once() {
    let mut world = World::new(1, 7);
    world.restart(LOST, StoreStanding::Lost);
    assert!(is_settled(&world));
    assert_eq!(answer(&mut world, LOST), ReadAnswer::State(None));
}

/// Without its marks, a store can't be told from one that went back in time.
#[test]
fn a_shard_answers_only_once_it_has_read_its_marks() {
    let mut world = three_with_data(9);
    let row = Bytes::from([&b"mark/"[..], &[0; 8]].concat());
    world.disk(node(1)).synced.insert((Keyspace::Meta, row.clone()), Bytes::from_static(&[0; 8]));
    world.disk(node(1)).damaged.push(row);
    world.restart(node(1), StoreStanding::Kept);
    world.pass(seconds(10));
    assert_eq!(answer(&mut world, node(1)), ReadAnswer::Unknown);
    world.disk(node(1)).damaged.clear();
    world.pass(seconds(1));
    assert!(matches!(answer(&mut world, node(1)), ReadAnswer::State(_)));
}
