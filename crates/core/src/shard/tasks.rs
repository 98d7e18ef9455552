//! The background tasks of a shard: begins them, passes them events, and records their results. Like requests, they are
//! state machines that handle one event at a time.
//!
//! The paper, 4.7 and 6.5; rules 12 and 19. A task never delays a request: it does a limited amount of work for each
//! event and continues with the next one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::coordinator::read_repair::ReadRepair;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::MAX_SCALE;
use crate::protocol::effect::{DiskRoom, Effect, Effects, Ticket};
use crate::protocol::message::{
    Completeness, ExchangeAnswer, ExchangeAsk, RequestId, ShardMessage,
};
use crate::repair::collect::{Collection, CollectionEnded};
use crate::repair::exchange;
use crate::repair::exchange::heal::{HEALED_AT_ONCE, Heal};
use crate::repair::exchange::{
    Aim, EXCHANGE_EVERY, Exchange, ExchangeEnded, MOST_EXCHANGES, Pair, TRY_AGAIN, begins, pairs,
};
use crate::replica::Replica;
use crate::replica::readable::is_sole_owner;
use crate::ring::view::Suspicion;
use crate::ring::{Ring, RingVersion};
use crate::shard::{Shard, StoreStanding};
use crate::time::{Instant, Now};
use crate::token::Partition;
use crate::turn::{Env, Event, TaskStep, Turn};

/// How many tasks a shard may have before it stops waiting for late answers to reads.
pub(super) const MOST_TASKS: usize = 1024;

/// A background task in progress.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// Compares a partition with another owner.
    Exchange(Box<Exchange>),
    /// Restores damaged objects from the other owners.
    Heal(Heal),
    /// Waits, after the reply to a read, for replicas that may be behind.
    ReadRepair(ReadRepair),
    Collection(Collection),
}

#[derive(Debug)]
pub(super) enum TaskEnded {
    Exchange(ExchangeEnded),
    Collection(CollectionEnded),
    /// The task has no result that the shard needs.
    Quietly,
}

impl Task {
    /// Handles an event. Events that don't concern the task change nothing.
    pub(super) fn on(&mut self, event: Event, turn: &mut Turn<'_>) -> TaskStep<TaskEnded> {
        match self {
            Self::Exchange(exchange) => exchange.on(event, turn).map(TaskEnded::Exchange),
            Self::Heal(heal) => heal.on(event, turn).map(|_| TaskEnded::Quietly),
            Self::ReadRepair(repair) => repair.on(event, turn).map(|()| TaskEnded::Quietly),
            Self::Collection(collection) => collection.on(event, turn).map(TaskEnded::Collection),
        }
    }

    /// Whether the task waits for the answer to this request, which has an id of its own.
    pub(super) fn asked(&self, request: RequestId) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.asked(request),
            Self::Heal(heal) => heal.asked(request),
            Self::Collection(collection) => collection.asked(request),
            Self::ReadRepair(_) => false,
        }
    }

    /// The task as an exchange, if it is one.
    pub(super) fn as_exchange(&self) -> Option<&Exchange> {
        match self {
            Self::Exchange(exchange) => Some(exchange),
            Self::Heal(_) | Self::ReadRepair(_) | Self::Collection(_) => None,
        }
    }

    /// Whether the task changes or compares this node's copy of a partition.
    pub(super) fn is_about(&self, of: Partition) -> bool {
        match self {
            Self::Exchange(exchange) => exchange.partition() == of,
            Self::Heal(heal) => heal.partition() == of,
            Self::Collection(collection) => collection.partition() == of,
            Self::ReadRepair(_) => false,
        }
    }

    pub(super) fn is_collection(&self) -> bool {
        matches!(self, Self::Collection(_))
    }

    pub(super) fn heals(&self, partition: Partition) -> bool {
        matches!(self, Self::Heal(heal) if heal.partition() == partition)
    }
}

/// How long to postpone an exchange whose partition is busy, or whose tree is still being built.
const SOON: Duration = Duration::from_secs(1);
/// The same while partitions move.
const WHILE_MOVING: Duration = Duration::from_millis(50);

