//! Damage in the part of the log that a start reads back: what is lost is told, and the rest is there.

use std::fs;
use std::path::{Path, PathBuf};

use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store, StoreError};
use stator_store::{DiskSettings, OpenError, Opened, open_on_disk};
use tempfile::TempDir;

use crate::engines::{get, open_log, puts};

/// Three objects, written one after the other.
fn closed_store() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_log(dir.path());
    for pair in [("key-a", "value-a"), ("key-b", "value-b"), ("key-c", "value-c")] {
        store.write(&[puts(&[pair])]).expect("written");
    }
    dir
}

fn open(dir: &Path) -> Result<Opened, OpenError> {
    open_on_disk(dir, &DiskSettings::default())
}

/// Changes the first byte of a text in the log. Returns the file and its new content.
fn damage(dir: &Path, text: &str) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(dir.join("data")).expect("readable");
    let found = files.map(|entry| entry.expect("readable").path()).find_map(|path| {
        let mut content = fs::read(&path).expect("readable");
        let at = content.windows(text.len()).position(|part| part == text.as_bytes())?;
        content[at] ^= 0x10;
        Some((path, content))
    });
    let (path, content) = found.expect("it is in the log");
    fs::write(&path, &content).expect("written");
    (path, content)
}

#[test]
fn a_damaged_value_is_an_error_of_its_key_until_it_is_written_again() {
    let dir = closed_store();
    damage(dir.path(), "value-b");
    for _ in 0..2 {
        let Opened { store, torn_tail, suspicion, .. } = open(dir.path()).expect("opens");
        assert_eq!((torn_tail, suspicion), (None, None));
        let found = store.get(Keyspace::Objects, b"key-b");
        assert!(matches!(found, Err(StoreError::Corrupt { .. })), "{found:?}");
        assert_eq!(get(&*store, "key-a").as_deref(), Some("value-a"));
        assert_eq!(get(&*store, "key-c").as_deref(), Some("value-c"));
    }
    let store = open_log(dir.path());
    store.write(&[puts(&[("key-b", "again")])]).expect("written");
    drop(store);
    assert_eq!(get(&open_log(dir.path()), "key-b").as_deref(), Some("again"));
}

#[test]
fn after_a_clean_stop_the_last_value_is_damaged_and_not_torn() {
    let dir = closed_store();
    damage(dir.path(), "value-c");
    let Opened { store, torn_tail, gap, .. } = open(dir.path()).expect("opens");
    assert_eq!((torn_tail, gap), (None, None));
    let found = store.get(Keyspace::Objects, b"key-c");
    assert!(matches!(found, Err(StoreError::Corrupt { .. })), "{found:?}");
}

#[test]
fn a_damaged_record_of_the_node_itself_makes_the_store_suspect() {
    let dir = closed_store();
    let store = open_log(dir.path());
    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, "round".into(), "value-of-round".into());
    store.write(&[batch]).expect("written");
    store.write(&[puts(&[("key-d", "value-d")])]).expect("written");
    drop(store);
    damage(dir.path(), "value-of-round");
    let why = open(dir.path()).expect("opens").suspicion.expect("marked");
    assert!(why.contains("meta"), "{why}");
}

#[test]
fn a_log_that_lost_a_key_can_only_be_read_and_is_left_as_it_is() {
    for lost in ["key-b", "key-c"] {
        let dir = closed_store();
        let (path, content) = damage(dir.path(), lost);
        for _ in 0..2 {
            let Opened { store, torn_tail, gap, .. } = open(dir.path()).expect("opens");
            let text = gap.expect("nobody knows which key was lost").to_string();
            assert!(text.contains("can't be read beyond byte"), "{text}");
            assert_eq!(torn_tail, None);
            for key in ["key-a", "key-b", "key-c"] {
                assert_eq!(get(&*store, key).is_none(), key == lost, "{key}");
            }
            let refused = store.write(&[puts(&[("key-d", "value-d")])]);
            assert!(matches!(refused, Err(StoreError::Poisoned(_))), "{refused:?}");
            drop(store);
            assert!(fs::read(&path).expect("readable") == content, "nothing was changed");
        }
    }
}

#[test]
fn after_a_crash_a_broken_end_is_left_out_and_told() {
    for text in ["value-c", "key-c"] {
        let dir = closed_store();
        // Only the mark tells a clean stop from a crash.
        fs::remove_file(dir.path().join("data/log-end")).expect("removed");
        damage(dir.path(), text);
        let Opened { store, torn_tail, suspicion, .. } = open(dir.path()).expect("opens");
        assert!(torn_tail.is_some_and(|torn| torn.bytes > 0), "{text}");
        assert_eq!(suspicion, None);
        assert_eq!(get(&*store, "key-b").as_deref(), Some("value-b"));
        assert_eq!(get(&*store, "key-c"), None);
        store.write(&[puts(&[("key-c", "again")])]).expect("written");
        drop(store);
        let Opened { store, torn_tail, .. } = open(dir.path()).expect("opens");
        assert_eq!(torn_tail, None);
        assert_eq!(get(&*store, "key-c").as_deref(), Some("again"));
    }
}
