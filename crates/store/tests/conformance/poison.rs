//! After a failed write or sync, writes are refused but reads still work.

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store, StoreError};
use stator_store::{FjallSettings, FjallStore, MemoryDisk};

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

/// Simulates a full disk with a file size limit, which the growing journal hits.
#[cfg(unix)]
#[test]
fn failed_journal_write_poisons_store() {
    use crate::children::Child;
    use crate::engines::open_fjall;

    let dir = tempfile::tempdir().expect("a directory");
    // The limit exceeds a journal's initial 64 MiB, whether the shell counts 512-byte or 1024-byte blocks.
    let limit = "trap '' XFSZ; ulimit -f 140000";
    let child = Child::run_in_shell(limit, "poison::child_fills_journal", dir.path());
    child.finish();
    let store = open_fjall(dir.path());
    assert!(store.torn_tail().is_some(), "the failed write was torn");
    assert_eq!(get(&store, "first").as_deref(), Some("1"));
    assert_eq!(get(&store, "late"), None);
    store.write(&[put_batch(&[("late", "2")])]).expect("writable again");
    store.sync().expect("synced");
}

#[test]
#[ignore = "a child process of another test"]
fn child_fills_journal() {
    let Some(dir) = crate::children::Child::dir() else { return };
    // Use a huge write buffer, so that the journal hits the limit before it is rotated.
    let settings = FjallSettings { write_buffer_bytes: 1 << 30, ..FjallSettings::default() };
    let store = FjallStore::open(&dir, &settings).expect("opens");
    store.write(&[put_batch(&[("first", "1")])]).expect("written");
    store.sync().expect("synced");
    let error = (0..200).find_map(|number| store.write(&[large_batch(number)]).err());
    assert!(matches!(error, Some(StoreError::Engine(_))), "{error:?}");
    assert_poisoned(&store);
    assert_eq!(get(&store, "first").as_deref(), Some("1"));
    assert_eq!(
        store.get(Keyspace::Objects, &[0]).expect("readable").map(|v| v.len()),
        Some(LARGE_VALUE_BYTES)
    );
}

const LARGE_VALUE_BYTES: usize = 4 * 1024 * 1024;

fn large_batch(number: u8) -> Batch {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, vec![number].into(), Bytes::from(vec![number; LARGE_VALUE_BYTES]));
    batch
}
