//! One shard of a node: passes each event to the state machines that it concerns.
//!
//! The paper, 5. A shard owns the replicas of its partitions and coordinates requests for them. Its caller
//! passes [`Shard::step`] one event at a time, with the current time, and carries out the effects that it
//! returns. A step never blocks, reads a clock or touches a socket.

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

pub use background::SCRUB_AT_MOST;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::read_ahead::ReadAhead;
use self::strong::{Asker, Host, Origin, Parsed, StrongKeys};
use self::unsent::WaitingAnswers;
use crate::collections::Table;
use crate::coordinator::fetch::page_reply;
use crate::coordinator::forwarded::{Admission, ForwardedPuts, REMEMBER_FORWARDED};
use crate::coordinator::postponed::{Postponed, PostponedRequest};
use crate::coordinator::start::{start_delete, start_fetch, start_get, start_list, start_put};
use crate::coordinator::{DeleteRequest, GetOrigin, Machine, PutOrigin, RequestInfo, Step};
use crate::hints::HintLimits;
use crate::hints::Hints;
use crate::identity::{BootNumber, NodeId};
use crate::object::ObjectKey;
use crate::object::context::Sealer;
use crate::peers::budget::Budget;
use crate::peers::delivery::Deliveries;
use crate::peers::probes::PROBE_INTERVAL;
use crate::peers::{DelaySampler, Peers};
use crate::protocol::changes::CHANGE_RETENTION;
use crate::protocol::collect::COLLECT_EVERY;
use crate::protocol::effect::{DiskRoom, Effect, Effects, Input, Ticket, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, RequestIds, ShardMessage};
use crate::protocol::request::{
    ClientRequest, ClientRequestId, Done, NewValue, Operation, Precedence, PutRequest,
    RequestError, StrongRequest,
};
use crate::protocol::status::BackgroundCounts;
use crate::protocol::store::ReadStore;
use crate::random::Random;
use crate::repair::exchange::Schedule;
use crate::replica::readable::Readable;
use crate::replica::{ChangeLogs, LogSettings, Replica, Waiter};
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::shard::tasks::{MOST_TASKS, Task};
use crate::shard::transfer::{Inbound, Outbound};
use crate::time::{BytesPerSecond, Deadline, Instant, Now};
use crate::token::Partition;
use crate::turn::{Env, Event, TaskStep, Turn};
use crate::types::{Change, Head};

/// With this many requests for strong keys in progress, further repairs of strong keys wait.
const MAX_STRONG_REPAIRS: usize = 256;

#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub me: NodeId,
    /// The index of this shard within the node, from 0.
    pub shard: u8,
    /// The number of shards of the node. Partition p belongs to shard `p mod shards`.
    pub shards: u8,
    pub sealer: Sealer,
    /// The number of this start of the node, which shows whether saved trees are current.
    pub boot: BootNumber,
    /// What happened to the store since the node last ran.
    pub store: StoreStanding,
    /// Limits on the hints that this shard stores.
    pub hint_limits: HintLimits,
    /// How many bytes the cache of recently written or read objects may take.
    pub cache_bytes: u64,
    /// How often the scrub reads every object, to verify its checksum and its tree.
    pub scrub_interval: Duration,
    /// How many bytes of objects one step of the scrub reads at most. The first object is read whatever its size.
    pub scrub_at_most: u64,
    /// Whether scans ask for [`Effect::ReadAhead`] before each page, which is of use only with a disk.
    pub reads_ahead: bool,
    /// How long garbage waits for a collection round, and the least time between two passes over a partition (rule 13, collection).
    pub collect_every: Duration,
    /// How long change logs keep their entries (rule 23, the change feed).
    pub change_retention: Duration,
    /// The most that background work may ever use (rule 20, background budget).
    pub background: BytesPerSecond,
    /// How many client and forwarded requests may be in progress. Further requests are refused.
    pub max_requests: usize,
}

