//! `stator serve`: runs one node, from its settings to its end.

mod reload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Signal, getpid, getppid, kill_process};
use stator_core::membership::facts::Addresses;
use stator_node::{
    Api, Engine, FoundingMode, HintLimits, Node, NodeConfig, RestoreOutcome, RestoreScope, Traces,
    declare_restore,
};
use stator_server::tls::Identity;
use stator_server::{
    AccessControl, Audit, FreezeDetector, HttpConfig, NativeConfig, RespConfig, Tls,
};
use stator_store::{DiskSettings, FjallSettings, file_system};
use stator_wire::secret::{Keyring, Secret};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::reload::Reloader;
use crate::cli::ServeArgs;
use crate::config::{
    EngineChoice, GUESSABLE, Layers, OTLP_VARIABLE, RespListener, SecretSource, Settings,
    TlsSettings, admin_token, is_guessable, print,
};
use crate::failure::{CommandResult, Exit, Failure};
use crate::signals::StopSignals;
use crate::traces::Exporter;
use crate::{logs, open_files, output, private_files};

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a node until a signal arrives or the node fails.
pub(super) async fn run(args: ServeArgs) -> CommandResult {
    let layers = Layers::read(&args, std::env::vars_os())?;
    let settings = Settings::parse(&layers)?;
    let secret = SecretSource::read(&layers)?;
    if args.print_config {
        for (name, meant) in &layers.unknown_variables {
            anstream::eprintln!("warning: {}", unknown(name, meant.as_deref()));
        }
        output::bytes(print(&layers, &secret).as_bytes())?;
        return Ok(Exit::Success);
    }
    let log_filter = logs::start(&settings.log, settings.log_format)?;
    for (name, meant) in &layers.unknown_variables {
        tracing::warn!("{}", unknown(name, meant.as_deref()));
    }
    if !cfg!(feature = "otlp") && layers.variable(OTLP_VARIABLE).is_some() {
        tracing::warn!(
            "{OTLP_VARIABLE} is ignored, because this binary was built without support for traces: \
             build it with `cargo build --release --features otlp`"
        );
    }
    if secret.current.iter().chain(&secret.older).any(|secret| is_guessable(secret)) {
        tracing::warn!("{GUESSABLE}; see \"Changing the cluster secret\" in docs/security.md");
    }
    open_files::allow_as_many_as_may_be();
    if let Err(error) = private_files::create_in_data_directory(&settings.data) {
        tracing::warn!(
            "other accounts may be able to read {0}: {error}; close it with `chmod -R go-rwx {0}`",
            settings.data.display()
        );
    }
    if let Some(parent) = args.stop_with_parent {
        stop_with(parent)?;
    }
    let is_empty = !file_system::exists(&settings.data.join("identity"));
    settings.safe(&secret, is_empty)?;
    have_own_addresses(&settings)?;
    let tls = tls(settings.tls.as_ref())?;
    let audit_log = settings.audit_log.clone();
    Reloader { layers, log_filter, tls: tls.clone(), audit_log }.spawn()?;
    let mut signals = StopSignals::listen()?.without_hangup();
    while serve(&settings, (&secret, &tls), &mut signals, is_empty).await? == Served::RolledBack {
        set_store_aside(&settings)?;
    }
    Ok(Exit::Success)
}

/// Why a node has stopped without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Served {
    Signalled,
    /// Its store went back in time, and counts as lost (rule 19).
    RolledBack,
}

fn set_store_aside(settings: &Settings) -> Result<(), Failure> {
    let restored = declare_restore(&settings.data, RestoreScope::Node).map_err(|error| {
        Failure::new(format!("the store is older than its peers remember, and {error}"))
    })?;
    if let RestoreOutcome::Quarantined(aside) = restored {
        tracing::error!(
            aside = %aside.display(),
            "the store was set aside, not deleted; the node starts again with an empty one, which the other \
             replicas refill. If all nodes were restored, stop them and see \"Snapshots\" in docs/recovery.md"
        );
    }
    Ok(())
}

fn unknown(variable: &str, meant: Option<&str>) -> String {
    let meant = meant.map_or_else(String::new, |name| format!(" (did you mean {name}?)"));
    format!("unknown variable {variable} in the environment{meant}")
}

/// Two listeners of one node can't share a port, and the system would blame another process.
fn have_own_addresses(settings: &Settings) -> Result<(), Failure> {
    let mut listeners = vec![("--peer", settings.peer), ("--http", settings.http)];
    if let RespListener::At(address) = settings.resp {
        listeners.push(("--resp", address));
    }
    for (place, (flag, address)) in listeners.iter().enumerate() {
        let same = |(_, other): &&(&str, SocketAddr)| address.port() != 0 && other == address;
        if let Some((other, _)) = listeners[..place].iter().find(same) {
            let text = format!("{other} and {flag} have the same address, {address}");
            return Err(Failure::new(text).with_advice("give each its own port"));
        }
    }
    Ok(())
}

