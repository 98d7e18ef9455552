use super::*;
use crate::identity::ClusterId;
use crate::ring::{Change, Plan, PlanError, StagedChange, WHOLE_RING, Weight, plan};
use crate::token::PartitionCount;

fn join(id: u64, region: Option<&str>) -> Change {
    let (name, zone, region) = (format!("n{id}"), "a".to_owned(), region.map(str::to_owned));
    change(id, StagedChange::Join { name, zone, region, weight: Weight::DEFAULT })
}

fn change(id: u64, change: StagedChange) -> Change {
    Change { node: NodeId::new(id), change }
}

/// Nodes 1 to 4 in `eu`.
fn one_region() -> Ring {
    let founder = Member {
        name: "n1".to_owned(),
        zone: "a".to_owned(),
        region: RegionId::FIRST,
        weight: Weight::DEFAULT,
    };
    let partitions = PartitionCount::new(16).expect("a power of two");
    let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), founder);
    let ring = Ring { regions: vec![Region::first("eu")], ..ring };
    plan(&ring, &[join(2, None), join(3, Some("eu")), join(4, None)]).expect("possible").ring
}

/// Adds nodes 11 to 14 in `us`.
fn second_region() -> Plan {
    plan(&one_region(), &[11, 12, 13, 14].map(|id| join(id, Some("us")))).expect("possible")
}

#[test]
fn new_region_gets_its_own_replicas_and_moves_no_others() {
    let Plan { ring, moves, warnings, .. } = second_region();
    for (owners, before) in ring.table.iter().zip(&one_region().table) {
        assert_eq!(owners[..3], before[..]);
        assert!(owners.len() == 6 && owners[3..].iter().all(|owner| owner.get() > 10));
    }
    assert!(moves.len() == 48 && moves.iter().all(|transfer| transfer.from.is_none()));
    assert!(
        warnings.iter().any(|warning| warning.contains("stop if the region eu or us is lost")),
        "{warnings:?}"
    );
}

#[test]
fn fallbacks_stay_in_their_region_and_all_may_hold_hints() {
    let ring = second_region().ring;
    for partition in ring.partitions.all() {
        let fallbacks =
            [RegionId::FIRST, RegionId(1)].map(|region| ring.fallbacks(region, partition, 3));
        assert!(matches!(fallbacks, [[eu], [us]] if eu.get() < 10 && us.get() > 10));
        assert_eq!(ring.hint_holders(partition), fallbacks.concat().into_iter().collect());
    }
}

#[test]
fn change_in_one_region_leaves_the_other_alone() {
    let ring = second_region().ring;
    let next = plan(&ring, &[change(11, StagedChange::Leave), join(15, Some("us"))])
        .expect("possible")
        .ring;
    let [before, after] =
        [&ring, &next].map(|ring| ring.region(RegionId::FIRST).expect("it stays"));
    assert_eq!((&before.table, before.removal_count()), (&after.table, after.removal_count()));
    assert_eq!(next.region(RegionId(1)).map(Ring::removal_count), Some(1));
}

#[test]
fn impossible_changes_are_refused() {
    let ring = second_region().ring;
    let error = |changes: &[Change]| plan(&ring, changes).expect_err("impossible");
    assert_eq!(error(&[join(20, None)]), PlanError::MissingRegion("n20".to_owned()));
    let replacement = [change(1, StagedChange::ReplaceBy(NodeId::new(20))), join(20, Some("us"))];
    assert!(matches!(error(&replacement), PlanError::ReplacementInOtherRegion { .. }));
    let replicas = Change { node: WHOLE_RING, change: StagedChange::Replicas(9) };
    assert_eq!(error(&[replicas]), PlanError::TooManyOwners { regions: 2, replicas: 9 });
    let rename = Change {
        node: WHOLE_RING,
        change: StagedChange::RenameRegion("ap".to_owned(), ring.version),
    };
    assert!(matches!(error(&[rename]), PlanError::InvalidChange(_)));
    let swap: Vec<_> =
        (1..=4).map(|id| change(id, StagedChange::Leave)).chain([join(11, Some("us"))]).collect();
    assert_eq!(
        plan(&one_region(), &swap).expect_err("no region would serve"),
        PlanError::NoRegionStays
    );
}

#[test]
fn names_are_lower_case_words() {
    for name in ["eu", "us-east-1", "dc_2.a"] {
        assert_eq!(Region::check_name(name), Ok(()));
    }
    for name in ["", "EU", "all", "a b", "zürich", &"a".repeat(65)] {
        assert!(Region::check_name(name).is_err(), "{name}");
    }
}

#[test]
fn incomplete_region_stays_alone_only_if_the_other_is_dead() {
    let mut ring = Ring { cache: RingCache::default(), ..second_region().ring };
    ring.table[0].truncate(3);
    let remove = |kind: StagedChange| plan(&ring, &[1, 2, 3, 4].map(|id| change(id, kind.clone())));
    assert_eq!(remove(StagedChange::Leave).err(), Some(PlanError::NoRegionStays));
    let table = remove(StagedChange::RemoveDead).expect("nothing else is left").ring.table;
    assert!(table.iter().all(|owners| owners.len() == 3));
}
