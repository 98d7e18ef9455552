//! Moves partitions from their old owners to their new owners while reads and writes continue (section 4.9 of
//! the paper; safety rule 17, moving partitions).
//!
//! From the time a ring is chosen until the change settles, each moving partition goes through four levels.
//! Each node computes the level from the members' reports, and never lowers it:
//!
//! | level | writes go to (W in each) | reads go to | reached by a node when |
//! | --- | --- | --- | --- |
//! | [`MoveLevel::Old`] | old | old | it knows only the old ring |
//! | [`MoveLevel::Both`] | old and new | old | it has learned that the new ring was chosen |
//! | [`MoveLevel::ReadNew`] | old and new | new | it knows that every new owner has confirmed |
//! | [`MoveLevel::New`] | new | new | it knows that every owner in either ring is at `ReadNew` |
//!
//! The invariant is that a read sees every write acknowledged before the read began. It holds for two
//! reasons. First, a new owner confirms only after pulling from enough old owners to have every write that
//! they acknowledged before learning of the new ring. Second, by the time writes begin to bypass the old
//! owners, all old owners have stopped serving reads.
//!
//! `docs/internals/decisions/0006-moving-partitions.md` has the full argument. The tests in
//! `shard/transfer/tests/` run random schedules, and show that each clause of the rule is needed.

pub mod cancel;
pub mod estimate;
mod transition;

use std::collections::BTreeSet;

pub use transition::{MoveReports, Placement, Transition};

use crate::identity::NodeId;
use crate::ring::RingVersion;
use crate::token::Partition;

/// A node's progress in moving one partition. Partitions that don't move are at [`Self::New`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MoveLevel {
    /// The node knows only the old ring.
    Old,
    /// The node writes to old and new owners, and reads from the old ones.
    Both,
    /// The node writes to old and new owners, and reads from the new ones.
    ReadNew,
    /// The node writes to the new owners, and reads from them.
    New,
}

/// The ring and move level at which a request executes. Epochs are ordered by ring, then by level. A replica
/// may refuse a request from an earlier epoch than its own, but never from a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// The newest known ring.
    pub ring: RingVersion,
    /// The level of the partition in that ring.
    pub level: MoveLevel,
}

impl Epoch {
    /// The epoch of a partition that does not move.
    pub const fn settled(ring: RingVersion) -> Self {
        Self { ring, level: MoveLevel::New }
    }
}

/// A member's progress in a ring change. Each report fully replaces the previous one, so confirmations
/// disappear when the store is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveReport {
    /// The new ring.
    pub ring: RingVersion,
    /// Partitions that the member owns in the new ring and has pulled into its current store from enough old
    /// owners.
    pub confirmed: BTreeSet<Partition>,
    /// Partitions for which the member has persisted [`MoveLevel::ReadNew`] or above.
    pub reads_new: BTreeSet<Partition>,
    /// Partitions that the member owned in the old ring, and has handed over and dropped.
    pub handed_over: BTreeSet<Partition>,
    /// Whether the member is a fallback, in the new ring, for every partition that it holds hints for. This
    /// matters because collection rounds don't look for hints elsewhere (safety rule 13).
    pub hints_in_place: bool,
    /// Set once the member has durably halted the change, to the [`hash_nodes`] of the dead that it knows.
    pub halted_with: Option<u64>,
}

/// A hash by which two nodes compare their sets of dead nodes.
pub fn hash_nodes(nodes: &BTreeSet<NodeId>) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for node in nodes {
        hasher.update(&node.get().to_be_bytes());
    }
    let mut bits = [0; 8];
    hasher.finalize_xof().fill(&mut bits);
    u64::from_be_bytes(bits)
}
