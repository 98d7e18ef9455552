//! Strong keys: a majority of a key's owners agrees on each change of its value.
//!
//! Dynamo omits this because of its cost: a key is available only while a majority of its owners can reach
//! each other. The algorithm is CASPaxos (Rystsov, 2018), with one register per key and no log. Any node may
//! propose; normally the key's first live owner does.
//!
//! ```text
//! proposer    Prepare(b) ->                 Accept(b, state) ->
//! owners                    <- their states                    <- on disk     of a majority: done
//! ```
//!
//! Each accept also promises the proposer's next ballot, so that its next write to the key needs no prepare.
//! A read requests the durable state from all owners, and succeeds if a majority has the same one.

mod acceptor;
mod encoded;
mod proposer;
mod write;

pub use acceptor::{Acceptor, AcceptorAction, LocalState};
pub use encoded::EncodedStrong;
pub use proposer::{Outcome, Outgoing, Proposer, Request, Step, Work, transfer_time};
pub use write::{Change, Condition, RETRY_WINDOW, Refusal, Revision, Write};

use crate::object::{Ballot, StrongState};

/// A proposer's request to an owner of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaxosRequest {
    /// Requests the owner's durable state.
    Read,
    /// Requests only the ballot of the durable state. A legacy object is returned in full.
    ReadBallot,
    /// Requests a promise to accept nothing below this ballot, along with the owner's newest state.
    Prepare(Ballot),
    /// Asks the owner to accept this state and to promise the proposer's `next` ballot.
    Accept { state: EncodedStrong, next: Ballot },
    /// Asks the owner to store a state that is durable on a majority, regardless of its promises. Has no
    /// response.
    Copy(EncodedStrong),
}

/// An owner's response to a [`PaxosRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaxosResponse {
    /// The response to a read or a prepare.
    State {
        state: StrongState,
        /// Whether the state is on the owner's disk.
        is_durable: bool,
    },
    /// The ballot of the owner's durable state.
    Ballot(Ballot),
    /// The owner has the proposed state on disk.
    Accepted,
    /// The owner has already promised this higher ballot.
    Outbid(Ballot),
}

#[cfg(test)]
mod tests;
