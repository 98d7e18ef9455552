//! A shard's turns: take in everything that is ready, step the core for each input, then flush with one
//! write for each peer and one job for the store writer.
//!
//! Nothing in a turn waits. If the core asks for something that can't be done at once, such as a message
//! to a peer that isn't connected, it gets that back as an input of the same turn.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stator_core::protocol::effect::{Effect, Effects, Input, Scan, Ticket, Timer};
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::query::{Query, QueryId, QueryResponse};
use stator_core::protocol::request::{ClientRequest, RequestError};
use stator_core::protocol::store::{Batch, NextPage};
use stator_core::shard::Shard;
use stator_core::time::{Instant, Now};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::alarm::Alarm;
use super::headroom::HeadroomGauge;
use super::reader::{Reader, Readers};
use super::thread::Setup;
use super::timers::Timers;
use super::traffic::Traffic;
use super::unsynced::Unsynced;
use crate::disk::DiskGauge;
use crate::inbox::Inbox;
use crate::links::{LinkEvent, Links, NotQueued};
use crate::mail::{ShardEvent, ShardMail};
use crate::store_writer::Job;
use crate::trace::ShardTracer;
use stator_core::identity::NodeId;

/// With this many inputs waiting, nothing more is read from peers.
const INBOX: usize = 4096;
/// The most events or calls from one source per turn, so that none starves another.
const PER_TURN: usize = 1024;
/// After this time a turn takes no more calls. Otherwise a thousand reads would load their values before the first is sent.
const MAX_TURN: Duration = Duration::from_millis(5);
/// How many calls a turn takes between two looks at the clock.
const MAX_BATCH: usize = 8;
/// With this many bytes of all shards on their way to the disk, nothing more is read from peers.
const UNSYNCED_LIMIT: usize = 128 * 1024 * 1024;
/// How long a stopping shard lets puts finish that peers have forwarded to it.
const LAST_REQUESTS: Duration = Duration::from_secs(3);
/// How often a stopping shard checks whether peers have closed their connections.
const LOOKS_EVERY: Duration = Duration::from_millis(5);
/// How long a stopping shard waits for the disk.
const LAST_SYNC: Duration = Duration::from_secs(5);

/// The shard's one long task.
pub(super) struct CoreLoop {
    setup: Setup,
    core: Shard,
    mail: ShardMail,
    inbox: Arc<Inbox<Input>>,
    /// An empty queue, which takes turns with that of the inbox.
    spare: VecDeque<Input>,
    links: Links,
    readers: Readers,
    timers: Timers,
    alarm: Alarm,
    unsynced: Unsynced,
    headroom: HeadroomGauge,
    /// This turn's batches, and the ticket of the last.
    batches: Vec<Batch>,
    ticket: Ticket,
    /// An empty list for the next batch of client requests.
    requests: Vec<ClientRequest>,
    last_query: u64,
    effects: Effects,
    /// Bytes that background work has sent.
    traffic: Traffic,
    tracer: ShardTracer,
    queries: HashMap<QueryId, oneshot::Sender<QueryResponse>>,
    /// Inputs to step next: events from other threads, and those that this turn itself has produced.
    pending: VecDeque<Input>,
    /// Whether requests with default settings could ever be carried out.
    has_served: bool,
    /// Whether the node is stopping: puts forwarded by peers are refused, so that the peers try other
    /// replicas.
    is_leaving: bool,
}

/// Shared by all steps of a turn.
struct Turn {
    now: Now,
    /// Empty between steps.
    effects: Effects,
}

