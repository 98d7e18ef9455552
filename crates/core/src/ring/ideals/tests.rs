use super::*;

/// Sites with these weights and zones.
fn sites(specs: &[(u64, usize)]) -> Vec<Site> {
    specs
        .iter()
        .enumerate()
        .map(|(index, (weight, zone))| Site {
            node: NodeId::new(index as u64),
            weight: *weight,
            zone: *zone,
        })
        .collect()
}

fn demand(partitions: u64, replicas: u64, zones: usize) -> Demand {
    Demand { partitions, replicas, zones }
}

/// The ideals, each split into its integer and fractional part.
fn split_ideals(specs: &[(u64, usize)], demand: Demand) -> Vec<(u64, f64)> {
    ideals(&sites(specs), demand)
        .into_iter()
        .map(|share| (share.floor(), share.remainder() as f64 / share.denominator as f64))
        .collect()
}

#[test]
fn shares_follow_weights() {
    let ideals = split_ideals(&[(100, 0), (300, 0), (200, 0), (200, 0)], demand(8, 2, 1));
    assert_eq!(ideals, vec![(2, 0.0), (6, 0.0), (4, 0.0), (4, 0.0)]);
    let ideals = split_ideals(&[(1, 0), (1, 0), (1, 0), (1, 0), (1, 0)], demand(8, 2, 1));
    assert_eq!(ideals, vec![(3, 0.2); 5]);
}

#[test]
fn share_is_capped_at_partition_count() {
    let ideals = split_ideals(&[(9000, 0), (100, 0), (100, 0)], demand(8, 2, 1));
    assert_eq!(ideals, vec![(8, 0.0), (4, 0.0), (4, 0.0)]);
    // One member's excess may push another over the cap.
    let ideals = split_ideals(&[(9000, 0), (400, 0), (10, 0), (10, 0)], demand(8, 3, 1));
    assert_eq!(ideals, vec![(8, 0.0), (8, 0.0), (4, 0.0), (4, 0.0)]);
}

#[test]
fn with_enough_zones_none_holds_partition_twice() {
    let ideals = split_ideals(&[(1, 0), (1, 0), (1, 0), (1, 0), (1, 1), (1, 2)], demand(12, 3, 3));
    let expected = [(3, 0.0), (3, 0.0), (3, 0.0), (3, 0.0), (12, 0.0), (12, 0.0)];
    assert_eq!(ideals, expected);
    let ideals = split_ideals(&[(5, 0), (5, 0), (2, 1), (1, 2), (1, 3)], demand(12, 2, 4));
    assert_eq!(ideals, [(6, 0.0), (6, 0.0), (6, 0.0), (3, 0.0), (3, 0.0)]);
}

#[test]
fn with_few_zones_each_holds_every_partition() {
    let ideals = split_ideals(&[(1, 0), (1, 0), (1, 0), (1, 0), (1, 1)], demand(12, 3, 2));
    assert_eq!(ideals, [(6, 0.0), (6, 0.0), (6, 0.0), (6, 0.0), (12, 0.0)]);
}

#[test]
fn zones_within_bounds_do_not_affect_shares() {
    let ideals = split_ideals(&[(1, 0), (1, 0), (1, 1), (1, 1)], demand(12, 3, 2));
    assert_eq!(ideals, [(9, 0.0); 4]);
}

#[test]
fn zone_total_is_exact() {
    let sites = sites(&[(1, 0), (1, 0), (1, 0), (4, 1)]);
    let shares = ideals(&sites, demand(10, 1, 2));
    let (first, second) = (zone_total(&sites, 0, &shares), zone_total(&sites, 1, &shares));
    assert_eq!((first.floor(), first.remainder(), first.denominator), (4, 2, 7));
    assert_eq!((second.floor(), second.remainder(), second.denominator), (5, 5, 7));
}
