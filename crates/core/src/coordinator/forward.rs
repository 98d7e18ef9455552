//! Forwards a put when this node is not a primary of the key or its disk is nearly full. The target is a
//! primary, or a fallback if no primary is reachable.
//!
//! A client's write is minted only once (safety rule 2). A put that was definitely not sent may go to another
//! replica. A put that was sent but got no response is indeterminate, and its replica is suspected so that
//! the next put goes elsewhere.
//!
//! If all other nodes refuse a put for local reasons, this node mints it, provided that it is a fallback or
//! an owner in the other ring of a moving partition. If no node accepts the put, any other error is reported
//! in preference to "not enough replicas", which reflects only one node's view of the network.

use super::Progress;
use super::PutOrigin;
use super::RequestInfo;
use super::postponed::PostponedRequest;
use super::put::regions::region_confirms;
use super::put::{PendingCommand, Put};
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::budget::Foreground;
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::Timer;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{NewValue, PutRequest, PutResponse, RequestError};
use crate::quorum::QuorumMode;
use crate::quorum::Thresholds;
use crate::ring::{Ring, RingVersion};
use crate::step::{Event, StepContext};
use crate::time::Instant;

#[derive(Clone, Debug)]
pub struct Forward {
    info: RequestInfo,
    origin: PutOrigin,
    request: PutRequest,
    mode: QuorumMode,
    needed: u8,
    target: NodeId,
    /// When the put was sent to `target`.
    sent_at: Instant,
    tried: Vec<NodeId>,
    /// The error to return if no node accepts the put.
    refusal: RequestError,
}

/// The status of a forwarded put after an event.
#[derive(Debug)]
pub enum ForwardProgress {
    Waiting,
    /// The reply was sent, and the machine can be dropped.
    Finished,
    /// No other node has minted or will mint the put, so this node should try to mint it.
    MintLocally,
    /// The put has not been minted, and no node currently accepts it.
    Postponed(RequestError),
}

impl Forward {
    /// Sends a put to the healthiest primary, considering both rings if the partition is moving. With a
    /// sloppy quorum, uses a fallback if no primary is reachable. Fails without sending anything if all
    /// candidates are unreachable.
    pub fn start(
        info: RequestInfo,
        origin: PutOrigin,
        request: PutRequest,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Result<Self, RequestError> {
        let partition = ring.partition_of(request.key.token());
        let properties = cx.view.bucket(request.key.bucket());
        let read_ring = cx.view.placement(ring, partition, None).read_ring;
        let primaries = read_ring.primaries(cx.view.region, partition, properties.fixed.n);
        let quorum = properties.write_quorum(primaries.len() as u8, &request.quorum)?;
        // An older release would ignore the option.
        region_confirms(cx.view, &properties, &request.quorum)?;
        let needed = Thresholds::from(quorum).total;
        let mode = quorum.mode();
        let refusal = RequestError::NotEnoughReplicas { needed, reachable: 0 };
        let next = next_replica(&request.key, mode, &[], ring, cx);
        let target = next.ok_or_else(|| refusal.clone())?;
        let tried = vec![target];
        let sent_at = cx.now.instant;
        let forward = Self { info, origin, request, mode, needed, target, sent_at, tried, refusal };
        forward.send(ring, cx);
        cx.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        Ok(forward)
    }

    fn send(&self, ring: &Ring, cx: &mut StepContext<'_>) {
        let message = ShardMessage::ForwardPut {
            request: self.info.id,
            ring: ring.version,
            body: Box::new(self.request.clone()),
            remaining: self.info.deadline.remaining(cx.now.instant),
            expires: cx.peers.probes.deadline_at(self.target, self.info.deadline),
            clock: cx.replica.stamps.newest(cx.now.wall),
        };
        cx.send(self.target, message);
    }

    /// Handles an event, ignoring irrelevant ones.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ForwardProgress {
        match event {
            Event::Response(from, ShardMessage::PutResponse { result, .. }) => {
                self.on_response(from, result, ring, cx)
            }
            Event::NotSent(peer) => self.on_not_sent(peer, ring, cx),
            Event::LinkDown(peer) => self.on_link_lost(peer, cx),
            Event::Unreachable(peer) => self.on_unreachable(peer, cx),
            Event::Deadline => self.on_deadline(cx),
            _ => ForwardProgress::Waiting,
        }
    }

