//! Tree snapshots, saved on clean shutdown so that the next start doesn't have to read every object.
//!
//! ```text
//! key   = "trees/2/" partition (4 bytes)
//! value = boot number (8 bytes) tombstones (8) longest vector (4) bytes of states (8),
//!         then for each leaf that is not empty: leaf (2 bytes) sum (16 bytes)
//!
//! key   = "trees/buckets/4/" partition (4 bytes)
//! value = boot number (8 bytes) 0 if all buckets were counted, or else a hash of the shard's partitions (8),
//!         then for each bucket with objects: objects (8 bytes) conflicts (8) deletions (8) bytes of names and states (8)
//!         length of the name (2) name
//!
//! key   = "trees/garbage/1/" partition (4 bytes)
//! value = boot number (8 bytes) known bucket drops (8) rows awaiting collection (8),
//!         then for expiry and collection: when its first mark is due + 1, or 0 (8)
//! ```
//!
//! A tree is saved when shutdown begins, and the snapshot is deleted if a write changes the tree before
//! shutdown completes. It is therefore valid for the very next boot. Older snapshots are ignored, since a
//! later run may have changed the objects and then crashed.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{PartitionTree, Trees};
use crate::identity::BootNumber;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::BucketName;
use crate::protocol::status::ScrubStats;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore};
use crate::protocol::stored::StorageUsage;
use crate::replica::expiry::DueTimes;
use crate::time::WallTime;
use crate::token::Partition;

const PREFIX: &[u8] = b"trees/";
/// The version of the digest algorithm used for the sums. Snapshots with another version are ignored.
const DIGEST_VERSION: &[u8] = b"2/";
/// Key prefix for bucket counts. Counts saved by earlier releases (`buckets/1/` to `buckets/3/`) may be
/// incomplete, so they are ignored and the objects are recounted.
const BUCKETS_PREFIX: &[u8] = b"buckets/4/";

const GARBAGE_PREFIX: &[u8] = b"garbage/1/";

/// The key range of all tree snapshots. They are safe to lose, because trees can be rebuilt from the objects.
pub fn snapshot_rows() -> KeyRange {
    KeyRange::for_prefix(PREFIX)
}

/// Deletes a partition's tree snapshot, which becomes invalid when its objects change.
pub fn delete_snapshot(batch: &mut Batch, partition: Partition) {
    batch.delete(Keyspace::Meta, row_key(partition));
}

/// A hash of a shard's partitions; never 0.
pub(in crate::replica) fn ownership_hash(owned: &BTreeSet<Partition>) -> u64 {
    owned
        .iter()
        .fold(1, |hash, partition| xxh3_64_with_seed(&partition.get().to_be_bytes(), hash))
        .max(1)
}

fn row_key(partition: Partition) -> Bytes {
    [PREFIX, DIGEST_VERSION, &partition.get().to_be_bytes()].concat().into()
}

fn encode(boot: BootNumber, tree: &PartitionTree) -> Bytes {
    let mut row = BytesMut::new();
    row.put_u64(boot.0);
    row.put_u64(tree.garbage);
    row.put_u32(tree.stats.longest_vector);
    row.put_u64(tree.bytes);
    for (leaf, sum) in tree.merkle.occupied() {
        row.put_u16(leaf.get());
        row.put_u128(sum.to_bits());
    }
    row.freeze()
}

/// Decodes a tree snapshot, provided that it was written during `boot`.
fn decode(boot: BootNumber, mut row: Bytes) -> Option<PartitionTree> {
    if row.try_get_u64().ok()? != boot.0 {
        return None;
    }
    let stats = ScrubStats {
        tombstones: row.try_get_u64().ok()?,
        longest_vector: row.try_get_u32().ok()?,
        oldest_tombstone: None,
    };
    let mut tree =
        PartitionTree { stats, bytes: row.try_get_u64().ok()?, ..PartitionTree::default() };
    while row.has_remaining() {
        let leaf = LeafIndex::new(row.try_get_u16().ok()?)?;
        let sum = TreeSum::from_bits(row.try_get_u128().ok()?);
        tree.merkle.replace(leaf, TreeSum::default(), sum);
    }
    Some(tree)
}