impl CoreLoop {
    pub(super) fn new(setup: Setup, mail: ShardMail) -> Self {
        let inbox = Arc::new(Inbox::new(INBOX));
        let on_event = {
            let inbox = Arc::clone(&inbox);
            Arc::new(move |event| match event {
                LinkEvent::Up(introduction) => inbox.push(Input::LinkUp(introduction.node)),
                LinkEvent::Down(peer) => inbox.push(Input::LinkDown(peer)),
                LinkEvent::Unreachable(peer) | LinkEvent::Expelled(peer) => {
                    inbox.push(Input::Unreachable(peer));
                }
            })
        };
        let lane = (setup.index.0, Arc::clone(&setup.parts.trunks));
        let tracer = ShardTracer::new(&setup.me);
        Self {
            core: Shard::new(setup.config.clone(), setup.random.clone(), setup.me.view()),
            links: Links::of_shard(Arc::clone(&setup.me), lane, on_event),
            setup,
            mail,
            inbox,
            spare: VecDeque::new(),
            readers: Readers::default(),
            timers: Timers::default(),
            alarm: Alarm::new(),
            unsynced: Unsynced::default(),
            headroom: HeadroomGauge::default(),
            batches: Vec::new(),
            ticket: Ticket::default(),
            requests: Vec::new(),
            last_query: 0,
            effects: Effects::new(),
            traffic: Traffic::default(),
            tracer,
            pending: VecDeque::from([Input::Started]),
            queries: HashMap::new(),
            has_served: false,
            is_leaving: false,
        }
    }

