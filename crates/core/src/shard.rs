//! One shard of a node, which routes each event to the relevant state machines.
//!
//! The paper, 5. A shard owns the replicas of its partitions and coordinates requests for them. The caller
//! passes [`Shard::step`] one event at a time, with the current time, and executes the resulting effects. A
//! step never blocks, reads a clock or touches a socket.

mod background;
mod changes;
mod collect;
mod copying;
mod expiry;
mod handoff;
mod lifecycle;
mod messages;
mod postpone;
mod probing;
mod query;
mod read_ahead;
mod serve;
mod status;
mod strong;
mod tasks;
pub mod transfer;
mod unsent;
mod witness;

pub use background::MAX_SCRUB_BYTES;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::read_ahead::ReadAhead;
use self::strong::{Host, Origin, ParsedRequest, Requester, StrongKeys};
use self::unsent::UnsentResponses;
use crate::collections::Table;
use crate::coordinator::fetch::page_result;
use crate::coordinator::forwarded::{Admission, DEDUP_WINDOW, ForwardedPuts};
use crate::coordinator::postponed::{Postponed, PostponedRequest};
use crate::coordinator::start::{start_delete, start_fetch, start_get, start_list, start_put};
use crate::coordinator::{DeleteRequest, GetOrigin, Machine, PutOrigin, RequestInfo, Step};
use crate::hints::{HintLimits, Hints};
use crate::identity::{BootNumber, NodeId};
use crate::object::ObjectKey;
use crate::object::context::Sealer;
use crate::peers::budget::BackgroundBudget;
use crate::peers::delivery::Deliveries;
use crate::peers::probes::PROBE_INTERVAL;
use crate::peers::{DelaySampler, Peers};
use crate::protocol::changes::CHANGE_RETENTION;
use crate::protocol::collect::COLLECT_INTERVAL;
use crate::protocol::effect::{DiskLevel, Effect, Effects, Input, Ticket, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, RequestIds, ShardMessage};
use crate::protocol::request::{
    ClientRequest, ClientRequestId, NewValue, Operation, Precedence, PutRequest, RequestError,
    Response, StrongRequest,
};
use crate::protocol::status::BackgroundCounts;
use crate::protocol::store::ReadStore;
use crate::random::Random;
use crate::repair::exchange::Schedule;
use crate::replica::readable::ReadablePartitions;
use crate::replica::{ChangeLogs, LogSettings, Replica, Waiter};
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::shard::tasks::{MAX_TASKS, Task};
use crate::shard::transfer::{Inbound, Outbound};
use crate::step::{Env, Event, StepContext, TaskStep};
use crate::time::{BytesPerSecond, Deadline, Instant, Now};
use crate::token::{Partition, ShardSlot};
use crate::types::{Change, Head};

/// Repairs of strong keys are deferred while this many strong requests are in progress.
const MAX_STRONG_REPAIRS: usize = 256;

#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub me: NodeId,
    /// The index of this shard within the node, from 0.
    pub shard: u8,
    /// The number of shards of the node. Partition p belongs to shard `p mod shards`.
    pub shards: u8,
    pub sealer: Sealer,
    /// The node's boot number, used to check that saved trees are current.
    pub boot: BootNumber,
    /// Whether the store survived since the node last ran.
    pub store: StoreCondition,
    /// Limits on the hints that this shard stores.
    pub hint_limits: HintLimits,
    /// Capacity of the object cache, in bytes.
    pub cache_bytes: u64,
    /// How often the scrub reads every object, to verify its checksum and its tree.
    pub scrub_interval: Duration,
    /// Maximum bytes read per scrub step. At least one object is always read.
    pub max_scrub_bytes: u64,
    /// Whether scans request an [`Effect::ReadAhead`] before each page. Only useful with a real disk.
    pub read_ahead: bool,
    /// How long garbage waits for a collection round. Also the minimum interval between passes over a
    /// partition (rule 13, collection).
    pub collect_interval: Duration,
    /// How long change logs keep their entries (rule 23, the change feed).
    pub change_retention: Duration,
    /// The upper rate limit for background work (rule 20, background budget).
    pub max_background_rate: BytesPerSecond,
    /// Maximum number of concurrent client and forwarded requests. Further requests are refused.
    pub max_requests: usize,
}

