//! The settings, parsed and validated.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use stator_client::human;
use stator_core::ring::{Region, Weight};
use stator_core::time::Deadline;
use stator_core::token::PartitionCount;
use stator_node::{BytesPerSecond, DiskReserve};
use stator_server::WithoutUsers;

use crate::config::tls::path_setting;
use crate::config::{
    Layers, SETTINGS, SecretSource, Source, TlsSettings, flag_name, memory, variable_name,
};
use crate::failure::Failure;

/// The advice for an invalid size.
const SIZE_ADVICE: &str = "write bytes, or a size such as 64MB or 64MiB";
/// The port used when a peer address has none, as in `--join n1.example`.
const DEFAULT_PEER_PORT: u16 = 7410;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON document per line.
    Json,
}

/// Where objects are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EngineChoice {
    /// On disk.
    Disk,
    /// In memory, lost at exit.
    Memory,
}

/// Where to listen for the Redis protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RespListener {
    Off,
    /// The default address. If it is in use, e.g. by another local node, the protocol is disabled.
    Default(SocketAddr),
    /// The address that the operator chose; if it is taken, the node does not start.
    Explicit(SocketAddr),
}

impl RespListener {
    /// The address, if the protocol is on.
    pub(crate) const fn address(self) -> Option<SocketAddr> {
        match self {
            Self::Off => None,
            Self::Default(address) | Self::Explicit(address) => Some(address),
        }
    }
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(crate) struct Settings {
    /// Empty if the operator gave no name; the node then chooses one.
    pub(crate) name: String,
    pub(crate) data: PathBuf,
    pub(crate) init: bool,
    pub(crate) join: Vec<String>,
    /// The advertised host name or address, without a port.
    pub(crate) advertise: String,
    /// The advertised peer port, if it differs from the listening port.
    pub(crate) advertise_peer_port: Option<u16>,
    /// Empty if the operator named no zone.
    pub(crate) zone: String,
    pub(crate) region: Option<String>,
    pub(crate) weight: Weight,
    pub(crate) peer: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) resp: RespListener,
    admin_port: Option<u16>,
    /// Whether other machines may do everything while there are no users.
    no_auth: bool,
    /// `None` if TLS is disabled.
    pub(crate) tls: Option<TlsSettings>,
    /// The path of the audit log, if enabled.
    pub(crate) audit_log: Option<PathBuf>,
    pub(crate) audit_writes: bool,
    pub(crate) partitions: PartitionCount,
    pub(crate) replicas: u8,
    pub(crate) strong_databases: bool,
    /// Never 0.
    pub(crate) shards: u8,
    pub(crate) engine: EngineChoice,
    pub(crate) max_requests: usize,
    pub(crate) request_timeout: Duration,
    pub(crate) max_key_bytes: usize,
    pub(crate) max_object_bytes: usize,
    pub(crate) max_buckets: usize,
    /// The limit on hints, across all shards.
    pub(crate) max_hint_bytes: u64,
    /// The cache size across all shards, including the engine's cache.
    pub(crate) cache_bytes: u64,
    pub(crate) scrub_interval: Duration,
    pub(crate) change_retention: Duration,
    /// The rate limit for background work, across all shards.
    pub(crate) background_rate: BytesPerSecond,
    pub(crate) disk_reserve: DiskReserve,
    /// Requests that take at least this long are logged. `None` disables the log.
    pub(crate) slow_threshold: Option<Duration>,
    /// How long the node continues to serve after it has announced that it will stop.
    pub(crate) shutdown_delay: Duration,
    /// The URL of the trace collector, or `None` if tracing is disabled.
    pub(crate) otlp_endpoint: Option<String>,
    /// The share of requests to trace, from 0 to 1.
    pub(crate) trace_ratio: f64,
    pub(crate) log: String,
    pub(crate) log_format: LogFormat,
}

