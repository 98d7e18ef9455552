//! A rescue overwrites no later write and revives no deleted value, in any order and however often it runs (rule 33).

use std::time::Duration;

use futures_util::FutureExt;
use stator_core::object::{Container, ObjectKey};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::query::Query;
use stator_core::protocol::request::{GetResponse, Operation, Response};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::StagedChange;
use stator_db::RescueOutcome::{Doubtful, Known, Merged, Superseded};
use stator_db::{Db, DoubtfulPolicy, Expiry, RescueOutcome, RescuedRow};

use super::failing_node::{FailingNode, Hook};
use super::{Drill, add, in_field, key, run_drill};
use crate::inspect::durable_object;
use crate::world::World;

pub(super) fn with_one_replica(db: Db<'_>) -> Db<'_> {
    let one = Some(Level::One);
    db.with_quorum(QuorumSettings { r: one, w: one, ..QuorumSettings::default() })
}

fn stored_row(drill: &Drill, node: usize, key: &ObjectKey) -> RescuedRow {
    let state = durable_object(&drill.world.nodes[node].disk, key).expect("it is stored");
    let (removals, cluster_round) = (Some(0), Some(CollectRound(0)));
    RescuedRow { state, removals, cluster_round, ..RescuedRow::default() }
}

/// Replaces a value on a node that is cut off, and returns its row.
pub(super) fn write_alone(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    text: &'static str,
) -> RescuedRow {
    let target = key.clone();
    let result = drill.call(node, async move |db| {
        let db = with_one_replica(db);
        db.delete(target.clone(), None).await?;
        db.set(target, text.into(), Expiry::Never).await
    });
    result.expect("one replica is enough");
    drill.wait(1);
    stored_row(drill, node, key)
}

pub(super) fn rescue(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    row: &RescuedRow,
) -> RescueOutcome {
    let (key, row) = (key.clone(), row.clone());
    let result = drill.call(node, async move |db| {
        with_one_replica(db).rescue(&key, &row, DoubtfulPolicy::Skip).await
    });
    result.expect("the rescue succeeds")
}

fn delete(drill: &mut Drill, node: usize, key: &ObjectKey) {
    let key = key.clone();
    drill.call(node, async |db| db.delete(key, None).await).expect("the delete succeeds");
}

/// Deletes a key, and waits until its tombstone is collected.
fn collect(drill: &mut Drill, node: usize, key: &ObjectKey) {
    delete(drill, node, key);
    drill.wait_until(|world| durable_object(&world.nodes[node].disk, key).is_none());
    drill.wait(1);
}

/// Tries every sequence of four steps: a rescue of one of three generations of a value, or a client's delete.
#[test]
fn rescues_and_deletes_match_model_in_any_order() {
    const VALUES: [&str; 3] = ["first", "second", "third"];
    run_drill(3, 1, |drill| {
        drill.split(&[2], 60);
        drill.wait(10);
        let histories = ["default", "redis.0"].map(|bucket| {
            (bucket, VALUES.map(|text| write_alone(drill, 2, &key(bucket, "source"), text)))
        });
        drill.kill(&[2]);
        for (bucket, rows) in &histories {
            for order in 0..256_usize {
                let key = key(bucket, order.to_string());
                let (mut newest, mut expected, mut is_overwritten) = (None, "", false);
                for (step, choice) in (0..4).map(|step| (step, order >> (2 * step) & 3)) {
                    if let Some(row) = rows.get(choice) {
                        rescue(drill, step % 2, &key, row);
                        if Some(choice) > newest && !is_overwritten {
                            (newest, expected) = (Some(choice), VALUES[choice]);
                        }
                    } else if !expected.is_empty() {
                        delete(drill, step % 2, &key);
                        (expected, is_overwritten) = ("", *bucket == "redis.0");
                    }
                    assert_eq!(drill.get(0, &key).as_deref(), Ok(expected), "{key}, step {step}");
                }
            }
        }
    });
}

#[test]
fn later_write_that_is_only_in_hints_survives_rescue() {
    run_drill(5, 1, |drill| {
        let session = key("redis.0", "session");
        let nodes = drill.nodes_for(&session);
        drill.split(&nodes[..1], 30);
        drill.wait(10);
        let row = write_alone(drill, nodes[0], &session, "old");
        drill.kill(&nodes[..1]);
        drill.split(&nodes[3..], 30);
        drill.wait(10);
        drill.set(nodes[3], &session, "new", Expiry::Never);
        assert_eq!(rescue(drill, nodes[1], &session, &row), Merged);
        drill.wait(90);
        assert_eq!(drill.get(nodes[1], &session).as_deref(), Ok("new"));
    });
}

#[test]
fn delete_that_second_rescue_cannot_see_stays_in_force() {
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        drill.split(&[2], 30);
        drill.split(&[1], 30);
        drill.wait(10);
        let row = write_alone(drill, 2, &cart, "apple");
        drill.kill(&[2]);
        assert_eq!(rescue(drill, 0, &cart, &row), Merged);
        let delete =
            async |db: Db<'_>| with_one_replica(db).delete(key("default", "cart"), None).await;
        drill.call(0, delete).expect("the delete succeeds");
        assert_eq!(rescue(drill, 1, &cart, &row), Merged);
        drill.wait(120);
        assert_eq!(drill.get(1, &cart).as_deref(), Ok(""));
    });
}