impl ShardConfig {
    /// The only shard of a node that starts for the first time, with the usual limits.
    pub fn usual(me: NodeId, sealer: Sealer) -> Self {
        Self {
            me,
            shard: 0,
            shards: 1,
            sealer,
            boot: BootNumber(1),
            store: StoreStanding::Kept,
            hint_limits: HintLimits::default(),
            cache_bytes: 1 << 20,
            scrub_interval: Duration::from_hours(1),
            scrub_at_most: SCRUB_AT_MOST,
            reads_ahead: false,
            collect_every: COLLECT_EVERY,
            change_retention: CHANGE_RETENTION,
            background: BytesPerSecond::DEFAULT_CEILING,
            max_requests: 1_000,
        }
    }

    /// Whether a partition belongs to this shard.
    fn is_mine(&self, partition: Partition) -> bool {
        partition.shard(self.shards) == self.shard
    }
}

/// What happened to a node's store since the node last ran (rule 19, lost data).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreStanding {
    /// The store is the one that the node had, or the node never had one.
    #[default]
    Kept,
    /// The store was lost, or set aside because it was an older copy. The present one began empty.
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
    /// Requests that will start again after a pause.
    postponed: BTreeMap<RequestId, Box<Postponed>>,
    /// Whether a connection is being made to any node that requests may need.
    is_connecting: bool,
    forwarded: ForwardedPuts,
    hints: Hints,
    hint_deliveries: BTreeMap<NodeId, handoff::Cursor>,
    /// Whether the hints that were stored before the start have been counted.
    hints_counted: bool,
    deliveries: Deliveries,
    answers: WaitingAnswers,
    budget: Budget,
    fairness: background::Fairness,
    read_ahead: ReadAhead,
    ids: RequestIds,
    disk: DiskRoom,
    tasks: BTreeMap<RequestId, Task>,
    schedule: Schedule,
    collections: collect::Collections,
    inspections: lifecycle::Inspections,
    readable: Readable,
    inbound: Inbound,
    outbound: Outbound,
    /// Answers to old owners that hand a partition over, each with the batch that must be on disk first.
    unsynced_answers: Vec<(Ticket, NodeId, ShardMessage)>,
    /// Whether [`Timer::Move`] is set.
    is_moving: bool,
    /// The ring for which this shard has reported that all its hints are where they belong.
    in_place_for: Option<RingVersion>,
    counts: BackgroundCounts,
    /// `None` only during their own step ([`Host::run`]).
    strong: Option<Box<StrongKeys>>,
    /// Strong keys on which owners differ, and the tasks that wait until they are decided.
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
    /// The shard is stopping and begins no more work.
    Stopping,
}

/// The part of a shard that a request id belongs to. All ids come from one sequence, so there is at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Request,
    Postponed,
    Task,
    Strong,
}

