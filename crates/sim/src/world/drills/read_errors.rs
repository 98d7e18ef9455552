//! A row that can't be read never counts as missing, and a damaged one blocks nothing for good (rules 13 and 19).

use stator_core::membership::admin::AdminRequest;
use stator_core::object::{Container, ObjectKey};
use stator_core::protocol::store::Keyspace;
use stator_core::types::Update;
use stator_db::{Expiry, Mutation};

use super::cold_reads::COLD;
use super::last_copy::{is_readable, wipe};
use super::{Drill, add, key, run_drill, run_drill_with};
use crate::release::Release;

#[test]
fn refill_waits_for_unreadable_values() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "old", Expiry::Never);
        drill.wait(5);
        drill.kill(&[2]);
        drill.wait(15);
        drill.set(0, &lock, "new", Expiry::Never);
        drill.wait(5);
        wipe(drill, &[0]);
        drill.world.nodes[1].disk.fails_reads = true;
        drill.split(&[2], 40);
        drill.start(&[0, 2]);
        drill.wait(90);
        assert!(!is_readable(&drill.world, 0));
        drill.world.nodes[1].disk.fails_reads = false;
        drill.wait(120);
        drill.kill(&[1]);
        drill.wait(15);
        assert_eq!(drill.get(0, &lock).as_deref(), Ok("new"));
    });
}

/// Leaves a hint for an owner that is down. Returns a live owner, the one that is down, and the fallback.
fn store_hint(drill: &mut Drill, key: &ObjectKey) -> [usize; 3] {
    let nodes = drill.nodes_for(key);
    drill.kill(&[nodes[2]]);
    drill.wait(15);
    drill.set(nodes[0], key, "value", Expiry::Never);
    drill.wait(5);
    assert_eq!(hint_count(drill, nodes[3]), 1);
    [nodes[0], nodes[2], nodes[3]]
}

fn hint_count(drill: &Drill, node: usize) -> usize {
    drill.world.nodes[node].disk.keys(Keyspace::Hints).count()
}

#[test]
fn unreadable_hint_is_kept_and_holds_up_collection() {
    run_drill(4, 1, |drill| {
        let key = key("redis.0", "key");
        let [via, owner, fallback] = store_hint(drill, &key);
        drill.kill(&[fallback]);
        drill.world.nodes[fallback].disk.fails_reads = true;
        drill.start(&[owner, fallback]);
        drill.wait(15);
        drill.write(via, &key, Mutation::Delete).expect("all owners are up");
        drill.wait(300);
        assert!(drill.stores(via, &key) && hint_count(drill, fallback) == 1);
        drill.world.nodes[fallback].disk.fails_reads = false;
        drill.wait(300);
        assert!(!drill.stores(via, &key) && hint_count(drill, fallback) == 0);
    });
}

#[test]
fn damaged_hint_is_deleted_only_if_the_damage_lasts() {
    run_drill(4, 1, |drill| {
        let key = key("redis.0", "key");
        let [_, owner, fallback] = store_hint(drill, &key);
        drill.world.nodes[fallback].disk.corrupt_hints();
        drill.kill(&[fallback]);
        drill.start(&[owner, fallback]);
        drill.wait(25 * 60);
        assert!(hint_count(drill, fallback) == 1 && !drill.world.pending_repairs().is_empty());
        drill.wait(7 * 60);
        assert!(drill.stores(owner, &key) && hint_count(drill, fallback) == 0);
        assert_eq!(drill.world.pending_repairs(), [""; 0]);
    });
}

#[test]
fn damaged_row_without_name_is_healed_or_discarded() {
    run_drill(3, 1, |drill| {
        let [dropped, kept] = ["dropped", "kept"].map(|bucket| key(bucket, "k".repeat(3_000)));
        for key in [&dropped, &kept] {
            drill.set(0, key, "value", Expiry::Never);
            drill.wait(1);
        }
        drill.kill(&[0]);
        for key in [&dropped, &kept] {
            assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        }
        drill.wait(15);
        drill.world.send_admin_request(1, AdminRequest::DropBucket(dropped.bucket().clone()));
        drill.wait(30);
        drill.start(&[0]);
        drill.wait(180);
        assert_eq!(drill.world.nodes[0].disk.damaged_objects().count(), 0);
        assert!(drill.stores(0, &kept));
        assert_eq!(drill.world.pending_repairs(), [""; 0]);
    });
}

