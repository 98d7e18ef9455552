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

use crate::span::Traces;

/// Whether a node may found a cluster (rule 14, planning). Ignored if the data directory belongs to a
/// cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// The operator asked for it (`--init`). If there are also nodes to join, the node founds a cluster
    /// only once it has reached each of them and none knows a cluster.
    Init,
    /// The operator did not say: the node founds a cluster if it was given no nodes to join.
    IfEmpty,
    /// Never.
    No,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Engine {
    Disk(DiskSettings),
    /// In memory: a restart loses everything.
    Memory,
}

#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's label, unique within a cluster. If it is empty, the node keeps the name that it has. A
    /// new node is then called `n1` if it founds a cluster, and after a part of its id otherwise.
    pub name: String,
    /// The data directory, created if missing.
    pub data_dir: PathBuf,
    /// Whether the node may found a cluster.
    pub found: Founding,
    /// Peer addresses of nodes to join, as `host:port`. A member also uses them to find the others if
    /// its own address or theirs have changed.
    pub join: Vec<String>,
    /// Where the node listens for peers. Port 0 takes any free port.
    pub peer_listen: SocketAddr,
    /// The addresses under which others reach the node. Port 0 in the peer address stands for the port
    /// that was taken.
    pub advertise: Addresses,
    /// The node's failure domain.
    pub zone: String,
    pub weight: Weight,
    /// Q, the number of partitions, if the node founds a cluster.
    pub partitions: PartitionCount,
    /// N, the number of replicas of each partition, if the node founds a cluster.
    pub replicas: u8,
    /// Whether databases 0 to 15 of the Redis protocol are strong, if the node founds a cluster.
    pub strong_databases: bool,
    /// The cluster's secret, and others that are accepted besides.
    pub keyring: Keyring,
    /// Threads that serve partitions, at least 1.
    pub shards: u8,
    pub engine: Engine,
    /// The most requests that a shard works on at a time, at least 1.
    pub max_requests: usize,
    /// The number of buckets in the cluster at which this node's clients can't create more.
    pub max_buckets: usize,
    /// The most hints that a shard stores for other nodes.
    pub hint_limits: HintLimits,
    /// Memory for recently written and read objects, in bytes, for all shards together. It fills with
    /// use. The engine's own cache comes on top.
    pub cache_bytes: u64,
    /// How often every stored object is read in full to verify it.
    pub scrub_interval: Duration,
    /// How long a reader of the change feed may be away.
    pub change_retention: Duration,
    /// The most that the node, all shards together, may read and send for background work.
    pub background: BytesPerSecond,
    /// With less free space than this on its file system, the node refuses new values.
    pub disk_reserve: DiskReserve,
    /// Requests that take at least this long are logged; none are without a threshold.
    pub slow_after: Option<Duration>,
    /// Which requests are traced, and where their spans go.
    pub traces: Traces,
}

/// How much of a disk is kept free for reads, deletes and repair, which go on when new values are
/// refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskReserve {
    /// 2 GiB, or 5 % of the file system if that is less.
    #[default]
    Default,
    /// So many bytes; 0 keeps nothing free.
    Bytes(u64),
}
