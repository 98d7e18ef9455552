//! A simplified cluster of six nodes in which one partition moves. A store is a set of writes, gossip and
//! messages may be reordered or lost, and nodes crash and lose their stores. Move levels, reports, replica
//! sets, refusals and confirmations use the production code.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::feature::DataFormat;
use crate::identity::{BootNonce, BootNumber};
use crate::membership::facts::{Addresses, FactVersion, Facts, NodeFact};
use crate::membership::gossip::FactBase;
use crate::random::Random;

pub(super) const NODES: u64 = 6;

/// An injected bug that omits one clause of the move protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    None,
    /// Replicas accept writes from nodes that know only the old ring.
    AcceptStaleWrites,
    /// A new owner confirms after pulling from a single old owner.
    PullFromOne,
    /// Writes stop going to the old owners although other nodes may still read from them.
    SkipAcknowledgement,
    /// A node acts on a level before persisting it.
    ForgetLevels,
    /// An old owner is accepted as a source before it has learned of the new ring.
    UnlearnedSource,
}

/// The part of a node that survives a crash.
#[derive(Clone, Debug)]
struct Disk {
    facts: FactBase,
    transition: Option<Transition>,
    store: BTreeSet<u32>,
    confirmed: bool,
}

#[derive(Clone, Debug)]
struct Host {
    boot: u64,
    sequence: u64,
    disk: Disk,
    facts: FactBase,
    buffer: BTreeSet<u32>,
    inbound: Inbound,
    /// Whether the node may serve reads as an old owner (safety rule 19, lost data).
    is_readable: bool,
    /// The owners that the node has pulled from since losing its store.
    refilled_from: BTreeSet<u64>,
}

impl Host {
    /// The persisted transition, which holds the levels that this node acts on.
    fn transition(&self) -> Option<&Transition> {
        self.disk.transition.as_ref()
    }

