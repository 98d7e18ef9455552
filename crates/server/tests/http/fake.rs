//! A fake node that records requests and returns scripted responses.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::access::Denied;
use stator_core::admission::Origin;
use stator_core::identity::{ActorId, ClusterId, NodeId};
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, AdminResult, ClusterStatus,
};
use stator_core::object::context::MemberSources;
use stator_core::object::context::{Context, ContextError, SealedContext};
use stator_core::object::{
    BucketName, ConflictRule, Content, Key, Metadata, ObjectDigest, ObjectKey, ObjectState,
    Sibling, Value,
};
use stator_core::protocol::query::{self, Query, QueryResponse};
use stator_core::protocol::request::{
    ClientResult, GetResponse, ListPage, Operation, PutResponse, ReplicaCounts, RequestError,
    Response,
};
use stator_core::protocol::status::{NodeStatus, OwnCopy};
use stator_core::protocol::stored::PartialUsage;
use stator_core::ring::view::View;
use stator_core::ring::{Member, RegionId, Ring, Weight};
use stator_core::time::{Stamp, WallTime};
use stator_core::token::PartitionCount;
use stator_core::version::Dot;
use stator_db::KeyLock;
use stator_node::{NodeStats, PubSub, Readiness, ServiceLevel, Subscribers, TopKeys};
use stator_server::backend::{Backend, BackendFuture, NodeInfo, OperationFuture};
use tokio::runtime::Handle;

use crate::gate::Gate;

pub(crate) const ME: NodeId = NodeId::new(0xa1);

type Handler<Q, A> = Mutex<Box<dyn FnMut(&Q) -> A + Send>>;

pub(crate) struct Fake {
    pub(crate) gate: Gate,
    /// The runtime of the node's shard.
    pub(crate) runtime: OnceLock<Handle>,
    operations: Mutex<Vec<(Operation, Duration)>>,
    admin_requests: Mutex<Vec<AdminRequest>>,
    handler: Handler<Operation, ClientResult>,
    admin_handler: Handler<AdminRequest, AdminResult>,
    view: Mutex<View>,
    readiness: Mutex<Readiness>,
    status: Mutex<NodeStatus>,
    top: Mutex<TopKeys>,
    top_requests: Mutex<Vec<usize>>,
    own_copy: Mutex<Option<OwnCopy>>,
    stored: Mutex<PartialUsage>,
}

impl Fake {
    /// Creates the only member of a four-partition ring. It acknowledges every write and stores nothing.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            gate: Gate::open(),
            operations: Mutex::default(),
            runtime: OnceLock::new(),
            admin_requests: Mutex::default(),
            handler: Mutex::new(Box::new(|operation| Ok(default_response(operation)))),
            admin_handler: Mutex::new(Box::new(|_| Err(AdminError::Busy))),
            view: Mutex::new(view()),
            readiness: Mutex::new(Readiness::Ready),
            status: Mutex::default(),
            top: Mutex::default(),
            top_requests: Mutex::default(),
            own_copy: Mutex::default(),
            stored: Mutex::default(),
        })
    }

    pub(crate) fn with_handler(
        handler: impl FnMut(&Operation) -> ClientResult + Send + 'static,
    ) -> Arc<Self> {
        let fake = Self::new();
        fake.set_handler(handler);
        fake
    }

    pub(crate) fn refusing(error: RequestError) -> Arc<Self> {
        Self::with_handler(move |_| Err(error.clone()))
    }

    pub(crate) fn with_state(state: ObjectState) -> Arc<Self> {
        Self::with_handler(move |_| Ok(Response::Get(Box::new(get_response(state.clone())))))
    }

    pub(crate) fn with_admin_handler(
        handler: impl FnMut(&AdminRequest) -> AdminResult + Send + 'static,
    ) -> Arc<Self> {
        let fake = Self::new();
        *fake.admin_handler.lock() = Box::new(handler);
        fake
    }

    /// Makes requests that match `should_block` wait at the gate.
    pub(crate) fn gated(self: Arc<Self>, should_block: fn(&Operation) -> bool) -> Arc<Self> {
        self.gate.close_for(should_block);
        self
    }

    pub(crate) fn set_handler(
        &self,
        handler: impl FnMut(&Operation) -> ClientResult + Send + 'static,
    ) {
        *self.handler.lock() = Box::new(handler);
    }

    pub(crate) fn set_view(&self, change: impl FnOnce(&mut View)) {
        change(&mut self.view.lock());
    }

    pub(crate) fn set_readiness(&self, readiness: Readiness) {
        *self.readiness.lock() = readiness;
    }

    pub(crate) fn set_status(&self, status: NodeStatus) {
        *self.status.lock() = status;
    }

    pub(crate) fn set_top(&self, top: TopKeys) {
        *self.top.lock() = top;
    }

    /// The `limit` argument of each `top_keys` call so far.
    pub(crate) fn top_requests(&self) -> Vec<usize> {
        self.top_requests.lock().clone()
    }

    /// The operations received so far.
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().iter().map(|(operation, _)| operation.clone()).collect()
    }

    /// The timeouts of the operations received so far.
    pub(crate) fn timeouts(&self) -> Vec<Duration> {
        self.operations.lock().iter().map(|(_, timeout)| *timeout).collect()
    }

    /// The admin requests received so far, except for `Status`, which the API polls every second.
    pub(crate) fn admin_requests(&self) -> Vec<AdminRequest> {
        let requests = self.admin_requests.lock();
        requests.iter().filter(|request| **request != AdminRequest::Status).cloned().collect()
    }

    /// Sets the response to `Query::Stored`.
    pub(crate) fn set_stored(&self, stored: PartialUsage) {
        *self.stored.lock() = stored;
    }

    /// Sets the local copy that the node returns for every key.
    pub(crate) fn set_own_copy(&self, copy: OwnCopy) {
        *self.own_copy.lock() = Some(copy);
    }
}

