//! A shard's handling of strong keys ([`crate::strong`]). The shard acts as a proposer for client requests,
//! and as an acceptor for the keys that it owns.
//!
//! Any node may propose, and `routing` chooses which one does. [`StrongKeys`] holds all of the state, and
//! accesses the rest of the shard only through a [`Host`].

mod fast_read;
mod host;
mod laggards;
mod owner;
mod reply;
mod request;
mod routing;

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use super::partition_of;
use super::rounds::may_propose;
use crate::collections::{KeyHasher, NodeSet, Table};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::object::{Ballot, ObjectKey, WriteId};
use crate::peers::RequestKind;
use crate::peers::delivery::WatchedWrite;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{RequestError, StrongOutcome, StrongRequest};
use crate::random::Random;
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::step::{Event, StepContext, StrongRepair};
use crate::strong::{
    self, Acceptor, Outgoing, PaxosResponse, Proposer, Request, Step, Work, transfer_time,
};
use crate::time::{Deadline, Instant, Now};
use crate::token::Partition;

pub(super) use host::Host;
pub(super) use owner::{IncomingPaxos, Requester};
pub(super) use reply::refuse;
pub(super) use request::{Origin, ParsedRequest};

/// Number of idle proposers kept, so that the next write to their keys needs only one round trip.
const MAX_IDLE_PROPOSERS: usize = 4096;

/// A shard's proposer and acceptor state for strong keys.
#[derive(Clone, Debug)]
pub(super) struct StrongKeys {
    random: Random,
    acceptor: Acceptor,
    /// Paxos requests waiting for a higher ceiling to sync.
    pending_ceiling: Option<owner::PendingCeiling>,
    proposers: Table<RequestId, Box<ProposerEntry>>,
    by_key: Table<ObjectKey, RequestId>,
    /// The highest ballot round that owners have promised to competing proposers, by partition.
    highest_rounds: BTreeMap<Partition, u64>,
    laggards: laggards::Laggards,
    requests: Table<RequestId, PendingRequest>,
    /// The state sizes of recent repairs, some of which may have ended.
    repair_bytes: BTreeMap<RequestId, usize>,
}

/// The proposer of a key.
#[derive(Clone, Debug)]
struct ProposerEntry {
    key: ObjectKey,
    proposer: Proposer,
    /// The epoch at which the key's owners were determined.
    epoch: Epoch,
    /// A later epoch required by one of the owners.
    required_epoch: Option<Epoch>,
    /// The due time of the active timer. Other timers are stale.
    timer: Option<Instant>,
}

/// The data needed to reply to a request.
#[derive(Clone, Debug)]
struct Call {
    info: RequestInfo,
    origin: Origin,
    key: ObjectKey,
}

/// A request that has no outcome yet.
#[derive(Clone, Debug)]
struct PendingRequest {
    call: Call,
    executor: Executor,
}

/// Where a request is executed.
#[derive(Clone, Debug)]
enum Executor {
    /// The local proposer with this id.
    Local(RequestId),
    Forwarded(Box<routing::ForwardedRequest>),
    FastRead(fast_read::FastRead),
}

impl StrongKeys {
    pub(super) fn new(random: Random) -> Self {
        let hasher = KeyHasher::new(&random);
        Self {
            random,
            acceptor: Acceptor::new(hasher),
            pending_ceiling: None,
            proposers: Table::default(),
            by_key: Table::with_hasher(hasher),
            highest_rounds: BTreeMap::new(),
            laggards: laggards::Laggards::default(),
            requests: Table::default(),
            repair_bytes: BTreeMap::new(),
        }
    }

    /// An upper bound on the rounds of all local ballots.
    pub(super) const fn ceiling(&self) -> u64 {
        self.acceptor.ceiling()
    }

    /// Number of requests in progress.
    pub(super) fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Whether a request or a proposer has this id.
    pub(super) fn owns(&self, id: RequestId) -> bool {
        self.requests.contains_key(&id) || self.proposers.contains_key(&id)
    }

