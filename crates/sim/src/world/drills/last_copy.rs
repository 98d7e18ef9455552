//! The last copy of a write is never dropped or outvoted, whatever happens to the other owners (rules 17, 19
//! and 21).

use std::time::Duration;

use stator_core::membership::admin::AdminRequest;
use stator_core::object::WriteId;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::query::Query;
use stator_core::protocol::request::StrongOutcome;
use stator_core::replica::may_have_collected;
use stator_core::ring::transfer::MoveLevel;
use stator_core::ring::{StagedChange, Weight};
use stator_core::shard::Shard;
use stator_core::token::Partition;
use stator_db::{Expiry, Idempotency, Mutation, MutationOutcome, Preconditions};

use super::{Drill, key, run_drill};
use crate::world::World;

pub(super) fn wipe(drill: &mut Drill, nodes: &[usize]) {
    drill.kill(nodes);
    for &node in nodes {
        drill.world.nodes[node].disk.wipe();
        drill.world.nodes[node].store_lost = true;
    }
}

pub(super) fn is_readable(world: &World, node: usize) -> bool {
    let mut replicas = world.nodes[node].shards.iter().flat_map(|shard| shard.status().partitions);
    replicas.any(|(_, replica)| replica.is_readable)
}

#[test]
fn survivors_do_not_outvote_last_copy() {
    run_drill(6, 1, |drill| {
        drill.commit(0, None, StagedChange::Replicas(6));
        drill.wait(20);
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "old", Expiry::Never);
        drill.kill(&[3, 4]);
        drill.wait(10);
        drill.set(0, &lock, "new", Expiry::Never);
        drill.kill(&[0, 1, 2]);
        drill.start(&[3, 4]);
        drill.wait(60);
        drill.world.send_admin_request(3, AdminRequest::Recover);
        drill.split(&[5], 20);
        drill.wait(10);
        assert_eq!(drill.world.layout.ring.members.len(), 3);
        assert_ne!(drill.get(3, &lock).as_deref(), Ok("old"));
        drill.wait(60);
        assert_eq!(drill.get(3, &lock).as_deref(), Ok("new"));
    });
}

/// Wipes all three owners' stores. Only the first owner runs long enough to learn that all are lost, and is
/// then killed too.
fn lose_all_stores(drill: &mut Drill) {
    wipe(drill, &[0, 1, 2]);
    drill.start(&[0]);
    drill.wait(15);
    while !is_readable(&drill.world, 0) {
        drill.start(&[1, 2]);
        drill.wait(8);
        drill.kill(&[1, 2]);
    }
    drill.kill(&[0]);
}

#[test]
fn owners_that_all_lost_their_stores_recover_in_any_order() {
    run_drill(3, 1, |drill| {
        lose_all_stores(drill);
        drill.start(&[0, 1, 2]);
        drill.wait(60);
        assert_eq!(drill.world.pending_repairs(), [""; 0]);
    });
}

fn nodes_reporting_loss(world: &World) -> Vec<usize> {
    let reports_loss = |shard: &Shard| !shard.status().lost_partitions.is_empty();
    (0..world.nodes.len())
        .filter(|&node| world.nodes[node].shards.iter().any(reports_loss))
        .collect()
}

fn acknowledge_loss(drill: &mut Drill, node: usize) {
    drill.query(node, &Query::AcknowledgeLoss);
    drill.wait(2);
}

#[test]
fn total_loss_is_reported_across_restarts_until_acknowledged() {
    for count in [1, 3] {
        run_drill(count, 1, |drill| {
            let nodes: Vec<usize> = (0..count).collect();
            let restart = |drill: &mut Drill| {
                drill.kill(&nodes);
                drill.start(&nodes);
                drill.wait(60);
            };
            wipe(drill, &nodes);
            drill.start(&nodes);
            drill.wait(60);
            restart(drill);
            assert_eq!(nodes_reporting_loss(&drill.world), nodes);
            for &node in &nodes {
                acknowledge_loss(drill, node);
            }
            restart(drill);
            assert_eq!(nodes_reporting_loss(&drill.world), [0; 0]);
        });
    }
}

/// Node 0 still remembers that node 1 shared the total loss when node 1 loses its store again.
#[test]
fn later_loss_inherits_only_unacknowledged_record() {
    for is_acknowledged in [false, true] {
        run_drill(2, 1, |drill| {
            wipe(drill, &[0, 1]);
            drill.start(&[0]);
            drill.wait(15);
            // Node 1 never runs long enough to become readable.
            while !is_readable(&drill.world, 0) {
                drill.start(&[1]);
                drill.wait(8);
                drill.kill(&[1]);
            }
            wipe(drill, &[1]);
            if is_acknowledged {
                acknowledge_loss(drill, 0);
            }
            drill.start(&[1]);
            drill.wait(60);
            assert!(is_readable(&drill.world, 1));
            assert_eq!(nodes_reporting_loss(&drill.world).contains(&1), !is_acknowledged);
        });
    }
}

