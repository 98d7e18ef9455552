//! Key and value sizes, up to and beyond the limits.

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, MAX_STORE_KEY, Store, StoreError};

use crate::engines::{for_each_engine, full_range, key_value, range};

const MIB: usize = 1024 * 1024;

fn pattern_bytes(length: usize) -> Bytes {
    (0..length).map(|offset| (offset % 251) as u8).collect()
}

fn write(store: &dyn Store, key: Bytes, value: Bytes) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key, value);
    store.write(&[batch])
}

#[test]
fn values_of_all_sizes_round_trip() {
    const SIZES: [usize; 8] = [0, 1, 1019, 1020, 1021, 65_536, MIB, 9 * MIB];
    for_each_engine(|engine| {
        let store = engine.open();
        for (number, size) in SIZES.into_iter().enumerate() {
            write(&*store, vec![number as u8].into(), pattern_bytes(size)).expect("written");
        }
        store.sync().expect("synced");
        drop(store);
        let store = engine.open();
        for (number, size) in SIZES.into_iter().enumerate() {
            let actual = store.get(Keyspace::Objects, &[number as u8]).expect("readable");
            assert_eq!(actual.as_ref(), Some(&pattern_bytes(size)), "{size} bytes");
        }
        let items = store.scan(Keyspace::Objects, &full_range(), 100).expect("scanned");
        let sizes: Vec<_> = items.into_iter().map(|item| key_value(item).1.len()).collect();
        assert_eq!(sizes, SIZES);
    });
}

#[test]
fn max_length_key_is_accepted() {
    for_each_engine(|engine| {
        let store = engine.open();
        let key = Bytes::from(vec![0xff; MAX_STORE_KEY]);
        write(&*store, key.clone(), "value".into()).expect("written");
        assert_eq!(store.get(Keyspace::Objects, &key).expect("readable"), Some("value".into()));
        let key_range = range(&key, &key);
        assert_eq!(store.scan(Keyspace::Objects, &key_range, 2).expect("scanned").len(), 1);
        let range_after_key = range(&[&key[..], &[0]].concat(), &key);
        assert!(store.scan(Keyspace::Objects, &range_after_key, 2).expect("scanned").is_empty());
    });
}

#[test]
fn invalid_key_length_rejects_whole_batch() {
    for_each_engine(|engine| {
        let store = engine.open();
        for length in [0, MAX_STORE_KEY + 1, 65_536, MIB] {
            let key = Bytes::from(vec![1; length]);
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, "beside".into(), "value".into());
            batch.delete(Keyspace::Objects, key.clone());
            assert_refused(store.write(&[batch]), length);
            assert_refused(write(&*store, key.clone(), Bytes::new()), length);
            assert_refused(store.get(Keyspace::Objects, &key), length);
        }
        for length in [MAX_STORE_KEY + 2, MIB] {
            let bound = vec![1; length];
            assert_refused(store.scan(Keyspace::Objects, &range(&bound, b""), 1).map(drop), length);
            assert_refused(store.scan(Keyspace::Objects, &range(b"", &bound), 1).map(drop), length);
            assert_refused(store.drop_range(Keyspace::Objects, &range(&bound, b"")), length);
        }
        assert_eq!(store.get(Keyspace::Objects, b"beside"), Ok(None));
        write(&*store, "after".into(), "value".into()).expect("a refusal does not poison");
    });
}

fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, StoreError>, length: usize) {
    match outcome {
        Err(StoreError::Engine(text)) => {
            assert!(text.contains(&format!("{length} bytes")), "{text}");
        }
        other => panic!("a key of {length} bytes: {other:?}"),
    }
}
