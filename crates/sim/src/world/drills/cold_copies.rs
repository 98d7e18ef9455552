//! Why a start doesn't raise the versions of strong keys to the time, although an undeclared start from cold copies
//! reissues them (decision 31). Each drill runs with such a start and without it.

use stator_core::object::ObjectKey;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::query::Query;
use stator_db::{Expiry, RescueOutcome};

use super::last_copy::wipe;
use super::rescue::{rescue, write_alone};
use super::{Drill, key, run_drill};
use crate::world::World;

const HOUR_MS: i64 = 3_600_000;

fn now_in_micros(drill: &Drill) -> u64 {
    drill.in_seconds(0).as_millis() * 1000
}

/// Lets a node crash three times. If it `raises`, each start goes to the majority's time, whatever its own clock shows.
fn crash_loop(drill: &mut Drill, node: usize, raises: bool) {
    for _ in 0..3 {
        drill.kill(&[node]);
        drill.start(&[node]);
        drill.wait(2);
        if raises {
            drill.query(node, &Query::RaiseRounds(CollectRound(now_in_micros(drill))));
        }
        drill.wait(1);
    }
}

/// Writes a strong key, and returns the number that its versions exceed.
fn version_floor(drill: &mut Drill, node: usize, lock: &ObjectKey) -> u64 {
    let floor = |world: &World| world.nodes[node].shards[0].version_floor(lock);
    drill.wait_until(|world| floor(world).is_some());
    drill.set(node, lock, "held", Expiry::Never);
    floor(&drill.world).expect("it votes")
}

#[test]
fn raise_at_a_start_would_look_like_a_collection() {
    for (raises, expected) in [(false, RescueOutcome::Merged), (true, RescueOutcome::Doubtful)] {
        run_drill(3, 1, |drill| {
            let cart = key("default", "cart");
            drill.split(&[2], 30);
            drill.wait(10);
            let row = write_alone(drill, 2, &cart, "apple");
            drill.kill(&[2]);
            crash_loop(drill, 0, raises);
            assert_eq!(rescue(drill, 0, &cart, &row), expected);
        });
    }
}

/// A declared restore continues at the time, so it is safe only while the versions are below it.
#[test]
fn raise_at_a_start_would_let_a_lost_disk_push_versions_past_the_time() {
    for (raises, clock_skew_ms) in [(false, 0), (true, 0), (false, HOUR_MS), (true, -HOUR_MS)] {
        run_drill(3, 1, |drill| {
            let lock = key("strong.locks", "lock");
            drill.world.nodes[0].clock_skew_ms = clock_skew_ms;
            crash_loop(drill, 0, raises);
            assert!(version_floor(drill, 1, &lock) < now_in_micros(drill));
            wipe(drill, &[2]);
            drill.start(&[2]);
            assert_eq!(version_floor(drill, 2, &lock) > now_in_micros(drill), raises);
        });
    }
}
