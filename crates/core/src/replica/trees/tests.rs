use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::super::tests::{Disk, ONE_PARTITION, WAITER, object, write};
use super::super::{Replica, ScrubProgress, Write};
use super::*;
use crate::identity::{ActorId, BootNumber};
use crate::lifecycle::Lifecycles;
use crate::object::ConflictRule;
use crate::object::context::Context;
use crate::object::{Content, Generation};
use crate::protocol::effect::{Effect, Effects};
use crate::random::Random;
use crate::time::{Instant, Now, WallTime};
use crate::version::{Dot, VersionVector};

const PARTITION: Partition = Partition::new(0);
const HOUR: Duration = Duration::from_hours(1);

/// A replica with its disk and pending batches.
struct Fixture {
    partitions: PartitionCount,
    replica: Replica,
    disk: Disk,
    out: Effects,
    boot: u8,
    now: Instant,
}

#[derive(Clone, Debug)]
enum Op {
    Put(u8),
    Delete(u8),
    Merge(u8),
    Sync,
    Scrub,
    Restart,
    Stop,
    /// A clean shutdown during which a merge arrives after the trees were saved.
    StopWithMerge(u8),
    Damage(u8),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (0_u8..40).prop_map(Op::Put),
        2 => (0_u8..40).prop_map(Op::Delete),
        3 => (0_u8..40).prop_map(Op::Merge),
        3 => Just(Op::Sync),
        4 => Just(Op::Scrub),
        1 => Just(Op::Restart),
        1 => Just(Op::Stop),
        1 => (0_u8..40).prop_map(Op::StopWithMerge),
        1 => (0_u8..40).prop_map(Op::Damage),
    ]
}

fn new_replica(boot: u8, partitions: PartitionCount) -> Replica {
    let mut replica = Replica::new(Random::from_seed([boot; 32]), 0);
    replica.set_owned(partitions, partitions.all().collect());
    replica
}

fn key(number: u8) -> ObjectKey {
    object("carts", &[number])
}

impl Fixture {
    /// Creates a fixture with a single partition.
    fn new() -> Self {
        Self::with_partitions(ONE_PARTITION)
    }

    fn with_partitions(partitions: PartitionCount) -> Self {
        let (replica, disk, out) = (new_replica(1, partitions), Disk::default(), Effects::new());
        Self { partitions, replica, disk, out, boot: 1, now: Instant::default() }
    }

    fn put(&mut self, number: u8) {
        let key = key(number);
        let write = write(&key, "x", Context::default(), 100);
        let wall = WallTime::default();
        self.replica.mint(wall, write, WAITER, &self.disk, &mut self.out).expect("minted");
    }

    /// Deletes all local versions of an object.
    fn delete(&mut self, number: u8) {
        let key = key(number);
        let seen = self.replica.read(&key, &self.disk, &mut self.out).ok().flatten();
        let vector = seen.map(|seen| seen.decode().expect("a state").vector().clone());
        let context = Context { vector: vector.unwrap_or_default(), ..Context::default() };
        let delete = Write { value: Content::Tombstone.into(), ..write(&key, "", context, 100) };
        let wall = WallTime::default();
        self.replica.mint(wall, delete, WAITER, &self.disk, &mut self.out).expect("minted");
    }

