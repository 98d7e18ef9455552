//! `stator serve`: configures, runs and shuts down a node.

mod handover;
mod reload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Signal, getpid, getppid, kill_process};
use stator_core::membership::facts::Addresses;
use stator_node::{
    Api, Engine, FoundingMode, FreezeDetector, HintLimits, Node, NodeConfig, RestoreOutcome,
    RestoreScope, Traces, declare_restore,
};
use stator_server::tls::Identity;
use stator_server::{
    AccessControl, Audit, HttpConfig, HttpListeners, NativeConfig, RespConfig, Tls,
};
use stator_store::{DiskSettings, file_system};
use stator_wire::secret::{Keyring, Secret};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::handover::Handover;
use self::reload::Reloader;
use crate::cli::ServeArgs;
use crate::config::{
    EngineChoice, Layers, OTLP_VARIABLE, RespListener, SecretSource, Settings, TlsSettings,
    WEAK_SECRET_WARNING, admin_token, is_guessable, render,
};
use crate::failure::{CommandResult, Exit, Failure};
use crate::signals::StopSignals;
use crate::traces::Exporter;
use crate::{logs, open_files, output, private_files};

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(2);
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a node until a signal arrives or the node fails.
pub(super) async fn run(args: ServeArgs) -> CommandResult {
    let layers = Layers::read(&args, std::env::vars_os())?;
    let settings = Settings::parse(&layers)?;
    let secret = SecretSource::read(&layers)?;
    if args.print_config {
        for (name, suggestion) in &layers.unknown_variables {
            anstream::eprintln!(
                "warning: {}",
                unknown_variable_warning(name, suggestion.as_deref())
            );
        }
        output::bytes(render(&layers, &secret).as_bytes())?;
        return Ok(Exit::Success);
    }
    let log_filter = logs::start(&settings.log, settings.log_format)?;
    for (name, suggestion) in &layers.unknown_variables {
        tracing::warn!("{}", unknown_variable_warning(name, suggestion.as_deref()));
    }
    if !cfg!(feature = "otlp") && layers.variable(OTLP_VARIABLE).is_some() {
        tracing::warn!(
            "{OTLP_VARIABLE} is ignored, because this binary was built without support for traces: \
             build it with `cargo build --release --features otlp`"
        );
    }
    if secret.current.iter().chain(&secret.older).any(|secret| is_guessable(secret)) {
        // An existing cluster must start, or its secret could never be changed.
        if settings.may_found() && !stator_node::knows_cluster(&settings.data) {
            return Err(Failure::usage(format!("the cluster secret can be guessed, so it founds no cluster ({})", secret.source))
                .with_advice("create one with `stator secret`. To join a cluster that has this one, start with --join alone"));
        }
        tracing::warn!(
            "{WEAK_SECRET_WARNING}; see \"Changing the cluster secret\" in docs/security.md"
        );
    }
    open_files::raise_limit();
    if let Err(error) = private_files::restrict_data_dir(&settings.data) {
        tracing::warn!(
            "other accounts may be able to read {0}: {error}; close it with `chmod -R go-rwx {0}`",
            settings.data.display()
        );
    }
    if let Some(parent) = args.stop_with_parent {
        stop_with_parent(parent)?;
    }
    let is_empty = !file_system::exists(&settings.data.join("identity"));
    settings.check_exposure(&secret, is_empty)?;
    check_distinct_addresses(&settings)?;
    let tls = load_tls(settings.tls.as_ref())?;
    let audit_log = settings.audit_log.clone();
    Reloader { layers, log_filter, tls: tls.clone(), audit_log }.spawn()?;
    let mut signals = StopSignals::listen()?.without_hangup();
    while serve(&settings, &secret, &tls, &mut signals, is_empty).await? == StopReason::RolledBack {
        quarantine_store(&settings)?;
    }
    Ok(Exit::Success)
}

/// The reason for a node's orderly stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    Signalled,
    /// The store was rolled back to an older state, and is treated as lost (safety rule 19).
    RolledBack,
}

fn quarantine_store(settings: &Settings) -> Result<(), Failure> {
    let outcome = declare_restore(&settings.data, RestoreScope::Node).map_err(|error| {
        Failure::new(format!("the store is older than its peers remember, and {error}"))
    })?;
    if let RestoreOutcome::Quarantined(quarantine_dir) = outcome {
        tracing::error!(
            aside = %quarantine_dir.display(),
            "the store was set aside, not deleted; the node starts again with an empty one, which the other \
             replicas refill. If all nodes were restored, stop them and see \"Snapshots\" in docs/recovery.md"
        );
    }
    Ok(())
}