impl ShardConfig {
    /// The default configuration for a single-shard node on its first boot.
    pub fn new(me: NodeId, sealer: Sealer) -> Self {
        Self {
            me,
            shard: 0,
            shards: 1,
            sealer,
            boot: BootNumber(1),
            store: StoreCondition::Intact,
            hint_limits: HintLimits::default(),
            cache_bytes: 1 << 20,
            scrub_interval: Duration::from_hours(1),
            max_scrub_bytes: MAX_SCRUB_BYTES,
            read_ahead: false,
            collect_interval: COLLECT_INTERVAL,
            change_retention: CHANGE_RETENTION,
            max_background_rate: BytesPerSecond::DEFAULT_CEILING,
            max_requests: 1_000,
        }
    }

    /// Whether a partition belongs to this shard.
    fn owns(&self, partition: Partition) -> bool {
        partition.shard(self.shards) == self.shard
    }

    const fn slot(&self) -> ShardSlot {
        ShardSlot { index: self.shard, count: self.shards }
    }
}

/// Whether a node's store survived since the node last ran (rule 19, lost data).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreCondition {
    /// The store is the one from the last run, or this is the first run.
    #[default]
    Intact,
    /// The store was lost, or was moved aside as an outdated copy. The current one started empty.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Shard {
    config: ShardConfig,
    view: Arc<View>,
    replica: Replica,
    peers: Peers,
    sampler: DelaySampler,
    requests: Table<RequestId, Machine>,
    /// Requests waiting to be retried.
    postponed: BTreeMap<RequestId, Box<Postponed>>,
    /// Whether a connection is being made to any node that requests may need.
    is_connecting: bool,
    forwarded: ForwardedPuts,
    hints: Hints,
    hint_cursors: BTreeMap<NodeId, handoff::Cursor>,
    /// Whether the hints from before startup have been counted.
    hints_counted: bool,
    deliveries: Deliveries,
    unsent_responses: UnsentResponses,
    budget: BackgroundBudget,
    fairness: background::Fairness,
    read_ahead: ReadAhead,
    ids: RequestIds,
    disk: DiskLevel,
    tasks: BTreeMap<RequestId, Task>,
    schedule: Schedule,
    collections: collect::CollectState,
    inspections: lifecycle::Inspections,
    readable: ReadablePartitions,
    inbound: Inbound,
    outbound: Outbound,
    /// Responses to old owners that are handing over a partition, each waiting for a batch to sync.
    unsynced_responses: Vec<(Ticket, NodeId, ShardMessage)>,
    /// Whether [`Timer::Move`] is set.
    is_moving: bool,
    /// The ring for which this shard has reported that it has no misplaced hints.
    hints_placed_ring: Option<RingVersion>,
    counts: BackgroundCounts,
    /// `None` only while borrowed by [`Host::run`].
    strong: Option<Box<StrongKeys>>,
    /// Divergent strong keys, and the tasks waiting for a Paxos round on each.
    undecided: Vec<(ObjectKey, RequestId)>,
    unsynced_queries: Vec<query::UnsyncedQuery>,
    witness: witness::Witness,
    /// When [`Timer::Probe`] is due, if it is set.
    probe_timer: Option<Instant>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The store can't be read yet.
    Starting,
    Running,
    /// The shard is shutting down and starts no new work.
    Stopping,
}

/// The part of a shard that a request id belongs to. All ids come from one sequence, so there is at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdOwner {
    Request,
    Postponed,
    Task,
    Strong,
}

