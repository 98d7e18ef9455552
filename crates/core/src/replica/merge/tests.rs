use proptest::prelude::*;

use super::super::tests::{Disk, WAITER, object, replica_with_cache, write};
use super::super::write::Write;
use super::*;
use crate::object::context::Context;
use crate::object::{Ballot, ConflictRule, StrongState};
use crate::protocol::request::{NewValue, Precedence};
use crate::protocol::store::Keyspace;
use crate::time::WallTime;

struct Node {
    replica: Replica,
    disk: Disk,
    key: ObjectKey,
}

impl Node {
    fn new(seed: u8, cache_bytes: u64) -> Self {
        let replica = replica_with_cache(seed, cache_bytes);
        Self { replica, disk: Disk::default(), key: object("carts", b"k") }
    }

    fn sync(&mut self, mut out: Effects) {
        if let Some(ticket) = self.disk.apply(&mut out) {
            self.replica.on_synced(ticket);
        }
    }

    fn mint(&mut self, millis: u64, write: Write<'_>) -> EncodedState {
        let (wall, mut out) = (WallTime::from_millis(millis), Effects::new());
        let minted = self.replica.mint(wall, write, WAITER, &self.disk, &mut out).expect("minted");
        self.sync(out);
        minted.encoded
    }

    fn merge(&mut self, theirs: &EncodedState) {
        let mut out = Effects::new();
        self.replica.merge(&self.key, theirs, WAITER, &self.disk, &mut out).expect("merged");
        self.sync(out);
    }

    fn read(&mut self) -> Option<EncodedState> {
        self.replica.read(&self.key, &self.disk, &mut Effects::new()).expect("readable")
    }
}

fn context_of(state: &EncodedState) -> Context {
    Context::from_state(&state.decode().expect("a state"))
}

#[test]
fn manifest_supersedes_only_on_overwrite() {
    let (mut node, key) = (Node::new(1, 1 << 20), object("carts", b"k"));
    let supersedes = |state: &EncodedState| state.manifest().expect("a manifest").supersedes;
    let first = node.mint(1, write(&key, "a", Context::default(), 100));
    let second = node.mint(2, write(&key, "b", context_of(&first), 100));
    let sibling = node.mint(3, write(&key, "c", Context::default(), 100));
    assert_eq!([&first, &second, &sibling].map(supersedes), [None, Some(first.digest()), None]);
}

#[test]
fn refill_spares_strong_key_that_may_be_intact() {
    let mut node = Node { key: object("strong.locks", b"k"), ..Node::new(1, 0) };
    let [old, local, new] = [1, 2, 3].map(|version| {
        let ballot = Ballot::last_of(version);
        EncodedState::from_bytes(StrongState { ballot, version, ..StrongState::default() }.encode())
    });
    node.merge(&local);
    node.disk.damaged.push(node.key.store_key().as_bytes().clone());
    let result = node.replica.repair(&node.key, &old, WAITER, &node.disk, &mut Effects::new());
    assert!(matches!(result, Err(MergeError::Unreadable(_))), "{result:?}");

    // The row is readable again, but a write would cancel the reread that releases it.
    node.disk.damaged.clear();
    let result = node.replica.repair(&node.key, &new, WAITER, &node.disk, &mut Effects::new());
    assert!(matches!(result, Err(MergeError::Unreadable(_))), "{result:?}");
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes with an earlier state as the context. `seen` is that state's index, newest first.
    Write { writer: usize, millis: u64, seen: usize, is_delete: bool, is_lww: bool, is_amend: bool },
    /// Delivers an earlier state. `state` is its index, newest first.
    Deliver { to: usize, state: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let flags = (prop::bool::weighted(0.2), any::<bool>(), prop::bool::weighted(0.2));
    let write = (0..2_usize, 0..50_u64, 0..3_usize, flags).prop_map(
        |(writer, millis, seen, (is_delete, is_lww, is_amend))| Step::Write {
            writer,
            millis,
            seen,
            is_delete,
            is_lww,
            is_amend,
        },
    );
    prop_oneof![write, (0..2_usize, 0..3_usize).prop_map(|(to, state)| Step::Deliver { to, state })]
}

proptest! {
    /// Two observers receive every state in write order, one with manifests and the other without.
    #[test]
    fn manifest_does_not_affect_merge_result(
        steps in prop::collection::vec(step(), 1..20),
        cache_bytes in prop_oneof![Just(0), Just(1 << 20)],
    ) {
        let key = object("carts", b"k");
        let mut writers = [Node::new(1, 1 << 20), Node::new(2, 1 << 20)];
        let (mut with_manifest, mut without_manifest) = (Node::new(3, cache_bytes), Node::new(3, cache_bytes));
        let mut states: Vec<EncodedState> = Vec::new();
        for step in steps {
            match step {
                Step::Deliver { to, state } => {
                    if let Some(state) = states.iter().rev().nth(state) {
                        writers[to].merge(state);
                    }
                }
                Step::Write { writer, millis, seen, is_delete, is_lww, is_amend } => {
                    let context = states.iter().rev().nth(seen).map(context_of).unwrap_or_default();
                    let text = states.len().to_string();
                    let put = write(&key, &text, context, 100);
                    let write = Write {
                        rule: if is_lww { ConflictRule::LastWriteWins } else { ConflictRule::Siblings },
                        precedence: if is_amend { Precedence::AboveSeen } else { Precedence::Newest },
                        value: if is_delete { NewValue::Tombstone } else { put.value },
                        ..put
                    };
                    let state = writers[writer].mint(millis, write);
                    with_manifest.merge(&state);
                    without_manifest.merge(&EncodedState::from_bytes(state.as_bytes().clone()));
                    prop_assert_eq!(with_manifest.read(), without_manifest.read());
                    prop_assert_eq!(with_manifest.disk.rows(Keyspace::Objects), without_manifest.disk.rows(Keyspace::Objects));
                    states.push(state);
                }
            }
        }
    }
}
