//! A delete beside concurrent updates and renewals (rule 24).

use std::time::Duration;

use stator_core::object::{Container, ObjectKey};
use stator_core::protocol::effect::DiskLevel;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::WallTime;
use stator_core::types::{Document, Update};
use stator_db::{ConfirmedReads, Db, Error, Expiry, Mutation};

use super::collections::write_alone;
use super::full_disk::fill_disks;
use super::{Drill, add, in_field, key, run_drill};

fn session() -> Update {
    in_field(Update::Set(Document::Register("ann".into())))
}

/// Removes a key as `DEL` does, with the quorums of a single node.
fn remove_alone(drill: &mut Drill, node: usize, key: &ObjectKey) -> Result<bool, Error> {
    let key = key.clone();
    drill.call(node, async move |db: Db<'_>| {
        let one = Some(Level::One);
        let db = db.with_quorum(QuorumSettings { r: one, w: one, ..QuorumSettings::default() });
        ConfirmedReads::new(&db).db().remove(key).await
    })
}

fn expiry_of(drill: &mut Drill, key: &ObjectKey) -> Option<WallTime> {
    let key = key.clone();
    drill.call(0, async move |db| db.find(&key).await.expect("it is readable").expires_at())
}

#[test]
fn increment_beside_delete_keeps_the_expiry() {
    for (bucket, deletes) in [("default", 1), ("redis.0", 1), ("redis.0", 2)] {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "limit");
            let expiry = drill.in_seconds(600);
            drill.update(0, &key, add(5), Expiry::At(expiry));
            drill.wait(1);
            drill.split(&[0], 10);
            (0..deletes).for_each(|_| write_alone(drill, 0, &key, Mutation::Delete));
            drill.update(1, &key, add(1), Expiry::Never);
            drill.wait(60);
            assert_eq!(drill.get(0, &key).as_deref(), Ok("1"));
            assert_eq!(expiry_of(drill, &key), Some(expiry));
        });
    }
}

#[test]
fn value_after_delete_has_its_own_expiry() {
    run_drill(3, 1, |drill| {
        for bucket in ["default", "redis.0"] {
            for (name, update) in [("counter", add(1)), ("map", in_field(add(1)))] {
                let key = key(bucket, name);
                drill.update(0, &key, add(5), Expiry::At(drill.in_seconds(600)));
                drill.write(1, &key, Mutation::Delete).expect("deleted");
                drill.update(2, &key, update, Expiry::Never);
                assert_eq!(expiry_of(drill, &key), None, "{key}");
            }
            let key = key(bucket, "number");
            drill.update(0, &key, add(5), Expiry::At(drill.in_seconds(600)));
            drill.write(1, &key, Mutation::Delete).expect("deleted");
            drill.set(2, &key, "5", Expiry::Never);
            drill.update(0, &key, add(1), Expiry::Never);
            assert_eq!(drill.get(1, &key).as_deref(), Ok("6"));
            assert_eq!(expiry_of(drill, &key), None, "{key}");
        }
    });
}

/// The user signs out at a node that has missed the renewal of the session.
#[test]
fn delete_of_value_that_looks_expired_outlives_missed_renewal() {
    for update in [None, Some(add(1)), Some(session())] {
        run_drill(3, 1, |drill| {
            let key = key("redis.0", "session");
            let expiry = Expiry::At(drill.in_seconds(10));
            match update.clone() {
                Some(update) => drill.update(0, &key, update, expiry),
                None => drill.set(0, &key, "ann", expiry),
            }
            drill.wait(1);
            drill.split(&[0], 30);
            let renewed = key.clone();
            let persist = async move |db: Db<'_>| {
                let current = db.find(&renewed).await?;
                db.expire(renewed, current, None).await
            };
            assert_eq!(drill.call(1, persist), Ok(true));
            drill.wait(20);
            assert_eq!(remove_alone(drill, 0, &key), Ok(false));
            drill.wait(90);
            assert_eq!(drill.get(1, &key).as_deref(), Ok(""));
        });
    }
}

#[test]
fn fast_clock_does_not_prevent_delete() {
    run_drill(3, 1, |drill| {
        let keys = [key("redis.0", "counter"), key("redis.0", "string")];
        let expiry = Expiry::After(Duration::from_hours(1));
        drill.update(0, &keys[0], add(1), expiry);
        drill.set(0, &keys[1], "ann", expiry);
        drill.wait(2);
        drill.kill(&[0, 1, 2]);
        drill.world.nodes[0].clock_skew_ms = 2 * 3_600_000;
        drill.start(&[0, 1]);
        drill.wait(10);
        for key in &keys {
            assert_eq!(remove_alone(drill, 0, key), Ok(false), "{key}");
            drill.wait(1);
            assert_eq!(drill.get(1, key).as_deref(), Ok(""), "{key}");
        }
    });
}

/// A request that was in flight at the sign-out has updated the session.
#[test]
fn with_last_write_wins_a_context_spares_no_later_update() {
    run_drill(3, 1, |drill| {
        let key = key("redis.0", "session");
        drill.update(0, &key, session(), Expiry::Never);
        let name = key.clone();
        let context =
            drill.call(0, async move |db| db.get(&name).await.expect("it is readable").context);
        let visit = Update::Fields([("visits".into(), Some(add(1)))].into());
        drill.update(1, &key, visit, Expiry::Never);
        let name = key.clone();
        drill.call(0, async move |db| db.delete(name, context).await).expect("deleted");
        assert_eq!(drill.get(2, &key).as_deref(), Ok(""));
    });
}

#[test]
fn full_disks_accept_the_delete_of_a_typed_value() {
    for level in [DiskLevel::Reserve, DiskLevel::Critical] {
        run_drill(3, 1, |drill| {
            let keys = [key("redis.0", "counter"), key("redis.0", "map")];
            let expiry = Expiry::At(drill.in_seconds(600));
            drill.update(0, &keys[0], add(1), expiry);
            drill.update(0, &keys[1], session(), expiry);
            fill_disks(drill, level);
            for key in &keys {
                let name = key.clone();
                assert_eq!(drill.call(1, async move |db| db.remove(name).await), Ok(true));
                assert_eq!(drill.get(2, key).as_deref(), Ok(""));
            }
        });
    }
}

#[test]
fn collection_with_a_damaged_member_can_be_deleted() {
    for nodes in [1, 3] {
        run_drill(nodes, 1, |drill| {
            let key = key("redis.0", "session");
            drill.update(0, &key, session(), Expiry::Never);
            drill.wait(1);
            let members = drill.world.live_members();
            drill.kill(&members);
            let member = key.member_key(Container::Map, b"field");
            assert!(drill.world.nodes[0].disk.corrupt_key(member.store_key().as_bytes()));
            drill.start(&members);
            drill.wait(5);
            drill.write(0, &key, Mutation::Delete).expect("deleted");
            assert_eq!(drill.get(0, &key).as_deref(), Ok(""));
        });
    }
}
