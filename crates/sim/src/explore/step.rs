//! Steps the shards of a small world, and starts and completes client calls.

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
use super::frame::Frame;
use super::scenario::Step;
use crate::client::SavedContext;
use crate::event::Process;
use crate::history::{
    CallKind, CallOutcome, CallStart, ReadResult, RequiredAcks, Seen, WriteKind, read_versions,
};
use crate::inspect::{is_durable, minted_writes};
use crate::payload::{CallId, payload};

/// The frozen wall clock.
const WALL: WallTime = WallTime::from_millis(1_790_000_000_000);
/// The timeout of every call.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The length of every value in bytes.
const VALUE_LEN: usize = 4;
const KEY: usize = 0;

impl Cluster {
    /// Passes an input to a node's shard. Frames that can't be sent are fed back immediately as
    /// `Input::NotSent`.
    pub(super) fn dispatch(&mut self, node: usize, input: Input, peer_call: Option<CallId>) {
        let mut inputs = VecDeque::from([(input, peer_call)]);
        while let Some((input, peer_call)) = inputs.pop_front() {
            let call = self.hosts[node].call_for(&input, peer_call);
            let effects = self.step(node, input);
            self.observe(node, call, &effects);
            for effect in effects {
                if let Some((peer, message)) = self.execute(node, effect) {
                    let to = self.config.layout.nodes[peer];
                    inputs.push_back((Input::NotSent { to, message }, call));
                }
            }
        }
    }

    fn step(&mut self, node: usize, input: Input) -> Vec<Effect> {
        let now = Now { instant: self.now, wall: WALL };
        let host = self.host_mut(node);
        let Some(shard) = &mut host.shard else { return Vec::new() };
        let mut out = Effects::new();
        shard.step(now, input, &host.disk, &mut out);
        out.drain().collect()
    }

    /// Records which requests and minted writes belong to the call.
    fn observe(&mut self, node: usize, call: Option<CallId>, effects: &[Effect]) {
        for effect in effects {
            if let (Effect::SetTimer { timer, .. }, Some(call)) = (effect, call)
                && let Timer::Deadline(request) | Timer::Hedge(request) = timer
            {
                self.host_mut(node).requests.insert(request.to_bits(), call);
            }
        }
        let node_id = self.config.layout.nodes[node];
        for minting in minted_writes(effects, node_id, Instant::default()) {
            let siblings = minting.siblings.len();
            self.log(|| {
                let write = call.map_or_else(|| "?".to_owned(), |call| call.0.to_string());
                let dot = minting.mint.dot;
                format!("    n{} mints #{write} as {dot:?}: {siblings} siblings", node + 1)
            });
            self.history_mut().record_mint(KEY, call, minting.mint, &minting.siblings);
        }
    }

    /// Executes an effect. If it is a frame that can't be sent, returns the receiver and the frame.
    fn execute(&mut self, node: usize, effect: Effect) -> Option<(usize, ShardMessage)> {
        match effect {
            Effect::Send { to, message } => {
                return self.send(node, self.config.layout.index_of(to), message);
            }
            Effect::Reply { request, reply } => self.reply(node, CallId(request.0), reply),
            Effect::Write { batch, ticket } => self.host_mut(node).disk.enqueue(0, ticket, batch),
            Effect::SetTimer { timer, .. } => self.set_timer(node, timer),
            // Not needed here: every node knows the only ring, buckets keep their defaults, and the
            // shard itself remembers its suspicions.
            Effect::Suspect(_)
            | Effect::RolledBack { .. }
            | Effect::NewerRing { .. }
            | Effect::BucketCreated(..)
            | Effect::Inspected { .. }
            | Effect::Moved(_)
            | Effect::Warm { .. }
            | Effect::QueryResponse { .. }
            | Effect::Observe(_) => {}
        }
        None
    }

    fn send(
        &mut self,
        node: usize,
        peer: usize,
        message: ShardMessage,
    ) -> Option<(usize, ShardMessage)> {
        let (request, is_request) = (message.request_id().to_bits(), !message.is_response());
        let host = &self.hosts[node];
        let call = if is_request { host.requests.get(&request).copied() } else { None };
        let from = host.process();
        let Some(&boot) = host.connected.get(&peer) else { return Some((peer, message)) };
        let to = Process { node: peer, boot };
        if !self.hosts[peer].is_running(to) {
            self.log(|| format!("    n{} sends to n{}, which is gone", node + 1, peer + 1));
            return None;
        }
        let frame = Frame::new(from, to, call, message);
        let index = self.frames.partition_point(|other| other.fingerprint <= frame.fingerprint);
        self.frames.insert(index, Arc::new(frame));
        None
    }

