//! The node and the host of one connection's commands ([`stator_redis`]), within the API's limits of concurrency and memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Right};
use stator_core::membership::admin::AdminReply;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{
    ClientReply, Done, NewValue, Operation, RequestError, StrongReply,
};
use stator_core::ring::view::View;
use stator_core::strong::Work;
use stator_core::time::{Instant, WallTime};
use stator_db::{Db, KeyLock, Node};
use stator_redis::{
    Answer, AtomicStep, Client, Command, Failure, Host, Reservation, Script, ScriptCommands,
};

use super::batch::InFlight;
use super::front::Shared;
use super::window::{Expected, Window};
use crate::access::{Guarded, On};
use crate::local::LocalNode;

/// How long a client waits for the reply that there is no memory, so that it does not retry at once.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Executor {
    front: Shared,
    client: Arc<Guarded>,
    node: LocalNode,
    pub(super) window: Window,
}

impl Executor {
    pub(super) fn new(front: Shared, client: Arc<Guarded>) -> Self {
        let node = LocalNode(Arc::<Guarded>::clone(&client));
        Self { front, client, node, window: Window::new() }
    }

    pub(super) fn execute(
        self: Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> InFlight {
        Box::pin(async move {
            Client { db: &self.db(), host: &*self, database }.execute(command, &arguments).await
        })
    }

    pub(super) fn run(self: Arc<Self>, database: u8, step: AtomicStep) -> InFlight {
        Box::pin(async move { step.run(Client { db: &self.db(), host: &*self, database }).await })
    }

    fn db(&self) -> Db<'_> {
        Db::new(self, self.front.config.request_timeout, self.front.config.max_object_bytes)
    }

    /// Waits for memory. Without any, the client hears of it only after a pause.
    async fn memory(&self, bytes: usize) -> Option<crate::memory::Part> {
        let part = self.front.memory.make_room_for_answer(bytes).await;
        if part.is_none() {
            tokio::time::sleep(REFUSED_AFTER).await;
        }
        part
    }
}

/// How an operation waits for room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    /// In the connection's window, and among the reads.
    Read,
    /// In the connection's window.
    Other,
    /// Only in the API's limit: the rows of a typed object are small, and an update must not pause between them.
    Row,
}

impl Admission {
    fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Get { key, .. } if key.is_member() => Self::Row,
            Operation::Put(put) if matches!(put.value, NewValue::Typed(_)) => Self::Row,
            Operation::List(request) if request.members.is_some() => Self::Row,
            Operation::Get { .. } => Self::Read,
            Operation::Strong(request) if request.work == Work::Read => Self::Read,
            _ => Self::Other,
        }
    }
}

/// The size of the values that a read has returned.
fn size(done: &Done) -> usize {
    match done {
        Done::Got(reply) => {
            reply.state.siblings().iter().map(|sibling| sibling.content.bytes()).sum()
        }
        Done::Strong(done) if let StrongReply::State(state) = &done.reply => state.bytes(),
        _ => 0,
    }
}

impl Node for Executor {
    /// If the connection's last answer was large, the next one may be too: then a value is read only if there is memory for it.
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientReply> {
        let admission = Admission::of(&operation);
        Box::pin(async move {
            let place = if admission == Admission::Row { None } else { self.window.enter().await };
            let (mut _memory, mut _reading) = (None, None);
            if admission == Admission::Read {
                // Memory comes first, since others may need the place among the reads meanwhile.
                let expected = self.window.expects();
                if let Expected::Large(bytes) = expected {
                    _memory =
                        Some(Box::pin(self.memory(bytes)).await.ok_or(RequestError::NoMemory)?);
                }
                _reading = Some(self.front.reads.enter(expected).await);
            }
            // `acquire` fails only if the semaphore is closed, and this one never is.
            let _in_flight = self.front.under_way.acquire().await.ok();
            let done = self.node.request(operation, timeout).await?;
            if admission != Admission::Row {
                self.window
                    .answered(place, if admission == Admission::Read { size(&done) } else { 0 });
            }
            Ok(done)
        })
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminReply> {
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

    fn wall(&self) -> WallTime {
        self.node.wall()
    }

    fn instant(&self) -> Instant {
        self.node.instant()
    }
}

impl Host for Executor {
    fn max_key_bytes(&self) -> usize {
        self.front.config.max_key_bytes
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn check(&self, right: Right, key: &ObjectKey) -> Result<(), Denied> {
        self.client.peek(right, On::Key(key))
    }

    fn reserve(&self, bytes: usize) -> BoxFuture<'_, Result<Reservation, Failure>> {
        Box::pin(async move {
            Ok(Box::new(self.memory(bytes).await.ok_or(RequestError::NoMemory)?) as Reservation)
        })
    }

    fn keep_script(&self, source: &Bytes) -> Result<(), Failure> {
        self.front.scripts.keep(source).map(drop)
    }

    fn find_script(&self, digest: &[u8]) -> Option<Bytes> {
        self.front.scripts.find(digest)
    }

    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, Answer> {
        let timeout = self.front.config.request_timeout;
        self.front.scripts.run(&self.client, script, commands, timeout).boxed()
    }
}
