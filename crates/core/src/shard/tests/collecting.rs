//! Collection rounds on one shard.

use std::time::Duration;

use super::single_node::SingleNode;
use crate::identity::NodeId;
use crate::protocol::collect::{COLLECT_INTERVAL, CollectResponse, CollectRound};
use crate::protocol::effect::{Headroom, Input};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::store::Keyspace;
use crate::shard::background::TICK_INTERVAL;
use crate::token::Partition;

/// How long a shard takes to drop the tombstones in its 64 partitions.
fn time_to_collect(headroom: Headroom) -> Duration {
    let mut node = SingleNode::new(64, 500, |_| {});
    node.now.wall = node.now.wall.after(2 * COLLECT_INTERVAL);
    node.step(Input::Headroom(headroom));
    // Measure from the first tick.
    let started_at = node.now.instant.after(TICK_INTERVAL);
    while !node.driver.disk.rows(Keyspace::Objects).is_empty() {
        assert!(node.now.instant.since(started_at) < 2 * COLLECT_INTERVAL, "tombstones are left");
        let (at, timer) = node.driver.pop_timer();
        node.now.instant = at;
        node.step(Input::Timer(timer));
        while let Some(ticket) = node.driver.disk.sync() {
            node.step(Input::Synced(ticket, Mark::default()));
        }
    }
    node.now.instant.since(started_at)
}

#[test]
fn busy_shard_spreads_rounds_over_interval() {
    let (idle, busy) = (time_to_collect(Headroom::FULL), time_to_collect(Headroom::NONE));
    assert!(idle < COLLECT_INTERVAL / 10, "{idle:?}");
    assert!((COLLECT_INTERVAL * 9 / 10..COLLECT_INTERVAL * 11 / 10).contains(&busy), "{busy:?}");
}

/// The request was sent before a restart with another number of shards.
#[test]
fn round_of_another_shards_partition_is_ignored() {
    let mut node = SingleNode::new(2, 0, |config| config.shards = 2);
    let mut report = |partition| {
        let (partition, round) = (Partition::new(partition), CollectRound(9));
        let (request, response) = (RequestId::new(0, 1), CollectResponse::Round);
        let message = ShardMessage::CollectResponse { request, partition, round, response };
        node.step(Input::Peer { from: NodeId::new(2), message });
        node.driver.shard.shared.replica.rounds.get(partition)
    };
    assert_eq!([report(0), report(1)], [CollectRound(9), CollectRound(0)]);
}
