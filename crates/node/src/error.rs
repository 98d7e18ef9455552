//! Startup errors. Each message gives the cause and a remedy.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use stator_core::identity::{BootNumber, ClusterId, NodeId};
use stator_core::protocol::store::StoreError;
use stator_core::quote::shell_path;
use stator_store::{OpenError, file_system};
use stator_wire::hello::ProtocolMismatch;

/// Why a node failed to start. Nothing was changed, except possibly its boot number.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error("{0}")]
    Config(String),
    /// Another process uses the data directory.
    #[error("the data directory {} is in use by another process: stop that process, or give this node its own directory with --data", path.display())]
    InUse { path: PathBuf },
    /// The data directory can't be written: it is read-only, full, or another user's.
    #[error("{} can't be written ({source}): {}", path.display(), advice(source))]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{} is damaged: {reason}; without it, the node could break promises that it made to the cluster: move the whole data directory away and join again as a new node", path.display())]
    DamagedIdentity { path: PathBuf, reason: String },
    #[error("{} belongs to node {theirs}, but according to {} this node is {ours}: give each node its own --data, or move store/ away to start with an empty one", store.display(), identity.display())]
    OtherNodesStore { store: PathBuf, identity: PathBuf, theirs: NodeId, ours: NodeId },
    #[error("{} has data of cluster {theirs}, but this node belongs to cluster {ours}: give the node its own --data, or move store/ away to start with an empty one", store.display())]
    OtherClustersStore { store: PathBuf, theirs: ClusterId, ours: ClusterId },
    /// The store is a copy from before the node's last start.
    #[error("{} is older than this node: it was last used in start {}, the node's last start was {} (a restored backup?). Later writes are missing from it: put the right store/ back, or move this one away to start with an empty one", store.display(), actual.0, expected.0)]
    OlderStore {
        store: PathBuf,
        /// The boot in which the store was last used.
        actual: BootNumber,
        /// The node's last boot.
        expected: BootNumber,
    },
    /// Starting with the memory engine would make the store on disk look like a stale copy afterwards.
    #[error("{} has a store on disk, which the node would lose by a start in memory: start it without --engine memory, or use another directory with --data", path.display())]
    StoreOnDisk { path: PathBuf },
    /// The identity is a copy from before the store's last start.
    #[error("{} is older than the node's store: it has counted {} starts, the store {} (a restored copy?). The node may have forgotten votes, which could split the cluster: move the whole data directory away and join again as a new node", identity.display(), actual.0, expected.0)]
    OlderIdentity {
        identity: PathBuf,
        /// The boot number in the identity.
        actual: BootNumber,
        /// The boot number in the store.
        expected: BootNumber,
    },
    #[error(
        "can't listen on {address} ({source}): another process may be using the port; stop it, or choose another address with --peer"
    )]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    OpenStore(#[from] OpenError),
    /// The directory is from 0.1.0, and these peers still run that release.
    #[error("0.1.0 still runs on {}, and this release can't connect to it, so nothing was changed: {}", names.join(", "), ProtocolMismatch::FIRST_RELEASE_ADVICE)]
    FirstReleasePeers { names: Vec<String> },
    /// The store was opened but can't be used.
    #[error("the store {} can't be used: {source}", path.display())]
    Store { path: PathBuf, source: StoreError },
    /// The store is damaged, and its readable part could not be kept.
    #[error("the store {} is damaged, and its readable part could not be kept ({source}): if the disk is full, free as much space as the store uses. If other nodes have replicas of all its data, you can instead move the store away, and they refill an empty one", store.display())]
    Salvage { store: PathBuf, source: StoreError },
    /// The store has lost data that no other replica has, and the keys are not known.
    #[error("the store in {path} is damaged: {reason}. No other replica has the lost data, and any object may be missing or outdated. Put the missing files back if you have them; otherwise run `stator accept-loss --data {argument}` to continue with the readable data", path = path.display(), argument = shell_path(path))]
    DataLost { path: PathBuf, reason: String },
    /// The store is missing or outdated, and no other replica can refill it.
    #[error("the store in {path} {rollback}, and some of its data has no other replica. Mount its disk or put the right store/ back; otherwise run `stator accept-loss --data {argument}` to continue without the lost writes", path = path.display(), argument = shell_path(path))]
    OnlyStoreLost { path: PathBuf, rollback: Rollback },
    /// The data directory is empty, and the operator specified no cluster.
    #[error("{} is empty and no cluster is given: create a new one with --init, or name members of an existing one with --join", path.display())]
    NoCluster { path: PathBuf },
    /// An earlier attempt to join a cluster never completed, and the node was restarted without `--join`.
    #[error("the node in {} was to join a cluster through {seeds} and has not joined it yet: start it with --join and the address of a member, or with --init to create a new cluster", path.display())]
    NeverJoined {
        path: PathBuf,
        /// The join addresses from the earlier start.
        seeds: String,
    },
    /// The operating system failed to provide a thread or random numbers.
    #[error("the system refused a {resource}: {source}")]
    System { resource: &'static str, source: io::Error },
}

/// How a store falls short of the one that its node has last used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rollback {
    #[error("is missing or empty")]
    Missing,
    #[error("is an older copy")]
    Older,
}

impl StartError {
    /// Creates the error for a failed write to `path`.
    pub(crate) fn unwritable(path: &Path, source: io::Error) -> Self {
        Self::Unwritable { path: path.to_owned(), source }
    }

    /// Whether the disk is too full even for the few bytes that every start writes.
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Self::Unwritable { source, .. } => file_system::is_full(source),
            Self::OpenStore(OpenError::DiskFull { .. })
            | Self::Store { source: StoreError::Full(_), .. } => true,
            _ => false,
        }
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free some disk space, or choose another directory with --data"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "the file system is mounted read-only: remount it, or choose another directory with --data"
        }
        io::ErrorKind::PermissionDenied => {
            "give this user write permission, or choose another directory with --data"
        }
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            "it is a file, not a directory: choose a directory with --data"
        }
        _ => "check the path given with --data",
    }
}
