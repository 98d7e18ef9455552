//! Flags for `stator serve`. Each can also be set by a `STATOR_*` variable or in the settings file; `config`
//! merges the three sources.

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
    /// Stop when the parent process exits for any reason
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
    /// Members of the cluster to join; an existing member also uses them to find its peers after addresses
    /// change
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) join: Option<String>,
    /// The host at which peers and clients reach this node; the port, if any, is for peers only
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) advertise: Option<String>,
    /// The failure domain of this node, such as a rack or an availability zone; needed to join a cluster that has zones
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// The region of this node, which never changes; each region has its own copies of all data [default: the
    /// cluster's only region]
    #[arg(long)]
    pub(crate) region: Option<String>,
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
    /// A second HTTP port on the address of --http, so that probes and operators needn't queue behind clients
    #[arg(long, value_name = "PORT")]
    pub(crate) admin_port: Option<String>,
    /// While the cluster has no users, let other machines read, write and delete everything
    #[arg(long)]
    pub(crate) no_auth: bool,
    /// Whether clients must use TLS: required, or optional during a migration [default: required if there is a
    /// certificate]
    #[arg(long, value_name = "WHEN")]
    pub(crate) tls: Option<String>,
    /// The node's certificate for TLS on the HTTP and Redis ports (PEM); it may be renewed at any time
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<String>,
    /// The private key of the certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<String>,
    /// The CA of the other nodes' certificates (PEM), for this node's requests to their HTTP ports
    /// [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<String>,
    /// Require client certificates signed by this CA (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_client_ca: Option<String>,
    /// Log changes to users, permissions, buckets and the ring, and denied requests, to this file as JSON
    /// Lines; - for stderr, which systemd keeps in its journal
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_log: Option<String>,
    /// Also record every object write in the audit log
    #[arg(long)]
    pub(crate) audit_writes: bool,
    /// With --init: the number of partitions, a power of two, which can't be changed later
    #[arg(long, value_name = "Q")]
    pub(crate) partitions: Option<String>,
    /// With --init: the number of replicas of each partition; `stator cluster replicas` changes it
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<String>,
    /// With --init: make all Redis databases strong (a majority agrees on each change), so that SET NX and
    /// EVAL also work in database 0; for an existing cluster, use `stator bucket make-strong`
    #[arg(long)]
    pub(crate) strong_databases: bool,
    /// The number of threads that each serve a share of the keys; 0 means the number of cores minus one
    #[arg(long, value_name = "S")]
    pub(crate) shards: Option<String>,
    /// Where the node stores objects: disk or memory (lost at exit)
    #[arg(long)]
    pub(crate) engine: Option<String>,
    /// The maximum number of concurrent requests per shard; further ones are refused
    #[arg(long, value_name = "N")]
    pub(crate) max_requests: Option<String>,
    /// The timeout for requests that don't set one, up to 10s; the default unit is seconds [default: 2s]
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
    /// The time over which all stored data is read and verified, such as 12h; the default unit is seconds
    #[arg(long, value_name = "TIME")]
    pub(crate) scrub_interval: Option<String>,
    /// How long a change feed reader may be offline and still resume, such as 72h; the default unit is
    /// seconds
    #[arg(long, value_name = "TIME")]
    pub(crate) change_retention: Option<String>,
    /// The I/O rate allowed for background work (delivering hints, comparing and refilling replicas,
    /// verifying objects) while request latency is low
    #[arg(long, value_name = "SIZE")]
    pub(crate) background_bytes_per_second: Option<String>,
    /// Refuse new values while less disk space than this is free [default: 2 GiB, at most 5 %]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk_reserve: Option<String>,
    /// Log requests that take at least this long, such as 2s; the default unit is milliseconds; 0
    /// logs none
    #[arg(long, value_name = "TIME")]
    pub(crate) slow_request_ms: Option<String>,
    /// How long to keep serving after a stop signal, with /readyz failing, so that load balancers drain the
    /// node before its ports close; the default unit is seconds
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
