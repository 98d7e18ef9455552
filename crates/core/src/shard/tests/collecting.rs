//! Pacing of collection rounds.

use std::time::Duration;

use super::single_node::SingleNode;
use crate::protocol::collect::COLLECT_INTERVAL;
use crate::protocol::effect::{Effect, Effects, Headroom, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::store::Keyspace;

/// How long a shard takes to drop the tombstones in its 64 partitions.
fn time_to_collect(headroom: Headroom) -> Duration {
    let mut node = SingleNode::new(64, 500, |_| {});
    node.now.wall = node.now.wall.after(2 * COLLECT_INTERVAL);
    node.step(Input::Headroom(headroom));
    let started_at = node.now.instant;
    let mut timers = vec![(started_at, Timer::Tick)];
    while !node.disk.rows(Keyspace::Objects).is_empty() {
        assert!(node.now.instant.since(started_at) < 2 * COLLECT_INTERVAL, "tombstones are left");
        timers.sort_by_key(|&(at, _)| at);
        let (at, timer) = timers.remove(0);
        node.now.instant = at;
        let mut input = Some(Input::Timer(timer));
        while let Some(next) = input {
            let mut others = Effects::new();
            for effect in node.step(next).drain() {
                match effect {
                    Effect::SetTimer { at, timer } => timers.push((at, timer)),
                    other => others.push(other),
                }
            }
            let synced = node.disk.apply(&mut others);
            input = synced.map(|ticket| Input::Synced(ticket, Mark::default()));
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
