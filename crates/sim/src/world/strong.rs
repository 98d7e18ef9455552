//! Clients of strong keys. They call random nodes, retry unanswered requests, and record the outcomes.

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
use crate::event::Event;
use crate::faults::FaultKind;
use crate::node::StopState;
use crate::rng::{Chance, Rng};
use crate::strong::{ObservedOutcome, State, StrongCall, StrongHistory, StrongOp};

/// The first request id of these clients, above those of ordinary calls.
pub(super) const FIRST_REQUEST_ID: u64 = 1 << 62;
/// The number of strong keys. Every second one is append-only.
const KEYS: usize = 60;
/// How many keys are written at a time.
const ACTIVE_KEYS: usize = 6;
/// How often the active keys change. Without rotation, values would keep growing, and no deleted key would
/// stay idle long enough for its tombstone to be collected.
const ROTATION_INTERVAL: Duration = Duration::from_mins(1);
/// How long past its timeout a client waits for a response.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// The maximum TTL that a client sets.
const MAX_TTL: Duration = Duration::from_secs(2);

/// The clients of strong keys, and their requests.
#[derive(Debug)]
pub(super) struct StrongClients {
    rng: Rng,
    count: usize,
    think_time: Duration,
    /// Whether clients set expiry times. They do so only on every fourth key.
    sets_expiry: bool,
    keys: Vec<ObjectKey>,
    /// The latest version of each key that any client has observed.
    last_versions: Vec<u64>,
    /// Pending requests, by sequence number.
    pending: BTreeMap<u64, Request>,
    requests: u64,
}

/// One attempt at a call.
#[derive(Clone, Debug)]
struct Request {
    client: usize,
    call: usize,
    work: Work,
    /// Whether an earlier attempt had an unknown outcome.
    is_retry: bool,
    timeout: Duration,
    /// The node that received the request.
    node: Option<usize>,
}

impl StrongClients {
    pub(super) fn none(rng: Rng) -> Self {
        Self {
            rng,
            count: 0,
            think_time: Duration::ZERO,
            sets_expiry: false,
            keys: Vec::new(),
            last_versions: Vec::new(),
            pending: BTreeMap::new(),
            requests: 0,
        }
    }

    pub(super) fn keys(&self) -> &[ObjectKey] {
        &self.keys
    }

    pub(super) const fn is_enabled(&self) -> bool {
        self.count > 0
    }

    pub(super) fn random(mut rng: Rng, life: Life) -> Self {
        let bucket = BucketName::new(Bytes::from_static(b"strong.keys")).expect("it is short");
        let key = |index| {
            let key = Key::new(Bytes::from(format!("key {index}"))).expect("it is short");
            ObjectKey::new(bucket.clone(), key)
        };
        Self {
            count: rng.between(2, 8) as usize,
            think_time: Duration::from_millis(rng.between(20, 500)),
            sets_expiry: life.includes(Life::Strong)
                && rng.child("expiry").roll(Chance::percent(50)),
            keys: (0..KEYS).map(key).collect(),
            last_versions: vec![0; KEYS],
            ..Self::none(rng)
        }
    }

    /// Creates an empty history for the strong keys.
    pub(super) fn history(&self) -> StrongHistory {
        let append_only = (0..self.keys.len()).map(|key| key % 2 == 0).collect();
        StrongHistory { append_only, ..StrongHistory::default() }
    }

    fn random_op(&mut self, key: usize) -> StrongOp {
        match self.rng.below(10) {
            0..3 => StrongOp::Read,
            3..5 => StrongOp::AppendIf(self.last_versions[key]),
            5 if key % 2 == 1 => StrongOp::Delete,
            _ => StrongOp::Append,
        }
    }
}

fn encode_call(call: usize) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u64(call as u64);
    bytes.freeze()
}

fn decode_state(state: &StrongState) -> State {
    let numbers = |bytes: &Bytes| {
        let numbers = bytes
            .chunks(8)
            .map(|number| number.iter().fold(0, |acc, &byte| acc << 8 | usize::from(byte)));
        numbers.collect()
    };
    let value = state.value().map(|value| numbers(&value.bytes));
    State { version: state.version, value }
}