impl Shard {
    /// Creates a shard with fresh actor ids (rule 1).
    pub fn new(config: ShardConfig, random: Random, view: Arc<View>) -> Self {
        let ShardConfig { shard, shards, boot, change_retention: retention, .. } = config;
        let mut replica = Replica::new(random.child("actor ids"), config.cache_bytes);
        replica.changes = ChangeLogs::new(LogSettings { shard, shards, boot, retention });
        replica.set_lifecycles(&view.lifecycles);
        let mut shard = Self {
            replica,
            peers: Peers::default(),
            sampler: DelaySampler::default(),
            requests: Table::default(),
            postponed: BTreeMap::new(),
            is_connecting: true,
            forwarded: ForwardedPuts::default(),
            hint_cursors: BTreeMap::new(),
            hints_counted: false,
            hints: Hints::new(random.child("hints"), config.hint_limits),
            deliveries: Deliveries::default(),
            unsent_responses: UnsentResponses::default(),
            budget: BackgroundBudget::new(config.max_background_rate),
            fairness: background::Fairness::default(),
            read_ahead: ReadAhead::new(config.read_ahead),
            ids: RequestIds::new(config.shard, random.child("request ids").bits()),
            disk: DiskLevel::default(),
            phase: Phase::Starting,
            tasks: BTreeMap::new(),
            schedule: Schedule::new(random.child("exchanges")),
            collections: collect::CollectState::default(),
            inspections: lifecycle::Inspections::default(),
            readable: ReadablePartitions::default(),
            inbound: Inbound::default(),
            outbound: Outbound::default(),
            unsynced_responses: Vec::new(),
            is_moving: false,
            hints_placed_ring: None,
            counts: BackgroundCounts::default(),
            strong: Some(Box::new(StrongKeys::new(random.child("strong keys")))),
            undecided: Vec::new(),
            unsynced_queries: Vec::new(),
            witness: witness::Witness::new(boot),
            probe_timer: None,
            config,
            view,
        };
        shard.update_replica();
        shard
    }

    /// Handles one event and returns effects. The store is read during the step; writes are effects.
    pub fn step(&mut self, now: Now, input: Input, store: &dyn ReadStore, out: &mut Effects) {
        let (now, first_effect) = (self.view.clock.correct(now), out.as_slice().len());
        let env = &mut Env { now, store, out };
        self.replica.set_time(now);
        match input {
            Input::Client(request) => self.on_client(request, env),
            Input::Peer { from, message } => {
                self.peers.clear_suspicion(from);
                if message.is_response() {
                    self.record_response(now.instant, from, &message);
                }
                self.on_peer(from, message, env);
            }
            Input::NotSent { to, message } => {
                if !message.is_response() {
                    self.on_not_sent(message.request_id(), to, env);
                } else if !self.peers.is_connected(to) {
                    self.unsent_responses.push(to, message);
                }
            }
            Input::Started => self.on_started(env),
            Input::Disk(level) => self.disk = level,
            Input::Headroom(headroom) => self.budget.headroom = headroom,
            Input::Query { id, query } => self.on_query(id, query, env),
            Input::Stopping => self.stop(env.out),
            Input::LinkUp(peer) => {
                self.peers.link_up(peer);
                self.start_probing(peer, env);
                for message in self.unsent_responses.take(peer) {
                    env.out.push(Effect::Send { to: peer, message });
                }
                self.schedule_catch_up(env.now, peer);
                self.request_rounds(|owner| owner == peer, env);
                self.deliver_hints_to(peer, env);
                self.notify_requests(&Event::LinkUp(peer), env);
                self.wake_postponed(env);
            }
            Input::Unreachable(peer) => {
                self.unsent_responses.take(peer);
                if self.peers.on_dial_failed(peer) {
                    Host::run(self, env, |strong, host| strong.on_unreachable(peer, host));
                    self.notify_requests(&Event::Unreachable(peer), env);
                    self.try_open_gate(env);
                    self.wake_postponed(env);
                }
            }
            Input::LinkDown(peer) => {
                self.peers.link_down(peer);
                Host::run(self, env, |strong, host| strong.on_link_down(peer, host));
                for delivery in self.deliveries.take_for_peer(peer) {
                    self.on_delivery_finished(&delivery, Err(()), env);
                }
                self.notify_requests(&Event::LinkDown(peer), env);
                self.notify_tasks(&Event::LinkDown(peer), env);
                self.wake_postponed(env);
            }
            Input::Synced(ticket, mark) => self.on_synced(ticket, mark, env),
            Input::ReadAhead(scan) => self.on_read_ahead(scan, env),
            Input::Timer(timer) => self.on_timer(timer, env),
            Input::View(view) => self.on_view(view, env),
        }
        if !self.undecided.is_empty() {
            self.repair_undecided(env);
        }
        self.record_sent(first_effect, env);
        self.adjust_budget(env);
    }

