//! Delivers client calls to nodes, and responses back to clients.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::object::Content;
use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, Precedence, PutRequest, RequestError,
    Response,
};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::Deadline;

use super::{Life, World};
use crate::client::{Action, PlannedCall, SavedContext, read_all_quorum};
use crate::event::{Event, Process};
use crate::history::{
    Call, CallKind, CallOutcome, CallStart, ReadResult, RequiredAcks, Seen, WriteKind,
    read_versions,
};
use crate::inspect::{covers_write, durable_hint, durable_object, is_collected};
use crate::node::{Node, StopState};
use crate::payload::{CallId, payload};
use crate::rng::Chance;

/// How long past its timeout a client waits for a healthy node's response.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// Whether `r` or `w` follows the number of replicas, as it does by default.
fn is_majority(level: Option<Level>) -> bool {
    level.is_none_or(|level| level == Level::Quorum)
}

impl World {
    pub(super) fn next_call(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let mut plan = self.clients[client].next(&self.layout);
        if matches!(self.life, Life::Service | Life::Elastic) {
            plan.node = self.load_balance(plan.node);
        }
        self.start_call(client, plan);
    }

    /// Simulates a load balancer: returns the first node that accepts connections, starting at `preferred`.
    fn load_balance(&self, preferred: usize) -> usize {
        let candidates = (preferred..self.nodes.len()).chain(0..preferred);
        let accepts_calls =
            |&node: &usize| self.nodes[node].is_up() && self.nodes[node].stop == StopState::Running;
        candidates.into_iter().find(accepts_calls).unwrap_or(preferred)
    }

    /// Returns the first node that is a ring member, starting at `preferred`.
    fn next_member(&self, preferred: usize) -> usize {
        let mut candidates = (preferred..self.nodes.len()).chain(0..preferred);
        let is_member =
            |&node: &usize| self.layout.ring.members.contains_key(&self.layout.nodes[node]);
        candidates.find(is_member).unwrap_or(preferred)
    }

    fn start_call(&mut self, client: usize, plan: PlannedCall) -> CallId {
        let start = CallStart {
            key: plan.key,
            client,
            node: plan.node,
            site: self.layout.sites[plan.node],
            at: self.now,
        };
        let (call, operation) = self.operation(start, plan.action, plan.quorum);
        self.record_replicas(call);
        let delay = self.rng.duration(Duration::from_micros(50), Duration::from_millis(1));
        self.schedule(plan.timeout + RESPONSE_GRACE, Event::ClientTimeout(call));
        // This deadline is relative. `on_arrive` rebases it on the node's clock.
        let deadline = Deadline::after(stator_core::time::Instant::default(), plan.timeout);
        let request = ClientRequest { id: ClientRequestId(call.0), operation, deadline };
        self.schedule(delay, Event::Arrive { call, node: start.node, request: Box::new(request) });
        call
    }

    fn record_replicas(&mut self, call: CallId) {
        let &Call { key, site, .. } = self.history.call(call);
        for count in self.replica_counts(site, key).collect::<Vec<_>>() {
            self.history.record_replicas(call, count);
        }
    }

    fn operation(
        &mut self,
        start: CallStart,
        action: Action,
        quorum: QuorumSettings,
    ) -> (CallId, Operation) {
        let key = self.layout.keys[start.key].clone();
        let properties = self.layout.properties(start.key);
        let replicas = self
            .replica_counts(start.site, start.key)
            .next()
            .unwrap_or(0)
            .max(self.layout.replicas(start.key));
        if let Action::Get = action {
            let read =
                properties.read_quorum(replicas, &quorum).expect("clients use valid quorums");
            let call = self.history.start_get(start, read.r(), read.pr(), read.mode());
            if is_majority(quorum.r.or(properties.mutable.quorum.r)) {
                self.majority_calls.insert(call);
            }
            return (call, Operation::Get { key, quorum, with_context: true, members: None });
        }
        let write = properties.write_quorum(replicas, &quorum).expect("clients use valid quorums");
        let regions =
            if let Some(Level::Count(regions)) = quorum.region_confirms { regions } else { 1 };
        let required_acks = RequiredAcks {
            w: write.w(),
            dw: write.dw(),
            pw: write.pw(),
            regions,
            mode: write.mode(),
        };
        let (kind, saved) = match action {
            Action::Put { len, saved } => (WriteKind::Value(len), saved),
            Action::Delete(saved) => (WriteKind::Tombstone, Some(saved)),
            Action::Get | Action::BlindDelete => (WriteKind::BlindDelete, None),
        };
        let (context, seen) = match saved {
            Some(saved) => (Some(saved.context), saved.seen),
            None => (None, Seen::default()),
        };
        let call = self.history.start_write(start, kind, required_acks, &seen);
        if quorum.region_confirms == Some(Level::All) {
            self.all_regions_calls.insert(call);
        }
        if is_majority(quorum.w.or(properties.mutable.quorum.w)) {
            self.majority_calls.insert(call);
        }
        let value = match kind {
            WriteKind::Value(len) => payload(call, len),
            WriteKind::Tombstone => Content::Tombstone.into(),
            WriteKind::BlindDelete => {
                return (
                    call,
                    Operation::Delete { key, quorum, is_bulk: false, reports_stall: false },
                );
            }
        };
        (
            call,
            Operation::Put(Box::new(PutRequest {
                key,
                context,
                value,
                quorum,
                precedence: Precedence::Newest,
            })),
        )
    }

