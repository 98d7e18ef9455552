//! A write that a limit refuses changes nothing.

use bytes::Bytes;
use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::Document;
use stator_db::{Expiry, Mutation, Put, json};

use super::{Drill, add, in_field, key, run_drill};

fn fill_disks(drill: &mut Drill, level: DiskLevel) {
    for node in drill.world.live_members() {
        drill.world.broadcast_to_shards(node, &Input::Disk(level));
    }
}

#[test]
fn refused_typed_put_keeps_old_value() {
    for (level, nested_members) in [(DiskLevel::Enough, 1_001), (DiskLevel::Reserve, 1)] {
        run_drill(4, 1, |drill| {
            let key = key("default", "map");
            drill.update(0, &key, in_field(add(1)), Expiry::Never);
            let old_value = drill.get(0, &key);
            fill_disks(drill, level);
            let names = (0..nested_members).map(|number: u32| Bytes::from(number.to_string()));
            let map = Document::Map([("set".into(), Document::Set(names.collect()))].into());
            for node in 0..4 {
                let (key, value) = (key.clone(), json::to_value(&map, None));
                let result = drill.call(node, async move |db| {
                    let context = db.get(&key).await?.context;
                    db.put(Put::new(key, context, value, Expiry::Never)).await
                });
                assert_eq!(result.map_err(|error| error.outcome()), Err(Outcome::Refused));
            }
            assert_eq!(drill.get(0, &key), old_value);
        });
    }
}

#[test]
fn tombstones_of_long_keys_leave_room_for_merges() {
    run_drill(3, 1, |drill| {
        let [short, long] = [100, 3_000].map(|length| key("default", "k".repeat(length)));
        drill.set(0, &short, "value", Expiry::Never);
        drill.set(0, &long, "value", Expiry::Never);
        fill_disks(drill, DiskLevel::Critical);
        assert_eq!(drill.write(0, &short, Mutation::Delete), Ok(()));
        assert_eq!(drill.write(0, &long, Mutation::Delete), Err(RequestError::DiskReserve.into()));
        fill_disks(drill, DiskLevel::Reserve);
        assert_eq!(drill.write(0, &long, Mutation::Delete), Ok(()));
    });
}
