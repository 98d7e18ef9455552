//! A node that learns of its removal sends what needs no operator's judgement, and nothing else (rule 33).

use stator_core::bucket::MutableProperties;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::ObjectKey;
use stator_core::ring::StagedChange;
use stator_db::Expiry;
use stator_tool::rescue;
use stator_tool::rescue::handover::{self, Obstacle, Outcome};

use super::last_copy::wipe;
use super::old_input::pipeline;
use super::rescue::write_alone;
use super::restores::{back_up, start_restore_at};
use super::tools::finish;
use super::{Drill, key, run_drill};
use crate::inspect::durable_object;
use crate::world::tools::desk::Remains;

fn cart() -> ObjectKey {
    key("default", "cart")
}

/// Cuts off the cart's first owner, which then takes a write. Returns that node, and another owner.
fn write_beyond_a_cut(drill: &mut Drill) -> [usize; 2] {
    let nodes = drill.nodes_for(&cart());
    drill.split(&nodes[..1], 30);
    drill.wait(10);
    write_alone(drill, nodes[0], &cart(), "apple");
    [nodes[0], nodes[1]]
}

fn stop(drill: &mut Drill, node: usize) -> Remains {
    let remains = drill.world.remains_of(node).expect("it is a member");
    drill.kill(&[node]);
    drill.wait(40);
    remains
}

fn remove(drill: &mut Drill, node: usize, via: usize) -> Remains {
    let remains = stop(drill, node);
    drill.commit(via, Some(node), StagedChange::RemoveDead);
    drill.wait(40);
    remains
}

fn create_bucket(drill: &mut Drill, key: &ObjectKey, n: u8) {
    let create = AdminRequest::SetBucket {
        bucket: key.bucket().clone(),
        n: Some(n),
        conflicts: None,
        mutable: MutableProperties::default(),
        changed: Vec::new(),
    };
    drill.world.send_admin_request(0, create);
    drill.wait(5);
}

fn hand_over(drill: &mut Drill, remains: Remains, via: usize) -> Outcome {
    let cluster = drill.world.remote(via);
    let command = drill.world.start_command(async move {
        handover::run(&cluster, "lost", &|| Ok(remains.rows()), &|_| ()).await
    });
    finish(drill, &command).expect("the members run")
}

#[track_caller]
fn assert_withheld(drill: &mut Drill, remains: Remains, via: usize, expected: Obstacle) {
    let outcome = hand_over(drill, remains, via);
    assert!(matches!(outcome, Outcome::Withheld(obstacle) if obstacle == expected));
    assert_eq!(drill.get(via, &cart()).as_deref(), Ok(""));
}

#[test]
fn removed_node_hands_over_the_writes_that_only_it_has() {
    run_drill(4, 1, |drill| {
        let [removed, member] = write_beyond_a_cut(drill);
        let remains = remove(drill, removed, member);
        assert_eq!(drill.get(member, &cart()).as_deref(), Ok(""));
        assert_eq!(hand_over(drill, remains, member).leftovers(), None);
        assert_eq!(drill.get(member, &cart()).as_deref(), Ok("apple"));
    });
}

#[test]
fn handover_revives_nothing_that_was_deleted_since() {
    run_drill(4, 1, |drill| {
        let keys = [cart(), key("strong.locks", "lock")];
        let nodes = drill.nodes_for(&cart());
        for key in &keys {
            drill.set(nodes[0], key, "old", Expiry::Never);
        }
        drill.wait(1);
        let remains = remove(drill, nodes[0], nodes[1]);
        for key in keys.clone() {
            drill.call(nodes[1], async |db| db.remove(key).await).expect("the delete succeeds");
        }
        drill.wait_until(|world| durable_object(&world.nodes[nodes[1]].disk, &cart()).is_none());
        let leftovers = hand_over(drill, remains, nodes[1]).leftovers().expect("some are doubtful");
        assert!(
            leftovers.contains("may have deleted") && leftovers.contains("default"),
            "{leftovers}"
        );
        for key in &keys {
            assert_eq!(drill.get(nodes[1], key).as_deref(), Ok(""));
        }
    });
}