    #[cold]
    fn repair_undecided(&mut self, env: &mut Env<'_>) {
        // Limit concurrent repairs, so that they never crowd out client requests.
        let running = self.strong.as_deref().map_or(0, StrongKeys::request_count);
        let count = MAX_STRONG_REPAIRS.saturating_sub(running).min(self.undecided.len());
        for (key, task) in self.undecided.drain(..count).collect::<Vec<_>>() {
            Host::run(self, env, |strong, host| strong.repair(key, task, host));
        }
    }

    /// Whether a timer is still needed. Timers of finished requests and tasks can be dropped.
    pub fn needs_timer(&self, timer: Timer) -> bool {
        match timer {
            Timer::Deadline(id) => self.owner_of(id).is_some(),
            Timer::Hedge(id) => self.requests.contains_key(&id),
            Timer::Retry(id) => match self.owner_of(id) {
                Some(IdOwner::Request | IdOwner::Postponed) => true,
                Some(IdOwner::Strong) => {
                    !self.strong.as_ref().is_some_and(|strong| strong.is_idle_proposer(id))
                }
                Some(IdOwner::Task) | None => false,
            },
            Timer::Tick | Timer::Move | Timer::Budget | Timer::Probe | Timer::ForgetForwarded => {
                true
            }
        }
    }

    /// Number of requests in progress.
    pub fn request_count(&self) -> usize {
        let strong = self.strong.as_deref().map_or(0, StrongKeys::request_count);
        self.requests.len() + self.postponed.len() + strong
    }

    /// Number of states that are not on disk yet.
    pub fn unsynced_count(&self) -> usize {
        self.replica.unsynced_count() + self.hints.stored.unsynced.len()
    }

    /// The ring, if this node may coordinate requests in it.
    fn ring(&self) -> Result<Arc<Ring>, RequestError> {
        self.view.ring_as_coordinator().cloned().ok_or(RequestError::NotMember)
    }