impl World {
    pub(super) fn start_strong(&mut self) {
        for client in 0..self.strong.count {
            let delay = self.strong.rng.exponential(self.strong.think_time);
            self.schedule(delay, Event::NextStrongCall(client));
        }
    }

    /// Makes a client's next call.
    pub(super) fn next_strong_call(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let period = (self.now.as_micros() / ROTATION_INTERVAL.as_micros() as u64) as usize;
        let use_any_key = self.strong.rng.roll(Chance::percent(5));
        let key = if use_any_key {
            self.strong.rng.index(KEYS)
        } else {
            (period * ACTIVE_KEYS + self.strong.rng.index(ACTIVE_KEYS)) % KEYS
        };
        // With large clock skew, a value could expire after the cluster should be idle.
        let clocks_are_close =
            self.faults.clock_skew < MAX_TTL && !self.faults.is_enabled(FaultKind::ClockJump);
        let may_expire = self.strong.sets_expiry && key % 4 == 3 && clocks_are_close;
        let op = if may_expire && self.strong.rng.roll(Chance::percent(10)) {
            StrongOp::Expire(self.now.after(self.strong.rng.duration(Duration::ZERO, MAX_TTL)))
        } else {
            self.strong.random_op(key)
        };
        let timeouts = [200, 1_000, 3_000, 10_000];
        let timeout = Duration::from_millis(*self.strong.rng.pick(&timeouts));
        self.start_strong_call(client, key, op, timeout);
    }

    fn start_strong_call(
        &mut self,
        client: usize,
        key: usize,
        op: StrongOp,
        timeout: Duration,
    ) -> usize {
        let (call, now) = (self.history.strong.calls.len(), self.now);
        self.history.strong.calls.push(StrongCall {
            key,
            op,
            started_at: now,
            ended_at: now,
            outcome: ObservedOutcome::Unknown,
        });
        let id = WriteId(u128::from(self.strong.rng.bits()) << 64 | (call as u128 + 1));
        let write = |condition, change| {
            Work::Write(Write {
                id,
                has_client_id: true,
                keeps_expiry: false,
                requested_at: self.nodes[0].wall(now),
                may_be_applied: false,
                condition,
                fence: None,
                change,
            })
        };
        let append = || Change::Append(encode_call(call));
        let work = match op {
            StrongOp::Read => Work::Read,
            StrongOp::Append => write(Condition::None, append()),
            StrongOp::AppendIf(version) => write(Condition::version(version), append()),
            StrongOp::Delete => write(Condition::None, Change::Delete),
            StrongOp::Expire(expires_at) => {
                write(Condition::None, Change::Expire(Some(self.nodes[0].wall(expires_at))))
            }
        };
        let is_retry = false;
        self.send_strong_request(Request { client, call, work, is_retry, timeout, node: None });
        call
    }

    /// Sends a request to a random node that accepts connections.
    fn send_strong_request(&mut self, mut request: Request) {
        self.record_skew();
        let preferred = self.strong.rng.index(self.nodes.len());
        let accepts_calls =
            |&node: &usize| self.nodes[node].is_up() && self.nodes[node].stop == StopState::Running;
        let node = (preferred..self.nodes.len()).chain(0..preferred).find(accepts_calls);
        request.node = node;
        self.strong.requests += 1;
        let number = self.strong.requests;
        self.schedule(request.timeout + RESPONSE_GRACE, Event::StrongTimeout(number));
        if let Some(node) = node {
            let key = self.strong.keys[self.history.strong.calls[request.call].key].clone();
            let shard = self.layout.shard_of(node, &key);
            let deadline = Deadline::after(self.nodes[node].now(self.now).instant, request.timeout);
            let operation = Operation::Strong(Box::new(StrongRequest {
                key,
                work: request.work.clone(),
                context: None,
            }));
            let id = ClientRequestId(FIRST_REQUEST_ID + number);
            let input = Input::Client(ClientRequest { id, operation, deadline });
            let process = self.nodes[node].process();
            self.schedule(Duration::ZERO, Event::step(process, shard, input));
        }
        self.strong.pending.insert(number, request);
    }

