//! Closing and reopening a store.

use std::fs;

use stator_core::protocol::store::Keyspace;
use stator_store::{LogStore, OpenError};

use crate::children::Child;
use crate::engines::{for_each_engine, full_range, get, keys, open_log, put_batch};

#[test]
fn data_survives_clean_close() {
    for_each_engine(|engine| {
        for round in 0..5 {
            let store = engine.open();
            assert_eq!(keys(&*store, &full_range(), 10).len(), round);
            let pairs = [("a", "0"), ("b", "1"), ("c", "2"), ("d", "3"), ("e", "4")];
            store.write(&[put_batch(&pairs[round..=round])]).expect("written");
            store.sync().expect("synced");
        }
        let store = engine.open();
        assert_eq!(get(&*store, "e").as_deref(), Some("4"));
    });
}

#[test]
fn delete_survives_reopen() {
    for_each_engine(|engine| {
        let store = engine.open();
        store.write(&[put_batch(&[("a", "1"), ("b", "1")])]).expect("written");
        store.sync().expect("synced");
        drop(store);
        let store = engine.open();
        let mut batch = put_batch(&[("b", "2")]);
        batch.delete(Keyspace::Objects, "a".into());
        store.write(&[batch]).expect("written");
        store.sync().expect("synced");
        drop(store);
        let store = engine.open();
        assert_eq!(get(&*store, "a"), None);
        assert_eq!(get(&*store, "b").as_deref(), Some("2"));
    });
}

#[test]
fn open_creates_missing_directories() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().join("data").join("store");
    drop(open_log(&dir));
    assert!(dir.is_dir());
}

#[test]
fn open_rejects_file_as_directory() {
    let root = tempfile::tempdir().expect("a directory");
    let file = root.path().join("file");
    fs::write(&file, "not a store").expect("written");
    for dir in [file.clone(), file.join("store")] {
        let error = LogStore::open(&dir).expect_err("no directory");
        assert!(matches!(error, OpenError::NotADirectory { .. }), "{error:?}");
        assert!(error.to_string().contains("file"), "{error}");
    }
    assert_eq!(fs::read(&file).expect("still there"), b"not a store");
}

#[test]
fn open_fails_while_other_process_holds_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut holder = Child::run("reopen::child_holds_store", dir.path());
    assert_eq!(holder.next_message().as_deref(), Some("opened"));
    let error = LogStore::open(dir.path()).expect_err("in use");
    assert!(matches!(error, OpenError::InUse { .. }), "{error:?}");
    let name = dir.path().display().to_string();
    assert!(error.to_string().contains(&name), "{error}");
    assert!(error.to_string().contains("another stator"), "{error}");
    holder.finish();
    drop(open_log(dir.path()));
}

#[test]
#[ignore = "a child process of another test"]
fn child_holds_store() {
    let Some(dir) = Child::dir() else { return };
    let _store = open_log(&dir);
    Child::send("opened");
    Child::wait_for_parent();
}

#[test]
fn second_open_in_same_process_fails() {
    let dir = tempfile::tempdir().expect("a directory");
    let _store = open_log(dir.path());
    let error = LogStore::open(dir.path()).expect_err("in use");
    assert!(matches!(error, OpenError::InUse { .. }), "{error:?}");
}
