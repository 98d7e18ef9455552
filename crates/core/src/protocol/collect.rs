//! Collection: drops tombstones and prunes version vectors (rule 13, collection). This happens only when
//! every owner is known to have the same state on disk and no hint is left anywhere, never because of age
//! alone.
//!
//! Each partition numbers its collection **rounds**. Every message that carries a state names the round at
//! which its sender read the state. A node at a later round refuses the message and answers with its own
//! round. The sender then advances to that round, reads the state again and sends it again. So a round is a
//! line in time that no state crosses without being read again.
//!
//! ```text
//! first owner             other owners, and all nodes that may have hints
//! Agree(R, candidates) -> owners: which of these candidates do I have on disk, in exactly this state?
//!                         all: I have no hint for the partition, and I am at round R from now on.
//!                         (This is on disk before I answer.) I refuse whatever was read before R.
//! Confirm(R)           -> it was I who agreed, and I have not lost my store since
//! Drop(R, what all agreed to)
//! ```
//!
//! Why no deleted object returns: whoever could have an older version of a candidate had the agreed state,
//! or nothing, when it advanced to R. Afterwards it accepts nothing older, and it reads everything that it
//! sends anew. So no message of round R or later contains an older version, and messages of earlier rounds
//! are refused.
//!
//! It does not matter when an owner drops the object, or whether it does. An owner that missed the message
//! brings the tombstone back to the others, and a later round drops it again.
//!
//! A node that lost its store does not know its round. It accepts no states until it has asked an owner for
//! the round. If the node had confirmed R before the loss, that owner is at R, since all owners agree
//! before any is asked to confirm.
//!
//! A node that advances because it was refused can't agree to that round any more: it may have sent states
//! under the new number that were not compared. The round then ends without a result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::ActorId;
use crate::merkle::TreeSum;
use crate::token::Token;

/// The number of a partition's collection round. It counts up; 0 is before the first round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectRound(pub u64);

impl CollectRound {
    /// The highest round that a request may name, so that there are always later ones.
    pub const HIGHEST_REQUESTED: Self = Self(1 << 62);

    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// How long garbage waits for a round on a real node. Each round retires actor ids, so more of them would lengthen vectors.
pub const COLLECT_EVERY: Duration = Duration::from_secs(30);
/// The most objects in one round. The next round continues after them.
pub const MAX_CANDIDATES: usize = 1024;
/// Version vectors with at most this many entries are not pruned, since a round would cost more than they
/// do.
pub const LONG_VECTOR: usize = 4;

/// An object that may be collected, as long as it is in exactly this state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// An object that shares its token with another one is never a candidate.
    pub token: Token,
    /// What the object adds to its Merkle tree. This identifies its name and its state.
    pub sum: TreeSum,
}

/// A question in a collection round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectAsk {
    /// At which round are you?
    Round,
    /// Advance to this round, and say which of these candidates you have. Nodes that are not owners are
    /// sent no candidates.
    Agree(Vec<Candidate>),
    /// Was it you who agreed to this round, with the store that you have now?
    Confirm,
    /// All have agreed: drop or prune these objects.
    Drop {
        candidates: Vec<Candidate>,
        /// The actor ids under which owners still mint. Their entries stay in version vectors.
        live: BTreeSet<ActorId>,
    },
}

/// The answer to a question in a collection round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectAnswer {
    /// No. The round is not above mine, I have hints, or I can't tell what I have.
    Declined,
    /// This is my round, and I am sure of it.
    Round,
    /// I am at the round now, and this is on disk.
    Agreed {
        /// For each candidate, whether I have it on disk in the same state.
        same: Vec<bool>,
        /// The actor id under which this replica mints, if it has minted anything.
        live: Option<ActorId>,
        /// The earlier ids under which it still mints some of the same candidates, by their index.
        pinned: BTreeMap<u32, ActorId>,
    },
    /// Yes, it was I.
    Confirmed,
    /// The collected objects are being deleted on disk.
    Dropped,
}

/// The result of dropping the candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dropped {
    pub tombstones: u32,
    pub pruned: u32,
}
