//! Asks the members for their buckets, because gossip may not have spread recently created ones yet.
//!
//! A query has two steps, which work with nodes of every version. First the member acknowledges a push, which
//! proves that its later messages are newer than the request. Then it gets a digest that seems to have news. It
//! responds with a delta that requests them, and that has all its buckets unless they equal this node's.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Pushes;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId};
use crate::membership::facts::Facts;
use crate::membership::machine::choice::PendingChoice;
use crate::membership::machine::shared::Shared;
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

impl Pushes {
    /// Starts querying every member for its buckets.
    pub(in super::super) fn list_buckets(
        &mut self,
        requester: AdminId,
        deadline: Deadline,
        next_step: NextStep,
        cx: &mut Shared,
    ) -> Result<(), AdminError> {
        self.query_buckets(
            BucketQuery {
                requester,
                next_step,
                facts: Facts::default(),
                awaited: cx.member_ring()?.members.keys().copied().collect(),
                awaits_until: deadline.at().min(cx.now.instant.after(LIST_TIMEOUT)),
                majority_until: None,
            },
            cx,
        );
        Ok(())
    }

    pub(in super::super) fn query_buckets(&mut self, query: BucketQuery, cx: &mut Shared) {
        self.last_number += 1;
        let number = self.last_number;
        let running = RunningQuery {
            query,
            acked: BTreeSet::new(),
            asked: BTreeSet::new(),
            answered: [cx.config.me].into(),
        };
        self.queries.insert(number, running);
        self.push_query(number, cx);
    }

    /// Sends a query's push to the peers that have not acknowledged it.
    fn push_query(&mut self, number: u64, cx: &mut Shared) {
        let running = &self.queries[&number];
        let facts = Box::new(running.query.facts.clone());
        let mut peers = cx.ring_peers();
        peers.retain(|peer| !running.acked.contains(peer));
        for peer in peers {
            cx.send(peer, MembershipMessage::Push { number, facts: facts.clone() });
        }
    }

    /// Retries the members that have not responded.
    pub(super) fn retry_queries(&mut self, cx: &mut Shared) {
        self.queries.values_mut().for_each(|running| running.asked.clear());
        let numbers: Vec<u64> = self.queries.keys().copied().collect();
        for number in numbers {
            self.push_query(number, cx);
        }
    }

    /// Sends the digests that are due.
    pub(super) fn send_due_digests(&mut self, cx: &mut Shared) {
        let mut due = BTreeSet::new();
        for RunningQuery { acked, asked, answered, .. } in self.queries.values_mut() {
            due.extend(acked.difference(answered).copied().filter(|&node| asked.insert(node)));
        }
        for node in due {
            cx.ask_for_facts(node);
        }
    }

    /// Removes a finished query. Also returns the members that have answered it.
    pub(in super::super) fn take_finished_query(
        &mut self,
        cx: &mut Shared,
    ) -> Option<(BucketQuery, BTreeSet<NodeId>)> {
        for RunningQuery { query, .. } in self.queries.values_mut() {
            if cx.now.instant >= query.awaits_until {
                query.awaited.clear();
            }
        }
        let mut queries = self.queries.iter();
        let (&number, _) = queries.find(|(_, running)| Self::is_query_finished(running, cx))?;
        self.queries.remove(&number).map(|running| (running.query, running.answered))
    }

    fn is_query_finished(RunningQuery { query, answered, .. }: &RunningQuery, cx: &Shared) -> bool {
        let needs_majority = query.majority_until.is_some_and(|until| cx.now.instant < until);
        query.awaited.difference(answered).all(|&node| cx.is_down(node))
            && (!needs_majority || cx.is_majority(answered))
    }
}
