//! Clients of strong keys: they call any node, repeat what was not answered, and remember what they were told.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use stator_core::object::{BucketName, Key, ObjectKey, StrongState, WriteId};
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, Outcome, RequestError, Response,
    StrongOutcome, StrongRequest,
};
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::Deadline;

use super::{Life, World};
use crate::draw::{Chance, Draw};
use crate::event::Event;
use crate::faults::FaultKind;
use crate::node::Stop;
use crate::strong::{State, StrongCall, StrongHistory, Told, Wish};

/// The ids of these clients' requests begin here, above those of all other calls.
pub(super) const FIRST: u64 = 1 << 62;
/// How many strong keys there are. Clients only append to every second one.
const KEYS: usize = 60;
/// How many of them clients write at a time, and for how long. Values would else grow all the while, and no deleted key
/// would ever be left alone for so long that its tombstone is dropped.
const AT_A_TIME: usize = 6;
const SPELL: Duration = Duration::from_mins(1);
/// How much longer than its timeout a client waits.
const PATIENCE: Duration = Duration::from_millis(500);
/// The longest time that a client leaves a value before it expires.
const MAX_TTL: Duration = Duration::from_secs(2);

/// The clients of strong keys, and their requests.
#[derive(Debug)]
pub(super) struct StrongClients {
    draw: Draw,
    count: usize,
    think: Duration,
    /// Whether clients let the values of every fourth key expire.
    sets_expiry: bool,
    keys: Vec<ObjectKey>,
    /// The last version of each key that a client was shown.
    known: Vec<u64>,
    /// The requests without an answer, by the number of their id.
    open: BTreeMap<u64, Request>,
    requests: u64,
}

/// One attempt to carry out a call.
#[derive(Clone, Debug)]
struct Request {
    client: usize,
    call: usize,
    work: Work,
    /// Whether an earlier attempt has had no answer.
    is_repeated: bool,
    timeout: Duration,
    /// The node that was asked.
    node: Option<usize>,
}

impl StrongClients {
    pub(super) fn none(draw: Draw) -> Self {
        Self {
            draw,
            count: 0,
            think: Duration::ZERO,
            sets_expiry: false,
            keys: Vec::new(),
            known: Vec::new(),
            open: BTreeMap::new(),
            requests: 0,
        }
    }

    pub(super) fn keys(&self) -> &[ObjectKey] {
        &self.keys
    }

    pub(super) const fn are_there(&self) -> bool {
        self.count > 0
    }

    pub(super) fn drawn(mut draw: Draw, life: Life) -> Self {
        let bucket = BucketName::new(Bytes::from_static(b"strong.keys")).expect("it is short");
        let key = |place| {
            let key = Key::new(Bytes::from(format!("key {place}"))).expect("it is short");
            ObjectKey::new(bucket.clone(), key)
        };
        Self {
            count: draw.between(2, 8) as usize,
            think: Duration::from_millis(draw.between(20, 500)),
            sets_expiry: life.includes(Life::Strong)
                && draw.child("expiry").happens(Chance::percent(50)),
            keys: (0..KEYS).map(key).collect(),
            known: vec![0; KEYS],
            ..Self::none(draw)
        }
    }

    /// An empty history of the keys.
    pub(super) fn history(&self) -> StrongHistory {
        let only_grows = (0..self.keys.len()).map(|key| key % 2 == 0).collect();
        StrongHistory { only_grows, ..StrongHistory::default() }
    }

    fn wish(&mut self, key: usize) -> Wish {
        match self.draw.below(10) {
            0..3 => Wish::Read,
            3..5 => Wish::AppendIf(self.known[key]),
            5 if key % 2 == 1 => Wish::Delete,
            _ => Wish::Append,
        }
    }
}

fn number_of(call: usize) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u64(call as u64);
    bytes.freeze()
}

