//! The membership state machines of an idle cluster under virtual time. All nodes know the full membership,
//! and no message is lost or late.
//!
//! Each machine is the production [`stator_core::membership::Membership`]. It processes every peer's
//! heartbeats, so simulating a thousand would be too slow. Beyond a limit, the remaining members are
//! *mirrors*, which echo each heartbeat or probe back as their own. In steady state, a real machine would
//! send the same messages at the same rate. Traffic from mirrors is not counted.

use std::sync::Arc;
use std::time::Duration;

use stator_core::feature::DataFormat;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::{MembershipEffect, MembershipInput, SaveId};
use stator_core::membership::facts::{Addresses, FactVersion, Facts, NodeFact};
use stator_core::membership::{Membership, MembershipConfig, MembershipMessage, RestoredState};
use stator_core::ring::transfer::MoveReport;
use stator_core::ring::{Change, Member, RegionId, Ring, RingVersion, Weight, plan};
use stator_core::time::Instant;
use stator_core::token::PartitionCount;

use super::traffic::Traffic;
use crate::detect::cluster::clock;
use stator_sim::queue::Queue;
use stator_sim::rng::Rng;

const CLUSTER: ClusterId = ClusterId::new(1);
/// The one-way delay within a rack.
const DELAY: Duration = Duration::from_micros(500);
const SAVE_LATENCY: Duration = Duration::from_millis(1);
const BOOT: BootNumber = BootNumber(1);

/// A cluster in steady state.
#[derive(Debug)]
pub struct Cluster {
    now: Instant,
    ids: Vec<NodeId>,
    machines: Vec<Machine>,
    queue: Queue<Event>,
    /// The traffic from real machines since the last reset.
    pub traffic: Traffic,
}

#[derive(Debug)]
struct Machine {
    membership: Membership,
    timer: Option<Instant>,
}

/// Nodes are given by index. Indices past the last machine are mirrors.
#[derive(Debug)]
enum Event {
    Start(usize),
    Tick { node: usize, at: Instant },
    Frame { from: usize, to: usize, message: MembershipMessage },
    Saved { node: usize, id: SaveId },
}

impl Cluster {
    /// Creates a cluster of `nodes` nodes. Up to `max_machines` run real state machines, which all start
    /// within the first heartbeat interval.
    pub fn new(nodes: usize, max_machines: usize, partitions: PartitionCount, rng: &Rng) -> Self {
        let mut ids: Vec<NodeId> = {
            let mut rng = rng.child("ids");
            (0..nodes).map(|_| NodeId::new(rng.bits())).collect()
        };
        ids.sort_unstable();
        let facts = facts(&ids, partitions);
        let machine = |index: usize| {
            let random = rng.child(&format!("machine {index}")).into_random();
            // The node's own fact is from its last boot. At startup it publishes one that matches what its peers
            // already have.
            let mut facts = facts.clone();
            facts.nodes.entry(ids[index]).and_modify(|fact| fact.version.boot = BootNumber(0));
            let restored =
                RestoredState { cluster: Some(CLUSTER), facts, ..RestoredState::default() };
            Machine {
                membership: Membership::new(config(ids[index], index), restored, random),
                timer: None,
            }
        };
        let machines: Vec<Machine> = (0..nodes.min(max_machines)).map(machine).collect();
        let mut queue = Queue::new();
        let mut start_rng = rng.child("starts");
        for index in 0..machines.len() {
            let delay = start_rng.duration(Duration::ZERO, MembershipConfig::HEARTBEAT_INTERVAL);
            queue.push(Instant::default().after(delay), Event::Start(index));
        }
        Self { now: Instant::default(), ids, machines, queue, traffic: Traffic::default() }
    }

