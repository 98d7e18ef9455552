//! Runs the collection rounds of partitions whose first owner this node is, and answers those of other nodes.
//! Rule 13 (collection).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Phase, Shard, background};
use crate::identity::NodeId;
use crate::protocol::collect::{Candidate, CollectAnswer, CollectAsk, CollectRound};
use crate::protocol::effect::{Effect, Effects, Scan, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::repair::collect::{Collection, CollectionEnded};
use crate::replica::readable::{is_sole_owner, living_others};
use crate::replica::{Agreement, Candidates, Chore, PROMISED_AT_MOST};
use crate::shard::tasks::Task;
use crate::time::{Instant, Now, WallTime};
use crate::token::Partition;
use crate::turn::Env;

/// The pause after a failed round, unless `collect_every` is shorter.
const AGAIN: Duration = Duration::from_secs(5);
/// For how many partitions the collection round is requested at once.
const ASKED_AT_ONCE: usize = 64;

/// What collection remembers between two ticks.
#[derive(Clone, Debug, Default)]
pub(super) struct Collections {
    /// When each partition may be searched next.
    due: BTreeMap<Partition, Instant>,
    /// No partition is searched before this time.
    not_before: Instant,
    /// Owners that have lost the round of a partition too.
    at_a_loss: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// Agreements that will be sent once they are on disk.
    agreed: Vec<(Ticket, NodeId, ShardMessage)>,
}

impl Shard {
    /// Searches the next partition that is due, and begins a round for what it finds, unless one is in progress.
    pub(super) fn begin_collection(&mut self, env: &mut Env<'_>) {
        if env.now.instant < self.collections.not_before
            || self.tasks.values().any(Task::is_collection)
        {
            return;
        }
        // Young garbage waits, so that one round takes much of it.
        let (every, now) = (self.config.collect_every, env.now);
        let cutoff = now.wall.before(every);
        let Some(partition) = self.next_to_collect(cutoff, env) else { return };
        if !self.budget.allows(now.instant) {
            return;
        }
        self.replica.begin_pass(Chore::Collect, partition, cutoff);
        let page = self.replica.next_to_visit(Chore::Collect, &[partition]);
        if page.and_then(|page| self.read_ahead.take(Scan::Search, page, env.out)).is_none() {
            return;
        }
        let Candidates { found, bytes, highest } =
            self.replica.candidates(self.view.safe_time(partition, now), partition, env.store);
        self.budget.spend(now.instant, bytes);
        let has_more = self.replica.passes(Chore::Collect).any(|other| other == partition);
        self.collections
            .due
            .insert(partition, if has_more { now.instant } else { now.instant.after(every) });
        if found.is_empty() {
            return self.budget.wait();
        }
        if !has_more {
            // No timer is set for this, so each tick makes up for the time since the last one.
            let late = now.instant.since(self.collections.not_before);
            let since = self.collections.not_before.after(late.saturating_sub(background::EVERY));
            self.collections.not_before = since.after(self.collection_spacing());
        }
        let (id, disputed) =
            (self.ids.next(), found.iter().map(|candidate| candidate.token).collect());
        match Collection::begin(id, (partition, CollectRound(highest)), found, &mut self.turn(env))
        {
            Some(round) => drop(self.tasks.insert(id, Task::Collection(round))),
            None => {
                self.collection_ended(
                    now,
                    &CollectionEnded { partition, decided: false, disputed },
                );
            }
        }
    }

    /// The time from a partition's last round to the next partition's first. A round takes syncs on up to three times
    /// `replicas` nodes however little it collects, so a busy shard spreads its partitions over `collect_every`.
    fn collection_spacing(&self) -> Duration {
        let Some(ring) = &self.view.ring else { return Duration::ZERO };
        let leads =
            |partition: &Partition| ring.table[partition.index()].first() == Some(&self.config.me);
        let partitions = self.partitions_here().filter(leads).count().max(1);
        let micros = self.config.collect_every.as_micros() as u64 / partitions as u64;
        Duration::from_micros(micros - self.budget.headroom.of(micros))
    }

    /// Of the partitions that have garbage and can have a round now, the one that has waited longest. So none is left
    /// out for ever if rounds take longer than the interval between them.
    fn next_to_collect(&mut self, cutoff: WallTime, env: &mut Env<'_>) -> Option<Partition> {
        let ring = self.view.ring.clone()?;
        let has_garbage = |partition: &Partition| {
            self.replica.first_due(Chore::Collect, *partition).is_some_and(|due| due <= cutoff)
        };
        let marked: Vec<Partition> = self.partitions_with_data().filter(has_garbage).collect();
        let mut waiting = Vec::new();
        for partition in marked {
            let due = self.collections.due.get(&partition).copied().unwrap_or_default();
            if ring.table[partition.index()].first() != Some(&self.config.me) {
                self.replica.shelve_marks(Chore::Collect, partition);
            } else if due <= env.now.instant
                && !self.view.is_moving(partition)
                && self.replica.tree(partition).is_some()
            {
                waiting.push((due, partition));
            }
        }
        waiting.sort_unstable();
        let turn = self.turn(env);
        waiting
            .into_iter()
            .map(|(_, partition)| partition)
            .find(|&partition| Collection::is_possible(partition, &ring, &turn))
    }

    pub(super) fn collection_ended(&mut self, now: Now, ended: &CollectionEnded) {
        let partition = ended.partition;
        self.replica.retry_candidates(&ended.disputed, now.wall);
        // The next round begins with the next slice of the budget.
        self.budget.wait();
        if ended.decided {
            // Only this node has folded counters, and an owner may have missed the last message.
            let owners = self.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
            for &owner in owners.filter(|&&owner| owner != self.config.me) {
                self.schedule.after(now.instant, AGAIN, (partition, owner));
            }
        } else {
            let due = self.collections.due.entry(partition).or_default();
            *due = now.instant.after(AGAIN.min(self.config.collect_every)).max(*due);
        }
    }

    /// Asks owners for the collection rounds that were lost with the store. Only the owners for which `asked`
    /// is true and that can be reached are asked.
    pub(super) fn ask_for_rounds(&mut self, asked: impl Fn(NodeId) -> bool, out: &mut Effects) {
        let unknown: Vec<Partition> = self.replica.rounds.unknown().take(ASKED_AT_ONCE).collect();
        for partition in unknown {
            self.ask_for_round(partition, &asked, out);
        }
    }

    /// Asks these owners for the round of one partition.
    pub(super) fn ask_for_round(
        &mut self,
        partition: Partition,
        asked: impl Fn(NodeId) -> bool,
        out: &mut Effects,
    ) {
        let Some(ring) = self.view.ring.clone() else { return };
        let reads = self.view.placement(&ring, partition, None).reads;
        let Some(owners) = reads.table.get(partition.index()) else { return };
        if is_sole_owner(&self.view, partition) {
            self.replica.restart_rounds(partition, self.readable.is_lost(partition), out);
        }
        let reached = |owner: &&NodeId| asked(**owner) && self.peers.connected(**owner);
        for &owner in owners.iter().filter(reached) {
            let message = ShardMessage::Collect {
                request: self.ids.next(),
                ring: ring.version,
                partition,
                round: CollectRound::default(),
                ask: CollectAsk::Round,
            };
            out.push(Effect::Send { to: owner, message });
        }
    }

    /// An owner has sent the round of a partition, so the next partition is asked for.
    pub(super) fn round_learned(
        &mut self,
        partition: Partition,
        round: CollectRound,
        out: &mut Effects,
    ) {
        let is_news = !self.replica.rounds.is_known(partition);
        let is_lost = is_news && self.readable.is_lost(partition);
        let round = if is_lost { CollectRound(round.0 + PROMISED_AT_MOST) } else { round };
        self.replica.learn_round(partition, round, out);
        let next = self.replica.rounds.unknown().nth(ASKED_AT_ONCE - 1).filter(|_| is_news);
        if let Some(next) = next {
            self.ask_for_round(next, |_| true, out);
        }
    }

    /// An owner doesn't know the round of a partition. If no other owner knows it either, nothing is left of
    /// the data that was collected.
    pub(super) fn round_unknown_to(
        &mut self,
        from: NodeId,
        (partition, round): (Partition, CollectRound),
        out: &mut Effects,
    ) {
        if self.replica.rounds.is_known(partition) {
            return;
        }
        self.replica.advance_round(partition, round, out);
        let at_a_loss = self.collections.at_a_loss.entry(partition).or_default();
        at_a_loss.insert(from);
        let Some(ring) = &self.view.ring else { return };
        let reads = self.view.placement(ring, partition, None).reads;
        let Some(owners) = reads.table.get(partition.index()) else { return };
        if living_others(&self.view, owners).all(|owner| at_a_loss.contains(owner)) {
            self.replica.restart_rounds(partition, self.readable.is_lost(partition), out);
        }
    }

    /// Answers one step of a round that a peer runs.
    pub(super) fn answer_collect(
        &mut self,
        (from, request): (NodeId, RequestId),
        (partition, round): (Partition, CollectRound),
        ask: CollectAsk,
        env: &mut Env<'_>,
    ) {
        let answer = match ask {
            CollectAsk::Round if self.replica.rounds.is_known(partition) => CollectAnswer::Round,
            CollectAsk::Agree(candidates) => {
                return self.agree((from, request), (partition, round), &candidates, env);
            }
            CollectAsk::Confirm if self.replica.rounds.has_agreed(partition, round) => {
                CollectAnswer::Confirmed
            }
            CollectAsk::Drop { candidates, live }
                if self.replica.rounds.has_agreed(partition, round) =>
            {
                let safe_time = self.view.safe_time(partition, env.now);
                self.turn(env).drop_collected((partition, round), safe_time, &candidates, &live);
                CollectAnswer::Dropped
            }
            CollectAsk::Round | CollectAsk::Confirm | CollectAsk::Drop { .. } => {
                CollectAnswer::Declined
            }
        };
        let round = self.replica.rounds.of(partition);
        let message = ShardMessage::Collected { request, partition, round, answer };
        env.out.push(Effect::Send { to: from, message });
    }

    fn agree(
        &mut self,
        (from, request): (NodeId, RequestId),
        (partition, round): (Partition, CollectRound),
        candidates: &[Candidate],
        env: &mut Env<'_>,
    ) {
        let agreement = self
            .may_agree(from, partition)
            .then(|| {
                let safe_time = self.view.safe_time(partition, env.now);
                self.replica.agree(safe_time, (partition, round), candidates, env.store, env.out)
            })
            .flatten();
        let own = self.replica.rounds.of(partition);
        let said = |answer| ShardMessage::Collected { request, partition, round: own, answer };
        match agreement {
            None => env.out.push(Effect::Send { to: from, message: said(CollectAnswer::Declined) }),
            Some(Agreement { same, live, pinned, ticket }) => {
                let answer = CollectAnswer::Agreed { same, live, pinned };
                self.collections.agreed.push((ticket, from, said(answer)));
            }
        }
    }

    /// Whether the peer may run a round, and this node has no reason to refuse.
    fn may_agree(&self, from: NodeId, partition: Partition) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        let runs = ring.table.get(partition.index()).and_then(|owners| owners.first());
        runs == Some(&from)
            && !self.view.is_moving(partition)
            && self.view.hints_in_place
            && self.phase != Phase::Stopping
            // A fallback may still have the mark of a store that it lost while the partition moved away.
&& (self.readable.contains(partition) || !ring.owns(self.config.me, partition)) && !self.hints.may_hold(ring.partitions, partition)
    }

    /// Sends the agreements that are on disk now.
    pub(super) fn send_agreements(&mut self, synced: Ticket, out: &mut Effects) {
        let agreed = std::mem::take(&mut self.collections.agreed);
        for (ticket, to, message) in agreed {
            if ticket <= synced {
                out.push(Effect::Send { to, message });
            } else {
                self.collections.agreed.push((ticket, to, message));
            }
        }
    }
}
