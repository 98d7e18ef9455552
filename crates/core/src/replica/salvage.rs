//! Decides what becomes of each partition of a damaged store (rule 19, lost data). The shell reads and copies.
//!
//! | damage | other owners exist | this node is the sole owner |
//! | --- | --- | --- |
//! | values of known keys | dropped and refilled | kept; these keys are set aside |
//! | unknown keys | dropped and refilled | kept, but only once an operator has accepted the loss |

use super::readable::mark_partitions_lost;
use super::{Rounds, delete_snapshot};
use crate::identity::{BootNumber, NodeId};
use crate::protocol::store::Batch;
use crate::ring::Ring;
use crate::token::Partition;

/// What can't be read of some data, from the least to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    #[default]
    None,
    /// Values whose keys are known.
    Values,
    /// Even keys, so that any value may be stale, and any absent key may have had one.
    Keys,
}

/// What a salvage does with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Keep,
    /// Drop it, since it is not this node's.
    Drop,
    /// Drop it, and let the other owners refill it.
    Refill,
    /// Keep what is readable, and set the keys of the lost values aside.
    SetAside,
    /// The same, but reads may be wrong afterwards, so an operator has to accept the loss.
    AcceptLoss,
}

/// A node's place in the rings that it knew when it stopped.
#[derive(Clone, Copy, Debug)]
pub struct Ownership<'a> {
    pub me: NodeId,
    pub ring: &'a Ring,
    /// The previous ring, while a change is under way.
    pub left: Option<&'a Ring>,
}

impl Ownership<'_> {
    /// Whether no other node is sure to have the partition. During a move, new owners may not have it yet, and old ones
    /// no longer.
    pub fn is_sole(&self, partition: Partition) -> bool {
        let is_gone = |owner: &NodeId| *owner == self.me || self.ring.dead.contains(owner);
        self.owners(partition).any(|owners| owners.iter().all(is_gone))
    }

    /// Whether this node is the sole owner of any partition.
    pub fn has_sole(&self) -> bool {
        self.ring.partitions.all().any(|partition| self.is_sole(partition))
    }

    pub fn treatment(&self, partition: Partition, damage: Damage) -> Treatment {
        match (damage, self.is_sole(partition)) {
            (Damage::None, _) => Treatment::Keep,
            (Damage::Values, true) => Treatment::SetAside,
            (Damage::Keys, true) => Treatment::AcceptLoss,
            (_, false) if self.owners(partition).next().is_some() => Treatment::Refill,
            (_, false) => Treatment::Drop,
        }
    }

    /// The partition's owners in each ring in which this node is one of them.
    fn owners(&self, partition: Partition) -> impl Iterator<Item = &Vec<NodeId>> {
        let rings = std::iter::once(self.ring).chain(self.left);
        let lists = rings.filter_map(move |ring| ring.table.get(partition.index()));
        lists.filter(|owners| owners.contains(&self.me))
    }
}

impl Treatment {
    /// Adds the records that the salvaged store needs for a partition. `rounds` are those that could be read, and `boot`
    /// is the last start in which the store was used.
    pub fn record(
        self,
        partition: Partition,
        rounds: &Rounds,
        boot: BootNumber,
        batch: &mut Batch,
    ) {
        match self {
            Self::Keep => {}
            Self::Drop => Rounds::mark_unknown(batch, [partition]),
            Self::Refill => mark_partitions_lost(batch, [partition]),
            Self::SetAside => delete_snapshot(batch, partition),
            Self::AcceptLoss => {
                delete_snapshot(batch, partition);
                rounds.skip_lost(batch, partition, boot);
            }
        }
    }
}

#[cfg(test)]
mod tests;
