//! Bit rot: damaged bytes either cause an error that names the key, or prevent the store from opening. They
//! are never served, while intact data still is.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, Store, StoreError};
use stator_store::{
    DiskEngine, DiskSettings, FjallSettings, FjallStore, MemoryDisk, OpenedStore, clear_suspect,
    copy_range, is_readable, open_on_disk,
};

use crate::engines::{full_range, open_fjall, put_batch};

/// Asserts that `b` is reported as damaged, and that `a` and `c` are intact.
fn assert_b_is_damaged(store: &impl Store) {
    let error = StoreError::Corrupt { keyspace: Keyspace::Objects, key: "62".into() };
    assert!(error.to_string().contains("62"));
    assert_eq!(store.get(Keyspace::Objects, b"b"), Err(error.clone()));
    let items = store.scan(Keyspace::Objects, &full_range(), 10).expect("the scan continues");
    let actual: Vec<_> = items.into_iter().map(|item| (item.key, item.value)).collect();
    let expected =
        [("a".into(), Ok("1".into())), ("b".into(), Err(error)), ("c".into(), Ok("3".into()))];
    assert_eq!(actual, expected);
}

#[test]
fn damaged_memory_record_error_names_key() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put_batch(&[("a", "1"), ("b", "2"), ("c", "3")])]).expect("written");
    disk.corrupt(Keyspace::Objects, b"b").expect("it is there");
    assert_b_is_damaged(&store);
}

#[test]
fn damaged_disk_record_error_names_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_fjall(dir.path());
    store.write(&[put_batch(&[("a", "1"), ("b", "2"), ("c", "3")])]).expect("written");
    store.sync().expect("synced");
    drop(store);
    // Store the intact record of `a` under the wrong key.
    with_engine(dir.path(), |objects| {
        let misplaced = objects.get("a").expect("readable").expect("there");
        objects.insert("b", misplaced).expect("written");
    });
    let store = open_fjall(dir.path());
    assert_b_is_damaged(&store);
    store.write(&[put_batch(&[("b", "2")])]).expect("a write heals it");
    assert_eq!(store.get(Keyspace::Objects, b"b"), Ok(Some("2".into())));
    drop(store);
    with_engine(dir.path(), |objects| objects.insert("c", [1, 2]).expect("written"));
    let store = open_fjall(dir.path());
    assert!(matches!(store.get(Keyspace::Objects, b"c"), Err(StoreError::Corrupt { .. })));
    store.drop_range(Keyspace::Objects, &full_range()).expect("damaged ones can be dropped");
    assert_eq!(store.get(Keyspace::Objects, b"c"), Ok(None));
}

/// Accesses the objects keyspace directly through fjall, bypassing the store.
fn with_engine(dir: &Path, action: impl FnOnce(&fjall::Keyspace)) {
    let database = Database::builder(dir).open().expect("opens");
    let objects = database.keyspace("objects", KeyspaceCreateOptions::default).expect("opens");
    action(&objects);
    database.persist(PersistMode::SyncAll).expect("synced");
}

const OBJECTS: u8 = 40;

/// Even numbers give inline values, and odd ones go to the value log.
fn value(number: u8) -> Bytes {
    vec![number; if number.is_multiple_of(2) { 300 } else { 3000 }].into()
}

/// Creates a closed store whose objects have all been flushed to tables and the value log.
fn flushed_store() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_fjall(dir.path());
    let mut batch = Batch::new();
    for number in 0..OBJECTS {
        batch.put(Keyspace::Objects, vec![number].into(), value(number));
    }
    store.write(&[batch]).expect("written");
    store.sync().expect("synced");
    drop(store);
    flush(dir.path());
    dir
}

/// Flushes all objects to tables, and removes the journal, whose replay would mask damage to them.
fn flush(dir: &Path) {
    with_engine(dir, |objects| {
        objects.rotate_memtable_and_wait().expect("flushed");
    });
    for file in walk_files(dir).filter(|path| path.extension().is_some_and(|e| e == "jnl")) {
        fs::remove_file(file).expect("removed");
    }
}

fn walk_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let mut pending_dirs = vec![dir.to_path_buf()];
    let mut files = Vec::new();
    while let Some(dir) = pending_dirs.pop() {
        for entry in fs::read_dir(dir).expect("readable") {
            let path = entry.expect("readable").path();
            if path.is_dir() { pending_dirs.push(path) } else { files.push(path) }
        }
    }
    files.sort();
    files.into_iter()
}

#[test]
fn flipped_bytes_in_tables_and_value_logs_are_never_served() {
    let dir = flushed_store();
    let mut detections = 0;
    let data_files = walk_files(dir.path()).filter(|path| {
        let parent = path.parent().and_then(Path::file_name);
        parent.is_some_and(|name| name == "tables" || name == "blobs")
    });
    for file in data_files {
        let intact = fs::read(&file).expect("readable");
        for offset in (0..intact.len()).step_by((intact.len() / 40).max(1)) {
            let mut damaged = intact.clone();
            damaged[offset] ^= 0x10;
            fs::write(&file, &damaged).expect("written");
            detections += count_damage(dir.path());
            fs::write(&file, &intact).expect("written");
        }
    }
    assert!(detections > 40, "only {detections} flips were noticed");
    assert_eq!(count_damage(dir.path()), 0, "healed");
}

