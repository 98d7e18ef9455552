//! Staged changes and buckets' properties, which gossip spreads.

use std::time::Duration;

use bytes::Bytes;

use super::super::MAX_BUCKETS_BESIDE_FACTS;
use super::world::{World, assert_nothing_planned, assert_refused, id};
use crate::bucket::{MutableProperties, Part};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminDone, AdminError, AdminReply, AdminRequest};
use crate::membership::effect::{MembershipEffect, MembershipInput};
use crate::membership::facts::FactsDigest;
use crate::object::{BucketName, ConflictRule};
use crate::quorum::{Level, QuorumOptions};
use crate::ring::{StagedChange, Weight};
use crate::time::Now;

fn carts() -> BucketName {
    BucketName::new(Bytes::from_static(b"carts")).expect("a name")
}

fn set(bucket: BucketName, n: Option<u8>, conflicts: Option<ConflictRule>) -> AdminRequest {
    let mutable = MutableProperties::default();
    AdminRequest::SetBucket { bucket, n, conflicts, mutable, parts: Vec::new() }
}

fn change(part: Part, mutable: MutableProperties) -> AdminRequest {
    let (bucket, parts) = (carts(), vec![part]);
    AdminRequest::SetBucket { bucket, n: None, conflicts: None, mutable, parts }
}

fn is_invalid(error: &AdminError) -> bool {
    matches!(error, AdminError::InvalidBucket(_))
}

#[test]
fn a_buckets_properties_come_to_all_nodes() {
    let mut world = World::cluster(1, 3);
    let reply = world.get(id(2), set(carts(), Some(2), Some(ConflictRule::LastWriteWins)));
    let Ok(AdminDone::BucketSet(properties)) = reply else { panic!("{reply:?}") };
    assert_eq!(properties.fixed.n, 2);
    world.run(Duration::from_secs(3));
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a view was shown");
        assert_eq!(view.bucket(&carts()), properties);
        let reply = world.get(id(number), AdminRequest::Bucket(carts()));
        assert!(matches!(reply, Ok(AdminDone::Bucket { fact: Some(_), .. })));
    }
}

fn buckets(reply: &AdminReply) -> (Vec<String>, &[String]) {
    let Ok(AdminDone::Buckets { buckets, not_asked }) = reply else { panic!("{reply:?}") };
    (buckets.iter().map(|(name, _)| name.to_string()).collect(), not_asked)
}

#[test]
fn all_buckets_are_listed_even_those_made_elsewhere_a_moment_ago() {
    for seed in 1..20 {
        let mut world = World::cluster(seed, 3);
        let reply = world.get(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&reply), (vec![], &[][..]));
        world.step(
            id(3),
            MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
        );
        let asked = world.now;
        let reply = world.get(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&reply), (vec!["carts".to_owned()], &[][..]), "seed {seed}");
        assert!(world.now.since(asked) < Duration::from_millis(200), "it waits for no heartbeat");
    }
}

#[test]
fn a_list_of_buckets_names_the_members_that_could_not_be_asked() {
    let mut world = World::cluster(1, 3);
    world.split(&[1, 2], &[3]);
    world.step(
        id(3),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    for _ in 0..2 {
        // The first request waits for n3. By the second one, n3 is known to be down.
        let reply = world.get(id(1), AdminRequest::Buckets);
        assert_eq!(buckets(&reply), (vec![], &["n3".to_owned()][..]));
        world.run(Duration::from_mins(1));
    }
    world.heal();
    world.run(Duration::from_secs(10));
    let reply = world.get(id(2), AdminRequest::Buckets);
    assert_eq!(buckets(&reply), (vec!["carts".to_owned()], &[][..]));
}

#[test]
fn many_new_buckets_reach_all_nodes_and_travel_apart_from_the_other_facts() {
    let mut world = World::cluster(1, 3);
    let count = MAX_BUCKETS_BESIDE_FACTS + 1;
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

/// The writer's node had not heard of the bucket yet and considers it new.
#[test]
fn a_first_write_takes_back_no_properties() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    let mutable = MutableProperties { max_siblings: 7, ..MutableProperties::default() };
    let reply = world.get(id(2), change(Part::MaxSiblings, mutable));
    assert!(matches!(reply, Ok(AdminDone::BucketSet(_))));
    world.run(Duration::from_secs(1));
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.heal();
    world.run(Duration::from_secs(10));
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a view was shown");
        assert_eq!(view.bucket(&carts()).mutable, mutable);
    }
}

#[test]
fn what_is_fixed_when_a_bucket_is_made_stays() {
    let mut world = World::cluster(1, 3);
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.run(Duration::from_secs(5));
    for kind in [set(carts(), Some(2), None), set(carts(), None, Some(ConflictRule::LastWriteWins))]
    {
        let reply = world.get(id(3), kind);
        assert_refused(
            &reply,
            |error| matches!(error, AdminError::BucketFixed { fixed, .. } if fixed.n == 3),
        );
    }
    let reply = world.get(id(3), set(carts(), Some(3), Some(ConflictRule::Siblings)));
    assert!(matches!(reply, Ok(AdminDone::BucketSet(_))));
}

