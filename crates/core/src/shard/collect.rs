//! Runs the collection rounds of partitions whose first owner this node is, and answers those of other nodes.
//! Rule 13 (collection).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Phase, Shard};
use crate::identity::NodeId;
use crate::protocol::collect::{Candidate, CollectAnswer, CollectAsk, CollectRound};
use crate::protocol::effect::{Effect, Effects, Scan, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::store::NextPage;
use crate::repair::collect::{Collection, CollectionEnded};
use crate::replica::{Candidates, PROMISED_AT_MOST, StoreKey};
use crate::ring::Ring;
use crate::shard::tasks::Task;
use crate::time::{Instant, Now};
use crate::token::Partition;
use crate::turn::Env;

/// The pause before a failed round is repeated or an unfinished search continues, unless
/// `collect_every` is shorter.
const AGAIN: Duration = Duration::from_secs(5);
/// For how many partitions the collection round is requested at once.
const ASKED_AT_ONCE: usize = 64;

/// What collection remembers between two ticks.
#[derive(Clone, Debug, Default)]
pub(super) struct Collections {
    due: BTreeMap<Partition, Instant>,
    /// The last object that the search of a partition has reached.
    after: BTreeMap<Partition, StoreKey>,
    /// Partitions in which the current search has found something to drop, or something to look at again.
    found_some: BTreeSet<Partition>,
    /// Partitions whose search has reached the end, with a round for what it has found there.
    last_rounds: BTreeSet<Partition>,
    /// Owners that have lost the round of a partition too.
    at_a_loss: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// Agreements that will be sent once they are on disk.
    agreed: Vec<(Ticket, NodeId, ShardMessage)>,
}

impl Shard {
    /// Begins the next round that is due, unless one is in progress.
    pub(super) fn begin_collection(&mut self, env: &mut Env<'_>) {
        if self.tasks.values().any(Task::is_collection) {
            return;
        }
        let Some(ring) = self.view.ring.clone() else { return };
        for partition in self.due_partitions(env.now, &ring) {
            if !self.budget.allows(env.now.instant) {
                return;
            }
            if !Collection::is_possible(partition, &ring, &self.turn(env)) {
                continue;
            }
            let after = self.collections.after.get(&partition);
            let page = self.replica.next_to_search((ring.partitions, partition), after);
            let page = match page.map(|page| self.read_ahead.take(Scan::Search, page, env.out)) {
                Some(None) => return,
                page => page.flatten(),
            };
            let (candidates, highest) = self.search(partition, page.as_ref(), env);
            if candidates.is_empty() {
                continue;
            }
            let id = self.ids.next();
            let mut turn = self.turn(env);
            let above = CollectRound(highest);
            if let Some(round) = Collection::begin(id, (partition, above), candidates, &mut turn) {
                self.tasks.insert(id, Task::Collection(round));
                return;
            }
        }
    }

    /// The partitions whose rounds this node runs and that are due. The one that has waited longest comes
    /// first, so that none is left out for ever if rounds take longer than the interval between them.
    fn due_partitions(&mut self, now: Now, ring: &Ring) -> Vec<Partition> {
        let mine: Vec<Partition> = self
            .partitions_with_data()
            .filter(|p| ring.table[p.index()].first() == Some(&self.config.me))
            .filter(|p| !self.view.is_moving(*p))
            .collect();
        let first = now.instant.after(self.config.collect_every);
        let mut due: Vec<(Instant, Partition)> = mine
            .into_iter()
            .map(|partition| (*self.collections.due.entry(partition).or_insert(first), partition))
            .filter(|(due, _)| *due <= now.instant)
            .collect();
        due.sort_unstable();
        due.into_iter().map(|(_, partition)| partition).collect()
    }

    /// Begins or continues the search through a partition. It has no page if nothing is worth a search.
    fn search(
        &mut self,
        partition: Partition,
        page: Option<&NextPage>,
        env: &mut Env<'_>,
    ) -> (Vec<Candidate>, u64) {
        let (every, soon) = (self.config.collect_every, self.again());
        let collections = &mut self.collections;
        collections.last_rounds.remove(&partition);
        collections.after.remove(&partition);
        // If the partition can't be read now, the search is repeated later.
        let found = page.and_then(|page| {
            self.replica.candidates(env.now.wall, (partition, page), env.store).ok()
        });
        let Candidates { found, next, bytes, highest, expired } = found.unwrap_or_default();
        // Nobody waits for these.
        let nobody = self.ids.next();
        let has_expired = !expired.is_empty();
        self.undecided.extend(expired.into_iter().map(|key| (key, nobody)));
        self.budget.spend(env.now.instant, bytes);
        if has_expired {
            collections.found_some.insert(partition);
        }
        let again = if next.is_some() { soon } else { every };
        collections.due.insert(partition, env.now.instant.after(again));
        match next {
            Some(next) => drop(collections.after.insert(partition, next)),
            None if !found.is_empty() => drop(collections.last_rounds.insert(partition)),
            None if !collections.found_some.remove(&partition) => {
                self.replica.searched_in_vain(partition);
            }
            None => {}
        }
        (found, highest)
    }

    pub(super) fn collection_ended(&mut self, now: Now, ended: CollectionEnded) {
        let (partition, again) = (ended.partition, self.again());
        let collections = &mut self.collections;
        if !ended.decided {
            collections.due.insert(partition, now.instant.after(again));
        }
        if !ended.decided || ended.dropped {
            collections.found_some.insert(partition);
        }
        if collections.last_rounds.remove(&partition) && !collections.found_some.remove(&partition)
        {
            // Long vectors of actors that are all in use, for example.
            self.replica.searched_in_vain(partition);
        }
        if ended.decided {
            // Only this node has folded counters, and an owner may have missed the last message.
            let owners = self.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
            for &owner in owners.filter(|&&owner| owner != self.config.me) {
                self.schedule.after(now.instant, AGAIN, (partition, owner));
            }
        }
    }

    fn again(&self) -> Duration {
        AGAIN.min(self.config.collect_every)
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
        if owners[..] == [self.config.me] {
            self.replica.learn_round(partition, CollectRound::default(), out);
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
    /// the data that was collected, and the latest round that was seen is used.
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
        let mut others = owners.iter().filter(|&&owner| owner != self.config.me);
        if others.all(|owner| at_a_loss.contains(owner)) {
            let round = self.replica.rounds.of(partition);
            self.replica.learn_round(partition, round, out);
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
                self.turn(env).drop_collected(partition, round, &candidates, &live);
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
                self.replica.agree(env.now.wall, (partition, round), candidates, env.store, env.out)
            })
            .flatten();
        let own = self.replica.rounds.of(partition);
        let said = |answer| ShardMessage::Collected { request, partition, round: own, answer };
        match agreement {
            None => env.out.push(Effect::Send { to: from, message: said(CollectAnswer::Declined) }),
            Some(agreed) => {
                let answer = CollectAnswer::Agreed { same: agreed.same, live: agreed.live };
                self.collections.agreed.push((agreed.ticket, from, said(answer)));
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
            && self.readable.contains(partition)
            && !self.hints.may_hold(ring.partitions, partition)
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