impl NodeInfo for Fake {
    fn me(&self) -> NodeId {
        ME
    }

    fn name(&self) -> &'static str {
        "n1"
    }

    fn view(&self) -> Arc<View> {
        Arc::new(self.view.lock().clone())
    }

    fn is_restricted(&self) -> bool {
        self.view.lock().access.is_restricted()
    }

    fn has_left(&self) -> bool {
        self.view.lock().has_left()
    }

    fn readiness(&self) -> Readiness {
        self.readiness.lock().clone()
    }

    fn service_level(&self) -> ServiceLevel {
        ServiceLevel::Full
    }

    fn silent_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn stats(&self) -> NodeStats {
        NodeStats::default()
    }

    fn runtime(&self) -> Option<Handle> {
        self.runtime.get().cloned()
    }

    fn has_seen(
        &self,
        _key: &ObjectKey,
        current: Option<&SealedContext>,
        required: &SealedContext,
    ) -> Result<bool, ContextError> {
        if required.to_bytes().is_empty() {
            return Err(ContextError::Malformed);
        }
        Ok(current == Some(required))
    }
}

impl Backend for Fake {
    fn request(
        &self,
        _origin: Origin,
        operation: Operation,
        timeout: Duration,
    ) -> OperationFuture<'_> {
        OperationFuture::Right(Box::pin(async move {
            self.gate.enter(&operation).await;
            let response = self.handler.lock()(&operation);
            self.operations.lock().push((operation, timeout));
            self.gate.leave();
            response
        }))
    }

    fn lock(&self, _key: ObjectKey) -> BackendFuture<'_, KeyLock> {
        Box::pin(std::future::ready(Box::new(()) as KeyLock))
    }

    fn admin(&self, request: AdminRequest, _timeout: Duration) -> BackendFuture<'_, AdminResult> {
        let response = self.admin_handler.lock()(&request);
        self.admin_requests.lock().push(request);
        Box::pin(std::future::ready(response))
    }

    fn admit_bucket(&self, _bucket: &BucketName) -> Result<(), Denied> {
        Ok(())
    }

    fn query(&self, query: Query) -> BackendFuture<'_, query::QueryResponses> {
        let single = query::QueryResponses::single;
        let responses = match query {
            Query::Status => {
                // The first shard reports everything.
                let NodeStatus { shards, silent_shards, total } = self.status.lock().clone();
                let mut received = vec![QueryResponse::Status(Box::new(total))];
                received
                    .resize((shards - silent_shards).into(), QueryResponse::Status(Box::default()));
                query::QueryResponses { expected: shards, received }
            }
            Query::Stored { excluded } if excluded.contains(&ME) => single(None),
            Query::Stored { .. } => single(Some(QueryResponse::Stored(self.stored.lock().clone()))),
            Query::OwnCopy(_) => {
                single(Some(QueryResponse::OwnCopy(self.own_copy.lock().clone().map(Box::new))))
            }
            Query::AcknowledgeLoss => {
                let partitions = std::mem::take(&mut self.status.lock().total.lost_partitions);
                single(Some(QueryResponse::AcknowledgeLoss(partitions)))
            }
            Query::PauseCollection => single(Some(QueryResponse::PauseCollection)),
            Query::Activity => single(Some(QueryResponse::Activity(Box::default()))),
            Query::Copy(_) | Query::RaiseRounds(_) => single(None),
        };
        Box::pin(std::future::ready(responses))
    }

    fn top_keys(&self, limit: usize) -> TopKeys {
        self.top_requests.lock().push(limit);
        self.top.lock().clone()
    }

    fn record_backup(&self) -> BackendFuture<'_, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn start_pubsub(&self, _subscribers: Arc<dyn Subscribers>) -> Option<io::Result<PubSub>> {
        None
    }
}

