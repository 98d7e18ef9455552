//! The messages between the membership machines of two nodes.

use crate::membership::clocks::ClockSample;
use crate::membership::facts::{Facts, FactsDigest};
use crate::membership::register::RegisterMessage;
use crate::ring::RingVersion;

/// What this version supports, as its heartbeats say: 1 is users, 2 types, 3 probes and clocks, 4 dropped
/// buckets and conversions, 5 changes of `replicas` and rebalancing. The first release says 0.
pub const SUPPORTS: u32 = 5;

#[derive(Clone, Debug, PartialEq)]
pub enum MembershipMessage {
    /// Shows that the sender is alive. Every member gets one in each heartbeat interval, or every few
    /// intervals in a large cluster.
    Heartbeat {
        /// Counts up as long as the sender lives.
        sequence: u64,
        /// The last sequence number that the sender has heard from the receiver, which proves that the other
        /// direction works too.
        heard: u64,
        /// The sender suspects the receiver and asks for a heartbeat at once.
        wants_answer: bool,
        /// See [`SUPPORTS`].
        supports: u32,
        /// Older releases send none.
        clock: Option<ClockSample>,
    },
    /// Everything that the sender knows, as one number. A receiver that knows something else answers with
    /// [`Self::Digest`].
    Probe {
        /// The hash from [`FactBase::fingerprint`](crate::membership::gossip::FactBase).
        fingerprint: u64,
    },
    /// A summary of what the sender knows (answered by [`Self::Delta`]).
    Digest(FactsDigest),
    /// The facts that the receiver lacks. In an answer to a digest, the sender can also ask for facts
    /// that it lacks itself.
    Delta {
        /// Facts that are new to the receiver, as far as the sender can tell.
        facts: Box<Facts>,
        /// Present if the sender lacks something. The receiver then answers with a delta.
        wants: Option<FactsDigest>,
    },
    /// Facts that the receiver must know now (answered by [`Self::Pushed`]).
    Push {
        /// A number that the sender has chosen.
        number: u64,
        facts: Box<Facts>,
    },
    /// The facts of a push are merged and durable.
    Pushed {
        /// The number of the push.
        number: u64,
    },
    /// A message of the register that chooses the ring after `base`.
    Register {
        /// The ring that the chosen one will follow.
        base: RingVersion,
        message: RegisterMessage,
    },
}
