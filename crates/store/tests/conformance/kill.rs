//! After `kill -9` at any moment, all acknowledged writes are present and no batch is partial.

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, Store};

use crate::children::Child;
use crate::engines::open_log;

/// Batches per write.
const BATCHES: u64 = 3;
/// For each round, the number of acknowledgements that the parent waits for before killing the child.
const ACKS_BEFORE_KILL: [usize; 4] = [1, 12, 60, 200];

#[test]
fn kill_preserves_acknowledged_writes_and_atomicity() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let mut last_acked = None;
    for acks in ACKS_BEFORE_KILL {
        let mut writer = Child::run("kill::child_writes_until_killed", dir);
        for _ in 0..acks {
            last_acked =
                Some(parse_number(&writer.next_message().expect("the child keeps writing")));
        }
        writer.kill();
        // Acknowledgements that the child sent just before it died also count.
        while let Some(message) = writer.next_message() {
            last_acked = Some(parse_number(&message));
        }
        let first_missing = check_prefix(&open_log(dir));
        assert!(
            Some(first_missing) > last_acked,
            "{last_acked:?} was acknowledged, {first_missing} is missing"
        );
    }
}

#[test]
#[ignore = "a child process of another test"]
fn child_writes_until_killed() {
    let Some(dir) = Child::dir() else { return };
    let store = open_log(&dir);
    for number in check_prefix(&store).. {
        let batches: Vec<_> = (0..BATCHES).map(|index| batch(number * BATCHES + index)).collect();
        store.write(&batches).expect("written");
        store.sync().expect("synced");
        Child::send(&number.to_string());
    }
}

fn parse_number(message: &str) -> u64 {
    message.parse().expect("the child sends numbers")
}

/// A batch that touches every keyspace, with values of very different sizes.
fn batch(number: u64) -> Batch {
    let mut batch = Batch::new();
    for keyspace in Keyspace::ALL {
        batch.put(keyspace, key(number), value(number, keyspace));
    }
    batch
}

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn value(number: u64, keyspace: Keyspace) -> Bytes {
    let length = (number * 7919 + keyspace as u64 * 104_729) % 20_000;
    vec![number as u8; length as usize].into()
}

/// Checks that the stored batches are complete and form a contiguous prefix. Returns the number of the first
/// missing write.
fn check_prefix(store: &dyn Store) -> u64 {
    let mut batches = 0;
    while check_batch(store, batches) == Presence::Complete {
        batches += 1;
    }
    for number in batches..batches + 2 * BATCHES {
        assert_eq!(check_batch(store, number), Presence::Missing, "batch found after a gap");
    }
    batches / BATCHES
}

#[derive(Debug, PartialEq, Eq)]
enum Presence {
    Complete,
    Missing,
}

fn check_batch(store: &dyn Store, number: u64) -> Presence {
    let actual = Keyspace::ALL.map(|keyspace| store.get(keyspace, &key(number)).expect("intact"));
    if actual.iter().all(Option::is_none) {
        return Presence::Missing;
    }
    let expected = Keyspace::ALL.map(|keyspace| Some(value(number, keyspace)));
    assert!(actual == expected, "batch {number} is incomplete");
    Presence::Complete
}
