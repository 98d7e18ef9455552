//! One key under a random schedule: messages are lost, repeated and late, nodes crash with what was not on disk,
//! and clients repeat writes that nobody answered.
//!
//! Clients append their number to the value, so a value lists all writes before it. Answers must be prefixes of one
//! another, in the order of time; no number may come twice, and none that was refused.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::*;
use crate::collections::NodeSet;
use crate::identity::NodeId;
use crate::object::WriteId;
use crate::random::Random;
use crate::time::{Deadline, Instant, Now, WallTime};

const AT: &[u8] = b"key";
const NODES: u64 = 5;

/// Rules that a world can break. Each must be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// Owners acknowledge before the state is on disk.
    AckUnsynced,
    /// Reads see what is not on disk.
    ShowUnsynced,
    /// A crash forgets promises.
    NoCeiling,
    /// Two attempts may have the same ballot.
    SameDraw,
    /// A repeated write looks like a new one.
    ForgetWrites,
}

struct Node {
    is_up: bool,
    acceptor: Acceptor,
    ceiling: u64,
    held: Held,
    /// Whom to tell once the newest state is on disk.
    unsynced: Vec<(NodeId, u64)>,
    proposer: Proposer,
    /// How often the node has started. Answers to an earlier start are dropped.
    boot: u64,
    skew: u64,
}

enum Message {
    Question(u64, Question),
    Answer(u64, Answer),
}

struct Client {
    node: NodeId,
    began: u64,
    write: Option<Write>,
    /// Whether an earlier request for the same write has no answer.
    again: bool,
}

/// What a client was told: when it asked, when it knew, and what the value was.
struct Told {
    began: u64,
    ended: u64,
    value: Vec<u8>,
    version: u64,
}

struct World {
    random: Random,
    broken: Broken,
    now: u64,
    nodes: BTreeMap<NodeId, Node>,
    owners: NodeSet,
    flying: Vec<(NodeId, NodeId, Message)>,
    loss: u32,
    clients: BTreeMap<u64, Client>,
    requests: u64,
    writes: u8,
    told: Vec<Told>,
    refused: BTreeSet<u8>,
}

impl World {
    fn new(seed: u64, broken: Broken) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let mut random = Random::from_seed(bytes);
        let owners: NodeSet = (1..=[3, 3, 5][random.below(3) as usize]).map(NodeId::new).collect();
        let node = |id: NodeId, random: &mut Random| Node {
            is_up: true,
            acceptor: Acceptor::default(),
            ceiling: 0,
            held: Held::default(),
            unsynced: Vec::new(),
            proposer: Proposer::new(id, vec![owners.clone()], 0),
            boot: 0,
            skew: u64::from(random.below(300)),
        };
        let nodes =
            (1..=NODES).map(|id| (NodeId::new(id), node(NodeId::new(id), &mut random))).collect();
        let loss = [0, 5, 20][random.below(3) as usize];
        Self {
            random,
            broken,
            now: 1_000_000,
            nodes,
            owners,
            flying: Vec::new(),
            loss,
            clients: BTreeMap::new(),
            requests: 0,
            writes: 0,
            told: Vec::new(),
            refused: BTreeSet::new(),
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("it exists")
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.below(100) < percent
    }

    fn draw(&mut self) -> u64 {
        if self.broken == Broken::SameDraw { 1 } else { self.random.bits() }
    }

