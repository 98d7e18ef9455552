//! Background work of the disk engine: memory stays bounded, and disk space is reclaimed.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, Store};

use crate::engines::open_fjall;

const OBJECTS: u8 = 100;
const LARGE_VALUE_BYTES: usize = 512 * 1024;

fn single_put(key: u8, value: Vec<u8>) -> Batch {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, vec![key].into(), Bytes::from(value));
    batch
}

/// The total size of the files under `dir`, tolerating concurrent deletion.
fn table_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => table_bytes(&entry.path()),
        metadata => metadata.map_or(0, |file| file.len()),
    });
    sizes.sum()
}

#[test]
fn reclaim_frees_overwritten_values_while_idle() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_fjall(dir.path());
    for key in 0..OBJECTS {
        store.write(&[single_put(key, vec![key; LARGE_VALUE_BYTES])]).expect("written");
    }
    for key in 0..OBJECTS {
        store.write(&[single_put(key, vec![key])]).expect("written");
    }
    store.sync().expect("synced");
    let start = Instant::now();
    store.reclaim();
    while table_bytes(&dir.path().join("keyspaces")) > LARGE_VALUE_BYTES as u64 {
        assert!(start.elapsed() < Duration::from_mins(1), "{:?}", store.stats());
        std::thread::sleep(Duration::from_millis(20));
    }
}
