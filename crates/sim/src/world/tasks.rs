//! Runs [`Db`] calls, the code that serves real clients, as tasks on simulated nodes. A task is polled
//! whenever a response arrives.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{poll_fn, ready};
use std::ops::DerefMut;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use stator_core::membership::admin::{AdminRequest, AdminResponse, AdminResult};
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{ClientRequest, ClientRequestId, ClientResult, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Deadline, Instant, Now, WallTime};
use stator_db::input::{self, InputAge, InputGuard, Step};
use stator_db::{Db, Error, KeyLock, Node};
use stator_redis::{Access, Command};

use super::World;
use crate::event::{Event, Process};
use crate::node::StopState;

/// The first request id of tasks, above those of strong key clients.
pub(super) const FIRST_REQUEST_ID: u64 = 3 << 61;
/// The timeout of each operation.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// How long past the timeout a client waits for a response.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// How long a task allows its node to save a fact.
const SAVE_TIME: Duration = Duration::from_millis(100);
const MAX_VALUE_BYTES: usize = 8 << 20;

/// The callback that runs when a task ends.
type Completion = Box<dyn FnOnce(&mut World)>;

#[derive(Default)]
pub(super) struct Tasks {
    running: BTreeMap<u64, Task>,
    /// Maps each in-flight request or sleep to its task and slot.
    waits: BTreeMap<u64, (u64, usize)>,
    last_id: u64,
}

struct Task {
    process: Process,
    node: SimulatedNode,
    future: Pin<Box<dyn Future<Output = Completion>>>,
    on_timeout: Completion,
}

impl Tasks {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        FIRST_REQUEST_ID + self.last_id
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").field("waits", &self.waits).finish_non_exhaustive()
    }
}

/// A task's handle to its node.
#[derive(Clone)]
pub(super) struct SimulatedNode {
    mailbox: Arc<Mutex<Mailbox>>,
    /// The age of the task's input, which has all arrived when the task starts.
    age: Arc<Mutex<InputAge>>,
    /// Present for a command in a pipeline, or a guarded request.
    guard: Option<Arc<InputGuard>>,
}

struct Mailbox {
    now: Now,
    view: Arc<View>,
    slots: Vec<Slot>,
    /// For the node's membership machine, until the world takes them.
    admin_requests: Vec<AdminRequest>,
}

#[derive(Default)]
struct Slot {
    /// The pending operation and its timeout, until the world takes them. An operation of `None` means a
    /// sleep.
    request: Option<(Option<Operation>, Duration)>,
    /// Set for the operations of a pipeline, which go on for as long as their node lives.
    step: Option<Step>,
    is_done: bool,
    reply: Option<ClientResult>,
    waker: Option<Waker>,
}

impl SimulatedNode {
    pub(super) fn db(&self) -> Db<'_> {
        Db::new(self, TIMEOUT, MAX_VALUE_BYTES)
    }

    /// Guards a single request, as the HTTP API does.
    #[cfg(test)]
    pub(super) fn for_request(&self) -> Self {
        Self { guard: Some(Arc::new(InputGuard::new(TIMEOUT))), ..self.clone() }
    }

    pub(super) fn for_pipelined_command(&self, command: &Command) -> Self {
        let guard = InputGuard::patient(TIMEOUT);
        if command.access == Access::Clears {
            guard.start_bulk_delete(self);
        }
        Self { guard: Some(Arc::new(guard)), ..self.clone() }
    }

    fn mailbox(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock()
    }

    async fn execute(
        &self,
        step: Option<Step>,
        operation: Operation,
        timeout: Duration,
    ) -> ClientResult {
        self.wait(step, Some(operation), timeout).await.expect("a request has a reply")
    }

    async fn wait(
        &self,
        step: Option<Step>,
        operation: Option<Operation>,
        duration: Duration,
    ) -> Option<ClientResult> {
        let slot = {
            let slots = &mut self.mailbox().slots;
            slots.push(Slot { request: Some((operation, duration)), step, ..Slot::default() });
            slots.len() - 1
        };
        poll_fn(|context| {
            let slot = &mut self.mailbox().slots[slot];
            slot.waker = Some(context.waker().clone());
            if slot.is_done { Poll::Ready(slot.reply.take()) } else { Poll::Pending }
        })
        .await
    }
}

