//! Tests that a ring's moves settle before the next ring is chosen, and that levels rise as facts arrive
//! (rule 17).

use std::time::Duration;

use super::world::{World, assert_committed, assert_refused, id};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult, MemberState};
use crate::ring::{RingVersion, StagedChange, Weight};

fn stage(world: &mut World, node: u64, change: StagedChange) -> AdminResult {
    world.call(id(1), AdminRequest::Stage { node: id(node), change })
}

/// Stages a new weight for a node, so that a commit moves partitions.
fn stage_weight(world: &mut World, node: u64, weight: u32) {
    let weight = Weight::new(weight).expect("a valid weight");
    assert_eq!(stage(world, node, StagedChange::Weight(weight)), Ok(AdminResponse::Staged));
}

fn all_have_settled(world: &World, version: u64) -> bool {
    let is_settled = |node: NodeId| world.version(node) == version && world.is_settled(node);
    world.nodes.keys().filter(|node| world.is_up(**node)).all(|&node| is_settled(node))
}

/// A node's state in node 1's status, or `None` if it is no longer listed.
fn state_of(world: &mut World, node: u64) -> Option<MemberState> {
    let members = world.status(id(1)).members;
    members.iter().find(|member| member.id == id(node)).map(|member| member.state)
}

fn assert_in_progress(result: &AdminResult, waits_for: &str) {
    assert_refused(result, |error| match error {
        AdminError::ChangeInProgress { partitions_left, names, .. } => {
            *partitions_left > 0 && names.iter().any(|name| name == waits_for)
        }
        _ => false,
    });
}

#[test]
fn change_settles_once_all_nodes_finish() {
    let mut world = World::cluster(1, 4);
    stage_weight(&mut world, 1, 300);
    assert_committed(&world.commit(id(1), 3));
    assert!(world.status(id(1)).change.is_some_and(|change| change.version == RingVersion(3)));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
    assert_eq!(world.status(id(1)).change, None);
    stage_weight(&mut world, 1, 100);
    assert_committed(&world.commit(id(1), 4));
}

#[test]
fn second_change_is_refused_and_names_blocker() {
    let mut world = World::cluster(1, 4);
    world.stalled_nodes.insert(id(1));
    stage_weight(&mut world, 1, 300);
    assert_committed(&world.commit(id(1), 3));
    stage_weight(&mut world, 1, 100);
    world.run(Duration::from_secs(20));
    assert_in_progress(&world.commit(id(1), 4), "n1");
    let change = world.status(id(2)).change.expect("a change is in progress");
    assert_eq!(change.waits_for, [id(1)]);
    assert!(change.partitions_left > 0 && change.partitions_left <= change.partitions);
}

#[test]
fn node_lost_during_join_can_be_declared_dead() {
    let mut world = World::with_joiners(1, 4);
    world.stalled_nodes.insert(id(4));
    assert_committed(&world.commit(id(1), 2));
    world.run(Duration::from_secs(3));
    world.kill(id(4));
    world.run(Duration::from_secs(30));
    assert_eq!(stage(&mut world, 4, StagedChange::RemoveDead), Ok(AdminResponse::Staged));
    let expected = AdminResponse::DeclaredDead { names: vec!["n4".to_owned()] };
    assert_eq!(world.commit(id(1), 3), Ok(expected));
    world.run_until("the change settles", |world| all_have_settled(world, 2));
    assert_committed(&world.commit(id(1), 3));
    world.run_until("its partitions are reassigned", |world| all_have_settled(world, 3));
    assert!(world.nodes[&id(1)].ring().is_some_and(|ring| ring.dead.contains(&id(4))));
    // If the node comes back after all, it learns that it was removed.
    world.restart(id(4));
    world.run_until("the node learns of its removal", |world| world.is_removed(id(4)));
}

