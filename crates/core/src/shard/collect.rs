//! Leads collection rounds for partitions where this node is the first owner, and takes part in rounds led by
//! other nodes (safety rule 13).

use std::collections::BTreeMap;
use std::time::Duration;

use super::after_sync::AfterSync;
use super::{ShardConfig, background};
use crate::identity::NodeId;
use crate::protocol::collect::{
    COLLECT_PAUSE, Candidate, CollectRequest, CollectResponse, CollectRound,
};
use crate::protocol::effect::{Effect, Effects, Scan, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::repair::collect::{Collection, CollectionOutcome};
use crate::repair::exchange::Schedule;
use crate::replica::duty::Duty;
use crate::replica::{Agreement, Candidates};
use crate::step::{Phase, StepContext};
use crate::time::{Instant, WallTime};
use crate::token::Partition;

/// The delay after a failed round, unless `collect_interval` is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Schedules the rounds that this shard leads, and responds to those of its peers.
#[derive(Clone, Debug)]
pub(super) struct Collections {
    /// See [`ShardConfig::collect_interval`].
    interval: Duration,
    /// When each partition may be searched next.
    due: BTreeMap<Partition, Instant>,
    /// No partition is searched before this time.
    not_before: Instant,
    /// Agreements that will be sent once they are on disk.
    agreements: AfterSync,
}

impl Collections {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            interval: config.collect_interval,
            due: BTreeMap::new(),
            not_before: Instant::default(),
            agreements: AfterSync::default(),
        }
    }

    pub(super) fn pause(&mut self, now: Instant) {
        self.not_before = self.not_before.max(now.after(COLLECT_PAUSE));
    }

    /// Searches the next due partition and starts a round for its candidates.
    pub(super) fn start_round(
        &mut self,
        schedule: &mut Schedule,
        cx: &mut StepContext<'_>,
    ) -> Option<(RequestId, Collection)> {
        if cx.now.instant < self.not_before {
            return None;
        }
        // Let recent garbage accumulate, so that each round collects more.
        let (interval, now) = (self.interval, cx.now);
        let cutoff = now.wall.before(interval);
        let partition = self.next_to_collect(cutoff, cx)?;
        if !cx.budget.allows(now.instant) {
            return None;
        }
        cx.replica.collector.start_pass(partition, cutoff);
        let warmup =
            cx.replica.collector.marks().warmup(&[partition], cx.replica.limits(), now.wall)?;
        if !cx.read_ahead.is_warm(Scan::Search, || warmup, cx.out) {
            return None;
        }
        let Candidates { items, bytes, max_version } =
            cx.replica.find_candidates(cx.view.safe_time(partition, now), partition, cx.store);
        cx.budget.spend(now.instant, bytes);
        let has_more = cx.replica.collector.marks().active_passes().any(|other| other == partition);
        self.due
            .insert(partition, if has_more { now.instant } else { now.instant.after(interval) });
        if items.is_empty() {
            cx.budget.request_wake();
            return None;
        }
        if !has_more {
            // Without a dedicated timer, a round can start up to one tick late. Deduct that delay from the
            // next gap.
            let delay = now.instant.since(self.not_before);
            let base = self.not_before.after(delay.saturating_sub(background::TICK_INTERVAL));
            self.not_before = base.after(self.spacing(cx));
        }
        let (id, disputed) =
            (cx.ids.next(), items.iter().map(|candidate| candidate.token).collect());
        let round = Collection::start(id, partition, CollectRound(max_version), items, cx);
        if round.is_none() {
            let outcome = CollectionOutcome { partition, is_decided: false, disputed };
            self.on_finished(&outcome, schedule, cx);
        }
        Some((id, round?))
    }

    /// The delay between finishing one partition's rounds and starting the next partition's. A round costs
    /// syncs on up to 3 × `replicas` nodes no matter how little it collects, so a busy shard spreads its
    /// partitions across `collect_interval`.
    fn spacing(&self, cx: &StepContext<'_>) -> Duration {
        let Some(ring) = &cx.view.ring else { return Duration::ZERO };
        let is_leader =
            |partition: &Partition| ring.table[partition.index()].first() == Some(&cx.view.me);
        let partitions = cx.slot.partitions(cx.view).filter(is_leader).count().max(1);
        let micros = self.interval.as_micros() as u64 / partitions as u64;
        Duration::from_micros(micros - cx.budget.headroom.scale(micros))
    }

    /// Picks the longest-waiting partition that has garbage and can run a round now. This prevents starvation
    /// when rounds take longer than the interval.
    fn next_to_collect(&self, cutoff: WallTime, cx: &mut StepContext<'_>) -> Option<Partition> {
        let ring = cx.view.ring.as_ref()?;
        let has_garbage =
            |partition: &Partition| cx.replica.collector.marks().is_due(*partition, cutoff);
        let marked: Vec<Partition> =
            cx.slot.partitions_with_data(cx.view).filter(has_garbage).collect();
        let mut waiting = Vec::new();
        for partition in marked {
            let due = self.due.get(&partition).copied().unwrap_or_default();
            if ring.table[partition.index()].first() != Some(&cx.view.me) {
                cx.replica.collector.collapse_marks(partition);
            } else if due <= cx.now.instant
                && !cx.view.is_moving(partition)
                && cx.replica.trees.merkle(partition).is_some()
            {
                waiting.push((due, partition));
            }
        }
        waiting.sort_unstable();
        waiting
            .into_iter()
            .map(|(_, partition)| partition)
            .find(|&partition| Collection::is_possible(partition, ring, cx))
    }

    pub(super) fn on_finished(
        &mut self,
        outcome: &CollectionOutcome,
        schedule: &mut Schedule,
        cx: &mut StepContext<'_>,
    ) {
        let (partition, now) = (outcome.partition, cx.now);
        cx.replica.collector.retry_candidates(&outcome.disputed, now.wall);
        // Start the next round in the next budget slice.
        cx.budget.request_wake();
        if outcome.is_decided {
            // Schedule exchanges, because only this node has the folded counters and an owner may have missed
            // the `Drop` message.
            let owners = cx.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
            for &owner in owners.filter(|&&owner| owner != cx.view.me) {
                schedule.schedule_after(now.instant, RETRY_DELAY, (partition, owner));
            }
        } else {
            let due = self.due.entry(partition).or_default();
            *due = now.instant.after(RETRY_DELAY.min(self.interval)).max(*due);
        }
    }

    /// Serves one step of a round led by a peer.
    pub(super) fn serve(
        &mut self,
        from: NodeId,
        request: RequestId,
        partition: Partition,
        round: CollectRound,
        body: CollectRequest,
        cx: &mut StepContext<'_>,
    ) {
        let response = match body {
            CollectRequest::Round if cx.replica.rounds.is_known(partition) => {
                CollectResponse::Round
            }
            CollectRequest::Agree(candidates) => {
                return self.agree(from, request, partition, round, &candidates, cx);
            }
            CollectRequest::Confirm if cx.replica.rounds.has_agreed(partition, round) => {
                CollectResponse::Confirmed
            }
            CollectRequest::Drop { candidates, live }
                if cx.replica.rounds.has_agreed(partition, round) =>
            {
                let safe_time = cx.view.safe_time(partition, cx.now);
                cx.drop_collected(partition, round, safe_time, &candidates, &live);
                CollectResponse::Dropped
            }
            CollectRequest::Round | CollectRequest::Confirm | CollectRequest::Drop { .. } => {
                CollectResponse::Declined
            }
        };
        let round = cx.replica.rounds.get(partition);
        let message = ShardMessage::CollectResponse { request, partition, round, response };
        cx.out.push(Effect::Send { to: from, message });
    }

    fn agree(
        &mut self,
        from: NodeId,
        request: RequestId,
        partition: Partition,
        round: CollectRound,
        candidates: &[Candidate],
        cx: &mut StepContext<'_>,
    ) {
        let agreement = may_agree(from, partition, cx)
            .then(|| {
                let safe_time = cx.view.safe_time(partition, cx.now);
                cx.replica.agree(safe_time, partition, round, candidates, cx.store, cx.out)
            })
            .flatten();
        let local_round = cx.replica.rounds.get(partition);
        let to_message = |response| ShardMessage::CollectResponse {
            request,
            partition,
            round: local_round,
            response,
        };
        match agreement {
            None => cx
                .out
                .push(Effect::Send { to: from, message: to_message(CollectResponse::Declined) }),
            Some(Agreement { matches, live, pinned, ticket }) => {
                let response = CollectResponse::Agreed { matches, live, pinned };
                self.agreements
                    .push(ticket, Effect::Send { to: from, message: to_message(response) });
            }
        }
    }

    /// Sends the agreements that are on disk now.
    pub(super) fn on_synced(&mut self, ticket: Ticket, out: &mut Effects) {
        self.agreements.release(ticket, out);
    }
}

/// Whether `from` leads the partition's rounds and this node is in a position to agree.
fn may_agree(from: NodeId, partition: Partition, cx: &StepContext<'_>) -> bool {
    let Some(ring) = &cx.view.ring else { return false };
    let leader = ring.table.get(partition.index()).and_then(|owners| owners.first());
    leader == Some(&from)
            && !cx.view.is_moving(partition)
            && cx.view.hints_in_place
            && cx.phase != Phase::Stopping
            // Only owners must be readable. A fallback can remain marked unreadable if it lost its store
            // while the partition was moving away.
            && (cx.may_serve(Duty::Reads, partition) || !ring.owns(cx.view.me, partition))
            && !cx.hints.may_hold(ring.partitions, partition)
}
