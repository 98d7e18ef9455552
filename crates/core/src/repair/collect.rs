//! One collection round, run by the first owner in a partition's list. A round needs all owners anyway, so
//! nobody has to stand in for the first one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::{ActorId, NodeId};
use crate::protocol::collect::{Candidate, CollectAnswer, CollectAsk, CollectRound};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::replica::Waiter;
use crate::ring::Ring;
use crate::time::{Instant, WallTime};
use crate::token::{Partition, Token};
use crate::turn::{Event, TaskStep, Turn};

/// How long a round waits for one step before it fails.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Collection {
    id: RequestId,
    partition: Partition,
    round: CollectRound,
    phase: Phase,
    /// The safe time at which the round began. A value that expires later may be renewed at an owner that has already agreed.
    safe_time: WallTime,
    /// The candidates on which all nodes that have answered agree.
    candidates: Vec<Candidate>,
    /// The tokens of all candidates with which it began.
    proposed: Vec<Token>,
    live: BTreeSet<ActorId>,
    /// The other owners of the partition.
    owners: Vec<NodeId>,
    /// The nodes that may have hints and are no owners.
    holders: Vec<NodeId>,
    waits_for: BTreeMap<RequestId, NodeId>,
    agreed_here: bool,
    until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Agreeing,
    /// All nodes have agreed, and are asked to confirm that they still have the store with which they did.
    Confirming,
    Dropping,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionEnded {
    pub partition: Partition,
    /// Whether all nodes had agreed.
    pub decided: bool,
    /// The candidates on which they had not.
    pub disputed: Vec<Token>,
}

impl Collection {
    pub const fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether a round can succeed now: all the nodes that it needs can be reached, and this node has no hint for
    /// the partition.
    pub fn is_possible(partition: Partition, ring: &Ring, turn: &Turn<'_>) -> bool {
        let (owners, holders) = needed(partition, ring, turn.view.me);
        let reachable = |node: &NodeId| turn.peers.healthy(turn.view, turn.now.instant, *node);
        owners.iter().chain(&holders).all(reachable)
            && turn.readable.contains(partition)
            && turn.view.hints_in_place
            && !turn.hints.may_hold(ring.partitions, partition)
    }

    /// Begins a round for these candidates, whose number is above `last`. `None` if this node can't agree to it.
    pub fn begin(
        id: RequestId,
        (partition, last): (Partition, CollectRound),
        candidates: Vec<Candidate>,
        turn: &mut Turn<'_>,
    ) -> Option<Self> {
        let ring = turn.view.ring.clone()?;
        let (owners, holders) = needed(partition, &ring, turn.view.me);
        let now = turn.now.instant;
        let round = turn.replica.rounds.of(partition).max(last).next();
        let safe_time = turn.view.safe_time(partition, turn.now);
        let agreed =
            turn.replica.agree(safe_time, (partition, round), &candidates, turn.store, turn.out)?;
        turn.replica.commits.wait(agreed.ticket, Waiter::Coordinator(id));
        let mut collection = Self {
            id,
            partition,
            round,
            phase: Phase::Agreeing,
            safe_time,
            proposed: candidates.iter().map(|candidate| candidate.token).collect(),
            candidates: kept(candidates, &agreed.same),
            live: agreed.pinned.into_values().chain(agreed.live).collect(),
            owners,
            holders,
            waits_for: BTreeMap::new(),
            agreed_here: false,
            until: now,
        };
        collection.ask_all(turn);
        turn.set_timer(collection.until, Timer::Deadline(id));
        Some(collection)
    }

    /// Whether the round waits for the answer to this request.
    pub fn asked(&self, request: RequestId) -> bool {
        self.waits_for.contains_key(&request)
    }

