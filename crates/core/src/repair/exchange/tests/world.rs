//! A test cluster of complete shards that share one partition, with disks, links that lose and duplicate
//! messages, and a clock that jumps from timer to timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::driver::{Disk, Driver, next_timer};
use crate::encoded::EncodedState;
use crate::identity::{ActorId, BootNumber, NodeId};
use crate::object::{ConflictRule, Content, Metadata, ObjectKey, ObjectState, Sibling, Value};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Input};
use crate::protocol::mark::Mark;
use crate::protocol::message::{
    AckMode, AckStage, ExchangeRequest, ExchangeResponse, Purpose, ReadKind, ReadResponse,
    ReplicateRefusal, RequestId, ShardMessage,
};
use crate::protocol::observe::Observation;
use crate::protocol::snapshot::MoreRows;
use crate::protocol::status::ShardStatus;
use crate::protocol::store::{Batch, Keyspace};
use crate::random::Random;
use crate::replica::readable::mark_lost;
use crate::replica::{StoreKey, encode_record};
use crate::ring::tests::single_partition_ring;
use crate::ring::transfer::{Epoch, MoveLevel, MoveReport, Transition};
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::shard::StoreCondition;
use crate::time::{BytesPerSecond, Instant, Now, Stamp, WallTime};
use crate::token::Partition;
use crate::version::Dot;

/// The percentages of messages that are lost and duplicated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NetworkFaults {
    pub(crate) loss_percent: u32,
    pub(crate) duplicate_percent: u32,
}

/// The nodes, numbered from 1.
pub(crate) struct World {
    nodes: BTreeMap<NodeId, Driver>,
    /// Each node's last progress report for a ring change.
    progress: BTreeMap<NodeId, MoveReport>,
    ring: Arc<Ring>,
    /// The views of nodes that know about a ring change.
    moving_views: BTreeMap<NodeId, View>,
    pub(crate) now: Instant,
    in_flight: Vec<(NodeId, NodeId, ShardMessage)>,
    random: Random,
    pub(crate) faults: NetworkFaults,
    /// All messages that were sent.
    pub(crate) sent: Vec<(NodeId, NodeId, ShardMessage)>,
    pub(crate) observations: Vec<(NodeId, Observation)>,
}

pub(crate) fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

pub(crate) fn object(name: &str) -> ObjectKey {
    ObjectKey::from_names("b", name.to_owned()).expect("short names")
}

/// A state with one write, minted under `actor`.
pub(crate) fn state_with_write(actor: u64, bytes: Bytes) -> ObjectState {
    let mut state = ObjectState::default();
    let content = Content::Value(Value { bytes, metadata: Metadata::default() });
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let sibling = Sibling::new(dot, Stamp::default(), content);
    state.write(ConflictRule::Siblings, &crate::object::context::Context::default(), sibling);
    state
}

impl World {
    /// Creates `nodes` nodes without starting them. The first three own the only partition.
    pub(crate) fn new(nodes: u64, seed: u64) -> Self {
        Self::with_ceiling(nodes, seed, BytesPerSecond::DEFAULT_CEILING)
    }

    /// Like [`Self::new`], with a limit on each node's background work.
    pub(crate) fn with_ceiling(nodes: u64, seed: u64, background: BytesPerSecond) -> Self {
        let ids: Vec<NodeId> = (1..=nodes).map(node).collect();
        let mut world = Self {
            nodes: BTreeMap::new(),
            ring: Arc::new(single_partition_ring(nodes, 3)),
            moving_views: BTreeMap::new(),
            now: Instant::from_micros(1),
            in_flight: Vec::new(),
            random: Random::from_seed(*blake3::hash(&seed.to_be_bytes()).as_bytes()),
            faults: NetworkFaults::default(),
            progress: BTreeMap::new(),
            sent: Vec::new(),
            observations: Vec::new(),
        };
        for id in ids {
            let driver = Driver::new(world.view(id), |config| {
                config.boot = BootNumber(0);
                config.max_background_rate = background;
            });
            world.nodes.insert(id, driver);
        }
        world
    }

    /// Notifies a node that the partition is moving to `owners`, and has reached `level`.
    pub(crate) fn announce_move(&mut self, id: NodeId, owners: &[u64], level: MoveLevel) {
        let mut ring = Ring::clone(&self.ring);
        ring.version = ring.version.next();
        ring.table = vec![owners.iter().copied().map(node).collect()];
        let ring = Arc::new(ring);
        let transition = Transition::new(Arc::clone(&self.ring), Arc::clone(&ring));
        let mut transition = transition.expect("the partition moves");
        transition.raise_level(Partition::new(0), level);
        let transition = Some(Arc::new(transition));
        let view = View { ring: Some(ring), transition, ..View::alone(id) };
        self.moving_views.insert(id, view.clone());
        self.step(id, Input::View(Arc::new(view)));
    }

