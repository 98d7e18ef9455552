//! A shard never waits for the disk, and reads a large value only if it needs it (safety rule 31).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::{Container, Metadata, ObjectKey, Value};
use stator_core::protocol::changes::ChangesRequest;
use stator_core::protocol::request::Operation;
use stator_core::ring::StagedChange;
use stator_core::types::Update;
use stator_db::{Db, Expiry, KeyScan, Mutation, Node};

use super::{Drill, SimulatedNode, add, key, run_drill_with};
use crate::node::CHANGE_RETENTION;
use crate::release::Release;
use crate::tuning::Tuning;

/// Every row has a summary, and no scrub is due.
pub(super) const COLD: Tuning = Tuning {
    read_ahead: Some(Duration::from_millis(2)),
    large_row_bytes: Some(0),
    cache_bytes: 0,
    scrub_interval: Duration::from_hours(100_000),
    ..Tuning::DEFAULT
};

fn keys(count: usize) -> impl Iterator<Item = ObjectKey> {
    (0..count).map(|number| key("redis.0", format!("key{number}")))
}

fn evict(drill: &mut Drill) {
    drill.wait(1);
    drill.world.nodes.iter_mut().for_each(|node| node.page_cache.evict_all());
}

/// Runs a script on cold disks, which must be read, but by no shard.
#[track_caller]
fn assert_no_blocking(drill: &mut Drill, script: impl FnOnce(&mut Drill)) {
    evict(drill);
    let before = drill.world.history.disk_reads;
    script(drill);
    drill.wait(1);
    let after = drill.world.history.disk_reads;
    assert!(
        after.warmed > before.warmed && after.blocking == before.blocking,
        "{before:?} {after:?}"
    );
}

#[test]
fn requests_do_not_block_shards() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let [plain, strong, set] =
            [("redis.0", "plain"), ("strong.a", "strong"), ("redis.0", "set")]
                .map(|(bucket, name)| key(bucket, name));
        let insert = |name: &'static str| Update::Members([(name.into(), true)].into());
        drill.set(0, &plain, "old", Expiry::Never);
        drill.update(0, &strong, add(1), Expiry::Never);
        drill.update(0, &set, insert("a"), Expiry::Never);
        assert_no_blocking(drill, |drill| drill.set(1, &plain, "new", Expiry::Never));
        assert_no_blocking(drill, |drill| drill.update(1, &strong, add(1), Expiry::Never));
        assert_no_blocking(drill, |drill| drill.update(1, &set, insert("b"), Expiry::Never));
        for (key, value) in [(&plain, "new"), (&strong, "2"), (&set, r#"["a","b"]"#)] {
            assert_no_blocking(drill, |drill| assert_eq!(drill.get(2, key).as_deref(), Ok(value)));
        }
        assert_no_blocking(drill, |drill| {
            drill.write(2, &plain, Mutation::Delete).expect("deleted");
        });
    });
}

#[test]
fn repairs_and_moves_do_not_block_shards() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        keys(40).for_each(|key| drill.set(0, &key, "old", Expiry::Never));
        drill.kill(&[2]);
        drill.wait(15);
        keys(60).for_each(|key| drill.set(0, &key, "new", Expiry::Never));
        assert_no_blocking(drill, |drill| {
            drill.start(&[2]);
            drill.wait(60);
        });
        assert!(keys(60).all(|key| drill.stores(2, &key)));
        assert_no_blocking(drill, |drill| {
            drill.start(&[3]);
            drill.wait(5);
            drill.commit(0, Some(1), StagedChange::Leave);
            drill.wait(120);
        });
        assert!(keys(60).all(|key| drill.stores(3, &key)));
    });
}

#[test]
fn trees_and_expiry_read_no_other_values() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        keys(50).for_each(|key| drill.set(0, &key, "permanent", Expiry::Never));
        let [early, late] = ["early", "late"].map(|name| key("redis.0", name));
        drill.set(0, &early, "session", Expiry::At(drill.in_seconds(30)));
        drill.set(0, &late, "session", Expiry::At(drill.in_seconds(200)));
        drill.wait(1);
        drill.kill(&[1]);
        drill.start(&[1]);
        drill.wait(150);
        assert_eq!([&early, &late].map(|key| drill.stores(1, key)), [false, true]);
        assert_eq!(drill.world.nodes[1].page_cache.cached_values(), 1);
        drill.wait(150);
        assert!(!drill.stores(1, &late));
    });
}

