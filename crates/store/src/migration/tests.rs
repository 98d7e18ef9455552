use std::fs;
use std::time::Duration;

use stator_core::random::Random;

use super::*;
use crate::{DiskEngine, FjallSettings, open_on_disk};

const OBJECTS: u32 = 3_000;

type Model = BTreeMap<Bytes, Bytes>;

fn key(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn settings() -> DiskSettings {
    DiskSettings { engine: DiskEngine::Log, ..DiskSettings::default() }
}

fn full_range() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

fn create_old_store(dir: &Path) -> Model {
    let store = FjallStore::open(dir, &FjallSettings::default()).expect("opens");
    let (mut batch, mut model) = (Batch::new(), Model::new());
    for number in 0..OBJECTS {
        let value = Bytes::from(vec![number as u8; if number % 3 == 0 { 2_000 } else { 50 }]);
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, key(number), value.clone());
        }
        model.insert(key(number), value);
    }
    store.write(&[batch]).expect("written");
    store.sync().expect("synced");
    model
}

fn open(dir: &Path) -> MigratingStore {
    MigratingStore::open(dir, &settings()).expect("opens").0
}

fn check(store: &MigratingStore, model: &Model, random: &mut Random) {
    let items = store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("scanned");
    let actual: Model =
        items.into_iter().map(|item| (item.key, item.value.expect("intact"))).collect();
    assert!(actual == *model, "{} and {} objects", actual.len(), model.len());
    let from = key(random.below(OBJECTS));
    let range = KeyRange { from: from.clone(), to: Bytes::new() };
    let page = store.scan(Keyspace::Objects, &range, 10).expect("scanned");
    let expected: Vec<&Bytes> = model.range(from.clone()..).take(10).map(|(key, _)| key).collect();
    assert_eq!(page.iter().map(|item| &item.key).collect::<Vec<_>>(), expected);
    let page = store.scan_backward(Keyspace::Objects, &(Bytes::new()..from.clone()), 10);
    let page =
        page.expect("scanned").into_iter().map(|item| (item.key, item.value.expect("intact")));
    let expected =
        model.range(..from).rev().take(10).map(|(key, value)| (key.clone(), value.clone()));
    assert!(page.eq(expected));
}

/// Uses a new thread, because a merge pauses in proportion to the CPU time that its thread has used.
fn merge_all_tables(store: &MigratingStore) {
    let engine = &store.stores.new.engine;
    thread::scope(|scope| {
        scope.spawn(|| {
            engine.seal();
            engine.flush().expect("flushed");
            while engine.merge(true).expect("merged") {}
        });
    });
}

#[test]
fn migration_survives_writes_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut model = create_old_store(dir.path());
    let mut random = Random::from_seed([5; 32]);
    let mut open_count = 0;
    while Layers::detect(dir.path(), &settings()).expect("readable") == Layers::Both {
        open_count += 1;
        let store = open(dir.path());
        for _ in 0..10 {
            let mut batch = Batch::new();
            for _ in 0..10 {
                let key = key(random.below(OBJECTS + 500));
                if random.below(2) == 0 {
                    batch.delete(Keyspace::Objects, key.clone());
                    model.remove(&key);
                } else {
                    let value =
                        Bytes::from(vec![random.bits() as u8; random.below(1_000) as usize]);
                    batch.put(Keyspace::Objects, key.clone(), value.clone());
                    model.insert(key, value);
                }
            }
            store.write(&[batch]).expect("written");
        }
        // Deletions must hide old objects, however often tables are merged.
        merge_all_tables(&store);
        check(&store, &model, &mut random);
        thread::sleep(Duration::from_millis(20 * open_count));
    }
    assert!(open_count > 2, "it was never interrupted");
    let store = LogStore::open(dir.path()).expect("opens");
    for keyspace in Keyspace::ALL {
        let items = store.scan(keyspace, &full_range(), usize::MAX).expect("scanned");
        let expected = if keyspace == Keyspace::Objects { model.len() } else { OBJECTS as usize };
        assert_eq!(items.len(), expected, "{}", keyspace.name());
    }
}

#[test]
fn corrupt_progress_file_skips_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let model = create_old_store(dir.path());
    drop(open(dir.path()));
    // Write garbage that must not be taken to mean that all objects were copied.
    fs::write(dir.path().join(copy::PROGRESS_FILE), [2, 0, 0, 0, 0, 0]).expect("written");
    let store = open(dir.path());
    check(&store, &model, &mut Random::from_seed([7; 32]));
    while store.stats().migrated_percent.is_some() {
        thread::sleep(Duration::from_millis(5));
    }
    drop(store);
    let store = LogStore::open(dir.path()).expect("opens");
    let items = store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("scanned");
    assert_eq!(items.len(), model.len());
}

/// If the open succeeded, the partial copy would look complete.
#[test]
fn open_fails_if_old_store_is_missing() {
    let dir = tempfile::tempdir().expect("a directory");
    create_old_store(dir.path());
    drop(open(dir.path()));
    fs::remove_dir_all(dir.path().join("fjall")).expect("removed");
    let error = MigratingStore::open(dir.path(), &settings()).expect_err("a part is missing");
    assert!(error.to_string().contains("only partly copied"), "{error}");
}

#[test]
fn migration_waits_for_disk_space() {
    let dir = tempfile::tempdir().expect("a directory");
    create_old_store(dir.path());
    let settings = DiskSettings { min_free_bytes: 1 << 60, ..settings() };
    for _ in 0..2 {
        let opened = open_on_disk(dir.path(), &settings).expect("opens");
        assert!(opened.missing_bytes.is_some_and(|bytes| bytes > 1 << 59));
        let value = opened.store.get(Keyspace::Objects, &key(1)).expect("read");
        assert!(value.is_some());
    }
    assert!(FjallStore::exists_in(dir.path()));
}

#[test]
fn scan_returns_all_interleaved_keys_of_both_layers() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut model = create_old_store(dir.path());
    let store = open(dir.path());
    store.stores.is_stopping.store(true, Ordering::Release);
    let mut batch = Batch::new();
    for number in 0..OBJECTS {
        let key = next_key(&key(number));
        batch.put(Keyspace::Objects, key.clone(), key.clone());
        model.insert(key.clone(), key);
    }
    store.write(&[batch]).expect("written");
    check(&store, &model, &mut Random::from_seed([3; 32]));
}