    /// Whether a node has confirmed the partition.
    pub(crate) fn has_confirmed(&self, id: NodeId) -> bool {
        self.progress.get(&id).is_some_and(|report| report.confirmed.contains(&Partition::new(0)))
    }

    fn view(&self, me: NodeId) -> View {
        let old_view = || View { ring: Some(Arc::clone(&self.ring)), ..View::alone(me) };
        self.moving_views.get(&me).cloned().unwrap_or_else(old_view)
    }

    /// Puts a state on the disk of a node that has not started.
    pub(crate) fn store(&mut self, id: NodeId, key: &ObjectKey, state: &EncodedState) {
        let store_key = StoreKey::for_object(key);
        let record = encode_record(&store_key, key, state);
        let disk = &mut self.nodes.get_mut(&id).expect("a node").disk;
        disk.insert(Keyspace::Objects, store_key.as_bytes().clone(), record);
    }

    pub(crate) fn disk(&mut self, id: NodeId) -> &mut Disk {
        &mut self.nodes.get_mut(&id).expect("a node").disk
    }

    /// Starts every node and connects all of them.
    pub(crate) fn start(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for &id in &ids {
            self.step(id, Input::Started);
        }
        // Long enough to build every tree.
        for _ in 0..100 * ids.len() {
            self.run_next();
        }
        for &id in &ids {
            self.connect(id);
        }
    }

