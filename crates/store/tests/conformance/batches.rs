//! The ordering and visibility of batches.

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace};

use crate::engines::{bytes, for_each_engine, full_range, get, keys, put_batch};

#[test]
fn new_store_is_empty() {
    for_each_engine(|engine| {
        let store = engine.open();
        assert_eq!(get(&*store, "a"), None);
        assert!(keys(&*store, &full_range(), 10).is_empty());
        assert_eq!(store.stats().approximate_objects, 0);
    });
}

#[test]
fn write_is_visible_before_sync() {
    for_each_engine(|engine| {
        let store = engine.open();
        store.write(&[put_batch(&[("a", "1")])]).expect("written");
        assert_eq!(get(&*store, "a").as_deref(), Some("1"));
        store.sync().expect("synced");
        assert_eq!(get(&*store, "a").as_deref(), Some("1"));
        assert_eq!(store.stats().syncs, 1);
    });
}

#[test]
fn ops_in_batch_apply_in_order() {
    for_each_engine(|engine| {
        let store = engine.open();
        let mut batch = put_batch(&[("a", "1"), ("a", "2"), ("gone", "1")]);
        batch.delete(Keyspace::Objects, bytes("gone"));
        batch.delete(Keyspace::Objects, bytes("back"));
        batch.append(put_batch(&[("back", "1")]));
        store.write(&[batch]).expect("written");
        assert_eq!(get(&*store, "a").as_deref(), Some("2"));
        assert_eq!(get(&*store, "gone"), None);
        assert_eq!(get(&*store, "back").as_deref(), Some("1"));
    });
}

#[test]
fn batches_in_write_apply_in_order() {
    for_each_engine(|engine| {
        let store = engine.open();
        let mut removal = Batch::new();
        removal.delete(Keyspace::Objects, bytes("gone"));
        let batches = vec![
            put_batch(&[("a", "1"), ("gone", "1")]),
            put_batch(&[("a", "2")]),
            removal,
            put_batch(&[("a", "3")]),
        ];
        store.write(&batches).expect("written");
        assert_eq!(get(&*store, "a").as_deref(), Some("3"));
        assert_eq!(get(&*store, "gone"), None);
    });
}

#[test]
fn writes_apply_in_order() {
    for_each_engine(|engine| {
        let store = engine.open();
        for value in ["1", "2", "3"] {
            store.write(&[put_batch(&[("a", value)])]).expect("written");
        }
        assert_eq!(get(&*store, "a").as_deref(), Some("3"));
    });
}

#[test]
fn keyspaces_are_isolated() {
    for_each_engine(|engine| {
        let store = engine.open();
        let mut batch = Batch::new();
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, bytes("key"), bytes(keyspace.name()));
        }
        batch.delete(Keyspace::Hints, bytes("key"));
        store.write(&[batch]).expect("written");
        for (keyspace, expected) in [
            (Keyspace::Objects, Some("objects")),
            (Keyspace::Hints, None),
            (Keyspace::Meta, Some("meta")),
        ] {
            let actual = store.get(keyspace, b"key").expect("readable");
            assert_eq!(actual, expected.map(bytes));
            let items = store.scan(keyspace, &full_range(), 10).expect("scanned");
            assert_eq!(items.len(), usize::from(expected.is_some()));
        }
    });
}

#[test]
fn deleting_absent_key_is_noop() {
    for_each_engine(|engine| {
        let store = engine.open();
        let mut batch = Batch::new();
        batch.delete(Keyspace::Objects, bytes("none"));
        store.write(&[batch, Batch::new()]).expect("written");
        store.write(&[]).expect("nothing to write");
        assert!(keys(&*store, &full_range(), 10).is_empty());
    });
}

#[test]
fn stored_value_does_not_pin_input_buffer() {
    for_each_engine(|engine| {
        let store = engine.open();
        let frame = Bytes::from(vec![7; 1 << 16]);
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, frame.slice(..8), frame.slice(100..200));
        store.write(&[batch]).expect("written");
        assert!(frame.is_unique(), "the store keeps 64 KiB for an object of 108 bytes");
    });
}
