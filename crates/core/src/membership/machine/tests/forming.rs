//! Tests founding a single-node cluster and growing it through staged joins.

use std::time::Duration;

use super::world::{
    CLUSTER, Flags, PARTITIONS, World, assert_committed, assert_nothing_planned, id, name,
};
use crate::feature::{DataFormat, FEATURE_LEVEL};
use crate::identity::{BootNonce, BootNumber, ClusterId};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, MemberState};
use crate::membership::effect::{Introduction, MembershipInput, MembershipObservation};
use crate::ring::{RingVersion, StagedChange, Weight};

fn founder_flags() -> Flags {
    Flags { bootstrap: Some(CLUSTER), ..Flags::default() }
}

fn join_flags(seeds: &[&str]) -> Flags {
    Flags { seeds: seeds.iter().map(|&seed| seed.to_owned()).collect(), ..Flags::default() }
}

#[test]
fn founder_publishes_ring_once_durable() {
    let mut world = World::new(1);
    world.start(id(1), &founder_flags());
    assert!(world.nodes[&id(1)].ring().is_none(), "nothing is durable yet");
    world.run(Duration::from_millis(50));
    let ring = world.nodes[&id(1)].ring().expect("it was saved by now");
    assert_eq!((ring.cluster, ring.version), (CLUSTER, RingVersion(1)));
    assert_eq!(ring.table, vec![vec![id(1)]; PARTITIONS as usize]);
    assert_eq!(world.nodes[&id(1)].directory.cluster, Some(CLUSTER));
}

#[test]
fn one_node_becomes_three_then_five() {
    let mut world = World::with_joiners(1, 3);
    let status = world.status(id(1));
    let states: Vec<_> = status.members.iter().map(|m| (m.name.as_str(), m.state)).collect();
    let (up, joining_state) = (MemberState::Up, MemberState::Joining);
    assert_eq!(states, [("n1", up), ("n2", joining_state), ("n3", joining_state)]);
    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    assert_eq!((plan.version(), plan.changes.len()), (RingVersion(2), 2));

    let result = world.commit(id(1), 2);
    let Ok(AdminResponse::Committed(ring)) = result else { panic!("{result:?}") };
    assert_eq!(*ring, plan.ring);
    for number in 1..=3 {
        assert_eq!(world.version(id(number)), 2, "all nodes have the ring once the commit returns");
    }

    for number in 4..=5 {
        world.start(id(number), &join_flags(&["n2", "n3"]));
    }
    world.run(Duration::from_secs(10));
    // A commit works on any member.
    assert_committed(&world.commit(id(3), 3));
    world.run(Duration::from_secs(5));
    for number in 1..=5 {
        let status = world.status(id(number));
        assert_eq!(status.members.len(), 5);
        assert!(status.members.iter().all(|member| member.state == MemberState::Up));
        assert!(status.members.iter().all(|member| member.share > 0.1));
        assert!(status.members.iter().all(|member| member.ring == RingVersion(3)));
        let node = &world.nodes[&id(number)];
        assert!(!node.observations.iter().any(|o| matches!(o, MembershipObservation::PeerDown(_))));
    }
}

#[test]
fn joiner_saves_cluster_id_before_sending() {
    let mut world = World::new(1);
    world.start(id(1), &founder_flags());
    world.run(Duration::from_secs(1));
    world.start(id(2), &join_flags(&["n1"]));
    while world.nodes[&id(2)].directory.cluster.is_none() {
        assert!(!world.sent.iter().any(|(from, _, _)| *from == id(2)));
        world.run(Duration::from_micros(100));
    }
    let staged = MembershipObservation::JoinStaged(id(2));
    world.run_until("the join is staged", |world| {
        world.nodes[&id(2)].observations.contains(&staged)
    });
    assert!(world.sent.iter().any(|(from, _, _)| *from == id(2)));
}

#[test]
fn finds_seed_that_starts_late() {
    let mut world = World::new(1);
    world.start(id(2), &join_flags(&["n1"]));
    world.run(Duration::from_secs(20));
    world.start(id(1), &founder_flags());
    world.run_until("the seed is retried", |world| world.version(id(2)) == 1);
}

#[test]
fn member_restarts_without_seeds() {
    let mut world = World::cluster(1, 3);
    world.kill(id(2));
    world.run(Duration::from_secs(2));
    world.restart(id(2));
    let view = world.nodes[&id(2)].view.clone().expect("the restored view is published");
    assert!(view.ring_as_member().is_some());
    world.run(Duration::from_secs(5));
    let plan = world.call(id(1), AdminRequest::Plan);
    assert_nothing_planned(&plan);
    assert!(world.nodes[&id(1)].view.as_ref().is_some_and(|view| view.suspected.is_empty()));
}

