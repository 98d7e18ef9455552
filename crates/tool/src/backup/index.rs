//! Reads a backup's objects from its packs, and checks them against the Merkle sums that the nodes reported.

use std::collections::BTreeMap;

use stator_core::merkle::TreeSum;
use stator_core::object::ObjectDigest;
use stator_core::token::PartitionCount;

use super::archive::{Archive, ReadError};
use super::format::{Backup, Leaf, PackedObject, locate};
use crate::failure::Failure;

/// The leaves that a backup references in one pack.
pub struct PackIndex<'a> {
    pub name: &'a str,
    partitions: PartitionCount,
    /// Keyed by partition and leaf.
    leaves: BTreeMap<(u32, u16), Leaf>,
}

impl<'a> PackIndex<'a> {
    /// Builds an index for each pack of a backup.
    pub fn for_backup(backup: &'a Backup) -> Result<Vec<Self>, Failure> {
        let Some((contents, partitions)) = backup.contents().zip(backup.partitions()) else {
            return Err(Failure::new("the index of the backup is damaged: use an earlier one"));
        };
        let mut packs = BTreeMap::new();
        for (partition, leaf, entry) in contents.leaves() {
            let name = &backup.packs[entry.pack as usize].name;
            let empty = Self { name, partitions, leaves: BTreeMap::new() };
            packs.entry(entry.pack).or_insert(empty).leaves.insert((partition, leaf), *entry);
        }
        Ok(packs.into_values().collect())
    }

    /// The number of objects with a value.
    pub fn object_count(&self) -> u64 {
        self.leaves.values().map(|leaf| u64::from(leaf.objects)).sum()
    }

    /// Reads this backup's objects from the pack, skipping those that belong only to earlier backups. Also
    /// returns any mismatch with the nodes' sums.
    pub async fn read(
        &self,
        target: &dyn Archive,
    ) -> Result<(Vec<PackedObject>, Option<Mismatch>), ReadError> {
        let mut objects = target.read_pack(self.name).await?.objects;
        let mut residuals: BTreeMap<(u32, u16), TreeSum> =
            self.leaves.iter().map(|(id, leaf)| (*id, leaf.sum)).collect();
        objects.retain(|stored| {
            let (partition, leaf) = locate(self.partitions, stored);
            let Some(sum) = residuals.get_mut(&(partition.get(), leaf.get())) else { return false };
            if let Ok(key) = stored.name() {
                *sum =
                    sum.minus(TreeSum::for_object(&key, ObjectDigest::from_encoded(&stored.state)));
            }
            true
        });
        residuals.retain(|_, sum| *sum != TreeSum::default());
        let mismatch = (!residuals.is_empty()).then(|| Mismatch {
            objects: residuals.keys().map(|id| u64::from(self.leaves[id].objects)).sum(),
            failure: Failure::new(format!(
                "pack {} has other objects than the nodes had",
                self.name
            )),
        });
        Ok((objects, mismatch))
    }
}

/// A checksum mismatch in an intact pack: the objects of some leaves don't match the recorded Merkle sums.
pub struct Mismatch {
    /// The number of objects that the leaves should have.
    pub objects: u64,
    pub failure: Failure,
}
