//! Routes register messages to this node's acceptor and proposer.
//!
//! Rule 15: a majority of the members of ring v chooses ring v + 1. A node votes only in the register of the
//! newest ring that it knows. If a message belongs to another register, the two nodes first bring each other
//! up to date. Votes are durable before they are sent.

use std::sync::Arc;

use super::commit::Attempts;
use super::disk;
use super::shared::Shared;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::gossip::check_ring;
use crate::membership::register::{AcceptorResponse, RegisterMessage};
use crate::ring::{Ring, RingVersion};

/// Handles a message for the register that chooses the successor of `base`.
pub(super) fn on_register_message(
    from: NodeId,
    base: RingVersion,
    message: RegisterMessage,
    attempts: &mut Attempts,
    cx: &mut Shared,
) {
    let Some(ring) = cx.facts.ring().cloned() else { return };
    if base > ring.version {
        return cx.sync_with(from);
    }
    if base < ring.version {
        return cx.send_ring(from);
    }
    if !ring.members.contains_key(&from) || ring.dead.contains(&from) || !is_valid(&ring, &message)
    {
        return;
    }
    match message {
        RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. } => {
            vote(from, &ring, &message, cx);
        }
        RegisterMessage::Promise { .. }
        | RegisterMessage::Accepted { .. }
        | RegisterMessage::Refused { .. } => attempts.count_vote(from, base, message, cx),
    }
}

fn vote(from: NodeId, ring: &Arc<Ring>, message: &RegisterMessage, cx: &mut Shared) {
    // Voting overwrites the votes that chose the current ring, so that ring must be durable first.
    if cx.ring_as_member().is_none() || cx.disk.ring_version() != ring.version {
        return;
    }
    let before = cx.acceptor.votes().sequence;
    let response = cx.acceptor.step(ring.version, message);
    if cx.acceptor.votes().sequence != before {
        assert_eq!(cx.acceptor.votes().base, ring.version, "a vote is for the durable ring");
        disk::save_votes(cx);
    }
    let base = ring.version;
    match response {
        AcceptorResponse::AfterSaving(message) => {
            let message = MembershipMessage::Register { base, message };
            cx.send_after_votes(from, message);
        }
        AcceptorResponse::Immediate(message) => {
            cx.send(from, MembershipMessage::Register { base, message });
        }
        AcceptorResponse::Stale => cx.send_ring(from),
        AcceptorResponse::Ignored => {}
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
