//! A change whose new owners are dead is cancelled, and the cluster carries on (rule 17).

use std::time::Duration;

use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::membership::effect::MembershipInput;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::ring::{Change, RingVersion, StagedChange, plan_with_shards};
use stator_db::Expiry;

use super::regions::commit_all;
use super::{Drill, key, run_drill};

/// Writes plain and strong keys, enough for every partition to have some.
fn fill(drill: &mut Drill) -> Vec<ObjectKey> {
    let keys = (0..40).map(|number| key(["strict", "strong.a"][number % 2], number.to_string()));
    keys.inspect(|key| drill.set(0, key, "apple", Expiry::Never)).collect()
}

fn assert_settled_with(drill: &mut Drill, keys: &[ObjectKey]) {
    assert_eq!(drill.world.unsettled_reasons(), [""; 0]);
    for node in drill.world.live_members() {
        for key in keys {
            assert_eq!(drill.get(node, key).as_deref(), Ok("apple"), "{key}");
        }
    }
}

fn commit_rebalance(drill: &mut Drill, via: usize) {
    let version = drill.world.layout.ring.version;
    drill.commit(via, None, StagedChange::Rebalance(version));
    drill.wait(60);
    assert_eq!(drill.world.layout.ring.version, version.next());
}

/// Commits the replacement of a member by a new node, and returns that node.
fn start_replacing(drill: &mut Drill, old: usize) -> usize {
    let (new, version) = (drill.world.live_members().len(), drill.world.layout.ring.version);
    drill.start(&[new]);
    drill.wait(10);
    drill.commit(old, Some(old), StagedChange::ReplaceBy(drill.world.layout.nodes[new]));
    drill.wait_until(|world| world.layout.ring.version > version);
    new
}

fn query(drill: &mut Drill, via: usize, request: AdminRequest) -> AdminResponse {
    drill.world.send_admin_request(via, request);
    drill.wait(1);
    drill.world.admin_log.last_response.take().expect("a response")
}

fn recover(drill: &mut Drill, via: usize) {
    drill.wait(60);
    drill.world.send_admin_request(via, AdminRequest::Recover);
    drill.wait(20);
}

#[test]
fn partitions_return_if_replacement_dies() {
    run_drill(4, 8, |drill| {
        let keys = fill(drill);
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        let old = drill.nodes_for(&keys[0])[0];
        let new = start_replacing(drill, old);
        drill.kill(&[new]);
        drill.wait(10);
        let (via, node) = ((old + 1) % 4, drill.world.layout.nodes[new]);
        drill.world.send_admin_request(
            via,
            AdminRequest::Stage { node, change: StagedChange::RemoveDead },
        );
        drill.wait(5);
        let AdminResponse::Plan(plan) = query(drill, via, AdminRequest::Plan) else {
            panic!("not a plan")
        };
        assert!(plan.warnings.concat().contains("is cancelled"), "{:?}", plan.warnings);
        drill.commit(via, Some(new), StagedChange::RemoveDead);
        drill.wait(30);
        assert_settled_with(drill, &keys);
        commit_rebalance(drill, old);
        assert_settled_with(drill, &keys);
    });
}

#[test]
fn leaver_recovers_if_its_only_successor_dies() {
    run_drill(1, 8, |drill| {
        let keys = fill(drill);
        let new = start_replacing(drill, 0);
        drill.kill(&[new]);
        recover(drill, 0);
        recover(drill, 0);
        assert_eq!(drill.world.live_members(), [0]);
        assert_settled_with(drill, &keys);
    });
}

/// The death comes at each stage of the handover. Old owners may have dropped their copies by then.
#[test]
fn late_cancellation_keeps_every_surviving_copy() {
    for delay_millis in [0, 60, 120, 180] {
        run_drill(5, 8, |drill| {
            let mut keys = fill(drill);
            let victim = drill.nodes_for(&keys[0])[0];
            drill.commit(0, None, StagedChange::Replicas(1));
            drill.wait_until(|world| {
                (0..5).any(|node| world.handover(world.nodes[node].process(), &keys[0]).is_some())
            });
            drill.advance(Duration::from_millis(delay_millis));
            drill.kill(&[victim]);
            drill.wait(10);
            keys.retain(|key| {
                drill.world.live_members().iter().any(|&node| drill.stores(node, key))
            });
            let via = (victim + 1) % 5;
            drill.commit(via, Some(victim), StagedChange::RemoveDead);
            drill.wait(60);
            drill.commit(via, Some(victim), StagedChange::RemoveDead);
            drill.wait(60);
            assert_settled_with(drill, &keys);
        });
    }
}

