//! Whole shards that own one partition together, with disks, links that lose and repeat messages, and a clock
//! that jumps from timer to timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::identity::{ActorId, BootNumber, ClusterId, NodeId};
use crate::object::context::{ContextKey, Sealer};
use crate::object::{ConflictRule, Content, Metadata, ObjectKey, ObjectState, Sibling, Value};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{
    AckMode, AckStage, ExchangeAnswer, ExchangeAsk, Purpose, ReadAnswer, ReadKind,
    ReplicateRefusal, RequestId, ShardMessage,
};
use crate::protocol::observe::Observation;
use crate::protocol::status::ShardStatus;
use crate::protocol::store::disk::Disk;
use crate::protocol::store::{Batch, Keyspace};
use crate::random::Random;
use crate::replica::readable::mark_lost;
use crate::replica::{StoreKey, encode_record};
use crate::ring::tests::of_one_partition;
use crate::ring::transfer::{Epoch, MoveLevel, MoveReport, Transition};
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::shard::{Shard, ShardConfig, StoreStanding};
use crate::time::{BytesPerSecond, Instant, Now, Stamp, WallTime};
use crate::token::Partition;
use crate::version::Dot;

struct Node {
    shard: Shard,
    disk: Disk,
    starts: u8,
    timers: Vec<(Instant, Timer)>,
    /// The node's last report on its part in a change of the ring.
    progress: MoveReport,
}

/// How many of a hundred messages are lost, and how many arrive twice.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    pub(crate) lost: u32,
    pub(crate) twice: u32,
}

/// The nodes, numbered from 1.
pub(crate) struct World {
    nodes: BTreeMap<NodeId, Node>,
    ring: Arc<Ring>,
    /// The views of nodes that know of a change of the ring.
    moving: BTreeMap<NodeId, View>,
    pub(crate) now: Instant,
    flying: Vec<(NodeId, NodeId, ShardMessage)>,
    random: Random,
    pub(crate) weather: Weather,
    /// The limit on background work, for nodes that start from now on.
    background: BytesPerSecond,
    /// All messages that were sent.
    pub(crate) sent: Vec<(NodeId, NodeId, ShardMessage)>,
    pub(crate) observed: Vec<(NodeId, Observation)>,
}

pub(crate) fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

pub(crate) fn object(name: &str) -> ObjectKey {
    ObjectKey::named("b", name.to_owned()).expect("short names")
}

/// A state with one write, minted under `actor`.
pub(crate) fn written(actor: u64, bytes: Bytes) -> ObjectState {
    let mut state = ObjectState::default();
    let content = Content::Value(Value { bytes, metadata: Metadata::default() });
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let new = Sibling { dot, stamp: Stamp::default(), content };
    state.write(ConflictRule::Siblings, &crate::object::context::Context::default(), new);
    state
}

impl World {
    /// This many nodes, none of them started. The first three own the only partition.
    pub(crate) fn new(nodes: u64, seed: u64) -> Self {
        Self::with_ceiling(nodes, seed, BytesPerSecond::DEFAULT_CEILING)
    }

    /// Like [`Self::new`], with a limit on each node's background work.
    pub(crate) fn with_ceiling(nodes: u64, seed: u64, background: BytesPerSecond) -> Self {
        let ids: Vec<NodeId> = (1..=nodes).map(node).collect();
        let mut world = Self {
            nodes: BTreeMap::new(),
            ring: Arc::new(of_one_partition(nodes, 3)),
            moving: BTreeMap::new(),
            now: Instant::from_micros(1),
            flying: Vec::new(),
            random: Random::from_seed(*blake3::hash(&seed.to_be_bytes()).as_bytes()),
            weather: Weather::default(),
            background,
            sent: Vec::new(),
            observed: Vec::new(),
        };
        for id in ids {
            let shard = world.shard(id, 0, StoreStanding::Kept);
            let fresh = Node {
                shard,
                disk: Disk::default(),
                starts: 0,
                timers: Vec::new(),
                progress: MoveReport::default(),
            };
            world.nodes.insert(id, fresh);
        }
        world
    }

    /// Tells a node that the partition moves to these owners, or has reached a higher level.
    pub(crate) fn learn(&mut self, id: NodeId, owners: &[u64], level: MoveLevel) {
        let mut ring = Ring::clone(&self.ring);
        ring.version = ring.version.next();
        ring.table = vec![owners.iter().copied().map(node).collect()];
        let ring = Arc::new(ring);
        let begun = Transition::begin(Arc::clone(&self.ring), Arc::clone(&ring));
        let mut transition = begun.expect("it moves");
        transition.lift(Partition::new(0), level);
        let transition = Some(Arc::new(transition));
        let view = View { ring: Some(ring), transition, ..View::alone(id) };
        self.moving.insert(id, view.clone());
        self.step(id, Input::View(Arc::new(view)));
    }

