//! A shard's event loop. Each iteration takes all ready inputs, steps the core with them, and then flushes:
//! one write per peer, and one job for the store writer.
//!
//! An iteration never waits, not even for the disk. If an effect can't be executed immediately, such as a message to a disconnected
//! peer, the failure is fed back to the core in the same iteration.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stator_core::admission::MIN_LARGE_BYTES;
use stator_core::protocol::effect::{Effect, Effects, Input, Ticket, Timer, WarmupId};
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::query::{Query, QueryId, QueryResponse};
use stator_core::protocol::request::ClientRequestId;
use stator_core::protocol::store::{Batch, Warmup};
use stator_core::shard::{LargeRead, Shard};
use stator_core::time::{Instant, Now};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::alarm::Alarm;
use super::deferred::{DeferredReads, is_deferrable};
use super::headroom::HeadroomGauge;
use super::reader::{Reader, Readers};
use super::stop::{drain_timeout, refuse_forwarded};
use super::thread::Setup;
use super::timers::Timers;
use super::traffic::Traffic;
use super::unsynced::UnsyncedWrites;
use crate::disk::DiskGauge;
use crate::inbox::Inbox;
use crate::links::{LinkEvent, Links, SendError};
use crate::mail::{ShardEvent, ShardReceiver};
use crate::service::ServiceMonitor;
use crate::store_writer::Job;
use crate::trace::ShardTracer;
use crate::warming::warm;
use stator_core::identity::NodeId;

/// The number of queued inputs at which reading from peers stops.
const INBOX_CAPACITY: usize = 4096;
/// The maximum number of events from other threads per iteration, so that they starve no other source.
const MAX_EVENTS: usize = 1024;
/// An iteration stops taking calls after running this long. Otherwise a thousand reads could load their
/// values before the first response is sent.
const MAX_ITERATION_TIME: Duration = Duration::from_millis(5);
/// The number of calls processed between two clock checks.
const CALL_BATCH_SIZE: usize = 8;
/// The number of unsynced bytes, across all shards, at which reading from peers stops.
const UNSYNCED_LIMIT: usize = 128 * 1024 * 1024;
/// How often a shard with deferred reads checks whether its queues have room again.
const DEFERRED_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often a stopping shard checks whether peers have closed their connections.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a stopping shard waits for the disk.
const FINAL_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The main task of a shard's thread.
pub(super) struct CoreLoop {
    setup: Setup,
    core: Shard,
    receiver: ShardReceiver,
    inbox: Arc<Inbox<Input>>,
    /// An empty queue that is swapped with the inbox's, to reuse its allocation.
    spare_queue: VecDeque<Input>,
    links: Links,
    readers: Readers,
    deferred: DeferredReads,
    service: ServiceMonitor,
    timers: Timers,
    alarm: Alarm,
    unsynced: UnsyncedWrites,
    headroom: HeadroomGauge,
    /// The number of the process's freezes that the core knows of.
    freezes: u64,
    /// This iteration's write batches.
    batches: Vec<Batch>,
    /// The ticket of the last batch.
    ticket: Ticket,
    last_query_id: u64,
    effects: Effects,
    /// Bytes that background work has sent.
    traffic: Traffic,
    tracer: ShardTracer,
    queries: HashMap<QueryId, oneshot::Sender<QueryResponse>>,
    /// Inputs to step next: events from other threads, and those that this iteration has produced.
    pending: VecDeque<Input>,
    /// Whether the shard has ever been able to execute requests with default settings.
    has_served: bool,
    /// Whether the node is stopping. Forwarded requests are then refused, so that peers try other replicas.
    is_draining: bool,
}

/// State shared by all steps of an iteration.
struct Iteration {
    now: Now,
    /// Empty between steps.
    effects: Effects,
}

impl CoreLoop {
    pub(super) fn new(setup: Setup, receiver: ShardReceiver) -> Self {
        let inbox = Arc::new(Inbox::new(INBOX_CAPACITY));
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
        let trunks = Arc::clone(&setup.parts.trunks);
        let tracer = ShardTracer::new(&setup.me);
        Self {
            core: Shard::new(setup.config.clone(), setup.random.clone(), setup.me.view()),
            links: Links::for_shard(Arc::clone(&setup.me), setup.index.0, trunks, on_event),
            setup,
            receiver,
            inbox,
            spare_queue: VecDeque::new(),
            readers: Readers::default(),
            deferred: DeferredReads::default(),
            service: ServiceMonitor::default(),
            timers: Timers::default(),
            alarm: Alarm::new(),
            unsynced: UnsyncedWrites::default(),
            headroom: HeadroomGauge::default(),
            freezes: 0,
            batches: Vec::new(),
            ticket: Ticket::default(),
            last_query_id: 0,
            effects: Effects::new(),
            traffic: Traffic::default(),
            tracer,
            pending: VecDeque::from([Input::Started]),
            queries: HashMap::new(),
            has_served: false,
            is_draining: false,
        }
    }

