//! A test cluster of production shards, one per node, connected through the wire codec and backed by
//! in-memory disks. The clock stops once the cluster has settled, so that only requests cause work.

#[allow(dead_code, reason = "only the unit tests inject faults")]
#[path = "../driver/mod.rs"]
pub(crate) mod driver;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::bucket::{BucketFact, BucketProperties, Choices, LastChanges};
use stator_core::identity::{BootNumber, ClusterId, NodeId};
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Content, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::effect::{Effect, Effects, Input, Timer};
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, GetResponse, Operation, Precedence, PutRequest,
    PutResponse, Response,
};
use stator_core::protocol::store::Batch;
use stator_core::quorum::QuorumSettings;
use stator_core::ring::view::View;
use stator_core::ring::{Member, RegionId, Ring, Weight};
use stator_core::time::{Deadline, Instant, Now, Stamp, WallTime};
use stator_core::token::PartitionCount;
use stator_wire::proto;

use self::driver::{Driver, next_timer};

/// A bucket that keeps siblings.
pub(crate) const SIBLINGS_BUCKET: &[u8] = b"carts";
/// A Redis database, which uses last-write-wins.
pub(crate) const LWW_BUCKET: &[u8] = b"redis.0";
/// The size of each value.
pub(crate) const VALUE_BYTES: usize = 1024;
/// Enough to cache all objects of a test.
pub(crate) const CACHE_BYTES: u64 = 1 << 20;

const PARTITIONS: u32 = 16;
/// Long enough for shards to finish their startup work and build every partition's tree.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Hooks for observing the cluster. The default methods add no overhead.
pub(crate) trait Observer {
    /// Wraps each step of a shard.
    fn step(&mut self, work: impl FnOnce()) {
        work();
    }
    /// Wraps the encoding or decoding of a message.
    fn codec(&mut self, work: impl FnOnce()) {
        work();
    }
    /// Called for each message sent, with its encoded size.
    fn on_send(&mut self, _message: &ShardMessage, _bytes: usize) {}
    /// Called for each batch written to a disk.
    fn on_write(&mut self, _batch: &Batch) {}
    /// Called after each step, before its effects are executed.
    fn after_step(&mut self, _node: &Driver) {}
    fn on_timer(&mut self, _timer: Timer) {}
}

/// The cluster and its observer.
pub(crate) struct Cluster<W> {
    pub(crate) observer: W,
    nodes: BTreeMap<NodeId, Driver>,
    ring: Arc<Ring>,
    in_flight: VecDeque<(NodeId, NodeId, Bytes)>,
    /// New timers are discarded once the clock has stopped.
    is_clock_running: bool,
    now: Instant,
    effects: Effects,
    encode_buffer: BytesMut,
    request_count: u64,
    result: Option<ClientResult>,
}

impl<W: Observer> Cluster<W> {
    /// A settled cluster with `nodes` nodes and three replicas per partition.
    pub(crate) fn new(nodes: u64, observer: W) -> Self {
        Self::with_cache(CACHE_BYTES, nodes, observer)
    }