    /// Whether `id` is a proposer with no retry scheduled.
    pub(super) fn is_idle_proposer(&self, id: RequestId) -> bool {
        self.proposers.get(&id).is_some_and(|entry| entry.timer.is_none())
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_key.len(), self.proposers.len(), "each key has one proposer");
        for (id, entry) in self.proposers.sorted(|_| true) {
            assert_eq!(self.by_key.get(&entry.key), Some(&id), "proposers are indexed by key");
        }
    }

    /// Starts a request, either locally or at the key's preferred proposer.
    pub(super) fn start(
        &mut self,
        info: RequestInfo,
        origin: Origin,
        request: StrongRequest,
        host: &mut Host<'_, '_>,
    ) {
        let StrongRequest { key, mut work, .. } = request;
        let call = Call { info, origin, key };
        if let Err(inactive) = host.view().lifecycles.check(&call.key) {
            return call.reply(Err(inactive.into()), host);
        }
        if let Work::Write(write) = &mut work
            && write.id == WriteId::default()
        {
            write.id = self.random_write_id();
        }
        host.cx().set_timer(info.deadline.at(), Timer::Deadline(info.id));
        let may_fast_read = work == Work::Read && origin.is_client();
        match may_fast_read.then(|| fast_read::choose_targets(&call.key, host)).flatten() {
            Some(targets) => self.start_fast_read(call, targets, host),
            None => self.route(call, work, routing::Attempts::default(), host),
        }
    }

    /// Starts a Paxos round for a key that a task has found divergent or expired.
    pub(super) fn repair(&mut self, repair: StrongRepair, host: &mut Host<'_, '_>) {
        let StrongRepair { key, task, bytes } = repair;
        let (started_at, id) = (host.now().instant, host.cx().ids.next());
        let deadline = Deadline::after(
            started_at,
            Deadline::MAX_TIMEOUT.min(Deadline::MAX_TIMEOUT / 4 + 4 * transfer_time(bytes)),
        );
        let request = StrongRequest { key: key.clone(), work: Work::Repair, context: None };
        self.start(RequestInfo { id, started_at, deadline }, Origin::Task(task), request, host);
        self.repair_bytes.insert(id, bytes);
        if let Some(entry) = self.by_key.get(&key).and_then(|id| self.proposers.get_mut(id)) {
            entry.proposer.expect_bytes(bytes);
        }
    }

    /// How many of these repairs may start, given the size of those in flight.
    pub(super) fn admit_repairs(&mut self, queued: &[StrongRepair]) -> usize {
        self.repair_bytes.retain(|id, _| self.requests.contains_key(id));
        let mut in_flight: usize = self.repair_bytes.values().sum();
        let fits = |repair: &&StrongRepair| {
            let has_room = in_flight < StrongRepair::MAX_BYTES;
            in_flight += repair.bytes;
            has_room
        };
        queued.iter().take_while(fits).count()
    }

    /// Handles an event for the request or proposer with this id.
    pub(super) fn on_event(&mut self, id: RequestId, event: Event, host: &mut Host<'_, '_>) {
        match event {
            Event::Response(from, ShardMessage::PaxosResponse { number, response, .. }) => {
                self.on_paxos_response(id, from, number, *response, host);
            }
            Event::Response(from, ShardMessage::StrongResponse { result, .. }) => {
                self.on_forward_response(id, from, *result, host);
            }
            Event::NotSent(to) => self.reroute(id, to, host),
            Event::Retry => self.on_retry(id, host),
            Event::Deadline => self.on_deadline(id, host),
            _ => {}
        }
    }

    /// Refreshes every proposer's owners after a view change.
    pub(super) fn on_view_changed(&mut self, host: &mut Host<'_, '_>) {
        for id in self.proposers.keys(|_| true) {
            self.refresh_owners(id, host);
        }
    }

    fn random_write_id(&mut self) -> WriteId {
        WriteId(u128::from(self.random.bits()) << 64 | u128::from(self.random.bits()))
    }

    /// Ends a request with this result, if it is still in progress.
    fn finish(
        &mut self,
        id: RequestId,
        result: Result<StrongOutcome, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        if let Some(pending) = self.requests.remove(&id) {
            pending.call.reply(result, host);
        }
    }

    /// Passes a request to this node's proposer.
    fn propose(&mut self, call: Call, work: Work, host: &mut Host<'_, '_>) {
        let mut cx = host.cx();
        if let Err(lost) = cx.replica.admit_strong(&call.key, &work, cx.store, cx.out) {
            return call.reply(Err(RequestError::Damaged(lost.0)), host);
        }
        let (id, info) = (self.get_or_create_proposer(&call.key, &mut cx), call.info);
        let safe_time = (work == Work::Repair)
            .then(|| cx.view.safe_time(partition_of(cx.view, &call.key), cx.now));
        let dropped_at = cx.view.lifecycles.dropped_at(call.key.bucket(), cx.now.wall);
        self.requests.insert(info.id, PendingRequest { call, executor: Executor::Local(id) });
        let request = Request { id: info.id.to_bits(), deadline: info.deadline, work };
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.safe_time = safe_time.unwrap_or(proposer.safe_time);
            proposer.dropped_at = dropped_at;
            proposer.request(request, draw, now, step);
        });
    }

    fn get_or_create_proposer(&mut self, key: &ObjectKey, cx: &mut StepContext<'_>) -> RequestId {
        if let Some(id) = self.by_key.get(key) {
            return *id;
        }
        self.evict_idle();
        let (id, partition) = (cx.ids.next(), partition_of(cx.view, key));
        let (epoch, owners) = voters(cx.view, key, None);
        let highest_round = self.highest_rounds.get(&partition).copied().unwrap_or_default();
        let highest_round = highest_round.max(cx.replica.rounds.get(partition).0);
        let round_trip = max_round_trip(&owners, cx);
        let mut proposer = Proposer::new(cx.view.me, owners.into_vec(), highest_round);
        proposer.round_trip = round_trip;
        let key = key.detached();
        self.by_key.insert(key.clone(), id);
        let entry = ProposerEntry { key, proposer, epoch, required_epoch: None, timer: None };
        self.proposers.insert(id, Box::new(entry));
        id
    }

    /// Evicts idle proposers if there are too many.
    fn evict_idle(&mut self) {
        if self.proposers.len() <= 2 * MAX_IDLE_PROPOSERS {
            return;
        }
        for id in self
            .proposers
            .keys(|entry| entry.proposer.is_idle())
            .into_iter()
            .take(MAX_IDLE_PROPOSERS)
        {
            let evicted = self.proposers.remove(&id).expect("the id is from this table");
            self.by_key.remove(&evicted.key);
        }
    }

    /// Steps a proposer, then replies to its finished requests and sends its Paxos messages.
    fn step_proposer(
        &mut self,
        id: RequestId,
        host: &mut Host<'_, '_>,
        action: impl FnOnce(&mut Proposer, u64, Now, &mut Step),
    ) {
        let draw = self.random.bits();
        let Some(entry) = self.proposers.get_mut(&id) else { return };
        let mut step = Step::default();
        entry.proposer.dissent = host.view().strong_dissent();
        action(&mut entry.proposer, draw, host.now(), &mut step);
        match entry.proposer.next_timer() {
            Some(at) if entry.timer.is_none_or(|timer| at < timer) => {
                entry.timer = Some(at);
                host.cx().set_timer(at, Timer::Retry(id));
            }
            Some(_) => {}
            None => entry.timer = None,
        }
        for (number, outcome) in step.outcomes {
            if let Some(PendingRequest { call, executor }) =
                self.requests.remove(&RequestId::from_bits(number))
            {
                debug_assert!(
                    matches!(executor, Executor::Local(_)),
                    "the request must belong to a local proposer"
                );
                let result = reply::result_of(outcome, majority(host.view(), &call.key));
                call.reply(result, host);
            }
        }
        for outgoing in step.outgoing {
            self.send_to_owners(id, outgoing, host);
        }
    }

    /// Sends a proposer's request to the key's owners, which may include this node.
    fn send_to_owners(&mut self, request: RequestId, outgoing: Outgoing, host: &mut Host<'_, '_>) {
        let Some(entry) = self.proposers.get(&request) else { return };
        let cx = host.cx();
        if entry.required_epoch.is_some_and(|required| cx.view.ring_version() < required.ring) {
            // The key may have other owners in a ring that this node doesn't have yet. The proposer will
            // retry.
            return;
        }
        let (key, epoch, me) = (entry.key.clone(), entry.epoch, cx.view.me);
        let partition = partition_of(cx.view, &key);
        let round = cx.replica.rounds.get(partition);
        let Outgoing { id, to, request: mut body } = outgoing;
        if matches!(body, strong::PaxosRequest::Prepare(_))
            && !may_propose(partition, cx.view, &cx.replica.rounds)
        {
            return;
        }
        if let strong::PaxosRequest::Accept { state, .. } = &mut body {
            *state = std::mem::take(state).with_manifest(&key);
        }
        for &node in &*to {
            let (key, body) = (key.clone(), body.clone());
            if node == me {
                let requester = Requester { node, request, number: id };
                self.on_paxos_request(IncomingPaxos { requester, epoch, round, key, body }, host);
            } else {
                let cx = host.cx();
                if matches!(body, strong::PaxosRequest::Accept { .. })
                    && cx.view.is_in_other_region(node)
                {
                    let write = WatchedWrite { request, number: id, owner: node };
                    cx.deliveries.watch(write, partition, cx.now.instant);
                }
                let message = ShardMessage::Paxos {
                    request,
                    number: id,
                    epoch,
                    round,
                    key,
                    body: Box::new(body),
                };
                host.cx().send(node, message);
            }
        }
    }

    /// Handles a proposer's retry timer or a slow read's hedge timer.
    fn on_retry(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(entry) = self.proposers.get_mut(&id) else {
            return self.hedge_read(id, host);
        };
        if entry.timer.take_if(|timer| *timer <= host.now().instant).is_some() {
            // With an estimate that is too low, each retry would discard the responses to the previous attempt.
            let (_, owners) = voters(host.view(), &entry.key, entry.required_epoch);
            entry.proposer.round_trip = max_round_trip(&owners, &host.cx());
            self.step_proposer(id, host, Proposer::on_timer);
        }
    }

    /// Handles an owner's response to a proposer's request `number`, or to a fast read.
    fn on_paxos_response(
        &mut self,
        id: RequestId,
        from: NodeId,
        number: u64,
        response: Result<PaxosResponse, Epoch>,
        host: &mut Host<'_, '_>,
    ) {
        let Some(entry) = self.proposers.get_mut(&id) else {
            return self.on_fast_read_response(id, from, response, host);
        };
        let response = match response {
            Ok(response) => response,
            Err(epoch) if Some(epoch) <= entry.required_epoch => return,
            Err(epoch) => {
                entry.required_epoch = Some(epoch);
                if host.view().ring_version() < epoch.ring {
                    host.cx().out.push(Effect::NewerRing { peer: from, version: epoch.ring });
                }
                return self.refresh_owners(id, host);
            }
        };
        if let PaxosResponse::Outbid(Ballot { round, .. }) = response {
            let highest =
                self.highest_rounds.entry(partition_of(host.view(), &entry.key)).or_default();
            *highest = round.max(*highest);
        }
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.on_response(from, number, response, draw, now, step);
        });
    }

    /// Recomputes the owners of a proposer's key. Requests sent at an older epoch are resent.
    fn refresh_owners(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(entry) = self.proposers.get_mut(&id) else { return };
        let (epoch, owners) = voters(host.view(), &entry.key, entry.required_epoch);
        let is_later = epoch > entry.epoch;
        entry.epoch = epoch;
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.set_owners(owners.into_vec(), draw, now, step);
            if is_later && step.outgoing.is_empty() {
                proposer.restart(draw, now, step);
            }
        });
    }

    fn on_deadline(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(PendingRequest { call, executor }) = self.requests.get(&id) else { return };
        match executor {
            &Executor::Local(proposer) => {
                self.step_proposer(proposer, host, |proposer, _, _, step| {
                    proposer.cancel(id.to_bits(), step);
                });
            }
            Executor::FastRead(_) => {
                let needed = majority(host.view(), &call.key);
                self.finish(id, Err(RequestError::ReadTimeout { needed, received: 1 }), host);
            }
            Executor::Forwarded(forwarded) => {
                let elapsed = host.now().instant.since(call.info.started_at);
                host.cx().suspect(forwarded.to, RequestKind::Put, elapsed, call.info.deadline);
                self.abandon(id, host);
            }
        }
    }
}

