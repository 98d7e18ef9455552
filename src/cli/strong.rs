//! Flags for the commands on strong buckets.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::object::ObjectArgs;
use crate::cli::Connection;

/// `stator add`.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// The amount to add; may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    pub(crate) number: i64,
    /// How long to try, such as 500ms or 30s
    #[arg(long, value_name = "TIME", value_parser = crate::cli::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator lock`.
#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// How long until the lock expires if this process dies, in whole seconds
    #[arg(long, value_name = "TIME", value_parser = stator_tool::text::ttl, default_value = "30s")]
    pub(crate) ttl: Duration,
    /// How long to wait if the lock is already held [default: don't wait]
    #[arg(long, value_name = "TIME", value_parser = crate::cli::parse_duration)]
    pub(crate) wait: Option<Duration>,
    /// The command and its arguments, after --
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}
