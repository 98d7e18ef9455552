//! Resends a minted put, until its deadline, to replicas that can't take it yet, and continues it at a later epoch
//! while its partition moves (rule 17). Resending is safe, since a replica merges what it receives, however often
//! it arrives.
//!
//! These obstacles are temporary: a connection that is being made, a replica that joined or lost its store
//! and has yet to learn the partition's collection round, a replica that is stopping, and a ring that this
//! node doesn't know yet. Meanwhile a fallback stands in, if there is one.

use super::Put;
use super::plan::Replicas;
use crate::coordinator::Progress;
use crate::coordinator::postponed::next_try;
use crate::identity::NodeId;
use crate::protocol::effect::Timer;
use crate::protocol::request::RequestError;
use crate::ring::Ring;
use crate::ring::transfer::{Epoch, MoveLevel};
use crate::turn::Turn;

/// The replicas that the put has yet to be sent to. There are hardly ever any, and an empty list takes no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsent {
    nodes: Vec<NodeId>,
    /// Nodes to which the put was already resent once without a pause.
    sent_again: Vec<NodeId>,
    /// Whether the timer for these nodes is set.
    is_timed: bool,
}

impl Unsent {
    pub(super) fn add(&mut self, node: NodeId) {
        if !self.has(node) {
            self.nodes.push(node);
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.nodes.retain(|unsent| *unsent != node);
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }
}

impl Put {
    /// Resends the put to a node, once for each purpose that the node was asked for.
    pub(super) fn send_again(&self, node: NodeId, turn: &mut Turn<'_>) {
        for purpose in self.sets.purposes_of(node) {
            self.send(node, purpose, turn);
        }
    }

    /// Schedules the put to be sent again to a node that can't take it now.
    pub(super) fn send_later(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.unsent.add(node);
        self.cover(node, turn);
        if !self.unsent.is_timed && turn.peers.connected(node) {
            self.unsent.is_timed = true;
            let at = next_try(turn.now.instant, self.info.began);
            turn.set_timer(at, Timer::Again(self.info.id));
        }
    }

    /// The timer has expired: resends the put to the nodes that couldn't take it.
    pub(super) fn on_again(&mut self, turn: &mut Turn<'_>) {
        self.unsent.is_timed = false;
        let mut nodes = std::mem::take(&mut self.unsent.nodes);
        nodes.retain(|&node| self.sets.awaits(node));
        for node in nodes {
            if turn.peers.connected(node) {
                self.send_again(node, turn);
            } else {
                self.unsent.add(node);
            }
        }
    }

    /// A replica that joined or lost its store accepts nothing until it knows the partition's collection
    /// round (rule 13, collection). It asked this node for the round together with its refusal, and gets the
    /// answer before it gets the put again.
    pub(super) fn on_round_unknown(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        if self.unsent.sent_again.contains(&node) {
            return self.send_later(node, turn);
        }
        self.unsent.sent_again.push(node);
        self.send_again(node, turn);
    }

    /// The put was not sent to a peer, or the connection that carried it is lost.
    pub(super) fn on_link_lost(&mut self, peer: NodeId, turn: &mut Turn<'_>) {
        if !turn.peers.may_answer_yet(turn.view, peer) {
            self.on_unreachable(peer, turn);
        } else if self.sets.awaits(peer) {
            self.send_later(peer, turn);
        }
    }

    pub(super) fn on_link_up(&mut self, peer: NodeId, turn: &mut Turn<'_>) {
        if self.unsent.has(peer) && self.sets.awaits(peer) {
            self.unsent.remove(peer);
            self.send_again(peer, turn);
        }
    }

    /// Whether the put will continue in a ring that this node doesn't know yet.
    pub(super) fn awaits_ring(&self) -> bool {
        self.required.is_some_and(|required| required.ring > self.epoch.ring)
    }

    /// A node is no replica in the newer ring that it knows. The put continues in that ring.
    pub(super) fn on_stale_ring(
        &mut self,
        from: NodeId,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Progress {
        turn.ask_for_newer_ring(from);
        self.failed(from, turn);
        let next = Epoch { ring: self.epoch.ring.next(), level: MoveLevel::Old };
        self.required = self.required.max(Some(next));
        self.on_view_changed(ring, turn)
    }

    /// A replica requires a later epoch.
    pub(super) fn on_behind(
        &mut self,
        from: NodeId,
        required: Epoch,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Progress {
        self.required = self.required.max(Some(required));
        if required.ring > ring.version {
            turn.ask_for_newer_ring(from);
        }
        self.on_view_changed(ring, turn)
    }

    /// Continues the put at the later epoch that a replica requires, as soon as this node knows its ring.
    /// Acknowledgements stay valid in every set that has their nodes as primaries. All others, primaries and
    /// fallbacks, are sent the write again.
    pub(super) fn on_view_changed(&mut self, ring: &Ring, turn: &mut Turn<'_>) -> Progress {
        let is_known = |it: &Epoch| *it > self.epoch && it.ring <= ring.version;
        let Some(required) = self.required.filter(is_known) else { return self.count(turn) };
        let (me, view) = (turn.view.me, turn.view);
        let place = view.placement(ring, self.partition, Some(required));
        let others_in = |ring| {
            let properties = view.bucket(self.key.bucket());
            let mut replicas = Replicas::of(ring, self.partition, (&properties, &self.asked))?;
            // This node has the write already.
            replicas.fallbacks.retain(|&node| node != me);
            Ok::<_, RequestError>(replicas)
        };
        let (Ok(serving), Ok(other)) =
            (others_in(place.reads), place.second.map(others_in).transpose())
        else {
            return self.answer(Err(self.sets.indeterminate(self.n)), turn);
        };
        let is_hedged = self.sets.any_fallback_left();
        self.epoch = place.epoch.max(required);
        self.sets.move_to(&serving, other.as_ref());
        for node in self.sets.silent() {
            if node == me {
                continue;
            }
            if turn.peers.connected(node) {
                self.send_again(node, turn);
            } else if turn.peers.connecting(view, node) {
                self.unsent.add(node);
            } else {
                self.failed(node, turn);
            }
        }
        self.cover_unhealthy(turn);
        // A hedge timer is already running if any fallback was left. A second one would fire before the
        // fallbacks of the first could answer.
        if !is_hedged {
            self.set_hedge(turn);
        }
        self.count(turn)
    }
}