    fn all_writes(&self) -> BTreeSet<u32> {
        self.disk.store.union(&self.buffer).copied().collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpKind {
    Write,
    Read,
}

#[derive(Clone, Debug)]
struct Op {
    kind: OpKind,
    coordinator: u64,
    /// Whether the request must wait for a newer ring.
    awaits_ring: bool,
    /// The lowest epoch at which the request may continue.
    epoch: Epoch,
    /// Incremented on each retry. Read responses from earlier attempts are ignored.
    attempt: u32,
    responses: BTreeMap<u64, BTreeSet<u32>>,
    required_writes: BTreeSet<u32>,
    done: bool,
}

#[derive(Clone, Debug)]
enum Message {
    Request { to: u64, op: u32, epoch: Epoch, attempt: u32 },
    Synced { host_id: u64, op: u32, boot: u64 },
    Refused { op: u32, epoch: Epoch },
    Response { from: u64, op: u32, attempt: u32, writes: BTreeSet<u32>, boot: u64 },
}

pub(super) struct Model {
    random: Random,
    bug: Bug,
    from: Arc<Ring>,
    to: Arc<Ring>,
    quorum: (usize, usize),
    hosts: Vec<Host>,
    ops: BTreeMap<u32, Op>,
    messages: Vec<Message>,
    acked: BTreeSet<u32>,
    has_lost_store: bool,
    pub(super) stale_read: Option<u32>,
    pub(super) reads: u32,
}

impl Model {
    pub(super) fn new(seed: u64, bug: Bug) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        let mut random = Random::from_seed(bytes);
        let size = if random.below(4) == 0 { 1 } else { 3 };
        let old = sample_nodes(&mut random, size);
        let new = sample_nodes(&mut random, 3);
        let quorum = [(2, 2), (2, 2), (3, 1), (1, 3)][random.below(4) as usize];
        let (from, to) = (ring(1, &old), ring(2, &new));
        let facts = FactBase::new(Facts { ring: Some(Arc::clone(&from)), ..Facts::default() });
        let store = BTreeSet::new();
        let host = Host {
            boot: 1,
            sequence: 0,
            disk: Disk { facts: facts.clone(), transition: None, store, confirmed: false },
            facts,
            buffer: BTreeSet::new(),
            inbound: Inbound::default(),
            is_readable: true,
            refilled_from: BTreeSet::new(),
        };
        Self {
            random,
            bug,
            from,
            to,
            quorum,
            hosts: vec![host; NODES as usize],
            ops: BTreeMap::new(),
            messages: Vec::new(),
            acked: BTreeSet::new(),
            has_lost_store: false,
            stale_read: None,
            reads: 0,
        }
    }

    fn host(&mut self, host_id: u64) -> &mut Host {
        &mut self.hosts[host_id as usize]
    }

    fn random_host(&mut self) -> u64 {
        u64::from(self.random.below(NODES as u32))
    }

    pub(super) fn run(&mut self) {
        let weights: Vec<u32> = (0..6).map(|_| [1, 3, 9][self.random.below(3) as usize]).collect();
        let steps = 100 + self.random.below(500);
        for step in 0..steps {
            if step == 10 {
                let host_id = self.random_host();
                self.learn_new_ring(host_id);
            }
            let total_weight =
                weights[0] + weights[1] + 5 * weights[2] + weights[3] + weights[4] + 1;
            let roll = self.random.below(total_weight);
            let bounds = [weights[0], weights[1], 5 * weights[2], weights[3], weights[4], 1];
            let mut cumulative = 0;
            let event = bounds.iter().position(|weight| {
                cumulative += weight;
                roll < cumulative
            });
            match event {
                Some(0) => self.start_op(OpKind::Write),
                Some(1) => self.start_op(OpKind::Read),
                Some(2) => self.deliver(),
                Some(3) => self.gossip(),
                Some(4) => self.pull(),
                _ => self.fault(),
            }
        }
    }

    pub(super) fn highest_level(&self) -> Option<MoveLevel> {
        self.hosts.iter().filter_map(|host| host.transition()?.level(PARTITION)).max()
    }

    fn learn_new_ring(&mut self, host_id: u64) {
        let facts = Facts { ring: Some(Arc::clone(&self.to)), ..Facts::default() };
        // There is only one cluster, so nothing is refused.
        let _ = self.host(host_id).facts.merge(ClusterId::new(7), &facts);
        self.save(host_id);
    }

    /// Persists the facts and the level derived from them, then reports that level.
    fn save(&mut self, host_id: u64) {
        let (bug, to) = (self.bug, Arc::clone(&self.to));
        let from = Arc::clone(&self.from);
        let host = self.host(host_id);
        if host.facts.ring().is_none_or(|ring| ring.version != to.version) {
            host.disk.facts = host.facts.clone();
            return;
        }
        let new_transition = || Transition::new(from, to);
        let mut transition = host.disk.transition.clone().or_else(new_transition);
        if let Some(transition) = &mut transition {
            let nodes = host.facts.facts().nodes.iter();
            let progress = nodes.map(|(node, fact)| (*node, &fact.progress)).collect();
            transition.raise_levels(&MoveReports { progress, dead: &no_nodes() });
            if bug == Bug::SkipAcknowledgement
                && transition.level(PARTITION) == Some(MoveLevel::ReadNew)
            {
                transition.settle();
            }
        }
        host.disk.transition = transition;
        host.disk.facts = host.facts.clone();
        self.publish_progress(host_id);
        let waiting = self
            .ops
            .iter()
            .filter(|(_, op)| op.coordinator == host_id && op.awaits_ring && !op.done);
        for op in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.send_op(op);
        }
    }

    fn publish_progress(&mut self, host_id: u64) {
        let host = self.host(host_id);
        let Some(transition) = &host.disk.transition else { return };
        let progress = MoveReport {
            ring: transition.to().version,
            confirmed: if host.disk.confirmed {
                BTreeSet::from([PARTITION])
            } else {
                BTreeSet::new()
            },
            reads_new: transition.reads_new(),
            ..MoveReport::default()
        };
        if host.facts.facts().nodes.get(&node(host_id)).map(|f| &f.progress) == Some(&progress) {
            return;
        }
        host.sequence += 1;
        let version = FactVersion { boot: BootNumber(host.boot), sequence: host.sequence };
        let fact = NodeFact {
            format: DataFormat::FIRST,
            shards: 0,
            version,
            nonce: BootNonce(host.boot),
            name: String::new(),
            zone: String::new(),
            addresses: Addresses::default(),
            ring: transition.to().version,
            conversion: crate::lifecycle::ConversionFact::default(),
            votes: 0,
            progress,
            region: None,
        };
        if host.facts.merge_node(node(host_id), &fact) {
            self.save(host_id);
        }
    }

    fn gossip(&mut self) {
        let (from, to) = (self.random_host(), self.random_host());
        let facts = self.hosts[from as usize].facts.facts().clone();
        let _ = self.host(to).facts.merge(ClusterId::new(7), &facts);
        self.save(to);
    }

