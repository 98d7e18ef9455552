//! Forwards a put to a primary of its key, because this node is none or its disk is nearly full, or to a
//! fallback if no primary can be reached.
//!
//! Rule 2: a client's write is minted once. A put that was certainly not sent may go to another replica. A
//! put that was sent and not answered is indeterminate, and its replica is suspected, so that the next put
//! goes elsewhere. If all other nodes refuse a put for reasons of their own, this node mints it, provided
//! that it is a fallback, or an owner in the other ring while the partition moves. If nobody takes the put,
//! the client gets a refusal from a node that could reach enough replicas, if there was one, since
//! unreachable replicas are only one node's view of the network.

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::effect::Timer;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{PutReply, PutRequest, RequestError};
use crate::quorum::QuorumMode;
use crate::ring::Ring;

use super::Progress;
use super::PutOrigin;
use super::RequestInfo;
use super::postponed::PostponedRequest;
use super::put::Put;
use super::tally::Needs;
use crate::peers::budget::Foreground;
use crate::peers::{RequestKind, TieBreak};
use crate::turn::{Event, Turn};

#[derive(Clone, Debug)]
pub struct Forward {
    info: RequestInfo,
    origin: PutOrigin,
    request: PutRequest,
    mode: QuorumMode,
    needed: u8,
    at: NodeId,
    tried: Vec<NodeId>,
    /// The error for the client if nobody takes the put.
    refused: RequestError,
}

/// How a forwarded put goes on after an event.
#[derive(Debug)]
pub enum ForwardProgress {
    Waiting,
    /// The put was answered and can be dropped.
    Finished,
    /// No other node mints the put, and nobody has minted it. This node does so if it can.
    MintHere,
    /// Nobody takes the put at the moment, and nobody has minted it.
    Postponed(RequestError),
}

