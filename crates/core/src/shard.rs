//! One shard of a node, which routes each event to the relevant state machines.
//!
//! A shard owns the replicas of its partitions and coordinates requests for them (section 5 of the paper).
//! The caller passes [`Shard::step`] one event, or [`Shard::step_batch`] several, with the current time, and executes
//! the resulting effects. A step never blocks, reads a clock or touches a socket.
//!
//! [`Shard`] routes events and serves peers. Each of its parts owns its own state, and borrows the common
//! state (`shared`) for the duration of a step.
//!
//! ```text
//! routing   cold, requests, deletes, messages, serve, status, control, background, jobs
//! parts     commands, strong, tasks (with collect and transfer), handoff, scrub, expiry, inspection, rounds, witness,
//!           probing, parking, copying
//! ```

mod after_sync;
mod background;
mod cold;
mod collect;
mod commands;
mod control;
mod copying;
mod deletes;
mod expiry;
mod handoff;
mod inspection;
mod jobs;
mod messages;
mod parking;
mod probing;
mod requests;
mod rounds;
mod scrub;
mod serve;
mod shared;
mod status;
mod strong;
mod tasks;
pub mod transfer;
mod unsent;
mod witness;

pub use scrub::MAX_SCRUB_BYTES;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use self::after_sync::AfterSync;
use self::commands::CommandQueues;
use self::expiry::Expirer;
use self::handoff::Handoff;
use self::inspection::Inspections;
use self::parking::Parking;
use self::probing::Prober;
use self::rounds::{LostRounds, request_rounds};
use self::scrub::Scrubber;
use self::shared::Shared;
use self::strong::{Host, Requester, StrongKeys};
use self::tasks::Tasks;
use self::unsent::UnsentResponses;
use self::witness::Witness;
use crate::admission::MIN_LARGE_BYTES;
use crate::collections::Table;
use crate::coordinator::forwarded::ForwardedPuts;
use crate::coordinator::postponed::Postponed;
use crate::coordinator::{Machine, Reader, Step};
use crate::hints::HintLimits;
use crate::identity::{BootNumber, NodeId};
use crate::object::ObjectKey;
use crate::object::context::Sealer;
use crate::peers::delivery::WatchedWrite;
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::changes::CHANGE_RETENTION;
use crate::protocol::collect::COLLECT_INTERVAL;
use crate::protocol::effect::{Effect, Effects, Input, Ticket, Timer, WarmupId};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::ClientRequestId;
use crate::protocol::store::ReadStore;
use crate::random::Random;
use crate::replica::Waiter;
use crate::ring::view::View;
use crate::step::{Env, Event, Phase};
use crate::time::{BytesPerSecond, Instant, Now};
use crate::token::Partition;

/// Repairs of strong keys are deferred while this many strong requests are in progress.
const MAX_STRONG_REPAIRS: usize = 256;
/// The most inputs in one step, so that its effects stay in the processor's cache.
const MAX_BATCH: usize = 32;

/// A client's request that has loaded at least [`MIN_LARGE_BYTES`] from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeRead {
    pub request: ClientRequestId,
    pub bytes: usize,
}

#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub me: NodeId,
    /// The index of this shard within the node, from 0.
    pub shard: u8,
    /// The node's shard count. Partition `p` belongs to shard `p mod shards`.
    pub shards: u8,
    pub sealer: Sealer,
    /// The node's boot number, used to check that saved trees are current.
    pub boot: BootNumber,
    /// Whether the store survived since the node last ran.
    pub store: StoreCondition,
    /// Whether the store is in memory, so that every restart loses it.
    pub is_in_memory: bool,
    /// Limits on the hints that this shard stores.
    pub hint_limits: HintLimits,
    /// Capacity of the object cache, in bytes.
    pub cache_bytes: u64,
    /// How often the scrub checks each partition's tree against its rows.
    pub scrub_interval: Duration,
    /// Maximum bytes read per scrub step. At least one object is always read.
    pub max_scrub_bytes: u64,
    /// Whether reads that would wait for the disk first request an [`Effect::Warm`]. The caller must then use
    /// [`Shard::take_resumed`].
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
            is_in_memory: false,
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
    shared: Shared,
    requests: Table<RequestId, Machine>,
    commands: CommandQueues,
    /// Requests waiting to be retried.
    postponed: BTreeMap<RequestId, Box<Postponed>>,
    /// Whether this node is still connecting to any peer that requests may need.
    is_connecting: bool,
    forwarded: ForwardedPuts,
    /// When the latest freeze of the process has ended.
    thawed_at: Option<Instant>,
    parking: Parking,
    /// Shared by the inputs that resume together.
    resumed_object: cold::PreloadedObject,
    strong: StrongKeys,
    unsent_responses: UnsentResponses,
    query_responses: AfterSync,
    witness: Witness,
    prober: Prober,
    tasks: Tasks,
    handoff: Handoff,
    scrubber: Scrubber,
    expirer: Expirer,
    inspections: Inspections,
    lost_rounds: LostRounds,
    /// Decides which job runs first in the next budget slice.
    budget_turn: usize,
}

