use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::tests::{Disk, ONE_PARTITION, WAITER, object, replica_with_cache, write};
use super::super::{Replica, ScrubProgress, Write};
use super::*;
use crate::merkle::LeafIndex;
use crate::object::context::Context;
use crate::object::{ConflictRule, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::request::Precedence;
use crate::time::{Now, WallTime};
use crate::token::Partition;

const CACHE_BYTES: u64 = 1 << 20;
const PARTITION: Partition = Partition::new(0);

fn carts() -> BucketName {
    object("carts", b"a").bucket().clone()
}

/// An operation on one of a few objects.
#[derive(Clone, Debug)]
enum Op {
    /// A client writes, with or without its latest context.
    Mint { key: usize, with_context: bool, last_write_wins: bool, above_seen: bool },
    /// The state of the other replica arrives.
    Merge { key: usize },
    /// The other replica mints a write.
    RemoteMint { key: usize, last_write_wins: bool },
    /// A reader requests a digest.
    Digest { key: usize },
    /// All writes are synced.
    Sync,
}

fn op() -> impl Strategy<Value = Op> {
    let key = || 0..3_usize;
    prop_oneof![
        4 => (key(), any::<bool>(), any::<bool>(), any::<bool>()).prop_map(
            |(key, with_context, last_write_wins, above_seen)| {
                Op::Mint { key, with_context, last_write_wins, above_seen }
            }
        ),
        3 => key().prop_map(|key| Op::Merge { key }),
        3 => (key(), any::<bool>())
            .prop_map(|(key, last_write_wins)| Op::RemoteMint { key, last_write_wins }),
        2 => key().prop_map(|key| Op::Digest { key }),
        4 => Just(Op::Sync),
    ]
}

/// A replica, its disk, and the writes that are not synced yet.
struct TestNode {
    replica: Replica,
    disk: Disk,
    out: Effects,
    use_cache: bool,
}

impl TestNode {
    /// Creates a node whose tree is already built, so that writes update it.
    fn new(seed: u8, use_cache: bool) -> Self {
        let (mut replica, disk, mut out) =
            (replica_with_cache(seed, CACHE_BYTES), Disk::default(), Effects::new());
        let progress = replica.scrub(Now::default(), Duration::MAX, 1, &disk, &mut out);
        assert_eq!(progress, Some(ScrubProgress::Finished(PARTITION)));
        Self { replica, disk, out, use_cache }
    }

    fn mint(&mut self, write: Write<'_>) -> Option<Context> {
        self.clear_cache_if_disabled();
        let Self { replica, disk, out, .. } = self;
        let minted = replica.mint(WallTime::from_millis(5), write, WAITER, disk, out);
        minted.ok().map(|minted| minted.context)
    }

    fn merge(&mut self, key: &ObjectKey, state: &EncodedState) {
        self.clear_cache_if_disabled();
        let Self { replica, disk, out, .. } = self;
        replica.merge(key, state, WAITER, disk, out).expect("a state");
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.replica.on_synced(ticket);
        }
    }

    fn clear_cache_if_disabled(&mut self) {
        if !self.use_cache {
            self.replica.cache = ObjectCache::new(CACHE_BYTES, KeyHasher::default());
        }
    }

    fn state(&mut self, key: &ObjectKey) -> Option<EncodedState> {
        self.replica.read(key, &self.disk, &mut Effects::new()).expect("readable")
    }

    fn digest(&mut self, key: &ObjectKey) -> Option<ObjectDigest> {
        self.replica.read_digest(key, &self.disk, &mut Effects::new()).expect("readable")
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// A replica behaves the same with and without a cache.
    #[test]
    fn cached_replica_matches_uncached(ops in prop::collection::vec(op(), 1..60)) {
        let keys = [object("carts", b"a"), object("carts", b"b"), object("carts", b"c")];
        let (mut cached, mut uncached) = (TestNode::new(1, true), TestNode::new(1, false));
        let mut remote = TestNode::new(2, true);
        let mut contexts = [const { None }; 3];
        for (number, op) in ops.iter().enumerate() {
            let text = format!("{number} {}", "x".repeat(number));
            match *op {
                Op::Mint { key, with_context, last_write_wins, above_seen } => {
                    let context: Context = contexts[key].clone().filter(|_| with_context).unwrap_or_default();
                    let write = || {
                        let mut write = write(&keys[key], &text, context.clone(), 3);
                        if last_write_wins {
                            write.rule = ConflictRule::LastWriteWins;
                        }
                        if above_seen {
                            write.precedence = Precedence::AboveSeen;
                        }
                        write
                    };
                    let minted = cached.mint(write());
                    prop_assert_eq!(&minted, &uncached.mint(write()));
                    contexts[key] = minted.or(contexts[key].take());
                }
                Op::Merge { key } => {
                    let Some(state) = remote.state(&keys[key]) else { continue };
                    cached.merge(&keys[key], &state);
                    uncached.merge(&keys[key], &state);
                }
                Op::RemoteMint { key, last_write_wins } => {
                    if let Some(state) = cached.state(&keys[key]).filter(|_| number % 2 == 0) {
                        remote.merge(&keys[key], &state);
                    }
                    let mut write = write(&keys[key], &text, Context::default(), 100);
                    if last_write_wins {
                        write.rule = ConflictRule::LastWriteWins;
                    }
                    remote.mint(write);
                }
                Op::Digest { key } => {
                    let state = uncached.state(&keys[key]);
                    prop_assert_eq!(cached.digest(&keys[key]), state.as_ref().map(EncodedState::digest));
                }
                Op::Sync => drop([&mut cached, &mut uncached, &mut remote].map(TestNode::sync)),
            }
            for key in &keys {
                prop_assert_eq!(cached.state(key), uncached.state(key));
            }
        }
        let root = |node: &TestNode| node.replica.trees.merkle(PARTITION).expect("the tree is built").root();
        prop_assert_eq!(root(&cached), root(&uncached));
        prop_assert_eq!(cached.replica.trees.bytes(PARTITION), uncached.replica.trees.bytes(PARTITION));
    }
}

/// A recomputed leaf omits damaged objects, even if their damage had not been detected before.
#[test]
fn leaf_recomputation_invalidates_damaged_entries() {
    let mut node = TestNode::new(1, true);
    let leaf = |key: &ObjectKey| LeafIndex::for_token(ONE_PARTITION, key.token());
    let first = object("carts", b"a");
    let candidates = (0_u32..).map(|number| object("carts", &number.to_be_bytes()));
    let second = candidates
        .into_iter()
        .find(|key| leaf(key) == leaf(&first))
        .expect("a key in the same leaf");
    let contexts = [&first, &second].map(|key| {
        let context = node.mint(write(key, "x", Context::default(), 100));
        node.sync();
        node.disk.damaged.push(StoreKey::for_object(key).as_bytes().clone());
        context.expect("minted")
    });
    node.replica.cache.remove(&StoreKey::for_object(&first));
    let read = node.replica.read(&first, &node.disk, &mut node.out);
    assert!(read.is_err(), "the object is quarantined");
    assert!(node.replica.recompute_dirty_leaves(&node.disk));
    let [_, context] = contexts;
    node.mint(write(&second, "y", context, 100));
    node.replica.recompute_dirty_leaves(&node.disk);
    node.sync();
    let items = node
        .replica
        .rows(&node.disk)
        .leaf_items(ONE_PARTITION, PARTITION, leaf(&first))
        .expect("readable");
    let sum = items.iter().fold(0_u64, |sum, item| sum.wrapping_add(item.sum));
    let tree = node.replica.trees.merkle(PARTITION).expect("no leaf is dirty");
    assert_eq!((items.len(), tree.leaf(leaf(&first)).low_bits()), (1, sum));
}

#[test]
fn purging_partition_clears_its_entries() {
    let mut node = TestNode::new(1, true);
    let key = object("carts", b"a");
    node.mint(write(&key, "x", Context::default(), 100));
    node.sync();
    node.replica.set_owned(ONE_PARTITION, BTreeSet::new());
    let step = node.replica.purge(PARTITION, None, 10, &node.disk).expect("readable");
    assert!(node.state(&key).is_some(), "it is still on the disk");
    node.replica.commits.write(step.batch, &mut node.out);
    node.sync();
    node.replica.set_owned(ONE_PARTITION, BTreeSet::from([PARTITION]));
    assert_eq!(node.digest(&key), None);
}

/// Builds a state with a single value of the given size, and returns it both encoded and decoded.
fn state(bytes: usize) -> (EncodedState, ObjectState) {
    let mut node = TestNode::new(1, true);
    let key = object("carts", b"a");
    node.mint(write(&key, &"x".repeat(bytes), Context::default(), 100));
    let encoded = node.state(&key).expect("it was written");
    let state = encoded.decode().expect("a state");
    (encoded, state)
}

#[test]
fn memory_is_bounded() {
    const BYTES: u64 = 8 << 20;
    let (encoded, state) = state(10);
    let mut cache = ObjectCache::new(BYTES, KeyHasher::default());
    for number in 0..200_000_u64 {
        let key = object("carts", &number.to_be_bytes());
        cache.insert(
            &StoreKey::for_object(&key),
            &carts(),
            &encoded,
            encoded.digest(),
            None,
            || Some(state.clone().outline()),
        );
    }
    assert!(cache.counts().bytes <= BYTES);
    let store_key = |number: u64| StoreKey::for_object(&object("carts", &number.to_be_bytes()));
    let cached = (0..200_000).filter(|&number| cache.digest(&store_key(number)).is_some()).count();
    assert!(cached > 40_000, "{cached} are cached");
    assert!(cache.digest(&store_key(199_999)).is_some(), "the newest object is cached");
}

/// MD5 collisions can be constructed, so objects must not be identified by their token alone.
#[test]
fn distinguishes_keys_with_same_token() {
    let store_key = |suffix| StoreKey::from_bytes(Bytes::from([&[7; 40][..], suffix].concat()));
    let (key, other, longer) = (store_key(b"a"), store_key(b"b"), store_key(b"ab"));
    let (mut cache, (encoded, state)) =
        (ObjectCache::new(CACHE_BYTES, KeyHasher::default()), state(10));
    cache
        .insert(&key, &carts(), &encoded, encoded.digest(), None, || Some(state.clone().outline()));
    assert_eq!(cache.state(&key), Some((encoded.clone(), encoded.digest())));
    assert_eq!((cache.state(&other), cache.digest(&longer)), (None, None));
    cache.insert(&longer, &carts(), &encoded, encoded.digest(), None, || {
        Some(state.clone().outline())
    });
    assert!(cache.state(&key).is_some() && cache.state(&longer).is_some());
    cache.remove(&longer);
    assert!(cache.state(&key).is_some() && cache.state(&longer).is_none());
}

#[test]
fn zero_capacity_caches_nothing() {
    let (encoded, state) = state(10);
    let mut cache = ObjectCache::new(0, KeyHasher::default());
    let store_key = StoreKey::for_object(&object("carts", b"a"));
    cache.insert(&store_key, &carts(), &encoded, encoded.digest(), None, || {
        Some(state.clone().outline())
    });
    assert_eq!(cache.digest(&store_key), None);
}

/// The sizes vary so that each row replaces a larger, smaller or much smaller one.
#[test]
fn caches_small_states_fully_and_large_ones_as_outlines() {
    let mut cache = ObjectCache::new(CACHE_BYTES, KeyHasher::default());
    let store_key = StoreKey::for_object(&object("carts", b"a"));
    for bytes in [10, MAX_CACHED_STATE_BYTES + 1, 1000, 990, 11, 20, MAX_CACHED_STATE_BYTES * 20, 0]
    {
        let (encoded, state) = state(bytes);
        cache.insert(&store_key, &carts(), &encoded, encoded.digest(), None, || {
            Some(state.clone().outline())
        });
        let expected = (bytes < MAX_CACHED_STATE_BYTES).then(|| encoded.clone());
        assert_eq!(
            cache.state(&store_key),
            expected.map(|state| (state, encoded.digest())),
            "{bytes}"
        );
        let cached = cache.versions(&store_key).expect("it is cached");
        let len = encoded.as_bytes().len() as u64;
        assert_eq!((cached.summary.digest, cached.summary.len), (encoded.digest(), len));
        assert_eq!((cached.summary.values, cached.versions), (1, state.without_contents()));
    }
}

#[test]
fn second_read_hits_cache() {
    let mut node = TestNode::new(1, true);
    let key = object("carts", b"a");
    node.mint(write(&key, "x", Context::default(), 100));
    node.sync();
    node.replica.cache = ObjectCache::new(CACHE_BYTES, KeyHasher::default());
    let first = node.state(&key);
    // Damage the stored copy, so that a store read would fail.
    node.disk.damaged.push(StoreKey::for_object(&key).as_bytes().clone());
    assert_eq!(node.state(&key), first);
    assert_eq!(node.digest(&key), first.map(|state| state.digest()));
}

/// Once a scrub finds a cached object damaged, the cache treats it as absent.
#[test]
fn quarantine_evicts_object() {
    let mut node = TestNode::new(1, true);
    let key = object("carts", b"a");
    node.mint(write(&key, "x", Context::default(), 100));
    node.sync();
    node.replica.inject_damage(&key, &mut node.out);
    assert_eq!(node.replica.cache.digest(&StoreKey::for_object(&key)), None);
}

#[test]
fn lent_memory_is_free_until_it_is_returned() {
    const BYTES: u64 = 8 << 20;
    let (mut cache, (encoded, _)) = (ObjectCache::new(BYTES, KeyHasher::default()), state(1000));
    let mut fill = |lent| {
        cache.lend(lent);
        for number in 0..20_000 {
            let key = object("carts", &u32::to_be_bytes(number));
            cache.insert(key.store_key(), &carts(), &encoded, encoded.digest(), None, || None);
        }
        cache.counts().bytes
    };
    assert!(fill(0) > BYTES * 7 / 8);
    assert!(fill(5 << 20) <= 3 << 20);
    assert!(fill(0) > BYTES * 7 / 8);
}

#[test]
fn bulk_load_evicts_only_idle_neighbours() {
    const BYTES: u64 = 2 << 20;
    let (mut cache, (encoded, _)) = (ObjectCache::new(BYTES, KeyHasher::default()), state(1000));
    let key = |bucket, number| object(bucket, &u32::to_be_bytes(number));
    let insert = |cache: &mut ObjectCache, bucket, number| {
        let key = key(bucket, number);
        cache.insert(key.store_key(), key.bucket(), &encoded, encoded.digest(), None, || None);
    };
    for number in 0..200 {
        insert(&mut cache, "idle", number);
        insert(&mut cache, "light", number);
    }
    // The light bucket reads one of its objects for each time that the load fills the cache.
    for number in 0..40_000 {
        insert(&mut cache, "load", number);
        if number % 2_000 == 0 {
            cache.digest(key("light", 0).store_key());
        }
    }
    cache.check_invariants();
    let mut cached = |bucket, count| {
        (0..count).filter(|&number| cache.digest(key(bucket, number).store_key()).is_some()).count()
    };
    assert_eq!([cached("light", 200), cached("idle", 200)], [200, 0]);
    assert!(cached("load", 40_000) > 1_400, "the load gets the rest");
}
