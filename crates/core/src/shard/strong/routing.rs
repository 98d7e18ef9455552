//! Chooses the node that proposes a request for a strong key (rule 21).
//!
//! The preferred proposer is the first fast owner, so that usually only one node proposes. A node that
//! can't reach a majority of the owners refuses a forwarded request, and the next node is tried. A request
//! can therefore succeed even if the client's node can't reach a majority. Slow reads are hedged to the next
//! node, but writes never are. A node whose disk is nearly full leaves new values to another proposer.

use super::{Call, Executor, Host, PendingRequest, StrongKeys, majority, voters};
use crate::collections::{NodeSet, Nodes};
use crate::identity::NodeId;
use crate::object::{ConflictRule, Content, ObjectKey, Value};
use crate::protocol::effect::{DiskLevel, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{RequestError, StrongOutcome, StrongRequest};
use crate::ring::view::View;
use crate::shard::partition_of;
use crate::step::StepContext;
use crate::strong::{Change, Work, Write};
use crate::time::Instant;

/// A request that was forwarded to another proposer.
#[derive(Clone, Debug)]
pub(super) struct ForwardedRequest {
    pub(super) to: NodeId,
    sent_at: Instant,
    work: Work,
    attempts: Attempts,
}

/// The nodes that a request was forwarded to.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempts {
    nodes: Nodes,
    /// The first node that was slow to serve a read. It may still respond.
    slow: Option<NodeId>,
}

impl Attempts {
    /// Rules out `nodes` as proposers.
    pub(super) const fn without(nodes: Nodes) -> Self {
        Self { nodes, slow: None }
    }
}

/// The size of a majority, and the number of reachable owners.
#[derive(Clone, Copy, Debug)]
struct Majority {
    needed: u8,
    reachable: u8,
}

impl Majority {
    const fn is_met(self) -> bool {
        self.reachable >= self.needed
    }
}

impl StrongKeys {
    /// Proposes a request locally, forwards it to an untried node, or refuses it.
    pub(super) fn route(
        &mut self,
        call: Call,
        mut work: Work,
        mut attempts: Attempts,
        host: &mut Host<'_, '_>,
    ) {
        let mut cx = host.cx();
        let (info, key, now) = (call.info, &call.key, cx.now.instant);
        let is_full = cx.disk >= DiskLevel::Reserve && needs_space(&work)
            || matches!(work, Work::Write(_)) && !cx.disk.fits_tombstone(key);
        if is_full && !attempts.nodes.contains(&cx.view.me) {
            attempts.nodes.push(cx.view.me);
        }
        let mut next = call
            .origin
            .is_client()
            .then(|| next_proposer(key, &attempts.nodes, None, &cx))
            .flatten();
        if let (Some(owner), Work::Write(write)) = (next, &mut work)
            && self.laggards.try_pass_over(owner, key, &cx)
        {
            write.keep_record();
            next = next_proposer(key, &attempts.nodes, Some(owner), &cx);
        }
        let to = if let Some(to) = next.filter(|&node| node != cx.view.me) {
            let message = ShardMessage::ForwardStrong {
                request: info.id,
                ring: cx.view.epoch(partition_of(cx.view, key)).ring,
                body: Box::new(StrongRequest {
                    key: key.clone(),
                    work: work.clone(),
                    context: None,
                }),
                remaining: info.deadline.remaining(now),
                expires: cx.peers.probes.deadline_at(to, info.deadline),
                keeps_value: put_value(&work).is_some(),
            };
            cx.send(to, message);
            if work == Work::Read {
                cx.set_timer(now.after(cx.peers.probes.timeout(to)), Timer::Retry(info.id));
            }
            attempts.nodes.push(to);
            to
        } else if is_full {
            return call.reply(Err(RequestError::DiskReserve), host);
        } else {
            let majority = local_majority(&call, &cx);
            if majority.is_met() {
                return self.propose(call, work, host);
            }
            let Some(slow) = attempts.slow.take() else {
                let Majority { needed, reachable } = majority;
                return call
                    .reply(Err(RequestError::NotEnoughReplicas { needed, reachable }), host);
            };
            slow
        };
        let forwarded = ForwardedRequest { to, sent_at: now, work, attempts };
        let executor = Executor::Forwarded(Box::new(forwarded));
        self.requests.insert(info.id, PendingRequest { call, executor });
    }

    fn forwarded(&self, id: RequestId) -> Option<(&ObjectKey, &ForwardedRequest)> {
        match self.requests.get(&id)? {
            PendingRequest { call, executor: Executor::Forwarded(forwarded) } => {
                Some((&call.key, forwarded))
            }
            PendingRequest { .. } => None,
        }
    }

