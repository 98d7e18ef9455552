//! What the APIs need from their node, as a trait, so that tests can drive an API without a cluster.

mod node;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use stator_core::access::Denied;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResult};
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponses};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::protocol::status::NodeStatus;
use stator_core::ring::view::View;
use stator_db::KeyLock;
use stator_node::{NodeStats, PubSub, Readiness, ResponseFuture, Subscribers, TopKeys};
use tokio::runtime::Handle;

/// The default time limit of requests for data.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// An answer that may still be on its way.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The answer to an operation. That of a real node needs no allocation.
pub type OperationReply<'a> = Either<ResponseFuture<'a>, Reply<'a, ClientResult>>;

/// A node as its APIs see it.
///
/// Dropping a pending answer only ends the wait: a write that was sent goes on.
pub trait Backend: Send + Sync + 'static {
    /// Sends an operation to the shard of its key, which answers within `timeout`.
    fn request(&self, operation: Operation, timeout: Duration) -> OperationReply<'_>;

    /// Waits until no other client of this node holds the key. A node without clients of its own need not lock.
    fn lock(&self, _key: ObjectKey) -> Reply<'_, KeyLock> {
        Box::pin(std::future::ready(Box::new(()) as KeyLock))
    }

    /// Whether the context `found` of an object covers everything that `wanted` covers.
    fn has_seen(
        &self,
        key: &ObjectKey,
        found: Option<&SealedContext>,
        wanted: &SealedContext,
    ) -> Result<bool, ContextError>;

    /// Sends an administrative request to membership, which answers within `timeout`.
    fn admin(&self, request: AdminRequest, timeout: Duration) -> Reply<'_, AdminResult>;

    /// Whether a bucket exists or is within the limit of buckets.
    fn admit_bucket(&self, _bucket: &BucketName) -> Result<(), Denied> {
        Ok(())
    }

    /// Asks the node's own shards. Those that don't answer within the query's timeout are missing from the result.
    fn query(&self, query: Query) -> Reply<'_, QueryResponses>;

    /// The busiest keys, at most `most` by each measure; none if keys are not counted.
    fn top(&self, most: usize) -> TopKeys;

    /// The node's counters of its own work; empty if nothing is counted.
    fn stats(&self) -> NodeStats {
        NodeStats::default()
    }

    /// Records durably that a complete backup has just ended.
    fn record_backup(&self) -> Reply<'_, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Starts to exchange published messages with the other nodes; none if there can be no others.
    fn start_pubsub(&self, _subscribers: Arc<dyn Subscribers>) -> Option<io::Result<PubSub>> {
        None
    }

    /// The runtime that serves the next connection best; none if it makes no difference.
    fn runtime(&self) -> Option<Handle> {
        None
    }

    /// The cluster as the node sees it now.
    fn view(&self) -> Arc<View>;

    /// Whether the cluster has users or limits.
    fn is_restricted(&self) -> bool {
        self.view().access.is_restricted()
    }

    fn readiness(&self) -> Readiness;

    fn me(&self) -> NodeId;

    fn name(&self) -> &str;
}

impl dyn Backend {
    /// The condition of the node's shards.
    pub(crate) async fn inspect(&self) -> NodeStatus {
        self.query(Query::Status).await.into_status()
    }
}
