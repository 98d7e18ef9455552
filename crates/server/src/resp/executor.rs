//! The node and the host of one connection's commands ([`stator_redis`]), within the API's limits of concurrency and memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::membership::admin::AdminResult;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientResult, NewValue, Operation};
use stator_core::ring::view::View;
use stator_core::strong::Work;
use stator_core::time::{Instant, WallTime};
use stator_db::{Db, KeyLock, Meter, Node, Resources, response_bytes};
use stator_redis::{
    AtomicStep, Client, Command, CommandResult, Failure, Host, Reply, Script, ScriptCommands,
};

use super::batch::{InFlight, Response};
use super::front::Shared;
use super::window::Window;
use crate::access::{Admission, Guarded, On};
use crate::freeze::InputAge;
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::workers::Placement;

/// A reply may be a slice of a stored value, such as that of `GETRANGE`, and then keeps all of it in memory.
const SLICED_BYTES: usize = 8 << 20;

pub(super) struct Executor {
    front: Shared,
    client: Arc<Guarded>,
    local: LocalNode,
    /// Changes only while no command is in flight.
    pub(super) input: Arc<InputAge>,
    pub(super) window: Window,
    /// Of the connection with all its commands.
    pub(super) placement: Placement,
    started: AtomicU64,
    answered: AtomicU64,
}

/// The node for one command.
struct CommandNode<'a> {
    executor: &'a Executor,
    admission: Admission,
}

/// The memory and the thread of one command. Most commands are too small to need a workspace.
struct CommandResources {
    executor: Arc<Executor>,
    /// The command's position among those of its connection.
    number: u64,
    workspace: OnceLock<Arc<Workspace>>,
}

impl Executor {
    pub(super) fn new(front: Shared, client: Arc<Guarded>, input: Arc<InputAge>) -> Self {
        let (placement, started, answered) = Default::default();
        let local = LocalNode::Own(Arc::<Guarded>::clone(&client));
        Self { front, client, local, input, window: Window::new(), placement, started, answered }
    }

    pub(super) fn execute(
        self: Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> InFlight {
        let meter = self.begin();
        Box::pin(async move {
            let host = &*meter.resources().executor;
            let (node, budget) = (host.node(), meter.budget());
            let db = host.db(&node).with_budget(&budget);
            let answer = Client { db: &db, host, database }.execute(command, &arguments).await;
            meter.resources().response(answer)
        })
    }

    pub(super) fn run(self: Arc<Self>, database: u8, step: AtomicStep) -> InFlight {
        let meter = self.begin();
        Box::pin(async move {
            let host = &*meter.resources().executor;
            let (node, budget) = (host.node(), meter.budget());
            let db = host.db(&node).with_budget(&budget);
            let answer = step.run(Client { db: &db, host, database }).await;
            meter.resources().response(answer)
        })
    }

    /// Records that the reply to the oldest command was passed on.
    pub(super) fn has_answered(&self) {
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    fn begin(self: Arc<Self>) -> Arc<Meter<CommandResources>> {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        Meter::new(CommandResources { executor: self, number, workspace: OnceLock::new() })
    }

    fn node(&self) -> CommandNode<'_> {
        CommandNode {
            executor: self,
            admission: Admission::counted(&self.client, &self.front.memory, self.input.arrival()),
        }
    }

    fn db<'a>(&self, node: &'a CommandNode<'a>) -> Db<'a> {
        Db::new(node, self.front.config.request_timeout, self.front.config.max_object_bytes)
    }
}

impl CommandResources {
    fn workspace(&self) -> &Workspace {
        self.workspace.get_or_init(|| {
            let (executor, number) = (Arc::clone(&self.executor), self.number);
            let memory = executor.client.share_of(&executor.front.memory);
            let placement = executor.placement.clone();
            // Only the oldest command may take a turn. The replies of later ones would hold the memory that it needs.
            let is_next = move || executor.answered.load(Ordering::Relaxed) >= number;
            Workspace::new(memory, placement, Some(Box::new(is_next)))
        })
    }

    fn response(&self, answer: CommandResult) -> Response {
        let Some(workspace) = self.workspace.get() else { return answer.into() };
        let bytes = match &answer {
            Err(_) | Ok(Reply::Simple(_) | Reply::Integer(_) | Reply::Null) => {
                return answer.into();
            }
            Ok(reply) => reply.bytes(),
        };
        workspace.finish(bytes.saturating_add(SLICED_BYTES));
        Response { answer, memory: workspace.holds_memory().then(|| Arc::clone(workspace)) }
    }
}

impl Resources for CommandResources {
    fn try_grow(&self, total: usize) -> bool {
        self.workspace().try_grow(total)
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        self.workspace().grow(total)
    }

    fn pause(&self) -> BoxFuture<'_, ()> {
        self.workspace().pause()
    }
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
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let (queue, Executor { front, window, .. }) = (Queue::of(&operation), self.executor);
        Box::pin(async move {
            let place = if queue == Queue::Row { None } else { Some(window.enter().await) };
            let _reading = if queue == Queue::Read {
                Some(front.reads.enter(window.expects()).await)
            } else {
                None
            };
            let _in_flight = front.under_way.acquire().await;
            let reply = self.admission.request(operation, timeout).await;
            match (&reply, queue) {
                (Ok(done), Queue::Read) => window.answered(place, response_bytes(done)),
                (Ok(_), Queue::Other) => window.answered(place, 0),
                _ => {}
            }
            reply
        })
    }

    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        Some(Box::new(LocalNode::Own(self.executor.client.unguarded())))
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        self.executor.client.check_value(bucket, bytes as u64)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        self.executor.local.enable_types(timeout)
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        self.executor.local.lock(key, timeout)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.executor.local.sleep(duration)
    }

    fn view(&self) -> Arc<View> {
        self.executor.local.view()
    }

    fn wall(&self) -> WallTime {
        self.executor.local.wall()
    }

    fn instant(&self) -> Instant {
        self.executor.local.instant()
    }
}

impl Host for Executor {
    fn max_key_bytes(&self) -> usize {
        self.front.config.max_key_bytes
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn check(&self, right: Permission, key: &ObjectKey) -> Result<(), Denied> {
        self.client.peek(right, On::Key(key))
    }

    fn keep_script(&self, source: &Bytes) -> Result<(), Failure> {
        self.front.scripts.keep(source).map(drop)
    }

    fn find_script(&self, digest: &[u8]) -> Option<Bytes> {
        self.front.scripts.find(digest)
    }

    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, CommandResult> {
        let timeout = self.front.config.request_timeout;
        self.front.scripts.run(&self.client, script, commands, timeout).boxed()
    }
}
