//! A shard's turns in a small world, and clients' calls before and after them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::effect::{Effect, Effects, Input, Timer};
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, Precedence, PutRequest, Response,
};
use stator_core::time::{Deadline, Instant, Now, WallTime};

use super::cluster::Cluster;
use super::flight::Flight;
use super::scenario::Step;
use crate::client::Held;
use crate::event::Process;
use crate::history::{Asked, Begun, Fate, Reading, Seen, WriteKind, WriteNeeds, read_versions};
use crate::payload::{CallId, payload};
use crate::witness::{is_durable, mintings};

/// The wall clock, which stands still, in milliseconds since the epoch.
const WALL: WallTime = WallTime::from_millis(1_790_000_000_000);
/// The timeout of every call.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The length of every value in bytes.
const VALUE_LEN: usize = 4;
const KEY: usize = 0;

impl Cluster {
    /// Passes an input to a node's shard. Frames that can't be sent return at once as inputs.
    pub(super) fn turn(&mut self, at: usize, input: Input, asked_for: Option<CallId>) {
        let mut inputs = VecDeque::from([(input, asked_for)]);
        while let Some((input, asked_for)) = inputs.pop_front() {
            let call = self.hosts[at].call_behind(&input, asked_for);
            let effects = self.step(at, input);
            self.look_on(at, call, &effects);
            for effect in effects {
                if let Some((peer, message)) = self.carry_out(at, effect) {
                    let to = self.setting.layout.nodes[peer];
                    inputs.push_back((Input::NotSent { to, message }, call));
                }
            }
        }
    }

    fn step(&mut self, at: usize, input: Input) -> Vec<Effect> {
        let now = Now { instant: self.now, wall: WALL };
        let host = self.host(at);
        let Some(shard) = &mut host.shard else { return Vec::new() };
        let mut out = Effects::new();
        shard.step(now, input, &host.disk, &mut out);
        out.drain().collect()
    }

    /// Records which requests and minted writes belong to the call.
    fn look_on(&mut self, at: usize, call: Option<CallId>, effects: &[Effect]) {
        for effect in effects {
            if let (Effect::SetTimer { timer, .. }, Some(call)) = (effect, call)
                && let Timer::Deadline(request) | Timer::Hedge(request) = timer
            {
                self.host(at).requests.insert(request.to_bits(), call);
            }
        }
        let node = self.setting.layout.nodes[at];
        for minting in mintings(effects, node, Instant::default()) {
            let siblings = minting.beside.len();
            self.note(|| {
                let write = call.map_or_else(|| "?".to_owned(), |call| call.0.to_string());
                let dot = minting.mint.dot;
                format!("    n{} mints #{write} as {dot:?}: {siblings} siblings", at + 1)
            });
            self.history().minted(KEY, call, minting.mint, &minting.beside);
        }
    }

    /// Carries out an effect. Returns a frame that can't be sent, with its receiver.
    fn carry_out(&mut self, at: usize, effect: Effect) -> Option<(usize, ShardMessage)> {
        match effect {
            Effect::Send { to, message } => {
                return self.send(at, self.setting.layout.place_of(to), message);
            }
            Effect::Reply { request, reply } => self.reply(at, CallId(request.0), reply),
            Effect::Write { batch, ticket } => self.host(at).disk.enqueue(0, ticket, batch),
            Effect::SetTimer { timer, .. } => self.set_timer(at, timer),
            // Not needed here: every node knows the only ring, buckets keep their defaults, and the
            // shard itself remembers its suspicions.
            Effect::Suspect(_)
            | Effect::RolledBack { .. }
            | Effect::NewerRing { .. }
            | Effect::BucketCreated(..)
            | Effect::Inspected { .. }
            | Effect::Moved(_)
            | Effect::ReadAhead { .. }
            | Effect::QueryResponse { .. }
            | Effect::Observe(_) => {}
        }
        None
    }

