//! Measures each node's traffic in an idle cluster, by cluster size.

use std::time::Duration;

use serde_json::{Value, json};
use stator_core::token::PartitionCount;

use super::cluster::Cluster;
use super::traffic::{Kind, Traffic};
use stator_sim::rng::Rng;

/// Time for all machines to start, save and greet each other before counting starts.
const WARM_UP: Duration = Duration::from_secs(5);

/// The parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The random seed.
    pub seed: u64,
    pub nodes: usize,
    /// The maximum number of fully simulated nodes.
    pub machines: usize,
    /// The number of partitions (Q).
    pub partitions: PartitionCount,
    /// How long traffic is counted.
    pub duration: Duration,
}

/// The results for one cluster size.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub nodes: usize,
    /// The number of fully simulated nodes.
    pub machines: usize,
    duration: Duration,
    traffic: Traffic,
}

impl Config {
    pub fn measure(self) -> Row {
        let rng = Rng::from_seed(self.seed);
        let mut cluster = Cluster::new(self.nodes, self.machines, self.partitions, &rng);
        cluster.advance(WARM_UP);
        cluster.traffic = Traffic::default();
        cluster.advance(self.duration);
        let traffic = std::mem::take(&mut cluster.traffic);
        Row { nodes: self.nodes, machines: cluster.machines(), duration: self.duration, traffic }
    }
}

impl Row {
    fn rate(&self, count: u64) -> f64 {
        count as f64 / self.machines as f64 / self.duration.as_secs_f64()
    }

    /// Messages of this kind that a node sends per second.
    pub fn messages(&self, kind: Kind) -> f64 {
        self.rate(self.traffic.get(kind).messages)
    }

    /// Bytes of this kind that a node sends per second.
    pub fn bytes(&self, kind: Kind) -> f64 {
        self.rate(self.traffic.get(kind).bytes)
    }

    /// Total bytes that a node sends per second.
    pub fn total_bytes(&self) -> f64 {
        Kind::ALL.map(|kind| self.bytes(kind)).iter().sum()
    }

    pub fn header() -> String {
        let kinds = Kind::ALL.map(|kind| format!(" | {:>9}/s {:>9} B/s", kind.name(), ""));
        format!("{:>5} {:>8}{} | {:>9} B/s", "nodes", "machines", kinds.concat(), "all")
    }

    /// Formats the row as one line of text.
    pub fn text(&self) -> String {
        let kinds = Kind::ALL
            .map(|kind| format!(" | {:>11.2} {:>13.1}", self.messages(kind), self.bytes(kind)));
        let (kinds, total) = (kinds.concat(), self.total_bytes());
        format!("{:>5} {:>8}{kinds} | {total:>13.1}", self.nodes, self.machines)
    }

    /// Returns the row as a JSON document. Rates are per node per second.
    pub fn json(&self) -> Value {
        let kinds = Kind::ALL.map(|kind| {
            let figures = json!({"messages": self.messages(kind), "bytes": self.bytes(kind)});
            (kind.name().to_owned(), figures)
        });
        json!({
            "study": "gossip",
            "nodes": self.nodes,
            "machines": self.machines,
            "seconds": self.duration.as_secs_f64(),
            "kinds": Value::Object(kinds.into_iter().collect()),
            "bytes": self.total_bytes(),
        })
    }
}