impl Settings {
    pub(crate) fn parse(layers: &Layers) -> Result<Self, Failure> {
        let settings = Self {
            name: parse_setting(
                layers,
                "name",
                "write 1 to 64 letters, digits, dots, dashes or underscores",
                parse_optional_name,
            )?,
            data: parse_data_dir(layers)?,
            init: parse_setting(layers, "init", "write true or false", parse_bool)?,
            join: parse_setting(
                layers,
                "join",
                "write HOST:PORT of peers, separated by commas, such as n1.example:7410",
                parse_seeds,
            )?,
            advertise: raw_value(layers, "advertise"),
            advertise_peer_port: None,
            zone: parse_setting(
                layers,
                "zone",
                "write 1 to 64 letters, digits, dots, dashes or underscores",
                parse_optional_name,
            )?,
            region: parse_setting(
                layers,
                "region",
                "write 1 to 64 lower-case letters, digits, dots, dashes or underscores, other than `all`",
                |text| {
                    if text.is_empty() {
                        Some(None)
                    } else {
                        Region::check_name(text).ok().map(|()| Some(text.to_owned()))
                    }
                },
            )?,
            weight: parse_setting(layers, "weight", "write a number from 1 to 10000", |text| {
                text.parse().ok().and_then(Weight::new)
            })?,
            peer: parse_setting(
                layers,
                "peer",
                "write HOST:PORT, such as 127.0.0.1:7410",
                parse_listen_address,
            )?,
            http: parse_setting(
                layers,
                "http",
                "write HOST:PORT, such as 127.0.0.1:7411",
                parse_listen_address,
            )?,
            resp: parse_resp_listener(layers)?,
            admin_port: parse_setting(
                layers,
                "admin_port",
                "write only a port, such as 7413: the address is that of --http",
                |text| if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) },
            )?,
            no_auth: parse_setting(layers, "no_auth", "write true or false", parse_bool)?,
            tls: TlsSettings::parse(layers)?,
            audit_log: path_setting(layers, "audit_log")?,
            audit_writes: parse_setting(layers, "audit_writes", "write true or false", parse_bool)?,
            partitions: parse_setting(
                layers,
                "partitions",
                "write a power of two up to 1048576",
                |text| PartitionCount::new(text.parse().ok()?).ok(),
            )?,
            replicas: parse_setting(layers, "replicas", "write a number from 1 to 16", |text| {
                text.parse()
                    .ok()
                    .filter(|replicas| (1..=stator_core::ring::MAX_REPLICAS).contains(replicas))
            })?,
            strong_databases: parse_setting(
                layers,
                "strong_databases",
                "write true or false",
                parse_bool,
            )?,
            shards: parse_setting(layers, "shards", "write a number from 0 to 255", parse_shards)?,
            engine: parse_setting(layers, "engine", "write disk or memory", |text| {
                match text.to_ascii_lowercase().as_str() {
                    // `fjall` is a legacy alias for `disk`.
                    "disk" | "fjall" => Some(EngineChoice::Disk),
                    "memory" => Some(EngineChoice::Memory),
                    _ => None,
                }
            })?,
            max_requests: parse_setting(
                layers,
                "max_requests",
                "write a number above 0",
                parse_positive,
            )?
            .min(tokio::sync::Semaphore::MAX_PERMITS),
            request_timeout: parse_setting(
                layers,
                "request_timeout",
                "write a time from 1ms to 10s",
                |text| {
                    human::duration(text, Duration::from_secs).filter(|timeout| {
                        (Duration::from_millis(1)..=Deadline::MAX_TIMEOUT).contains(timeout)
                    })
                },
            )?,
            max_key_bytes: parse_setting(
                layers,
                "max_key_bytes",
                "write 1 to 65536 bytes, or a size such as 4KiB",
                |text| parse_size(text).filter(|&bytes| bytes <= 65536),
            )?,
            max_object_bytes: parse_setting(layers, "max_object_bytes", SIZE_ADVICE, parse_size)?,
            max_buckets: parse_setting(
                layers,
                "max_buckets",
                "write a number above 0",
                parse_positive,
            )?,
            max_hint_bytes: parse_setting(layers, "max_hint_bytes", SIZE_ADVICE, human::bytes)?,
            cache_bytes: parse_setting(layers, "cache_bytes", SIZE_ADVICE, |text| {
                if text.is_empty() {
                    return Some(memory::default_cache_bytes());
                }
                human::bytes(text)
            })?,
            scrub_interval: parse_interval(layers, "scrub_interval")?,
            change_retention: parse_interval(layers, "change_retention")?,
            background_rate: parse_setting(
                layers,
                "background_bytes_per_second",
                "write bytes above 0, or a size such as 64MB",
                |text| {
                    let text = text.strip_suffix("/s").unwrap_or(text);
                    human::bytes(text).and_then(BytesPerSecond::new)
                },
            )?,
            disk_reserve: parse_setting(layers, "disk_reserve", SIZE_ADVICE, |text| {
                if text.is_empty() {
                    return Some(DiskReserve::Default);
                }
                human::bytes(text).map(DiskReserve::Bytes)
            })?,
            slow_threshold: parse_setting(
                layers,
                "slow_request_ms",
                "write milliseconds, or a time such as 2s; 0 disables the log",
                |text| {
                    let threshold = human::duration(text, Duration::from_millis)?;
                    Some((!threshold.is_zero()).then_some(threshold))
                },
            )?,
            shutdown_delay: parse_setting(
                layers,
                "shutdown_delay",
                "write seconds, or a time such as 15s; 0 for none",
                |text| human::duration(text, Duration::from_secs),
            )?,
            otlp_endpoint: parse_setting(
                layers,
                "otlp_endpoint",
                "write http://HOST:PORT, such as http://127.0.0.1:4318: a collector near the node, \
                 without TLS",
                parse_otlp_endpoint,
            )?,
            trace_ratio: parse_setting(
                layers,
                "trace_ratio",
                "write a number from 0 to 1",
                |text| text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio)),
            )?,
            log: raw_value(layers, "log"),
            log_format: parse_setting(
                layers,
                "log_format",
                "write text or json",
                |text| match text.to_ascii_lowercase().as_str() {
                    "text" => Some(LogFormat::Text),
                    "json" => Some(LogFormat::Json),
                    _ => None,
                },
            )?,
        };
        settings.resolve_advertise(layers)
    }

    /// Determines the advertised host. It must be set explicitly if the peer listener binds all interfaces,
    /// since peers need an address to dial.
    fn resolve_advertise(mut self, layers: &Layers) -> Result<Self, Failure> {
        if !self.advertise.is_empty() {
            let advice = "write HOST, or HOST:PORT if peers use another port than that of --peer";
            let (host, port) = parse_host_and_port(&self.advertise)
                .ok_or_else(|| invalid_setting(layers, "advertise", advice))?;
            (self.advertise, self.advertise_peer_port) = (host, port);
            return Ok(self);
        }
        if self.peer.ip().is_unspecified() {
            return Err(Failure::usage(format!(
                "--peer listens on all addresses ({}), so peers don't know which one to connect to",
                self.peer
            ))
            .with_advice("set this node's host name or address with --advertise HOST"));
        }
        self.advertise = format_host(self.peer);
        Ok(self)
    }

    /// Checks that a node reachable from other machines has a cluster secret and, on its first start,
    /// `--init` or `--join`.
    pub(crate) fn check_exposure(
        &self,
        secret: &SecretSource,
        data_is_empty: bool,
    ) -> Result<(), Failure> {
        let listeners = [Some(self.peer), Some(self.http), self.resp.address()];
        let exposed = listeners.into_iter().flatten().find(|address| !address.ip().is_loopback());
        let Some(exposed) = exposed else { return Ok(()) };
        if secret.current.is_none() {
            return Err(Failure::usage(format!(
                "{exposed} can be reached from other machines, but there is no cluster secret"
            ))
            .with_advice(
                "create one with `(umask 077; stator secret > secret)`, copy it to every node, and \
                 set STATOR_SECRET_FILE=secret; or listen on localhost:PORT only",
            ));
        }
        if data_is_empty && !self.init && self.join.is_empty() {
            return Err(Failure::usage(format!(
                "{} is empty: a node that isn't on loopback requires --init or --join",
                self.data.display()
            ))
            .with_advice(
                "start a new cluster with --init, or join an existing one with --join HOST:PORT",
            ));
        }
        Ok(())
    }

    /// Whether a node that knows no cluster yet would found one.
    pub(crate) const fn may_found(&self) -> bool {
        self.init || self.join.is_empty()
    }

    /// The second HTTP listener. It has the first one's IP address, so the same access rules fit both.
    pub(crate) fn admin_address(&self) -> Option<SocketAddr> {
        let mut address = self.http;
        address.set_port(self.admin_port?);
        Some(address)
    }

    /// The addresses on which remote clients can connect without TLS.
    pub(crate) fn unencrypted_addresses(&self) -> Vec<String> {
        let listeners = [Some(self.http), self.resp.address()].into_iter().flatten();
        let is_open = |address: &SocketAddr| !address.ip().is_loopback() && !self.requires_tls();
        listeners.filter(is_open).map(|address| address.to_string()).collect()
    }

    /// Whom a listener for HTTP or the Redis protocol serves while there are no users. A client's address proves
    /// nothing, since a proxy on this machine may connect for anybody.
    pub(crate) fn without_users(&self, listener: SocketAddr) -> WithoutUsers {
        if listener.ip().is_loopback() || self.requires_client_cert() || self.no_auth {
            WithoutUsers::Open
        } else {
            WithoutUsers::Closed
        }
    }

    /// The addresses on which strangers are served while there are no users.
    pub(crate) fn exposed_addresses(&self) -> Vec<String> {
        let listeners = [Some(self.http), self.resp.address()].into_iter().flatten();
        let is_exposed = |address: &SocketAddr| {
            self.no_auth && !address.ip().is_loopback() && !self.requires_client_cert()
        };
        listeners.filter(is_exposed).map(|address| address.to_string()).collect()
    }

    fn requires_client_cert(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.files.client_ca.is_some())
    }

    /// The TLS mode, for logging.
    pub(crate) const fn tls_mode(&self) -> &'static str {
        match &self.tls {
            None => "off",
            Some(tls) if tls.is_required => "required",
            Some(_) => "optional",
        }
    }

    fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_required)
    }

    /// The `host:port` to advertise for a listener.
    pub(crate) fn advertised_address(&self, listener: SocketAddr) -> String {
        format!("{}:{}", self.advertise, listener.port())
    }

    /// The `host:port` to advertise to peers.
    pub(crate) fn advertised_peer_address(&self) -> String {
        let port = self.advertise_peer_port.unwrap_or(self.peer.port());
        format!("{}:{port}", self.advertise)
    }
}

