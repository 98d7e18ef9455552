//! Checks properties of both studies that don't depend on their exact numbers.

use std::time::Duration;

use stator_core::token::PartitionCount;

use super::capacity::{self, Costs};
use super::gossip::{Config, Row};
use super::traffic::Kind;
use super::work::Work;
use crate::balance::strategy::{ClusterSize, grow_ring};
use stator_sim::rng::Rng;

fn q(count: u32) -> PartitionCount {
    PartitionCount::new(count).expect("a power of two")
}

fn config(nodes: usize, machines: usize) -> Config {
    Config { seed: 1, nodes, machines, partitions: q(64), duration: Duration::from_mins(1) }
}

fn is_close(a: f64, b: f64) -> bool {
    (a - b).abs() < 1e-9 * b.abs().max(1.0)
}

#[test]
fn idle_node_sends_only_heartbeats_and_probes() {
    for nodes in [4, 12] {
        let row = config(nodes, nodes).measure();
        let beats = row.messages(Kind::Heartbeat) / (nodes - 1) as f64;
        assert!((0.98..=1.02).contains(&beats), "{beats} to each peer of {nodes}");
        let probes = row.messages(Kind::Probe);
        assert!((0.98..=1.02).contains(&probes), "{probes} among {nodes}");
        let rest = [Kind::Digest, Kind::Delta, Kind::Other].map(|kind| row.messages(kind));
        assert!(is_close(rest.iter().sum(), 0.0), "{row:?}");
        assert_eq!(row.text().len(), Row::header().len(), "the table's columns fit");
    }
}

#[test]
fn heartbeat_rate_is_bounded_in_large_clusters() {
    let beats = |nodes| config(nodes, 4).measure().messages(Kind::Heartbeat);
    for (nodes, expected) in [(33, 32.0), (65, 32.0), (129, 32.0), (100, 99.0 / 4.0)] {
        let beats = beats(nodes);
        assert!((0.97..=1.03).contains(&(beats / expected)), "{beats} of {nodes} nodes");
    }
}

#[test]
fn mirrors_reproduce_real_traffic() {
    let (full, mirrored) = (config(12, 12).measure(), config(12, 3).measure());
    assert_eq!((full.machines, mirrored.machines), (12, 3));
    for kind in [Kind::Heartbeat, Kind::Probe] {
        let ratio = mirrored.bytes(kind) / full.bytes(kind);
        assert!((0.97..=1.03).contains(&ratio), "{kind:?}: {ratio}");
    }
}

#[test]
fn measurement_is_deterministic() {
    assert_eq!(config(6, 4).measure(), config(6, 4).measure());
}

const COSTS: Costs = Costs { coordinate: 20.0, forward: 10.0, write: 15.0, read: 10.0 };

fn load(nodes: usize) -> capacity::Config {
    capacity::Config {
        seed: 1,
        nodes,
        partitions: q(256),
        keys: 100_000,
        exponent: 0.7,
        put_ratio: 0.5,
        cores: 1.0,
        costs: COSTS,
    }
}

#[test]
fn every_request_is_counted_once() {
    for nodes in [1, 3, 7] {
        let size = ClusterSize { nodes, replicas: 3 };
        let ring = grow_ring(q(64), size, &mut Rng::from_seed(1));
        let work = Work::new(&ring, &[1.0 / 64.0; 64], 2);
        let sum = |loads: &[f64]| loads.iter().sum::<f64>();
        let copies = nodes.min(3) as f64;
        assert!(is_close(sum(&work.puts), 1.0) && is_close(sum(&work.gets), 1.0));
        assert!(is_close(sum(&work.writes), copies));
        assert!(is_close(sum(&work.reads), copies.min(2.0)), "{work:?}");
        let non_primary_share = (nodes as f64 - copies) / nodes as f64;
        assert!(is_close(sum(&work.forwards), non_primary_share), "{work:?}");
    }
}

#[test]
fn busiest_node_limits_capacity() {
    // All three nodes are primaries for every key, so a put costs 20 + 3 · 15 and a get costs 20 + 2 · 10.
    let row = load(3).compute();
    assert!(is_close(row.cost(), f64::midpoint(65.0, 40.0)), "{}", row.cost());
    assert!(is_close(row.skew(), 1.0), "{}", row.skew());
    assert!(is_close(row.capacity(), 3.0 * 1e6 / row.cost()));
    assert_eq!(row.text().len(), capacity::Row::header().len(), "the table's columns fit");
}

#[test]
fn capacity_grows_with_nodes() {
    let capacity = |nodes| load(nodes).compute().capacity();
    let (three, ten, thirty) = (capacity(3), capacity(10), capacity(30));
    assert!(2.0 * three < ten && 2.0 * ten < thirty, "{three} {ten} {thirty}");
}
