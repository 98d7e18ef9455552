//! Runs calls of [`Db`], the code that serves real clients, at simulated nodes. A task is polled whenever a reply arrives.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::membership::admin::{AdminResponse, AdminResult};
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{ClientRequest, ClientRequestId, ClientResult, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Deadline, Instant, Now, WallTime};
use stator_db::{Db, Error, KeyLock, Node};

use super::World;
use crate::event::{Event, Process};
use crate::node::Stop;

/// The ids of tasks' requests begin here, above those of strong keys.
pub(super) const FIRST: u64 = 3 << 61;
/// How long a node has for each operation, and how much longer a client waits for it.
const TIMEOUT: Duration = Duration::from_secs(2);
const SLACK: Duration = Duration::from_millis(500);
const MAX_VALUE_BYTES: usize = 8 << 20;

/// What happens in the world when a task has ended.
type Completion = Box<dyn FnOnce(&mut World)>;

#[derive(Default)]
pub(super) struct Tasks {
    open: BTreeMap<u64, Task>,
    /// The task behind each request and sleep that is in flight, and its number there.
    waits: BTreeMap<u64, (u64, usize)>,
    ids: u64,
}

struct Task {
    at: Process,
    node: SimulatedNode,
    future: Pin<Box<dyn Future<Output = Completion>>>,
    on_timeout: Completion,
}

impl Tasks {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn next_id(&mut self) -> u64 {
        self.ids += 1;
        FIRST + self.ids
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").field("waits", &self.waits).finish_non_exhaustive()
    }
}

/// The node as one task sees it.
#[derive(Clone)]
pub(super) struct SimulatedNode(Arc<Mutex<Mailbox>>);

struct Mailbox {
    now: Now,
    view: Arc<View>,
    slots: Vec<Slot>,
}

#[derive(Default)]
struct Slot {
    /// Until the world has taken it. Without an operation, the task sleeps.
    wait: Option<(Option<Operation>, Duration)>,
    is_over: bool,
    reply: Option<ClientResult>,
    waker: Option<Waker>,
}

impl SimulatedNode {
    pub(super) fn db(&self) -> Db<'_> {
        Db::new(self, TIMEOUT, MAX_VALUE_BYTES)
    }

    fn mailbox(&self) -> MutexGuard<'_, Mailbox> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait(&self, operation: Option<Operation>, duration: Duration) -> Option<ClientResult> {
        let slot = {
            let slots = &mut self.mailbox().slots;
            slots.push(Slot { wait: Some((operation, duration)), ..Slot::default() });
            slots.len() - 1
        };
        poll_fn(|context| {
            let slot = &mut self.mailbox().slots[slot];
            slot.waker = Some(context.waker().clone());
            if slot.is_over { Poll::Ready(slot.reply.take()) } else { Poll::Pending }
        })
        .await
    }
}

/// The values that a get shows, separated by spaces.
pub(super) async fn read_text(db: &Db<'_>, key: &ObjectKey) -> Result<String, Error> {
    let state = db.get(key).await?.state;
    let values = state.siblings().iter().filter_map(|sibling| sibling.live(db.now()));
    Ok(values.map(|value| String::from_utf8_lossy(&value.bytes)).collect::<Vec<_>>().join(" "))
}

impl Node for SimulatedNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        self.wait(Some(operation), timeout)
            .map(|reply| reply.expect("a request has a reply"))
            .boxed()
    }

    fn enable_types(&self, _timeout: Duration) -> BoxFuture<'_, AdminResult> {
        ready(Ok(AdminResponse::TypesEnabled)).boxed()
    }

    /// Without a lock, clients of one node conflict like those of different nodes.
    fn lock(&self, _key: &ObjectKey, _timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        ready(Some(Box::new(()) as KeyLock)).boxed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.wait(None, duration).map(drop).boxed()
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

impl World {
    /// The first node from `wanted` on that takes connections. The last reads go to a member.
    pub(super) fn node_for_task(&self, wanted: usize) -> usize {
        let is_member = |node: usize| {
            self.rings_in_use().all(|ring| ring.members.contains_key(&self.layout.nodes[node]))
        };
        let takes_calls = |&node: &usize| {
            self.nodes[node].is_up()
                && self.nodes[node].stop == Stop::NotAsked
                && (!self.last || is_member(node))
        };
        (wanted..self.nodes.len()).chain(0..wanted).find(takes_calls).unwrap_or(wanted)
    }

    /// Starts a call at a node. `ended` gets its output, or none if the client gives up.
    pub(super) fn spawn<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        node: usize,
        call: impl FnOnce(SimulatedNode) -> F,
        ended: impl FnOnce(&mut Self, Option<T>) + Clone + 'static,
    ) {
        let at = self.nodes[node].process();
        let (now, view) = self.surroundings(at);
        let node = SimulatedNode(Arc::new(Mutex::new(Mailbox { now, view, slots: Vec::new() })));
        let gave_up = ended.clone();
        let future = call(node.clone())
            .map(|output| Box::new(|world: &mut Self| ended(world, Some(output))) as Completion);
        let task = Task {
            at,
            node,
            future: Box::pin(future),
            on_timeout: Box::new(|world| gave_up(world, None)),
        };
        let id = self.tasks.next_id();
        self.poll_task(id, task);
    }

    fn surroundings(&self, at: Process) -> (Now, Arc<View>) {
        let node = &self.nodes[at.node];
        let now = Now { instant: self.now, wall: node.wall(self.now) };
        (now, Arc::new(node.view(&self.layout)))
    }

    fn poll_task(&mut self, id: u64, mut task: Task) {
        if let Poll::Ready(ended) =
            task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            return ended(self);
        }
        for (number, slot) in task.node.mailbox().slots.iter_mut().enumerate() {
            let Some((operation, mut duration)) = slot.wait.take() else { continue };
            let wait = self.tasks.next_id();
            self.tasks.waits.insert(wait, (id, number));
            if let Some(operation) = operation {
                let shard = self
                    .layout
                    .shard_at(task.at.node, operation.partition(self.layout.ring.partitions));
                let deadline =
                    Deadline::after(self.nodes[task.at.node].now(self.now).instant, duration);
                let input =
                    Input::Client(ClientRequest { id: ClientRequestId(wait), operation, deadline });
                self.after(Duration::from_micros(20), Event::turn(task.at, shard, input));
                duration += SLACK;
                self.after(duration, Event::TaskTimeout(wait));
            } else {
                self.after(duration, Event::TaskWakes(wait));
            }
        }
        self.tasks.open.insert(id, task);
    }

    /// A request of a task has its reply, or a sleep is over.
    pub(super) fn resume_task(&mut self, wait: u64, reply: Option<ClientResult>) {
        let Some((id, number)) = self.tasks.waits.remove(&wait) else { return };
        let Some(task) = self.tasks.open.remove(&id) else { return };
        let waker = {
            let mailbox = &mut *task.node.mailbox();
            (mailbox.now, mailbox.view) = self.surroundings(task.at);
            let slot = &mut mailbox.slots[number];
            (slot.is_over, slot.reply) = (true, reply);
            slot.waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
        self.poll_task(id, task);
    }

    /// Ends a task whose node has not answered.
    pub(super) fn time_out_task(&mut self, wait: u64) {
        let task = self.tasks.waits.remove(&wait).and_then(|(id, _)| self.tasks.open.remove(&id));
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
