use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;

use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::ReadStore;
use stator_core::random::Random;

use super::*;
use crate::lsm::tests::{OldStore, walk_files};
use crate::{DiskSettings, OpenedStore, copy_range, is_readable, open_on_disk};

const OBJECTS: u32 = 3_000;

type Model = BTreeMap<Bytes, Bytes>;

fn key(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn full_range() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

fn create_old_store(dir: &Path) -> (OldStore, Model) {
    let store = OldStore::open(dir);
    let mut batch = Batch::new();
    let mut model = Model::new();
    for number in 0..OBJECTS {
        let value = Bytes::from(vec![number as u8; if number % 3 == 0 { 2_000 } else { 50 }]);
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, key(number), value.clone());
        }
        model.insert(key(number), value);
    }
    store.write(&batch);
    (store, model)
}

fn open(dir: &Path) -> OpenedStore {
    open_on_disk(dir, &DiskSettings::default()).expect("opens")
}

/// Ends a conversion after this many batches of objects, as a crash would.
fn convert_partly(dir: &Path, mut batches: u32) {
    let stop = |_| {
        batches -= 1;
        if batches == 0 {
            resume_unwind(Box::new(()));
        }
    };
    assert!(catch_unwind(AssertUnwindSafe(|| convert(dir, stop))).is_err(), "it is interrupted");
}

#[track_caller]
fn check(dir: &Path, model: &Model, is_converted: bool) {
    let OpenedStore { store, needs_conversion, .. } = open(dir);
    assert_eq!(needs_conversion, !is_converted);
    let items = store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("scanned");
    let actual: Model =
        items.into_iter().map(|item| (item.key, item.value.expect("intact"))).collect();
    assert!(actual == *model, "{} and {} objects", actual.len(), model.len());
    for key in (0..OBJECTS).step_by(7).map(key) {
        assert_eq!(store.get(Keyspace::Objects, &key), Ok(model.get(&key).cloned()));
    }
    for keyspace in [Keyspace::Hints, Keyspace::Meta] {
        let items = store.scan(keyspace, &full_range(), usize::MAX).expect("scanned");
        assert_eq!(items.len(), OBJECTS as usize, "{}", keyspace.name());
    }
}

/// Writes to the new store, as 0.2.0 and 0.3.0 did during a conversion.
fn write_meanwhile(dir: &Path, model: &mut Model, random: &mut Random) {
    let store = LogStore::open_overlay(dir).expect("opens");
    let mut batch = Batch::new();
    for _ in 0..300 {
        let key = key(random.below(OBJECTS + 500));
        if random.below(2) == 0 {
            batch.delete(Keyspace::Objects, key.clone());
            model.remove(&key);
        } else {
            let value = Bytes::from(vec![random.bits() as u8; random.below(1_000) as usize]);
            batch.put(Keyspace::Objects, key.clone(), value.clone());
            model.insert(key, value);
        }
    }
    store.write(&[batch]).expect("written");
    // Deletions must outlast merges. A merge pauses in proportion to its thread's CPU time, so it gets a new thread.
    thread::scope(|scope| {
        scope.spawn(|| {
            store.engine.seal();
            store.engine.flush().expect("flushed");
            while store.engine.merge(DiskLevel::Reserve).expect("merged") {}
        });
    });
}

#[test]
fn interrupted_conversion_keeps_the_entries_of_the_new_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_, mut model) = create_old_store(dir.path());
    check(dir.path(), &model, false);
    assert_eq!(Stage::detect(dir.path()).ok(), Some(Stage::Old), "reading converts nothing");
    let mut random = Random::from_seed([5; 32]);
    for batches in [1, 6, 11] {
        convert_partly(dir.path(), batches);
        write_meanwhile(dir.path(), &mut model, &mut random);
        check(dir.path(), &model, false);
    }
    convert(dir.path(), drop).expect("converted");
    check(dir.path(), &model, true);
    assert!(!old_dir(dir.path()).exists() && !dir.path().join(PROGRESS_FILE).exists());
}

