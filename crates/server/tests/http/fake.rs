//! A node that records what it is asked and answers what the test says.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use stator_core::identity::{ActorId, ClusterId, NodeId};
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, AdminResult, ClusterStatus,
};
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
use stator_core::ring::{Member, Ring, Weight};
use stator_core::time::{Stamp, WallTime};
use stator_core::token::PartitionCount;
use stator_core::version::Dot;
use stator_node::{Readiness, TopKeys};
use stator_server::backend::{Backend, OperationReply, Reply};

use crate::gate::Gate;

pub(crate) const ME: NodeId = NodeId::new(0xa1);

type Answers<Q, A> = Mutex<Box<dyn FnMut(&Q) -> A + Send>>;

pub(crate) struct Fake {
    pub(crate) gate: Gate,
    operations: Mutex<Vec<(Operation, Duration)>>,
    orders: Mutex<Vec<AdminRequest>>,
    answers: Answers<Operation, ClientResult>,
    admin_answers: Answers<AdminRequest, AdminResult>,
    view: Mutex<View>,
    readiness: Mutex<Readiness>,
    condition: Mutex<NodeStatus>,
    top: Mutex<TopKeys>,
    asked_top: Mutex<Vec<usize>>,
    own_copy: Mutex<Option<OwnCopy>>,
    stored: Mutex<PartialUsage>,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Fake {
    /// A member of a ring of its own with four partitions, which acknowledges every write and has
    /// no object.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            gate: Gate::open(),
            operations: Mutex::default(),
            orders: Mutex::default(),
            answers: Mutex::new(Box::new(|operation| Ok(acknowledged(operation)))),
            admin_answers: Mutex::new(Box::new(|_| Err(AdminError::Busy))),
            view: Mutex::new(view()),
            readiness: Mutex::new(Readiness::Ready),
            condition: Mutex::default(),
            top: Mutex::default(),
            asked_top: Mutex::default(),
            own_copy: Mutex::default(),
            stored: Mutex::default(),
        })
    }

    pub(crate) fn answering(
        answers: impl FnMut(&Operation) -> ClientResult + Send + 'static,
    ) -> Arc<Self> {
        let fake = Self::new();
        fake.set_answers(answers);
        fake
    }

    pub(crate) fn refusing(error: RequestError) -> Arc<Self> {
        Self::answering(move |_| Err(error.clone()))
    }

    pub(crate) fn having(state: ObjectState) -> Arc<Self> {
        Self::answering(move |_| Ok(Response::Get(Box::new(found(state.clone())))))
    }

    pub(crate) fn administered(
        answers: impl FnMut(&AdminRequest) -> AdminResult + Send + 'static,
    ) -> Arc<Self> {
        let fake = Self::new();
        *lock(&fake.admin_answers) = Box::new(answers);
        fake
    }

    /// The same node, whose gate lets requests wait for which this holds.
    pub(crate) fn gated(self: Arc<Self>, waits: fn(&Operation) -> bool) -> Arc<Self> {
        self.gate.close_for(waits);
        self
    }

    pub(crate) fn set_answers(
        &self,
        answers: impl FnMut(&Operation) -> ClientResult + Send + 'static,
    ) {
        *lock(&self.answers) = Box::new(answers);
    }

    pub(crate) fn set_view(&self, change: impl FnOnce(&mut View)) {
        change(&mut lock(&self.view));
    }

    pub(crate) fn set_readiness(&self, readiness: Readiness) {
        *lock(&self.readiness) = readiness;
    }

    pub(crate) fn set_condition(&self, condition: NodeStatus) {
        *lock(&self.condition) = condition;
    }

    pub(crate) fn set_top(&self, top: TopKeys) {
        *lock(&self.top) = top;
    }

    /// How many of the busiest keys were asked for so far.
    pub(crate) fn asked_top(&self) -> Vec<usize> {
        lock(&self.asked_top).clone()
    }

    /// What shards were asked so far.
    pub(crate) fn operations(&self) -> Vec<Operation> {
        lock(&self.operations).iter().map(|(operation, _)| operation.clone()).collect()
    }

    /// How long the answers may take that were asked for so far.
    pub(crate) fn timeouts(&self) -> Vec<Duration> {
        lock(&self.operations).iter().map(|(_, timeout)| *timeout).collect()
    }

    /// What membership was asked so far; but for how it is, which the API itself looks at every
    /// second.
    pub(crate) fn orders(&self) -> Vec<AdminRequest> {
        let asked = lock(&self.orders);
        asked.iter().filter(|request| **request != AdminRequest::Status).cloned().collect()
    }

    /// What the node counts.
    pub(crate) fn set_stored(&self, stored: PartialUsage) {
        *lock(&self.stored) = stored;
    }

    /// What the node itself has of any object.
    pub(crate) fn set_own_copy(&self, copy: OwnCopy) {
        *lock(&self.own_copy) = Some(copy);
    }
}

