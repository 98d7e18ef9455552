//! Flags of `stator serve`. Each may also be a `STATOR_*` variable or a line of the settings file;
//! `config` brings the three together.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

/// `stator serve`.
#[derive(Args, Debug, Default, Serialize)]
#[command(args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub(crate) struct ServeArgs {
    /// The settings file
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,
    /// Print every setting and its source, and exit
    #[arg(long)]
    pub(crate) print_config: bool,
    /// Stop when the process that started this one ends, however it ends
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) stop_with_parent: Option<i32>,
    /// Start a new cluster, unless the data directory already belongs to one
    #[arg(long)]
    pub(crate) init: bool,
    /// The node's name, unique in its cluster (default: its current one, or a generated one)
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The data directory
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<String>,
    /// Members of the cluster to join; a node that is a member also finds the others through them
    /// if addresses have changed
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) join: Option<String>,
    /// The host at which peers and clients reach this node; the port, if any, is for peers only
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) advertise: Option<String>,
    /// The failure domain of this node, such as a rack or a data centre
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// The node's capacity relative to others, 1 to 10000
    #[arg(long)]
    pub(crate) weight: Option<String>,
    /// The address to listen on for peers
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) peer: Option<String>,
    /// The address to listen on for HTTP
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// The address to listen on for the Redis protocol; '' disables it
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) resp: Option<String>,
    /// Whether clients may connect without TLS if there is a certificate: optional or required
    #[arg(long, value_name = "WHEN")]
    pub(crate) tls: Option<String>,
    /// The node's certificate for TLS on the HTTP and Redis ports (PEM); it may be renewed at any time
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<String>,
    /// The private key of the certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<String>,
    /// The authority of the other nodes' certificates (PEM), which the console asks over TLS where
    /// that is required [default: those the system trusts]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<String>,
    /// Require clients to show a certificate of this authority (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_client_ca: Option<String>,
    /// Note who changes users, rights, buckets and the ring, and who is refused, as lines of JSON in
    /// this file; - for stderr, which systemd keeps in its journal
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_log: Option<String>,
    /// Also note each write of an object there
    #[arg(long)]
    pub(crate) audit_writes: bool,
    /// With --init: the number of partitions, a power of two, which can't be changed later
    #[arg(long, value_name = "Q")]
    pub(crate) partitions: Option<String>,
    /// With --init: the number of replicas of each partition; `stator cluster replicas` changes it
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<String>,
    /// With --init: a majority agrees on each change in all databases of the Redis protocol, so that
    /// SET NX and INCR work in database 0, too; later, use `stator bucket make-strong`
    #[arg(long)]
    pub(crate) strong_databases: bool,
    /// The number of threads that each serve a part of the keys; 0 for one less than there are cores
    #[arg(long, value_name = "S")]
    pub(crate) shards: Option<String>,
    /// Where the node stores objects: disk or memory (lost at exit)
    #[arg(long)]
    pub(crate) engine: Option<String>,
    /// The maximum number of concurrent requests per shard; further ones are refused
    #[arg(long, value_name = "N")]
    pub(crate) max_requests: Option<String>,
    /// The deadline of requests that name none, up to 10s; the default unit is seconds [default: 2s]
    #[arg(long, value_name = "TIME")]
    pub(crate) request_timeout: Option<String>,
    /// The maximum size of a key, up to 64KiB
    #[arg(long, value_name = "SIZE")]
    pub(crate) max_key_bytes: Option<String>,
    /// The maximum size of an object, such as 8MiB
    #[arg(long, value_name = "SIZE")]
    pub(crate) max_object_bytes: Option<String>,
    /// The number of buckets beyond which only operators can create more [default: 10000]
    #[arg(long, value_name = "N")]
    pub(crate) max_buckets: Option<String>,
    /// The maximum size of all hints for other nodes; further ones are refused
    #[arg(long, value_name = "SIZE")]
    pub(crate) max_hint_bytes: Option<String>,
    /// Memory for recently written or read objects, used as needed [default: an eighth of the
    /// machine's memory]
    #[arg(long, value_name = "SIZE")]
    pub(crate) cache_bytes: Option<String>,
    /// How often to read and verify every stored object, such as 12h; the default unit is seconds
    #[arg(long, value_name = "TIME")]
    pub(crate) scrub_interval: Option<String>,
    /// How long a reader of the change feed may be away and still continue, such as 72h; the default
    /// unit is seconds
    #[arg(long, value_name = "TIME")]
    pub(crate) change_retention: Option<String>,
    /// How much the node may read and send in the background while requests are fast, to deliver
    /// hints, compare and refill replicas, and verify objects
    #[arg(long, value_name = "SIZE")]
    pub(crate) background_bytes_per_second: Option<String>,
    /// Refuse new values while less disk space than this is free [default: 2 GiB, at most 5 %]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk_reserve: Option<String>,
    /// Log requests that take at least this long, such as 2s; the default unit is milliseconds; 0
    /// logs none
    #[arg(long, value_name = "TIME")]
    pub(crate) slow_request_ms: Option<String>,
    /// How long to keep serving after a signal to stop, while /readyz fails, so that load balancers
    /// send no more requests when the ports close; the default unit is seconds
    #[arg(long, value_name = "SECONDS")]
    pub(crate) shutdown_delay: Option<String>,
    /// The collector to send traces to, by OTLP over HTTP; requires a build with --features otlp
    #[arg(long, value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,
    /// The fraction of requests to trace, 0 to 1; use the same on every node
    #[arg(long, value_name = "R")]
    pub(crate) trace_ratio: Option<String>,
    /// The log filter, in the syntax of Rust's tracing crate, such as info or stator=debug
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: Option<String>,
    /// The log format: text or json
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log_format: Option<String>,
}