fn state_of(state: &StrongState) -> State {
    let numbers = |bytes: &Bytes| {
        let numbers = bytes
            .chunks(8)
            .map(|number| number.iter().fold(0, |so_far, &byte| so_far << 8 | usize::from(byte)));
        numbers.collect()
    };
    let value = state.value().map(|value| numbers(&value.bytes));
    State { version: state.version, value }
}

impl World {
    pub(super) fn begin_strong(&mut self) {
        for client in 0..self.strong.count {
            let pause = self.strong.draw.wait(self.strong.think);
            self.after(pause, Event::StrongThink(client));
        }
    }

    /// A client makes its next call.
    pub(super) fn strong_think(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let spell = (self.now.as_micros() / SPELL.as_micros() as u64) as usize;
        let now_and_then = self.strong.draw.happens(Chance::percent(5));
        let key = if now_and_then {
            self.strong.draw.index(KEYS)
        } else {
            (spell * AT_A_TIME + self.strong.draw.index(AT_A_TIME)) % KEYS
        };
        // If clocks are far apart, a value may expire when the cluster should have fallen silent.
        let clocks_are_close =
            self.faults.clock_skew < MAX_TTL && !self.faults.is_on(FaultKind::ClockJump);
        let may_expire = self.strong.sets_expiry && key % 4 == 3 && clocks_are_close;
        let wish = if may_expire && self.strong.draw.happens(Chance::percent(10)) {
            Wish::Expire(self.now.after(self.strong.draw.duration(Duration::ZERO, MAX_TTL)))
        } else {
            self.strong.wish(key)
        };
        let timeouts = [200, 1_000, 3_000, 10_000];
        let timeout = Duration::from_millis(*self.strong.draw.pick(&timeouts));
        self.strong_call(client, (key, wish), timeout);
    }

    fn strong_call(
        &mut self,
        client: usize,
        (key, wish): (usize, Wish),
        timeout: Duration,
    ) -> usize {
        let (call, now) = (self.history.strong.calls.len(), self.now);
        self.history.strong.calls.push(StrongCall {
            key,
            wish,
            began: now,
            ended: now,
            told: Told::Unknown,
        });
        let id = WriteId(u128::from(self.strong.draw.bits()) << 64 | (call as u128 + 1));
        let write = |condition, change| {
            Work::Write(Write {
                id,
                has_client_id: true,
                requested_at: self.nodes[0].wall(now),
                may_be_applied: false,
                condition,
                fence: None,
                change,
            })
        };
        let append = || Change::Append(number_of(call));
        let work = match wish {
            Wish::Read => Work::Read,
            Wish::Append => write(Condition::None, append()),
            Wish::AppendIf(version) => write(Condition::version(version), append()),
            Wish::Delete => write(Condition::None, Change::Delete),
            Wish::Expire(at) => {
                write(Condition::None, Change::Expire(Some(self.nodes[0].wall(at))))
            }
        };
        let is_repeated = false;
        self.strong_request(Request { client, call, work, is_repeated, timeout, node: None });
        call
    }

    /// Sends a request to some node that takes connections.
    fn strong_request(&mut self, mut request: Request) {
        self.note_skew();
        let wanted = self.strong.draw.index(self.nodes.len());
        let takes_calls =
            |&node: &usize| self.nodes[node].is_up() && self.nodes[node].stop == Stop::NotAsked;
        let node = (wanted..self.nodes.len()).chain(0..wanted).find(takes_calls);
        request.node = node;
        self.strong.requests += 1;
        let number = self.strong.requests;
        self.after(request.timeout + PATIENCE, Event::StrongPatience(number));
        if let Some(node) = node {
            let key = self.strong.keys[self.history.strong.calls[request.call].key].clone();
            let shard = self.layout.shard_of(node, &key);
            let deadline = Deadline::after(self.nodes[node].now(self.now).instant, request.timeout);
            let operation = Operation::Strong(Box::new(StrongRequest {
                key,
                work: request.work.clone(),
                context: None,
            }));
            let id = ClientRequestId(FIRST + number);
            let input = Input::Client(ClientRequest { id, operation, deadline });
            let at = self.nodes[node].process();
            self.after(Duration::ZERO, Event::turn(at, shard, input));
        }
        self.strong.open.insert(number, request);
    }