#[test]
fn strong_key_deleted_between_read_and_write_stays_deleted() {
    let create_and_delete: Hook = |node, _, number| {
        async move {
            if number == 1 {
                let (db, lock) = (node.db(), key("strong.locks", "lock"));
                db.set(lock.clone(), "mine".into(), Expiry::Never).await.expect("it is created");
                db.remove(lock).await.expect("it is deleted");
            }
            None
        }
        .boxed()
    };
    run_drill(3, 1, |drill| {
        let [source, lock] = ["source", "lock"].map(|name| key("strong.locks", name));
        drill.set(0, &source, "mine", Expiry::Never);
        drill.wait(1);
        let (row, target) = (stored_row(drill, 0, &source), lock.clone());
        let outcome = drill.call_node(1, async move |node| {
            let node = FailingNode::new(node, usize::MAX, Some(create_and_delete));
            let db = Db::new(&node, Duration::from_secs(2), usize::MAX);
            db.rescue(&target, &row, DoubtfulPolicy::Skip).await
        });
        assert!(matches!(outcome, Ok(Known | Superseded)), "{outcome:?}");
        assert_eq!(drill.get(2, &lock).as_deref(), Ok(""));
    });
}

#[test]
fn member_is_restored_although_weak_read_misses_its_head() {
    // The first operation reads the member, and the second its head.
    let miss_head: Hook = |_, _, number| {
        async move { (number == 1).then(|| Ok(Response::Get(GetResponse::unwritten().into()))) }
            .boxed()
    };
    run_drill(3, 1, |drill| {
        let [source, map] = ["source", "map"].map(|name| key("default", name));
        let field = |key: &ObjectKey| key.member_key(Container::Map, b"field");
        drill.update(0, &source, in_field(add(1)), Expiry::Never);
        drill.wait(1);
        let [head, member] = [&source, &field(&source)].map(|key| stored_row(drill, 0, key));
        assert_eq!(rescue(drill, 1, &map, &head), Merged);
        let outcome = drill.call_node(1, async move |node| {
            let node = FailingNode::new(node, usize::MAX, Some(miss_head));
            let db = Db::new(&node, Duration::from_secs(2), usize::MAX);
            db.rescue(&field(&map), &member, DoubtfulPolicy::Skip).await
        });
        assert_eq!(outcome, Ok(Merged));
    });
}

#[test]
fn replica_at_earlier_round_neither_blocks_rescue_nor_hides_doubt() {
    let read_at_round_zero: Hook = |_, operation, _| {
        let is_get = matches!(operation, Operation::Get { .. });
        async move { is_get.then(|| Ok(Response::Get(GetResponse::unwritten().into()))) }.boxed()
    };
    run_drill(3, 1, |drill| {
        let source = key("default", "source");
        drill.set(0, &source, "apple", Expiry::Never);
        drill.wait(1);
        let row = stored_row(drill, 0, &source);
        collect(drill, 0, &source);
        for (policy, expected) in
            [(DoubtfulPolicy::Skip, Doubtful), (DoubtfulPolicy::Merge, Merged)]
        {
            let row = row.clone();
            let outcome = drill.call_node(1, async move |node| {
                let node = FailingNode::new(node, usize::MAX, Some(read_at_round_zero));
                let db = Db::new(&node, Duration::from_secs(2), usize::MAX);
                db.rescue(&key("default", "cart"), &row, policy).await
            });
            assert_eq!(outcome, Ok(expected));
        }
    });
}