#[test]
fn conversion_resumes_only_from_a_valid_progress_file() {
    for is_valid in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let (_, model) = create_old_store(dir.path());
        // The batches so far have 1,023 objects.
        convert_partly(dir.path(), 10);
        save_progress(dir.path(), Keyspace::Objects, &key(1_000)).expect("written");
        if !is_valid {
            fs::write(dir.path().join(PROGRESS_FILE), [2, 0, 0, 0, 0, 0]).expect("written");
        }
        convert(dir.path(), drop).expect("converted");
        check(dir.path(), &model, true);
    }
}

/// If the open succeeded, the partial copy would look complete.
#[test]
fn open_fails_if_old_store_is_missing() {
    let dir = tempfile::tempdir().expect("a directory");
    create_old_store(dir.path());
    convert_partly(dir.path(), 1);
    fs::remove_dir_all(old_dir(dir.path())).expect("removed");
    let error = convert(dir.path(), drop).expect_err("a part is missing");
    assert!(error.to_string().contains("only partly copied"), "{error}");
}

#[test]
fn check_for_room_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    create_old_store(dir.path());
    let files = walk_files(dir.path());
    let error = check_room_to_convert(dir.path(), 1 << 60).expect_err("no disk is that large");
    assert!(matches!(error, OpenError::NoRoomToConvert { .. }), "{error}");
    assert_eq!(walk_files(dir.path()), files);
    check_room_to_convert(dir.path(), 0).expect("the copy fits");
}

#[test]
fn damaged_value_leaves_the_store_to_a_salvage_unless_it_was_replaced() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old, model) = create_old_store(dir.path());
    old.write_damaged(Keyspace::Objects, &key(700));
    drop(old);
    convert(dir.path(), drop).expect("damage is no error");
    let opened = open(dir.path());
    assert!(opened.needs_conversion && opened.suspect_reason.is_some());
    let result = opened.store.get(Keyspace::Objects, &key(700));
    assert!(matches!(result, Err(StoreError::Corrupt { .. })), "{result:?}");
    drop(opened);

    let mut repair = Batch::new();
    repair.put(Keyspace::Objects, key(700), model[&key(700)].clone());
    LogStore::open_overlay(dir.path()).expect("opens").write(&[repair]).expect("written");
    convert(dir.path(), drop).expect("converted");
    check(dir.path(), &model, true);
}

#[test]
fn ranges_beside_a_damaged_block_can_be_salvaged() {
    let dir = tempfile::tempdir().expect("a directory");
    let old = OldStore::open(dir.path());
    let mut batch = Batch::new();
    for number in 0..2000_u16 {
        batch.put(Keyspace::Objects, number.to_be_bytes().to_vec().into(), vec![7; 100].into());
    }
    old.write(&batch);
    let files = old.flush().into_iter();
    let table = files.max_by_key(|path| fs::metadata(path).expect("there").len()).expect("a table");
    let mut content = fs::read(&table).expect("readable");
    let offset = content.len() / 3;
    content[offset] ^= 0x10;
    fs::write(&table, content).expect("written");

    convert(dir.path(), drop).expect("damage is no error");
    let OpenedStore { store, suspect_reason, .. } = open(dir.path());
    assert!(suspect_reason.is_some_and(|reason| reason.contains("a scan failed")));
    let copy = crate::MemoryStore::new();
    let mut lost_ranges = 0;
    for first_byte in 0..8 {
        let range = KeyRange { from: vec![first_byte].into(), to: vec![first_byte].into() };
        let is_intact = is_readable(&*store, Keyspace::Objects, &range).expect("checked");
        assert_eq!(copy_range(&*store, &copy, Keyspace::Objects, &range).is_ok(), is_intact);
        lost_ranges += usize::from(!is_intact);
    }
    assert!((1..=2).contains(&lost_ranges), "{lost_ranges}");
    let copied = copy.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("intact");
    assert!(copied.len() >= 2000 - 256 * lost_ranges);
}
