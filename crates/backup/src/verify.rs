//! Checks that a backup has the objects that the nodes had.

use std::collections::BTreeMap;

use stator_core::merkle::TreeSum;
use stator_core::object::ObjectDigest;
use stator_core::token::PartitionCount;
use stator_tool::failure::Failure;

use crate::format::{Backup, Leaf, Stored, Time, place_of};
use crate::target::{ReadError, Target};

/// What a backup needs of one pack.
pub(crate) struct PackIndex<'a> {
    pub(crate) name: &'a str,
    partitions: PartitionCount,
    /// By partition and leaf.
    leaves: BTreeMap<(u32, u16), Leaf>,
}

impl<'a> PackIndex<'a> {
    /// One for each pack of a backup.
    pub(crate) fn all(backup: &'a Backup) -> Result<Vec<Self>, Failure> {
        let Some((contents, partitions)) = backup.contents().zip(backup.partitions()) else {
            return Err(Failure::new("the index of the backup is damaged: use an earlier one"));
        };
        let mut packs = BTreeMap::new();
        for (partition, leaf, kept) in contents.leaves() {
            let name = &backup.packs[kept.pack as usize].name;
            let empty = Self { name, partitions, leaves: BTreeMap::new() };
            packs.entry(kept.pack).or_insert(empty).leaves.insert((partition, leaf), *kept);
        }
        Ok(packs.into_values().collect())
    }

    /// The number of objects with a value.
    pub(crate) fn objects(&self) -> u64 {
        self.leaves.values().map(|leaf| u64::from(leaf.objects)).sum()
    }

    /// The backup's objects in the pack; the others belong to earlier backups. Also returns how they differ from those
    /// that the nodes had.
    pub(crate) async fn read(
        &self,
        target: &Target,
    ) -> Result<(Vec<Stored>, Option<Mismatch>), ReadError> {
        let mut objects = target.read_pack(self.name).await?.objects;
        let mut left: BTreeMap<(u32, u16), TreeSum> =
            self.leaves.iter().map(|(place, leaf)| (*place, leaf.sum)).collect();
        objects.retain(|stored| {
            let (partition, leaf) = place_of(self.partitions, stored);
            let Some(sum) = left.get_mut(&(partition.get(), leaf.get())) else { return false };
            if let Ok(key) = stored.name() {
                *sum =
                    sum.minus(TreeSum::for_object(&key, ObjectDigest::from_encoded(&stored.state)));
            }
            true
        });
        left.retain(|_, sum| *sum != TreeSum::default());
        let mismatch = (!left.is_empty()).then(|| Mismatch {
            objects: left.keys().map(|place| u64::from(self.leaves[place].objects)).sum(),
            failure: Failure::new(format!(
                "pack {} has other objects than the nodes had",
                self.name
            )),
        });
        Ok((objects, mismatch))
    }
}

/// Leaves whose objects in an intact pack don't add up to their sums.
pub(crate) struct Mismatch {
    /// The number of objects that the leaves should have.
    pub(crate) objects: u64,
    pub(crate) failure: Failure,
}

/// What is wrong with backups.
#[derive(Debug, Default)]
pub struct Damage {
    /// Files that are missing or have changed.
    pub damaged: Vec<Failure>,
    /// Files that the store or the disk doesn't deliver. They may be intact.
    pub unreadable: Vec<Failure>,
}

impl Damage {
    fn add(&mut self, error: ReadError) {
        match error {
            ReadError::Damaged(failure) => self.damaged.push(failure),
            ReadError::Unreadable(failure) => self.unreadable.push(failure),
        }
    }
}

/// The result of reading a whole backup.
pub enum Verdict {
    /// With the gaps that the backup has recorded.
    Intact(Vec<String>),
    Broken(Damage),
    /// A prune has deleted it meanwhile.
    Pruned,
}

/// Reads all objects of a backup, and compares them with the sums that the nodes had.
pub async fn verify(target: &Target, time: Time) -> Result<Verdict, Failure> {
    let mut damage = Damage::default();
    match target.read_backup(time).await {
        Ok(Some(backup)) => {
            for pack in PackIndex::all(&backup)? {
                match pack.read(target).await {
                    Ok((_, mismatch)) => damage.damaged.extend(mismatch.map(|found| found.failure)),
                    Err(error) => damage.add(error),
                }
            }
            if damage.damaged.is_empty() && damage.unreadable.is_empty() {
                return Ok(Verdict::Intact(backup.gaps));
            }
        }
        Ok(None) => return Ok(Verdict::Pruned),
        Err(error) => damage.add(error),
    }
    let is_listed = target.backups().await?.contains(&time);
    Ok(if is_listed { Verdict::Broken(damage) } else { Verdict::Pruned })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Contents, Pack, PackEntry};
    use crate::paced::Pace;
    use crate::store::memory::Memory;

    #[tokio::test]
    async fn an_intact_pack_that_lacks_an_object_is_reported_and_gives_the_others() {
        let target = Target::in_memory(Memory::default());
        let partitions = PartitionCount::new(8).expect("valid");
        let objects = ["a", "b"].map(|key| Stored {
            bucket: "carts".into(),
            key: key.into(),
            state: "state".into(),
        });
        let mut contents = Contents::default();
        for stored in &objects {
            let (partition, leaf) = place_of(partitions, stored);
            let digest = ObjectDigest::from_encoded(&stored.state);
            let sum = TreeSum::for_object(&stored.name().expect("valid"), digest);
            let leaves = &mut contents.partitions.entry(partition.get()).or_default().leaves;
            leaves.insert(leaf.get(), Leaf { sum, pack: 0, objects: 1, bytes: 5 });
        }
        for (count, lost) in [(2, None), (1, Some(1))] {
            let pack = Pack { objects: objects[..count].to_vec(), ..Pack::default() };
            let (name, _) = target.write_pack(pack, Pace::default()).await.expect("writable");
            let mut backup = Backup::new(Time::new(count as u64), partitions.get());
            backup.packs.push(PackEntry { name, bytes: 10 });
            backup.set_contents(&contents);
            assert!(target.create_backup(&backup).await.expect("writable"));
            let packs = PackIndex::all(&backup).expect("valid");
            let (found, mismatch) = packs[0].read(&target).await.expect("intact");
            assert_eq!((found.len(), mismatch.map(|found| found.objects)), (count, lost));
            let verdict = verify(&target, backup.began()).await.expect("readable");
            assert_eq!(matches!(verdict, Verdict::Broken(_)), lost.is_some());
        }
    }
}
