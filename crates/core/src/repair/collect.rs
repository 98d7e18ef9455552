//! One collection round, run by the first owner in a partition's list. A round needs all owners anyway, so no
//! failover is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::{ActorId, NodeId};
use crate::protocol::collect::{Candidate, CollectRequest, CollectResponse, CollectRound};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::replica::duty::Duty;
use crate::replica::{Decision, Waiter};
use crate::ring::Ring;
use crate::step::{Event, StepContext, TaskStep};
use crate::time::{Instant, WallTime};
use crate::token::{Partition, Token};

/// How long a round waits for one step before it fails.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Collection {
    id: RequestId,
    partition: Partition,
    round: CollectRound,
    phase: Phase,
    /// The safe time at the start of the round. A value that expires later may still be renewed on an owner
    /// that has already agreed.
    safe_time: WallTime,
    /// The candidates on which all responses so far agree.
    candidates: Vec<Candidate>,
    /// The tokens of the initial candidates.
    proposed_tokens: Vec<Token>,
    live_actors: BTreeSet<ActorId>,
    /// The other owners of the partition.
    owners: Vec<NodeId>,
    /// The non-owners that may hold hints.
    holders: Vec<NodeId>,
    in_flight: BTreeMap<RequestId, NodeId>,
    is_synced_locally: bool,
    deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Agreeing,
    /// All nodes have agreed, and must confirm that they have not lost their stores since.
    Confirming,
    Dropping,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionOutcome {
    pub partition: Partition,
    /// Whether all nodes agreed.
    pub is_decided: bool,
    /// The tokens of the candidates that were not agreed on.
    pub disputed: Vec<Token>,
}

impl Collection {
    pub const fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether a round can succeed now: all participants are healthy, and this node has no hints for the
    /// partition.
    pub fn is_possible(partition: Partition, ring: &Ring, cx: &StepContext<'_>) -> bool {
        let (owners, holders) = required_peers(partition, ring, cx.view.me);
        let is_healthy = |node: &NodeId| cx.peers.is_healthy(cx.view, cx.now.instant, *node);
        owners.iter().chain(&holders).all(is_healthy)
            && cx.may_serve(Duty::Reads, partition)
            && cx.view.hints_in_place
            && !cx.hints.may_hold(ring.partitions, partition)
    }

    /// Starts a round for these candidates, with a round number above `last`. Returns `None` if this node
    /// can't agree to it.
    pub fn start(
        id: RequestId,
        partition: Partition,
        last: CollectRound,
        candidates: Vec<Candidate>,
        cx: &mut StepContext<'_>,
    ) -> Option<Self> {
        let ring = cx.view.ring.clone()?;
        let (owners, holders) = required_peers(partition, &ring, cx.view.me);
        let now = cx.now.instant;
        let round = cx.replica.rounds.get(partition).max(last).next(ring.removed.len());
        let safe_time = cx.view.safe_time(partition, cx.now);
        let agreement =
            cx.replica.agree(safe_time, partition, round, &candidates, cx.store, cx.out)?;
        cx.replica.commits.wait(agreement.ticket, Waiter::Coordinator(id));
        let mut collection = Self {
            id,
            partition,
            round,
            phase: Phase::Agreeing,
            safe_time,
            proposed_tokens: candidates.iter().map(|candidate| candidate.token).collect(),
            candidates: filter_matching(candidates, &agreement.matches),
            live_actors: agreement.pinned.into_values().chain(agreement.live).collect(),
            owners,
            holders,
            in_flight: BTreeMap::new(),
            is_synced_locally: false,
            deadline: now,
        };
        collection.send_requests(cx);
        cx.set_timer(collection.deadline, Timer::Deadline(id));
        Some(collection)
    }

    /// Whether the round is waiting for the response to this request.
    pub fn is_awaiting(&self, request: RequestId) -> bool {
        self.in_flight.contains_key(&request)
    }

