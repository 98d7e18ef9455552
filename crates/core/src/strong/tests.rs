//! Tests one key under a random schedule: messages are lost, duplicated and delayed, nodes crash and lose
//! unsynced data, and clients retry writes that got no response.
//!
//! Clients append their number to the value, so a value lists all earlier writes. Results must be prefixes of
//! one another, in real-time order. No number may appear twice, and no refused number may appear at all.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::*;
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::WriteId;
use crate::random::Random;
use crate::time::{Deadline, Instant, Now, WallTime};

const KEY: &[u8] = b"key";
const NODES: u64 = 5;

/// Bugs that can be injected. The checks must detect each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// Owners acknowledge before the state is on disk.
    AckUnsynced,
    /// Reads see unsynced data.
    ReadUnsynced,
    /// A crash forgets promises.
    NoCeiling,
    /// Two attempts may have the same ballot.
    SameDraw,
    /// A retried write looks like a new one.
    ForgetWrites,
}

struct Node {
    is_up: bool,
    acceptor: Acceptor,
    ceiling: u64,
    held: LocalState,
    /// The requests to acknowledge once the newest state is on disk.
    pending_acks: Vec<(NodeId, u64)>,
    proposer: Proposer,
    /// The boot count. Responses to an earlier boot are dropped.
    boot: u64,
    skew: u64,
}

enum Message {
    Request(u64, PaxosRequest),
    Response(u64, PaxosResponse),
}

struct Client {
    node: NodeId,
    started_at: u64,
    write: Option<Write>,
    /// Whether an earlier request for the same write got no response.
    is_retry: bool,
}

/// The result that a client received, with the start and end time of its request.
struct OpResult {
    started_at: u64,
    ended_at: u64,
    value: Vec<u8>,
    version: u64,
}

struct World {
    random: Random,
    bug: Bug,
    now: u64,
    nodes: BTreeMap<NodeId, Node>,
    owners: NodeSet,
    in_flight: Vec<(NodeId, NodeId, Message)>,
    loss_percent: u32,
    clients: BTreeMap<u64, Client>,
    requests: u64,
    writes: u8,
    history: Vec<OpResult>,
    refused: BTreeSet<u8>,
    first_delete_at: u64,
}

impl World {
    fn new(seed: u64, bug: Bug) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let mut random = Random::from_seed(bytes);
        let owners: NodeSet = (1..=[3, 3, 5][random.below(3) as usize]).map(NodeId::new).collect();
        let node = |id: NodeId, random: &mut Random| Node {
            is_up: true,
            acceptor: Acceptor::default(),
            ceiling: 0,
            held: LocalState::default(),
            pending_acks: Vec::new(),
            proposer: Proposer::new(id, vec![owners.clone()], 0),
            boot: 0,
            skew: u64::from(random.below(300)),
        };
        let nodes =
            (1..=NODES).map(|id| (NodeId::new(id), node(NodeId::new(id), &mut random))).collect();
        let loss_percent = [0, 5, 20][random.below(3) as usize];
        Self {
            random,
            bug,
            now: 1_000_000,
            nodes,
            owners,
            in_flight: Vec::new(),
            loss_percent,
            clients: BTreeMap::new(),
            requests: 0,
            writes: 0,
            history: Vec::new(),
            refused: BTreeSet::new(),
            first_delete_at: u64::MAX,
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.below(100) < percent
    }

    fn draw(&mut self) -> u64 {
        if self.bug == Bug::SameDraw { 1 } else { self.random.bits() }
    }

