//! The backend of a real node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminReply, AdminRequest};
use stator_core::object::ObjectKey;
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::protocol::request::{ClientReply, Operation};
use stator_core::protocol::status::{NodeStatus, OwnCopy};
use stator_core::protocol::stored::StoredPart;
use stator_core::ring::view::View;
use stator_db::KeyLock;
use stator_node::{NodeHandle, NodeStats, Readiness, TopKeys};
use tokio::runtime::Handle;

use super::{Backend, Reply};

impl Backend for NodeHandle {
    fn request(&self, operation: Operation, timeout: Duration) -> Reply<'_, ClientReply> {
        Box::pin(NodeHandle::request(self, operation, timeout))
    }

    fn lock(&self, key: ObjectKey) -> Reply<'_, KeyLock> {
        Box::pin(async move { Box::new(self.lock_key(key).await) as KeyLock })
    }

    fn has_seen(
        &self,
        key: &ObjectKey,
        found: Option<&SealedContext>,
        wanted: &SealedContext,
    ) -> Result<bool, ContextError> {
        NodeHandle::has_seen(self, key, found, wanted)
    }

    fn admin(&self, request: AdminRequest, timeout: Duration) -> Reply<'_, AdminReply> {
        Box::pin(NodeHandle::admin(self, request, timeout))
    }

    fn inspect(&self) -> Reply<'_, NodeStatus> {
        Box::pin(NodeHandle::inspect(self))
    }

    fn stored(&self, without: BTreeSet<NodeId>) -> Reply<'_, StoredPart> {
        Box::pin(async move { NodeHandle::stored(self, &without).await })
    }

    fn own_copy(&self, key: ObjectKey) -> Reply<'_, Option<OwnCopy>> {
        Box::pin(NodeHandle::own_copy(self, key))
    }

    fn copy(&self, asked: CopyRequest) -> Reply<'_, Option<Copied>> {
        Box::pin(NodeHandle::copy(self, asked))
    }

    fn raise_rounds(&self, to: CollectRound) -> Reply<'_, bool> {
        Box::pin(NodeHandle::raise_rounds(self, to))
    }

    fn top(&self, most: usize) -> TopKeys {
        NodeHandle::top(self, most)
    }

    fn stats(&self) -> NodeStats {
        NodeHandle::stats(self)
    }

    fn runtime(&self) -> Option<Handle> {
        NodeHandle::shard_runtime(self)
    }

    fn view(&self) -> Arc<View> {
        NodeHandle::view(self)
    }

    fn readiness(&self) -> Readiness {
        NodeHandle::readiness(self)
    }

    fn me(&self) -> NodeId {
        NodeHandle::me(self)
    }

    fn name(&self) -> &str {
        NodeHandle::name(self)
    }
}
