use super::*;
use crate::identity::NodeId;
use crate::ring::tests::of_one_partition;
use crate::ring::{Change, StagedChange, WHOLE_RING, plan};
use crate::time::Stamp;

fn with_replicas(ring: &Ring, replicas: u8) -> Ring {
    let change = Change { node: WHOLE_RING, change: StagedChange::Replicas(replicas) };
    plan(ring, &[change]).expect("it is possible").ring
}

fn created(ring: &Ring, name: &'static str, n: u8) -> (BucketName, BucketFact) {
    let (name, made) =
        (BucketName::new(name.into()).expect("a name"), (Stamp::default(), NodeId::new(1)));
    let properties = BucketProperties::defaults(&name, n);
    (name, BucketFact::new(properties, ring, made, LastChanges::all(made)))
}

#[test]
fn a_bucket_with_all_replicas_follows_the_cluster_and_another_keeps_its_n() {
    let three = of_one_partition(6, 3);
    let five = with_replicas(&three, 5);
    let (one, four) = (with_replicas(&five, 1), with_replicas(&with_replicas(&five, 1), 4));
    let buckets = [
        created(&three, "a", 3),
        created(&three, "b", 2),
        created(&five, "c", 3),
        created(&five, "d", 5),
    ];
    let n_in = |ring: &Ring| buckets.each_ref().map(|(_, fact)| fact.properties(ring).fixed.n);
    assert_eq!([&five, &one, &four].map(n_in), [[5, 2, 3, 5], [1; 4], [4, 2, 3, 4]]);
    assert_eq!((four.table[0].len(), four.lowest_replicas()), (4, 1));
}

#[test]
fn a_plan_names_the_buckets_that_change_and_those_that_may_be_stale() {
    let three = of_one_partition(6, 3);
    let mut buckets = BTreeMap::from([created(&three, "carts", 3), created(&three, "cache", 1)]);
    let (name, mut safe) = created(&three, "orders", 3);
    (safe.mutable.quorum.r, safe.mutable.quorum.w) = (Some(Level::Quorum), Some(Level::Quorum));
    buckets.insert(name, safe);
    let warnings =
        review_buckets(&buckets, &three, &with_replicas(&three, 5)).expect("it is possible");
    assert_eq!(warnings[0], "n changes from 3 to 5 in: carts, orders");
    assert!(warnings[1].starts_with(
        "r + w no longer exceeds n, so a read may miss the latest write, in: carts. "
    ));
    assert_eq!(review_buckets(&buckets, &three, &three), Ok(Vec::new()));
}

#[test]
fn replicas_are_not_lowered_below_a_default_quorum() {
    let three = of_one_partition(6, 3);
    let (name, mut fact) = created(&three, "carts", 3);
    (fact.mutable.quorum.r, fact.mutable.quorum.w) = (Some(Level::Count(2)), Some(Level::Count(3)));
    let lowered = |replicas| {
        review_buckets(&[(name.clone(), fact)].into(), &three, &with_replicas(&three, replicas))
    };
    let refused = |replicas, quorums: &[&str]| {
        Err(PlanError::QuorumTooHigh {
            replicas,
            quorums: quorums.iter().map(ToString::to_string).collect(),
        })
    };
    assert_eq!(lowered(2), refused(2, &["w=3 of carts"]));
    assert_eq!(lowered(1), refused(1, &["r=2 of carts", "w=3 of carts"]));
}