    /// Merges a state written by another replica.
    fn merge(&mut self, number: u8) {
        let mut other = new_replica(200, self.partitions);
        let (key, mut out) = (key(number), Effects::new());
        let write = write(&key, "y", Context::default(), 100);
        let disk = Disk::default();
        let minted = other.mint(WallTime::default(), write, WAITER, &disk, &mut out);
        let state = minted.expect("minted").encoded;
        self.replica.merge(&key, &state, WAITER, &self.disk, &mut self.out).expect("merged");
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.replica.on_synced(ticket);
        }
    }

    fn scrub(&mut self) -> Option<ScrubProgress> {
        self.replica.recompute_dirty_leaves(&self.disk);
        self.now = self.now.after(Duration::from_millis(1));
        let max_bytes = u64::MAX;
        let now = Now { instant: self.now, wall: WallTime::default() };
        self.replica.scrub(now, HOUR, max_bytes, &self.disk, &mut self.out)
    }

    /// Simulates a crash that loses all unsynced writes, then restarts.
    fn restart(&mut self) {
        self.out = Effects::new();
        self.boot += 1;
        self.replica = new_replica(self.boot, self.partitions);
        self.replica.quarantine.load(&self.disk).expect("readable");
        self.replica.load_trees(BootNumber(u64::from(self.boot)), &self.disk);
    }

    fn stop(&mut self) {
        self.save();
        self.sync();
        self.restart();
    }

    fn save(&mut self) {
        self.replica.save_trees(BootNumber(u64::from(self.boot)), &mut self.out);
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Put(number) => self.put(*number),
            Op::Delete(number) => self.delete(*number),
            Op::Merge(number) => self.merge(*number),
            Op::Sync => self.sync(),
            Op::Scrub => drop(self.scrub()),
            Op::Restart => self.restart(),
            Op::Stop => self.stop(),
            Op::StopWithMerge(number) => {
                self.save();
                self.merge(*number);
                self.sync();
                self.restart();
            }
            Op::Damage(number) => {
                let store_key = StoreKey::for_object(&key(*number)).as_bytes().clone();
                if self.disk.contains(&store_key) {
                    self.disk.damaged.push(store_key);
                }
            }
        }
    }

    /// The correct usage, computed from the objects.
    fn expected_usage(&self) -> StorageUsage {
        let (first, last) = self.partitions.range_of(PARTITION);
        let rows =
            self.replica.rows(&self.disk).scan_rows(&StoreKey::range(first, last), usize::MAX);
        let objects = rows.expect("readable").rows.into_iter().filter_map(|row| row.object.ok());
        objects.fold(StorageUsage::default(), |total, (key, encoded)| {
            let values = encoded.decode().expect("a state").count_distinct_values();
            let bytes = key.key().as_bytes().len() + encoded.as_bytes().len();
            total.plus(StorageUsage::object(values, bytes as u64))
        })
    }

    /// The correct tree, computed from the objects.
    fn expected_tree(&self, partition: Partition) -> Tree {
        let (first, last) = self.partitions.range_of(partition);
        let mut tree = Tree::empty();
        let range = StoreKey::range(first, last);
        for row in
            self.replica.rows(&self.disk).scan_rows(&range, usize::MAX).expect("readable").rows
        {
            if let Ok((key, state)) = row.object {
                let leaf = LeafIndex::for_token(self.partitions, key.token());
                tree.replace(leaf, TreeSum::default(), TreeSum::for_object(&key, state.digest()));
            }
        }
        tree
    }
}

proptest! {
    /// The trap "Merkle trees drift from the data": after any sequence of writes, merges, syncs, crashes, damage, stops
    /// and scrubs, a tree that exists matches its objects.
    #[test]
    fn tree_always_matches_objects(ops in prop::collection::vec(op(), 1..80)) {
        let mut fixture = Fixture::new();
        let mut unseen_damage = false;
        for op in &ops {
            fixture.apply(op);
            // Damage goes undetected until the next scrub.
            unseen_damage |= matches!(op, Op::Damage(_));
            if let Some(tree) = fixture.replica.trees.merkle(PARTITION).filter(|_| !unseen_damage) {
                prop_assert_eq!(tree.root(), fixture.expected_tree(PARTITION).root());
                let usage = fixture.replica.trees.bucket_usage(PARTITION, key(0).bucket());
                prop_assert_eq!(usage, Some(fixture.expected_usage()));
            }
        }
        fixture.now = fixture.now.after(HOUR);
        while fixture.scrub() == Some(ScrubProgress::InProgress) {}
        fixture.scrub();
        let tree = fixture.replica.trees.merkle(PARTITION).map(Tree::root);
        prop_assert_eq!(tree, Some(fixture.expected_tree(PARTITION).root()));
        prop_assert_eq!(fixture.replica.trees.bucket_usage(PARTITION, key(0).bucket()), Some(fixture.expected_usage()));
    }
}

#[test]
fn incremental_scrub_tracks_concurrent_writes() {
    let mut fixture = Fixture::new();
    for number in 0..2000_u32 {
        let key = object("carts", &number.to_be_bytes());
        let write = write(&key, "x", Context::default(), 100);
        let wall = WallTime::default();
        fixture.replica.mint(wall, write, WAITER, &fixture.disk, &mut fixture.out).expect("minted");
    }
    fixture.sync();
    assert!(fixture.replica.trees.merkle(PARTITION).is_none());
    let mut steps = 0;
    while fixture.scrub() == Some(ScrubProgress::InProgress) {
        steps += 1;
        assert!(
            fixture.replica.trees.merkle(PARTITION).is_none(),
            "a partial tree must not be exposed"
        );
        fixture.put(steps);
        fixture.merge(steps.wrapping_mul(7));
    }
    assert!(steps >= 7, "{steps} steps");
    assert_eq!(fixture.replica.trees.merkle(PARTITION), Some(&fixture.expected_tree(PARTITION)));
}

#[test]
fn snapshot_is_loaded_only_after_clean_stop() {
    let mut fixture = Fixture::new();
    fixture.put(1);
    fixture.sync();
    while fixture.scrub() == Some(ScrubProgress::InProgress) {}
    fixture.stop();
    assert_eq!(
        fixture.replica.trees.merkle(PARTITION),
        Some(&fixture.expected_tree(PARTITION)),
        "no scrub was needed"
    );
    fixture.put(2);
    fixture.sync();
    fixture.restart();
    assert_eq!(
        fixture.replica.trees.merkle(PARTITION),
        None,
        "the snapshot is from an earlier boot"
    );
}