#[test]
fn pause_keeps_rows_from_becoming_doubtful_and_ends_by_itself() {
    run_drill(3, 1, |drill| {
        let source = key("default", "source");
        drill.set(0, &source, "apple", Expiry::Never);
        drill.wait(1);
        let row = stored_row(drill, 0, &source);
        delete(drill, 0, &source);
        for number in 0..6 {
            (0..3).for_each(|node| drill.query(node, &Query::PauseCollection));
            drill.wait(50);
            assert_eq!(rescue(drill, 1, &key("default", number.to_string()), &row), Merged);
        }
        drill.wait_until(|world| durable_object(&world.nodes[0].disk, &source).is_none());
        drill.wait(1);
        assert_eq!(rescue(drill, 1, &key("default", "late"), &row), Doubtful);
    });
}

/// Each new owner makes one collection round, as its predecessor did.
#[test]
fn rounds_of_new_owner_are_not_taken_for_removed_ones() {
    run_drill(7, 1, |drill| {
        let cart = key("default", "cart");
        drill.commit(0, None, StagedChange::Replicas(1));
        drill.wait(30);
        let mut owner = drill.nodes_for(&cart)[0];
        drill.set(owner, &cart, "old", Expiry::Never);
        collect(drill, owner, &cart);
        for _ in 0..2 {
            drill.set(owner, &cart, "apple", Expiry::Never);
            let read = drill.call(owner, async |db| db.get_row(key("default", "cart")).await);
            let round = read.expect("the read succeeds").round;
            let row = RescuedRow { round, ..stored_row(drill, owner, &cart) };
            let other = drill.nodes_for(&cart)[1];
            drill.kill(&[owner]);
            drill.wait(40);
            drill.commit(other, Some(owner), StagedChange::RemoveDead);
            drill.wait(40);
            owner = drill.nodes_for(&cart)[0];
            assert_eq!(rescue(drill, owner, &cart, &row), Merged);
            collect(drill, owner, &cart);
            assert_eq!(rescue(drill, owner, &cart, &row), Doubtful);
        }
    });
}

/// The power fails as a leader starts a round, so its successor doesn't know that the number is taken.
#[test]
fn round_that_removed_leader_began_alone_hides_no_collection() {
    run_drill(5, 1, |drill| {
        let [cart, other] = ["cart", "other"].map(|name| key("default", name));
        let round_on = |world: &World, node: usize| {
            CollectRound(world.nodes[node].shards[0].version_floor(&cart).expect("it votes"))
        };
        for removals in [Some(0), Some(1)] {
            let nodes = drill.nodes_for(&cart);
            let (leader, survivor) = (nodes[0], nodes[1]);
            drill.set(leader, &cart, "apple", Expiry::Never);
            drill.set(leader, &other, "pear", Expiry::Never);
            delete(drill, leader, &other);
            drill.wait_until(|world| round_on(world, leader) > round_on(world, survivor));
            drill.kill(&nodes[1..]);
            drill.wait(1);
            let round = round_on(&drill.world, leader);
            let row = RescuedRow { round, removals, ..stored_row(drill, leader, &cart) };
            drill.kill(&[leader]);
            drill.start(&nodes[1..]);
            drill.wait(30);
            assert!(round > round_on(&drill.world, survivor));
            delete(drill, survivor, &cart);
            drill.wait(70);
            drill.commit(survivor, Some(leader), StagedChange::RemoveDead);
            drill.wait_until(|world| durable_object(&world.nodes[survivor].disk, &cart).is_none());
            drill.wait(1);
            assert_eq!(rescue(drill, survivor, &cart, &row), Doubtful);
        }
    });
}

/// The drop of a strong bucket raises each node's round to its own highest ballot, which may lie in any block.
#[test]
fn round_in_block_of_later_removal_hides_no_collection() {
    run_drill(5, 1, |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.set(nodes[0], &cart, "apple", Expiry::Never);
        drill.wait(1);
        let round = CollectRound(70_000).next(1);
        let row = RescuedRow { round, ..stored_row(drill, nodes[1], &cart) };
        for (removals, &node) in nodes[1..3].iter().enumerate() {
            drill.kill(&[node]);
            drill.wait(40);
            drill.commit(nodes[0], Some(node), StagedChange::RemoveDead);
            drill.wait(40);
            if removals == 0 {
                let owner = drill.nodes_for(&cart)[0];
                collect(drill, owner, &cart);
            }
            assert_eq!(rescue(drill, nodes[0], &cart, &row), Doubtful);
        }
        // The second node took part in that round, and none has followed.
        let row = RescuedRow { removals: Some(1), ..row };
        assert_eq!(rescue(drill, nodes[0], &key("default", "unseen"), &row), Merged);
    });
}
