use bytes::Bytes;
use proptest::prelude::*;

use super::super::ScrubProgress;
use super::super::tests::{Disk, ONE_PARTITION, WAITER, object, replica, write};
use super::*;
use crate::identity::NodeId;
use crate::object::Key;
use crate::object::context::Context;
use crate::protocol::keys::{KeyBounds, KeysRequest};
use crate::protocol::request::ListRequest;
use crate::quorum::QuorumSettings;
use crate::replica::Replica;
use crate::ring::RingVersion;
use crate::time::{Now, WallTime};

const PARTITION: Partition = Partition::new(0);

struct Node {
    replica: Replica,
    disk: Disk,
    out: Effects,
}

impl Node {
    fn start(disk: Disk, boot: u64) -> Self {
        let mut node = Self { replica: replica(boot as u8), disk, out: Effects::new() };
        let Replica { key_indexes, lifecycles, commits, .. } = &mut node.replica;
        let slot = ShardSlot { index: 0, count: 1 };
        key_indexes.load(slot, BootNumber(boot), lifecycles, &node.disk, commits, &mut node.out);
        node
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.disk.apply(&mut self.out) {
            self.replica.on_synced(ticket);
        }
    }

    /// Writes a key, and leaves it unsynced.
    fn put(&mut self, bucket: &str, key: &[u8]) {
        let key = object(bucket, key);
        let put = write(&key, "value", Context::default(), 100);
        self.replica
            .mint(WallTime::default(), put, WAITER, &self.disk, &mut self.out)
            .expect("minted");
    }

    fn request(prefix: &[u8]) -> KeysRequest {
        KeysRequest {
            node: NodeId::new(1),
            shard: 0,
            bucket: object("b", b"k").bucket().clone(),
            prefix: Bytes::copy_from_slice(prefix),
            bounds: KeyBounds::default(),
            after: None,
            limit: 1,
            ring: RingVersion(1),
            partitions: vec![PARTITION],
            unmoved: Vec::new(),
        }
    }

    fn keys(&mut self, prefix: &[u8]) -> Vec<Vec<u8>> {
        self.keys_within(prefix, KeyBounds::default())
    }

    fn keys_within(&mut self, prefix: &[u8], bounds: KeyBounds) -> Vec<Vec<u8>> {
        let mut request = KeysRequest { bounds, ..Self::request(prefix) };
        let mut keys = Vec::new();
        loop {
            let mut page = self
                .replica
                .list_keys(&request, [PARTITION].into(), &self.disk, &mut self.out)
                .expect("readable");
            if page.is_building {
                self.sync();
                continue;
            }
            if request.bounds.is_descending {
                page.entries.reverse();
            }
            keys.extend(page.entries.iter().map(|entry| entry.key.key().as_bytes().to_vec()));
            let Some(end_key) = page.end_key else { return keys };
            request.after = Some(end_key);
        }
    }

    fn keys_by_token(&mut self, limit: u32) -> Vec<Key> {
        let bucket = object("b", b"k").bucket().clone();
        let mut request = ListRequest {
            bucket,
            partition: PARTITION,
            after: None,
            limit,
            quorum: QuorumSettings::default(),
            members: None,
        };
        let mut keys = Vec::new();
        loop {
            let page = self
                .replica
                .list(ONE_PARTITION, &request, &self.disk, &mut self.out)
                .expect("readable");
            keys.extend(page.entries.iter().map(|entry| entry.key.key().clone()));
            let Some(next) = page.next else { return keys };
            request.after = Some(next);
        }
    }

    fn maintain(&mut self) {
        for _ in 0..4 {
            let Replica { key_indexes, now, commits, .. } = &mut self.replica;
            key_indexes.maintain(true, now.wall, &self.disk, commits, &mut self.out);
            self.sync();
        }
    }

    fn index_rows(&self) -> usize {
        self.disk.rows(Keyspace::Meta).keys().filter(|key| key_index_rows().contains(key)).count()
    }
}

/// Generates short keys, and long ones that differ only after the sort prefix.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let bytes =
        |length| prop::collection::vec(prop_oneof![Just(0_u8), Just(b'a'), Just(255)], length);
    (bytes(1..3), prop_oneof![Just(0), Just(1998)], bytes(0..4))
        .prop_map(|(first, gap, last)| [first, vec![b'-'; gap], last].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn lists_keys_in_order_regardless_of_write_time(
        [early, late, unsynced] in [(); 3].map(|()| prop::collection::vec(key(), 0..40)),
        (prefix, prefix_len) in (key(), prop_oneof![0..3_usize, 1999..2004_usize]),
        (start, end, is_descending) in (prop::option::of(key()), prop::option::of(key()), any::<bool>()),
    ) {
        let (mut node, prefix) = (Node::start(Disk::default(), 1), &prefix[..prefix_len.min(prefix.len())]);
        for key in &early {
            node.put("b", key);
        }
        node.put("other", b"a");
        node.keys(b"");
        for key in &late {
            node.put("b", key);
        }
        node.sync();
        for key in &unsynced {
            node.put("b", key);
        }
        let expected: BTreeSet<_> = [early, late, unsynced].concat().into_iter().filter(|key| key.starts_with(prefix)).collect();
        prop_assert_eq!(node.keys(prefix), Vec::from_iter(expected.clone()));
        let start = start.unwrap_or_default();
        let mut within: Vec<_> = expected.into_iter().filter(|key| *key >= start && end.as_ref().is_none_or(|end| key < end)).collect();
        if is_descending {
            within.reverse();
        }
        let bounds = KeyBounds { start: start.into(), end: end.map(Bytes::from), is_descending };
        prop_assert_eq!(node.keys_within(prefix, bounds), within);
    }
}

