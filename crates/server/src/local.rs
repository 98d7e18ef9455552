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

use crate::access::Admission;
use crate::backend::Backend;
use crate::clock;

#[derive(Clone)]
pub(crate) enum LocalNode {
    /// Serves the node's internal reads.
    Internal(Arc<dyn Backend>),
    /// Serves a single client request.
    Request(Arc<Admission>),
}

impl LocalNode {
    fn backend(&self) -> &dyn Backend {
        match self {
            Self::Internal(backend) => &**backend,
            Self::Request(admission) => &**admission.client(),
        }
    }

    /// Returns a database handle for the node's internal reads.
    pub(crate) fn reader(&self, timeout: Duration) -> Db<'_> {
        Db::new(self, timeout, 0)
    }
}

impl Node for LocalNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        match self {
            Self::Internal(backend) => backend.request(operation, timeout).boxed(),
            Self::Request(admission) => admission.request(operation, timeout).boxed(),
        }
    }

    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        let Self::Request(admission) = self else { return None };
        Some(Box::new(Self::Internal(admission.client().unguarded())))
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        let Self::Request(admission) = self else { return Ok(()) };
        admission.client().check_value(bucket, bytes as u64)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        self.backend().admin(AdminRequest::EnableTypes, timeout)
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
