use std::cmp::Reverse;
use std::thread;
use std::time::Duration;

use super::*;
use crate::disk::{Fault, SimulatedDisk};
use crate::index::{Table, table_name, table_number};

const SMALL_SIZES: Sizes = Sizes {
    segment: 64 << 10,
    memtable: 8 << 10,
    log_per_memtable: 1 << 20,
    table: 8 << 10,
    first_level: 32 << 10,
};
const OBJECTS: u16 = 3_000;

fn open(dir: &Path) -> LogStore {
    LogStore::open_with(dir, SMALL_SIZES, false).expect("opens")
}

fn value(number: u16) -> Bytes {
    vec![number as u8; if number.is_multiple_of(5) { 600 } else { 60 }].into()
}

/// Fills a store, and returns once the background work has nothing left to do.
fn fill(store: &LogStore) {
    for first in (0..OBJECTS).step_by(10) {
        let mut batch = Batch::new();
        for number in first..first + 10 {
            batch.put(Keyspace::Objects, number.to_be_bytes().to_vec().into(), value(number));
        }
        store.write(&[batch]).expect("written");
    }
    while store.engine.sealed_count() > 0 || store.engine.merge(DiskLevel::Enough).expect("merged")
    {
        thread::sleep(Duration::from_millis(5));
    }
}

fn full_range() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

/// Damages the table with the lowest keys. Damage to the newest keys could go unnoticed, since they are
/// replayed from the log at startup.
fn damage_first_table(dir: &Path) {
    let data = dir.join("data");
    let disk = RealDisk::open(data.clone(), 16).expect("opens");
    let names =
        fs::read_dir(&data).expect("readable").map(|entry| entry.expect("readable").file_name());
    let numbers = names.filter_map(|name| table_number(&name.to_string_lossy()));
    let tables = numbers.map(|number| Table::open(&disk, number).expect("intact"));
    // If both a merge's input and its output exist, choose the output.
    let first = tables.min_by_key(|table| (table.first_key.clone(), Reverse(table.number)));
    let path = data.join(table_name(first.expect("a table").number));
    let mut content = fs::read(&path).expect("readable");
    content[100] ^= 1;
    fs::write(&path, content).expect("written");
}

#[test]
fn damaged_table_poisons_store_and_marks_it_suspect() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(&open(dir.path()));
    damage_first_table(dir.path());

    let store = open(dir.path());
    let outcomes = (0..OBJECTS).map(|number| {
        let result = store.get(Keyspace::Objects, &number.to_be_bytes());
        assert!(
            result.clone().is_err() || result == Ok(Some(value(number))),
            "{number}: {result:?}"
        );
        result.is_ok()
    });
    let damaged_count = outcomes.filter(|is_intact| !is_intact).count();
    assert!(
        (1..100).contains(&damaged_count),
        "a block has a few dozen entries, not {damaged_count}"
    );
    let error = store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect_err("damaged");
    assert!(matches!(error, StoreError::Damaged(_)), "{error}");
    assert!(matches!(store.write(&[Batch::new()]), Err(StoreError::Poisoned(_))));
    let reason = suspect::get(dir.path()).expect("readable").expect("marked");
    assert!(reason.contains(".table is damaged"), "{reason}");
}

#[test]
fn damage_found_by_merge_marks_store_suspect() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(&open(dir.path()));
    damage_first_table(dir.path());
    let store = open(dir.path());
    let write = |number: u32| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, (number as u16).to_be_bytes().to_vec().into(), value(0));
        store.write(&[batch])
    };
    let error = (0..).find_map(|number| write(number).err()).expect("a merge reads every table");
    assert!(matches!(error, StoreError::Poisoned(_)), "{error}");
    drop(store);
    assert!(suspect::get(dir.path()).expect("readable").is_some(), "the store is marked suspect");
}

#[test]
fn write_fails_on_full_disk_and_succeeds_later() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = SimulatedDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), SMALL_SIZES, 7).expect("opens");
    let engine = Arc::new(engine);
    let threads = Threads::start(&engine, dir.path()).expect("started");
    let write = |number: u16| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, number.to_be_bytes().to_vec().into(), vec![1; 9_000].into());
        threads.wait_for_space(&engine, || engine.commit(std::slice::from_ref(&batch)))
    };
    write(0).expect("written");
    disk.fail_at(disk.calls() + 50, Fault::FullExceptOverwrites);
    let (number, error) =
        (1..).find_map(|number| Some((number, write(number).err()?))).expect("full");
    assert!(matches!(error, StoreError::Full(_)), "{error}");
    engine.health().expect("a full disk does not poison the store");
    disk.fail_at(u64::MAX, Fault::FullExceptOverwrites);
    write(number).expect("space is available again");
    for number in 0..=number {
        assert!(engine.get(Keyspace::Objects, &number.to_be_bytes()).expect("read").is_some());
    }
}

#[test]
fn idle_threads_sleep() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    fill(&store);
    thread::sleep(Duration::from_millis(100));
    let before = store.threads.generation();
    thread::sleep(Duration::from_millis(100));
    let wakeups = store.threads.generation() - before;
    assert!(wakeups < 20, "they woke each other {wakeups} times");
}

#[test]
fn deleted_objects_are_reclaimed() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    fill(&store);
    let full_stats = store.stats();
    // Values that the cleaner has moved count twice until their tables are merged.
    assert!(full_stats.approximate_objects >= OBJECTS.into(), "{full_stats:?}");
    store.drop_range(Keyspace::Objects, &full_range()).expect("dropped");
    let is_empty = |stats: StoreStats| {
        stats.disk_bytes <= full_stats.disk_bytes / 4 && stats.approximate_objects == 0
    };
    store.set_disk_level(DiskLevel::Reserve);
    while !is_empty(store.stats()) {
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn retry_skips_committed_groups() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = LogStore::open(dir.path()).expect("opens");
    // Each batch is large enough to form its own group.
    let batches = [1, 2, 3].map(|byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![1].into(), vec![byte; MAX_COMMIT_BYTES / 2 + 1].into());
        batch
    });
    // Simulate a write that ran out of space at its third group.
    store.write(&batches[..2]).expect("written");
    *store.committed_prefix.lock() = batches[..2].to_vec();
    store.write(&batches).expect("written");
    assert_eq!(store.stats().syncs, 3);
    store.write(&batches).expect("written");
    assert_eq!(store.stats().syncs, 6, "only a retry skips batches");
}

#[test]
fn commit_on_full_disk_times_out_with_idle_threads() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = LogStore::open(dir.path()).expect("opens");
    assert!(matches!(store.write_with(|_| Ok(false)), Err(StoreError::Full(_))));
}
