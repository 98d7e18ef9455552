//! Chooses the node that proposes a request for a strong key (rule 21).
//!
//! That is the first owner that answers promptly, so that mostly one node proposes. A node that reaches no majority of the
//! owners refuses a forwarded request, and the next one is asked. So a request succeeds even if the client's node reaches
//! no majority itself. A read that takes long goes to the next node as well; a write waits for its answer.

use super::{Call, Host, Pending, Place, StrongKeys, majority, voters};
use crate::collections::{NodeSet, Nodes};
use crate::identity::NodeId;
use crate::object::{ConflictRule, Content, ObjectKey, Value};
use crate::protocol::effect::Timer;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{RequestError, StrongReply, StrongRequest};
use crate::ring::view::View;
use crate::shard::partition_of;
use crate::strong::{Change, Condition, Work, Write};
use crate::turn::Turn;

/// A request that another node proposes.
#[derive(Clone, Debug)]
pub(super) struct Forwarded {
    pub(super) to: NodeId,
    work: Work,
    tried: Tried,
}

/// The nodes that a request was forwarded to.
#[derive(Clone, Debug, Default)]
pub(super) struct Tried {
    nodes: Nodes,
    /// The first one that took long with a read. It may answer yet.
    slow: Option<NodeId>,
}

/// How many owners have to agree, and how many of them can.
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
    /// Proposes a request here, forwards it to a node that was not tried, or refuses it.
    pub(super) fn route(
        &mut self,
        call: Call,
        work: Work,
        mut tried: Tried,
        host: &mut Host<'_, '_>,
    ) {
        let mut turn = host.turn();
        let (info, key, now) = (call.info, &call.key, turn.now.instant);
        if matches!(&work, Work::Write(write) if matches!(write.condition, Condition::Unchanged(_)))
        {
            // Older releases would compare only the version.
            let outdated = turn.view.outdated.iter().filter(|node| !tried.nodes.contains(node));
            tried.nodes.extend(outdated.copied().collect::<Vec<_>>());
        }
        let next = call.origin.is_client().then(|| next_proposer(key, &tried.nodes, &turn));
        let to = if let Some(to) = next.flatten().filter(|&node| node != turn.view.me) {
            let message = ShardMessage::ForwardStrong {
                request: info.id,
                ring: turn.view.epoch(partition_of(turn.view, key)).ring,
                asked: Box::new(StrongRequest {
                    key: key.clone(),
                    work: work.clone(),
                    context: None,
                }),
                remaining: info.deadline.remaining(now),
                expires: turn.peers.probes.deadline_at(to, info.deadline),
                keeps_value: put_value(&work).is_some(),
            };
            turn.send(to, message);
            if work == Work::Read {
                turn.set_timer(now.after(turn.peers.probes.timeout(to)), Timer::Again(info.id));
            }
            tried.nodes.push(to);
            to
        } else {
            let majority = local_majority(&call, &turn);
            if majority.is_met() {
                return self.propose(call, work, host);
            }
            let Some(slow) = tried.slow.take() else {
                let Majority { needed, reachable } = majority;
                return call
                    .reply(Err(RequestError::NotEnoughReplicas { needed, reachable }), host);
            };
            slow
        };
        let at = Place::Forwarded(Box::new(Forwarded { to, work, tried }));
        self.requests.insert(info.id, Pending { call, at });
    }

    fn forwarded(&self, id: RequestId) -> Option<(&ObjectKey, &Forwarded)> {
        match self.requests.get(&id)? {
            Pending { call, at: Place::Forwarded(forwarded) } => Some((&call.key, forwarded)),
            Pending { .. } => None,
        }
    }

    /// Finds another proposer for a read, or for a write that `node` has not begun.
    pub(super) fn reroute(&mut self, id: RequestId, node: NodeId, host: &mut Host<'_, '_>) {
        match self.forwarded(id) {
            None => return self.end_glance(id, host),
            Some((_, forwarded)) if forwarded.to != node => return,
            Some(_) => {}
        }
        if let Some(Pending { call, at: Place::Forwarded(forwarded) }) = self.requests.remove(&id) {
            self.route(call, forwarded.work, forwarded.tried, host);
        }
    }

    /// A read takes longer than usual, so the next proposer is asked, if there is one.
    pub(super) fn hedge_read(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some(Pending { call, at: Place::Forwarded(forwarded) }) = self.requests.get_mut(&id)
        else {
            return self.end_glance(id, host);
        };
        if forwarded.work == Work::Read
            && next_proposer(&call.key, &forwarded.tried.nodes, &host.turn()).is_some()
        {
            let slow = forwarded.to;
            forwarded.tried.slow.get_or_insert(slow);
            self.reroute(id, slow, host);
        }
    }

    /// Ends a forwarded request whose outcome is unknown.
    pub(super) fn abandon(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        let Some((key, forwarded)) = self.forwarded(id) else { return };
        let needed = majority(host.view(), key);
        let error = match forwarded.work {
            Work::Read | Work::Repair => RequestError::ReadTimeout { needed, answered: 0 },
            Work::Write(_) => RequestError::Indeterminate { needed, acked: 0 },
        };
        self.finish(id, Err(error), host);
    }

    /// The connection to a node is lost, so its reads go elsewhere. A write may have been executed there, and waits for
    /// the answer.
    pub(in crate::shard) fn on_link_down(&mut self, node: NodeId, host: &mut Host<'_, '_>) {
        for id in self.waiting_for(node) {
            if !self.is_forwarded_write(id) {
                self.reroute(id, node, host);
            }
        }
    }

    /// A node can't be reached any more, so its writes end too.
    pub(in crate::shard) fn on_unreachable(&mut self, node: NodeId, host: &mut Host<'_, '_>) {
        for id in self.waiting_for(node) {
            if self.is_forwarded_write(id) {
                self.abandon(id, host);
            } else {
                self.reroute(id, node, host);
            }
        }
    }

    /// The forwarded requests and glances that wait for a node.
    fn waiting_for(&self, node: NodeId) -> Vec<RequestId> {
        self.requests.keys(|pending| match &pending.at {
            Place::Forwarded(forwarded) => forwarded.to == node,
            Place::Glance(glance) => glance.asks(node),
            Place::Here(_) => false,
        })
    }

    fn is_forwarded_write(&self, id: RequestId) -> bool {
        self.forwarded(id).is_some_and(|(_, forwarded)| matches!(forwarded.work, Work::Write(_)))
    }

    /// A node to which a request was forwarded has replied. Of a node that was asked earlier, only a result counts.
    pub(super) fn on_reply(
        &mut self,
        id: RequestId,
        from: NodeId,
        mut result: Result<StrongReply, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        let Some((_, forwarded)) = self.forwarded(id) else { return };
        if forwarded.to != from && result.is_err() {
            return;
        }
        if let (Ok(StrongReply::State(state)), Some(value)) =
            (&mut result, put_value(&forwarded.work))
        {
            state.replace(Content::Value(value.clone()));
        }
        match result {
            Err(RequestError::Expired) => {
                host.turn().peers.probes.demote(from);
                self.reroute(id, from, host);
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

/// The value of a put, which its proposer need not send back.
const fn put_value(work: &Work) -> Option<&Value> {
    match work {
        Work::Write(Write { change: Change::Put(value), .. }) => Some(value),
        _ => None,
    }
}

/// The best proposer that was not tried, which may be this node: a prompt owner, a healthy one, this node, and
/// last any owner or fallback that answers.
fn next_proposer(key: &ObjectKey, tried: &[NodeId], turn: &Turn<'_>) -> Option<NodeId> {
    let (view, peers) = (turn.view, &*turn.peers);
    let (me, partition) = (view.me, partition_of(view, key));
    let ring = view.placement(view.ring.as_ref()?, partition, None).reads;
    let owners = || ring.table[partition.index()].iter().copied();
    let is_healthy = |peer| peers.healthy(view, turn.now.instant, peer);
    let is_prompt = |peer| is_healthy(peer) && !peers.probes.is_slow(peer);
    let reaches_majority = || majority_among(view, key, |peer| is_answering(peer, turn)).is_met();
    let has_data = !turn.readable.is_lost(partition);
    let prompt = owners().filter(|&node| {
        is_prompt(node) || node == me && has_data && majority_among(view, key, is_prompt).is_met()
    });
    let healthy =
        owners().filter(|&node| is_healthy(node) || node == me && has_data && reaches_majority());
    let here = std::iter::once(me).filter(|_| reaches_majority());
    let fallbacks = ring.fallbacks(partition, ring.replicas).iter().copied();
    let relays = owners().chain(fallbacks);
    let relays = relays.filter(|&node| peers.connected(node) && is_answering(node, turn));
    let holders = legacy_holders(view, key);
    let mut best_first = prompt.chain(healthy).chain(here).chain(relays);
    best_first
        .find(|node| !tried.contains(node) && holders.is_none_or(|holders| holders.contains(node)))
}

/// The majority that this node would have if it proposed a request.
fn local_majority(call: &Call, turn: &Turn<'_>) -> Majority {
    let (view, is_client) = (turn.view, call.origin.is_client());
    if is_client
        && legacy_holders(view, &call.key).is_some_and(|holders| !holders.contains(&view.me))
    {
        return Majority { needed: 1, reachable: 0 };
    }
    // For its own client, this node is the last resort, so it counts on silent peers too.
    majority_among(view, &call.key, |peer| {
        is_answering(peer, turn) || is_client && turn.peers.may_answer_yet(view, peer)
    })
}

/// The primaries of a bucket that was created as an ordinary one with a lower `n`. Only they have its legacy objects,
/// so one of them must propose: a majority without them would say that there is nothing.
fn legacy_holders<'a>(view: &'a View, key: &ObjectKey) -> Option<&'a [NodeId]> {
    let (fixed, partition) = (view.bucket(key.bucket()).fixed, partition_of(view, key));
    let ring = view.placement(view.ring.as_ref()?, partition, None).reads;
    let primaries = ring.primaries(partition, fixed.n);
    let is_partial = primaries.len() < ring.table[partition.index()].len();
    (is_partial && fixed.conflicts == ConflictRule::Siblings).then_some(primaries)
}

fn is_answering(peer: NodeId, turn: &Turn<'_>) -> bool {
    turn.peers.may_answer_yet(turn.view, peer) && !turn.peers.probes.is_silent(peer)
}

/// The majority that this node has with these peers. While a partition moves, the one that lacks more.
fn majority_among(view: &View, key: &ObjectKey, counts: impl Fn(NodeId) -> bool) -> Majority {
    let (_, owners) = voters(view, key, None);
    let majority = |owners: &NodeSet| {
        let counted = owners.iter().filter(|&&node| node == view.me || counts(node));
        Majority { needed: owners.len() as u8 / 2 + 1, reachable: counted.count() as u8 }
    };
    let margin = |majority: &Majority| i16::from(majority.reachable) - i16::from(majority.needed);
    owners.iter().map(majority).min_by_key(margin).unwrap_or(Majority { needed: 1, reachable: 0 })
}
