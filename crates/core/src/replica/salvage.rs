//! Decides how to salvage each partition of a damaged store (rule 19, lost data). The shell does the reading
//! and copying.
//!
//! | damage | other owners exist | this node is the sole owner |
//! | --- | --- | --- |
//! | values of known keys | refilled | kept; these keys are quarantined |
//! | unknown keys | refilled | kept, but only once an operator has accepted the loss |
//!
//! A refill doesn't bring back a bucket with `n=1`. So its only replica is refilled only once an operator has accepted that.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::readable::{mark_partitions_lost, mark_total_loss};
use super::{Rounds, StoreKey, delete_snapshot};
use crate::bucket::BucketFact;
use crate::identity::NodeId;
use crate::object::{BucketName, ObjectKey};
use crate::protocol::collect::CollectRound;
use crate::protocol::store::{Batch, StoreError};
use crate::ring::Ring;
use crate::time::WallTime;
use crate::token::Partition;

/// The extent of unreadable data, from least to most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    #[default]
    None,
    /// Some values are unreadable, but their keys are known.
    Values,
    /// Keys are unreadable too, so any value may be stale and any absent key may have existed.
    Keys,
}

/// The action that a salvage takes for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SalvageAction {
    Keep,
    /// Drop the partition, since this node doesn't own it.
    Drop,
    /// Refill the partition from the other owners. Rows that are known to be current stay, in case those have lost them.
    Refill,
    /// Keep the readable data, and quarantine the keys of lost values.
    Quarantine,
    /// Like [`Self::Quarantine`], but reads may be wrong afterwards, so an operator must accept the loss.
    AcceptLoss,
}

/// A node's partition ownership according to the rings that it knew when it stopped.
#[derive(Clone, Copy, Debug)]
pub struct Ownership<'a> {
    pub me: NodeId,
    pub ring: &'a Ring,
    /// The previous ring, during a ring change.
    pub previous: Option<&'a Ring>,
    pub buckets: &'a BTreeMap<BucketName, BucketFact>,
}

impl Ownership<'_> {
    /// Whether no other node is guaranteed to have the partition. During a move, new owners may not have it
    /// yet, and old ones may have dropped it.
    pub fn is_sole_owner(&self, partition: Partition) -> bool {
        let is_self_or_dead = |owner: &NodeId| *owner == self.me || self.ring.dead.contains(owner);
        self.owners(partition).any(|owners| owners.iter().all(is_self_or_dead))
    }

    /// Whether this node is the sole owner of any partition.
    pub fn has_sole_partition(&self) -> bool {
        self.ring.partitions.all().any(|partition| self.is_sole_owner(partition))
    }

    /// Whether a bucket has so few replicas that no other node is guaranteed to have its keys of this partition.
    pub fn has_sole_bucket(&self, partition: Partition) -> bool {
        let is_sole_primary = |ring: &Ring, n| {
            let is_self_or_dead = |node| node == self.me || self.ring.dead.contains(&node);
            n < ring.replicas
                && ring.all_primaries(partition, n).any(|node| node == self.me)
                && ring.all_primaries(partition, n).all(is_self_or_dead)
        };
        let is_sole = |fact: &BucketFact| {
            self.rings().any(|ring| is_sole_primary(ring, fact.properties(ring).fixed.n))
        };
        self.buckets.values().any(is_sole)
    }

    /// Whether this node may have objects that no other node has.
    pub fn has_only_copy(&self) -> bool {
        self.has_sole_partition()
            || self.ring.partitions.all().any(|partition| self.has_sole_bucket(partition))
    }

    /// Whether the action loses objects that nobody could name afterwards, so that an operator must accept it.
    pub fn needs_acceptance(&self, partition: Partition, action: SalvageAction) -> bool {
        action == SalvageAction::AcceptLoss
            || action == SalvageAction::Refill && self.has_sole_bucket(partition)
    }

    pub fn action(&self, partition: Partition, damage: Damage) -> SalvageAction {
        match (damage, self.is_sole_owner(partition)) {
            (Damage::None, _) => SalvageAction::Keep,
            (Damage::Values, true) => SalvageAction::Quarantine,
            (Damage::Keys, true) => SalvageAction::AcceptLoss,
            (_, false) if self.owners(partition).next().is_some() => SalvageAction::Refill,
            (_, false) => SalvageAction::Drop,
        }
    }

    /// The partition's owner list from each ring in which this node is an owner.
    fn owners(&self, partition: Partition) -> impl Iterator<Item = &Vec<NodeId>> {
        let lists = self.rings().filter_map(move |ring| ring.table.get(partition.index()));
        lists.filter(|owners| owners.contains(&self.me))
    }

    fn rings(&self) -> impl Iterator<Item = &Ring> {
        std::iter::once(self.ring).chain(self.previous)
    }
}

impl SalvageAction {
    /// Writes the metadata for this action to the salvaged store. `rounds` holds the round records that were
    /// still readable, and `boot` is the last boot that used the store.
    pub fn record(
        self,
        partition: Partition,
        rounds: &Rounds,
        recorded: CollectRound,
        now: WallTime,
        batch: &mut Batch,
    ) {
        match self {
            Self::Keep => {}
            Self::Drop => Rounds::mark_unknown(batch, [partition]),
            Self::Refill => mark_partitions_lost(batch, [partition]),
            Self::Quarantine => delete_snapshot(batch, partition),
            Self::AcceptLoss => {
                delete_snapshot(batch, partition);
                mark_total_loss(batch, partition);
                rounds.skip_lost(batch, partition, recorded, now);
            }
        }
    }
}

/// Decides about the rows that a sole owner can still list within the range of damaged blocks.
pub struct Sieve<Read> {
    /// Gets a row's current record. It fails if a damaged block may have a newer one.
    read: Read,
    /// The head of the last member, and whether it is lost. Each read of a bad sector can take seconds.
    last_head: Option<(StoreKey, bool)>,
}

/// The fate of a row in a [`Sieve`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sifted {
    Keep(Bytes),
    /// This row is lost, and the operator learns its name.
    Quarantine(StoreKey),
    Drop,
}

impl<Read: FnMut(&StoreKey) -> Result<Option<Bytes>, StoreError>> Sieve<Read> {
    pub const fn new(read: Read) -> Self {
        Self { read, last_head: None }
    }

    /// A lost member costs only itself. A lost head costs all members, since it alone tells which of them were deleted.
    pub fn sift(&mut self, key: &StoreKey) -> Result<Sifted, StoreError> {
        let record = match (self.read)(key) {
            Ok(None) => return Ok(Sifted::Drop),
            Err(StoreError::Corrupt { .. }) => None,
            result => result?,
        };
        if let Some(member) = key.name_in(record.as_ref()).filter(ObjectKey::is_member) {
            let head = member.head().store_key().clone();
            if self.is_lost(&head)? {
                return Ok(Sifted::Quarantine(head));
            }
        }
        Ok(record.map_or_else(|| Sifted::Quarantine(key.clone()), Sifted::Keep))
    }

    fn is_lost(&mut self, head: &StoreKey) -> Result<bool, StoreError> {
        if let Some((_, is_lost)) = self.last_head.as_ref().filter(|(last, _)| last == head) {
            return Ok(*is_lost);
        }
        let is_lost = match (self.read)(head) {
            // A block that was lost with its filter leaves no trace of the head.
            Ok(record) => record.is_none(),
            Err(StoreError::Corrupt { .. }) => true,
            Err(error) => return Err(error),
        };
        self.last_head = Some((head.clone(), is_lost));
        Ok(is_lost)
    }
}

#[cfg(test)]
mod tests;