    pub(super) fn on_arrive(&mut self, call: CallId, node: usize, mut request: ClientRequest) {
        if !self.nodes[node].is_up() || self.nodes[node].stop != StopState::Running {
            let reason = "the node takes no connections".to_owned();
            self.finish_call(call, CallOutcome::Refused(reason));
            return;
        }
        let timeout = request.deadline.at().since(stator_core::time::Instant::default());
        request.deadline = Deadline::after(self.nodes[node].now(self.now).instant, timeout);
        let key = self.history.call(call).key;
        let shard = self.layout.shard_of(node, &self.layout.keys[key]);
        let process = self.nodes[node].process();
        self.nodes[node].pending_calls.insert(call);
        self.record_get(call);
        let input = stator_core::protocol::effect::Input::Client(request);
        self.schedule(Duration::ZERO, Event::step(process, shard, input));
    }

    pub(super) fn reply(&mut self, process: Process, call: CallId, reply: ClientResult) {
        if !self.nodes[process.node].pending_calls.remove(&call) {
            self.history.duplicate_responses.push(call);
            return;
        }
        self.record_replicas(call);
        if self.majority_calls.remove(&call) {
            self.history.require_majority(call);
        }
        let replicas = self.history.call(call).min_replicas;
        if let Ok(Response::Put(response)) = &reply {
            self.count_disks(call);
            self.check_region_confirms(call, response);
            if let Some((key, index)) = self.history.write_of(call) {
                let write = &mut self.history.keys[key].writes[index];
                write.replicas_at_ack = replicas;
                write.responses_at_ack = Some(response.replicas.total());
                write.primaries_at_ack = Some(response.replicas.primaries);
            }
        }
        match reply {
            Ok(Response::Get(ref response)) => {
                self.check_get(process.node, call, response);
                if let CallKind::Get { r, pr, .. } = self.history.call(call).kind
                    && (response.replicas.total() < r.min(replicas)
                        || response.replicas.primaries < pr.min(replicas))
                {
                    let (total, primaries) =
                        (response.replicas.total(), response.replicas.primaries);
                    let message = format!(
                        "the get #{} was answered by {total} nodes, {primaries} of them primaries: it needs r={r}, pr={pr}",
                        call.0
                    );
                    self.history.violations.push(message);
                }
            }
            Err(RequestError::NotEnoughReplicas { .. }) => self.check_refusal(process.node, call),
            Err(RequestError::Moving { .. }) => self.check_moving(process.node, call),
            Err(RequestError::Indeterminate { .. }) => self.check_indeterminate(call),
            Err(RequestError::DiskReserve) if self.needs_no_space(call) => {
                let message = format!("the delete #{} was refused for lack of disk space", call.0);
                self.history.violations.push(message);
            }
            _ => {}
        }
        let delay = self.rng.duration(Duration::from_micros(50), Duration::from_millis(1));
        let send_delay = self.nodes[process.node].send_delay;
        self.schedule(delay + send_delay, Event::Response(call, Box::new(reply)));
    }

    /// Whether a call is a delete that must work on a full disk. Only a long key waits, while a disk is critical.
    fn needs_no_space(&self, call: CallId) -> bool {
        let was_critical = self.critical_disk_until >= Some(self.history.call(call).started_at);
        let fullest_disk = if was_critical { DiskLevel::Critical } else { DiskLevel::Reserve };
        self.history.write_of(call).is_some_and(|(key, index)| {
            !matches!(self.history.keys[key].writes[index].kind, WriteKind::Value(_))
                && fullest_disk.fits_tombstone(&self.layout.keys[key])
        })
    }

