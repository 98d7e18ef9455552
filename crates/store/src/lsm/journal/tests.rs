use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace};
use tempfile::TempDir;

use super::*;
use crate::OpenError;
use crate::lsm::FjallStore;
use crate::lsm::tests::OldStore;

const BATCHES: u8 = 3;

/// A closed store with three synced batches in its journal.
fn closed_store() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = OldStore::open(dir.path());
    for number in 0..BATCHES {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![number].into(), value(number));
        batch.put(Keyspace::Meta, vec![number].into(), value(number));
        batch.delete(Keyspace::Hints, vec![number].into());
        store.write(&batch);
    }
    dir
}

fn value(number: u8) -> Bytes {
    vec![number; 100].into()
}

/// The number of consecutive batches present, starting from the first.
fn count_batches(store: &FjallStore) -> u8 {
    let is_present = |number: &u8| {
        let actual = store.get(Keyspace::Objects, &[*number]).expect("readable");
        actual.is_some_and(|actual| actual == value(*number))
    };
    (0..BATCHES).take_while(is_present).count() as u8
}

fn journal_path(dir: &Path) -> PathBuf {
    list(dir).expect("readable").pop().expect("one").1
}

/// The start of each batch, and the end of the last.
fn boundaries(path: &Path) -> Vec<usize> {
    let content = std::fs::read(path).expect("readable");
    let mut boundaries = vec![0];
    let mut rest = &content[..];
    while let Some(length) = read_batch(&mut rest).expect("readable") {
        boundaries.push(boundaries[boundaries.len() - 1] + length as usize);
    }
    boundaries
}

/// Opens the store with a modified journal, then restores the journal.
fn open_modified(
    dir: &Path,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<(u8, Option<u64>), String> {
    let path = journal_path(dir);
    let intact = std::fs::read(&path).expect("readable");
    let mut changed = intact.clone();
    change(&mut changed);
    std::fs::write(&path, &changed).expect("written");
    let outcome = match FjallStore::open(dir) {
        Ok(store) => Ok((count_batches(&store), store.torn_tail.map(|tail| tail.bytes))),
        Err(error @ OpenError::Damaged { .. }) => {
            assert_eq!(std::fs::read(&path).expect("readable"), changed, "nothing was changed");
            Err(error.to_string())
        }
        Err(error) => panic!("{error}"),
    };
    std::fs::write(&path, &intact).expect("written");
    outcome
}

/// Creates a store with a short journal, which is quick to rewrite, and returns its batch boundaries.
fn short_journal() -> (TempDir, Vec<usize>) {
    let dir = closed_store();
    let path = journal_path(dir.path());
    let boundaries = boundaries(&path);
    assert_eq!(boundaries.len(), usize::from(BATCHES) + 1, "the reader knows the format");
    let file = OpenOptions::new().write(true).open(&path).expect("opens");
    // Keep the batches and some of the preallocated zeros.
    file.set_len(boundaries[3] as u64 + 100).expect("cut");
    (dir, boundaries)
}

#[test]
fn intact_journal_is_unchanged() {
    let (dir, _) = short_journal();
    assert_eq!(open_modified(dir.path(), |_| {}), Ok((3, None)));
    assert!(repair(dir.path()).expect("readable").is_none());
}

#[test]
fn truncated_last_batch_is_dropped() {
    let (dir, boundaries) = short_journal();
    for end in boundaries[2] + 1..boundaries[3] {
        let outcome = open_modified(dir.path(), |journal| journal[end..].fill(0));
        let (batch_count, Some(torn_bytes)) = outcome.expect("a torn tail is not damage") else {
            panic!("the tail cut at {end} was not noticed");
        };
        assert_eq!(batch_count, 2, "cut at {end}");
        assert!(torn_bytes <= (end - boundaries[2]) as u64);
    }
}

/// Pages reach the disk in any order, so a hole may be anywhere in the last batch.
#[test]
fn last_batch_with_hole_is_dropped() {
    let (dir, boundaries) = short_journal();
    for offset in boundaries[2]..boundaries[3] {
        let outcome = open_modified(dir.path(), |journal| {
            let hole = &mut journal[offset..(offset + 40).min(boundaries[3])];
            hole.fill(0xee);
        });
        let (batch_count, torn_bytes) = outcome.expect("a torn tail is not damage");
        assert_eq!(
            (batch_count, torn_bytes),
            (2, Some((boundaries[3] - boundaries[2]) as u64)),
            "torn at {offset}"
        );
    }
}

#[test]
fn damage_before_last_batch_fails_without_truncating() {
    let (dir, boundaries) = short_journal();
    for offset in 0..boundaries[2] {
        // The engine's checksum does not cover the sequence number.
        let start = boundaries[..2].iter().rfind(|start| **start <= offset).expect("one");
        if (5..13).contains(&(offset - start)) {
            continue;
        }
        let outcome = open_modified(dir.path(), |journal| journal[offset] ^= 0x01);
        let text = outcome.expect_err(&format!("byte {offset} was damaged"));
        assert!(text.contains(&format!("byte {start}")), "{offset}: {text}");
        assert!(text.contains("refills from its peers"), "{text}");
    }
}

#[test]
fn truncated_older_journal_is_damage() {
    let (dir, boundaries) = short_journal();
    let older = journal_path(dir.path());
    let newer = dir.path().join("1.jnl");
    std::fs::write(&newer, [0; 10]).expect("written");
    assert!(repair(dir.path()).expect("intact").is_none());
    let file = OpenOptions::new().write(true).open(&older).expect("opens");
    file.set_len(boundaries[3] as u64 - 1).expect("cut");
    assert!(matches!(repair(dir.path()), Err(JournalError::Damaged(_))));
}