impl Shard {
    /// Reads from the store which partitions are readable here (rule 19, lost data).
    pub(super) fn recover(&mut self, env: &mut Env<'_>) {
        let is_here = |partition| self.config.is_mine(partition);
        let known = self.readable.load(env.now.instant, is_here, env.store).is_ok()
            && self.replica.rounds.load(is_here, env.store).is_ok()
            && self.strong.as_mut().is_some_and(|strong| strong.load(env.store).is_ok());
        if self.config.store == StoreStanding::Lost || !known {
            let all: Vec<Partition> = self.partitions_here().collect();
            self.replica.lose_rounds(all, env.out);
            let owned: Vec<Partition> = self.partitions_with_data().collect();
            let commits = &mut self.replica.commits;
            self.readable.lost(env.now.instant, self.config.boot, owned, commits, env.out);
            // Nobody is asked yet, but an only owner has nobody to ask.
            let unknown: Vec<Partition> = self.replica.rounds.unknown().collect();
            for partition in unknown {
                self.ask_for_round(partition, |_| false, env.out);
            }
        }
        let salvaged = self.readable.new_losses();
        if !salvaged.is_empty() {
            self.readable.lost(
                env.now.instant,
                self.config.boot,
                salvaged,
                &mut self.replica.commits,
                env.out,
            );
        }
        self.make_readable(env.out);
        self.find_sole_partitions();
        self.begin_move(env);
    }

    /// Tells the replica which partitions have no other owner to heal from.
    fn find_sole_partitions(&mut self) {
        let sole = self.partitions_here().filter(|&it| is_sole_owner(&self.view, it)).collect();
        self.replica.set_sole(sole);
    }

    /// Makes those partitions readable whose lost data is back.
    fn make_readable(&mut self, out: &mut Effects) {
        let Replica { rounds, commits, .. } = &mut self.replica;
        self.readable.make_readable(&self.view, rounds, commits, out);
    }

    /// The partitions of this shard of which this node has data, perhaps only to hand it over.
    pub(super) fn partitions_with_data(&self) -> impl Iterator<Item = Partition> {
        let ring = self.view.ring.as_ref();
        self.partitions_here().filter(move |&p| ring.is_some_and(|ring| self.view.keeps(ring, p)))
    }

    /// All partitions of this shard, including those for which this node may only have hints.
    pub(super) fn partitions_here(&self) -> impl Iterator<Item = Partition> {
        let all = self.view.ring.iter().flat_map(|ring| ring.partitions.all());
        all.filter(|&partition| self.config.is_mine(partition))
    }

