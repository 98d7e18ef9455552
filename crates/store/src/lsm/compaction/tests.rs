use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, Store};

use super::*;
use crate::{FjallSettings, FjallStore};

const OBJECTS: u8 = 100;

fn put(store: &FjallStore, key: u8, length: usize) {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, vec![key].into(), Bytes::from(vec![key; length]));
    store.write(&[batch]).expect("written");
}

fn reclaim(store: &FjallStore) {
    *store.reclaim.last_run.lock() = None;
    store.reclaim();
    let start = Instant::now();
    let is_finished = || {
        let last = store.reclaim.last_run.lock();
        last.as_ref().is_some_and(|last| last.duration.get().is_some())
    };
    while !is_finished() {
        assert!(start.elapsed() < Duration::from_mins(1), "the reclaim never finishes");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// fjall rewrites a value log file only once a large part of it is garbage.
#[test]
fn reclaim_finishes_despite_remaining_garbage() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = FjallStore::open(dir.path(), &FjallSettings::default()).expect("opens");
    (0..OBJECTS).for_each(|key| put(&store, key, 256 * 1024));
    reclaim(&store);
    (0..5).for_each(|key| put(&store, key, 1));
    reclaim(&store);
    assert!(store.keyspaces.get(Keyspace::Objects).fragmented_blob_bytes() > 0);
}
