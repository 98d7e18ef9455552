//! Tests users during splits and crashes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{NetworkFaults, World, assert_committed, assert_refused, id};
use crate::access::{
    ChangeError, Grant, LimitChange, Limits, Revocation, Secret, SecretId, UserChange, UserName,
};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult};
use crate::object::BucketName;
use crate::ring::StagedChange;

const NODES: u64 = 5;

fn ann() -> UserName {
    "ann".parse().expect("a name")
}

fn change() -> UserChange {
    UserChange {
        name: ann(),
        is_new: false,
        secret: None,
        revoked_secrets: Revocation::None,
        added_grants: Vec::new(),
        revoked_grants: Vec::new(),
        limits: Vec::new(),
    }
}

fn change_user(change: UserChange) -> AdminRequest {
    AdminRequest::ChangeUser(Box::new(change))
}

fn token(number: u64) -> (SecretId, Secret) {
    (SecretId(number), Secret::Token([number as u8; 32]))
}

fn add(world: &mut World, node: u64) -> AdminResult {
    let added_grants = Grant::parse("read:carts").expect("a grant");
    world.call(
        id(node),
        change_user(UserChange { is_new: true, secret: Some(token(1)), added_grants, ..change() }),
    )
}

/// Whether a node accepts a token, or `None` if the node is down.
fn accepts_token(world: &World, node: NodeId, token: u8) -> Option<bool> {
    let view = world.nodes[&node].view.as_ref()?;
    Some(view.access.find_by_token(&[token; 32]).is_some())
}

/// Advances time, checking that a node never accepts a token that it has refused before.
fn run(
    world: &mut World,
    duration: Duration,
    refused: &mut BTreeSet<(NodeId, u8)>,
    revoked: &[u8],
) {
    const STEP: Duration = Duration::from_millis(50);
    for _ in 0..duration.as_millis() / STEP.as_millis() {
        world.run(STEP);
        for number in 1..=NODES {
            for &token in revoked {
                match accepts_token(world, id(number), token) {
                    Some(false) => drop(refused.insert((id(number), token))),
                    Some(true) => assert!(
                        !refused.contains(&(id(number), token)),
                        "n{number} accepts the revoked token {token} again"
                    ),
                    None => {}
                }
            }
        }
    }
}

#[test]
fn new_user_reaches_all_nodes() {
    let mut world = World::cluster(1, NODES);
    assert!(matches!(add(&mut world, 2), Ok(AdminResponse::UserChanged(_))));
    world.run(Duration::from_secs(3));
    assert!((1..=NODES).all(|node| accepts_token(&world, id(node), 1) == Some(true)));
    assert_refused(&add(&mut world, 3), |error| {
        *error == AdminError::User(ChangeError::Exists(ann()))
    });
}

fn serves(world: &World, node: NodeId) -> bool {
    world.nodes[&node].view.as_ref().is_some_and(|view| !view.is_catching_up)
}

/// Only one of the peers that the node reaches knows of the removal.
#[test]
fn starting_node_serves_no_user_who_was_removed_meanwhile() {
    for seed in 0..20 {
        let mut world = World::cluster(seed, NODES);
        assert!(add(&mut world, 1).is_ok());
        world.run(Duration::from_secs(3));
        world.kill(id(5));
        world.split(&[4], &[1, 2, 3]);
        assert!(world.call(id(1), AdminRequest::RemoveUser(ann())).is_ok());
        world.split(&[5], &[1, 2]);
        world.restart(id(5));
        world.run_until("it serves", |world| serves(world, id(5)));
        assert_eq!(accepts_token(&world, id(5), 1), Some(false), "seed {seed}");
    }
}

#[test]
fn starting_node_waits_only_for_answers_and_only_briefly() {
    let mut world = World::cluster(1, NODES);
    for (silent_peers, max_wait) in [(&[][..], 1), (&[1, 2, 3, 4], 4)] {
        world.kill(id(5));
        world.split(&[5], silent_peers);
        world.restart(id(5));
        assert!(!serves(&world, id(5)));
        world.run(Duration::from_secs(max_wait));
        assert!(serves(&world, id(5)));
    }
}

#[test]
fn concurrent_changes_to_different_limits_merge() {
    let mut world = World::cluster(1, NODES);
    assert!(add(&mut world, 1).is_ok());
    world.run(Duration::from_secs(3));
    let bucket = BucketName::new("carts".into()).expect("a name");
    for (node, limit) in
        [(1, LimitChange::Requests(Some(7))), (2, LimitChange::StoredBytes(Some(9)))]
    {
        let changes = vec![limit];
        world.submit(id(node), change_user(UserChange { limits: changes.clone(), ..change() }));
        world.submit(id(node), AdminRequest::LimitBucket { bucket: bucket.clone(), changes });
    }
    world.run(Duration::from_secs(10));
    let both = Limits { requests: Some(7), object_bytes: None, stored_bytes: Some(9) };
    for node in (1..=NODES).map(id) {
        let access = &world.facts(node).access;
        assert_eq!(access.bucket_limits(&bucket), Some(both));
        assert_eq!(access.names[&ann()].user.as_ref().map(|user| user.limits.values), Some(both));
    }
}