    fn send(
        &mut self,
        at: usize,
        peer: usize,
        message: ShardMessage,
    ) -> Option<(usize, ShardMessage)> {
        let (request, asks) = (message.request_id().to_bits(), !message.is_response());
        let host = &self.hosts[at];
        let call = if asks { host.requests.get(&request).copied() } else { None };
        let from = host.process();
        let Some(&boot) = host.connected.get(&peer) else { return Some((peer, message)) };
        let to = Process { node: peer, boot };
        if !self.hosts[peer].runs(to) {
            self.note(|| format!("    n{} sends to n{}, which is gone", at + 1, peer + 1));
            return None;
        }
        let flight = Flight::new(from, to, call, message);
        let place = self.flights.partition_point(|other| other.print <= flight.print);
        self.flights.insert(place, Arc::new(flight));
        None
    }

    /// Keeps a timer, unless its call has ended and it could have no effect.
    fn set_timer(&mut self, at: usize, timer: Timer) {
        let (Timer::Deadline(request) | Timer::Hedge(request)) = timer else { return };
        let host = self.host(at);
        if let Some(&call) = host.requests.get(&request.to_bits()) {
            host.timers.insert(timer, call);
        }
    }

    /// Makes the next call of a client's script.
    pub(super) fn call(&mut self, client: usize) {
        let caller = &mut self.callers[client];
        let step = self.setting.scenario.scripts[client][caller.begun];
        caller.begun += 1;
        let (node, held) = match step {
            Step::PutOver(node) => (node, caller.held.clone()),
            Step::Get(node) | Step::PutBlindly(node) | Step::Delete(node) => (node, None),
        };
        let call = CallId(self.history.calls.len() as u64);
        self.callers[client].waits = Some(call);
        let begun = self.begun(client, node);
        let quorum = self.setting.scenario.quorum;
        let key = self.setting.layout.keys[KEY].clone();
        let operation = match step {
            Step::Get(_) => Operation::Get { key, quorum, with_context: true },
            Step::Delete(_) => Operation::Delete { key, quorum },
            Step::PutBlindly(_) | Step::PutOver(_) => Operation::Put(Box::new(PutRequest {
                key,
                context: held.as_ref().map(|held| held.context.clone()),
                value: payload(call, VALUE_LEN),
                quorum,
                precedence: Precedence::Newest,
            })),
        };
        let seen = held.map_or_else(Seen::default, |held| held.seen);
        self.note(|| format!("client {client} calls n{}: #{} {step:?}", node + 1, call.0));
        self.begin(begun, &operation, &seen);
        self.arrive(call, node, operation);
    }

    /// The client, node and time of a new call. The clock of a history advances with each new call, and
    /// the checkers compare nothing else.
    pub(super) fn begun(&self, client: usize, node: usize) -> Begun {
        let at = Instant::from_micros(2 * (self.history.calls.len() as u64 + 1));
        Begun { key: KEY, client, node, at }
    }

    fn ended(&self) -> Instant {
        Instant::from_micros(2 * self.history.calls.len() as u64 + 1)
    }

    /// Records a call in the history.
    pub(super) fn begin(&mut self, begun: Begun, operation: &Operation, seen: &Seen) {
        let properties = self.setting.layout.properties(KEY);
        let existing = self.setting.layout.replicas(KEY);
        let (kind, asked) = match operation {
            Operation::Get { quorum, .. } => {
                let read =
                    properties.read_quorum(existing, quorum).expect("scripts ask for what can be");
                self.history().begin_get(begun, (read.r(), read.pr()), read.mode());
                return;
            }
            Operation::Put(order)
                if order.value == stator_core::protocol::request::NewValue::Tombstone =>
            {
                (WriteKind::Tombstone, &order.quorum)
            }
            Operation::Put(order) => (WriteKind::Value(VALUE_LEN), &order.quorum),
            Operation::Delete { quorum, .. } => (WriteKind::DeleteWhatIsRead, quorum),
            Operation::List(_)
            | Operation::Keys(_)
            | Operation::Changes(_)
            | Operation::Strong(_) => return,
        };
        let write = properties.write_quorum(existing, asked).expect("scripts ask for what can be");
        let needs = WriteNeeds { w: write.w(), dw: write.dw(), pw: write.pw(), mode: write.mode() };
        self.history().begin_write(begun, kind, needs, seen);
    }