    fn random_live_node(&mut self) -> NodeId {
        let live_nodes: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id).collect();
        // Prefer the first nodes, so that one proposer often writes several times in a row.
        let candidates = if self.chance(60) { live_nodes.len().min(2) } else { live_nodes.len() };
        live_nodes[self.random.below(candidates as u32) as usize]
    }

    /// Steps a node's proposer.
    fn propose(&mut self, id: NodeId, action: impl FnOnce(&mut Proposer, u64, Now, &mut Step)) {
        let (draw, now) = (self.draw(), self.now);
        let node = self.node(id);
        let mut step = Step::default();
        let wall = WallTime::from_millis(now + node.skew);
        let now = Now { instant: Instant::from_micros(now * 1000), wall };
        action(&mut node.proposer, draw, now, &mut step);
        let boot = node.boot << 32;
        for Outgoing { id: rpc_id, to, request } in step.outgoing {
            let rpc_id = rpc_id | boot;
            let messages =
                to.iter().copied().map(|to| (id, to, Message::Request(rpc_id, request.clone())));
            self.in_flight.extend(messages);
        }
        for (request, outcome) in step.outcomes {
            self.finish(request, outcome);
        }
    }

    fn start_client(&mut self) {
        if self.clients.len() >= 4 || self.writes > 200 {
            return;
        }
        let write = (self.random.below(3) > 0).then(|| {
            self.writes += 1;
            let condition = match self.random.below(4) {
                0 => Condition::version(self.history.last().map_or(0, |result| result.version)),
                _ => Condition::None,
            };
            let change = match self.random.below(12) {
                0 => {
                    self.first_delete_at = self.first_delete_at.min(self.now);
                    Change::Delete
                }
                _ => Change::Append(Bytes::copy_from_slice(&[self.writes])),
            };
            Write {
                id: WriteId(self.writes.into()),
                has_client_id: self.writes.is_multiple_of(2),
                keeps_expiry: false,
                requested_at: WallTime::from_millis(self.now),
                may_be_applied: false,
                condition,
                fence: None,
                change,
            }
        });
        self.submit(write, self.now, false);
    }

    fn submit(&mut self, write: Option<Write>, started_at: u64, is_retry: bool) {
        self.requests += 1;
        let (id, node) = (self.requests, self.random_live_node());
        let work = write.clone().map_or(Work::Read, Work::Write);
        self.clients.insert(id, Client { node, started_at, write, is_retry });
        let request = Request { id, deadline: no_deadline(), work };
        self.propose(node, |proposer, draw, now, step| proposer.request(request, draw, now, step));
    }

    fn finish(&mut self, request: u64, outcome: Outcome) {
        let Some(client) = self.clients.remove(&request) else { return };
        let number = client.write.as_ref().map(|write| write.id.0 as u8);
        let state = match outcome {
            Outcome::Done(state) => state,
            Outcome::Refused(_, state) => {
                self.refused.extend(number);
                state
            }
            Outcome::Unavailable if !client.is_retry => return self.refused.extend(number),
            Outcome::AlreadyApplied(_)
            | Outcome::Unavailable
            | Outcome::Indeterminate
            | Outcome::ClocksDisagree
            | Outcome::Forgotten => return,
        };
        let value = state.value().map(|value| value.bytes.to_vec()).unwrap_or_default();
        let (started_at, ended_at, version) = (client.started_at, self.now, state.version);
        self.history.push(OpResult { started_at, ended_at, value, version });
    }

    /// Times out a client's request. The client may retry on another node.
    fn time_out(&mut self, request: u64) {
        let Some(Client { node, started_at, write, .. }) = self.clients.get(&request) else {
            return;
        };
        let (node, started_at, write) = (*node, *started_at, write.clone());
        let retry = write.filter(|_| self.chance(60));
        if retry.is_some() {
            self.clients.remove(&request);
        }
        self.propose(node, |proposer, _, _, step| proposer.cancel(request, step));
        if let Some(mut write) = retry {
            if self.bug == Bug::ForgetWrites {
                write.id = WriteId(self.random.bits().into());
            }
            write.may_be_applied = true;
            self.submit(Some(write), started_at, true);
        }
    }

    fn deliver(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let index = self.random.below(self.in_flight.len() as u32) as usize;
        let (from, to, message) = self.in_flight.swap_remove(index);
        if self.chance(self.loss_percent) {
            return;
        }
        if self.chance(3) {
            let copy = match &message {
                Message::Request(rpc_id, request) => Message::Request(*rpc_id, request.clone()),
                Message::Response(rpc_id, response) => Message::Response(*rpc_id, response.clone()),
            };
            self.in_flight.push((from, to, copy));
        }
        if !self.nodes[&to].is_up {
            return;
        }
        match message {
            Message::Request(rpc_id, request) => self.on_request(from, to, rpc_id, &request),
            Message::Response(rpc_id, response) if rpc_id >> 32 == self.nodes[&to].boot => {
                let rpc_id = rpc_id & u64::from(u32::MAX);
                self.propose(to, |proposer, draw, now, step| {
                    proposer.on_response(from, rpc_id, response, draw, now, step);
                });
            }
            Message::Response(..) => {}
        }
    }

    fn on_request(&mut self, from: NodeId, to: NodeId, rpc_id: u64, request: &PaxosRequest) {
        let bug = self.bug;
        let node = self.node(to);
        let mut held = node.held.clone();
        if bug == Bug::ReadUnsynced {
            held.durable = held.newest.clone();
        }
        let key = Bytes::from_static(KEY);
        let verdict = match node.acceptor.on_request(&key, request, &held, 0) {
            AcceptorAction::RaiseCeiling(ceiling) => {
                node.ceiling = ceiling;
                node.acceptor.raise_ceiling(ceiling);
                node.acceptor.on_request(&key, request, &held, 0)
            }
            verdict => verdict,
        };
        let response = match verdict {
            AcceptorAction::Respond(response) => response,
            AcceptorAction::Ignore => return,
            AcceptorAction::Write(state) => {
                node.held.newest = state;
                if matches!(request, PaxosRequest::Copy(_)) {
                    return;
                }
                node.pending_acks.push((from, rpc_id));
                if bug != Bug::AckUnsynced {
                    return;
                }
                node.pending_acks.clear();
                PaxosResponse::Accepted
            }
            AcceptorAction::AwaitSync => return node.pending_acks.push((from, rpc_id)),
            AcceptorAction::RaiseCeiling(_) => panic!("the ceiling was just raised"),
        };
        self.in_flight.push((to, from, Message::Response(rpc_id, response)));
    }

    fn sync(&mut self, id: NodeId) {
        let node = self.node(id);
        node.held.durable = node.held.newest.clone();
        for (to, rpc_id) in std::mem::take(&mut node.pending_acks) {
            self.in_flight.push((id, to, Message::Response(rpc_id, PaxosResponse::Accepted)));
        }
    }

    fn crash(&mut self, id: NodeId) {
        let (owners, bug) = (vec![self.owners.clone()], self.bug);
        let node = self.node(id);
        node.held.newest = node.held.durable.clone();
        node.pending_acks.clear();
        node.proposer = Proposer::new(id, owners, 0);
        node.boot += 1;
        let ceiling = if bug == Bug::NoCeiling { 0 } else { node.ceiling };
        node.acceptor = Acceptor::from_ceiling(ceiling);
        node.is_up = !node.is_up;
        let local_clients = self.clients.iter().filter(|(_, client)| client.node == id);
        let lost: Vec<u64> = local_clients.map(|(number, _)| *number).collect();
        for number in lost {
            let Some(client) = self.clients.remove(&number) else { continue };
            if let Some(mut write) = client.write.filter(|_| self.nodes.values().any(|n| n.is_up)) {
                write.may_be_applied = true;
                self.submit(Some(write), client.started_at, true);
            }
        }
    }

    fn run(mut self) -> Result<usize, String> {
        for _ in 0..600 {
            self.now += u64::from(self.random.below(20));
            let id = NodeId::new(1 + u64::from(self.random.below(NODES as u32)));
            match self.random.below(100) {
                0..12 => self.start_client(),
                12..82 => (0..4).for_each(|_| self.deliver()),
                82..92 => self.sync(id),
                92..96 if self.nodes[&id].is_up => {
                    self.propose(id, Proposer::on_timer);
                }
                96..98 => {
                    if let Some(request) = self.clients.keys().next().copied() {
                        self.time_out(request);
                    }
                }
                98.. => {
                    let down = self.nodes.values().filter(|node| !node.is_up).count();
                    if down < 2 || !self.nodes[&id].is_up {
                        self.crash(id);
                    }
                }
                _ => {}
            }
        }
        self.heal()?;
        self.check()
    }

    /// Ends all faults and checks that a read succeeds soon.
    fn heal(&mut self) -> Result<(), String> {
        self.loss_percent = 0;
        for id in (1..=NODES).map(NodeId::new) {
            if !self.nodes[&id].is_up {
                self.crash(id);
            }
        }
        self.now += 1;
        self.submit(None, self.now, false);
        let last = self.requests;
        for round in 0..10_000 {
            if !self.clients.contains_key(&last) {
                return Ok(());
            }
            self.deliver();
            self.now += 2;
            let id = NodeId::new(1 + round % NODES);
            self.sync(id);
            if round % 200 == 199 {
                let id = self.clients[&last].node;
                self.propose(id, Proposer::on_timer);
            }
        }
        Err("the final read never completed".to_owned())
    }

    fn check(&self) -> Result<usize, String> {
        let mut by_version: Vec<&OpResult> = self.history.iter().collect();
        by_version.sort_by_key(|result| (result.version, result.value.len()));
        for pair in by_version.windows(2) {
            let [first, second] = pair else { continue };
            if first.version == second.version && first.value != second.value {
                return Err(format!("version {} has two values", first.version));
            }
            let may_be_deleted = self.first_delete_at <= second.ended_at
                && !second.value.iter().any(|number| first.value.contains(number));
            if !second.value.starts_with(&first.value) && !may_be_deleted {
                return Err(format!("{:?} does not extend {:?}", second.value, first.value));
            }
        }
        for result in &self.history {
            let numbers: BTreeSet<u8> = result.value.iter().copied().collect();
            if numbers.len() < result.value.len() {
                return Err(format!("applied twice: {:?}", result.value));
            }
            if let Some(number) = numbers.intersection(&self.refused).next() {
                return Err(format!("{number} was refused but written"));
            }
        }
        for earlier in &self.history {
            for later in self.history.iter().filter(|later| later.started_at > earlier.ended_at) {
                if later.version < earlier.version {
                    return Err(format!("{} after {}", later.version, earlier.version));
                }
            }
        }
        Ok(self.history.len())
    }
}