/// Gets a key and returns its live values, separated by spaces.
pub(super) async fn read_text(db: &Db<'_>, key: &ObjectKey) -> Result<String, Error> {
    let state = db.get(key).await?.state;
    let values = state.siblings().iter().filter_map(|sibling| sibling.live(db.now()));
    Ok(values.map(|value| String::from_utf8_lossy(&value.bytes)).collect::<Vec<_>>().join(" "))
}

impl Node for SimulatedNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        match &self.guard {
            Some(guard) => guard.execute(self, operation, timeout).boxed(),
            None => self.execute(None, operation, timeout).boxed(),
        }
    }

    fn enable_types(&self, _timeout: Duration) -> BoxFuture<'_, AdminResult> {
        ready(Ok(AdminResponse::TypesEnabled)).boxed()
    }

    fn record_bulk_change(&self) -> BoxFuture<'_, ()> {
        self.mailbox().admin_requests.push(AdminRequest::RecordRestore);
        self.sleep(SAVE_TIME)
    }

    /// Takes no lock, so that clients on the same node conflict just like clients on different nodes.
    fn lock(&self, _key: &ObjectKey, _timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        ready(Some(Box::new(()) as KeyLock)).boxed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.wait(None, None, duration).map(drop).boxed()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.mailbox().view)
    }

    fn wall_time(&self) -> WallTime {
        self.mailbox().now.wall
    }

    fn instant(&self) -> Instant {
        self.mailbox().now.instant
    }
}

impl input::Connection for SimulatedNode {
    fn age(&self) -> impl DerefMut<Target = InputAge> {
        self.age.lock()
    }

    fn instant(&self) -> Instant {
        Node::instant(self)
    }

    fn wall_time(&self) -> WallTime {
        Node::wall_time(self)
    }

    fn view(&self) -> Arc<View> {
        Node::view(self)
    }

    async fn send(&self, step: Step, operation: Operation, timeout: Duration) -> ClientResult {
        self.execute(Some(step), operation, timeout).await
    }
}

impl World {
    /// Returns the first node that accepts connections, starting at `preferred`. Final reads go only to
    /// members.
    pub(super) fn node_for_task(&self, preferred: usize) -> usize {
        self.first_open_node((preferred..self.nodes.len()).chain(0..preferred)).unwrap_or(preferred)
    }

    /// Like [`Self::node_for_task`], for a client that relies on strict quorums. It stays in one region, which is
    /// determined by `client`.
    pub(super) fn local_node_for_task(&self, client: usize, preferred: usize) -> usize {
        if self.in_final_reads {
            return self.node_for_task(preferred);
        }
        let mut nodes = self.nodes_at(client % self.layout.initial_sites);
        let first = preferred % nodes.len();
        nodes.rotate_left(first);
        self.first_open_node(nodes.iter().copied()).unwrap_or(nodes[0])
    }

    fn first_open_node(&self, mut candidates: impl Iterator<Item = usize>) -> Option<usize> {
        let is_member = |node: usize| {
            self.rings_in_use().all(|ring| ring.members.contains_key(&self.layout.nodes[node]))
        };
        let accepts_calls = |&node: &usize| {
            self.nodes[node].is_up()
                && self.nodes[node].stop == StopState::Running
                && (!self.in_final_reads || is_member(node))
        };
        candidates.find(accepts_calls)
    }

