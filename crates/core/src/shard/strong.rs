//! Strong keys ([`crate::strong`]): proposes changes for clients, and answers proposers as an owner.
//!
//! Any node may propose; `routing` chooses one. [`StrongKeys`] has all the state, and reaches the rest of its shard only
//! through a [`Host`].

mod glance;
mod host;
mod owner;
mod reply;
mod request;
mod routing;

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::partition_of;
use crate::collections::{NodeSet, Table};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::object::{Ballot, ObjectKey, WriteId};
use crate::peers::RequestKind;
use crate::protocol::effect::{DiskRoom, Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{RequestError, StrongReply, StrongRequest};
use crate::random::Random;
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::strong::{self, Acceptor, Answer, Ask, Change, Proposer, Request, Step, Work};
use crate::time::{Deadline, Instant, Now};
use crate::token::Partition;
use crate::turn::{Event, Turn};

pub(super) use host::Host;
pub(super) use owner::{Asker, Question};
pub(super) use reply::refuse;
pub(super) use request::{Origin, Parsed};

/// How many proposers without requests are kept, so that the next write to their keys needs one round trip.
const MAX_IDLE: usize = 4096;

/// The strong keys of a shard.
#[derive(Clone, Debug)]
pub(super) struct StrongKeys {
    random: Random,
    acceptor: Acceptor,
    /// Questions that wait until a higher ceiling is on disk.
    raising: Option<owner::Raising>,
    proposers: Table<RequestId, Box<Proposing>>,
    by_key: Table<ObjectKey, RequestId>,
    /// The highest round that owners have promised to others, by partition.
    seen: BTreeMap<Partition, u64>,
    requests: Table<RequestId, Pending>,
}

/// The proposer of a key.
#[derive(Clone, Debug)]
struct Proposing {
    key: ObjectKey,
    proposer: Proposer,
    /// The epoch by which its owners were chosen.
    epoch: Epoch,
    /// The epoch that an owner has required.
    told: Option<Epoch>,
    /// The next timer that counts.
    timer: Option<Instant>,
}

/// What is needed to reply to a request.
#[derive(Clone, Debug)]
struct Call {
    info: RequestInfo,
    origin: Origin,
    key: ObjectKey,
}

/// A request that has no outcome yet.
#[derive(Clone, Debug)]
struct Pending {
    call: Call,
    at: Place,
}

/// Where a request is executed.
#[derive(Clone, Debug)]
enum Place {
    /// By the proposer with this id.
    Here(RequestId),
    Forwarded(Box<routing::Forwarded>),
    Glance(glance::Glance),
}

impl StrongKeys {
    pub(super) fn new(random: Random) -> Self {
        Self {
            random,
            acceptor: Acceptor::default(),
            raising: None,
            proposers: Table::default(),
            by_key: Table::default(),
            seen: BTreeMap::new(),
            requests: Table::default(),
        }
    }

    /// A round that no ballot here has exceeded.
    pub(super) const fn ceiling(&self) -> u64 {
        self.acceptor.ceiling()
    }

    /// How many requests are in progress.
    pub(super) fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Whether a request or a proposer has this id.
    pub(super) fn owns(&self, id: RequestId) -> bool {
        self.requests.contains_key(&id) || self.proposers.contains_key(&id)
    }

    /// Whether this is a proposer that has nothing to try again.
    pub(super) fn is_resting(&self, id: RequestId) -> bool {
        self.proposers.get(&id).is_some_and(|proposing| proposing.timer.is_none())
    }

    /// Begins a request: here, or at the owner that usually proposes for its key.
    pub(super) fn begin(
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
        if let Work::Write(write) = &mut work {
            if write.id == WriteId::default() {
                write.id = self.draw_id();
            }
            let needs_room = !matches!(write.change, Change::Delete | Change::Expire(_));
            if needs_room && host.turn().disk != DiskRoom::Enough {
                return call.reply(Err(RequestError::DiskReserve), host);
            }
        }
        host.turn().set_timer(info.deadline.at(), Timer::Deadline(info.id));
        let may_glance = work == Work::Read && origin.is_client();
        match may_glance.then(|| glance::witnesses(&call.key, host)).flatten() {
            Some(witnesses) => self.glance(call, witnesses, host),
            None => self.route(call, work, routing::Tried::default(), host),
        }
    }

    /// Starts a Paxos round for a key that a task has found divergent or expired.
    pub(super) fn repair(&mut self, key: ObjectKey, task: RequestId, host: &mut Host<'_, '_>) {
        let (began, id) = (host.now().instant, host.turn().ids.next());
        let deadline = Deadline::after(began, Deadline::MAX_TIMEOUT / 4);
        let request = StrongRequest { key, work: Work::Repair, context: None };
        self.begin(RequestInfo { id, began, deadline }, Origin::Task(task), request, host);
    }

    /// Handles an event of the request or proposer with this id.
    pub(super) fn on(&mut self, id: RequestId, event: Event, host: &mut Host<'_, '_>) {
        match event {
            Event::Answered(from, ShardMessage::StrongAnswered { number, answer, .. }) => {
                self.on_answer(id, from, number, *answer, host);
            }
            Event::Answered(from, ShardMessage::StrongReplied { result, .. }) => {
                self.on_reply(id, from, *result, host);
            }
            Event::NotSent(to) => self.reroute(id, to, host),
            Event::Again => self.on_again(id, host),
            Event::Deadline => self.on_deadline(id, host),
            _ => {}
        }
    }

    /// The view has changed, so keys may have other owners.
    pub(super) fn on_view_changed(&mut self, host: &mut Host<'_, '_>) {
        for id in self.proposers.keys(|_| true) {
            self.renew_owners(id, host);
        }
    }

    fn draw_id(&mut self) -> WriteId {
        WriteId(u128::from(self.random.bits()) << 64 | u128::from(self.random.bits()))
    }

    /// Ends a request with this result, if it is still in progress.
    fn finish(
        &mut self,
        id: RequestId,
        result: Result<StrongReply, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        if let Some(pending) = self.requests.remove(&id) {
            pending.call.reply(result, host);
        }
    }

    /// Passes a request to this node's proposer.
    fn propose(&mut self, call: Call, work: Work, host: &mut Host<'_, '_>) {
        let mut turn = host.turn();
        if let Err(lost) = turn.replica.admit_strong(&call.key, &work, turn.store, turn.out) {
            return call.reply(Err(RequestError::Damaged(lost.0)), host);
        }
        let (id, info) = (self.proposer_of(&call.key, &mut turn), call.info);
        let safe_time = (work == Work::Repair)
            .then(|| turn.view.safe_time(partition_of(turn.view, &call.key), turn.now));
        self.requests.insert(info.id, Pending { call, at: Place::Here(id) });
        let request = Request { number: info.id.to_bits(), deadline: info.deadline, work };
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.safe_time = safe_time.unwrap_or(proposer.safe_time);
            proposer.request(request, draw, now, step);
        });
    }

    fn proposer_of(&mut self, key: &ObjectKey, turn: &mut Turn<'_>) -> RequestId {
        if let Some(id) = self.by_key.get(key) {
            return *id;
        }
        self.evict_idle();
        let (id, partition) = (turn.ids.next(), partition_of(turn.view, key));
        let (epoch, owners) = voters(turn.view, key, None);
        let seen = self.seen.get(&partition).copied().unwrap_or_default();
        let seen = seen.max(turn.replica.rounds.of(partition).0);
        let round_trips =
            owners.iter().flat_map(|set| set.iter()).map(|&owner| turn.peers.round_trip(owner));
        let round_trip = round_trips.max().unwrap_or_default();
        let mut proposer = Proposer::new(turn.view.me, owners.into_vec(), seen);
        proposer.round_trip = round_trip;
        let key = key.detached();
        self.by_key.insert(key.clone(), id);
        let proposing = Proposing { key, proposer, epoch, told: None, timer: None };
        self.proposers.insert(id, Box::new(proposing));
        id
    }

    /// Drops proposers without requests if there are many.
    fn evict_idle(&mut self) {
        if self.proposers.len() <= 2 * MAX_IDLE {
            return;
        }
        for id in self.proposers.keys(|it| it.proposer.is_idle()).into_iter().take(MAX_IDLE) {
            if let Some(gone) = self.proposers.remove(&id) {
                self.by_key.remove(&gone.key);
            }
        }
    }

    /// Steps a proposer, then replies to its finished requests and sends its questions.
    fn step_proposer(
        &mut self,
        id: RequestId,
        host: &mut Host<'_, '_>,
        act: impl FnOnce(&mut Proposer, u64, Now, &mut Step),
    ) {
        let draw = self.random.bits();
        let Some(proposing) = self.proposers.get_mut(&id) else { return };
        let mut step = Step::default();
        proposing.proposer.dissent = host.view().dissent;
        act(&mut proposing.proposer, draw, host.now(), &mut step);
        match proposing.proposer.next_timer() {
            Some(at) if proposing.timer.is_none_or(|timer| at < timer) => {
                proposing.timer = Some(at);
                host.turn().set_timer(at, Timer::Again(id));
            }
            Some(_) => {}
            None => proposing.timer = None,
        }
        for (number, outcome) in step.outcomes {
            if let Some(Pending { call, at }) = self.requests.remove(&RequestId::from_bits(number))
            {
                debug_assert!(matches!(at, Place::Here(_)), "a proposer of this node executes it");
                let result = reply::result_of(outcome, majority(host.view(), &call.key));
                call.reply(result, host);
            }
        }
        for ask in step.asks {
            self.ask_owners(id, ask, host);
        }
    }

    /// Sends a proposer's question to owners of its key. This node may be one of them.
    fn ask_owners(&mut self, request: RequestId, ask: Ask, host: &mut Host<'_, '_>) {
        let Some(proposing) = self.proposers.get(&request) else { return };
        let turn = host.turn();
        if proposing.told.is_some_and(|told| turn.view.ring_version() < told.ring) {
            // Others may own the key by the ring that this node has yet to learn. The proposer tries again.
            return;
        }
        let (key, epoch, me) = (proposing.key.clone(), proposing.epoch, turn.view.me);
        let round = turn.replica.rounds.of(partition_of(turn.view, &key));
        let Ask { number, to, mut question } = ask;
        if let strong::Question::Accept { state, .. } = &mut question {
            *state = std::mem::take(state).with_manifest(&key);
        }
        for &node in &*to {
            let (key, question) = (key.clone(), question.clone());
            if node == me {
                let asker = Asker { node, request, number };
                self.on_question(Question { asker, epoch, round, key, question }, host);
            } else {
                let message = ShardMessage::AskStrong {
                    request,
                    number,
                    epoch,
                    round,
                    key,
                    question: Box::new(question),
                };
                host.turn().send(node, message);
            }
        }
    }

    /// The timer of a proposer, or of a slow read, has fired.
    fn on_again(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(proposing) = self.proposers.get_mut(&id) else {
            return self.hedge_read(id, host);
        };
        if proposing.timer.take_if(|timer| *timer <= host.now().instant).is_some() {
            self.step_proposer(id, host, Proposer::on_timer);
        }
    }

    /// An owner has answered the question `number` of a proposer, or a glance.
    fn on_answer(
        &mut self,
        id: RequestId,
        from: NodeId,
        number: u64,
        answer: Result<Answer, Epoch>,
        host: &mut Host<'_, '_>,
    ) {
        let Some(proposing) = self.proposers.get_mut(&id) else {
            return self.on_glance_answer(id, from, answer, host);
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(epoch) if Some(epoch) <= proposing.told => return,
            Err(epoch) => {
                proposing.told = Some(epoch);
                if host.view().ring_version() < epoch.ring {
                    host.turn().out.push(Effect::NewerRing { at: from, version: epoch.ring });
                }
                return self.renew_owners(id, host);
            }
        };
        if let Answer::Outbid(Ballot { round, .. }) = answer {
            let seen = self.seen.entry(partition_of(host.view(), &proposing.key)).or_default();
            *seen = round.max(*seen);
        }
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.answer(from, (number, answer), draw, now, step);
        });
    }

    /// Finds the owners of a proposer's key anew. What was asked by an older epoch is asked again.
    fn renew_owners(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(proposing) = self.proposers.get_mut(&id) else { return };
        let (epoch, owners) = voters(host.view(), &proposing.key, proposing.told);
        let is_later = epoch > proposing.epoch;
        proposing.epoch = epoch;
        self.step_proposer(id, host, |proposer, draw, now, step| {
            proposer.owned_by(owners.into_vec(), draw, now, step);
            if is_later && step.asks.is_empty() {
                proposer.begin_again(draw, now, step);
            }
        });
    }

    fn on_deadline(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(Pending { call, at }) = self.requests.get(&id) else { return };
        match at {
            &Place::Here(proposer) => self.step_proposer(proposer, host, |proposer, _, _, step| {
                proposer.give_up(id.to_bits(), step);
            }),
            Place::Glance(_) => {
                let needed = majority(host.view(), &call.key);
                self.finish(id, Err(RequestError::ReadTimeout { needed, answered: 1 }), host);
            }
            Place::Forwarded(forwarded) => {
                let waited = host.now().instant.since(call.info.began);
                host.turn().suspect((forwarded.to, RequestKind::Put), waited, call.info.deadline);
                self.abandon(id, host);
            }
        }
    }
}