fn buckets_key(partition: Partition) -> Bytes {
    [PREFIX, BUCKETS_PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn encode_buckets<'a>(
    boot: BootNumber,
    required_ownership: Option<u64>,
    buckets: impl Iterator<Item = (&'a BucketName, StorageUsage)>,
) -> Bytes {
    let mut row = BytesMut::new();
    row.put_u64(boot.0);
    row.put_u64(required_ownership.unwrap_or(0));
    for (bucket, usage) in buckets {
        let StorageUsage { objects, conflicts, deletions, bytes } = usage;
        for count in [objects, conflicts, deletions, bytes] {
            row.put_u64(count);
        }
        row.put_u16(bucket.as_bytes().len() as u16);
        row.put_slice(bucket.as_bytes());
    }
    row.freeze()
}

/// The saved bucket counts of a partition.
struct SavedBuckets {
    /// If some buckets were not counted, the [`ownership_hash`] of the shard that saved the counts. Each
    /// shard omits different buckets, so if counts from different shards were mixed, an uncounted bucket
    /// would look empty.
    required_ownership: Option<u64>,
    buckets: Vec<(BucketName, StorageUsage)>,
}

/// Decodes bucket counts, provided that they were written during `boot`.
fn decode_buckets(boot: BootNumber, mut row: Bytes) -> Option<SavedBuckets> {
    if row.try_get_u64().ok()? != boot.0 {
        return None;
    }
    let required_ownership = Some(row.try_get_u64().ok()?).filter(|&ownership| ownership != 0);
    let mut buckets = Vec::new();
    while row.has_remaining() {
        let usage = StorageUsage {
            objects: row.try_get_u64().ok()?,
            conflicts: row.try_get_u64().ok()?,
            deletions: row.try_get_u64().ok()?,
            bytes: row.try_get_u64().ok()?,
        };
        let length = usize::from(row.try_get_u16().ok()?);
        if row.len() < length {
            return None;
        }
        buckets.push((BucketName::new(row.split_to(length)).ok()?, usage));
    }
    Some(SavedBuckets { required_ownership, buckets })
}

fn garbage_key(partition: Partition) -> Bytes {
    [PREFIX, GARBAGE_PREFIX, &partition.get().to_be_bytes()].concat().into()
}

/// Decodes the number of rows awaiting collection and the due times for expiry and collection. Returns `None`
/// unless the row was written during `boot` and reflects all bucket drops.
fn decode_garbage(
    boot: BootNumber,
    drops: u64,
    mut row: Bytes,
) -> Option<(u64, [Option<WallTime>; 2])> {
    let mut number = || row.try_get_u64().ok();
    let due = |number: u64| number.checked_sub(1).map(WallTime::from_millis);
    (number()? == boot.0 && number()? == drops)
        .then_some((number()?, [due(number()?), due(number()?)]))
}

impl Trees {
    /// Returns a batch that saves every complete tree. `drops` is the number of known bucket drops.
    pub(in crate::replica) fn save(
        &mut self,
        boot: BootNumber,
        drops: u64,
        first_due: impl Fn(Partition) -> DueTimes,
    ) -> Batch {
        let mut batch = Batch::new();
        let required_ownership = self.buckets.has_overflowed().then(|| ownership_hash(&self.owned));
        for (partition, tree) in self.by_partition.sorted(|tree| tree.dirty.is_empty()) {
            if self.unswept.contains(&partition) {
                continue;
            }
            batch.put(Keyspace::Meta, row_key(partition), encode(boot, tree));
            let DueTimes { expire, collect } = first_due(partition);
            let due =
                [expire, collect].map(|due| due.map_or(0, |due| due.as_millis().saturating_add(1)));
            let row =
                [boot.0, drops, tree.garbage].into_iter().chain(due).flat_map(u64::to_be_bytes);
            batch.put(Keyspace::Meta, garbage_key(partition), row.collect());
            let tracked = &self.buckets;
            if let Some(buckets) = tracked.by_name(&tree.buckets) {
                // The counts are only valid with a tree from the same boot, so writes need not delete them.
                let row = encode_buckets(boot, required_ownership, buckets);
                batch.put(Keyspace::Meta, buckets_key(partition), row);
            }
            self.saved.insert(partition);
        }
        batch
    }

    /// Deletes the saved tree of a partition in the same batch that changes the partition's objects.
    pub(in crate::replica) fn invalidate_snapshot(
        &mut self,
        partition: Partition,
        batch: &mut Batch,
    ) {
        if !self.saved.is_empty() && self.saved.remove(&partition) {
            delete_snapshot(batch, partition);
        }
    }

    /// Loads the trees saved by the previous run. Unreadable ones are rebuilt.
    /// Calls `on_loaded` with the times at which each loaded partition's garbage is due.
    pub(in crate::replica) fn load(
        &mut self,
        boot: BootNumber,
        drops: u64,
        store: &dyn ReadStore,
        mut on_loaded: impl FnMut(Partition, DueTimes),
    ) {
        let Some(previous_boot) = boot.0.checked_sub(1).map(BootNumber) else { return };
        let (mut has_overflowed, ownership) = (false, ownership_hash(&self.owned));
        for partition in self.owned.clone() {
            let row = store.get(Keyspace::Meta, &row_key(partition)).ok().flatten();
            if let Some(mut tree) = row.and_then(|row| decode(previous_boot, row)) {
                let row = store.get(Keyspace::Meta, &garbage_key(partition)).ok().flatten();
                let (garbage, [expire, collect]) = match row
                    .and_then(|row| decode_garbage(previous_boot, drops, row))
                {
                    Some(saved) => saved,
                    // Earlier releases saved no marks, so everything is visited once.
                    None if drops == 0 => (tree.stats.tombstones, [Some(WallTime::default()); 2]),
                    None => continue,
                };
                let row = store.get(Keyspace::Meta, &buckets_key(partition)).ok().flatten();
                if let Some(saved) = row.and_then(|row| decode_buckets(previous_boot, row))
                    && saved.required_ownership.is_none_or(|saved| saved == ownership)
                {
                    tree.buckets = self.buckets.restore(&saved.buckets);
                    has_overflowed |= saved.required_ownership.is_some();
                }
                tree.garbage = garbage;
                self.by_partition.insert(partition, tree);
                on_loaded(partition, DueTimes { expire, collect });
            }
        }
        if has_overflowed {
            self.buckets.mark_overflowed();
        }
    }
}