#[test]
fn record_of_total_loss_moves_with_partition() {
    run_drill(4, 1, |drill| {
        let owner = |drill: &Drill| drill.nodes_for(&key("carts", "alice"))[0];
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(60);
        let old = owner(drill);
        wipe(drill, &[old]);
        drill.start(&[old]);
        drill.wait(30);
        assert_eq!(nodes_reporting_loss(&drill.world), [old]);
        drill.commit((old + 1) % 4, Some(old), StagedChange::Leave);
        drill.wait(60);
        assert_eq!(nodes_reporting_loss(&drill.world), [owner(drill)]);
        assert_ne!(owner(drill), old);
    });
}

#[test]
fn refills_and_moves_are_no_total_loss() {
    run_drill(4, 1, |drill| {
        let owner = drill.nodes_for(&key("carts", "alice"))[0];
        wipe(drill, &[owner]);
        drill.start(&[owner]);
        drill.wait(60);
        assert!(is_readable(&drill.world, owner));
        for replicas in [1, 3] {
            drill.commit(0, None, StagedChange::Replicas(replicas));
            drill.wait(60);
        }
        assert_eq!(nodes_reporting_loss(&drill.world), [0; 0]);
    });
}

/// Late in a move, writes bypass the departing owner, so a refill from it proves nothing.
#[test]
fn write_lost_while_replicas_fall_is_reported() {
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        drill.commit(0, None, StagedChange::Replicas(2));
        drill.wait(30);
        let old_owners = drill.nodes_for(&cart);
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait_until(|world| world.layout.ring.replicas == 1);
        let owner = drill.nodes_for(&cart)[0];
        let leaver = old_owners[usize::from(old_owners[0] == owner)];
        let level = |world: &World, node| {
            let view = world
                .view_of(node)
                .filter(|view| view.ring_version() == world.layout.ring.version)?;
            view.transition.as_ref()?.level(Partition::new(0))
        };
        drill.wait_until(|world| level(world, owner) == Some(MoveLevel::New));
        drill.kill(&[leaver]);
        drill.wait(2);
        drill.set(owner, &cart, "apple", Expiry::Never);
        wipe(drill, &[owner]);
        drill.start(&[owner]);
        drill.wait(20);
        drill.start(&[leaver]);
        drill.wait(120);
        assert_eq!(drill.get(owner, &cart).as_deref(), Ok(""));
        assert_eq!(nodes_reporting_loss(&drill.world), [owner]);
    });
}

#[test]
fn versions_increase_after_losing_only_store() {
    run_drill(1, 1, |drill| {
        let lock = key("strong.locks", "lock");
        let versions = [(); 3].map(|()| {
            drill.set(0, &lock, "mine", Expiry::Never);
            let floor = drill.world.nodes[0].shards[0].version_floor(&lock).expect("it votes");
            wipe(drill, &[0]);
            drill.start(&[0]);
            drill.wait(20);
            floor
        });
        assert!(versions.is_sorted_by(|old, new| old < new), "{versions:?}");
    });
}

#[test]
fn versions_increase_after_most_owners_are_given_up() {
    let next_version = |drill: &mut Drill, node| {
        drill.call(node, async |db| {
            let (lock, increment) =
                (key("strong.locks", "lock"), Mutation::Add(1.into(), Expiry::Never));
            match &db.write(lock, increment, Preconditions::default()).await {
                Ok(MutationOutcome::Strong(response))
                    if let StrongOutcome::State(state) = &response.outcome =>
                {
                    state.version
                }
                other => panic!("{other:?}"),
            }
        })
    };
    for has_survivor in [false, true] {
        run_drill(5, 1, |drill| {
            let nodes = drill.nodes_for(&key("strong.locks", "lock"));
            drill.kill(&nodes[2..3]);
            let issued = (0..10).map(|_| next_version(drill, nodes[0])).max();
            drill.kill(&nodes[..2]);
            if has_survivor {
                drill.kill(&nodes[3..4]);
                drill.start(&nodes[2..3]);
            }
            drill.wait(60);
            drill.world.send_admin_request(nodes[4], AdminRequest::Recover);
            drill.wait(30);
            assert!(Some(next_version(drill, nodes[4])) > issued);
            let floor =
                drill.world.nodes[nodes[4]].shards[0].version_floor(&key("strong.locks", "lock"));
            let round = CollectRound(floor.expect("it votes"));
            assert!(!may_have_collected(CollectRound(0), round), "a rescue would skip everything");
        });
    }
}

