//! Strong keys ([`crate::strong`]): proposes changes for clients, and answers proposers as an owner.
//!
//! Any node may propose; `routing` chooses one.

mod glance;
mod owner;
mod reply;
mod routing;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Shard;
use crate::coordinator::RequestInfo;
use crate::coordinator::forwarded::Admission;
use crate::identity::NodeId;
use crate::object::{Ballot, ObjectKey, WriteId};
use crate::peers::RequestKind;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::RequestId;
use crate::protocol::request::{RequestError, StrongRequest};
use crate::random::Random;
use crate::replica::StoreKey;
use crate::ring::transfer::Epoch;
use crate::strong::{Acceptor, Answer, Proposer, Request, Step, Work};
use crate::time::{Deadline, Instant, Now};
use crate::token::Partition;
use crate::turn::{Env, Event};

pub(super) use owner::Question;
pub(super) use reply::Origin;

/// How many proposers without requests are kept, so that the next write to their keys needs one round trip.
const MOST_IDLE: usize = 4096;

/// The strong keys of a shard.
#[derive(Clone, Debug)]
pub(super) struct StrongKeys {
    random: Random,
    acceptor: Acceptor,
    /// Questions that wait until a higher ceiling is on disk.
    raising: Option<owner::Raising>,
    proposers: BTreeMap<RequestId, Proposing>,
    by_key: BTreeMap<ObjectKey, RequestId>,
    /// The highest round that owners have promised to others, by partition.
    seen: BTreeMap<Partition, u64>,
    requests: BTreeMap<RequestId, Pending>,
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

/// A request that has no outcome yet.
#[derive(Clone, Debug)]
struct Pending {
    info: RequestInfo,
    origin: Origin,
    key: ObjectKey,
    at: Place,
}

/// Where a request is carried out.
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
            proposers: BTreeMap::new(),
            by_key: BTreeMap::new(),
            seen: BTreeMap::new(),
            requests: BTreeMap::new(),
        }
    }

    /// How many requests are in progress.
    pub(super) fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Whether a timer of this request or proposer still matters.
    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.requests.contains_key(&id) || self.proposers.contains_key(&id)
    }

    fn draw_id(&mut self) -> WriteId {
        WriteId(u128::from(self.random.bits()) << 64 | u128::from(self.random.bits()))
    }

    /// Drops proposers without requests if there are many.
    fn tidy(&mut self) {
        if self.proposers.len() <= 2 * MOST_IDLE {
            return;
        }
        let idle = self.proposers.iter().filter(|(_, it)| it.proposer.is_idle());
        let idle: Vec<RequestId> = idle.map(|(id, _)| *id).take(MOST_IDLE).collect();
        for id in idle {
            if let Some(gone) = self.proposers.remove(&id) {
                self.by_key.remove(&gone.key);
            }
        }
    }
}

impl Shard {
    /// Begins a request for a strong key: here, or at the owner that usually proposes for it.
    pub(super) fn begin_strong(
        &mut self,
        info: RequestInfo,
        origin: Origin,
        request: StrongRequest,
        env: &mut Env<'_>,
    ) {
        let StrongRequest { key, mut work, .. } = request;
        if let Work::Write(write) = &mut work {
            if write.id == WriteId::default() {
                write.id = self.strong.draw_id();
            }
            if self.has_no_room_for_strong(&write.change) {
                let refused = Err(RequestError::DiskReserve);
                return self.reply_strong((info, origin), &key, refused, env);
            }
        }
        env.out.push(Effect::SetTimer { at: info.deadline.at(), timer: Timer::Deadline(info.id) });
        let may_glance = work == Work::Read && origin.is_client();
        match may_glance.then(|| self.second_owner(&key, env)).flatten() {
            Some(other) => self.glance((info, origin), key, other, env),
            None => self.route((info, origin), key, work, routing::Tried::default(), env),
        }
    }

