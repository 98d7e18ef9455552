//! Carries a tool's requests to a node, loses some, and kills the tool at a random one.

#![expect(clippy::disallowed_types, reason = "the client library names its times so")]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable, join_all};
use parking_lot::Mutex;
use stator_client::{ClientError, Endpoint, Outcome, Problem};
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::effect::Input;
use stator_core::protocol::message::Route;
use stator_core::protocol::query::{Query, QueryId, QueryResponses};
use stator_core::protocol::request::Outcome as NodeOutcome;
use stator_core::ring::view::View;
use stator_core::time::Instant;
use stator_db::Error;
use stator_tool::cluster::{Horizon, Host, Reply};

use super::executor::Terminal;
use super::values;
use crate::clock::true_time;
use crate::event::Event;
use crate::members::http_address;
use crate::network::Site;
use crate::node::StopState;
use crate::rng::Chance;
use crate::world::World;
use crate::world::tasks::{SimulatedNode, TIMEOUT};

/// An endpoint that passes each request to another member.
const BALANCER: &str = "balancer:7411";
const MAX_LATENCY: Duration = Duration::from_millis(3);
/// How often a connection fails before a request, and how often after it.
const BREAK_CHANCE: Chance = Chance::per_mille(2);

/// For each key, the number of writes that may still take effect.
#[derive(Clone, Default)]
pub(super) struct Doubts(Arc<Mutex<BTreeMap<ObjectKey, u32>>>);

impl Doubts {
    pub(super) fn contains(&self, key: &ObjectKey) -> bool {
        self.0.lock().get(key).is_some_and(|count| *count > 0)
    }
}

/// One run of a tool, or an application.
pub(super) struct Process {
    pub(super) terminal: Terminal,
    site: Site,
    doubts: Doubts,
    /// If set, a rescue sends only this bucket's rows. The checkers of other clients expect no writes but their own.
    pub(super) rescued_bucket: Option<BucketName>,
    pub(super) break_chance: Chance,
    fuse: Mutex<Fuse>,
}

struct Fuse {
    /// The process dies as it begins to wait for the last of these.
    remaining_waits: u64,
    tasks: Vec<AbortHandle>,
}

impl Process {
    pub(super) const fn new(terminal: Terminal, site: Site, doubts: Doubts, waits: u64) -> Self {
        let fuse = Mutex::new(Fuse { remaining_waits: waits, tasks: Vec::new() });
        Self { terminal, site, doubts, rescued_bucket: None, break_chance: BREAK_CHANCE, fuse }
    }

    /// Returns `None` if the process is killed.
    pub(super) fn run<F: Future>(
        &self,
        task: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        let (task, handle) = abortable(task);
        let mut fuse = self.fuse.lock();
        if fuse.remaining_waits == 0 {
            handle.abort();
        }
        fuse.tasks.push(handle);
        task.map(Result::ok)
    }

    pub(super) fn kill(&self) {
        let mut fuse = self.fuse.lock();
        fuse.remaining_waits = 0;
        fuse.tasks.drain(..).for_each(|task| task.abort());
    }

    /// Waits for the network or a disk.
    pub(super) fn wait(&self) -> BoxFuture<'static, ()> {
        let remaining = {
            let mut fuse = self.fuse.lock();
            fuse.remaining_waits = fuse.remaining_waits.saturating_sub(1);
            fuse.remaining_waits
        };
        if remaining == 0 {
            self.kill();
        }
        self.terminal.sleep_up_to(MAX_LATENCY)
    }
}

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) process: Arc<Process>,
    pub(super) endpoint: Endpoint,
    pub(super) confirms_reads: bool,
    pub(super) yields_since: Option<Horizon>,
}

impl Connection {
    /// Connects to a load balancer, or to a member.
    pub(super) async fn open(process: Arc<Process>) -> Self {
        let site = process.site;
        let member = process.terminal.in_world(move |world| world.pick_member(site)).await;
        let member = member.filter(|_| process.terminal.rng().roll(Chance::percent(60)));
        let address = member.map_or_else(|| BALANCER.to_owned(), http_address);
        let endpoint = address.parse().expect("a name and a port are an endpoint");
        Self { process, endpoint, confirms_reads: false, yields_since: None }
    }

    /// Sends a request that changes no object. `serve` is the node's handler.
    pub(super) async fn request<T, F>(&self, serve: impl FnOnce(Server) -> F) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        self.exchange(Outcome::Refused, serve).await
    }

    pub(super) async fn read<T, F>(
        &self,
        call: impl FnOnce(SimulatedNode) -> F + Send + 'static,
    ) -> Reply<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + 'static,
    {
        self.request(|server| async move {
            let result = server.call(call).await.ok_or_else(|| self.broken(Outcome::Refused))?;
            result.map_err(|error| values::error(&error, Outcome::Refused))
        })
        .await
    }

    pub(super) async fn write<T, F>(
        &self,
        key: ObjectKey,
        call: impl FnOnce(SimulatedNode, ObjectKey) -> F + Send + 'static,
    ) -> Reply<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + 'static,
    {
        let Doubts(doubts) = self.process.doubts.clone();
        // The node goes on if the tool dies.
        let tracked = async move |node| {
            *doubts.lock().entry(key.clone()).or_default() += 1;
            let result = call(node, key.clone()).await;
            if result.as_ref().err().is_none_or(|error| error.outcome() == NodeOutcome::Refused) {
                *doubts.lock().entry(key).or_default() -= 1;
            }
            result
        };
        let serve = |server: Server| async move {
            let result = server.call(tracked).await;
            let result = result.ok_or_else(|| self.broken(Outcome::Indeterminate))?;
            result.map_err(|error| match error.outcome() {
                NodeOutcome::Refused => values::error(&error, Outcome::Refused),
                NodeOutcome::Indeterminate => values::error(&error, Outcome::Indeterminate),
            })
        };
        self.exchange(Outcome::Indeterminate, serve).await
    }

    async fn exchange<T, F>(&self, if_lost: Outcome, serve: impl FnOnce(Server) -> F) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        let terminal = self.process.terminal.clone();
        self.process.wait().await;
        let site = self.process.site;
        let endpoint = self.endpoint.to_string();
        let node = terminal.in_world(move |world| world.node_at(&endpoint, site)).await;
        let Some(node) = node.filter(|_| !terminal.rng().roll(self.process.break_chance)) else {
            let cause = "connection refused".to_owned();
            return Err(ClientError::Unreachable { endpoint: self.endpoint.to_string(), cause });
        };
        let response = serve(Server { terminal: terminal.clone(), node }).await;
        self.process.wait().await;
        if terminal.rng().roll(self.process.break_chance) {
            Err(self.broken(if_lost))
        } else {
            response
        }
    }

    fn broken(&self, outcome: Outcome) -> ClientError {
        let cause = "connection reset".to_owned();
        ClientError::Broken { endpoint: self.endpoint.to_string(), cause, outcome }
    }
}