    /// Starts a call on a node. `on_done` receives its output, or `None` on a timeout.
    pub(super) fn spawn<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        node: usize,
        call: impl FnOnce(SimulatedNode) -> F,
        on_done: impl FnOnce(&mut Self, Option<T>) + Clone + 'static,
    ) {
        let process = self.nodes[node].process();
        let (now, view) = self.time_and_view(process);
        let node = SimulatedNode {
            mailbox: Arc::new(Mutex::new(Mailbox {
                now,
                view,
                slots: Vec::new(),
                admin_requests: Vec::new(),
            })),
            age: Arc::new(Mutex::new(InputAge::new(now.instant))),
            guard: None,
        };
        let on_timeout = on_done.clone();
        let future = call(node.clone())
            .map(|output| Box::new(|world: &mut Self| on_done(world, Some(output))) as Completion);
        let task = Task {
            process,
            node,
            future: Box::pin(future),
            on_timeout: Box::new(|world| on_timeout(world, None)),
        };
        let id = self.tasks.next_id();
        self.poll_task(id, task);
    }

    fn time_and_view(&self, process: Process) -> (Now, Arc<View>) {
        let node = &self.nodes[process.node];
        let now = Now { instant: self.now, wall: node.wall(self.now) };
        (now, Arc::new(node.view(&self.layout)))
    }

    fn poll_task(&mut self, id: u64, mut task: Task) {
        if let Poll::Ready(completion) =
            task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            return completion(self);
        }
        let admin_requests = std::mem::take(&mut task.node.mailbox().admin_requests);
        for request in admin_requests {
            if self.is_current(task.process) {
                self.send_admin_request(task.process.node, request);
            }
        }
        for (slot_index, slot) in task.node.mailbox().slots.iter_mut().enumerate() {
            let Some((operation, mut duration)) = slot.request.take() else { continue };
            let wait_id = self.tasks.next_id();
            self.tasks.waits.insert(wait_id, (id, slot_index));
            if let Some(operation) = operation {
                let shard = self
                    .layout
                    .shard_at(task.process.node, operation.partition(self.layout.ring.partitions));
                let deadline =
                    Deadline::after(self.nodes[task.process.node].now(self.now).instant, duration);
                let input = Input::Client(ClientRequest {
                    id: ClientRequestId(wait_id),
                    operation,
                    deadline,
                });
                if matches!(slot.step, Some(Step::Request | Step::Check)) {
                    self.admissions.pipelined.insert(ClientRequestId(wait_id));
                }
                self.schedule(Duration::from_micros(20), Event::step(task.process, shard, input));
                duration += RESPONSE_GRACE;
                self.schedule(duration, Event::TaskTimeout(wait_id));
            } else {
                self.schedule(duration, Event::WakeTask(wait_id));
            }
        }
        self.tasks.running.insert(id, task);
    }

    /// Resumes a task whose request has completed or whose sleep has ended.
    pub(super) fn resume_task(&mut self, wait_id: u64, reply: Option<ClientResult>) {
        let Some((id, slot_index)) = self.tasks.waits.remove(&wait_id) else { return };
        let Some(task) = self.tasks.running.remove(&id) else { return };
        let waker = {
            let mailbox = &mut *task.node.mailbox();
            (mailbox.now, mailbox.view) = self.time_and_view(task.process);
            let slot = &mut mailbox.slots[slot_index];
            (slot.is_done, slot.reply) = (true, reply);
            slot.waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
        self.poll_task(id, task);
    }

    /// Ends a task whose node has not answered.
    pub(super) fn time_out_task(&mut self, wait_id: u64) {
        let is_waiting = self.tasks.waits.get(&wait_id).is_some_and(|(id, slot)| {
            self.tasks.running.get(id).is_some_and(|task| {
                self.is_current(task.process) && task.node.mailbox().slots[*slot].step.is_some()
            })
        });
        if is_waiting {
            return self.schedule(TIMEOUT, Event::TaskTimeout(wait_id));
        }
        let task =
            self.tasks.waits.remove(&wait_id).and_then(|(id, _)| self.tasks.running.remove(&id));
        if let Some(task) = task {
            (task.on_timeout)(self);
        }
    }

    pub(super) fn finish_tasks(&mut self) {
        while !self.tasks.is_empty() {
            self.run_until(self.now.after(Duration::from_millis(10)));
        }
    }
}
