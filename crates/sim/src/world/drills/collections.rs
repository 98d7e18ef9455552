//! Updates of a collection beside other types, expiries and failures (safety rule 24). Beside older releases, an update
//! takes several writes. Whichever of them fails, no empty collection hides a concurrent write.

use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::bucket::{MutableProperties, Property};
use stator_core::membership::admin::AdminRequest;
use stator_core::object::{Content, ObjectKey};
use stator_core::protocol::request::{ClientResult, Operation, Outcome};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Tally, Update};
use stator_db::{Db, Error, Expiry, Mutation, Preconditions, Put, json};

use super::counters::overwrite;
use super::failing_node::{FailingNode, refuse_index};
use super::{Drill, SimulatedNode, add, durable_object, in_field, key, run_drill, run_drill_on};
use crate::release::Release;

fn member(name: &'static str, is_inserted: bool) -> Update {
    Update::Members([(name.into(), is_inserted)].into())
}

fn field(text: &'static str) -> Update {
    in_field(Update::Set(Document::Register(text.into())))
}

/// Runs a script before the third data format, when an update can fail between its head and its members.
fn run_row_by_row(nodes: usize, partitions: u32, script: impl Fn(&mut Drill)) {
    run_drill_on(Release::V0_3, nodes, partitions, script);
}

fn run_on_both_paths(nodes: usize, partitions: u32, script: impl Fn(&mut Drill)) {
    run_row_by_row(nodes, partitions, &script);
    run_drill(nodes, partitions, &script);
}

/// Runs an update that may make only `puts` writes.
fn update_until_failure(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    update: Update,
    expiry: Expiry,
    puts: usize,
) -> Result<(), Outcome> {
    let key = key.clone();
    drill.call_node(node, async move |node| {
        let node = FailingNode::new(node, puts, None);
        let quorum = QuorumSettings { w: Some(Level::Count(1)), ..QuorumSettings::default() };
        let db = Db::new(&node, Duration::from_secs(2), 1 << 20).with_quorum(quorum);
        db.update(&key, &update, expiry).await.map(drop).map_err(|error| error.outcome())
    })
}

