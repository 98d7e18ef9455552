//! Tests how staged changes and bucket properties spread by gossip.

use std::time::Duration;

use bytes::Bytes;

use super::super::shared::MAX_INLINE_BUCKETS;
use super::world::{World, assert_nothing_planned, assert_refused, id};
use crate::bucket::{MutableProperties, Property};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult};
use crate::membership::effect::{MembershipEffect, MembershipInput};
use crate::membership::facts::FactsDigest;
use crate::object::{BucketName, ConflictRule};
use crate::quorum::{Level, QuorumSettings};
use crate::ring::{StagedChange, Weight};
use crate::time::Now;

fn carts() -> BucketName {
    BucketName::new(Bytes::from_static(b"carts")).expect("a name")
}

fn set(bucket: BucketName, n: Option<u8>, conflicts: Option<ConflictRule>) -> AdminRequest {
    let mutable = MutableProperties::default();
    AdminRequest::SetBucket { bucket, n, conflicts, mutable, changed: Vec::new() }
}

fn change(property: Property, mutable: MutableProperties) -> AdminRequest {
    let (bucket, changed) = (carts(), vec![property]);
    AdminRequest::SetBucket { bucket, n: None, conflicts: None, mutable, changed }
}

fn is_invalid(error: &AdminError) -> bool {
    matches!(error, AdminError::InvalidBucket(_))
}

#[test]
fn bucket_properties_reach_all_nodes() {
    let mut world = World::cluster(1, 3);
    let result = world.call(id(2), set(carts(), Some(2), Some(ConflictRule::LastWriteWins)));
    let Ok(AdminResponse::BucketSet(properties)) = result else { panic!("{result:?}") };
    assert_eq!(properties.fixed.n, 2);
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a published view");
        assert_eq!(view.bucket(&carts()), properties);
        let result = world.call(id(number), AdminRequest::Bucket(carts()));
        assert!(matches!(result, Ok(AdminResponse::Bucket { fact: Some(_), .. })));
    }
}

#[test]
fn change_of_properties_waits_briefly_for_a_silent_member() {
    let mut world = World::cluster(1, 3);
    world.split(&[1, 2], &[3]);
    let request = world.submit(id(2), set(carts(), None, None));
    world.run(Duration::from_millis(900));
    assert_eq!(world.response(request), None);
    world.run(Duration::from_millis(1_500));
    assert!(world.response(request).is_some_and(Result::is_ok));
}

#[test]
fn change_at_node_that_missed_creation_keeps_other_properties() {
    let mut world = World::cluster(1, 3);
    let (defaults, ttl) = (MutableProperties::default(), Some(Duration::from_hours(1)));
    world.submit(id(1), change(Property::Ttl, MutableProperties { ttl, ..defaults }));
    world.submit(
        id(2),
        change(Property::MaxSiblings, MutableProperties { max_siblings: 7, ..defaults }),
    );
    world.run(Duration::from_secs(5));
    let merged = world.facts(id(3)).buckets[&carts()].mutable;
    assert_eq!((merged.ttl, merged.max_siblings), (ttl, 7));
}

fn buckets(result: &AdminResult) -> (Vec<String>, &[String]) {
    let Ok(AdminResponse::Buckets { buckets, unreachable }) = result else { panic!("{result:?}") };
    (buckets.iter().map(|(name, _)| name.to_string()).collect(), unreachable)
}

#[test]
fn listing_includes_buckets_just_created_elsewhere() {
    for seed in 1..20 {
        let mut world = World::cluster(seed, 3);
        let result = world.call(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&result), (vec![], &[][..]));
        world.step(
            id(3),
            MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
        );
        let started_at = world.now;
        let result = world.call(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&result), (vec!["carts".to_owned()], &[][..]), "seed {seed}");
        assert!(
            world.now.since(started_at) < Duration::from_millis(200),
            "it waits for no heartbeat"
        );
    }
}

#[test]
fn listing_reports_unreachable_members() {
    let mut world = World::cluster(1, 3);
    world.split(&[1, 2], &[3]);
    world.step(
        id(3),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    for _ in 0..2 {
        // The first request waits for n3. By the second one, n3 is known to be down.
        let result = world.call(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&result), (vec![], &["n3".to_owned()][..]));
        world.run(Duration::from_mins(1));
    }
    world.heal();
    world.run(Duration::from_secs(10));
    let result = world.call(id(2), AdminRequest::Buckets);
    assert_eq!(buckets(&result), (vec!["carts".to_owned()], &[][..]));
}