    /// Finds another proposer for a read, or for a write that `node` has not started.
    pub(super) fn reroute(&mut self, id: RequestId, node: NodeId, host: &mut Host<'_, '_>) {
        match self.forwarded(id) {
            None => return self.abort_fast_read(id, host),
            Some((_, forwarded)) if forwarded.to != node => return,
            Some(_) => {}
        }
        if let Some(PendingRequest { call, executor: Executor::Forwarded(forwarded) }) =
            self.requests.remove(&id)
        {
            self.route(call, forwarded.work, forwarded.attempts, host);
        }
    }

    /// Hedges a slow read to the next proposer, if there is one.
    pub(super) fn hedge_read(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(PendingRequest { call, executor: Executor::Forwarded(forwarded) }) =
            self.requests.get_mut(&id)
        else {
            return self.hedge_fast_read(id, host);
        };
        if forwarded.work == Work::Read
            && next_proposer(&call.key, &forwarded.attempts.nodes, None, &host.cx()).is_some()
        {
            let slow = forwarded.to;
            forwarded.attempts.slow.get_or_insert(slow);
            self.reroute(id, slow, host);
        }
    }

    /// Ends a forwarded request whose outcome is unknown.
    pub(super) fn abandon(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some((key, forwarded)) = self.forwarded(id) else { return };
        let needed = majority(host.view(), key);
        let error = match forwarded.work {
            Work::Read | Work::Repair => RequestError::ReadTimeout { needed, received: 0 },
            Work::Write(_) => RequestError::Indeterminate { needed, acked: 0 },
        };
        self.finish(id, Err(error), host);
    }

    /// Reroutes reads after the connection to a node is lost. Writes keep waiting, since they may have been
    /// executed there.
    pub(in crate::shard) fn on_link_down(&mut self, node: NodeId, host: &mut Host<'_, '_>) {
        for id in self.waiting_for(node) {
            if !self.is_forwarded_write(id) {
                self.reroute(id, node, host);
            }
        }
    }

    /// Reroutes reads and fails writes once a node is unreachable.
    pub(in crate::shard) fn on_unreachable(&mut self, node: NodeId, host: &mut Host<'_, '_>) {
        for id in self.waiting_for(node) {
            if self.is_forwarded_write(id) {
                self.abandon(id, host);
            } else {
                self.reroute(id, node, host);
            }
        }
    }

    /// The forwarded requests and fast reads that are waiting for a node.
    fn waiting_for(&self, node: NodeId) -> Vec<RequestId> {
        self.requests.keys(|pending| match &pending.executor {
            Executor::Forwarded(forwarded) => forwarded.to == node,
            Executor::FastRead(read) => read.has_target(node),
            Executor::Local(_) => false,
        })
    }

    fn is_forwarded_write(&self, id: RequestId) -> bool {
        self.forwarded(id).is_some_and(|(_, forwarded)| matches!(forwarded.work, Work::Write(_)))
    }

    /// Handles a proposer that has got a request too late. Only the API knows whether the client of a write has waited
    /// through a freeze.
    fn on_expired(
        &mut self,
        id: RequestId,
        from: NodeId,
        sent_at: Instant,
        host: &mut Host<'_, '_>,
    ) {
        let cx = host.cx();
        cx.peers.probes.demote(from);
        let was_frozen = cx.peers.probes.may_have_frozen(from, cx.now.instant.since(sent_at));
        if was_frozen && self.is_forwarded_write(id) {
            self.finish(id, Err(RequestError::Stalled), host);
        } else {
            self.reroute(id, from, host);
        }
    }

    /// Handles the response to a forwarded request. Errors from previously tried nodes are ignored.
    pub(super) fn on_forward_response(
        &mut self,
        id: RequestId,
        from: NodeId,
        mut result: Result<StrongOutcome, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        let Some((_, forwarded)) = self.forwarded(id) else { return };
        if forwarded.to != from && result.is_err() {
            return;
        }
        if let (Ok(StrongOutcome::State(state)), Some(value)) =
            (&mut result, put_value(&forwarded.work))
        {
            state.replace(Content::Value(value.clone()));
        }
        match result {
            Err(RequestError::Expired) => {
                let sent_at = forwarded.sent_at;
                self.on_expired(id, from, sent_at, host);
            }
            Err(
                RequestError::NotMember
                | RequestError::Overloaded
                | RequestError::ClocksDisagree
                | RequestError::DiskReserve
                | RequestError::NotEnoughReplicas { .. },
            ) => self.reroute(id, from, host),
            result => self.finish(id, result, host),
        }
    }
}