    /// Whether a node has confirmed the partition.
    pub(crate) fn has_confirmed(&self, id: NodeId) -> bool {
        self.nodes[&id].progress.confirmed.contains(&Partition::new(0))
    }

    fn shard(&self, me: NodeId, starts: u8, store: StoreStanding) -> Shard {
        let key = ContextKey::derive(b"secret", ClusterId::new(1));
        let config = ShardConfig {
            boot: BootNumber(u64::from(starts)),
            store,
            background: self.background,
            ..ShardConfig::usual(me, Sealer::new(key, Vec::new()))
        };
        let old = || View { ring: Some(Arc::clone(&self.ring)), ..View::alone(me) };
        let view = self.moving.get(&me).cloned().unwrap_or_else(old);
        let mut seed = [starts; 32];
        seed[0] = me.get() as u8;
        Shard::new(config, Random::from_seed(seed), Arc::new(view))
    }

    /// Puts a state on the disk of a node that has not started.
    pub(crate) fn store(&mut self, at: NodeId, key: &ObjectKey, state: &EncodedState) {
        let place = StoreKey::of(key);
        let record = encode_record(&place, key, state);
        let disk = &mut self.nodes.get_mut(&at).expect("a node").disk;
        disk.synced.insert((Keyspace::Objects, place.as_bytes().clone()), record);
    }

    pub(crate) fn disk(&mut self, at: NodeId) -> &mut Disk {
        &mut self.nodes.get_mut(&at).expect("a node").disk
    }

