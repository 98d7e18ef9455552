//! Flags for `stator cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::Connection;

/// `stator cluster status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Repeat every two seconds
    #[arg(long)]
    pub(crate) watch: bool,
    /// List every node; by default, clusters of more than 12 nodes are summarised by zone
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator cluster …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health of the cluster and of its members
    Status(StatusArgs),
    /// Check whether a node can be stopped without affecting clients
    ///
    /// The exit status is 0 if enough other nodes have complete copies of everything on this node,
    /// and otherwise 1, with the reason. Run this before you stop a node for an upgrade or other
    /// maintenance.
    SafeToStop {
        /// The node's name or id
        node: String,
        /// How long to wait until the node can be stopped
        #[arg(long, default_value = "0s", value_name = "TIME", value_parser = crate::cli::parse_duration)]
        timeout: Duration,
        #[command(flatten)]
        connection: Connection,
    },
    /// Estimate how often reads are stale, from latencies that the nodes measure
    ///
    /// Shows the probability that a read misses a write that another node acknowledged some
    /// milliseconds earlier. Without -n, -r, -w or --dw, several common settings are shown. The
    /// estimate applies while all replicas can be reached.
    Staleness {
        /// Replicas of each object
        #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=32))]
        n: Option<u8>,
        /// Replicas that must answer a read
        #[arg(short, long)]
        r: Option<u8>,
        /// Replicas that must acknowledge a write
        #[arg(short, long)]
        w: Option<u8>,
        /// How many of these must have the write on disk
        #[arg(long)]
        dw: Option<u8>,
        /// Milliseconds between the acknowledgement and the read, instead of 0, 1, 5, 10 and 50
        #[arg(long, value_name = "MS,…", value_delimiter = ',')]
        after: Vec<f64>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show what committing the staged changes would do
    Plan(Connection),
    /// Commit the staged changes, as shown by the plan
    Commit {
        /// The version shown by `stator cluster plan`
        #[arg(long, value_name = "V")]
        version: u64,
        /// The digest shown by the plan; nothing is committed if the staged changes have since changed
        #[arg(long)]
        digest: Option<String>,
        /// Nodes whose data may be lost; required if the plan's command has it
        #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
        give_up: Vec<String>,
        /// Commit although the plan doesn't fit on the disks; the move pauses before they are full
        #[arg(long)]
        ignore_space: bool,
        /// Return only when all partitions have moved, and the next change can be committed
        #[arg(long)]
        wait: bool,
        /// Fail if --wait takes longer than this; the change itself continues [default: no limit]
        #[arg(long, value_name = "TIME", requires = "wait", value_parser = crate::cli::parse_duration)]
        timeout: Option<Duration>,
        #[command(flatten)]
        connection: Connection,
    },
    /// End the ring change in progress: partitions that have not moved yet return to their old owners
    Cancel {
        /// Return only when the next change can be committed
        #[arg(long)]
        wait: bool,
        /// Fail if --wait takes longer than this; the cancellation continues [default: no limit]
        #[arg(long, value_name = "TIME", requires = "wait", value_parser = crate::cli::parse_duration)]
        timeout: Option<Duration>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Discard all staged changes
    Discard(Connection),
    /// Stage the join of a waiting node again, after a discard
    Join {
        /// The name or id of a node that was started with --join
        node: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage the removal of a running node, which first hands over its partitions
    Leave {
        /// The node's name or id
        #[arg(required_unless_present = "region")]
        node: Option<String>,
        /// All nodes of this region leave
        #[arg(long, value_name = "NAME", conflicts_with = "node")]
        region: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage the replacement of a node by another one, which takes over its partitions
    Replace {
        /// The name or id of the node to replace
        old: String,
        /// The name or id of the node that takes over
        new: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage the removal of a dead node that won't return
    Remove {
        /// The name or id of the dead node
        #[arg(long, value_name = "NODE", required_unless_present = "region")]
        dead: Option<String>,
        /// All nodes of this region are dead
        #[arg(long, value_name = "NAME", conflicts_with_all = ["dead", "give_up"])]
        region: Option<String>,
        /// Repeat the node's name or id to confirm that its data may be lost
        #[arg(long, value_name = "NODE")]
        give_up: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Restore data that only a removed node has
    ///
    /// Reads the data directory of the removed node, which must be stopped. Objects that the
    /// cluster has seen and since deleted are not restored.
    Rescue {
        /// The removed node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Also restore objects that the cluster has no record of, and may have deleted since
        #[arg(long)]
        with_doubtful: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stop reporting the partitions that all owners had lost
    ///
    /// After such a loss, the status is `Degraded` and an alert fires. Run this once you have restored
    /// a backup, or have decided to do without the data. It changes no object.
    AcknowledgeLoss(Connection),
    /// Recover from the permanent loss of a majority of the members
    ///
    /// Removes every member that the node at --endpoint can't reach. Data that only those members
    /// had is lost. Stop them first: if they are still running and change their ring too, there are
    /// two clusters. The command is refused while a majority can be reached.
    Recover {
        /// Confirm that the unreachable members are permanently gone
        #[arg(long, required = true)]
        force: bool,
        /// Nodes whose data may be lost; required if the command says DANGER
        #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
        give_up: Vec<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage a new weight for a node, which gives it a larger or smaller share of the data
    Weight {
        /// The node's name or id
        node: String,
        /// The new weight, 1 to 10000; the default weight is 100
        weight: u32,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage a new zone for a node
    Zone {
        /// The node's name or id
        node: String,
        /// The new zone
        zone: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage a new number of replicas for each partition
    ///
    /// Buckets that were created with all replicas follow the new number. The plan names them, and
    /// is refused if a bucket's r or w would exceed its new n.
    Replicas {
        /// The new number, 1 to 16
        #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(stator_core::ring::MAX_REPLICAS)))]
        replicas: u8,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stage a ring that spreads the work evenly over the members and their shards
    ///
    /// Every plan balances the order of the owner lists, which moves no data. A rebalance also moves replicas
    /// if that relieves a shard. Use it after an upgrade, or after changing --shards.
    Rebalance(Connection),
    /// Stage a new name for the cluster's only region, before you add a second
    RenameRegion {
        /// The new name, such as eu
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}
