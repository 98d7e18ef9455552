//! A small simulated cluster: a queue of events in virtual time; a network that delays, loses, duplicates and
//! reorders messages; and directories that lose unsynced data in a crash. Everything depends on one seed.

mod network;
mod operator;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(super) use operator::{assert_committed, assert_nothing_planned, assert_refused};

use crate::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminId, AdminResult};
use crate::membership::effect::{
    Introduction, MembershipEffect, MembershipInput, MembershipObservation, Save, SaveId,
};
use crate::membership::facts::{Addresses, Facts};
use crate::membership::machine::{BootstrapConfig, Membership, MembershipConfig, RestoredState};
use crate::membership::register::Votes;
use crate::random::Random;
use crate::ring::transfer::MoveLevel;
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion, Weight};
use crate::time::{Instant, Now, WallTime};
use crate::token::{Partition, PartitionCount};

pub(super) const CLUSTER: ClusterId = ClusterId::new(0xc1);
pub(super) const PARTITIONS: u32 = 16;
const SHARDS: u8 = 2;

/// A node's durable state.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub(super) cluster: Option<ClusterId>,
    pub(super) facts: Facts,
    pub(super) votes: Votes,
    pub(super) expulsion: Option<RingVersion>,
    pub(super) boot: u64,
}

/// The options with which a node is started for the first time.
#[derive(Clone, Debug, Default)]
pub(super) struct Flags {
    pub(super) bootstrap: Option<ClusterId>,
    pub(super) seeds: Vec<String>,
    /// The node's address. By default it is derived from the node's number.
    pub(super) address: Option<String>,
    pub(super) zone: String,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) directory: Directory,
    pub(super) machine: Option<Membership>,
    unsynced: Vec<(SaveId, Save)>,
    timer: Option<Instant>,
    address: String,
    pub(super) view: Option<Arc<View>>,
    /// The peer addresses that the node has published.
    pub(super) addresses: Arc<BTreeMap<NodeId, String>>,
    /// The nodes that this node has an outgoing link to. Links carry messages one way.
    links: BTreeSet<NodeId>,
    nonce: u64,
    pub(super) observations: Vec<MembershipObservation>,
    pub(super) stop_reason: Option<String>,
}

impl Node {
    pub(super) fn ring(&self) -> Option<&Arc<Ring>> {
        self.view.as_ref().and_then(|view| view.ring.as_ref())
    }
}

#[derive(Debug)]
enum Event {
    Message { from: NodeId, message: MembershipMessage },
    Link { peer: NodeId, seed: Option<String> },
    LinkDown { peer: NodeId },
    Expelled(Option<NodeId>),
    Synced { boot: u64, id: SaveId },
    ShardMoved { boot: u64, shard: u8 },
}

/// How reliable the network is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NetworkFaults {
    pub(super) loss_percent: u32,
    pub(super) duplicate_percent: u32,
    pub(super) delay_max_millis: u32,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    events: BTreeMap<(Instant, u64), (NodeId, Event)>,
    event_number: u64,
    steps_at_same_time: u32,
    pub(super) cut_links: BTreeSet<(NodeId, NodeId)>,
    pub(super) faults: NetworkFaults,
    /// Nodes whose shards make no progress.
    pub(super) stalled_nodes: BTreeSet<NodeId>,
    /// The levels that each node has published for each ring. They must never decrease.
    levels: BTreeMap<(NodeId, RingVersion), BTreeMap<Partition, MoveLevel>>,
    /// Nodes that run 0.2.0.
    pub(super) old_nodes: BTreeSet<NodeId>,
    /// Nodes that any published view has listed as dead.
    pub(super) ever_dead: BTreeSet<NodeId>,
    pub(super) random: Random,
    responses: BTreeMap<AdminId, AdminResult>,
    last_request_id: u64,
    /// Every ring that was ever in use, by version, to check rule 15 (majorities).
    pub(super) rings: BTreeMap<(ClusterId, RingVersion), Arc<Ring>>,
    /// A trace of all sent messages: sender, receiver and kind.
    pub(super) sent: Vec<(NodeId, NodeId, &'static str)>,
}

