use super::*;
use crate::identity::NodeId;
use crate::ring::tests::single_partition_ring;
use crate::ring::{Change, Danger, StagedChange, WHOLE_RING, plan};
use crate::time::Stamp;

fn with_replicas(ring: &Ring, replicas: u8) -> Ring {
    let change = Change { node: WHOLE_RING, change: StagedChange::Replicas(replicas) };
    plan(ring, &[change]).expect("a valid change").ring
}

fn new_bucket(ring: &Ring, name: &'static str, n: u8) -> (BucketName, BucketFact) {
    let (name, created_at) =
        (BucketName::new(name.into()).expect("a name"), (Stamp::default(), NodeId::new(1)));
    let properties = BucketProperties::defaults(&name, n);
    (name, BucketFact::new(properties, ring, created_at, LastChanges::all(created_at)))
}

#[test]
fn only_fully_replicated_buckets_follow_cluster_replicas() {
    let ring_n3 = single_partition_ring(6, 3);
    let ring_n5 = with_replicas(&ring_n3, 5);
    let (ring_n1, ring_n4) =
        (with_replicas(&ring_n5, 1), with_replicas(&with_replicas(&ring_n5, 1), 4));
    let buckets = [
        new_bucket(&ring_n3, "a", 3),
        new_bucket(&ring_n3, "b", 2),
        new_bucket(&ring_n5, "c", 3),
        new_bucket(&ring_n5, "d", 5),
    ];
    let n_in = |ring: &Ring| buckets.each_ref().map(|(_, fact)| fact.properties(ring).fixed.n);
    assert_eq!([&ring_n5, &ring_n1, &ring_n4].map(n_in), [[5, 2, 3, 5], [1; 4], [4, 2, 3, 4]]);
    assert_eq!((ring_n4.table[0].len(), ring_n4.lowest_replicas()), (4, 1));
}

#[test]
fn lowering_replicas_is_a_danger_if_it_deletes_copies() {
    let dangers = |members, replicas| {
        let change = Change { node: WHOLE_RING, change: StagedChange::Replicas(replicas) };
        plan(&single_partition_ring(members, 3), &[change]).expect("a valid change").dangers
    };
    let danger = Danger::FewerReplicas { before: 3, after: 1, deleted: 2, total: 3 };
    assert!(
        danger
            .to_string()
            .starts_with("DANGER: each partition keeps 1 of its 3 replicas, so 2 of the 3 copies")
    );
    assert_eq!(dangers(4, 1), [danger]);
    assert_eq!(dangers(4, 4), []);
    assert_eq!(dangers(2, 2), [], "two members have only two copies anyway");
}

#[test]
fn warns_about_changed_n_and_stale_reads() {
    let ring_n3 = single_partition_ring(6, 3);
    let mut buckets =
        BTreeMap::from([new_bucket(&ring_n3, "orders", 3), new_bucket(&ring_n3, "cache", 1)]);
    let (name, mut fixed) = new_bucket(&ring_n3, "carts", 3);
    fixed.mutable.quorum.r = Some(Level::Count(2));
    buckets.insert(name, fixed);
    let warnings =
        check_buckets(&buckets, &ring_n3, &with_replicas(&ring_n3, 5)).expect("a valid change");
    assert_eq!(warnings[0], "n changes from 3 to 5 in: carts, orders");
    assert!(warnings[1].starts_with(
        "r + w no longer exceeds n, so a read may miss the latest write, in: carts. "
    ));
    assert_eq!(check_buckets(&buckets, &ring_n3, &ring_n3), Ok(Vec::new()));
}

#[test]
fn rejects_replicas_below_default_quorum() {
    let ring_n3 = single_partition_ring(6, 3);
    let (name, mut fact) = new_bucket(&ring_n3, "carts", 3);
    (fact.mutable.quorum.r, fact.mutable.quorum.w) = (Some(Level::Count(2)), Some(Level::Count(3)));
    let lower_to = |replicas| {
        check_buckets(&[(name.clone(), fact)].into(), &ring_n3, &with_replicas(&ring_n3, replicas))
    };
    let quorum_error = |replicas, quorums: &[&str]| {
        Err(PlanError::QuorumTooHigh {
            replicas,
            quorums: quorums.iter().map(ToString::to_string).collect(),
        })
    };
    assert_eq!(lower_to(2), quorum_error(2, &["w=3 of carts"]));
    assert_eq!(lower_to(1), quorum_error(1, &["r=2 of carts", "w=3 of carts"]));
}
