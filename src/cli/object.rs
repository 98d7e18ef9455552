//! Flags for the commands that read and write objects.

use std::ffi::OsString;
use std::num::ParseIntError;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use stator_client::{Conditions, Context, RequestOptions};
use stator_core::object::BucketName;
use stator_core::quorum::{Level, QuorumMode, QuorumOptions};
use stator_core::time::Deadline;
use stator_core::types::parse_bound;

use crate::cli::Connection;
use crate::failure::Failure;
use crate::key_format::KeyFormat;

/// The bucket and key of an object.
#[derive(Args, Clone, Debug)]
pub(crate) struct ObjectArgs {
    /// The bucket
    pub(crate) bucket: OsString,
    /// The key, in the format given by --key-format; write -- before the bucket if the key looks
    /// like a flag
    pub(crate) key: OsString,
    /// The format of the key on the command line
    #[arg(long, value_enum, default_value_t)]
    pub(crate) key_format: KeyFormat,
}

impl ObjectArgs {
    /// Returns the bucket name and the decoded key.
    pub(crate) fn name(&self) -> Result<(Bytes, Bytes), Failure> {
        let bucket = Bytes::copy_from_slice(self.bucket.as_bytes());
        Ok((bucket, self.key_format.decode(&self.key)?))
    }
}

/// The value of `--quorum`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ModeArg {
    /// The first healthy nodes of the preference list may answer
    Sloppy,
    /// Only primaries may answer
    Strict,
}

/// The quorum mode and timeout of a request.
#[derive(Args, Clone, Debug)]
pub(crate) struct RequestArgs {
    /// Which nodes may answer [default: the bucket's setting]
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) quorum: Option<ModeArg>,
    /// Time limit for the request, such as 500ms or 2s; at most 10s
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Option<Duration>,
}

impl RequestArgs {
    fn to_options(&self, quorum: QuorumOptions) -> RequestOptions {
        let mode = self.quorum.map(|mode| match mode {
            ModeArg::Sloppy => QuorumMode::Sloppy,
            ModeArg::Strict => QuorumMode::Strict,
        });
        RequestOptions { quorum: QuorumOptions { mode, ..quorum }, timeout: self.timeout }
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = crate::cli::parse_duration(text)?;
    if timeout > Deadline::MAX_TIMEOUT {
        return Err("the longest timeout is 10s; write milliseconds as 500ms".to_owned());
    }
    Ok(timeout)
}

/// How many replicas must answer a read.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadArgs {
    /// Replicas that must answer: a number, one, quorum or all
    #[arg(short, value_name = "N")]
    pub(crate) r: Option<Level>,
    /// How many of these must be primaries
    #[arg(long, value_name = "N")]
    pub(crate) pr: Option<Level>,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

impl ReadArgs {
    /// Converts the flags to client options.
    pub(crate) fn options(&self) -> RequestOptions {
        self.request.to_options(QuorumOptions {
            r: self.r,
            pr: self.pr,
            ..QuorumOptions::default()
        })
    }
}

/// How many replicas must acknowledge a write.
#[derive(Args, Clone, Debug)]
pub(crate) struct WriteArgs {
    /// Replicas that must acknowledge: a number, one, quorum or all
    #[arg(short, value_name = "N")]
    pub(crate) w: Option<Level>,
    /// How many of these must be primaries
    #[arg(long, value_name = "N")]
    pub(crate) pw: Option<Level>,
    /// How many of these must have the write on disk
    #[arg(long, value_name = "N")]
    pub(crate) dw: Option<Level>,
    /// Regions in which the write must reach its quorum: a number, one, quorum or all
    #[arg(long, value_name = "N")]
    pub(crate) region_confirms: Option<Level>,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
    /// The context from an earlier read; this write replaces the versions that it covers
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) context: Option<String>,
}

impl WriteArgs {
    /// Converts the flags to client options.
    pub(crate) fn options(&self) -> RequestOptions {
        let quorum =
            QuorumOptions { w: self.w, pw: self.pw, dw: self.dw, ..QuorumOptions::default() };
        self.request.to_options(quorum)
    }

    /// The causal context to send with the write.
    pub(crate) fn context(&self) -> Option<Context> {
        self.context.clone().map(Context)
    }
}

/// Preconditions for a write to a strong bucket.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ConditionArgs {
    /// Write only if the key has this version (strong buckets)
    #[arg(long, value_name = "N", conflicts_with = "context", value_parser = parse_version)]
    pub(crate) if_version: Option<u64>,
    /// Write only if no earlier write has used a higher fencing token (strong buckets)
    #[arg(long, value_name = "TOKEN", conflicts_with = "context")]
    pub(crate) fence: Option<u64>,
}

/// Parses a version, optionally quoted like an entity tag.
fn parse_version(text: &str) -> Result<u64, ParseIntError> {
    text.trim_matches('"').parse()
}

impl ConditionArgs {
    /// The conditions for a strong write, or `None` if this is an ordinary quorum write.
    pub(crate) fn conditions(
        self,
        if_absent: bool,
        write: &WriteArgs,
        bucket: &[u8],
    ) -> Option<Conditions> {
        let version = if if_absent { Some(0) } else { self.if_version };
        let conditions = Conditions { version, fence: self.fence };
        let has_quorum = write.options().quorum != QuorumOptions::default();
        let is_plain = write.context.is_none() && !has_quorum;
        let is_strong = is_plain && BucketName::is_strong_name(bucket);
        (is_strong || conditions != Conditions::default()).then_some(conditions)
    }
}