async fn serve(
    settings: &Settings,
    (secret, tls): (&SecretSource, &Tls),
    signals: &mut StopSignals,
    is_empty: bool,
) -> Result<Served, Failure> {
    let exporter = Exporter::start(settings)?;
    let listener = TcpListener::bind(settings.http).await.map_err(|error| {
        Failure::new(format!("can't listen on {} for HTTP: {error}", settings.http)).with_advice(
            "stop the program that uses the port, or choose another address with --http",
        )
    })?;
    let resp_listener = listen_for_resp(settings.resp).await?;
    let bound_at = std::time::Instant::now();
    let mut config = node_config(settings, secret);
    if let Some((address, _)) = &resp_listener {
        config.advertise.resp = settings.advertised(*address);
    }
    config.traces = exporter.as_ref().map(|to| to.traces(settings)).unwrap_or_default();
    let alone = config.join.is_empty() && config.founding == FoundingMode::IfEmpty && is_empty;
    let node = tokio::select! {
        started = Node::start(config) => started.map_err(Failure::new)?,
        // To salvage a damaged store may take hours. The next start begins that again.
        signal = signals.next() => {
            tracing::info!("{signal}: stopped before the node had started");
            return Ok(Served::Signalled);
        }
    };
    let access = access_control(settings, secret, node.handle().name())?;
    let freezes = FreezeDetector::start().map_err(|error| {
        Failure::new(format!("can't start a thread: {error}"))
            .with_advice("raise the limit of processes (`ulimit -u`, or TasksMax in systemd)")
    })?;
    // The ports were open during the start, so to their clients it looked like a freeze.
    freezes.record(bound_at.elapsed());
    let http = HttpConfig { freezes, ..http_config(settings, secret, (tls, &access)) };
    let (stop_apis, apis_stop) = watch::channel(());
    let mut apis = JoinSet::new();
    apis.spawn(stator_server::serve(
        listener,
        node.handle().for_api(Api::Http),
        http.clone(),
        stopped(apis_stop.clone()),
    ));
    let resp = resp_listener.map(|(address, listener)| {
        let config = RespConfig {
            memory: http.memory.clone(),
            freezes: http.freezes.clone(),
            ..resp_config(settings, tls, &access)
        };
        let until = stopped(apis_stop.clone());
        let node = node.handle().for_api(Api::Resp);
        apis.spawn(stator_server::resp::serve(listener, node, config, until));
        address
    });
    let resp = resp.map_or_else(|| "nowhere".to_owned(), |address| address.to_string());
    if let Some(clients) = node.clients() {
        let config = NativeConfig {
            memory: http.memory.clone(),
            freezes: http.freezes.clone(),
            ..native_config(settings, &access)
        };
        let until = stopped(apis_stop);
        let node = node.handle().for_api(Api::Native);
        apis.spawn(stator_server::native::serve(clients, node, config, until));
    }
    tracing::info!(
        name = node.handle().name(), http = %settings.http, peer = %settings.peer, %resp,
        tls = settings.tls_in_words(), "serving"
    );
    if alone {
        tracing::warn!("{}", founded_alone(settings));
    }
    let (view, exposed) = (node.handle().view(), settings.exposed().join(", "));
    // A node that joins doesn't know the users yet.
    if view.ring.is_some() && !view.access.is_enforced() && !exposed.is_empty() {
        tracing::warn!(
            "anybody who can connect to {exposed} may do everything, since the cluster has no users: see \"Users\" in docs/security.md"
        );
    }
    let unencrypted = settings.unencrypted().join(", ");
    if !unencrypted.is_empty() {
        tracing::warn!(
            "clients on other machines can connect without encryption to {unencrypted}: see \"TLS\" in docs/security.md"
        );
    }
    notify_ready();

    let ended = tokio::select! {
        signal = signals.next() => {
            tracing::info!("{signal}: finishing requests; a second signal stops the node at once");
            Ok(Served::Signalled)
        }
        why = node.failed() => {
            if node.is_rolled_back() {
                Ok(Served::RolledBack)
            } else {
                Err(Failure::new(format!("the node has stopped: {why}")))
            }
        }
    };
    let drained = async {
        node.announce_stop();
        if matches!(ended, Ok(Served::Signalled)) && !settings.shutdown_delay.is_zero() {
            let seconds = settings.shutdown_delay.as_secs_f64();
            tracing::info!("/readyz fails from now on; the ports close in {seconds} s");
            tokio::time::sleep(settings.shutdown_delay).await;
        }
        drop(stop_apis);
        while apis.join_next().await.is_some() {}
        node.stop().await;
        if let Some(exporter) = exporter {
            exporter.finish().await;
        }
    };
    tokio::select! {
        () = drained => ended,
        signal = signals.next() => {
            Err(Failure::new(format!("second {signal}: stopped before all requests were finished")))
        }
    }
}

