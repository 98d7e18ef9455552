//! Shared test helpers: node configs, a small client, and polling for a condition.

use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::membership::facts::Addresses;
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Content, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{
    GetResponse, Operation, Precedence, PutRequest, PutResponse, RequestError, Response,
};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::{Plan, Weight};
use stator_core::token::PartitionCount;
use stator_node::{
    BytesPerSecond, DiskReserve, Engine, FoundingMode, HintLimits, Node, NodeConfig, NodeHandle,
    Readiness,
};
use stator_store::DiskSettings;
use stator_wire::secret::{Keyring, Secret};
use tempfile::TempDir;

/// The maximum time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a request may take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Configures an in-memory node that founds a cluster if its directory is empty.
pub(crate) fn config(name: &str, data_dir: &Path) -> NodeConfig {
    let host = |port: &str| format!("127.0.0.1:{port}");
    NodeConfig {
        name: name.to_owned(),
        data_dir: data_dir.to_owned(),
        founding: FoundingMode::IfEmpty,
        join: Vec::new(),
        peer_listen: "127.0.0.1:0".parse().expect("an address"),
        advertise: Addresses { peer: host("0"), http: host("7411"), resp: String::new() },
        zone: "z1".to_owned(),
        weight: Weight::DEFAULT,
        partitions: PartitionCount::new(16).expect("a power of two"),
        replicas: 3,
        strong_databases: false,
        keyring: keyring(b"secret"),
        shards: 2,
        engine: Engine::Memory,
        max_requests: 1000,
        max_buckets: 10_000,
        hint_limits: HintLimits::default(),
        cache_bytes: 32 << 20,
        scrub_interval: Duration::from_hours(1),
        change_retention: Duration::from_hours(1),
        background_rate: BytesPerSecond::DEFAULT_CEILING,
        disk_reserve: DiskReserve::Bytes(0),
        slow_threshold: None,
        traces: stator_node::Traces::default(),
        freezes: stator_node::FreezeDetector::default(),
        region: None,
    }
}

/// Like [`config`], but with a disk engine.
pub(crate) fn disk_config(name: &str, data_dir: &Path) -> NodeConfig {
    NodeConfig { engine: Engine::Disk(DiskSettings::default()), ..config(name, data_dir) }
}

pub(crate) fn join_config(name: &str, data_dir: &Path, seed: &Node) -> NodeConfig {
    let join = vec![seed.peer_address().to_string()];
    NodeConfig { founding: FoundingMode::Never, join, ..config(name, data_dir) }
}

pub(crate) fn keyring(secret: &[u8]) -> Keyring {
    Keyring::new(&Secret::new(secret), &[])
}

pub(crate) async fn start(config: NodeConfig) -> Node {
    Node::start(config).await.expect("the node starts")
}

/// Starts a node and waits until it is ready.
pub(crate) async fn start_ready(config: NodeConfig) -> Node {
    let node = start(config).await;
    wait_until_ready(&node.handle()).await;
    node
}

pub(crate) async fn wait_until_ready(handle: &NodeHandle) {
    wait_until("the node is ready", async || {
        (handle.readiness() == Readiness::Ready).then_some(())
    })
    .await;
}

/// Waits until this many changes are staged.
pub(crate) async fn wait_for_plan(node: &NodeHandle, changes: usize) -> Plan {
    wait_until("the changes are staged", async || {
        match node.admin(AdminRequest::Plan, TIMEOUT).await {
            Ok(AdminResponse::Plan(plan)) if plan.changes.len() == changes => Some(plan),
            Ok(AdminResponse::Plan(_)) => None,
            other => panic!("{other:?}"),
        }
    })
    .await
}

/// Waits for `changes` staged changes, commits them, and waits until all nodes are ready with the new ring.
pub(crate) async fn commit(nodes: &[Node], changes: usize) {
    let first_node = nodes[0].handle();
    let version = wait_for_plan(&first_node, changes).await.version();
    let result =
        first_node.admin(AdminRequest::Commit { version, give_up: BTreeSet::new() }, TIMEOUT).await;
    assert!(
        matches!(result, Ok(AdminResponse::Committed(ref ring)) if ring.version == version),
        "{result:?}"
    );
    for handle in nodes.iter().map(Node::handle) {
        wait_until("the ring is known", async || {
            let view = handle.view();
            let is_settled =
                view.transition.as_ref().is_none_or(|transition| transition.is_marked_settled());
            (view.ring.as_ref()?.version == version && is_settled).then_some(())
        })
        .await;
        wait_until_ready(&handle).await;
    }
}

/// Waits until a write through `handle` reaches `nodes` replicas. The node may have to connect to them first.
pub(crate) async fn wait_for_replicas(handle: &NodeHandle, nodes: u8) {
    wait_until("writes reach all nodes", async || {
        put_with(handle, "probe", b"x", None, w(nodes)).await.ok()
    })
    .await;
}

/// Calls `poll` until it returns `Some`. Panics on timeout.
pub(crate) async fn wait_until<T, F: Future<Output = Option<T>>>(
    description: &str,
    mut poll: impl FnMut() -> F,
) -> T {
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = poll().await {
            return value;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?}: {description}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn key(name: &str) -> ObjectKey {
    let bucket = BucketName::new(Bytes::from_static(b"carts")).expect("a name");
    ObjectKey::new(bucket, Key::new(Bytes::copy_from_slice(name.as_bytes())).expect("a name"))
}

/// Returns quorum options with `w` set to `count`.
pub(crate) fn w(count: u8) -> QuorumSettings {
    QuorumSettings { w: Some(Level::Count(count)), ..QuorumSettings::default() }
}

pub(crate) async fn put(
    node: &NodeHandle,
    name: &str,
    value: &[u8],
) -> Result<PutResponse, RequestError> {
    put_with(node, name, value, None, QuorumSettings::default()).await
}

pub(crate) async fn put_with(
    node: &NodeHandle,
    name: &str,
    value: &[u8],
    context: Option<SealedContext>,
    quorum: QuorumSettings,
) -> Result<PutResponse, RequestError> {
    let (bytes, metadata) = (Bytes::copy_from_slice(value), Metadata::default());
    let value = Content::Value(Value { bytes, metadata });
    let request = PutRequest {
        key: key(name),
        context,
        value: value.into(),
        quorum,
        precedence: Precedence::Newest,
    };
    match node.request(Operation::Put(Box::new(request)), TIMEOUT).await? {
        Response::Put(reply) => Ok(reply),
        other => panic!("a put was answered with {other:?}"),
    }
}

pub(crate) async fn get(node: &NodeHandle, name: &str) -> Result<GetResponse, RequestError> {
    let operation = Operation::Get {
        key: key(name),
        quorum: QuorumSettings::default(),
        with_context: true,
        members: None,
    };
    match node.request(operation, TIMEOUT).await? {
        Response::Get(reply) => Ok(*reply),
        other => panic!("a get was answered with {other:?}"),
    }
}

/// Returns the sorted values of all siblings of an object.
pub(crate) async fn values(node: &NodeHandle, name: &str) -> Vec<Vec<u8>> {
    let reply = get(node, name).await.expect("the get is answered");
    let mut values: Vec<Vec<u8>> = reply
        .state
        .siblings()
        .iter()
        .filter_map(|sibling| match &sibling.content {
            Content::Value(value) => Some(value.bytes.to_vec()),
            Content::Tombstone => None,
        })
        .collect();
    values.sort();
    values
}