    /// Takes turns until the node stops or fails.
    pub(super) async fn run(mut self) {
        let me = Arc::clone(&self.setup.me);
        // A task of its own, so that a turn need not poll both signals.
        let has_failed = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = me.failure.wait() => true,
                () = me.shutdown.begun() => false,
            }
        });
        tokio::select! {
            biased;
            has_failed = has_failed => if has_failed.unwrap_or(true) { return },
            () = self.take_turns() => {}
        }
        self.leave().await;
        self.readers.stop();
        // The core's last change. From here on, the shard only waits for writes on their way to the
        // disk.
        self.pending.push_back(Input::Stopping);
        self.turn();
        // Everything accepted is synced and acknowledged before the thread ends.
        let _ = timeout(LAST_SYNC, async {
            while !self.unsynced.is_empty() {
                self.wait().await;
                self.turn();
            }
        })
        .await;
    }

    /// Membership has ended, so peers will send new requests to other nodes. Requests that they have
    /// already sent must not end in doubt: puts in progress finish, and those still arriving are
    /// refused.
    async fn leave(&mut self) {
        self.is_leaving = true;
        let _ = timeout(LAST_REQUESTS, async {
            while self.core.request_count() > 0 {
                self.wait().await;
                self.turn();
            }
            self.readers.say_goodbye();
            while self.readers.are_reading() {
                // The end of a connection wakes nobody, so check regularly.
                let _ = timeout(LOOKS_EVERY, self.wait()).await;
                self.turn();
            }
        })
        .await;
    }

    async fn take_turns(&mut self) {
        loop {
            if self.is_idle() {
                self.wait().await;
            } else {
                // More inputs are ready: let the socket tasks run too.
                tokio::task::yield_now().await;
            }
            self.turn();
        }
    }

    fn is_idle(&self) -> bool {
        self.inbox.is_empty() && self.mail.events.is_empty() && self.mail.calls.is_empty()
    }

    /// Waits until something is ready. Mail is put where the next turn finds it.
    async fn wait(&mut self) {
        let next = self.timers.wake_at(|timer| self.core.needs_timer(timer));
        let next = next.map(|at| self.setup.me.clock.wake_at(at));
        tokio::select! {
            biased;
            () = poll_fn(|context| self.mail.calls.poll_queued(context)) => {}
            () = self.inbox.pushed() => {}
            Some(event) = self.mail.events.recv() => self.take_event(event),
            () = self.alarm.rings(next) => {}
        }
    }

    fn turn(&mut self) {
        let me = Arc::clone(&self.setup.me);
        me.watchdog.shards[usize::from(self.setup.index.0)].during(|| self.take_inputs());
    }

    fn take_inputs(&mut self) {
        for _ in 0..self.mail.events.len().min(PER_TURN) {
            let Ok(event) = self.mail.events.try_recv() else { break };
            self.take_event(event);
        }
        // Read after all messages of this turn have arrived, so that a deadline is never judged by an earlier time.
        let turn = &mut Turn {
            now: self.setup.me.clock.now(),
            effects: std::mem::take(&mut self.effects),
        };
        self.step_returned(turn);
        let mut arrived = self.inbox.replace(std::mem::take(&mut self.spare));
        while let Some(input) = arrived.pop_front() {
            self.step(turn, input);
        }
        self.spare = arrived;
        self.step_requests(turn);
        self.step_timers(turn);
        self.effects = std::mem::take(&mut turn.effects);
        self.flush();
    }

    fn step_requests(&mut self, turn: &mut Turn) {
        let mut batch = std::mem::take(&mut self.requests);
        for _ in 0..PER_TURN / MAX_BATCH {
            let has_more = self.mail.calls.take(MAX_BATCH, turn.now.instant, &mut batch);
            for request in batch.drain(..) {
                self.step(turn, Input::Client(request));
            }
            if !has_more || self.setup.me.clock.instant().since(turn.now.instant) > MAX_TURN {
                break;
            }
        }
        self.requests = batch;
    }

    fn step_timers(&mut self, turn: &mut Turn) {
        while let Some(timer) = self.timers.pop_due(turn.now.instant) {
            if timer == Timer::Tick {
                self.look_at_the_disk(turn);
                self.measure_headroom(turn);
            }
            self.step(turn, Input::Timer(timer));
        }
        if self.setup.disk.as_ref().is_some_and(DiskGauge::is_due) {
            self.look_at_the_disk(turn);
        }
    }

    fn measure_headroom(&mut self, turn: &mut Turn) {
        if let Some(headroom) = self.headroom.measure(turn.now.instant) {
            self.setup.counters.set_headroom(headroom);
            self.step(turn, Input::Headroom(headroom));
        }
    }

    /// A failed read must stop the node even while nothing is being written.
    fn look_at_the_disk(&mut self, turn: &mut Turn) {
        let store = &*self.setup.parts.store;
        if let Err(error) = store.health() {
            self.setup.me.failure.store_failed(&error);
        }
        let Some(disk) = &mut self.setup.disk else { return };
        let changed = disk.look(store);
        if let Some(space) = disk.space() {
            self.setup.counters.set_disk_space(space);
        }
        if let Some(room) = changed {
            self.step(turn, Input::Disk(room));
        }
    }

    fn step_returned(&mut self, turn: &mut Turn) {
        while let Some(input) = self.pending.pop_front() {
            self.step_one(turn, input);
        }
    }

    fn step(&mut self, turn: &mut Turn, input: Input) {
        self.step_one(turn, input);
        if !self.pending.is_empty() {
            self.step_returned(turn);
        }
    }

    fn step_one(&mut self, turn: &mut Turn, input: Input) {
        if self.is_leaving
            && let Input::Peer { from, message: ShardMessage::ForwardPut { request, .. } } = input
        {
            let result = Err(RequestError::Overloaded);
            return self.send(from, ShardMessage::PutResponse { request, result });
        }
        if let Input::Synced(ticket, _) = input {
            self.unsynced.synced(ticket);
        }
        if input.is_foreground() {
            self.setup.counters.serves(turn.now.instant);
        }
        self.tracer.takes(&input);
        let may_serve_now = !self.has_served
            && matches!(
                &input,
                Input::Started
                    | Input::LinkUp(_)
                    | Input::Unreachable(_)
                    | Input::View(_)
                    | Input::Timer(Timer::Tick | Timer::Probe)
                    | Input::Peer { message: ShardMessage::ProbeResponse { .. }, .. }
            );
        self.core.step(turn.now, input, &self.setup.parts.store, &mut turn.effects);
        for effect in turn.effects.drain() {
            self.apply(effect);
        }
        if may_serve_now && self.core.is_ready() {
            self.has_served = true;
            self.mail.has_served.store(true, Ordering::Release);
        }
    }

    fn take_event(&mut self, event: ShardEvent) {
        match event {
            ShardEvent::Input(input) => self.pending.push_back(*input),
            ShardEvent::Peers(addresses) => self.links.keep(&addresses),
            ShardEvent::Accepted(accepted) => {
                self.links.heard_of(accepted.from);
                let reader = Reader {
                    me: Arc::clone(&self.setup.me),
                    shard: self.setup.index,
                    inbox: Arc::clone(&self.inbox),
                    shards: Arc::clone(&self.setup.shards),
                };
                self.readers.read(*accepted, reader);
            }
            ShardEvent::Query { query, reply } => self.take_query(*query, reply),
        }
    }

    fn take_query(&mut self, query: Query, reply: oneshot::Sender<QueryResponse>) {
        if matches!(query, Query::Status) {
            // Metrics read these gauges right after the status.
            let (messages, links) = (self.inbox.len(), self.links.connected());
            self.setup.counters.waiting(messages, self.unsynced.bytes(), links);
        }
        self.last_query += 1;
        let id = QueryId(self.last_query);
        self.queries.insert(id, reply);
        self.pending.push_back(Input::Query { id, query });
    }

    #[inline]
    fn apply(&mut self, effect: Effect) {
        let membership = &self.setup.parts.membership;
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::Reply { request, reply } => {
                let trace = self.tracer.replies(request, &reply);
                self.mail.calls.reply(request, reply, trace);
            }
            Effect::Write { batch, ticket } => {
                let bytes = self.unsynced.add(ticket, &batch);
                if let Some(disk) = &mut self.setup.disk {
                    disk.wrote(bytes);
                }
                self.tracer.writes(ticket);
                self.batches.push(batch);
                self.ticket = ticket;
            }
            Effect::ReadAhead { scan, page } => self.read_ahead(scan, page),
            Effect::SetTimer { at, timer } => self.set_timer(at, timer),
            Effect::Suspect(peer) => membership.suspect(peer),
            Effect::RolledBack { witness } => self.rolled_back(witness),
            Effect::NewerRing { peer: at, version } => membership.newer_ring(at, version),
            Effect::BucketCreated(bucket, generation) => {
                membership.bucket_created((bucket, generation));
            }
            Effect::Inspected { conversion, is_empty } => {
                membership.shard_inspected(self.setup.index.0, conversion, is_empty);
            }
            Effect::Moved(progress) => membership.shard_moved(self.setup.index.0, progress),
            Effect::QueryResponse { id, response: answer } => self.answer(id, answer),
            Effect::Observe(observation) => {
                let setup = &self.setup;
                setup.counters.observe(&observation, |node| setup.me.name_of(node));
            }
        }
    }

    #[cold]
    fn rolled_back(&self, witness: NodeId) {
        self.setup.me.failure.rolled_back(&self.setup.me.name_of(witness));
    }

    #[cold]
    fn answer(&mut self, id: QueryId, mut answer: QueryResponse) {
        if let QueryResponse::Status(status) = &mut answer {
            self.traffic.tell(&mut status.background);
        }
        if let Some(reply) = self.queries.remove(&id) {
            // The caller may have gone.
            let _ = reply.send(answer);
        }
    }

    #[cold]
    fn read_ahead(&self, scan: Scan, page: Box<NextPage>) {
        let (store, inbox) = (Arc::clone(&self.setup.parts.store), Arc::clone(&self.inbox));
        let read = tokio::task::spawn_blocking(move || page.read_ahead(&store));
        tokio::spawn(async move {
            // After a panic there, the shard meets the same one.
            let _ = read.await;
            inbox.push(Input::ReadAhead(scan));
        });
    }

    fn set_timer(&mut self, at: Instant, timer: Timer) {
        self.tracer.sets(timer);
        self.timers.set(at, timer);
    }

    /// Queues a message. A message that can't be queued returns at once as [`Input::NotSent`].
    fn send(&mut self, to: NodeId, message: ShardMessage) {
        self.tracer.sends(to, &message);
        match self.links.send_shard(to, &message) {
            Ok(bytes) => self.traffic.sent(&message, bytes),
            Err(reason) => self.not_sent(to, message, reason),
        }
    }

    #[cold]
    fn not_sent(&mut self, to: NodeId, message: ShardMessage, reason: NotQueued) {
        self.setup.counters.not_sent();
        tracing::trace!(peer = %self.setup.me.name_of(to), ?reason, "a message was not sent");
        self.pending.push_back(Input::NotSent { to, message });
    }

    fn flush(&mut self) {
        self.mail.calls.flush(|| self.setup.me.clock.now());
        self.links.flush();
        if !self.batches.is_empty() {
            let room = Vec::with_capacity(self.batches.len().clamp(8, 256));
            let batches = std::mem::replace(&mut self.batches, room);
            let waits = Some((self.setup.index, self.ticket));
            self.setup.parts.writes.push(Job { waits, batches });
        }
        let limit = self.setup.me.share_of(UNSYNCED_LIMIT);
        self.inbox.turned(self.unsynced.bytes() >= limit);
    }
}
