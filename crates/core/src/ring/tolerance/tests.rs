use super::*;

/// Partitions that should have three copies, and have copies in these zones.
fn partitions<'a>(zones: &[&[&'a str]]) -> Vec<Copies<'a>> {
    zones.iter().map(|zones| Copies { zones: zones.to_vec(), target: 3 }).collect()
}

fn tolerates(nodes: u32, zones: u32) -> Tolerance {
    Tolerance { nodes, zones, under_replicated: 0 }
}

#[test]
fn three_zones_tolerate_two_losses_for_data_and_one_for_quorum() {
    let copies = partitions(&[&["a", "b", "c"], &["b", "c", "a"]]);
    assert_eq!(tolerance(copies.clone(), 1), tolerates(2, 2));
    assert_eq!(tolerance(copies.clone(), 2), tolerates(1, 1));
    assert_eq!(tolerance(copies, 3), tolerates(0, 0));
}

#[test]
fn shared_zone_lowers_zone_tolerance() {
    // The second partition has two of its three copies in zone a. Without that zone, only one is left.
    let copies = partitions(&[&["a", "b", "c"], &["a", "a", "b"]]);
    assert_eq!(tolerance(copies.clone(), 1), tolerates(2, 1));
    assert_eq!(tolerance(copies, 2), tolerates(1, 0));
    assert_eq!(tolerance(partitions(&[&["a", "a", "a"]]), 1), tolerates(2, 0));
}

#[test]
fn weakest_partition_determines_tolerance() {
    let copies = partitions(&[&["a", "b", "c"], &["a"]]);
    assert_eq!(tolerance(copies.clone(), 1), tolerates(0, 0));
    let under_replicated = Tolerance { nodes: 0, zones: 0, under_replicated: 1 };
    assert_eq!(tolerance(copies, 2), under_replicated, "the other partition has three");
    assert_eq!(tolerance(partitions(&[&["a", "b"], &[]]), 1), under_replicated);
}

#[test]
fn min_copies_is_capped_at_target() {
    let two_replicas = |zones: &[&'static str]| [Copies { zones: zones.to_vec(), target: 2 }];
    assert_eq!(tolerance(two_replicas(&["a", "b"]), 3), tolerates(0, 0));
    assert_eq!(tolerance(two_replicas(&["a", "b"]), 1), tolerates(1, 1));
    assert_eq!(
        tolerance(two_replicas(&["a"]), 3),
        Tolerance { nodes: 0, zones: 0, under_replicated: 1 }
    );
}
