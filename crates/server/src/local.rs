//! The production `Node` implementation for a [`Db`], built on a backend and tokio's clock.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::Denied;
use stator_core::membership::admin::{AdminRequest, AdminResult};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};
use stator_db::{Db, KeyLock, Node};

use crate::access::{Admission, GuardedBackend};
use crate::backend::{BACKGROUND, Backend};
use crate::clock;

#[expect(clippy::large_enum_variant, reason = "nearly all are requests")]
pub(crate) enum LocalNode {
    /// Serves the node's internal reads.
    Internal(Arc<dyn Backend>),
    /// Serves a client between its requests, as a change feed needs.
    Guarded(Arc<GuardedBackend>),
    /// Serves a single client request.
    Request(Admission),
}

impl LocalNode {
    fn backend(&self) -> &dyn Backend {
        match self {
            Self::Internal(backend) => &**backend,
            Self::Guarded(client) => &**client.unguarded(),
            Self::Request(admission) => &**admission.client().unguarded(),
        }
    }

    fn client(&self) -> Option<&GuardedBackend> {
        match self {
            Self::Internal(_) => None,
            Self::Guarded(client) => Some(client),
            Self::Request(admission) => Some(admission.client()),
        }
    }

    pub(crate) const fn admission(&self) -> Option<&Admission> {
        if let Self::Request(admission) = self { Some(admission) } else { None }
    }

    /// Returns a database handle for the node's internal reads.
    pub(crate) fn reader(&self, timeout: Duration) -> Db<'_> {
        Db::new(self, timeout, 0)
    }
}

impl Node for LocalNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        match self {
            Self::Internal(backend) => backend.request(BACKGROUND, operation, timeout).boxed(),
            Self::Guarded(client) => client.request(operation, timeout).boxed(),
            Self::Request(admission) => admission.request(operation, timeout).boxed(),
        }
    }

    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        Some(Box::new(Self::Internal(Arc::clone(self.admission()?.client().unguarded()))))
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        let Some(admission) = self.admission() else { return Ok(()) };
        admission.client().check_value(bucket, bytes as u64)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        match self.client() {
            Some(client) => client.admin(AdminRequest::EnableTypes, timeout).boxed(),
            None => self.backend().admin(AdminRequest::EnableTypes, timeout),
        }
    }

    fn record_bulk_change(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(client) = self.client() {
                // This fails only for a client or a node that can't delete anything either.
                _ = client.record_bulk_change().await;
            }
        })
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        tokio::time::timeout(timeout, self.backend().lock(key.clone())).map(Result::ok).boxed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        tokio::time::sleep(duration).boxed()
    }

    fn view(&self) -> Arc<View> {
        self.backend().view()
    }

    fn wall_time(&self) -> WallTime {
        clock::now()
    }

    fn instant(&self) -> Instant {
        static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
        let origin = *ORIGIN;
        Instant::default()
            .after(tokio::time::Instant::now().into_std().saturating_duration_since(origin))
    }
}
