//! A deleted or dropped total never reappears, and a counter's state doesn't grow over time (safety rule 24).

use std::time::Duration;

use stator_core::membership::admin::AdminRequest;
use stator_core::object::context::SealedContext;
use stator_core::object::{Metadata, ObjectKey, Value, WriteId};
use stator_core::protocol::request::Precedence;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Tally, Update};
use stator_db::{Db, Expiry, Idempotency, Mutation, Preconditions, Put};

use super::{Drill, SimulatedNode, add, in_field, key, run_drill};
use crate::inspect::durable_object;

fn tally(drill: &Drill, sequence: u64, total: i64) -> Update {
    Update::Tally(Tally { writer: 7, sequence, total: total.into(), since: drill.in_seconds(0) })
}

fn add_and_delete(drill: &mut Drill, node: usize, key: &ObjectKey) {
    drill.update(node, key, add(1), Expiry::Never);
    drill.write(node, key, Mutation::Delete).expect("deleted");
}

fn stored_bytes(drill: &Drill, node: usize, key: &ObjectKey) -> usize {
    durable_object(&drill.world.nodes[node].disk, key).expect("it is stored").encode().len()
}

#[test]
fn repeated_deletes_in_split_remember_remote_runs() {
    run_drill(5, 8, |drill| {
        let key = key("default", "quota");
        let nodes = drill.nodes_for(&key);
        drill.update(nodes[2], &key, add(100), Expiry::Never);
        drill.split(&nodes[..2], 30);
        drill.wait(10);
        (0..40).for_each(|_| add_and_delete(drill, nodes[0], &key));
        let bytes = stored_bytes(drill, nodes[0], &key);
        drill.update(nodes[2], &key, add(1), Expiry::Never);
        drill.wait(60);
        assert_eq!(drill.get(nodes[0], &key).as_deref(), Ok("1"));
        assert!(bytes < 300, "the marker has {bytes} bytes for two actors");
    });
}

#[test]
fn deletes_in_long_split_remember_remote_tallies() {
    run_drill(5, 1, |drill| {
        let key = key("default", "quota");
        let nodes = drill.nodes_for(&key);
        drill.update(nodes[2], &key, tally(drill, 1, 100), Expiry::Never);
        drill.split(&nodes[..2], 850);
        for (count, delay) in [(1_u8, 10), (2, 400), (3, 400)] {
            drill.wait(delay);
            add_and_delete(drill, nodes[0], &key);
            let next = tally(drill, 1 + u64::from(count), 100 + i64::from(count));
            drill.update(nodes[2], &key, next, Expiry::Never);
        }
        drill.wait(100);
        assert_eq!(drill.get(nodes[0], &key).as_deref(), Ok("3"));
    });
}

#[test]
fn tally_does_not_resurrect_dropped_total() {
    run_drill(5, 1, |drill| {
        let key = key("likes", "post");
        let nodes = drill.nodes_for(&key);
        drill.update(0, &key, tally(drill, 1, 50), Expiry::Never);
        drill.wait(2);
        drill.world.send_admin_request(0, AdminRequest::DropBucket(key.bucket().clone()));
        drill.wait(5);
        drill.update(0, &key, add(1), Expiry::Never);
        drill.update(0, &key, Update::Set(Document::Counter(0.into())), Expiry::Never);
        let next = Mutation::Update(tally(drill, 2, 51), Expiry::Never);
        assert!(drill.write(0, &key, next.clone()).is_err());
        // With no owner reachable, the update becomes a blind write.
        drill.split(&nodes[..3], 20);
        drill.wait(10);
        assert!(drill.write(nodes[3], &key, next).is_err());
        drill.wait(40);
        assert_eq!(drill.get(0, &key).as_deref(), Ok("0"));
    });
}

#[test]
fn repeated_first_increment_does_not_resurrect_dropped_total() {
    run_drill(3, 1, |drill| {
        let (counter, map) = (key("likes", "counter"), key("likes", "map"));
        let first = tally(drill, 1, 50);
        let updates = [(&counter, first.clone()), (&map, in_field(first))];
        for (key, update) in updates.clone() {
            drill.update(0, key, update, Expiry::Never);
        }
        drill.wait(10);
        drill.world.send_admin_request(0, AdminRequest::DropBucket(counter.bucket().clone()));
        drill.wait(10);
        for (key, update) in updates {
            assert!(drill.write(1, key, Mutation::Update(update, Expiry::Never)).is_err());
        }
        drill.update(1, &counter, tally(drill, 1, 1), Expiry::Never);
        assert_eq!(drill.get(0, &counter).as_deref(), Ok("1"));
    });
}