/// A write during shutdown, after the trees were saved, invalidates only its own partition's snapshot.
#[test]
fn snapshots_are_invalidated_per_partition() {
    let partitions = PartitionCount::new(2).expect("a power of two");
    let mut fixture = Fixture::with_partitions(partitions);
    (0..10).for_each(|number| fixture.put(number));
    fixture.sync();
    while fixture.scrub().is_some() {}
    fixture.stop();
    for partition in partitions.all() {
        assert_eq!(
            fixture.replica.trees.merkle(partition),
            Some(&fixture.expected_tree(partition))
        );
    }
    fixture.apply(&Op::StopWithMerge(3));
    let changed = partitions.partition_of(key(3).token());
    for partition in partitions.all() {
        let expected = fixture.expected_tree(partition);
        assert_eq!(
            fixture.replica.trees.merkle(partition),
            (partition != changed).then_some(&expected)
        );
    }
}

#[test]
fn scrub_repairs_and_reports_tree_drift() {
    let mut fixture = Fixture::new();
    fixture.put(1);
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    assert_eq!(fixture.scrub(), None, "the partition was just scrubbed");
    let tree = fixture.replica.trees.by_partition.get_mut(&PARTITION).expect("a tree");
    let leaf = LeafIndex::new(5).expect("a leaf");
    tree.merkle.replace(leaf, TreeSum::default(), TreeSum::from_bits(1));
    fixture.now = fixture.now.after(HOUR);
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Drifted(PARTITION)));
    assert_eq!(fixture.replica.trees.merkle(PARTITION), Some(&fixture.expected_tree(PARTITION)));
}

/// Damage in a starved partition would never be found.
#[test]
fn slow_scrub_starves_no_partition() {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let mut fixture = Fixture::with_partitions(partitions);
    let mut order = Vec::new();
    for _ in 0..12 {
        fixture.now = fixture.now.after(Duration::from_secs(1));
        let interval = Duration::from_secs(2);
        let now = Now { instant: fixture.now, wall: WallTime::default() };
        let progress =
            fixture.replica.scrub(now, interval, u64::MAX, &fixture.disk, &mut fixture.out);
        let Some(ScrubProgress::Finished(partition)) = progress else { continue };
        order.push(partition.get());
    }
    assert_eq!(order, [0, 1, 2, 3, 0, 1, 2, 3, 0, 1, 2, 3]);
}

/// The scrub finds damage that no reader has noticed, and reports it once.
#[test]
fn scrub_detects_damage_and_excludes_it_from_tree() {
    let mut fixture = Fixture::new();
    (0..10).for_each(|number| fixture.put(number));
    fixture.sync();
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    let intact_root = fixture.replica.trees.merkle(PARTITION).expect("a tree").root();
    fixture.apply(&Op::Damage(3));
    for _ in 0..2 {
        fixture.now = fixture.now.after(HOUR);
        assert_eq!(
            fixture.scrub(),
            Some(ScrubProgress::Finished(PARTITION)),
            "damage is not drift"
        );
        fixture.scrub();
    }
    fixture.sync();
    fixture.now = fixture.now.after(HOUR);
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    assert!(fixture.out.drain().next().is_none(), "known damage causes no further effects");
    assert_eq!(fixture.replica.quarantine.damage_counts(), (1, 0));
    assert_eq!(fixture.replica.quarantine.count(PARTITION), 1);
    assert_ne!(fixture.replica.trees.merkle(PARTITION).expect("a tree").root(), intact_root);
}

/// An object found damaged after the scrub has passed it must not stay in the new tree until the next scrub.
#[test]
fn damage_behind_scrub_cursor_is_excluded_from_tree() {
    let mut fixture = Fixture::new();
    (0..=255).for_each(|number| fixture.put(number));
    fixture.sync();
    assert_eq!(fixture.scrub(), Some(ScrubProgress::InProgress), "the cursor is past all objects");
    fixture.apply(&Op::Damage(7));
    assert!(fixture.replica.read(&key(7), &fixture.disk, &mut fixture.out).is_err());
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    assert_eq!(fixture.replica.trees.merkle(PARTITION), None, "one leaf is dirty");
    fixture.replica.recompute_dirty_leaves(&fixture.disk);
    assert_eq!(fixture.replica.trees.merkle(PARTITION), Some(&fixture.expected_tree(PARTITION)));
}