/// `stator get`.
#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    #[command(flatten)]
    pub(crate) read: ReadArgs,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator put`.
#[derive(Args, Debug)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// The value; `-` reads stdin, `@FILE` reads a file; write -- before a value that looks like a
    /// flag
    pub(crate) value: OsString,
    /// The value's content type, such as application/json
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,
    /// Metadata to store with the value, shown over HTTP as Stator-Meta-NAME; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(crate) meta: Vec<(String, String)>,
    /// The value's time to live, in whole seconds, such as 90s or 7days
    #[arg(long, value_name = "TIME", value_parser = stator_tool::text::ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Write only if the key has no value (strong buckets)
    #[arg(long, conflicts_with_all = ["context", "if_version"])]
    pub(crate) if_absent: bool,
    #[command(flatten)]
    pub(crate) conditional: ConditionArgs,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator delete`.
#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Delete all keys that begin with KEY
    #[arg(long, conflicts_with_all = SINGLE_DELETE_FLAGS)]
    pub(crate) prefix: bool,
    /// List the keys that --prefix would delete, and delete nothing
    #[arg(long, requires = "prefix", conflicts_with_all = SINGLE_DELETE_FLAGS)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) conditional: ConditionArgs,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `--dry-run` repeats these conflicts, because clap doesn't require a flag that conflicts with a given one.
const SINGLE_DELETE_FLAGS: [&str; 8] =
    ["context", "if_version", "fence", "w", "pw", "dw", "quorum", "timeout"];

/// `stator locate`.
#[derive(Args, Debug)]
pub(crate) struct LocateArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator keys`. Keys are printed percent-encoded, as --key-format percent accepts them.
#[derive(Args, Debug)]
pub(crate) struct KeysArgs {
    /// The bucket
    pub(crate) bucket: OsString,
    /// Only keys with this prefix, in key order; '' lists all keys in that order
    pub(crate) prefix: Option<OsString>,
    /// The same as PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub(crate) prefix_flag: Option<OsString>,
    /// Only keys from this one on, in key order
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) start: Option<OsString>,
    /// Only keys below this one, in key order
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) end: Option<OsString>,
    /// Begin with the highest key; --start is still the lower bound
    #[arg(long)]
    pub(crate) desc: bool,
    /// The format of the prefix and the bounds on the command line
    #[arg(long, value_enum, default_value_t)]
    pub(crate) key_format: KeyFormat,
    /// Show each key's values too
    #[arg(long)]
    pub(crate) values: bool,
    /// The maximum number of keys
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Continue after this cursor; --json shows the cursor of each key
    #[arg(long, value_name = "CURSOR")]
    pub(crate) after: Option<String>,
    /// The keys to list: live, tombstone (deleted or expired), conflict, separated by commas
    #[arg(long, value_name = "STATES")]
    pub(crate) include: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator range`.
#[derive(Args, Debug)]
pub(crate) struct RangeArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// The lowest score; write (5 to exclude 5 itself
    #[arg(long, value_name = "SCORE", value_parser = parse_score_bound, allow_hyphen_values = true)]
    pub(crate) min: Option<Bound<f64>>,
    /// The highest score; write (5 to exclude 5 itself
    #[arg(long, value_name = "SCORE", value_parser = parse_score_bound, allow_hyphen_values = true)]
    pub(crate) max: Option<Bound<f64>>,
    /// Begin with the highest score
    #[arg(long)]
    pub(crate) desc: bool,
    /// Skip this many members
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) offset: u64,
    /// The maximum number of members [default: all]
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

fn parse_score_bound(text: &str) -> Result<Bound<f64>, &'static str> {
    parse_bound(text.as_bytes())
        .ok_or("write a score such as 2.5 or -inf, or (2.5 to leave that score out")
}

/// `stator watch`.
#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    /// The bucket
    pub(crate) bucket: OsString,
    /// Only keys with this prefix
    pub(crate) prefix: Option<OsString>,
    /// The same as PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub(crate) prefix_flag: Option<OsString>,
    /// Where to start: `now` to skip existing objects, or a position printed by --json
    #[arg(long, value_name = "POSITION")]
    pub(crate) since: Option<String>,
    /// Save the position in this file; if it exists, resume from it and ignore --since
    #[arg(long, value_name = "FILE")]
    pub(crate) position_file: Option<PathBuf>,
    /// Exit after showing all changes so far
    #[arg(long)]
    pub(crate) once: bool,
    /// Show only the changed members of a set or map, instead of the whole value
    #[arg(long)]
    pub(crate) members: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator du`.
#[derive(Args, Debug)]
pub(crate) struct DuArgs {
    /// The bucket; without one, all buckets are shown
    pub(crate) bucket: Option<OsString>,
    /// Only keys with this prefix
    pub(crate) prefix: Option<OsString>,
    /// The delimiter that ends a prefix [default: /]
    #[arg(long, value_name = "TEXT", requires = "bucket")]
    pub(crate) delimiter: Option<String>,
    /// The format of the prefix on the command line
    #[arg(long, value_enum, default_value_t)]
    pub(crate) key_format: KeyFormat,
    /// How long to read keys, such as 500ms or 10s; at most 10s
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, requires = "bucket")]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// Parses `name=value`.
pub(crate) fn name_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not of the form name=value")),
    }
}
