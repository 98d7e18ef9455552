//! The trees as a clean stop has saved them, so that the next start does not have to read every object.
//!
//! ```text
//! key   = "trees/2/" partition (4 bytes)
//! value = start that wrote it (8 bytes) tombstones (8) longest vector (4) bytes of states (8),
//!         then for each leaf that is not empty: leaf (2 bytes) sum (16 bytes)
//!
//! key   = "trees/buckets/4/" partition (4 bytes)
//! value = start that wrote it (8 bytes) 0 if all buckets were counted, or else a hash of the shard's partitions (8),
//!         then for each bucket with objects: objects (8 bytes) conflicts (8) deletions (8) bytes of names and states (8)
//!         length of the name (2) name
//!
//! key   = "trees/garbage/1/" partition (4 bytes)
//! value = start that wrote it (8 bytes) drops of buckets that it knew (8) rows that wait for collection (8),
//!         then for each chore: when its first mark is due + 1, or 0 (8)
//! ```
//!
//! A tree is saved when a stop begins, and the saved copy is deleted if a write changes the tree before the
//! stop ends. So it is correct if the very next start reads it. Older copies are ignored, since a later run
//! that did not stop cleanly may have changed the objects.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::trees::Kept;
use super::{Chore, Replica};
use crate::identity::BootNumber;
use crate::merkle::{LeafIndex, TreeSum};
use crate::object::BucketName;
use crate::protocol::effect::Effects;
use crate::protocol::status::Found;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore};
use crate::protocol::stored::Stored;
use crate::time::WallTime;
use crate::token::Partition;

const PREFIX: &[u8] = b"trees/";
/// The version of the digests from which the sums are made. Trees with other digests are not found.
const KIND: &[u8] = b"2/";
/// The counts of earlier releases (`buckets/1/` to `buckets/3/`) may be incomplete. They are not read, and the objects are
/// counted again.
const BUCKETS: &[u8] = b"buckets/4/";

const GARBAGE: &[u8] = b"garbage/1/";

const CHORES: [Chore; 2] = [Chore::Expire, Chore::Collect];

/// The range of all saved trees. They can be lost without harm, because trees can be built from the
/// objects.
pub fn snapshot_rows() -> KeyRange {
    KeyRange::of_prefix(PREFIX)
}

/// Deletes the saved tree of a partition whose objects change.
pub fn delete_snapshot(batch: &mut Batch, partition: Partition) {
    batch.delete(Keyspace::Meta, row_key(partition));
}

/// A hash of a shard's partitions; never 0.
pub(super) fn ownership(owned: &BTreeSet<Partition>) -> u64 {
    owned
        .iter()
        .fold(1, |hash, partition| xxh3_64_with_seed(&partition.get().to_be_bytes(), hash))
        .max(1)
}

fn row_key(partition: Partition) -> Bytes {
    [PREFIX, KIND, &partition.get().to_be_bytes()].concat().into()
}

fn encode(boot: BootNumber, kept: &Kept) -> Bytes {
    let mut row = BytesMut::new();
    row.put_u64(boot.0);
    row.put_u64(kept.found.tombstones);
    row.put_u32(kept.found.longest_vector);
    row.put_u64(kept.bytes);
    for (leaf, sum) in kept.tree.occupied() {
        row.put_u16(leaf.get());
        row.put_u128(sum.to_bits());
    }
    row.freeze()
}

/// The tree in a row, if the start `boot` wrote the row.
fn decode(boot: BootNumber, mut row: Bytes) -> Option<Kept> {
    if row.try_get_u64().ok()? != boot.0 {
        return None;
    }
    let found = Found {
        tombstones: row.try_get_u64().ok()?,
        longest_vector: row.try_get_u32().ok()?,
        oldest_tombstone: None,
    };
    let mut kept = Kept { found, bytes: row.try_get_u64().ok()?, ..Kept::default() };
    while row.has_remaining() {
        let leaf = LeafIndex::new(row.try_get_u16().ok()?)?;
        let sum = TreeSum::from_bits(row.try_get_u128().ok()?);
        kept.tree.replace(leaf, TreeSum::default(), sum);
    }
    Some(kept)
}

fn buckets_key(partition: Partition) -> Bytes {
    [PREFIX, BUCKETS, &partition.get().to_be_bytes()].concat().into()
}

fn encode_buckets<'a>(
    boot: BootNumber,
    only_for: Option<u64>,
    buckets: impl Iterator<Item = (&'a BucketName, Stored)>,
) -> Bytes {
    let mut row = BytesMut::new();
    row.put_u64(boot.0);
    row.put_u64(only_for.unwrap_or(0));
    for (bucket, stored) in buckets {
        let Stored { objects, conflicts, deletions, bytes } = stored;
        for count in [objects, conflicts, deletions, bytes] {
            row.put_u64(count);
        }
        row.put_u16(bucket.as_bytes().len() as u16);
        row.put_slice(bucket.as_bytes());
    }
    row.freeze()
}

