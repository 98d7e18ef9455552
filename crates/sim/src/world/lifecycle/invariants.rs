//! Checks shard state directly, because clients notice a wrong row count or a round number that is too low
//! only if it affects a whole quorum at just the right moment.

use stator_core::object::ObjectKey;
use stator_core::protocol::store::Keyspace;
use stator_core::replica::StoreKey;
use stator_core::shard::Shard;

use super::clients::lock_key;
use crate::world::World;

impl World {
    fn shard_for(&self, node: usize, key: &ObjectKey) -> Option<&Shard> {
        self.nodes[node].shards.get(usize::from(self.layout.shard_of(node, key)))
    }

    /// Checks that a row count never makes listings skip a partition that has rows (safety rule 26).
    pub(super) fn check_counts(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        let hidden = disk
            .keys(Keyspace::Objects)
            .filter_map(|store_key| {
                ObjectKey::from_store_key(StoreKey::from_bytes(store_key.clone()))
            })
            .filter(|key| {
                self.shard_for(node, key).is_some_and(|shard| shard.is_skipped_by_listings(key))
            })
            .find(|key| disk.latest(Keyspace::Objects, key.store_key().as_bytes()).is_some());
        if let Some(key) = hidden {
            self.report_violation(
                node,
                &format!("has {key}, but counts no row of that bucket in its partition"),
            );
        }
    }

    /// Checks that no majority of the owners that this node reads from would reuse a version of a dropped
    /// strong key (safety rule 27).
    pub(super) fn check_version_floors(&mut self, node: usize) {
        let view = self.nodes[node].view(&self.layout);
        let newest = view.ring.as_ref().filter(|ring| ring.version == self.layout.ring.version);
        let Some((ring, lifecycle)) = newest.zip(self.lifecycle.as_ref()) else { return };
        let violation = lifecycle.clients.versions.iter().find_map(|(&number, versions)| {
            let mut key = lock_key(number);
            view.lifecycles.resolve(&mut key);
            let highest = versions.highest_before(key.generation().0);
            let partition = ring.partition_of(key.token());
            let owners = &view.placement(ring, partition, None).read_ring.table[partition.index()];
            let floors: Vec<u64> = owners
                .iter()
                .filter_map(|&owner| self.shard_for(self.layout.index_of(owner), &key)?.version_floor(&key))
                .filter(|&floor| floor < highest)
                .collect();
            (floors.len() > owners.len() / 2).then(|| {
                format!("has a majority that would continue {key} from {floors:?}, after version {highest} was dropped")
            })
        });
        if let Some(violation) = violation {
            self.report_violation(node, &violation);
        }
    }
}
