use std::collections::BTreeSet;

use super::*;
use crate::identity::ClusterId;
use crate::ring::{Member, RegionId, Weight};
use crate::token::PartitionCount;

/// Members 1 to `members`, alternating between the zones. The first three are the replicas of every
/// partition.
fn ring(members: u64, zones: u64) -> Ring {
    let member = |id: u64| Member {
        name: format!("n{id}"),
        zone: format!("z{}", id % zones),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(64).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), member(1));
    ring.members = (1..=members).map(|id| (NodeId::new(id), member(id))).collect();
    let owners: Vec<NodeId> = ring.members.keys().take(3).copied().collect();
    ring.table = vec![owners; 64];
    ring
}

#[test]
fn fallbacks_are_2n_distinct_non_owners() {
    let ring = ring(12, 1);
    for partition in ring.partitions.all() {
        for n in 1..=3 {
            let fallbacks = ring.fallbacks(RegionId::FIRST, partition, n);
            assert_eq!(fallbacks.len(), 2 * usize::from(n));
            assert_eq!(fallbacks.iter().collect::<BTreeSet<_>>().len(), fallbacks.len());
            assert!(fallbacks.iter().all(|node| !ring.owns(*node, partition)));
            assert!(ring.fallbacks(RegionId::FIRST, partition, 3).starts_with(fallbacks));
        }
    }
}

#[test]
fn small_cluster_uses_all_non_owners() {
    assert_eq!(ring(3, 1).fallbacks(RegionId::FIRST, Partition::new(0), 3), []);
    assert_eq!(ring(4, 1).fallbacks(RegionId::FIRST, Partition::new(0), 3), [NodeId::new(4)]);
}

#[test]
fn every_non_owner_is_first_fallback_somewhere() {
    let ring = ring(8, 1);
    let first_fallbacks: BTreeSet<NodeId> = ring
        .partitions
        .all()
        .map(|partition| ring.fallbacks(RegionId::FIRST, partition, 3)[0])
        .collect();
    assert_eq!(first_fallbacks.len(), 5);
}

#[test]
fn walk_alternates_zones_starting_with_emptiest() {
    // Replicas 1, 2 and 3 are in zones 1, 2 and 3 of four, so zone 0 has none.
    let ring = ring(16, 4);
    for partition in ring.partitions.all() {
        let zones: Vec<&str> = ring
            .fallbacks(RegionId::FIRST, partition, 3)
            .iter()
            .map(|node| ring.members[node].zone.as_str())
            .collect();
        assert_eq!(zones[0], "z0");
        assert_eq!(zones[1..5].iter().collect::<BTreeSet<_>>().len(), 4);
    }
}

#[test]
fn joins_preserve_order_within_zone() {
    let (small, large) = (ring(9, 2), ring(30, 2));
    for partition in small.partitions.all() {
        let before = small.fallbacks(RegionId::FIRST, partition, 3);
        let after = walk(&large, partition);
        for zone in ["z0", "z1"] {
            let zone_order = |walk: &[NodeId]| -> Vec<NodeId> {
                let in_zone = |node: &&NodeId| large.members[node].zone == zone;
                walk.iter().filter(|node| before.contains(node)).filter(in_zone).copied().collect()
            };
            assert_eq!(zone_order(before), zone_order(&after));
        }
    }
}

#[test]
fn walk_is_stable_across_releases() {
    let ring = ring(9, 1);
    let walk = |ring: &Ring| -> Vec<u64> {
        ring.fallbacks(RegionId::FIRST, Partition::new(5), 3)
            .iter()
            .map(|node| node.get())
            .collect()
    };
    assert_eq!(walk(&ring), vec![5, 7, 4, 6, 8, 9]);
    let mut modified = ring.clone();
    modified.table[5] = vec![NodeId::new(5)];
    assert_eq!(walk(&modified).len(), 6, "a copy has its own walks");
    assert!(!walk(&modified).contains(&5) && walk(&ring).contains(&5));
}