/// Parses a host, in brackets if it is an IPv6 address, and an optional port.
fn parse_host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some((format_host(SocketAddr::new(address, 0)), None));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|&port| port != 0)?)),
        None => (text, None),
    };
    let ipv6_literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = match ipv6_literal {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains([':', '/', ' ', '[', ']', '@']),
    };
    is_host.then(|| (host.to_owned(), port))
}

fn format_host(address: SocketAddr) -> String {
    if address.is_ipv6() { format!("[{}]", address.ip()) } else { address.ip().to_string() }
}

pub(super) fn default_value(name: &str) -> &'static str {
    SETTINGS.iter().find(|spec| spec.name == name).map_or("", |spec| spec.default)
}

fn raw_value(layers: &Layers, name: &str) -> String {
    layers.resolve(name, default_value(name)).0
}

fn invalid_setting(layers: &Layers, name: &str, advice: &str) -> Failure {
    let (text, source) = layers.resolve(name, default_value(name));
    Failure::usage(format!("{name} can't be {text:?} ({source})")).with_advice(format!(
        "{advice} ({}, {}, or {name} in the file)",
        flag_name(name),
        variable_name(name)
    ))
}

pub(super) fn parse_setting<T>(
    layers: &Layers,
    name: &str,
    advice: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<T, Failure> {
    parse(raw_value(layers, name).trim()).ok_or_else(|| invalid_setting(layers, name, advice))
}

fn parse_optional_name(text: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let is_valid = text.len() <= 64 && text.bytes().all(is_allowed);
    is_valid.then(|| text.to_owned())
}

/// Parses a listen address: `IP:PORT`, `localhost:PORT`, `HOSTNAME:PORT`, or `:PORT` for all interfaces.
fn parse_listen_address(text: &str) -> Option<SocketAddr> {
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok()?;
    match host {
        "" | "*" => Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        // Use 127.0.0.1, the clients' default, even if `localhost` also resolves to other addresses.
        "localhost" => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
        _ => (host, port).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6),
    }
}