#[test]
fn repeated_first_increment_does_not_resurrect_restored_total() {
    run_drill(3, 1, |drill| {
        let first = tally(drill, 1, 40);
        drill.wait(130);
        for name in ["counter", "map"] {
            let shape = |update| if name == "map" { in_field(update) } else { update };
            let key = key("default", name);
            drill.update(0, &key, shape(Update::Set(Document::Counter(40.into()))), Expiry::Never);
            drill.write(0, &key, Mutation::Delete).expect("deleted");
            for _ in 0..2 {
                let repeat = Mutation::Update(shape(first.clone()), Expiry::Never);
                assert!(drill.write(1, &key, repeat).is_err(), "{name}");
                drill.update(0, &key, shape(add(1)), Expiry::Never);
            }
        }
    });
}

#[test]
fn repeated_strong_increment_does_not_resurrect_dropped_total() {
    run_drill(3, 1, |drill| {
        let key = key("strong.likes", "post");
        let idempotency =
            Some(Idempotency { key: 7, id: WriteId(7), sent_at: drill.in_seconds(0) });
        let increment = |drill: &mut Drill| {
            let (key, mutation) = (key.clone(), Mutation::Add(50.into(), Expiry::Never));
            let preconditions = Preconditions { idempotency, ..Preconditions::default() };
            drill.call(0, async move |db| db.write(key, mutation, preconditions).await.is_ok())
        };
        assert!(increment(drill));
        drill.wait(10);
        drill.world.send_admin_request(0, AdminRequest::DropBucket(key.bucket().clone()));
        drill.wait(10);
        assert!(!increment(drill));
    });
}

/// The put removes the field's run, so the later increment must not hide the put behind an empty map.
#[test]
fn put_wins_over_concurrent_increment_of_field() {
    // The increment has a read quorum on the majority's side, and is blind on the other.
    for (put_node, increment_node) in [(2, 0), (0, 2)] {
        run_drill(3, 1, |drill| {
            let key = key("redis.0", "post");
            drill.update(0, &key, in_field(tally(drill, 1, 50)), Expiry::Never);
            drill.wait(1);
            drill.split(&[2], 40);
            drill.wait(15);
            assert!(overwrite(drill, put_node, &key, None, true));
            drill.wait(5);
            let (name, next) = (key.clone(), in_field(tally(drill, 2, 51)));
            let quorum = QuorumSettings { w: Some(Level::Count(1)), ..QuorumSettings::default() };
            let increment = async move |db: Db<'_>| {
                db.with_quorum(quorum).update(&name, &next, Expiry::Never).await
            };
            drill.call(increment_node, increment).expect("incremented");
            drill.wait(90);
            assert_eq!(drill.get(1, &key).as_deref(), Ok("0"));
            drill.write(1, &key, Mutation::Delete).expect("deleted");
            drill.update(1, &key, in_field(add(1)), Expiry::Never);
            assert_eq!(drill.get(0, &key).as_deref(), Ok(r#"{"field":1}"#));
        });
    }
}

/// The put removes the first attempt, and so cancels the later repeat.
#[test]
fn put_wins_over_concurrent_repeat_of_tally() {
    run_drill(3, 1, |drill| {
        let key = key("redis.0", "post");
        drill.split(&[2], 40);
        drill.wait(15);
        let first = in_field(tally(drill, 1, 50));
        let (name, update) = (key.clone(), first.clone());
        let quorum = QuorumSettings { w: Some(Level::Count(1)), ..QuorumSettings::default() };
        let attempt = async move |db: Db<'_>| {
            db.with_quorum(quorum).update(&name, &update, Expiry::Never).await
        };
        drill.call(2, attempt).expect("incremented");
        assert!(overwrite(drill, 2, &key, None, true));
        drill.wait(5);
        drill.update(0, &key, first, Expiry::Never);
        drill.wait(90);
        assert_eq!(drill.get(1, &key).as_deref(), Ok("0"));
    });
}