#[test]
fn whole_cluster_restarts_without_flags() {
    let mut world = World::cluster(1, 3);
    for number in 1..=3 {
        world.kill(id(number));
    }
    for number in 1..=3 {
        world.restart(id(number));
    }
    world.run(Duration::from_secs(5));
    for number in 1..=3 {
        let status = world.status(id(number));
        assert!(status.members.iter().all(|member| member.state == MemberState::Up));
    }
}

#[test]
fn discarded_joiner_stays_listed_and_can_be_staged_again() {
    let mut world = World::with_joiners(1, 2);
    let weight = Weight::new(250).expect("a weight");
    let change = StagedChange::Join { name: name(id(2)), zone: "z".into(), region: None, weight };
    let join = AdminRequest::Stage { node: id(2), change };
    assert_eq!(world.call(id(1), join.clone()), Ok(AdminResponse::Staged));
    assert_eq!(world.call(id(1), AdminRequest::Discard), Ok(AdminResponse::Discarded));
    world.run(Duration::from_mins(1));

    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else { panic!() };
    assert_eq!(plan.changes, []);
    assert!(plan.warnings[0].contains(&format!("`stator cluster join {}`", id(2))), "{plan:?}");
    let joiner = world.status(id(1)).members.pop().expect("two nodes");
    assert_eq!((joiner.id, joiner.state, joiner.weight), (id(2), MemberState::Joining, weight));

    assert_eq!(world.call(id(1), join), Ok(AdminResponse::Staged));
    assert_committed(&world.commit(id(1), 2));
}

#[test]
fn discarded_joiner_is_forgotten_once_it_stops() {
    let mut world = World::with_joiners(1, 2);
    assert_eq!(world.call(id(1), AdminRequest::Discard), Ok(AdminResponse::Discarded));
    world.kill(id(2));
    world.run(Duration::from_mins(1));
    assert_eq!(world.status(id(1)).members.len(), 1);
}

#[test]
fn restarted_joiner_restages_join() {
    let mut world = World::with_joiners(1, 2);
    let result = world.call(id(1), AdminRequest::Discard);
    assert_eq!(result, Ok(AdminResponse::Discarded));
    world.run(Duration::from_secs(3));
    let plan = world.call(id(1), AdminRequest::Plan);
    assert_nothing_planned(&plan);
    world.kill(id(2));
    world.restart(id(2));
    world.run(Duration::from_secs(5));
    assert_committed(&world.commit(id(1), 2));
}

#[test]
fn ignores_node_of_other_cluster() {
    let mut world = World::cluster(1, 2);
    let cluster = ClusterId::new(0xf0);
    world.start(id(9), &Flags { bootstrap: Some(cluster), ..Flags::default() });
    world.run(Duration::from_secs(1));
    let facts = Box::new(world.facts(id(9)).clone());
    let before = world.facts(id(1)).clone();

    let (boot, nonce) = (BootNumber(1), BootNonce(1));
    let foreign_peer = Introduction { node: id(9), cluster: Some(cluster), boot, nonce };
    world.step(id(1), MembershipInput::Introduced(foreign_peer));
    let message = MembershipMessage::Delta { facts, wants: None };
    world.step(id(1), MembershipInput::Peer { from: id(9), message });

    assert_eq!(*world.facts(id(1)), before);
    let expected = MembershipObservation::ForeignCluster { node: id(9), cluster };
    assert!(world.nodes[&id(1)].observations.contains(&expected));
}

#[test]
fn init_with_join_founds_only_if_no_seed_has_cluster() {
    let mut world = World::new(1);
    let flags = Flags {
        bootstrap: Some(CLUSTER),
        seeds: vec!["n2".into(), "n3".into()],
        ..Flags::default()
    };
    world.start(id(2), &join_flags(&["n1"]));
    world.start(id(1), &flags);
    world.run(Duration::from_mins(1));
    assert_eq!(world.version(id(1)), 0, "n3 was never reached");
    world.start(id(3), &join_flags(&["n1"]));
    world.run_until("all seeds are reached", |world| world.version(id(1)) == 1);
    world.run_until("the seeds join", |world| {
        world.version(id(3)) == 1 && world.version(id(2)) == 1
    });
}

