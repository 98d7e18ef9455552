//! The full path through one in-process node with a disk store: API thread, shard, store writer, and back. A
//! put is acknowledged once it is synced.

use std::time::Duration;

use divan::Bencher;
use divan::counter::ItemsCount;
use stator_core::membership::facts::Addresses;
use stator_core::object::{BucketName, Content, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{Operation, Precedence, PutRequest};
use stator_core::quorum::QuorumSettings;
use stator_core::ring::Weight;
use stator_core::token::PartitionCount;
use stator_node::{
    BytesPerSecond, DiskReserve, Engine, FoundingMode, HintLimits, Node, NodeConfig, NodeHandle,
    Readiness,
};
use stator_store::DiskSettings;
use stator_wire::secret::{Keyring, Secret};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::cluster::{LWW_BUCKET, value};

const TIMEOUT: Duration = Duration::from_secs(10);
const OBJECTS: usize = 10_000;
/// A single client, and enough clients for the store writer to batch their puts.
const CONCURRENCY: [usize; 2] = [1, 64];

fn config(dir: &TempDir) -> NodeConfig {
    NodeConfig {
        name: "n1".to_owned(),
        data_dir: dir.path().to_owned(),
        founding: FoundingMode::IfEmpty,
        join: Vec::new(),
        peer_listen: "127.0.0.1:0".parse().expect("an address"),
        advertise: Addresses {
            peer: "127.0.0.1:0".to_owned(),
            http: "127.0.0.1:0".to_owned(),
            resp: String::new(),
        },
        zone: "z1".to_owned(),
        weight: Weight::DEFAULT,
        partitions: PartitionCount::new(64).expect("a power of two"),
        replicas: 3,
        strong_databases: false,
        keyring: Keyring::new(&Secret::new(&b"secret"[..]), &[]),
        shards: 1,
        engine: Engine::Disk(DiskSettings::default()),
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

/// A running node and its runtime.
struct BenchNode {
    runtime: Runtime,
    handle: NodeHandle,
    next_key: usize,
    // Must be dropped before its directory.
    node: Option<Node>,
    _dir: TempDir,
}

impl BenchNode {
    fn new() -> Self {
        let runtime = Runtime::new().expect("threads");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let node = runtime.block_on(Node::start(config(&dir))).expect("it starts");
        let handle = node.handle();
        while handle.readiness() != Readiness::Ready {
            std::thread::sleep(Duration::from_millis(10));
        }
        Self { runtime, handle, next_key: 0, node: Some(node), _dir: dir }
    }

    fn populated() -> Self {
        let mut node = Self::new();
        for _ in 0..OBJECTS / 100 {
            node.run_requests(100, put);
        }
        node.next_key = 0;
        node
    }

    /// Sends `concurrency` requests at once and waits for all responses.
    fn run_requests(
        &mut self,
        concurrency: usize,
        make_operation: fn(ObjectKey, usize) -> Operation,
    ) {
        let first = self.next_key;
        self.next_key = (self.next_key + concurrency) % OBJECTS;
        let request = |number: usize| {
            let handle = self.handle.clone();
            let operation = make_operation(key(number % OBJECTS), number);
            self.runtime.spawn(async move { handle.request(operation, TIMEOUT).await })
        };
        let clients: Vec<_> = (first..first + concurrency).map(request).collect();
        self.runtime.block_on(async {
            for client in clients {
                client.await.expect("no panic").expect("the request succeeds");
            }
        });
    }
}

impl Drop for BenchNode {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            self.runtime.block_on(node.stop());
        }
    }
}

fn key(number: usize) -> ObjectKey {
    let bucket = BucketName::new(LWW_BUCKET.into()).expect("a name");
    ObjectKey::new(bucket, Key::new(format!("key-{number}").into()).expect("a name"))
}

fn put(key: ObjectKey, number: usize) -> Operation {
    Operation::Put(Box::new(PutRequest {
        key,
        context: None,
        value: Content::Value(Value { bytes: value(number), metadata: Metadata::default() }).into(),
        quorum: QuorumSettings::default(),
        precedence: Precedence::Newest,
    }))
}

fn get(key: ObjectKey, _: usize) -> Operation {
    Operation::Get { key, quorum: QuorumSettings::default(), with_context: true, members: None }
}

#[divan::bench(args = CONCURRENCY)]
fn puts(bencher: Bencher<'_, '_>, concurrency: usize) {
    let mut node = BenchNode::populated();
    bencher
        .counter(ItemsCount::new(concurrency))
        .bench_local(|| node.run_requests(concurrency, put));
}

#[divan::bench(args = CONCURRENCY)]
fn gets(bencher: Bencher<'_, '_>, concurrency: usize) {
    let mut node = BenchNode::populated();
    bencher
        .counter(ItemsCount::new(concurrency))
        .bench_local(|| node.run_requests(concurrency, get));
}
