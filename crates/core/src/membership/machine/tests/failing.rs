//! Tests peer failures, one-way link failures, and copied identities.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{Flags, World, id};
use crate::identity::{BootNonce, BootNumber, NodeId};
use crate::membership::MembershipMessage;
use crate::membership::admin::MemberState;
use crate::membership::effect::{Introduction, MembershipInput, MembershipObservation};
use crate::membership::facts::{Facts, FactsDigest};

fn suspects(world: &World, node: NodeId) -> BTreeSet<NodeId> {
    let view = world.nodes[&node].view.as_ref();
    view.map(|view| view.suspected.keys().copied().collect()).unwrap_or_default()
}

#[test]
fn killed_peer_is_down_until_restart() {
    let mut world = World::cluster(1, 3);
    world.kill(id(2));
    world.run(Duration::from_millis(50));
    assert_eq!(suspects(&world, id(1)), BTreeSet::from([id(2)]));
    let status = world.status(id(1));
    assert_eq!(status.members[1].state, MemberState::Down);
    world.restart(id(2));
    world.run_until("the peer is up", |world| suspects(world, id(1)).is_empty());
    let observations = &world.nodes[&id(1)].observations;
    assert!(observations.contains(&MembershipObservation::PeerDown(id(2))));
    assert!(observations.contains(&MembershipObservation::PeerUp(id(2))));
    assert_eq!(world.version(id(1)), 2, "no ownership was changed (rule 18)");
}

#[test]
fn both_ends_detect_one_way_failure() {
    let mut world = World::cluster(1, 3);
    world.cut_links.insert((id(1), id(2)));
    world.run(Duration::from_secs(25));
    assert_eq!(suspects(&world, id(1)), BTreeSet::from([id(2)]));
    assert_eq!(suspects(&world, id(2)), BTreeSet::from([id(1)]));
    assert_eq!(suspects(&world, id(3)), BTreeSet::new());
    world.heal();
    world.run(Duration::from_secs(5));
    assert_eq!(suspects(&world, id(1)), BTreeSet::new());
    assert_eq!(suspects(&world, id(2)), BTreeSet::new());
}

#[test]
fn shard_suspicion_lasts_until_round_trip() {
    let mut world = World::cluster(1, 3);
    world.step(id(1), MembershipInput::Suspect(id(3)));
    assert_eq!(suspects(&world, id(1)), BTreeSet::from([id(3)]));
    world.run(Duration::from_secs(4));
    assert_eq!(suspects(&world, id(1)), BTreeSet::new());
}

#[test]
fn tolerates_20_percent_message_loss() {
    let mut world = World::cluster(1, 3);
    world.faults.loss_percent = 20;
    world.run(Duration::from_mins(10));
    for node in world.nodes.values() {
        let is_alarm = |o: &MembershipObservation| matches!(o, MembershipObservation::PeerDown(_));
        assert!(!node.observations.iter().any(is_alarm));
    }
}

#[test]
fn node_without_cluster_ignores_messages() {
    let mut world = World::cluster(1, 2);
    let facts = Box::new(world.facts(id(1)).clone());
    world.start(id(7), &Flags { seeds: vec!["nobody".to_owned()], ..Flags::default() });
    let message = MembershipMessage::Delta { facts, wants: None };
    world.step(id(7), MembershipInput::Peer { from: id(1), message });
    assert_eq!(world.facts(id(7)).ring, None);
}

#[test]
fn ignores_peer_message_from_self() {
    let mut world = World::cluster(1, 2);
    world.sent.clear();
    let digest = FactsDigest::default();
    let message = MembershipMessage::Digest(digest);
    world.step(id(1), MembershipInput::Peer { from: id(1), message });
    assert!(!world.sent.iter().any(|(_, to, _)| *to == id(1)));
}

#[test]
fn process_with_copied_identity_stops() {
    let mut world = World::cluster(1, 3);
    // Another process has started from a copy with the same boot number, and connects to node 1.
    let copy = Introduction {
        node: id(2),
        cluster: world.nodes[&id(2)].directory.cluster,
        boot: BootNumber(world.nodes[&id(2)].directory.boot),
        nonce: BootNonce(0),
    };
    // Node 1 must first send the copy its stored fact about node 2.
    world.sent.clear();
    world.step(id(1), MembershipInput::Introduced(copy));
    assert_eq!(world.sent[0], (id(1), id(2), "delta"), "before anything else");
    let mut fact = world.facts(id(2)).nodes[&id(2)].clone();
    fact.nonce = BootNonce(0);
    let facts = Box::new(Facts { nodes: [(id(2), fact)].into(), ..Facts::default() });
    let message = MembershipMessage::Delta { facts, wants: None };
    world.step(id(2), MembershipInput::Peer { from: id(1), message });
    assert!(world.nodes[&id(2)].stop_reason.as_ref().is_some_and(|reason| reason.contains("copy")));
}

#[test]
fn handshake_with_own_id_and_other_nonce_stops_node() {
    let mut world = World::cluster(1, 2);
    let cluster = world.nodes[&id(1)].directory.cluster;
    let twin = Introduction { node: id(1), cluster, boot: BootNumber(1), nonce: BootNonce(0) };
    world.step(id(1), MembershipInput::Introduced(twin));
    assert!(world.nodes[&id(1)].stop_reason.is_some());
}

#[test]
fn restored_identity_stops_before_voting() {
    let mut world = World::cluster(1, 3);
    let copy = world.nodes[&id(3)].directory.clone();
    for _ in 0..2 {
        world.kill(id(3));
        world.restart(id(3));
        world.run(Duration::from_secs(3));
    }
    world.kill(id(3));
    world.nodes.get_mut(&id(3)).expect("it was started").directory = copy;
    world.restart(id(3));
    world.run(Duration::from_secs(3));
    assert!(
        world.nodes[&id(3)].stop_reason.as_ref().is_some_and(|reason| reason.contains("older"))
    );
}

#[test]
fn node_with_forgotten_votes_stops() {
    let mut world = World::cluster(1, 3);
    world.kill(id(3));
    let directory = &mut world.nodes.get_mut(&id(3)).expect("it was started").directory;
    assert!(directory.votes.sequence > 0 || directory.facts.nodes[&id(3)].votes == 0);
    directory.votes = crate::membership::register::Votes::default();
    world.restart(id(3));
    let mut fact = world.facts(id(1)).nodes[&id(3)].clone();
    fact.votes = 1;
    let facts = Box::new(Facts { nodes: [(id(3), fact)].into(), ..Facts::default() });
    let message = MembershipMessage::Delta { facts, wants: None };
    world.step(id(3), MembershipInput::Peer { from: id(1), message });
    assert!(
        world.nodes[&id(3)].stop_reason.as_ref().is_some_and(|reason| reason.contains("votes"))
    );
}
