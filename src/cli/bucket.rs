//! Flags for `stator bucket`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use stator_core::lifecycle::Databases;

use crate::cli::Connection;
use crate::cli::object::name_and_value;

/// `stator bucket …`.
#[derive(Debug, Subcommand)]
pub(crate) enum BucketCommand {
    /// List all buckets, their properties, and how much is stored in them
    #[command(visible_alias = "ls")]
    List(Connection),
    /// Show a bucket's properties
    Get {
        /// The bucket
        bucket: OsString,
        #[command(flatten)]
        connection: Connection,
    },
    /// Create a bucket, or change its properties
    Set {
        /// The bucket
        bucket: OsString,
        /// Properties: r, w, dw, pr, pw, node_confirms, region_confirms, quorum (sloppy, strict), ttl (such as 1h or
        /// none), max_siblings, and the limits requests_per_second, max_object_bytes and max_bytes
        /// (such as 10GiB or none); only for a new bucket: n and conflicts (siblings, lww)
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = name_and_value)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Copy all objects to another bucket, which may have another n or conflict rule
    Copy(CopyArgs),
    /// Delete a bucket with all its objects and properties, immediately and permanently
    #[command(visible_alias = "rm")]
    Drop {
        /// The bucket
        bucket: OsString,
        /// Don't ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Make an empty Redis database strong, so that it has conditional commands and transactions
    MakeStrong {
        /// The database's bucket, from redis.0 to redis.15, or its number
        #[arg(value_name = "BUCKET", value_parser = parse_database)]
        database: u8,
        #[command(flatten)]
        connection: Connection,
    },
}

/// `stator bucket copy`.
#[derive(Args, Debug)]
pub(crate) struct CopyArgs {
    /// The bucket to read
    pub(crate) source: OsString,
    /// The bucket to write; a new one gets the source's properties
    pub(crate) target: OsString,
    /// Properties to override in the target, as for `stator bucket set`
    #[arg(value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(crate) settings: Vec<(String, String)>,
    /// Keep copying new writes and deletes until Ctrl-C, which first copies the last ones
    #[arg(long)]
    pub(crate) follow: bool,
    /// Compare all objects again, and also replace values that the copy didn't write. Keys that only the target has stay
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Don't wait for hints and repairs. The target may then lack writes that an owner of the source has missed
    #[arg(long)]
    pub(crate) skip_repairs: bool,
    /// Where to keep the position and the record of copied versions [default: a file in ~/.local/state/stator]
    #[arg(long, value_name = "FILE")]
    pub(crate) state_file: Option<PathBuf>,
    /// The number of requests at a time
    #[arg(long, default_value = "64", value_name = "N")]
    pub(crate) jobs: NonZeroUsize,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

fn parse_database(text: &str) -> Result<u8, &'static str> {
    let number = text.strip_prefix("redis.").unwrap_or(text).parse().ok();
    number.filter(|number| *number < Databases::COUNT).ok_or("name a Redis database from redis.0 to redis.15; any other bucket is strong if its name begins with strong.")
}
