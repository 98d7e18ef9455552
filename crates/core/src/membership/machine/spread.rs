//! Pushes facts to all peers when an operator is waiting, instead of leaving them to gossip.

mod buckets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use buckets::RunningQuery;

use super::shared::Shared;
use crate::feature::DataFormat;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::facts::Facts;
use crate::ring::Ring;
use crate::time::{Deadline, Instant};

pub(super) use buckets::{BucketQuery, NextStep};

/// How long an operator waits for peers to acknowledge a change that is already in effect.
const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Which members must acknowledge a push before the operator gets a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushQuorum {
    /// A majority of the members and, until the given time, every reachable one. On failure, the error lists those that
    /// did not respond.
    Majority { all_live_until: Instant },
    /// A majority, or all reachable members. A later commit requires a majority anyway.
    MajorityOrAllLive,
    /// A majority and every reachable member. Once the deadline passes, a majority is enough.
    MajorityAndAllLive,
    /// All reachable members. The facts are already in effect, so the operator never gets an error.
    BestEffort,
    /// Any member, provided that the cluster has no users. Fails as soon as this node learns of one.
    AnyWithoutUsers,
}

/// Facts being pushed to all peers, and the operator's request that waits for them.
#[derive(Debug)]
pub(super) struct Push {
    facts: Facts,
    acked_by: BTreeSet<NodeId>,
    waiter: PushWaiter,
}

/// All pushes in progress, by number.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    last_number: u64,
    in_flight: BTreeMap<u64, Push>,
    queries: BTreeMap<u64, RunningQuery>,
}

impl Pushes {
    /// Records that a peer, or this node, has the pushed facts on disk.
    pub(super) fn on_ack(&mut self, from: NodeId, number: u64) {
        if let Some(push) = self.in_flight.get_mut(&number) {
            push.acked_by.insert(from);
        }
        if let Some(query) = self.queries.get_mut(&number) {
            query.on_ack(from);
        }
    }

    /// Records that a peer's response to a digest was merged.
    pub(super) fn on_answer(&mut self, from: NodeId) {
        self.queries.values_mut().for_each(|query| query.on_answer(from));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let pushes = self.in_flight.values().map(|push| push.waiter.deadline);
        pushes.chain(self.queries.values().filter_map(RunningQuery::next_deadline)).min()
    }
}

/// A request that completes once its push is acknowledged.
#[derive(Debug)]
pub(super) struct PushWaiter {
    pub(super) requester: AdminId,
    pub(super) response: AdminResponse,
    pub(super) quorum: PushQuorum,
    pub(super) deadline: Instant,
}

impl Pushes {
    /// Pushes facts to all peers, and responds to the operator once enough have acknowledged.
    pub(super) fn push(&mut self, facts: Facts, waiter: PushWaiter, cx: &mut Shared) {
        cx.merge_facts(&facts);
        self.last_number += 1;
        let number = self.last_number;
        let push = Push { facts, acked_by: BTreeSet::new(), waiter };
        self.in_flight.insert(number, push);
        cx.send_after_facts(cx.config.me, MembershipMessage::PushAck { number });
        for to in cx.ring_peers() {
            self.send_push(to, number, cx);
        }
    }

    fn send_push(&mut self, to: NodeId, number: u64, cx: &mut Shared) {
        let Some(push) = self.in_flight.get(&number) else { return };
        let facts = Box::new(push.facts.clone());
        // An older member acknowledges even if it has users, but it first responds to the digest with them.
        if push.waiter.quorum == PushQuorum::AnyWithoutUsers
            && cx.facts.facts().format_of(to) < DataFormat::SECOND
        {
            cx.sync_with(to);
        }
        cx.send(to, MembershipMessage::Push { number, facts });
    }

    /// Pushes a newly committed ring.
    pub(super) fn push_ring(
        &mut self,
        requester: AdminId,
        ring: Arc<Ring>,
        deadline: Deadline,
        cx: &mut Shared,
    ) {
        self.push_best_effort(
            requester,
            cx.ring_facts(),
            AdminResponse::Committed(ring),
            deadline,
            cx,
        );
    }

    /// Pushes facts that are already in effect. The operator waits only briefly for acknowledgements.
    pub(super) fn push_best_effort(
        &mut self,
        requester: AdminId,
        facts: Facts,
        response: AdminResponse,
        deadline: Deadline,
        cx: &mut Shared,
    ) {
        let deadline = deadline.at().min(cx.now.instant.after(BEST_EFFORT_TIMEOUT));
        self.push(
            facts,
            PushWaiter { requester, response, quorum: PushQuorum::BestEffort, deadline },
            cx,
        );
    }

    /// Resends pushes to peers that have not acknowledged them.
    pub(super) fn resend(&mut self, cx: &mut Shared) {
        let peers = cx.ring_peers();
        let mut unacked = Vec::new();
        for (&number, push) in &self.in_flight {
            let missing = peers.iter().filter(|peer| !push.acked_by.contains(peer));
            unacked.extend(missing.map(|&to| (to, number)));
        }
        for (to, number) in unacked {
            self.send_push(to, number, cx);
        }
        self.retry_queries(cx);
    }

    /// Responds to the operators whose pushes have reached their quorum or deadline.
    pub(super) fn finish(&mut self, cx: &mut Shared) {
        self.send_due_digests(cx);
        let now = cx.now.instant;
        let has_users = cx.facts.facts().access.is_enforced();
        let is_finished = |push: &Push| {
            Self::has_push_quorum(push, cx)
                || now >= push.waiter.deadline
                || has_users && push.waiter.quorum == PushQuorum::AnyWithoutUsers
        };
        let finished: Vec<u64> = (self.in_flight.iter())
            .filter(|(_, push)| is_finished(push))
            .map(|(&number, _)| number)
            .collect();
        for number in finished {
            let push = self.in_flight.remove(&number).expect("the push was just listed");
            let result = if push.waiter.quorum == PushQuorum::BestEffort
                || Self::has_push_quorum(&push, cx)
            {
                Ok(push.waiter.response)
            } else {
                Err(AdminError::Unreachable { names: cx.missing_members(&push.acked_by) })
            };
            cx.reply(push.waiter.requester, result);
        }
    }

    fn has_push_quorum(push: &Push, cx: &Shared) -> bool {
        let Some(ring) = cx.facts.ring() else { return false };
        if !push.acked_by.contains(&cx.config.me) {
            return false;
        }
        let members = ring.members.keys();
        let majority =
            members.clone().filter(|node| push.acked_by.contains(node)).count() >= ring.majority();
        let suspected = &cx.peers.suspected;
        let all_live = || {
            members.clone().all(|node| push.acked_by.contains(node) || suspected.contains_key(node))
        };
        match push.waiter.quorum {
            PushQuorum::Majority { all_live_until } => {
                majority
                    && (all_live() || cx.now.instant >= all_live_until.min(push.waiter.deadline))
            }
            PushQuorum::MajorityOrAllLive => majority || all_live(),
            PushQuorum::MajorityAndAllLive => {
                majority && (all_live() || cx.now.instant >= push.waiter.deadline)
            }
            PushQuorum::BestEffort => all_live(),
            PushQuorum::AnyWithoutUsers => {
                !cx.facts.facts().access.is_enforced()
                    && members.clone().any(|node| push.acked_by.contains(node))
            }
        }
    }
}