#[test]
fn results_are_totally_ordered_under_faults() {
    let mut completed = 0;
    let seeds = std::env::var("SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(3000);
    for seed in 0..seeds {
        completed += World::new(seed, Bug::None)
            .run()
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(completed > 15_000, "only {completed} results");
}

#[test]
fn detects_each_injected_bug() {
    for bug in
        [Bug::AckUnsynced, Bug::ReadUnsynced, Bug::NoCeiling, Bug::SameDraw, Bug::ForgetWrites]
    {
        let failing_seed = (0..20_000).find(|&seed| World::new(seed, bug).run().is_err());
        assert!(failing_seed.is_some(), "{bug:?} was not detected");
    }
}

/// Another proposer may have used more versions than rounds, because deleting an expired value also takes a
/// version.
#[test]
fn new_version_exceeds_replaced_version() {
    let me = NodeId::new(1);
    let now = Now { instant: Instant::from_micros(1), wall: WallTime::from_millis(1000) };
    let mut proposer = Proposer::new(me, vec![NodeSet::from_iter([me])], 0);
    let write = Write {
        id: WriteId(1 << 64),
        has_client_id: false,
        keeps_expiry: false,
        requested_at: now.wall,
        may_be_applied: false,
        condition: Condition::None,
        fence: None,
        change: Change::Append("x".into()),
    };
    let mut step = Step::default();
    proposer.request(
        Request { id: 1, deadline: no_deadline(), work: Work::Write(write) },
        7,
        now,
        &mut step,
    );
    let ballot = Ballot { round: 1, draw: 0 };
    let state = StrongState { ballot, version: 50, ..StrongState::default() };
    let rpc_id = step.outgoing.pop().expect("a prepare is sent").id;
    let response = PaxosResponse::State { state, is_durable: true };
    proposer.on_response(me, rpc_id, response, 7, now, &mut step);
    let next = step.outgoing.pop().expect("a second request is sent").request;
    assert!(matches!(next, PaxosRequest::Prepare(ballot) if ballot.round > 50), "{next:?}");
}

mod legacy;

fn no_deadline() -> Deadline {
    Deadline::after(Instant::from_micros(u64::MAX), Deadline::MAX_TIMEOUT)
}