/// Returns the voter sets, each of which needs a majority, and their epoch. A moving partition has the sets
/// of both rings. All owners vote regardless of the bucket's `n`, which some nodes may not know.
fn voters(
    view: &View,
    key: &ObjectKey,
    required_epoch: Option<Epoch>,
) -> (Epoch, SmallVec<[NodeSet; 2]>) {
    let partition = partition_of(view, key);
    let Some(ring) = &view.ring else { return (view.epoch(partition), SmallVec::new()) };
    let placement = view.placement(ring, partition, required_epoch);
    let owners =
        placement.rings().flat_map(|ring| view.voters_among(&ring.table[partition.index()]));
    (placement.epoch, owners.collect())
}

/// The size of a majority of the key's owners.
fn majority(view: &View, key: &ObjectKey) -> u8 {
    owner_count(view, key) / 2 + 1
}

fn owner_count(view: &View, key: &ObjectKey) -> u8 {
    let partition = partition_of(view, key);
    view.ring.as_ref().map_or(1, |ring| ring.table[partition.index()].len() as u8)
}

/// The round trip to the most distant owner.
fn max_round_trip(owners: &[NodeSet], cx: &StepContext<'_>) -> Duration {
    let round_trip =
        |&owner: &NodeId| cx.peers.round_trip(owner).max(cx.peers.probes.probe_time(owner));
    owners.iter().flat_map(|set| set.iter()).map(round_trip).max().unwrap_or_default()
}
