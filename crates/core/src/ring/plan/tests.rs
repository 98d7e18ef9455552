use super::*;
use crate::identity::ClusterId;
use crate::ring::{Member, RegionId, Weight};
use crate::token::PartitionCount;

const FOUNDER: NodeId = NodeId::new(1);

fn one_node(partitions: u32) -> Ring {
    let partitions = PartitionCount::new(partitions).expect("a power of two");
    let member = Member {
        name: "n1".to_owned(),
        zone: "a".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    Ring::bootstrap(ClusterId::new(1), partitions, 3, FOUNDER, member)
}

fn join(id: u64, zone: &str) -> Change {
    let (name, zone) = (format!("n{id}"), zone.to_owned());
    let change = StagedChange::Join { name, zone, weight: Weight::DEFAULT, region: None };
    Change { node: NodeId::new(id), change }
}

fn change(id: u64, change: StagedChange) -> Change {
    Change { node: NodeId::new(id), change }
}

fn plan_from_one_node(changes: &[Change]) -> Plan {
    plan(&one_node(16), changes).expect("the changes are possible")
}

/// Three nodes in one zone. Node 9 was removed.
fn three_nodes() -> Ring {
    let four_nodes = plan_from_one_node(&[join(2, "a"), join(3, "a"), join(9, "a")]).ring;
    plan(&four_nodes, &[change(9, StagedChange::Leave)]).expect("the changes are possible").ring
}

#[test]
fn plan_lists_changes_and_moves() {
    let changes = [join(2, "a"), join(3, "a")];
    let next = plan_from_one_node(&changes);
    assert_eq!(next.version(), RingVersion(2));
    assert_eq!(next.changes, changes);
    assert_eq!(next.moves.len(), 32);
    assert!(next.moves.iter().all(|transfer| transfer.from.is_none() && transfer.to != FOUNDER));
    assert_eq!(next.ring.members[&NodeId::new(2)].name, "n2");
}

#[test]
fn removed_member_is_recorded_and_its_replicas_move() {
    let ring = three_nodes();
    assert!(ring.removed.contains(&NodeId::new(9)));
    let next = plan(&ring, &[change(3, StagedChange::RemoveDead), join(4, "a")]);
    let next = next.expect("the changes are possible");
    assert!(next.moves.iter().all(|transfer| transfer.from == Some(NodeId::new(3))));
    assert_eq!(next.moves.len(), 16);
}

#[test]
fn shrinking_below_replica_count_moves_nothing() {
    let next = plan(&three_nodes(), &[change(2, StagedChange::Leave)]);
    let next = next.expect("the changes are possible");
    assert_eq!(next.moves, vec![]);
    assert!(next.ring.table.iter().all(|list| list.len() == 2));
}

#[test]
fn applies_zone_and_weight_changes() {
    let heavy = Weight::new(500).expect("within its bounds");
    let changes = [
        change(2, StagedChange::Weight(heavy)),
        change(3, StagedChange::Zone("b".to_owned())),
        join(4, "c"),
        change(4, StagedChange::Weight(heavy)),
    ];
    let next = plan(&three_nodes(), &changes).expect("the changes are possible");
    assert_eq!(next.ring.members[&NodeId::new(2)].weight, heavy);
    assert_eq!(next.ring.members[&NodeId::new(3)].zone, "b");
    assert_eq!(next.ring.members[&NodeId::new(4)].weight, heavy);
}

#[test]
fn rejects_invalid_changes() {
    let ring = three_nodes();
    let replace = |replacement: u64| StagedChange::ReplaceBy(NodeId::new(replacement));
    let cases: [(&str, Vec<Change>); 12] = [
        ("a member joins", vec![join(2, "a")]),
        ("a node joins twice", vec![join(4, "a"), join(4, "b")]),
        ("a removed node joins", vec![join(9, "a")]),
        ("a non-member leaves", vec![change(7, StagedChange::Leave)]),
        ("a non-member is removed", vec![change(7, StagedChange::RemoveDead)]),
        ("a non-member is replaced", vec![change(7, replace(8))]),
        ("a non-member's weight", vec![change(7, StagedChange::Weight(Weight::DEFAULT))]),
        ("a non-member's zone", vec![change(7, StagedChange::Zone("b".to_owned()))]),
        ("a member replaces", vec![change(2, replace(3))]),
        ("a removed node replaces", vec![change(2, replace(9))]),
        ("one replaces two", vec![change(2, replace(8)), change(3, replace(8))]),
        ("one leaves and is replaced", vec![change(2, StagedChange::Leave), change(2, replace(8))]),
    ];
    for (case, changes) in cases {
        let result = plan(&ring, &changes);
        assert!(matches!(result, Err(PlanError::InvalidChange(_))), "{case}: {result:?}");
    }
}

#[test]
fn names_must_differ() {
    let mut duplicate = join(4, "a");
    if let StagedChange::Join { name, .. } = &mut duplicate.change {
        *name = "n2".to_owned();
    }
    let ring = three_nodes();
    let result = plan(&ring, std::slice::from_ref(&duplicate));
    assert_eq!(result, Err(PlanError::DuplicateName("n2".to_owned())));
    let replacement = change(2, StagedChange::ReplaceBy(NodeId::new(4)));
    assert!(plan(&ring, &[duplicate, replacement]).is_ok(), "the old one's name is free again");
}

#[test]
fn last_member_cannot_leave() {
    let result = plan(&one_node(16), &[change(1, StagedChange::Leave)]);
    assert_eq!(result, Err(PlanError::NoMembers));
}

#[test]
fn warns_about_weak_redundancy() {
    let two_members = plan_from_one_node(&[join(2, "a")]).warnings;
    assert_eq!(two_members.len(), 2, "{two_members:?}");
    assert!(
        two_members[0].starts_with("2 members for 3 replicas: each partition has only 2 replicas")
    );
    assert!(two_members[1].starts_with("with two members"));

    assert_eq!(plan_from_one_node(&[join(2, "a"), join(3, "a")]).warnings, Vec::<String>::new());
    assert_eq!(plan_from_one_node(&[join(2, "b"), join(3, "c")]).warnings, Vec::<String>::new());

    let shared_zone = plan_from_one_node(&[join(2, "a"), join(3, "b")]).warnings;
    assert_eq!(shared_zone.len(), 1, "{shared_zone:?}");
    assert!(shared_zone[0].contains("2 zones for 3 replicas"));
    assert!(shared_zone[0].contains("up to 2 of 3"));

    let crowded = [join(2, "a"), join(3, "a"), join(4, "b"), join(5, "c")];
    let uneven = plan_from_one_node(&crowded).warnings;
    assert_eq!(uneven.len(), 3, "{uneven:?}");
    assert!(uneven[0].contains("zone \"a\" has 33% of the replicas, but would have 60% by weight"));
}

#[test]
fn share_is_fraction_of_replicas_and_zero_after_removal() {
    let ring = plan_from_one_node(&[join(2, "a"), join(3, "a"), join(4, "a")]).ring;
    let share = |id| ring.share(NodeId::new(id));
    assert!((1..=4).map(share).all(|share| (share - 0.25).abs() < f64::EPSILON));
    assert!(three_nodes().share(NodeId::new(9)) < f64::EPSILON);
}

/// Only a cancelling ring may have dead members: nodes refuse to decode any other.
#[test]
fn plan_removes_dead_owner_without_staged_removal() {
    let member = |name: &str| Member {
        name: name.into(),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let (dead, live) = (NodeId::new(1), NodeId::new(2));
    let partitions = PartitionCount::new(4).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, dead, member("n1"));
    ring.members.insert(live, member("n2"));
    ring.dead.insert(dead);
    assert_eq!(ring.majority(), 1, "the survivor must be able to commit this plan");
    let next = plan(&ring, &[]).expect("valid").ring;
    assert_eq!((next.removed, next.table), ([dead].into(), vec![vec![live]; 4]));
}

#[test]
fn plan_warns_of_a_new_node_without_a_zone() {
    let warns = |ring: &Ring, changes: &[Change]| {
        let warnings = plan(ring, changes).expect("the changes are possible").warnings;
        warnings.iter().any(|warning| warning.contains("has no zone"))
    };
    assert!(warns(&three_nodes(), &[join(4, Member::NO_ZONE)]));
    assert!(!warns(&three_nodes(), &[join(4, "b")]));
    let no_zone = change(1, StagedChange::Zone(Member::NO_ZONE.to_owned()));
    assert!(
        !warns(&one_node(16), &[no_zone, join(4, Member::NO_ZONE)]),
        "the cluster has no zones"
    );
}

#[test]
fn replacement_without_a_zone_takes_its_predecessors() {
    for (zone, expected) in [(Member::NO_ZONE, "a"), ("b", "b")] {
        let changes = [join(4, zone), change(3, StagedChange::ReplaceBy(NodeId::new(4)))];
        let next = plan(&three_nodes(), &changes).expect("the changes are possible");
        assert_eq!(next.ring.members[&NodeId::new(4)].zone, expected);
        let is_told = next.warnings.iter().any(|warning| warning.contains("takes the zone a"));
        assert_eq!(is_told, zone != expected, "{:?}", next.warnings);
    }
}