    /// Registers a timer, unless its call has already ended, in which case it would have no effect.
    fn set_timer(&mut self, node: usize, timer: Timer) {
        let (Timer::Deadline(request) | Timer::Hedge(request)) = timer else { return };
        let host = self.host_mut(node);
        if let Some(&call) = host.requests.get(&request.to_bits()) {
            host.timers.insert(timer, call);
        }
    }

    /// Makes the next call of a client's script.
    pub(super) fn call(&mut self, client: usize) {
        let caller = &mut self.callers[client];
        let step = self.config.scenario.scripts[client][caller.next_step];
        caller.next_step += 1;
        let (node, saved) = match step {
            Step::Overwrite(node) => (node, caller.saved.clone()),
            Step::Get(node) | Step::BlindPut(node) | Step::Delete(node) => (node, None),
        };
        let call = CallId(self.history.calls.len() as u64);
        self.callers[client].pending_call = Some(call);
        let start = self.call_start(client, node);
        let quorum = self.config.scenario.quorum;
        let key = self.config.layout.keys[KEY].clone();
        let operation = match step {
            Step::Get(_) => Operation::Get { key, quorum, with_context: true, members: None },
            Step::Delete(_) => {
                Operation::Delete { key, quorum, is_bulk: false, reports_stall: false }
            }
            Step::BlindPut(_) | Step::Overwrite(_) => Operation::Put(Box::new(PutRequest {
                key,
                context: saved.as_ref().map(|saved| saved.context.clone()),
                value: payload(call, VALUE_LEN),
                quorum,
                precedence: Precedence::Newest,
            })),
        };
        let seen = saved.map_or_else(Seen::default, |saved| saved.seen);
        self.log(|| format!("client {client} calls n{}: #{} {step:?}", node + 1, call.0));
        self.record_call(start, &operation, &seen);
        self.arrive(call, node, operation);
    }

    /// Describes a new call. The history uses a logical clock that advances with each call, since the
    /// checkers only compare times.
    pub(super) fn call_start(&self, client: usize, node: usize) -> CallStart {
        let at = Instant::from_micros(2 * (self.history.calls.len() as u64 + 1));
        CallStart { key: KEY, client, node, site: 0, at }
    }

    fn end_time(&self) -> Instant {
        Instant::from_micros(2 * self.history.calls.len() as u64 + 1)
    }

    /// Records a call in the history.
    pub(super) fn record_call(&mut self, start: CallStart, operation: &Operation, seen: &Seen) {
        let properties = self.config.layout.properties(KEY);
        let replicas = self.config.layout.replicas(KEY);
        let (kind, requested_quorum) = match operation {
            Operation::Get { quorum, .. } => {
                let read =
                    properties.read_quorum(replicas, quorum).expect("scripts use valid quorums");
                self.history_mut().start_get(start, read.r(), read.pr(), read.mode());
                return;
            }
            Operation::Put(request)
                if request.value == stator_core::protocol::request::NewValue::Tombstone =>
            {
                (WriteKind::Tombstone, &request.quorum)
            }
            Operation::Put(request) => (WriteKind::Value(VALUE_LEN), &request.quorum),
            Operation::Delete { quorum, .. } => (WriteKind::BlindDelete, quorum),
            Operation::List(_)
            | Operation::Keys(_)
            | Operation::Changes(_)
            | Operation::Strong(_) => return,
        };
        let write =
            properties.write_quorum(replicas, requested_quorum).expect("scripts use valid quorums");
        let quorum = RequiredAcks {
            w: write.w(),
            dw: write.dw(),
            pw: write.pw(),
            regions: 1,
            mode: write.mode(),
        };
        self.history_mut().start_write(start, kind, quorum, seen);
    }