/// The sets of owners of which a majority each must agree, and the epoch by which they were chosen: those of both
/// rings while the partition moves. These are all owners, whatever the bucket's `n`, which some nodes may not know.
fn voters(view: &View, key: &ObjectKey, told: Option<Epoch>) -> (Epoch, SmallVec<[NodeSet; 2]>) {
    let partition = partition_of(view, key);
    let Some(ring) = &view.ring else { return (view.epoch(partition), SmallVec::new()) };
    let place = view.placement(ring, partition, told);
    let owners = place.rings().flat_map(|ring| voters_among(view, &ring.table[partition.index()]));
    (place.epoch, owners.collect())
}

/// The sets of which a majority each must agree: normally one, with all owners. If no majority of them lives, any survivor
/// may be the only one with the last write. Then each is a set of its own, so that all must answer.
fn voters_among(view: &View, owners: &[NodeId]) -> SmallVec<[NodeSet; 1]> {
    let living = owners.iter().copied().filter(|owner| !view.dead.contains(owner));
    if (1..=owners.len() / 2).contains(&living.clone().count()) {
        return living.map(|survivor| NodeSet::from_iter([survivor])).collect();
    }
    SmallVec::from_buf([owners.iter().copied().collect()])
}

/// How many owners have to agree.
fn majority(view: &View, key: &ObjectKey) -> u8 {
    owner_count(view, key) / 2 + 1
}

fn owner_count(view: &View, key: &ObjectKey) -> u8 {
    let partition = partition_of(view, key);
    view.ring.as_ref().map_or(1, |ring| ring.table[partition.index()].len() as u8)
}