#[test]
fn tombstone_statistics_need_no_scrub() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    let mut write_at = |millis, name: &[u8], value: Option<Content>| {
        let (key, wall) = (object("carts", name), WallTime::from_millis(millis));
        let mut put = write(&key, "value", Context::default(), 100);
        put.rule = ConflictRule::LastWriteWins;
        put.value = value.map_or(put.value, Into::into);
        fixture.replica.now.wall = wall;
        fixture.replica.mint(wall, put, WAITER, &fixture.disk, &mut fixture.out).expect("minted");
        let stats = fixture.replica.trees.scrub_stats(PARTITION);
        (stats.tombstones, stats.oldest_tombstone.map(WallTime::as_millis))
    };
    assert_eq!(write_at(1_000, b"a", Some(Content::Tombstone)), (1, Some(1_000)));
    assert_eq!(write_at(2_000, b"a", None), (0, None));
    assert_eq!(write_at(3_000, b"a", Some(Content::Tombstone)), (1, Some(3_000)));
    assert_eq!(write_at(4_000, b"b", Some(Content::Tombstone)), (2, Some(3_000)));
}

/// Scrub statistics are reported while the shard owns the partition, and discarded afterwards.
#[test]
fn scrub_stats_last_while_partition_is_owned() {
    let mut fixture = Fixture::new();
    assert!(fixture.replica.trees.is_any_missing());
    for (name, millis) in [(b"a", 3_000), (b"b", 5_000)] {
        let key = object("carts", name);
        let seen = Dot { actor: ActorId::new(9), counter: 1 };
        let vector = VersionVector::from_entries([(seen.actor, seen.counter)]);
        let context = Context { vector, ..Context::default() };
        let delete = Write { value: Content::Tombstone.into(), ..write(&key, "", context, 100) };
        let wall = WallTime::from_millis(millis);
        fixture
            .replica
            .mint(wall, delete, WAITER, &fixture.disk, &mut fixture.out)
            .expect("minted");
    }
    fixture.sync();
    assert_eq!(fixture.scrub(), Some(ScrubProgress::Finished(PARTITION)));
    assert!(!fixture.replica.trees.is_any_missing());
    let oldest_tombstone = Some(WallTime::from_millis(3_000));
    let stats = ScrubStats { tombstones: 2, oldest_tombstone, longest_vector: 2 };
    assert_eq!(fixture.replica.trees.scrub_stats(PARTITION), stats);
    fixture.stop();
    let saved = ScrubStats { oldest_tombstone: None, ..stats };
    assert_eq!(
        fixture.replica.trees.scrub_stats(PARTITION),
        saved,
        "a clean stop saves all but the time"
    );
    fixture.replica.set_owned(ONE_PARTITION, BTreeSet::new());
    assert_eq!(fixture.replica.trees.scrub_stats(PARTITION), ScrubStats::default());
    fixture.replica.set_owned(ONE_PARTITION, BTreeSet::from([PARTITION]));
    assert!(fixture.replica.trees.is_any_missing());
}

/// The node that accepted a bucket's first write may be lost before it announces the bucket.
#[test]
fn scrub_announces_each_bucket_once() {
    let mut fixture = Fixture::new();
    for number in 0..3 {
        fixture.put(number);
    }
    fixture.sync();
    fixture.restart();
    let mut announced = Vec::new();
    for _ in 0..2 {
        while fixture.scrub().is_some() {}
        announced.extend(fixture.out.drain().filter_map(|effect| match effect {
            Effect::BucketCreated(bucket, _) => Some(bucket.to_string()),
            _ => None,
        }));
        fixture.now = fixture.now.after(2 * HOUR);
    }
    assert_eq!(announced, ["carts"]);
}

#[test]
fn scrub_finishes_despite_frequent_drops() {
    let mut fixture = Fixture::new();
    (0..20).for_each(|number| fixture.put(number));
    fixture.sync();
    let Fixture { replica, disk, out, .. } = &mut fixture;
    let (carts, other) = (key(0).bucket().clone(), object("other", b"k").bucket().clone());
    for step in 1..=25 {
        if !replica.trees.is_any_missing() {
            break;
        }
        replica.scrub(Now::default(), HOUR, 1, disk, out);
        let generations =
            [(other.clone(), Generation(step)), (carts.clone(), Generation((step > 18).into()))]
                .into();
        if replica.scrub.is_active() {
            replica.set_lifecycles(&Arc::new(Lifecycles { generations, ..Lifecycles::default() }));
        }
    }
    assert_eq!(replica.trees.bucket_usage(PARTITION, &carts), Some(StorageUsage::default()));
    // The rows that the scrub had passed before their drop need another pass.
    while let Some(progress) = replica.scrub(Now::default(), HOUR, 1, disk, out) {
        assert_ne!(progress, ScrubProgress::Drifted(PARTITION));
    }
    assert_eq!(replica.trees.merkle(PARTITION).map(Tree::root), Some(TreeSum::default()));
}
