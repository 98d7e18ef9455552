use std::fs;
use std::path::PathBuf;

use fjall::{KeyspaceCreateOptions, KvSeparationOptions, PersistMode};
use stator_core::protocol::store::{Batch, WriteOp};

use super::recovery::{MARKER, MARKER_CONTENT};
use super::*;

/// Writes a store as the first release did.
pub(crate) struct OldStore {
    dir: PathBuf,
    database: Database,
    keyspaces: PerKeyspace<fjall::Keyspace>,
}

impl OldStore {
    pub(crate) fn open(dir: &Path) -> Self {
        let database = Database::builder(dir).open().expect("opens");
        let options = || {
            let separation = KvSeparationOptions::default().separation_threshold(1024);
            KeyspaceCreateOptions::default().with_kv_separation(Some(separation))
        };
        let keyspaces =
            PerKeyspace::try_from_fn(|keyspace| database.keyspace(keyspace.name(), options));
        Self { dir: dir.to_owned(), keyspaces: keyspaces.expect("opens"), database }
    }

    pub(crate) fn write(&self, batch: &Batch) {
        let mut changes = self.database.batch();
        for op in batch.ops() {
            match op {
                WriteOp::Put { keyspace, key, value } => {
                    let sealed = record::seal(*keyspace, key, value);
                    changes.insert(self.keyspaces.get(*keyspace), sealed.key, sealed.record);
                }
                WriteOp::Delete { keyspace, key } => {
                    changes.remove(self.keyspaces.get(*keyspace), &key[..]);
                }
            }
        }
        changes.commit().expect("written");
        self.database.persist(PersistMode::SyncAll).expect("synced");
    }

    /// Stores a record whose checksum is wrong.
    pub(crate) fn write_damaged(&self, keyspace: Keyspace, key: &[u8]) {
        self.keyspaces.get(keyspace).insert(key, [0; 9]).expect("written");
        self.database.persist(PersistMode::SyncAll).expect("synced");
    }

    /// Flushes all entries to tables, and removes the journal, whose replay would mask damage to them. Returns the
    /// files of the tables and the value log.
    pub(crate) fn flush(self) -> Vec<PathBuf> {
        for keyspace in self.keyspaces.iter() {
            keyspace.rotate_memtable_and_wait().expect("flushed");
        }
        let dir = self.dir.clone();
        drop(self);
        for (_, path) in journal::list(&dir).expect("readable") {
            fs::remove_file(path).expect("removed");
        }
        let mut files = walk_files(&dir);
        files.retain(|path| {
            path.parent().is_some_and(|dir| dir.ends_with("tables") || dir.ends_with("blobs"))
        });
        files
    }
}

pub(crate) fn walk_files(dir: &Path) -> Vec<PathBuf> {
    let mut entries = crate::file_system::entries(dir).expect("readable");
    entries.sort();
    let files = |path: PathBuf| if path.is_dir() { walk_files(&path) } else { vec![path] };
    entries.into_iter().flat_map(files).collect()
}

const OBJECTS: u8 = 40;

/// Even numbers give inline values, and odd ones go to the value log.
fn value(number: u8) -> Bytes {
    vec![number; if number.is_multiple_of(2) { 300 } else { 3000 }].into()
}

fn filled_store(dir: &Path) -> OldStore {
    let store = OldStore::open(dir);
    let mut batch = Batch::new();
    for number in 0..OBJECTS {
        batch.put(Keyspace::Objects, vec![number].into(), value(number));
    }
    store.write(&batch);
    store
}

/// Counts the failing reads, or returns 1 if the store doesn't open. All other reads must return the original value.
fn count_damage(dir: &Path) -> usize {
    let Ok(store) = FjallStore::open(dir) else { return 1 };
    let mut failures = 0;
    for number in 0..OBJECTS {
        match store.get(Keyspace::Objects, &[number]) {
            Ok(actual) => assert_eq!(actual, Some(value(number)), "served though damaged"),
            Err(StoreError::Corrupt { .. } | StoreError::Engine(_)) => failures += 1,
            Err(other) => panic!("{other}"),
        }
    }
    let range = KeyRange { from: Bytes::new(), to: Bytes::new() };
    let Ok(items) = store.scan(Keyspace::Objects, &range, usize::MAX) else { return failures + 1 };
    assert_eq!(items.len(), usize::from(OBJECTS), "a damaged entry is an item");
    for item in items {
        match item.value {
            Ok(actual) => assert_eq!(actual, value(item.key[0]), "served though damaged"),
            Err(_) => failures += 1,
        }
    }
    failures
}

#[test]
fn flipped_bytes_in_tables_and_value_logs_are_never_served() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut detections = 0;
    for file in filled_store(dir.path()).flush() {
        let intact = fs::read(&file).expect("readable");
        for offset in (0..intact.len()).step_by((intact.len() / 40).max(1)) {
            let mut damaged = intact.clone();
            damaged[offset] ^= 0x10;
            fs::write(&file, &damaged).expect("written");
            detections += count_damage(dir.path());
            fs::write(&file, &intact).expect("written");
        }
    }
    assert!(detections > 40, "only {detections} flips were noticed");
    assert_eq!(count_damage(dir.path()), 0, "healed");
}

#[test]
fn store_without_a_known_marker_is_left_alone() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(filled_store(dir.path()));
    let marker = dir.path().join(MARKER);
    fs::remove_file(&marker).expect("removed");
    assert!(exists_in(dir.path()));
    assert!(matches!(FjallStore::open(dir.path()), Err(OpenError::Damaged { .. })));
    fs::write(&marker, b"FJL\x02").expect("written");
    assert!(matches!(FjallStore::open(dir.path()), Err(OpenError::Format { .. })));
    fs::write(&marker, MARKER_CONTENT).expect("written");
    assert_eq!(count_damage(dir.path()), 0);
}