/// Resolves when the client APIs must close.
async fn stopped(mut apis_stop: watch::Receiver<()>) {
    // Nothing is ever sent: the end comes when the sender is dropped.
    let _ = apis_stop.changed().await;
}

/// The listener for the Redis protocol, if that is enabled and its port is available.
async fn listen_for_resp(resp: RespListener) -> Result<Option<(SocketAddr, TcpListener)>, Failure> {
    let Some(address) = resp.address() else { return Ok(None) };
    match (TcpListener::bind(address).await, resp) {
        (Ok(listener), _) => Ok(Some((address, listener))),
        (Err(error), RespListener::Usual(_)) => {
            tracing::warn!(
                "the Redis protocol is not served: can't listen on {address} ({error}); \
                 choose another address with --resp"
            );
            Ok(None)
        }
        (Err(error), _) => {
            Err(Failure::new(format!("can't listen on {address} for the Redis protocol: {error}"))
                .with_advice(
                    "stop the program that uses the port, or choose another address with --resp",
                ))
        }
    }
}

/// How clients are served over TLS. From now on, the certificate is followed in its files.
fn tls(settings: Option<&TlsSettings>) -> Result<Tls, Failure> {
    let Some(TlsSettings { files, is_required }) = settings else { return Ok(Tls::Off) };
    let identity =
        Identity::read(files.clone()).map_err(|error| Failure::usage(error.to_string()))?;
    if let Some(why) = identity.rejection_reason() {
        tracing::warn!("clients refuse the certificate {}: {why}", files.certificate.display());
    }
    let renewed = Arc::clone(&identity);
    tokio::spawn(async move { renewed.watch_files().await });
    Ok(if *is_required { Tls::Required(identity) } else { Tls::Optional(identity) })
}

/// What tells the users of the cluster apart, shared by all APIs.
fn access_control(
    settings: &Settings,
    secret: &SecretSource,
    name: &str,
) -> Result<AccessControl, Failure> {
    let audit = settings.audit_log.as_ref().map(|path| {
        Audit::open(path, name, settings.audit_writes).map_err(|error| {
            Failure::new(format!("can't write the audit log {}: {error}", path.display()))
                .with_advice("choose another file with --audit-log")
        })
    });
    Ok(AccessControl::new(&secrets(secret), audit.transpose()?))
}

fn resp_config(settings: &Settings, tls: &Tls, access: &AccessControl) -> RespConfig {
    RespConfig {
        tls: tls.clone(),
        access: access.clone(),
        max_key_bytes: settings.max_key_bytes,
        max_object_bytes: settings.max_object_bytes,
        request_timeout: settings.request_timeout,
        // Half of a shard's limit, which leaves room for requests of the HTTP API.
        max_in_flight: (settings.max_requests / 2).max(1),
        ..RespConfig::default()
    }
}

fn native_config(settings: &Settings, access: &AccessControl) -> NativeConfig {
    NativeConfig {
        access: access.clone(),
        max_key_bytes: settings.max_key_bytes,
        max_object_bytes: settings.max_object_bytes,
        // The same as for the Redis protocol.
        max_in_flight: (settings.max_requests / 2).max(1),
        ..NativeConfig::default()
    }
}

/// Sends this process SIGTERM when its parent has ended. It polls, since only Linux can send a signal for that.
fn stop_with(parent: i32) -> Result<(), Failure> {
    let is_alive = move || getppid().is_some_and(|found| found.as_raw_nonzero().get() == parent);
    if !is_alive() {
        return Err(Failure::new(format!("the parent process, {parent}, has already ended")));
    }
    tokio::spawn(async move {
        while is_alive() {
            tokio::time::sleep(PARENT_POLL_INTERVAL).await;
        }
        // A process may always signal itself.
        let _ = kill_process(getpid(), Signal::TERM);
    });
    Ok(())
}

