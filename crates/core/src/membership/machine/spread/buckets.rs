//! Asks the members for their buckets, because gossip may not have spread recently created ones yet.
//!
//! A query has two steps, which work with nodes of every version. First the member acknowledges a push, which
//! proves that its later messages are newer than the request. Then it gets a digest that seems to have news. It
//! responds with a delta that requests them, and that has all its buckets unless they equal this node's.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::facts::Facts;
use crate::membership::machine::choice::PendingChoice;
use crate::object::BucketName;
use crate::time::{Deadline, Instant};

/// How long a listing or a drop waits for members. The response lists those that timed out.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// What a request does once the members have answered.
#[derive(Debug)]
pub(in super::super) enum NextStep {
    List,
    Drop(BucketName, Deadline),
    Choose(Box<PendingChoice>),
}

/// A query of the members, identified by the number of its push.
#[derive(Debug)]
pub(in super::super) struct BucketQuery {
    pub(in super::super) requester: AdminId,
    pub(in super::super) next_step: NextStep,
    /// Facts that each member saves before it answers.
    pub(in super::super) facts: Facts,
    /// Members that the query waits for even if a majority has answered, unless they are down.
    pub(in super::super) awaited: BTreeSet<NodeId>,
    /// When the query stops waiting for `awaited`.
    pub(in super::super) awaits_until: Instant,
    /// When the query stops waiting for a majority. `None` if it needs none.
    pub(in super::super) majority_until: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct RunningQuery {
    query: BucketQuery,
    /// Members that have acknowledged the push.
    acked: BTreeSet<NodeId>,
    /// Members that were sent a digest since the last heartbeat round.
    asked: BTreeSet<NodeId>,
    /// Members whose buckets this node has merged, and this node itself.
    answered: BTreeSet<NodeId>,
}

impl RunningQuery {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let awaits_until = (!self.query.awaited.is_empty()).then_some(self.query.awaits_until);
        awaits_until.into_iter().chain(self.query.majority_until).min()
    }

    pub(super) fn on_ack(&mut self, from: NodeId) {
        self.acked.insert(from);
    }

    /// Records that a member's response to a digest was merged.
    pub(super) fn on_answer(&mut self, from: NodeId) {
        if self.acked.contains(&from) {
            self.answered.insert(from);
        }
    }
}

impl Membership {
    /// Starts querying every member for its buckets.
    pub(in super::super) fn list_buckets(
        &mut self,
        requester: AdminId,
        deadline: Deadline,
        next_step: NextStep,
    ) -> Result<(), AdminError> {
        self.query_buckets(BucketQuery {
            requester,
            next_step,
            facts: Facts::default(),
            awaited: self.member_ring()?.members.keys().copied().collect(),
            awaits_until: deadline.at().min(self.now.instant.after(LIST_TIMEOUT)),
            majority_until: None,
        });
        Ok(())
    }

    pub(in super::super) fn query_buckets(&mut self, query: BucketQuery) {
        self.pushes.last_number += 1;
        let number = self.pushes.last_number;
        let running = RunningQuery {
            query,
            acked: BTreeSet::new(),
            asked: BTreeSet::new(),
            answered: [self.config.me].into(),
        };
        self.pushes.queries.insert(number, running);
        self.push_query(number);
    }

    /// Sends a query's push to the peers that have not acknowledged it.
    fn push_query(&mut self, number: u64) {
        let running = &self.pushes.queries[&number];
        let facts = Box::new(running.query.facts.clone());
        let mut peers = self.ring_peers();
        peers.retain(|peer| !running.acked.contains(peer));
        for peer in peers {
            self.send(peer, MembershipMessage::Push { number, facts: facts.clone() });
        }
    }

    /// Retries the members that have not responded.
    pub(super) fn retry_queries(&mut self) {
        self.pushes.queries.values_mut().for_each(|running| running.asked.clear());
        let numbers: Vec<u64> = self.pushes.queries.keys().copied().collect();
        for number in numbers {
            self.push_query(number);
        }
    }

    /// Sends the digests that are due, and continues the requests whose queries have finished.
    pub(super) fn advance_queries(&mut self) {
        // A request may start another query, which a sole member finishes at once.
        while let Some(RunningQuery { query, answered, .. }) = self.take_finished_query() {
            let requester = query.requester;
            match query.next_step {
                NextStep::List => self.reply_with_buckets(requester, &answered),
                NextStep::Drop(bucket, deadline) => {
                    self.drop_bucket(requester, bucket, &answered, deadline);
                }
                NextStep::Choose(choice) => self.continue_choice(requester, *choice, answered),
            }
        }
        let mut due = BTreeSet::new();
        for RunningQuery { acked, asked, answered, .. } in self.pushes.queries.values_mut() {
            due.extend(acked.difference(answered).copied().filter(|&node| asked.insert(node)));
        }
        for node in due {
            let mut digest = self.facts.digest();
            // A member whose facts match the digest wouldn't respond.
            digest.staged = !digest.staged;
            self.send(node, MembershipMessage::Digest(digest));
        }
    }

    fn take_finished_query(&mut self) -> Option<RunningQuery> {
        for RunningQuery { query, .. } in self.pushes.queries.values_mut() {
            if self.now.instant >= query.awaits_until {
                query.awaited.clear();
            }
        }
        let mut queries = self.pushes.queries.iter();
        let (&number, _) = queries.find(|(_, running)| self.is_query_finished(running))?;
        self.pushes.queries.remove(&number)
    }

    fn is_query_finished(&self, RunningQuery { query, answered, .. }: &RunningQuery) -> bool {
        let needs_majority = query.majority_until.is_some_and(|until| self.now.instant < until);
        query.awaited.difference(answered).all(|&node| self.is_down(node))
            && (!needs_majority || self.is_majority(answered))
    }

    /// Whether `nodes` include a majority of the members, and this node is one.
    pub(in super::super) fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.ring_as_member().is_some_and(|ring| {
            ring.members.keys().filter(|node| nodes.contains(node)).count() >= ring.majority()
        })
    }

    fn reply_with_buckets(&mut self, requester: AdminId, answered: &BTreeSet<NodeId>) {
        let facts = self.facts.facts();
        let buckets = facts
            .buckets
            .iter()
            .filter_map(|(name, fact)| Some((name.clone(), fact.properties(facts.ring.as_ref()?))));
        let response = AdminResponse::Buckets {
            buckets: buckets.collect(),
            unreachable: self.missing_members(answered),
        };
        self.reply(requester, Ok(response));
    }
}
