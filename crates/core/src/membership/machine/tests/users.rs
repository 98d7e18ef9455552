//! Users during splits, crashes and upgrades, and types during upgrades.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{Flags, Weather, World, assert_refused, id};
use crate::access::{ChangeError, Grant, Revoked, Secret, SecretId, UserChange, UserName};
use crate::identity::NodeId;
use crate::membership::admin::{AdminDone, AdminError, AdminReply, AdminRequest};
use crate::membership::effect::MembershipObservation;

const NODES: u64 = 5;

fn ann() -> UserName {
    "ann".parse().expect("a name")
}

fn change() -> UserChange {
    UserChange {
        name: ann(),
        is_new: false,
        secret: None,
        revoked: Revoked::None,
        granted: Vec::new(),
        taken: Vec::new(),
        limits: None,
    }
}

fn ask(change: UserChange) -> AdminRequest {
    AdminRequest::ChangeUser(Box::new(change))
}

fn token(number: u64) -> (SecretId, Secret) {
    (SecretId(number), Secret::Token([number as u8; 32]))
}

fn add(world: &mut World, node: u64) -> AdminReply {
    let granted = Grant::parse("read:carts").expect("a grant");
    world.get(
        id(node),
        ask(UserChange { is_new: true, secret: Some(token(1)), granted, ..change() }),
    )
}

/// Whether a node lets somebody in with a token; none while it is down.
fn lets_in(world: &World, node: NodeId, token: u8) -> Option<bool> {
    let view = world.nodes[&node].view.as_ref()?;
    Some(view.access.of_token(&[token; 32]).is_some())
}

/// Lets time pass. Whoever has refused a token once must refuse it from then on.
fn run(world: &mut World, time: Duration, refused: &mut BTreeSet<(NodeId, u8)>, revoked: &[u8]) {
    const STEP: Duration = Duration::from_millis(50);
    for _ in 0..time.as_millis() / STEP.as_millis() {
        world.run(STEP);
        for number in 1..=NODES {
            for &token in revoked {
                match lets_in(world, id(number), token) {
                    Some(false) => drop(refused.insert((id(number), token))),
                    Some(true) => assert!(
                        !refused.contains(&(id(number), token)),
                        "n{number} lets the token {token} in again"
                    ),
                    None => {}
                }
            }
        }
    }
}

#[test]
fn a_user_comes_to_all_nodes() {
    let mut world = World::cluster(1, NODES);
    assert!(matches!(add(&mut world, 2), Ok(AdminDone::UserChanged(_))));
    world.run(Duration::from_secs(3));
    assert!((1..=NODES).all(|node| lets_in(&world, id(node), 1) == Some(true)));
    assert_refused(&add(&mut world, 3), |error| {
        *error == AdminError::User(ChangeError::Exists(ann()))
    });
}

/// Each side changes the same user, and one of them revokes its token. Messages are lost, and nodes crash.
#[test]
fn a_token_that_was_revoked_on_one_side_of_a_split_never_returns() {
    for seed in 0..60 {
        let mut world = World::cluster(seed, NODES);
        assert!(add(&mut world, 1).is_ok(), "seed {seed}");
        world.run(Duration::from_secs(3));
        world.weather = Weather { lost_percent: 10, doubled_percent: 10, delay_max_millis: 200 };
        let small: Vec<u64> = (1..=1 + seed % 4).collect();
        let rest: Vec<u64> = (small.len() as u64 + 1..=NODES).collect();
        world.split(&small, &rest);

        let (here, there) = if seed % 2 == 0 { (1, NODES) } else { (NODES, 1) };
        let more = Grant::parse("write,list:carts").expect("grants");
        world.ask(id(there), ask(UserChange { granted: more, secret: Some(token(2)), ..change() }));
        let request = match seed % 3 {
            0 => AdminRequest::RemoveUser(ann()),
            1 => ask(UserChange { revoked: Revoked::These(vec![SecretId(1)]), ..change() }),
            _ => ask(UserChange { revoked: Revoked::All, secret: Some(token(3)), ..change() }),
        };
        world.ask(id(here), request);
        let mut refused = BTreeSet::new();
        run(&mut world, Duration::from_secs(5), &mut refused, &[1]);
        assert!(refused.contains(&(id(here), 1)), "seed {seed}");
        assert!(!refused.contains(&(id(there), 1)), "seed {seed}: it can't know of it");

        let victim = id(1 + u64::from(world.random.below(NODES as u32)));
        world.kill(victim);
        world.heal();
        run(&mut world, Duration::from_millis(400), &mut refused, &[1]);
        world.restart(victim);
        run(&mut world, Duration::from_secs(20), &mut refused, &[1]);
        let first = world.facts(id(1)).access.clone();
        for number in 1..=NODES {
            assert_eq!(lets_in(&world, id(number), 1), Some(false), "seed {seed}");
            assert_eq!(world.facts(id(number)).access, first, "seed {seed}");
        }
        let added_elsewhere = seed % 3 != 0;
        assert_eq!(lets_in(&world, id(1), 2), Some(added_elsewhere), "seed {seed}");
    }
}

/// An old version ignores rights, so everybody could do everything there.
#[test]
fn no_user_is_added_while_a_member_knows_no_users() {
    let mut world = World::new(1);
    world.old.insert(id(3));
    world.grow_to(3);
    let old = |error: &AdminError| *error == AdminError::TooOld { names: vec!["n3".to_owned()] };
    assert_refused(&add(&mut world, 1), old);
    world.kill(id(3));
    world.run(Duration::from_secs(30));
    assert_refused(&add(&mut world, 1), old);
    world.old.clear();
    world.restart(id(3));
    world.run(Duration::from_secs(5));
    assert!(add(&mut world, 1).is_ok());
}

#[test]
fn a_node_that_knows_no_users_can_not_join_a_cluster_with_users() {
    let mut world = World::cluster(1, 2);
    assert!(add(&mut world, 1).is_ok());
    world.old.insert(id(3));
    world.start(id(3), &Flags { seeds: vec!["n1".into()], ..Flags::default() });
    world.run(Duration::from_secs(5));
    let version = world.version(id(1)) + 1;
    let reply = world.commit(id(1), version);
    assert_refused(&reply, |error| matches!(error, AdminError::TooOld { .. }));
    let warned = &world.nodes[&id(1)].observed;
    assert!(warned.contains(&MembershipObservation::UsersIgnored(id(3))), "{warned:?}");
}

/// An old version would take the rows of typed objects for damaged ones.
#[test]
fn types_wait_for_the_last_old_member_and_then_keep_old_nodes_out() {
    let is_too_old = |error: &AdminError| matches!(error, AdminError::WithoutTypes { .. });
    let mut world = World::new(1);
    world.old.insert(id(2));
    world.grow_to(2);
    assert_refused(&world.get(id(1), AdminRequest::UseTypes), is_too_old);
    world.kill(id(2));
    world.old.clear();
    world.restart(id(2));
    world.run(Duration::from_secs(5));
    assert!(world.get(id(1), AdminRequest::UseTypes).is_ok());
    world.old.insert(id(3));
    world.start(id(3), &Flags { seeds: vec!["n1".into()], ..Flags::default() });
    world.run(Duration::from_secs(5));
    let version = world.version(id(2)) + 1;
    assert_refused(&world.commit(id(2), version), is_too_old);
}
