//! Injects random faults for a while, then checks that all nodes converge.
//!
//! The world checks safety continuously: there is one ring per version, and levels never decrease. Liveness
//! is checked at the end.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{NetworkFaults, World, id};
use crate::membership::admin::AdminRequest;
use crate::ring::{RingVersion, StagedChange, Weight};

const NODES: u64 = 5;
const SEEDS: u64 = 40;

fn any_node(world: &mut World) -> u64 {
    1 + u64::from(world.random.below(NODES as u32))
}

/// Injects one random fault or operator request.
fn disturb(world: &mut World) {
    let (number, other) = (any_node(world), any_node(world));
    let node = id(number);
    match world.random.below(12) {
        0 if world.is_up(node) => world.kill(node),
        0..=2 if !world.is_up(node) => world.restart(node),
        3 => {
            let side: Vec<u64> = (1..=number).collect();
            let rest: Vec<u64> = (number + 1..=NODES).collect();
            world.split(&side, &rest);
        }
        4 => {
            world.cut_links.insert((node, id(other)));
        }
        5 | 6 => world.heal(),
        7 | 8 => {
            let weight = 50 * (1 + world.random.below(8));
            let change = StagedChange::Weight(Weight::new(weight).expect("a valid weight"));
            world.submit(node, AdminRequest::Stage { node: id(other), change });
        }
        9 if world.random.below(4) == 0 => {
            world.submit(node, AdminRequest::Discard);
        }
        _ => {
            let version = RingVersion(world.version(node) + 1);
            world.submit(node, AdminRequest::Commit { version, give_up: BTreeSet::new() });
        }
    }
}

fn has_settled(world: &World) -> bool {
    let first = id(1);
    world.nodes.keys().all(|&node| {
        let view = world.nodes[&node].view.as_ref();
        view.is_some_and(|view| view.suspected.is_empty() && view.hints_in_place)
            && world.is_settled(node)
            && world.version(node) == world.version(first)
            && world.facts(node) == world.facts(first)
            && world.nodes[&node].directory.facts == *world.facts(node)
    })
}

/// Runs one seed, and returns the number of rings chosen.
fn run(seed: u64) -> usize {
    let mut world = World::cluster(seed, NODES);
    world.faults = NetworkFaults { loss_percent: 5, duplicate_percent: 5, delay_max_millis: 100 };
    for _ in 0..150 {
        disturb(&mut world);
        let delay_ms = u64::from(world.random.below(1500));
        world.run(Duration::from_millis(delay_ms));
    }
    world.heal();
    world.faults = NetworkFaults { delay_max_millis: 20, ..NetworkFaults::default() };
    for number in 1..=NODES {
        assert_eq!(world.nodes[&id(number)].stop_reason, None, "seed {seed}");
        if !world.is_up(id(number)) {
            world.restart(id(number));
        }
    }
    let deadline = world.now.after(Duration::from_secs(90));
    while !has_settled(&world) {
        assert!(world.now < deadline, "seed {seed} does not converge");
        world.run(Duration::from_secs(1));
    }
    world.rings.len()
}

#[test]
fn cluster_converges_after_random_faults() {
    let rings: usize = (0..2 * SEEDS).map(run).sum();
    assert!(rings > 3 * 2 * SEEDS as usize, "only {rings} rings: too few commits succeeded");
}

/// Operators commit conflicting changes concurrently, with short timeouts and during network splits.
fn run_competing_commits(seed: u64) -> usize {
    let mut world = World::cluster(seed, NODES);
    world.faults.delay_max_millis = 30;
    for number in 1..=NODES {
        let weight = 50 * (1 + world.random.below(8));
        let change = StagedChange::Weight(Weight::new(weight).expect("a valid weight"));
        let node = id(number);
        world.submit(node, AdminRequest::Stage { node, change });
    }
    for _ in 0..60 {
        let (number, other) = (any_node(&mut world), any_node(&mut world));
        let version = RingVersion(world.version(id(number)) + 1);
        let timeout = Duration::from_millis(u64::from(world.random.below(600)));
        match world.random.below(8) {
            0 => {
                world.cut_links.insert((id(number), id(other)));
            }
            1 => world.split(&[number], &[1, 2, 3, 4, 5]),
            2 | 3 => world.heal(),
            4 if world.is_up(id(number)) => {
                world.kill(id(number));
                world.restart(id(number));
            }
            _ => {
                world.submit_with_timeout(
                    id(number),
                    AdminRequest::Commit { version, give_up: BTreeSet::new() },
                    timeout,
                );
            }
        }
        let delay_ms = u64::from(world.random.below(150));
        world.run(Duration::from_millis(delay_ms));
    }
    world.heal();
    world.run(Duration::from_secs(40));
    assert!(world.nodes.keys().all(|&node| world.is_settled(node)), "seed {seed}");
    world.rings.len()
}

#[test]
fn competing_commits_are_serialised() {
    let rings: usize = (0..150).map(run_competing_commits).sum();
    assert!(rings > 2 * 150, "only {rings} rings: too few commits succeeded");
}

#[test]
fn same_seed_gives_same_trace() {
    let trace = |seed| {
        let mut world = World::cluster(seed, NODES);
        for _ in 0..40 {
            disturb(&mut world);
            world.run(Duration::from_millis(300));
        }
        world.sent
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}
