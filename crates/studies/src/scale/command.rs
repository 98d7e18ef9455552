//! The arguments and output of `stator-studies scale`.

use std::time::Duration;

use clap::Args;
use stator_core::token::PartitionCount;

use super::capacity::{self, Costs};
use super::gossip;

/// The settings of both studies. The defaults reproduce the documented results.
#[derive(Args, Clone, Debug)]
pub struct Scale {
    /// Cluster sizes for the gossip study.
    #[arg(long, value_delimiter = ',', default_values_t = [10, 30, 100, 300, 1000],
          value_parser = clap::value_parser!(u16).range(2..=5000))]
    gossip_nodes: Vec<u16>,
    /// The duration of the gossip study, in simulated seconds.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The maximum number of fully simulated nodes. The others only echo messages.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    machines: u16,
    /// Cluster sizes for the capacity study.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 10, 30, 100],
          value_parser = clap::value_parser!(u16).range(1..=200))]
    load_nodes: Vec<u16>,
    /// The number of partitions; a power of two.
    #[arg(long, default_value = "1024", value_parser = crate::balance::command::parse_partitions)]
    partitions: PartitionCount,
    /// The number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Zipf exponents of the key popularity; 0 is uniform.
    #[arg(long, value_delimiter = ',', default_values_t = [0.0, 0.7, 0.99])]
    zipf: Vec<f64>,
    /// The percentage of requests that are puts.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(..=100))]
    puts: u8,
    /// Cores of each node.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    cores: u8,
    /// The cost of receiving and coordinating a request, in microseconds.
    #[arg(long, default_value_t = 18.0)]
    coordinate_us: f64,
    /// The cost of forwarding a put to a primary, in microseconds.
    #[arg(long, default_value_t = 14.0)]
    pass_on_us: f64,
    /// The cost of a replica write, in microseconds.
    #[arg(long, default_value_t = 17.0)]
    write_us: f64,
    /// The cost of a replica read, in microseconds.
    #[arg(long, default_value_t = 10.0)]
    read_us: f64,
    /// The random seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// One line of JSON per row.
    #[arg(long)]
    json: bool,
}

impl Scale {
    /// Runs both studies, printing each row as soon as it is ready.
    pub fn run(&self, print: impl Fn(&str)) {
        self.capacities(&print);
        self.gossip(&print);
    }

    fn capacities(&self, print: &impl Fn(&str)) {
        if !self.json {
            print(
                "Load: maximum over mean per node, and the capacity that the busiest node allows.",
            );
            print(&capacity::Row::header());
        }
        let costs = Costs {
            coordinate: self.coordinate_us,
            forward: self.pass_on_us,
            write: self.write_us,
            read: self.read_us,
        };
        for exponent in &self.zipf {
            for nodes in &self.load_nodes {
                let config = capacity::Config {
                    seed: self.seed,
                    nodes: usize::from(*nodes),
                    partitions: self.partitions,
                    keys: self.keys as usize,
                    exponent: *exponent,
                    put_ratio: f64::from(self.puts) / 100.0,
                    cores: f64::from(self.cores),
                    costs,
                };
                let row = config.compute();
                print(&if self.json { row.json().to_string() } else { row.text() });
            }
        }
    }

    fn gossip(&self, print: &impl Fn(&str)) {
        if !self.json {
            print("Gossip: traffic per node in an idle cluster.");
            print(&gossip::Row::header());
        }
        for nodes in &self.gossip_nodes {
            let config = gossip::Config {
                seed: self.seed,
                nodes: usize::from(*nodes),
                machines: usize::from(self.machines),
                partitions: self.partitions,
                duration: Duration::from_secs(self.seconds),
            };
            let row = config.measure();
            print(&if self.json { row.json().to_string() } else { row.text() });
        }
    }
}
