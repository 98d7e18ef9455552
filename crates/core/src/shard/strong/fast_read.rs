//! A fast path that makes reading a strong key with three owners as cheap as a get. Two owners are a
//! majority, so if they have the same state on disk, that state is the result (safety rule 21). Otherwise the
//! read falls back to the key's proposer.

use super::routing::Attempts;
use super::{Call, Executor, Host, IncomingPaxos, PendingRequest, Requester, StrongKeys};
use crate::collections::Nodes;
use crate::identity::NodeId;
use crate::object::{Ballot, ObjectKey, StrongState};
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::Timer;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::StrongOutcome;
use crate::ring::transfer::Epoch;
use crate::shard::partition_of;
use crate::step::StepContext;
use crate::strong::{self, PaxosResponse, Work};

/// The two owners that a fast read contacts.
#[derive(Clone, Copy, Debug)]
pub(super) struct FastReadTargets {
    /// The owner that returns its state: this node, if it is an owner.
    state_node: NodeId,
    /// The owner that returns only its ballot.
    ballot_node: NodeId,
}

/// A read that waits for two owners.
#[derive(Clone, Debug)]
pub(super) struct FastRead {
    targets: FastReadTargets,
    state: Option<Box<StrongState>>,
    ballot: Option<Ballot>,
}

impl FastRead {
    pub(super) fn has_target(&self, node: NodeId) -> bool {
        [self.targets.state_node, self.targets.ballot_node].contains(&node)
    }
}

/// Picks two healthy owners, provided that two are a majority.
pub(super) fn choose_targets(key: &ObjectKey, host: &mut Host<'_, '_>) -> Option<FastReadTargets> {
    let partition = partition_of(host.view(), key);
    let can_vote = host.can_vote(partition);
    let StepContext { view, peers, now, .. } = host.cx();
    let owners = &view.ring.as_ref()?.table[partition.index()][..];
    // Exclude buckets whose `n` is below the owner count, since only their primaries store their legacy
    // objects.
    let is_eligible = owners.len() <= usize::from(view.bucket(key.bucket()).fixed.n.min(3))
        && !view.is_moving(partition);
    if !is_eligible {
        return None;
    }

    match (
        owners.contains(&view.me),
        &peers.healthy_by_speed(view, now.instant, RequestKind::Read, owners, TieBreak::from(key))
            [..],
    ) {
        (true, &[ballot_node, ..]) if can_vote => {
            Some(FastReadTargets { state_node: view.me, ballot_node })
        }
        (false, &[state_node, ballot_node, ..]) => {
            Some(FastReadTargets { state_node, ballot_node })
        }
        _ => None,
    }
}

impl StrongKeys {
    pub(super) fn start_fast_read(
        &mut self,
        call: Call,
        targets: FastReadTargets,
        host: &mut Host<'_, '_>,
    ) {
        let mut cx = host.cx();
        let (request, key, me) = (call.info.id, call.key.clone(), cx.view.me);
        let partition = partition_of(cx.view, &key);
        let (epoch, round) = (cx.view.epoch(partition), cx.replica.rounds.get(partition));
        let deadline = call.info.deadline;
        let executor = Executor::FastRead(FastRead { targets, state: None, ballot: None });
        self.requests.insert(request, PendingRequest { call, executor });
        let message = |body| ShardMessage::Paxos {
            request,
            number: 0,
            epoch,
            round,
            key: key.clone(),
            body: Box::new(body),
        };
        let FastReadTargets { state_node, ballot_node } = targets;
        cx.send(ballot_node, message(strong::PaxosRequest::ReadBallot));
        if state_node != me {
            cx.send(state_node, message(strong::PaxosRequest::Read));
        }
        let peers = [state_node, ballot_node].into_iter().filter(|&node| node != me);
        let at = cx.peers.read_hedge_deadline(cx.now.instant, deadline, peers);
        cx.peers.on_read();
        cx.set_timer(at, Timer::Retry(request));
        if state_node == me {
            let (requester, body) =
                (Requester { node: me, request, number: 0 }, strong::PaxosRequest::Read);
            self.on_paxos_request(IncomingPaxos { requester, epoch, round, key, body }, host);
        }
    }

    /// Handles a response from one of the two owners.
    pub(super) fn on_fast_read_response(
        &mut self,
        id: RequestId,
        from: NodeId,
        response: Result<PaxosResponse, Epoch>,
        host: &mut Host<'_, '_>,
    ) {
        let Some(PendingRequest { executor: Executor::FastRead(read), call }) =
            self.requests.get_mut(&id)
        else {
            return;
        };
        let (now, info) = (host.now(), call.info);
        if from != host.view().me {
            let elapsed = now.instant.since(info.started_at);
            host.cx().peers.record_latency(now.instant, from, RequestKind::Read, elapsed);
        }
        match response {
            Ok(PaxosResponse::State { state, is_durable: true })
                if from == read.targets.state_node =>
            {
                read.state = Some(Box::new(state));
            }
            Ok(PaxosResponse::Ballot(ballot)) if from == read.targets.ballot_node => {
                read.ballot = Some(ballot);
            }
            _ => return self.abort_fast_read(id, host),
        }
        let Some(ballot) = read.ballot else { return };
        let Some(state) = read.state.take() else { return };
        // Deleting expired values and merging legacy objects both require a proposer.
        let is_final = state.ballot == ballot && !state.has_expired(now.wall) && !state.is_legacy();
        if is_final && !info.deadline.is_expired(now.instant) {
            self.finish(id, Ok(StrongOutcome::State(*state)), host);
        } else {
            self.abort_fast_read(id, host);
        }
    }

    /// Hedges a slow fast read through a proposer other than the late owners.
    pub(super) fn hedge_fast_read(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(PendingRequest { executor: Executor::FastRead(read), call }) =
            self.requests.get(&id)
        else {
            return;
        };
        let (mut cx, FastReadTargets { state_node, ballot_node }) = (host.cx(), read.targets);
        let late = [
            read.state.is_none().then_some(state_node),
            read.ballot.is_none().then_some(ballot_node),
        ];
        let late_peers: Nodes =
            late.into_iter().flatten().filter(|&node| node != cx.view.me).collect();
        match cx.peers.try_hedge(
            cx.now.instant,
            call.info.started_at,
            call.info.deadline,
            &late_peers,
        ) {
            Ok(()) => {
                cx.peers.record_late_read(
                    cx.now.instant,
                    &late_peers,
                    cx.now.instant.since(call.info.started_at),
                );
                self.route_fast_read(id, Attempts::without(late_peers), host);
            }
            Err(at) => cx.set_timer(at, Timer::Retry(id)),
        }
    }

    /// Falls back to the key's proposer, if the request is still a fast read.
    pub(super) fn abort_fast_read(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        self.route_fast_read(id, Attempts::default(), host);
    }

    fn route_fast_read(&mut self, id: RequestId, attempts: Attempts, host: &mut Host<'_, '_>) {
        if self
            .requests
            .get(&id)
            .is_some_and(|pending| matches!(pending.executor, Executor::FastRead(_)))
            && let Some(pending) = self.requests.remove(&id)
        {
            self.route(pending.call, Work::Read, attempts, host);
        }
    }
}
