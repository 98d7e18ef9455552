//! The simulated world: nodes, network, clients and faults on one event queue. Events run one at a time, and
//! all randomness comes from one seed, so the same seed gives a byte-identical trace.
//!
//! A run has three phases. First, clients make calls while faults are injected. Then everything heals: the
//! network is restored, all nodes run, and the clients stop. Finally, every key is read from all its
//! replicas, and the checkers run.

mod admission;
mod backups;
mod budgets;
mod calls;
mod choices;
mod clocks;
mod cold_reads;
mod commands;
mod connections;
mod consumers;
mod destroy;
#[cfg(test)]
mod drills;
mod fallbacks;
mod frame_rounds;
mod gets;
mod gray_failures;
mod identities;
mod inject;
mod invariants;
mod ledger;
mod lifecycle;
mod links;
mod logs;
mod losses;
mod members;
mod moves;
mod operators;
mod promises;
mod reads;
mod refusals;
mod regions;
mod rings;
mod rollbacks;
mod rounds;
mod sessions;
mod step;
mod strong;
mod tasks;
mod tools;
mod types;
mod upgrade;
mod users;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use operators::RunStats;

use backups::Backups;
use clap::ValueEnum;
use commands::CommandClients;
use connections::PipelineClients;
use consumers::Consumers;
use ledger::Ledger;
use lifecycle::LifecycleWorkload;
use losses::Loss;
use regions::RegionPlan;
use rollbacks::Snapshot;
use rounds::Rounds;
use sessions::Sessions;
use stator_core::hints::HintLimits;
use stator_core::ring::{Ring, RingVersion};
use stator_core::time::{ClusterClock, Instant, Stamp, WallTime};
use stator_core::token::Partition;
use stator_core::types::DEDUP_RETENTION;
use strong::StrongClients;
use tasks::Tasks;
use tools::Tools;
use types::TypedClients;
use users::Users;

use crate::client::{Client, SHOPPERS};
use crate::codec::ShardCodec;
use crate::event::{DisplayEvent, Event, Process};
use crate::faults::{FaultKind, Faults};
use crate::history::{CallOutcome, History};
use crate::layout::{DEFAULT_REPLICAS, Layout};
use crate::members::Member;
use crate::network::{Network, Site};
use crate::node::{Limits, Node};
use crate::payload::CallId;
use crate::queue::Queue;
use crate::release::Release;
use crate::rng::Rng;
use crate::tracer::{Subject, TraceMode, Tracer};
use crate::tuning::Tuning;

/// A scenario: the workload and faults of a run. The variants' doc comments are the command-line help.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Life {
    /// All faults every few seconds, with every kind of client. Finds bugs.
    #[default]
    Swarm,
    /// Shopping carts at one call per second, with machine and network failures. Measures availability. A
    /// month is `--seeds 0..30 --minutes 1440 --nodes 5`.
    Service,
    /// Two nodes lose their data at once, which exceeds the fault tolerance. Reads must not report lost keys
    /// as absent.
    TwoLosses,
    /// Like swarm, with continuous ring changes, often distant zones, and no damaged objects
    Elastic,
    /// Adds strong keys to `swarm` (odd seeds) or `elastic` (even seeds)
    Strong,
    /// Like elastic, with users created, changed and removed on all sides of a network partition
    Users,
    /// Adds backups to `swarm` (odd seeds) or `elastic` (even seeds)
    Backups,
    /// Adds change feed consumers to `elastic`, or to `swarm` for every fourth seed
    Feed,
    /// Adds counters, sets and maps to `swarm` (odd seeds) or `elastic` (even seeds)
    Types,
    /// Adds real Redis commands, and pipelines that fail over, to `swarm` (odd seeds) or `elastic` (even seeds)
    Commands,
    /// Adds listings and buckets that are dropped or made strong to elastic, or to swarm for every fourth
    /// seed
    Lifecycle,
    /// All clients, operators and faults together, with small internal limits. Every fourth seed has a fixed ring,
    /// and two in seven have regions
    All,
    /// Like all, but always with regions, which are cut off, join, leave and are destroyed
    Regions,
    /// Like elastic, with members on older releases that are upgraded one by one. The seed chooses the release and
    /// the clients
    Upgrade,
    /// Like elastic, with backup, restore, import, copy, rescue, verify, the status and safe-to-stop as they are
    /// shipped. They are killed and run again. Two seeds in seven have regions
    Operators,
}

