//! Chooses the node that proposes a request for a strong key (rule 21).
//!
//! That is the first owner that answers promptly, so that mostly one node proposes. A node that reaches no majority of the
//! owners refuses a forwarded request, and the next one is asked. So a request succeeds even if the client's node reaches
//! no majority itself. A read that takes long goes to the next node as well; a write waits for its answer.

use std::collections::BTreeSet;

use super::{Origin, Pending, Place};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::object::{ConflictRule, ObjectKey};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{RequestError, StrongReply, StrongRequest};
use crate::shard::Shard;
use crate::strong::{Condition, Work};
use crate::time::Instant;
use crate::turn::Env;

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
    nodes: Vec<NodeId>,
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

impl Shard {
    /// Proposes a request here, forwards it to a node that was not tried, or refuses it.
    pub(super) fn route(
        &mut self,
        (info, origin): (RequestInfo, Origin),
        key: ObjectKey,
        work: Work,
        mut tried: Tried,
        env: &mut Env<'_>,
    ) {
        let now = env.now.instant;
        if matches!(&work, Work::Write(write) if matches!(write.condition, Condition::Unchanged(_)))
        {
            // Older releases would compare only the version.
            let outdated = self.view.outdated.iter().filter(|node| !tried.nodes.contains(node));
            tried.nodes.extend(outdated.copied().collect::<Vec<_>>());
        }
        let next =
            origin.is_client().then(|| self.next_proposer(&key, &tried.nodes, now)).flatten();
        let Some(to) = next.filter(|&node| node != self.config.me) else {
            // For its own client, this node is the last resort, so it counts on silent peers too.
            let majority = self.majority_among(&key, |peer| {
                self.is_answering(peer)
                    || origin.is_client() && self.peers.may_answer_yet(&self.view, peer)
            });
            let holders = self.legacy_holders(&key);
            let majority = match holders {
                Some(holders) if origin.is_client() && !holders.contains(&self.config.me) => {
                    Majority { needed: 1, reachable: 0 }
                }
                _ => majority,
            };
            if majority.is_met() {
                return self.propose((info, origin), key, work, env);
            }
            if let Some(to) = tried.slow.take() {
                let at = Place::Forwarded(Box::new(Forwarded { to, work, tried }));
                self.strong.requests.insert(info.id, Pending { info, origin, key, at });
                return;
            }
            let Majority { needed, reachable } = majority;
            let refused = Err(RequestError::NotEnoughReplicas { needed, reachable });
            return self.reply_strong((info, origin), &key, refused, env);
        };
        let message = ShardMessage::ForwardStrong {
            request: info.id,
            ring: self.view.epoch(self.partition_of(&key)).ring,
            asked: StrongRequest { key: key.clone(), work: work.clone(), context: None },
            remaining: info.deadline.remaining(now),
            expires: self.peers.probes.deadline_at(to, info.deadline),
        };
        env.out.push(Effect::Send { to, message });
        if work == Work::Read {
            let at = now.after(self.peers.probes.timeout(to));
            env.out.push(Effect::SetTimer { at, timer: Timer::Again(info.id) });
        }
        tried.nodes.push(to);
        let at = Place::Forwarded(Box::new(Forwarded { to, work, tried }));
        self.strong.requests.insert(info.id, Pending { info, origin, key, at });
    }

    /// The best proposer that was not tried, which may be this node: a prompt owner, a healthy one, this node, and
    /// last any owner or fallback that answers.
    fn next_proposer(&self, key: &ObjectKey, tried: &[NodeId], now: Instant) -> Option<NodeId> {
        let (me, partition) = (self.config.me, self.partition_of(key));
        let ring = self.view.placement(self.view.ring.as_ref()?, partition, None).reads;
        let owners = || ring.table[partition.index()].iter().copied();
        let is_healthy = |peer| self.peers.healthy(&self.view, now, peer);
        let is_prompt = |peer| is_healthy(peer) && !self.peers.probes.is_slow(peer);
        let reaches_majority = || self.majority_among(key, |peer| self.is_answering(peer)).is_met();
        let has_data = !self.readable.is_lost(partition);
        let prompt = owners().filter(|&node| {
            is_prompt(node)
                || node == me && has_data && self.majority_among(key, is_prompt).is_met()
        });
        let healthy = owners()
            .filter(|&node| is_healthy(node) || node == me && has_data && reaches_majority());
        let here = std::iter::once(me).filter(|_| reaches_majority());
        let fallbacks = ring.fallbacks(partition, ring.replicas).iter().copied();
        let relays = owners().chain(fallbacks);
        let relays = relays.filter(|&node| self.peers.connected(node) && self.is_answering(node));
        let holders = self.legacy_holders(key);
        let mut best_first = prompt.chain(healthy).chain(here).chain(relays);
        best_first.find(|node| !tried.contains(node) && holders.is_none_or(|it| it.contains(node)))
    }

