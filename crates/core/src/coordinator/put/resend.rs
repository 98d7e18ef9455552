//! Retries for minted puts. Until its deadline, a put is resent to replicas that can't accept it yet, and
//! follows a moving partition to later epochs (safety rule 17). Resending is safe because merging is
//! idempotent.
//!
//! The transient conditions are: a pending connection, a replica that joined or lost its store and doesn't
//! know the partition's collection round yet, a replica that is stopping, and a ring that this node doesn't
//! know yet. Meanwhile a hint goes to a fallback, if there is one.

use super::Put;
use super::plan::Replicas;
use super::regions::distant_replicas;
use crate::coordinator::Progress;
use crate::coordinator::postponed::next_retry;
use crate::identity::NodeId;
use crate::protocol::effect::Timer;
use crate::protocol::request::RequestError;
use crate::ring::Ring;
use crate::ring::transfer::{Epoch, MoveLevel};
use crate::step::StepContext;

/// The replicas that the put has yet to be sent to. Almost always empty, in which case it doesn't allocate.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingSends {
    nodes: Vec<NodeId>,
    /// Nodes that have already had one immediate resend.
    resent: Vec<NodeId>,
    /// Whether the retry timer is set.
    has_timer: bool,
}

impl PendingSends {
    pub(super) fn add(&mut self, node: NodeId) {
        if !self.contains(node) {
            self.nodes.push(node);
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.nodes.retain(|unsent| *unsent != node);
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }
}

impl Put {
    /// Resends the put to a node, once for each of the node's roles.
    pub(super) fn resend(&self, node: NodeId, cx: &mut StepContext<'_>) {
        for purpose in self.sets.purposes_of(node) {
            self.send(node, purpose, cx);
        }
    }

    /// Schedules a resend to a node that can't accept the put now.
    pub(super) fn schedule_resend(&mut self, node: NodeId, cx: &mut StepContext<'_>) {
        self.unsent.add(node);
        self.send_hint(node, cx);
        if !self.unsent.has_timer && cx.peers.is_connected(node) {
            self.unsent.has_timer = true;
            let at = next_retry(cx.now.instant, self.info.started_at);
            cx.set_timer(at, Timer::Retry(self.info.id));
        }
    }

    /// Resends the put to the pending nodes when the retry timer fires.
    pub(super) fn on_retry(&mut self, cx: &mut StepContext<'_>) {
        self.unsent.has_timer = false;
        let mut nodes = std::mem::take(&mut self.unsent.nodes);
        nodes.retain(|&node| self.sets.awaits(node));
        for node in nodes {
            if cx.peers.is_connected(node) {
                self.resend(node, cx);
            } else {
                self.unsent.add(node);
            }
        }
    }

    /// Resends the put to a replica that doesn't know the partition's collection round, because it just
    /// joined or lost its store (safety rule 13). The first resend is immediate: the replica requested the
    /// round when it refused the put, so the round will arrive first.
    pub(super) fn on_round_unknown(&mut self, node: NodeId, cx: &mut StepContext<'_>) {
        if self.unsent.resent.contains(&node) {
            return self.schedule_resend(node, cx);
        }
        self.unsent.resent.push(node);
        self.resend(node, cx);
    }

    /// Handles an unsent put or a lost connection to `peer`.
    pub(super) fn on_link_lost(&mut self, peer: NodeId, cx: &mut StepContext<'_>) {
        if !cx.peers.may_still_respond(cx.view, peer) {
            self.on_unreachable(peer, cx);
        } else if self.sets.awaits(peer) {
            self.schedule_resend(peer, cx);
        }
    }

    pub(super) fn on_link_up(&mut self, peer: NodeId, cx: &mut StepContext<'_>) {
        if self.unsent.contains(peer) && self.sets.awaits(peer) {
            self.unsent.remove(peer);
            self.resend(peer, cx);
        }
    }

    /// Whether the put will continue in a ring that this node doesn't know yet.
    pub(super) fn awaits_ring(&self) -> bool {
        self.required_epoch.is_some_and(|required| required.ring > self.epoch.ring)
    }

    /// Handles a refusal from a node that is not a replica in its newer ring. The put continues in that ring.
    pub(super) fn on_stale_ring(
        &mut self,
        from: NodeId,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        cx.request_newer_ring(from);
        self.fail_over(from, cx);
        let next = Epoch { ring: self.epoch.ring.next(), level: MoveLevel::Old };
        self.required_epoch = self.required_epoch.max(Some(next));
        self.on_view_changed(ring, cx)
    }

    /// Handles a replica's response that the put's epoch is stale.
    pub(super) fn on_behind(
        &mut self,
        from: NodeId,
        required: Epoch,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Progress {
        self.required_epoch = self.required_epoch.max(Some(required));
        if required.ring > ring.version {
            cx.request_newer_ring(from);
        }
        self.on_view_changed(ring, cx)
    }

    /// Continues the put at the required epoch as soon as this node knows its ring. An acknowledgement stays
    /// valid in every set in which its node is a primary. The write is resent to all other primaries and
    /// fallbacks.
    pub(super) fn on_view_changed(&mut self, ring: &Ring, cx: &mut StepContext<'_>) -> Progress {
        let is_known = |epoch: &Epoch| *epoch > self.epoch && epoch.ring <= ring.version;
        let Some(required) = self.required_epoch.filter(is_known) else {
            return self.check_quorum(cx);
        };
        let (me, view) = (cx.view.me, cx.view);
        let placement = view.placement(ring, self.partition, Some(required));
        let replicas_in = |ring| {
            let properties = view.bucket(self.key.bucket());
            let mut replicas = Replicas::new(
                ring,
                view.region,
                self.partition,
                &properties,
                &self.requested_quorum,
            )?;
            // This node has the write already.
            replicas.fallbacks.retain(|&node| node != me);
            Ok::<_, RequestError>(replicas)
        };
        let (Ok(serving), Ok(other)) =
            (replicas_in(placement.read_ring), placement.second_ring.map(replicas_in).transpose())
        else {
            return self.finish(Err(self.sets.indeterminate(self.n)), cx);
        };
        let has_hedge_timer = self.sets.has_spare_fallback();
        self.epoch = placement.epoch.max(required);
        let distant = if self.sets.region_confirms() > 1 {
            let properties = view.bucket(self.key.bucket());
            distant_replicas(view, &placement, self.partition, &properties, &self.requested_quorum)
        } else {
            Vec::new()
        };
        self.sets.move_to(&serving, other.as_ref(), &distant);
        for node in self.sets.pending_nodes() {
            if node == me {
                continue;
            }
            if cx.peers.is_connected(node) {
                self.resend(node, cx);
            } else if cx.peers.is_connecting(view, node) {
                self.unsent.add(node);
            } else {
                self.fail_over(node, cx);
            }
        }
        self.hint_unhealthy_primaries(cx);
        // If there was a spare fallback, a hedge timer is already running. A second timer would fire before
        // the fallbacks contacted by the first could respond.
        if !has_hedge_timer {
            self.set_hedge_timer(cx);
        }
        self.check_quorum(cx)
    }
}