    fn step_context<'a>(&'a mut self, env: &'a mut Env<'_>) -> StepContext<'a> {
        StepContext {
            now: env.now,
            view: &self.view,
            replica: &mut self.replica,
            peers: &mut self.peers,
            sampler: &mut self.sampler,
            hints: &mut self.hints,
            deliveries: &mut self.deliveries,
            budget: &mut self.budget,
            ids: &mut self.ids,
            disk: self.disk,
            readable: &self.readable,
            counts: &mut self.counts,
            undecided: &mut self.undecided,
            sealer: &self.config.sealer,
            store: env.store,
            out: env.out,
        }
    }

    fn on_client(&mut self, request: ClientRequest, env: &mut Env<'_>) {
        match self.admit(env.now, request.deadline) {
            Ok(info) => self.start_client_request(info, request, env),
            Err(error) => {
                env.out.push(Effect::Reply { request: request.id, reply: Err(error) });
            }
        }
    }

    fn start_client_request(
        &mut self,
        info: RequestInfo,
        mut request: ClientRequest,
        env: &mut Env<'_>,
    ) {
        let client = request.id;
        if !self.witness.is_open() {
            let retry = PostponedRequest::Read(client, request.operation);
            let (ring, error) = (RingVersion::NONE, RequestError::Expired);
            return self.postpone(Postponed { info, request: retry, ring, error }, env);
        }
        if let Some(key) = request.operation.key_mut() {
            self.view.lifecycles.resolve(key);
            if let Err(inactive) = self.view.lifecycles.check(key) {
                return env
                    .out
                    .push(Effect::Reply { request: client, reply: Err(inactive.into()) });
            }
        }
        if let Operation::Changes(body) = &request.operation
            && body.node == self.config.me
        {
            let page = self.serve_changes(body, env).map_err(|denied| Box::new(denied).into());
            let reply =
                page.and_then(|page| page_result(page.map(Box::new).map(Response::Changes)));
            return env.out.push(Effect::Reply { request: client, reply });
        }
        // The request is copied only if it may have to be postponed.
        let saved = self.is_connecting.then(|| PostponedRequest::from_client(request.clone()));
        let (wall, sealer) = (env.now.wall, &self.config.sealer);
        let result = match request.operation {
            Operation::Strong(body) => {
                return self.start_strong(info, client, ParsedRequest::strong(*body, sealer), env);
            }
            Operation::Get { key, quorum, .. } if key.bucket().is_strong() => {
                return self.start_strong(info, client, ParsedRequest::get(key, &quorum), env);
            }
            Operation::Put(put) if put.key.bucket().is_strong() => {
                return self.start_strong(
                    info,
                    client,
                    ParsedRequest::put(*put, wall, sealer),
                    env,
                );
            }
            Operation::Delete { key, quorum } if key.bucket().is_strong() => {
                return self.start_strong(
                    info,
                    client,
                    ParsedRequest::delete(key, &quorum, wall),
                    env,
                );
            }
            Operation::Get { key, quorum, with_context } => {
                self.start_machine(info.id, env, |ring, cx| {
                    start_get(
                        info,
                        GetOrigin::Client { client, with_context },
                        key,
                        &quorum,
                        ring,
                        cx,
                    )
                })
            }
            Operation::Put(put) => self.start_machine(info.id, env, |ring, cx| {
                start_put(info, PutOrigin::Client(client), *put, ring, cx)
            }),
            Operation::Delete { key, quorum } => self.start_machine(info.id, env, |ring, cx| {
                start_delete(info, client, key, quorum, ring, cx)
            }),
            Operation::List(body) => self
                .start_machine(info.id, env, |ring, cx| start_list(info, client, *body, ring, cx)),
            Operation::Changes(body) => {
                let (node, message) = (body.node, ShardMessage::Changes { request: info.id, body });
                self.start_machine(info.id, env, |_, cx| {
                    start_fetch(info, client, node, message, cx)
                })
            }
            Operation::Keys(body) if body.node == self.config.me => {
                let reply = page_result(self.serve_keys(&body, env).map(Response::Keys));
                return env.out.push(Effect::Reply { request: client, reply });
            }
            Operation::Keys(body) => {
                let (node, message) = (body.node, ShardMessage::Keys { request: info.id, body });
                self.start_machine(info.id, env, |_, cx| {
                    start_fetch(info, client, node, message, cx)
                })
            }
        };
        let Err(error) = result else { return };
        let ring = RingVersion::NONE;
        match saved.filter(|_| self.is_transient(&error, ring)) {
            Some(retry) => self.postpone(Postponed { info, request: retry, ring, error }, env),
            None => env.out.push(Effect::Reply { request: client, reply: Err(error) }),
        }
    }

    fn start_strong(
        &mut self,
        info: RequestInfo,
        client: ClientRequestId,
        parsed: Result<ParsedRequest, RequestError>,
        env: &mut Env<'_>,
    ) {
        match parsed.and_then(|parsed| self.ring().map(|_| parsed)) {
            Ok(ParsedRequest { kind, request }) => Host::run(self, env, |strong, host| {
                strong.start(info, Origin::Client(client, kind), request, host);
            }),
            Err(error) => env.out.push(Effect::Reply { request: client, reply: Err(error) }),
        }
    }

    /// Starts a request's machine, if this node may coordinate. After an error, nothing was sent.
    fn start_machine(
        &mut self,
        id: RequestId,
        env: &mut Env<'_>,
        start: impl FnOnce(&Ring, &mut StepContext<'_>) -> Result<(Machine, Step), RequestError>,
    ) -> Result<(), RequestError> {
        let ring = self.ring()?;
        let (machine, step) = start(&ring, &mut self.step_context(env))?;
        self.apply_step(id, machine, step, env);
        Ok(())
    }

    /// Admits a new request and assigns its id, or returns the reason for refusing it.
    fn admit(&mut self, now: Now, deadline: Deadline) -> Result<RequestInfo, RequestError> {
        if deadline.is_expired(now.instant) {
            return Err(RequestError::Expired);
        }
        if self.phase == Phase::Stopping || self.request_count() >= self.config.max_requests {
            return Err(RequestError::Overloaded);
        }
        let id = self.ids.next();
        Ok(RequestInfo { id, started_at: now.instant, deadline })
    }

    /// Admits and starts a put that didn't come directly from a client: a forwarded put, or the write phase
    /// of a delete.
    fn admit_put(
        &mut self,
        origin: PutOrigin,
        ring: RingVersion,
        request: PutRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        match self.admit(env.now, deadline) {
            Ok(info) => self.start_admitted_put(info, origin, ring, request, env),
            Err(error) => origin.reply(Err(error), &mut self.step_context(env)),
        }
    }

    fn start_admitted_put(
        &mut self,
        info: RequestInfo,
        origin: PutOrigin,
        sender_ring: RingVersion,
        request: PutRequest,
        env: &mut Env<'_>,
    ) {
        let may_postpone = self.is_connecting || self.is_behind(sender_ring);
        let saved = may_postpone.then(|| PostponedRequest::Put(origin, request.clone()));
        let result =
            self.start_machine(info.id, env, |ring, cx| start_put(info, origin, request, ring, cx));
        let Err(error) = result else { return };
        match saved.filter(|_| self.is_transient(&error, sender_ring)) {
            Some(retry) => {
                self.postpone(Postponed { info, request: retry, ring: sender_ring, error }, env);
            }
            None => origin.reply(Err(error), &mut self.step_context(env)),
        }
    }

    fn owner_of(&self, id: RequestId) -> Option<IdOwner> {
        if self.requests.contains_key(&id) {
            Some(IdOwner::Request)
        } else if self.tasks.contains_key(&id) {
            Some(IdOwner::Task)
        } else if self.postponed.contains_key(&id) {
            Some(IdOwner::Postponed)
        } else {
            self.strong.as_ref()?.owns(id).then_some(IdOwner::Strong)
        }
    }

    /// Passes an event to the owner of an id.
    fn dispatch(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        if let Some(request) = self.requests.remove(&id) {
            return self.step_machine(id, request, event, env);
        }
        match self.owner_of(id) {
            Some(IdOwner::Postponed) => self.step_postponed(id, &event, env),
            Some(IdOwner::Task) => self.step_task(id, event, env),
            Some(IdOwner::Strong) => {
                Host::run(self, env, |strong, host| strong.on_event(id, event, host))
            }
            // The request has already finished; late responses are normal.
            Some(IdOwner::Request) | None => {}
        }
    }

    fn step_request(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        if let Some(request) = self.requests.remove(&id) {
            self.step_machine(id, request, event, env);
        }
    }

    fn step_machine(
        &mut self,
        id: RequestId,
        mut request: Machine,
        event: Event,
        env: &mut Env<'_>,
    ) {
        // Requests in progress continue even if this node has left the ring.
        let step = match self.view.ring.clone() {
            Some(ring) => request.on_event(event, &ring, &mut self.step_context(env)),
            None => Step::Waiting,
        };
        self.apply_step(id, request, step, env);
    }

    fn step_task(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        let Some(mut task) = self.tasks.remove(&id) else { return };
        match task.on_event(event, &mut self.step_context(env)) {
            TaskStep::Waiting => drop(self.tasks.insert(id, task)),
            TaskStep::Finished(outcome) => self.on_task_finished(outcome, env),
        }
    }

    /// Finds the task that sent a sub-request with its own id. Kept out of [`Self::owner_of`], since every
    /// late response would then scan all tasks.
    fn task_awaiting(&self, message: RequestId) -> Option<RequestId> {
        self.tasks.iter().find(|(_, task)| task.awaits(message)).map(|(id, _)| *id)
    }

    fn notify_requests(&mut self, event: &Event, env: &mut Env<'_>) {
        for id in self.requests.keys(|_| true) {
            self.step_request(id, event.clone(), env);
        }
    }

    fn notify_tasks(&mut self, event: &Event, env: &mut Env<'_>) {
        let in_flight: Vec<RequestId> = self.tasks.keys().copied().collect();
        for id in in_flight {
            self.step_task(id, event.clone(), env);
        }
    }

    /// A message could not be sent to a peer.
    fn on_not_sent(&mut self, request: RequestId, to: NodeId, env: &mut Env<'_>) {
        if let Some(delivery) = self.deliveries.end(request, to) {
            return self.on_delivery_finished(&delivery, Err(()), env);
        }
        let id = self.task_awaiting(request).unwrap_or(request);
        self.dispatch(id, Event::NotSent(to), env);
    }

    /// Applies the result of a machine's step: stores a machine that still waits, and continues a delete
    /// after its read.
    fn apply_step(&mut self, request: RequestId, machine: Machine, step: Step, env: &mut Env<'_>) {
        match step {
            Step::Finished => {}
            Step::Restarted(id, step) => self.apply_step(id, machine, *step, env),
            Step::Postponed(postponed) => self.postpone(*postponed, env),
            Step::Repairing(repair) => {
                if self.tasks.len() < MAX_TASKS {
                    self.tasks.insert(request, Task::ReadRepair(*repair));
                }
            }
            Step::Waiting => {
                self.requests.insert(request, machine);
            }
            Step::ReadForDelete(DeleteRequest { client, key, quorum, deadline }, read) => {
                let (value, context) = if Head::from_state(&read.state).value.is_some() {
                    (NewValue::Typed(Box::new(Change::delete(read.seen()))), None)
                } else {
                    (NewValue::Tombstone, read.context)
                };
                let put =
                    PutRequest { key, context, value, quorum, precedence: Precedence::Newest };
                self.admit_put(PutOrigin::Client(client), RingVersion::NONE, put, deadline, env);
            }
        }
    }

    fn on_synced(&mut self, ticket: Ticket, mark: Mark, env: &mut Env<'_>) {
        self.witness.on_synced(ticket, mark);
        self.announce_mark(env);
        self.hints.stored.unsynced.release(ticket);
        self.send_agreements(ticket, env.out);
        self.on_moves_synced(ticket, env.out);
        self.flush_exchange_responses(ticket, env.out);
        Host::run(self, env, |strong, host| strong.on_synced(ticket, host));
        self.flush_query_responses(ticket, env.out);
        for waiter in self.replica.on_synced(ticket) {
            match waiter {
                Waiter::Peer { node, request, partition, hint_owner, received_at } => {
                    let round = self.replica.rounds.get(partition);
                    let service_time = env.now.instant.since(received_at);
                    self.acknowledge(node, request, round, hint_owner, service_time, env);
                }
                Waiter::Proposer { node, request, number, partition, epoch } => {
                    let requester = Requester { node, request, number };
                    Host::run(self, env, |strong, host| {
                        strong.on_state_synced(requester, partition, epoch, host);
                    });
                }
                Waiter::Coordinator(request) => {
                    self.sampler.on_synced(env.now.instant, request);
                    self.dispatch(request, Event::Synced, env);
                }
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, env: &mut Env<'_>) {
        match timer {
            Timer::Deadline(request) => self.dispatch(request, Event::Deadline, env),
            Timer::Retry(request) => self.dispatch(request, Event::Retry, env),
            Timer::Hedge(request) => self.dispatch(request, Event::Hedge, env),
            // The trees were saved at shutdown, and must not change.
            Timer::Tick | Timer::Move | Timer::Budget if self.phase == Phase::Stopping => {}
            Timer::Tick | Timer::Move | Timer::Budget if !self.witness.is_open() => {
                env.out.push(Effect::SetTimer { at: env.now.instant.after(PROBE_INTERVAL), timer });
            }
            Timer::Probe => self.on_probe_timer(env),
            Timer::Move => self.on_move(env),
            Timer::Tick => self.on_tick(env),
            Timer::Budget => self.on_budget(env),
            Timer::ForgetForwarded => {
                if let Some(at) = self.forwarded.expire(env.now.instant) {
                    env.out.push(Effect::SetTimer { at, timer: Timer::ForgetForwarded });
                }
            }
        }
    }

    /// Handles a put forwarded by another node. Duplicates are not minted again.
    fn on_forwarded(
        &mut self,
        (from, request, ring): (NodeId, RequestId, RingVersion),
        put: PutRequest,
        (deadline, expires): (Deadline, Deadline),
        env: &mut Env<'_>,
    ) {
        if put.key.bucket().is_strong() {
            // The sender runs a release that predates strong keys.
            let (origin, key) = (Origin::ForwardedPut { node: from, request }, put.key.clone());
            return match ParsedRequest::put(put, env.now.wall, &self.config.sealer) {
                Ok(parsed) => {
                    self.on_forwarded_strong(from, request, origin, parsed.request, expires, env);
                }
                Err(error) => {
                    Host::run(self, env, |_, host| strong::refuse(origin, key, error, host));
                }
            };
        }
        let origin = PutOrigin::Forwarded { node: from, request, expires };
        match self.admit_forwarded(from, request, env) {
            Admission::Duplicate => {}
            Admission::Full => {
                origin.reply(Err(RequestError::Overloaded), &mut self.step_context(env));
            }
            Admission::New => self.admit_put(origin, ring, put, deadline, env),
        }
    }

    /// Handles a forwarded request for a strong key. Duplicates are ignored, as for puts (rule 2).
    fn on_forwarded_strong(
        &mut self,
        from: NodeId,
        id: RequestId,
        origin: Origin,
        request: StrongRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        let admission = match self.admit_forwarded(from, id, env) {
            Admission::Duplicate => return,
            Admission::Full => Err(RequestError::Overloaded),
            Admission::New => self.admit(env.now, deadline),
        };
        let admission = admission.and_then(|info| self.ring().map(|_| info));
        Host::run(self, env, |strong, host| match admission {
            Ok(info) => strong.start(info, origin, request, host),
            Err(error) => strong::refuse(origin, request.key, error, host),
        });
    }

    /// Checks a forwarded request for duplicates, and records it if new.
    fn admit_forwarded(
        &mut self,
        from: NodeId,
        request: RequestId,
        env: &mut Env<'_>,
    ) -> Admission {
        let admission = self.forwarded.admit(env.now.instant, from, request);
        if admission == Admission::New && self.forwarded.needs_timer() {
            let at = env.now.instant.after(DEDUP_WINDOW);
            env.out.push(Effect::SetTimer { at, timer: Timer::ForgetForwarded });
        }
        admission
    }
}

/// The partition of a key, or the first partition while no ring is known.
fn partition_of(view: &View, key: &ObjectKey) -> Partition {
    view.ring.as_ref().map_or(Partition::new(0), |ring| ring.partition_of(key.token()))
}

#[cfg(test)]
mod tests;
