//! The membership of a node as one state machine: it takes events with the current time, and returns effects.
//!
//! The paper, 4.8 and 4.9. This file only passes events on. Each concern has a module of its own:
//!
//! | module | concern |
//! | --- | --- |
//! | `join` | founding a cluster, finding one by its seeds (rule 14) |
//! | `planning` | which changes a commit includes, and whether it would lose data |
//! | `peers` | heartbeats, handshakes, which peers are considered down |
//! | `spread` | gossip rounds, and pushes that must arrive now |
//! | `disk` | what must be durable before something else happens |
//! | `identity` | what this node says about itself, and the safeguards against copied identities (rule 19) |
//! | `time` | the cluster's time (rule 7) |
//! | `view` | the view for shards and APIs |
//! | `moving` | the change in progress: levels of partitions that move (rule 17) |
//! | `vote`, `commit` | choosing the next ring by majority (rule 15) |
//! | `lifecycle` | dropping buckets, and making Redis databases strong (rules 27 and 28) |
//! | `recover` | continuing without a majority that is lost for good |
//! | `admin`, `access`, `status` | operators' requests |
//!
//! The invariant: nothing is sent, published or relied upon before it is durable, if forgetting it in a crash
//! could do harm. This applies to votes, the cluster's id, the ring in use and the levels of moves.

mod access;
mod admin;
mod commit;
mod disk;
mod identity;
mod join;
mod lifecycle;
mod moving;
mod peers;
mod planning;
mod recover;
mod spread;
mod status;
mod time;
mod versions;
mod view;
mod vote;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminId, AdminReply};
use crate::membership::clocks::Clocks;
use crate::membership::effect::{MembershipEffect, MembershipInput};
use crate::membership::facts::{Addresses, Facts, FactsDigest};
use crate::membership::gossip::FactBase;
use crate::membership::register::{Acceptor, Votes};
use crate::random::Random;
use crate::ring::{Member, Ring, Weight};
use crate::time::{Instant, Now};
use crate::token::PartitionCount;

/// More buckets than these travel in a message of their own. It may be too large for the link, and users and rings must
/// arrive all the same.
const MAX_BUCKETS_BESIDE_FACTS: usize = 1000;

#[derive(Clone, Debug)]
pub struct MembershipConfig {
    pub me: NodeId,
    /// The number of this start, saved by the shell before it creates the machine.
    pub boot: BootNumber,
    /// A random number that identifies this start.
    pub nonce: BootNonce,
    pub name: String,
    pub zone: String,
    pub weight: Weight,
    pub addresses: Addresses,
    /// Peer addresses of nodes to join, as `host:port`. A node that knows a cluster doesn't need any.
    pub seeds: Vec<String>,
    /// The cluster to found if neither this node nor its seeds know one.
    pub found: Option<FoundCluster>,
    /// How often this node sends heartbeats.
    pub heartbeat_interval: Duration,
    /// A peer whose phi is higher is considered down.
    pub phi_threshold: f64,
    /// The number of shards of this node.
    pub shards: u8,
}

impl MembershipConfig {
    pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
    /// The default threshold of phi. `docs/internals/simulation-results.md` shows what it means in practice.
    pub const PHI_THRESHOLD: f64 = 8.0;