#[test]
fn row_that_becomes_readable_again_returns_to_its_tree() {
    run_drill_with(COLD, Release::Current, 1, 1, |drill| {
        let key = key("default", "key");
        drill.set(0, &key, "value", Expiry::Never);
        drill.wait(1);
        let roots = |drill: &Drill| {
            let replicas =
                drill.world.nodes[0].shards.iter().flat_map(|shard| shard.status().partitions);
            replicas.map(|(_, replica)| replica.root).collect::<Vec<_>>()
        };
        let intact = roots(drill);
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        assert!(drill.get(0, &key).is_err());
        drill.wait(5);
        drill.world.nodes[0].disk.clear_damage();
        drill.set(0, &key, "new", Expiry::Never);
        drill.wait(30);
        let healed = roots(drill);
        drill.kill(&[0]);
        drill.start(&[0]);
        drill.wait(30);
        assert!(healed != intact && healed == roots(drill), "it must equal a rebuilt tree");
    });
}

/// The rereads of a quarantined row become rarer than the scrub, so the scrub is the first to read it again.
#[test]
fn scrub_of_readable_quarantined_row_reports_no_drift() {
    run_drill(1, 1, |drill| {
        let key = key("default", "key");
        drill.set(0, &key, "value", Expiry::Never);
        drill.wait(5);
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        drill.wait(10 * 60);
        drill.world.nodes[0].disk.clear_damage();
        drill.wait(20 * 60);
        assert_eq!(drill.get(0, &key).as_deref(), Ok("value"));
    });
}

#[test]
fn passing_error_ends_quarantine_unless_the_row_was_overwritten() {
    run_drill_with(COLD, Release::Current, 1, 1, |drill| {
        let key = key("default", "counter");
        drill.update(0, &key, add(5), Expiry::Never);
        drill.wait(1);
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        assert!(drill.get(0, &key).is_err());
        drill.wait(40);
        assert!(drill.get(0, &key).is_err());
        drill.world.nodes[0].disk.clear_damage();
        drill.wait(70);
        assert_eq!(drill.get(0, &key).as_deref(), Ok("5"));
    });
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let key = key("default", "key");
        drill.set(0, &key, "first", Expiry::Never);
        drill.wait(1);
        for node in &mut drill.world.nodes[..3] {
            assert!(node.disk.corrupt_key(key.store_key().as_bytes()));
        }
        drill.set(0, &key, "sibling", Expiry::Never);
        drill.wait(120);
        assert!(drill.get(0, &key).is_err(), "the first value is missing");
    });
}

#[test]
fn repair_spares_row_that_is_briefly_unreadable_on_two_owners() {
    run_drill_with(COLD, Release::Current, 3, 1, |drill| {
        let key = key("redis.0", "key");
        drill.set(0, &key, "old", Expiry::Never);
        drill.wait(1);
        drill.kill(&[2]);
        drill.wait(15);
        drill.set(0, &key, "new", Expiry::Never);
        drill.wait(15);
        for node in 0..2 {
            assert!(drill.world.nodes[node].disk.corrupt_key(key.store_key().as_bytes()));
        }
        drill.start(&[2]);
        drill.wait(120);
        drill.world.nodes.iter_mut().for_each(|node| node.disk.clear_damage());
        drill.wait(240);
        assert_eq!(drill.get(2, &key).as_deref(), Ok("new"));
        assert_eq!(drill.world.pending_repairs(), [""; 0]);
    });
}

fn insert(drill: &mut Drill, key: &ObjectKey, name: &'static str) {
    drill.update(0, key, Update::Members([(name.into(), true)].into()), Expiry::Never);
    drill.wait(1);
}

#[test]
fn delete_of_lost_head_deletes_its_members() {
    run_drill_with(COLD, Release::Current, 1, 1, |drill| {
        let key = key("default", "set");
        insert(drill, &key, "old");
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        assert!(drill.get(0, &key).is_err());
        assert_eq!(drill.write(0, &key, Mutation::Delete), Ok(()));
        insert(drill, &key, "new");
        assert_eq!(drill.get(0, &key).as_deref(), Ok(r#"["new"]"#));
    });
}

#[test]
fn delete_spares_later_member_that_is_readable_again() {
    run_drill_with(COLD, Release::Current, 1, 1, |drill| {
        let set = || key("default", "set");
        insert(drill, &set(), "old");
        let context = drill.call(0, async move |db| db.get(&set()).await).expect("read").context;
        insert(drill, &set(), "new");
        let member = set().member_key(Container::Set, b"new");
        assert!(drill.world.nodes[0].disk.corrupt_key(member.store_key().as_bytes()));
        assert!(drill.get(0, &set()).is_err());
        drill.world.nodes[0].disk.clear_damage();
        drill.call(0, async move |db| db.delete(set(), context).await).expect("deleted");
        assert_eq!(drill.get(0, &set()).as_deref(), Ok(r#"["new"]"#));
    });
}