/// A restore or a copy sets the sum, and the writer's next total includes it again.
#[test]
fn tally_does_not_count_twice_in_restored_counter() {
    run_drill(3, 8, |drill| {
        for (name, expected) in [("counter", "41"), ("map", r#"{"field":41}"#)] {
            let shape = |update| if name == "map" { in_field(update) } else { update };
            let (key, next) = (key("default", name), shape(tally(drill, 41, 41)));
            drill.wait(5);
            drill.update(0, &key, shape(Update::Set(Document::Counter(40.into()))), Expiry::Never);
            assert!(drill.write(1, &key, Mutation::Update(next, Expiry::Never)).is_err());
            drill.update(1, &key, shape(tally(drill, 1, 0)), Expiry::Never);
            drill.update(2, &key, shape(tally(drill, 2, 1)), Expiry::Never);
            assert_eq!(drill.get(0, &key).as_deref(), Ok(expected));
        }
    });
}

#[test]
fn tally_does_not_resurrect_restored_total() {
    run_drill(3, 8, |drill| {
        let removal = Update::Fields([("field".into(), None)].into());
        let deletes = [
            ("counter", Mutation::Delete),
            ("map", Mutation::Delete),
            ("field", Mutation::Update(removal, Expiry::Never)),
        ];
        for (name, delete) in deletes {
            let shape = |update| if name == "counter" { update } else { in_field(update) };
            let (key, next) = (key("default", name), shape(tally(drill, 41, 41)));
            drill.update(0, &key, shape(Update::Set(Document::Counter(40.into()))), Expiry::Never);
            drill.write(0, &key, delete).expect("deleted");
            drill.wait(90);
            assert!(drill.write(1, &key, Mutation::Update(next, Expiry::Never)).is_err(), "{name}");
        }
    });
}

#[test]
fn tally_crosses_split_if_counter_was_set_long_before() {
    run_drill(3, 8, |drill| {
        let key = key("default", "stock");
        drill.update(0, &key, Update::Set(Document::Counter(40.into())), Expiry::Never);
        drill.wait(130);
        // The first increment has not arrived at these replicas.
        drill.update(1, &key, tally(drill, 2, 2), Expiry::Never);
        assert_eq!(drill.get(0, &key).as_deref(), Ok("42"));
    });
}

#[test]
fn tally_does_not_resurrect_deleted_map_field() {
    run_drill(3, 8, |drill| {
        let key = key("strict", "post");
        drill.update(0, &key, in_field(tally(drill, 1, 50)), Expiry::Never);
        drill.write(1, &key, Mutation::Delete).expect("deleted");
        drill.update(2, &key, in_field(tally(drill, 2, 51)), Expiry::Never);
        assert_eq!(drill.get(0, &key).as_deref(), Ok(r#"{"field":1}"#));
    });
}

/// The second delete finds no value, and is minted by a replica that has missed the first one.
#[test]
fn second_delete_at_stale_replica_remembers_tally() {
    run_drill(3, 8, |drill| {
        for bucket in ["strict", "redis.1"] {
            let key = key(bucket, "quota");
            drill.kill(&[2]);
            drill.wait(1);
            drill.update(0, &key, tally(drill, 1, 50), Expiry::Never);
            drill.write(0, &key, Mutation::Delete).expect("deleted");
            drill.start(&[2]);
            drill.write(2, &key, Mutation::Delete).expect("deleted");
            drill.wait(5);
            drill.update(0, &key, tally(drill, 2, 51), Expiry::Never);
            assert_eq!(drill.get(0, &key).as_deref(), Ok("1"));
        }
    });
}

#[test]
fn concurrent_increments_over_emptied_set_all_apply() {
    run_drill(3, 8, |drill| {
        let key = key("strict", "reused");
        for is_inserted in [true, false] {
            drill.update(
                0,
                &key,
                Update::Members([("a".into(), is_inserted)].into()),
                Expiry::Never,
            );
        }
        for key in [key.clone(), key.clone(), key.clone()] {
            let task = async move |node: SimulatedNode| {
                node.db().update(&key, &add(1), Expiry::Never).await
            };
            drill.world.spawn(0, task, |_, result| assert!(matches!(result, Some(Ok(_)))));
        }
        drill.wait(2);
        assert_eq!(drill.get(1, &key).as_deref(), Ok("3"));
    });
}

#[test]
fn busy_counter_state_stays_bounded() {
    run_drill(3, 1, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(50);
        let (counter, mut sizes) = (key("default", "hits"), Vec::new());
        for step in 0..6_000 {
            let (counter, garbage) = (counter.clone(), key("default", format!("{step}")));
            if step % 2_000 == 1_999 {
                sizes.push(stored_bytes(drill, 0, &counter));
            }
            let task = async move |node: SimulatedNode| {
                if step % 100 == 0 {
                    node.db().set(garbage.clone(), "a".into(), Expiry::Never).await?;
                    node.db().delete(garbage, None).await?;
                }
                node.db().update(&counter, &add(1), Expiry::Never).await
            };
            drill.world.spawn(step % 3, task, |_, result| assert!(matches!(result, Some(Ok(_)))));
            drill.advance(Duration::from_millis(40));
        }
        assert!(sizes[2] < sizes[0] + 50, "{sizes:?}");
        drill.wait(120);
        assert_eq!(drill.get(0, &counter).as_deref(), Ok("6000"));
        assert!(stored_bytes(drill, 0, &counter) < sizes[0], "a pause lets a round fold the runs");
    });
}

/// Deletes a key, or overwrites it with 0, through one replica.
pub(super) fn overwrite(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    context: Option<SealedContext>,
    is_put: bool,
) -> bool {
    let (key, quorum) =
        (key.clone(), QuorumSettings { w: Some(Level::Count(1)), ..QuorumSettings::default() });
    let write = async move |db: Db<'_>| {
        let db = db.with_quorum(quorum);
        if is_put {
            let value = Value { bytes: "0".into(), metadata: Metadata::default() };
            db.put(Put {
                key,
                context,
                value,
                expiry: Expiry::Never,
                precedence: Precedence::Newest,
            })
            .await
        } else {
            db.delete(key, context).await
        }
    };
    drill.call(node, write).is_ok()
}

/// The context covers the total 60, but node 2 has received only the total 50.
#[test]
fn stale_replica_does_not_resurrect_total() {
    for (bucket, is_put) in
        [("default", false), ("default", true), ("redis.1", false), ("redis.1", true)]
    {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "quota");
            drill.update(0, &key, tally(drill, 1, 50), Expiry::Never);
            drill.wait(1);
            drill.kill(&[2]);
            drill.wait(1);
            let second = tally(drill, 2, 60);
            drill.update(0, &key, second.clone(), Expiry::Never);
            let name = key.clone();
            let context =
                drill.call(0, async move |db| db.get(&name).await).expect("found").context;
            drill.split(&[2], 20);
            drill.start(&[2]);
            drill.wait(15);
            assert!(
                !overwrite(drill, 2, &key, context.clone(), is_put),
                "it can't record the total"
            );
            drill.wait(7);
            assert!(overwrite(drill, 2, &key, context, is_put), "a read repairs it");
            drill.wait(5);
            drill.update(0, &key, second, Expiry::Never);
            drill.update(0, &key, tally(drill, 3, 61), Expiry::Never);
            assert_eq!(drill.get(0, &key).as_deref(), Ok("1"), "{bucket} {is_put}");
        });
    }
}

