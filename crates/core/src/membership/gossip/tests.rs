use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::access::{Access, User, UserEntry, UserName};
use crate::bucket::{Choices, FixedProperties, LastChanges, MutableProperties};
use crate::feature::DataFormat;
use crate::identity::{BootNonce, BootNumber};
use crate::lifecycle::{Converting, Databases};
use crate::membership::facts::{Addresses, ChangeFacts};
use crate::object::ConflictRule;
use crate::object::Generation;
use crate::random::Random;
use crate::ring::transfer::MoveReport;
use crate::ring::{Member, RegionId, StagedChange, Weight};
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount};

const CLUSTER: ClusterId = ClusterId::new(7);
const NODES: u64 = 5;

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

/// Builds one ring in a chain. Node 1 owns everything, and each version after the first permanently removes
/// one more node.
fn ring(version: u64) -> Arc<Ring> {
    let member = Member {
        name: "n1".into(),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(4).expect("a power of two");
    let mut ring = Ring::bootstrap(CLUSTER, partitions, 3, node(1), member);
    ring.version = RingVersion(version);
    ring.removed = (1..version).map(|number| node(number + 3)).collect();
    Arc::new(ring)
}

/// Builds a progress report that may shrink between versions, as it does when a node loses its store.
fn progress(boot: u64, sequence: u64) -> MoveReport {
    let confirmed = (0..4).map(Partition::new).filter(|p| (boot + sequence) >> p.get() & 1 == 1);
    MoveReport { ring: RingVersion(boot), confirmed: confirmed.collect(), ..MoveReport::default() }
}

fn node_fact(boot: u64, sequence: u64) -> NodeFact {
    NodeFact {
        format: DataFormat::FIRST,
        shards: 0,
        version: FactVersion { boot: BootNumber(boot), sequence },
        nonce: BootNonce(boot),
        name: format!("{boot}.{sequence}"),
        zone: String::new(),
        addresses: Addresses::default(),
        ring: RingVersion::NONE,
        conversion: crate::lifecycle::ConversionFact::default(),
        votes: 0,
        progress: progress(boot, sequence),
        region: None,
    }
}

fn stamp(millis: u64, number: u64) -> (Stamp, NodeId) {
    (Stamp::at(WallTime::from_millis(millis)), node(number))
}

/// Derives the change from the stamp, since on real nodes a stamp identifies its change.
fn staged_fact(at: Moment) -> StagedFact {
    let weight = Weight::new(at.0.wall().as_millis() as u32 + 1);
    StagedFact { at, change: weight.map(StagedChange::Weight) }
}

fn bucket_fact(created_at: Moment, changed_at: Moment) -> BucketFact {
    let n = created_at.0.wall().as_millis() as u8;
    let fixed = FixedProperties { n, conflicts: ConflictRule::Siblings };
    let max_siblings = changed_at.0.wall().as_millis() as u32;
    let mutable = MutableProperties { max_siblings, ..MutableProperties::default() };
    BucketFact {
        cluster_replicas: None,
        fixed,
        created_at,
        mutable,
        last_changes: LastChanges::all(changed_at),
        choices: Choices::default(),
    }
}

fn bucket(number: u8) -> BucketName {
    BucketName::new(Bytes::from(vec![number])).expect("one byte is a name")
}

prop_compose! {
    fn any_stamp()(millis in 0_u64..6, number in 1..=NODES) -> (Stamp, NodeId) {
        stamp(millis, number)
    }
}

/// Users that were created and removed at these times.
fn access(users: BTreeMap<u8, (Moment, Option<Moment>)>) -> Access {
    let entry = |(number, (created_at, removed_at)): (u8, (Moment, Option<Moment>))| {
        let user = User::new(created_at);
        let name: UserName = format!("user{number}").parse().expect("a name");
        (name, UserEntry { removed_at, user: Some(user).filter(|_| Some(created_at) > removed_at) })
    };
    Access { names: users.into_iter().map(entry).collect(), ..Access::default() }
}

prop_compose! {
    fn any_facts()(
        version in prop::option::of(1_u64..4),
        nodes in prop::collection::btree_map(1..=NODES, (1_u64..3, 0_u64..3), 0..4),
        staged in prop::collection::btree_map((1..=NODES, 0_u8..2), any_stamp(), 0..4),
        buckets in prop::collection::btree_map(0_u8..3, (any_stamp(), any_stamp()), 0..3),
        settled in 0_u64..3,
        drops in 0_u64..3,
        strong_databases in 0_u16..4,
        dead in prop::collection::btree_set(1..=NODES, 0..3),
        users in prop::collection::btree_map(0_u8..3, (any_stamp(), prop::option::of(any_stamp())), 0..3),
    ) -> Facts {
        let slot = |slot| if slot == 0 { StageSlot::Weight } else { StageSlot::Zone };
        let dropped = (drops > 0).then(|| (bucket(0), Generation(drops)));
        Facts {
            drop_times: (drops > 0).then(|| (bucket(0), WallTime::from_millis(drops))).into_iter().collect(),
            generations: dropped.into_iter().collect(),
            strong_databases: Databases(strong_databases),
            converting: Converting::default(),
            ring: version.map(ring),
            change: ChangeFacts {
                previous: version.filter(|version| *version > 1).map(|version| ring(version - 1)),
                settled: RingVersion(settled),
                halted: RingVersion(version.filter(|version| *version > settled).unwrap_or(0)),
                dead: dead.into_iter().map(node).collect(),
                restored: RingVersion(settled / 2),
            },
            nodes: nodes.into_iter().map(|(id, (b, s))| (node(id), node_fact(b, s))).collect(),
            staged: staged
                .into_iter()
                .map(|((id, s), at)| ((node(id), slot(s)), staged_fact(at)))
                .collect(),
            buckets: buckets
                .into_iter()
                .map(|(name, (created_at, changed_at))| (bucket(name), bucket_fact(created_at, changed_at)))
                .collect(),
            access: access(users), uses_types: false
        }
    }
}

fn merged<'a>(inputs: impl IntoIterator<Item = &'a Facts>) -> FactBase {
    let mut base = FactBase::default();
    for facts in inputs {
        base.merge(CLUSTER, facts).expect("the facts are from this cluster");
    }
    base
}