#[test]
fn founder_with_peers_takes_no_data_before_the_first_commit() {
    let takes_data = |world: &World| {
        let view = world.nodes[&id(1)].view.as_ref();
        view.is_some_and(|view| view.ring_as_coordinator().is_some())
    };
    let mut world = World::new(1);
    world.start(id(2), &join_flags(&["n1"]));
    world.start(id(1), &Flags { bootstrap: Some(CLUSTER), ..join_flags(&["n2"]) });
    world.run(Duration::from_secs(20));
    world.kill(id(1));
    world.restart(id(1));
    world.run(Duration::from_secs(5));
    assert_eq!(world.version(id(1)), 1);
    assert!(!takes_data(&world));
    assert_committed(&world.commit(id(1), 2));
    world.run_until("the cluster takes data", takes_data);
}

#[test]
fn joiner_of_a_cluster_with_zones_must_name_one() {
    let in_zone = |zone: &str, flags| Flags { zone: zone.to_owned(), ..flags };
    let mut world = World::new(1);
    world.start(id(1), &in_zone("a", founder_flags()));
    world.start(id(2), &join_flags(&["n1"]));
    world.run(Duration::from_secs(5));
    assert_eq!(world.commit(id(1), 2), Err(AdminError::ZoneMissing { names: vec![name(id(2))] }));
    world.kill(id(2));
    world.start(id(2), &in_zone("default", join_flags(&["n1"])));
    world.run(Duration::from_secs(5));
    assert_committed(&world.commit(id(1), 2));
}

#[test]
fn init_with_join_joins_cluster_of_seed() {
    let mut world = World::cluster(1, 2);
    let flags = Flags {
        bootstrap: Some(ClusterId::new(0xbad)),
        seeds: vec![name(id(2))],
        ..Flags::default()
    };
    world.start(id(3), &flags);
    world.run(Duration::from_secs(5));
    assert_eq!(world.nodes[&id(3)].directory.cluster, Some(CLUSTER));
    assert_committed(&world.commit(id(1), 3));
}

#[test]
fn first_ring_comes_from_a_member() {
    let mut world = World::with_joiners(1, 2);
    // An old joiner reports no format, and relays rings without their new fields.
    let mut facts = world.facts(id(2)).clone();
    facts.nodes.values_mut().for_each(|fact| fact.format = DataFormat::FIRST);
    world.kill(id(2));
    world.start(id(3), &join_flags(&["n2"]));
    world.run(Duration::from_secs(1));
    let joiner = Introduction {
        node: id(2),
        cluster: Some(CLUSTER),
        boot: BootNumber(1),
        nonce: BootNonce(1),
    };
    world.step(id(3), MembershipInput::Introduced(joiner));
    world.run(Duration::from_secs(1));
    let message = MembershipMessage::Delta { facts: facts.into(), wants: None };
    world.step(id(3), MembershipInput::Peer { from: id(2), message });
    assert!(world.facts(id(3)).ring.is_none());
    world.run(Duration::from_secs(10));
    assert_eq!(world.version(id(3)), 1);
}

/// Otherwise its members would go back to the write path of older releases, whose races lose data.
#[test]
fn new_cluster_keeps_the_newest_format_while_it_grows() {
    let mut world = World::with_joiners(1, 1);
    let format = |world: &World| world.nodes[&id(1)].view.as_ref().map(|view| view.common_format);
    assert_eq!(format(&world), Some(DataFormat::CURRENT));

    world.start(id(2), &join_flags(&["n1"]));
    world.run_until("the join is staged", |world| !world.facts(id(1)).staged.is_empty());
    world.kill(id(2));
    assert_eq!(world.facts(id(1)).format_of(id(2)), DataFormat::FIRST);
    let message = MembershipMessage::Heartbeat {
        sequence: 1,
        echo: 0,
        wants_response: false,
        feature_level: FEATURE_LEVEL,
        clock: None,
    };
    world.step(id(1), MembershipInput::Peer { from: id(2), message });
    assert!(matches!(world.commit(id(1), 2), Err(AdminError::VersionUnknown { .. })));

    world.restart(id(2));
    world.run(Duration::from_secs(5));
    assert_committed(&world.commit(id(1), 2));
    assert_eq!(format(&world), Some(DataFormat::CURRENT));
}

#[test]
fn restore_counts_for_a_dead_member_that_a_later_ring_removes() {
    let mut world = World::cluster(1, 3);
    let mut facts = world.facts(id(1)).clone();
    assert_eq!(facts.restore_version(), RingVersion(2));
    facts.change.dead.insert(id(3));
    assert_eq!(facts.restore_version(), RingVersion(3));

    assert_eq!(world.call(id(1), AdminRequest::RecordRestore), Ok(AdminResponse::RestoreRecorded));
    world.run(Duration::from_secs(3));
    let view = world.nodes[&id(2)].view.as_ref().expect("it runs");
    assert!(view.has_new_history_since(RingVersion(1)));
}
