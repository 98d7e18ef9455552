//! Dropping a range of keys.

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, Store};

use crate::engines::{for_each_engine, full_range, keys, put_batch, range};

#[test]
fn drop_range_keeps_adjacent_keys() {
    for_each_engine(|engine| {
        let store = engine.open();
        let batch = put_batch(&[("a", "1"), ("b", "1"), ("b\u{7f}", "1"), ("bz", "1"), ("c", "1")]);
        store.write(&[batch]).expect("written");
        store.drop_range(Keyspace::Objects, &range(b"b", b"b")).expect("dropped");
        assert_eq!(keys(&*store, &full_range(), 10), ["a", "c"]);
        store.drop_range(Keyspace::Objects, &range(b"z", b"a")).expect("an empty range");
        assert_eq!(keys(&*store, &full_range(), 10), ["a", "c"]);
    });
}

#[test]
fn dropping_leaves_other_keyspaces_alone() {
    for_each_engine(|engine| {
        let store = engine.open();
        let mut batch = Batch::new();
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, "key".into(), "value".into());
        }
        store.write(&[batch]).expect("written");
        store.drop_range(Keyspace::Hints, &full_range()).expect("dropped");
        let remaining =
            Keyspace::ALL.map(|keyspace| store.get(keyspace, b"key").expect("readable").is_some());
        assert_eq!(remaining, [true, false, true]);
    });
}

#[test]
fn dropping_large_range_survives_reopen() {
    const KEYS: u32 = 5000;
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store, KEYS);
        let (from, to) = (10_u32.to_be_bytes(), (KEYS - 11).to_be_bytes());
        store.drop_range(Keyspace::Objects, &range(&from, &to)).expect("dropped");
        assert_eq!(count(&*store), 20);
        store.sync().expect("synced");
        drop(store);
        let store = engine.open();
        assert_eq!(count(&*store), 20);
        fill(&*store, KEYS);
        assert_eq!(count(&*store), KEYS as usize);
    });
}

fn fill(store: &dyn Store, keys: u32) {
    let mut batch = Batch::new();
    for number in 0..keys {
        let key = Bytes::copy_from_slice(&number.to_be_bytes());
        batch.put(Keyspace::Objects, key, "value".into());
    }
    store.write(&[batch]).expect("written");
    store.sync().expect("synced");
}

fn count(store: &dyn Store) -> usize {
    store.scan(Keyspace::Objects, &full_range(), usize::MAX).expect("scanned").len()
}