#[test]
fn two_makings_of_one_bucket_end_in_the_earlier() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    world.step(
        id(1),
        MembershipInput::BucketsCreated([(carts(), crate::object::Generation::FIRST)].into()),
    );
    world.run(Duration::from_millis(10));
    let reply = world.get(id(2), set(carts(), Some(1), None));
    assert!(matches!(reply, Ok(AdminDone::BucketSet(_))));
    world.heal();
    world.run(Duration::from_secs(10));
    for number in 1..=3 {
        let view = world.nodes[&id(number)].view.clone().expect("a view was shown");
        assert_eq!(view.bucket(&carts()).fixed.n, 3);
    }
}

#[test]
fn impossible_buckets_are_refused() {
    let mut world = World::cluster(1, 3);
    assert_refused(&world.get(id(1), set(carts(), Some(0), None)), is_invalid);
    assert_refused(&world.get(id(1), set(carts(), Some(4), None)), is_invalid);
    let redis = BucketName::new(Bytes::from_static(b"redis.3")).expect("a name");
    let reply = world.get(id(1), set(redis, None, Some(ConflictRule::Siblings)));
    assert_refused(&reply, is_invalid);
    let quorum = QuorumOptions { w: Some(Level::Count(4)), ..QuorumOptions::default() };
    let never = MutableProperties { max_siblings: 0, ..MutableProperties::default() };
    for mutable in [MutableProperties { quorum, ..MutableProperties::default() }, never] {
        assert_refused(&world.get(id(1), change(Part::Writes, mutable)), is_invalid);
    }
}

#[test]
fn an_operator_on_the_small_side_is_told_who_did_not_hear() {
    let mut world = World::cluster(1, 5);
    world.split(&[1, 2], &[3, 4, 5]);
    let reply = world.get(id(1), set(carts(), None, None));
    let names = ["n3", "n4", "n5"].map(str::to_owned).to_vec();
    assert_refused(&reply, |error| *error == AdminError::Unreachable { names: names.clone() });
    world.heal();
    world.run(Duration::from_secs(10));
    assert!(world.facts(id(5)).buckets.contains_key(&carts()), "it spread all the same");
}

/// The other side may create the same bucket with other properties, and lose values to these later.
#[test]
fn a_node_that_knows_of_no_majority_sets_nothing() {
    let mut world = World::cluster(1, 3);
    world.split(&[1], &[2, 3]);
    world.run(Duration::from_mins(1));
    let reply = world.get(id(1), set(carts(), None, Some(ConflictRule::LastWriteWins)));
    let names = ["n2", "n3"].map(str::to_owned).to_vec();
    assert_refused(&reply, |error| *error == AdminError::NoMajority { names: names.clone() });
    world.heal();
    world.run(Duration::from_secs(10));
    assert!((1..=3).all(|node| world.facts(id(node)).buckets.is_empty()));
}

#[test]
fn changes_of_different_properties_on_two_nodes_at_once_both_hold() {
    for seed in 1..20 {
        let mut world = World::cluster(seed, 3);
        assert!(world.get(id(3), set(carts(), None, None)).is_ok());
        world.run(Duration::from_secs(3));
        let fewer = MutableProperties { max_siblings: 7, ..MutableProperties::default() };
        let ttl = Some(Duration::from_mins(5));
        let expiring = MutableProperties { ttl, ..MutableProperties::default() };
        world.ask(id(1), change(Part::MaxSiblings, fewer));
        world.ask(id(2), change(Part::Ttl, expiring));
        world.run(Duration::from_secs(10));
        for number in 1..=3 {
            let view = world.nodes[&id(number)].view.clone().expect("a view was shown");
            assert_eq!(view.bucket(&carts()).mutable, MutableProperties { ttl, ..fewer });
        }
    }
}

#[test]
fn changes_that_make_no_sense_are_refused_when_they_are_staged() {
    let mut world = World::with_joiners(1, 2);
    let join = |name: &str| StagedChange::Join {
        name: name.to_owned(),
        zone: String::new(),
        weight: Weight::DEFAULT,
    };
    let nonsense = [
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
    for (node, change) in nonsense {
        let reply = world.get(id(1), AdminRequest::Stage { node, change: change.clone() });
        let refused = |error: &AdminError| matches!(error, AdminError::InvalidChange(_));
        assert!(reply.as_ref().is_err_and(refused), "{change:?}: {reply:?}");
    }
}

#[test]
fn a_later_change_takes_the_place_of_an_earlier_and_discard_of_all() {
    let mut world = World::cluster(1, 3);
    for weight in [200, 300] {
        let change = StagedChange::Weight(Weight::new(weight).expect("it is possible"));
        let reply = world.get(id(2), AdminRequest::Stage { node: id(3), change });
        assert_eq!(reply, Ok(AdminDone::Staged));
    }
    world.run(Duration::from_secs(3));
    let Ok(AdminDone::Plan(plan)) = world.get(id(1), AdminRequest::Plan) else { panic!("no plan") };
    assert_eq!(plan.changes.len(), 1);
    assert_eq!(plan.ring.members[&id(3)].weight.get(), 300);
    assert_eq!(world.get(id(3), AdminRequest::Discard), Ok(AdminDone::Discarded));
    world.run(Duration::from_secs(3));
    let reply = world.get(id(1), AdminRequest::Plan);
    assert_nothing_planned(&reply);
}
