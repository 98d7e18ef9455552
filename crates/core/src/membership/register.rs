//! A small replicated register through which a majority chooses the next ring.
//!
//! This is not in the paper. It is CASPaxos (Rystsov, 2018), with one instance per ring version and that
//! ring's members as acceptors (safety rule 15, majorities). Votes are durable before they are sent. Data
//! reads and writes never wait for the register.
//!
//! ```text
//! proposer      Prepare(b) ->          Accept(b, ring) ->
//! acceptors                 <- Promise                    <- Accepted     of a majority: chosen
//! ```
//!
//! Any two majorities share a member. That member reports its accepted ring to the later proposer, which then
//! proposes that ring instead of its own. So at most one ring is ever chosen. This requires that, even across
//! crashes, an acceptor remembers its votes and a proposer never reuses a ballot. The second follows from the
//! first, because a proposer waits for the durable promise of its own node.

mod acceptor;
mod proposer;

use std::sync::Arc;

pub use acceptor::{Acceptor, AcceptorResponse};
pub use proposer::{Proposer, ProposerStep};

use crate::ring::{Ring, RingVersion};

/// Orders proposals by round, then by proposer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Counts up from 1. Round 0 is below every proposal.
    pub round: u64,
    /// The proposer's raw node id.
    pub node: u64,
}

/// The Paxos messages that a ring's members exchange to choose its successor.
#[derive(Clone, Debug, PartialEq)]
pub enum RegisterMessage {
    /// Requests a promise to accept nothing below this ballot, and any ring that was already accepted.
    Prepare {
        /// The proposal's ballot.
        ballot: Ballot,
    },
    Promise {
        ballot: Ballot,
        /// The last accepted ring, with its ballot.
        accepted: Option<(Ballot, Arc<Ring>)>,
    },
    /// Requests that the acceptor accept this ring.
    Accept {
        /// The proposal's ballot.
        ballot: Ballot,
        ring: Arc<Ring>,
    },
    /// The ring was accepted.
    Accepted {
        /// The proposal's ballot.
        ballot: Ballot,
    },
    /// A higher ballot was promised.
    Refused {
        /// The ballot that is refused.
        ballot: Ballot,
        promised: Ballot,
    },
}

/// The votes that a node has cast. They are durable before any of them is sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Votes {
    /// The total number of votes across all registers. Peers remember it to detect stale copies of an
    /// identity (safety rule 19, lost data).
    pub sequence: u64,
    /// The ring whose successor the current register chooses.
    pub base: RingVersion,
    /// The highest ballot that was promised.
    pub promised: Ballot,
    /// The last accepted ring, with its ballot.
    pub accepted: Option<(Ballot, Arc<Ring>)>,
}

#[cfg(test)]
mod tests;