#[test]
fn index_is_created_on_demand_and_dropped_when_idle() {
    let mut node = Node::start(Disk::default(), 1);
    node.put("b", b"one");
    node.sync();
    assert_eq!(node.index_rows(), 0);
    node.keys(b"");
    node.put("other", b"two");
    node.maintain();
    assert_eq!(node.index_rows(), 2, "a head and one key");
    node.replica.now.wall = WallTime::default().after(2 * IDLE_TIMEOUT);
    node.maintain();
    assert_eq!(node.index_rows(), 0);
}

#[test]
fn index_survives_restart_unless_boot_skipped_it() {
    let mut node = Node::start(Disk::default(), 1);
    node.put("b", b"one");
    node.keys(b"");
    node.maintain();
    let mut node = Node::start(node.disk, 2);
    node.disk.objects_read.set(0);
    assert_eq!((node.keys(b""), node.disk.objects_read.get()), (vec![b"one".to_vec()], 0));
    node.sync();

    let mut older_release = Node { replica: replica(3), ..node };
    older_release.put("b", b"two");
    older_release.sync();
    assert_eq!(Node::start(older_release.disk, 4).keys(b""), [b"one", b"two"]);
}

#[test]
fn index_resumed_by_older_release_is_rebuilt() {
    let mut node = Node::start(Disk::default(), 1);
    node.put("b", b"one");
    node.keys(b"");
    node.maintain();
    let mut older_release = Batch::new();
    for row in node.disk.scan(Keyspace::Meta, &key_index_rows(), 10).expect("readable") {
        if rows::head_range().contains(&row.key) {
            let head = row.value.expect("readable");
            older_release.put(Keyspace::Meta, row.key, head.slice(..head.len() - 1));
        } else {
            older_release.delete(Keyspace::Meta, row.key);
        }
    }
    node.disk.write_now(older_release);
    assert_eq!(Node::start(node.disk, 2).keys(b""), [b"one"]);
}

#[test]
fn reacquired_partition_is_reindexed() {
    let mut node = Node::start(Disk::default(), 1);
    node.put("b", b"deleted elsewhere");
    node.keys(b"");
    node.replica.set_owned(ONE_PARTITION, BTreeSet::new());
    let step = node.replica.purge(PARTITION, None, 10, &node.disk).expect("readable");
    node.disk.write_now(step.batch);
    node.replica.set_owned(ONE_PARTITION, [PARTITION].into());
    node.put("b", b"new");
    assert_eq!(node.keys(b""), [b"new"]);
}

#[test]
fn token_order_listing_skips_larger_bucket() {
    let mut node = Node::start(Disk::default(), 1);
    (0..1500_u32).for_each(|number| node.put("large", &number.to_be_bytes()));
    node.sync();
    while node.replica.scrub(Now::default(), Duration::ZERO, u64::MAX, &node.disk, &mut node.out)
        != Some(ScrubProgress::Finished(PARTITION))
    {}
    node.disk.objects_read.set(0);
    assert_eq!((node.keys_by_token(5), node.disk.objects_read.get()), (Vec::new(), 0));

    (0..20_u8).for_each(|number| node.put("b", &[number]));
    node.keys_by_token(5);
    node.sync();
    node.put("b", &[20]);
    let mut expected: Vec<_> = (0..=20).map(|number| object("b", &[number])).collect();
    expected.sort();
    for limit in [1, 5, 100] {
        node.disk.objects_read.set(0);
        assert!(node.keys_by_token(limit).iter().eq(expected.iter().map(ObjectKey::key)));
        assert!(node.disk.objects_read.get() < 100);
    }
}

#[test]
fn damaged_key_excludes_replica_from_listings() {
    let (mut node, key) = (Node::start(Disk::default(), 1), object("b", b"one"));
    node.put("b", b"one");
    node.keys(b"");
    node.disk.damaged.push(key.store_key().as_bytes().clone());
    let Node { replica, disk, out } = &mut node;
    let (bucket, quorum) = (key.bucket().clone(), QuorumSettings::default());
    let request =
        ListRequest { bucket, partition: PARTITION, after: None, limit: 9, quorum, members: None };
    assert!(replica.list(ONE_PARTITION, &request, disk, out).is_err());
    let page =
        replica.list_keys(&Node::request(b""), [PARTITION].into(), disk, out).expect("readable");
    assert_eq!((page.is_building, page.partitions), (false, Vec::new()));
}

#[test]
fn key_is_listed_and_counted_after_passing_error() {
    for is_healed in [false, true] {
        let (mut node, key) = (Node::start(Disk::default(), 1), object("b", b"one"));
        node.put("b", b"one");
        node.sync();
        let mut node = Node::start(node.disk, 2);
        node.disk.damaged.push(key.store_key().as_bytes().clone());
        assert!(node.keys(b"").is_empty());
        let (Node { replica, disk, out }, hour) = (&mut node, Duration::from_hours(1));
        while replica.scrub(Now::default(), hour, u64::MAX, disk, out).is_some() {}
        disk.damaged.clear();
        let start = Now::default().instant;
        if is_healed {
            assert_eq!(replica.quarantine.healable(PARTITION, start).count(), 0);
            replica.heal(&key, None, WAITER, disk, out).expect("readable");
        } else {
            replica.release_intact(start, disk, out);
            replica.release_intact(start.after(hour), disk, out);
        }
        replica.restore_released(disk, out);
        assert!(!replica.is_bucket_empty(PARTITION, key.bucket()));
        node.sync();
        assert_eq!(node.keys(b""), [b"one"]);
    }
}
