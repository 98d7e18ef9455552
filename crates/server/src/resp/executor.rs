//! Runs one connection's commands as their [`Host`], within the node's admission and memory limits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::admission::Class;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{self, ClientResult};
use stator_db::input::{Ending, UnsentWrite};
use stator_db::{Db, Meter, Resources};
use stator_redis::{
    Access, AtomicStep, Client, Command, CommandResult, Failure, Host, Reply, Script,
    ScriptCommands, SimpleReply,
};

use super::api_state::SharedApi;
use super::batch::{InFlight, Response};
use crate::access::{Admission, Caller, GuardedBackend, Resource, Submitted};
use crate::input::{Arrival, Input};
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::socket::Socket;
use crate::workers::Placement;

/// Extra memory kept reserved for a reply. It may be a slice of a stored value, as with `GETRANGE`, which
/// keeps the whole value alive.
const SLICED_BYTES: usize = 8 << 20;

pub(super) struct Executor {
    pub(super) api: SharedApi,
    pub(super) client: Arc<GuardedBackend>,
    /// Gives simple commands the view and the time. They send nothing through it.
    local: LocalNode,
    pub(super) input: Arc<Input>,
    /// The thread placement of the connection and all its commands.
    pub(super) placement: Placement,
    started: AtomicU64,
    replied: AtomicU64,
}

/// A command with its arguments.
struct Call {
    /// The command's sequence number on its connection.
    sequence: u64,
    database: u8,
    command: &'static Command,
    arguments: Vec<Bytes>,
}

/// A command that has started.
pub(super) enum Started<'a> {
    Simple(Box<SimpleCommand<'a>>),
    Future(InFlight),
    Done(Response),
}

/// A command that waits for the result of its one operation.
pub(super) struct SimpleCommand<'a> {
    executor: &'a Arc<Executor>,
    call: Call,
    admission: Admission,
    submitted: Submitted<'a>,
}

impl<'a> SimpleCommand<'a> {
    #[inline]
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Ending> {
        self.admission.poll(&mut self.submitted, context)
    }

    /// Returns the reply, or the future of the remaining work.
    #[inline]
    pub(super) fn finish(self: Box<Self>, ending: Ending) -> Started<'a> {
        match ending {
            Ending::Done(result) => match self.executor.simple_reply(&self.call, result) {
                SimpleReply::Done(result) => Started::Done(result.into()),
                SimpleReply::Continue(response) => Started::Future(self.run_handler(response)),
            },
            Ending::Unsent(write) => Started::Future(self.repeat(write)),
        }
    }

    #[inline(never)]
    fn run_handler(mut self: Box<Self>, first: request::Response) -> InFlight {
        self.admission.set_first_response(first);
        self.executor.run_handler(self.call, self.admission)
    }

    #[cold]
    fn repeat(self: Box<Self>, write: UnsentWrite) -> InFlight {
        let Self { executor, call, admission, .. } = *self;
        let executor = Arc::clone(executor);
        Box::pin(async move {
            let result = admission.repeat(write, executor.api.config.request_timeout).await;
            executor.write_reply(&call, result)
        })
    }
}

/// A command's memory and thread placement. The workspace is created lazily, since most commands are too
/// small to need one.
struct CommandResources {
    executor: Arc<Executor>,
    /// The command's sequence number on its connection.
    sequence: u64,
    workspace: OnceLock<Arc<Workspace>>,
}

impl Executor {
    pub(super) fn new(api: SharedApi, stream: &Socket) -> Self {
        let from = stream.tcp().peer_addr().ok().map(|address| address.ip().to_canonical());
        let access = api.config.access.clone();
        let client = GuardedBackend::new(
            Arc::clone(&api.backend),
            access,
            api.config.without_users,
            Caller::Anonymous,
            from,
        );
        let client = Arc::new(client);
        let input = Arc::clone(stream.input());
        let (placement, started, replied) = Default::default();
        let local = LocalNode::Guarded(Arc::clone(&client));
        Self { api, client, local, input, placement, started, replied }
    }