/// The put removes the older members, so the later update's head alone would hide it behind an empty collection.
#[test]
fn failed_insertion_does_not_hide_concurrent_put() {
    // The earlier updates of the key, the update that fails, and the value if it succeeds.
    let cases = [
        (vec![], member("new", true), r#"["new"]"#),
        (vec![member("old", true)], member("new", true), r#"["new"]"#),
        (vec![field("old")], field("new"), r#"{"field":"new"}"#),
        (vec![], Update::Set(Document::Set(["new".into()].into())), r#"["new"]"#),
        (vec![member("old", true), member("old", false)], field("new"), r#"{"field":"new"}"#),
    ];
    let with_puts = |case| (1..=3).map(move |puts| (case, puts));
    let key_of = |index: usize| key("redis.0", format!("key{index}"));
    // The update has a read quorum on the majority's side. On the other it is blind, and can't replace the value.
    for (put_node, update_node, cases) in [(2, 0, &cases[..]), (0, 2, &cases[..3])] {
        let runs: Vec<_> = cases.iter().flat_map(with_puts).collect();
        run_on_both_paths(3, 1, |drill| {
            for (index, ((earlier, ..), _)) in runs.iter().enumerate() {
                for update in earlier {
                    drill.update(0, &key_of(index), update.clone(), Expiry::Never);
                }
            }
            drill.wait(1);
            drill.split(&[2], 60);
            drill.wait(15);
            for index in 0..runs.len() {
                assert!(overwrite(drill, put_node, &key_of(index), None, true));
            }
            drill.wait(5);
            let mut expected = Vec::new();
            for (index, ((_, update, value), puts)) in runs.iter().enumerate() {
                let (key, update) = (key_of(index), update.clone());
                let is_acknowledged =
                    update_until_failure(drill, update_node, &key, update, Expiry::Never, *puts)
                        .is_ok();
                assert!(is_acknowledged || *puts < 3, "three writes are enough");
                expected.push(if is_acknowledged { *value } else { "0" });
            }
            drill.wait(90);
            for (index, expected) in expected.into_iter().enumerate() {
                let key = key_of(index);
                assert_eq!(drill.get(1, &key).as_deref(), Ok(expected), "run {index}");
                // No member of an update that lost returns with the next collection.
                drill.write(1, &key, Mutation::Delete).expect("deleted");
                drill.update(1, &key, member("next", true), Expiry::Never);
                assert_eq!(drill.get(0, &key).as_deref(), Ok(r#"["next"]"#), "run {index}");
            }
        });
    }
}

/// A map normally wins over a set or a counter, but not if it has no member.
#[test]
fn failed_insertion_does_not_hide_concurrent_type() {
    let emptied = vec![field("old"), Update::Fields([("field".into(), None)].into())];
    let others = [(add(1), "1"), (member("new", true), r#"["new"]"#)];
    for bucket in ["default", "redis.0"] {
        for (earlier, (other, value)) in [vec![], emptied.clone()].into_iter().zip(&others) {
            run_row_by_row(3, 1, |drill| {
                let (failed, succeeded) = (key(bucket, "failed"), key(bucket, "succeeded"));
                for update in &earlier {
                    drill.update(0, &failed, update.clone(), Expiry::Never);
                }
                drill.wait(1);
                drill.split(&[2], 40);
                drill.wait(15);
                for (key, puts) in [(&failed, 1), (&succeeded, 3)] {
                    drill.update(0, key, other.clone(), Expiry::Never);
                    // The failed insertion's expiry doesn't apply to the other value either.
                    let expiry = Expiry::At(drill.in_seconds(if puts == 1 { 60 } else { 600 }));
                    let result = update_until_failure(drill, 2, key, field("new"), expiry, puts);
                    assert_eq!(result.is_ok(), puts == 3);
                }
                drill.wait(90);
                assert_eq!(drill.get(1, &failed).as_deref(), Ok(*value));
                assert_eq!(drill.get(1, &succeeded).as_deref(), Ok(r#"{"field":"new"}"#));
            });
        }
    }
}

/// The failed insertions find an empty collection of another type, and must not delete it.
#[test]
fn failed_change_of_type_keeps_concurrent_members() {
    let emptied = vec![member("old", true), member("old", false)];
    let cases = [(emptied, vec![field("new")]), (vec![], vec![member("lost", true), field("new")])];
    for bucket in ["default", "redis.0"] {
        for (earlier, failing) in &cases {
            run_row_by_row(5, 1, |drill| {
                let key = key(bucket, "key");
                let nodes = drill.nodes_for(&key);
                drill.split(&nodes[2..], 60);
                drill.wait(15);
                for node in [nodes[0], nodes[2]] {
                    for old in earlier {
                        drill.update(node, &key, old.clone(), Expiry::Never);
                    }
                }
                drill.update(nodes[0], &key, member("kept", true), Expiry::Never);
                for update in failing {
                    let result = update_until_failure(
                        drill,
                        nodes[2],
                        &key,
                        update.clone(),
                        Expiry::Never,
                        1,
                    );
                    assert_eq!(result, Err(Outcome::Refused));
                }
                drill.wait(90);
                drill.update(nodes[1], &key, member("next", true), Expiry::Never);
                assert_eq!(drill.get(nodes[2], &key).as_deref(), Ok(r#"["kept","next"]"#));
            });
        }
    }
}

#[test]
fn emptied_set_does_not_hide_concurrent_map_of_tallies() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.split(&[2], 40);
        drill.wait(15);
        let since = drill.in_seconds(0);
        let tally = Update::Tally(Tally { writer: 7, sequence: 1, total: 5.into(), since });
        assert_eq!(update_until_failure(drill, 2, &key, in_field(tally), Expiry::Never, 3), Ok(()));
        for is_inserted in [true, false] {
            drill.update(0, &key, member("gone", is_inserted), Expiry::Never);
        }
        drill.wait(90);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"{"field":5}"#));
    });
}

#[test]
fn new_collection_has_the_expiry_of_its_creator() {
    run_row_by_row(3, 1, |drill| {
        let soon = Expiry::At(drill.in_seconds(200));
        let [replaced, retyped, deleted] =
            ["replaced", "retyped", "deleted"].map(|name| key("default", name));
        for key in [&replaced, &retyped, &deleted] {
            drill.update(0, key, member("a", true), Expiry::Never);
        }
        // Another insertion confirms the head of a replacement.
        let replacement = Update::Set(Document::Set(["b".into()].into()));
        assert!(update_until_failure(drill, 0, &replaced, replacement, soon, 2).is_err());
        drill.update(0, &replaced, member("c", true), Expiry::Never);

        drill.update(0, &retyped, member("a", false), Expiry::Never);
        drill.update(0, &retyped, field("b"), soon);

        // A head survives a concurrent delete.
        drill.split(&[2], 30);
        drill.wait(15);
        assert!(
            update_until_failure(drill, 2, &deleted, member("b", true), Expiry::Never, 1).is_err()
        );
        drill.write(0, &deleted, Mutation::Delete).expect("deleted");
        drill.wait(90);
        drill.update(0, &deleted, member("c", true), soon);

        for exists in [true, false] {
            for key in [&replaced, &retyped, &deleted] {
                assert_eq!(drill.get(1, key).map(|text| !text.is_empty()), Ok(exists), "{key:?}");
            }
            drill.wait(120);
        }
    });
}

#[test]
fn members_of_losing_type_do_not_return() {
    // A further insertion removes the losing head.
    for inserts_again in [false, true] {
        run_drill(3, 1, |drill| {
            let key = key("default", "key");
            drill.split(&[2], 30);
            drill.wait(15);
            drill.update(0, &key, field("wins"), Expiry::Never);
            assert_eq!(
                update_until_failure(drill, 2, &key, member("lost", true), Expiry::Never, 3),
                Ok(())
            );
            drill.wait(90);
            if inserts_again {
                drill.update(0, &key, field("again"), Expiry::Never);
            }
            drill.update(0, &key, Update::Fields([("field".into(), None)].into()), Expiry::Never);
            drill.update(0, &key, member("new", true), Expiry::Never);
            assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["new"]"#));
        });
    }
}

#[test]
fn delete_removes_members_of_interrupted_change_of_type() {
    run_row_by_row(3, 1, |drill| {
        let key = key("redis.0", "key");
        drill.update(0, &key, field("old"), Expiry::Never);
        drill.update(0, &key, Update::Fields([("field".into(), None)].into()), Expiry::Never);
        let result = update_until_failure(drill, 0, &key, member("hidden", true), Expiry::Never, 2);
        assert_eq!(result, Err(Outcome::Indeterminate));
        let name = key.clone();
        assert_eq!(drill.call(0, async |db| db.remove(name).await), Ok(false));
        drill.update(0, &key, member("new", true), Expiry::Never);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["new"]"#));
    });
}

/// The head's write removes the expired value, which a concurrent renewal might have saved.
#[test]
fn insertion_that_removed_expired_value_is_not_refused() {
    run_row_by_row(3, 1, |drill| {
        let key = key("redis.0", "key");
        drill.update(0, &key, add(1), Expiry::At(drill.in_seconds(1)));
        drill.wait(2);
        let result = update_until_failure(drill, 0, &key, member("a", true), Expiry::Never, 1);
        assert_eq!(result, Err(Outcome::Indeterminate));
    });
}

/// The insertion's side has missed the renewal, so the value looks expired there.
#[test]
fn failed_insertion_keeps_renewed_plain_value() {
    run_row_by_row(3, 1, |drill| {
        let keys = ["failed", "succeeded"].map(|name| key("redis.0", name));
        // A tie between two stamps is decided by the actors, so each node has a turn on either side.
        for (renewing, inserting) in [(0, 2), (2, 0)] {
            for key in &keys {
                drill.set(renewing, key, "text", Expiry::At(drill.in_seconds(20)));
            }
            drill.wait(1);
            drill.split(&[inserting], 40);
            drill.wait(15);
            for key in keys.clone() {
                let persist = async move |db: Db<'_>| {
                    let current = db.find(&key).await?;
                    db.expire(key, current, None).await
                };
                assert_eq!(drill.call(renewing, persist), Ok(true));
            }
            drill.wait(10);
            for (key, puts) in keys.iter().zip([1, 3]) {
                let (key, node) = (key.clone(), inserting);
                let result = drill.call_node(node, async move |node| {
                    let node = FailingNode::new(node, puts, None);
                    let one = Some(Level::One);
                    let quorum = QuorumSettings { r: one, w: one, ..QuorumSettings::default() };
                    let db = Db::new(&node, Duration::from_secs(2), 1 << 20).with_quorum(quorum);
                    db.update(&key, &member("new", true), Expiry::Never).await.is_ok()
                });
                assert_eq!(result, puts == 3);
            }
            drill.wait(90);
            assert_eq!(drill.get(1, &keys[0]).as_deref(), Ok("text"));
            assert_eq!(drill.get(1, &keys[1]).as_deref(), Ok(r#"["new"]"#));
        }
    });
}

#[test]
fn new_collection_frees_expired_plain_value() {
    run_drill(3, 1, |drill| {
        let key = key("redis.0", "key");
        drill.set(0, &key, "text", Expiry::At(drill.in_seconds(1)));
        drill.wait(1);
        drill.update(0, &key, member("new", true), Expiry::Never);
        drill.wait(1);
        let head = durable_object(&drill.world.nodes[0].disk, &key).expect("the head is stored");
        assert!(head.siblings().iter().all(|sibling| sibling.content == Content::Tombstone));
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["new"]"#));
    });
}

#[test]
fn refilled_collection_has_the_expiry_of_the_refill() {
    for bucket in ["default", "redis.0"] {
        run_drill(3, 1, |drill| {
            let [refilled, extended, divided] =
                ["refilled", "extended", "divided"].map(|name| key(bucket, name));
            let soon = Expiry::At(drill.in_seconds(200));
            for key in [&refilled, &extended, &divided] {
                drill.update(0, key, member("a", true), Expiry::Never);
            }
            for key in [&refilled, &divided] {
                drill.update(0, key, member("a", false), Expiry::Never);
            }
            for key in [&refilled, &extended] {
                drill.update(0, key, member("b", true), soon);
            }
            // A minority can't know that the collection is empty.
            drill.wait(1);
            drill.split(&[2], 30);
            drill.wait(15);
            drill.update(0, &divided, member("b", true), Expiry::Never);
            let name = divided.clone();
            let refill = async move |db: Db<'_>| {
                let one = Some(Level::One);
                let db =
                    db.with_quorum(QuorumSettings { r: one, w: one, ..QuorumSettings::default() });
                db.update(&name, &member("c", true), soon).await.map(drop)
            };
            drill.call(2, refill).expect("the update succeeds");
            drill.wait(240);
            assert_eq!(drill.get(1, &refilled).as_deref(), Ok(""));
            assert_eq!(drill.get(1, &extended).as_deref(), Ok(r#"["a","b"]"#));
            assert_eq!(drill.get(1, &divided).as_deref(), Ok(r#"["b","c"]"#));
        });
    }
}

#[test]
fn put_of_another_type_is_refused_if_members_are_newer_than_its_context() {
    let named = |name: &'static str, value| Update::Fields([(name.into(), value)].into());
    let later = || Some(Update::Set(Document::Flag(true)));
    let set = || Document::Set(["z".into()].into());
    // The updates after the get, the value to put, and the value that remains if the put is refused.
    let both = Some(r#"{"field":"old","later":true}"#);
    let cases = [
        (vec![named("later", later())], set(), both),
        (vec![named("later", later())], Document::Counter(7.into()), both),
        (vec![named("later", later()), named("later", None)], set(), None),
        (vec![], set(), None),
    ];
    run_drill(3, 1, |drill| {
        for (index, (updates, document, kept)) in cases.iter().enumerate() {
            let key = key("default", format!("key{index}"));
            drill.update(0, &key, field("old"), Expiry::Never);
            let name = key.clone();
            let response = drill.call(0, async move |db| db.get(&name).await).expect("read");
            for update in updates {
                drill.update(0, &key, update.clone(), Expiry::Never);
            }
            let value = json::to_value(document, None);
            let put = Put::new(key.clone(), response.context, value, Expiry::Never);
            let result = drill.call(1, async |db| db.put(put).await.map(drop));
            let expected = kept.map_or(Ok(()), |_| Err(Outcome::Refused));
            assert_eq!(result.map_err(|error| error.outcome()), expected, "case {index}");
            assert_eq!(drill.get(2, &key).as_deref(), Ok(kept.unwrap_or(r#"["z"]"#)));
        }
    });
}

#[test]
fn members_that_survived_a_delete_keep_their_expiry() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.update(0, &key, member("a", true), Expiry::Never);
        let name = key.clone();
        let response = drill.call(0, async move |db| db.get(&name).await).expect("read");
        drill.update(0, &key, member("b", true), Expiry::Never);
        assert!(overwrite(drill, 0, &key, response.context, false));
        drill.update(0, &key, member("c", true), Expiry::At(drill.in_seconds(5)));
        drill.wait(10);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["b","c"]"#));
    });
}

/// Before each of the insertion's operations, another client replaces the set's only member.
#[test]
fn set_that_is_never_empty_keeps_its_expiry() {
    fn replace<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        number: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let response = refuse_index(operation);
        Box::pin(async move {
            let (db, key) = (Db::new(node, Duration::from_secs(2), 1 << 20), key("default", "key"));
            for (name, is_inserted) in [(number + 1, true), (number, false)] {
                let update = Update::Members([(name.to_string().into(), is_inserted)].into());
                db.update(&key, &update, Expiry::Never).await.expect("the update succeeds");
            }
            response
        })
    }
    run_drill(3, 1, |drill| {
        let (key, soon) = (key("default", "key"), Expiry::At(drill.in_seconds(60)));
        // Removed members make a count take several reads.
        for is_inserted in [true, false] {
            let names = (0..3_000).map(|name| (format!("old{name}").into(), is_inserted));
            drill.update(0, &key, Update::Members(names.collect()), Expiry::Never);
        }
        drill.update(0, &key, member("0", true), Expiry::Never);
        let name = key.clone();
        let insert = async move |node| {
            let node = FailingNode::new(node, usize::MAX, Some(replace));
            let db = Db::new(&node, Duration::from_secs(2), 1 << 20);
            for is_inserted in [true, false].repeat(6) {
                db.update(&name, &member("late", is_inserted), soon).await?;
            }
            Ok::<_, Error>(())
        };
        assert_eq!(drill.call_node(1, insert), Ok(()));
        drill.wait(70);
        assert_ne!(drill.get(1, &key).as_deref(), Ok(""));
    });
}

/// The heads are written in the order map, set, map. The map's first field is confirmed last.
#[test]
fn confirmation_spares_members_of_concurrent_insertion() {
    run_row_by_row(3, 1, |drill| {
        let key = key("default", "key");
        let named = |name: &'static str| Update::Fields([(name.into(), Some(add(1)))].into());
        drill.split(&[2], 30);
        drill.wait(15);
        assert!(update_until_failure(drill, 0, &key, named("f"), Expiry::Never, 2).is_err());
        drill.wait(1);
        assert!(update_until_failure(drill, 2, &key, member("b", true), Expiry::Never, 1).is_err());
        drill.wait(90);
        drill.update(0, &key, named("g"), Expiry::Never);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"{"f":1,"g":1}"#));
    });
}

#[test]
fn context_of_delete_spares_the_members_that_survived_it() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.update(0, &key, member("seen", true), Expiry::Never);
        let name = key.clone();
        let mut context = drill.call(0, async move |db| db.get(&name).await).expect("read").context;
        drill.update(0, &key, member("unseen", true), Expiry::Never);
        for _ in 0..2 {
            let name = key.clone();
            let response = drill.call(0, async move |db| db.delete(name, context).await);
            context = Some(response.expect("the delete succeeds").context);
            assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["unseen"]"#));
        }
    });
}

/// A replacement has written its head, but no member yet. That set is not an emptied one.
#[test]
fn insertion_sets_no_expiry_on_set_that_is_being_replaced() {
    for bucket in ["default", "redis.0"] {
        run_row_by_row(3, 1, |drill| {
            let key = key(bucket, "key");
            drill.update(0, &key, member("old", true), Expiry::Never);
            let replace = Update::Set(Document::Set(["new".into()].into()));
            assert!(update_until_failure(drill, 0, &key, replace, Expiry::Never, 1).is_err());
            drill.update(1, &key, member("x", true), Expiry::At(drill.in_seconds(5)));
            drill.wait(10);
            assert_eq!(drill.get(2, &key).as_deref(), Ok(r#"["x"]"#));
        });
    }
}

/// Just before the last removal resets the expiry, another client refills the set and renews it.
#[test]
fn last_removal_undoes_no_concurrent_renewal() {
    fn refill<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let is_reset = matches!(operation, Operation::Put(put) if put.key.member().is_none());
        Box::pin(async move {
            let (db, key) = (Db::new(node, Duration::from_secs(2), 1 << 20), key("default", "key"));
            if is_reset {
                db.update(&key, &member("b", true), Expiry::Never).await.expect("inserted");
                let renewal = Mutation::Renew(Some(db.now().after(Duration::from_secs(5))));
                db.write(key, renewal, Preconditions::default()).await.expect("renewed");
            }
            None
        })
    }
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.update(0, &key, member("a", true), Expiry::At(drill.in_seconds(600)));
        let name = key.clone();
        let remove = async move |node| {
            let node = FailingNode::new(node, usize::MAX, Some(refill));
            let db = Db::new(&node, Duration::from_secs(2), 1 << 20);
            db.update(&name, &member("a", false), Expiry::Never).await.map(drop)
        };
        assert_eq!(drill.call_node(1, remove), Ok(()));
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["b"]"#));
        drill.wait(10);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(""));
    });
}

/// Runs a write on a node that is cut off.
pub(super) fn write_alone(drill: &mut Drill, node: usize, key: &ObjectKey, mutation: Mutation) {
    let key = key.clone();
    let write = async move |db: Db<'_>| {
        let one = Some(Level::One);
        let db = db.with_quorum(QuorumSettings { r: one, w: one, ..QuorumSettings::default() });
        db.write(key, mutation, Preconditions::default()).await.map(drop)
    };
    drill.call(node, write).expect("the write succeeds");
}

#[test]
fn last_removal_undoes_no_earlier_renewal_of_other_side() {
    for bucket in ["default", "redis.0"] {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "key");
            drill.update(0, &key, member("a", true), Expiry::At(drill.in_seconds(600)));
            drill.wait(1);
            drill.split(&[2], 30);
            drill.wait(15);
            write_alone(drill, 2, &key, Mutation::Update(member("n", true), Expiry::Never));
            write_alone(drill, 2, &key, Mutation::Renew(Some(drill.in_seconds(200))));
            drill.wait(3);
            for (name, is_inserted) in [("y", true), ("y", false), ("a", false)] {
                drill.update(0, &key, member(name, is_inserted), Expiry::Never);
            }
            for expected in [r#"["n"]"#, ""] {
                drill.wait(120);
                assert_eq!(drill.get(1, &key).as_deref(), Ok(expected));
            }
        });
    }
}

#[test]
fn refill_gets_expiry_of_bucket_while_an_owner_is_down() {
    run_drill(3, 1, |drill| {
        let key = key("sessions", "key");
        let mutable =
            MutableProperties { ttl: Some(Duration::from_mins(1)), ..MutableProperties::default() };
        let (bucket, changed) = (key.bucket().clone(), vec![Property::Ttl]);
        let create = AdminRequest::SetBucket { bucket, n: None, conflicts: None, mutable, changed };
        drill.world.send_admin_request(0, create);
        drill.wait(5);
        drill.update(0, &key, member("a", true), Expiry::Default);
        drill.update(0, &key, member("a", false), Expiry::Default);
        drill.kill(&[2]);
        drill.wait(15);
        drill.update(0, &key, member("b", true), Expiry::Default);
        for expected in [r#"["b"]"#, ""] {
            drill.wait(50);
            assert_eq!(drill.get(1, &key).as_deref(), Ok(expected));
        }
    });
}

#[test]
fn last_removal_sets_no_expiry() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.update(0, &key, member("a", true), Expiry::At(drill.in_seconds(600)));
        drill.update(0, &key, member("a", false), Expiry::At(drill.in_seconds(5)));
        drill.update(0, &key, member("b", true), Expiry::Never);
        drill.wait(10);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["b"]"#));
    });
}

#[test]
fn context_of_delete_spares_members_that_its_replica_lacked() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        drill.update(0, &key, member("seen", true), Expiry::Never);
        let name = key.clone();
        let mut context = drill.call(0, async move |db| db.get(&name).await).expect("read").context;
        drill.wait(1);
        drill.split(&[2], 30);
        drill.wait(15);
        write_alone(drill, 2, &key, Mutation::Update(member("unseen", true), Expiry::Never));
        for pause in [3, 120] {
            drill.wait(pause);
            let name = key.clone();
            let response = drill.call(0, async move |db| db.delete(name, context).await);
            context = Some(response.expect("the delete succeeds").context);
        }
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["unseen"]"#));
    });
}