/// One gossip exchange: digest, delta, delta.
fn exchange(nodes: &mut [FactBase], from: usize, to: usize) {
    let digest = nodes[from].digest();
    let delta = nodes[to].delta_for(&digest);
    let wants = nodes[to].is_behind(&digest).then(|| nodes[to].digest());
    nodes[from].merge(CLUSTER, &delta).expect("the facts are from this cluster");
    if let Some(wants) = wants {
        let delta = nodes[from].delta_for(&wants);
        nodes[to].merge(CLUSTER, &delta).expect("the facts are from this cluster");
    }
}

proptest! {
    #[test]
    fn merge_is_order_independent(a in any_facts(), b in any_facts(), c in any_facts()) {
        let expected = merged([&a, &b, &c]);
        prop_assert_eq!(&expected, &merged([&c, &b, &a]));
        prop_assert_eq!(&expected, &merged([&b, &a, &c]));
        let bc = merged([&b, &c]);
        prop_assert_eq!(&expected, &merged([&a, bc.facts()]));
    }

    #[test]
    fn merge_is_idempotent(a in any_facts(), b in any_facts()) {
        let mut base = merged([&a, &b]);
        let before = base.clone();
        prop_assert_eq!(base.merge(CLUSTER, &a), Ok(false));
        prop_assert_eq!(base.merge(CLUSTER, before.facts()), Ok(false));
        prop_assert_eq!(base, before);
    }

    #[test]
    fn two_nodes_converge_in_one_exchange(a in any_facts(), b in any_facts()) {
        let mut nodes = [merged([&a]), merged([&b])];
        exchange(&mut nodes, 0, 1);
        prop_assert_eq!(&nodes[0], &nodes[1]);
        prop_assert_eq!(&nodes[0], &merged([&a, &b]));
        prop_assert!(!nodes[0].is_behind(&nodes[1].digest()));
        prop_assert_eq!(nodes[0].delta_for(&nodes[1].digest()), Facts::default());
    }

    #[test]
    fn fingerprints_match_iff_deltas_are_empty(
        a in any_facts(),
        b in any_facts(),
    ) {
        let mut nodes = [merged([&a]), merged([&b])];
        let in_sync = |[first, second]: &[FactBase; 2]| {
            let (ours, theirs) = (first.digest(), second.digest());
            first.delta_for(&theirs) == Facts::default()
                && second.delta_for(&ours) == Facts::default()
                && !first.is_behind(&theirs)
                && !second.is_behind(&ours)
        };
        let equal = |[first, second]: &[FactBase; 2]| first.fingerprint() == second.fingerprint();
        prop_assert_eq!(equal(&nodes), in_sync(&nodes));
        exchange(&mut nodes, 0, 1);
        prop_assert!(equal(&nodes) && in_sync(&nodes));
    }

    #[test]
    fn random_gossip_makes_all_nodes_equal(
        facts in prop::collection::vec(any_facts(), 2..8),
        seed in any::<[u8; 32]>(),
    ) {
        let mut random = Random::from_seed(seed);
        let mut nodes: Vec<FactBase> = facts.iter().map(|facts| merged([facts])).collect();
        let count = nodes.len() as u32;
        // Each node gossips with a random other one. Ten rounds are plenty for seven nodes.
        for round in 0..10 * count {
            let from = (round % count) as usize;
            let to = (from + 1 + random.below(count - 1) as usize) % nodes.len();
            exchange(&mut nodes, from, to);
        }
        let expected = merged(&facts);
        prop_assert!(nodes.iter().all(|node| *node == expected));
    }
}