    /// Starts a command. A simple one is submitted at once, and the others when they are first polled.
    pub(super) fn start<'a>(
        self: &'a Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
        class: Class,
    ) -> Started<'a> {
        let db = self.db(&self.local);
        let client = Client { db: &db, host: &**self, database };
        let Some(operation) = client.simple_operation(command, &arguments) else {
            return Started::Future(self.execute(database, command, arguments, class));
        };
        let admission = self.admission(class);
        match admission.submit(&self.client, operation, self.api.config.request_timeout) {
            Ok(Some(submitted)) => {
                let call = self.new_call(database, command, arguments);
                Started::Simple(Box::new(SimpleCommand {
                    executor: self,
                    call,
                    admission,
                    submitted,
                }))
            }
            Ok(None) => Started::Future(self.execute(database, command, arguments, class)),
            Err(error) => {
                let call = self.new_call(database, command, arguments);
                Started::Done(self.write_reply(&call, Err(error)))
            }
        }
    }

    pub(super) fn execute(
        self: &Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
        class: Class,
    ) -> InFlight {
        self.run_handler(self.new_call(database, command, arguments), self.admission(class))
    }

    fn run_handler(self: &Arc<Self>, call: Call, admission: Admission) -> InFlight {
        let Call { sequence, database, command, arguments } = call;
        let meter = Arc::clone(self).new_meter(sequence);
        Box::pin(async move {
            if command.access == Access::Clears {
                admission.start_bulk_delete();
            }
            let host = &*meter.resources().executor;
            let node = LocalNode::Request(admission);
            let budget = meter.budget();
            let db = host.db(&node).with_budget(&budget);
            let result = Client { db: &db, host, database }.execute(command, &arguments).await;
            meter.resources().response(result)
        })
    }

    #[inline]
    fn simple_reply(&self, call: &Call, result: ClientResult) -> SimpleReply {
        let db = self.db(&self.local);
        Client { db: &db, host: self, database: call.database }.simple_reply(call.command, result)
    }

    /// The reply to a simple command that has failed or written.
    fn write_reply(&self, call: &Call, result: ClientResult) -> Response {
        match self.simple_reply(call, result) {
            SimpleReply::Done(result) => result.into(),
            SimpleReply::Continue(_) => unreachable!("only a read continues"),
        }
    }

    pub(super) fn run(self: Arc<Self>, database: u8, step: AtomicStep) -> InFlight {
        let sequence = self.next_sequence();
        let meter = self.new_meter(sequence);
        Box::pin(async move {
            let host = &*meter.resources().executor;
            let node = LocalNode::Request(host.admission(Class::Pipelined));
            let budget = meter.budget();
            let db = host.db(&node).with_budget(&budget);
            let result = step.run(Client { db: &db, host, database }).await;
            meter.resources().response(result)
        })
    }

    /// Records that the oldest command's reply was buffered or sent.
    pub(super) fn record_reply(&self) {
        self.replied.fetch_add(1, Ordering::Relaxed);
    }

    fn next_sequence(&self) -> u64 {
        self.started.fetch_add(1, Ordering::Relaxed)
    }

    fn new_call(&self, database: u8, command: &'static Command, arguments: Vec<Bytes>) -> Call {
        Call { sequence: self.next_sequence(), database, command, arguments }
    }

    fn new_meter(self: Arc<Self>, sequence: u64) -> Arc<Meter<CommandResources>> {
        Meter::new(CommandResources { executor: self, sequence, workspace: OnceLock::new() })
    }

    #[inline]
    fn admission(&self, class: Class) -> Admission {
        let arrival = Arrival::new(Arc::clone(&self.input), None);
        let timeout = self.api.config.request_timeout;
        Admission::new(&self.client, class, arrival, timeout).in_batch()
    }

    fn db<'a>(&self, node: &'a LocalNode) -> Db<'a> {
        Db::new(node, self.api.config.request_timeout, self.api.config.max_object_bytes)
    }
}

impl CommandResources {
    fn workspace(&self) -> &Workspace {
        self.workspace.get_or_init(|| {
            let (executor, sequence) = (Arc::clone(&self.executor), self.sequence);
            let memory = executor.client.memory_share(&executor.api.memory);
            let placement = executor.placement.clone();
            // Only the oldest command may take the overflow permit. Otherwise later replies could hold the
            // memory that it needs.
            let is_next = move || executor.replied.load(Ordering::Relaxed) >= sequence;
            Workspace::new(memory, placement, Some(Box::new(is_next)))
        })
    }

    fn response(&self, result: CommandResult) -> Response {
        let Some(workspace) = self.workspace.get() else { return result.into() };
        let bytes = match &result {
            Err(_) | Ok(Reply::Simple(_) | Reply::Integer(_) | Reply::Null) => {
                return result.into();
            }
            Ok(reply) => reply.bytes(),
        };
        workspace.finish(bytes.saturating_add(SLICED_BYTES));
        Response { result, memory: workspace.holds_memory().then(|| Arc::clone(workspace)) }
    }
}

impl Resources for CommandResources {
    fn try_grow(&self, total: usize) -> bool {
        self.workspace().try_grow(total)
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        self.workspace().grow(total)
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        self.workspace().yield_now()
    }
}

impl Host for Executor {
    fn max_key_bytes(&self) -> usize {
        self.api.config.max_key_bytes
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn check(&self, permission: Permission, key: &ObjectKey) -> Result<(), Denied> {
        self.client.authorize_unaudited(permission, Resource::Key(key))
    }

    fn cache_script(&self, source: &Bytes) -> Result<(), Failure> {
        self.api.scripts.insert(self.client.user_id(), source).map(drop)
    }

    fn find_script(&self, digest: &[u8]) -> Option<Bytes> {
        self.api.scripts.get(digest)
    }

    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, CommandResult> {
        let timeout = self.api.config.request_timeout;
        self.api.scripts.run(&self.client, script, commands, timeout).boxed()
    }
}