#[test]
fn blind_put_at_stale_replica_does_not_resurrect_total() {
    run_drill(3, 1, |drill| {
        let key = key("redis.1", "quota");
        drill.split(&[2], 30);
        drill.wait(10);
        let next = Mutation::Update(tally(drill, 2, 61), Expiry::Never);
        drill.update(0, &key, tally(drill, 1, 60), Expiry::Never);
        drill.wait(5);
        assert!(overwrite(drill, 2, &key, None, true));
        drill.wait(60);
        assert!(drill.write(0, &key, next).is_err());
        assert_eq!(drill.get(0, &key).as_deref(), Ok("0"));
    });
}

#[test]
fn repeated_first_increment_does_not_count_twice_in_restored_counter() {
    run_drill(3, 1, |drill| {
        let (restored, reset) = (key("default", "restored"), key("default", "reset"));
        let first = tally(drill, 1, 1);
        drill.update(0, &reset, add(5), Expiry::Never);
        drill.wait(130);
        for key in [&restored, &reset] {
            drill.update(0, key, Update::Set(Document::Counter(40.into())), Expiry::Never);
        }
        assert!(drill.write(1, &restored, Mutation::Update(first.clone(), Expiry::Never)).is_err());
        // The reset would have recorded this increment if it had been applied.
        drill.update(1, &reset, first, Expiry::Never);
        assert_eq!(drill.get(0, &reset).as_deref(), Ok("41"));
    });
}

