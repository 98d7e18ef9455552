//! The status predicts exactly the requests that succeed, also while a ring change is stuck.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_core::coordinator::availability::Availability;
use stator_core::identity::NodeId;
use stator_core::object::{Key, ObjectKey};
use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::ring::StagedChange;
use stator_db::Expiry;

use super::{Drill, key, run_drill};
use crate::network::Direction;

/// Writes one key per partition into buckets of each kind.
fn fill(drill: &mut Drill) -> Vec<ObjectKey> {
    let ring = &drill.world.layout.ring;
    let keys = ["default", "strict", "single", "strong.a"]
        .into_iter()
        .flat_map(|bucket| (0..60).map(move |number| key(bucket, number.to_string())));
    let keys: BTreeMap<_, _> =
        keys.map(|key| ((key.bucket().clone(), ring.partition_of(key.token())), key)).collect();
    keys.into_values().inspect(|key| drill.set(0, key, "apple", Expiry::Never)).collect()
}

/// A key of the same bucket and partition that was never written.
fn absent_neighbour(drill: &Drill, key: &ObjectKey) -> ObjectKey {
    let partition_of = |key: &ObjectKey| drill.world.layout.ring.partition_of(key.token());
    let names = (0..1000).filter_map(|number| Key::new(format!("absent {number}").into()).ok());
    names
        .map(|name| ObjectKey::new(key.bucket().clone(), name))
        .find(|other| partition_of(other) == partition_of(key))
        .expect("there are few partitions")
}

/// Whether the first node's status says that a get and a put succeed.
fn predict(drill: &Drill, key: &ObjectKey) -> (bool, bool) {
    predict_for(drill, key, BTreeSet::new())
}

/// Like [`predict`], for a coordinator that can't reach some nodes.
fn predict_for(drill: &Drill, key: &ObjectKey, unreachable: BTreeSet<NodeId>) -> (bool, bool) {
    let (world, mut unreadable, mut full) = (&drill.world, BTreeSet::new(), BTreeSet::new());
    for (node, &id) in world.nodes.iter().zip(&world.layout.nodes) {
        full.extend(node.disk_reserved.then_some(id));
        let partitions = node.shards.iter().flat_map(|shard| shard.status().partitions);
        unreadable.extend(
            partitions
                .filter(|(_, status)| !status.is_readable)
                .map(|(partition, _)| (id, partition)),
        );
    }
    let view = world.view_of(0).expect("a view");
    let status = Availability { view, unreadable, full, unreachable };
    let partition = world.layout.ring.partition_of(key.token());
    (status.can_read(key.bucket(), partition), status.can_write(key.bucket(), partition))
}

/// Whether a get and a put through `node` succeed.
fn try_requests(drill: &mut Drill, node: usize, key: ObjectKey) -> (bool, bool) {
    let absent = absent_neighbour(drill, &key);
    let get = drill.get(node, &key).and_then(|_| drill.get(node, &absent));
    let put = drill.call(node, async |db| db.set(key, "pear".into(), Expiry::Never).await);
    (get.is_ok(), put.is_ok())
}

#[test]
fn status_agrees_with_real_requests() {
    let (outcomes, mismatches) = (RefCell::new(BTreeSet::new()), RefCell::new(Vec::new()));
    for scenario in 0..48_usize {
        let members = 3 + scenario % 2 * 2;
        run_drill(members, 8, |drill| {
            let (keys, mut rng) = (fill(drill), drill.world.rng.child(&scenario.to_string()));
            let (joiners, version) = ([members, members + 1], drill.world.layout.ring.version);
            let (joiners, member, change) = match scenario / 2 % 6 {
                0 => (&joiners[..], None, StagedChange::Rebalance(version)),
                1 => (
                    &joiners[..1],
                    Some(1),
                    StagedChange::ReplaceBy(drill.world.layout.nodes[members]),
                ),
                2 => (&joiners[..1], Some(1), StagedChange::RemoveDead),
                3 => (&joiners[..0], Some(1), StagedChange::Leave),
                4 => (&joiners[..0], None, StagedChange::Replicas(4)),
                _ => (&joiners[..0], None, StagedChange::Rebalance(version)),
            };
            drill.start(joiners);
            if change == StagedChange::RemoveDead {
                drill.kill(&[1]);
            }
            drill.wait(15);
            drill.commit(0, member, change);
            drill.advance(rng.duration(Duration::from_millis(50), Duration::from_secs(2)));
            let victims: Vec<usize> = (0..rng.between(1, 3))
                .map(|_| 1 + rng.index(members + joiners.len() - 1))
                .collect();
            drill.kill(&victims);
            drill.wait(40);
            for key in keys {
                let (predicted, real) = (predict(drill, &key), try_requests(drill, 0, key.clone()));
                outcomes.borrow_mut().insert(predicted);
                if predicted != real {
                    mismatches.borrow_mut().push(format!(
                        "{scenario}, {victims:?}, {key}: {predicted:?}, but {real:?}"
                    ));
                }
            }
        });
    }
    assert!(mismatches.borrow().is_empty(), "{:#?}", mismatches.borrow());
    assert!(outcomes.borrow().len() >= 3, "requests succeed and fail: {outcomes:?}");
}

#[test]
fn status_agrees_with_real_requests_beside_full_disks() {
    let outcomes = RefCell::new(BTreeSet::new());
    for (members, full) in [(3, 0..1), (3, 1..3), (3, 0..3), (5, 0..2), (5, 1..4), (5, 1..5)] {
        run_drill(members, 8, |drill| {
            let keys = fill(drill);
            for node in full.clone() {
                drill.world.nodes[node].disk_reserved = true;
                drill.world.broadcast_to_shards(node, &Input::Disk(DiskLevel::Reserve));
            }
            drill.wait(5);
            for key in keys {
                let predicted = predict(drill, &key);
                let real = (0..members).fold((true, true), |(gets, puts), node| {
                    let (get, put) = try_requests(drill, node, key.clone());
                    (gets && get, puts && put)
                });
                outcomes.borrow_mut().insert(predicted);
                // The status only says that a strong put may fail.
                let is_lucky =
                    key.bucket().is_strong() && (predicted, real) == ((true, false), (true, true));
                assert!(
                    predicted == real || is_lucky,
                    "{full:?} of {members}, {key}: {predicted:?}, but {real:?}"
                );
            }
        });
    }
    assert_eq!(outcomes.into_inner(), [(true, false), (true, true)].into());
}

#[test]
fn status_promises_nothing_that_a_broken_link_prevents() {
    let outcomes = RefCell::new(BTreeSet::new());
    run_drill(3, 8, |drill| {
        let (keys, until) = (fill(drill), drill.world.now.after(Duration::from_hours(1)));
        drill.world.cut(Direction { from: 1, to: 2 }, until);
        drill.wait(40);
        for key in keys {
            let predicted = predict_for(drill, &key, [drill.world.layout.nodes[2]].into());
            let real = try_requests(drill, 1, key.clone());
            assert!(
                real.0 >= predicted.0 && real.1 >= predicted.1,
                "{key}: {predicted:?}, but {real:?}"
            );
            outcomes.borrow_mut().insert(real.0);
        }
    });
    assert_eq!(outcomes.into_inner(), [false, true].into());
}