    /// Handles a put that was never sent, and can therefore safely go to another replica.
    fn on_not_sent(
        &mut self,
        to: NodeId,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ForwardProgress {
        if to != self.target {
            return ForwardProgress::Waiting;
        }
        self.fail_over(ring, cx)
    }

    /// Fails over to another replica or to this node. The put must not have been minted.
    fn fail_over(&mut self, ring: &Ring, cx: &mut StepContext<'_>) -> ForwardProgress {
        if self.try_next_replica(ring, cx) {
            return ForwardProgress::Waiting;
        }
        if self.can_mint_locally(ring, cx) {
            return ForwardProgress::MintLocally;
        }
        self.refuse(cx)
    }

    fn can_mint_locally(&self, ring: &Ring, cx: &StepContext<'_>) -> bool {
        let (me, partition) = (cx.view.me, ring.partition_of(self.request.key.token()));
        let n = cx.view.bucket(self.request.key.bucket()).fixed.n;
        let second_ring = cx.view.placement(ring, partition, None).second_ring;
        second_ring.is_some_and(|ring| ring.primaries(cx.view.region, partition, n).contains(&me))
            || self.mode == QuorumMode::Sloppy
                && fallbacks(&self.request.key, ring, cx).contains(&me)
    }

    /// Remembers a refusal. "Not enough replicas" never replaces another reason, since it is only one node's
    /// view of the network.
    fn record_refusal(&mut self, refusal: RequestError) {
        let is_unreachable = |error: &_| matches!(error, RequestError::NotEnoughReplicas { .. });
        if !is_unreachable(&refusal) || is_unreachable(&self.refusal) {
            self.refusal = refusal;
        }
    }

    /// Refuses a put that no node accepts, or postpones it if the only cause is a ring version mismatch.
    fn refuse(&self, cx: &mut StepContext<'_>) -> ForwardProgress {
        match &self.refusal {
            RequestError::Moving { .. } | RequestError::NotMember => {
                ForwardProgress::Postponed(self.refusal.clone())
            }
            refusal => self.finish(Err(refusal.clone()), cx),
        }
    }

    /// Returns the request and its metadata for a later retry.
    pub(super) fn to_postponed(&self) -> (&RequestInfo, PostponedRequest) {
        (&self.info, PostponedRequest::Put(self.origin, self.request.clone()))
    }

    /// Returns the request, if it is a command. Those are minted in batches.
    pub(super) fn to_command(&self) -> Option<PendingCommand> {
        matches!(self.request.value, NewValue::Command(_)).then(|| PendingCommand {
            info: self.info,
            origin: self.origin,
            sender_ring: RingVersion::NONE,
            request: self.request.clone(),
        })
    }

    /// Mints the put at this node. If that fails, the put is refused or tried again later.
    pub fn mint_locally(
        &mut self,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Result<Box<Put>, ForwardProgress> {
        match Put::start(self.info, self.origin, self.request.clone(), ring, cx) {
            Ok((put, Progress::Waiting)) => Ok(put),
            Ok((_, Progress::Finished)) => Err(ForwardProgress::Finished),
            Err(refusal) => {
                self.record_refusal(refusal);
                Err(self.refuse(cx))
            }
        }
    }

    /// Sends the unminted put to an untried replica. Returns `false` if there is none.
    fn try_next_replica(&mut self, ring: &Ring, cx: &mut StepContext<'_>) -> bool {
        let next = next_replica(&self.request.key, self.mode, &self.tried, ring, cx);
        let Some(next) = next else { return false };
        self.target = next;
        self.sent_at = cx.now.instant;
        self.tried.push(next);
        self.send(ring, cx);
        true
    }

    /// Handles the replica's response. A replica that refuses for a local reason has written nothing, so
    /// another node may take the put.
    fn on_response(
        &mut self,
        from: NodeId,
        result: Result<PutResponse, RequestError>,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ForwardProgress {
        if from != self.target {
            return ForwardProgress::Waiting;
        }
        let now = cx.now;
        cx.peers.record_latency(now.instant, from, RequestKind::Put, self.info.elapsed(now));
        // The client's next write may be minted by a replica that has missed this one, and has a slower clock.
        if let Some(stamp) = result.as_ref().ok().and_then(PutResponse::stamp) {
            cx.replica.stamps.record(stamp, now.wall);
        }
        match result {
            Err(
                refusal @ (RequestError::NotEnoughReplicas { .. }
                | RequestError::NotEnoughRegions { .. }
                | RequestError::DiskReserve
                | RequestError::Moving { .. }
                | RequestError::NotMember
                | RequestError::ClocksDisagree
                | RequestError::Overloaded),
            ) => {
                self.record_refusal(refusal);
                self.fail_over(ring, cx)
            }
            // The replica was frozen or is starting, or this node's estimate of its clock is off. Probes correct the
            // estimate.
            Err(RequestError::Expired) => {
                cx.peers.probes.demote(from);
                if cx.peers.probes.may_have_frozen(from, now.instant.since(self.sent_at)) {
                    return self.finish(Err(RequestError::Stalled), cx);
                }
                ForwardProgress::Postponed(RequestError::Expired)
            }
            // Bypass `finish`, because the replica has already counted the put in its metrics.
            result @ (Ok(_) | Err(RequestError::Indeterminate { .. })) => {
                cx.record_latency(Foreground::Put, self.info.elapsed(now), result.as_ref().err());
                self.origin.reply(result, cx);
                ForwardProgress::Finished
            }
            result => self.finish(result, cx),
        }
    }

    /// Handles a lost connection to the replica. The replica may have minted the put and can still respond
    /// over its own connection, so this keeps waiting until a reconnection attempt fails.
    fn on_link_lost(&self, peer: NodeId, cx: &mut StepContext<'_>) -> ForwardProgress {
        if cx.peers.is_connecting(cx.view, peer) {
            return ForwardProgress::Waiting;
        }
        self.on_unreachable(peer, cx)
    }

    /// Fails the put as indeterminate if its replica is unreachable, since the replica may have minted it.
    fn on_unreachable(&self, peer: NodeId, cx: &mut StepContext<'_>) -> ForwardProgress {
        if peer != self.target {
            return ForwardProgress::Waiting;
        }
        self.finish(Err(RequestError::Indeterminate { needed: self.needed, acked: 0 }), cx)
    }

    fn on_deadline(&self, cx: &mut StepContext<'_>) -> ForwardProgress {
        let elapsed = self.info.elapsed(cx.now);
        cx.suspect(self.target, RequestKind::Put, elapsed, self.info.deadline);
        self.finish(Err(RequestError::Indeterminate { needed: self.needed, acked: 0 }), cx)
    }

    fn finish(
        &self,
        result: Result<PutResponse, RequestError>,
        cx: &mut StepContext<'_>,
    ) -> ForwardProgress {
        self.origin.finish(&self.info, &self.request.key, result, cx);
        ForwardProgress::Finished
    }
}

/// Picks the best untried node: an owner in the read ring, then an owner in the other ring of a moving
/// partition, then a fallback. Suspected nodes come last.
fn next_replica(
    key: &ObjectKey,
    mode: QuorumMode,
    tried: &[NodeId],
    ring: &Ring,
    cx: &StepContext<'_>,
) -> Option<NodeId> {
    let partition = ring.partition_of(key.token());
    let n = cx.view.bucket(key.bucket()).fixed.n;
    let now = cx.now.instant;
    let placement = cx.view.placement(ring, partition, None);
    let owners = || placement.rings().map(|ring| ring.primaries(cx.view.region, partition, n));
    let fallbacks = match mode {
        QuorumMode::Sloppy => fallbacks(key, ring, cx),
        QuorumMode::Strict => &[],
    };
    let is_healthy =
        |node: &NodeId| *node != cx.view.me && cx.peers.is_healthy(cx.view, now, *node);
    let by_speed = |nodes| {
        cx.peers.healthy_by_speed(cx.view, now, RequestKind::Put, nodes, TieBreak::from(key))
    };
    let healthy_owners = owners().flat_map(by_speed);
    let healthy_fallbacks = fallbacks.iter().copied().filter(is_healthy);
    let groups = owners().chain(std::iter::once(fallbacks));
    let suspected = groups.flat_map(|nodes| cx.peers.doubted(cx.view, now, nodes));
    healthy_owners.chain(healthy_fallbacks).chain(suspected).find(|node| !tried.contains(node))
}

fn fallbacks<'r>(key: &ObjectKey, ring: &'r Ring, cx: &StepContext<'r>) -> &'r [NodeId] {
    let n = cx.view.bucket(key.bucket()).fixed.n;
    let partition = ring.partition_of(key.token());
    cx.view.placement(ring, partition, None).read_ring.fallbacks(cx.view.region, partition, n)
}
