//! The pace of collection rounds.

use std::time::Duration;

use super::alone::Alone;
use crate::protocol::collect::COLLECT_EVERY;
use crate::protocol::effect::{Effect, Effects, Headroom, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::store::Keyspace;

/// How long a shard takes to drop the tombstones in its 64 partitions.
fn time_to_collect(headroom: Headroom) -> Duration {
    let mut alone = Alone::new(64, 500, |_| {});
    alone.now.wall = alone.now.wall.after(2 * COLLECT_EVERY);
    alone.step(Input::Headroom(headroom));
    let began = alone.now.instant;
    let mut timers = vec![(began, Timer::Tick)];
    while !alone.disk.rows(Keyspace::Objects).is_empty() {
        assert!(alone.now.instant.since(began) < 2 * COLLECT_EVERY, "tombstones are left");
        timers.sort_by_key(|&(at, _)| at);
        let (at, timer) = timers.remove(0);
        alone.now.instant = at;
        let mut input = Some(Input::Timer(timer));
        while let Some(next) = input {
            let mut others = Effects::new();
            for effect in alone.step(next).drain() {
                match effect {
                    Effect::SetTimer { at, timer } => timers.push((at, timer)),
                    other => others.push(other),
                }
            }
            let synced = alone.disk.carry_out(&mut others);
            input = synced.map(|ticket| Input::Synced(ticket, Mark::default()));
        }
    }
    alone.now.instant.since(began)
}

#[test]
fn a_busy_shard_spreads_its_rounds_over_the_interval() {
    let (idle, busy) = (time_to_collect(Headroom::FULL), time_to_collect(Headroom::NONE));
    assert!(idle < COLLECT_EVERY / 10, "{idle:?}");
    assert!((COLLECT_EVERY * 9 / 10..COLLECT_EVERY * 11 / 10).contains(&busy), "{busy:?}");
}
