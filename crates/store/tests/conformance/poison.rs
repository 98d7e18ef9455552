//! After a failed write or sync, writes are refused but reads still work.

use stator_core::protocol::store::{Keyspace, Store, StoreError};
use stator_store::MemoryDisk;

use crate::engines::{full_range, get, put_batch};

fn assert_poisoned(store: &impl Store) {
    let outcomes = [
        store.write(&[put_batch(&[("late", "1")])]),
        store.sync(),
        store.drop_range(Keyspace::Objects, &full_range()),
    ];
    for outcome in outcomes {
        assert!(matches!(outcome, Err(StoreError::Poisoned(_))), "{outcome:?}");
    }
    assert_eq!(get(store, "late"), None);
}

#[test]
fn fsync_errors_are_not_retried_in_memory() {
    let disk = MemoryDisk::new();
    let store = disk.open();
    store.write(&[put_batch(&[("a", "1")])]).expect("written");
    disk.fail_next_sync();
    assert!(matches!(store.sync(), Err(StoreError::Engine(_))));
    assert_poisoned(&store);
    assert_eq!(get(&store, "a").as_deref(), Some("1"));
}
