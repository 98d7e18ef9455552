use bytes::Bytes;

use super::*;
use crate::identity::NodeId;
use crate::object::context::Context;
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::replica::Replica;
use crate::replica::tests::{Disk, WAITER, mint, object, replica, write};
use crate::time::{Instant, WallTime};

const WHOLE: Partition = Partition::new(0);
const RETENTION: Duration = Duration::from_hours(1);

/// A replica whose bucket `carts` has one reader.
struct Rig {
    replica: Replica,
    disk: Disk,
    out: Effects,
    offset: Option<Offset>,
    checkpoint: Option<Checkpoint>,
}

impl Rig {
    fn new() -> Self {
        let mut rig = Self {
            replica: replica(1),
            disk: Disk::default(),
            out: Effects::new(),
            offset: None,
            checkpoint: None,
        };
        rig.start(1, 1);
        rig.read();
        rig
    }

    /// Starts the node a second after it has stopped.
    fn start(&mut self, boot: u64, shards: u8) {
        let wall = self.replica.changes.now.wall.after(Duration::from_secs(1));
        self.replica = replica((wall.as_millis() / 1000 % 256) as u8);
        let settings =
            LogSettings { shard: 0, shards, boot: BootNumber(boot), retention: RETENTION };
        self.replica.changes = ChangeLogs::new(settings);
        self.replica.changes.now.wall = wall;
        self.replica.changes.load(true, &self.disk, (&mut self.replica.commits, &mut self.out));
        self.sync();
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.carry_out(&mut self.out) {
            self.replica.synced(ticket);
        }
    }

    fn put(&mut self, bucket: &str, key: &str) {
        mint(&mut self.replica, &mut self.disk, &object(bucket, key.as_bytes()), "x");
    }

    fn page(&mut self) -> ChangesPage {
        let bucket = BucketName::new("carts".into()).expect("a name");
        if !self.replica.changes.is_watched(&bucket) {
            let writer = (&mut self.replica.commits, &mut self.out);
            let complete = BTreeSet::from([WHOLE]);
            self.replica.changes.start(&bucket, |_| true, complete, writer).expect("there is room");
        }
        let (node, prefix, after) = (NodeId::new(1), Bytes::new(), self.offset);
        let checkpoint = self.checkpoint;
        let request =
            ChangesRequest { node, shard: 0, bucket, prefix, after, checkpoint, may_resume: true };
        let page = self.replica.changes_page(&request, |_| true, &self.disk, &mut self.out);
        self.sync();
        page.expect("there is a log")
    }

    /// The keys of the next page, and `scan` for each partition.
    fn read(&mut self) -> Vec<String> {
        let page = self.page();
        assert!(!page.is_rolled_back);
        (self.offset, self.checkpoint) = (Some(page.reached), page.checkpoint);
        let keys = page.entries.iter().map(|entry| entry.key.to_string());
        keys.chain(page.partitions.iter().map(|_| "scan".to_owned())).collect()
    }

    /// Starts another log. Buckets exist unless their names begin with a question mark.
    fn watch(&mut self, name: &str) -> Result<(), Denied> {
        let bucket = BucketName::new(name.to_owned().into()).expect("a name");
        let exists = |bucket: &BucketName| !bucket.as_bytes().starts_with(b"?");
        let Replica { changes, commits, .. } = &mut self.replica;
        let started = changes.start(&bucket, exists, BTreeSet::new(), (commits, &mut self.out));
        assert_eq!(changes.is_watched(&bucket), started.is_ok());
        started
    }

    fn wait(&mut self, time: Duration) {
        let Replica { changes, commits, .. } = &mut self.replica;
        changes.now.wall = changes.now.wall.after(time);
        changes.trim(&self.disk, (commits, &mut self.out));
        self.sync();
    }

    fn rows(&self) -> usize {
        self.disk.rows(Keyspace::Meta).keys().filter(|key| change_log_rows().contains(key)).count()
    }
}

#[test]
fn only_watched_buckets_are_logged_and_a_key_comes_once() {
    let mut rig = Rig::new();
    rig.put("other", "a");
    assert_eq!(rig.rows(), 1, "only the head");
    for key in ["a", "b", "a"] {
        rig.put("carts", key);
    }
    assert_eq!(rig.read(), ["b", "a"]);
    assert!(rig.read().is_empty());
}

#[test]
fn a_reader_neither_sees_nor_passes_an_entry_before_its_sync() {
    let mut rig = Rig::new();
    let key = object("carts", b"a");
    let put = write(&key, "x", Context::default(), 100);
    rig.replica.mint(WallTime::default(), put, WAITER, &rig.disk, &mut rig.out).expect("minted");
    let ticket = rig.disk.carry_out(&mut rig.out).expect("it is written");
    assert!(rig.read().is_empty());
    rig.replica.synced(ticket);
    assert_eq!(rig.read(), ["a"]);
}

#[test]
fn a_log_outlives_a_restart_but_not_another_number_of_shards() {
    let mut rig = Rig::new();
    rig.put("carts", "a");
    rig.start(2, 1);
    rig.put("carts", "b");
    assert_eq!(rig.read(), ["a", "b"]);
    rig.start(3, 2);
    rig.put("carts", "c");
    rig.start(4, 1);
    assert!(rig.page().may_lack_deletions);
    assert_eq!(rig.read(), ["scan"]);
}