/// What was saved of a partition's buckets.
struct SavedBuckets {
    /// If some buckets were not counted, the [`ownership`] of the shard. Each shard leaves out other ones, so beside the
    /// counts of another shard, a bucket that was not counted would seem empty.
    only_for: Option<u64>,
    buckets: Vec<(BucketName, Stored)>,
}

/// The counts in a row, if the start `boot` wrote the row.
fn decode_buckets(boot: BootNumber, mut row: Bytes) -> Option<SavedBuckets> {
    if row.try_get_u64().ok()? != boot.0 {
        return None;
    }
    let only_for = Some(row.try_get_u64().ok()?).filter(|&ownership| ownership != 0);
    let mut buckets = Vec::new();
    while row.has_remaining() {
        let stored = Stored {
            objects: row.try_get_u64().ok()?,
            conflicts: row.try_get_u64().ok()?,
            deletions: row.try_get_u64().ok()?,
            bytes: row.try_get_u64().ok()?,
        };
        let length = usize::from(row.try_get_u16().ok()?);
        if row.len() < length {
            return None;
        }
        buckets.push((BucketName::new(row.split_to(length)).ok()?, stored));
    }
    Some(SavedBuckets { only_for, buckets })
}

fn garbage_key(partition: Partition) -> Bytes {
    [PREFIX, GARBAGE, &partition.get().to_be_bytes()].concat().into()
}

/// The number of rows that wait for collection, and when each chore is due, if the start `boot` wrote the row and knew
/// all drops.
fn decode_garbage(
    (boot, drops): (BootNumber, u64),
    mut row: Bytes,
) -> Option<(u64, [Option<WallTime>; 2])> {
    let mut number = || row.try_get_u64().ok();
    let due = |number: u64| number.checked_sub(1).map(WallTime::from_millis);
    (number()? == boot.0 && number()? == drops)
        .then_some((number()?, [due(number()?), due(number()?)]))
}

impl Replica {
    /// Saves every complete tree.
    pub fn save_trees(&mut self, boot: BootNumber, out: &mut Effects) {
        let mut batch = Batch::new();
        let only_for = self.trees.buckets.lack_some().then(|| ownership(&self.trees.owned));
        for (partition, kept) in self.trees.kept.sorted(|kept| kept.dirty.is_empty()) {
            if self.trees.unswept.contains(&partition) {
                continue;
            }
            batch.put(Keyspace::Meta, row_key(partition), encode(boot, kept));
            let due = CHORES.map(|chore| {
                self.first_due(chore, partition).map_or(0, |due| due.as_millis().saturating_add(1))
            });
            let row = [boot.0, self.lifecycles.drops(), kept.garbage]
                .into_iter()
                .chain(due)
                .flat_map(u64::to_be_bytes);
            batch.put(Keyspace::Meta, garbage_key(partition), row.collect());
            let counted = &self.trees.buckets;
            if let Some(buckets) = counted.named(&kept.buckets) {
                // It counts only beside a tree of the same start, so a write need not delete it.
                let row = encode_buckets(boot, only_for, buckets);
                batch.put(Keyspace::Meta, buckets_key(partition), row);
            }
            self.trees.saved.insert(partition);
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
    }

    /// Deletes the saved tree of a partition in the same batch that changes the partition's objects.
    pub(super) fn unsave_tree(&mut self, partition: Partition, batch: &mut Batch) {
        if !self.trees.saved.is_empty() && self.trees.saved.remove(&partition) {
            delete_snapshot(batch, partition);
        }
    }

    /// Reads the trees that the previous run has saved. Those that can't be read are built anew.
    pub fn load_trees(&mut self, boot: BootNumber, store: &dyn ReadStore) {
        let Some(before) = boot.0.checked_sub(1).map(BootNumber) else { return };
        let (mut lacks_some, ownership) = (false, ownership(&self.trees.owned));
        for partition in self.trees.owned.clone() {
            let row = store.get(Keyspace::Meta, &row_key(partition)).ok().flatten();
            if let Some(mut kept) = row.and_then(|row| decode(before, row)) {
                let (row, drops) = (
                    store.get(Keyspace::Meta, &garbage_key(partition)).ok().flatten(),
                    self.lifecycles.drops(),
                );
                let (garbage, due) = match row.and_then(|row| decode_garbage((before, drops), row))
                {
                    Some(saved) => saved,
                    // Earlier releases saved no marks, so everything is visited once.
                    None if drops == 0 => (kept.found.tombstones, [Some(WallTime::default()); 2]),
                    None => continue,
                };
                let row = store.get(Keyspace::Meta, &buckets_key(partition)).ok().flatten();
                if let Some(saved) = row.and_then(|row| decode_buckets(before, row))
                    && saved.only_for.is_none_or(|saved| saved == ownership)
                {
                    kept.buckets = self.trees.buckets.restore(&saved.buckets);
                    lacks_some |= saved.only_for.is_some();
                }
                kept.garbage = garbage;
                self.trees.kept.insert(partition, kept);
                for (chore, due) in CHORES.into_iter().zip(due) {
                    if let Some(due) = due {
                        self.mark_partition(chore, partition, due);
                    }
                }
            }
        }
        if lacks_some {
            self.trees.buckets.leave_some_out();
        }
    }
}