    /// When a write is acknowledged, counts the owners for which some disk has a durable copy.
    fn count_disks(&mut self, call: CallId) {
        let Some((key, index)) = self.history.write_of(call) else { return };
        let Some(mint) = self.history.keys[key].writes[index].mints.first() else { return };
        let (minted_at, mut owners, site) =
            (mint.at, self.owners(key), self.history.call(call).site);
        owners.retain(|&owner| self.layout.site_of(owner) == site);
        let history = &self.history.keys[key];
        let is_collected = is_collected(history, index);
        let covers = |state| covers_write(history, index, &state);
        // An owner's own disk and the disks with a hint for the owner count as one copy, since the hint
        // will be delivered to the owner.
        let has_copy = |&&owner: &&NodeId| {
            let owner_disk = &self.nodes[self.layout.index_of(owner)].disk;
            let hint = |node: &Node| durable_hint(&node.disk, &history.name, owner);
            is_collected
                || durable_object(owner_disk, &history.name).is_some_and(covers)
                || self.nodes.iter().filter_map(hint).any(covers)
        };
        // Also count copies that a fault has since destroyed.
        let destroyed = match self.victims.len() {
            0 => u8::from(self.data_loss_at >= minted_at && self.data_loss_node.is_some()),
            victims => victims as u8,
        };
        let disks = owners.iter().filter(has_copy).count() as u8;
        self.history.keys[key].writes[index].durable_at_ack = Some(disks + destroyed);
        self.check_forgotten_ack(key, index, disks);
    }

    pub(super) fn on_response(&mut self, call: CallId, reply: ClientResult) {
        if self.history.call(call).outcome != CallOutcome::Pending {
            return;
        }
        let client = self.history.call(call).client;
        let key = self.history.call(call).key;
        match reply {
            Ok(Response::Get(response)) => {
                let saved = self.record_read(call, &response.state).zip(response.context);
                let saved = saved.map(|(seen, context)| SavedContext { context, seen });
                if !self.in_final_reads {
                    self.clients[client].on_read(key, saved);
                }
                self.finish_call(call, CallOutcome::Done);
            }
            Ok(Response::Put(reply)) => {
                let CallKind::Write(index) = self.history.call(call).kind else { return };
                let seen = self.history.seen_by_writer(key, index);
                self.clients[client].on_write(key, SavedContext { context: reply.context, seen });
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

    /// Records the result of a get and returns the writes that the client observed, or `None` if the call is
    /// not a get.
    fn record_read(
        &mut self,
        call: CallId,
        state: &stator_core::object::ObjectState,
    ) -> Option<Seen> {
        let &Call { key, started_at, kind, .. } = self.history.call(call);
        let CallKind::Get { r, mode, .. } = kind else { return None };
        let versions = read_versions(&self.history, key, state);
        let vector_len = state.vector().len();
        let is_final = self.in_final_reads;
        let read = ReadResult { call, started_at, r, mode, is_final, versions, vector_len };
        let seen = self.history.keys[key].seen_in(read.writes());
        self.history.keys[key].reads.push(read);
        Some(seen)
    }

    pub(super) fn on_connection_lost(&mut self, call: CallId) {
        self.finish_call(call, CallOutcome::Indeterminate("the node died".to_owned()));
    }

    pub(super) fn on_client_timeout(&mut self, call: CallId) {
        let record = self.history.call(call);
        if record.outcome != CallOutcome::Pending {
            return;
        }
        let node = &self.nodes[record.node];
        let healthy = node.is_up()
            && node.last_fault_at < record.started_at
            && node.paused_until.is_none()
            && node.hung_until.is_none()
            && node.send_delay.is_zero();
        if healthy {
            self.history.unanswered.push(call);
        }
        self.finish_call(call, CallOutcome::Indeterminate("no response".to_owned()));
    }

    /// Records a call's outcome and schedules the client's next call.
    fn finish_call(&mut self, call: CallId, outcome: CallOutcome) {
        if self.history.call(call).outcome != CallOutcome::Pending {
            return;
        }
        let client = self.history.call(call).client;
        let done = outcome == CallOutcome::Done;
        self.history.finish_call(call, self.now, outcome);
        self.expected_reads.remove(&call);
        if self.in_final_reads {
            return;
        }
        if !done {
            self.clients[client].on_failure();
        }
        let delay = self.clients[client].next_delay();
        self.schedule(delay, Event::NextCall(client));
    }

    /// Issues the final reads, which read every key from all its replicas.
    pub(super) fn read_all(&mut self) {
        self.in_final_reads = true;
        let quorum = read_all_quorum();
        for key in 0..self.layout.keys.len() {
            let use_random_node = self.rng.roll(Chance::percent(50));
            let node = if use_random_node { self.rng.index(self.nodes.len()) } else { 0 };
            let node = if self.is_elastic() { self.next_member(node) } else { node };
            let timeout = Duration::from_secs(10);
            let call =
                self.start_call(0, PlannedCall { key, node, action: Action::Get, quorum, timeout });
            self.history.final_reads.push(call);
            // Reads must not pile up, since a shard may admit only four. Each can wait for the disk three times.
            let disk_time = 6 * self.tuning.read_ahead.unwrap_or_default();
            let network_time = Duration::from_millis(5) + 4 * self.network.zone_delay;
            self.run_until(self.now.after(network_time + disk_time));
        }
    }
}
