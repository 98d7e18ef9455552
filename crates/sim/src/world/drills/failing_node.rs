//! Puts failures and other clients' writes between the operations of one request.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::membership::admin::AdminResult;
use stator_core::object::ObjectKey;
use stator_core::protocol::members::IndexResponse;
use stator_core::protocol::request::{
    ClientResult, ListPage, NewValue, Operation, RequestError, Response,
};
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};
use stator_db::{KeyLock, Node};

use super::SimulatedNode;

/// Runs before each operation, and gets its number. May respond in the node's place.
pub(super) type Hook =
    for<'a> fn(&'a SimulatedNode, &Operation, usize) -> BoxFuture<'a, Option<ClientResult>>;

/// A node that refuses all puts after the first few, or lets another client act between operations.
pub(super) struct FailingNode {
    node: SimulatedNode,
    puts_left: AtomicUsize,
    hook: Option<Hook>,
    operations: AtomicUsize,
}

impl FailingNode {
    pub(super) fn new(node: SimulatedNode, puts: usize, hook: Option<Hook>) -> Self {
        Self { node, puts_left: puts.into(), hook, operations: 0.into() }
    }
}

fn is_confirmation(value: &NewValue) -> bool {
    matches!(value, NewValue::Typed(change) if change.is_confirmation())
}

impl Node for FailingNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let take_put = || {
            let decrement = |left: usize| left.checked_sub(1);
            self.puts_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
        };
        if matches!(&operation, Operation::Put(put) if !is_confirmation(&put.value)) && !take_put()
        {
            return ready(Err(RequestError::Overloaded)).boxed();
        }
        let number = self.operations.fetch_add(1, Ordering::Relaxed);
        let before = self.hook.map(|hook| hook(&self.node, &operation, number));
        Box::pin(async move {
            if let Some(before) = before
                && let Some(result) = before.await
            {
                return result;
            }
            self.node.request(operation, timeout).await
        })
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        self.node.enable_types(timeout)
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        self.node.lock(key, timeout)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.node.sleep(duration)
    }

    fn view(&self) -> Arc<View> {
        self.node.view()
    }

    fn wall_time(&self) -> WallTime {
        self.node.wall_time()
    }

    fn instant(&self) -> Instant {
        self.node.instant()
    }
}

/// Responds to an index query that there is no index, so that the members are read page by page.
pub(super) fn refuse_index(operation: &Operation) -> Option<ClientResult> {
    let Operation::List(list) = operation else { return None };
    let page =
        ListPage { index_responses: vec![IndexResponse::Unavailable], ..ListPage::default() };
    list.members.as_ref()?.query.is_some().then(|| Ok(Response::List(page)))
}
