use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::driver::Disk;
use crate::feature::DataFormat;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, Metadata, Value};
use crate::protocol::message::RequestId;
use crate::protocol::request::Precedence;
use crate::protocol::store::Keyspace;
use crate::replica::MAX_SIBLING_BYTES;
use crate::replica::{MintError, MintedWrite, Stamps, Write};

const ALICE: NodeId = NodeId::new(1);
const BOB: NodeId = NodeId::new(2);
const WAITER: Waiter = Waiter::Coordinator(RequestId::new(0, 1));

/// A node that keeps hints, and its disk.
struct Fallback {
    hints: Hints,
    commits: CommitQueue,
    stamps: Stamps,
    disk: Disk,
    out: Effects,
    boots: u8,
}

const PARTITIONS: PartitionCount = match PartitionCount::new(1) {
    Ok(count) => count,
    Err(_) => panic!("one is a power of two"),
};
const PARTITION: Partition = Partition::new(0);

impl Fallback {
    fn new(limits: HintLimits) -> Self {
        let mut fallback = Self {
            hints: Hints::new(Random::from_seed([0; 32]), limits),
            commits: CommitQueue::default(),
            stamps: Stamps::default(),
            disk: Disk::default(),
            out: Effects::new(),
            boots: 0,
        };
        fallback.count();
        fallback
    }

    fn count(&mut self) {
        while !self.hints.index.is_counted(PARTITION) {
            self.hints.count(PARTITIONS, PARTITION, 2, &self.disk).expect("a readable disk");
        }
    }

    fn restart(&mut self) {
        self.boots += 1;
        self.disk.unsynced.clear();
        self.out = Effects::new();
        self.commits = CommitQueue::default();
        self.hints = Hints::new(Random::from_seed([self.boots; 32]), HintLimits::default());
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.hints.stored.unsynced.release(ticket);
        }
    }

    fn insert(
        &mut self,
        owner: NodeId,
        key: &ObjectKey,
        state: &EncodedState,
    ) -> Result<Durability, HintError> {
        let new_hint = NewHint { owner, key, partition: PARTITION, state };
        let Self { hints, commits, disk, out, .. } = self;
        let mut writer = HintWriter { wall: WallTime::from_millis(5), commits, store: &*disk, out };
        hints.insert(&new_hint, WAITER, &mut writer)
    }

    fn mint(
        &mut self,
        key: &ObjectKey,
        text: &str,
        context: Context,
    ) -> Result<MintedWrite, MintError> {
        let value = Value { bytes: Bytes::from(text.to_owned()), metadata: Metadata::default() };
        let write = Write {
            key,
            partition: PARTITION,
            context,
            value: Content::Value(value).into(),
            precedence: Precedence::Newest,
            rule: ConflictRule::Siblings,
            max_siblings: 3,
            is_read_stale: false,
            max_sibling_bytes: MAX_SIBLING_BYTES,
            format: DataFormat::CURRENT,
            is_fallback: true,
            undisputed_time: None,
        };
        let Self { hints, commits, disk, out, stamps, .. } = self;
        let mut writer = HintWriter { wall: WallTime::from_millis(5), commits, store: &*disk, out };
        hints.mint(ALICE, write, WAITER, stamps, &mut writer)
    }

    fn deliver(&mut self, owner: NodeId, key: &ObjectKey, digest: ObjectDigest) -> bool {
        let Self { hints, commits, disk, out, .. } = self;
        let mut writer = HintWriter { wall: WallTime::from_millis(5), commits, store: &*disk, out };
        hints.remove_delivered(owner, key, PARTITION, digest, &mut writer)
    }

    fn hint_count(&self, owner: NodeId) -> u64 {
        self.hints.index.by_owner().get(&owner).map_or(0, |count| count.objects)
    }

    fn read(&self, key: &ObjectKey) -> Option<EncodedState> {
        self.hints.read(key, &self.disk).expect("readable")
    }
}

fn object(name: &str) -> ObjectKey {
    ObjectKey::from_names("carts", name.to_owned()).expect("short names")
}

fn state(fallback_seed: u8, text: &str) -> EncodedState {
    let mut other = Fallback::new(HintLimits::default());
    other.hints = Hints::new(Random::from_seed([fallback_seed; 32]), HintLimits::default());
    other.mint(&object("any"), text, Context::default()).expect("minted").encoded
}

fn actor_of(minted: &MintedWrite, text: &str) -> ActorId {
    let state = minted.encoded.decode().expect("a state");
    let sibling = state.siblings().iter().find(|sibling| match &sibling.content {
        Content::Value(value) => value.bytes == text.as_bytes(),
        Content::Tombstone => false,
    });
    sibling.expect("the written sibling").dot.actor
}

