//! Bit rot in the memory engine, which the simulator uses: a damaged value causes an error that names its key.

use stator_core::protocol::store::{Keyspace, Store, StoreError};
use stator_store::MemoryDisk;

use crate::engines::{full_range, put_batch};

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
