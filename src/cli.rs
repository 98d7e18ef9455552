//! The command line: subcommands and their flags.

mod advice;
mod backup;
mod bench;
mod bucket;
mod cluster;
mod dashes;
mod endpoints;
mod object;
mod serve;
mod strong;
mod tools;
mod user;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use stator_client::human;

pub(crate) use backup::{BackupArgs, BackupCommand, KeyArgs, RestoreArgs};
pub(crate) use bench::{BenchArgs, Protocol, Target};
pub(crate) use bucket::{BucketCommand, CopyArgs};
pub(crate) use cluster::{ClusterCommand, StatusArgs};
pub(crate) use endpoints::Endpoints;
pub(crate) use object::{
    DeleteArgs, DuArgs, GetArgs, KeysArgs, LocateArgs, PutArgs, RangeArgs, WatchArgs,
};
pub(crate) use serve::ServeArgs;
pub(crate) use strong::{AddArgs, LockArgs};
pub(crate) use tools::{
    CertArgs, DemoArgs, ExportArgs, Format, ImportArgs, SecretArgs, VerifyArgs,
};
pub(crate) use user::{UserCommand, UserSettings};

/// A leaderless, always-writable, replicated key-value store: Dynamo in Rust.
///
/// Every node answers every request. A get returns an object, or all its conflicting versions, with
/// a context. A put with that context replaces exactly those versions.
#[derive(Debug, Parser)]
#[command(name = "stator", version, max_term_width = 100, arg_required_else_help = true)]
#[command(after_help = "Exit status: 0 success; 1 failed or refused; 2 invalid arguments or \
    settings; 3 indeterminate (the write may appear later); 4 not found; 5 siblings found; 6 \
    a condition did not hold, or a lock is taken.")]
pub(crate) struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a cluster on this machine and take a tour of its features
    Demo(DemoArgs),
    /// Run a node
    ///
    /// With an empty data directory and no other settings, the node starts a cluster of its own on
    /// loopback. To restart a node that has joined a cluster, --init and --join are not needed.
    ///
    /// Each flag can also be given as a STATOR_* variable or in the settings file. Flags override
    /// variables, and variables override the file. The cluster secret is read from STATOR_SECRET,
    /// from the file named by STATOR_SECRET_FILE, or from the file named by `secret_file` in the
    /// settings file.
    ///
    /// Sizes may have units, such as 64MB (64,000,000 bytes) or 64MiB, and so may times, such as
    /// 250ms or 12h.
    #[command(alias = "start")]
    Serve(Box<ServeArgs>),
    /// Print an object's bytes
    Get(GetArgs),
    /// Store an object
    Put(PutArgs),
    /// Delete an object, or all objects with a key prefix
    Delete(DeleteArgs),
    /// Add to a counter, and print the sum
    Add(AddArgs),
    /// Run a command while holding a distributed lock
    ///
    /// The lock is a key in a strong bucket. It is released when the command exits, or soon after this
    /// process or its machine dies. The command receives the lock's fencing token in STATOR_FENCE. The token
    /// is higher than that of every earlier holder, and strong keys refuse writes with a lower one. If the
    /// lock is lost, the command is stopped.
    ///
    /// The exit status is that of the command, or 6 if the lock is already held or was lost.
    Lock(LockArgs),
    /// Show where an object lives: token, partition, preference list
    Locate(LocateArgs),
    /// List a bucket's keys, or those with a prefix
    Keys(KeysArgs),
    /// Show the members of a sorted set by score
    Range(RangeArgs),
    /// Show a bucket's objects, and then its changes as they happen
    ///
    /// Each line shows the newest state of a key. Changes in quick succession may be combined, and some may
    /// appear twice. If a node fails, the command continues on another. Long and binary values are shown only
    /// with --json.
    Watch(WatchArgs),
    /// Show how much is stored in each bucket, or below each prefix of a bucket's keys
    ///
    /// Each object counts once, regardless of its replicas. Bucket totals are updated on every write. Prefix
    /// totals come from scanning the keys; if the bucket is too large, they are estimated from the keys
    /// scanned within the time limit.
    Du(DuArgs),
    /// Import files from a folder, objects from JSON Lines, or keys from Redis
    ///
    /// Objects that already have the same value are skipped, so an interrupted import can be run again. It
    /// replaces only what earlier imports have written, which a journal records, and never deletes. Items that can't be stored are listed, and don't stop the import.
    ///
    /// From a folder, each file becomes an object whose key is its relative path. The content type is derived
    /// from the file name, and symbolic links are not followed. Exported objects keep their expiry, metadata
    /// and content type, and a new bucket gets the exported bucket's properties.
    ///
    /// Each JSON line needs a key and a value: {"key": "a", "text": "b"}. The other fields that an export
    /// writes are optional.
    ///
    /// Keys of a running Redis, or of an RDB file, keep their expiry. The password may also be in
    /// REDISCLI_AUTH. Strings, hashes, sets and sorted sets are imported. Lists and streams are
    /// left out, or stored as JSON with --as-json.
    Import(ImportArgs),
    /// Write the objects of a bucket, or of all buckets, as files or as JSON Lines
    ///
    /// As files: objects that haven't changed since the last export to the folder are skipped, and the files of
    /// erased ones are deleted. Objects whose
    /// keys would lead to a path outside the folder are listed instead of written. Object attributes, such as
    /// expiry times, go to .stator-manifest.jsonl in the folder, and the bucket's properties to
    /// .stator-bucket.json.
    ///
    /// As JSON Lines: one object per line, with all its values, metadata and expiry. This works for any key.
    Export(ExportArgs),
    /// Back up the whole cluster while it stays online
    ///
    /// A backup contains every write acknowledged before it started, and all buckets, users and permissions.
    /// The target is a local folder or an S3-compatible store, configured by the standard variables:
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. Later backups to the same
    /// target copy only the changes. If a backup is interrupted, the next one resumes it.
    Backup(BackupArgs),
    /// Restore objects from a backup
    ///
    /// Existing objects are kept, since they may be newer. Objects deleted since the backup are recreated.
    /// Users and permissions are included only in a full restore, not when restoring individual buckets.
    Restore(RestoreArgs),
    /// Declare that a stopped node's data directory was restored from a snapshot or a copy
    ///
    /// The restored store is quarantined, and the other replicas refill the node after its next start. If all
    /// nodes were restored, run this with --whole-cluster on each of them before starting any.
    DeclareRestore {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// All nodes were restored: keep the store, and advance the versions of strong keys past any that
        /// were lost
        #[arg(long)]
        whole_cluster: bool,
        /// A version or fencing token that later ones must exceed; needed only if a store was lost in
        /// the weeks since an earlier restore
        #[arg(long, value_name = "VERSION", requires = "whole_cluster", value_parser = clap::value_parser!(u64).range(..1 << 62))]
        above: Option<u64>,
    },
    /// Accept the loss of data that neither a stopped node's disk nor any other replica still has
    ///
    /// All readable data is kept. Objects known to be lost are dropped and listed. If writes to unknown keys
    /// were lost, objects may be missing or outdated afterwards, and deleted ones may reappear. Strong keys
    /// never repeat a version.
    AcceptLoss {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
    /// List buckets, and show or set their properties
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Create, change, remove and list users
    #[command(subcommand)]
    User(UserCommand),
    /// Show the state of the cluster, and change its ring
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Show the state of the cluster, as `stator cluster status` does
    #[command(hide = true)]
    Status(StatusArgs),
    /// Check that the cluster has converged: all replicas agree, and no node holds hints
    Verify(VerifyArgs),
    /// Benchmark a cluster, or Redis, over HTTP, the Redis protocol or native connections
    ///
    /// By default the loop is closed: each connection sends its next request once the previous one
    /// has been answered. With --rate it is open: requests are due at fixed times, whether or not
    /// earlier ones have been answered, and latency is measured from the time at which a request
    /// was due. A stall of the servers therefore shows in every request that it delayed.
    Bench(Box<BenchArgs>),
    /// Print a new random cluster secret, and nothing else
    Secret(SecretArgs),
    /// Create a TLS certificate, signed by a private CA
    ///
    /// The CA and its key stay in the folder, and are reused to sign certificates for other hosts: run the
    /// command once for each node.
    Cert(CertArgs),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual page of stator, or of one of its commands
    Man {
        /// The command
        command: Option<String>,
    },
}

