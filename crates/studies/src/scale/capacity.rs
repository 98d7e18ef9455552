//! A cluster's throughput by size, as limited by its busiest node.
//!
//! The planner builds the ring, with nodes joining one at a time. Request costs are parameters, and this
//! module computes how they are spread over the nodes. It models no queues, network or bursts.

use serde_json::{Value, json};
use stator_core::token::PartitionCount;

use super::work::Work;
use crate::balance::strategy::{ClusterSize, grow_ring};
use crate::popularity::{Popularity, efficiency};
use stator_sim::rng::Rng;

/// The CPU cost of each part of a request, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Costs {
    /// Receiving a client request, coordinating it and replying.
    pub coordinate: f64,
    /// Forwarding a put and relaying its response.
    pub forward: f64,
    /// Writing a state as a replica.
    pub write: f64,
    /// Reading an object as a replica.
    pub read: f64,
}

/// The parameters of the computation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The random seed.
    pub seed: u64,
    pub nodes: usize,
    /// The number of partitions (Q).
    pub partitions: PartitionCount,
    pub keys: usize,
    /// The Zipf exponent.
    pub exponent: f64,
    /// The fraction of requests that are puts.
    pub put_ratio: f64,
    pub cores: f64,
    /// The CPU costs of requests.
    pub costs: Costs,
}

/// The number of replicas (N).
const REPLICAS: u8 = 3;
/// The read quorum.
const R: usize = 2;

/// The results for one configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    config: Config,
    work: Work,
    /// Each node's CPU time per average request, in microseconds.
    cpu_micros: Vec<f64>,
}

impl Config {
    pub fn compute(self) -> Row {
        let rng = Rng::from_seed(self.seed);
        let size = ClusterSize { nodes: self.nodes, replicas: REPLICAS };
        let ring = grow_ring(self.partitions, size, &mut rng.child("ring"));
        let keys = Popularity::zipf(self.keys, self.exponent, &mut rng.child("keys"));
        let work = Work::new(&ring, &keys.partition_shares(self.partitions), R);
        let Costs { coordinate, forward, write, read } = self.costs;
        let cpu_micros = |node: usize| {
            let put = work.puts[node] * coordinate
                + work.forwards[node] * forward
                + work.writes[node] * write;
            let get = work.gets[node] * coordinate + work.reads[node] * read;
            self.put_ratio * put + (1.0 - self.put_ratio) * get
        };
        let cpu_micros = (0..self.nodes).map(cpu_micros).collect();
        Row { config: self, work, cpu_micros }
    }
}

/// The maximum divided by the mean.
fn skew(loads: &[f64]) -> f64 {
    1.0 / efficiency(loads)
}

impl Row {
    /// The cluster-wide requests per second that saturate the busiest node.
    pub fn capacity(&self) -> f64 {
        let busiest = self.cpu_micros.iter().copied().fold(0.0, f64::max);
        self.config.cores * 1e6 / busiest
    }

    /// The busiest node's load relative to the mean.
    pub fn skew(&self) -> f64 {
        skew(&self.cpu_micros)
    }

    /// The cluster's total CPU time per average request, in microseconds.
    pub fn cost(&self) -> f64 {
        self.cpu_micros.iter().sum()
    }

    fn skews(&self) -> [f64; 4] {
        let Work { puts, writes, reads, .. } = &self.work;
        [skew(writes), skew(reads), skew(puts), self.skew()]
    }

    pub fn header() -> String {
        format!(
            "{:>5} {:>5} | {:>6} {:>6} {:>6} {:>6} | {:>9} {:>10} {:>8}",
            "nodes", "zipf", "writes", "reads", "puts", "busy", "us/op", "ops/s", "per node"
        )
    }

    /// Formats the row: the skew of replica writes, replica reads, coordinated puts and total work, then cost
    /// and capacity.
    pub fn text(&self) -> String {
        let Config { nodes, exponent, .. } = self.config;
        let [writes, reads, puts, busy] = self.skews();
        let (cost, capacity) = (self.cost(), self.capacity());
        let per_node = capacity / nodes as f64;
        format!(
            "{nodes:>5} {exponent:>5} | {writes:>6.2} {reads:>6.2} {puts:>6.2} {busy:>6.2} | \
             {cost:>9.1} {capacity:>10.0} {per_node:>8.0}"
        )
    }

    /// The row as a JSON document.
    pub fn json(&self) -> Value {
        let [writes, reads, puts, busy] = self.skews();
        json!({
            "study": "capacity",
            "nodes": self.config.nodes,
            "zipf_exponent": self.config.exponent,
            "max_over_mean": {"writes": writes, "reads": reads, "puts_coordinated": puts, "busy": busy},
            "micros_per_request": self.cost(),
            "requests_per_second": self.capacity(),
        })
    }
}