    fn member(&self) -> Member {
        Member { name: self.name.clone(), zone: self.zone.clone(), weight: self.weight }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundCluster {
    /// A new random id, drawn by the shell.
    pub cluster: ClusterId,
    /// The number of partitions (Q in the paper), which never changes.
    pub partitions: PartitionCount,
    /// How many replicas each partition gets if there are enough nodes.
    pub replicas: u8,
    /// See [`Ring::strong_databases`].
    pub strong_databases: bool,
}

/// The contents of `identity/` when the node started. Empty for a new data directory.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    pub cluster: Option<ClusterId>,
    pub facts: Facts,
    pub votes: Votes,
}

#[derive(Debug)]
pub struct Membership {
    config: MembershipConfig,
    random: Random,
    cluster: Option<ClusterId>,
    facts: FactBase,
    acceptor: Acceptor,
    disk: disk::Disk,
    peers: peers::Peers,
    own: identity::OwnFact,
    seeking: Option<join::Seeking>,
    pushes: spread::Pushes,
    moving: moving::Moving,
    attempt: Option<commit::Attempt>,
    conversions: lifecycle::Conversions,
    /// The node's standing that was reported last.
    join_state: Option<join::JoinState>,
    /// Since when the member with this node's name has seemed to be down.
    namesake_down_since: Option<Instant>,
    /// What this node has asked its cluster for since it started.
    asked: Option<join::JoinState>,
    shown: view::Shown,
    /// Messages of this node to itself: it votes and confirms like every other member.
    loopback: VecDeque<MembershipMessage>,
    timer: Option<Instant>,
    stopped: bool,
    clocks: Clocks,
    /// Whether the system's clock was last reported to be wrong.
    is_clock_wrong: bool,
    /// The time of the present step, by the cluster's clock and by the system's.
    now: Now,
    system_now: Now,
    /// The effects of the present step.
    out: Vec<MembershipEffect>,
}

impl Membership {
    /// A machine that has not been started.
    pub fn new(config: MembershipConfig, restored: Restored, random: Random) -> Self {
        let facts = FactBase::new(restored.facts);
        let moving = moving::Moving::restored(facts.facts(), config.me);
        let known = restored.cluster.is_some();
        Self {
            cluster: restored.cluster,
            disk: disk::Disk::new(known, facts.facts(), moving.transition.clone(), &restored.votes),
            moving,
            acceptor: Acceptor::new(restored.votes),
            facts,
            peers: peers::Peers::new(&config),
            own: identity::OwnFact::default(),
            seeking: None,
            pushes: spread::Pushes::default(),
            attempt: None,
            conversions: lifecycle::Conversions::default(),
            join_state: None,
            namesake_down_since: None,
            asked: None,
            shown: view::Shown::default(),
            loopback: VecDeque::new(),
            timer: None,
            stopped: false,
            clocks: Clocks::default(),
            is_clock_wrong: false,
            now: Now::default(),
            system_now: Now::default(),
            out: Vec::new(),
            config,
            random,
        }
    }

    /// Publishes what was restored, then founds a cluster or looks for one.
    pub fn start(&mut self, now: Now, out: &mut Vec<MembershipEffect>) {
        self.set_time(now);
        if self.check_restored() {
            self.peers.next_beat = now.instant;
            self.begin();
            self.finish();
        }
        out.append(&mut self.out);
    }

    /// Handles one event.
    pub fn step(&mut self, now: Now, input: MembershipInput, out: &mut Vec<MembershipEffect>) {
        if self.stopped {
            return;
        }
        self.set_time(now);
        self.take(input);
        self.finish();
        out.append(&mut self.out);
    }

    fn take(&mut self, input: MembershipInput) {
        match input {
            MembershipInput::Admin { id, request, deadline } => {
                self.administer(id, request, deadline);
            }
            MembershipInput::Peer { from, message } => self.receive(from, message),
            MembershipInput::Introduced(introduction) => self.introduced(introduction),
            MembershipInput::SeedReached { seed, introduction } => {
                self.seed_reached(&seed, introduction);
            }
            MembershipInput::LinkDown(node) | MembershipInput::Suspect(node) => {
                self.peers.suspect(node);
            }
            MembershipInput::NewerRing { at, version } => self.ask_for_ring(at, version),
            MembershipInput::BucketsCreated(buckets) => self.add_buckets(buckets),
            MembershipInput::ShardInspected { shard, conversion, is_empty } => {
                self.shard_inspected(shard, conversion, is_empty);
            }
            MembershipInput::Expelled => self.expelled(),
            MembershipInput::ShardMoved { shard, progress } => self.shard_moved(shard, progress),
            MembershipInput::Saved(id) => self.saved(id),
            MembershipInput::Tick => self.timer = None,
        }
    }

    /// Handles a peer's message. It is ignored if this node doesn't belong to a cluster yet, or the peer
    /// belongs to another one.
    fn receive(&mut self, from: NodeId, message: MembershipMessage) {
        if from == self.config.me || !self.disk.knows_cluster || self.peers.foreign.contains(&from)
        {
            return;
        }
        self.peers.message(self.now.instant, from);
        self.deliver(from, message);
    }

