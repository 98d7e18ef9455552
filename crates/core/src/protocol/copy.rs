//! Requests that a backup uses to read a node's replica of a partition.
//!
//! A backup acts as an extra, pull-only replica: it compares the owners' Merkle leaves with its own and
//! fetches the objects in the leaves that differ (section 4.7 of the paper).

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::ring::transfer::Epoch;
use crate::token::Partition;

/// Maximum number of leaves in one [`CopyAsk::Objects`].
pub const MAX_LEAVES_COPIED: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRequest {
    pub partition: Partition,
    /// A collection round reported by another owner. If this node is behind, it asks the owners (rule 13).
    pub round: CollectRound,
    pub ask: CopyAsk,
    /// Page size limit in bytes. Client requests wait while the shard reads a page.
    pub page_bytes: usize,
}

impl CopyRequest {
    pub const fn new(partition: Partition, round: CollectRound, ask: CopyAsk) -> Self {
        Self { partition, round, ask, page_bytes: 256 << 10 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyAsk {
    /// Requests the sums of all Merkle leaves.
    Leaves,
    /// Requests the objects in up to [`MAX_LEAVES_COPIED`] leaves, starting at `from`.
    Objects { leaves: BTreeSet<LeafIndex>, from: Option<Bytes> },
}

/// The response to a [`CopyRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The node's ring version and its progress in moving the partition.
    pub epoch: Epoch,
    /// The collection round at which the data was read.
    pub round: CollectRound,
    pub answer: CopyAnswer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyAnswer {
    /// The node does not own the partition, is missing some of its data, or is still building the tree.
    Unready,
    /// The background budget is exhausted (rule 20). Retry shortly.
    Busy,
    Leaves(CopiedLeaves),
    /// Full states, in token order.
    Objects {
        objects: Vec<(ObjectKey, EncodedState)>,
        /// The position to resume from; `None` after the last object.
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