    /// Starts every node and connects all of them.
    pub(crate) fn start(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for &id in &ids {
            self.step(id, Input::Started);
        }
        // Long enough to build every tree.
        for _ in 0..100 * ids.len() {
            self.turn();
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
    pub(crate) fn cut(&mut self, id: NodeId) {
        self.flying.retain(|(from, to, _)| *from != id && *to != id);
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.step(id, Input::LinkDown(other));
            self.step(other, Input::LinkDown(id));
        }
    }

    /// Kills a node and starts it again. It loses its unsynced data, or everything.
    pub(crate) fn restart(&mut self, id: NodeId, readable: StoreStanding) {
        self.cut(id);
        let starts = self.nodes[&id].starts + 1;
        let shard = self.shard(id, starts, readable);
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.shard, node.starts) = (shard, starts);
        node.timers.clear();
        node.disk.unsynced.clear();
        if readable == StoreStanding::Lost {
            node.disk.synced.clear();
            let mut batch = Batch::new();
            mark_lost(&mut batch, &self.ring, None, id);
            node.disk.write_now(batch);
        }
        self.step(id, Input::Started);
        self.connect(id);
    }

    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let wall = WallTime::from_millis(self.now.as_micros() / 1000);
        let mut out = Effects::new();
        let node = self.nodes.get_mut(&id).expect("a node");
        node.shard.step(Now { instant: self.now, wall }, input, &node.disk, &mut out);
        for effect in out.drain() {
            match effect {
                Effect::Send { to, message } => {
                    if !message.is_probe() {
                        self.sent.push((id, to, message.clone()));
                    }
                    if self.ring.members.contains_key(&to) {
                        self.flying.push((id, to, message));
                    }
                }
                Effect::Write { batch, ticket } => node.disk.unsynced.push_back((ticket, batch)),
                Effect::SetTimer { at, timer } => node.timers.push((at, timer)),
                Effect::Moved(progress) => node.progress = progress,
                Effect::Observe(observation) => self.observed.push((id, observation)),
                _ => {}
            }
        }
    }

    /// Passes a peer's message to a node. Returns what the node says at once.
    pub(crate) fn tell(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: ShardMessage,
    ) -> Vec<ShardMessage> {
        let before = self.sent.len();
        self.step(to, Input::Peer { from, message });
        self.sent[before..].iter().map(|(_, _, said)| said.clone()).collect()
    }

    /// A node's answer to a read of "key 1" at this epoch.
    pub(crate) fn read(&mut self, at: NodeId, epoch: Epoch) -> ReadAnswer {
        let (request, key, round) =
            (RequestId::new(0, 1), object("key 1"), CollectRound::default());
        let message = ShardMessage::Read { request, epoch, round, key, kind: ReadKind::State };
        let answers = self.tell(node(9), at, message).into_iter().find_map(|said| match said {
            ShardMessage::ReadAnswered { answer, .. } => Some(answer),
            _ => None,
        });
        answers.expect("a read is answered at once")
    }

    /// Sends a node a state that was read at this round, as a write in the first ring. Returns its immediate
    /// answer.
    pub(crate) fn offer(
        &mut self,
        at: NodeId,
        (name, state): (&str, &EncodedState),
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
        };
        self.tell(node(9), at, message).into_iter().find_map(|said| match said {
            ShardMessage::Replicated { stage, .. } => Some(stage),
            _ => None,
        })
    }

    /// Delivers a message, syncs a disk, or moves on to the next timer.
    pub(crate) fn turn(&mut self) {
        let dirty: Vec<NodeId> = self
            .nodes
            .iter()
            .filter(|(_, node)| !node.disk.unsynced.is_empty())
            .map(|(id, _)| *id)
            .collect();
        let choices = (self.flying.len() + dirty.len()) as u32;
        if choices == 0 {
            return self.next_timer();
        }
        let choice = self.random.below(choices) as usize;
        match choice.checked_sub(self.flying.len()) {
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
        let (from, to, message) = self.flying.swap_remove(index);
        // Lost probes would keep exchanges from beginning.
        let fate = if message.is_probe() { 100 } else { self.random.below(100) };
        if fate < self.weather.lost {
            return;
        }
        if fate < self.weather.lost + self.weather.twice {
            self.flying.push((from, to, message.clone()));
        }
        self.step(to, Input::Peer { from, message });
    }

    fn next_timer(&mut self) {
        let due = self
            .nodes
            .iter()
            .flat_map(|(id, node)| node.timers.iter().map(|(at, timer)| (*at, *id, *timer)))
            .min();
        let Some((at, id, timer)) = due else { return };
        let node = self.nodes.get_mut(&id).expect("a node");
        node.timers.retain(|entry| *entry != (at, timer));
        self.now = self.now.max(at);
        self.step(id, Input::Timer(timer));
    }

    /// Runs until a condition holds. Returns whether that happened within `patience`.
    pub(crate) fn until(&mut self, patience: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now.after(patience);
        while !done(self) {
            if self.now >= end {
                return false;
            }
            self.turn();
        }
        true
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.until(time, |_| false);
    }

    /// Runs until exactly this moment.
    pub(crate) fn run_to(&mut self, at: Instant) {
        let due = |world: &Self| {
            let timers = world.nodes.values().flat_map(|node| &node.timers);
            timers.map(|(at, _)| *at).min().is_some_and(|first| first <= at)
        };
        while !self.flying.is_empty()
            || self.nodes.values().any(|node| !node.disk.unsynced.is_empty())
            || due(self)
        {
            self.turn();
        }
        self.now = self.now.max(at);
    }

    pub(crate) fn condition(&self, id: NodeId) -> ShardStatus {
        self.nodes[&id].shard.status()
    }

    /// The objects on a node's disk after all writes have reached it.
    pub(crate) fn objects(&mut self, id: NodeId) -> BTreeMap<Bytes, Bytes> {
        self.sync(id);
        self.nodes[&id].disk.rows(Keyspace::Objects)
    }

    /// The node's own records on its disk.
    pub(crate) fn records(&self, id: NodeId) -> BTreeMap<Bytes, Bytes> {
        self.nodes[&id].disk.rows(Keyspace::Meta)
    }

    /// The exchanges that have ended, and how many objects each has transferred.
    pub(crate) fn exchanges(&self) -> Vec<(NodeId, Option<u64>)> {
        let ended = self.observed.iter().filter_map(|(at, observation)| match observation {
            Observation::Exchanged { transferred, .. } => Some((*at, *transferred)),
            _ => None,
        });
        ended.collect()
    }
}

/// The approximate size of a message on the wire, in bytes.
pub(crate) fn size(message: &ShardMessage) -> usize {
    let state = |key: &ObjectKey, state: &EncodedState| {
        key.bucket().as_bytes().len() + key.key().as_bytes().len() + state.as_bytes().len() + 8
    };
    32 + match message {
        ShardMessage::Exchange { ask, .. } => match ask {
            ExchangeAsk::Root(_) => 16,
            ExchangeAsk::Leaves(_) => 8,
            ExchangeAsk::Items(leaves) => 2 * leaves.len(),
            ExchangeAsk::States(tokens) => 16 * tokens.len(),
            ExchangeAsk::Ranges { ranges, .. } => 4 + 32 * ranges.len(),
        },
        ShardMessage::ExchangeAnswered { answer, .. } => match answer {
            ExchangeAnswer::NotReady | ExchangeAnswer::Same => 0,
            ExchangeAnswer::Branches(sums) | ExchangeAnswer::Leaves(sums) => 16 * sums.len(),
            ExchangeAnswer::Items(items) => 24 * items.len(),
            ExchangeAnswer::States { states, .. } | ExchangeAnswer::Page { states, .. } => {
                states.iter().map(|(key, bytes)| state(key, bytes)).sum()
            }
        },
        ShardMessage::Replicate { key, state: bytes, .. } => state(key, bytes),
        _ => 8,
    }
}