/// Parses the command line. On error, prints an explanation and exits.
pub(crate) fn parse(args: impl Iterator<Item = OsString>) -> Cli {
    let arguments = dashes::normalize(args.collect());
    let parse = || {
        let mut matches = Cli::command().try_get_matches_from(&arguments)?;
        endpoints::refuse_passwords(&matches)?;
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut Cli::command()))
    };
    parse().unwrap_or_else(|error| advice::with_advice(error, &arguments).exit())
}

/// Finds the innermost subcommand, and the number of leading arguments that select it.
fn find_subcommand(arguments: &[OsString]) -> (clap::Command, usize) {
    let mut command = Cli::command();
    command.build();
    let mut depth = 1;
    while let Some(subcommand) =
        arguments.get(depth).and_then(|word| command.find_subcommand(word)).cloned()
    {
        (command, depth) = (subcommand, depth + 1);
    }
    (command, depth.min(arguments.len()))
}

/// Connection and output options shared by client commands.
#[derive(Args, Clone, Debug)]
pub(crate) struct Connection {
    /// The node to connect to; any member works. If several are listed, a ready one is used
    #[arg(long, value_name = "URL,…", env = "STATOR_ENDPOINT")]
    #[arg(default_value = "127.0.0.1:7411", global = true)]
    pub(crate) endpoint: Vec<Endpoints>,
    /// Print JSON: one document, or one line per item
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// The user to sign in as; the password is read from STATOR_PASSWORD or the file named by
    /// STATOR_PASSWORD_FILE, or prompted for. Programs can set STATOR_TOKEN or STATOR_TOKEN_FILE instead;
    /// `operator` signs in with the cluster secret
    #[arg(long, value_name = "NAME", env = "STATOR_USER", global = true)]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) certificates: Certificates,
    /// Cached, so that the password prompt appears only once.
    #[arg(skip)]
    pub(crate) resolved: tokio::sync::OnceCell<Vec<stator_client::Endpoint>>,
}

/// TLS files. With one, an endpoint without a scheme uses https.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Certificates {
    /// For https: the CA certificate to trust (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "STATOR_CACERT", global = true)]
    pub(crate) cacert: Option<PathBuf>,
    /// For https: the client certificate for nodes that require one (PEM)
    #[arg(long, value_name = "FILE", env = "STATOR_CERT", global = true)]
    pub(crate) cert: Option<PathBuf>,
    /// The private key of --cert, unless it is in the same file
    #[arg(long, value_name = "FILE", env = "STATOR_CERT_KEY", global = true)]
    pub(crate) cert_key: Option<PathBuf>,
}

/// Parses a duration, such as 500ms, 1.5s or 7days. A bare number means seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    human::duration(text, Duration::from_secs)
        .ok_or_else(|| "write a number and its unit, such as 500ms, 30s or 2h".to_owned())
}
