//! A cluster of membership state machines under virtual time. The membership is fixed, and the only traffic
//! is heartbeats and gossip.

use std::sync::Arc;
use std::time::Duration;

use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::{
    Introduction, MembershipEffect, MembershipInput, Save, SaveId,
};
use stator_core::membership::facts::{Addresses, Facts};
use stator_core::membership::{Membership, MembershipConfig, MembershipMessage, RestoredState};
use stator_core::ring::{Member, RegionId, Ring, Weight};
use stator_core::time::{Instant, Now, WallTime};
use stator_core::token::PartitionCount;

use super::links::{Links, Network};
use super::verdicts::Verdicts;
use stator_sim::queue::Queue;
use stator_sim::rng::Rng;

const CLUSTER: ClusterId = ClusterId::new(1);
/// The latency of a save. It doesn't affect any measurement.
const SAVE_LATENCY: Duration = Duration::from_millis(1);
/// The initial wall clock in milliseconds, which stamps need.
const WALL_START: u64 = 1_700_000_000_000;

/// The configuration of a cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Setup {
    pub nodes: usize,
    /// The phi above which a peer is considered down.
    pub threshold: f64,
    /// The network model.
    pub network: Network,
}

/// The state machines, their in-flight messages, and the virtual clock.
#[derive(Debug)]
pub struct Cluster {
    threshold: f64,
    now: Instant,
    nodes: Vec<Node>,
    queue: Queue<Event>,
    links: Links,
    /// Which peers each node considers down.
    pub verdicts: Verdicts,
    rng: Rng,
}

/// The state of one simulated node.
#[derive(Debug, Default)]
struct Node {
    machine: Option<Membership>,
    boot: u64,
    timer: Option<Instant>,
    paused_until: Instant,
    saved: Facts,
}

#[derive(Debug)]
enum Event {
    Start(usize),
    Tick { node: usize, at: Instant },
    Frame { from: Process, to: Process, message: MembershipMessage },
    Saved { process: Process, id: SaveId },
}

impl Event {
    /// The node that handles the event.
    const fn node(&self) -> usize {
        match self {
            Self::Start(node) | Self::Tick { node, .. } => *node,
            Self::Frame { to, .. } => to.node,
            Self::Saved { process, .. } => process.node,
        }
    }
}

/// One incarnation of a node. A frame belongs to a connection, which ends when either side restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    node: usize,
    boot: u64,
}

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1)
}

fn index_of(id: NodeId) -> usize {
    (id.get() - 1) as usize
}

