//! The node and the host of one connection's commands ([`stator_redis`]), within the API's limits of concurrency and memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Right};
use stator_core::membership::admin::AdminReply;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientReply, NewValue, Operation};
use stator_core::ring::view::View;
use stator_core::strong::Work;
use stator_core::time::{Instant, WallTime};
use stator_db::{Db, KeyLock, Node, response_bytes};
use stator_redis::{
    Answer, AtomicStep, Client, Command, Failure, Host, Reply, Script, ScriptCommands,
};

use super::batch::{InFlight, Response};
use super::front::Shared;
use super::window::{Window, acquire};
use crate::access::{Admission, Guarded, On};
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::workers::Placement;

/// A reply may be a slice of a stored value, such as that of `GETRANGE`, and then keeps all of it in memory.
const SLICED_BYTES: usize = 8 << 20;

pub(super) struct Executor {
    front: Shared,
    client: Arc<Guarded>,
    pub(super) window: Window,
    /// Of the connection with all its commands.
    pub(super) placement: Placement,
    started: AtomicU64,
    answered: AtomicU64,
}

/// The node for one command.
struct CommandNode<'a> {
    executor: &'a Executor,
    node: LocalNode,
}

impl Executor {
    pub(super) fn new(front: Shared, client: Arc<Guarded>) -> Self {
        let (placement, started, answered) = Default::default();
        Self { front, client, window: Window::new(), placement, started, answered }
    }

    pub(super) fn execute(
        self: Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> InFlight {
        let (admission, workspace) = self.begin();
        Box::pin(async move {
            let (node, budget) = (self.node(admission), workspace.budget());
            let db = self.db(&node).with_budget(&budget);
            let answer =
                Client { db: &db, host: &*self, database }.execute(command, &arguments).await;
            response(answer, workspace)
        })
    }

    pub(super) fn run(self: Arc<Self>, database: u8, step: AtomicStep) -> InFlight {
        let (admission, workspace) = self.begin();
        Box::pin(async move {
            let (node, budget) = (self.node(admission), workspace.budget());
            let db = self.db(&node).with_budget(&budget);
            response(step.run(Client { db: &db, host: &*self, database }).await, workspace)
        })
    }

    /// Records that the reply to the oldest command was passed on.
    pub(super) fn has_answered(&self) {
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// Only the oldest command may take a turn. The replies of later ones would hold the memory that it needs.
    fn begin(self: &Arc<Self>) -> (Admission, Arc<Workspace>) {
        let admission = Admission::new(&self.client, &self.front.memory).counted();
        let (number, executor) = (self.started.fetch_add(1, Ordering::Relaxed), Arc::clone(self));
        let is_next = move || executor.answered.load(Ordering::Relaxed) >= number;
        let (memory, placement) = (admission.memory.clone(), self.placement.clone());
        (admission, Workspace::new(memory, placement, Some(Box::new(is_next))))
    }

    fn node(&self, admission: Admission) -> CommandNode<'_> {
        CommandNode { executor: self, node: LocalNode::Request(Arc::new(admission)) }
    }

    fn db<'a>(&self, node: &'a CommandNode<'a>) -> Db<'a> {
        Db::new(node, self.front.config.request_timeout, self.front.config.max_object_bytes)
    }
}

fn response(answer: Answer, workspace: Arc<Workspace>) -> Response {
    let bytes = match &answer {
        Err(_) | Ok(Reply::Simple(_) | Reply::Integer(_) | Reply::Null) => return answer.into(),
        Ok(reply) => reply.bytes(),
    };
    workspace.finish(bytes.saturating_add(SLICED_BYTES));
    Response { answer, memory: workspace.holds_memory().then_some(workspace) }
}

/// How an operation waits for room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    /// In the connection's window, and among the reads.
    Read,
    /// In the connection's window.
    Other,
    /// Only in the API's limit: the rows of a typed object are small, and an update must not pause between them.
    Row,
}

impl Queue {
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

impl Node for CommandNode<'_> {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientReply> {
        let (queue, Executor { front, window, .. }) = (Queue::of(&operation), self.executor);
        Box::pin(async move {
            let place = if queue == Queue::Row { None } else { window.enter().await };
            let _reading = if queue == Queue::Read {
                Some(front.reads.enter(window.expects()).await)
            } else {
                None
            };
            let _in_flight = acquire(&front.under_way).await;
            let done = self.node.execute(operation, timeout).await?;
            if queue != Queue::Row {
                window
                    .answered(place, if queue == Queue::Read { response_bytes(&done) } else { 0 });
            }
            Ok(done)
        })
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        self.node.check_value(bucket, bytes)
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
