//! The disk engine: batched writes and lookups.

use bytes::Bytes;
use divan::Bencher;
use stator_core::encoded::EncodedState;
use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store};
use stator_core::replica::{StoreKey, encode_record};
use stator_store::LogStore;
use tempfile::TempDir;

use crate::object::state;
use crate::placement::key;

/// The typical number of puts that queue up during one sync under load.
const PUTS_PER_SYNC: usize = 32;
const OBJECTS: usize = 20_000;

struct Fixture {
    store: LogStore,
    record: EncodedState,
    next: usize,
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = LogStore::open(dir.path()).expect("it opens");
        Self { store, record: EncodedState::from_state(&state()), next: 0, _dir: dir }
    }

    fn populated() -> Self {
        let mut fixture = Self::new();
        for _ in 0..OBJECTS / PUTS_PER_SYNC {
            fixture.write();
        }
        fixture.store.sync().expect("synced");
        fixture
    }

    /// Writes one sync's worth of puts, each in its own batch, as shards do.
    fn write(&mut self) {
        let batches: Vec<_> = (0..PUTS_PER_SYNC).map(|_| self.batch()).collect();
        self.store.write(&batches).expect("written");
    }

    fn batch(&mut self) -> Batch {
        self.next = (self.next + 1) % OBJECTS;
        let key = key(self.next);
        let store_key = StoreKey::for_object(&key);
        let record = encode_record(&store_key, &key, &self.record);
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, store_key.as_bytes().clone(), record);
        batch
    }

    fn get(&mut self, key: usize) -> Option<Bytes> {
        let store_key = StoreKey::for_object(&crate::placement::key(key));
        self.store.get(Keyspace::Objects, store_key.as_bytes()).expect("readable")
    }
}

#[divan::bench(sample_count = 200)]
fn put_32(bencher: Bencher<'_, '_>) {
    let mut fixture = Fixture::new();
    bencher.counter(divan::counter::ItemsCount::new(PUTS_PER_SYNC)).bench_local(|| fixture.write());
}

#[divan::bench(sample_count = 200)]
fn put_32_and_sync(bencher: Bencher<'_, '_>) {
    let mut fixture = Fixture::new();
    bencher.counter(divan::counter::ItemsCount::new(PUTS_PER_SYNC)).bench_local(|| {
        fixture.write();
        fixture.store.sync().expect("synced");
    });
}

#[divan::bench]
fn get(bencher: Bencher<'_, '_>) {
    let mut fixture = Fixture::populated();
    let mut next = 0;
    bencher.bench_local(|| {
        next = (next + 7919) % (OBJECTS / PUTS_PER_SYNC * PUTS_PER_SYNC);
        let record = fixture.get(next.max(1));
        assert!(record.is_some());
        record
    });
}

/// Lookups of missing keys, which the engine's filters reject.
#[divan::bench]
fn get_missing(bencher: Bencher<'_, '_>) {
    let mut fixture = Fixture::populated();
    let mut next = OBJECTS;
    bencher.bench_local(|| {
        next += 1;
        let record = fixture.get(next);
        assert!(record.is_none());
    });
}
