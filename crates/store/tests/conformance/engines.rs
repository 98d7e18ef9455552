//! The engines under test, and shared helpers.

use std::path::Path;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, ScanItem, Store};
use stator_store::{LogStore, MemoryDisk};
use tempfile::TempDir;

/// Backing storage on which a store can be opened repeatedly. Dropping the store closes it cleanly.
pub(crate) trait Engine {
    fn name(&self) -> &'static str;
    fn open(&self) -> Box<dyn Store>;
}

struct LogEngine {
    dir: TempDir,
}

impl Engine for LogEngine {
    fn name(&self) -> &'static str {
        "log"
    }

    fn open(&self) -> Box<dyn Store> {
        Box::new(open_log(self.dir.path()))
    }
}

struct MemoryEngine {
    disk: MemoryDisk,
}

impl Engine for MemoryEngine {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn open(&self) -> Box<dyn Store> {
        Box::new(self.disk.open())
    }
}

/// Runs `test` on an empty instance of each engine.
pub(crate) fn for_each_engine(test: impl Fn(&dyn Engine)) {
    let log = LogEngine { dir: tempfile::tempdir().expect("a directory") };
    let memory = MemoryEngine { disk: MemoryDisk::new() };
    for engine in [&log as &dyn Engine, &memory] {
        println!("engine: {}", engine.name());
        test(engine);
    }
}

pub(crate) fn open_log(dir: &Path) -> LogStore {
    LogStore::open(dir).expect("opens")
}

pub(crate) fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Builds a batch that puts `pairs` into the objects keyspace.
pub(crate) fn put_batch(pairs: &[(&'static str, &'static str)]) -> Batch {
    let mut batch = Batch::new();
    for (key, value) in pairs {
        batch.put(Keyspace::Objects, bytes(key), bytes(value));
    }
    batch
}

pub(crate) fn range(from: &[u8], to: &[u8]) -> KeyRange {
    KeyRange { from: Bytes::copy_from_slice(from), to: Bytes::copy_from_slice(to) }
}

pub(crate) fn full_range() -> KeyRange {
    range(b"", b"")
}

/// An object's value as text.
pub(crate) fn get(store: &(impl ReadStore + ?Sized), key: &str) -> Option<String> {
    let value = store.get(Keyspace::Objects, key.as_bytes()).expect("readable");
    value.map(|value| String::from_utf8(value.to_vec()).expect("text"))
}

/// Key and value of an intact entry.
pub(crate) fn key_value(item: ScanItem) -> (Bytes, Bytes) {
    (item.key, item.value.expect("intact"))
}

/// The keys of the objects that a scan finds, as text.
pub(crate) fn keys(
    store: &(impl ReadStore + ?Sized),
    range: &KeyRange,
    limit: usize,
) -> Vec<String> {
    let items = store.scan(Keyspace::Objects, range, limit).expect("scanned");
    items.into_iter().map(|item| String::from_utf8_lossy(&key_value(item).0).into_owned()).collect()
}