    /// Has this node's proposer carry out a request.
    fn propose(
        &mut self,
        (info, origin): (RequestInfo, Origin),
        key: ObjectKey,
        work: Work,
        env: &mut Env<'_>,
    ) {
        if let Err(lost) = self.replica.admit_strong(&key, &work, env.store, env.out) {
            return self.reply_strong(
                (info, origin),
                &key,
                Err(RequestError::Damaged(lost.0)),
                env,
            );
        }
        let id = self.proposer_of(&key);
        let at = Place::Here(id);
        self.strong.requests.insert(info.id, Pending { info, origin, key, at });
        let request = Request { number: info.id.to_bits(), deadline: info.deadline, work };
        self.step_proposer(id, env, |proposer, draw, now, step| {
            proposer.request(request, draw, now, step);
        });
    }

    fn proposer_of(&mut self, key: &ObjectKey) -> RequestId {
        if let Some(id) = self.strong.by_key.get(key) {
            return *id;
        }
        self.strong.tidy();
        let (id, partition) = (self.ids.next(), self.partition_of(key));
        let (epoch, owners) = self.strong_owners(key, None);
        let seen = self.strong.seen.get(&partition).copied().unwrap_or_default();
        let seen = seen.max(self.replica.rounds.of(partition).0);
        let proposer = Proposer::new(self.config.me, owners, seen);
        self.strong.by_key.insert(key.clone(), id);
        let proposing = Proposing { key: key.clone(), proposer, epoch, told: None, timer: None };
        self.strong.proposers.insert(id, proposing);
        id
    }

    /// The sets of owners of which a majority each must agree, and the epoch by which they were chosen: those of both
    /// rings while the partition moves. These are all owners, whatever the bucket's `n`, which some nodes may not know.
    fn strong_owners(
        &self,
        key: &ObjectKey,
        told: Option<Epoch>,
    ) -> (Epoch, Vec<BTreeSet<NodeId>>) {
        let partition = self.partition_of(key);
        let Some(ring) = &self.view.ring else { return (self.view.epoch(partition), Vec::new()) };
        let place = self.view.placement(ring, partition, told);
        let owners = place.rings().map(|ring| self.deciding(&ring.table[partition.index()]));
        (place.epoch, owners.collect())
    }

    /// The nodes that decide among these owners. If an operator has declared so many dead that no majority is left,
    /// those who live decide.
    fn deciding(&self, owners: &[NodeId]) -> BTreeSet<NodeId> {
        let living = owners.iter().filter(|owner| !self.view.dead.contains(owner));
        let living: BTreeSet<NodeId> = living.copied().collect();
        let has_majority = living.len() > owners.len() / 2 || living.is_empty();
        if has_majority { owners.iter().copied().collect() } else { living }
    }

    /// Lets a proposer take a step, and carries out what follows from it.
    fn step_proposer(
        &mut self,
        id: RequestId,
        env: &mut Env<'_>,
        act: impl FnOnce(&mut Proposer, u64, Now, &mut Step),
    ) {
        let draw = self.strong.random.bits();
        let Some(proposing) = self.strong.proposers.get_mut(&id) else { return };
        let mut step = Step::default();
        act(&mut proposing.proposer, draw, env.now, &mut step);
        if let Some(at) = proposing.proposer.next_timer()
            && proposing.timer.is_none_or(|timer| at < timer)
        {
            proposing.timer = Some(at);
            env.out.push(Effect::SetTimer { at, timer: Timer::Again(id) });
        }
        for (number, outcome) in step.outcomes {
            self.strong_ended(RequestId::from_bits(number), outcome, env);
        }
        for ask in step.asks {
            self.ask_owners(id, ask, env);
        }
    }

    /// A proposer's timer has fired.
    pub(super) fn strong_again(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(proposing) = self.strong.proposers.get_mut(&id) else {
            return self.hedge_strong_read(id, env);
        };
        if proposing.timer.take_if(|timer| *timer <= env.now.instant).is_some() {
            self.step_proposer(id, env, Proposer::on_timer);
        }
    }

