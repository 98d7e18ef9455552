//! Counts messages and their size on the wire.

use std::collections::BTreeMap;

use bytes::BytesMut;
use stator_core::membership::MembershipMessage;
use stator_wire::frame;
use stator_wire::proto::encode_membership;
use stator_wire::transport::RECORD_OVERHEAD;

/// The category of a membership message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A liveness signal.
    Heartbeat,
    /// Starts a gossip round by checking whether the peer has the same facts.
    Probe,
    /// A summary of known facts, sent when two nodes differ or have just connected.
    Digest,
    /// Facts that the peer is missing.
    Delta,
    /// All other messages: pushes of operator changes, their acknowledgements, and ring votes.
    Other,
}

impl Kind {
    pub const ALL: [Self; 5] =
        [Self::Heartbeat, Self::Probe, Self::Digest, Self::Delta, Self::Other];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeat",
            Self::Probe => "probe",
            Self::Digest => "digest",
            Self::Delta => "delta",
            Self::Other => "other",
        }
    }

    const fn from_message(message: &MembershipMessage) -> Self {
        match message {
            MembershipMessage::Heartbeat { .. } => Self::Heartbeat,
            MembershipMessage::Probe { .. } => Self::Probe,
            MembershipMessage::Digest(_) => Self::Digest,
            MembershipMessage::Delta { .. } => Self::Delta,
            _ => Self::Other,
        }
    }
}

/// The totals for one kind of message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub messages: u64,
    /// The total size, including framing and encryption but not TCP/IP headers.
    pub bytes: u64,
}

/// Sent traffic by message kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    counts: BTreeMap<Kind, Count>,
    buffer: BytesMut,
}

impl Traffic {
    /// Counts one message as its own encrypted record, since a node rarely has two for the same peer at once.
    pub fn add(&mut self, message: &MembershipMessage) {
        self.buffer.clear();
        encode_membership(message, &mut self.buffer);
        let count = self.counts.entry(Kind::from_message(message)).or_default();
        count.messages += 1;
        count.bytes += (self.buffer.len() + frame::HEADER_LEN + RECORD_OVERHEAD) as u64;
    }

    /// Returns the totals for one kind.
    pub fn get(&self, kind: Kind) -> Count {
        self.counts.get(&kind).copied().unwrap_or_default()
    }
}