fn node_config(settings: &Settings, secret: &SecretSource) -> NodeConfig {
    let found = match (settings.init, settings.join.is_empty()) {
        (true, _) => FoundingMode::Init,
        (false, true) => FoundingMode::IfEmpty,
        (false, false) => FoundingMode::Never,
    };
    let (engine, cache_bytes) = engine(settings);
    NodeConfig {
        name: settings.name.clone(),
        data_dir: settings.data.clone(),
        founding: found,
        join: settings.join.clone(),
        peer_listen: settings.peer,
        advertise: Addresses {
            peer: settings.advertised_to_peers(),
            http: settings.advertised(settings.http),
            resp: String::new(),
        },
        zone: settings.zone.clone(),
        weight: settings.weight,
        partitions: settings.partitions,
        replicas: settings.replicas,
        strong_databases: settings.strong_databases,
        keyring: keyring(secret),
        shards: settings.shards,
        engine,
        max_requests: settings.max_requests,
        max_buckets: settings.max_buckets,
        hint_limits: HintLimits {
            bytes: settings.max_hint_bytes / u64::from(settings.shards),
            ..HintLimits::default()
        },
        cache_bytes,
        scrub_interval: settings.scrub_interval,
        change_retention: settings.change_retention,
        background_rate: settings.background,
        disk_reserve: settings.disk_reserve,
        slow_threshold: settings.slow_after,
        traces: Traces::default(),
    }
}

/// The least and the most of `cache_bytes` that the engine on disk may use for blocks, in bytes.
const LEAST_BLOCK_BYTES: u64 = 4 << 20;
const MOST_BLOCK_BYTES: u64 = 256 << 20;
/// The largest cache for objects if the engine stores them in memory anyway, in bytes.
const MOST_BESIDE_MEMORY: u64 = 32 << 20;

/// The engine, and the cache memory that remains for the replicas.
fn engine(settings: &Settings) -> (Engine, u64) {
    match settings.engine {
        EngineChoice::Disk => {
            // Replicas cache objects that are requested individually. Cached blocks serve scans, and
            // objects too large for the replicas' cache.
            let blocks = (settings.cache_bytes / 16).clamp(LEAST_BLOCK_BYTES, MOST_BLOCK_BYTES);
            let fjall = FjallSettings { cache_bytes: blocks, ..FjallSettings::default() };
            (
                Engine::Disk(DiskSettings { fjall, ..DiskSettings::default() }),
                settings.cache_bytes.saturating_sub(blocks),
            )
        }
        // Everything is in memory already.
        EngineChoice::Memory => (Engine::Memory, settings.cache_bytes.min(MOST_BESIDE_MEMORY)),
    }
}

/// The node's secrets. On loopback a cluster may have none.
fn keyring(secret: &SecretSource) -> Keyring {
    let all = secrets(secret);
    Keyring::new(&all[0], &all[1..])
}

/// The current secret, which may be empty, and the older ones.
fn secrets(secret: &SecretSource) -> Vec<Secret> {
    let current = secret.current.as_deref().unwrap_or_default();
    let older = secret.older.iter().map(String::as_str);
    std::iter::once(current).chain(older).map(|text| Secret::new(text.as_bytes())).collect()
}

fn http_config(
    settings: &Settings,
    secret: &SecretSource,
    (tls, access): (&Tls, &AccessControl),
) -> HttpConfig {
    HttpConfig {
        tls: tls.clone(),
        access: access.clone(),
        unencrypted: settings.unencrypted(),
        exposed: settings.exposed(),
        max_key_bytes: settings.max_key_bytes,
        max_object_bytes: settings.max_object_bytes,
        request_timeout: settings.request_timeout,
        admin_token: secret.current.as_deref().map(admin_token),
        is_loopback: settings.http.ip().is_loopback(),
        ..HttpConfig::default()
    }
}

/// Explains that the node founded a cluster, since a mistyped `--data` looks just like a first start.
fn founded_alone(settings: &Settings) -> String {
    let beside = |address: SocketAddr| {
        SocketAddr::new(address.ip(), address.port().wrapping_add(10)).to_string()
    };
    format!(
        "{} was empty, so this node started a new cluster. If it belongs to an existing one, stop \
         it, and check --data and --join. To add a node to the new cluster: `stator serve --data \
         DIR --join {} --peer {} --http {}{}`, then `stator cluster plan`",
        settings.data.display(),
        settings.peer,
        beside(settings.peer),
        beside(settings.http),
        settings
            .resp
            .address()
            .map_or_else(String::new, |address| format!(" --resp {}", beside(address))),
    )
}

/// Notifies systemd, if it started this process.
fn notify_ready() {
    if let Err(error) = sd_notify::notify(false, &[sd_notify::NotifyState::Ready]) {
        tracing::warn!("can't notify systemd that the node is ready: {error}");
    }
}