#[test]
fn many_buckets_are_sent_in_separate_message() {
    let mut world = World::cluster(1, 3);
    let count = MAX_INLINE_BUCKETS + 1;
    let bucket = |number: usize| BucketName::new(number.to_string().into()).expect("a name");
    world.step(
        id(1),
        MembershipInput::BucketsCreated(
            (0..count).map(|number| (bucket(number), crate::object::Generation::FIRST)).collect(),
        ),
    );
    world.run_until("all nodes know them", |world| {
        (1..=3).all(|number| world.facts(id(number)).buckets.len() == count)
    });

    let message = MembershipMessage::Digest(FactsDigest::default());
    let machine = world.nodes.get_mut(&id(1)).and_then(|node| node.machine.as_mut());
    let (input, mut out) = (MembershipInput::Peer { from: id(2), message }, Vec::new());
    machine.expect("it runs").step(Now::default(), input, &mut out);
    let sent = out.iter().filter_map(|effect| match effect {
        MembershipEffect::Send { message: MembershipMessage::Delta { facts, .. }, .. } => {
            Some((facts.ring.is_some(), facts.buckets.len()))
        }
        _ => None,
    });
    assert_eq!(sent.collect::<Vec<_>>(), [(true, 0), (false, count)]);
}

/// The writer's node doesn't know the bucket yet, and creates it with defaults.
#[test]
fn first_write_does_not_reset_properties() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    let mutable = MutableProperties { max_siblings: 7, ..MutableProperties::default() };
    let result = world.call(id(2), change(Property::MaxSiblings, mutable));
    assert!(matches!(result, Ok(AdminResponse::BucketSet(_))));
    world.run(Duration::from_secs(1));
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.heal();
    world.run(Duration::from_secs(10));
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a published view");
        assert_eq!(view.bucket(&carts()).mutable, mutable);
    }
}

#[test]
fn fixed_properties_cannot_change() {
    let mut world = World::cluster(1, 3);
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.run(Duration::from_secs(5));
    for request in
        [set(carts(), Some(2), None), set(carts(), None, Some(ConflictRule::LastWriteWins))]
    {
        let result = world.call(id(3), request);
        assert_refused(
            &result,
            |error| matches!(error, AdminError::BucketFixed { fixed, .. } if fixed.n == 3),
        );
    }
    let result = world.call(id(3), set(carts(), Some(3), Some(ConflictRule::Siblings)));
    assert!(matches!(result, Ok(AdminResponse::BucketSet(_))));
}

#[test]
fn earlier_bucket_creation_wins() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.run(Duration::from_millis(10));
    let result = world.call(id(2), set(carts(), Some(1), None));
    assert!(matches!(result, Ok(AdminResponse::BucketSet(_))));
    world.heal();
    world.run(Duration::from_secs(10));
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a published view");
        assert_eq!(view.bucket(&carts()).fixed.n, 3);
    }
}

#[test]
fn sole_member_acknowledges_choice() {
    let mut world = World::cluster(1, 1);
    let started_at = world.now;
    let result = world.call(id(1), set(carts(), None, Some(ConflictRule::LastWriteWins)));
    assert!(matches!(result, Ok(AdminResponse::BucketSet(_))), "{result:?}");
    assert!(world.now.since(started_at) < Duration::from_millis(200), "it waits for no heartbeat");
}

#[test]
fn choice_creates_nothing_in_a_split_that_is_not_detected_yet() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    let result = world.call(id(1), set(carts(), None, Some(ConflictRule::LastWriteWins)));
    assert_refused(&result, |error| matches!(error, AdminError::NoMajority { .. }));
    assert!(world.facts(id(1)).buckets.is_empty());
}

/// The members never have the same buckets for long, so a query must not wait for that.
#[test]
fn choice_is_acknowledged_while_other_buckets_are_created() {
    let mut world = World::cluster(1, 3);
    let request = world.submit(id(1), set(carts(), Some(2), None));
    for number in 0..500_u64 {
        let bucket = BucketName::new(number.to_string().into()).expect("a name");
        let created = [(bucket, crate::object::Generation::FIRST)].into();
        world.step(id(1 + number % 3), MembershipInput::BucketsCreated(created));
        world.run(Duration::from_millis(1));
    }
    assert!(world.response(request).is_some_and(Result::is_ok));
}

#[test]
fn impossible_buckets_are_refused() {
    let mut world = World::cluster(1, 3);
    assert_refused(&world.call(id(1), set(carts(), Some(0), None)), is_invalid);
    assert_refused(&world.call(id(1), set(carts(), Some(4), None)), is_invalid);
    let redis = BucketName::new(Bytes::from_static(b"redis.3")).expect("a name");
    let result = world.call(id(1), set(redis, None, Some(ConflictRule::Siblings)));
    assert_refused(&result, is_invalid);
    let quorum = QuorumSettings { w: Some(Level::Count(4)), ..QuorumSettings::default() };
    let no_siblings = MutableProperties { max_siblings: 0, ..MutableProperties::default() };
    for mutable in [MutableProperties { quorum, ..MutableProperties::default() }, no_siblings] {
        assert_refused(&world.call(id(1), change(Property::W, mutable)), is_invalid);
    }
}