/// Parses a list of peer addresses. A missing host defaults to loopback, and a missing port to
/// `DEFAULT_PEER_PORT`.
fn parse_seeds(text: &str) -> Option<Vec<String>> {
    let seeds = text.split([',', ' ']).map(str::trim).filter(|seed| !seed.is_empty());
    seeds
        .map(|seed| {
            if let Some(port) = seed.strip_prefix(':').filter(|port| !port.starts_with(':')) {
                return port.parse::<u16>().ok().map(|port| format!("127.0.0.1:{port}"));
            }
            let (host, port) = parse_host_and_port(seed)?;
            Some(format!("{host}:{}", port.unwrap_or(DEFAULT_PEER_PORT)))
        })
        .collect()
}

fn parse_data_dir(layers: &Layers) -> Result<PathBuf, Failure> {
    let text = raw_value(layers, "data");
    // An empty value usually comes from an unset shell variable.
    if text.trim().is_empty() {
        return Err(invalid_setting(layers, "data", "name a folder, such as stator-data"));
    }
    Ok(PathBuf::from(text))
}

fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

fn parse_resp_listener(layers: &Layers) -> Result<RespListener, Failure> {
    let (text, source) = layers.resolve("resp", default_value("resp"));
    let text = text.trim();
    if text.is_empty() {
        return Ok(RespListener::Off);
    }
    let advice = "write HOST:PORT, such as 127.0.0.1:7412, or nothing to disable it";
    let address =
        parse_listen_address(text).ok_or_else(|| invalid_setting(layers, "resp", advice))?;
    Ok(match source {
        Source::Default => RespListener::Default(address),
        _ => RespListener::Explicit(address),
    })
}