#[test]
fn collection_reads_only_typed_values_that_are_due() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let [kept, deleted, sum, window] =
            ["kept", "deleted", "sum", "window"].map(|name| key("redis.0", name));
        let members =
            Update::Members((0..30).map(|name| (format!("{name}").into(), true)).collect());
        drill.update(0, &kept, members.clone(), Expiry::Never);
        drill.update(0, &deleted, members, Expiry::Never);
        drill.update(0, &sum, add(1), Expiry::Never);
        drill.update(0, &window, add(1), Expiry::At(drill.in_seconds(200)));
        drill.write(0, &deleted, Mutation::Delete).expect("deleted");
        // The crash loses all marks.
        drill.kill(&[0, 1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(30 * 60);
        let member = |set: &ObjectKey| set.member_key(Container::Set, b"7");
        for node in 0..3 {
            let rows = [&member(&kept), &sum, &member(&deleted), &window];
            assert_eq!(rows.map(|key| drill.stores(node, key)), [true, true, false, false]);
            let page_cache = &drill.world.nodes[node].page_cache;
            assert!(!page_cache.has_value(&member(&kept)) && !page_cache.has_value(&sum));
        }
    });
}

#[test]
fn upkeep_of_logs_indexes_and_hints_does_not_block_shards() {
    run_drill_with(COLD, Release::Current, 4, 1, |drill| {
        let bucket = key("redis.0", "key").bucket().clone();
        let [owner, .., absent, fallback] = drill.nodes_for(&key("redis.0", "key"))[..] else {
            unreachable!("there are four nodes")
        };
        let request = ChangesRequest {
            node: drill.world.view_of(owner).expect("it runs").me,
            shard: 0,
            bucket: bucket.clone(),
            prefix: Bytes::new(),
            after: None,
            checkpoint: None,
            may_resume: false,
        };
        let watch = async move |node: SimulatedNode| {
            node.request(Operation::Changes(Box::new(request)), Duration::from_secs(1))
                .await
                .map(drop)
        };
        drill.call_node(owner, watch).expect("the log starts");
        drill.kill(&[absent]);
        drill.wait(15);
        keys(40).for_each(|key| drill.set(owner, &key, "value", Expiry::Never));
        assert_no_blocking(drill, |drill| drill.advance(3 * CHANGE_RETENTION));

        drill.kill(&[fallback]);
        assert_no_blocking(drill, |drill| {
            drill.start(&[fallback]);
            drill.wait(10);
        });

        let mut scan = KeyScan::new(bucket.clone(), Bytes::new(), None);
        drill.call(owner, async move |db| scan.next_page(&db, 100).await).expect("listed");
        drill.start(&[absent]);
        drill.wait(30);
        assert_no_blocking(drill, |drill| {
            drill.world.send_admin_request(owner, AdminRequest::DropBucket(bucket));
            drill.wait(60);
        });
    });
}

/// Each listing advances the same index, so the page that another one has waited for is no longer the next.
#[test]
fn concurrent_listings_do_not_block_shards() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        drill.world.limits.replica.index_rows = 4;
        drill.kill(&[0, 1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(15);
        keys(60).for_each(|key| drill.set(0, &key, "value", Expiry::Never));
        let list = async |db: Db<'_>| {
            let mut scans = [(); 6]
                .map(|()| KeyScan::new(key("redis.0", "key").bucket().clone(), Bytes::new(), None));
            join_all(scans.iter_mut().map(|scan| scan.next_page(&db, 100))).await
        };
        assert_no_blocking(drill, |drill| {
            assert!(drill.call(0, list).iter().all(Result::is_ok));
        });
    });
}

/// The cache has only the versions of such a value.
#[test]
fn sibling_of_large_value_does_not_block_shards() {
    let tuning = Tuning { cache_bytes: 1 << 20, ..COLD };
    run_drill_with(tuning, Release::Current, 3, 1, |drill| {
        let key = key("carts", "cart");
        let put = |drill: &mut Drill, node: usize| {
            let value =
                Value { bytes: vec![node as u8; 5_000].into(), metadata: Metadata::default() };
            drill.write(node, &key, Mutation::Put(value, Expiry::Never)).expect("stored");
        };
        put(drill, 0);
        assert_no_blocking(drill, |drill| put(drill, 1));
    });
}

/// The damaged value's summary is intact, so the trees agree until something reads it.
#[test]
fn damage_that_a_repair_meets_is_healed() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let key = key("redis.0", "key");
        drill.kill(&[2]);
        drill.wait(15);
        drill.set(0, &key, "value", Expiry::Never);
        drill.wait(1);
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        drill.split(&[1], 60);
        drill.start(&[2]);
        drill.wait(180);
        assert!(!drill.world.is_damaged(0, &key) && drill.stores(2, &key));
        assert_eq!(drill.get(0, &key).as_deref(), Ok("value"));
    });
}
