//! Ring changes that are staged but not yet committed.

use super::{Member, RingVersion, Weight};
use crate::identity::NodeId;

/// The placeholder node id for changes that apply to the whole ring.
pub const WHOLE_RING: NodeId = NodeId::new(0);

/// An uncommitted ring change, requested by an operator or a joining node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StagedChange {
    /// The node becomes a member. It may leave out the name of its region if the ring has only one.
    Join { name: String, zone: String, region: Option<String>, weight: Weight },
    /// The node hands over its partitions and leaves.
    Leave,
    /// The node is dead, and is removed from the ring.
    RemoveDead,
    /// The node is replaced by another.
    ReplaceBy(NodeId),
    /// Changes the node's weight.
    Weight(Weight),
    /// Changes the node's zone.
    Zone(String),
    /// Each partition gets this many replicas. Staged for [`WHOLE_RING`].
    Replicas(u8),
    /// Balances the members' shards in the successor of the given ring version, even if that moves replicas.
    /// Staged for [`WHOLE_RING`].
    Rebalance(RingVersion),
    /// Renames the only region of the given ring version. Staged for [`WHOLE_RING`].
    RenameRegion(String, RingVersion),
}

/// A join of the only region.
impl From<Member> for StagedChange {
    fn from(Member { name, zone, weight, .. }: Member) -> Self {
        Self::Join { name, zone, region: None, weight }
    }
}

impl StagedChange {
    /// The slot that this change occupies. A change replaces any earlier change for the same node and slot.
    pub const fn slot(&self) -> StageSlot {
        match self {
            Self::Join { .. } | Self::Leave | Self::RemoveDead | Self::ReplaceBy(_) => {
                StageSlot::Membership
            }
            Self::Weight(_) => StageSlot::Weight,
            Self::Zone(_) => StageSlot::Zone,
            Self::Replicas(_) => StageSlot::Replicas,
            Self::Rebalance(_) => StageSlot::Rebalance,
            Self::RenameRegion(..) => StageSlot::RegionName,
        }
    }
}

/// The kinds of changes. At most one change of each kind is staged for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StageSlot {
    /// A join, leave, removal or replacement.
    Membership,
    Weight,
    Zone,
    Replicas,
    Rebalance,
    RegionName,
}

impl StageSlot {
    pub const fn is_for_whole_ring(self) -> bool {
        matches!(self, Self::Replicas | Self::Rebalance | Self::RegionName)
    }
}
