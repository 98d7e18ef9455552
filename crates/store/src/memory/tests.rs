use super::*;

const KEYSPACE: Keyspace = Keyspace::Objects;

fn put(key: &'static str, value: &'static str) -> Batch {
    let mut batch = Batch::new();
    batch.put(KEYSPACE, key.into(), value.into());
    batch
}

fn get(store: &MemoryStore, key: &str) -> Option<String> {
    let value = store.get(KEYSPACE, key.as_bytes()).expect("readable");
    value.map(|value| String::from_utf8(value.to_vec()).expect("text"))
}

/// A disk with a synced `a` and three unsynced batches.
fn disk_with_unsynced_tail() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put("a", "0")]).expect("written");
    store.sync().expect("synced");
    let mut third = put("c", "3");
    third.delete(KEYSPACE, "b".into());
    store.write(&[put("a", "1"), put("b", "2")]).expect("written");
    store.write(&[third]).expect("written");
    disk
}

#[test]
fn unsynced_batches_are_visible() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put("a", "0")]).expect("written");
    assert_eq!(get(&store, "a").as_deref(), Some("0"));
    assert_eq!(disk.unsynced_batches(), 1);
}

#[test]
fn crash_keeps_exactly_requested_batches() {
    let cases = [
        (0, [Some("0"), None, None]),
        (1, [Some("1"), None, None]),
        (2, [Some("1"), Some("2"), None]),
        (3, [Some("1"), None, Some("3")]),
        (9, [Some("1"), None, Some("3")]),
    ];
    for (keep_count, expected) in cases {
        let disk = disk_with_unsynced_tail();
        assert_eq!(disk.unsynced_batches(), 3);
        disk.crash_keeping(keep_count);
        let store = disk.open();
        let actual = ["a", "b", "c"].map(|key| get(&store, key));
        assert_eq!(actual, expected.map(|value| value.map(str::to_owned)), "kept {keep_count}");
        assert_eq!(disk.unsynced_batches(), 0);
    }
}

#[test]
fn batches_kept_by_crash_are_durable() {
    let disk = disk_with_unsynced_tail();
    disk.crash_keeping(2);
    disk.crash_keeping(0);
    assert_eq!(get(&disk.open(), "b").as_deref(), Some("2"));
}

#[test]
fn batch_with_repeated_key_is_fully_undone() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put("a", "0")]).expect("written");
    store.sync().expect("synced");
    let mut batch = put("a", "1");
    batch.append(put("a", "2"));
    store.write(&[batch]).expect("written");
    let backup = disk.snapshot();
    disk.crash_keeping(0);
    assert_eq!(get(&disk.open(), "a").as_deref(), Some("0"));
    disk.restore(&backup);
    assert_eq!(get(&disk.open(), "a").as_deref(), Some("0"));
}

#[test]
fn crashed_store_fails_all_calls() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    disk.crash_keeping(0);
    assert!(store.get(KEYSPACE, b"a").is_err());
    assert!(store.write(&[put("a", "1")]).is_err());
    assert!(store.sync().is_err());
    assert_eq!(get(&disk.open(), "a"), None);
}

#[test]
fn snapshot_restores_only_synced_data() {
    let disk = disk_with_unsynced_tail();
    let backup = disk.snapshot();
    disk.restore(&backup);
    let store = disk.open();
    assert_eq!(get(&store, "a").as_deref(), Some("0"));
    assert_eq!(get(&store, "c"), None);
    store.write(&[put("a", "9"), put("z", "9")]).expect("written");
    store.sync().expect("synced");
    disk.restore(&backup);
    let store = disk.open();
    assert_eq!(get(&store, "a").as_deref(), Some("0"));
    assert_eq!(get(&store, "z"), None);
}

#[test]
fn wiped_disk_is_empty() {
    let disk = disk_with_unsynced_tail();
    disk.wipe();
    let store = disk.open();
    assert_eq!(get(&store, "a"), None);
    assert_eq!(store.stats(), StoreStats::default());
}

#[test]
fn damaged_record_fails_until_overwritten() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put("a", ""), put("b", "1")]).expect("written");
    assert_eq!(disk.corrupt(KEYSPACE, b"none"), None);
    assert_eq!(disk.corrupt(KEYSPACE, b"a"), Some(()));
    let error = store.get(KEYSPACE, b"a").expect_err("damaged");
    assert_eq!(error, StoreError::Corrupt { keyspace: KEYSPACE, key: "61".into() });
    let range = KeyRange { from: "".into(), to: "".into() };
    let items = store.scan(KEYSPACE, &range, 10).expect("scanned");
    assert!(items[0].value.is_err());
    assert!(items[1].value.is_ok());
    store.write(&[put("a", "2")]).expect("written");
    assert_eq!(get(&store, "a").as_deref(), Some("2"));
}

#[test]
fn fsync_errors_are_not_retried() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put("a", "1")]).expect("written");
    disk.fail_next_sync();
    assert!(matches!(store.sync(), Err(StoreError::Engine(_))));
    assert!(matches!(store.sync(), Err(StoreError::Poisoned(_))));
    assert!(matches!(store.write(&[put("b", "1")]), Err(StoreError::Poisoned(_))));
    let full_range = KeyRange { from: "".into(), to: "".into() };
    assert!(matches!(store.drop_range(KEYSPACE, &full_range), Err(StoreError::Poisoned(_))));
    assert_eq!(get(&store, "a").as_deref(), Some("1"));
    disk.crash_keeping(0);
    let store = disk.open();
    assert_eq!(get(&store, "a"), None);
    store.sync().expect("the fault affects only one sync");
}

#[test]
fn write_to_full_disk_poisons_store() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    disk.set_full();
    assert!(matches!(store.write(&[put("a", "1")]), Err(StoreError::Engine(_))));
    disk.clear_full();
    assert!(matches!(store.write(&[put("a", "1")]), Err(StoreError::Poisoned(_))));
    let store = disk.open();
    assert_eq!(get(&store, "a"), None);
    store.write(&[put("a", "1")]).expect("written");
}

#[test]
fn crash_may_leave_range_half_dropped() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    let mut batch = Batch::new();
    for number in 0..40_u8 {
        batch.put(KEYSPACE, vec![number].into(), Bytes::new());
    }
    store.write(&[batch]).expect("written");
    store.sync().expect("synced");
    let full_range = KeyRange { from: Bytes::new(), to: Bytes::new() };
    store.drop_range(KEYSPACE, &full_range).expect("dropped");
    assert_eq!(disk.unsynced_batches(), 3);
    disk.crash_keeping(1);
    assert_eq!(disk.open().scan(KEYSPACE, &full_range, 100).expect("scanned").len(), 24);
}

#[test]
fn byte_count_tracks_writes_and_rollback() {
    let disk = disk_with_unsynced_tail();
    let store = disk.open();
    assert_eq!(store.stats().disk_bytes, 2 * (1 + 4 + 1));
    assert_eq!(store.stats().approximate_objects, 2);
    disk.crash_keeping(0);
    assert_eq!(disk.open().stats().disk_bytes, 1 + 4 + 1);
}