    /// The pairs of this shard that have to be compared, including those of a move.
    fn pairs(&self) -> Vec<Pair> {
        let place = (self.config.shard, self.config.shards);
        let mut all: Vec<Pair> =
            (self.view.ring.iter()).flat_map(|ring| pairs(ring, self.config.me, place)).collect();
        all.extend(self.old_pairs());
        all.extend(self.wanted_pairs());
        all.extend(self.leaving_pairs());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// A peer can be reached again, so an exchange begins at once, to find what either side has missed.
    pub(super) fn peer_may_lack_writes(&mut self, now: Now, peer: NodeId) {
        for pair in self.pairs().into_iter().filter(|(_, other)| *other == peer) {
            self.schedule.returned(now.instant, pair);
            self.schedule.at_once(now.instant, pair);
        }
    }

    /// Peers that are considered down miss writes even if their connection is still up.
    fn mark_silent_peers(&mut self, now: Now) {
        let suspected = Arc::clone(&self.view.suspected);
        let is_down = |(_, suspicion): &(&NodeId, &Suspicion)| **suspicion == Suspicion::Down;
        for (&peer, _) in suspected.iter().filter(is_down) {
            if self.peers.connected(peer) {
                self.peer_may_lack_writes(now, peer);
            }
        }
    }

    /// The ring has changed, so partitions may have other owners.
    pub(super) fn owners_changed(&mut self, now: Now) {
        let pairs: BTreeSet<Pair> = self.pairs().into_iter().collect();
        self.schedule.keep(|pair| pairs.contains(pair));
        let reached = |pair: &Pair| self.peers.connected(pair.1) && begins(self.config.me, *pair);
        for pair in pairs.into_iter().filter(reached) {
            self.schedule.after(now.instant, EXCHANGE_EVERY, pair);
        }
    }

    /// Begins the tasks that are due, as far as there is room for them.
    pub(super) fn begin_tasks(&mut self, env: &mut Env<'_>) {
        self.mark_silent_peers(env.now);
        self.make_readable(env.out);
        // A partition that has become readable here again is a source for its own confirmation.
        self.confirm_what_agrees(env.out);
        self.begin_exchanges(env);
        self.find_sole_partitions();
        self.begin_healing(env);
        self.begin_collection(env);
    }

    pub(super) fn begin_exchanges(&mut self, env: &mut Env<'_>) {
        let soon = if self.is_moving { WHILE_MOVING } else { SOON };
        // The exchanges of a move are mostly small, and mostly wait for answers and disks.
        let most = match self.disk {
            // What they pull would fill the disk.
            DiskRoom::Upkeep => 0,
            _ if self.is_moving => 2 * MOST_EXCHANGES,
            _ => MOST_EXCHANGES,
        };
        // An exchange with a distant peer mostly waits, so it counts for less.
        let weight = |shard: &Self, peer| MAX_SCALE / shard.peers.scale(peer);
        let mut running: usize =
            self.exchanges().map(|exchange| weight(self, exchange.peer())).sum();
        while running < most * MAX_SCALE {
            let Some(pair) = self.schedule.next(env.now.instant) else { return };
            let (partition, peer) = pair;
            if !self.peers.connected(peer) {
                // When the peer is back, the exchange is scheduled again.
                continue;
            }
            if !self.peers.healthy(&self.view, env.now.instant, peer) {
                self.schedule.after(env.now.instant, TRY_AGAIN, pair);
                continue;
            }
            if self.exchanges().any(|under_way| under_way.partition() == partition) {
                // Only one exchange per partition at a time, so that two peers don't send the same data.
                self.schedule.after(env.now.instant, soon, pair);
                continue;
            }
            let id = self.ids.next();
            let aim = if self.outbound.wants(partition, peer) { Aim::HandOver } else { Aim::Sync };
            match Exchange::begin(id, pair, aim, &mut self.turn(env)) {
                Some(exchange) => {
                    running += weight(self, peer);
                    self.tasks.insert(id, Task::Exchange(Box::new(exchange)));
                }
                None => self.schedule.after(env.now.instant, soon, pair),
            }
        }
    }

    fn exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.tasks.values().filter_map(Task::as_exchange)
    }

    fn begin_healing(&mut self, env: &mut Env<'_>) {
        let owned: Vec<Partition> = self.partitions_with_data().collect();
        for partition in owned {
            let healable = self.replica.healable(partition, env.now.instant);
            let objects: Vec<ObjectKey> = healable.take(HEALED_AT_ONCE).cloned().collect();
            if objects.is_empty() || self.tasks.values().any(|task| task.heals(partition)) {
                continue;
            }
            if !self.budget.allows(env.now.instant) {
                return;
            }
            let id = self.ids.next();
            let heal = Heal::begin(id, partition, objects, &mut self.turn(env));
            if let Some(heal) = heal {
                self.tasks.insert(id, Task::Heal(heal));
            }
        }
    }

    pub(super) fn task_ended(&mut self, ended: TaskEnded, env: &mut Env<'_>) {
        match ended {
            TaskEnded::Exchange(ended) => {
                if let Completeness::Reset(lost_at) = ended.completeness {
                    self.readable.all_have_lost(ended.partition, lost_at);
                }
                if ended.covers_all_before(self.readable.counts_from) {
                    self.readable.compared(ended.partition, ended.peer, ended.began);
                } else if ended.pulled
                    && let Completeness::Lost(lost_at) = ended.completeness
                    && ended.began >= self.readable.counts_from
                {
                    let times = (ended.began, env.now.instant);
                    self.readable.has_lost_too(ended.partition, ended.peer, lost_at, times);
                }
                self.pulled_from(&ended, env.out);
                self.pushed_to(&ended);
                if ended.transferred.is_some() {
                    self.schedule.found_alike(ended.began, (ended.partition, ended.peer));
                }
                self.schedule_next(env.now.instant, &ended);
                self.make_readable(env.out);
                self.begin_exchanges(env);
            }
            TaskEnded::Collection(ended) => self.collection_ended(env.now, &ended),
            // Objects that are still set aside are found again by the next scrub.
            TaskEnded::Quietly => {}
        }
    }

