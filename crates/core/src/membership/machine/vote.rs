//! Routes register messages to this node's acceptor and proposer.
//!
//! Rule 15: a majority of the members of ring v chooses ring v + 1. A node votes only in the register of the
//! newest ring that it knows. If a message belongs to another register, the two nodes first bring each other
//! up to date. Votes are durable before they are sent.

use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::gossip::check_ring;
use crate::membership::register::{AcceptorResponse, RegisterMessage};
use crate::ring::{Ring, RingVersion};

impl Membership {
    /// Handles a message for the register that chooses the successor of `base`.
    pub(super) fn on_register_message(
        &mut self,
        from: NodeId,
        base: RingVersion,
        message: RegisterMessage,
    ) {
        let Some(ring) = self.facts.ring().cloned() else { return };
        if base > ring.version {
            return self.sync_with(from);
        }
        if base < ring.version {
            return self.send_ring(from);
        }
        if !ring.members.contains_key(&from)
            || ring.dead.contains(&from)
            || !is_valid(&ring, &message)
        {
            return;
        }
        match message {
            RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. } => {
                self.vote(from, &ring, &message);
            }
            RegisterMessage::Promise { .. }
            | RegisterMessage::Accepted { .. }
            | RegisterMessage::Refused { .. } => self.count_vote(from, base, message),
        }
    }

    fn vote(&mut self, from: NodeId, ring: &Arc<Ring>, message: &RegisterMessage) {
        // Voting overwrites the votes that chose the current ring, so that ring must be durable first.
        if self.ring_as_member().is_none() || self.disk.ring_version() != ring.version {
            return;
        }
        let before = self.acceptor.votes().sequence;
        let response = self.acceptor.step(ring.version, message);
        if self.acceptor.votes().sequence != before {
            assert_eq!(self.acceptor.votes().base, ring.version, "a vote is for the durable ring");
            self.save_votes();
        }
        let base = ring.version;
        match response {
            AcceptorResponse::AfterSaving(message) => {
                let message = MembershipMessage::Register { base, message };
                self.send_after_votes(from, message);
            }
            AcceptorResponse::Immediate(message) => {
                self.send(from, MembershipMessage::Register { base, message });
            }
            AcceptorResponse::Stale => self.send_ring(from),
            AcceptorResponse::Ignored => {}
        }
    }
}

/// Whether the ring in a message, if any, is a valid successor of `ring`.
fn is_valid(ring: &Ring, message: &RegisterMessage) -> bool {
    let proposed = match message {
        RegisterMessage::Accept { ring, .. } => Some(ring),
        RegisterMessage::Promise { accepted, .. } => accepted.as_ref().map(|(_, ring)| ring),
        _ => None,
    };
    proposed.is_none_or(|proposed| {
        proposed.version == ring.version.next() && check_ring(ring.cluster, proposed).is_ok()
    })
}
