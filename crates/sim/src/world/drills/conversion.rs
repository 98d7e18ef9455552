//! A conversion is decided once, whenever its leader dies (rule 28).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::membership::admin::AdminRequest;
use stator_db::{Expiry, Mutation};

use super::{Drill, key, run_drill};
use crate::world::World;

fn leader_syncs(world: &World) -> u64 {
    world.nodes[0].member.as_ref().expect("a member").sync_count()
}

/// Whether database 2 is strong. It must be open, and of the same kind, on all running members.
#[track_caller]
fn outcome(drill: &Drill) -> bool {
    let views = drill.world.live_members().into_iter().filter_map(|node| drill.world.view_of(node));
    let states: BTreeSet<_> =
        views.map(|view| (view.is_strong_database(2), view.lifecycles.conversions.len())).collect();
    let [(is_strong, 0)] = Vec::from_iter(states.clone())[..] else { panic!("{states:?}") };
    is_strong
}

#[test]
fn leader_dies_after_each_sync() {
    let outcomes = RefCell::new(BTreeSet::new());
    for syncs in 0..12 {
        run_drill(3, 8, |drill| {
            let (old, new) = (key("redis.2", "old"), key("redis.2", "new"));
            drill.set(1, &old, "apple", Expiry::Never);
            drill.write(1, &old, Mutation::Delete).expect("deleted");
            drill.wait(1);
            let last_sync = leader_syncs(&drill.world) + syncs;
            drill.world.send_admin_request(0, AdminRequest::MakeStrong(2));
            drill.wait_until(|world| {
                leader_syncs(world) >= last_sync || world.admin_log.last_response.is_some()
            });
            drill.kill(&[0]);
            drill.wait(30);
            let is_strong = outcome(drill);
            outcomes.borrow_mut().insert(is_strong);
            if !is_strong {
                drill.set(1, &new, "pear", Expiry::Never);
            }

            drill.start(&[0]);
            drill.wait(30);
            assert_eq!(outcome(drill), is_strong, "after {syncs} syncs");
            if is_strong {
                assert!((0..3).all(|node| !drill.stores(node, &old)), "the old bucket is dropped");
            } else {
                assert_eq!(drill.get(0, &new).as_deref(), Ok("pear"));
            }
        });
    }
    assert_eq!(outcomes.into_inner().len(), 2, "both outcomes occur");
}

/// The leader is cut off at each stage, and may have all verdicts while the others abort.
#[test]
fn minority_waits_for_decision() {
    for syncs in 1..7 {
        run_drill(3, 8, |drill| {
            let last_sync = leader_syncs(&drill.world) + syncs;
            drill.world.send_admin_request(0, AdminRequest::MakeStrong(2));
            drill.wait_until(|world| {
                leader_syncs(world) >= last_sync || world.admin_log.last_response.is_some()
            });
            drill.split(&[0], 40);
            drill.wait(35);
            let view = drill.world.view_of(0).expect("a view");
            assert!(
                view.lifecycles.check(&key("redis.2", "a")).is_err(),
                "a timeout reopens nothing"
            );
            let is_written = drill
                .write(1, &key("redis.2", "a"), Mutation::Add(1.into(), Expiry::Never))
                .is_ok();
            drill.wait(40);
            assert_eq!(outcome(drill), !is_written);
        });
    }
}

#[test]
fn overlapping_conversions_all_succeed() {
    run_drill(5, 8, |drill| {
        for node in 0..5 {
            drill.world.send_admin_request(node.into(), AdminRequest::MakeStrong(node));
            drill.advance(Duration::from_millis(30));
        }
        drill.wait(10);
        assert_eq!(drill.world.view_of(0).expect("a view").lifecycles.strong_databases.0, 0b11111);
    });
}