/// Parses the optional OTLP endpoint, appending the standard traces path if it is missing.
#[expect(clippy::option_option, reason = "the value is invalid, unset or an address")]
fn parse_otlp_endpoint(text: &str) -> Option<Option<String>> {
    const PATH: &str = "/v1/traces";
    if text.is_empty() {
        return Some(None);
    }
    let uri: http::Uri = text.parse().ok()?;
    if uri.scheme_str() != Some("http") || uri.host().is_none_or(str::is_empty) {
        return None;
    }
    let base = text.trim_end_matches('/');
    Some(Some(if base.ends_with(PATH) { base.to_owned() } else { format!("{base}{PATH}") }))
}

fn parse_positive(text: &str) -> Option<usize> {
    text.parse().ok().filter(|&number| number > 0)
}

/// Parses a number of bytes above 0.
fn parse_size(text: &str) -> Option<usize> {
    human::bytes(text)?.try_into().ok().filter(|&bytes| bytes > 0)
}

/// Parses a shard count. 0 means the number of cores minus one, which leaves a core for the store's threads.
fn parse_shards(text: &str) -> Option<u8> {
    let cores = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    Some(match text.parse().ok()? {
        0 => u8::try_from(cores().max(2) - 1).unwrap_or(u8::MAX),
        count => count,
    })
}

/// Renders all settings as TOML, with each one's source in a comment.
pub(crate) fn render(layers: &Layers, secret: &SecretSource) -> String {
    let mut lines: Vec<String> = SETTINGS
        .iter()
        .map(|spec| {
            let (text, source) = layers.resolve(spec.name, spec.default);
            let line = format!("{:<40} # {source}", format!("{} = {text:?}", spec.name));
            if spec.name == "cache_bytes" && text.is_empty() {
                return format!("{line}: {} MiB", memory::default_cache_bytes() >> 20);
            }
            line
        })
        .collect();
    let state = match &secret.current {
        Some(_) => format!("set, {} older accepted", secret.older.len()),
        None => "none".to_owned(),
    };
    lines.push(format!("{:<40} # {}", format!("# secret: {state}"), secret.source));
    lines.join("\n") + "\n"
}

fn parse_interval(layers: &Layers, name: &'static str) -> Result<Duration, Failure> {
    parse_setting(
        layers,
        name,
        "write seconds, or a time such as 30m or 12h; at least 1 s",
        |text| {
            human::duration(text, Duration::from_secs)
                .filter(|&time| time >= Duration::from_secs(1))
        },
    )
}

#[cfg(test)]
mod tests;