    /// The primaries of a bucket that was created as an ordinary one with a lower `n`. Only they have its legacy objects,
    /// so one of them must propose: a majority without them would say that there is nothing.
    fn legacy_holders(&self, key: &ObjectKey) -> Option<&[NodeId]> {
        let (fixed, partition) = (self.view.bucket(key.bucket()).fixed, self.partition_of(key));
        let ring = self.view.placement(self.view.ring.as_ref()?, partition, None).reads;
        let primaries = ring.primaries(partition, fixed.n);
        let is_partial = primaries.len() < ring.table[partition.index()].len();
        (is_partial && fixed.conflicts == ConflictRule::Siblings).then_some(primaries)
    }

    fn is_answering(&self, peer: NodeId) -> bool {
        self.peers.may_answer_yet(&self.view, peer) && !self.peers.probes.is_silent(peer)
    }

    /// The majority that this node has with these peers. While a partition moves, the one that lacks more.
    fn majority_among(&self, key: &ObjectKey, counts: impl Fn(NodeId) -> bool) -> Majority {
        let (_, owners) = self.strong_owners(key, None);
        let majority = |owners: &BTreeSet<NodeId>| {
            let counted = owners.iter().filter(|&&node| node == self.config.me || counts(node));
            Majority { needed: owners.len() as u8 / 2 + 1, reachable: counted.count() as u8 }
        };
        let margin = |it: &Majority| i16::from(it.reachable) - i16::from(it.needed);
        owners
            .iter()
            .map(majority)
            .min_by_key(margin)
            .unwrap_or(Majority { needed: 1, reachable: 0 })
    }

    fn forwarded(&self, id: RequestId) -> Option<(&ObjectKey, &Forwarded)> {
        match self.strong.requests.get(&id)? {
            Pending { key, at: Place::Forwarded(forwarded), .. } => Some((key, forwarded)),
            Pending { .. } => None,
        }
    }

    /// Finds another proposer for a read, or for a write that `node` has not begun.
    pub(in crate::shard) fn reroute(&mut self, (node, id): (NodeId, RequestId), env: &mut Env<'_>) {
        match self.forwarded(id) {
            None => return self.end_glance(id, env),
            Some((_, forwarded)) if forwarded.to != node => return,
            Some(_) => {}
        }
        if let Some(Pending { info, origin, key, at: Place::Forwarded(forwarded) }) =
            self.strong.requests.remove(&id)
        {
            self.route((info, origin), key, forwarded.work, forwarded.tried, env);
        }
    }

    /// A read takes longer than usual, so the next proposer is asked, if there is one.
    pub(super) fn hedge_strong_read(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some((key, forwarded)) = self.forwarded(id) else { return self.end_glance(id, env) };
        let slow = forwarded.to;
        if forwarded.work == Work::Read
            && self.next_proposer(key, &forwarded.tried.nodes, env.now.instant).is_some()
            && let Some(Pending { at: Place::Forwarded(it), .. }) =
                self.strong.requests.get_mut(&id)
        {
            it.tried.slow.get_or_insert(slow);
            self.reroute((slow, id), env);
        }
    }

    /// Nobody knows what became of a request that was forwarded.
    pub(super) fn strong_lost(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some((key, forwarded)) = self.forwarded(id) else { return };
        let needed = self.majority(key);
        let error = match forwarded.work {
            Work::Read | Work::Repair => RequestError::ReadTimeout { needed, answered: 0 },
            Work::Write(_) => RequestError::Indeterminate { needed, acked: 0 },
        };
        self.strong_replied((forwarded.to, id), Err(error), env);
    }

    /// A node to which requests may have been forwarded has lost its connection. A read goes elsewhere. A write may have
    /// been executed there, so it waits for the answer, unless the node can't be reached any more.
    pub(in crate::shard) fn strong_link_lost(
        &mut self,
        node: NodeId,
        is_gone: bool,
        env: &mut Env<'_>,
    ) {
        let there = self.strong.requests.iter().filter_map(|(id, pending)| match &pending.at {
            Place::Forwarded(it) if it.to == node => Some((*id, matches!(it.work, Work::Write(_)))),
            Place::Glance(glance) if glance.other == node => Some((*id, false)),
            Place::Forwarded(_) | Place::Here(_) | Place::Glance(_) => None,
        });
        let there: Vec<(RequestId, bool)> = there.collect();
        for (id, is_write) in there {
            match (is_write, is_gone) {
                (false, _) => self.reroute((node, id), env),
                (true, true) => self.strong_lost(id, env),
                (true, false) => {}
            }
        }
    }

    /// A node to which a request was forwarded has replied. Of a node that was asked earlier, only a result counts.
    pub(in crate::shard) fn strong_replied(
        &mut self,
        (from, id): (NodeId, RequestId),
        result: Result<StrongReply, RequestError>,
        env: &mut Env<'_>,
    ) {
        if self.forwarded(id).is_none_or(|(_, it)| it.to != from && result.is_err()) {
            return;
        }
        match result {
            Err(RequestError::Expired) => {
                self.peers.probes.demote(from);
                self.reroute((from, id), env);
            }
            Err(
                RequestError::NotMember
                | RequestError::Overloaded
                | RequestError::DiskReserve
                | RequestError::NotEnoughReplicas { .. },
            ) => self.reroute((from, id), env),
            result => {
                if let Some(Pending { info, origin, key, .. }) = self.strong.requests.remove(&id) {
                    self.reply_strong((info, origin), &key, result, env);
                }
            }
        }
    }
}
