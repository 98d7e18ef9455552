//! Verifies a backup's objects against the Merkle sums that the nodes reported.

use stator_tool::backup::format::{Backup, Time};
use stator_tool::backup::{Archive, PackIndex, ReadError};
use stator_tool::failure::Failure;

use crate::target::Target;

/// The problems found while verifying backups.
#[derive(Debug, Default)]
pub struct Damage {
    /// Files that are missing or corrupt.
    pub damaged: Vec<Failure>,
    /// Files that could not be read from the store or disk. They may be intact.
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
    /// The backup is as it was taken, with any gaps that it had then.
    Intact(Box<Backup>),
    Broken(Damage),
    /// The backup was pruned during verification.
    Pruned,
}

/// Reads every object in a backup and checks it against the Merkle sums that the nodes reported.
pub async fn verify(target: &Target, time: Time) -> Result<Verdict, Failure> {
    let mut damage = Damage::default();
    match target.read_backup(time).await {
        Ok(Some(backup)) => {
            for pack in PackIndex::for_backup(&backup)? {
                match pack.read(target).await {
                    Ok((_, mismatch)) => {
                        damage.damaged.extend(mismatch.map(|mismatch| mismatch.failure));
                    }
                    Err(error) => damage.add(error),
                }
            }
            if damage.damaged.is_empty() && damage.unreadable.is_empty() {
                return Ok(Verdict::Intact(Box::new(backup)));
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
    use crate::store::memory::MemoryStore;
    use stator_core::merkle::TreeSum;
    use stator_core::object::ObjectDigest;
    use stator_core::token::PartitionCount;
    use stator_tool::backup::WriteRate;
    use stator_tool::backup::format::{Contents, Leaf, Pack, PackEntry, PackedObject, locate};

    #[tokio::test]
    async fn missing_object_is_reported_and_rest_of_pack_is_readable() {
        let target = Target::in_memory(MemoryStore::default());
        let partitions = PartitionCount::new(8).expect("valid");
        let objects = ["a", "b"].map(|key| PackedObject {
            bucket: "carts".into(),
            key: key.into(),
            state: "state".into(),
        });
        let mut contents = Contents::default();
        for stored in &objects {
            let (partition, leaf) = locate(partitions, stored);
            let digest = ObjectDigest::from_encoded(&stored.state);
            let sum = TreeSum::for_object(&stored.name().expect("valid"), digest);
            let leaves = &mut contents.partitions.entry(partition.get()).or_default().leaves;
            leaves.insert(leaf.get(), Leaf { sum, pack: 0, objects: 1, bytes: 5 });
        }
        for (count, lost) in [(2, None), (1, Some(1))] {
            let pack = Pack { objects: objects[..count].to_vec(), ..Pack::default() };
            let (name, _) = target.write_pack(pack, WriteRate::default()).await.expect("writable");
            let mut backup = Backup::new(Time::new(count as u64), partitions.get());
            backup.packs.push(PackEntry { name, bytes: 10 });
            backup.set_contents(&contents);
            assert!(target.create_backup(&backup).await.expect("writable"));
            let packs = PackIndex::for_backup(&backup).expect("valid");
            let (recovered, mismatch) = packs[0].read(&target).await.expect("intact");
            assert_eq!((recovered.len(), mismatch.map(|mismatch| mismatch.objects)), (count, lost));
            let verdict = verify(&target, backup.started_at()).await.expect("readable");
            assert_eq!(matches!(verdict, Verdict::Broken(_)), lost.is_some());
        }
    }
}
