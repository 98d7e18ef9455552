//! Tests the reported time of a replica's last comparison. Only the initiating owner reports it.

use std::time::Duration;

use super::super::EXCHANGE_INTERVAL;
use super::world::{World, node};
use crate::protocol::status::LastComparison;
use crate::shard::StoreCondition;
use crate::time::Instant;
use crate::token::Partition;

/// The last comparison of the only partition, as reported by a node.
fn compared(world: &World, id: u64) -> LastComparison {
    world.status(node(id)).partitions[&Partition::new(0)].last_comparison
}

fn last_compared(world: &World, id: u64) -> Instant {
    match compared(world, id) {
        LastComparison::At(at) => at,
        other => panic!("{other:?}"),
    }
}

#[test]
fn initiator_reports_oldest_comparison_time() {
    let mut world = World::new(3, 3);
    assert_eq!(
        (compared(&world, 1), compared(&world, 3)),
        (LastComparison::Pending, LastComparison::ByPeers)
    );
    world.start();
    world.run_for(EXCHANGE_INTERVAL * 2);
    let first = last_compared(&world, 1);
    assert!(first > Instant::default());
    assert_eq!(
        compared(&world, 3),
        LastComparison::ByPeers,
        "nodes 1 and 2 initiate the exchanges with 3"
    );
    world.run_for(EXCHANGE_INTERVAL * 2);
    let second = last_compared(&world, 1);
    assert!(second > first);

    world.disconnect(node(2));
    world.run_for(EXCHANGE_INTERVAL * 3);
    assert_eq!(last_compared(&world, 1), second, "the oldest counts: nothing is compared with 2");
    assert!(last_compared(&world, 2) <= second.after(EXCHANGE_INTERVAL));
}

#[test]
fn disconnected_peer_is_behind_until_back_in_sync() {
    let mut world = World::new(3, 7);
    let behind = |world: &World, id: u64| {
        let behind = world.status(node(id)).lagging_owners;
        behind.into_values().flatten().collect::<Vec<_>>()
    };
    assert_eq!(behind(&world, 1), [node(2), node(3)], "no peer is connected");
    world.start();
    let all_in_sync = |world: &World| (1..=3).all(|id| behind(world, id).is_empty());
    assert!(world.run_until(EXCHANGE_INTERVAL, all_in_sync));

    world.disconnect(node(2));
    assert_eq!(behind(&world, 1), [node(2)]);
    assert_eq!(behind(&world, 3), [node(2)]);
    // The node may have missed writes, so being connected again is not enough.
    world.restart(node(2), StoreCondition::Intact);
    assert_eq!(behind(&world, 1), [node(2)]);
    assert!(world.run_until(EXCHANGE_INTERVAL, all_in_sync));
}

#[test]
fn scrub_completion_time_is_reported() {
    let mut world = World::new(1, 4);
    let scrubbed = |world: &World| {
        let shard_status = world.status(node(1));
        shard_status.partitions.values().map(|status| status.scrubbed_at).collect::<Vec<_>>()
    };
    assert!(scrubbed(&world).iter().all(Option::is_none));
    world.start();
    world.run_for(Duration::from_secs(30));
    assert!(scrubbed(&world).iter().all(Option::is_some), "{:?}", scrubbed(&world));
}
