//! Tests that plans spread each member's partitions over its shards, which matters on large machines.

use super::bounds::check;
use super::history::{Action, Cluster};
use crate::identity::NodeId;
use crate::ring::{
    Change, Plan, Ring, ShardCounts, ShardUtilization, StagedChange, WHOLE_RING, plan_with_shards,
};
use crate::token::PartitionCount;

fn uniform_shards(shards: u8) -> ShardCounts {
    (1..=100).map(|id| (NodeId::new(id), shards)).collect()
}

/// The mean shard load divided by the maximum shard load.
fn utilization(ring: &Ring, shards: u8) -> f64 {
    let load = |node: &NodeId, shard| {
        let partitions = ring.table.iter().skip(shard).step_by(shards.into());
        partitions.filter(|owners| owners.contains(node)).count()
    };
    let loads: Vec<usize> = ring
        .members
        .keys()
        .flat_map(|node| (0..shards.into()).map(move |shard| load(node, shard)))
        .collect();
    loads.iter().sum::<usize>() as f64 / (loads.len() * loads.iter().max().unwrap()) as f64
}

fn commit(cluster: &mut Cluster, shards: u8, changes: &[Change]) -> Plan {
    let next = plan_with_shards(&uniform_shards(shards), &cluster.ring, changes)
        .expect("the changes are possible");
    check(&cluster.ring, &next);
    cluster.ring = next.ring.clone();
    next
}

fn rebalance(cluster: &mut Cluster, shards: u8) -> Plan {
    let change = StagedChange::Rebalance(cluster.ring.version);
    commit(cluster, shards, &[Change { node: WHOLE_RING, change }])
}

#[test]
fn incremental_joins_keep_shards_balanced() {
    for zones in [1, 3] {
        let mut cluster = Cluster::new(PartitionCount::DEFAULT.get(), 3);
        for id in 1..60 {
            let join = cluster.stage(&[Action::Join { zone: id % zones, weight: 100 }]);
            let next = commit(&mut cluster, 15, &join);
            assert!(
                next.moves.iter().all(|transfer| transfer.to == join[0].node),
                "only the new node gets data"
            );
        }
        let (ring, utilization) = (&cluster.ring, utilization(&cluster.ring, 15));
        let count_first = |node| ring.table.iter().filter(|owners| owners[0] == node).count();
        let first_counts: Vec<usize> = ring.members.keys().copied().map(count_first).collect();
        assert!(utilization >= 0.8, "{utilization}");
        assert!(
            first_counts.iter().all(|&count| (60 * count).abs_diff(1024) <= 60),
            "{first_counts:?}"
        );
        assert!(
            (ShardUtilization::compute(ring, &uniform_shards(15)).actual - utilization).abs()
                < 1e-9
        );
        assert_eq!(commit(&mut cluster, 15, &[]).warnings, Vec::<String>::new());
    }
}

#[test]
fn rebalance_evens_out_shard_load() {
    let mut cluster = Cluster::new(1024, 3);
    cluster.grow(19, 1, |_| 100);
    let baseline = commit(&mut cluster, 15, &[]);
    assert!(baseline.moves.is_empty() && utilization(&cluster.ring, 15) < 0.7);
    assert!(
        baseline.warnings[0].ends_with("`stator cluster rebalance` raises that to 93%"),
        "{:?}",
        baseline.warnings
    );
    let rebalanced = rebalance(&mut cluster, 15);
    assert!(utilization(&cluster.ring, 15) > 0.93 && rebalanced.warnings.is_empty());
    assert!(rebalanced.moves.len() < 3 * 1024 / 8, "{} moves", rebalanced.moves.len());
    let second_plan = rebalance(&mut cluster, 15);
    assert!(
        second_plan.moves.is_empty()
            && second_plan.warnings[0].starts_with("the ring is balanced already")
    );
}

#[test]
fn rebalance_spreads_first_owners_without_moving_data() {
    let mut cluster = Cluster::new(256, 3);
    cluster.grow(9, 1, |_| 100);
    cluster.ring.table.iter_mut().for_each(|owners| owners.sort_unstable());
    assert!(rebalance(&mut cluster, 1).moves.is_empty());
}

#[test]
fn plan_warns_about_too_few_partitions() {
    let mut cluster = Cluster::new(256, 3);
    cluster.grow(59, 1, |_| 100);
    assert_eq!(commit(&mut cluster, 1, &[]).warnings, Vec::<String>::new());
    let warnings = rebalance(&mut cluster, 31).warnings;
    assert!(
        warnings[0].starts_with(
            "256 partitions for 1860 shards on 60 members: the cluster can use only 41%"
        ),
        "{warnings:?}"
    );
}
