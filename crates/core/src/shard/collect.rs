//! Leads collection rounds for partitions where this node is the first owner, and takes part in other nodes'
//! rounds. Rule 13 (collection).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Phase, Shard, background};
use crate::identity::NodeId;
use crate::protocol::collect::{Candidate, CollectRequest, CollectResponse, CollectRound};
use crate::protocol::effect::{Effect, Effects, Scan, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::repair::collect::{Collection, CollectionOutcome};
use crate::replica::readable::{is_sole_owner, live_co_owners};
use crate::replica::{Agreement, Candidates, MAX_BALLOT_LEAD};
use crate::shard::tasks::Task;
use crate::step::Env;
use crate::time::{Instant, Now, WallTime};
use crate::token::Partition;

/// The delay after a failed round, unless `collect_interval` is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of partitions whose round is requested concurrently.
const MAX_ROUND_REQUESTS: usize = 64;

/// Collection state that persists across ticks.
#[derive(Clone, Debug, Default)]
pub(super) struct CollectState {
    /// When each partition may be searched next.
    due: BTreeMap<Partition, Instant>,
    /// No partition is searched before this time.
    not_before: Instant,
    /// For each partition, the owners that have also lost its round.
    owners_without_round: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// Agreements that will be sent once they are on disk.
    unsynced_agreements: Vec<(Ticket, NodeId, ShardMessage)>,
}

impl Shard {
    /// Searches the next due partition and starts a round for its candidates, unless a round is in progress.
    pub(super) fn start_collection(&mut self, env: &mut Env<'_>) {
        if env.now.instant < self.collections.not_before
            || self.tasks.values().any(Task::is_collection)
        {
            return;
        }
        // Let recent garbage accumulate, so that each round collects more.
        let (interval, now) = (self.config.collect_interval, env.now);
        let cutoff = now.wall.before(interval);
        let Some(partition) = self.next_to_collect(cutoff, env) else { return };
        if !self.budget.allows(now.instant) {
            return;
        }
        self.replica.collector.start_pass(partition, cutoff);
        let page = self.replica.collector.marks().next_page(&[partition], self.replica.limits());
        if page.and_then(|page| self.read_ahead.take(Scan::Search, page, env.out)).is_none() {
            return;
        }
        let Candidates { items, bytes, max_version } =
            self.replica.find_candidates(self.view.safe_time(partition, now), partition, env.store);
        self.budget.spend(now.instant, bytes);
        let has_more =
            self.replica.collector.marks().active_passes().any(|other| other == partition);
        self.collections
            .due
            .insert(partition, if has_more { now.instant } else { now.instant.after(interval) });
        if items.is_empty() {
            return self.budget.request_wake();
        }
        if !has_more {
            // There is no dedicated timer, so credit up to one tick interval of delay.
            let delay = now.instant.since(self.collections.not_before);
            let base =
                self.collections.not_before.after(delay.saturating_sub(background::TICK_INTERVAL));
            self.collections.not_before = base.after(self.collection_spacing());
        }
        let (id, disputed) =
            (self.ids.next(), items.iter().map(|candidate| candidate.token).collect());
        match Collection::start(
            id,
            partition,
            CollectRound(max_version),
            items,
            &mut self.step_context(env),
        ) {
            Some(round) => drop(self.tasks.insert(id, Task::Collection(round))),
            None => {
                self.on_collection_finished(
                    now,
                    &CollectionOutcome { partition, is_decided: false, disputed },
                );
            }
        }
    }

    /// The gap between one partition's last round and the next partition's first. A round costs syncs on up
    /// to 3 × `replicas` nodes however little it collects, so a busy shard spreads its partitions over
    /// `collect_interval`.
    fn collection_spacing(&self) -> Duration {
        let Some(ring) = &self.view.ring else { return Duration::ZERO };
        let is_leader =
            |partition: &Partition| ring.table[partition.index()].first() == Some(&self.config.me);
        let partitions = self.shard_partitions().filter(is_leader).count().max(1);
        let micros = self.config.collect_interval.as_micros() as u64 / partitions as u64;
        Duration::from_micros(micros - self.budget.headroom.scale(micros))
    }

    /// Picks the longest-waiting partition that has garbage and can run a round now. This prevents starvation
    /// when rounds take longer than the interval.
    fn next_to_collect(&mut self, cutoff: WallTime, env: &mut Env<'_>) -> Option<Partition> {
        let ring = self.view.ring.clone()?;
        let has_garbage =
            |partition: &Partition| self.replica.collector.marks().is_due(*partition, cutoff);
        let marked: Vec<Partition> = self.partitions_with_data().filter(has_garbage).collect();
        let mut waiting = Vec::new();
        for partition in marked {
            let due = self.collections.due.get(&partition).copied().unwrap_or_default();
            if ring.table[partition.index()].first() != Some(&self.config.me) {
                self.replica.collector.collapse_marks(partition);
            } else if due <= env.now.instant
                && !self.view.is_moving(partition)
                && self.replica.trees.merkle(partition).is_some()
            {
                waiting.push((due, partition));
            }
        }
        waiting.sort_unstable();
        let cx = self.step_context(env);
        waiting
            .into_iter()
            .map(|(_, partition)| partition)
            .find(|&partition| Collection::is_possible(partition, &ring, &cx))
    }

    pub(super) fn on_collection_finished(&mut self, now: Now, outcome: &CollectionOutcome) {
        let partition = outcome.partition;
        self.replica.collector.retry_candidates(&outcome.disputed, now.wall);
        // The next round begins with the next slice of the budget.
        self.budget.request_wake();
        if outcome.is_decided {
            // Only this node has folded counters, and an owner may have missed the last message.
            let owners = self.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
            for &owner in owners.filter(|&&owner| owner != self.config.me) {
                self.schedule.schedule_after(now.instant, RETRY_DELAY, (partition, owner));
            }
        } else {
            let due = self.collections.due.entry(partition).or_default();
            *due = now.instant.after(RETRY_DELAY.min(self.config.collect_interval)).max(*due);
        }
    }

    /// Requests the collection rounds that were lost with the store, from the connected owners that match
    /// `filter`.
    pub(super) fn request_rounds(&mut self, filter: impl Fn(NodeId) -> bool, env: &mut Env<'_>) {
        let unknown: Vec<Partition> =
            self.replica.rounds.unknown().take(MAX_ROUND_REQUESTS).collect();
        for partition in unknown {
            self.request_round(partition, &filter, env);
        }
    }

    /// Requests one partition's round from the owners that match `filter`.
    pub(super) fn request_round(
        &mut self,
        partition: Partition,
        filter: impl Fn(NodeId) -> bool,
        env: &mut Env<'_>,
    ) {
        let Some(ring) = self.view.ring.clone() else { return };
        let read_ring = self.view.placement(&ring, partition, None).read_ring;
        let Some(owners) = read_ring.table.get(partition.index()) else { return };
        if is_sole_owner(&self.view, partition) {
            self.replica.rounds.restart(
                partition,
                self.readable.is_lost(partition),
                env.now.wall,
                &mut self.replica.commits,
                env.out,
            );
        }
        let is_target = |owner: &&NodeId| filter(**owner) && self.peers.is_connected(**owner);
        for &owner in owners.iter().filter(is_target) {
            let message = ShardMessage::Collect {
                request: self.ids.next(),
                ring: ring.version,
                partition,
                round: CollectRound::default(),
                body: CollectRequest::Round,
            };
            env.out.push(Effect::Send { to: owner, message });
        }
    }

    /// Adopts the round reported by an owner, then requests the next unknown one.
    pub(super) fn on_round_reported(
        &mut self,
        partition: Partition,
        round: CollectRound,
        env: &mut Env<'_>,
    ) {
        let was_unknown = !self.replica.rounds.is_known(partition);
        let is_lost = was_unknown && self.readable.is_lost(partition);
        let round = if is_lost { CollectRound(round.0 + MAX_BALLOT_LEAD) } else { round };
        self.replica.rounds.learn(partition, round, &mut self.replica.commits, env.out);
        let next =
            self.replica.rounds.unknown().nth(MAX_ROUND_REQUESTS - 1).filter(|_| was_unknown);
        if let Some(next) = next {
            self.request_round(next, |_| true, env);
        }
    }

    /// Handles an owner that doesn't know a partition's round. If no live owner knows it, no collected data
    /// can have survived, so the round is reset.
    pub(super) fn on_round_unknown(
        &mut self,
        from: NodeId,
        partition: Partition,
        round: CollectRound,
        env: &mut Env<'_>,
    ) {
        if self.replica.rounds.is_known(partition) {
            return;
        }
        self.replica.advance_round(partition, round, env.out);
        let owners_without_round =
            self.collections.owners_without_round.entry(partition).or_default();
        owners_without_round.insert(from);
        let Some(ring) = &self.view.ring else { return };
        let read_ring = self.view.placement(ring, partition, None).read_ring;
        let Some(owners) = read_ring.table.get(partition.index()) else { return };
        if live_co_owners(&self.view, owners).all(|owner| owners_without_round.contains(owner)) {
            self.replica.rounds.restart(
                partition,
                self.readable.is_lost(partition),
                env.now.wall,
                &mut self.replica.commits,
                env.out,
            );
        }
    }

    /// Serves one step of a round led by a peer.
    pub(super) fn serve_collect(
        &mut self,
        from: NodeId,
        request: RequestId,
        partition: Partition,
        round: CollectRound,
        body: CollectRequest,
        env: &mut Env<'_>,
    ) {
        let response = match body {
            CollectRequest::Round if self.replica.rounds.is_known(partition) => {
                CollectResponse::Round
            }
            CollectRequest::Agree(candidates) => {
                return self.agree(from, request, partition, round, &candidates, env);
            }
            CollectRequest::Confirm if self.replica.rounds.has_agreed(partition, round) => {
                CollectResponse::Confirmed
            }
            CollectRequest::Drop { candidates, live }
                if self.replica.rounds.has_agreed(partition, round) =>
            {
                let safe_time = self.view.safe_time(partition, env.now);
                self.step_context(env).drop_collected(
                    partition,
                    round,
                    safe_time,
                    &candidates,
                    &live,
                );
                CollectResponse::Dropped
            }
            CollectRequest::Round | CollectRequest::Confirm | CollectRequest::Drop { .. } => {
                CollectResponse::Declined
            }
        };
        let round = self.replica.rounds.get(partition);
        let message = ShardMessage::CollectResponse { request, partition, round, response };
        env.out.push(Effect::Send { to: from, message });
    }

    fn agree(
        &mut self,
        from: NodeId,
        request: RequestId,
        partition: Partition,
        round: CollectRound,
        candidates: &[Candidate],
        env: &mut Env<'_>,
    ) {
        let agreement = self
            .may_agree(from, partition)
            .then(|| {
                let safe_time = self.view.safe_time(partition, env.now);
                self.replica.agree(safe_time, partition, round, candidates, env.store, env.out)
            })
            .flatten();
        let local_round = self.replica.rounds.get(partition);
        let to_message = |response| ShardMessage::CollectResponse {
            request,
            partition,
            round: local_round,
            response,
        };
        match agreement {
            None => env
                .out
                .push(Effect::Send { to: from, message: to_message(CollectResponse::Declined) }),
            Some(Agreement { matches, live, pinned, ticket }) => {
                let response = CollectResponse::Agreed { matches, live, pinned };
                self.collections.unsynced_agreements.push((ticket, from, to_message(response)));
            }
        }
    }

    /// Whether the peer may run a round, and this node has no reason to refuse.
    fn may_agree(&self, from: NodeId, partition: Partition) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        let leader = ring.table.get(partition.index()).and_then(|owners| owners.first());
        leader == Some(&from)
            && !self.view.is_moving(partition)
            && self.view.hints_in_place
            && self.phase != Phase::Stopping
            // A fallback may still be marked unreadable, if it lost its store while the partition moved away.
&& (self.readable.contains(partition) || !ring.owns(self.config.me, partition)) && !self.hints.may_hold(ring.partitions, partition)
    }

    /// Sends the agreements that are on disk now.
    pub(super) fn send_agreements(&mut self, synced: Ticket, out: &mut Effects) {
        let agreements = std::mem::take(&mut self.collections.unsynced_agreements);
        for (ticket, to, message) in agreements {
            if ticket <= synced {
                out.push(Effect::Send { to, message });
            } else {
                self.collections.unsynced_agreements.push((ticket, to, message));
            }
        }
    }
}