impl Life {
    /// Whether this life includes the clients and operators of `other`.
    fn includes(self, other: Self) -> bool {
        self == other || matches!(self, Self::All | Self::Regions)
    }

    const fn has_regions(self, seed: u64) -> bool {
        matches!((self, seed % 7), (Self::Regions, _) | (Self::All | Self::Operators, 3 | 6))
    }

    /// Returns the base life that this life extends with its own clients.
    const fn base(self, seed: u64) -> Self {
        match self {
            Self::Swarm | Self::Service | Self::TwoLosses => self,
            Self::Strong | Self::Backups | Self::Types | Self::Commands if seed % 2 == 1 => {
                Self::Swarm
            }
            Self::Feed | Self::Lifecycle | Self::All | Self::Regions if seed % 4 == 3 => {
                Self::Swarm
            }
            _ => Self::Elastic,
        }
    }

    /// Whether this life can include the fault.
    pub const fn has_fault(self, kind: FaultKind) -> bool {
        match self {
            Self::All | Self::Regions => true,
            Self::Operators => !kind.damages_data(),
            _ if kind.needs_regions() => false,
            Self::Elastic | Self::Users | Self::Upgrade => !kind.damages_data(),
            Self::Swarm | Self::Service | Self::TwoLosses => !kind.needs_operators(),
            Self::Strong
            | Self::Backups
            | Self::Feed
            | Self::Types
            | Self::Commands
            | Self::Lifecycle => true,
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunConfig {
    /// The source of all randomness in the run.
    pub seed: u64,
    /// The duration of the workload and faults, in simulated minutes.
    pub minutes: u64,
    /// The number of nodes, or `None` to let the seed choose.
    pub nodes: Option<usize>,
    /// The background work settings, or `None` to let the seed choose.
    pub tuning: Option<Tuning>,
    pub life: Life,
    /// How much of the trace is kept.
    pub trace_mode: TraceMode,
}

/// The number of spare nodes that may join during a run.
const SPARE_NODES: usize = 4;
/// The minimum time to quiesce, on top of the longest network cut. It exceeds the slowest frame, its
/// duplicate and the longest deadline combined.
const QUIESCE_TIME: Duration = Duration::from_secs(45);
/// The maximum number of final idle checks. The check is repeated while collection is still sending frames.
const MAX_IDLE_CHECKS: usize = 30;
/// How long replicas may take to converge after healing: a full round of exchanges, a refill with its delay,
/// and the next scrub.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(5);
/// How often the replicas are checked for agreement.
const CONVERGENCE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the final reads may take.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(15);

/// One simulated cluster.
#[derive(Debug)]
pub struct World {
    now: Instant,
    queue: Queue<Event>,
    layout: Layout,
    nodes: Vec<Node>,
    network: Network,
    codec: ShardCodec,
    faults: Faults,
    clients: Vec<Client>,
    life: Life,
    history: History,
    tracer: Tracer,
    rng: Rng,
    healing: bool,
    in_final_reads: bool,
    limits: Limits,
    /// Maps each request between nodes to its client call.
    requests: BTreeMap<(Process, u64), CallId>,
    frames: u64,
    /// The node that has lost durable copies to faults since the replicas last converged.
    data_loss_node: Option<usize>,
    /// Nodes on which faults may destroy copies without the usual one-node limit. Empty in most lives.
    victims: BTreeSet<usize>,
    /// The site that a fault has destroyed, until the replicas have converged.
    lost_site: Option<Site>,
    /// When the last critical disk has room again.
    critical_disk_until: Option<Instant>,
    /// Partitions of lost stores that have not been refilled.
    lost_partitions: BTreeMap<(usize, Partition), Loss>,
    /// Damaged objects by node and key.
    damaged: BTreeMap<(usize, usize), Loss>,
    /// Maps a write (key and index) to a node that acknowledged it, then lost it, and has resumed serving
    /// reads without it.
    forgotten_writes: BTreeMap<(usize, usize), usize>,
    /// Pending calls that need a majority, whose size depends on the ring.
    majority_calls: BTreeSet<CallId>,
    /// Writes with `region_confirms=all`.
    all_regions_calls: BTreeSet<CallId>,
    /// Calls that were forwarded to another node.
    forwarded: BTreeSet<CallId>,
    /// For each pending get, the writes that all primaries had when it started.
    expected_reads: BTreeMap<CallId, Vec<usize>>,
    /// The deadline of each call, in simulated time.
    deadlines: BTreeMap<CallId, Instant>,
    /// The last stamp that each shard has minted.
    stamps: BTreeMap<(Process, u8), Stamp>,
    /// The highest stamp that was minted for each key.
    key_stamps: BTreeMap<usize, Stamp>,
    /// The latest wall time at which each shard minted a write, across all workloads.
    mint_times: BTreeMap<(Process, u8), WallTime>,
    /// The cluster's time in each shard's latest view.
    shard_clocks: BTreeMap<(Process, u8), ClusterClock>,
    /// The snapshots for pending and past rollbacks, by node.
    snapshots: BTreeMap<usize, Snapshot>,
    /// When each shard first sent a request to a node with a hung disk, per hang.
    hung_requests: BTreeMap<(Process, u8, usize, Instant), Instant>,
    /// When a fault last destroyed copies.
    data_loss_at: Instant,
    /// For each pair of nodes, the end of the latest fault between them.
    link_faults_until: BTreeMap<(usize, usize), Instant>,
    /// Faults that fire when a node next reaches their trigger point.
    armed_faults: BTreeSet<FaultKind>,
    tuning: Tuning,
    rounds: Rounds,
    /// Every ring used so far. Empty if the ring is fixed.
    rings: BTreeMap<RingVersion, Arc<Ring>>,
    stats: RunStats,
    strong: StrongClients,
    typed: TypedClients,
    commands: CommandClients,
    pipelines: PipelineClients,
    tasks: Tasks,
    users: Option<Users>,
    sessions: Option<Sessions>,
    ledger: Option<Ledger>,
    lifecycle: Option<LifecycleWorkload>,
    backups: Option<Backups>,
    tools: Option<Tools>,
    consumers: Consumers,
    admin_log: rings::AdminLog,
    choices: choices::ChoiceLog,
    moves: moves::Moves,
    promises: promises::Promises,
    admissions: admission::Admissions,
    budgets: budgets::Budgets,
    logs: logs::Logs,
    releases: upgrade::MixedReleases,
}

/// The results of a run.
#[derive(Debug)]
pub struct RunOutput {
    /// All calls, for the checkers.
    pub history: History,
    /// The faults of the run, with counts.
    pub faults: Faults,
    /// The hash of the trace, in hex.
    pub trace_hash: String,
    /// The lines of the trace that were kept.
    pub trace: Vec<String>,
    pub events: u64,
    pub simulated_time: Duration,
    pub nodes: usize,
    /// Counts of operator actions and workload events.
    pub stats: RunStats,
}

/// Runs a world from beginning to end.
pub fn run(config: RunConfig) -> RunOutput {
    let mut world = World::new(config);
    let end = Instant::from_micros(config.minutes * 60_000_000);
    if config.life == Life::Upgrade {
        world.install_old_release(config.seed, end);
    }
    world.start_run();
    world.run_until(end);
    if config.life == Life::TwoLosses {
        return world.finish();
    }
    world.heal();
    world.converge(end);
    world.check_consumers();
    world.count_stray_frames();
    world.read_all();
    let final_reads = world.read_all_strong();
    world.run_until(world.now.after(FINAL_READ_TIMEOUT));
    world.record_unanswered_reads(final_reads);
    world.read_all_typed();
    world.read_all_pipelined();
    world.check_lifecycle();
    world.check_choices();
    world.check_sessions();
    world.check_ledger();
    world.check_tools();
    world.finish()
}

/// Gives some clusters low request or hint limits, so that runs reach them.
fn random_limits(load_rng: &mut Rng, rng: &mut Rng) -> Limits {
    let requests = *load_rng.pick(&[4, 1_000, 1_000]);
    let low_limits = HintLimits { objects: rng.between(0, 3), ..HintLimits::default() };
    Limits { requests, hints: *rng.pick(&[low_limits, HintLimits::default()]), ..Limits::default() }
}

fn pick_two(nodes: usize, rng: &mut Rng) -> BTreeSet<usize> {
    let first = rng.index(nodes);
    let second = (first + rng.between(1, nodes.max(2) as u64 - 1) as usize) % nodes;
    BTreeSet::from([first, second])
}

impl World {
    fn new(config: RunConfig) -> Self {
        let mut rng = Rng::from_seed(config.seed).child("regions");
        let regions = config.life.has_regions(config.seed).then(|| RegionPlan::random(&mut rng));
        // A lost region destroys acknowledged writes, and the tools' checker would report them.
        let may_lose_region = config.life != Life::Operators;
        let regions = regions.map(|plan| RegionPlan {
            is_destructible: plan.is_destructible && may_lose_region,
            ..plan
        });
        Self::with_regions(config, regions)
    }

    fn with_regions(mut config: RunConfig, regions: Option<RegionPlan>) -> Self {
        let (life, has_all) = (config.life.base(config.seed), config.life.includes(Life::All));
        // Only the checkers of plain and strong keys can excuse the writes that a lost region takes along.
        let loses_region = regions.is_some_and(|regions| regions.is_destructible);
        let includes = move |life: Life, other| life.includes(other) && !loses_region;
        if config.life == Life::Upgrade {
            (_, config.life) = upgrade::scenario(config.seed);
        }
        let rng = Rng::from_seed(config.seed);
        let strong_rng = rng.child("strong clients");
        let has_consumers = config.life.includes(Life::Feed);
        let has_strong_keys =
            config.life.includes(Life::Strong) || has_consumers && config.seed.is_multiple_of(5);
        let strong = if has_strong_keys {
            StrongClients::random(strong_rng, config.life)
        } else {
            StrongClients::none(strong_rng)
        };
        let users = (config.life.includes(Life::Users) && life == Life::Elastic)
            .then(|| Users::new(rng.child("users")));
        let backups =
            config.life.includes(Life::Backups).then(|| Backups::new(rng.child("backups")));
        let tools = (config.life == Life::Operators).then(|| Tools::new(rng.child("tools")));
        let lifecycle = includes(config.life, Life::Lifecycle)
            .then(|| LifecycleWorkload::new(rng.child("lifecycle")));
        let varies_limits = lifecycle.is_some();
        let typed =
            TypedClients::new(includes(config.life, Life::Types), rng.child("typed clients"));
        let commands = CommandClients::new(
            includes(config.life, Life::Commands),
            rng.child("command clients"),
        );
        let shares_collections = includes(config.life, Life::Types);
        let config = RunConfig { life, ..config };
        let mut size_rng = rng.child("size");
        let random_count = *size_rng.pick(&[3, 4, 5, 5, 5, 7]);
        let count = regions.map_or(config.nodes.unwrap_or(random_count).max(1), |regions| {
            regions.sizes.iter().sum()
        });
        let replicas = if has_all { *size_rng.pick(&[2, 3, 3, 3, 4, 5]) } else { DEFAULT_REPLICAS };
        let layout = match config.life {
            life if let Some(regions) = regions => {
                regions.layout(life == Life::Elastic, &mut rng.child("layout"))
            }
            Life::Elastic => Layout::with_replicas(count, replicas, &mut rng.child("layout"))
                .with_spares([0; SPARE_NODES], &mut rng.child("spares")),
            Life::Service => Layout::for_service(count, &mut rng.child("layout")),
            _ => Layout::with_replicas(count, replicas, &mut rng.child("layout")),
        };
        let watched_keys = layout.keys.iter().take(3).chain(strong.keys().first());
        let watched_keys: Vec<_> = watched_keys.filter(|_| has_consumers).collect();
        let consumers = Consumers::for_keys(&watched_keys, &rng);
        let tuning = config.tuning.unwrap_or_else(|| match config.life {
            Life::Service => Tuning::DEFAULT,
            _ => Tuning::random(&mut rng.child("pace")),
        });
        let victims = match config.life {
            Life::TwoLosses => pick_two(count, &mut rng.child("victims")),
            _ => BTreeSet::new(),
        };
        let mut load_rng = rng.child("load");
        let (faults, clients) = if config.life == Life::Service {
            let client = |number| Client::shopper(number, rng.child(&format!("client {number}")));
            (Faults::for_service(), (0..SHOPPERS).map(client).collect())
        } else {
            let count = load_rng.between(4, 12) as usize;
            let think_time = Duration::from_millis(load_rng.between(100, 800));
            let client_rng = |number| rng.child(&format!("client {number}"));
            let faults = Faults::random(&mut rng.child("faults"));
            let faults = match config.life {
                Life::Elastic if has_all => faults.with_ring_changes(),
                Life::Elastic => faults.without_damage().with_ring_changes(),
                _ => faults,
            };
            let faults = if victims.is_empty() { faults } else { faults.with_data_loss() };
            let region_faults =
                regions.iter().flat_map(|regions| regions.faults(config.life == Life::Elastic));
            let faults = region_faults.fold(faults, Faults::with_region_fault);
            if let Some(round_faults) = tuning.round_faults {
                let client = |number| Client::delete_heavy(number, think_time, client_rng(number));
                (faults.with_round_faults(&round_faults), (0..count).map(client).collect())
            } else {
                let client = |number| Client::new(number, think_time, client_rng(number));
                (faults, (0..count).map(client).collect())
            }
        };
        let rings = match config.life {
            Life::Elastic => BTreeMap::from([(layout.ring.version, Arc::clone(&layout.ring))]),
            _ => BTreeMap::new(),
        };
        let node = |index: usize| {
            let mut node = Node::new(index, rng.child(&format!("node {index}")));
            if config.life == Life::Elastic {
                node.member = Some(Member::new(layout.nodes[index], &layout));
                node.is_absent = index >= count;
            }
            node
        };
        Self {
            now: Instant::default(),
            queue: Queue::new(),
            nodes: (0..layout.nodes.len()).map(node).collect(),
            rings,
            stats: RunStats::default(),
            network: match config.life {
                _ if layout.has_regions => {
                    Network::with_regions(rng.child("network"), layout.sites.clone())
                }
                Life::Elastic => Network::with_zone_delay(rng.child("network")),
                _ => Network::new(rng.child("network")),
            },
            codec: ShardCodec::new(),
            faults,
            clients,
            rounds: Rounds::new(&layout),
            tuning,
            history: History {
                keys: layout.histories(),
                strong: strong.history(),
                ..History::default()
            },
            strong,
            typed,
            pipelines: PipelineClients::new(commands.is_enabled(), rng.child("pipelines")),
            commands,
            tasks: Tasks::default(),
            sessions: (has_all && !loses_region).then(|| Sessions::new(rng.child("sessions"))),
            ledger: (shares_collections && !loses_region).then(|| Ledger::new(rng.child("ledger"))),
            users,
            lifecycle,
            backups,
            tools,
            consumers,
            admin_log: rings::AdminLog::default(),
            moves: moves::Moves::default(),
            promises: promises::Promises::default(),
            admissions: admission::Admissions::default(),
            budgets: BTreeMap::new(),
            logs: BTreeMap::new(),
            releases: upgrade::MixedReleases::default(),
            layout,
            life: config.life,
            tracer: Tracer::new(config.trace_mode),
            healing: false,
            in_final_reads: false,
            limits: match config.life {
                Life::Service => Limits { requests: 1_000, ..Limits::default() },
                _ if varies_limits => random_limits(&mut load_rng, &mut rng.child("limits"))
                    .randomized(&mut rng.child("varied limits")),
                _ => random_limits(&mut load_rng, &mut rng.child("limits")),
            },
            requests: BTreeMap::new(),
            frames: 0,
            armed_faults: BTreeSet::new(),
            data_loss_node: None,
            lost_site: None,
            critical_disk_until: None,
            victims,
            lost_partitions: BTreeMap::new(),
            damaged: BTreeMap::new(),
            forgotten_writes: BTreeMap::new(),
            majority_calls: BTreeSet::new(),
            all_regions_calls: BTreeSet::new(),
            forwarded: BTreeSet::new(),
            expected_reads: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            stamps: BTreeMap::new(),
            key_stamps: BTreeMap::new(),
            choices: choices::ChoiceLog::new(rng.child("choices")),
            mint_times: BTreeMap::new(),
            shard_clocks: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            hung_requests: BTreeMap::new(),
            data_loss_at: Instant::default(),
            link_faults_until: BTreeMap::new(),
            rng: rng.child("world"),
        }
    }

    fn start_run(&mut self) {
        if self.nodes.iter().all(|node| node.installed_release == Release::Current) {
            let members = self.nodes.iter_mut().filter_map(|node| node.member.as_mut());
            members.for_each(|member| member.know_founding_members(&self.layout));
        }
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_absent {
                self.start(node);
            }
        }
        for client in 0..self.clients.len() {
            let delay = self.clients[client].next_delay();
            self.schedule(delay, Event::NextCall(client));
        }
        self.start_strong();
        self.start_typed();
        self.start_commands();
        self.start_pipelines();
        self.start_session();
        self.start_episode();
        self.schedule_user_change();
        self.start_lifecycle();
        self.start_backups();
        self.start_tool();
        self.start_consumers();
        let recurring_faults: Vec<_> = self.faults.intervals().keys().copied().collect();
        for kind in recurring_faults {
            self.schedule_fault(kind);
        }
        self.skew_clocks();
    }

    const fn has_typed_objects(&self) -> bool {
        self.typed.is_enabled()
            || self.commands.is_enabled()
            || self.lifecycle.is_some()
            || self.tools.is_some()
    }

    /// Schedules an event `delay` from now.
    fn schedule(&mut self, delay: Duration, event: Event) {
        self.queue.push(self.now.after(delay), event);
    }

    fn run_until(&mut self, end: Instant) {
        while let Some((at, event)) = self.queue.pop(end) {
            self.now = at;
            if let Some(until) = self.deferred_until(&event) {
                self.queue.push(until, event);
                continue;
            }
            self.tracer.event(at, self.subject(&event), DisplayEvent(&event));
            self.handle_event(event);
            self.poll_tools();
        }
        self.now = end;
    }

    /// Returns the time to which an event is deferred if its process is paused or its disk hangs.
    fn deferred_until(&self, event: &Event) -> Option<Instant> {
        let node = match event {
            Event::Step { process, .. } | Event::Committed(process) | Event::Synced(process) => {
                let node = &self.nodes[process.node];
                return node.paused_until.max(node.hung_until).filter(|&until| until > self.now);
            }
            Event::Arrive { node, .. } => *node,
            Event::Gossip { to, .. } | Event::Saved(to, _) | Event::Tick(to, _) => to.node,
            Event::CheckLink(direction) | Event::Detect(direction) => direction.from,
            _ => return None,
        };
        self.nodes[node].paused_until.filter(|&until| until > self.now)
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Step { process, shard, input, from } => {
                self.step_shard(process, shard, *input, from);
            }
            Event::NextCall(client) => self.next_call(client),
            Event::NextStrongCall(client) => self.next_strong_call(client),
            Event::StrongResponse(number, reply) => self.on_strong_response(number, *reply),
            Event::StrongTimeout(number) => self.on_strong_timeout(number),
            Event::NextTypedCall(client) => self.next_typed_call(client),
            Event::NextCommand(client) => self.next_command(client),
            Event::PollPipeline(client) => self.poll_pipeline(client),
            Event::NextLifecycleCall(client) => self.next_lifecycle_call(client),
            Event::StartSession => self.start_session(),
            Event::StartEpisode => self.start_episode(),
            Event::WakeTask(wait_id) => self.resume_task(wait_id, None),
            Event::TaskTimeout(wait_id) => self.time_out_task(wait_id),
            Event::Arrive { call, node, request } => self.on_arrive(call, node, *request),
            Event::Response(call, reply) => self.on_response(call, *reply),
            Event::ConnectionLost(call) => self.on_connection_lost(call),
            Event::ClientTimeout(call) => self.on_client_timeout(call),
            Event::Committed(process) => self.on_committed(process),
            Event::Synced(process) => self.on_synced(process),
            Event::CheckLink(direction) => self.check_link(direction),
            Event::Detect(direction) => self.update_suspicion(direction),
            Event::InjectFault(kind) => self.on_fault_due(kind),
            Event::Cut(direction, until) => self.cut(direction, until),
            Event::Recover(node) => self.recover(node),
            Event::RollBack(process) => self.roll_back(process),
            Event::Stop(process) => self.stop(process),
            Event::Upgrade(node) => self.upgrade(node),
            Event::Start(node) => self.start(node),
            Event::Gossip { from, to, message } => self.on_gossip(from, to, *message),
            Event::Saved(process, id) => self.on_saved(process, id),
            Event::Tick(process, due) => self.on_tick(process, due),
            Event::Operate(action) => self.execute_action(action),
            Event::Consume(consumer) => self.consume(consumer),
            Event::BackupStep => self.step_backup(),
            Event::StartTool => self.start_tool(),
            Event::ToolJob(number) => self.run_tool_job(number),
        }
    }

    fn subject(&self, event: &Event) -> Subject {
        let call = match event {
            Event::ConnectionLost(call) | Event::ClientTimeout(call) => {
                Some(*call).filter(|&call| self.history.call(call).outcome == CallOutcome::Pending)
            }
            Event::Arrive { call, .. } | Event::Response(call, _) => Some(*call),
            Event::Step { process, input, from, .. } => self.call_for(*process, input, *from),
            Event::Cut(..)
            | Event::Recover(_)
            | Event::RollBack(_)
            | Event::Stop(_)
            | Event::Upgrade(_)
            | Event::Start(_)
            | Event::Operate(_) => {
                return Subject::Node;
            }
            _ => None,
        };
        call.map_or(Subject::Other, |call| Subject::Key(self.history.call(call).key))
    }

    /// Ends all faults, restarts all nodes and stops the clients.
    fn heal(&mut self) {
        self.healing = true;
        self.tools.iter_mut().for_each(Tools::stop);
        self.armed_faults.clear();
        self.faults.disable();
        self.network.heal();
        self.link_faults_until.clear();
        self.synchronize_clocks();
        let crash_all = self.rng.roll(crate::rng::Chance::percent(50));
        for node in 0..self.nodes.len() {
            self.recover(node);
            self.nodes[node].crash_after_effects = None;
            if self.nodes[node].is_absent {
                continue;
            }
            if self.nodes[node].is_up() && crash_all && self.faults.is_enabled(FaultKind::Crash) {
                self.crash(node);
                self.faults.record(FaultKind::Crash);
            } else if !self.nodes[node].is_up() {
                self.start(node);
            }
        }
        self.check_all_links();
        if self.is_elastic() {
            self.clean_up();
        }
    }

    /// Waits for the replicas to converge, and records the time taken or the reasons for failure. A late
    /// frame or a collected tombstone can make them diverge again, so they must still agree after all earlier
    /// frames have arrived.
    fn converge(&mut self, end: Instant) {
        // Typed rows are compacted once their updates can no longer be retried.
        let compaction_delay = if self.has_typed_objects() {
            DEDUP_RETENTION + CONVERGENCE_TIMEOUT
        } else {
            Duration::ZERO
        };
        let quiescent_at = end.after(self.faults.max_hold() + QUIESCE_TIME + compaction_delay);
        let (mut polled_at, mut converged_at) = (end, None);
        while polled_at < quiescent_at
            || (converged_at.is_none() && polled_at < quiescent_at.after(CONVERGENCE_TIMEOUT))
        {
            polled_at = polled_at.after(CONVERGENCE_POLL_INTERVAL);
            self.run_until(polled_at);
            if self.pending_repairs().is_empty() && self.divergent_keys().is_empty() {
                converged_at.get_or_insert(polled_at);
            } else {
                converged_at = None;
            }
        }
        self.history.converged_after = converged_at.map(|at| at.since(end));
        if converged_at.is_none() {
            self.history.unconverged = self.pending_repairs();
            self.history.unconverged.extend(self.divergent_keys());
        }
    }

    fn count_stray_frames(&mut self) {
        for _ in 0..MAX_IDLE_CHECKS {
            let (frames, collections) = (self.frames, self.history.collections);
            self.run_until(self.now.after(Duration::from_secs(10)));
            self.history.stray_frames = self.frames - frames;
            // Expect more traffic after a round, because the other owners receive the leader's folded counter
            // sums only in the next exchange.
            let spreads_sums = self.has_typed_objects() && self.history.stray_frames > 0;
            if collections == self.history.collections && !spreads_sums {
                break;
            }
        }
    }

    fn finish(mut self) -> RunOutput {
        self.stats.cross_zone_frames = self.network.cross_zone_frames;
        RunOutput {
            simulated_time: Duration::from_micros(self.now.as_micros()),
            nodes: self.nodes.len(),
            stats: self.stats,
            history: self.history,
            faults: self.faults,
            events: self.tracer.events(),
            trace_hash: self.tracer.hash(),
            trace: self.tracer.into_lines(),
        }
    }
}