impl Shard {
    /// A shard that has just started. It draws new actor ids (rule 1).
    pub fn new(config: ShardConfig, random: Random, view: Arc<View>) -> Self {
        let ShardConfig { shard, shards, boot, change_retention: retention, .. } = config;
        let mut replica = Replica::new(random.child("actor ids"), config.cache_bytes);
        replica.changes = ChangeLogs::new(LogSettings { shard, shards, boot, retention });
        replica.follow(&view.lifecycles);
        let mut shard = Self {
            replica,
            peers: Peers::default(),
            sampler: DelaySampler::default(),
            requests: Table::default(),
            postponed: BTreeMap::new(),
            is_connecting: true,
            forwarded: ForwardedPuts::default(),
            hint_deliveries: BTreeMap::new(),
            hints_counted: false,
            hints: Hints::new(random.child("hints"), config.hint_limits),
            deliveries: Deliveries::default(),
            answers: WaitingAnswers::default(),
            budget: Budget::new(config.background),
            fairness: background::Fairness::default(),
            read_ahead: ReadAhead::new(config.reads_ahead),
            ids: RequestIds::new(config.shard, random.child("request ids").bits()),
            disk: DiskRoom::default(),
            phase: Phase::Starting,
            tasks: BTreeMap::new(),
            schedule: Schedule::new(random.child("exchanges")),
            collections: collect::Collections::default(),
            inspections: lifecycle::Inspections::default(),
            readable: Readable::default(),
            inbound: Inbound::default(),
            outbound: Outbound::default(),
            unsynced_answers: Vec::new(),
            is_moving: false,
            in_place_for: None,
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
        self.replica.changes.now = now;
        match input {
            Input::Client(request) => self.on_client(request, env),
            Input::Peer { from, message } => {
                self.peers.heard(from);
                if message.is_answer() {
                    self.note_answer(now.instant, from, &message);
                }
                self.on_peer(from, message, env);
            }
            Input::NotSent { to, message } => {
                if !message.is_answer() {
                    self.not_sent(message.request(), to, env);
                } else if !self.peers.connected(to) {
                    self.answers.keep(to, message);
                }
            }
            Input::Started => self.on_started(env),
            Input::Disk(room) => self.disk = room,
            Input::Headroom(headroom) => self.budget.headroom = headroom,
            Input::Query { id, query } => self.on_query(id, query, env),
            Input::Stopping => self.stop(env.out),
            Input::LinkUp(peer) => {
                self.peers.link_up(peer);
                self.begin_probing(peer, env);
                for message in self.answers.take(peer) {
                    env.out.push(Effect::Send { to: peer, message });
                }
                self.peer_may_lack_writes(env.now, peer);
                self.ask_for_rounds(|owner| owner == peer, env.out);
                self.deliver_hints_to(peer, env);
                self.tell_requests(&Event::LinkUp(peer), env);
                self.obstacles_changed(env);
            }
            Input::Unreachable(peer) => {
                self.answers.take(peer);
                if self.peers.dialled_in_vain(peer) {
                    Host::run(self, env, |strong, host| strong.on_unreachable(peer, host));
                    self.tell_requests(&Event::Unreachable(peer), env);
                    self.review_gate(env);
                    self.obstacles_changed(env);
                }
            }
            Input::LinkDown(peer) => {
                self.peers.link_down(peer);
                Host::run(self, env, |strong, host| strong.on_link_down(peer, host));
                for delivery in self.deliveries.lost(peer) {
                    self.delivery_ended(&delivery, Err(()), env);
                }
                self.tell_requests(&Event::LinkDown(peer), env);
                self.tell_tasks(&Event::LinkDown(peer), env);
                self.obstacles_changed(env);
            }
            Input::Synced(ticket, mark) => self.on_synced(ticket, mark, env),
            Input::ReadAhead(scan) => self.on_read_ahead(scan, env),
            Input::Timer(timer) => self.on_timer(timer, env),
            Input::View(view) => self.on_view(view, env),
        }
        if !self.undecided.is_empty() {
            self.repair_undecided(env);
        }
        self.note_sent(first_effect, env);
        self.adjust_budget(env);
    }

    #[cold]
    fn repair_undecided(&mut self, env: &mut Env<'_>) {
        // The others wait, so that repairs never take the places of clients' requests.
        let running = self.strong.as_deref().map_or(0, StrongKeys::requests);
        let count = MAX_STRONG_REPAIRS.saturating_sub(running).min(self.undecided.len());
        for (key, task) in self.undecided.drain(..count).collect::<Vec<_>>() {
            Host::run(self, env, |strong, host| strong.repair(key, task, host));
        }
    }

    /// Whether a timer still matters. The timers of requests and tasks that have ended can be dropped.
    pub fn awaits(&self, timer: Timer) -> bool {
        match timer {
            Timer::Deadline(id) => self.owner_of(id).is_some(),
            Timer::Hedge(id) => self.requests.contains_key(&id),
            Timer::Again(id) => match self.owner_of(id) {
                Some(Owner::Request | Owner::Postponed) => true,
                Some(Owner::Strong) => {
                    !self.strong.as_ref().is_some_and(|strong| strong.is_resting(id))
                }
                Some(Owner::Task) | None => false,
            },
            Timer::Tick | Timer::Move | Timer::Budget | Timer::Probe | Timer::ForgetForwarded => {
                true
            }
        }
    }

    /// How many requests are in progress.
    pub fn requests(&self) -> usize {
        let strong = self.strong.as_deref().map_or(0, StrongKeys::requests);
        self.requests.len() + self.postponed.len() + strong
    }

    /// How many states are not on disk yet.
    pub fn unsynced(&self) -> usize {
        self.replica.unsynced() + self.hints.stored.unsynced.len()
    }

    /// The ring, if this node may coordinate requests in it.
    fn ring(&self) -> Result<Arc<Ring>, RequestError> {
        self.view.ring_as_coordinator().cloned().ok_or(RequestError::NotMember)
    }

    fn turn<'a>(&'a mut self, env: &'a mut Env<'_>) -> Turn<'a> {
        Turn {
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
            Ok(info) => self.begin_client(info, request, env),
            Err(error) => {
                env.out.push(Effect::Reply { request: request.id, reply: Err(error) });
            }
        }
    }

    fn begin_client(&mut self, info: RequestInfo, mut request: ClientRequest, env: &mut Env<'_>) {
        let client = request.id;
        if !self.witness.is_open() {
            let what = PostponedRequest::Read(client, request.operation);
            let (ring, obstacle) = (RingVersion::NONE, RequestError::Expired);
            return self.postpone(Postponed { info, what, ring, obstacle }, env);
        }
        if let Some(key) = request.operation.key_mut() {
            self.view.lifecycles.resolve(key);
            if let Err(inactive) = self.view.lifecycles.check(key) {
                return env
                    .out
                    .push(Effect::Reply { request: client, reply: Err(inactive.into()) });
            }
        }
        if let Operation::Changes(asked) = &request.operation
            && asked.node == self.config.me
        {
            let page = self.serve_changes(asked, env).map_err(|denied| Box::new(denied).into());
            let reply = page.and_then(|page| page_reply(page.map(Box::new).map(Done::Changes)));
            return env.out.push(Effect::Reply { request: client, reply });
        }
        // The request is copied only if it may have to be postponed.
        let copy = self.is_connecting.then(|| PostponedRequest::by_client(request.clone()));
        let (wall, sealer) = (env.now.wall, &self.config.sealer);
        let started = match request.operation {
            Operation::Strong(asked) => {
                return self.begin_strong(info, client, Parsed::strong(*asked, sealer), env);
            }
            Operation::Get { key, quorum, .. } if key.bucket().is_strong() => {
                return self.begin_strong(info, client, Parsed::get(key, &quorum), env);
            }
            Operation::Put(put) if put.key.bucket().is_strong() => {
                return self.begin_strong(info, client, Parsed::put(*put, wall, sealer), env);
            }
            Operation::Delete { key, quorum } if key.bucket().is_strong() => {
                return self.begin_strong(info, client, Parsed::delete(key, &quorum, wall), env);
            }
            Operation::Get { key, quorum, with_context } => {
                self.start(info.id, env, |ring, turn| {
                    start_get(
                        info,
                        GetOrigin::Client { client, with_context },
                        key,
                        &quorum,
                        ring,
                        turn,
                    )
                })
            }
            Operation::Put(put) => self.start(info.id, env, |ring, turn| {
                start_put(info, PutOrigin::Client(client), *put, ring, turn)
            }),
            Operation::Delete { key, quorum } => self.start(info.id, env, |ring, turn| {
                start_delete(info, client, key, quorum, ring, turn)
            }),
            Operation::List(asked) => {
                self.start(info.id, env, |ring, turn| start_list(info, client, *asked, ring, turn))
            }
            Operation::Changes(asked) => {
                let question = (asked.node, ShardMessage::Changes { request: info.id, asked });
                self.start(info.id, env, |_, turn| start_fetch(info, client, question, turn))
            }
            Operation::Keys(asked) if asked.node == self.config.me => {
                let reply = page_reply(self.serve_keys(&asked, env).map(Done::Keys));
                return env.out.push(Effect::Reply { request: client, reply });
            }
            Operation::Keys(asked) => {
                let question = (asked.node, ShardMessage::Keys { request: info.id, asked });
                self.start(info.id, env, |_, turn| start_fetch(info, client, question, turn))
            }
        };
        let Err(obstacle) = started else { return };
        let ring = RingVersion::NONE;
        match copy.filter(|_| self.is_temporary(&obstacle, ring)) {
            Some(what) => self.postpone(Postponed { info, what, ring, obstacle }, env),
            None => env.out.push(Effect::Reply { request: client, reply: Err(obstacle) }),
        }
    }

    fn begin_strong(
        &mut self,
        info: RequestInfo,
        client: ClientRequestId,
        parsed: Result<Parsed, RequestError>,
        env: &mut Env<'_>,
    ) {
        match parsed.and_then(|parsed| self.ring().map(|_| parsed)) {
            Ok(Parsed { form, request }) => Host::run(self, env, |strong, host| {
                strong.begin(info, Origin::Client(client, form), request, host);
            }),
            Err(error) => env.out.push(Effect::Reply { request: client, reply: Err(error) }),
        }
    }

    /// Starts a request's machine, if this node may coordinate. After an error, nothing was sent.
    fn start(
        &mut self,
        id: RequestId,
        env: &mut Env<'_>,
        start: impl FnOnce(&Ring, &mut Turn<'_>) -> Result<(Machine, Step), RequestError>,
    ) -> Result<(), RequestError> {
        let ring = self.ring()?;
        let (machine, step) = start(&ring, &mut self.turn(env))?;
        self.apply_step(id, machine, step, env);
        Ok(())
    }

    /// Admits a new request and gives it an id, or says why it is refused.
    fn admit(&mut self, now: Now, deadline: Deadline) -> Result<RequestInfo, RequestError> {
        if deadline.expired(now.instant) {
            return Err(RequestError::Expired);
        }
        if self.phase == Phase::Stopping || self.requests() >= self.config.max_requests {
            return Err(RequestError::Overloaded);
        }
        let id = self.ids.next();
        Ok(RequestInfo { id, began: now.instant, deadline })
    }

    /// Admits and begins a put that no client has just sent: one that was forwarded here, or the second half
    /// of a delete.
    fn admit_put(
        &mut self,
        (origin, ring): (PutOrigin, RingVersion),
        request: PutRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        match self.admit(env.now, deadline) {
            Ok(info) => self.begin_put(info, (origin, ring), request, env),
            Err(error) => origin.reply(Err(error), &mut self.turn(env)),
        }
    }

    fn begin_put(
        &mut self,
        info: RequestInfo,
        (origin, senders_ring): (PutOrigin, RingVersion),
        request: PutRequest,
        env: &mut Env<'_>,
    ) {
        let may_wait = self.is_connecting || self.is_behind(senders_ring);
        let asked = may_wait.then(|| PostponedRequest::Put(origin, request.clone()));
        let started =
            self.start(info.id, env, |ring, turn| start_put(info, origin, request, ring, turn));
        let Err(obstacle) = started else { return };
        match asked.filter(|_| self.is_temporary(&obstacle, senders_ring)) {
            Some(what) => {
                self.postpone(Postponed { info, what, ring: senders_ring, obstacle }, env);
            }
            None => origin.reply(Err(obstacle), &mut self.turn(env)),
        }
    }

    fn owner_of(&self, id: RequestId) -> Option<Owner> {
        if self.requests.contains_key(&id) {
            Some(Owner::Request)
        } else if self.tasks.contains_key(&id) {
            Some(Owner::Task)
        } else if self.postponed.contains_key(&id) {
            Some(Owner::Postponed)
        } else {
            self.strong.as_ref()?.owns(id).then_some(Owner::Strong)
        }
    }

    /// Passes an event to the owner of an id.
    fn tell(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        if let Some(request) = self.requests.remove(&id) {
            return self.step_machine(id, request, event, env);
        }
        match self.owner_of(id) {
            Some(Owner::Postponed) => self.step_postponed(id, &event, env),
            Some(Owner::Task) => self.step_task(id, event, env),
            Some(Owner::Strong) => Host::run(self, env, |strong, host| strong.on(id, event, host)),
            // The request has ended; late answers are normal.
            Some(Owner::Request) | None => {}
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
            Some(ring) => request.on(event, &ring, &mut self.turn(env)),
            None => Step::Waiting,
        };
        self.apply_step(id, request, step, env);
    }

    fn step_task(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        let Some(mut task) = self.tasks.remove(&id) else { return };
        match task.on(event, &mut self.turn(env)) {
            TaskStep::Waiting => drop(self.tasks.insert(id, task)),
            TaskStep::Ended(ended) => self.task_ended(ended, env),
        }
    }

    /// The task that has sent a message with an id of its own. Not part of [`Self::owner_of`], since every late answer
    /// would then search all tasks.
    fn task_awaiting(&self, message: RequestId) -> Option<RequestId> {
        self.tasks.iter().find(|(_, task)| task.asked(message)).map(|(id, _)| *id)
    }

    fn tell_requests(&mut self, event: &Event, env: &mut Env<'_>) {
        for id in self.requests.keys(|_| true) {
            self.step_request(id, event.clone(), env);
        }
    }

    fn tell_tasks(&mut self, event: &Event, env: &mut Env<'_>) {
        let in_flight: Vec<RequestId> = self.tasks.keys().copied().collect();
        for id in in_flight {
            self.step_task(id, event.clone(), env);
        }
    }

    /// A message could not be sent to a peer.
    fn not_sent(&mut self, request: RequestId, to: NodeId, env: &mut Env<'_>) {
        if let Some(delivery) = self.deliveries.end(request, to) {
            return self.delivery_ended(&delivery, Err(()), env);
        }
        let id = self.task_awaiting(request).unwrap_or(request);
        self.tell(id, Event::NotSent(to), env);
    }

    /// Applies the result of a machine's step: stores a machine that still waits, and continues a delete
    /// after its read.
    fn apply_step(&mut self, request: RequestId, machine: Machine, step: Step, env: &mut Env<'_>) {
        match step {
            Step::Finished => {}
            Step::Renamed(id, step) => self.apply_step(id, machine, *step, env),
            Step::Postponed(postponed) => self.postpone(*postponed, env),
            Step::Repairing(repair) => {
                if self.tasks.len() < MOST_TASKS {
                    self.tasks.insert(request, Task::ReadRepair(*repair));
                }
            }
            Step::Waiting => {
                self.requests.insert(request, machine);
            }
            Step::ReadForDelete(DeleteRequest { client, key, quorum, deadline }, found) => {
                let (value, context) = if Head::of(&found.state).value.is_some() {
                    (NewValue::Typed(Box::new(Change::delete(found.seen()))), None)
                } else {
                    (NewValue::Tombstone, found.context)
                };
                let asked =
                    PutRequest { key, context, value, quorum, precedence: Precedence::Newest };
                let origin = (PutOrigin::Client(client), RingVersion::NONE);
                self.admit_put(origin, asked, deadline, env);
            }
        }
    }

    fn on_synced(&mut self, ticket: Ticket, mark: Mark, env: &mut Env<'_>) {
        self.witness.synced(ticket, mark);
        self.announce_mark(env);
        self.hints.stored.unsynced.release(ticket);
        self.send_agreements(ticket, env.out);
        self.moves_synced(ticket, env.out);
        self.answers_synced(ticket, env.out);
        Host::run(self, env, |strong, host| strong.on_synced(ticket, host));
        self.queries_synced(ticket, env.out);
        for waiter in self.replica.synced(ticket) {
            match waiter {
                Waiter::Peer { node, request, partition, kept_for, since } => {
                    let round = self.replica.rounds.of(partition);
                    let held = env.now.instant.since(since);
                    self.acknowledge(node, request, (round, kept_for), held, env);
                }
                Waiter::Proposer { node, request, number, partition, epoch } => {
                    let asker = Asker { node, request, number };
                    Host::run(self, env, |strong, host| {
                        strong.on_state_synced(asker, partition, epoch, host);
                    });
                }
                Waiter::Coordinator(request) => {
                    self.sampler.synced(env.now.instant, request);
                    self.tell(request, Event::Synced, env);
                }
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, env: &mut Env<'_>) {
        match timer {
            Timer::Deadline(request) => self.tell(request, Event::Deadline, env),
            Timer::Again(request) => self.tell(request, Event::Again, env),
            Timer::Hedge(request) => self.tell(request, Event::Hedge, env),
            // The trees were saved when the shard stopped, and must stay correct.
            Timer::Tick | Timer::Move | Timer::Budget if self.phase == Phase::Stopping => {}
            Timer::Tick | Timer::Move | Timer::Budget if !self.witness.is_open() => {
                env.out.push(Effect::SetTimer { at: env.now.instant.after(PROBE_INTERVAL), timer });
            }
            Timer::Probe => self.on_probe_timer(env),
            Timer::Move => self.on_move(env),
            Timer::Tick => self.on_tick(env),
            Timer::Budget => self.on_budget(env),
            Timer::ForgetForwarded => {
                if let Some(at) = self.forwarded.forget(env.now.instant) {
                    env.out.push(Effect::SetTimer { at, timer: Timer::ForgetForwarded });
                }
            }
        }
    }

    /// A put that another node forwards here. A repeated one is not minted again.
    fn on_forwarded(
        &mut self,
        (from, request, ring): (NodeId, RequestId, RingVersion),
        asked: PutRequest,
        (deadline, expires): (Deadline, Deadline),
        env: &mut Env<'_>,
    ) {
        if asked.key.bucket().is_strong() {
            // The sender is of a release that knows no strong keys.
            let (origin, key) = (Origin::ForwardedPut { node: from, request }, asked.key.clone());
            return match Parsed::put(asked, env.now.wall, &self.config.sealer) {
                Ok(parsed) => {
                    self.on_forwarded_strong((from, request), origin, parsed.request, expires, env);
                }
                Err(error) => {
                    Host::run(self, env, |_, host| strong::refuse(origin, key, error, host));
                }
            };
        }
        let origin = PutOrigin::Forwarded { node: from, request, expires };
        match self.admit_forwarded((from, request), env) {
            Admission::Repeated => {}
            Admission::Full => {
                origin.reply(Err(RequestError::Overloaded), &mut self.turn(env));
            }
            Admission::New => self.admit_put((origin, ring), asked, deadline, env),
        }
    }

    /// A request for a strong key that another node forwards here. A repeated one is ignored, as a put is (rule 2).
    fn on_forwarded_strong(
        &mut self,
        sender: (NodeId, RequestId),
        origin: Origin,
        request: StrongRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        let admitted = match self.admit_forwarded(sender, env) {
            Admission::Repeated => return,
            Admission::Full => Err(RequestError::Overloaded),
            Admission::New => self.admit(env.now, deadline),
        };
        let admitted = admitted.and_then(|info| self.ring().map(|_| info));
        Host::run(self, env, |strong, host| match admitted {
            Ok(info) => strong.begin(info, origin, request, host),
            Err(error) => strong::refuse(origin, request.key, error, host),
        });
    }

    /// Whether a request that another node forwards here is new.
    fn admit_forwarded(
        &mut self,
        (from, request): (NodeId, RequestId),
        env: &mut Env<'_>,
    ) -> Admission {
        let admission = self.forwarded.admit(env.now.instant, from, request);
        if admission == Admission::New && self.forwarded.is_first() {
            let at = env.now.instant.after(REMEMBER_FORWARDED);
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