    /// Pulls data from an old owner, to fill a new owner or to refill an old owner that lost its store.
    fn pull(&mut self) {
        let (host_id, source) = (self.random_host(), self.random_host());
        self.refill(host_id, source);
        let (new, old) = (&self.to.table[0], &self.from.table[0]);
        let host_id = new[self.random.below(new.len() as u32) as usize].get();
        let source = old[self.random.below(old.len() as u32) as usize].get();
        let pull_from_one = self.bug == Bug::PullFromOne;
        let w = self.write_quorum(&self.from.clone()) as u8;
        let learned = self.hosts[source as usize].transition().is_some();
        let responds = learned || self.bug == Bug::UnlearnedSource;
        let is_readable = self.hosts[source as usize].is_readable;
        let writes = self.hosts[source as usize].all_writes();
        let host = self.host(host_id);
        let Some(transition) = host.disk.transition.clone() else { return };
        if host.disk.confirmed
            || transition.level(PARTITION) != Some(MoveLevel::Both)
            || !is_readable
            || !responds
        {
            return;
        }
        host.disk.store.extend(writes);
        host.inbound.add_source(PARTITION, node(source));
        if pull_from_one || host.inbound.has_enough_sources(&transition, PARTITION, w, &no_nodes())
        {
            host.disk.confirmed = true;
            self.publish_progress(host_id);
        }
    }

    /// Refills a lost store (safety rule 19). Applies to old owners, and to new owners once it is too late to
    /// confirm by pulling from the old ones.
    fn refill(&mut self, host_id: u64, source: u64) {
        let (me, other) = (&self.hosts[host_id as usize], &self.hosts[source as usize]);
        let reads_have_moved = me.transition().and_then(|transition| transition.level(PARTITION))
            >= Some(MoveLevel::ReadNew);
        let is_new = self.to.owns(node(host_id), PARTITION);
        let from_new = reads_have_moved && is_new && !me.disk.confirmed;
        let from_old =
            !me.is_readable && !reads_have_moved && self.from.owns(node(host_id), PARTITION);
        let ring = Arc::clone(if from_new { &self.to } else { &self.from });
        let is_source_readable = if from_new { other.disk.confirmed } else { other.is_readable };
        if host_id == source
            || !(from_new || from_old)
            || !is_source_readable
            || !ring.owns(node(source), PARTITION)
        {
            return;
        }
        let writes = other.all_writes();
        let needed =
            (ring.table[0].len() - 1).min(ring.table[0].len() + 1 - self.write_quorum(&ring));
        let host = self.host(host_id);
        host.disk.store.extend(writes);
        host.refilled_from.insert(source);
        if host.refilled_from.len() >= needed {
            host.refilled_from.clear();
            if from_new {
                host.disk.confirmed = true;
            } else {
                host.is_readable = true;
            }
            self.publish_progress(host_id);
        }
    }

    fn write_quorum(&self, ring: &Ring) -> usize {
        self.quorum.0.min(ring.table[0].len())
    }

    fn read_quorum(&self, ring: &Ring) -> usize {
        self.quorum.1.min(ring.table[0].len())
    }

    fn fault(&mut self) {
        let host_id = self.random_host();
        if self.random.below(3) > 0 {
            return self.crash(host_id);
        }
        // With W=1, a lost store may have had the only copy of a write, whatever the rules.
        if !self.has_lost_store && self.write_quorum(&self.from.clone()) > 1 {
            self.has_lost_store = true;
            self.crash(host_id);
            // Writes that the node acknowledged must finish before it serves reads again (safety rule 19).
            for op in self.ops.values_mut().filter(|op| op.kind == OpKind::Write) {
                op.done |= op.responses.contains_key(&host_id);
            }
            let host = self.host(host_id);
            host.disk.store.clear();
            host.disk.confirmed = false;
            host.inbound = Inbound::default();
            host.is_readable = false;
            host.refilled_from.clear();
            self.publish_progress(host_id);
        }
    }

    fn crash(&mut self, host_id: u64) {
        let forget = self.bug == Bug::ForgetLevels;
        self.ops.values_mut().filter(|op| op.coordinator == host_id).for_each(|op| op.done = true);
        let host = self.host(host_id);
        host.boot += 1;
        host.buffer.clear();
        host.refilled_from.clear();
        host.facts = host.disk.facts.clone();
        if forget {
            host.facts = FactBase::new(Facts::default());
            host.disk.transition = None;
        }
        self.publish_progress(host_id);
    }
}

/// Picks `size` distinct nodes at random.
fn sample_nodes(random: &mut Random, size: usize) -> Vec<u64> {
    let mut remaining: Vec<u64> = (0..NODES).collect();
    (0..size).map(|_| remaining.remove(random.below(remaining.len() as u32) as usize)).collect()
}

mod requests;
