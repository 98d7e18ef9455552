//! Flags for `stator import`, `export`, `verify`, `demo`, `secret` and `cert`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use stator_backup::import::{Encoding, is_separator};

use crate::cli::Connection;

/// The format of an import or export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A folder with a file for each object
    Files,
    /// JSON Lines, with an object on each line
    Jsonl,
}

/// `stator import`.
#[derive(Args, Debug)]
#[command(allow_missing_positional = true)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct ImportArgs {
    /// The bucket
    #[arg(required_unless_present = "all")]
    pub(crate) bucket: Option<OsString>,
    /// A folder, a .jsonl, .json or .csv file, an RDB file, redis://USER@HOST:PORT/DB with the password in REDISCLI_AUTH, or - for stdin
    #[arg(required = true)]
    pub(crate) source: PathBuf,
    /// The format of the source [default: detected]
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    /// JSON Lines: store each object in the bucket given on its line
    #[arg(long, conflicts_with = "bucket")]
    pub(crate) all: bool,
    /// CSV or plain JSON records: store each record as JSON, under the key in this column, field or path
    #[arg(long, value_name = "NAME", conflicts_with = "all")]
    pub(crate) key_field: Option<String>,
    /// CSV: the character between cells, or `tab` [default: detected]
    #[arg(long, value_name = "CHAR", requires = "key_field", conflicts_with = "format")]
    #[arg(value_parser = parse_separator)]
    pub(crate) separator: Option<u8>,
    /// CSV: quotes are ordinary text, as `mysql --batch` writes them
    #[arg(long, requires = "key_field", conflicts_with = "format")]
    pub(crate) no_quotes: bool,
    /// CSV: the character before a quote within a cell, such as \ for Cassandra's tools
    #[arg(long, value_name = "CHAR", requires = "key_field", conflicts_with_all = ["format", "no_quotes"])]
    #[arg(value_parser = parse_escape)]
    pub(crate) escape: Option<u8>,
    /// CSV or JSON: store doubtful records as they read, with a warning
    #[arg(long)]
    pub(crate) lenient: bool,
    /// CSV or JSON: the file's encoding, such as windows-1252 or gbk [default: by its byte-order mark, or UTF-8]
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<Encoding>,
    /// Redis: the number of the database [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) db: Option<u64>,
    /// Redis: store lists and streams as JSON documents, as `redis-cli --json` prints them
    #[arg(long)]
    pub(crate) as_json: bool,
    /// Skip files that match this .gitignore pattern: '*.tmp', node_modules, /build; may be
    /// repeated
    #[arg(long, value_name = "PATTERN")]
    pub(crate) exclude: Vec<String>,
    /// Accept that the source is only a part: one shard's RDB file, a replica without its master, or a folder with links
    #[arg(long)]
    pub(crate) partial: bool,
    /// Store only missing keys, and leave all others as they are
    #[arg(long, conflicts_with = "overwrite")]
    pub(crate) add: bool,
    /// Also replace what others have written, and bring back what they have deleted
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// The file for the import's journal [default: one for each cluster and bucket in ~/.local/state/stator]
    #[arg(long, value_name = "FILE")]
    pub(crate) state_file: Option<PathBuf>,
    /// The number of requests at a time
    #[arg(long, default_value = "16", value_name = "N")]
    pub(crate) jobs: NonZeroUsize,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if is_separator(*byte) => Ok(*byte),
        _ => Err("write one ASCII character, such as ';', or the word tab"),
    }
}

fn parse_escape(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] if byte.is_ascii_punctuation() && *byte != b'"' => Ok(*byte),
        _ => Err("write one punctuation character other than a quote, such as '\\'"),
    }
}

/// `stator export`.
#[derive(Args, Debug)]
#[command(allow_missing_positional = true)]
pub(crate) struct ExportArgs {
    /// The bucket, or the keys of a bucket that begin with a prefix
    #[arg(required_unless_present = "all", value_name = "BUCKET[/PREFIX]")]
    pub(crate) bucket: Option<OsString>,
    /// The folder to write to, which is created if it doesn't exist; or a .jsonl file, which is replaced; or
    /// - for stdout
    #[arg(required = true, value_name = "DIR|FILE")]
    pub(crate) target: PathBuf,
    /// The output format [default: jsonl for a .jsonl file and for - (stdout), otherwise files]
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    /// Export all buckets, each to a folder of the same name, or all to one .jsonl file
    #[arg(long, conflicts_with = "bucket")]
    pub(crate) all: bool,
    /// Export what can be found now, although writes on members or regions that are down may be missing
    #[arg(long)]
    pub(crate) partial: bool,
    /// The number of files to write at a time
    #[arg(long, default_value = "16", value_name = "N")]
    pub(crate) jobs: NonZeroUsize,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator verify`. Polls all members until the replicas of each partition have equal Merkle roots and no
/// node holds hints, or until the timeout.
#[derive(Args, Debug)]
#[command(after_help = "Exit status: 0 if the cluster has converged; 1 if not, with the reasons.")]
pub(crate) struct VerifyArgs {
    /// How long to wait for the cluster to converge
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = crate::cli::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// `stator demo`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// The number of nodes, each in its own process
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=50))]
    pub(crate) nodes: u16,
    /// Run two distant regions of three nodes, and cut the link between them
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) regions: bool,
    /// Node k uses port base + 10k for peers, the next one for HTTP, and the one after that for
    /// Redis
    #[arg(long, default_value_t = 7400, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65000))]
    pub(crate) base_port: u16,
    /// The directory for the nodes' data; by default a temporary one, removed at the end
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Exit after the tour, with status 0 only if every step succeeded
    #[arg(long)]
    pub(crate) exit: bool,
    /// Print one line of JSON per step
    #[arg(long)]
    pub(crate) json: bool,
}

/// `stator secret`.
#[derive(Args, Debug)]
pub(crate) struct SecretArgs {
    /// Print the key for native clients instead, derived from the secret in STATOR_SECRET or
    /// STATOR_SECRET_FILE. It grants access to the data, but doesn't reveal the secret or allow its
    /// holder to join as a node
    #[arg(long)]
    pub(crate) client: bool,
    /// Print the admin token instead, derived in the same way. It grants full access over HTTP, even in a
    /// cluster with users
    #[arg(long, conflicts_with = "client")]
    pub(crate) admin: bool,
    /// Derive the secret from a passphrase, which is prompted for or read from stdin. The result is
    /// the same on every machine, and each guess at the passphrase costs as much as this command
    #[arg(long, conflicts_with_all = ["client", "admin"])]
    pub(crate) passphrase: bool,
}

/// `stator cert`.
#[derive(Args, Debug)]
pub(crate) struct CertArgs {
    /// The names and addresses under which clients reach the nodes
    #[arg(default_values = ["localhost", "127.0.0.1", "::1"], value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// The folder for the files
    #[arg(long, default_value = "stator-tls", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Replace the certificate for these hosts
    #[arg(long)]
    pub(crate) renew: bool,
}
