//! Tests that each ring version is chosen exactly once, by a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{World, assert_committed, assert_nothing_planned, assert_refused, id};
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, PlanDigest};
use crate::membership::effect::MembershipInput;
use crate::membership::register::{Ballot, RegisterMessage};
use crate::ring::{Plan, RingVersion, StagedChange, Weight};

fn stage_weight(node: NodeId, weight: u32) -> AdminRequest {
    let weight = Weight::new(weight).expect("a valid weight");
    AdminRequest::Stage { node, change: StagedChange::Weight(weight) }
}

fn commit(version: u64) -> AdminRequest {
    AdminRequest::Commit { version: RingVersion(version), give_up: BTreeSet::new() }
}

fn all_know_version(world: &World, version: u64) -> bool {
    world.nodes.keys().all(|&node| world.version(node) == version)
}

fn nothing_staged(error: &AdminError) -> bool {
    *error == AdminError::NothingStaged
}

#[test]
fn stale_version_is_refused_with_current_plan() {
    let mut world = World::with_joiners(1, 2);
    let result = world.commit(id(1), 3);
    assert_refused(&result, |error| {
        matches!(error, AdminError::StaleVersion { requested: RingVersion(3), current }
            if current.version() == RingVersion(2))
    });
    assert_committed(&world.commit(id(1), 2));
    let result = world.commit(id(1), 2);
    assert_refused(&result, nothing_staged);
}

fn commit_reviewed(plan: &Plan) -> AdminRequest {
    let (version, digest) = (plan.version(), PlanDigest::from_plan(plan));
    AdminRequest::CommitReviewed { version, digest, give_up: BTreeSet::new() }
}