    /// An owner has answered a proposer of this shard.
    pub(super) fn strong_answered(
        &mut self,
        from: NodeId,
        (id, number): (RequestId, u64),
        answer: Result<Answer, Epoch>,
        env: &mut Env<'_>,
    ) {
        let Some(proposing) = self.strong.proposers.get_mut(&id) else {
            return self.glanced(id, from, answer, env);
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(epoch) if Some(epoch) <= proposing.told => return,
            Err(epoch) => {
                proposing.told = Some(epoch);
                if self.is_behind(epoch.ring) {
                    env.out.push(Effect::NewerRing { at: from, version: epoch.ring });
                }
                return self.renew_owners(id, env);
            }
        };
        if let Answer::Outbid(Ballot { round, .. }) = answer {
            let partition = self.partition_of(&self.strong.proposers[&id].key);
            let seen = self.strong.seen.entry(partition).or_default();
            *seen = round.max(*seen);
        }
        self.step_proposer(id, env, |proposer, draw, now, step| {
            proposer.answer(from, (number, answer), draw, now, step);
        });
    }

    /// The view has changed, so keys may have other owners.
    pub(super) fn strong_owners_changed(&mut self, env: &mut Env<'_>) {
        let proposers: Vec<RequestId> = self.strong.proposers.keys().copied().collect();
        for id in proposers {
            self.renew_owners(id, env);
        }
    }

    /// Finds the owners of a proposer's key anew. What was asked by an older epoch is asked again.
    fn renew_owners(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(proposing) = self.strong.proposers.get(&id) else { return };
        let (epoch, owners) = self.strong_owners(&proposing.key, proposing.told);
        let is_later = epoch > proposing.epoch;
        if let Some(proposing) = self.strong.proposers.get_mut(&id) {
            proposing.epoch = epoch;
        }
        self.step_proposer(id, env, |proposer, draw, now, step| {
            proposer.owned_by(owners, draw, now, step);
            if is_later && step.asks.is_empty() {
                proposer.begin_again(draw, now, step);
            }
        });
    }

    /// The deadline of a request has passed.
    pub(super) fn strong_deadline(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(pending) = self.strong.requests.get(&id) else { return };
        match pending.at {
            Place::Here(proposer) => self.step_proposer(proposer, env, |proposer, _, _, step| {
                proposer.give_up(id.to_bits(), step);
            }),
            Place::Glance(_) => {
                let Some(Pending { info, origin, key, .. }) = self.strong.requests.remove(&id)
                else {
                    return;
                };
                let late = RequestError::ReadTimeout { needed: self.majority(&key), answered: 1 };
                self.reply_strong((info, origin), &key, Err(late), env);
            }
            Place::Forwarded(ref forwarded) => {
                let node = forwarded.to;
                let (waited, deadline) =
                    (env.now.instant.since(pending.info.began), pending.info.deadline);
                self.turn(env).suspect((node, RequestKind::Put), waited, deadline);
                self.strong_lost(id, env);
            }
        }
    }

    /// A request that another node forwards here. A repeated message is ignored, as that of a put (rule 2).
    pub(super) fn on_forwarded_strong(
        &mut self,
        origin: Origin,
        request: StrongRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        let admitted = match self.admit_forwarded(origin.forwarded_by(), env) {
            Admission::Repeated => return,
            Admission::Full => Err(RequestError::Overloaded),
            Admission::New => self.admit(env.now, deadline),
        };
        match admitted.and_then(|info| self.ring().map(|_| info)) {
            Ok(info) => self.begin_strong(info, origin, request, env),
            Err(error) => self.refuse_strong(origin, &request.key, error, env),
        }
    }

    /// Has a majority decide the keys on which this node's exchanges have found owners to differ.
    pub(super) fn decide_strong(&mut self, env: &mut Env<'_>) {
        for (key, task) in std::mem::take(&mut self.undecided) {
            let (began, id) = (env.now.instant, self.ids.next());
            let deadline = Deadline::after(began, Deadline::MAX_TIMEOUT / 4);
            let info = RequestInfo { id, began, deadline };
            let request = StrongRequest { key, work: Work::Repair, context: None };
            self.begin_strong(info, Origin::Task(task), request, env);
        }
    }

    fn tell_task(&mut self, task: RequestId, by_majority: bool, env: &mut Env<'_>) {
        self.tell(task, Event::Decided(by_majority), env);
    }
}

/// The key under which the store has an object, as acceptors know it.
fn store_key(key: &ObjectKey) -> Bytes {
    StoreKey::of(key).as_bytes().clone()
}
