//! Collection: drops tombstones and prunes version vectors (rule 13, collection). This happens only when
//! every owner is known to have the same state on disk and no hint is left anywhere, never because of age
//! alone.
//!
//! Each partition numbers its collection **rounds**. Every message that carries a state includes the round at
//! which the sender read it. A node at a later round refuses the message and responds with its own round. The
//! sender then advances to that round, rereads the state and resends it. A round therefore acts as a fence
//! against states that were read earlier.
//!
//! ```text
//! first owner             other owners, and all nodes that may have hints
//! Agree(R, candidates) -> owners: report the candidates that are on disk in exactly this state
//!                         all: check that the partition has no hints, persist round R before
//!                         responding, and from then on refuse states read before R
//! Confirm(R)           -> confirm that the store has not been lost since agreeing
//! Drop(R, agreed candidates)
//! ```
//!
//! Deleted objects can't be resurrected: every node that could hold an older version of a candidate had
//! either the agreed state or nothing when it advanced to R. From then on it accepts nothing older, and
//! rereads every state before sending it. So no message of round R or later contains an older version, and
//! messages of earlier rounds are refused.
//!
//! It does not matter when, or whether, an owner drops the object. An owner that missed the `Drop` replicates
//! the tombstone back to the others, and a later round drops it again.
//!
//! A node that lost its store does not know its round. It accepts no states until it has asked an owner for
//! the round. If the node had confirmed R before the loss, that owner is at R, since all owners agree
//! before any is asked to confirm.
//!
//! A node that advances to a round because its message was refused can no longer agree to that round, since
//! it may already have sent uncompared states under the new number. The round then collects nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::ActorId;
use crate::merkle::TreeSum;
use crate::token::Token;

/// A partition's collection round number. It increases monotonically; 0 means that no round has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectRound(pub u64);

impl CollectRound {
    /// The highest round that a request may specify. Leaves headroom for later rounds.
    pub const MAX_REQUESTED: Self = Self(1 << 62);
    /// Rounds are numbered in blocks of this size, which belong to the removal counts in turn.
    const BLOCK_SIZE: u64 = 1 << 16;
    /// Limits a jump to 4 s in microseconds, so that a round that follows the clock stays near it.
    const BLOCKS_PER_CYCLE: u64 = 64;

    /// The next round of a ring from which this many members have been removed.
    ///
    /// A leader may begin round 8 alone and then be removed. If its successor also used 8, a rescue of the old leader
    /// would overlook that collection. So each removal moves the rounds to another block (rule 33).
    pub const fn next(self, removals: usize) -> Self {
        let next = Self(self.0 + 1);
        // A block's first number may start a lineage, which means that nothing has been collected.
        let lowest = (next.block() + next.blocks_until(removals)) * Self::BLOCK_SIZE + 1;
        if next.0 < lowest { Self(lowest) } else { next }
    }

    /// Whether [`Self::next`] takes numbers from this round's block after this many removals.
    pub const fn is_in_block_of(self, removals: usize) -> bool {
        self.blocks_until(removals) == 0
    }

    const fn blocks_until(self, removals: usize) -> u64 {
        (removals as u64).wrapping_sub(self.block()) % Self::BLOCKS_PER_CYCLE
    }

    pub(crate) const fn block(self) -> u64 {
        self.0 / Self::BLOCK_SIZE
    }
}

/// The interval between rounds in production. Each round retires actor ids, so more frequent rounds would
/// lengthen version vectors.
pub const COLLECT_INTERVAL: Duration = Duration::from_secs(30);
/// How long [`Query::PauseCollection`](super::query::Query::PauseCollection) lasts, so that a killed rescue leaves nothing paused.
pub const COLLECT_PAUSE: Duration = Duration::from_mins(1);
/// Maximum number of objects per round. The next round resumes after them.
pub const MAX_CANDIDATES: usize = 1024;
/// Version vectors with at most this many entries are not worth a round, and are not pruned.
pub const PRUNE_THRESHOLD: usize = 4;

/// An object that may be collected, as long as it is in exactly this state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// An object that shares its token with another one is never a candidate.
    pub token: Token,
    /// The object's contribution to the Merkle tree, which identifies its key and state.
    pub sum: TreeSum,
}

/// A request in a collection round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectRequest {
    /// Requests the receiver's current round.
    Round,
    /// Advances the receiver to this round and asks which of the candidates it has. The list is empty for
    /// non-owners.
    Agree(Vec<Candidate>),
    /// Verifies that the receiver has not lost its store since agreeing to this round.
    Confirm,
    /// Drops or prunes these objects, after all nodes have agreed.
    Drop {
        candidates: Vec<Candidate>,
        /// The actor ids under which owners still mint. Their entries stay in version vectors.
        live: BTreeSet<ActorId>,
    },
}

/// The response to a [`CollectRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectResponse {
    /// The round is not above the node's own, the node holds hints, or its data is incomplete.
    Declined,
    /// Reports the node's current round, which is carried in the enclosing message.
    Round,
    /// The node has durably advanced to the round.
    Agreed {
        /// For each candidate, whether the node has the same state on disk.
        matches: Vec<bool>,
        /// The actor id under which this replica mints, if it has minted anything.
        live: Option<ActorId>,
        /// Earlier actor ids under which the replica still mints some matching candidates, by candidate
        /// index.
        pinned: BTreeMap<u32, ActorId>,
    },
    /// The node has not lost its store since agreeing.
    Confirmed,
    /// The collected objects are being deleted on disk.
    Dropped,
}

/// The result of dropping the candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DropCounts {
    pub tombstones: u32,
    pub pruned: u32,
}