    /// A node has answered.
    pub(super) fn strong_reply(&mut self, id: u64, reply: ClientResult) {
        let request = self.strong.open.get(&(id - FIRST));
        let key = request.map(|request| self.history.strong.calls[request.call].key);
        if let (Some(key), Ok(Response::Strong(done))) = (key, &reply)
            && let StrongOutcome::State(state) | StrongOutcome::Refused(_, state) = &done.outcome
            && self.history.strong.only_grows[key]
        {
            self.judge_shown(&self.strong.keys[key].clone(), state.version);
        }
        let back = self.strong.draw.duration(Duration::from_micros(50), Duration::from_millis(1));
        self.after(back, Event::StrongAnswer(id - FIRST, Box::new(reply)));
    }

    pub(super) fn strong_answer(&mut self, number: u64, reply: ClientResult) {
        let Some(request) = self.strong.open.remove(&number) else { return };
        if let (Err(RequestError::NotEnoughReplicas { .. }), Some(node)) = (&reply, request.node) {
            let key = self.strong.keys[self.history.strong.calls[request.call].key].clone();
            self.judge_strong_refusal(node, &key);
        }
        let told = match reply {
            Ok(Response::Strong(done)) => match done.outcome {
                StrongOutcome::State(state) => Told::State(state_of(&state)),
                StrongOutcome::Refused(_, state) => Told::Broken(state_of(&state)),
                StrongOutcome::Duplicate { .. } => Told::Before,
            },
            Err(error) if error.outcome() == Outcome::Refused && !request.is_repeated => {
                Told::Refused
            }
            _ => return self.strong_failed(request),
        };
        self.strong_told(&request, told);
    }

    /// A client has waited for too long.
    pub(super) fn strong_patience(&mut self, number: u64) {
        if let Some(request) = self.strong.open.remove(&number) {
            self.strong_failed(request);
        }
    }

    /// Nobody knows what became of a request. The client asks again, or gives up.
    fn strong_failed(&mut self, mut request: Request) {
        if self.last || self.strong.draw.happens(Chance::percent(60)) && !self.healing {
            if let Work::Write(write) = &mut request.work {
                write.may_be_applied = true;
            }
            request.is_repeated = true;
            return self.strong_request(request);
        }
        self.strong_told(&request, Told::Unknown);
    }

    fn strong_told(&mut self, request: &Request, told: Told) {
        self.note_skew();
        let call = &mut self.history.strong.calls[request.call];
        if let Told::State(state) | Told::Broken(state) = &told {
            let is_there = state.value.is_some();
            self.strong.known[call.key] = if is_there { state.version } else { 0 };
        }
        (call.ended, call.told) = (self.now, told);
        let pause = self.strong.draw.wait(self.strong.think);
        self.after(pause, Event::StrongThink(request.client));
    }

    /// Widens the bound on how far clocks differ: each may be off either way, and counts whole milliseconds.
    fn note_skew(&mut self) {
        let off = self.nodes.iter().map(|node| node.wall_ahead.unsigned_abs()).max().unwrap_or(0);
        let skew = &mut self.history.strong.skew;
        *skew = Duration::from_millis(2 * off + 1).max(*skew);
    }

    /// Reads each key after everything has healed.
    pub(super) fn read_all_strong(&mut self) -> Vec<usize> {
        let keys = 0..self.strong.keys.len();
        keys.map(|key| self.strong_call(0, (key, Wish::Read), Duration::from_secs(5))).collect()
    }

    /// Notes which of the last reads had no answer.
    pub(super) fn note_strong(&mut self, last: Vec<usize>) {
        let history = &mut self.history.strong;
        let open = last.into_iter().filter(|&call| history.calls[call].told == Told::Unknown);
        history.unanswered = open.collect();
    }
}