#[test]
fn leaving_node_hands_over_and_keeps_coordinating() {
    let mut world = World::cluster(1, 5);
    world.stalled_nodes.insert(id(5));
    assert_eq!(stage(&mut world, 5, StagedChange::Leave), Ok(AdminResponse::Staged));
    assert_committed(&world.commit(id(1), 3));
    world.run(Duration::from_secs(20));
    let status = world.status(id(1));
    let leaving = status.members.iter().find(|member| member.id == id(5));
    assert_eq!(leaving.map(|member| member.state), Some(MemberState::Leaving));
    assert!(!world.is_settled(id(1)) && world.facts(id(1)).nodes.contains_key(&id(5)));

    // After a restart, the node continues from the level that it had reached.
    world.stalled_nodes.clear();
    world.kill(id(5));
    world.restart(id(5));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
    assert!(world.facts(id(1)).nodes.contains_key(&id(5)), "its address is still known");
    world.run(Duration::from_mins(1));
    let view = world.nodes[&id(5)].view.clone().expect("a published view");
    assert!(view.ring_as_coordinator().is_some());
    assert!(view.suspected.is_empty(), "it still gets heartbeats: {:?}", view.suspected);
}

#[test]
fn leaving_node_coordinates_while_it_saves_new_ring() {
    let mut world = World::cluster(1, 4);
    assert_eq!(stage(&mut world, 4, StagedChange::Leave), Ok(AdminResponse::Staged));
    assert_committed(&world.commit(id(1), 3));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
    assert!(world.ever_dead.is_empty(), "{:?}", world.ever_dead);
}

#[test]
fn declaring_replaced_node_dead_unblocks_change() {
    let mut world = World::cluster(1, 4);
    world.start(id(6), &super::world::Flags { seeds: vec!["n1".into()], ..Default::default() });
    world.run(Duration::from_secs(5));
    world.kill(id(3));
    world.run(Duration::from_secs(30));
    assert_eq!(stage(&mut world, 3, StagedChange::ReplaceBy(id(6))), Ok(AdminResponse::Staged));
    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    assert!(plan.warnings[0].contains("not settled until n3 is up again"), "{:?}", plan.warnings);
    assert_committed(&world.commit(id(1), 3));
    world.run(Duration::from_secs(20));
    assert!(!world.is_settled(id(1)));
    assert_eq!(state_of(&mut world, 3), Some(MemberState::Down));
    let expected = AdminResponse::DeclaredDead { names: vec!["n3".to_owned()] };
    assert_eq!(stage(&mut world, 3, StagedChange::RemoveDead), Ok(expected));
    assert!(matches!(state_of(&mut world, 3), None | Some(MemberState::Removed)));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
}

#[test]
fn levels_survive_random_crashes() {
    for seed in 0..20 {
        let mut world = World::cluster(seed, 4);
        stage_weight(&mut world, 1, 300);
        assert_committed(&world.commit(id(1), 3));
        // The world checks that no level goes down.
        for _ in 0..12 {
            let victim = id(1 + u64::from(world.random.below(4)));
            let delay_ms = u64::from(world.random.below(900));
            world.run(Duration::from_millis(delay_ms));
            world.kill(victim);
            world.restart(victim);
        }
        world.run_until("the change settles", |world| all_have_settled(world, 3));
    }
}

/// A node that loses its votes also gets a new id, so it can never vote twice (safety rule 19).
#[test]
fn wiped_node_replaces_its_old_identity() {
    let mut world = World::cluster(1, 3);
    world.kill(id(3));
    world.start_as(
        "n3",
        id(9),
        &super::world::Flags { seeds: vec!["n1".into()], ..Default::default() },
    );
    world.run_until("it is staged", |world| {
        world.facts(id(1)).staged.values().any(|s| s.change == Some(StagedChange::ReplaceBy(id(9))))
    });
    // The node has a new address, so only silence shows that the old one is gone.
    world.run(Duration::from_mins(1));
    let before = world.nodes[&id(1)].ring().expect("a ring").clone();
    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    assert!(plan.warnings.iter().any(|warning| warning.contains("an empty node")));
    assert_committed(&world.commit(id(1), 3));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
    let after = world.nodes[&id(9)].ring().expect("a ring").clone();
    let map_id = |node: &NodeId| if *node == id(3) { id(9) } else { *node };
    for (old, new) in before.table.iter().zip(&after.table) {
        assert_eq!(old.iter().map(map_id).collect::<Vec<_>>(), *new);
    }
    assert!(after.dead.contains(&id(3)) && after.members[&id(9)].name == "n3");
}