    fn deliver(&mut self, from: NodeId, message: MembershipMessage) {
        match message {
            MembershipMessage::Heartbeat { sequence, heard, wants_answer, supports, clock } => {
                if clock.is_some_and(|sample| self.clocks.take(self.now.instant, from, sample)) {
                    self.compare_clocks();
                }
                self.take_version(from, supports);
                self.take_heartbeat(from, (sequence, heard, wants_answer));
            }
            MembershipMessage::Probe { fingerprint } => self.answer_probe(from, fingerprint),
            MembershipMessage::Digest(digest) => self.answer_digest(from, &digest),
            MembershipMessage::Delta { facts, wants } => self.take_delta(from, &facts, wants),
            MembershipMessage::Push { number, facts } => {
                self.take_push(from, number, &facts);
            }
            MembershipMessage::Pushed { number } => self.pushes.pushed(from, number),
            MembershipMessage::Register { base, message } => {
                self.on_register_message(from, base, message);
            }
        }
    }

    /// Ends every step: does what is due, and saves and publishes what has changed.
    fn finish(&mut self) {
        self.ask_to_join();
        self.due();
        self.follow_ring();
        while let Some(message) = self.loopback.pop_front() {
            self.deliver(self.config.me, message);
            self.follow_ring();
        }
        if self.stopped {
            return;
        }
        self.finish_pushes();
        self.settle_change();
        self.continue_conversion();
        self.renew_own_fact();
        self.watch_peers();
        self.save_facts();
        self.show();
        self.set_timer();
    }

    fn due(&mut self) {
        if self.stopped {
            return;
        }
        self.seek();
        self.beat();
        self.continue_attempt();
    }

    fn set_timer(&mut self) {
        let seeking = self.seeking.as_ref().map(join::Seeking::due);
        let attempt = self.attempt.as_ref().map(commit::Attempt::due);
        let others = [seeking, attempt, self.pushes.due(), self.conversions.due()];
        let due = others.into_iter().flatten().fold(self.peers.next_beat, Instant::min);
        if self.timer == Some(due) {
            return;
        }
        self.timer = Some(due);
        self.out.push(MembershipEffect::SetTimer(due));
    }

    /// Sends a message. Messages to this node itself go through the loopback queue.
    fn send(&mut self, to: NodeId, mut message: MembershipMessage) {
        if let MembershipMessage::Heartbeat { clock, .. } = &mut message {
            *clock = Some(self.clocks.sample_for(to, self.system_now));
        }
        if let MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } =
            &mut message
        {
            // No peer may hear of a conversion's end without its result, or of a result that a crash could take back.
            facts.strong_databases = self.disk.facts.lifecycles.strong_databases;
        }
        if to == self.config.me {
            self.loopback.push_back(message);
        } else {
            self.out.push(MembershipEffect::Send { to, message });
        }
    }

    /// Sends facts, and asks for those that the receiver's answer should bring up to date, if any.
    fn send_facts(&mut self, to: NodeId, mut facts: Facts, wants: Option<FactsDigest>) {
        if facts.buckets.len() > MAX_BUCKETS_BESIDE_FACTS {
            let buckets = Facts {
                buckets: std::mem::take(&mut facts.buckets),
                generations: facts.generations.clone(),
                ..Facts::default()
            };
            self.send_facts(to, std::mem::replace(&mut facts, buckets), None);
        }
        self.send(to, MembershipMessage::Delta { facts: Box::new(facts), wants });
    }

    /// Sends what is known about one node.
    fn send_fact_about(&mut self, node: NodeId, to: NodeId) {
        if let Some(fact) = self.facts.facts().nodes.get(&node).cloned() {
            self.send_facts(to, Facts { nodes: [(node, fact)].into(), ..Facts::default() }, None);
        }
    }

    /// Answers an operator's request.
    fn reply(&mut self, id: AdminId, reply: AdminReply) {
        self.out.push(MembershipEffect::Reply { id, reply });
    }

    fn ring_as_member(&self) -> Option<&Arc<Ring>> {
        self.facts.ring().filter(|ring| ring.members.contains_key(&self.config.me))
    }

    /// Where peers reach a node. Empty if that is unknown.
    fn address_of(&self, node: NodeId) -> String {
        let known = self.facts.facts().nodes.get(&node);
        known.map_or_else(String::new, |fact| fact.addresses.peer.clone())
    }

    /// The name of a node, or its id if the name is unknown.
    fn name_of(&self, node: NodeId) -> String {
        if let Some(member) = self.facts.ring().and_then(|ring| ring.members.get(&node)) {
            return member.name.clone();
        }
        self.facts.facts().nodes.get(&node).map_or_else(|| node.to_string(), |f| f.name.clone())
    }
}

#[cfg(test)]
mod tests;