    fn connect(&mut self, id: NodeId) {
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.step(id, Input::LinkUp(other));
            self.step(other, Input::LinkUp(id));
        }
    }

    /// Breaks all connections of a node.
    pub(crate) fn disconnect(&mut self, id: NodeId) {
        self.in_flight.retain(|(from, to, _)| *from != id && *to != id);
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.step(id, Input::LinkDown(other));
            self.step(other, Input::LinkDown(id));
        }
    }

    /// Kills and restarts a node. It loses its unsynced data, or its whole store if `store` is `Lost`.
    pub(crate) fn restart(&mut self, id: NodeId, store: StoreCondition) {
        self.disconnect(id);
        let view = self.view(id);
        let node = self.nodes.get_mut(&id).expect("a node");
        node.restart(view, |config| config.store = store);
        if store == StoreCondition::Lost {
            let mut batch = Batch::new();
            mark_lost(&mut batch, &self.ring, None, id);
            node.disk.write_now(batch);
        }
        self.step(id, Input::Started);
        self.connect(id);
    }

    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let wall = WallTime::from_millis(self.now.as_micros() / 1000);
        let node = self.nodes.get_mut(&id).expect("a node");
        for effect in node.step(Now { instant: self.now, wall }, input) {
            match effect {
                Effect::Send { to, message } => {
                    if !message.is_probe() {
                        self.sent.push((id, to, message.clone()));
                    }
                    if self.ring.members.contains_key(&to) {
                        self.in_flight.push((id, to, message));
                    }
                }
                Effect::Moved(report) => drop(self.progress.insert(id, report)),
                Effect::Observe(observation) => self.observations.push((id, observation)),
                _ => {}
            }
        }
    }

    /// Delivers a peer's message to a node. Returns the messages that the node sends immediately.
    pub(crate) fn inject(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: ShardMessage,
    ) -> Vec<ShardMessage> {
        let before = self.sent.len();
        self.step(to, Input::Peer { from, message });
        self.sent[before..].iter().map(|(_, _, message)| message.clone()).collect()
    }

    /// A node's response to a read of "key 1" at this epoch.
    pub(crate) fn read(&mut self, id: NodeId, epoch: Epoch) -> ReadResponse {
        let (request, key, round) =
            (RequestId::new(0, 1), object("key 1"), CollectRound::default());
        let message =
            ShardMessage::Read { request, epoch, round, key, kind: ReadKind::State, members: None };
        let response =
            self.inject(node(9), id, message).into_iter().find_map(|message| match message {
                ShardMessage::ReadResponse { response, .. } => Some(response),
                _ => None,
            });
        response.expect("a read gets an immediate response")
    }

    /// Sends a node a state that was read at `round`, as a write in the first ring. Returns its immediate
    /// response.
    pub(crate) fn replicate(
        &mut self,
        to: NodeId,
        name: &str,
        state: &EncodedState,
        round: CollectRound,
    ) -> Option<Result<AckStage, ReplicateRefusal>> {
        let message = ShardMessage::Replicate {
            request: RequestId::new(0, 7),
            epoch: Epoch::settled(RingVersion(2)),
            round,
            purpose: Purpose::Write,
            key: object(name),
            state: state.clone(),
            acks: AckMode::ReceivedAndDurable,
            more_rows: MoreRows::NONE,
        };
        self.inject(node(9), to, message).into_iter().find_map(|message| match message {
            ShardMessage::Replicated { stage, .. } => Some(stage),
            _ => None,
        })
    }

    /// Delivers a message, syncs a disk, or moves on to the next timer.
    pub(crate) fn run_next(&mut self) {
        let dirty: Vec<NodeId> = self
            .nodes
            .iter()
            .filter(|(_, node)| !node.disk.unsynced.is_empty())
            .map(|(id, _)| *id)
            .collect();
        let choices = (self.in_flight.len() + dirty.len()) as u32;
        if choices == 0 {
            return self.fire_timer();
        }
        let choice = self.random.below(choices) as usize;
        match choice.checked_sub(self.in_flight.len()) {
            Some(disk) => self.sync(dirty[disk]),
            None => self.deliver(choice),
        }
    }

    fn sync(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("a node");
        if let Some(ticket) = node.disk.sync() {
            self.step(id, Input::Synced(ticket, Mark::default()));
        }
    }

    fn deliver(&mut self, index: usize) {
        let (from, to, message) = self.in_flight.swap_remove(index);
        // Never drop probes, since losing them would keep exchanges from starting.
        let roll = if message.is_probe() { 100 } else { self.random.below(100) };
        if roll < self.faults.loss_percent {
            return;
        }
        if roll < self.faults.loss_percent + self.faults.duplicate_percent {
            self.in_flight.push((from, to, message.clone()));
        }
        self.step(to, Input::Peer { from, message });
    }

    fn fire_timer(&mut self) {
        let Some((_, id)) = next_timer(&self.nodes) else { return };
        let (at, timer) = self.nodes.get_mut(&id).expect("a node").pop_timer();
        self.now = self.now.max(at);
        self.step(id, Input::Timer(timer));
    }

    /// Runs until a condition holds. Returns whether that happened within `timeout`.
    pub(crate) fn run_until(
        &mut self,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> bool {
        let end = self.now.after(timeout);
        while !condition(self) {
            if self.now >= end {
                return false;
            }
            self.run_next();
        }
        true
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        self.run_until(duration, |_| false);
    }

    /// Runs until exactly this moment.
    pub(crate) fn run_to(&mut self, at: Instant) {
        while !self.in_flight.is_empty()
            || self.nodes.values().any(|node| !node.disk.unsynced.is_empty())
            || next_timer(&self.nodes).is_some_and(|(first, _)| first <= at)
        {
            self.run_next();
        }
        self.now = self.now.max(at);
    }

    pub(crate) fn status(&self, id: NodeId) -> ShardStatus {
        self.nodes[&id].shard.status()
    }

    /// Syncs a node's disk and returns its objects.
    pub(crate) fn objects(&mut self, id: NodeId) -> BTreeMap<Bytes, Bytes> {
        self.sync(id);
        self.nodes[&id].disk.rows(Keyspace::Objects)
    }

    /// The metadata rows on a node's disk.
    pub(crate) fn records(&self, id: NodeId) -> BTreeMap<Bytes, Bytes> {
        self.nodes[&id].disk.rows(Keyspace::Meta)
    }

    /// The initiator and the number of transferred objects for each finished exchange.
    pub(crate) fn exchanges(&self) -> Vec<(NodeId, Option<u64>)> {
        let exchanges =
            self.observations.iter().filter_map(|(id, observation)| match observation {
                Observation::Exchanged { transferred, .. } => Some((*id, *transferred)),
                _ => None,
            });
        exchanges.collect()
    }
}

/// The approximate size of a message on the wire, in bytes.
pub(crate) fn size(message: &ShardMessage) -> usize {
    let state_size = |key: &ObjectKey, state: &EncodedState| {
        key.bucket().as_bytes().len() + key.key().as_bytes().len() + state.as_bytes().len() + 8
    };
    32 + match message {
        ShardMessage::Exchange { body, .. } => match body {
            ExchangeRequest::Root(_) => 16,
            ExchangeRequest::Leaves(_) => 8,
            ExchangeRequest::Items(leaves) => 2 * leaves.len(),
            ExchangeRequest::States(tokens) => 16 * tokens.len(),
            ExchangeRequest::Ranges { ranges, .. } => 4 + 32 * ranges.len(),
        },
        ShardMessage::ExchangeResponse { response, .. } => match response {
            ExchangeResponse::NotReady | ExchangeResponse::Same => 0,
            ExchangeResponse::Branches(sums) | ExchangeResponse::Leaves(sums) => 16 * sums.len(),
            ExchangeResponse::Items(items) => 24 * items.len(),
            ExchangeResponse::States { states, .. } | ExchangeResponse::Page { states, .. } => {
                states.iter().map(|(key, bytes)| state_size(key, bytes)).sum()
            }
        },
        ShardMessage::Replicate { key, state: bytes, .. } => state_size(key, bytes),
        _ => 8,
    }
}
