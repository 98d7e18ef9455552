//! What a backup asks a node about its own replica of a partition.
//!
//! A backup is like one more replica that only pulls: it compares the leaves of the owners' Merkle trees with its own, and
//! reads the objects of those that differ (the paper, 4.7).

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::ring::transfer::Epoch;
use crate::token::Partition;

/// The most leaves in one [`CopyAsk::Objects`].
pub const MAX_LEAVES_COPIED: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRequest {
    pub partition: Partition,
    /// A collection round at which another owner has answered. This node advances to it first (rule 13, collection).
    pub round: CollectRound,
    pub ask: CopyAsk,
    /// A page is full with this many bytes. Requests wait while the shard reads it.
    pub page_bytes: usize,
}

impl CopyRequest {
    pub const fn new(partition: Partition, round: CollectRound, ask: CopyAsk) -> Self {
        Self { partition, round, ask, page_bytes: 256 << 10 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyAsk {
    /// Which sums do the leaves of your tree have?
    Leaves,
    /// What is in these leaves, from this position on? At most [`MAX_LEAVES_COPIED`].
    Objects { leaves: BTreeSet<LeafIndex>, from: Option<Bytes> },
}

/// A node's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The node's ring, and how far it is with the partition's move.
    pub epoch: Epoch,
    /// The collection round at which the answer was read.
    pub round: CollectRound,
    pub answer: CopyAnswer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyAnswer {
    /// The node is no owner of the partition, lacks some of its data, or is still building the tree.
    Unready,
    /// Background work has used up its budget (rule 20): ask again shortly.
    Busy,
    Leaves(CopiedLeaves),
    /// Whole states, in the order of their tokens.
    Objects {
        objects: Vec<(ObjectKey, EncodedState)>,
        /// Where to go on; none after the last object.
        next: Option<Bytes>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiedLeaves {
    /// The owners that serve reads of the partition.
    pub owners: Vec<NodeId>,
    /// The other nodes that may have hints for an owner.
    pub fallbacks: BTreeSet<NodeId>,
    /// The sums of all leaves, in order; empty if there are no objects.
    pub sums: Vec<TreeSum>,
}