/// The cart has a single replica, by the ring's or by its bucket's choice. So its delete finds nothing.
#[test]
fn handover_revives_nothing_whose_replicas_were_all_given_up() {
    for is_ring_small in [true, false] {
        run_drill(4, 1, |drill| {
            let single = key("single", "cart");
            if is_ring_small {
                drill.commit(0, None, StagedChange::Replicas(1));
            } else {
                create_bucket(drill, &single, 1);
            }
            drill.wait(30);
            let nodes = drill.nodes_for(&single);
            drill.set(nodes[0], &single, "apple", Expiry::Never);
            drill.wait(1);
            let remains = remove(drill, nodes[0], nodes[1]);
            let doomed = single.clone();
            drill.call(nodes[1], async |db| db.remove(doomed).await).expect("the delete succeeds");
            if !is_ring_small {
                let mut rows = remains.rows();
                let cluster = drill.world.remote(nodes[1]);
                let by_hand = drill.world.start_command(async move {
                    rescue::run(&cluster, "lost", &mut rows, false, &|_| ()).await
                });
                assert_eq!(finish(drill, &by_hand).expect("the members run").totals.doubtful, 1);
            }
            let leftovers = hand_over(drill, remains, nodes[1]).leftovers();
            assert_eq!(drill.get(nodes[1], &single).as_deref(), Ok(""));
            assert!(
                leftovers.is_some_and(|text| text.contains("1 object") && text.contains("single"))
            );
        });
    }
}

#[test]
fn handover_revives_nothing_whose_other_replica_has_lost_its_store() {
    run_drill(4, 1, |drill| {
        let pair = key("pair", "cart");
        create_bucket(drill, &pair, 2);
        let nodes = drill.nodes_for(&pair);
        drill.set(nodes[0], &pair, "apple", Expiry::Never);
        drill.wait(1);
        let remains = stop(drill, nodes[0]);
        wipe(drill, &nodes[1..2]);
        drill.start(&nodes[1..2]);
        drill.wait(10);
        drill.commit(nodes[2], Some(nodes[0]), StagedChange::RemoveDead);
        drill.wait(60);
        let doomed = pair.clone();
        let was_found =
            drill.call(nodes[1], async |db| db.remove(doomed).await).expect("the delete succeeds");
        // A fallback may have had a hint. The delete has left a tombstone then, so nothing is in doubt.
        assert_eq!(hand_over(drill, remains, nodes[1]).leftovers().is_some(), !was_found);
        assert_eq!(drill.get(nodes[1], &pair).as_deref(), Ok(""));
    });
}

#[test]
fn nothing_is_handed_over_after_a_restore() {
    run_drill(4, 1, |drill| {
        drill.set(0, &key("redis.0", "saved"), "pear", Expiry::Never);
        let saved = back_up(drill);
        let [removed, member] = write_beyond_a_cut(drill);
        let remains = remove(drill, removed, member);
        let restore = start_restore_at(drill, member, &saved);
        assert_eq!(finish(drill, &restore), 0);
        assert_withheld(drill, remains, member, Obstacle::NewHistory);
    });
}

#[test]
fn nothing_is_handed_over_after_a_flush() {
    run_drill(4, 1, |drill| {
        let [removed, member] = write_beyond_a_cut(drill);
        let remains = remove(drill, removed, member);
        assert_eq!(drill.run_pipeline(member, pipeline(0, &["FLUSHDB"])), ["OK"]);
        assert_withheld(drill, remains, member, Obstacle::NewHistory);
    });
}

#[test]
fn nothing_is_handed_over_after_a_forced_recovery() {
    run_drill(4, 1, |drill| {
        let [removed, member] = write_beyond_a_cut(drill);
        drill.kill(&drill.nodes_for(&cart())[3..]);
        let remains = stop(drill, removed);
        drill.wait(60);
        drill.world.send_admin_request(member, AdminRequest::Recover);
        drill.wait(60);
        assert_withheld(drill, remains, member, Obstacle::NewHistory);
    });
}

#[test]
fn nothing_is_handed_over_from_a_damaged_store() {
    run_drill(4, 1, |drill| {
        let other = key("default", "other");
        let [removed, member] = write_beyond_a_cut(drill);
        write_alone(drill, removed, &other, "pear");
        assert!(drill.world.nodes[removed].disk.corrupt_key(other.store_key().as_bytes()));
        let remains = remove(drill, removed, member);
        assert_withheld(drill, remains, member, Obstacle::Damage);
    });
}
