//! A region that restarts while it is cut off goes by its own clocks, if most of them agree (rule 25).

use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::protocol::request::RequestError;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::view::View;
use stator_db::{Error, Expiry, Mutation, Preconditions};

use super::regions::run_regions;
use super::{Drill, add, in_field, key};
use crate::inspect::durable_object;

const HOUR_MS: i64 = 3_600_000;
const REFUSED: Result<(), Error> = Err(Error::Request(RequestError::ClocksDisagree));

/// Stores a counter of 5 that lives for this long, and waits until all regions have it.
fn counter(drill: &mut Drill, name: impl Into<String>, seconds: u64) -> ObjectKey {
    let key = key("redis.0", name);
    drill.update(0, &key, add(5), Expiry::At(drill.in_seconds(seconds)));
    drill.wait(1);
    key
}

/// Adds 1. One replica is enough, so that only clocks can refuse it.
fn increment(drill: &mut Drill, node: usize, key: &ObjectKey) -> Result<(), Error> {
    let key = key.clone();
    let one = Some(Level::One);
    let quorum = QuorumSettings { r: one, w: one, ..QuorumSettings::default() };
    drill.call(node, async move |db| {
        let update = Mutation::Update(add(1), Expiry::Default);
        db.with_quorum(quorum).write(key, update, Preconditions::default()).await.map(drop)
    })
}

/// Stops all nodes, and starts those that are listed with their clocks this many hours ahead.
fn restart_with(drill: &mut Drill, clocks: &[(usize, i64)]) {
    drill.kill(&drill.world.live_members());
    drill.wait(1);
    for &(node, hours) in clocks {
        drill.world.nodes[node].clock_skew_ms = hours * HOUR_MS;
        drill.start(&[node]);
    }
    drill.wait(10);
}

/// Starts all `count` nodes with correct clocks, and waits for their repairs.
fn recover(drill: &mut Drill, count: usize) {
    restart_with(drill, &(0..count).map(|node| (node, 0)).collect::<Vec<_>>());
    drill.wait(70);
}

fn view(drill: &Drill, node: usize) -> &View {
    drill.world.view_of(node).expect("the node is a member")
}