    fn any_up(&mut self) -> NodeId {
        let up: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id).collect();
        // Mostly the first ones, so that a proposer may write several times in a row.
        let among = if self.chance(60) { up.len().min(2) } else { up.len() };
        up[self.random.below(among as u32) as usize]
    }

    /// Steps a node's proposer.
    fn propose(&mut self, id: NodeId, act: impl FnOnce(&mut Proposer, u64, Now, &mut Step)) {
        let (draw, now) = (self.draw(), self.now);
        let node = self.node(id);
        let mut step = Step::default();
        let wall = WallTime::from_millis(now + node.skew);
        let now = Now { instant: Instant::from_micros(now * 1000), wall };
        act(&mut node.proposer, draw, now, &mut step);
        let boot = node.boot << 32;
        for Ask { number, to, question } in step.asks {
            let number = number | boot;
            let asked =
                to.iter().copied().map(|to| (id, to, Message::Question(number, question.clone())));
            self.flying.extend(asked);
        }
        for (request, outcome) in step.outcomes {
            self.end(request, outcome);
        }
    }

    fn begin(&mut self) {
        if self.clients.len() >= 4 || self.writes > 200 {
            return;
        }
        let write = (self.random.below(3) > 0).then(|| {
            self.writes += 1;
            let condition = match self.random.below(4) {
                0 => Condition::version(self.told.last().map_or(0, |told| told.version)),
                _ => Condition::None,
            };
            let change = match self.random.below(12) {
                0 => Change::Delete,
                _ => Change::Append(Bytes::copy_from_slice(&[self.writes])),
            };
            Write {
                id: WriteId(self.writes.into()),
                is_named: self.writes.is_multiple_of(2),
                asked: WallTime::from_millis(self.now),
                may_be_done: false,
                condition,
                fence: None,
                change,
            }
        });
        self.ask(write, self.now, false);
    }

    fn ask(&mut self, write: Option<Write>, began: u64, again: bool) {
        self.requests += 1;
        let (number, node) = (self.requests, self.any_up());
        let work = write.clone().map_or(Work::Read, Work::Write);
        self.clients.insert(number, Client { node, began, write, again });
        let request = Request { number, deadline: never(), work };
        self.propose(node, |proposer, draw, now, step| proposer.request(request, draw, now, step));
    }

    fn end(&mut self, request: u64, outcome: Outcome) {
        let Some(client) = self.clients.remove(&request) else { return };
        let number = client.write.as_ref().map(|write| write.id.0 as u8);
        let state = match outcome {
            Outcome::Done(state) => state,
            Outcome::Refused(_, state) => {
                self.refused.extend(number);
                state
            }
            Outcome::Unavailable if !client.again => return self.refused.extend(number),
            Outcome::DoneBefore(_)
            | Outcome::Unavailable
            | Outcome::Indeterminate
            | Outcome::ClocksDisagree
            | Outcome::Forgotten => return,
        };
        let value = state.value().map(|value| value.bytes.to_vec()).unwrap_or_default();
        let (began, ended, version) = (client.began, self.now, state.version);
        self.told.push(Told { began, ended, value, version });
    }

    /// A client gets no answer in time. It may ask again, elsewhere.
    fn lose_patience(&mut self, request: u64) {
        let Some(Client { node, began, write, .. }) = self.clients.get(&request) else { return };
        let (node, began, write) = (*node, *began, write.clone());
        let repeated = write.filter(|_| self.chance(60));
        if repeated.is_some() {
            self.clients.remove(&request);
        }
        self.propose(node, |proposer, _, _, step| proposer.give_up(request, step));
        if let Some(mut write) = repeated {
            if self.broken == Broken::ForgetWrites {
                write.id = WriteId(self.random.bits().into());
            }
            write.may_be_done = true;
            self.ask(Some(write), began, true);
        }
    }

    fn deliver(&mut self) {
        if self.flying.is_empty() {
            return;
        }
        let place = self.random.below(self.flying.len() as u32) as usize;
        let (from, to, message) = self.flying.swap_remove(place);
        if self.chance(self.loss) {
            return;
        }
        if self.chance(3) {
            let copy = match &message {
                Message::Question(ask, question) => Message::Question(*ask, question.clone()),
                Message::Answer(ask, answer) => Message::Answer(*ask, answer.clone()),
            };
            self.flying.push((from, to, copy));
        }
        if !self.nodes[&to].is_up {
            return;
        }
        match message {
            Message::Question(ask, question) => self.question(from, to, ask, &question),
            Message::Answer(ask, answer) if ask >> 32 == self.nodes[&to].boot => {
                let answer = (ask & u64::from(u32::MAX), answer);
                self.propose(to, |proposer, draw, now, step| {
                    proposer.answer(from, answer, draw, now, step);
                });
            }
            Message::Answer(..) => {}
        }
    }

    fn question(&mut self, from: NodeId, to: NodeId, ask: u64, question: &Question) {
        let broken = self.broken;
        let node = self.node(to);
        let mut held = node.held.clone();
        if broken == Broken::ShowUnsynced {
            held.durable = held.newest.clone();
        }
        let at = Bytes::from_static(AT);
        let verdict = match node.acceptor.on(&at, question, &held, 0) {
            Verdict::Raise(ceiling) => {
                node.ceiling = ceiling;
                node.acceptor.raised(ceiling);
                node.acceptor.on(&at, question, &held, 0)
            }
            verdict => verdict,
        };
        let answer = match verdict {
            Verdict::Answer(answer) => answer,
            Verdict::Ignore => return,
            Verdict::Write(state) => {
                node.held.newest = state;
                if matches!(question, Question::Copy(_)) {
                    return;
                }
                node.unsynced.push((from, ask));
                if broken != Broken::AckUnsynced {
                    return;
                }
                node.unsynced.clear();
                Answer::Accepted
            }
            Verdict::Await => return node.unsynced.push((from, ask)),
            Verdict::Raise(_) => panic!("it was raised"),
        };
        self.flying.push((to, from, Message::Answer(ask, answer)));
    }

    fn sync(&mut self, id: NodeId) {
        let node = self.node(id);
        node.held.durable = node.held.newest.clone();
        for (to, ask) in std::mem::take(&mut node.unsynced) {
            self.flying.push((id, to, Message::Answer(ask, Answer::Accepted)));
        }
    }

    fn crash(&mut self, id: NodeId) {
        let (owners, broken) = (vec![self.owners.clone()], self.broken);
        let node = self.node(id);
        node.held.newest = node.held.durable.clone();
        node.unsynced.clear();
        node.proposer = Proposer::new(id, owners, 0);
        node.boot += 1;
        let ceiling = if broken == Broken::NoCeiling { 0 } else { node.ceiling };
        node.acceptor = Acceptor::restored(ceiling);
        node.is_up = !node.is_up;
        let here = self.clients.iter().filter(|(_, client)| client.node == id);
        let lost: Vec<u64> = here.map(|(number, _)| *number).collect();
        for number in lost {
            let Some(client) = self.clients.remove(&number) else { continue };
            if let Some(mut write) = client.write.filter(|_| self.nodes.values().any(|n| n.is_up)) {
                write.may_be_done = true;
                self.ask(Some(write), client.began, true);
            }
        }
    }

    fn run(mut self) -> Result<usize, String> {
        for _ in 0..600 {
            self.now += u64::from(self.random.below(20));
            let id = NodeId::new(1 + u64::from(self.random.below(NODES as u32)));
            match self.random.below(100) {
                0..12 => self.begin(),
                12..82 => (0..4).for_each(|_| self.deliver()),
                82..92 => self.sync(id),
                92..96 if self.nodes[&id].is_up => {
                    self.propose(id, Proposer::on_timer);
                }
                96..98 => {
                    if let Some(request) = self.clients.keys().next().copied() {
                        self.lose_patience(request);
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

    /// All is well again: a read must succeed soon.
    fn heal(&mut self) -> Result<(), String> {
        self.loss = 0;
        for id in (1..=NODES).map(NodeId::new) {
            if !self.nodes[&id].is_up {
                self.crash(id);
            }
        }
        self.now += 1;
        self.ask(None, self.now, false);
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
        Err("the last read never ends".to_owned())
    }

    fn check(&self) -> Result<usize, String> {
        let mut by_version: Vec<&Told> = self.told.iter().collect();
        by_version.sort_by_key(|told| (told.version, told.value.len()));
        for pair in by_version.windows(2) {
            let [one, other] = pair else { continue };
            if one.version == other.version && one.value != other.value {
                return Err(format!("version {} stands for two values", one.version));
            }
        }
        for told in &self.told {
            let numbers: BTreeSet<u8> = told.value.iter().copied().collect();
            if numbers.len() < told.value.len() {
                return Err(format!("carried out twice: {:?}", told.value));
            }
            if let Some(number) = numbers.intersection(&self.refused).next() {
                return Err(format!("{number} was refused and is written"));
            }
        }
        for earlier in &self.told {
            for later in self.told.iter().filter(|later| later.began > earlier.ended) {
                if later.version < earlier.version {
                    return Err(format!("{} after {}", later.version, earlier.version));
                }
            }
        }
        Ok(self.told.len())
    }
}

#[test]
fn answers_follow_one_order_whatever_fails() {
    let mut told = 0;
    let seeds = std::env::var("SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(3000);
    for seed in 0..seeds {
        told += World::new(seed, Broken::Nothing)
            .run()
            .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    assert!(told > 15_000, "only {told} answers");
}

#[test]
fn each_broken_rule_is_found() {
    for broken in [
        Broken::AckUnsynced,
        Broken::ShowUnsynced,
        Broken::NoCeiling,
        Broken::SameDraw,
        Broken::ForgetWrites,
    ] {
        let found = (0..20_000).find(|&seed| World::new(seed, broken).run().is_err());
        assert!(found.is_some(), "{broken:?} was not found");
    }
}

/// Another proposer may have given out more versions than rounds, since it also deletes what has expired.
#[test]
fn a_new_version_is_above_the_one_that_it_replaces() {
    let me = NodeId::new(1);
    let now = Now { instant: Instant::from_micros(1), wall: WallTime::from_millis(1000) };
    let mut proposer = Proposer::new(me, vec![NodeSet::from_iter([me])], 0);
    let write = Write {
        id: WriteId(1 << 64),
        is_named: false,
        asked: now.wall,
        may_be_done: false,
        condition: Condition::None,
        fence: None,
        change: Change::Append("x".into()),
    };
    let mut step = Step::default();
    proposer.request(
        Request { number: 1, deadline: never(), work: Work::Write(write) },
        7,
        now,
        &mut step,
    );
    let ballot = Ballot { round: 1, draw: 0 };
    let state = StrongState { ballot, version: 50, ..StrongState::default() };
    let asked = step.asks.pop().expect("it prepares").number;
    let held = Answer::Has { state, is_durable: true };
    proposer.answer(me, (asked, held), 7, now, &mut step);
    let next = step.asks.pop().expect("it asks again").question;
    assert!(matches!(next, Question::Prepare(ballot) if ballot.round > 50), "{next:?}");
}

mod legacy;

fn never() -> Deadline {
    Deadline::after(Instant::from_micros(u64::MAX), Deadline::MAX_TIMEOUT)
}