/// The part of a shard that owns a request id. All ids come from one sequence, so an id has at most one
/// owner.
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
        let mut shard = Self {
            shared: Shared::new(&config, &random, view),
            requests: Table::default(),
            commands: CommandQueues::default(),
            postponed: BTreeMap::new(),
            is_connecting: true,
            forwarded: ForwardedPuts::default(),
            thawed_at: None,
            parking: Parking::default(),
            resumed_object: cold::PreloadedObject::new(),
            strong: StrongKeys::new(random.child("strong keys")),
            unsent_responses: UnsentResponses::default(),
            query_responses: AfterSync::default(),
            witness: Witness::new(config.boot),
            prober: Prober::new(config.boot),
            tasks: Tasks::new(&config, random.child("exchanges")),
            handoff: Handoff::default(),
            scrubber: Scrubber::new(&config),
            expirer: Expirer::new(&config),
            inspections: Inspections::default(),
            lost_rounds: LostRounds::default(),
            budget_turn: 0,
            config,
        };
        shard.update_replica();
        shard
    }

    /// Handles one event and returns effects. The store is read during the step; writes are effects.
    pub fn step(&mut self, now: Now, input: Input, store: &dyn ReadStore, out: &mut Effects) {
        let first_effect = out.as_slice().len();
        let env = &mut self.start_step(now, store, out);
        self.handle(input, env);
        self.finish_input(first_effect, env);
        self.adjust_budget(env);
    }

    /// Takes [routine](Input::is_routine) inputs from the front of `inputs`, and handles them in one step. It has the
    /// same outcome as a step for each. It ends early after a client's request that has loaded a large value.
    pub fn step_batch(
        &mut self,
        now: Now,
        inputs: &mut VecDeque<Input>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<LargeRead> {
        let env = &mut self.start_step(now, store, out);
        let mut large_read = None;
        for _ in 0..MAX_BATCH {
            let Some(input) = inputs.front_mut().filter(|input| input.is_routine()) else { break };
            let first_effect = env.out.as_slice().len();
            let loaded_before = self.loaded_bytes();
            let client = if let Input::Client(request) = input { Some(request.id) } else { None };
            let may_wait = self.receive(input, env.now.instant);
            match inputs.pop_front() {
                Some(input) if may_wait => self.check_store(input, env),
                Some(Input::Client(request)) => self.on_client(request, env),
                Some(Input::Peer { from, message }) => self.on_peer(from, message, env),
                _ => unreachable!("only requests and messages are routine"),
            }
            self.finish_input(first_effect, env);
            let bytes = self.loaded_bytes().wrapping_sub(loaded_before);
            if let Some(request) = client.filter(|_| bytes >= MIN_LARGE_BYTES) {
                large_read = Some(LargeRead { request, bytes });
                break;
            }
        }
        self.adjust_budget(env);
        large_read
    }

    fn start_step<'a>(
        &mut self,
        now: Now,
        store: &'a dyn ReadStore,
        out: &'a mut Effects,
    ) -> Env<'a> {
        let now = self.shared.view.clock.correct(now);
        self.shared.replica.set_time(now);
        Env { now, store, out }
    }

    /// Takes note of a request or a message. Returns whether it may have to wait for the disk.
    #[expect(clippy::inline_always, reason = "it runs for every request and message")]
    #[inline(always)]
    fn receive(&mut self, input: &mut Input, now: Instant) -> bool {
        if let Input::Peer { from, message } = input {
            self.shared.peers.clear_suspicion(*from);
            if message.is_response() {
                self.record_response(now, *from, message);
            }
        }
        self.may_wait_for_disk(input)
    }

    /// Does the work that an input has left behind, and records the messages from `first_effect` on.
    #[expect(clippy::inline_always, reason = "it runs for every request and message")]
    #[inline(always)]
    fn finish_input(&mut self, first_effect: usize, env: &mut Env<'_>) {
        if !self.shared.undecided.is_empty() {
            self.repair_undecided(env);
        }
        self.shared.replica.restore_released(env.store, env.out);
        self.shared.replica.quarantine_suspects(env.store, env.out);
        self.prober.record_sent(first_effect, &mut self.witness, &mut self.shared, env);
    }

    #[inline]
    fn handle(&mut self, mut input: Input, env: &mut Env<'_>) {
        let now = env.now;
        match input {
            Input::Client(_) | Input::Peer { .. } => {
                if self.receive(&mut input, now.instant) {
                    self.check_store(input, env);
                } else {
                    self.run(input, env);
                }
            }
            Input::Resumed(input) => self.resume(*input, env),
            Input::NotSent { to, message } => {
                if !message.is_response() {
                    self.on_not_sent(message.request_id(), to, env);
                } else if !self.shared.peers.is_connected(to) {
                    self.unsent_responses.push(to, message);
                }
            }
            Input::Started => self.on_started(env),
            Input::Disk(level) => self.shared.disk = level,
            Input::Headroom(headroom) => self.shared.budget.headroom = headroom,
            Input::Thawed => self.thawed_at = Some(now.instant),
            Input::Query { id, query } => self.on_query(id, query, env),
            Input::Stopping => self.stop(env),
            Input::LinkUp(peer) => {
                self.shared.peers.link_up(peer);
                self.prober.start(peer, &mut self.witness, &mut self.shared.context(env));
                for message in self.unsent_responses.take(peer) {
                    env.out.push(Effect::Send { to: peer, message });
                }
                let cx = &mut self.shared.context(env);
                self.tasks.schedule_catch_up(peer, cx);
                request_rounds(|owner| owner == peer, cx);
                self.handoff.deliver_to(peer, cx);
                self.notify_requests(&Event::LinkUp(peer), env);
                self.wake_postponed(env);
            }
            Input::Unreachable(peer) => {
                self.unsent_responses.take(peer);
                if self.shared.peers.on_dial_failed(peer) {
                    self.step_strong(env, |strong, host| strong.on_unreachable(peer, host));
                    self.notify_requests(&Event::Unreachable(peer), env);
                    self.try_open_gate(env);
                    self.wake_postponed(env);
                }
            }
            Input::LinkDown(peer) => {
                self.shared.peers.link_down(peer);
                self.step_strong(env, |strong, host| strong.on_link_down(peer, host));
                for delivery in self.shared.deliveries.take_for_peer(peer) {
                    self.on_delivery_finished(&delivery, Err(()), env);
                }
                self.notify_requests(&Event::LinkDown(peer), env);
                self.tasks.notify_all(&Event::LinkDown(peer), &mut self.shared.context(env));
                self.wake_postponed(env);
            }
            Input::Synced(ticket, mark) => self.on_synced(ticket, mark, env),
            Input::Warmed(WarmupId::Scan(scan)) => self.on_read_ahead(scan, env),
            Input::Warmed(WarmupId::Parked(id)) => self.parking.on_warmed(now.instant, id),
            Input::Damaged(key) => self.shared.replica.check_object(&key, env.store, env.out),
            Input::Timer(timer) => self.on_timer(timer, env),
            Input::View(view) => self.on_view(view, env),
        }
    }

    #[inline]
    fn run(&mut self, input: Input, env: &mut Env<'_>) {
        match input {
            Input::Client(request) => self.on_client(request, env),
            Input::Peer { from, message } => self.on_peer(from, message, env),
            _ => unreachable!("only requests and messages are parked"),
        }
    }

    /// The next input whose wait for the disk has ended. After each step, the caller must pass all of them to [`Self::step`]
    /// before any other input.
    #[inline]
    pub fn take_resumed(&mut self) -> Option<Input> {
        self.parking.take_resumed().map(|input| Input::Resumed(Box::new(input)))
    }

    /// The number of inputs that wait for the disk. It scans them, so it is meant for tests and simulation.
    pub fn parked_count(&self) -> usize {
        self.parking.len()
    }

    #[cold]
    fn repair_undecided(&mut self, env: &mut Env<'_>) {
        // Limit concurrent repairs, so that they never crowd out client requests.
        let running = self.strong.request_count();
        let count = MAX_STRONG_REPAIRS.saturating_sub(running).min(self.shared.undecided.len());
        let count = self.strong.admit_repairs(&self.shared.undecided[..count]);
        for repair in self.shared.undecided.drain(..count).collect::<Vec<_>>() {
            self.step_strong(env, |strong, host| strong.repair(repair, host));
        }
    }

    /// Whether a timer is still needed. Timers of finished requests and tasks can be dropped.
    pub fn needs_timer(&self, timer: Timer) -> bool {
        match timer {
            Timer::Deadline(id) => self.owner_of(id).is_some(),
            Timer::Hedge(id) => self.requests.contains_key(&id),
            Timer::Retry(id) => match self.owner_of(id) {
                Some(IdOwner::Request | IdOwner::Postponed) => true,
                Some(IdOwner::Strong) => !self.strong.is_idle_proposer(id),
                Some(IdOwner::Task) | None => false,
            },
            Timer::Tick
            | Timer::Move
            | Timer::Budget
            | Timer::Probe
            | Timer::ForgetForwarded
            | Timer::Parked => true,
        }
    }

    /// Number of requests in progress.
    pub fn request_count(&self) -> usize {
        self.requests.len()
            + self.commands.waiting_count()
            + self.postponed.len()
            + self.strong.request_count()
            + self.parking.request_count()
    }

    /// A wrapping counter of the bytes that reads have loaded from the store.
    pub const fn loaded_bytes(&self) -> usize {
        self.shared.replica.loaded_bytes()
    }

    /// Number of states that are not on disk yet.
    pub fn unsynced_count(&self) -> usize {
        self.shared.replica.unsynced_count() + self.shared.hints.stored.unsynced.len()
    }

    /// Panics if the shard's bookkeeping is inconsistent, which must never happen regardless of inputs or
    /// disk faults. It scans the caches and queues, so it is meant for tests and simulation.
    pub fn check_invariants(&self) {
        self.shared.check_invariants();
        self.commands.check_invariants();
        self.parking.check_invariants();
        self.strong.check_invariants();
        self.tasks.check_invariants();
    }

    /// Runs `step` on the shard's strong key state machines.
    fn step_strong(
        &mut self,
        env: &mut Env<'_>,
        step: impl FnOnce(&mut StrongKeys, &mut Host<'_, '_>),
    ) {
        let Self { strong, shared, witness, tasks, .. } = self;
        step(strong, &mut Host::new(shared, witness, tasks, env));
    }

    fn owner_of(&self, id: RequestId) -> Option<IdOwner> {
        if self.requests.contains_key(&id) {
            Some(IdOwner::Request)
        } else if self.tasks.contains(id) {
            Some(IdOwner::Task)
        } else if self.postponed.contains_key(&id) {
            Some(IdOwner::Postponed)
        } else {
            self.strong.owns(id).then_some(IdOwner::Strong)
        }
    }

    /// Passes an event to the owner of an id.
    fn dispatch(&mut self, id: RequestId, event: Event, env: &mut Env<'_>) {
        if let Some(request) = self.requests.remove(&id) {
            return self.step_machine(id, request, event, env);
        }
        // A write may have ended long before an owner responds.
        if let Event::Response(owner, response) = &event {
            let deliveries = &mut self.shared.deliveries;
            let write = |number| WatchedWrite { request: id, number, owner: *owner };
            match response {
                ShardMessage::PaxosResponse { number, .. } => deliveries.unwatch(write(*number)),
                ShardMessage::Replicated { stage: Ok(_), .. } => deliveries.unwatch(write(0)),
                ShardMessage::Replicated { .. } => deliveries.on_refused(write(0), env.now.instant),
                _ => {}
            }
        }
        match self.owner_of(id) {
            Some(IdOwner::Postponed) => self.step_postponed(id, &event, env),
            Some(IdOwner::Task) => self.tasks.step(id, event, &mut self.shared.context(env)),
            Some(IdOwner::Strong) => {
                self.step_strong(env, |strong, host| strong.on_event(id, event, host));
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
        let step = match self.shared.view.ring.clone() {
            Some(ring) => request.on_event(event, &ring, &mut self.shared.context(env)),
            None => Step::Waiting,
        };
        self.apply_step(id, request, step, env);
    }

    fn notify_requests(&mut self, event: &Event, env: &mut Env<'_>) {
        for id in self.requests.keys(|_| true) {
            self.step_request(id, event.clone(), env);
        }
    }

    /// Handles a message that could not be sent to a peer.
    fn on_not_sent(&mut self, request: RequestId, to: NodeId, env: &mut Env<'_>) {
        if let Some(delivery) = self.shared.deliveries.end(request, to) {
            return self.on_delivery_finished(&delivery, Err(()), env);
        }
        let id = self.tasks.awaiting(request).unwrap_or(request);
        self.dispatch(id, Event::NotSent(to), env);
    }

    /// Applies the result of a machine's step, for example by storing a machine that is still waiting or
    /// starting a delete's write phase.
    fn apply_step(&mut self, request: RequestId, machine: Machine, step: Step, env: &mut Env<'_>) {
        match step {
            Step::Finished => {}
            Step::Restarted(id, step) => self.apply_step(id, machine, *step, env),
            Step::Postponed(postponed) => self.postpone(*postponed, env),
            Step::Repairing(repair) => self.tasks.add_read_repair(request, *repair),
            Step::Waiting => {
                self.requests.insert(request, machine);
            }
            Step::ReadForDelete(delete, read) => {
                let (info, delete) = *delete;
                self.on_head_for_delete(info, delete, *read, env);
            }
            Step::ReadForWrite(read) => match *read {
                (Reader::Commands(queue), result) => self.on_rows_for_commands(queue, result, env),
                (Reader::Delete(delete), result) => self.on_members_for_delete(delete, result, env),
            },
            Step::MintCommand(command) => self.mint_or_queue(*command, env),
        }
    }

    fn on_synced(&mut self, ticket: Ticket, mark: Mark, env: &mut Env<'_>) {
        self.witness.on_synced(ticket, mark);
        self.announce_mark(env);
        self.shared.hints.stored.unsynced.release(ticket);
        self.tasks.on_synced(ticket, &self.shared.view, env.out);
        self.step_strong(env, |strong, host| strong.on_synced(ticket, host));
        self.query_responses.release(ticket, env.out);
        for waiter in self.shared.replica.on_synced(ticket) {
            match waiter {
                Waiter::Peer { node, request, partition, hint_owner, received_at } => {
                    let round = self.shared.replica.rounds.get(partition);
                    let service_time = env.now.instant.since(received_at);
                    self.acknowledge(node, request, round, hint_owner, service_time, env);
                }
                Waiter::Proposer { node, request, number, partition, epoch } => {
                    let requester = Requester { node, request, number };
                    self.step_strong(env, |strong, host| {
                        strong.on_state_synced(requester, partition, epoch, host);
                    });
                }
                Waiter::Coordinator(request) => {
                    self.shared.sampler.on_synced(env.now.instant, request);
                    self.dispatch(request, Event::Synced, env);
                }
            }
        }
    }

    /// Sends the new sync mark to peers before the writes that it covers are acknowledged to clients. Skips
    /// peers that received a mark very recently.
    fn announce_mark(&mut self, env: &mut Env<'_>) {
        for peer in self.witness.overdue_peers(env.now.instant) {
            if self.shared.peers.is_connected(peer) {
                self.prober.probe(peer, &mut self.witness, &mut self.shared.context(env));
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, env: &mut Env<'_>) {
        match timer {
            Timer::Deadline(request) => self.dispatch(request, Event::Deadline, env),
            Timer::Retry(request) => self.dispatch(request, Event::Retry, env),
            Timer::Hedge(request) => self.dispatch(request, Event::Hedge, env),
            // The trees were saved at shutdown, and must not change.
            Timer::Tick | Timer::Move | Timer::Budget if self.shared.phase == Phase::Stopping => {}
            Timer::Tick | Timer::Move | Timer::Budget if !self.witness.is_open() => {
                env.out.push(Effect::SetTimer { at: env.now.instant.after(PROBE_INTERVAL), timer });
            }
            Timer::Probe => {
                self.prober.on_timer(&mut self.witness, &mut self.shared.context(env));
                if self.shared.phase != Phase::Stopping {
                    self.try_open_gate(env);
                    self.prober.schedule(&self.witness, &mut self.shared.context(env));
                }
            }
            Timer::Move => self.on_move(env),
            Timer::Tick => self.on_tick(env),
            Timer::Budget => self.on_budget(env),
            Timer::Parked => self.parking.on_timer(env.now.instant, env.out),
            Timer::ForgetForwarded => {
                if let Some(at) = self.forwarded.expire(env.now.instant) {
                    env.out.push(Effect::SetTimer { at, timer: Timer::ForgetForwarded });
                }
            }
        }
    }
}

/// The partition of a key, or the first partition while no ring is known.
fn partition_of(view: &View, key: &ObjectKey) -> Partition {
    view.ring.as_ref().map_or(Partition::new(0), |ring| ring.partition_of(key.token()))
}

/// The other members, including those of the previous ring while partitions move. May contain duplicates.
fn other_members(view: &View) -> impl Iterator<Item = NodeId> {
    let transition = view.transition.iter().filter(|transition| !transition.is_marked_settled());
    let members = view.ring.iter().flat_map(|ring| ring.members.keys());
    let members = members.chain(transition.flat_map(|transition| transition.from().members.keys()));
    members.copied().filter(|&node| node != view.me)
}

#[cfg(test)]
mod tests;