/// Seed 1 refuses the increment if only a majority of all members can confirm the time.
#[test]
fn restarted_region_starts_expired_keys_anew_during_a_cut() {
    run_regions(&[3, 3], |drill| {
        drill.split(&[0, 1, 2], 120);
        let limit = counter(drill, "limit", 3);
        let session = key("redis.0", "session");
        drill.update(0, &session, in_field(add(5)), Expiry::At(drill.in_seconds(3)));
        for node in 0..3 {
            drill.kill(&[node]);
            drill.start(&[node]);
            drill.wait(10);
        }
        assert_eq!(increment(drill, 0, &limit), Ok(()));
        drill.update(0, &session, in_field(add(1)), Expiry::Never);
        assert!(!view(drill, 0).refuses_expired_keys());
        drill.wait(160);
        for node in [0, 3] {
            assert_eq!(drill.get(node, &limit).as_deref(), Ok("1"));
            assert_eq!(drill.get(node, &session).as_deref(), Ok(r#"{"field":1}"#));
        }
    });
}

/// Each node of a region is down, right, or wrong in one of three ways. Only agreeing fast clocks without a
/// better one beside them may delete a live counter.
#[test]
fn region_deletes_live_value_only_if_all_its_running_clocks_are_ahead() {
    const STATES: [Option<i64>; 5] = [None, Some(0), Some(2), Some(4), Some(-2)];
    for first in STATES.into_iter().flatten() {
        for (index, second) in STATES.into_iter().enumerate() {
            for third in STATES.into_iter().skip(index) {
                let states = [Some(first), second, third].into_iter().enumerate();
                let clocks: Vec<_> =
                    states.filter_map(|(node, hours)| Some((node, hours?))).collect();
                run_regions(&[3, 3], |drill| check_clocks(drill, &clocks));
            }
        }
    }
}

fn check_clocks(drill: &mut Drill, clocks: &[(usize, i64)]) {
    let hours = || clocks.iter().map(|(_, hours)| *hours);
    let has_majority = hours().any(|own| hours().filter(|&other| other == own).count() >= 2);
    let slowest = hours().min().expect("a node runs");
    let live = counter(drill, "live", 3_600);
    let expired = counter(drill, "expired", 2);
    restart_with(drill, clocks);
    let own = clocks[0].1;
    assert_eq!(view(drill, 0).refuses_expired_keys(), !has_majority || slowest < own, "{clocks:?}");

    let result = increment(drill, 0, &expired);
    if has_majority && slowest >= 0 {
        assert_eq!(result, Ok(()), "{clocks:?}");
        assert_eq!(drill.get(0, &expired).as_deref(), Ok("1"), "{clocks:?}");
    } else if own >= 0 {
        assert_eq!(result, REFUSED, "{clocks:?}");
    }

    let result = increment(drill, 0, &live);
    let is_lost = has_majority && slowest > 0;
    assert_eq!(result, if own <= 0 || is_lost { Ok(()) } else { REFUSED }, "{clocks:?}");
    recover(drill, 6);
    let expected = match result {
        Ok(()) if is_lost => "1",
        Ok(()) => "6",
        Err(_) => "5",
    };
    assert_eq!(drill.get(3, &live).as_deref(), Ok(expected), "{clocks:?}");
}

#[test]
fn one_clock_of_another_region_protects_a_value_even_after_it_is_gone() {
    run_regions(&[3, 3, 3], |drill| {
        let live = counter(drill, "live", 3_600);
        restart_with(drill, &[(0, 2), (1, 2), (2, 2), (3, 0)]);
        assert_eq!(increment(drill, 0, &live), REFUSED);
        drill.kill(&[3]);
        drill.wait(120);
        assert_eq!(increment(drill, 0, &live), REFUSED);
        assert!(view(drill, 0).refuses_expired_keys());
        recover(drill, 9);
        assert_eq!(drill.get(3, &live).as_deref(), Ok("5"));
    });
}

#[test]
fn corrected_system_clock_protects_a_value() {
    run_regions(&[3, 3], |drill| {
        let live = counter(drill, "live", 3_600);
        restart_with(drill, &[(0, 2), (1, 2)]);
        drill.world.nodes[0].clock_skew_ms = 0;
        drill.wait(5);
        assert_eq!(increment(drill, 0, &live), REFUSED);
    });
}

#[test]
fn one_clock_or_half_of_a_region_confirms_nothing() {
    let cases = [(&[1, 3], &[(0, 2)][..]), (&[4, 3], &[(0, 2), (1, 2)][..])];
    for (sizes, clocks) in cases {
        run_regions(sizes, |drill| {
            let live = counter(drill, "live", 3_600);
            restart_with(drill, clocks);
            assert_eq!(increment(drill, 0, &live), REFUSED);
            assert!(view(drill, 0).refuses_expired_keys());
        });
    }
}

/// The nodes that run are most owners of the lock, but not most members.
#[test]
fn clocks_of_one_region_end_no_lock_and_free_nothing() {
    run_regions(&[3, 6], |drill| {
        let lock = key("strong.a", "lock");
        let text = key("redis.0", "text");
        let expiry = Expiry::At(drill.in_seconds(3_600));
        drill.set(0, &lock, "ann", expiry);
        drill.set(0, &text, "ann", expiry);
        drill.wait(2);
        let distant = drill.nodes_for(&lock).into_iter().find(|&node| node >= 3).expect("an owner");
        restart_with(drill, &[(0, 2), (1, 2), (2, 2), (distant, 2)]);
        drill.advance(Duration::from_mins(2));
        assert!(!view(drill, 0).refuses_expired_keys());
        assert!(view(drill, 0).refuses_expired_strong_keys());
        assert_eq!(drill.get(0, &lock).map(drop), REFUSED);
        let new_lock = key("strong.a", "new lock");
        let result = drill.call(0, async move |db| db.set(new_lock, "bob".into(), expiry).await);
        assert_eq!(result.map(drop), REFUSED);
        for node in 0..3 {
            let state = durable_object(&drill.world.nodes[node].disk, &text);
            assert!(state.is_some_and(|state| state.has_values()), "n{} stripped", node + 1);
        }
        recover(drill, 9);
        assert_eq!(drill.get(0, &lock).as_deref(), Ok("ann"));
    });
}