#[test]
fn total_loss_does_not_mask_later_double_loss() {
    run_drill(3, 1, |drill| {
        lose_all_stores(drill);
        drill.start(&[0, 1, 2]);
        drill.wait_until(|world| is_readable(world, 1) && is_readable(world, 2));
        drill.kill(&[0]);
        drill.set(1, &key("strict", "cart"), "apple", Expiry::Never);
        wipe(drill, &[1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(60);
        assert!(!is_readable(&drill.world, 1) && !is_readable(&drill.world, 2));
    });
}

#[test]
fn old_owner_keeps_copy_if_all_receivers_die() {
    run_drill(5, 1, |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        let old_owner = drill.nodes_for(&cart)[0];
        drill.commit(0, Some(old_owner), StagedChange::Leave);
        drill.wait_until(|world| world.handover(world.nodes[old_owner].process(), &cart).is_some());
        let nodes = drill.nodes_for(&cart);
        drill.kill(&nodes[..1]);
        drill.wait(10);
        drill.commit(nodes[2], Some(nodes[0]), StagedChange::RemoveDead);
        drill.wait(30);
        assert_eq!(drill.world.stats.declared_dead, 1);
        assert!(drill.stores(old_owner, &cart));
        let cancellation = drill.world.layout.ring.cancellation.as_ref().expect("it is cancelled");
        assert_eq!(cancellation.lost.len(), 1, "writes may have bypassed the old owner");
        assert_eq!(drill.get(nodes[2], &cart).as_deref(), Ok("apple"));
    });
}

#[test]
fn sole_new_owner_refills_from_departing_owners() {
    run_drill(3, 1, |drill| {
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "mine", Expiry::Never);
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait_until(|world| {
            (0..3).any(|node| world.handover(world.nodes[node].process(), &lock).is_some())
        });
        let owner = drill.nodes_for(&lock)[0];
        wipe(drill, &[owner]);
        drill.start(&[owner]);
        drill.wait(60);
        assert_eq!(drill.get(owner, &lock).as_deref(), Ok("mine"));
        assert_eq!(drill.world.unsettled_reasons(), [""; 0]);
    });
}

#[test]
fn two_quick_ring_changes_allow_no_stale_strict_read() {
    run_drill(5, 1, |drill| {
        let cart = key("strict", "cart");
        drill.set(0, &cart, "old", Expiry::Never);
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        let old_owner = drill.nodes_for(&cart)[0];
        drill.commit(old_owner, None, StagedChange::Replicas(3));
        drill.wait_until(|world| world.layout.ring.replicas == 3);
        let mut nodes = drill.nodes_for(&cart);
        nodes.retain(|&node| node != old_owner);
        // `lagging` keeps reading from the single old owner, because its slow disk can't save the next move
        // level.
        let (new_owner, lagging) = (nodes[0], nodes[3]);
        drill.wait_until(|world| {
            world.view_of(lagging).is_some_and(|view| view.ring_version().0 == 3)
        });
        drill.world.nodes[lagging].disk_delay = Duration::from_mins(5);
        drill.wait(10);
        drill.commit(
            new_owner,
            Some(lagging),
            StagedChange::Weight(Weight::new(50).expect("valid")),
        );
        drill.wait(5);
        assert_eq!(drill.world.layout.ring.version.0, 4);
        drill.split(&[old_owner, lagging], 20);
        drill
            .call(new_owner, async |db| db.delete(key("strict", "cart"), None).await)
            .expect("deleted");
        assert_ne!(drill.get(lagging, &cart).as_deref(), Ok("old"));
    });
}

#[test]
fn write_from_before_drop_overwrites_no_later_one() {
    run_drill(3, 1, |drill| {
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "old", Expiry::Never);
        let idempotency =
            Some(Idempotency { key: 1, id: WriteId(1 << 64), sent_at: drill.in_seconds(0) });
        let delete = |drill: &mut Drill| {
            let (lock, preconditions) =
                (lock.clone(), Preconditions { idempotency, ..Preconditions::default() });
            drill.call(1, async |db| db.write(lock, Mutation::Delete, preconditions).await.is_ok())
        };
        assert!(delete(drill));
        drill.wait(5);
        drill.world.send_admin_request(0, AdminRequest::DropBucket(lock.bucket().clone()));
        drill.wait(30);
        drill.set(0, &lock, "new", Expiry::Never);
        assert!(!delete(drill));
        assert_eq!(drill.get(2, &lock).as_deref(), Ok("new"));
    });
}
