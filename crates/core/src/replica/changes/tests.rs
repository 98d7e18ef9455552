use bytes::Bytes;

use super::*;
use crate::identity::NodeId;
use crate::object::context::Context;
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::replica::Replica;
use crate::replica::tests::{Disk, WAITER, mint, object, replica, write};
use crate::time::{Instant, WallTime};

const PARTITION: Partition = Partition::new(0);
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

    /// Starts the node, one second after it stopped.
    fn start(&mut self, boot: u64, shards: u8) {
        let wall = self.replica.now.wall.after(Duration::from_secs(1));
        self.replica = replica((wall.as_millis() / 1000 % 256) as u8);
        let settings =
            LogSettings { shard: 0, shards, boot: BootNumber(boot), retention: RETENTION };
        self.replica.changes = ChangeLogs::new(settings);
        self.replica.now.wall = wall;
        self.replica.changes.load(
            self.replica.now,
            true,
            &self.disk,
            &mut self.replica.commits,
            &mut self.out,
        );
        self.sync();
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.replica.on_synced(ticket);
        }
    }

    fn put(&mut self, bucket: &str, key: &str) {
        mint(&mut self.replica, &mut self.disk, &object(bucket, key.as_bytes()), "x");
    }

    fn page(&mut self) -> ChangesPage {
        let bucket = BucketName::new("carts".into()).expect("a name");
        if !self.replica.changes.is_watched(&bucket) {
            let complete = BTreeSet::from([PARTITION]);
            self.replica
                .changes
                .start(
                    self.replica.now,
                    &bucket,
                    |_| true,
                    complete,
                    &mut self.replica.commits,
                    &mut self.out,
                )
                .expect("below the log limit");
        }
        let (node, prefix, after) = (NodeId::new(1), Bytes::new(), self.offset);
        let checkpoint = self.checkpoint;
        let request =
            ChangesRequest { node, shard: 0, bucket, prefix, after, checkpoint, may_resume: true };
        let page = self.replica.changes_page(&request, |_| true, &self.disk, &mut self.out);
        self.sync();
        page.expect("there is a log")
    }

    /// Reads the next page and returns its keys, followed by `scan` for each partition entry.
    fn read(&mut self) -> Vec<String> {
        let page = self.page();
        assert!(!page.is_rolled_back);
        (self.offset, self.checkpoint) = (Some(page.end_offset), page.checkpoint);
        let keys = page.entries.iter().map(|entry| entry.key.to_string());
        keys.chain(page.partitions.iter().map(|_| "scan".to_owned())).collect()
    }

    /// Starts another log. Buckets exist unless their names begin with a question mark.
    fn watch(&mut self, name: &str) -> Result<(), Denied> {
        let bucket = BucketName::new(name.to_owned().into()).expect("a name");
        let exists = |bucket: &BucketName| !bucket.as_bytes().starts_with(b"?");
        let Replica { changes, now, commits, .. } = &mut self.replica;
        let result = changes.start(*now, &bucket, exists, BTreeSet::new(), commits, &mut self.out);
        assert_eq!(changes.is_watched(&bucket), result.is_ok());
        result
    }

    fn advance_time(&mut self, duration: Duration) {
        let Replica { changes, now, commits, .. } = &mut self.replica;
        now.wall = now.wall.after(duration);
        changes.trim(*now, &self.disk, commits, &mut self.out);
        self.sync();
    }

    fn row_count(&self) -> usize {
        self.disk.rows(Keyspace::Meta).keys().filter(|key| change_log_rows().contains(key)).count()
    }
}

#[test]
fn logs_only_watched_buckets_and_dedups_keys() {
    let mut rig = Rig::new();
    rig.put("other", "a");
    assert_eq!(rig.row_count(), 1, "only the head");
    for key in ["a", "b", "a"] {
        rig.put("carts", key);
    }
    assert_eq!(rig.read(), ["b", "a"]);
    assert!(rig.read().is_empty());
}

#[test]
fn unsynced_entry_is_hidden_but_not_skipped() {
    let mut rig = Rig::new();
    let key = object("carts", b"a");
    let put = write(&key, "x", Context::default(), 100);
    rig.replica.mint(WallTime::default(), put, WAITER, &rig.disk, &mut rig.out).expect("minted");
    let ticket = rig.disk.apply(&mut rig.out).expect("it is written");
    assert!(rig.read().is_empty());
    rig.replica.on_synced(ticket);
    assert_eq!(rig.read(), ["a"]);
}

