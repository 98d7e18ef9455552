//! A node's settings: numbers, names and addresses, already validated by the caller.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use stator_core::hints::HintLimits;
use stator_core::membership::facts::Addresses;
use stator_core::ring::Weight;
use stator_core::time::BytesPerSecond;
use stator_core::token::PartitionCount;
use stator_store::DiskSettings;
use stator_wire::secret::Keyring;

use crate::freeze::FreezeDetector;
use crate::span::Traces;

/// Whether a node may found a cluster (rule 14, planning). Ignored if the data directory belongs to a
/// cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundingMode {
    /// Founding was requested with `--init`. If join addresses are also given, the node founds a cluster only
    /// after reaching all of them and finding that none belongs to a cluster.
    Init,
    /// No explicit choice: the node founds a cluster if it has no nodes to join.
    IfEmpty,
    /// The node never founds a cluster.
    Never,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Engine {
    Disk(DiskSettings),
    /// In memory: a restart loses everything.
    Memory,
}

#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name, unique within a cluster. If empty, an existing node keeps its stored name, a new
    /// founder is named `n1`, and any other new node gets a name derived from its id.
    pub name: String,
    /// The data directory, created if missing.
    pub data_dir: PathBuf,
    /// Whether the node may found a cluster.
    pub founding: FoundingMode,
    /// Peer addresses of nodes to join, as `host:port`. An existing member also uses them to rediscover the
    /// cluster after an address change on either side.
    pub join: Vec<String>,
    /// Where the node listens for peers. Port 0 takes any free port.
    pub peer_listen: SocketAddr,
    /// The addresses at which others reach the node. Port 0 in the peer address is replaced by the bound
    /// port.
    pub advertise: Addresses,
    /// The node's failure domain.
    pub zone: String,
    /// The node's region. Required to join a cluster that has several.
    pub region: Option<String>,
    pub weight: Weight,
    /// Q, the number of partitions, if the node founds a cluster.
    pub partitions: PartitionCount,
    /// N, the number of replicas of each partition, if the node founds a cluster.
    pub replicas: u8,
    /// Whether Redis databases 0 to 15 are strong, if the node founds a cluster.
    pub strong_databases: bool,
    /// The cluster's secret, and any others that are also accepted.
    pub keyring: Keyring,
    /// Threads that serve partitions, at least 1.
    pub shards: u8,
    pub engine: Engine,
    /// The maximum number of concurrent requests per shard, at least 1.
    pub max_requests: usize,
    /// Once the cluster has this many buckets, this node's clients can't create more.
    pub max_buckets: usize,
    /// Limits on the hints that a shard stores for other nodes.
    pub hint_limits: HintLimits,
    /// The size of the object cache in bytes, across all shards. It fills on demand, and is in addition to
    /// the engine's own cache.
    pub cache_bytes: u64,
    /// How often every stored object is read in full to verify it.
    pub scrub_interval: Duration,
    /// How long change feed entries are retained for readers.
    pub change_retention: Duration,
    /// The rate limit for background reads and transfers, across all shards.
    pub background_rate: BytesPerSecond,
    /// The node refuses new values when free disk space falls below this reserve.
    pub disk_reserve: DiskReserve,
    /// Requests that take at least this long are logged. `None` disables the log.
    pub slow_threshold: Option<Duration>,
    /// Which requests are traced, and where their spans go.
    pub traces: Traces,
    /// Shared with the APIs. The caller starts it.
    pub freezes: FreezeDetector,
}

/// The disk space kept free for reads, deletes and repair, which continue when new values are refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskReserve {
    /// 2 GiB, or 5 % of the file system if that is less.
    #[default]
    Default,
    /// A fixed number of bytes; 0 disables the reserve.
    Bytes(u64),
}