/// Staging more changes doesn't change the plan's version.
#[test]
fn change_staged_after_review_is_not_committed() {
    let mut world = World::cluster(1, 3);
    world.call(id(1), stage_weight(id(1), 300)).expect("all are up");
    let Ok(AdminResponse::Plan(reviewed)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    world.call(id(2), stage_weight(id(2), 300)).expect("all are up");
    world.run(Duration::from_secs(5));
    let result = world.call(id(1), commit_reviewed(&reviewed));
    let Err(AdminError::StaleVersion { current, .. }) = result else { panic!("{result:?}") };
    assert_eq!((current.version(), current.changes.len()), (reviewed.version(), 2));
    // All members compute the same plan, so any of them can commit it.
    assert_committed(&world.call(id(3), commit_reviewed(&current)));
}

#[test]
fn only_members_plan_and_commit() {
    let mut world = World::with_joiners(1, 2);
    assert_refused(&world.call(id(2), AdminRequest::Plan), |e| *e == AdminError::NotMember);
    assert_refused(&world.commit(id(2), 2), |e| *e == AdminError::NotMember);
    assert_refused(&world.call(id(2), AdminRequest::Discard), |e| *e == AdminError::NotMember);
}

#[test]
fn concurrent_commit_on_same_node_is_refused() {
    let mut world = World::with_joiners(1, 2);
    let first = world.submit(id(1), commit(2));
    let second = world.submit(id(1), commit(2));
    assert_eq!(world.response(second), Some(&Err(AdminError::Busy)));
    world.run_until("a response", |world| world.response(first).is_some());
    assert_committed(world.response(first).expect("the request has completed"));
}

#[test]
fn only_majority_side_commits() {
    let mut world = World::cluster(1, 5);
    world.split(&[1, 2], &[3, 4, 5]);
    let minority = world.submit(id(1), stage_weight(id(1), 101));
    let majority = world.submit(id(4), stage_weight(id(5), 101));
    world.run_until("both responses", |world| {
        world.response(minority).is_some() && world.response(majority).is_some()
    });
    assert_eq!(world.response(majority), Some(&Ok(AdminResponse::Staged)));
    for side in [id(1), id(4)] {
        let Ok(AdminResponse::Plan(plan)) = world.call(side, AdminRequest::Plan) else {
            panic!("no plan")
        };
        assert!(plan.moves.is_empty(), "moves would wait for owners on the other side");
    }
    let minority = world.submit(id(1), commit(3));
    let majority = world.submit(id(4), commit(3));
    world.run_until("both responses", |world| {
        world.response(minority).is_some() && world.response(majority).is_some()
    });
    assert_committed(world.response(majority).expect("the request has completed"));
    let result = world.response(minority).expect("the request has completed");
    assert_refused(result, |error| matches!(error, AdminError::Unreachable { .. }));
    world.heal();
    world.run_until("one ring", |world| all_know_version(world, 3));
    let ring = world.nodes[&id(1)].ring().expect("a ring").clone();
    assert_eq!(ring.members[&id(5)].weight.get(), 101);
    assert_eq!(ring.members[&id(1)].weight.get(), 100);
    world.run_until("the change settles", |world| world.is_settled(id(1)));
    // The minority's staged change has survived, and can now be committed.
    assert_committed(&world.commit(id(1), 4));
}

#[test]
fn one_of_two_concurrent_commits_wins() {
    let (mut superseded, mut committed) = (0, 0);
    for seed in 0..30 {
        let mut world = World::cluster(seed, 5);
        world.faults.delay_max_millis = 50;
        // Neither side knows the other's change, so they propose different rings.
        world.split(&[1, 2], &[3, 4, 5]);
        world.submit(id(1), stage_weight(id(1), 300));
        world.submit(id(5), stage_weight(id(5), 300));
        world.run(Duration::from_millis(200));
        world.heal();
        let request_ids = [world.submit(id(1), commit(3)), world.submit(id(5), commit(3))];
        world.run_until("both responses", |w| {
            request_ids.iter().all(|&id| w.response(id).is_some())
        });
        for id in request_ids {
            match world.response(id).expect("the request has completed") {
                Ok(AdminResponse::Committed(ring)) => {
                    assert_eq!(ring.version, RingVersion(3));
                    committed += 1;
                }
                Err(AdminError::Superseded { chosen: RingVersion(3) }) => superseded += 1,
                // The node had just learned of the other change.
                Err(AdminError::StaleVersion { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
        world.run_until("one ring", |world| all_know_version(world, 3));
    }
    assert_eq!(committed, 30);
    assert!(superseded > 20, "only {superseded} commits conflicted in the register");
}

#[test]
fn indeterminate_commit_completes_later() {
    let mut world = World::cluster(1, 4);
    world.call(id(1), stage_weight(id(1), 300)).expect("all are up");
    let request_id = world.submit_with_timeout(id(1), commit(3), Duration::from_secs(3));
    world.run_until("an accept is sent", |w| w.sent.iter().any(|(_, _, kind)| *kind == "accept"));
    // The votes are cast, but never reach the proposer.
    world.cut_links.extend([2, 3, 4].map(|other| (id(other), id(1))));
    world.run_until("a response", |world| world.response(request_id).is_some());
    let result = world.response(request_id).expect("the request has completed").clone();
    assert_refused(&result, |error| matches!(error, AdminError::Unreachable { .. }));
    world.heal();
    world.run_until("the ring is chosen", |world| all_know_version(world, 3));
    assert_eq!(world.nodes[&id(1)].ring().expect("a ring").members[&id(1)].weight.get(), 300);
}

#[test]
fn dead_node_learns_of_removal_on_restart() {
    let mut world = World::cluster(1, 4);
    world.kill(id(4));
    let remove = AdminRequest::Stage { node: id(4), change: StagedChange::RemoveDead };
    assert_eq!(world.call(id(1), remove), Ok(AdminResponse::Staged));
    assert_committed(&world.commit(id(1), 3));
    world.restart(id(4));
    world.run_until("the node learns of its removal", |world| world.is_removed(id(4)));
    world.kill(id(4));
    world.restart(id(4));
    world.run(Duration::from_secs(5));
    assert_nothing_planned(&world.call(id(1), AdminRequest::Plan));
    assert!(!world.facts(id(1)).nodes.contains_key(&id(4)));
}

/// The kinds of the messages that a node has sent, in order.
fn sent_by(world: &World, node: NodeId) -> Vec<&'static str> {
    world.sent.iter().filter(|(from, ..)| *from == node).map(|(.., kind)| *kind).collect()
}

/// Once a ring has a successor, its register is decided (safety rule 15).
#[test]
fn prepare_for_old_ring_gets_no_promise() {
    let mut world = World::cluster(1, 3);
    world.sent.clear();
    for (base, expected) in [(1, 0), (2, 1)] {
        let ballot = Ballot { round: 100 + base, node: id(1).get() };
        let message = RegisterMessage::Prepare { ballot };
        let message = MembershipMessage::Register { base: RingVersion(base), message };
        world.step(id(2), MembershipInput::Peer { from: id(1), message });
        world.run(Duration::from_millis(100));
        let promises = sent_by(&world, id(2)).into_iter().filter(|kind| *kind == "promise");
        assert_eq!(promises.count(), expected, "after ring {base}");
    }
}