#[test]
fn read_merges_hints_and_only_synced_hints_survive() {
    let mut node = Fallback::new(HintLimits::default());
    let key = object("cart");
    let (apple, pear) = (state(101, "apple"), state(102, "pear"));
    assert_eq!(node.insert(ALICE, &key, &apple), Ok(Durability::Pending));
    assert_eq!(node.insert(ALICE, &key, &apple), Ok(Durability::Pending), "known, not yet on disk");
    node.sync();
    assert_eq!(node.insert(ALICE, &key, &apple), Ok(Durability::OnDisk));
    assert_eq!(node.insert(BOB, &key, &pear), Ok(Durability::Pending));
    let merged = node.read(&key).expect("held").decode().expect("a state");
    assert_eq!(merged.siblings().len(), 2);
    assert_eq!((node.hint_count(ALICE), node.hint_count(BOB)), (1, 1));
    node.restart();
    assert!(node.hints.may_hold(PARTITIONS, PARTITION), "the hints are not counted yet");
    node.count();
    assert_eq!((node.hint_count(ALICE), node.hint_count(BOB)), (1, 0), "the unsynced hint is lost");
    assert_eq!(node.read(&key), Some(apple));
}

/// Rule 11: a hint is deleted only if it has not changed since it was sent, and counts as gone only when
/// the deletion is on disk.
#[test]
fn hint_changed_in_flight_is_kept() {
    let mut node = Fallback::new(HintLimits::default());
    let key = object("cart");
    let (apple, pear) = (state(101, "apple"), state(102, "pear"));
    node.insert(ALICE, &key, &apple).expect("stored");
    let sent_digest = apple.digest();
    node.insert(ALICE, &key, &pear).expect("stored");
    assert!(!node.deliver(ALICE, &key, sent_digest), "the owner is missing the second write");
    let current = node.read(&key).expect("still held");
    node.sync();
    assert!(node.deliver(ALICE, &key, current.digest()));
    assert_eq!(node.read(&key), None);
    assert_eq!(node.hint_count(ALICE), 0);
    assert!(node.hints.may_hold(PARTITIONS, PARTITION), "its deletion is not on disk");
    node.sync();
    assert!(!node.hints.may_hold(PARTITIONS, PARTITION));
    assert!(!node.deliver(ALICE, &key, current.digest()), "a duplicate acknowledgement");
}

/// Rule 1: an actor id belongs to one hint, and ends with the hint or the process.
#[test]
fn each_hint_gets_fresh_actor_id() {
    let mut node = Fallback::new(HintLimits::default());
    let (key1, key2) = (object("one"), object("two"));
    let first = node.mint(&key1, "a", Context::default()).expect("minted");
    let second = node.mint(&key1, "b", first.context.clone()).expect("minted");
    assert_eq!(actor_of(&first, "a"), actor_of(&second, "b"), "while the hint lives");
    let other = node.mint(&key2, "c", Context::default()).expect("minted");
    assert_ne!(actor_of(&other, "c"), actor_of(&second, "b"));
    assert!(node.deliver(ALICE, &key1, second.encoded.digest()));
    let after_delivery = node.mint(&key1, "d", Context::default()).expect("minted");
    assert_ne!(actor_of(&after_delivery, "d"), actor_of(&second, "b"), "the hint was deleted");
    node.sync();
    node.restart();
    node.count();
    let after_restart = node.mint(&key1, "e", Context::default()).expect("minted");
    assert_ne!(actor_of(&after_restart, "e"), actor_of(&after_delivery, "d"), "the node restarted");
    let siblings = after_restart.encoded.decode().expect("a state").siblings().len();
    assert_eq!(siblings, 2, "the existing sibling is kept");
}

#[test]
fn mint_reads_all_hints_and_enforces_max_siblings() {
    let mut node = Fallback::new(HintLimits::default());
    let key = object("cart");
    node.insert(BOB, &key, &state(101, "apple")).expect("stored");
    node.insert(BOB, &key, &state(102, "pear")).expect("stored");
    let third = node.mint(&key, "plum", Context::default()).expect("minted");
    let merged = third.encoded.decode().expect("a state");
    assert_eq!(merged.siblings().len(), 3);
    let fourth = node.mint(&key, "fig", Context::default());
    assert_eq!(fourth.err(), Some(MintError::TooManySiblings { siblings: 4, max: 3 }));
    assert!(node.mint(&key, "all", Context::from_state(&merged)).is_ok());
}

/// A full store must refuse new hints instead of dropping old ones. Existing hints still accept merges.
/// Covers the trap "a full store drops a hint".
#[test]
fn full_store_refuses_new_hints_and_drops_none() {
    let mut node = Fallback::new(HintLimits { bytes: 1 << 20, objects: 1 });
    let (key1, key2) = (object("one"), object("two"));
    let apple = state(101, "apple");
    assert!(node.insert(ALICE, &key1, &apple).is_ok());
    assert_eq!(node.insert(ALICE, &key2, &apple), Err(HintError::Full));
    assert_eq!(node.mint(&key2, "x", Context::default()).err(), Some(MintError::HintsFull));
    assert!(node.insert(ALICE, &key1, &state(102, "pear")).is_ok());
    assert!(node.deliver(ALICE, &key1, node.read(&key1).expect("held").digest()));
    assert!(node.insert(ALICE, &key2, &apple).is_ok());
    let mut small = Fallback::new(HintLimits { bytes: 10, objects: 10 });
    assert_eq!(small.insert(ALICE, &key1, &apple), Err(HintError::Full));
}