#[test]
fn facts_about_removed_node_are_dropped() {
    let mut base = FactBase::default();
    assert!(base.merge_node(node(4), &node_fact(1, 1)));
    base.merge(CLUSTER, &Facts { ring: Some(ring(2)), ..Facts::default() }).expect("our cluster");
    assert_eq!(base.facts().nodes, BTreeMap::new());
    assert!(!base.merge_node(node(4), &node_fact(9, 9)));
    assert!(!base.merge_staged(node(4), StageSlot::Zone, &staged_fact(stamp(9, 1))));
    // A peer that doesn't know about the removal must not cause endless exchanges.
    let digest =
        FactsDigest { nodes: BTreeMap::from([(node(4), FactVersion::default())]), ..base.digest() };
    assert!(!base.is_behind(&digest));
}

#[test]
fn is_behind_only_newer_digests() {
    let mut base = FactBase::default();
    assert!(base.merge_node(node(2), &node_fact(2, 2)));
    base.merge(CLUSTER, &Facts { ring: Some(ring(2)), ..Facts::default() }).expect("our cluster");
    let ours = base.digest();
    assert!(!base.is_behind(&ours));
    let with_node = |boot, sequence| FactsDigest {
        nodes: BTreeMap::from([(node(2), FactVersion { boot: BootNumber(boot), sequence })]),
        ..ours.clone()
    };
    assert!(base.is_behind(&with_node(2, 3)) && base.is_behind(&with_node(3, 0)));
    assert!(!base.is_behind(&with_node(2, 1)) && !base.is_behind(&with_node(1, 9)));
    let with_ring = |version| FactsDigest { ring: Some(RingVersion(version)), ..ours.clone() };
    assert!(base.is_behind(&with_ring(3)));
    assert!(
        !base.is_behind(&with_ring(1))
            && !base.is_behind(&FactsDigest { ring: None, ..ours.clone() })
    );
}

#[test]
fn adopting_ring_records_predecessor() {
    let previous =
        |base: &FactBase| base.facts().change.previous.as_ref().map(|ring| ring.version.0);
    let ring_only = |version| Facts { ring: Some(ring(version)), ..Facts::default() };
    let mut base = merged([&ring_only(1), &ring_only(2)]);
    assert_eq!(previous(&base), Some(1));
    base.merge(CLUSTER, &ring_only(4)).expect("our cluster");
    assert_eq!(previous(&base), None, "ring 3 was skipped");
    let change = ChangeFacts { previous: Some(ring(3)), ..ChangeFacts::default() };
    let with_previous = Facts { change, ..ring_only(4) };
    assert_eq!(base.merge(CLUSTER, &with_previous), Ok(true));
    assert_eq!((previous(&base), base.merge(CLUSTER, &with_previous)), (Some(3), Ok(false)));
}

#[test]
fn facts_of_another_cluster_change_nothing() {
    let mut foreign = (*ring(9)).clone();
    foreign.cluster = ClusterId::new(8);
    let facts = Facts {
        ring: Some(Arc::new(foreign)),
        nodes: BTreeMap::from([(node(2), node_fact(1, 1))]),
        ..Facts::default()
    };
    let mut base = FactBase::default();
    assert_eq!(base.merge(CLUSTER, &facts), Err(InvalidFacts::Foreign(ClusterId::new(8))));
    assert_eq!(base, FactBase::default());
}

#[test]
fn inconsistent_ring_is_refused() {
    let mut short = (*ring(2)).clone();
    short.table.pop();
    let mut unknown_owner = (*ring(2)).clone();
    unknown_owner.table[0] = vec![node(99)];
    let mut empty = (*ring(2)).clone();
    empty.table[0].clear();
    for broken in [short, unknown_owner, empty] {
        let facts = Facts { ring: Some(Arc::new(broken)), ..Facts::default() };
        let result = FactBase::default().merge(CLUSTER, &facts);
        assert_eq!(result, Err(InvalidFacts::BrokenRing(RingVersion(2))));
    }
}

#[test]
fn later_boot_supersedes_higher_sequence() {
    let mut base = FactBase::default();
    assert!(base.merge_node(node(1), &node_fact(2, 0)));
    assert!(!base.merge_node(node(1), &node_fact(1, 100)));
    assert!(base.merge_node(node(1), &node_fact(2, 1)));
}

#[test]
fn stamps_cover_all_mutable_facts() {
    let mut base = FactBase::default();
    base.merge_staged(node(1), StageSlot::Zone, &staged_fact(stamp(3, 1)));
    base.merge_bucket(&bucket(1), &bucket_fact(stamp(1, 1), stamp(5, 1)));
    let stamps: BTreeSet<Stamp> = base.stamps().collect();
    assert_eq!(stamps, BTreeSet::from([stamp(3, 1).0, stamp(5, 1).0]));
}