/// Counts the failing reads, or returns 1 if the store doesn't open. Asserts that all other reads return the
/// original value.
fn count_damage(dir: &Path) -> usize {
    let Ok(store) = FjallStore::open(dir, &FjallSettings::default()) else {
        return 1;
    };
    let mut failures = 0;
    for number in 0..OBJECTS {
        match store.get(Keyspace::Objects, &[number]) {
            Ok(actual) => assert_eq!(actual, Some(value(number)), "served though damaged"),
            Err(StoreError::Corrupt { key, .. }) => {
                assert_eq!(key, format!("{number:02x}"));
                failures += 1;
            }
            Err(StoreError::Engine(_)) => failures += 1,
            Err(other) => panic!("{other}"),
        }
    }
    let Ok(items) = store.scan(Keyspace::Objects, &full_range(), usize::MAX) else {
        return failures + 1;
    };
    assert_eq!(items.len(), usize::from(OBJECTS), "a damaged entry is an item");
    for item in items {
        match item.value {
            Ok(actual) => assert_eq!(actual, value(item.key[0]), "served though damaged"),
            Err(_) => failures += 1,
        }
    }
    failures
}

/// The number of small objects, many of which share a block. Each key is a 2-byte number.
const SMALL_OBJECTS: u16 = 2000;

/// Creates a store of small objects, flushes them to tables, and damages one block.
fn store_with_damaged_block() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_fjall(dir.path());
    store.write(&[small_objects(0..SMALL_OBJECTS)]).expect("written");
    store.sync().expect("synced");
    drop(store);
    flush(dir.path());
    let table = walk_files(dir.path())
        .filter(|path| path.parent().is_some_and(|parent| parent.ends_with("tables")))
        .max_by_key(|path| fs::metadata(path).expect("there").len())
        .expect("a table");
    let mut content = fs::read(&table).expect("readable");
    let offset = content.len() / 3;
    content[offset] ^= 0x10;
    fs::write(&table, content).expect("written");
    dir
}

fn small_objects(numbers: std::ops::Range<u16>) -> Batch {
    let mut batch = Batch::new();
    for number in numbers {
        let value = [&number.to_be_bytes()[..], &[7; 100]].concat();
        batch.put(Keyspace::Objects, number.to_be_bytes().to_vec().into(), value.into());
    }
    batch
}

/// The range of keys with this first byte, which covers at most 256 of the small objects.
fn prefix_range(first_byte: u8) -> KeyRange {
    KeyRange { from: vec![first_byte].into(), to: vec![first_byte].into() }
}

#[test]
fn scan_of_damaged_block_poisons_and_marks_store() {
    let dir = store_with_damaged_block();
    let settings = DiskSettings { engine: DiskEngine::Fjall, ..DiskSettings::default() };
    let open = || open_on_disk(dir.path(), &settings).expect("opens with the engine that made it");
    let OpenedStore { store, suspect_reason, .. } = open();
    assert_eq!(suspect_reason, None);
    assert_eq!(store.health(), Ok(()));
    let error = store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect_err("damaged");
    assert!(matches!(error, StoreError::Damaged(_)), "{error}");
    assert!(matches!(store.health(), Err(StoreError::Poisoned(_))));
    let write_error =
        store.write(&[put_batch(&[("a", "1")])]).expect_err("nothing is written any more");
    assert!(matches!(write_error, StoreError::Poisoned(_)), "{write_error}");
    drop(store);

    let reason = open().suspect_reason.expect("marked");
    assert!(reason.contains("a scan failed"), "{reason}");
    clear_suspect(dir.path()).expect("cleared");
    assert_eq!(open().suspect_reason, None);
}

#[test]
fn salvage_copies_intact_ranges_and_reports_others() {
    let (dir, copy_dir) = (store_with_damaged_block(), tempfile::tempdir().expect("a directory"));
    let (store, copy) = (open_fjall(dir.path()), open_fjall(copy_dir.path()));
    let mut lost_prefixes = Vec::new();
    for first_byte in 0..=u8::MAX {
        let range = prefix_range(first_byte);
        let is_intact = is_readable(&store, Keyspace::Objects, &range).expect("checked");
        let result = copy_range(&store, &copy, Keyspace::Objects, &range);
        assert_eq!(result.is_ok(), is_intact, "{first_byte}");
        if !is_intact {
            lost_prefixes.push(first_byte);
            copy.drop_range(Keyspace::Objects, &range).expect("dropped");
        }
    }
    assert!(
        !lost_prefixes.is_empty() && lost_prefixes.len() <= 2,
        "a block has less than a kilobyte: {lost_prefixes:?}"
    );
    copy.sync().expect("synced");
    drop(copy);

    let expected = (0..SMALL_OBJECTS)
        .filter(|number| !lost_prefixes.contains(&number.to_be_bytes()[0]))
        .map(|number| number.to_be_bytes().to_vec().into());
    let copy = open_fjall(copy_dir.path());
    let items = copy.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("intact");
    let keys: Vec<Bytes> = items.iter().map(|item| item.key.clone()).collect();
    assert_eq!(keys, expected.collect::<Vec<Bytes>>());
    for item in items {
        assert_eq!(item.value.expect("intact")[..2], item.key[..], "under its own key");
    }
}