    pub fn on(&mut self, event: Event, turn: &mut Turn<'_>) -> TaskStep<CollectionEnded> {
        match event {
            Event::Answered(from, message) => self.on_answer(from, message, turn),
            Event::Synced => {
                self.agreed_here = true;
                self.go_on(turn)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer),
            Event::Deadline if turn.now.instant >= self.until => self.end(),
            Event::Deadline => {
                turn.set_timer(self.until, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            _ => TaskStep::Waiting,
        }
    }

    fn on_answer(
        &mut self,
        from: NodeId,
        message: ShardMessage,
        turn: &mut Turn<'_>,
    ) -> TaskStep<CollectionEnded> {
        let ShardMessage::Collected { request, round, answer, .. } = message else {
            return TaskStep::Waiting;
        };
        if self.waits_for.get(&request) != Some(&from) {
            return TaskStep::Waiting;
        }
        self.waits_for.remove(&request);
        match (self.phase, answer) {
            (Phase::Agreeing, CollectAnswer::Agreed { same, live, pinned }) => {
                if self.owners.contains(&from) {
                    if same.len() != self.candidates.len() {
                        return self.end();
                    }
                    self.agreements(&same);
                }
                self.live.extend(pinned.into_values().chain(live));
            }
            (Phase::Confirming, CollectAnswer::Confirmed)
            | (Phase::Dropping, CollectAnswer::Dropped) => {}
            (_, _) => {
                // If the node is at a later round, the next one begins above that.
                turn.replica.advance_round(self.partition, round, turn.out);
                return self.end();
            }
        }
        self.go_on(turn)
    }

    /// Excludes the candidates that a node has in another state. The list keeps its length until all have
    /// answered, since answers refer to positions in it.
    fn agreements(&mut self, same: &[bool]) {
        for (candidate, same) in self.candidates.iter_mut().zip(same) {
            if !same {
                candidate.sum = crate::merkle::TreeSum::default();
            }
        }
    }

    fn on_unreachable(&mut self, peer: NodeId) -> TaskStep<CollectionEnded> {
        // Before the decision, every node is needed to the end. After it, none is.
        if self.phase != Phase::Dropping && self.all().any(|node| node == peer) {
            return self.end();
        }
        self.waits_for.retain(|_, waited| *waited != peer);
        if self.waits_for.is_empty() { self.end() } else { TaskStep::Waiting }
    }

    fn go_on(&mut self, turn: &mut Turn<'_>) -> TaskStep<CollectionEnded> {
        if !self.waits_for.is_empty() || !self.agreed_here {
            return TaskStep::Waiting;
        }
        match self.phase {
            Phase::Agreeing => {
                self.candidates.retain(|agreed| agreed.sum != crate::merkle::TreeSum::default());
                if self.candidates.is_empty() {
                    return self.end();
                }
                self.phase = Phase::Confirming;
            }
            Phase::Confirming => {
                self.phase = Phase::Dropping;
                let safe_time = self.safe_time.min(turn.view.safe_time(self.partition, turn.now));
                turn.drop_collected(
                    (self.partition, self.round),
                    safe_time,
                    &self.candidates,
                    &self.live,
                );
            }
            Phase::Dropping => return self.end(),
        }
        self.ask_all(turn);
        // A node that is alone has nobody to wait for.
        if self.waits_for.is_empty() { self.go_on(turn) } else { TaskStep::Waiting }
    }

    fn all(&self) -> impl Iterator<Item = NodeId> {
        self.owners.iter().chain(&self.holders).copied()
    }

    fn ask_all(&mut self, turn: &mut Turn<'_>) {
        self.until = turn.now.instant.after(PATIENCE);
        let Some(ring) = turn.view.ring.as_ref().map(|ring| ring.version) else { return };
        for node in self.all().collect::<Vec<_>>() {
            let is_owner = self.owners.contains(&node);
            let ask = match self.phase {
                Phase::Agreeing if is_owner => CollectAsk::Agree(self.candidates.clone()),
                Phase::Agreeing => CollectAsk::Agree(Vec::new()),
                Phase::Confirming => CollectAsk::Confirm,
                Phase::Dropping if is_owner => CollectAsk::Drop {
                    candidates: self.candidates.clone(),
                    live: self.live.clone(),
                },
                Phase::Dropping => continue,
            };
            let request = turn.ids.next();
            self.waits_for.insert(request, node);
            let (partition, round) = (self.partition, self.round);
            turn.send(node, ShardMessage::Collect { request, ring, partition, round, ask });
        }
    }

    fn end(&self) -> TaskStep<CollectionEnded> {
        let decided = self.phase == Phase::Dropping;
        let agreed: BTreeSet<Token> =
            self.candidates.iter().filter(|_| decided).map(|it| it.token).collect();
        let disputed =
            self.proposed.iter().copied().filter(|token| !agreed.contains(token)).collect();
        TaskStep::Ended(CollectionEnded { partition: self.partition, decided, disputed })
    }
}

/// The other owners of a partition, and the other nodes that may have hints for it.
fn needed(partition: Partition, ring: &Ring, me: NodeId) -> (Vec<NodeId>, Vec<NodeId>) {
    let owners = ring.table[partition.index()].iter().copied().filter(|&owner| owner != me);
    (owners.collect(), ring.hint_holders(partition).into_iter().collect())
}

fn kept(candidates: Vec<Candidate>, same: &[bool]) -> Vec<Candidate> {
    candidates.into_iter().zip(same).filter(|(_, same)| **same).map(|(kept, _)| kept).collect()
}

impl Turn<'_> {
    /// Drops the data that all nodes have agreed on, and reports it.
    pub(crate) fn drop_collected(
        &mut self,
        (partition, round): (Partition, CollectRound),
        safe_time: WallTime,
        candidates: &[Candidate],
        live: &BTreeSet<ActorId>,
    ) {
        let owners = self.view.ring.as_ref().and_then(|ring| ring.table.get(partition.index()));
        let leads = owners.is_some_and(|owners| owners.first() == Some(&self.view.me))
            && self.replica.rounds.of(partition) == round;
        let dropped = self.replica.drop_collected(
            safe_time,
            (partition, leads),
            candidates,
            live,
            self.store,
            self.out,
        );
        self.counts.collected += u64::from(dropped.tombstones);
        self.counts.pruned += u64::from(dropped.pruned);
        let (dropped, pruned) = (dropped.tombstones, dropped.pruned);
        let collected = Observation::Collected { partition, round, dropped, pruned };
        self.out.push(Effect::Observe(collected));
    }
}

#[cfg(test)]
mod tests;
