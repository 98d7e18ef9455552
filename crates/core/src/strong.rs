//! Strong keys: a majority of a key's owners agrees on each change of its value.
//!
//! This is what Dynamo leaves out, for its price: a key is available only while a majority of its owners reach each
//! other. The algorithm is CASPaxos (Rystsov, 2018), with one register for each key: a state, no log. Any node may
//! propose; normally the key's first living owner does.
//!
//! ```text
//! proposer    Prepare(b) ->                 Accept(b, state) ->
//! owners                    <- their states                    <- on disk     of a majority: done
//! ```
//!
//! Each accept also promises the proposer's next ballot, so that its next write to the key needs no prepare. A read
//! asks all owners for what they have on disk. If a majority has the same state, that is the answer.

mod acceptor;
mod encoded;
mod proposer;
mod write;

pub use acceptor::{Acceptor, Held, Verdict};
pub use encoded::EncodedStrong;
pub use proposer::{Ask, Outcome, Proposer, Request, Step, Work};
pub use write::{Change, Condition, MEMORY, Refusal, Revision, Write};

use crate::object::{Ballot, StrongState};

/// What a proposer asks an owner about one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// For the state that it has on disk.
    Read,
    /// For the ballot of that state. A legacy object is sent whole.
    ReadBallot,
    /// For a promise to take nothing below this ballot, and for the newest state that it has.
    Prepare(Ballot),
    /// To take this state, and to promise the proposer's `next` ballot.
    Accept { state: EncodedStrong, next: Ballot },
    /// To take this state, which a majority has on disk, whatever it has promised. Nobody waits for an answer.
    Copy(EncodedStrong),
}

/// What an owner answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// To a read and to a prepare.
    Has {
        state: StrongState,
        /// Whether the state is on its disk.
        is_durable: bool,
    },
    /// The ballot of the state that it has on disk.
    At(Ballot),
    /// It has the state on disk.
    Accepted,
    /// It has promised this higher ballot.
    Outbid(Ballot),
}

#[cfg(test)]
mod tests;
