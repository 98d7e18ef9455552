//! Deletes the copy of a partition that was handed over (rule 17). By then, nothing reads the partition
//! here or merges into it.

use super::{Replica, StoreKey, delete_snapshot, quarantine_row};
use crate::protocol::store::{Batch, Keyspace, ReadStore, StoreError};
use crate::token::Partition;

/// One step of deleting a partition's objects.
#[derive(Debug)]
pub struct PurgeStep {
    /// The deletions.
    pub batch: Batch,
    /// The last deleted key, if there may be more after it.
    pub resume_after: Option<StoreKey>,
}

impl Replica {
    /// Whether all writes to a partition are on disk, so that a store scan sees all of its objects.
    pub fn is_synced(&self, partition: Partition) -> bool {
        self.trees.partitions.is_none_or(|partitions| {
            let range = StoreKey::range_after(partitions, partition, None);
            self.buffer.range(&range).next().is_none()
        })
    }

    /// Deletes up to `limit` objects of a partition, starting after `after`, and retires its actor id. The
    /// final step also deletes the partition's metadata. All writes to the partition must be on disk
    /// ([`Self::is_synced`]), or one could add an object behind the cursor.
    pub fn purge(
        &mut self,
        partition: Partition,
        after: Option<&StoreKey>,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<PurgeStep, StoreError> {
        let mut batch = Batch::new();
        let Some(partitions) = self.trees.partitions else {
            return Ok(PurgeStep { batch, resume_after: None });
        };
        self.actors.retire(&partition);
        let range = StoreKey::range_after(partitions, partition, after.map(StoreKey::as_bytes));
        let (rows, has_more) = store.scan_keys(Keyspace::Objects, &range, limit)?;
        let mut last = None;
        for row in rows {
            batch.delete(Keyspace::Objects, row.key.clone());
            batch.freed_bytes += row.bytes;
            let store_key = StoreKey::from_bytes(row.key);
            self.cache.remove(&store_key);
            last = Some(store_key);
        }
        if let Some(last) = last.filter(|_| has_more) {
            return Ok(PurgeStep { batch, resume_after: Some(last) });
        }
        for store_key in self.quarantine.remove_partition(partition) {
            batch.delete(Keyspace::Meta, quarantine_row(&store_key));
        }
        delete_snapshot(&mut batch, partition);
        Ok(PurgeStep { batch, resume_after: None })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Disk, WAITER, mint, object, replica, write};
    use super::*;
    use crate::object::context::Context;
    use crate::protocol::effect::Effects;
    use crate::time::WallTime;

    const PARTITION: Partition = Partition::new(0);

    #[test]
    fn purge_deletes_in_steps_and_retires_actor_id() {
        let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
        let keys: Vec<_> = (0_u8..5).map(|number| object("carts", &[number])).collect();
        for key in &keys {
            mint(&mut replica, &mut disk, key, "x");
        }
        let before = replica.actor(PARTITION).expect("it has minted");
        let (mut after, mut steps) = (None, 0);
        loop {
            let step = replica.purge(PARTITION, after.as_ref(), 2, &disk).expect("readable");
            let ticket = replica.commits.write(step.batch, &mut out);
            assert_eq!(disk.apply(&mut out), Some(ticket));
            steps += 1;
            let Some(resume_after) = step.resume_after else { break };
            after = Some(resume_after);
        }
        assert_eq!(steps, 3);
        assert!(keys.iter().all(|key| !disk.contains(StoreKey::for_object(key).as_bytes())));
        assert_eq!(replica.actor(PARTITION), None);
        mint(&mut replica, &mut disk, &keys[0], "y");
        assert_ne!(replica.actor(PARTITION), Some(before), "rule 1");
    }

    #[test]
    fn is_synced_waits_for_buffered_writes() {
        let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
        let key = object("carts", b"alice");
        assert!(replica.is_synced(PARTITION));
        let put = write(&key, "x", Context::default(), 100);
        replica.mint(WallTime::default(), put, WAITER, &disk, &mut out).expect("minted");
        assert!(!replica.is_synced(PARTITION), "the write could land behind the purge cursor");
        let ticket = disk.apply(&mut out).expect("it was written");
        replica.on_synced(ticket);
        assert!(replica.is_synced(PARTITION));
    }
}
