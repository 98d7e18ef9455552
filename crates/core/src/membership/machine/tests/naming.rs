//! Tests name conflicts, and plans that would lose data.

use std::time::Duration;

use super::world::{Flags, World, assert_committed, assert_nothing_planned, assert_refused, id};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult, MemberState};
use crate::membership::effect::{MembershipInput, MembershipObservation};
use crate::membership::facts::{Facts, StagedFact};
use crate::ring::{Danger, Plan, RingVersion, StageSlot, StagedChange, Weight};
use crate::time::{Stamp, WallTime};

fn join_flags() -> Flags {
    Flags { seeds: vec!["n1".into()], ..Flags::default() }
}

fn plan(world: &mut World, node: u64) -> Plan {
    match world.call(id(node), AdminRequest::Plan) {
        Ok(AdminResponse::Plan(plan)) => plan,
        other => panic!("{other:?}"),
    }
}

fn stage(world: &mut World, node: u64, change: StagedChange) {
    let result = world.call(id(1), AdminRequest::Stage { node: id(node), change });
    assert_eq!(result, Ok(AdminResponse::Staged));
}

fn commit(world: &mut World, version: u64, give_up: &[&str]) -> AdminResult {
    let version = RingVersion(version);
    let give_up = give_up.iter().map(|&name| name.to_owned()).collect();
    world.call(id(1), AdminRequest::Commit { version, give_up })
}

fn is_danger(error: &AdminError, names: &[&str]) -> bool {
    matches!(error, AdminError::Danger { names: actual, .. } if actual == names)
}

#[test]
fn join_with_taken_name_waits_until_member_is_down() {
    let mut world = World::cluster(1, 3);
    world.start_as("n3", id(9), &join_flags());
    world.run(Duration::from_mins(3));
    let is_name_taken = |observation: &MembershipObservation| {
        matches!(observation, MembershipObservation::NameTaken { name, member, address }
            if name == "n3" && *member == id(3) && address == "n3")
    };
    assert!(world.nodes[&id(9)].observations.iter().any(is_name_taken));
    assert!(!world.facts(id(1)).staged.contains_key(&(id(9), StageSlot::Membership)));
    let current_plan = plan(&mut world, 1);
    assert!(
        current_plan.changes.is_empty() && current_plan.warnings[0].contains("cluster replace n3")
    );
    let namesakes = world.status(id(1)).members.into_iter().filter(|member| member.name == "n3");
    let states: Vec<_> = namesakes.map(|member| (member.id, member.state)).collect();
    assert_eq!(states, [(id(3), MemberState::Up), (id(9), MemberState::Joining)]);

    world.kill(id(3));
    world.run(Duration::from_mins(1));
    assert_committed(&commit(&mut world, 3, &[]));
    let ring = world.nodes[&id(9)].ring().expect("a ring").clone();
    assert!(ring.dead.contains(&id(3)) && ring.members[&id(9)].name == "n3");
}

/// Stages the same changes as a version 0.1.0 node that joins under an existing member's name.
fn stage_legacy_join(world: &mut World, new: u64, old: u64) {
    let at = (Stamp::at(WallTime::from_millis(1_700_000_900_000)), id(new));
    let join = StagedChange::Join {
        name: format!("n{old}"),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: None,
    };
    let fact = |change| StagedFact { at, change: Some(change) };
    let staged = [
        ((id(new), StageSlot::Membership), fact(join)),
        ((id(old), StageSlot::Membership), fact(StagedChange::ReplaceBy(id(new)))),
    ];
    let facts = Box::new(Facts { staged: staged.into(), ..Facts::default() });
    let message = MembershipMessage::Delta { facts, wants: None };
    world.step(id(1), MembershipInput::Peer { from: id(new), message });
}

#[test]
fn legacy_join_does_not_evict_live_member() {
    let mut world = World::cluster(1, 3);
    world.start_as("n3", id(9), &join_flags());
    world.run(Duration::from_secs(5));
    stage_legacy_join(&mut world, 9, 3);
    let current_plan = plan(&mut world, 1);
    assert!(
        current_plan.changes.is_empty() && current_plan.warnings[0].contains("cluster replace n3")
    );
    assert_refused(&commit(&mut world, 3, &[]), |error| *error == AdminError::NothingStaged);

    // A brief suspicion is not enough.
    world.step(id(1), MembershipInput::Suspect(id(3)));
    assert!(plan(&mut world, 1).changes.is_empty());
}

