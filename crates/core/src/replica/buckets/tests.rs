use std::sync::Arc;
use std::time::Duration;

use super::super::tests::{Disk, ONE_PARTITION, WAITER, object, write};
use super::super::{Replica, Write};
use super::*;
use crate::identity::BootNumber;
use crate::lifecycle::Lifecycles;
use crate::object::context::Context;
use crate::object::{Container, Content, Generation, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::request::{ListPosition, ListRequest};
use crate::protocol::store::Keyspace;
use crate::quorum::QuorumSettings;
use crate::random::Random;
use crate::time::{Now, WallTime};
use crate::token::Partition;

const MAX_BUCKETS: usize = ReplicaLimits::DEFAULT.counted_buckets;
const PARTITION: Partition = Partition::new(0);
const WALL: WallTime = WallTime::from_millis(0);

/// A replica with one partition, and its disk.
struct Fixture {
    replica: Replica,
    disk: Disk,
    out: Effects,
}

fn new_replica() -> Replica {
    let mut replica = Replica::new(Random::from_seed([1; 32]), 1 << 20);
    replica.set_owned(ONE_PARTITION, BTreeSet::from([PARTITION]));
    replica
}

fn bucket(number: usize) -> BucketName {
    BucketName::new(format!("b{number}").into()).expect("a short name")
}

impl Fixture {
    fn new() -> Self {
        Self { replica: new_replica(), disk: Disk::default(), out: Effects::new() }
    }

    fn write(&mut self, write: Write<'_>) -> Context {
        let minted = self.replica.mint(WALL, write, WAITER, &self.disk, &mut self.out);
        let context = minted.expect("minted").context;
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.replica.on_synced(ticket);
        }
        context
    }

    fn put(&mut self, key: &ObjectKey, text: &str) -> Context {
        self.write(write(key, text, Context::default(), 100))
    }

    fn delete(&mut self, key: &ObjectKey, context: Context) {
        self.write(Write { value: Content::Tombstone.into(), ..write(key, "", context, 100) });
    }

    /// Runs all due scrubs, and returns whether there were any.
    fn scrub(&mut self) -> bool {
        let mut scrub = || {
            let interval = Duration::from_hours(1);
            let now = Now::default();
            self.replica.scrub(now, interval, u64::MAX, &self.disk, &mut self.out)
        };
        let was_due = scrub().is_some();
        while scrub().is_some() {}
        was_due
    }

    /// Shuts down cleanly and starts again.
    fn restart(&mut self, boot: u64) {
        self.replica.save_trees(BootNumber(boot), &mut self.out);
        self.disk.apply(&mut self.out);
        self.replica = new_replica();
        self.replica.load_trees(BootNumber(boot + 1), &self.disk);
    }

    fn counts(&self, bucket: &BucketName) -> Option<(u64, u64, u64)> {
        let usage = self.replica.trees.bucket_usage(PARTITION, bucket)?;
        Some((usage.objects, usage.conflicts, usage.deletions))
    }

    fn usage(&self) -> PartialUsage {
        self.replica.trees.usage(3, |_| 3, |_| vec![PARTITION])
    }
}

/// The counts match what a reader would see: a repeated put is not a conflict, whether or not the values are
/// cached.
#[test]
fn counts_objects_conflicts_and_deletions() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    let carts = bucket(0);
    let (small, large) = ("x".to_owned(), "x".repeat(9000));
    for text in [&small, &large] {
        let key = object("b0", format!("{}", text.len()).as_bytes());
        let before = fixture.counts(&carts).expect("counted");
        fixture.put(&key, text);
        fixture.put(&key, text);
        assert_eq!(fixture.counts(&carts), Some((before.0 + 1, 0, before.2)), "repeated");
        let context = fixture.put(&key, "another");
        assert_eq!(fixture.counts(&carts), Some((before.0 + 1, 1, before.2)));
        fixture.delete(&key, context);
        let state = fixture.replica.read(&key, &fixture.disk, &mut fixture.out).expect("readable");
        let vector = state.expect("a state").decode().expect("a state").vector().clone();
        fixture.delete(&key, Context { vector, ..Context::default() });
        assert_eq!(fixture.counts(&carts), Some((0, 0, before.2 + 1)));
    }
    fixture.put(&object("b1", b"k"), "x");
    assert_eq!(fixture.counts(&bucket(1)), Some((1, 0, 0)));
    assert_eq!(fixture.counts(&bucket(2)), Some((0, 0, 0)), "the bucket was never written");
}

#[test]
fn bucket_size_includes_keys_and_member_names() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    let head = object("b0", &[b'k'; 700]);
    fixture.put(&head, "");
    fixture.put(&head.member_key(Container::Set, &[b'm'; 5000]), "");
    fixture.delete(&object("b0", &vec![b'd'; 60_000]), Context::default());
    let bytes = fixture.replica.trees.bytes(PARTITION) + 700 + (700 + 5000) + 60_000;
    let expected = StorageUsage { objects: 1, conflicts: 0, deletions: 1, bytes };
    assert_eq!(fixture.usage().get(&bucket(0)).usage, expected);

    fixture.replica = new_replica();
    fixture.scrub();
    assert_eq!(fixture.usage().get(&bucket(0)).usage, expected, "a scrub finds the same");
}