    /// Checks a node's response and schedules its delivery.
    pub(super) fn send_strong_response(&mut self, id: u64, reply: ClientResult) {
        let request = self.strong.pending.get(&(id - FIRST_REQUEST_ID));
        let call = request.map(|request| &self.history.strong.calls[request.call]);
        if let (Some(&StrongCall { key, started_at, .. }), Ok(Response::Strong(response))) =
            (call, &reply)
            && let StrongOutcome::State(state) | StrongOutcome::Refused(_, state) =
                &response.outcome
            && self.history.strong.append_only[key]
        {
            self.check_returned_version(&self.strong.keys[key].clone(), state.version, started_at);
        }
        let delay = self.strong.rng.duration(Duration::from_micros(50), Duration::from_millis(1));
        self.schedule(delay, Event::StrongResponse(id - FIRST_REQUEST_ID, Box::new(reply)));
    }

    pub(super) fn on_strong_response(&mut self, number: u64, reply: ClientResult) {
        let Some(request) = self.strong.pending.remove(&number) else { return };
        if let (Err(RequestError::NotEnoughReplicas { .. }), Some(node)) = (&reply, request.node) {
            let key = self.strong.keys[self.history.strong.calls[request.call].key].clone();
            self.check_strong_refusal(node, &key);
        }
        let outcome = match reply {
            Ok(Response::Strong(response)) => match response.outcome {
                StrongOutcome::State(state) => ObservedOutcome::State(decode_state(&state)),
                StrongOutcome::Refused(_, state) => {
                    ObservedOutcome::ConditionFailed(decode_state(&state))
                }
                StrongOutcome::Duplicate { .. } => ObservedOutcome::AlreadyApplied,
            },
            Err(error) if error.outcome() == Outcome::Refused && !request.is_retry => {
                ObservedOutcome::Refused
            }
            _ => return self.retry_strong_request(request),
        };
        self.finish_strong_call(&request, outcome);
    }

    /// Handles a client-side timeout.
    pub(super) fn on_strong_timeout(&mut self, number: u64) {
        if let Some(request) = self.strong.pending.remove(&number) {
            self.retry_strong_request(request);
        }
    }

    /// Retries or abandons a request whose outcome is unknown.
    fn retry_strong_request(&mut self, mut request: Request) {
        if self.in_final_reads || self.strong.rng.roll(Chance::percent(60)) && !self.healing {
            if let Work::Write(write) = &mut request.work {
                write.may_be_applied = true;
            }
            request.is_retry = true;
            return self.send_strong_request(request);
        }
        self.finish_strong_call(&request, ObservedOutcome::Unknown);
    }

    fn finish_strong_call(&mut self, request: &Request, outcome: ObservedOutcome) {
        self.record_skew();
        let call = &mut self.history.strong.calls[request.call];
        if let ObservedOutcome::State(state) | ObservedOutcome::ConditionFailed(state) = &outcome {
            let has_value = state.value.is_some();
            self.strong.last_versions[call.key] = if has_value { state.version } else { 0 };
        }
        (call.ended_at, call.outcome) = (self.now, outcome);
        let delay = self.strong.rng.exponential(self.strong.think_time);
        self.schedule(delay, Event::NextStrongCall(request.client));
    }

    /// Updates the bound on clock skew. Each clock may be off in either direction, and has millisecond
    /// resolution.
    fn record_skew(&mut self) {
        let max_offset =
            self.nodes.iter().map(|node| node.clock_skew_ms.unsigned_abs()).max().unwrap_or(0);
        let skew = &mut self.history.strong.max_skew;
        *skew = Duration::from_millis(2 * max_offset + 1).max(*skew);
    }

    /// Reads each key after everything has healed.
    pub(super) fn read_all_strong(&mut self) -> Vec<usize> {
        let keys = 0..self.strong.keys.len();
        keys.map(|key| self.start_strong_call(0, key, StrongOp::Read, Duration::from_secs(5)))
            .collect()
    }

    /// Records which of the final reads got no response.
    pub(super) fn record_unanswered_reads(&mut self, final_reads: Vec<usize>) {
        let history = &mut self.history.strong;
        let unanswered = final_reads
            .into_iter()
            .filter(|&call| history.calls[call].outcome == ObservedOutcome::Unknown);
        history.unanswered = unanswered.collect();
    }
}