#[test]
fn majority_sets_no_expiry_on_member_of_other_side() {
    run_drill(3, 1, |drill| {
        let key = key("default", "key");
        for is_inserted in [true, false] {
            drill.update(0, &key, member("a", is_inserted), Expiry::Never);
        }
        drill.wait(1);
        drill.split(&[2], 30);
        drill.wait(15);
        write_alone(drill, 2, &key, Mutation::Update(member("keep", true), Expiry::Never));
        drill.update(0, &key, member("x", true), Expiry::At(drill.in_seconds(5)));
        drill.wait(120);
        assert_eq!(drill.get(1, &key).as_deref(), Ok(r#"["keep","x"]"#));
    });
}

#[test]
fn map_of_only_empty_fields_replaces_the_old_one() {
    run_drill(3, 1, |drill| {
        let key = key("default", "cart");
        let missing = drill.get(0, &key);
        drill.update(0, &key, in_field(add(1)), Expiry::Never);
        let cart = Document::Map([("items".into(), Document::Set([].into()))].into());
        drill.update(0, &key, Update::Set(cart), Expiry::Never);
        assert_eq!(drill.get(0, &key), missing);
    });
}

#[test]
fn long_read_returns_no_mix_of_old_and_new_members() {
    run_drill(1, 1, |drill| {
        let set = || key("redis.0", "set");
        let replacement = |names: std::ops::Range<u32>| {
            Update::Set(Document::Set(names.map(|name| name.to_string().into()).collect()))
        };
        // The first set is removed member by member, and the second by a floor.
        for old in [0..10, 0..300] {
            drill.write(0, &set(), Mutation::Delete).expect("deleted");
            drill.update(0, &set(), replacement(old), Expiry::Never);
            let head = drill.call(0, async move |db| db.get_row(set()).await).expect("read");
            drill.update(0, &set(), replacement(300..1_400), Expiry::Never);
            let value = drill.call(0, async move |db| db.load_full_value(&set(), head).await);
            assert_eq!(value.err(), Some(Error::Contended));
        }
    });
}
