//! The real node behind a [`Db`]: a backend, and tokio's clock.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::membership::admin::{AdminReply, AdminRequest};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{ClientReply, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};
use stator_db::{Db, KeyLock, Node};

use crate::backend::Backend;
use crate::clock;

#[derive(Clone)]
pub(crate) struct LocalNode(pub(crate) Arc<dyn Backend>);

impl LocalNode {
    /// The database for the node's own reads.
    pub(crate) fn reader(&self, timeout: Duration) -> Db<'_> {
        Db::new(self, timeout, 0)
    }
}

impl Node for LocalNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientReply> {
        self.0.request(operation, timeout)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminReply> {
        self.0.admin(AdminRequest::UseTypes, timeout)
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        tokio::time::timeout(timeout, self.0.lock(key.clone())).map(Result::ok).boxed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        tokio::time::sleep(duration).boxed()
    }

    fn view(&self) -> Arc<View> {
        self.0.view()
    }

    fn wall(&self) -> WallTime {
        clock::now()
    }

    fn instant(&self) -> Instant {
        static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
        let origin = *ORIGIN;
        Instant::default()
            .after(tokio::time::Instant::now().into_std().saturating_duration_since(origin))
    }
}