    pub fn on_event(
        &mut self,
        event: Event,
        cx: &mut StepContext<'_>,
    ) -> TaskStep<CollectionOutcome> {
        match event {
            Event::Response(from, message) => self.on_response(from, message, cx),
            Event::Synced => {
                self.is_synced_locally = true;
                self.advance(cx)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer),
            Event::Deadline if cx.now.instant >= self.deadline => self.end(),
            Event::Deadline => {
                cx.set_timer(self.deadline, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            _ => TaskStep::Waiting,
        }
    }

    fn on_response(
        &mut self,
        from: NodeId,
        message: ShardMessage,
        cx: &mut StepContext<'_>,
    ) -> TaskStep<CollectionOutcome> {
        let ShardMessage::CollectResponse { request, round, response, .. } = message else {
            return TaskStep::Waiting;
        };
        if self.in_flight.get(&request) != Some(&from) {
            return TaskStep::Waiting;
        }
        self.in_flight.remove(&request);
        match (self.phase, response) {
            (Phase::Agreeing, CollectResponse::Agreed { matches, live, pinned }) => {
                if self.owners.contains(&from) {
                    if matches.len() != self.candidates.len() {
                        return self.end();
                    }
                    self.mark_disputed(&matches);
                }
                self.live_actors.extend(pinned.into_values().chain(live));
            }
            (Phase::Confirming, CollectResponse::Confirmed)
            | (Phase::Dropping, CollectResponse::Dropped) => {}
            (_, _) => {
                // If the peer is at a later round, start the next round above it.
                cx.replica.advance_round(self.partition, round, cx.out);
                return self.end();
            }
        }
        self.advance(cx)
    }

    /// Marks the candidates whose state differs on a peer. They can't be removed until all nodes have
    /// responded, since responses refer to list positions.
    fn mark_disputed(&mut self, matches: &[bool]) {
        for (candidate, is_match) in self.candidates.iter_mut().zip(matches) {
            if !is_match {
                candidate.sum = crate::merkle::TreeSum::default();
            }
        }
    }

    fn on_unreachable(&mut self, peer: NodeId) -> TaskStep<CollectionOutcome> {
        // Before the decision, losing any node aborts the round. Afterwards, no node is required.
        if self.phase != Phase::Dropping && self.participants().any(|node| node == peer) {
            return self.end();
        }
        self.in_flight.retain(|_, node| *node != peer);
        if self.in_flight.is_empty() { self.end() } else { TaskStep::Waiting }
    }

    fn advance(&mut self, cx: &mut StepContext<'_>) -> TaskStep<CollectionOutcome> {
        if !self.in_flight.is_empty() || !self.is_synced_locally {
            return TaskStep::Waiting;
        }
        match self.phase {
            Phase::Agreeing => {
                self.candidates
                    .retain(|candidate| candidate.sum != crate::merkle::TreeSum::default());
                if self.candidates.is_empty() {
                    return self.end();
                }
                self.phase = Phase::Confirming;
            }
            Phase::Confirming => {
                self.phase = Phase::Dropping;
                let safe_time = self.safe_time.min(cx.view.safe_time(self.partition, cx.now));
                cx.drop_collected(
                    self.partition,
                    self.round,
                    safe_time,
                    &self.candidates,
                    &self.live_actors,
                );
            }
            Phase::Dropping => return self.end(),
        }
        self.send_requests(cx);
        // A single node has no peers to wait for.
        if self.in_flight.is_empty() { self.advance(cx) } else { TaskStep::Waiting }
    }

    fn participants(&self) -> impl Iterator<Item = NodeId> {
        self.owners.iter().chain(&self.holders).copied()
    }

    fn send_requests(&mut self, cx: &mut StepContext<'_>) {
        self.deadline = cx.now.instant.after(STEP_TIMEOUT);
        let Some(ring) = cx.view.ring.as_ref().map(|ring| ring.version) else { return };
        for node in self.participants().collect::<Vec<_>>() {
            let is_owner = self.owners.contains(&node);
            let body = match self.phase {
                Phase::Agreeing if is_owner => CollectRequest::Agree(self.candidates.clone()),
                Phase::Agreeing => CollectRequest::Agree(Vec::new()),
                Phase::Confirming => CollectRequest::Confirm,
                Phase::Dropping if is_owner => CollectRequest::Drop {
                    candidates: self.candidates.clone(),
                    live: self.live_actors.clone(),
                },
                Phase::Dropping => continue,
            };
            let request = cx.ids.next();
            self.in_flight.insert(request, node);
            let (partition, round) = (self.partition, self.round);
            cx.send(node, ShardMessage::Collect { request, ring, partition, round, body });
        }
    }

    fn end(&self) -> TaskStep<CollectionOutcome> {
        let is_decided = self.phase == Phase::Dropping;
        let agreed: BTreeSet<Token> = self
            .candidates
            .iter()
            .filter(|_| is_decided)
            .map(|candidate| candidate.token)
            .collect();
        let disputed =
            self.proposed_tokens.iter().copied().filter(|token| !agreed.contains(token)).collect();
        TaskStep::Finished(CollectionOutcome { partition: self.partition, is_decided, disputed })
    }
}

/// The other owners of a partition, and the other nodes that may have hints for it.
fn required_peers(partition: Partition, ring: &Ring, me: NodeId) -> (Vec<NodeId>, Vec<NodeId>) {
    let owners = ring.table[partition.index()].iter().copied().filter(|&owner| owner != me);
    (owners.collect(), ring.hint_holders(partition).into_iter().collect())
}

fn filter_matching(candidates: Vec<Candidate>, matches: &[bool]) -> Vec<Candidate> {
    candidates
        .into_iter()
        .zip(matches)
        .filter(|(_, is_match)| **is_match)
        .map(|(candidate, _)| candidate)
        .collect()
}

impl StepContext<'_> {
    /// Drops the data that all nodes have agreed on, and reports it.
    pub(crate) fn drop_collected(
        &mut self,
        partition: Partition,
        round: CollectRound,
        safe_time: WallTime,
        candidates: &[Candidate],
        live: &BTreeSet<ActorId>,
    ) {
        let owners = self.view.ring.as_ref().and_then(|ring| ring.table.get(partition.index()));
        let is_leader = owners.is_some_and(|owners| owners.first() == Some(&self.view.me))
            && self.replica.rounds.get(partition) == round;
        let decision = Decision { partition, is_leader, candidates, live };
        let dropped = self.replica.drop_collected(safe_time, decision, self.store, self.out);
        self.counts.collected += u64::from(dropped.tombstones);
        self.counts.pruned += u64::from(dropped.pruned);
        let (dropped, pruned) = (dropped.tombstones, dropped.pruned);
        let observation = Observation::Collected { partition, round, dropped, pruned };
        self.out.push(Effect::Observe(observation));
    }
}

#[cfg(test)]
mod tests;
