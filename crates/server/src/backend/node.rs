//! The backend of a real node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use stator_core::access::Denied;
use stator_core::admission::Origin;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResult};
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponses};
use stator_core::protocol::request::Operation;
use stator_core::ring::view::View;
use stator_db::KeyLock;
use stator_node::{NodeHandle, NodeStats, PubSub, Readiness, ServiceLevel, Subscribers, TopKeys};
use tokio::runtime::Handle;

use super::{Backend, BackendFuture, NodeInfo, OperationFuture};

impl NodeInfo for NodeHandle {
    fn me(&self) -> NodeId {
        NodeHandle::me(self)
    }

    fn name(&self) -> &str {
        NodeHandle::name(self)
    }

    fn view(&self) -> Arc<View> {
        NodeHandle::view(self)
    }

    fn is_restricted(&self) -> bool {
        NodeHandle::is_restricted(self)
    }

    fn has_left(&self) -> bool {
        NodeHandle::has_left(self)
    }

    fn readiness(&self) -> Readiness {
        NodeHandle::readiness(self)
    }

    fn service_level(&self) -> ServiceLevel {
        NodeHandle::service_level(self)
    }

    fn silent_peers(&self) -> Vec<NodeId> {
        NodeHandle::silent_peers(self)
    }

    fn stats(&self) -> NodeStats {
        NodeHandle::stats(self)
    }

    fn runtime(&self) -> Option<Handle> {
        NodeHandle::shard_runtime(self)
    }

    fn has_seen(
        &self,
        key: &ObjectKey,
        current: Option<&SealedContext>,
        required: &SealedContext,
    ) -> Result<bool, ContextError> {
        NodeHandle::has_seen(self, key, current, required)
    }
}

impl Backend for NodeHandle {
    fn request(
        &self,
        origin: Origin,
        operation: Operation,
        timeout: Duration,
    ) -> OperationFuture<'_> {
        OperationFuture::Left(NodeHandle::request_from(self, origin, operation, timeout))
    }

    fn lock(&self, key: ObjectKey) -> BackendFuture<'_, KeyLock> {
        Box::pin(async move { Box::new(self.lock_key(key).await) as KeyLock })
    }

    fn admin(&self, request: AdminRequest, timeout: Duration) -> BackendFuture<'_, AdminResult> {
        Box::pin(NodeHandle::admin(self, request, timeout))
    }

    fn admit_bucket(&self, bucket: &BucketName) -> Result<(), Denied> {
        NodeHandle::admit_bucket(self, bucket)
    }

    fn query(&self, query: Query) -> BackendFuture<'_, QueryResponses> {
        Box::pin(NodeHandle::query(self, query))
    }

    fn top_keys(&self, limit: usize) -> TopKeys {
        NodeHandle::top(self, limit)
    }

    fn record_backup(&self) -> BackendFuture<'_, io::Result<()>> {
        Box::pin(NodeHandle::record_backup(self))
    }

    fn start_pubsub(&self, subscribers: Arc<dyn Subscribers>) -> Option<io::Result<PubSub>> {
        Some(NodeHandle::start_pubsub(self, subscribers))
    }
}