    /// Like [`Self::new`], but with an object cache of `cache_bytes` per node.
    pub(crate) fn with_cache(cache_bytes: u64, nodes: u64, observer: W) -> Self {
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId::new).collect();
        let ring = Arc::new(ring(&ids));
        let mut cluster = Self {
            observer,
            nodes: ids.iter().map(|&id| (id, node(id, &ring, cache_bytes))).collect(),
            ring,
            in_flight: VecDeque::new(),
            is_clock_running: true,
            now: Instant::default(),
            effects: Effects::new(),
            encode_buffer: BytesMut::with_capacity(64 << 10),
            request_count: 0,
            result: None,
        };
        for &id in &ids {
            cluster.step(id, Input::Started);
            for &peer in ids.iter().filter(|&&peer| peer != id) {
                cluster.step(id, Input::LinkUp(peer));
            }
        }
        cluster.advance(SETTLE_TIME);
        cluster.is_clock_running = false;
        cluster
    }

    /// Finds a key for which `node` is or isn't a replica, according to `is_replica`.
    pub(crate) fn key(
        &self,
        bucket: &[u8],
        index: usize,
        node: u64,
        is_replica: bool,
    ) -> ObjectKey {
        let bucket = BucketName::new(Bytes::copy_from_slice(bucket)).expect("a name");
        let keys = (0..).map(|suffix| format!("key-{index}-{suffix}"));
        let mut keys = keys
            .map(|key| ObjectKey::new(bucket.clone(), Key::new(Bytes::from(key)).expect("a name")));
        let has_placement = |key: &ObjectKey| {
            let partition = self.ring.partition_of(key.token());
            self.ring.owns(NodeId::new(node), partition) == is_replica
        };
        keys.find(has_placement).expect("one of many keys")
    }

    /// Runs a put through `coordinator` until the cluster is idle.
    pub(crate) fn put(
        &mut self,
        coordinator: u64,
        key: &ObjectKey,
        value: Bytes,
        context: Option<SealedContext>,
    ) -> PutResponse {
        let request = PutRequest {
            key: key.clone(),
            context,
            value: Content::Value(Value { bytes: value, metadata: Metadata::default() }).into(),
            quorum: QuorumSettings::default(),
            precedence: Precedence::Newest,
        };
        match self.request(coordinator, Operation::Put(Box::new(request))) {
            Response::Put(response) => response,
            other => panic!("a put was answered with {other:?}"),
        }
    }

    /// Runs a get through `coordinator` until the cluster is idle.
    pub(crate) fn get(
        &mut self,
        coordinator: u64,
        key: &ObjectKey,
        with_context: bool,
    ) -> GetResponse {
        let operation = Operation::Get {
            key: key.clone(),
            quorum: QuorumSettings::default(),
            with_context,
            members: None,
        };
        match self.request(coordinator, operation) {
            Response::Get(response) => *response,
            other => panic!("a get was answered with {other:?}"),
        }
    }

    fn request(&mut self, coordinator: u64, operation: Operation) -> Response {
        self.request_count += 1;
        let id = ClientRequestId(self.request_count);
        let deadline = Deadline::after(self.now, Duration::from_secs(2));
        self.step(
            NodeId::new(coordinator),
            Input::Client(ClientRequest { id, operation, deadline }),
        );
        self.settle();
        self.result.take().expect("a reply").expect("the request succeeds")
    }

    /// Runs until no message is in flight and all writes are on disk.
    fn settle(&mut self) {
        loop {
            while let Some((from, to, bytes)) = self.in_flight.pop_front() {
                let mut message = None;
                self.observer.codec(|| {
                    proto::decode_shard_frame(bytes, |decoded| message = Some(decoded))
                        .expect("it was encoded here");
                });
                let message = message.expect("the frame has a message");
                self.step(to, Input::Peer { from, message });
            }
            let first = self.nodes.iter_mut().find_map(|(&id, node)| Some((id, node.disk.sync()?)));
            let Some((id, synced)) = first else { return };
            // Use a sync count typical of several hours of load, since it affects message sizes.
            self.step(id, Input::Synced(synced, Mark { boot: BootNumber(1), syncs: 1 << 24 }));
        }
    }

    fn advance(&mut self, duration: Duration) {
        let until = self.now.after(duration);
        self.settle();
        while let Some((_, id)) = next_timer(&self.nodes).filter(|(at, _)| *at <= until) {
            let (at, timer) = self.driver(id).pop_timer();
            self.now = self.now.max(at);
            self.step(id, Input::Timer(timer));
            self.settle();
        }
        self.now = until;
    }

    fn driver(&mut self, id: NodeId) -> &mut Driver {
        self.nodes.get_mut(&id).expect("a node of the ring")
    }

    fn step(&mut self, id: NodeId, input: Input) {
        let wall = WallTime::from_millis(1_790_000_000_000 + self.now.as_micros() / 1000);
        let now = Now { instant: self.now, wall };
        let mut effects = std::mem::take(&mut self.effects);
        let node = self.nodes.get_mut(&id).expect("a node of the ring");
        self.observer.step(|| node.bare_step(now, input, &mut effects));
        self.observer.after_step(node);
        for effect in effects.drain() {
            self.execute(id, effect);
        }
        self.effects = effects;
    }

    fn execute(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } => {
                self.observer
                    .codec(|| proto::encode_shard_compact(&message, &mut self.encode_buffer));
                self.observer.on_send(&message, self.encode_buffer.len());
                self.in_flight.push_back((id, to, Bytes::copy_from_slice(&self.encode_buffer)));
                self.encode_buffer.clear();
            }
            Effect::Reply { reply, .. } => self.result = Some(reply),
            Effect::Write { ref batch, .. } => {
                self.observer.on_write(batch);
                self.driver(id).execute(effect);
            }
            Effect::SetTimer { timer, .. } => {
                self.observer.on_timer(timer);
                if self.is_clock_running {
                    self.driver(id).execute(effect);
                }
            }
            Effect::Observe(_) | Effect::Moved(_) => {}
            other => panic!("unexpected effect in a healthy cluster: {other:?}"),
        }
    }
}

/// A value that is unique for each `index`.
pub(crate) fn value(index: usize) -> Bytes {
    let mut bytes = vec![b'x'; VALUE_BYTES];
    bytes[..size_of::<usize>()].copy_from_slice(&index.to_be_bytes());
    bytes.into()
}

fn ring(ids: &[NodeId]) -> Ring {
    let member = |id: NodeId| Member {
        name: format!("n{}", id.get()),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, ids[0], member(ids[0]));
    ring.version = ring.version.next();
    ring.members = ids.iter().map(|&id| (id, member(id))).collect();
    let owners = |first: usize| ids.iter().copied().cycle().skip(first % ids.len()).take(3);
    ring.table = (0..PARTITIONS as usize).map(|first| owners(first).collect()).collect();
    ring
}

fn node(id: NodeId, ring: &Arc<Ring>, cache_bytes: u64) -> Driver {
    let bucket_fact = |name: &[u8]| {
        let name = BucketName::new(Bytes::copy_from_slice(name)).expect("a name");
        let BucketProperties { fixed, mutable } = BucketProperties::defaults(&name, 3);
        let created_at = (Stamp::default(), NodeId::new(1));
        (
            name,
            BucketFact {
                cluster_replicas: None,
                fixed,
                created_at,
                mutable,
                last_changes: LastChanges::all(created_at),
                choices: Choices::default(),
            },
        )
    };
    let buckets = Arc::new(BTreeMap::from([bucket_fact(SIBLINGS_BUCKET), bucket_fact(LWW_BUCKET)]));
    let view = View { ring: Some(Arc::clone(ring)), buckets, ..View::alone(id) };
    Driver::new(view, |config| config.cache_bytes = cache_bytes)
}
