//! A write that a limit refuses changes nothing.

use bytes::Bytes;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::{Document, Update};
use stator_db::{Expiry, Mutation, Put, json};

use super::{Drill, add, in_field, key, run_drill, run_drill_on};
use crate::inspect::durable_object;
use crate::release::Release;

pub(super) fn fill_disks(drill: &mut Drill, level: DiskLevel) {
    for node in drill.world.live_members() {
        drill.world.broadcast_to_shards(node, &Input::Disk(level));
    }
}

#[test]
fn refused_typed_put_keeps_old_value() {
    // A command is atomic, so it can be indeterminate like any put if only its minter has room. Separate rows can't.
    let cases =
        [(0, 1_001, true), (4, 1, true), (4, 1, false)].map(|case| (Release::Current, case));
    let row_by_row = [(0, 1_001, true), (4, 1, true), (3, 1, true), (3, 1, false)];
    let cases = cases.into_iter().chain(row_by_row.map(|case| (Release::V0_3, case)));
    for (release, (full_disks, nested_members, has_context)) in cases {
        run_drill_on(release, 4, 1, |drill| {
            let key = key("default", "map");
            drill.update(0, &key, in_field(add(1)), Expiry::Never);
            let old_value = drill.get(0, &key);
            for node in drill.nodes_for(&key).into_iter().rev().take(full_disks) {
                drill.world.broadcast_to_shards(node, &Input::Disk(DiskLevel::Reserve));
            }
            let names = (0..nested_members).map(|number: u32| Bytes::from(number.to_string()));
            let map = Document::Map([("set".into(), Document::Set(names.collect()))].into());
            for node in 0..4 {
                let (key, value) = (key.clone(), json::to_value(&map, None));
                let result = drill.call(node, async move |db| {
                    let context = db.get(&key).await?.context.filter(|_| has_context);
                    db.put(Put::new(key, context, value, Expiry::Never)).await
                });
                assert_eq!(result.map_err(|error| error.outcome()), Err(Outcome::Refused));
            }
            assert_eq!(drill.get(0, &key), old_value);
        });
    }
}

#[test]
fn replacement_that_full_replicas_refuse_is_whole_where_it_was_minted() {
    run_drill(3, 1, |drill| {
        let key = key("default", "map");
        drill.update(0, &key, in_field(add(1)), Expiry::Never);
        for node in [1, 2] {
            drill.world.broadcast_to_shards(node, &Input::Disk(DiskLevel::Reserve));
        }
        let map = Document::Map([("new".into(), Document::Flag(true))].into());
        let result = drill.write(0, &key, Mutation::Update(Update::Set(map), Expiry::Never));
        assert_eq!(result.map_err(|error| error.outcome()), Err(Outcome::Indeterminate));
        assert_eq!(drill.get(0, &key).as_deref(), Ok(r#"{"new":true}"#));
    });
}

#[test]
fn tombstones_of_long_keys_leave_room_for_merges() {
    run_drill(3, 1, |drill| {
        let [short, long] = [100, 3_000].map(|length| key("default", "k".repeat(length)));
        drill.set(0, &short, "value", Expiry::Never);
        drill.set(0, &long, "value", Expiry::Never);
        let (strong, set) = (key("strong.keys", "k".repeat(3_000)), key("default", "set"));
        let member =
            |is_inserted| Update::Members([("m".repeat(3_000).into(), is_inserted)].into());
        drill.set(0, &strong, "value", Expiry::Never);
        drill.update(0, &set, member(true), Expiry::Never);
        fill_disks(drill, DiskLevel::Critical);
        assert!(drill.write(0, &strong, Mutation::Delete).is_err());
        assert!(drill.write(0, &set, Mutation::Update(member(false), Expiry::Never)).is_err());
        assert_eq!(drill.write(0, &short, Mutation::Delete), Ok(()));
        assert_eq!(drill.write(0, &long, Mutation::Delete), Err(RequestError::DiskReserve.into()));
        fill_disks(drill, DiskLevel::Reserve);
        assert_eq!(drill.write(0, &long, Mutation::Delete), Ok(()));
    });
}

#[test]
fn expiry_of_long_keys_leaves_room_for_merges() {
    run_drill(4, 1, |drill| {
        let keys = [100, 3_000].map(|length| key("default", "k".repeat(length)));
        let nodes = drill.nodes_for(&keys[0]);
        for key in &keys {
            drill.set(nodes[0], key, "payload", Expiry::At(drill.in_seconds(20)));
        }
        // This prevents collection rounds, which would drop the rows.
        drill.kill(&[nodes[2]]);
        for (level, expected) in
            [(DiskLevel::Critical, [false, true]), (DiskLevel::Reserve, [false; 2])]
        {
            fill_disks(drill, level);
            drill.wait(180);
            let has_value = |key: &ObjectKey| {
                durable_object(&drill.world.nodes[nodes[0]].disk, key)
                    .is_some_and(|state| state.has_values())
            };
            assert_eq!(keys.each_ref().map(has_value), expected, "{level:?}");
        }
    });
}

#[test]
fn set_that_is_emptied_on_full_disks_loses_its_expiry() {
    run_drill(3, 1, |drill| {
        let key = key("redis.0", "set");
        let member = |is_inserted| Update::Members([("member".into(), is_inserted)].into());
        drill.update(0, &key, member(true), Expiry::At(drill.in_seconds(20)));
        drill.wait(1);
        fill_disks(drill, DiskLevel::Critical);
        drill.update(0, &key, member(false), Expiry::Never);
        drill.kill(&[0]);
        for node in 1..3 {
            drill.world.broadcast_to_shards(node, &Input::Disk(DiskLevel::Enough));
        }
        drill.update(1, &key, member(true), Expiry::Never);
        drill.wait(30);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["member"]"#));
    });
}

#[test]
fn strong_key_is_readable_after_write_that_full_owners_refused() {
    run_drill(3, 1, |drill| {
        let lock = || key("strong.locks", "lock");
        let nodes = drill.nodes_for(&lock());
        drill.set(nodes[0], &lock(), "old", Expiry::Never);
        drill.wait(1);
        for &node in &nodes[1..] {
            drill.world.broadcast_to_shards(node, &Input::Disk(DiskLevel::Critical));
        }
        let put =
            drill.call(nodes[0], async move |db| db.set(lock(), "new".into(), Expiry::Never).await);
        assert!(put.is_err());
        drill.wait(15);
        for node in nodes {
            assert_eq!(drill.get(node, &lock()).as_deref(), Ok("old"));
        }
    });
}