pub(super) fn id(number: u64) -> NodeId {
    NodeId::new(number)
}

pub(super) fn name(node: NodeId) -> String {
    format!("n{}", node.get())
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        Self {
            now: Instant::from_micros(1_000_000),
            nodes: BTreeMap::new(),
            events: BTreeMap::new(),
            event_number: 0,
            steps_at_same_time: 0,
            cut_links: BTreeSet::new(),
            stalled_nodes: BTreeSet::new(),
            old_nodes: BTreeSet::new(),
            ever_dead: BTreeSet::new(),
            levels: BTreeMap::new(),
            faults: NetworkFaults { delay_max_millis: 10, ..NetworkFaults::default() },
            random: Random::from_seed(bytes),
            responses: BTreeMap::new(),
            last_request_id: 0,
            rings: BTreeMap::new(),
            sent: Vec::new(),
        }
    }

    /// Creates a cluster founded by node 1, where nodes 2 to `count` have staged their joins.
    pub(super) fn with_joiners(seed: u64, count: u64) -> Self {
        let mut world = Self::new(seed);
        world.bootstrap(count);
        world
    }

    fn bootstrap(&mut self, count: u64) {
        self.start(id(1), &Flags { bootstrap: Some(CLUSTER), ..Flags::default() });
        for number in 2..=count {
            self.start(id(number), &Flags { seeds: vec!["n1".into()], ..Flags::default() });
        }
        self.run(Duration::from_secs(5));
    }

    /// A cluster of `count` members.
    pub(super) fn cluster(seed: u64, count: u64) -> Self {
        let mut world = Self::new(seed);
        world.grow_to(count);
        world
    }

    /// Forms a cluster of `count` members in an empty world.
    pub(super) fn grow_to(&mut self, count: u64) {
        self.bootstrap(count);
        if count > 1 {
            assert_committed(&self.commit(id(1), 2));
        }
        self.run(Duration::from_secs(5));
        assert!(self.nodes.values().all(|node| node.view.as_ref().is_some_and(|view| {
            view.ring_as_member().is_some_and(|ring| ring.members.len() as u64 == count)
        })));
        let is_settled = |world: &Self| world.nodes.keys().all(|&node| world.is_settled(node));
        self.run_until("the ring is settled", is_settled);
    }

    pub(super) fn start(&mut self, node: NodeId, flags: &Flags) {
        self.start_as(&name(node), node, flags);
    }

    /// Starts a node under a name that need not match its number.
    pub(super) fn start_as(&mut self, label: &str, node: NodeId, flags: &Flags) {
        let nonce = self.random.bits();
        let random = Random::from_seed([self.random.bits() as u8; 32]);
        let entry = self.nodes.entry(node).or_default();
        assert!(entry.machine.is_none(), "{node} is already running");
        entry.directory.boot += 1;
        entry.nonce = nonce;
        entry.address = flags.address.clone().unwrap_or_else(|| name(node));
        let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
        let config = MembershipConfig {
            me: node,
            boot: BootNumber(entry.directory.boot),
            nonce: BootNonce(nonce),
            name: label.to_owned(),
            zone: flags.zone.clone(),
            weight: Weight::DEFAULT,
            addresses: Addresses { peer: entry.address.clone(), ..Addresses::default() },
            seeds: flags.seeds.clone(),
            bootstrap: flags.bootstrap.map(|cluster| BootstrapConfig {
                cluster,
                partitions,
                replicas: 3,
                strong_databases: false,
            }),
            heartbeat_interval: Duration::from_secs(1),
            phi_threshold: 8.0,
            shards: SHARDS,
            region: None,
        };
        let restored = RestoredState {
            cluster: entry.directory.cluster,
            facts: entry.directory.facts.clone(),
            votes: entry.directory.votes.clone(),
            expulsion: entry.directory.expulsion,
        };
        let mut machine = Membership::new(config, restored, random);
        let mut out = Vec::new();
        machine.start(self.clock(), &mut out);
        self.node(node).machine = Some(machine);
        self.apply_effects(node, out);
    }

    pub(super) fn restart(&mut self, node: NodeId) {
        self.start(node, &Flags::default());
    }

    /// Kills a node. A random prefix of its unsynced saves reaches the disk.
    pub(super) fn kill(&mut self, node: NodeId) {
        let unsynced = std::mem::take(&mut self.node(node).unsynced);
        let durable_count = self.random.below(unsynced.len() as u32 + 1) as usize;
        for (_, save) in unsynced.into_iter().take(durable_count) {
            self.node(node).write(save);
        }
        let victim = self.node(node);
        (victim.machine, victim.timer, victim.view) = (None, None, None);
        victim.links.clear();
        for peer in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.node(peer).links.remove(&node) {
                self.schedule(peer, Event::LinkDown { peer: node }, 1);
            }
        }
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.nodes[&node].machine.is_some()
    }

    fn node(&mut self, node: NodeId) -> &mut Node {
        self.nodes.get_mut(&node).expect("the test started this node")
    }

    fn clock(&self) -> Now {
        let wall = WallTime::from_millis(1_700_000_000_000 + self.now.as_micros() / 1000);
        Now { instant: self.now, wall }
    }

    fn schedule(&mut self, node: NodeId, event: Event, delay_max_millis: u32) {
        let micros = 100 + u64::from(self.random.below(delay_max_millis * 1000));
        self.event_number += 1;
        let at = self.now.after(Duration::from_micros(micros));
        self.events.insert((at, self.event_number), (node, event));
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.run_next(end) {}
        self.now = end;
    }

    /// Lets time pass until a condition holds. Panics if that takes longer than a minute.
    pub(super) fn run_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        let end = self.now.after(Duration::from_mins(1));
        while !condition(self) {
            assert!(self.run_next(end), "timed out waiting for: {description}");
        }
    }

    /// Processes the next event or timer, if it comes before `end`.
    fn run_next(&mut self, end: Instant) -> bool {
        let timers = self.nodes.iter().filter_map(|(&id, node)| Some((node.timer?, id)));
        let timer = timers.min();
        let event = self.events.first_key_value().map(|(&key, _)| key);
        let next = timer.map(|(at, _)| at).into_iter().chain(event.map(|(at, _)| at)).min();
        let Some(next) = next.filter(|next| *next <= end) else { return false };
        self.steps_at_same_time = if self.now < next { 0 } else { self.steps_at_same_time + 1 };
        assert!(self.steps_at_same_time < 10_000, "time is not advancing: a timer keeps firing");
        self.now = self.now.max(next);
        match event {
            Some(key) if key.0 == next => {
                let (node, event) = self.events.remove(&key).expect("the event is queued");
                self.handle_event(node, event);
            }
            _ => {
                let (_, node) = timer.expect("a timer is next");
                self.node(node).timer = None;
                self.step(node, MembershipInput::Tick);
            }
        }
        true
    }

    fn handle_event(&mut self, node: NodeId, event: Event) {
        let boot = self.nodes[&node].directory.boot;
        match event {
            Event::Message { from, message } => {
                self.step(node, MembershipInput::Peer { from, message });
            }
            Event::Link { peer, seed } if self.is_up(peer) => {
                let remote = &self.nodes[&peer];
                let introduction = Introduction {
                    node: peer,
                    cluster: remote.directory.cluster,
                    boot: BootNumber(remote.directory.boot),
                    nonce: BootNonce(remote.nonce),
                };
                let input = match seed {
                    Some(seed) => MembershipInput::SeedReached { seed, introduction },
                    None => MembershipInput::Introduced(introduction),
                };
                self.step(node, input);
            }
            Event::LinkDown { peer } => self.step(node, MembershipInput::LinkDown(peer)),
            Event::Expelled(by) => self.step(node, MembershipInput::Expelled { by }),
            Event::Synced { boot: event_boot, id } if event_boot == boot => {
                let node_state = self.node(node);
                let synced: Vec<_> =
                    node_state.unsynced.extract_if(.., |(save, _)| *save <= id).collect();
                for (_, save) in synced {
                    node_state.write(save);
                }
                self.step(node, MembershipInput::Saved(id));
            }
            Event::ShardMoved { boot: event_boot, shard } if event_boot == boot => {
                let progress = self.progress_of(node, shard);
                self.step(node, MembershipInput::ShardMoved { shard, progress });
            }
            Event::Link { .. } | Event::Synced { .. } | Event::ShardMoved { .. } => {}
        }
    }

    pub(super) fn step(&mut self, node: NodeId, input: MembershipInput) {
        let now = self.clock();
        let mut out = Vec::new();
        let Some(machine) = &mut self.node(node).machine else { return };
        machine.step(now, input, &mut out);
        self.apply_effects(node, out);
    }

    fn apply_effects(&mut self, node: NodeId, effects: Vec<MembershipEffect>) {
        let mut published = Vec::new();
        for effect in effects {
            match effect {
                MembershipEffect::Send { to, message } => self.send(node, to, message),
                MembershipEffect::Introduce(address) => self.introduce(node, address),
                MembershipEffect::Reply { id, result } => {
                    assert!(self.responses.insert(id, result).is_none(), "{id:?} answered twice");
                }
                MembershipEffect::Save { id, save } => {
                    self.node(node).unsynced.push((id, save));
                    let boot = self.nodes[&node].directory.boot;
                    self.schedule(node, Event::Synced { boot, id }, 5);
                }
                MembershipEffect::Publish { view, addresses } => {
                    let node_state = self.node(node);
                    let has_changed = node_state.addresses != addresses
                        || !node_state
                            .view
                            .as_ref()
                            .is_some_and(|old| only_clocks_differ(old, &view));
                    node_state.addresses = addresses;
                    node_state.view = Some(Arc::clone(&view));
                    published.push((view, has_changed));
                }
                MembershipEffect::SetTimer(at) => self.node(node).timer = Some(at),
                MembershipEffect::Stop(reason) => self.node(node).stop_reason = Some(reason),
                MembershipEffect::Observe(observation) => {
                    self.node(node).observations.push(observation);
                }
            }
        }
        for (view, has_changed) in published {
            self.check_view(node, &view);
            if has_changed {
                self.notify_shards(node);
            }
        }
    }

    pub(super) fn version(&self, node: NodeId) -> u64 {
        self.nodes[&node].ring().map_or(0, |ring| ring.version.0)
    }

    pub(super) fn facts(&self, node: NodeId) -> &Facts {
        self.nodes[&node].machine.as_ref().expect("the node is up").shared.facts.facts()
    }

    /// Whether the node knows that it was removed from the ring.
    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        let view = self.nodes[&node].view.as_ref();
        view.is_some_and(|view| view.ring.is_some() && view.ring_as_coordinator().is_none())
    }

    /// Whether the node knows that all moves of the newest ring are settled.
    pub(super) fn is_settled(&self, node: NodeId) -> bool {
        let transition = self.nodes[&node].view.as_ref().and_then(|view| view.transition.as_ref());
        transition.is_none_or(|transition| transition.is_marked_settled())
    }
}

impl Node {
    fn write(&mut self, save: Save) {
        match save {
            Save::Cluster { cluster, facts, .. } => {
                self.directory.cluster = Some(cluster);
                self.directory.facts = *facts;
            }
            Save::Votes(votes) => self.directory.votes = votes,
            Save::Expulsion(version) => self.directory.expulsion = Some(version),
        }
    }
}

/// Whether two views differ only in their clock measurements, which don't trigger a progress report.
fn only_clocks_differ(old: &View, new: &View) -> bool {
    let without_clocks = |view: &View| {
        let view = View { system_clocks: None, dissenting_clock: None, ..view.clone() };
        format!("{:?}", View { has_reached_only_minority: false, ..view })
    };
    (&old.system_clocks, old.dissenting_clock) != (&new.system_clocks, new.dissenting_clock)
        && without_clocks(old) == without_clocks(new)
}