#[test]
fn listed_size_includes_members_unless_page_splits_them() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    let head = object("b0", b"k");
    fixture.put(&head, "");
    let head_bytes = fixture.replica.trees.bytes(PARTITION);
    (0..9).for_each(|name| drop(fixture.put(&head.member_key(Container::Set, &[name; 100]), "")));
    let total_bytes = fixture.usage().get(&bucket(0)).usage.bytes;
    let mut listed_bytes = |after| {
        let (quorum, members) = (QuorumSettings::default(), None);
        let request = ListRequest {
            bucket: bucket(0),
            partition: PARTITION,
            after,
            limit: 9,
            quorum,
            members,
        };
        fixture
            .replica
            .list(ONE_PARTITION, &request, &fixture.disk, &mut Effects::new())
            .expect("readable")
            .entries[0]
            .bytes
    };
    assert_eq!(listed_bytes(None) + 1, total_bytes);
    let (first, _) = head.token().member_range();
    assert_eq!(listed_bytes(Some(ListPosition(first.to_be_bytes().to_vec().into()))), head_bytes);
}

/// Counts must not share keys with the incomplete counts that older releases saved.
#[test]
fn ignores_counts_from_older_releases() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    fixture.put(&object("b0", b"k"), "x");
    fixture.restart(1);
    let rows = fixture.disk.rows(Keyspace::Meta);
    let saved: Vec<_> = rows.keys().filter(|key| key.starts_with(b"trees/buckets/")).collect();
    assert!(!saved.is_empty() && saved.iter().all(|key| key[..] > b"trees/buckets/4"[..]));
}

#[test]
fn counts_survive_clean_restart() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    for number in 0..9_u8 {
        fixture.put(&object("b0", &[number]), "x");
    }
    let before = fixture.usage();
    assert_eq!(before.get(&bucket(0)).usage.objects, 9);
    fixture.restart(1);
    assert_eq!(fixture.usage(), before);
    assert!(!fixture.replica.trees.needs_recount());
}

/// Simulates an upgrade from a release that saved trees without counts.
#[test]
fn missing_counts_trigger_recount() {
    let mut fixture = Fixture::new();
    fixture.put(&object("b0", b"k"), "x");
    fixture.scrub();
    fixture.replica.trees.get_mut(PARTITION).expect("a tree").forget_bucket_counts();
    fixture.restart(1);
    assert!(
        fixture.replica.trees.merkle(PARTITION).is_some() && fixture.replica.trees.needs_recount()
    );
    assert_eq!((fixture.counts(&bucket(0)), fixture.usage()), (None, PartialUsage::default()));
    assert!(fixture.scrub(), "the scrub should run ahead of schedule");
    assert_eq!(fixture.counts(&bucket(0)), Some((1, 0, 0)));
}

#[test]
fn overflow_counts_only_earliest_and_limited_buckets() {
    let mut fixture = Fixture::new();
    fixture.scrub();
    for number in 0..MAX_BUCKETS + 2 {
        fixture.put(&object(&bucket(number).to_string(), b"k"), "x");
    }
    let (first, last) = (bucket(MAX_BUCKETS - 1), bucket(MAX_BUCKETS));
    let usage = fixture.usage();
    assert_eq!((usage.buckets.len(), usage.complete_partitions), (MAX_BUCKETS, 0));
    assert_eq!((fixture.counts(&first), fixture.counts(&last)), (Some((1, 0, 0)), None));
    assert!(!fixture.scrub(), "no required count is missing");

    fixture
        .replica
        .trees
        .set_limited_buckets(BTreeSet::from([last.clone(), bucket(MAX_BUCKETS + 9)]));
    assert_eq!(fixture.counts(&last), None, "its object was never counted");
    assert!(fixture.scrub());
    assert_eq!(fixture.counts(&last), Some((1, 0, 0)));
    assert_eq!(fixture.counts(&bucket(MAX_BUCKETS + 1)), None);
    assert!(!fixture.scrub());

    fixture.restart(1);
    assert_eq!([&first, &last].map(|bucket| fixture.counts(bucket)), [Some((1, 0, 0)); 2]);
    assert_eq!(fixture.counts(&bucket(MAX_BUCKETS + 1)), None);
}

#[test]
fn partial_count_is_not_saved() {
    let mut fixture = Fixture::new();
    fixture.replica.set_limits(ReplicaLimits { counted_buckets: 0, ..ReplicaLimits::DEFAULT });
    fixture.scrub();
    fixture.put(&object("b0", b"uncounted"), "x");
    fixture.replica.trees.set_limited_buckets([bucket(0)].into());
    fixture.put(&object("b0", b"counted"), "x");
    fixture.replica.trees.set_limited_buckets(BTreeSet::new());
    fixture.restart(1);
    assert_eq!(fixture.counts(&bucket(0)), None);
}

#[test]
fn dropped_buckets_make_room_with_or_without_overflow() {
    for count in [MAX_BUCKETS, MAX_BUCKETS + 1] {
        let mut fixture = Fixture::new();
        let key = |number| object(&format!("b{number}"), b"a");
        fixture.scrub();
        (0..count).for_each(|number| drop(fixture.put(&key(number), "apple")));
        let generations = (1..count).map(|number| (bucket(number), Generation(1))).collect();
        fixture
            .replica
            .set_lifecycles(&Arc::new(Lifecycles { generations, ..Lifecycles::default() }));
        fixture.replica.recount_if_fitting(1);
        fixture.put(&key(count), "pear");
        fixture.scrub();
        assert_eq!(
            fixture.usage().buckets.into_keys().collect::<Vec<_>>(),
            [bucket(0), bucket(count)]
        );
        assert_eq!([0, count].map(|number| fixture.counts(&bucket(number))), [Some((1, 0, 0)); 2]);
    }
}