proptest! {
    /// Hints are added and deleted while those from before the restart are being counted. Each must be
    /// counted exactly once.
    #[test]
    fn changes_during_counting_are_counted_once(
        initial in prop::collection::btree_set((0_u64..3, 0_usize..12), 0..20),
        ops in prop::collection::vec((0_u8..5, 0_u64..3, 0_usize..12), 1..40),
    ) {
        let mut node = Fallback::new(HintLimits::default());
        let mut expected: BTreeMap<(NodeId, usize), EncodedState> = BTreeMap::new();
        let mut change = |node: &mut Fallback, op: u8, owner: u64, number: usize| {
            let (owner, key) = (NodeId::new(owner), object(&number.to_string()));
            if op == 0 {
                let state = state(100 + number as u8, "x");
                node.insert(owner, &key, &state).expect("stored");
                expected.insert((owner, number), state);
            } else if let Some(state) = expected.remove(&(owner, number)) {
                assert!(node.deliver(owner, &key, state.digest()));
            }
            expected.len() as u64
        };
        for (owner, number) in initial {
            change(&mut node, 0, owner, number);
        }
        node.sync();
        node.restart();
        let mut expected_count = node.disk.rows(Keyspace::Hints).len() as u64;
        for (op, owner, number) in ops {
            match op {
                0 | 1 => expected_count = change(&mut node, op, owner, number),
                2 => node.sync(),
                _ => drop(node.hints.count(PARTITIONS, PARTITION, 2, &node.disk).expect("readable")),
            }
        }
        node.count();
        prop_assert_eq!((0..3).map(|owner| node.hint_count(NodeId::new(owner))).sum::<u64>(), expected_count);
        prop_assert_eq!(node.hints.may_hold(PARTITIONS, PARTITION), expected_count > 0 || node.hints.stored.unsynced.len() > 0);
    }

    /// Counts, pages and reads match the accepted and delivered hints, regardless of when syncs happen.
    #[test]
    fn index_and_pages_match_model(
        ops in prop::collection::vec((0_u8..4, 0_u64..3, 0_usize..12), 1..60),
        limit in 1_usize..6,
    ) {
        let mut node = Fallback::new(HintLimits::default());
        let mut expected: BTreeMap<(NodeId, ObjectKey), EncodedState> = BTreeMap::new();
        for (op, owner, number) in ops {
            let (owner, key) = (NodeId::new(owner), object(&number.to_string()));
            match op {
                0 | 1 => {
                    let state = state(100 + number as u8, "x");
                    node.insert(owner, &key, &state).expect("stored");
                    expected.insert((owner, key), state);
                }
                2 => {
                    if let Some(state) = expected.remove(&(owner, key.clone())) {
                        prop_assert!(node.deliver(owner, &key, state.digest()));
                    }
                }
                _ => node.sync(),
            }
        }
        let mut actual = BTreeMap::new();
        let mut after = None;
        loop {
            let page = node.hints.stored.page(PARTITIONS.range_of(PARTITION), after.as_ref(), limit, &node.disk);
            let page = page.expect("readable");
            for (_, hint) in page.hints {
                let duplicate = actual.insert((hint.owner, hint.key), hint.state);
                prop_assert!(duplicate.is_none());
            }
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        prop_assert_eq!(&actual, &expected);
        for owner in (0..3).map(NodeId::new) {
            let expected_count = expected.keys().filter(|(hint_owner, _)| *hint_owner == owner).count() as u64;
            prop_assert_eq!(node.hint_count(owner), expected_count);
        }
        node.sync();
        let counts = node.hints.index.by_owner();
        node.restart();
        node.count();
        prop_assert_eq!(node.hints.index.by_owner(), counts);
    }
}

/// Rule 19: a damaged hint must not be reported as absent, because readers would count that as a valid
/// response.
#[test]
fn damaged_hint_is_reported_as_error() {
    let mut node = Fallback::new(HintLimits::default());
    let (key1, key2) = (object("one"), object("two"));
    node.insert(ALICE, &key1, &state(101, "apple")).expect("stored");
    node.insert(BOB, &key1, &state(102, "pear")).expect("stored");
    node.insert(ALICE, &key2, &state(103, "plum")).expect("stored");
    node.sync();
    let hint_key = HintKey::new(ALICE, &key1);
    node.disk.insert(Keyspace::Hints, hint_key.as_bytes().clone(), Bytes::from_static(b"rot"));
    assert!(node.hints.read(&key1, &node.disk).is_err(), "the remaining hints are incomplete");
    assert!(matches!(node.mint(&key1, "x", Context::default()), Err(MintError::Unreadable(_))));
    assert!(node.hints.read(&key2, &node.disk).is_ok(), "others are served");
    let page = node
        .hints
        .stored
        .page(PARTITIONS.range_of(PARTITION), None, 10, &node.disk)
        .expect("readable");
    assert_eq!(page.hints.len(), 2, "the damaged hint doesn't block the others");
}
