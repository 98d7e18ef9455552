//! Clusters of every supported size: 1 to 200 nodes of any weight, in 1 to 5 zones of any size, with up to
//! 1,024 partitions. Each then gets one random commit.

use proptest::prelude::*;

use super::history::{Action, Cluster, action, weight};

/// Small clusters, in which the bounds for nodes and zones matter, are as frequent as large ones.
fn nodes() -> impl Strategy<Value = usize> {
    prop_oneof![1_usize..=12, 13_usize..=60, 61_usize..=200]
}

fn joins() -> impl Strategy<Value = (Vec<Action>, u8)> {
    (nodes(), 1_u8..=5).prop_flat_map(|(nodes, zones)| {
        let join = (0..zones, weight()).prop_map(|(zone, weight)| Action::Join { zone, weight });
        (prop::collection::vec(join, nodes - 1), Just(zones))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_cluster_is_balanced_with_minimal_moves(
        ((joins, zones), actions) in joins().prop_flat_map(|(joins, zones)| {
            (Just((joins, zones)), prop::collection::vec(action(zones), 1..4))
        }),
        bits in 0_u32..=10,
        replicas in prop_oneof![6 => Just(3_u8), 1 => 1_u8..=5],
    ) {
        let mut cluster = Cluster::new(1 << bits, replicas);
        let initial_joins = cluster.stage(&joins);
        cluster.commit(&initial_joins);
        prop_assert_eq!(cluster.ring.members.len(), joins.len() + 1, "of at most {} zones", zones);
        let changes = cluster.stage(&actions);
        cluster.commit(&changes);
    }
}

/// A very large cluster: 200 nodes of different weights in 5 zones, with 4,096 partitions.
#[test]
fn two_hundred_nodes_share_four_thousand_partitions() {
    let mut cluster = Cluster::new(4096, 3);
    let initial_plan = cluster.grow(199, 5, |index| [100, 200, 500, 37][index % 4]);
    assert_eq!(initial_plan.ring.members.len(), 200);
    let join_plan = cluster.grow(1, 5, |_| 100);
    assert!(!join_plan.moves.is_empty());
}
