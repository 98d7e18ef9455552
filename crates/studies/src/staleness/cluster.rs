//! A fault-free cluster of production shards, with simulated disks and network delays.

use std::time::Duration;

use stator_core::protocol::effect::{Effect, Effects, Input};
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::request::{ClientRequest, ClientRequestId, ClientResult, Operation};
use stator_core::staleness::WriteDelays;
use stator_core::time::{Deadline, Instant};

use super::path::Path;
use stator_sim::disk::WriterState;
use stator_sim::layout::Layout;
use stator_sim::node::{Limits, Node};
use stator_sim::queue::Queue;
use stator_sim::rng::Rng;
use stator_sim::tuning::Tuning;

/// The maximum number of in-flight requests per shard.
const MAX_REQUESTS: usize = 10_000;
/// The minimum and maximum commit latency.
const COMMIT_LATENCY: [Duration; 2] = [Duration::from_micros(20), Duration::from_micros(200)];
/// The minimum and maximum sync latency.
const SYNC_LATENCY: [Duration; 2] = [Duration::from_micros(500), Duration::from_millis(3)];

/// The nodes and their event queue.
#[derive(Debug)]
pub struct Cluster {
    now: Instant,
    layout: Layout,
    nodes: Vec<Node>,
    queue: Queue<Event>,
    path: Path,
    frame_rng: Rng,
    /// A separate generator, since probes are not part of the study.
    probe_rng: Rng,
    disk_rng: Rng,
    replies: Vec<(ClientRequestId, ClientResult)>,
}

#[derive(Debug)]
enum Event {
    Step { node: usize, input: Box<Input> },
    Committed(usize),
    Synced(usize),
}

impl Cluster {
    /// Creates `nodes` running, connected nodes. The first three store all data.
    pub fn new(nodes: usize, path: Path, rng: &Rng) -> Self {
        let layout = Layout::minimal(nodes);
        let limits = Limits { requests: MAX_REQUESTS, ..Limits::default() };
        let now = Instant::default();
        let start = |index| {
            let mut node = Node::new(index, rng.child(&format!("node {index}")));
            node.start(now, &layout, limits, Tuning::DEFAULT);
            node
        };
        let mut cluster = Self {
            now,
            nodes: (0..nodes).map(start).collect(),
            queue: Queue::new(),
            path,
            frame_rng: rng.child("frames"),
            probe_rng: rng.child("probes"),
            disk_rng: rng.child("disks"),
            replies: Vec::new(),
            layout,
        };
        for node in 0..nodes {
            cluster.schedule(node, now, Input::Started);
            for peer in (0..nodes).filter(|&peer| peer != node) {
                cluster.schedule(node, now, Input::LinkUp(cluster.layout.nodes[peer]));
            }
        }
        cluster
    }

    /// The current virtual time.
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// The number of replicas of each key.
    pub fn replicas(&self) -> u8 {
        self.layout.ring.replicas
    }

    /// Schedules a client call to `node` at time `at`.
    pub fn call(&mut self, node: usize, at: Instant, id: u64, operation: Operation) {
        let deadline = Deadline::after(at, Deadline::MAX_TIMEOUT);
        let request = ClientRequest { id: ClientRequestId(id), operation, deadline };
        self.schedule(node, at, Input::Client(request));
    }

    /// Runs the next event if it is due by `until`, and returns the responses that it produced.
    pub fn step(&mut self, until: Instant) -> Option<Vec<(ClientRequestId, ClientResult)>> {
        let (at, event) = self.queue.pop(until)?;
        self.now = at;
        match event {
            Event::Step { node, input } => self.step_shard(node, *input),
            Event::Committed(node) => {
                self.nodes[node].disk.commit();
                let latency = self.disk_rng.duration(SYNC_LATENCY[0], SYNC_LATENCY[1]);
                self.queue.push(self.now.after(latency), Event::Synced(node));
            }
            Event::Synced(node) => {
                for ticket in self.nodes[node].disk.sync().into_values() {
                    self.schedule(node, self.now, Input::Synced(ticket, Mark::default()));
                }
                self.start_writer(node);
            }
        }
        Some(std::mem::take(&mut self.replies))
    }

    /// The write delays that each node has measured.
    pub fn write_delays(&self) -> Vec<WriteDelays> {
        self.nodes.iter().map(|node| node.shards[0].status().writes).collect()
    }

    fn schedule(&mut self, node: usize, at: Instant, input: Input) {
        self.queue.push(at, Event::Step { node, input: Box::new(input) });
    }

    fn step_shard(&mut self, index: usize, input: Input) {
        let mut out = Effects::new();
        let node = &mut self.nodes[index];
        let now = node.now(self.now);
        node.shards[0].step(now, input, &node.disk, &mut out);
        for effect in out.drain() {
            match effect {
                Effect::Send { to, message } => self.send(index, self.layout.index_of(to), message),
                Effect::Reply { request, reply } => self.replies.push((request, reply)),
                Effect::Write { batch, ticket } => {
                    self.nodes[index].disk.enqueue(0, ticket, batch);
                    self.start_writer(index);
                }
                Effect::SetTimer { at, timer } => {
                    self.schedule(index, at.max(self.now), Input::Timer(timer));
                }
                // Without membership, the ring is fixed and no node is suspected.
                _ => {}
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, message: ShardMessage) {
        let rng = if message.is_probe() { &mut self.probe_rng } else { &mut self.frame_rng };
        let at = self.now.after(self.path.sample(rng));
        self.schedule(to, at, Input::Peer { from: self.layout.nodes[from], message });
    }

    fn start_writer(&mut self, index: usize) {
        if self.nodes[index].disk.writer() == WriterState::Idle && self.nodes[index].disk.has_work()
        {
            self.nodes[index].disk.start_commit();
            let latency = self.disk_rng.duration(COMMIT_LATENCY[0], COMMIT_LATENCY[1]);
            self.queue.push(self.now.after(latency), Event::Committed(index));
        }
    }
}