/// The only surviving old owner misses a write, which a new owner acknowledges during the halt.
#[test]
fn strong_write_survives_if_most_old_owners_die_during_halt() {
    run_drill(7, 1, |drill| {
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "old", Expiry::Never);
        let [a, b, survivor, via, bystander, ..] = drill.nodes_for(&lock)[..] else {
            panic!("seven nodes")
        };
        let new = start_replacing(drill, survivor);
        drill.kill(&[new]);
        drill.wait(5);
        drill.world.cancel_change(via);
        drill.wait(10);
        // The survivor misses a death, so the cancellation waits for it.
        drill.kill(&[survivor, bystander]);
        drill.commit(via, Some(bystander), StagedChange::RemoveDead);
        drill.wait(10);
        drill.start(&[new]);
        drill.wait(20);
        let AdminResponse::Status(status) = query(drill, via, AdminRequest::Status) else {
            panic!("not a status")
        };
        assert_eq!(
            status.change.expect("it is halted").waits_for,
            [drill.world.layout.nodes[survivor]]
        );
        drill.set(a, &lock, "apple", Expiry::Never);
        drill.wait(1);
        drill.kill(&[a, b]);
        drill.wait(10);
        for dead in [a, b] {
            drill.commit(via, Some(dead), StagedChange::RemoveDead);
            drill.wait(5);
        }
        drill.start(&[survivor]);
        drill.wait(60);
        assert!(drill.world.layout.ring.cancellation.is_some());
        commit_rebalance(drill, via);
        assert_settled_with(drill, &[lock]);
    });
}

#[test]
fn change_settles_if_all_owners_of_partition_are_dead() {
    run_drill(5, 1, |drill| {
        let lock = key("strong.locks", "lock");
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        drill.set(0, &lock, "mine", Expiry::Never);
        let old = drill.nodes_for(&lock)[0];
        let (new, via) = (start_replacing(drill, old), (old + 1) % 5);
        drill.kill(&[old]);
        drill.wait(1);
        drill.kill(&[new]);
        drill.wait(10);
        drill.world.send_admin_request(via, AdminRequest::GiveUp(drill.world.layout.nodes[old]));
        for _ in 0..2 {
            drill.commit(via, Some(new), StagedChange::RemoveDead);
            drill.wait(30);
        }
        assert_eq!(drill.world.layout.ring.version, RingVersion(4));
        drill.set(via, &lock, "apple", Expiry::Never);
        assert_settled_with(drill, &[lock]);
    });
}

#[test]
fn majority_without_partitions_stays_until_a_member_knows_the_ring() {
    run_drill(7, 1, |drill| {
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        let leavers = drill.nodes_for(&key("strict", "cart")).split_off(3);
        drill.split(&leavers, 30);
        commit_all(drill, leavers[0], &leavers, &StagedChange::Leave);
        drill.wait(15);
        assert_eq!(drill.world.layout.ring.members.len(), 3);
        assert_eq!(drill.world.departed_nodes(), [0; 0]);
        drill.wait(40);
        assert_eq!(drill.world.unsettled_reasons(), [""; 0]);
    });
}

#[test]
fn absent_member_does_not_revive_cancelled_leave() {
    run_drill(7, 1, |drill| {
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(20);
        let cart = key("strict", "cart");
        let leaver = drill.nodes_for(&cart)[0];
        let leave = Change { node: drill.world.layout.nodes[leaver], change: StagedChange::Leave };
        let layout = &drill.world.layout;
        let shards = layout.nodes.iter().copied().zip(layout.shards.iter().copied()).collect();
        let next = plan_with_shards(&shards, &layout.ring, std::slice::from_ref(&leave))
            .expect("valid")
            .ring;
        let successor = drill.world.layout.index_of(next.table[0][0]);
        let others: Vec<usize> =
            (0..7).filter(|node| ![leaver, successor].contains(node)).collect();
        drill.world.send_admin_request(
            leaver,
            AdminRequest::Stage { node: leave.node, change: leave.change },
        );
        drill.wait(2);
        drill.kill(&[successor, others[0]]);
        drill.commit(others[1], Some(leaver), StagedChange::Leave);
        drill.wait(10);
        assert_eq!(drill.world.layout.ring.table, next.table);
        drill.commit(others[1], Some(successor), StagedChange::RemoveDead);
        drill.wait_until(|world| world.layout.ring.cancellation.is_some());
        drill.wait(10);
        drill.start(&others[..1]);
        drill.wait(20);
        commit_rebalance(drill, others[1]);
        assert!(drill.world.live_members().contains(&leaver));
    });
}