#[test]
fn old_entries_go_and_then_the_log_that_nobody_reads() {
    let mut rig = Rig::new();
    rig.put("carts", "a");
    rig.wait(RETENTION);
    assert_eq!(rig.page().entries.len(), 1);
    rig.put("carts", "b");
    rig.wait(Duration::from_secs(1));
    assert_eq!((rig.rows(), rig.read()), (2, vec!["scan".to_owned()]));
    rig.wait(2 * RETENTION);
    rig.wait(Duration::ZERO);
    rig.put("carts", "c");
    assert_eq!(rig.rows(), 0);
    assert!(rig.replica.changes.is_idle());
}

#[test]
fn a_partition_that_is_being_filled_gets_one_entry_at_the_end() {
    let mut rig = Rig::new();
    let (none, all) = (BTreeSet::new(), BTreeSet::from([WHOLE]));
    rig.replica.changes.cover((&none, &none), (&mut rig.replica.commits, &mut rig.out));
    let key = object("carts", b"copied");
    let copy = mint(&mut replica(9), &mut Disk::default(), &key, "x").encoded;
    rig.replica.merge(&key, &copy, WAITER, &rig.disk, &mut rig.out).expect("merged");
    rig.replica.changes.cover((&all, &all), (&mut rig.replica.commits, &mut rig.out));
    rig.sync();
    rig.put("carts", "later");
    assert_eq!([rig.read(), rig.read()], [["scan"], ["later"]]);
}

#[test]
fn a_log_without_a_reader_makes_room_for_a_new_one() {
    let mut rig = Rig::new();
    let start = |rig: &mut Rig, number: usize| rig.watch(&number.to_string()).is_ok();
    assert!((1..MAX_LOGS).all(|number| start(&mut rig, number)) && !start(&mut rig, 0));
    rig.replica.changes.now.wall = WallTime::default().after(3 * LEASE);
    assert!(start(&mut rig, 0));
    assert!(rig.read().is_empty(), "the log that lasts longest is kept");
}

#[test]
fn buckets_that_do_not_exist_take_no_room_from_those_that_do() {
    let mut rig = Rig::new();
    for (prefix, first, exists) in [("?", 0, false), ("", 1, true)] {
        for number in first..MAX_LOGS {
            assert_eq!(rig.watch(&format!("{prefix}{number}")), Ok(()));
        }
        let refusal = Denied::TooManyFeeds { max: MAX_LOGS, exists };
        assert_eq!(rig.watch(&format!("{prefix}more")), Err(refusal));
    }
}

#[test]
fn a_log_from_a_cold_copy_is_rolled_back_whatever_its_boot_number_is() {
    for (boot, gone) in [2, 3, 65_538].into_iter().flat_map(|boot| [(boot, 0), (boot, 2)]) {
        let mut rig = Rig::new();
        let copy = rig.disk.clone();
        rig.start(2, 1);
        (0..gone).for_each(|_| rig.put("carts", "gone"));
        rig.read();
        rig.disk = copy;
        rig.start(boot, 1);
        (0..4).for_each(|_| rig.put("carts", "new"));
        assert!(rig.page().is_rolled_back, "boot {boot}, {gone} writes");
    }
}

#[test]
fn a_log_from_a_snapshot_is_rolled_back_only_if_it_lacks_an_entry() {
    for is_written in [false, true] {
        let mut rig = Rig::new();
        rig.put("carts", "kept");
        let snapshot = rig.disk.clone();
        if is_written {
            rig.put("carts", "gone");
        }
        rig.replica.changes.now.instant = Instant::from_micros(1000);
        rig.read();
        rig.disk = snapshot;
        rig.start(65_537, 1);
        assert_eq!(rig.page().is_rolled_back, is_written);
    }
}

#[test]
fn trimming_neither_hides_a_rollback_nor_looks_like_one() {
    for is_restored in [false, true] {
        let mut rig = Rig::new();
        let copy = rig.disk.clone();
        rig.start(2, 1);
        rig.replica.changes.now.instant = Instant::from_micros(1000);
        rig.read();
        if is_restored {
            rig.disk = copy;
            rig.start(2, 1);
            rig.put("carts", "new");
            rig.replica.changes.now.instant = Instant::from_micros(2000);
        }
        rig.wait(RETENTION / 2);
        rig.page();
        rig.wait(RETENTION);
        assert_eq!((rig.rows(), rig.page().is_rolled_back), (1, is_restored));
    }
}

#[test]
fn an_entry_that_a_crash_takes_back_was_no_checkpoint() {
    let mut rig = Rig::new();
    let before = rig.disk.clone();
    let key = object("carts", b"a");
    let put = write(&key, "x", Context::default(), 100);
    rig.replica.mint(WallTime::default(), put, WAITER, &rig.disk, &mut rig.out).expect("minted");
    rig.read();
    rig.disk = before;
    rig.start(2, 1);
    assert!(rig.read().is_empty());
}