fn unknown_variable_warning(variable: &str, suggestion: Option<&str>) -> String {
    let suggestion = suggestion.map_or_else(String::new, |name| format!(" (did you mean {name}?)"));
    format!("unknown variable {variable} in the environment{suggestion}")
}

/// Rejects two listeners with the same address. Otherwise the bind error would wrongly suggest that another
/// process is using the port.
fn check_distinct_addresses(settings: &Settings) -> Result<(), Failure> {
    let mut listeners = vec![("--peer", settings.peer), ("--http", settings.http)];
    if let RespListener::Explicit(address) = settings.resp {
        listeners.push(("--resp", address));
    }
    listeners.extend(settings.admin_address().map(|address| ("--admin-port", address)));
    for (index, (flag, address)) in listeners.iter().enumerate() {
        let conflicts = |(_, other): &&(&str, SocketAddr)| address.port() != 0 && other == address;
        if let Some((other, _)) = listeners[..index].iter().find(conflicts) {
            let text = format!("{other} and {flag} have the same address, {address}");
            return Err(Failure::new(text).with_advice("give each its own port"));
        }
    }
    Ok(())
}

fn listen_for_http(address: SocketAddr, flag: &str) -> Result<TcpListener, Failure> {
    stator_node::bind(address).and_then(TcpListener::from_std).map_err(|error| {
        Failure::new(format!("can't listen on {address} for HTTP: {error}")).with_advice(format!(
            "stop the program that uses the port, or choose another address with {flag}"
        ))
    })
}

async fn serve(
    settings: &Settings,
    secret: &SecretSource,
    tls: &Tls,
    signals: &mut StopSignals,
    is_empty: bool,
) -> Result<StopReason, Failure> {
    let exporter = Exporter::start(settings)?;
    let mut listeners = HttpListeners::from(listen_for_http(settings.http, "--http")?);
    if let Some(address) = settings.admin_address() {
        listeners.admin = Some(listen_for_http(address, "--admin-port")?);
    }
    let resp_listener = listen_for_resp(settings.resp)?;
    let bound_at = std::time::Instant::now();
    let mut config = node_config(settings, secret);
    if let Some((address, _)) = &resp_listener {
        config.advertise.resp = settings.advertised_address(*address);
    }
    config.traces = exporter.as_ref().map(|exporter| exporter.traces(settings)).unwrap_or_default();
    let freezes = config.freezes.clone();
    let founds_cluster =
        config.join.is_empty() && config.founding == FoundingMode::IfEmpty && is_empty;
    let node = tokio::select! {
        result = Node::start(config) => result.map_err(Failure::new)?,
        // Salvaging a damaged store can take hours, so allow an interrupt. The salvage is redone on the next
        // start.
        signal = signals.next() => {
            tracing::info!("{signal}: stopped before the node had started");
            return Ok(StopReason::Signalled);
        }
    };
    // Until then, the ports hold their clients, and a user who was removed meanwhile gets nothing.
    tokio::select! {
        () = wait_for_catch_up(&node) => {}
        result = wait_for_failure(&node) => {
            node.stop().await;
            return result;
        }
    }
    let access = access_control(settings, secret, node.handle().name())?;
    freezes.start(node.handle().outage_probe()).map_err(|error| {
        Failure::new(format!("can't start a thread: {error}"))
            .with_advice("raise the limit of processes (`ulimit -u`, or TasksMax in systemd)")
    })?;
    // Record the startup as a freeze: the ports were already open, so clients may have been waiting
    // throughout.
    freezes.record(bound_at.elapsed());
    let http = HttpConfig { freezes, ..http_config(settings, secret, tls, &access) };
    let (shutdown_tx, shutdown_rx) = watch::channel(());
    let mut apis = JoinSet::new();
    apis.spawn(stator_server::serve(
        listeners,
        node.handle().for_api(Api::Http),
        http.clone(),
        wait_for_shutdown(shutdown_rx.clone()),
    ));
    let resp = resp_listener.map(|(address, listener)| {
        let config = RespConfig {
            memory: http.memory.clone(),
            freezes: http.freezes.clone(),
            without_users: settings.without_users(address),
            ..resp_config(settings, tls, &access)
        };
        let shutdown = wait_for_shutdown(shutdown_rx.clone());
        let node = node.handle().for_api(Api::Resp);
        apis.spawn(stator_server::resp::serve(listener, node, config, shutdown));
        address
    });
    let resp = resp.map_or_else(|| "nowhere".to_owned(), |address| address.to_string());
    if let Some(clients) = node.clients() {
        let config = NativeConfig {
            memory: http.memory.clone(),
            freezes: http.freezes.clone(),
            ..native_config(settings, &access)
        };
        let shutdown = wait_for_shutdown(shutdown_rx);
        let node = node.handle().for_api(Api::Native);
        apis.spawn(stator_server::native::serve(clients, node, config, shutdown));
    }
    tracing::info!(
        name = node.handle().name(), http = %settings.http, peer = %settings.peer, %resp,
        tls = settings.tls_mode(), "serving"
    );
    if founds_cluster {
        tracing::warn!("{}", new_cluster_warning(settings));
    }
    let (view, exposed) = (node.handle().view(), settings.exposed_addresses().join(", "));
    // Don't warn on a joining node, which has no ring and hasn't received the users yet.
    if view.ring.is_some() && !view.access.is_enforced() && !exposed.is_empty() {
        tracing::warn!(
            "anybody who can connect to {exposed} may do everything, since no_auth is set and the cluster has no users: see \"Users\" in docs/security.md"
        );
    }
    let unencrypted = settings.unencrypted_addresses().join(", ");
    if !unencrypted.is_empty() {
        tracing::warn!(
            "clients on other machines can connect without encryption to {unencrypted}: see \"TLS\" in docs/security.md"
        );
    }
    notify_ready();
    let handover = Handover::start(&node, settings, secret, tls, &access);

    let result = tokio::select! {
        signal = signals.next() => {
            tracing::info!("{signal}: finishing requests; a second signal stops the node at once");
            Ok(StopReason::Signalled)
        }
        result = wait_for_failure(&node) => result,
    };
    let drain = async {
        node.announce_stop();
        handover.stop().await;
        if matches!(result, Ok(StopReason::Signalled)) && !settings.shutdown_delay.is_zero() {
            let seconds = settings.shutdown_delay.as_secs_f64();
            tracing::info!("/readyz fails from now on; the ports close in {seconds} s");
            tokio::time::sleep(settings.shutdown_delay).await;
        }
        drop(shutdown_tx);
        while apis.join_next().await.is_some() {}
        node.stop().await;
        if let Some(exporter) = exporter {
            exporter.finish().await;
        }
    };
    tokio::select! {
        () = drain => result,
        signal = signals.next() => {
            Err(Failure::new(format!("second {signal}: stopped before all requests were finished")))
        }
    }
}

