//! Large machines: plans spread each member's partitions over its shards.

use super::bounds::check;
use super::history::{Act, Cluster};
use crate::identity::NodeId;
use crate::ring::{Change, Plan, Ring, ShardCounts, ShardUse, StagedChange, WHOLE_RING, plan_for};
use crate::token::PartitionCount;

fn all_with(shards: u8) -> ShardCounts {
    (1..=100).map(|number| (NodeId::new(number), shards)).collect()
}

/// The mean load of a shard, divided by that of the busiest.
fn used(ring: &Ring, shards: u8) -> f64 {
    let load = |node: &NodeId, shard| {
        let served = ring.table.iter().skip(shard).step_by(shards.into());
        served.filter(|owners| owners.contains(node)).count()
    };
    let loads: Vec<usize> = ring
        .members
        .keys()
        .flat_map(|node| (0..shards.into()).map(move |shard| load(node, shard)))
        .collect();
    loads.iter().sum::<usize>() as f64 / (loads.len() * loads.iter().max().unwrap()) as f64
}

fn commit(cluster: &mut Cluster, shards: u8, changes: &[Change]) -> Plan {
    let planned =
        plan_for(&all_with(shards), &cluster.ring, changes).expect("the changes are possible");
    check(&cluster.ring, &planned);
    cluster.ring = planned.ring.clone();
    planned
}

fn rebalance(cluster: &mut Cluster, shards: u8) -> Plan {
    let change = StagedChange::Rebalance(cluster.ring.version);
    commit(cluster, shards, &[Change { node: WHOLE_RING, change }])
}

#[test]
fn sixty_nodes_that_joined_one_at_a_time_use_their_fifteen_shards() {
    for zones in [1, 3] {
        let mut cluster = Cluster::found(PartitionCount::DEFAULT.get(), 3);
        for number in 1..60 {
            let join = cluster.stage(&[Act::Join { zone: number % zones, weight: 100 }]);
            let planned = commit(&mut cluster, 15, &join);
            assert!(
                planned.moves.iter().all(|moved| moved.to == join[0].node),
                "only the new node gets data"
            );
        }
        let (ring, used) = (&cluster.ring, used(&cluster.ring, 15));
        let first = |node| ring.table.iter().filter(|owners| owners[0] == node).count();
        let firsts: Vec<usize> = ring.members.keys().copied().map(first).collect();
        assert!(used >= 0.8, "{used}");
        assert!(firsts.iter().all(|&count| (60 * count).abs_diff(1024) <= 60), "{firsts:?}");
        assert!((ShardUse::of(ring, &all_with(15)).actual - used).abs() < 1e-9);
        assert_eq!(commit(&mut cluster, 15, &[]).warnings, Vec::<String>::new());
    }
}

#[test]
fn a_rebalance_evens_out_a_ring_that_was_planned_without_shards() {
    let mut cluster = Cluster::found(1024, 3);
    cluster.grow(19, 1, |_| 100);
    let ordinary = commit(&mut cluster, 15, &[]);
    assert!(ordinary.moves.is_empty() && used(&cluster.ring, 15) < 0.7);
    assert!(
        ordinary.warnings[0].ends_with("`stator cluster rebalance` raises that to 93%"),
        "{:?}",
        ordinary.warnings
    );
    let rebalanced = rebalance(&mut cluster, 15);
    assert!(used(&cluster.ring, 15) > 0.93 && rebalanced.warnings.is_empty());
    assert!(rebalanced.moves.len() < 3 * 1024 / 8, "{} moves", rebalanced.moves.len());
    let again = rebalance(&mut cluster, 15);
    assert!(
        again.moves.is_empty() && again.warnings[0].starts_with("the ring is balanced already")
    );
}

#[test]
fn a_rebalance_shares_out_first_places_without_moving_data() {
    let mut cluster = Cluster::found(256, 3);
    cluster.grow(9, 1, |_| 100);
    cluster.ring.table.iter_mut().for_each(|owners| owners.sort_unstable());
    assert!(rebalance(&mut cluster, 1).moves.is_empty());
}

#[test]
fn a_plan_warns_when_partitions_run_short() {
    let mut cluster = Cluster::found(256, 3);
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