    /// Passes a call to its node.
    pub(super) fn arrive(&mut self, call: CallId, node: usize, operation: Operation) {
        if !self.hosts[node].is_up() {
            self.conclude(call, Fate::Refused("the node takes no connections".to_owned()));
            return;
        }
        self.host(node).open.insert(call);
        let deadline = Deadline::after(self.now, TIMEOUT);
        let request = ClientRequest { id: ClientRequestId(call.0), operation, deadline };
        self.turn(node, Input::Client(request), None);
    }

    /// Passes a node's answer to the client, which knows it at once.
    fn reply(&mut self, at: usize, call: CallId, reply: ClientResult) {
        let host = self.host(at);
        host.forget(call);
        if !host.open.remove(&call) {
            self.history().answered_twice.push(call);
            return;
        }
        match reply {
            Ok(Response::Get(got)) => {
                let seen = self.read(call, &got.state);
                self.hold(call, got.context.map(|context| Held { context, seen }));
                self.conclude(call, Fate::Done);
            }
            Ok(Response::Put(reply)) => {
                let Some((_, place)) = self.history.write_of(call) else { return };
                self.count_disks(place);
                let seen = self.history.seen_by_writer(KEY, place);
                self.hold(call, Some(Held { context: reply.context, seen }));
                self.conclude(call, Fate::Done);
            }
            Ok(
                Response::List(_) | Response::Keys(_) | Response::Changes(_) | Response::Strong(..),
            ) => {
                self.conclude(call, Fate::Done);
            }
            Err(error) => self.conclude(call, Fate::of(&error)),
        }
    }

    /// Counts the disks that have a write when it is acknowledged. Numbers above what the write needed
    /// are treated as equal, so that states differ only if a checker could tell.
    fn count_disks(&mut self, place: usize) {
        let write = &self.history.keys[KEY].writes[place];
        let Some(mint) = write.mints.first() else { return };
        let needed = write.needs.dw;
        let (name, dot) = (&self.setting.layout.keys[KEY], mint.dot);
        let disks = self.hosts.iter().filter(|host| is_durable(&host.disk, name, dot, &[])).count();
        self.history().keys[KEY].writes[place].durable_at_ack = Some(needed.min(disks as u8));
    }

    /// Records the result of a get. Returns what it showed the client.
    fn read(&mut self, call: CallId, state: &stator_core::object::ObjectState) -> Seen {
        let &crate::history::Call { began, asked, .. } = self.history.call(call);
        let Asked::Get { r, mode, .. } = asked else { return Seen::default() };
        let versions = read_versions(&self.history, KEY, state);
        let vector_len = state.vector().len();
        let reading = Reading { call, began, r, mode, last: self.last, versions, vector_len };
        let seen = self.history.keys[KEY].seen_in(reading.writes());
        let history = Arc::clone(&self.history);
        self.note(|| {
            let name = |place: usize| format!("#{}", history.keys[KEY].writes[place].call.0);
            let shown: Vec<String> = reading.writes().map(name).collect();
            format!("    the get #{} returns [{}]", call.0, shown.join(", "))
        });
        drop(history);
        self.history().keys[KEY].readings.push(reading);
        seen
    }

    fn hold(&mut self, call: CallId, held: Option<Held>) {
        let caller = self.callers.iter_mut().find(|caller| caller.waits == Some(call));
        if let (Some(caller), Some(held)) = (caller, held) {
            caller.held = Some(held);
        }
    }

    /// Records how a call ended.
    pub(super) fn conclude(&mut self, call: CallId, fate: Fate) {
        self.note(|| match &fate {
            Fate::Refused(why) | Fate::Indeterminate(why) => {
                format!("    call #{} is {}: {why}", call.0, fate.name())
            }
            Fate::Done | Fate::Open => format!("    call #{} is {}", call.0, fate.name()),
        });
        let at = self.ended();
        self.history().end(call, at, fate);
        for caller in self.callers.iter_mut().filter(|caller| caller.waits == Some(call)) {
            caller.waits = None;
        }
    }
}