/// Resolves within seconds, once a starting node has the facts of the peers that it can reach.
async fn wait_for_catch_up(node: &Node) {
    while node.handle().view().is_catching_up {
        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

async fn wait_for_failure(node: &Node) -> Result<StopReason, Failure> {
    let reason = node.failed().await;
    if node.is_rolled_back() {
        Ok(StopReason::RolledBack)
    } else {
        Err(Failure::new(format!("the node has stopped: {reason}")))
    }
}

/// Resolves when the client APIs must close.
async fn wait_for_shutdown(mut shutdown_rx: watch::Receiver<()>) {
    // No value is ever sent: dropping the sender signals the shutdown.
    let _ = shutdown_rx.changed().await;
}

/// Binds the Redis protocol listener. Returns `None` if it is disabled or the default address is unavailable.
fn listen_for_resp(resp: RespListener) -> Result<Option<(SocketAddr, TcpListener)>, Failure> {
    let Some(address) = resp.address() else { return Ok(None) };
    match (stator_node::bind(address).and_then(TcpListener::from_std), resp) {
        (Ok(listener), _) => Ok(Some((address, listener))),
        (Err(error), RespListener::Default(_)) => {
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

/// Loads the TLS configuration for clients, and spawns a task that reloads the certificate when its files
/// change.
fn load_tls(settings: Option<&TlsSettings>) -> Result<Tls, Failure> {
    let Some(TlsSettings { files, is_required }) = settings else { return Ok(Tls::Off) };
    let identity =
        Identity::read(files.clone()).map_err(|error| Failure::usage(error.to_string()))?;
    if let Some(reason) = identity.rejection_reason() {
        tracing::warn!("clients refuse the certificate {}: {reason}", files.certificate.display());
    }
    let watched_identity = Arc::clone(&identity);
    tokio::spawn(async move { watched_identity.watch_files().await });
    Ok(if *is_required { Tls::Required(identity) } else { Tls::Optional(identity) })
}

/// Builds the authentication and audit state shared by all APIs.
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
        ..RespConfig::default()
    }
}

fn native_config(settings: &Settings, access: &AccessControl) -> NativeConfig {
    NativeConfig {
        access: access.clone(),
        without_users: settings.without_users(settings.peer),
        max_key_bytes: settings.max_key_bytes,
        max_object_bytes: settings.max_object_bytes,
        ..NativeConfig::default()
    }
}

/// Sends SIGTERM to this process when its parent exits. Polls, because only Linux has a parent-death signal.
fn stop_with_parent(parent: i32) -> Result<(), Failure> {
    let is_alive = move || getppid().is_some_and(|pid| pid.as_raw_nonzero().get() == parent);
    if !is_alive() {
        return Err(Failure::new(format!("the parent process, {parent}, has already ended")));
    }
    tokio::spawn(async move {
        while is_alive() {
            tokio::time::sleep(PARENT_POLL_INTERVAL).await;
        }
        // This can't fail, since a process may always signal itself.
        let _ = kill_process(getpid(), Signal::TERM);
    });
    Ok(())
}

fn node_config(settings: &Settings, secret: &SecretSource) -> NodeConfig {
    let founding = match (settings.init, settings.join.is_empty()) {
        (true, _) => FoundingMode::Init,
        (false, true) => FoundingMode::IfEmpty,
        (false, false) => FoundingMode::Never,
    };
    let (engine, cache_bytes) = engine(settings);
    NodeConfig {
        name: settings.name.clone(),
        data_dir: settings.data.clone(),
        founding,
        join: settings.join.clone(),
        peer_listen: settings.peer,
        advertise: Addresses {
            peer: settings.advertised_peer_address(),
            http: settings.advertised_address(settings.http),
            resp: String::new(),
        },
        zone: settings.zone.clone(),
        region: settings.region.clone(),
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
        background_rate: settings.background_rate,
        disk_reserve: settings.disk_reserve,
        slow_threshold: settings.slow_threshold,
        traces: Traces::default(),
        freezes: FreezeDetector::default(),
    }
}

/// The object cache limit with the memory engine, which already holds all objects in memory.
const MAX_MEMORY_ENGINE_CACHE_BYTES: u64 = 32 << 20;

/// Returns the storage engine configuration, and the number of bytes left for the replicas' object cache.
fn engine(settings: &Settings) -> (Engine, u64) {
    match settings.engine {
        EngineChoice::Disk => (Engine::Disk(DiskSettings::default()), settings.cache_bytes),
        // Everything is in memory already.
        EngineChoice::Memory => {
            (Engine::Memory, settings.cache_bytes.min(MAX_MEMORY_ENGINE_CACHE_BYTES))
        }
    }
}

/// Builds the keyring from the node's secrets. A loopback-only cluster may have no secret.
fn keyring(secret: &SecretSource) -> Keyring {
    let all_secrets = secrets(secret);
    Keyring::new(&all_secrets[0], &all_secrets[1..])
}

/// Returns the current secret, which may be empty, followed by the older secrets.
fn secrets(secret: &SecretSource) -> Vec<Secret> {
    let current = secret.current.as_deref().unwrap_or_default();
    let older = secret.older.iter().map(String::as_str);
    std::iter::once(current).chain(older).map(|text| Secret::new(text.as_bytes())).collect()
}

fn http_config(
    settings: &Settings,
    secret: &SecretSource,
    tls: &Tls,
    access: &AccessControl,
) -> HttpConfig {
    HttpConfig {
        tls: tls.clone(),
        access: access.clone(),
        without_users: settings.without_users(settings.http),
        unencrypted: settings.unencrypted_addresses(),
        exposed: settings.exposed_addresses(),
        max_key_bytes: settings.max_key_bytes,
        max_object_bytes: settings.max_object_bytes,
        request_timeout: settings.request_timeout,
        admin_token: secret.current.as_deref().map(admin_token),
        is_loopback: settings.http.ip().is_loopback(),
        ..HttpConfig::default()
    }
}

/// Builds the warning that the node has created a new cluster. This may be unintended, since a mistyped
/// `--data` looks just like a first start.
fn new_cluster_warning(settings: &Settings) -> String {
    let next_address = |address: SocketAddr| {
        SocketAddr::new(address.ip(), address.port().wrapping_add(10)).to_string()
    };
    format!(
        "{} was empty, so this node started a new cluster. If it belongs to an existing one, stop \
         it, and check --data and --join. To add a node to the new cluster: `stator serve --data \
         DIR --join {} --peer {} --http {}{}`, then `stator cluster plan`",
        settings.data.display(),
        settings.peer,
        next_address(settings.peer),
        next_address(settings.http),
        settings
            .resp
            .address()
            .map_or_else(String::new, |address| format!(" --resp {}", next_address(address))),
    )
}

/// Notifies systemd, if it started this process.
fn notify_ready() {
    if let Err(error) = sd_notify::notify(false, &[sd_notify::NotifyState::Ready]) {
        tracing::warn!("can't notify systemd that the node is ready: {error}");
    }
}