    /// Runs the loop until the node stops or fails.
    pub(super) async fn run(mut self) {
        let me = Arc::clone(&self.setup.me);
        let mut stop = self.setup.stop.clone();
        // Wait in a separate task, so that iterations don't have to poll both signals.
        let has_failed = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = me.failure.wait() => true,
                () = stop.wait() => false,
            }
        });
        tokio::select! {
            biased;
            has_failed = has_failed => if has_failed.unwrap_or(true) { return },
            () = self.run_loop() => {}
        }
        let mut deadline = pin!(drain_timeout());
        let is_drained = tokio::select! {
            biased;
            () = self.drain() => true,
            () = &mut deadline => false,
        };
        self.readers.stop();
        // This is the last input that makes the core write. Afterwards the shard only waits for pending
        // syncs.
        self.pending.push_back(Input::Stopping);
        self.run_once();
        // Everything accepted is synced and acknowledged before the thread ends.
        let _ = timeout(FINAL_SYNC_TIMEOUT, async {
            while !self.unsynced.is_empty() {
                self.wait().await;
                self.run_once();
            }
        })
        .await;
        if is_drained {
            tokio::select! {
                biased;
                () = self.links.close() => {}
                () = deadline => {}
            }
        }
    }

    /// Answers every request that peers have sent, so that none ends as indeterminate. Active ones finish, and
    /// late ones are refused. The shards take each step together, since they use each other's connections.
    async fn drain(&mut self) {
        self.is_draining = true;
        self.run_until_all(|shard| shard.core.request_count() == 0).await;
        self.run_until_all(|shard| {
            shard.readers.half_close_all();
            !shard.readers.any_active()
        })
        .await;
        self.run_until_all(|shard| shard.inbox.is_empty() && shard.receiver.events.is_empty())
            .await;
    }

    /// Runs the loop until every shard has met a condition.
    async fn run_until_all(&mut self, condition: fn(&Self) -> bool) {
        self.run_once();
        while !condition(self) {
            // A closing connection doesn't wake this task, so poll.
            let _ = timeout(DRAIN_POLL_INTERVAL, self.wait()).await;
            self.run_once();
        }
        let stop = self.setup.stop.clone();
        tokio::select! {
            biased;
            () = stop.wait_for_other_shards() => {}
            () = self.run_loop() => {}
        }
    }

    async fn run_loop(&mut self) {
        loop {
            if self.is_idle() {
                self.wait().await;
            } else {
                // More inputs are ready: let the socket tasks run too.
                tokio::task::yield_now().await;
            }
            self.run_once();
        }
    }

    fn is_idle(&self) -> bool {
        self.inbox.is_empty() && self.receiver.events.is_empty() && !self.receiver.calls.is_ready()
    }

    /// Waits until an input or timer is ready. A received event is queued for the next iteration.
    async fn wait(&mut self) {
        let next = self.timers.wake_at(|timer| self.core.needs_timer(timer));
        let clock = &self.setup.me.clock;
        let poll_at =
            (!self.deferred.is_empty()).then(|| clock.instant().after(DEFERRED_POLL_INTERVAL));
        let next = next.into_iter().chain(self.receiver.calls.wake_at()).chain(poll_at).min();
        let next = next.map(|at| clock.wake_at(at));
        tokio::select! {
            biased;
            () = poll_fn(|context| self.receiver.calls.poll_ready(context)) => {}
            () = self.inbox.wait_for_input() => {}
            Some(event) = self.receiver.events.recv() => self.on_event(event),
            () = self.alarm.wait_until(next) => {}
        }
    }

    fn run_once(&mut self) {
        let me = Arc::clone(&self.setup.me);
        me.watchdog.shards[usize::from(self.setup.index.0)].track(|| self.process_inputs());
    }

    fn process_inputs(&mut self) {
        for _ in 0..self.receiver.events.len().min(MAX_EVENTS) {
            let Ok(event) = self.receiver.events.try_recv() else { break };
            self.on_event(event);
        }
        self.check_freezes();
        // Read the clock after this iteration's messages have arrived, so that no deadline is checked against
        // an earlier time.
        let iteration = &mut Iteration {
            now: self.setup.me.clock.now(),
            effects: std::mem::take(&mut self.effects),
        };
        self.step_pending(iteration);
        if !self.deferred.is_empty() {
            self.step_deferred(iteration);
        }
        let mut inputs = self.inbox.replace(std::mem::take(&mut self.spare_queue));
        self.step_all(iteration, &mut inputs);
        self.step_requests(iteration, &mut inputs);
        self.spare_queue = inputs;
        self.step_timers(iteration);
        self.effects = std::mem::take(&mut iteration.effects);
        self.flush();
    }

    fn check_freezes(&mut self) {
        let detector = &self.setup.parts.config.freezes;
        // Reading the clock detects a freeze that has just ended.
        detector.now();
        let count = detector.count();
        if std::mem::replace(&mut self.freezes, count) != count {
            // The first input must remain the start.
            let position = usize::from(matches!(self.pending.front(), Some(Input::Started)));
            self.pending.insert(position, Input::Thawed);
        }
    }

    fn step_all(&mut self, iteration: &mut Iteration, inputs: &mut VecDeque<Input>) {
        if inputs.iter().any(Input::is_foreground) {
            self.setup.counters.record_client_activity(iteration.now.instant);
        }
        // The tracer must see each input before its effects.
        let may_batch = !self.tracer.is_enabled();
        while let Some(next) = inputs.front() {
            if may_batch && next.is_routine() {
                self.step_batch(iteration, inputs);
            } else if let Some(input) = inputs.pop_front() {
                match &input {
                    Input::Client(request) => self.step_request(iteration, request.id, input),
                    _ => self.step_or_defer(iteration, input),
                }
            }
            self.step_pending(iteration);
        }
    }

    fn step_batch(&mut self, iteration: &mut Iteration, inputs: &mut VecDeque<Input>) {
        let store = &self.setup.parts.store;
        let large_read = self.core.step_batch(iteration.now, inputs, store, &mut iteration.effects);
        if let Some(LargeRead { request, bytes }) = large_read {
            self.receiver.calls.record_read(request, bytes);
        }
        self.apply_effects(iteration);
    }

    fn apply_effects(&mut self, iteration: &mut Iteration) {
        for effect in iteration.effects.drain() {
            self.apply(effect);
        }
    }

    #[inline]
    fn step_or_defer(&mut self, iteration: &mut Iteration, input: Input) {
        match input {
            Input::Peer { from, message }
                if is_deferrable(&message)
                    && (self.deferred.contains(from) || self.links.is_full(from)) =>
            {
                if !self.deferred.push(iteration.now.instant, from, message) {
                    self.setup.counters.record_send_failure();
                }
            }
            input => self.step_one(iteration, input),
        }
    }

    #[cold]
    fn step_deferred(&mut self, iteration: &mut Iteration) {
        while let Some((from, message)) =
            self.deferred.pop(iteration.now.instant, |peer| !self.links.is_full(peer))
        {
            self.step(iteration, Input::Peer { from, message });
        }
    }

    fn step_requests(&mut self, iteration: &mut Iteration, batch: &mut VecDeque<Input>) {
        let mut remaining = self.receiver.calls.batch_limit(iteration.now.instant);
        while remaining > 0 {
            let max = remaining.min(CALL_BATCH_SIZE);
            remaining -= max;
            let (now, in_progress) = (iteration.now.instant, self.core.request_count());
            let has_more = self.receiver.calls.take(max, now, in_progress, batch);
            self.step_all(iteration, batch);
            if !has_more
                || self.setup.me.clock.instant().since(iteration.now.instant) > MAX_ITERATION_TIME
            {
                break;
            }
        }
    }

    #[inline]
    fn step_request(&mut self, iteration: &mut Iteration, id: ClientRequestId, input: Input) {
        let loaded_before = self.core.loaded_bytes();
        self.step_one(iteration, input);
        let loaded = self.core.loaded_bytes().wrapping_sub(loaded_before);
        if loaded >= MIN_LARGE_BYTES {
            self.receiver.calls.record_read(id, loaded);
        }
    }

    /// Steps the inputs whose wait for the disk has ended.
    #[inline(never)]
    fn step_resumed(&mut self, iteration: &mut Iteration) {
        while let Some(input) = self.core.take_resumed() {
            match &input {
                Input::Resumed(resumed) if let Input::Client(request) = &**resumed => {
                    self.step_request(iteration, request.id, input);
                }
                _ => self.step_one(iteration, input),
            }
        }
    }

    fn step_timers(&mut self, iteration: &mut Iteration) {
        while let Some(timer) = self.timers.pop_due(iteration.now.instant) {
            if timer == Timer::Tick {
                self.check_disk(iteration);
                self.measure_headroom(iteration);
                self.service.on_tick(iteration.now.instant, &self.core, &self.receiver.service);
            }
            self.step(iteration, Input::Timer(timer));
        }
        if self.setup.disk.as_ref().is_some_and(DiskGauge::is_due) {
            self.check_disk(iteration);
        }
    }

    fn measure_headroom(&mut self, iteration: &mut Iteration) {
        if let Some(headroom) = self.headroom.measure(iteration.now.instant) {
            self.setup.counters.set_headroom(headroom);
            self.step(iteration, Input::Headroom(headroom));
        }
    }

    /// Checks free space and the store's health. Health is polled here because a failed read must stop the
    /// node even while nothing is being written.
    fn check_disk(&mut self, iteration: &mut Iteration) {
        let store = &*self.setup.parts.store;
        if let Err(error) = store.health() {
            self.setup.me.failure.fail_store(&error);
        }
        let Some(disk) = &mut self.setup.disk else { return };
        let new_level = disk.check(store);
        if let Some(space) = disk.space() {
            self.setup.counters.set_disk_space(space);
        }
        if let Some(level) = new_level {
            self.step(iteration, Input::Disk(level));
        }
    }

    fn step_pending(&mut self, iteration: &mut Iteration) {
        while let Some(input) = self.pending.pop_front() {
            self.step_or_defer(iteration, input);
        }
    }

    fn step(&mut self, iteration: &mut Iteration, input: Input) {
        self.step_one(iteration, input);
        if !self.pending.is_empty() {
            self.step_pending(iteration);
        }
    }

    fn step_one(&mut self, iteration: &mut Iteration, input: Input) {
        if self.is_draining
            && let Input::Peer { from, message } = &input
            && let Some(refusal) = refuse_forwarded(message)
        {
            return self.send(*from, refusal);
        }
        if let Input::Synced(ticket, _) = input {
            self.unsynced.on_synced(ticket);
        }
        if input.is_foreground() {
            self.setup.counters.record_client_activity(iteration.now.instant);
        }
        self.tracer.on_input(&input);
        let may_become_ready = !self.has_served
            && matches!(
                &input,
                Input::Started
                    | Input::LinkUp(_)
                    | Input::Unreachable(_)
                    | Input::View(_)
                    | Input::Timer(Timer::Tick | Timer::Probe)
                    | Input::Peer { message: ShardMessage::ProbeResponse { .. }, .. }
            );
        let may_resume = matches!(input, Input::Warmed(_) | Input::Timer(Timer::Parked));
        self.core.step(iteration.now, input, &self.setup.parts.store, &mut iteration.effects);
        self.apply_effects(iteration);
        if may_resume {
            self.step_resumed(iteration);
        }
        if may_become_ready && self.core.is_ready() {
            self.has_served = true;
            self.service.check(iteration.now.instant, &self.core, &self.receiver.service);
            self.receiver.service.has_served.store(true, Ordering::Release);
        }
    }

    fn on_event(&mut self, event: ShardEvent) {
        match event {
            ShardEvent::Input(input) => self.pending.push_back(*input),
            ShardEvent::Peers(addresses) => self.links.set_peers(&addresses),
            ShardEvent::Accepted(stream) => {
                self.links.on_peer_seen(stream.from);
                let reader = Reader {
                    me: Arc::clone(&self.setup.me),
                    shard: self.setup.index,
                    inbox: Arc::clone(&self.inbox),
                    shards: Arc::clone(&self.setup.shards),
                };
                self.readers.spawn(*stream, reader);
            }
            ShardEvent::Query { query, reply } => self.on_query(*query, reply),
        }
    }

    fn on_query(&mut self, query: Query, reply: oneshot::Sender<QueryResponse>) {
        if matches!(query, Query::Status) {
            // Refresh the gauges, since the metrics endpoint reads them right after a status query.
            let (messages, links) = (self.inbox.len(), self.links.connected_count());
            self.setup.counters.set_queue_gauges(messages, self.unsynced.bytes(), links);
        }
        self.last_query_id += 1;
        let id = QueryId(self.last_query_id);
        self.queries.insert(id, reply);
        self.pending.push_back(Input::Query { id, query });
    }

    #[inline]
    fn apply(&mut self, effect: Effect) {
        let membership = &self.setup.parts.membership;
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::Reply { request, reply } => {
                let trace = self.tracer.on_reply(request, &reply);
                self.receiver.calls.reply(request, reply, trace);
            }
            Effect::Write { batch, ticket } => {
                let bytes = self.unsynced.add(ticket, &batch);
                if let Some(disk) = &mut self.setup.disk {
                    disk.record_write(bytes);
                }
                self.tracer.on_write(ticket);
                self.batches.push(batch);
                self.ticket = ticket;
            }
            Effect::Warm { id, warmup } => self.warm(id, warmup),
            Effect::SetTimer { at, timer } => self.set_timer(at, timer),
            Effect::Suspect(peer) => membership.suspect(peer),
            Effect::RolledBack { witness } => self.on_rollback(witness),
            Effect::NewerRing { peer, version } => membership.report_newer_ring(peer, version),
            Effect::BucketCreated(bucket, generation) => {
                membership.report_new_bucket(bucket, generation);
            }
            Effect::Inspected { conversion, is_empty } => {
                membership.report_inspection(self.setup.index.0, conversion, is_empty);
            }
            Effect::Moved(progress) => {
                membership.report_move_progress(self.setup.index.0, progress);
            }
            Effect::QueryResponse { id, response } => self.respond(id, response),
            Effect::Observe(observation) => {
                let setup = &self.setup;
                setup.counters.observe(&observation, |node| setup.me.name_of(node));
            }
        }
    }

    #[cold]
    fn on_rollback(&self, witness: NodeId) {
        self.setup.me.failure.fail_rolled_back(&self.setup.me.name_of(witness));
    }

    #[cold]
    fn respond(&mut self, id: QueryId, mut response: QueryResponse) {
        match &mut response {
            QueryResponse::Status(status) => self.traffic.add_to(&mut status.background),
            QueryResponse::Activity(activity) => self.traffic.add_to(&mut activity.background),
            _ => {}
        }
        if let Some(reply) = self.queries.remove(&id) {
            // The caller may have timed out.
            let _ = reply.send(response);
        }
    }

    #[inline(never)]
    fn warm(&self, id: WarmupId, warmup: Warmup) {
        let (me, store) = (Arc::clone(&self.setup.me), Arc::clone(&self.setup.parts.store));
        let inbox = Arc::clone(&self.inbox);
        tokio::spawn(async move {
            warm(&me, store, warmup).await;
            inbox.push(Input::Warmed(id));
        });
    }

    fn set_timer(&mut self, at: Instant, timer: Timer) {
        self.tracer.on_set_timer(timer);
        self.timers.set(at, timer);
    }

    /// Queues a message. If that fails, the message is fed straight back to the core as [`Input::NotSent`].
    fn send(&mut self, to: NodeId, message: ShardMessage) {
        self.tracer.on_send(to, &message);
        match self.links.send_shard(to, &message) {
            Ok(bytes) => self.traffic.record(&message, bytes),
            Err(reason) => self.on_send_error(to, message, reason),
        }
    }

    #[cold]
    fn on_send_error(&mut self, to: NodeId, message: ShardMessage, reason: SendError) {
        self.setup.counters.record_send_failure();
        tracing::trace!(peer = %self.setup.me.name_of(to), ?reason, "a message was not sent");
        if reason == SendError::TooLong
            && let ShardMessage::ExchangeResponse { response, .. } = &message
            && let Some((key, _)) =
                response.states().iter().max_by_key(|(_, state)| state.as_bytes().len())
        {
            let (peer, bucket, token) = (self.setup.me.name_of(to), key.bucket(), key.token());
            tracing::warn!(%peer, %bucket, %token, "an object is too large to move: upgrade the peer, or merge the object's siblings");
        }
        self.pending.push_back(Input::NotSent { to, message });
    }

    fn flush(&mut self) {
        self.receiver.calls.flush(|| self.setup.me.clock.now());
        self.links.flush();
        if !self.batches.is_empty() {
            let next_batches = Vec::with_capacity(self.batches.len().clamp(8, 256));
            let batches = std::mem::replace(&mut self.batches, next_batches);
            let waiter = Some((self.setup.index, self.ticket));
            self.setup.parts.writes.push(Job { waiter, batches });
        }
        let limit = self.setup.me.per_shard_limit(UNSYNCED_LIMIT);
        self.inbox.end_iteration(self.unsynced.bytes() >= limit);
    }
}