#[test]
fn operator_can_replace_live_member_with_namesake() {
    let mut world = World::cluster(1, 3);
    world.start_as("n3", id(9), &join_flags());
    world.run(Duration::from_secs(5));
    stage(&mut world, 3, StagedChange::ReplaceBy(id(9)));
    assert_committed(&commit(&mut world, 3, &[]));
    let ring = world.nodes[&id(1)].ring().expect("a ring").clone();
    assert!(ring.removed.contains(&id(3)) && !ring.dead.contains(&id(3)), "it hands over");
    assert_eq!(ring.members[&id(9)].name, "n3");
    world.run_until("the change settles", |world| {
        world.is_settled(id(1)) && world.is_settled(id(9))
    });
}

#[test]
fn second_joiner_with_same_name_is_excluded() {
    let mut world = World::with_joiners(1, 2);
    world.start_as("n2", id(9), &join_flags());
    world.run(Duration::from_secs(5));
    let current_plan = plan(&mut world, 1);
    assert_eq!(current_plan.changes.len(), 1, "{current_plan:?}");
    assert!(current_plan.warnings.iter().any(|warning| warning.contains("another --name")));
    assert_committed(&commit(&mut world, 2, &[]));
}

#[test]
fn evicting_live_member_requires_give_up() {
    let mut world = World::cluster(1, 4);
    stage(&mut world, 4, StagedChange::RemoveDead);
    let current_plan = plan(&mut world, 1);
    assert_eq!(current_plan.dangers, [Danger::RunningNode { name: "n4".to_owned() }]);
    assert_eq!(current_plan.give_up, [id(4)].into());
    for give_up in [&[][..], &["n3"]] {
        assert_refused(&commit(&mut world, 3, give_up), |error| is_danger(error, &["n4"]));
    }
    assert_committed(&commit(&mut world, 3, &["n4"]));
}

#[test]
fn removing_replicated_dead_member_needs_no_give_up() {
    let mut world = World::cluster(1, 4);
    world.kill(id(4));
    world.run(Duration::from_secs(1));
    stage(&mut world, 4, StagedChange::RemoveDead);
    assert_eq!(plan(&mut world, 1).give_up, [].into());
    assert_committed(&commit(&mut world, 3, &[]));
}

#[test]
fn losing_only_copies_requires_give_up() {
    let mut world = World::with_joiners(1, 3);
    // The new owners make no progress, and the founder dies with all the data.
    world.stalled_nodes.extend([id(2), id(3)]);
    assert_committed(&commit(&mut world, 2, &[]));
    world.run(Duration::from_secs(5));
    world.kill(id(1));
    world.run(Duration::from_secs(5));
    let call_n2 = |world: &mut World, request| world.call(id(2), request);
    let change = StagedChange::RemoveDead;
    let result = call_n2(&mut world, AdminRequest::Stage { node: id(1), change });
    assert_eq!(result, Ok(AdminResponse::Staged));
    let current_plan = plan(&mut world, 2);
    assert_eq!(
        current_plan.dangers[0],
        Danger::OnlyCopies { partitions: 16, names: vec!["n1".to_owned()] }
    );
    let commit = |give_up: &[&str]| AdminRequest::Commit {
        version: RingVersion(3),
        give_up: give_up.iter().map(|&name| name.to_owned()).collect(),
    };
    assert_refused(&call_n2(&mut world, commit(&[])), |error| is_danger(error, &["n1"]));
    let expected = AdminResponse::DeclaredDead { names: vec!["n1".to_owned()] };
    assert_eq!(call_n2(&mut world, commit(&["n1"])), Ok(expected));
}

#[test]
fn expelled_node_stops_coordinating() {
    let mut world = World::cluster(1, 3);
    world.step(id(3), MembershipInput::Expelled { by: Some(id(1)) });
    let view = world.nodes[&id(3)].view.clone().expect("a published view");
    assert!(view.ring_as_member().is_some() && view.ring_as_coordinator().is_none());
    assert!(world.nodes[&id(3)].observations.contains(&MembershipObservation::Removed));
    world.split(&[1, 2], &[3]);
    world.run(Duration::from_mins(1));
    assert_eq!(world.call(id(3), AdminRequest::Recover), Err(AdminError::NotMember));
    world.kill(id(3));
    world.restart(id(3));
    world.run(Duration::from_mins(1));
    assert!(!coordinates(&world, 3), "it remembers its removal");
}