#[test]
fn expelled_leaver_cannot_force_ring() {
    run_drill(1, 8, |drill| {
        let new = start_replacing(drill, 0);
        drill.split(&[new], 600);
        let by = Some(drill.world.layout.nodes[new]);
        drill.world.step_membership(0, MembershipInput::Expelled { by });
        recover(drill, 0);
        assert_eq!(drill.world.stats.declared_dead, 0);
    });
}

#[test]
fn move_to_low_disk_pauses_until_it_is_freed_or_cancelled() {
    for cancels in [false, true] {
        run_drill(3, 8, |drill| {
            let keys = fill(drill);
            let new = start_replacing(drill, 0);
            drill.world.broadcast_to_shards(new, &Input::Disk(DiskLevel::Low));
            drill.wait(60);
            assert!(!keys.iter().any(|key| drill.stores(new, key)));
            drill.set(new, &key("strict", "later"), "apple", Expiry::Never);
            if cancels {
                drill.world.cancel_change(1);
                for _ in 0..1_000 {
                    drill.advance(Duration::from_millis(10));
                    assert!(!keys.iter().any(|key| drill.stores(new, key)), "it pulls again");
                }
            } else {
                drill.world.broadcast_to_shards(new, &Input::Disk(DiskLevel::Enough));
            }
            drill.wait(60);
            assert_eq!(drill.world.layout.ring.cancellation.is_some(), cancels);
            assert_settled_with(drill, &[keys, vec![key("strict", "later")]].concat());
        });
    }
}

/// Fills a node's disk, and then writes keys that it can't store.
fn overfill(drill: &mut Drill, full: usize) -> Vec<ObjectKey> {
    drill.world.broadcast_to_shards(full, &Input::Disk(DiskLevel::Critical));
    let keys = (40..80).map(|number| key(["strict", "strong.a"][number % 2], number.to_string()));
    keys.inspect(|key| drill.set((full + 1) % 3, key, "apple", Expiry::Never)).collect()
}

#[test]
fn node_with_full_disk_can_be_replaced() {
    run_drill(3, 8, |drill| {
        let keys = [fill(drill), overfill(drill, 2)].concat();
        start_replacing(drill, 2);
        drill.wait(60);
        assert_settled_with(drill, &keys);
    });
}

/// During a move, a strong read makes a majority of the old owners accept the value again.
#[test]
fn strong_keys_stay_readable_while_full_majority_is_replaced() {
    run_drill(3, 8, |drill| {
        let keys = fill(drill);
        drill.wait(5);
        for full in [1, 2] {
            drill.world.broadcast_to_shards(full, &Input::Disk(DiskLevel::Critical));
        }
        drill.start(&[3, 4]);
        drill.wait(10);
        let (nodes, version) = (drill.world.layout.nodes.clone(), drill.world.layout.ring.version);
        let change = StagedChange::ReplaceBy(nodes[3]);
        drill.world.send_admin_request(0, AdminRequest::Stage { node: nodes[1], change });
        drill.commit(0, Some(2), StagedChange::ReplaceBy(nodes[4]));
        drill.wait_until(|world| world.layout.ring.version > version);
        assert!(keys.iter().all(|key| drill.get(0, key).as_deref() == Ok("apple")));
        drill.wait(60);
        assert_settled_with(drill, &keys);
    });
}

#[test]
fn join_relieves_full_disk() {
    run_drill(3, 8, |drill| {
        // The joiner is in the zone of node 0, and takes only its partitions.
        let (stored, missed) = (fill(drill), overfill(drill, 0));
        drill.start(&[3]);
        drill.wait(10);
        commit_rebalance(drill, 0);
        assert!(!stored.iter().all(|key| drill.stores(0, key)), "it handed nothing over");
        let mut plain = missed.iter().step_by(2);
        assert!(!plain.any(|key| drill.stores(0, key)), "it pulled");
        drill.world.broadcast_to_shards(0, &Input::Disk(DiskLevel::Enough));
        drill.wait(60);
        assert_settled_with(drill, &[stored, missed].concat());
    });
}

#[test]
fn move_to_full_disk_can_be_cancelled() {
    run_drill(3, 8, |drill| {
        let stored = fill(drill);
        let new = start_replacing(drill, 1);
        let keys = [stored, overfill(drill, new)].concat();
        drill.world.cancel_change(0);
        drill.wait(60);
        assert!(drill.world.layout.ring.cancellation.is_some());
        assert_settled_with(drill, &keys);
    });
}
