//! The greetings and refusals that nodes exchange when they connect.
//!
//! Both travel inside the handshake, encrypted. The code that owns the connection acts on them (rules 14
//! and 19).

use std::fmt;

pub use stator_core::feature::{MIN_PROTOCOL, PROTOCOL};
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::Introduction;
use stator_core::ring::RingVersion;

use crate::cipher::Cipher;

/// The inclusive range of protocol versions that one side supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtocolRange {
    pub min: u32,
    pub max: u32,
}

impl ProtocolRange {
    /// The versions that this build supports.
    pub const SUPPORTED: Self = Self { min: MIN_PROTOCOL, max: PROTOCOL };

    /// Picks the newest version that both sides support.
    pub fn negotiate(self, theirs: Self) -> Result<u32, ProtocolMismatch> {
        let version = self.max.min(theirs.max);
        if version < self.min || version < theirs.min {
            return Err(ProtocolMismatch { ours: self, theirs });
        }
        Ok(version)
    }
}

impl fmt::Display for ProtocolRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            return write!(f, "{}", self.min);
        }
        write!(f, "{} to {}", self.min, self.max)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node speaks peer protocol {ours} and the peer speaks {theirs}: {}", self.advice())]
pub struct ProtocolMismatch {
    pub ours: ProtocolRange,
    pub theirs: ProtocolRange,
}

impl ProtocolMismatch {
    /// How to upgrade a cluster that still has nodes of 0.1.0.
    pub const FIRST_RELEASE_ADVICE: &str = "upgrade the nodes of 0.1.0 to 0.3.0 first, one at a time, or stop them all and start them with the newer release";

    fn advice(&self) -> &'static str {
        if self.ours.max.min(self.theirs.max) < MIN_PROTOCOL {
            Self::FIRST_RELEASE_ADVICE
        } else {
            "upgrade the older of the two, one release after the other"
        }
    }
}

/// The purpose of a connection, chosen by the dialler. It determines the kind of message in its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Requests and responses for the accepter's shard with this index.
    Shard(u8),
    Membership,
    /// Pub/sub traffic, kept separate so that it never delays a request.
    Bulk,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The protocol versions that the node supports.
    pub protocols: ProtocolRange,
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// The node's boot count.
    pub boot: BootNumber,
    /// A random value that identifies this boot.
    pub nonce: BootNonce,
    pub name: String,
    /// The purpose of the connection, chosen by the dialler and echoed in the response.
    pub lane: Lane,
    /// The node's number of shards, at least 1. Partition p belongs to shard `p mod shards`.
    pub shards: u8,
    /// The newest ring that the node knows; 0 if it knows none.
    pub ring: RingVersion,
    /// The node's fastest cipher for records.
    pub cipher: Cipher,
}

impl Hello {
    /// The part of the greeting that membership needs.
    pub const fn introduction(&self) -> Introduction {
        Introduction { node: self.node, cluster: self.cluster, boot: self.boot, nonce: self.nonce }
    }
}

/// Why a node refuses another. The peer's operator sees the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: RefusalCode,
    /// A human-readable cause and remedy. At most [`Self::MAX_TEXT`] bytes are sent.
    pub text: String,
}

impl Refusal {
    /// The maximum text length in bytes. Longer texts are truncated.
    pub const MAX_TEXT: usize = 1024;

    /// The text, truncated to [`Self::MAX_TEXT`].
    pub(crate) fn truncated_text(&self) -> &str {
        &self.text[..self.text.floor_char_boundary(Self::MAX_TEXT)]
    }
}

/// The machine-readable reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalCode {
    /// The peer belongs to another cluster.
    ForeignCluster,
    /// The peer was removed from the ring and can't return under the same id.
    Removed,
    /// The nodes have no protocol version in common.
    Protocol,
    /// The peer's identity is older than the one this node last saw, or is in use by two processes (safety
    /// rule 19, lost data).
    Identity,
    /// The node has reached its connection limit.
    Busy,
    /// The dialler used a client key but is not a client.
    NotAClient,
    /// The node does not serve native clients.
    NoClients,
    /// An earlier instance of the same node is still running.
    StillUp,
    /// A reason that this version does not know; the text explains it.
    Other(u32),
}
