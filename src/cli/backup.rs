//! Flags for `stator backup` and `stator restore`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use stator_backup::parse_backup_time;
use stator_tool::backup::format::Time;

use crate::cli::Connection;

/// `stator backup`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// A folder on this machine, or s3://BUCKET/FOLDER
    #[arg(required = true)]
    pub(crate) target: Option<String>,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// How long to wait for unavailable nodes that a complete backup requires
    #[arg(long, default_value = "5min", value_name = "TIME", value_parser = crate::cli::parse_duration)]
    pub(crate) wait: Duration,
    /// Read only this region, as when another is cut off; the backup may then lack recent writes
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct KeyArgs {
    /// The file containing the backup encryption key, such as the output of `stator secret`
    #[arg(long, value_name = "FILE", env = "STATOR_BACKUP_KEY_FILE")]
    pub(crate) key_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups of a target
    #[command(visible_alias = "ls")]
    List {
        /// The folder, or s3://BUCKET/FOLDER
        target: String,
        #[command(flatten)]
        key: KeyArgs,
        /// Print JSON, one line for each backup
        #[arg(long)]
        json: bool,
    },
    /// Read whole backups, and check that nothing is damaged or missing
    Verify {
        /// The folder, or s3://BUCKET/FOLDER
        target: String,
        /// Check only this backup, by the time that `stator backup list` shows
        #[arg(value_name = "TIME", value_parser = parse_backup_time)]
        time: Option<Time>,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Delete old backups, and the files that no remaining backup needs
    ///
    /// Safe to run concurrently with backups and other prunes. Unreferenced files are deleted once they are a
    /// day old. A complete backup is displaced only by newer complete ones of its cluster.
    Prune {
        /// The folder, or s3://BUCKET/FOLDER
        target: String,
        /// Keep this many of the latest backups
        #[arg(long, value_name = "N")]
        keep: NonZeroUsize,
        /// Also keep backups newer than this, such as 30days
        #[arg(long, value_name = "TIME", value_parser = crate::cli::parse_duration)]
        keep_within: Option<Duration>,
        #[command(flatten)]
        key: KeyArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// `stator restore`.
#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct RestoreArgs {
    /// The folder with the backups, or s3://BUCKET/FOLDER
    pub(crate) target: String,
    /// Restore only these buckets, or the keys of a bucket that begin with a prefix [default: everything]
    #[arg(value_name = "BUCKET[/PREFIX]")]
    pub(crate) only: Vec<OsString>,
    /// Restore the last complete backup that began at or before this time, such as 2026-12-23T08:05:49Z or "2h ago" [default: the
    /// latest]
    #[arg(long, value_name = "TIME", value_parser = parse_backup_time)]
    pub(crate) at: Option<Time>,
    /// Also overwrite objects written since the backup
    #[arg(long)]
    pub(crate) replace: bool,
    /// Like --replace, but also delete keys created in the backup's buckets since it was taken
    #[arg(long)]
    pub(crate) delete: bool,
    /// Don't ask before --delete with an earlier backup than the latest
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Also add missing members to existing sets and maps, including those removed since the backup. Strong keys
    /// are kept as they are
    #[arg(long, conflicts_with_all = ["replace", "delete"])]
    pub(crate) add_members: bool,
    /// Restore one bucket under this name
    #[arg(long, value_name = "BUCKET", requires = "only")]
    pub(crate) into: Option<OsString>,
    /// Change nothing, and list what would be created, replaced or deleted
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// The number of requests at a time
    #[arg(long, default_value = "64", value_name = "N")]
    pub(crate) jobs: NonZeroUsize,
    #[command(flatten)]
    pub(crate) connection: Connection,
}