#[test]
fn departed_node_cannot_miss_first_user() {
    let mut world = World::cluster(1, NODES);
    let leave = AdminRequest::Stage { node: id(5), change: StagedChange::Leave };
    assert!(world.call(id(1), leave).is_ok());
    let version = world.version(id(1)) + 1;
    world.stalled_nodes.extend((1..=4).map(id));
    assert_committed(&world.commit(id(1), version));
    world.run(Duration::from_secs(5));
    let has_left =
        |world: &World| world.nodes[&id(5)].view.as_ref().is_some_and(|view| view.has_left());
    assert!(!has_left(&world), "it still serves its partitions");
    world.stalled_nodes.clear();
    for node in (1..=4).map(id) {
        world.kill(node);
        world.restart(node);
    }
    world.run_until("the leave is settled", |world| (1..=5).all(|n| world.is_settled(id(n))));
    assert!(has_left(&world));
    let confirm = |world: &mut World| world.call(id(5), AdminRequest::ConfirmNoUsers);
    assert_eq!(confirm(&mut world), Ok(AdminResponse::NoUsers));

    world.split(&[5], &[1, 2, 3, 4]);
    assert!(add(&mut world, 1).is_ok());
    assert!(confirm(&mut world).is_err(), "no member responds");
    world.heal();
    assert!(!world.facts(id(5)).access.is_enforced());
    assert!(confirm(&mut world).is_err());
    assert!(world.facts(id(5)).access.is_enforced());
}

/// Each side changes the same user, and one of them revokes its token. Messages are lost, and nodes crash.
#[test]
fn token_revoked_during_split_stays_revoked() {
    for seed in 0..60 {
        let mut world = World::cluster(seed, NODES);
        assert!(add(&mut world, 1).is_ok(), "seed {seed}");
        world.run(Duration::from_secs(3));
        world.faults =
            NetworkFaults { loss_percent: 10, duplicate_percent: 10, delay_max_millis: 200 };
        let side: Vec<u64> = (1..=1 + seed % 4).collect();
        let rest: Vec<u64> = (side.len() as u64 + 1..=NODES).collect();
        world.split(&side, &rest);

        let (revoker, granter) = if seed % 2 == 0 { (1, NODES) } else { (NODES, 1) };
        let grants = Grant::parse("write,list:carts").expect("grants");
        world.submit(
            id(granter),
            change_user(UserChange { added_grants: grants, secret: Some(token(2)), ..change() }),
        );
        let request = match seed % 3 {
            0 => AdminRequest::RemoveUser(ann()),
            1 => change_user(UserChange {
                revoked_secrets: Revocation::Ids(vec![SecretId(1)]),
                ..change()
            }),
            _ => change_user(UserChange {
                revoked_secrets: Revocation::All,
                secret: Some(token(3)),
                ..change()
            }),
        };
        world.submit(id(revoker), request);
        let mut refused = BTreeSet::new();
        run(&mut world, Duration::from_secs(5), &mut refused, &[1]);
        assert!(refused.contains(&(id(revoker), 1)), "seed {seed}");
        assert!(!refused.contains(&(id(granter), 1)), "seed {seed}: it can't know of it");

        let victim = id(1 + u64::from(world.random.below(NODES as u32)));
        world.kill(victim);
        world.heal();
        run(&mut world, Duration::from_millis(400), &mut refused, &[1]);
        world.restart(victim);
        run(&mut world, Duration::from_secs(20), &mut refused, &[1]);
        let expected = world.facts(id(1)).access.clone();
        for number in 1..=NODES {
            assert_eq!(accepts_token(&world, id(number), 1), Some(false), "seed {seed}");
            assert_eq!(world.facts(id(number)).access, expected, "seed {seed}");
        }
        let added_elsewhere = seed % 3 != 0;
        assert_eq!(accepts_token(&world, id(1), 2), Some(added_elsewhere), "seed {seed}");
    }
}

/// The member may run the first build, which knows no users and can't connect.
#[test]
fn first_user_waits_for_a_member_that_was_never_heard() {
    let mut world = World::cluster(1, 3);
    world.kill(id(3));
    world.kill(id(1));
    world.restart(id(1));
    world.run(Duration::from_secs(30));
    assert_refused(&add(&mut world, 1), |error| {
        *error == AdminError::VersionUnknown { names: vec!["n3".to_owned()] }
    });
    world.restart(id(3));
    world.run(Duration::from_secs(5));
    assert!(add(&mut world, 1).is_ok());
}
