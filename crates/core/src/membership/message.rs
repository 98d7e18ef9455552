//! The messages between the membership machines of two nodes.

use crate::membership::clocks::ClockSample;
use crate::membership::facts::{Facts, FactsDigest};
use crate::membership::register::RegisterMessage;
use crate::ring::RingVersion;

#[derive(Clone, Debug, PartialEq)]
pub enum MembershipMessage {
    /// Shows that the sender is alive. Every member gets one in each heartbeat interval, or every few
    /// intervals in a large cluster.
    Heartbeat {
        /// Increases throughout the sender's lifetime.
        sequence: u64,
        /// The latest sequence number that the sender has seen from the recipient. Proves that the reverse
        /// direction works too.
        echo: u64,
        /// Requests an immediate heartbeat in return, for example because the sender suspects the receiver.
        wants_response: bool,
        /// See [`crate::feature`].
        feature_level: u32,
        /// The sender's clock readings. Older releases omit them.
        clock: Option<ClockSample>,
    },
    /// A hash of all the sender's facts. If its own facts differ, the receiver responds with
    /// [`Self::Digest`].
    Probe {
        /// The hash from [`FactBase::fingerprint`](crate::membership::gossip::FactBase).
        fingerprint: u64,
    },
    /// A summary of the sender's facts. The response is [`Self::Delta`].
    Digest(FactsDigest),
    /// The facts that the receiver is missing. In response to a digest, it can also request the facts that
    /// the sender is missing.
    Delta {
        /// Facts that are new to the receiver, as far as the sender can tell.
        facts: Box<Facts>,
        /// The sender's digest, if it is missing facts. The receiver then responds with a delta.
        wants: Option<FactsDigest>,
    },
    /// Urgent facts, acknowledged with [`Self::PushAck`].
    Push {
        /// Chosen by the sender to identify the push.
        number: u64,
        facts: Box<Facts>,
    },
    /// Confirms that the pushed facts are merged and durable.
    PushAck {
        /// The number of the push.
        number: u64,
    },
    /// A message for the register that chooses the successor of `base`.
    Register {
        /// The predecessor of the proposed ring.
        base: RingVersion,
        message: RegisterMessage,
    },
}