    fn schedule_next(&mut self, now: Instant, ended: &ExchangeEnded) {
        let pair = (ended.partition, ended.peer);
        if self.is_wanted(pair) || self.outbound.wants(pair.0, pair.1) {
            return self.schedule.soon_again(now, pair);
        }
        let owned = |ring: &Ring| {
            ring.table.get(ended.partition.index()).is_some_and(|owners| owners.contains(&pair.1))
        };
        if !self.view.ring.as_ref().is_some_and(|ring| owned(ring)) && !self.is_old_pair(pair) {
            return;
        }
        if ended.transferred.is_none() {
            return self.schedule.after(now, TRY_AGAIN, pair);
        }
        if self.readable.wants(pair.0, pair.1) {
            let again = self.readable.counts_from.max(now);
            if now < self.readable.counts_from {
                return self.schedule.no_later_than(again, pair);
            }
            return self.schedule.after(now, TRY_AGAIN, pair);
        }
        if begins(self.config.me, pair) {
            self.schedule.after(now, EXCHANGE_EVERY, pair);
        }
    }

    /// Answers one step of an exchange that a peer began.
    pub(super) fn answer_exchange(
        &mut self,
        (from, request): (NodeId, RequestId),
        (theirs, partition): (RingVersion, Partition),
        ask: &ExchangeAsk,
        env: &mut Env<'_>,
    ) {
        let (now, is_refill) = (env.now.instant, matches!(ask, ExchangeAsk::Ranges { .. }));
        let room = if is_refill { self.budget.refill_room(now) } else { self.budget.room(now) };
        // A node answers only if it knows the sender's ring, and from then on it refuses requests that go by
        // an older one. A new owner relies on this (rule 17, moving partitions).
        let mine = |ring: &&std::sync::Arc<Ring>| {
            partition.get() < ring.partitions.get()
                && theirs <= ring.version
                && self.config.is_mine(partition)
                && self.view.keeps(ring, partition)
        };
        let answer = match self.view.ring.as_ref().filter(mine) {
            Some(ring) if !self.is_busy_with(partition, from, ask) => {
                exchange::answer(ring, partition, ask, room, &self.replica, env.store)
            }
            _ => ExchangeAnswer::NotReady,
        };
        if answer == ExchangeAnswer::Same {
            self.schedule.peer_found_alike(env.now.instant, (partition, from));
        }
        // The first object is sent whatever its size. Bytes beyond the available budget are not counted, so
        // that peers that pull data can't keep this node from its own work.
        let bytes = exchange::bytes_of(answer.states()).min(room);
        if is_refill {
            self.budget.spend_on_refill(now, bytes);
        } else {
            self.budget.spend(now, bytes);
        }
        let has = if self.readable.contains(partition) {
            match exchange::completeness(&self.replica, partition, ask) {
                Completeness::Whole => self
                    .readable
                    .common_loss(partition, from)
                    .map_or(Completeness::Whole, Completeness::Reset),
                other => other,
            }
        } else {
            Completeness::Lost(self.readable.lost_at(partition).unwrap_or_default())
        };
        let round = self.replica.rounds.of(partition);
        let message = ShardMessage::ExchangeAnswered { request, round, has, answer };
        // Trees count what is only in memory, and an owner that leaves drops whatever it finds here (rule 17).
        let leaves = self.view.transition.as_ref().is_some_and(|it| it.leaves(from, partition));
        if leaves && !self.replica.is_synced(partition) {
            self.unsynced_answers.push((self.replica.commits.last(), from, message));
        } else {
            env.out.push(Effect::Send { to: from, message });
        }
    }

    /// Sends the answers that have waited for batches up to this ticket.
    pub(super) fn answers_synced(&mut self, synced: Ticket, out: &mut Effects) {
        let due = self.unsynced_answers.extract_if(.., |(ticket, ..)| *ticket <= synced);
        for (_, to, message) in due {
            out.push(Effect::Send { to, message });
        }
    }

    /// Whether a peer's new exchange has to wait because this node has begun one of the same partition. If
    /// two nodes begin one with each other at once, that of the node with the lower id continues.
    fn is_busy_with(&self, partition: Partition, from: NodeId, ask: &ExchangeAsk) -> bool {
        if !matches!(ask, ExchangeAsk::Root(_)) {
            return false;
        }
        self.exchanges()
            .filter(|own| own.partition() == partition)
            .any(|own| own.peer() != from || !own.is_first_step() || self.config.me < from)
    }
}