impl Host for Connection {
    fn now(&self) -> SystemTime {
        values::system_time(true_time(self.instant()))
    }

    fn instant(&self) -> Instant {
        self.process.terminal.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.process.terminal.sleep(duration)
    }

    fn random(&self) -> u128 {
        self.process.terminal.rng().bits().into()
    }

    fn run_beside(&self, task: BoxFuture<'static, ()>) {
        self.process.terminal.spawn(self.process.run(task).map(drop).boxed());
    }
}

/// A node, as its handlers see it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) terminal: Terminal,
    pub(super) node: usize,
}

impl Server {
    /// Returns `None` if the node dies.
    async fn call<T, F>(&self, call: impl FnOnce(SimulatedNode) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let node = self.node;
        let output = self.terminal.submit(Duration::ZERO, move |world, sender| {
            let sender = Rc::new(Cell::new(Some(sender)));
            world.spawn(node, call, move |_, output| {
                _ = sender.take().zip(output).map(|(sender, output)| sender.send(output));
            });
        });
        output.await
    }

    pub(super) async fn view(&self) -> View {
        let node = self.node;
        self.terminal.in_world(move |world| world.nodes[node].view(&world.layout)).await
    }

    pub(super) async fn admin(&self, request: AdminRequest) -> Reply<AdminResponse> {
        let node = self.node;
        let response = self.terminal.submit(Duration::ZERO, move |world, sender| {
            if world.is_responsive(node) {
                let id = world.stats.next_request();
                world.tools().admin_requests.insert(id, sender);
                world.send_admin_request(node, request);
            }
        });
        let response = self.terminal.timeout(3 * TIMEOUT, response).await;
        response
            .ok_or_else(busy)?
            .map_err(|error| problem(503, error.to_string(), Outcome::Refused))
    }

    pub(super) async fn query(&self, query: Query) -> QueryResponses {
        let node = self.node;
        let routed = query.clone();
        let shards = self.terminal.in_world(move |world| match routed.route() {
            Some(Route::Key(key)) => vec![world.layout.shard_of(node, key)],
            Some(Route::Partition(partition)) => vec![world.layout.shard_at(node, partition)],
            _ => (0..world.nodes[node].shards.len() as u8).collect(),
        });
        let shards = shards.await;
        let ask = |&shard: &u8| {
            let timeout = query.timeout();
            let query = query.clone();
            let response = self.terminal.submit(Duration::ZERO, move |world, sender| {
                let tools = world.tools();
                tools.last_query += 1;
                let id = QueryId(tools.last_query);
                tools.queries.insert(id, sender);
                let process = world.nodes[node].process();
                world.schedule(
                    Duration::ZERO,
                    Event::step(process, shard, Input::Query { id, query }),
                );
            });
            self.terminal.timeout(timeout, response)
        };
        let received = join_all(shards.iter().map(ask)).await.into_iter().flatten().collect();
        QueryResponses { expected: shards.len() as u8, received }
    }
}

pub(super) fn busy() -> ClientError {
    problem(503, "the node is not ready, or is busy".to_owned(), Outcome::Refused)
}

pub(super) fn problem(status: u16, detail: String, outcome: Outcome) -> ClientError {
    named_problem(status, "", detail, outcome)
}

pub(super) fn named_problem(
    status: u16,
    slug: &str,
    detail: String,
    outcome: Outcome,
) -> ClientError {
    let problem = Problem {
        status,
        slug: slug.to_owned(),
        title: String::new(),
        detail,
        outcome,
        retry_after: None,
    };
    ClientError::Problem(problem.into())
}

impl World {
    fn accepts_tools(&self, node: usize) -> bool {
        self.is_responsive(node) && self.nodes[node].stop == StopState::Running
    }

    fn pick_member(&mut self, site: Site) -> Option<usize> {
        let mut members = self.live_members();
        members.retain(|&node| self.layout.sites[node] == site && self.accepts_tools(node));
        (!members.is_empty()).then(|| *self.tools().rng.pick(&members))
    }

    fn node_at(&mut self, endpoint: &str, site: Site) -> Option<usize> {
        if endpoint.ends_with(BALANCER) {
            return self.pick_member(site);
        }
        let node = (0..self.nodes.len()).find(|&node| endpoint.ends_with(&http_address(node)));
        node.filter(|&node| self.accepts_tools(node))
    }
}