/// Builds a ring with all nodes as members. Ownership doesn't matter to the detector.
fn ring(nodes: usize) -> Ring {
    let member = |node: usize| Member {
        name: format!("n{}", node + 1),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(1).expect("1 is a power of two");
    let mut ring = Ring::bootstrap(CLUSTER, partitions, 3, id(0), member(0));
    ring.members.extend((1..nodes).map(|node| (id(node), member(node))));
    ring
}

impl Cluster {
    /// Creates a cluster whose nodes all start within the first second.
    pub fn new(setup: Setup, rng: &Rng) -> Self {
        let ring = Arc::new(ring(setup.nodes));
        let saved = Facts { ring: Some(ring), ..Facts::default() };
        let node = || Node { saved: saved.clone(), ..Node::default() };
        let mut cluster = Self {
            threshold: setup.threshold,
            now: Instant::default(),
            nodes: (0..setup.nodes).map(|_| node()).collect(),
            queue: Queue::new(),
            links: Links::new(setup.network, setup.nodes, rng.child("links")),
            verdicts: Verdicts::new(setup.nodes),
            rng: rng.child("nodes"),
        };
        for node in 0..setup.nodes {
            let delay = cluster.rng.duration(Duration::ZERO, Duration::from_secs(1));
            cluster.queue.push(Instant::default().after(delay), Event::Start(node));
        }
        cluster
    }

    /// The current virtual time.
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Runs the cluster for `duration`.
    pub fn advance(&mut self, duration: Duration) {
        let until = self.now.after(duration);
        while let Some((at, event)) = self.queue.pop(until) {
            self.now = at;
            self.handle_event(event);
        }
        self.now = until;
    }

    /// Kills a node silently, without notifying its peers.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].machine = None;
        self.nodes[node].timer = None;
        self.verdicts.forget(node);
    }

    /// Starts or restarts a node, and performs handshakes with its peers.
    pub fn start(&mut self, node: usize) {
        let random = self.rng.child(&format!("{node}/{}", self.nodes[node].boot)).into_random();
        let state = &mut self.nodes[node];
        state.boot += 1;
        let config = MembershipConfig {
            me: id(node),
            boot: BootNumber(state.boot),
            nonce: BootNonce(state.boot),
            name: format!("n{}", node + 1),
            zone: String::new(),
            weight: Weight::DEFAULT,
            addresses: Addresses::default(),
            seeds: Vec::new(),
            bootstrap: None,
            heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
            phi_threshold: self.threshold,
            shards: 1,
            region: None,
        };
        let facts = state.saved.clone();
        let restored = RestoredState { cluster: Some(CLUSTER), facts, ..RestoredState::default() };
        let mut machine = Membership::new(config, restored, random);
        let mut effects = Vec::new();
        machine.start(clock(self.now), &mut effects);
        state.machine = Some(machine);
        self.links.connect(node);
        self.execute(node, effects);
        for peer in 0..self.nodes.len() {
            if peer != node && self.nodes[peer].machine.is_some() {
                self.introduce(peer, node);
                self.introduce(node, peer);
            }
        }
    }

    /// Pauses a node for `duration`, like SIGSTOP. Its events are deferred until it resumes.
    pub fn pause(&mut self, node: usize, duration: Duration) {
        self.nodes[node].paused_until = self.now.after(duration);
    }

    /// Cuts the link from `from` to `to`, dropping all future frames in that direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.links.cut(from, to);
    }

    /// Restores a cut link.
    pub fn heal(&mut self, from: usize, to: usize) {
        self.links.heal(from, to);
    }

    fn introduce(&mut self, to: usize, peer: usize) {
        let boot = self.nodes[peer].boot;
        let introduction = Introduction {
            node: id(peer),
            cluster: Some(CLUSTER),
            boot: BootNumber(boot),
            nonce: BootNonce(boot),
        };
        self.step(to, MembershipInput::Introduced(introduction));
    }

    fn process_of(&self, node: usize) -> Process {
        Process { node, boot: self.nodes[node].boot }
    }

    fn handle_event(&mut self, event: Event) {
        let resume_at = self.nodes[event.node()].paused_until;
        if self.now < resume_at {
            self.queue.push(resume_at, event);
            return;
        }
        match event {
            Event::Start(node) => self.start(node),
            Event::Tick { node, at } => {
                if self.nodes[node].timer == Some(at) {
                    self.nodes[node].timer = None;
                    self.step(node, MembershipInput::Tick);
                }
            }
            Event::Frame { from, to, message } => {
                if self.process_of(from.node) == from && self.process_of(to.node) == to {
                    self.step(to.node, MembershipInput::Peer { from: id(from.node), message });
                }
            }
            Event::Saved { process, id } => {
                if self.process_of(process.node) == process {
                    self.step(process.node, MembershipInput::Saved(id));
                }
            }
        }
    }

    fn step(&mut self, node: usize, input: MembershipInput) {
        let mut effects = Vec::new();
        let Some(machine) = &mut self.nodes[node].machine else { return };
        machine.step(clock(self.now), input, &mut effects);
        self.execute(node, effects);
    }

    fn execute(&mut self, node: usize, effects: Vec<MembershipEffect>) {
        for effect in effects {
            match effect {
                MembershipEffect::Send { to, message } => self.send(node, index_of(to), message),
                MembershipEffect::Save { id, save } => {
                    if let Save::Cluster { facts, .. } = save {
                        self.nodes[node].saved = *facts;
                    }
                    let event = Event::Saved { process: self.process_of(node), id };
                    self.queue.push(self.now.after(SAVE_LATENCY), event);
                }
                MembershipEffect::Publish { view, .. } => {
                    self.verdicts.record_view(self.now, node, &view, id);
                }
                MembershipEffect::SetTimer(at) => {
                    self.nodes[node].timer = Some(at);
                    self.queue.push(at, Event::Tick { node, at });
                }
                MembershipEffect::Observe(_) => {}
                MembershipEffect::Stop(reason) => panic!("n{} stops: {reason}", node + 1),
                unexpected @ (MembershipEffect::Introduce(_) | MembershipEffect::Reply { .. }) => {
                    unreachable!("no seeds, no operators, no new ring: {unexpected:?}")
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, message: MembershipMessage) {
        if let Some(arrival) = self.links.send(self.now, from, to) {
            let (from, to) = (self.process_of(from), self.process_of(to));
            self.queue.push(arrival, Event::Frame { from, to, message });
        }
    }
}

pub(crate) const fn clock(now: Instant) -> Now {
    let wall = WallTime::from_millis(WALL_START + now.as_micros() / 1000);
    Now { instant: now, wall }
}