#[test]
fn minority_continues_after_forced_recovery() {
    let mut world = World::cluster(1, 5);
    world.kill(id(4));
    world.run(Duration::from_secs(30));
    let result = world.call(id(1), AdminRequest::Recover);
    assert_refused(&result, |error| matches!(error, AdminError::MajorityAlive { .. }));

    world.kill(id(3));
    world.kill(id(5));
    world.run(Duration::from_secs(30));
    assert_minority_cannot_commit(&mut world);
    world.stalled_nodes.insert(id(2));
    assert_committed(&world.call(id(1), AdminRequest::Recover));
    for number in 3..=5 {
        let state = state_of(&mut world, number);
        assert_eq!(state, Some(MemberState::Removed), "it must not be started again");
    }
    world.stalled_nodes.clear();
    world.kill(id(2));
    world.restart(id(2));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
    let ring = world.nodes[&id(2)].ring().expect("a ring").clone();
    assert_eq!(ring.members.keys().copied().collect::<Vec<_>>(), [id(1), id(2)]);
    assert!(ring.forced.contains(&RingVersion(3)) && ring.dead.contains(&id(5)));

    // Later rings keep the record of the forced version, and the abandoned nodes are refused.
    stage_weight(&mut world, 1, 50);
    assert_committed(&world.commit(id(1), 4));
    assert!(world.nodes[&id(1)].ring().is_some_and(|ring| ring.forced.contains(&RingVersion(3))));
    world.restart(id(5));
    world.run_until("the node learns of its removal", |world| world.is_removed(id(5)));
    let members = world.status(id(5)).members;
    let own_state = members.iter().find(|member| member.id == id(5)).map(|member| member.state);
    assert_eq!(own_state, Some(MemberState::Removed), "its own ring still has it as a member");
}

#[test]
fn unseen_peers_are_not_reachable_after_restart() {
    let mut world = World::cluster(1, 3);
    for number in 1..=3 {
        world.kill(id(number));
    }
    world.restart(id(1));
    let unseen = ["n2", "n3"].map(str::to_owned).to_vec();
    for seconds in [0, 10] {
        world.run(Duration::from_secs(seconds));
        let result = world.call(id(1), AdminRequest::Recover);
        assert_refused(
            &result,
            |error| matches!(error, AdminError::MajorityAlive { missing, .. } if *missing == unseen),
        );
    }
    world.run(Duration::from_mins(1));
    assert_committed(&world.call(id(1), AdminRequest::Recover));
}

#[test]
fn recovery_unblocks_change_in_progress() {
    let mut world = World::cluster(1, 5);
    world.stalled_nodes.insert(id(2));
    stage_weight(&mut world, 2, 300);
    assert_committed(&world.commit(id(1), 3));
    for number in 3..=5 {
        world.kill(id(number));
    }
    world.run(Duration::from_mins(1));
    // Node 5 has failed after the review, and counts as alive.
    let outdated = world.call(id(1), AdminRequest::RecoverReviewed([id(3), id(4)].into()));
    assert_refused(&outdated, |error| matches!(error, AdminError::MajorityAlive { .. }));
    let names = ["n3", "n4", "n5"].map(str::to_owned).to_vec();
    assert_eq!(world.call(id(1), AdminRequest::Recover), Ok(AdminResponse::DeclaredDead { names }));
    world.stalled_nodes.clear();
    world.kill(id(2));
    world.restart(id(2));
    world.run_until("the change settles", |world| all_have_settled(world, 3));
}

/// Asserts that commits fail without a majority.
fn assert_minority_cannot_commit(world: &mut World) {
    let weight = Weight::new(50).expect("a valid weight");
    assert_eq!(stage(world, 1, StagedChange::Weight(weight)), Ok(AdminResponse::Staged));
    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    assert!(plan.warnings[0].contains("requires 3 of 5 members"), "{:?}", plan.warnings);
    let result = world.commit(id(1), 3);
    assert_refused(&result, |error| matches!(error, AdminError::Unreachable { .. }));
    assert_eq!(world.call(id(1), AdminRequest::Discard), Ok(AdminResponse::Discarded));
}
