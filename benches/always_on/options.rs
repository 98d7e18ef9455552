//! The command line.

use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Scenario {
    /// Kill and restart two of five nodes under 64 writers
    TwoOfFive,
    /// Delete a node's store and refill it under load
    LostStore,
    /// Repair ten differences between two replicas of a million keys
    MillionKeys,
    /// List a large bucket under load
    Listing,
    /// Corrupt stored values on disk
    Damaged,
    /// Grow from three nodes to six and shrink to four under load, killing one as it joins
    Elastic,
    /// Replace a dead node in a cluster of five
    Replace,
    /// Compare a ring-aware client with a load balancer
    ClientDriven,
    /// Compare observed stale reads with the nodes' estimates
    Staleness,
}

/// Measures a cluster of real processes on loopback; see docs/internals/measurements.md
#[derive(Parser)]
#[command(name = "always_on")]
pub(crate) struct Options {
    pub(crate) scenario: Option<Scenario>,
    /// Duration of the whole load in two-of-five and client-driven (60), of each steady phase in lost-store,
    /// listing (20) and elastic (30), and of each quorum in staleness (15)
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Objects to store first: two-of-five (1024), elastic and client-driven (20000), damaged (60000),
    /// lost-store and replace (200000), million-keys and listing (1000000)
    #[arg(long)]
    pub(crate) objects: Option<u32>,
    /// Size of a value: million-keys and listing (32), replace (128), all others (1024)
    #[arg(long, value_parser = value_parser!(u32).range(16..))]
    pub(crate) value_bytes: Option<u32>,
    /// Concurrent clients: two-of-five (64), elastic (32), client-driven (16), lost-store and listing (8),
    /// staleness (4)
    #[arg(long)]
    pub(crate) clients: Option<usize>,
    /// Operations per second in lost-store, listing, elastic and client-driven. The default is a third of the
    /// peak rate, or a quarter in client-driven
    #[arg(long)]
    pub(crate) rate: Option<NonZeroU32>,
    /// million-keys: kill the node instead of stopping it, so that it rebuilds its Merkle trees
    #[arg(long)]
    pub(crate) kill: bool,
    /// damaged: the scrub interval of the damaged node
    #[arg(long, default_value = "5", value_name = "SECONDS")]
    pub(crate) scrub_interval: u64,
    /// damaged: the number of objects to corrupt
    #[arg(long, default_value = "100")]
    pub(crate) flips: usize,
    /// client-driven: the number of nodes
    #[arg(long, default_value = "3", value_parser = value_parser!(u8).range(3..=16))]
    pub(crate) nodes: u8,
    /// Also print all results as one JSON document on stdout
    #[arg(long)]
    pub(crate) json: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    pub(crate) fn duration(&self, default_seconds: u64) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(default_seconds))
    }
}
