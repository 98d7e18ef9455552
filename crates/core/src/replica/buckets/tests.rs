use std::time::Duration;

use super::super::tests::{Disk, ONE, WAITER, object, write};
use super::super::{Replica, Write};
use super::*;
use crate::identity::BootNumber;
use crate::object::context::Context;
use crate::object::{Container, Content, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::request::{ListPosition, ListRequest};
use crate::protocol::store::Keyspace;
use crate::quorum::QuorumOptions;
use crate::random::Random;
use crate::time::{Now, WallTime};

const MAX: usize = ReplicaLimits::DEFAULT.counted_buckets;
const WHOLE: Partition = Partition::new(0);
const WALL: WallTime = WallTime::from_millis(0);

/// A replica with one partition, and its disk.
struct Bench {
    replica: Replica,
    disk: Disk,
    out: Effects,
}

fn fresh() -> Replica {
    let mut replica = Replica::new(Random::from_seed([1; 32]), 1 << 20);
    replica.own(ONE, BTreeSet::from([WHOLE]));
    replica
}

fn bucket(number: usize) -> BucketName {
    BucketName::new(format!("b{number}").into()).expect("a short name")
}

impl Bench {
    fn new() -> Self {
        Self { replica: fresh(), disk: Disk::default(), out: Effects::new() }
    }

    fn write(&mut self, write: Write<'_>) -> Context {
        let minted = self.replica.mint(WALL, write, WAITER, &self.disk, &mut self.out);
        let context = minted.expect("minted").context;
        if let Some(ticket) = self.disk.carry_out(&mut self.out) {
            self.replica.synced(ticket);
        }
        context
    }

    fn put(&mut self, key: &ObjectKey, text: &str) -> Context {
        self.write(write(key, text, Context::default(), 100))
    }

    fn delete(&mut self, key: &ObjectKey, context: Context) {
        self.write(Write { value: Content::Tombstone.into(), ..write(key, "", context, 100) });
    }

    /// Scrubs whatever is due, and returns whether that was anything.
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

    /// A clean stop, and the next start.
    fn restart(&mut self, boot: u64) {
        self.replica.save_trees(BootNumber(boot), &mut self.out);
        self.disk.carry_out(&mut self.out);
        self.replica = fresh();
        self.replica.load_trees(BootNumber(boot + 1), &self.disk);
    }

    fn counts(&self, bucket: &BucketName) -> Option<(u64, u64, u64)> {
        let stored = self.replica.stored_of(WHOLE, bucket)?;
        Some((stored.objects, stored.conflicts, stored.deletions))
    }

    fn part(&self) -> StoredPart {
        self.replica.stored_part(3, |_| 3, |_| vec![WHOLE])
    }
}

/// What an operator sees is what a reader would find: a repeated put is no conflict, whether or not the values are
/// cached.
#[test]
fn a_bucket_has_objects_conflicts_and_deletions() {
    let mut bench = Bench::new();
    bench.scrub();
    let carts = bucket(0);
    let (small, large) = ("x".to_owned(), "x".repeat(9000));
    for text in [&small, &large] {
        let key = object("b0", format!("{}", text.len()).as_bytes());
        let before = bench.counts(&carts).expect("counted");
        bench.put(&key, text);
        bench.put(&key, text);
        assert_eq!(bench.counts(&carts), Some((before.0 + 1, 0, before.2)), "repeated");
        let context = bench.put(&key, "another");
        assert_eq!(bench.counts(&carts), Some((before.0 + 1, 1, before.2)));
        bench.delete(&key, context);
        let state = bench.replica.read(&key, &bench.disk, &mut bench.out).expect("readable");
        let vector = state.expect("a state").decode().expect("a state").vector().clone();
        bench.delete(&key, Context { vector, ..Context::default() });
        assert_eq!(bench.counts(&carts), Some((0, 0, before.2 + 1)));
    }
    bench.put(&object("b1", b"k"), "x");
    assert_eq!(bench.counts(&bucket(1)), Some((1, 0, 0)));
    assert_eq!(bench.counts(&bucket(2)), Some((0, 0, 0)), "nothing was ever in it");
}

#[test]
fn the_size_of_a_bucket_includes_keys_and_names_of_members() {
    let mut bench = Bench::new();
    bench.scrub();
    let head = object("b0", &[b'k'; 700]);
    bench.put(&head, "");
    bench.put(&head.of_member(Container::Set, &[b'm'; 5000]), "");
    bench.delete(&object("b0", &vec![b'd'; 60_000]), Context::default());
    let bytes = bench.replica.bytes(WHOLE) + 700 + (700 + 5000) + 60_000;
    let expected = Stored { objects: 1, conflicts: 0, deletions: 1, bytes };
    assert_eq!(bench.part().of(&bucket(0)).stored, expected);

    bench.replica = fresh();
    bench.scrub();
    assert_eq!(bench.part().of(&bucket(0)).stored, expected, "a scrub finds the same");
}

#[test]
fn a_listing_adds_members_to_their_object_unless_the_page_ends_among_them() {
    let mut bench = Bench::new();
    bench.scrub();
    let head = object("b0", b"k");
    bench.put(&head, "");
    let alone = bench.replica.bytes(WHOLE);
    (0..9).for_each(|name| drop(bench.put(&head.of_member(Container::Set, &[name; 100]), "")));
    let counted = bench.part().of(&bucket(0)).stored.bytes;
    let mut listed = |after| {
        let (quorum, members) = (QuorumOptions::default(), None);
        let request =
            ListRequest { bucket: bucket(0), partition: WHOLE, after, limit: 9, quorum, members };
        bench
            .replica
            .list(ONE, &request, &bench.disk, &mut Effects::new())
            .expect("readable")
            .entries[0]
            .bytes
    };
    assert_eq!(listed(None) + 1, counted);
    let (first, _) = head.token().members();
    assert_eq!(listed(Some(ListPosition(first.to_be_bytes().to_vec().into()))), alone);
}

/// Released versions have saved incomplete counts under these keys.
#[test]
fn counts_of_older_releases_are_not_read() {
    let mut bench = Bench::new();
    bench.scrub();
    bench.put(&object("b0", b"k"), "x");
    bench.restart(1);
    let rows = bench.disk.rows(Keyspace::Meta);
    let saved: Vec<_> = rows.keys().filter(|key| key.starts_with(b"trees/buckets/")).collect();
    assert!(!saved.is_empty() && saved.iter().all(|key| key[..] > b"trees/buckets/4"[..]));
}

#[test]
fn the_counts_outlast_a_clean_stop() {
    let mut bench = Bench::new();
    bench.scrub();
    for number in 0..9_u8 {
        bench.put(&object("b0", &[number]), "x");
    }
    let before = bench.part();
    assert_eq!(before.of(&bucket(0)).stored.objects, 9);
    bench.restart(1);
    assert_eq!(bench.part(), before);
    assert!(!bench.replica.lacks_counts());
}

/// As after an upgrade from a release that saved trees without them.
#[test]
fn where_no_counts_were_saved_the_objects_are_counted_again() {
    let mut bench = Bench::new();
    bench.put(&object("b0", b"k"), "x");
    bench.scrub();
    bench.replica.trees.kept.get_mut(&WHOLE).expect("a tree").buckets = ByBucket::default();
    bench.restart(1);
    assert!(bench.replica.tree(WHOLE).is_some() && bench.replica.lacks_counts());
    assert_eq!((bench.counts(&bucket(0)), bench.part()), (None, StoredPart::default()));
    assert!(bench.scrub(), "long before the next one is due");
    assert_eq!(bench.counts(&bucket(0)), Some((1, 0, 0)));
}

#[test]
fn of_too_many_buckets_those_are_counted_that_came_first_or_are_limited() {
    let mut bench = Bench::new();
    bench.scrub();
    for number in 0..MAX + 2 {
        bench.put(&object(&bucket(number).to_string(), b"k"), "x");
    }
    let (first, last) = (bucket(MAX - 1), bucket(MAX));
    let part = bench.part();
    assert_eq!((part.buckets.len(), part.others_empty), (MAX, 0));
    assert_eq!((bench.counts(&first), bench.counts(&last)), (Some((1, 0, 0)), None));
    assert!(!bench.scrub(), "nothing is missing that should be there");

    bench.replica.limit_buckets(BTreeSet::from([last.clone(), bucket(MAX + 9)]));
    assert_eq!(bench.counts(&last), None, "its object was never counted");
    assert!(bench.scrub());
    assert_eq!(bench.counts(&last), Some((1, 0, 0)));
    assert_eq!(bench.counts(&bucket(MAX + 1)), None);
    assert!(!bench.scrub());

    bench.restart(1);
    assert_eq!([&first, &last].map(|bucket| bench.counts(bucket)), [Some((1, 0, 0)); 2]);
    assert_eq!(bench.counts(&bucket(MAX + 1)), None);
}

#[test]
fn a_partial_count_is_not_saved() {
    let mut bench = Bench::new();
    bench.replica.set_limits(ReplicaLimits { counted_buckets: 0, ..ReplicaLimits::DEFAULT });
    bench.scrub();
    bench.put(&object("b0", b"uncounted"), "x");
    bench.replica.limit_buckets([bucket(0)].into());
    bench.put(&object("b0", b"counted"), "x");
    bench.replica.limit_buckets(BTreeSet::new());
    bench.restart(1);
    assert_eq!(bench.counts(&bucket(0)), None);
}