/// Readers see equal siblings as one number, which lives as long as the last of them. They don't see an expired one.
#[test]
fn counter_adds_to_equal_siblings_once() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        let [expired, soon] = [1, 10].map(|seconds| Expiry::At(drill.in_seconds(seconds)));
        for (number, expiry) in [("3", expired), ("42", soon), ("42", Expiry::Never)] {
            let value = Value { bytes: number.into(), metadata: Metadata::default() };
            let put = Put::new(key.clone(), None, value, expiry);
            drill.call(0, async |db| db.put(put).await).expect("the put succeeds");
        }
        drill.wait(2);
        drill.update(0, &key, add(1), Expiry::Never);
        for _ in 0..2 {
            assert_eq!(drill.get(1, &key).as_deref(), Ok("43"));
            drill.wait(120);
        }
        drill.write(0, &key, Mutation::Renew(Some(drill.in_seconds(1)))).expect("renewed");
        drill.wait(2);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(""));
    });
}

/// Each window of a quota begins with a put of the same number, without a context.
#[test]
fn expired_counter_does_not_return_with_its_base() {
    for pause in [0, 1, 20, 120] {
        run_drill(3, 1, |drill| {
            let key = key("default", "key");
            for _ in 0..4 {
                let value = Value { bytes: "0".into(), metadata: Metadata::default() };
                let put = Put::new(key.clone(), None, value, Expiry::At(drill.in_seconds(3)));
                drill.call(0, async |db| db.put(put).await).expect("the put succeeds");
                assert_eq!(drill.get(1, &key).as_deref(), Ok("0"));
                drill.update(0, &key, add(4), Expiry::At(drill.in_seconds(3)));
                assert_eq!(drill.get(1, &key).as_deref(), Ok("4"));
                drill.wait(4 + pause);
                assert_eq!(drill.get(1, &key).as_deref(), Ok(""));
            }
        });
    }
}

#[test]
fn write_from_before_drop_overwrites_no_later_one_of_slow_client() {
    run_drill(3, 1, |drill| {
        let lock = || key("strong.locks", "lock");
        let times = [0, 1].map(|seconds| drill.in_seconds(seconds));
        let put = |drill: &mut Drill, index: usize| {
            let id = index as u128 + 1;
            let idempotency =
                Some(Idempotency { key: id, id: WriteId(id << 64), sent_at: times[index] });
            let preconditions = Preconditions { idempotency, ..Preconditions::default() };
            let value = Value { bytes: index.to_string().into(), metadata: Metadata::default() };
            let mutation = Mutation::Put(value, Expiry::Never);
            drill.call(1, async move |db| db.write(lock(), mutation, preconditions).await.is_ok())
        };
        assert!(put(drill, 0));
        drill.wait(5);
        drill.world.send_admin_request(0, AdminRequest::DropBucket(lock().bucket().clone()));
        drill.wait(10);
        assert!(put(drill, 1) && !put(drill, 0));
        assert_eq!(drill.get(2, &lock()).as_deref(), Ok("1"));
    });
}

#[test]
fn increment_reports_its_total_although_the_counter_expires_meanwhile() {
    run_drill(3, 1, |drill| {
        for millis in 0..50 {
            let key = key("default", format!("window {millis}"));
            let end = drill.in_seconds(2);
            drill.update(0, &key, add(1), Expiry::At(end));
            let left = Duration::from_millis(end.as_millis() - drill.in_seconds(0).as_millis());
            drill.advance(left.saturating_sub(Duration::from_millis(millis)));
            let total = drill.call(0, async move |db| db.increment(&key, 1).await);
            assert!(matches!(total, Ok(1 | 2)), "{millis} ms before the end: {total:?}");
        }
    });
}