impl Backend for Fake {
    fn request(&self, operation: Operation, timeout: Duration) -> OperationReply<'_> {
        OperationReply::Right(Box::pin(async move {
            self.gate.enter(&operation).await;
            let answer = lock(&self.answers)(&operation);
            lock(&self.operations).push((operation, timeout));
            self.gate.leave();
            answer
        }))
    }

    fn has_seen(
        &self,
        _key: &ObjectKey,
        found: Option<&SealedContext>,
        wanted: &SealedContext,
    ) -> Result<bool, ContextError> {
        if wanted.to_bytes().is_empty() {
            return Err(ContextError::Malformed);
        }
        Ok(found == Some(wanted))
    }

    fn admin(&self, request: AdminRequest, _timeout: Duration) -> Reply<'_, AdminResult> {
        let answer = lock(&self.admin_answers)(&request);
        lock(&self.orders).push(request);
        Box::pin(std::future::ready(answer))
    }

    fn query(&self, query: Query) -> Reply<'_, query::QueryResponses> {
        let one = query::QueryResponses::single;
        let answers = match query {
            Query::Status => {
                // The first shard reports everything.
                let NodeStatus { shards, silent_shards, total: whole } =
                    lock(&self.condition).clone();
                let mut received = vec![QueryResponse::Status(Box::new(whole))];
                received
                    .resize((shards - silent_shards).into(), QueryResponse::Status(Box::default()));
                query::QueryResponses { expected: shards, received }
            }
            Query::Stored { excluded: without } if without.contains(&ME) => one(None),
            Query::Stored { .. } => one(Some(QueryResponse::Stored(lock(&self.stored).clone()))),
            Query::OwnCopy(_) => {
                one(Some(QueryResponse::OwnCopy(lock(&self.own_copy).clone().map(Box::new))))
            }
            Query::Copy(_) | Query::RaiseRounds(_) => one(None),
        };
        Box::pin(std::future::ready(answers))
    }

    fn top(&self, most: usize) -> TopKeys {
        lock(&self.asked_top).push(most);
        lock(&self.top).clone()
    }

    fn view(&self) -> Arc<View> {
        Arc::new(lock(&self.view).clone())
    }

    fn readiness(&self) -> Readiness {
        lock(&self.readiness).clone()
    }

    fn me(&self) -> NodeId {
        ME
    }

    fn name(&self) -> &'static str {
        "n1"
    }
}

fn view() -> View {
    View { ring: Some(Arc::new(ring())), ..View::alone(ME) }
}

pub(crate) fn member(name: &str) -> Member {
    Member { name: name.to_owned(), zone: "z".to_owned(), weight: Weight::DEFAULT }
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

pub(crate) fn acknowledged(operation: &Operation) -> Response {
    let answered =
        ReplicaCounts { primaries: 2, fallbacks: 1, durable: 3, configured: 3, existing: 3 };
    match operation {
        Operation::Get { .. } => Response::Get(Box::new(GetResponse {
            state: ObjectState::default(),
            context: None,
            digest: ObjectDigest::new([0; 16]),
            replicas: ReplicaCounts { durable: 0, ..answered },
            round: stator_core::protocol::collect::CollectRound(0),
            generation: None,
        })),
        Operation::Keys(_) => Response::Keys(Box::default()),
        Operation::Changes(_) => Response::Changes(Box::default()),
        Operation::List(_) => Response::List(ListPage::default()),
        _ => Response::Put(PutResponse {
            context: sealed(),
            replicas: answered,
            versions: None,
            row: None,
        }),
    }
}

/// A get's answer that found this state.
pub(crate) fn found(state: ObjectState) -> GetResponse {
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
    }
}

/// When the versions of these tests were written: Sun, 06 Nov 1994 08:49:37 GMT.
pub(crate) const WRITTEN: WallTime = WallTime::from_millis(784_111_777_000);

pub(crate) fn value(bytes: &[u8]) -> Content {
    let metadata = Metadata { content_type: "text/x-cart".into(), ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::copy_from_slice(bytes), metadata })
}

/// A value that expired long ago.
pub(crate) fn expired(bytes: &[u8]) -> Content {
    let metadata = Metadata { expires_at: Some(WRITTEN), ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::copy_from_slice(bytes), metadata })
}

/// A state of concurrent versions.
pub(crate) fn state(versions: impl IntoIterator<Item = Content>) -> ObjectState {
    let mut state = ObjectState::default();
    for (counter, content) in (1..).zip(versions) {
        let dot = Dot { actor: ActorId::new(5), counter };
        let sibling = Sibling { dot, stamp: Stamp::at(WRITTEN), content };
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