    /// The number of nodes that are not mirrors.
    pub const fn machines(&self) -> usize {
        self.machines.len()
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

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Start(node) => {
                let mut effects = Vec::new();
                self.machines[node].membership.start(clock(self.now), &mut effects);
                self.execute(node, effects);
            }
            Event::Tick { node, at } => {
                if self.machines[node].timer == Some(at) {
                    self.machines[node].timer = None;
                    self.step(node, MembershipInput::Tick);
                }
            }
            // A starting node asks for facts that it has already, and gives up before the measurement begins.
            Event::Frame { message: MembershipMessage::Digest(_), .. } => {}
            Event::Frame { from, to, message } if to < self.machines.len() => {
                let from = self.ids[from];
                self.step(to, MembershipInput::Peer { from, message });
            }
            Event::Frame { from, to, message } => self.mirror(from, to, message),
            Event::Saved { node, id } => self.step(node, MembershipInput::Saved(id)),
        }
    }

    /// Echoes a machine's message back as the mirror's own.
    fn mirror(&mut self, from: usize, to: usize, message: MembershipMessage) {
        let message = match message {
            MembershipMessage::Heartbeat { sequence, feature_level, clock, .. } => {
                MembershipMessage::Heartbeat {
                    sequence,
                    echo: sequence,
                    wants_response: false,
                    feature_level,
                    clock,
                }
            }
            probe @ MembershipMessage::Probe { .. } => probe,
            other => unreachable!("nothing is new in steady state: {other:?}"),
        };
        self.queue.push(self.now.after(DELAY), Event::Frame { from: to, to: from, message });
    }

    fn step(&mut self, node: usize, input: MembershipInput) {
        let mut effects = Vec::new();
        self.machines[node].membership.step(clock(self.now), input, &mut effects);
        self.execute(node, effects);
    }

    fn execute(&mut self, node: usize, effects: Vec<MembershipEffect>) {
        for effect in effects {
            match effect {
                MembershipEffect::Send { to, message } => {
                    self.traffic.add(&message);
                    let to = self.ids.binary_search(&to).expect("only members are sent to");
                    let event = Event::Frame { from: node, to, message };
                    self.queue.push(self.now.after(DELAY), event);
                }
                MembershipEffect::Save { id, .. } => {
                    self.queue.push(self.now.after(SAVE_LATENCY), Event::Saved { node, id });
                }
                MembershipEffect::SetTimer(at) => {
                    self.machines[node].timer = Some(at);
                    self.queue.push(at, Event::Tick { node, at });
                }
                MembershipEffect::Publish { view, .. } => {
                    assert!(
                        view.suspected.is_empty(),
                        "no peer should be suspected: {:?}",
                        view.suspected
                    );
                }
                MembershipEffect::Observe(_) => {}
                unexpected => unreachable!("no seeds, no operators, no copies: {unexpected:?}"),
            }
        }
    }
}

const fn nonce(index: usize) -> BootNonce {
    BootNonce(index as u64 + 1)
}

fn name(index: usize) -> String {
    format!("n{}", index + 1)
}

fn zone(index: usize) -> String {
    format!("rack-{}", index % 3)
}

/// Returns addresses of a realistic length.
fn addresses(index: usize) -> Addresses {
    let host = format!("10.20.{}.{}", index / 200, index % 200 + 1);
    Addresses { peer: format!("{host}:7412"), http: format!("{host}:7411"), resp: String::new() }
}

fn config(me: NodeId, index: usize) -> MembershipConfig {
    MembershipConfig {
        me,
        boot: BOOT,
        nonce: nonce(index),
        name: name(index),
        zone: zone(index),
        weight: Weight::DEFAULT,
        addresses: addresses(index),
        seeds: Vec::new(),
        bootstrap: None,
        heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
        phi_threshold: MembershipConfig::PHI_THRESHOLD,
        shards: 2,
        region: None,
    }
}

/// The initial shared state: the ring and each node's first fact.
fn facts(ids: &[NodeId], partitions: PartitionCount) -> Facts {
    let ring = Arc::new(ring(ids, partitions));
    let node_fact = |(index, node): (usize, &NodeId)| {
        let fact = NodeFact {
            format: DataFormat::CURRENT,
            shards: 0,
            version: FactVersion { boot: BOOT, sequence: 1 },
            nonce: nonce(index),
            name: name(index),
            zone: zone(index),
            addresses: addresses(index),
            ring: ring.version,
            conversion: stator_core::lifecycle::ConversionFact::default(),
            votes: 0,
            progress: MoveReport::default(),
            region: None,
        };
        (*node, fact)
    };
    let nodes = ids.iter().enumerate().map(node_fact).collect();
    Facts { ring: Some(Arc::clone(&ring)), nodes, ..Facts::default() }
}

/// Builds the ring that results when all nodes join at once.
fn ring(ids: &[NodeId], partitions: PartitionCount) -> Ring {
    let member = |index| Member {
        name: name(index),
        zone: zone(index),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let initial_ring = Ring::bootstrap(CLUSTER, partitions, 3, ids[0], member(0));
    let join =
        |(index, node): (usize, &NodeId)| Change { node: *node, change: member(index).into() };
    let joins: Vec<Change> = ids.iter().enumerate().skip(1).map(join).collect();
    let mut ring = plan(&initial_ring, &joins).expect("ids and names differ").ring;
    ring.version = RingVersion(2);
    ring
}
