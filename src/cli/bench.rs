//! Flags for `stator bench`.

mod load;

use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use stator_bench::{Mix, ValueSize};
use stator_client::Endpoint;

use super::Certificates;

/// The protocol of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// HTTP, to the nodes at --endpoint
    Http,
    /// The Redis protocol (GET and SET), to the addresses at --resp
    Resp,
    /// Native connections directly to replicas; requires the client key (`stator secret --client`)
    Native,
}

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    /// Stator, whose metrics are read to count syncs
    Stator,
    /// Redis, at --resp
    Redis,
}

/// The distribution of requests over keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys equally often
    Uniform,
    /// A few keys very often and most of them rarely, like YCSB's scrambled zipfian
    Zipfian,
    /// All keys in order, wrapping around at the end
    Sequential,
}

impl From<Distribution> for stator_bench::Distribution {
    fn from(flag: Distribution) -> Self {
        match flag {
            Distribution::Uniform => Self::Uniform,
            Distribution::Zipfian => Self::Zipfian,
            Distribution::Sequential => Self::Sequential,
        }
    }
}

/// `stator bench`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  \
    stator bench --mix b --distribution zipfian --duration 30s\n  \
    stator bench --rate 5000 --mix put --plot put.svg --pid 4711,4712,4713\n  \
    stator bench --protocol resp --resp 127.0.0.1:7412 --pipeline 16 --mix load --keys 1000000\n  \
    stator bench --target redis --resp 127.0.0.1:6379 --wait 1 --mix put\n\
    docs/internals/benchmarking.md explains each figure.")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct BenchArgs {
    /// The protocol to use
    #[arg(long, value_enum, default_value = "http", help_heading = "Target")]
    pub(crate) protocol: Protocol,
    /// The nodes to spread the connections over; may be repeated or a list
    #[arg(long, value_name = "URL,…", value_delimiter = ',', env = "STATOR_ENDPOINT")]
    #[arg(default_value = "127.0.0.1:7411", help_heading = "Target")]
    pub(crate) endpoint: Vec<Endpoint>,
    /// With --protocol resp: the addresses to spread the connections over [default: 127.0.0.1:7412,
    /// or 127.0.0.1:6379 for Redis]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', help_heading = "Target")]
    pub(crate) resp: Vec<String>,
    /// With --protocol resp: connect with TLS; for HTTP, name endpoints that begin with https://
    #[arg(long, help_heading = "Target")]
    pub(crate) tls: bool,
    #[command(flatten)]
    pub(crate) certificates: Certificates,
    /// The system to benchmark; redis implies --protocol resp
    #[arg(long, value_enum, default_value = "stator", help_heading = "Target")]
    pub(crate) target: Target,
    /// With --protocol http or native: the bucket to use
    #[arg(long, default_value = "bench", help_heading = "Target")]
    pub(crate) bucket: String,
    /// With --protocol resp: the database to use
    #[arg(long, default_value_t = 0, value_name = "N", help_heading = "Target")]
    pub(crate) dbnum: u8,

    /// The operation mix: put, get, put/get percentages such as 50/50, a YCSB workload (a, b, c or f), or
    /// load, which puts each key once and exits; f is half reads, half read-modify-writes
    #[arg(long, default_value = "50/50", help_heading = "Load")]
    pub(crate) mix: Mix,
    /// The number of different keys
    #[arg(long, default_value = "100000", value_name = "K", help_heading = "Load")]
    pub(crate) keys: NonZeroU32,
    /// How often each key is used
    #[arg(long, value_enum, default_value = "uniform", help_heading = "Load")]
    pub(crate) distribution: Distribution,
    /// The skew of zipfian: the k-th most popular key is used in proportion to 1 / k^THETA
    #[arg(long, default_value_t = 0.99, value_name = "THETA", help_heading = "Load")]
    #[arg(value_parser = load::parse_exponent)]
    pub(crate) zipf_exponent: f64,
    /// The prefix of all keys [default: the value's size, or a random one if keys are only put]
    #[arg(long, value_name = "TEXT", help_heading = "Load")]
    pub(crate) key_prefix: Option<String>,
    /// The size of each value, such as 1024 or 4KiB, or a range such as 100-4000
    #[arg(long, default_value = "1024", value_name = "SIZE", help_heading = "Load")]
    pub(crate) value_size: ValueSize,
    /// Assume that the keys exist, instead of checking for them and storing missing ones first
    #[arg(long, help_heading = "Load")]
    pub(crate) no_fill: bool,
    /// Requests per second over all connections (open loop); without it, the next request is sent
    /// once the previous one has been answered
    #[arg(long, value_name = "R", help_heading = "Load")]
    pub(crate) rate: Option<NonZeroU32>,
    /// The number of connections, or of concurrent requests with --protocol native
    #[arg(long, short = 'c', default_value = "64", value_name = "N", help_heading = "Load")]
    pub(crate) conns: NonZeroUsize,
    /// With --protocol resp: the number of requests that a connection sends at once
    #[arg(long, short = 'P', default_value = "1", value_name = "P", help_heading = "Load")]
    pub(crate) pipeline: NonZeroUsize,
    /// With --target redis: send WAIT after each SET or pipeline, which succeeds once N replicas have it
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub(crate) wait: Option<NonZeroU32>,
    /// With --wait: send WAITAOF instead, which also waits for the disks of the primary and those replicas (Valkey, Redis 7.2)
    #[arg(long, requires = "wait", help_heading = "Load")]
    pub(crate) wait_aof: bool,
    /// The number of client threads [default: a quarter of the machine's processors]
    #[arg(long, value_name = "T", help_heading = "Load")]
    pub(crate) threads: Option<NonZeroUsize>,

    /// How long to measure
    #[arg(long, default_value = "10s", value_name = "TIME", help_heading = "Measurement")]
    #[arg(value_parser = crate::cli::parse_duration)]
    pub(crate) duration: Duration,
    /// How long to warm up first
    #[arg(long, default_value = "1s", value_name = "TIME", help_heading = "Measurement")]
    #[arg(value_parser = crate::cli::parse_duration)]
    pub(crate) warm_up: Duration,
    /// Server processes whose CPU time, memory, disk traffic and context switches to report
    #[arg(long, value_name = "PID,…", value_delimiter = ',', help_heading = "Measurement")]
    pub(crate) pid: Vec<u32>,
    /// The interval between points in the time series
    #[arg(long, default_value = "1s", value_name = "TIME", help_heading = "Measurement")]
    #[arg(value_parser = load::parse_slot)]
    pub(crate) slot: Duration,
    /// Draw latencies and throughput over time as an SVG
    #[arg(long, value_name = "FILE", help_heading = "Measurement")]
    pub(crate) plot: Option<PathBuf>,
    /// Print one JSON document
    #[arg(long, help_heading = "Measurement")]
    pub(crate) json: bool,
    /// With --json: include the full latency histogram, so that runs can be combined
    #[arg(long, requires = "json", help_heading = "Measurement")]
    pub(crate) histogram: bool,
}
