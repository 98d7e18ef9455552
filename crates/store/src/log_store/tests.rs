use std::cmp::Reverse;
use std::thread;
use std::time::Duration;

use super::*;
use crate::disk::{Fault, SimulatedDisk};
use crate::index::{Table, table_name, table_number};

const SMALL: Sizes = Sizes {
    segment: 64 << 10,
    memtable: 8 << 10,
    logged: 1 << 20,
    table: 8 << 10,
    first_level: 32 << 10,
};
const OBJECTS: u16 = 3_000;

fn open(dir: &Path) -> LogStore {
    LogStore::open_with(dir, SMALL, false).expect("opens")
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
    while store.engine.sealed() > 0 || store.engine.merge(false).expect("merged") {
        thread::sleep(Duration::from_millis(5));
    }
}

fn everything() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

/// Damages the table with the first keys. The newest ones may be hidden, since a start reads the log's end again.
fn damage_a_table(dir: &Path) {
    let data = dir.join("data");
    let folder = Folder::open(data.clone(), OPEN_FILES).expect("opens");
    let names =
        fs::read_dir(&data).expect("readable").map(|entry| entry.expect("readable").file_name());
    let numbers = names.filter_map(|name| table_number(&name.to_string_lossy()));
    let tables = numbers.map(|number| Table::open(&folder, number).expect("whole"));
    // Of a table and the one that it was merged into, the latter counts.
    let first = tables.min_by_key(|table| (table.first_key.clone(), Reverse(table.number)));
    let path = data.join(table_name(first.expect("a table").number));
    let mut content = fs::read(&path).expect("readable");
    content[100] ^= 1;
    fs::write(&path, content).expect("written");
}

#[test]
fn a_damaged_table_stops_the_store_and_marks_it_for_its_next_opening() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(&open(dir.path()));
    damage_a_table(dir.path());

    let store = open(dir.path());
    let outcomes = (0..OBJECTS).map(|number| {
        let found = store.get(Keyspace::Objects, &number.to_be_bytes());
        assert!(found.clone().is_err() || found == Ok(Some(value(number))), "{number}: {found:?}");
        found.is_ok()
    });
    let damaged = outcomes.filter(|is_whole| !is_whole).count();
    assert!((1..100).contains(&damaged), "a block has a few dozen entries, not {damaged}");
    let error = store.scan(Keyspace::Objects, &everything(), usize::MAX).expect_err("damaged");
    assert!(matches!(error, StoreError::Damaged(_)), "{error}");
    assert!(matches!(store.write(&[Batch::new()]), Err(StoreError::Poisoned(_))));
    let why = suspect::get(dir.path()).expect("readable").expect("marked");
    assert!(why.contains(".table is damaged"), "{why}");
}

#[test]
fn damage_that_a_merge_meets_marks_the_store_too() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(&open(dir.path()));
    damage_a_table(dir.path());
    let store = open(dir.path());
    let write = |number: u32| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, (number as u16).to_be_bytes().to_vec().into(), value(0));
        store.write(&[batch])
    };
    let error = (0..).find_map(|number| write(number).err()).expect("a merge reads every table");
    assert!(matches!(error, StoreError::Poisoned(_)), "{error}");
    drop(store);
    assert!(suspect::get(dir.path()).expect("readable").is_some(), "the next start looks at it");
}

#[test]
fn a_writer_that_finds_no_room_is_told_so_and_can_go_on_later() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = SimulatedDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), SMALL, 7).expect("opens");
    let engine = Arc::new(engine);
    let threads = Threads::start(&engine, dir.path()).expect("started");
    let write = |number: u16| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, number.to_be_bytes().to_vec().into(), vec![1; 9_000].into());
        threads.wait_for_room(&engine, || engine.commit(std::slice::from_ref(&batch)))
    };
    write(0).expect("written");
    disk.fail_at(disk.calls() + 50, Fault::FullToNewData);
    let (number, error) =
        (1..).find_map(|number| Some((number, write(number).err()?))).expect("full");
    assert!(matches!(error, StoreError::Full(_)), "{error}");
    engine.health().expect("it waits for room");
    disk.fail_at(u64::MAX, Fault::FullToNewData);
    write(number).expect("there is room again");
    for number in 0..=number {
        assert!(engine.get(Keyspace::Objects, &number.to_be_bytes()).expect("read").is_some());
    }
}

#[test]
fn the_threads_of_an_idle_store_sleep() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    fill(&store);
    thread::sleep(Duration::from_millis(100));
    let before = store.threads.changes();
    thread::sleep(Duration::from_millis(100));
    let steps = store.threads.changes() - before;
    assert!(steps < 20, "they woke each other {steps} times");
}

#[test]
fn the_space_of_deleted_objects_comes_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    fill(&store);
    let full = store.stats();
    // Values that the cleaner has moved count twice until their tables are merged.
    assert!(full.approximate_objects >= OBJECTS.into(), "{full:?}");
    store.drop_range(Keyspace::Objects, &everything()).expect("dropped");
    let is_empty =
        |now: StoreStats| now.disk_bytes <= full.disk_bytes / 4 && now.approximate_objects == 0;
    while !is_empty(store.stats()) {
        store.reclaim();
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_retry_does_not_write_old_values_over_newer_ones() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = LogStore::open(dir.path()).expect("opens");
    // Each is a group of its own.
    let batches = [1, 2, 3].map(|byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![1].into(), vec![byte; MOST_AT_ONCE / 2 + 1].into());
        batch
    });
    // As after a write that found no room for its third group.
    store.write(&batches[..2]).expect("written");
    *store.committed.lock().expect("not poisoned") = batches[..2].to_vec();
    store.write(&batches).expect("written");
    assert_eq!(store.stats().syncs, 3);
    store.write(&batches).expect("written");
    assert_eq!(store.stats().syncs, 6, "only a retry skips batches");
}

#[test]
fn a_commit_without_room_ends_although_the_threads_need_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = LogStore::open(dir.path()).expect("opens");
    assert!(matches!(store.write_by(|_| Ok(false)), Err(StoreError::Full(_))));
}
