//! Damage in the part of the log that is replayed at startup: losses are reported, and all other data
//! survives.

use std::fs;
use std::path::{Path, PathBuf};

use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store, StoreError};
use stator_store::{DiskSettings, OpenError, OpenedStore, open_on_disk};
use tempfile::TempDir;

use crate::engines::{get, open_log, put_batch};

/// Creates a closed store with three objects, each in its own commit.
fn closed_store() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_log(dir.path());
    for pair in [("key-a", "value-a"), ("key-b", "value-b"), ("key-c", "value-c")] {
        store.write(&[put_batch(&[pair])]).expect("written");
    }
    dir
}

fn open(dir: &Path) -> Result<OpenedStore, OpenError> {
    open_on_disk(dir, &DiskSettings::default())
}

/// Corrupts the first byte of `text` in the log. Returns the file's path and new contents.
fn damage(dir: &Path, text: &str) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(dir.join("data")).expect("readable");
    let damaged_file = files.map(|entry| entry.expect("readable").path()).find_map(|path| {
        let mut content = fs::read(&path).expect("readable");
        let offset = content.windows(text.len()).position(|window| window == text.as_bytes())?;
        content[offset] ^= 0x10;
        Some((path, content))
    });
    let (path, content) = damaged_file.expect("it is in the log");
    fs::write(&path, &content).expect("written");
    (path, content)
}

#[test]
fn damaged_value_fails_until_overwritten() {
    let dir = closed_store();
    damage(dir.path(), "value-b");
    for _ in 0..2 {
        let OpenedStore { store, torn_tail, suspect_reason, .. } = open(dir.path()).expect("opens");
        assert_eq!((torn_tail, suspect_reason), (None, None));
        let result = store.get(Keyspace::Objects, b"key-b");
        assert!(matches!(result, Err(StoreError::Corrupt { .. })), "{result:?}");
        assert_eq!(get(&*store, "key-a").as_deref(), Some("value-a"));
        assert_eq!(get(&*store, "key-c").as_deref(), Some("value-c"));
    }
    let store = open_log(dir.path());
    store.write(&[put_batch(&[("key-b", "again")])]).expect("written");
    drop(store);
    assert_eq!(get(&open_log(dir.path()), "key-b").as_deref(), Some("again"));
}

#[test]
fn corrupt_tail_after_clean_stop_is_damage() {
    let dir = closed_store();
    damage(dir.path(), "value-c");
    let OpenedStore { store, torn_tail, gap, .. } = open(dir.path()).expect("opens");
    assert_eq!((torn_tail, gap), (None, None));
    let result = store.get(Keyspace::Objects, b"key-c");
    assert!(matches!(result, Err(StoreError::Corrupt { .. })), "{result:?}");
}

#[test]
fn damaged_meta_record_marks_store_suspect() {
    let dir = closed_store();
    let store = open_log(dir.path());
    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, "round".into(), "value-of-round".into());
    store.write(&[batch]).expect("written");
    store.write(&[put_batch(&[("key-d", "value-d")])]).expect("written");
    drop(store);
    damage(dir.path(), "value-of-round");
    let reason = open(dir.path()).expect("opens").suspect_reason.expect("marked");
    assert!(reason.contains("meta"), "{reason}");
}

#[test]
fn log_with_damaged_key_is_read_only() {
    for lost_key in ["key-b", "key-c"] {
        let dir = closed_store();
        let (path, content) = damage(dir.path(), lost_key);
        for _ in 0..2 {
            let OpenedStore { store, torn_tail, gap, .. } = open(dir.path()).expect("opens");
            let text = gap.expect("the lost key is unknown").to_string();
            assert!(text.contains("can't be read beyond byte"), "{text}");
            assert_eq!(torn_tail, None);
            for key in ["key-a", "key-b", "key-c"] {
                assert_eq!(get(&*store, key).is_none(), key == lost_key, "{key}");
            }
            let result = store.write(&[put_batch(&[("key-d", "value-d")])]);
            assert!(matches!(result, Err(StoreError::Poisoned(_))), "{result:?}");
            drop(store);
            assert!(fs::read(&path).expect("readable") == content, "nothing was changed");
        }
    }
}

#[test]
fn torn_tail_after_crash_is_dropped_and_reported() {
    for text in ["value-c", "key-c"] {
        let dir = closed_store();
        // Simulate a crash by removing the end mark, the only sign of a clean stop.
        fs::remove_file(dir.path().join("data/log-end")).expect("removed");
        damage(dir.path(), text);
        let OpenedStore { store, torn_tail, suspect_reason, .. } = open(dir.path()).expect("opens");
        assert!(torn_tail.is_some_and(|torn| torn.bytes > 0), "{text}");
        assert_eq!(suspect_reason, None);
        assert_eq!(get(&*store, "key-b").as_deref(), Some("value-b"));
        assert_eq!(get(&*store, "key-c"), None);
        store.write(&[put_batch(&[("key-c", "again")])]).expect("written");
        drop(store);
        let OpenedStore { store, torn_tail, .. } = open(dir.path()).expect("opens");
        assert_eq!(torn_tail, None);
        assert_eq!(get(&*store, "key-c").as_deref(), Some("again"));
    }
}
