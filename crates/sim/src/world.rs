//! The world: nodes, network, clients and faults on one agenda. Events happen one at a time, and
//! everything is drawn from one seed: the same seed gives the same trace, byte for byte.
//!
//! A run has three parts. In the first, clients call and faults strike. Then everything heals: the
//! network is whole, every node runs and nobody calls. At the end every key is read from all of its
//! replicas, and the checkers judge.

mod backups;
mod budgets;
mod calls;
mod clocks;
mod commands;
mod consumers;
mod destroy;
#[cfg(test)]
mod drills;
mod gets;
mod half_dead;
mod identities;
mod judge;
mod labels;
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
mod rings;
mod rollbacks;
mod rounds;
mod sessions;
mod stand_ins;
mod strike;
mod strong;
mod tasks;
mod turn;
mod types;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use operators::Deeds;

use backups::Backups;
use clap::ValueEnum;
use commands::CommandClients;
use consumers::Consumers;
use lifecycle::Lifecycle;
use losses::Loss;
use rollbacks::Snapshot;
use rounds::Rounds;
use sessions::Sessions;
use stator_core::hints::HintLimits;
use stator_core::ring::{Ring, RingVersion};
use stator_core::time::{Instant, Stamp, WallTime};
use stator_core::token::Partition;
use stator_core::types::DEDUP_RETENTION;
use strong::StrongClients;
use tasks::Tasks;
use types::TypedClients;
use users::Users;

use crate::client::{Client, SHOPPERS};
use crate::draw::Draw;
use crate::event::{Event, Line, Process};
use crate::faults::{FaultKind, Faults};
use crate::history::{Fate, History};
use crate::layout::{DEFAULT_REPLICAS, Layout};
use crate::members::Member;
use crate::network::Network;
use crate::node::{Limits, Node};
use crate::pace::Pace;
use crate::payload::CallId;
use crate::queue::Queue;
use crate::tracer::{Concern, Keep, Tracer};

/// The kind of load and faults that a cluster meets. The comments are the command line's help.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Life {
    /// All faults every few seconds, clients of every habit: finds what is wrong.
    #[default]
    Swarm,
    /// Carts at one call a second, and the failures of machines and networks: shows how available
    /// the cluster is. A month is `--seeds 0..30 --minutes 1440 --nodes 5`.
    Service,
    /// Two nodes lose what they have at once, which is more than can be survived: nobody may be told
    /// that there is nothing.
    TwoLosses,
    /// As swarm, without damaged objects, often with distant zones, and operators who change the ring all the while
    Elastic,
    /// Strong keys as well: as swarm with odd seeds, as elastic with even ones
    Strong,
    /// As elastic, and operators who create, change and remove users on all sides of a split
    Users,
    /// Backups as well: as swarm with odd seeds, as elastic with even ones
    Backups,
    /// Consumers of the change feed as well: as elastic, and as swarm with every fourth seed
    Feed,
    /// Counters, sets and maps as well: as swarm with odd seeds, as elastic with even ones
    Types,
    /// Real Redis commands as well: as swarm with odd seeds, as elastic with even ones
    Commands,
    /// Listings, and buckets that are dropped or made strong: as elastic, and as swarm with every fourth seed
    Lifecycle,
    /// All clients, operators and faults together, with small internal limits. Every fourth seed has a fixed ring
    All,
}

impl Life {
    /// Whether this life has the clients and operators of another.
    fn includes(self, other: Self) -> bool {
        self == other || self == Self::All
    }

    /// The life to which this one adds its clients.
    const fn base(self, seed: u64) -> Self {
        match self {
            Self::Swarm | Self::Service | Self::TwoLosses => self,
            Self::Strong | Self::Backups | Self::Types | Self::Commands if seed % 2 == 1 => {
                Self::Swarm
            }
            Self::Feed | Self::Lifecycle | Self::All if seed % 4 == 3 => Self::Swarm,
            _ => Self::Elastic,
        }
    }