    /// Passes a call to its node.
    pub(super) fn arrive(&mut self, call: CallId, node: usize, operation: Operation) {
        if !self.hosts[node].is_up() {
            self.finish_call(
                call,
                CallOutcome::Refused("the node takes no connections".to_owned()),
            );
            return;
        }
        self.host_mut(node).pending_calls.insert(call);
        let deadline = Deadline::after(self.now, TIMEOUT);
        let request = ClientRequest { id: ClientRequestId(call.0), operation, deadline };
        self.dispatch(node, Input::Client(request), None);
    }

    /// Delivers a node's response to the client immediately.
    fn reply(&mut self, node: usize, call: CallId, reply: ClientResult) {
        let host = self.host_mut(node);
        host.forget(call);
        if !host.pending_calls.remove(&call) {
            self.history_mut().duplicate_responses.push(call);
            return;
        }
        match reply {
            Ok(Response::Get(response)) => {
                let seen = self.record_read(call, &response.state);
                self.save_context(
                    call,
                    response.context.map(|context| SavedContext { context, seen }),
                );
                self.finish_call(call, CallOutcome::Done);
            }
            Ok(Response::Put(reply)) => {
                let Some((_, index)) = self.history.write_of(call) else { return };
                self.count_disks(index);
                let seen = self.history.seen_by_writer(KEY, index);
                self.save_context(call, Some(SavedContext { context: reply.context, seen }));
                self.finish_call(call, CallOutcome::Done);
            }
            Ok(
                Response::List(_) | Response::Keys(_) | Response::Changes(_) | Response::Strong(..),
            ) => {
                self.finish_call(call, CallOutcome::Done);
            }
            Err(error) => self.finish_call(call, CallOutcome::from_error(&error)),
        }
    }

    /// Counts the disks that hold a write when it is acknowledged. The count is capped at `dw`, so that
    /// states differ only in ways that matter to a checker.
    fn count_disks(&mut self, index: usize) {
        let write = &self.history.keys[KEY].writes[index];
        let Some(mint) = write.mints.first() else { return };
        let required = write.quorum.dw;
        let (name, dot) = (&self.config.layout.keys[KEY], mint.dot);
        let disks = self.hosts.iter().filter(|host| is_durable(&host.disk, name, dot, &[])).count();
        self.history_mut().keys[KEY].writes[index].durable_at_ack = Some(required.min(disks as u8));
    }

    /// Records the result of a get and returns the writes that the client observed.
    fn record_read(&mut self, call: CallId, state: &stator_core::object::ObjectState) -> Seen {
        let &crate::history::Call { started_at, kind, .. } = self.history.call(call);
        let CallKind::Get { r, mode, .. } = kind else { return Seen::default() };
        let versions = read_versions(&self.history, KEY, state);
        let vector_len = state.vector().len();
        let read = ReadResult {
            call,
            started_at,
            r,
            mode,
            is_final: self.in_final_read,
            versions,
            vector_len,
        };
        let seen = self.history.keys[KEY].seen_in(read.writes());
        let history = Arc::clone(&self.history);
        self.log(|| {
            let name = |index: usize| format!("#{}", history.keys[KEY].writes[index].call.0);
            let writes: Vec<String> = read.writes().map(name).collect();
            format!("    the get #{} returns [{}]", call.0, writes.join(", "))
        });
        drop(history);
        self.history_mut().keys[KEY].reads.push(read);
        seen
    }

    fn save_context(&mut self, call: CallId, saved: Option<SavedContext>) {
        let caller = self.callers.iter_mut().find(|caller| caller.pending_call == Some(call));
        if let (Some(caller), Some(saved)) = (caller, saved) {
            caller.saved = Some(saved);
        }
    }

    /// Records how a call ended.
    pub(super) fn finish_call(&mut self, call: CallId, outcome: CallOutcome) {
        self.log(|| match &outcome {
            CallOutcome::Refused(reason) | CallOutcome::Indeterminate(reason) => {
                format!("    call #{} is {}: {reason}", call.0, outcome.name())
            }
            CallOutcome::Done | CallOutcome::Pending => {
                format!("    call #{} is {}", call.0, outcome.name())
            }
        });
        let at = self.end_time();
        self.history_mut().finish_call(call, at, outcome);
        for caller in self.callers.iter_mut().filter(|caller| caller.pending_call == Some(call)) {
            caller.pending_call = None;
        }
    }
}
