//! The interface between the APIs and their node. It is a trait so that tests can drive an API without a
//! cluster.

mod node;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use stator_core::access::Denied;
use stator_core::admission::{Class, Origin, UserId};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResult};
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponses};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::protocol::status::NodeStatus;
use stator_core::ring::view::View;
use stator_db::KeyLock;
use stator_node::{
    NodeStats, PubSub, Readiness, ResponseFuture, ServiceLevel, Subscribers, TopKeys,
};
use tokio::runtime::Handle;

/// The default timeout for data requests.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// A boxed future returned by a backend.
pub type BackendFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The future of an operation's result. With a real node, it needs no allocation.
pub type OperationFuture<'a> = Either<ResponseFuture<'a>, BackendFuture<'a, ClientResult>>;

/// The origin of the operations that no client request has to be admitted for. They are never shed.
pub(crate) const BACKGROUND: Origin = Origin { user: UserId(0), class: Class::Continuation };

/// The facts about a node. They are the same for all clients, so each route checks who may see them.
pub trait NodeInfo: Send + Sync + 'static {
    fn me(&self) -> NodeId;

    fn name(&self) -> &str;

    /// The node's current view of the cluster.
    fn view(&self) -> Arc<View>;

    /// Whether the cluster has users or limits.
    fn is_restricted(&self) -> bool;

    /// Whether the node has a ring, but is no member of it.
    fn has_left(&self) -> bool;

    fn readiness(&self) -> Readiness;

    fn service_level(&self) -> ServiceLevel;

    /// The members that have stopped responding to requests.
    fn silent_peers(&self) -> Vec<NodeId>;

    fn stats(&self) -> NodeStats;

    /// The preferred runtime for the next connection, or `None` if any will do.
    fn runtime(&self) -> Option<Handle>;

    /// Whether the object's `current` context covers everything that `required` covers.
    fn has_seen(
        &self,
        key: &ObjectKey,
        current: Option<&SealedContext>,
        required: &SealedContext,
    ) -> Result<bool, ContextError>;
}

/// A node as its APIs see it. It checks no permissions.
///
/// Dropping a returned future only stops waiting: a write that was sent still proceeds.
pub trait Backend: NodeInfo {
    /// Sends an operation to its key's shard, which responds within `timeout`. `origin` decides how the operation
    /// waits for its turn.
    fn request(
        &self,
        origin: Origin,
        operation: Operation,
        timeout: Duration,
    ) -> OperationFuture<'_>;

    /// Locks `key` against this node's other clients, waiting if necessary.
    fn lock(&self, key: ObjectKey) -> BackendFuture<'_, KeyLock>;

    /// Sends an admin request to membership, which responds within `timeout`.
    fn admin(&self, request: AdminRequest, timeout: Duration) -> BackendFuture<'_, AdminResult>;

    /// Checks that a bucket exists, or that creating it would not exceed the bucket limit.
    fn admit_bucket(&self, bucket: &BucketName) -> Result<(), Denied>;

    /// Queries the node's own shards. Shards that miss the query's timeout are omitted from the result.
    fn query(&self, query: Query) -> BackendFuture<'_, QueryResponses>;

    /// Returns up to `limit` of the busiest keys by each measure. Empty if keys are not tracked.
    fn top_keys(&self, limit: usize) -> TopKeys;

    /// Durably records that a backup has just completed.
    fn record_backup(&self) -> BackendFuture<'_, io::Result<()>>;

    /// Starts exchanging pub/sub messages with other nodes. Returns `None` if this backend can't have peers.
    fn start_pubsub(&self, subscribers: Arc<dyn Subscribers>) -> Option<io::Result<PubSub>>;
}

impl dyn Backend {
    /// Queries the status of the node's shards.
    pub(crate) async fn inspect(&self) -> NodeStatus {
        self.query(Query::Status).await.into_status()
    }
}