impl Forward {
    /// Sends a put to the healthiest primary, of either ring while its partition moves. With a sloppy quorum,
    /// the put goes to a fallback if no primary can be reached. Fails without sending anything if none of
    /// these nodes can be reached.
    pub fn start(
        info: RequestInfo,
        origin: PutOrigin,
        request: PutRequest,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<Self, RequestError> {
        let partition = ring.partition_of(request.key.token());
        let properties = turn.view.bucket(request.key.bucket());
        let reads = turn.view.placement(ring, partition, None).reads;
        let primaries = reads.primaries(partition, properties.fixed.n);
        let quorum = properties.write_quorum(primaries.len() as u8, &request.quorum)?;
        let needed = Needs::from(quorum).total;
        let mode = quorum.mode();
        let refused = RequestError::NotEnoughReplicas { needed, reachable: 0 };
        let next = next_replica(&request.key, mode, &[], ring, turn);
        let at = next.ok_or_else(|| refused.clone())?;
        let tried = vec![at];
        let forward = Self { info, origin, request, mode, needed, at, tried, refused };
        forward.send(ring, turn);
        turn.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        Ok(forward)
    }

    fn send(&self, ring: &Ring, turn: &mut Turn<'_>) {
        let message = ShardMessage::ForwardPut {
            request: self.info.id,
            ring: ring.version,
            asked: Box::new(self.request.clone()),
            remaining: self.info.deadline.remaining(turn.now.instant),
            expires: turn.peers.probes.deadline_at(self.at, self.info.deadline),
        };
        turn.send(self.at, message);
    }

    /// Handles an event. Events that don't concern the put change nothing.
    pub(super) fn on(&mut self, event: Event, ring: &Ring, turn: &mut Turn<'_>) -> ForwardProgress {
        match event {
            Event::Answered(from, ShardMessage::PutAnswered { result, .. }) => {
                self.on_answered(from, result, ring, turn)
            }
            Event::NotSent(peer) => self.on_not_sent(peer, ring, turn),
            Event::LinkDown(peer) => self.on_link_lost(peer, turn),
            Event::Unreachable(peer) => self.on_unreachable(peer, turn),
            Event::Deadline => self.on_deadline(turn),
            _ => ForwardProgress::Waiting,
        }
    }

    /// The put could not be sent, so it may go to another replica.
    fn on_not_sent(&mut self, to: NodeId, ring: &Ring, turn: &mut Turn<'_>) -> ForwardProgress {
        if to != self.at {
            return ForwardProgress::Waiting;
        }
        self.try_elsewhere(ring, turn)
    }

    /// Nobody has minted the put, so another replica or this node may do so.
    fn try_elsewhere(&mut self, ring: &Ring, turn: &mut Turn<'_>) -> ForwardProgress {
        if self.try_another(ring, turn) {
            return ForwardProgress::Waiting;
        }
        if self.may_mint_here(ring, turn) {
            return ForwardProgress::MintHere;
        }
        self.refuse(turn)
    }

    fn may_mint_here(&self, ring: &Ring, turn: &Turn<'_>) -> bool {
        let (me, partition) = (turn.view.me, ring.partition_of(self.request.key.token()));
        let n = turn.view.bucket(self.request.key.bucket()).fixed.n;
        let second = turn.view.placement(ring, partition, None).second;
        second.is_some_and(|ring| ring.primaries(partition, n).contains(&me))
            || self.mode == QuorumMode::Sloppy
                && fallbacks(&self.request.key, ring, turn).contains(&me)
    }

    /// Remembers a refusal. "Not enough replicas" never replaces another reason, since it is only one node's
    /// view of the network.
    fn note(&mut self, refused: RequestError) {
        let none_reached = |error: &_| matches!(error, RequestError::NotEnoughReplicas { .. });
        if !none_reached(&refused) || none_reached(&self.refused) {
            self.refused = refused;
        }
    }

    /// Ends a put that nobody takes. If the only reason is that nodes know different rings, the put is
    /// tried again later.
    fn refuse(&self, turn: &mut Turn<'_>) -> ForwardProgress {
        match &self.refused {
            RequestError::Moving { .. } | RequestError::NotMember => {
                ForwardProgress::Postponed(self.refused.clone())
            }
            refused => self.finish(Err(refused.clone()), turn),
        }
    }

    /// The request and what is known of it, to be started again later.
    pub(super) fn asked(&self) -> (&RequestInfo, PostponedRequest) {
        (&self.info, PostponedRequest::Put(self.origin, self.request.clone()))
    }

    /// Mints the put at this node. If that fails, the put is refused or tried again later.
    pub fn mint_here(
        &mut self,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<Box<Put>, ForwardProgress> {
        match Put::start(self.info, self.origin, self.request.clone(), ring, turn) {
            Ok((put, Progress::Waiting)) => Ok(put),
            Ok((_, Progress::Finished)) => Err(ForwardProgress::Finished),
            Err(refused) => {
                self.note(refused);
                Err(self.refuse(turn))
            }
        }
    }

    /// Sends the put, which nobody has minted, to a replica that was not tried. Returns `false` if there is none.
    fn try_another(&mut self, ring: &Ring, turn: &mut Turn<'_>) -> bool {
        let next = next_replica(&self.request.key, self.mode, &self.tried, ring, turn);
        let Some(next) = next else { return false };
        self.at = next;
        self.tried.push(next);
        self.send(ring, turn);
        true
    }

    /// The replica has replied. If it refused the put for reasons of its own, it has written nothing, and
    /// another node may take the put.
    fn on_answered(
        &mut self,
        from: NodeId,
        result: Result<PutReply, RequestError>,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> ForwardProgress {
        if from != self.at {
            return ForwardProgress::Waiting;
        }
        let now = turn.now;
        turn.peers.answered(now.instant, (from, RequestKind::Put), self.info.took(now));
        match result {
            Err(
                its_own @ (RequestError::NotEnoughReplicas { .. }
                | RequestError::DiskReserve
                | RequestError::Moving { .. }
                | RequestError::NotMember
                | RequestError::ClocksDisagree
                | RequestError::Overloaded),
            ) => {
                self.note(its_own);
                self.try_elsewhere(ring, turn)
            }
            // The replica is starting, or this node's reading of its clock was poor. Probes correct that.
            Err(RequestError::Expired) => {
                turn.peers.probes.demote(from);
                ForwardProgress::Postponed(RequestError::Expired)
            }
            // The replica has counted the put in its metrics.
            minted @ (Ok(_) | Err(RequestError::Indeterminate { .. })) => {
                turn.tell_budget(Foreground::Put, self.info.took(now), minted.as_ref().err());
                self.origin.reply(minted, turn);
                ForwardProgress::Finished
            }
            refused => self.finish(refused, turn),
        }
    }

    /// The connection to the replica is lost. The replica may have minted the put, and if it is alive it
    /// answers on a connection of its own. So this node waits until an attempt to reconnect has failed.
    fn on_link_lost(&self, peer: NodeId, turn: &mut Turn<'_>) -> ForwardProgress {
        if turn.peers.connecting(turn.view, peer) {
            return ForwardProgress::Waiting;
        }
        self.on_unreachable(peer, turn)
    }

    /// The replica can't be reached any more. It may have minted the put.
    fn on_unreachable(&self, peer: NodeId, turn: &mut Turn<'_>) -> ForwardProgress {
        if peer != self.at {
            return ForwardProgress::Waiting;
        }
        self.finish(Err(RequestError::Indeterminate { needed: self.needed, acked: 0 }), turn)
    }

    fn on_deadline(&self, turn: &mut Turn<'_>) -> ForwardProgress {
        let waited = self.info.took(turn.now);
        turn.suspect((self.at, RequestKind::Put), waited, self.info.deadline);
        self.finish(Err(RequestError::Indeterminate { needed: self.needed, acked: 0 }), turn)
    }

    fn finish(
        &self,
        result: Result<PutReply, RequestError>,
        turn: &mut Turn<'_>,
    ) -> ForwardProgress {
        self.origin.end(&self.info, &self.request.key, result, turn);
        ForwardProgress::Finished
    }
}

/// The best node that was not tried: an owner in the ring that is read from, then, while the partition moves,
/// an owner in the other ring, then a fallback. Nodes that are only suspected come last.
fn next_replica(
    key: &ObjectKey,
    mode: QuorumMode,
    tried: &[NodeId],
    ring: &Ring,
    turn: &Turn<'_>,
) -> Option<NodeId> {
    let partition = ring.partition_of(key.token());
    let n = turn.view.bucket(key.bucket()).fixed.n;
    let now = turn.now.instant;
    let place = turn.view.placement(ring, partition, None);
    let owners = || place.rings().map(|ring| ring.primaries(partition, n));
    let fallbacks = match mode {
        QuorumMode::Sloppy => fallbacks(key, ring, turn),
        QuorumMode::Strict => &[],
    };
    let healthy =
        |node: &NodeId| *node != turn.view.me && turn.peers.healthy(turn.view, now, *node);
    let by_speed = |nodes| {
        let candidates = (nodes, TieBreak::from(key));
        turn.peers.healthy_by_speed(turn.view, (now, RequestKind::Put), candidates)
    };
    let healthy_owners = owners().flat_map(by_speed);
    let stand_ins = fallbacks.iter().copied().filter(healthy);
    let all = owners().chain(std::iter::once(fallbacks));
    let doubted = all.flat_map(|nodes| turn.peers.doubted(turn.view, now, nodes));
    healthy_owners.chain(stand_ins).chain(doubted).find(|node| !tried.contains(node))
}

fn fallbacks<'r>(key: &ObjectKey, ring: &'r Ring, turn: &Turn<'r>) -> &'r [NodeId] {
    let n = turn.view.bucket(key.bucket()).fixed.n;
    let partition = ring.partition_of(key.token());
    turn.view.placement(ring, partition, None).reads.fallbacks(partition, n)
}
