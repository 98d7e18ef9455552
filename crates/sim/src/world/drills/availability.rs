//! The status predicts exactly the requests that succeed, also while a ring change is stuck.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_core::coordinator::availability::Availability;
use stator_core::object::{Key, ObjectKey};
use stator_core::ring::StagedChange;
use stator_db::Expiry;

use super::{Drill, key, run_drill};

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
    let (world, mut unreadable) = (&drill.world, BTreeSet::new());
    for (node, &id) in world.nodes.iter().zip(&world.layout.nodes) {
        let partitions = node.shards.iter().flat_map(|shard| shard.status().partitions);
        unreadable.extend(
            partitions
                .filter(|(_, status)| !status.is_readable)
                .map(|(partition, _)| (id, partition)),
        );
    }
    let status =
        Availability { view: world.view_of(0).expect("a view"), unreadable, full: BTreeSet::new() };
    let partition = world.layout.ring.partition_of(key.token());
    (status.can_read(key.bucket(), partition), status.can_write(key.bucket(), partition))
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
                let (predicted, name) = (predict(drill, &key), key.clone());
                let absent = absent_neighbour(drill, &key);
                let get = drill.get(0, &key).and_then(|_| drill.get(0, &absent));
                let put = drill
                    .call(0, async |db| db.set(key, "pear".into(), Expiry::Never).await.map(drop));
                outcomes.borrow_mut().insert(predicted);
                if predicted != (get.is_ok(), put.is_ok()) {
                    mismatches.borrow_mut().push(format!(
                        "{scenario}, {victims:?}, {name}: {predicted:?}, but {get:?}, {put:?}"
                    ));
                }
            }
        });
    }
    assert!(mismatches.borrow().is_empty(), "{:#?}", mismatches.borrow());
    assert!(outcomes.borrow().len() >= 3, "requests succeed and fail: {outcomes:?}");
}
