//! Checks that a backup has the objects that the nodes had.

use std::collections::BTreeMap;

use stator_core::merkle::{LeafIndex, TreeSum};
use stator_core::object::ObjectDigest;
use stator_core::token::Partition;

use crate::format::{Backup, place_of};
use crate::target::Target;

/// Reads all objects of a backup, and says what is wrong with it.
pub async fn damage(target: &Target, backup: &Backup) -> Vec<String> {
    let (Some(contents), Some(partitions)) = (backup.contents(), backup.partitions()) else {
        return vec!["its index is damaged".to_owned()];
    };
    let mut damage = Vec::new();
    let mut expected: BTreeMap<u32, BTreeMap<(Partition, LeafIndex), TreeSum>> = BTreeMap::new();
    for (partition, leaf, kept) in contents.leaves() {
        let Some(leaf) = LeafIndex::new(leaf) else { continue };
        let place = (Partition::new(partition), leaf);
        expected.entry(kept.pack).or_default().insert(place, kept.sum);
    }
    for (pack, mut leaves) in expected {
        let name = &backup.packs[pack as usize].name;
        let pack = match target.read_pack(name).await {
            Ok(pack) => pack,
            Err(failure) => {
                damage.push(failure.to_string());
                continue;
            }
        };
        for stored in pack.objects {
            let Some(left) = leaves.get_mut(&place_of(partitions, &stored)) else { continue };
            let Ok(key) = stored.name() else { continue };
            let digest = ObjectDigest::of_encoded(&stored.state);
            *left = left.minus(TreeSum::of(&key, digest));
        }
        if leaves.values().any(|left| *left != TreeSum::default()) {
            damage.push(format!("pack {name} has other objects than the nodes had"));
        }
    }
    damage
}