const fn needs_space(work: &Work) -> bool {
    matches!(work, Work::Write(write) if !matches!(write.change, Change::Delete | Change::Expire(_)))
}

/// The value written by `work`, if it is a put. The proposer can omit this value from its response.
const fn put_value(work: &Work) -> Option<&Value> {
    match work {
        Work::Write(Write { change: Change::Put(value), .. }) => Some(value),
        _ => None,
    }
}

/// Picks the best untried proposer, which may be this node. In order of preference: a fast owner, a healthy
/// owner, this node, and any responsive owner or fallback.
fn next_proposer(
    key: &ObjectKey,
    tried: &[NodeId],
    laggard: Option<NodeId>,
    cx: &StepContext<'_>,
) -> Option<NodeId> {
    let (view, peers) = (cx.view, &*cx.peers);
    let (me, partition) = (view.me, partition_of(view, key));
    let ring = view.placement(view.ring.as_ref()?, partition, None).read_ring;
    let owners = || ring.table[partition.index()].iter().copied();
    let is_healthy = |peer| peers.is_healthy(view, cx.now.instant, peer);
    let is_fast = |peer| is_healthy(peer) && !peers.probes.is_slow(peer) && laggard != Some(peer);
    let reaches_majority = || majority_among(view, key, |peer| is_responsive(peer, cx)).is_met();
    let has_data = !cx.readable.is_lost(partition);
    let fast = owners().filter(|&node| {
        is_fast(node) || node == me && has_data && majority_among(view, key, is_fast).is_met()
    });
    let healthy =
        owners().filter(|&node| is_healthy(node) || node == me && has_data && reaches_majority());
    let local = std::iter::once(me).filter(|_| reaches_majority());
    let fallbacks = ring.fallbacks(view.region, partition, ring.replicas).iter().copied();
    let relays = owners().chain(fallbacks);
    let relays = relays.filter(|&node| peers.is_connected(node) && is_responsive(node, cx));
    let holders = legacy_holders(view, key);
    let mut candidates = fast.chain(healthy).chain(local).chain(relays);
    candidates
        .find(|node| !tried.contains(node) && holders.is_none_or(|holders| holders.contains(node)))
}

/// Checks whether this node could reach a majority if it proposed the request itself.
fn local_majority(call: &Call, cx: &StepContext<'_>) -> Majority {
    let (view, is_client) = (cx.view, call.origin.is_client());
    if is_client
        && legacy_holders(view, &call.key).is_some_and(|holders| !holders.contains(&view.me))
    {
        return Majority { needed: 1, reachable: 0 };
    }
    // This node is the last resort for its own clients, so it also counts silent peers.
    majority_among(view, &call.key, |peer| {
        is_responsive(peer, cx) || is_client && cx.peers.may_still_respond(view, peer)
    })
}

/// Returns the key's primaries if its bucket was created as an ordinary bucket with `n` below the owner
/// count. Only they hold its legacy objects, so one of them must propose: a majority without them would
/// report the key as absent.
fn legacy_holders<'a>(view: &'a View, key: &ObjectKey) -> Option<&'a [NodeId]> {
    let (fixed, partition) = (view.bucket(key.bucket()).fixed, partition_of(view, key));
    let ring = view.placement(view.ring.as_ref()?, partition, None).read_ring;
    // When a second region joined, all owners pulled the legacy objects.
    let [region] = &ring.regions[..] else { return None };
    let primaries = ring.primaries(region.id, partition, fixed.n);
    let is_partial = primaries.len() < ring.table[partition.index()].len();
    (is_partial && fixed.conflicts == ConflictRule::Siblings).then_some(primaries)
}

fn is_responsive(peer: NodeId, cx: &StepContext<'_>) -> bool {
    cx.peers.may_still_respond(cx.view, peer) && !cx.peers.probes.is_silent(peer)
}

/// Counts the available voters, including this node, against the majority needed. For a moving partition,
/// reports the voter set with the smallest margin.
fn majority_among(view: &View, key: &ObjectKey, is_available: impl Fn(NodeId) -> bool) -> Majority {
    let (_, owners) = voters(view, key, None);
    let majority = |owners: &NodeSet| {
        let available = owners.iter().filter(|&&node| node == view.me || is_available(node));
        Majority { needed: owners.len() as u8 / 2 + 1, reachable: available.count() as u8 }
    };
    let margin = |majority: &Majority| i16::from(majority.reachable) - i16::from(majority.needed);
    owners.iter().map(majority).min_by_key(margin).unwrap_or(Majority { needed: 1, reachable: 0 })
}