fn view() -> View {
    View { ring: Some(Arc::new(ring())), ..View::alone(ME) }
}

pub(crate) fn member(name: &str) -> Member {
    Member {
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    }
}

pub(crate) fn ring() -> Ring {
    let partitions = PartitionCount::new(4).expect("a power of two");
    Ring::bootstrap(ClusterId::new(7), partitions, 3, ME, member("n1"))
}

pub(crate) fn sealed() -> SealedContext {
    SealedContext::new(Bytes::from_static(b"\xff\xfecontext"))
}

/// [`sealed`] as clients see it.
pub(crate) const SEALED: &str = "__5jb250ZXh0";

pub(crate) fn default_response(operation: &Operation) -> Response {
    let counts = ReplicaCounts {
        primaries: 2,
        fallbacks: 1,
        durable: 3,
        configured: 3,
        existing: 3,
        regions: 0,
    };
    match operation {
        Operation::Get { .. } => Response::Get(Box::new(GetResponse {
            state: ObjectState::default(),
            context: None,
            digest: ObjectDigest::new([0; 16]),
            replicas: ReplicaCounts { durable: 0, ..counts },
            round: stator_core::protocol::collect::CollectRound(0),
            generation: None,
            members: None,
            member_sources: MemberSources::default(),
        })),
        Operation::Keys(_) => Response::Keys(Box::default()),
        Operation::Changes(_) => Response::Changes(Box::default()),
        Operation::List(_) => Response::List(ListPage::default()),
        _ => Response::Put(PutResponse {
            context: sealed(),
            replicas: counts,
            versions: None,
            row: None,
            receipt: None,
        }),
    }
}

/// A get response with `state`.
pub(crate) fn get_response(state: ObjectState) -> GetResponse {
    GetResponse {
        context: (!state.is_unwritten()).then(sealed),
        state,
        digest: ObjectDigest::new([0xd1; 16]),
        replicas: ReplicaCounts {
            primaries: 2,
            configured: 3,
            existing: 3,
            ..ReplicaCounts::default()
        },
        round: stator_core::protocol::collect::CollectRound(0),
        generation: None,
        members: None,
        member_sources: MemberSources::default(),
    }
}

/// The timestamp of all test versions: Sun, 06 Nov 1994 08:49:37 GMT.
pub(crate) const WRITTEN_AT: WallTime = WallTime::from_millis(784_111_777_000);

pub(crate) fn value(bytes: &[u8]) -> Content {
    let metadata = Metadata { content_type: "text/x-cart".into(), ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::copy_from_slice(bytes), metadata })
}

/// A value that expired long ago.
pub(crate) fn expired(bytes: &[u8]) -> Content {
    let metadata = Metadata { expires_at: Some(WRITTEN_AT), ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::copy_from_slice(bytes), metadata })
}

/// Builds an object state that holds `versions` as siblings.
pub(crate) fn state(versions: impl IntoIterator<Item = Content>) -> ObjectState {
    let mut state = ObjectState::default();
    for (counter, content) in (1..).zip(versions) {
        let dot = Dot { actor: ActorId::new(5), counter };
        let sibling = Sibling::new(dot, Stamp::at(WRITTEN_AT), content);
        state.write(ConflictRule::Siblings, &Context::default(), sibling);
    }
    state
}

pub(crate) fn key(bucket: &str, key: &[u8]) -> ObjectKey {
    let bucket = BucketName::new(Bytes::copy_from_slice(bucket.as_bytes())).expect("a bucket");
    ObjectKey::new(bucket, Key::new(Bytes::copy_from_slice(key)).expect("a key"))
}

pub(crate) fn status(members: Vec<stator_core::membership::admin::MemberStatus>) -> AdminResponse {
    AdminResponse::Status(ClusterStatus { ring: Some(Arc::new(ring())), members, change: None })
}