    /// Whether a cluster with this life may meet a fault.
    pub const fn has(self, kind: FaultKind) -> bool {
        match self {
            Self::Elastic | Self::Users => !kind.damages(),
            Self::Swarm | Self::Service | Self::TwoLosses => !kind.comes_with_operators(),
            Self::Strong
            | Self::Backups
            | Self::Feed
            | Self::Types
            | Self::Commands
            | Self::Lifecycle
            | Self::All => true,
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope {
    /// Everything else is drawn from this.
    pub seed: u64,
    /// How long clients call and faults strike, in simulated minutes.
    pub minutes: u64,
    /// The number of nodes; drawn if absent.
    pub nodes: Option<usize>,
    /// How often tombstones are collected; drawn if absent.
    pub pace: Option<Pace>,
    pub life: Life,
    /// How much of the trace is kept.
    pub keep: Keep,
}

/// Nodes that may join later.
const SPARES: usize = 4;
/// How long everything needs at least to come to rest, in addition to the longest network cut: longer
/// than the slowest frame, its duplicate and the longest deadline together.
const RESTING: Duration = Duration::from_secs(45);
/// How many times the final check for quiet may still find frames of collection.
const COLLECTIONS_AT_MOST: usize = 30;
/// How long replicas may take to agree once everything has healed: a full round of exchanges, a refill
/// with its waiting time, and the next look at every object.
const HEALING: Duration = Duration::from_mins(5);
/// How often the replicas are checked for agreement.
const LOOK: Duration = Duration::from_secs(5);
/// How long the final reads may take.
const LAST_READS: Duration = Duration::from_secs(15);

/// One simulated cluster.
#[derive(Debug)]
pub struct World {
    now: Instant,
    queue: Queue<Event>,
    layout: Layout,
    nodes: Vec<Node>,
    network: Network,
    faults: Faults,
    clients: Vec<Client>,
    life: Life,
    history: History,
    tracer: Tracer,
    draw: Draw,
    healing: bool,
    last: bool,
    limits: Limits,
    /// The call behind every request between nodes.
    requests: BTreeMap<(Process, u64), CallId>,
    frames: u64,
    /// The node whose durable copies faults have destroyed since all replicas last agreed.
    struck: Option<usize>,
    /// Nodes whose copies faults may destroy without regard for the limit; usually none.
    victims: BTreeSet<usize>,
    /// Partitions of lost stores that have not been refilled.
    unsettled: BTreeMap<(usize, Partition), Loss>,
    /// Damaged objects by node and key.
    damaged: BTreeMap<(usize, usize), Loss>,
    /// Writes by key and index that a node acknowledged, lost from its disk, and lacks although it
    /// answers reads again.
    forgotten: BTreeMap<(usize, usize), usize>,
    /// Open calls that need a majority, which depends on the ring.
    majority_calls: BTreeSet<CallId>,
    /// Calls that their node has forwarded to another.
    forwarded: BTreeSet<CallId>,
    /// For each open get, the writes that all primaries had when it began.
    due_reads: BTreeMap<CallId, Vec<usize>>,
    /// The deadline of each call, in the world's time.
    deadlines: BTreeMap<CallId, Instant>,
    /// The last stamp that each shard has minted.
    stamps: BTreeMap<(Process, u8), Stamp>,
    /// The highest stamp that was minted for each key.
    key_stamps: BTreeMap<usize, Stamp>,
    /// The latest wall time at which each shard has minted, for keys of any workload.
    mint_times: BTreeMap<(Process, u8), WallTime>,
    /// The snapshots of nodes that are about to be put back, or have been.
    snapshots: BTreeMap<usize, Snapshot>,
    /// When a shard first sent a request to a node whose disk hangs, for each time that it hangs.
    asked_in_vain: BTreeMap<(Process, u8, usize, Instant), Instant>,
    /// When a fault last destroyed copies.
    struck_at: Instant,
    /// Until when each pair of nodes could not rely on each other.
    troubled: BTreeMap<(usize, usize), Instant>,
    /// Faults that wait for a node to reach the point at which they strike.
    lurking: BTreeSet<FaultKind>,
    pace: Pace,
    rounds: Rounds,
    /// Every ring that was ever in use, if rings change; otherwise empty.
    rings: BTreeMap<RingVersion, Arc<Ring>>,
    deeds: Deeds,
    strong: StrongClients,
    typed: TypedClients,
    commands: CommandClients,
    tasks: Tasks,
    users: Option<Users>,
    sessions: Option<Sessions>,
    lifecycle: Option<Lifecycle>,
    backups: Option<Backups>,
    consumers: Consumers,
    orders: rings::Orders,
    moves: moves::Moves,
    promises: promises::Promises,
    budgets: budgets::Budgets,
    logs: logs::Logs,
}

/// The results of a run.
#[derive(Debug)]
pub struct Aftermath {
    /// All calls, for the checkers.
    pub history: History,
    /// The faults of the run, with counts.
    pub faults: Faults,
    /// The hash of the trace, in hex.
    pub trace_hash: String,
    /// The lines of the trace that were kept.
    pub trace: Vec<String>,
    pub events: u64,
    pub simulated: Duration,
    pub nodes: usize,
    /// What operators did.
    pub deeds: Deeds,
}

/// Runs a world from beginning to end.
pub fn run(scope: Scope) -> Aftermath {
    let mut world = World::new(scope);
    world.begin();
    let end = Instant::from_micros(scope.minutes * 60_000_000);
    world.run_until(end);
    if scope.life == Life::TwoLosses {
        return world.end();
    }
    world.heal();
    world.converge(end);
    world.judge_consumers();
    world.note_unrest();
    world.read_all();
    let last = world.read_all_strong();
    world.run_until(world.now.after(LAST_READS));
    world.note_strong(last);
    world.read_all_typed();
    world.judge_lifecycle();
    world.judge_sessions();
    world.end()
}

/// Some clusters accept few requests at once, and some few hints, so that runs reach these limits.
fn limits(load: &mut Draw, draw: &mut Draw) -> Limits {
    let requests = *load.pick(&[4, 1_000, 1_000]);
    let few = HintLimits { objects: draw.between(0, 3), ..HintLimits::default() };
    Limits { requests, hints: *draw.pick(&[few, HintLimits::default()]), ..Limits::default() }
}

fn two_of(nodes: usize, draw: &mut Draw) -> BTreeSet<usize> {
    let first = draw.index(nodes);
    let second = (first + draw.between(1, nodes.max(2) as u64 - 1) as usize) % nodes;
    BTreeSet::from([first, second])
}

impl World {
    fn new(scope: Scope) -> Self {
        let draw = Draw::of_seed(scope.seed);
        let clients = draw.child("strong clients");
        let has_consumers = scope.life.includes(Life::Feed);
        let has_strong_keys =
            scope.life.includes(Life::Strong) || has_consumers && scope.seed.is_multiple_of(5);
        let strong = if has_strong_keys {
            StrongClients::drawn(clients, scope.life)
        } else {
            StrongClients::none(clients)
        };
        let (life, has_all) = (scope.life.base(scope.seed), scope.life == Life::All);
        let users = (scope.life.includes(Life::Users) && life == Life::Elastic)
            .then(|| Users::new(draw.child("users")));
        let backups =
            scope.life.includes(Life::Backups).then(|| Backups::new(draw.child("backups")));
        let lifecycle =
            scope.life.includes(Life::Lifecycle).then(|| Lifecycle::new(draw.child("lifecycle")));
        let varies_limits = lifecycle.is_some();
        let typed =
            TypedClients::new(scope.life.includes(Life::Types), draw.child("typed clients"));
        let commands =
            CommandClients::new(scope.life.includes(Life::Commands), draw.child("command clients"));
        let scope = Scope { life, ..scope };
        let mut size = draw.child("size");
        let drawn = *size.pick(&[3, 4, 5, 5, 5, 7]);
        let count = scope.nodes.unwrap_or(drawn).max(1);
        let replicas = if has_all { *size.pick(&[2, 3, 3, 3, 4, 5]) } else { DEFAULT_REPLICAS };
        let layout = match scope.life {
            Life::Elastic => Layout::with_replicas(count, replicas, &mut draw.child("layout"))
                .with_spares(SPARES, &mut draw.child("spares")),
            Life::Service => Layout::of_a_service(count, &mut draw.child("layout")),
            _ => Layout::with_replicas(count, replicas, &mut draw.child("layout")),
        };
        let watched = layout.keys.iter().take(3).chain(strong.keys().first());
        let watched: Vec<_> = watched.filter(|_| has_consumers).collect();
        let consumers = Consumers::of(&watched, &draw);
        let pace = scope.pace.unwrap_or_else(|| match scope.life {
            Life::Service => Pace::USUAL,
            _ => Pace::drawn(&mut draw.child("pace")),
        });
        let victims = match scope.life {
            Life::TwoLosses => two_of(count, &mut draw.child("victims")),
            _ => BTreeSet::new(),
        };
        let mut load = draw.child("load");
        let (faults, clients) = if scope.life == Life::Service {
            let client = |number| Client::shopper(number, draw.child(&format!("client {number}")));
            (Faults::of_a_service(), (0..SHOPPERS).map(client).collect())
        } else {
            let count = load.between(4, 12) as usize;
            let think = Duration::from_millis(load.between(100, 800));
            let draw_of = |number| draw.child(&format!("client {number}"));
            let drawn = Faults::drawn(&mut draw.child("faults"));
            let drawn = match scope.life {
                Life::Elastic if has_all => drawn.and_changes(),
                Life::Elastic => drawn.without_damage().and_changes(),
                _ => drawn,
            };
            let faults = if victims.is_empty() { drawn } else { drawn.and_losses() };
            if let Some(pressure) = pace.pressure {
                let client = |number| Client::deleting(number, think, draw_of(number));
                (faults.and_in_rounds(&pressure), (0..count).map(client).collect())
            } else {
                let client = |number| Client::new(number, think, draw_of(number));
                (faults, (0..count).map(client).collect())
            }
        };
        let rings = match scope.life {
            Life::Elastic => BTreeMap::from([(layout.ring.version, Arc::clone(&layout.ring))]),
            _ => BTreeMap::new(),
        };
        let node = |place: usize| {
            let mut node = Node::new(place, draw.child(&format!("node {place}")));
            if scope.life == Life::Elastic {
                node.member = Some(Member::new(layout.nodes[place], &layout));
                node.is_away = place >= count;
            }
            node
        };
        Self {
            now: Instant::default(),
            queue: Queue::new(),
            nodes: (0..layout.nodes.len()).map(node).collect(),
            rings,
            deeds: Deeds::default(),
            network: match scope.life {
                Life::Elastic => Network::with_distance(draw.child("network")),
                _ => Network::new(draw.child("network")),
            },
            faults,
            clients,
            rounds: Rounds::of(&layout),
            pace,
            history: History {
                keys: layout.histories(),
                strong: strong.history(),
                ..History::default()
            },
            strong,
            typed,
            commands,
            tasks: Tasks::default(),
            sessions: has_all.then(|| Sessions::new(draw.child("sessions"))),
            users,
            lifecycle,
            backups,
            consumers,
            orders: rings::Orders::default(),
            moves: moves::Moves::default(),
            promises: promises::Promises::default(),
            budgets: BTreeMap::new(),
            logs: BTreeMap::new(),
            layout,
            life: scope.life,
            tracer: Tracer::new(scope.keep),
            healing: false,
            last: false,
            limits: match scope.life {
                Life::Service => Limits { requests: 1_000, ..Limits::default() },
                _ if varies_limits => limits(&mut load, &mut draw.child("limits"))
                    .varied(&mut draw.child("varied limits")),
                _ => limits(&mut load, &mut draw.child("limits")),
            },
            requests: BTreeMap::new(),
            frames: 0,
            lurking: BTreeSet::new(),
            struck: None,
            victims,
            unsettled: BTreeMap::new(),
            damaged: BTreeMap::new(),
            forgotten: BTreeMap::new(),
            majority_calls: BTreeSet::new(),
            forwarded: BTreeSet::new(),
            due_reads: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            stamps: BTreeMap::new(),
            key_stamps: BTreeMap::new(),
            mint_times: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            asked_in_vain: BTreeMap::new(),
            struck_at: Instant::default(),
            troubled: BTreeMap::new(),
            draw: draw.child("world"),
        }
    }

    fn begin(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_away {
                self.start(node);
            }
        }
        for client in 0..self.clients.len() {
            let pause = self.clients[client].pause();
            self.after(pause, Event::Think(client));
        }
        self.begin_strong();
        self.begin_typed();
        self.begin_commands();
        self.begin_session();
        self.begin_users();
        self.begin_lifecycle();
        self.begin_backups();
        self.begin_consumers();
        let strikes: Vec<_> = self.faults.strikes().keys().copied().collect();
        for kind in strikes {
            self.strike_later(kind);
        }
        self.skew_clocks();
    }

    const fn has_typed_objects(&self) -> bool {
        self.typed.are_there() || self.commands.are_there() || self.lifecycle.is_some()
    }

    /// Schedules an event `delay` from now.
    fn after(&mut self, delay: Duration, event: Event) {
        self.queue.push(self.now.after(delay), event);
    }

    fn run_until(&mut self, end: Instant) {
        while let Some((at, event)) = self.queue.pop(end) {
            self.now = at;
            if let Some(until) = self.held_back(&event) {
                self.queue.push(until, event);
                continue;
            }
            self.tracer.event(at, self.concern(&event), Line(&event));
            self.happen(event);
        }
        self.now = end;
    }

    /// Delays events for a paused process, or for shards whose disk hangs, until they continue.
    fn held_back(&self, event: &Event) -> Option<Instant> {
        let node = match event {
            Event::Turn { at, .. } | Event::Committed(at) | Event::Synced(at) => {
                let node = &self.nodes[at.node];
                return node.paused_until.max(node.hung_until).filter(|&until| until > self.now);
            }
            Event::Arrive { node, .. } => *node,
            Event::Gossip { to, .. } | Event::Saved(to, _) | Event::Tick(to, _) => to.node,
            Event::CheckLink(way) | Event::Detect(way) => way.from,
            _ => return None,
        };
        self.nodes[node].paused_until.filter(|&until| until > self.now)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Turn { at, shard, input, from } => self.take_turn(at, shard, *input, from),
            Event::Think(client) => self.think(client),
            Event::StrongThink(client) => self.strong_think(client),
            Event::StrongAnswer(number, reply) => self.strong_answer(number, *reply),
            Event::StrongPatience(number) => self.strong_patience(number),
            Event::TypedThink(client) => self.typed_think(client),
            Event::CommandThink(client) => self.command_think(client),
            Event::LifecycleThink(client) => self.lifecycle_think(client),
            Event::BeginSession => self.begin_session(),
            Event::TaskWakes(wait) => self.resume_task(wait, None),
            Event::TaskTimeout(wait) => self.time_out_task(wait),
            Event::Arrive { call, node, request } => self.arrive(call, node, *request),
            Event::Answer(call, reply) => self.answer(call, *reply),
            Event::ConnectionLost(call) => self.connection_lost(call),
            Event::Patience(call) => self.patience(call),
            Event::Committed(at) => self.committed(at),
            Event::Synced(at) => self.synced(at),
            Event::CheckLink(way) => self.check_link(way),
            Event::Detect(way) => self.detect(way),
            Event::Strike(kind) => self.strike(kind),
            Event::Cut(way, until) => self.cut(way, until),
            Event::Recover(node) => self.recover(node),
            Event::RollBack(at) => self.roll_back(at),
            Event::Stop(at) => self.stop(at),
            Event::Start(node) => self.start(node),
            Event::Gossip { from, to, message } => self.hear_gossip(from, to, *message),
            Event::Saved(at, id) => self.saved(at, id),
            Event::Tick(at, due) => self.tick(at, due),
            Event::Operate(act) => self.act(act),
            Event::Consume(consumer) => self.consume(consumer),
            Event::BackUp => self.back_up(),
        }
    }

    fn concern(&self, event: &Event) -> Concern {
        let call = match event {
            Event::ConnectionLost(call) | Event::Patience(call) => {
                Some(*call).filter(|&call| self.history.call(call).fate == Fate::Open)
            }
            Event::Arrive { call, .. } | Event::Answer(call, _) => Some(*call),
            Event::Turn { at, input, from, .. } => self.call_behind(*at, input, *from),
            Event::Cut(..)
            | Event::Recover(_)
            | Event::RollBack(_)
            | Event::Stop(_)
            | Event::Start(_)
            | Event::Operate(_) => {
                return Concern::Node;
            }
            _ => None,
        };
        call.map_or(Concern::Nobody, |call| Concern::Key(self.history.call(call).key))
    }

    /// Heals everything: every node runs, and nobody calls any more.
    fn heal(&mut self) {
        self.healing = true;
        self.lurking.clear();
        self.faults.calm_down();
        self.network.heal();
        self.troubled.clear();
        self.synchronize_clocks();
        let dies = self.draw.happens(crate::draw::Chance::percent(50));
        for node in 0..self.nodes.len() {
            self.recover(node);
            self.nodes[node].doomed = None;
            if self.nodes[node].is_away {
                continue;
            }
            if self.nodes[node].is_up() && dies && self.faults.is_on(FaultKind::Crash) {
                self.crash(node);
                self.faults.count(FaultKind::Crash);
            } else if !self.nodes[node].is_up() {
                self.start(node);
            }
        }
        self.check_all_links();
        if self.is_elastic() {
            self.tidy_up();
        }
    }

    /// Waits until the replicas agree, and records how long that took or what prevents it. A late frame
    /// may make them differ again, and so may collection while it drops a tombstone. So they must agree
    /// once no earlier frame can still be on its way.
    fn converge(&mut self, end: Instant) {
        // Typed rows are tidied once nobody can repeat their updates.
        let tidying =
            if self.has_typed_objects() { DEDUP_RETENTION + HEALING } else { Duration::ZERO };
        let rest = end.after(self.faults.longest_cut() + RESTING + tidying);
        let (mut looked, mut agree_since) = (end, None);
        while looked < rest || (agree_since.is_none() && looked < rest.after(HEALING)) {
            looked = looked.after(LOOK);
            self.run_until(looked);
            if self.unrest().is_empty() && self.unlike().is_empty() {
                agree_since.get_or_insert(looked);
            } else {
                agree_since = None;
            }
        }
        self.history.converged_after = agree_since.map(|since| since.since(end));
        if agree_since.is_none() {
            self.history.unconverged = self.unrest();
            self.history.unconverged.extend(self.unlike());
        }
    }

    fn note_unrest(&mut self) {
        for _ in 0..COLLECTIONS_AT_MOST {
            let (frames, collections) = (self.frames, self.history.collections);
            self.run_until(self.now.after(Duration::from_secs(10)));
            self.history.restless_frames = self.frames - frames;
            // The sum that a round's leader has folded reaches the other owners with the next exchange.
            let spreads_sums = self.has_typed_objects() && self.history.restless_frames > 0;
            if collections == self.history.collections && !spreads_sums {
                break;
            }
        }
    }

    fn end(mut self) -> Aftermath {
        self.deeds.distant_frames = self.network.distant_frames;
        Aftermath {
            simulated: Duration::from_micros(self.now.as_micros()),
            nodes: self.nodes.len(),
            deeds: self.deeds,
            history: self.history,
            faults: self.faults,
            events: self.tracer.events(),
            trace_hash: self.tracer.hash(),
            trace: self.tracer.into_lines(),
        }
    }
}
