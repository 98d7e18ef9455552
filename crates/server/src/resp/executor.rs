//! Runs one connection's commands as their [`Host`], within the node's admission and memory limits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::admission::Class;
use stator_core::object::ObjectKey;
use stator_db::{Db, Meter, Resources};
use stator_redis::{
    Access, AtomicStep, Client, Command, CommandResult, Failure, Host, Reply, Script,
    ScriptCommands,
};

use super::api_state::SharedApi;
use super::batch::{InFlight, Response};
use crate::access::{Admission, GuardedBackend, Resource};
use crate::input::{Arrival, Input};
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::workers::Placement;

/// Extra memory kept reserved for a reply. It may be a slice of a stored value, as with `GETRANGE`, which
/// keeps the whole value alive.
const SLICED_BYTES: usize = 8 << 20;

pub(super) struct Executor {
    api: SharedApi,
    client: Arc<GuardedBackend>,
    pub(super) input: Arc<Input>,
    /// The thread placement of the connection and all its commands.
    pub(super) placement: Placement,
    started: AtomicU64,
    replied: AtomicU64,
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
    pub(super) fn new(api: SharedApi, client: Arc<GuardedBackend>, input: Arc<Input>) -> Self {
        let (placement, started, replied) = Default::default();
        Self { api, client, input, placement, started, replied }
    }

    pub(super) fn execute(
        self: Arc<Self>,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
        class: Class,
    ) -> InFlight {
        let meter = self.new_meter();
        Box::pin(async move {
            let host = &*meter.resources().executor;
            let admission = host.admission(class);
            if command.access == Access::Clears {
                admission.start_bulk_delete();
            }
            let node = LocalNode::Request(admission);
            let budget = meter.budget();
            let db = host.db(&node).with_budget(&budget);
            let result = Client { db: &db, host, database }.execute(command, &arguments).await;
            meter.resources().response(result)
        })
    }

    pub(super) fn run(self: Arc<Self>, database: u8, step: AtomicStep) -> InFlight {
        let meter = self.new_meter();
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

    fn new_meter(self: Arc<Self>) -> Arc<Meter<CommandResources>> {
        let sequence = self.started.fetch_add(1, Ordering::Relaxed);
        Meter::new(CommandResources { executor: self, sequence, workspace: OnceLock::new() })
    }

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