#[test]
fn expelled_node_administers_nothing_until_a_newer_ring_has_it() {
    let mut world = World::cluster(1, 3);
    world.step(id(3), MembershipInput::Expelled { by: Some(id(2)) });
    for request in [AdminRequest::ResetAccess, AdminRequest::Buckets] {
        assert_eq!(world.call(id(3), request), Err(AdminError::NotMember));
    }
    world.start(id(4), &Flags { seeds: vec!["n1".to_owned()], ..Flags::default() });
    world.run(Duration::from_secs(10));
    assert!(world.commit(id(1), 3).is_ok());
    world.run(Duration::from_secs(10));
    assert!(coordinates(&world, 3));
}

#[test]
fn member_overrules_expulsion_by_seed() {
    let mut world = World::cluster(1, 3);
    world.run(Duration::from_secs(5));
    world.step(id(3), MembershipInput::Expelled { by: None });
    assert!(coordinates(&world, 3));
    world.kill(id(3));
    world.restart(id(3));
    world.step(id(3), MembershipInput::Expelled { by: None });
    assert!(!coordinates(&world, 3), "no member has been heard yet");
    world.run(Duration::from_secs(10));
    assert!(coordinates(&world, 3));
}

fn coordinates(world: &World, node: u64) -> bool {
    world.nodes[&id(node)].view.as_ref().is_some_and(|view| view.ring_as_coordinator().is_some())
}

fn all_are_up(world: &World) -> bool {
    world.nodes.values().all(|node| {
        node.view.as_ref().is_some_and(|view| view.ring.is_some() && view.suspected.is_empty())
    })
}

#[test]
fn member_with_new_address_is_found_promptly() {
    let mut world = World::cluster(1, 3);
    world.kill(id(2));
    world.run(Duration::from_secs(1));
    world.start(id(2), &Flags { address: Some("elsewhere".into()), ..Flags::default() });
    world.run(Duration::from_secs(4));
    assert!(all_are_up(&world));
    assert_nothing_planned(&world.call(id(1), AdminRequest::Plan));
}

#[test]
fn members_with_new_addresses_reconnect_via_one_seed() {
    let mut world = World::cluster(1, 3);
    for number in 1..=3 {
        world.kill(id(number));
    }
    for number in 1..=3 {
        let seeds = if number == 1 { vec![] } else { vec!["new-1".to_owned()] };
        let address = Some(format!("new-{number}"));
        world.start(id(number), &Flags { seeds, address, ..Flags::default() });
    }
    world.run(Duration::from_secs(8));
    assert!(all_are_up(&world));
}

#[test]
fn down_joiner_is_excluded_from_plan() {
    let mut world = World::cluster(1, 3);
    world.start_as("n9", id(9), &join_flags());
    world.run(Duration::from_secs(30));
    assert_eq!(plan(&mut world, 1).changes.len(), 1);
    world.kill(id(9));
    world.run(Duration::from_mins(1));
    let current_plan = plan(&mut world, 1);
    assert!(
        current_plan.changes.is_empty() && current_plan.warnings[0].contains("it is down"),
        "{current_plan:?}"
    );
    assert_eq!(commit(&mut world, 3, &[]), Err(AdminError::NothingStaged));

    world.restart(id(9));
    world.run(Duration::from_secs(30));
    assert_committed(&commit(&mut world, 3, &[]));
}

/// The joiner's address may have been reassigned to another node.
#[test]
fn departed_joiner_is_not_dialled_until_it_returns() {
    for name in ["wrong", "n3"] {
        let mut world = World::cluster(1, 3);
        let dialler_count = |world: &World| {
            let members = (1..=3).map(|number| &world.nodes[&id(number)]);
            members.filter(|member| member.addresses.contains_key(&id(9))).count()
        };
        world.start_as(name, id(9), &join_flags());
        world.run(Duration::from_secs(10));
        assert_eq!(dialler_count(&world), 3, "{name} is there");
        world.kill(id(9));
        world.run(Duration::from_mins(3));
        assert_eq!(dialler_count(&world), 0, "{name} has gone");
        world.start_as(name, id(9), &join_flags());
        world.run(Duration::from_secs(10));
        assert_eq!(dialler_count(&world), 3, "{name} is back");
    }
}

#[test]
fn returning_node_is_never_both_planned_and_excluded() {
    let mut world = World::cluster(1, 3);
    world.kill(id(3));
    world.start_as("n3", id(9), &join_flags());
    let mut was_planned = false;
    for _ in 0..60 {
        world.run(Duration::from_secs(1));
        let current_plan = plan(&mut world, 1);
        let is_excluded = current_plan.warnings.iter().any(|warning| warning.contains("left out"));
        assert!(current_plan.changes.is_empty() || !is_excluded, "{current_plan:?}");
        was_planned |= !current_plan.changes.is_empty();
    }
    assert!(was_planned);
}