#[test]
fn log_survives_restart_but_not_resharding() {
    let mut rig = Rig::new();
    rig.put("carts", "a");
    rig.start(2, 1);
    rig.put("carts", "b");
    assert_eq!(rig.read(), ["a", "b"]);
    rig.start(3, 2);
    rig.put("carts", "c");
    rig.start(4, 1);
    assert!(rig.page().may_miss_deletions);
    assert_eq!(rig.read(), ["scan"]);
}

#[test]
fn trims_old_entries_then_ends_unread_log() {
    let mut rig = Rig::new();
    rig.put("carts", "a");
    rig.advance_time(RETENTION);
    assert_eq!(rig.page().entries.len(), 1);
    rig.put("carts", "b");
    rig.advance_time(Duration::from_secs(1));
    assert_eq!((rig.row_count(), rig.read()), (2, vec!["scan".to_owned()]));
    rig.advance_time(2 * RETENTION);
    rig.advance_time(Duration::ZERO);
    rig.put("carts", "c");
    assert_eq!(rig.row_count(), 0);
    assert!(rig.replica.changes.is_idle());
}

#[test]
fn filled_partition_gets_single_entry() {
    let mut rig = Rig::new();
    let (none, all) = (BTreeSet::new(), BTreeSet::from([PARTITION]));
    rig.replica.changes.update_coverage(
        rig.replica.now,
        &none,
        &none,
        &mut rig.replica.commits,
        &mut rig.out,
    );
    let key = object("carts", b"copied");
    let copy = mint(&mut replica(9), &mut Disk::default(), &key, "x").encoded;
    rig.replica.merge(&key, &copy, WAITER, &rig.disk, &mut rig.out).expect("merged");
    rig.replica.changes.update_coverage(
        rig.replica.now,
        &all,
        &all,
        &mut rig.replica.commits,
        &mut rig.out,
    );
    rig.sync();
    rig.put("carts", "later");
    assert_eq!([rig.read(), rig.read()], [["scan"], ["later"]]);
}

#[test]
fn idle_log_is_evicted_at_limit() {
    let mut rig = Rig::new();
    let start = |rig: &mut Rig, number: usize| rig.watch(&number.to_string()).is_ok();
    assert!((1..MAX_LOGS).all(|number| start(&mut rig, number)) && !start(&mut rig, 0));
    rig.replica.now.wall = WallTime::default().after(3 * LEASE);
    assert!(start(&mut rig, 0));
    assert!(rig.read().is_empty(), "the log that lasts longest is kept");
}

#[test]
fn nonexistent_buckets_have_separate_limit() {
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
fn cold_copy_restore_is_detected_at_any_boot_number() {
    for (boot, lost_writes) in [2, 3, 65_538].into_iter().flat_map(|boot| [(boot, 0), (boot, 2)]) {
        let mut rig = Rig::new();
        let copy = rig.disk.clone();
        rig.start(2, 1);
        (0..lost_writes).for_each(|_| rig.put("carts", "gone"));
        rig.read();
        rig.disk = copy;
        rig.start(boot, 1);
        (0..4).for_each(|_| rig.put("carts", "new"));
        assert!(rig.page().is_rolled_back, "boot {boot}, {lost_writes} writes");
    }
}

#[test]
fn snapshot_restore_is_rollback_only_if_entry_is_lost() {
    for is_written in [false, true] {
        let mut rig = Rig::new();
        rig.put("carts", "kept");
        let snapshot = rig.disk.clone();
        if is_written {
            rig.put("carts", "gone");
        }
        rig.replica.now.instant = Instant::from_micros(1000);
        rig.read();
        rig.disk = snapshot;
        rig.start(65_537, 1);
        assert_eq!(rig.page().is_rolled_back, is_written);
    }
}

#[test]
fn trimming_does_not_affect_rollback_detection() {
    for is_restored in [false, true] {
        let mut rig = Rig::new();
        let copy = rig.disk.clone();
        rig.start(2, 1);
        rig.replica.now.instant = Instant::from_micros(1000);
        rig.read();
        if is_restored {
            rig.disk = copy;
            rig.start(2, 1);
            rig.put("carts", "new");
            rig.replica.now.instant = Instant::from_micros(2000);
        }
        rig.advance_time(RETENTION / 2);
        rig.page();
        rig.advance_time(RETENTION);
        assert_eq!((rig.row_count(), rig.page().is_rolled_back), (1, is_restored));
    }
}

#[test]
fn entry_lost_in_crash_is_not_checkpoint() {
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