#[test]
fn minority_side_reports_unreachable_members() {
    let mut world = World::cluster(1, 5);
    world.split(&[1, 2], &[3, 4, 5]);
    let result = world.call(id(1), set(carts(), None, None));
    let names = ["n3", "n4", "n5"].map(str::to_owned).to_vec();
    assert_refused(&result, |error| *error == AdminError::Unreachable { names: names.clone() });
    world.heal();
    world.run(Duration::from_secs(10));
    assert!(world.facts(id(5)).buckets.contains_key(&carts()), "the bucket spreads anyway");
}

/// Otherwise the other side of a split could create the same bucket with different properties, and values
/// could be lost when the split heals.
#[test]
fn set_bucket_is_refused_without_majority() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    world.run(Duration::from_mins(1));
    let result = world.call(id(1), set(carts(), None, Some(ConflictRule::LastWriteWins)));
    let names = ["n2", "n3"].map(str::to_owned).to_vec();
    assert_refused(&result, |error| *error == AdminError::NoMajority { names: names.clone() });
    world.heal();
    world.run(Duration::from_secs(10));
    assert!((1..=3).all(|node| world.facts(id(node)).buckets.is_empty()));
}

#[test]
fn concurrent_changes_to_different_properties_merge() {
    for seed in 1..20 {
        let mut world = World::cluster(seed, 3);
        assert!(world.call(id(3), set(carts(), None, None)).is_ok());
        world.run(Duration::from_secs(3));
        let all = Some(Level::All);
        let quorum =
            QuorumSettings { r: all, pr: all, w: all, pw: all, ..QuorumSettings::default() };
        let values =
            MutableProperties { quorum, ttl: Some(Duration::from_mins(5)), max_siblings: 7 };
        for (node, properties) in [
            (1, [Property::MaxSiblings, Property::R, Property::Pw]),
            (2, [Property::Ttl, Property::Pr, Property::W]),
        ] {
            for property in properties {
                world.submit(id(node), change(property, values));
            }
        }
        world.run(Duration::from_secs(10));
        for number in 1..=3 {
            let view = world.nodes[&id(number)].view.clone().expect("a published view");
            assert_eq!(view.bucket(&carts()).mutable, values);
        }
    }
}

#[test]
fn invalid_changes_are_refused_when_staged() {
    let mut world = World::with_joiners(1, 2);
    let join = |name: &str| StagedChange::Join {
        name: name.to_owned(),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: None,
    };
    let invalid_changes = [
        (id(99), StagedChange::Leave),
        (id(99), StagedChange::Weight(Weight::DEFAULT)),
        (id(99), join("n99")),
        (id(1), join("n1")),
        (id(2), join("n1")),
        (id(2), join(" ")),
        (id(1), StagedChange::ReplaceBy(id(99))),
        (id(1), StagedChange::ReplaceBy(id(1))),
        (id(1), StagedChange::Zone(String::new())),
    ];
    for (node, change) in invalid_changes {
        let result = world.call(id(1), AdminRequest::Stage { node, change: change.clone() });
        let is_invalid_change = |error: &AdminError| matches!(error, AdminError::InvalidChange(_));
        assert!(result.as_ref().is_err_and(is_invalid_change), "{change:?}: {result:?}");
    }
}

#[test]
fn later_change_replaces_earlier_and_discard_clears_all() {
    let mut world = World::cluster(1, 3);
    for weight in [200, 300] {
        let change = StagedChange::Weight(Weight::new(weight).expect("a valid weight"));
        let result = world.call(id(2), AdminRequest::Stage { node: id(3), change });
        assert_eq!(result, Ok(AdminResponse::Staged));
    }
    world.run(Duration::from_secs(3));
    let Ok(AdminResponse::Plan(plan)) = world.call(id(1), AdminRequest::Plan) else {
        panic!("no plan")
    };
    assert_eq!(plan.changes.len(), 1);
    assert_eq!(plan.ring.members[&id(3)].weight.get(), 300);
    assert_eq!(world.call(id(3), AdminRequest::Discard), Ok(AdminResponse::Discarded));
    world.run(Duration::from_secs(3));
    let result = world.call(id(1), AdminRequest::Plan);
    assert_nothing_planned(&result);
}
