//! Clients that race on one collection: commands are atomic, and a delete removes only what it has read (rule 24).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use stator_core::object::context::SealedContext;
use stator_core::object::{Container, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{ClientResult, Operation, Outcome};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Kind, Update};
use stator_db::{Db, Error, Expiry, Mutation, Preconditions, Put, json};
use stator_redis::database;

use super::failing_node::FailingNode;
use super::old_input::pipeline;
use super::regions::run_regions;
use super::slow_links::load;
use super::{Drill, SimulatedNode, add, durable_object, in_field, key, run_drill, run_drill_on};
use crate::network::Direction;
use crate::release::Release;
use crate::rng::Rng;
use crate::world::connections::Pipeline;
use crate::world::ledger::{Conditions, Episode, Pattern};
use crate::world::tasks::TIMEOUT;

const PATTERNS: [(Pattern, &str); 4] = [
    (Pattern::Drain, "redis.1"),
    (Pattern::Checkout, "strict"),
    (Pattern::Record, "redis.1"),
    (Pattern::Swap, "redis.1"),
];

/// Runs episodes on a healthy cluster, and returns their violations.
fn race(release: Release, nodes: usize, pattern: Pattern, bucket: &'static str) -> Vec<String> {
    let violations = RefCell::new(Vec::new());
    run_drill_on(release, nodes, 1, |drill| {
        let mut rng = Rng::from_seed(1);
        for number in 0..20 {
            let episode = Episode::new(key(bucket, format!("race {number}")), pattern);
            drill.world.run_episode(&episode, Duration::from_millis(4), &mut rng);
            drill.world.finish_tasks();
            violations
                .borrow_mut()
                .extend(drill.world.check_episode(&episode, Conditions::Healthy));
        }
    });
    violations.into_inner()
}

#[test]
fn races_on_a_healthy_cluster_lose_and_tear_nothing() {
    for (pattern, bucket) in PATTERNS {
        for nodes in [3, 5] {
            assert_eq!(race(Release::Current, nodes, pattern, bucket), [""; 0]);
        }
    }
}

/// Shows that these races are close enough to matter.
#[test]
fn same_races_fail_on_the_write_path_of_older_releases() {
    for (pattern, bucket) in PATTERNS {
        let violations = race(Release::V0_3, 5, pattern, bucket);
        println!("{} violations, such as {:?}", violations.len(), violations.first());
        assert!(!violations.is_empty(), "{pattern:?}");
    }
}

fn insert(name: &'static str) -> Update {
    Update::Members([(name.into(), true)].into())
}

fn numbers(range: std::ops::Range<u32>) -> Document {
    Document::Set(range.map(|number| number.to_string().into()).collect())
}

async fn rename(db: &Db<'_>, from: ObjectKey, to: ObjectKey) -> Result<(), Error> {
    let mut source = db.find(&from).await?;
    assert!(db.copy(&from, &mut source, to).await?);
    db.remove_observed(from, source).await
}

#[test]
fn delete_in_a_cut_spares_the_other_regions_updates() {
    run_regions(&[3, 3], |drill| {
        let [deleted, renamed, totals] =
            ["deleted", "renamed", "totals"].map(|name| key("redis.0", name));
        let [cart, replaced] = ["cart", "replaced"].map(|name| key("default", name));
        let sets = [&deleted, &renamed, &cart, &replaced];
        for set in sets {
            drill.update(0, set, insert("old"), Expiry::Never);
        }
        drill.update(3, &totals, in_field(add(10)), Expiry::Never);
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        for (node, item) in [(3, "far"), (0, "near")] {
            for set in sets {
                drill.update(node, set, insert(item), Expiry::Never);
            }
            drill.update(node, &totals, in_field(add(1)), Expiry::Never);
        }
        let keys = (renamed.clone(), cart.clone());
        let result = drill.call(0, async move |db| {
            rename(&db, keys.0, key("redis.0", "order")).await?;
            let context = db.get(&keys.1).await?.context;
            db.delete(keys.1, context).await.map(drop)
        });
        assert_eq!(result, Ok(()));
        for key in [&deleted, &totals] {
            assert_eq!(drill.write(0, key, Mutation::Delete), Ok(()));
        }
        drill.update(
            0,
            &replaced,
            Update::Set(Document::Set(["new".into()].into())),
            Expiry::Never,
        );
        drill.wait(90);
        for node in [0, 3] {
            for set in [&deleted, &renamed, &cart] {
                assert_eq!(drill.get(node, set).as_deref(), Ok(r#"["far"]"#), "{set}");
            }
            assert_eq!(drill.get(node, &replaced).as_deref(), Ok(r#"["far","new"]"#));
            assert_eq!(drill.get(node, &totals).as_deref(), Ok(r#"{"field":1}"#));
        }
    });
}

#[test]
fn context_spares_changed_members_unless_the_put_names_them() {
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        let counts = |names: &[&'static str]| {
            Update::Fields(names.iter().map(|&name| (name.into(), Some(add(1)))).collect())
        };
        drill.update(0, &cart, counts(&["changed", "named", "same"]), Expiry::Never);
        let name = cart.clone();
        let context =
            drill.call(1, async move |db| db.get(&name).await).expect("it is read").context;
        drill.update(2, &cart, counts(&["added", "changed", "named"]), Expiry::Never);
        let value = Document::Map([("named".into(), Document::Counter(7.into()))].into());
        let put =
            Put::new(cart.clone(), context.clone(), json::to_value(&value, None), Expiry::Never);
        assert!(drill.call(1, async move |db| db.put(put).await).is_ok());
        assert_eq!(drill.get(0, &cart).as_deref(), Ok(r#"{"added":1,"changed":2,"named":7}"#));

        // The same count is another member once it was added again.
        drill.update(2, &cart, counts(&["same"]), Expiry::Never);
        let name = cart.clone();
        assert!(drill.call(1, async move |db| db.delete(name, context).await).is_ok());
        let expected = r#"{"added":1,"changed":2,"named":7,"same":1}"#;
        assert_eq!(drill.get(0, &cart).as_deref(), Ok(expected));
    });
}

#[test]
fn update_beside_a_delete_keeps_the_expiry_and_a_later_one_does_not() {
    run_drill(3, 1, |drill| {
        let expiry = Expiry::After(Duration::from_mins(1));
        let [raced, recreated] = ["raced", "recreated"].map(|name| key("redis.0", name));
        for limit in [&raced, &recreated] {
            drill.update(0, limit, in_field(add(1)), expiry);
        }
        drill.wait(1);
        drill.split(&[2], 10);
        let name = raced.clone();
        let increment = async move |db: Db<'_>| {
            let one = Some(Level::One);
            let quorum = QuorumSettings { r: one, w: one, dw: one, ..QuorumSettings::default() };
            db.with_quorum(quorum).update(&name, &in_field(add(1)), Expiry::Never).await.map(drop)
        };
        assert_eq!(drill.call(2, increment), Ok(()));
        for limit in [&raced, &recreated] {
            assert_eq!(drill.write(0, limit, Mutation::Delete), Ok(()));
        }
        drill.update(1, &recreated, in_field(add(1)), Expiry::Never);
        drill.wait(40);
        assert_eq!(drill.get(0, &raced).as_deref(), Ok(r#"{"field":1}"#));
        drill.wait(30);
        assert_eq!(drill.get(0, &raced).as_deref(), Ok(""));
        assert_eq!(drill.get(0, &recreated).as_deref(), Ok(r#"{"field":1}"#));
    });
}

/// Counts the reads of one member at node 1 that deny it, while node 0 renames a new version over its set.
fn denials_during_swap(drill: &mut Drill, old: Document, new: Document) -> u32 {
    let [live, next] = ["blocked", "next"].map(|name| key("redis.1", name));
    drill.update(0, &live, Update::Set(old), Expiry::Never);
    drill.update(0, &next, Update::Set(new.clone()), Expiry::Never);
    let is_done = Rc::new(Cell::new(false));
    let denials = Rc::new(Cell::new(0));
    let (name, stop, slot) = (live.clone(), Rc::clone(&is_done), Rc::clone(&denials));
    let read = async move |node: SimulatedNode| {
        while !stop.get() {
            let member = node.db().members(&name, Kind::Set, &[Bytes::from("99")]).await;
            slot.set(slot.get() + u32::from(member == Ok(None)));
        }
    };
    drill.world.spawn(1, read, |_, _| {});
    let names = (next.clone(), live.clone());
    let result = drill.call(0, async move |db| {
        let result = rename(&db, names.0, names.1).await;
        is_done.set(true);
        result
    });
    assert_eq!(result, Ok(()));
    assert_eq!(drill.call(2, async move |db| db.document(&live, Kind::Set).await), Ok(Some(new)));
    assert_eq!(drill.get(2, &next).as_deref(), Ok(""));
    denials.get()
}

#[test]
fn member_of_both_versions_is_found_during_a_swap_of_any_size() {
    for (old, new) in [(100, 100), (100, 600), (600, 100), (600, 600)] {
        run_drill(3, 1, |drill| {
            assert_eq!(denials_during_swap(drill, numbers(0..old), numbers(50..50 + new)), 0);
        });
    }
    run_drill_on(Release::V0_3, 3, 1, |drill| {
        assert!(denials_during_swap(drill, numbers(0..600), numbers(50..650)) > 0);
    });
}

/// A second rename would copy any remainder over the complete target.
#[test]
fn rename_removes_a_large_source_all_at_once() {
    for members in [900, 4_200] {
        run_drill(1, 1, |drill| {
            let [source, target] = ["next", "live"].map(|name| key("redis.0", name));
            drill.update(0, &source, Update::Set(numbers(0..members)), Expiry::Never);
            let name = source.clone();
            let result = drill.call_node(0, async move |node| {
                let mut lookup = node.db().find(&name).await?;
                node.db().copy(&name, &mut lookup, target).await?;
                let node = FailingNode::new(node, 1, None);
                Db::new(&node, TIMEOUT, 1 << 20).remove_observed(name, lookup).await
            });
            assert_eq!(result, Ok(()), "one write is enough");
            assert_eq!(drill.get(0, &source).as_deref(), Ok(""));
        });
    }
}

#[test]
fn later_parts_of_an_update_make_a_deleted_collection_whole_again() {
    fn delete_before_second_part<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        number: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        // The first operation is the update's read.
        let set = operation.key().filter(|_| number == 2).cloned();
        Box::pin(async move { node.db().remove(set?).await.map(|_| None).expect("deleted") })
    }
    run_drill(3, 1, |drill| {
        let set = key("redis.0", "set");
        let name = set.clone();
        let result = drill.call_node(0, async move |node| {
            let node = FailingNode::new(node, usize::MAX, Some(delete_before_second_part));
            let update = Update::with_members_of(numbers(0..300));
            let expiry = Expiry::After(Duration::from_mins(1));
            Db::new(&node, TIMEOUT, 1 << 20).update(&name, &update, expiry).await.map(drop)
        });
        assert_eq!(result, Ok(()));
        drill.update(1, &set, insert("one more"), Expiry::Never);
        assert!(drill.write(1, &set, Mutation::Update(add(1), Expiry::Never)).is_err());
        for expected in [300 - 256 + 1, 0] {
            let name = set.clone();
            assert_eq!(
                drill.call(2, async move |db| db.count(&name, Kind::Set).await),
                Ok(expected)
            );
            drill.wait(70);
        }
    });
}

#[test]
fn counter_keeps_an_expiry_that_its_delete_has_covered() {
    run_drill(3, 1, |drill| {
        let expiry = Expiry::After(Duration::from_mins(1));
        // This one has the expiry of its plain number.
        let window = key("redis.0", "window");
        drill.set(0, &window, "0", expiry);
        drill.update(0, &window, add(1), Expiry::Never);
        let hits = key("default", "hits");
        drill.update(0, &hits, add(1), expiry);
        let names = (window.clone(), hits.clone());
        let result = drill.call(1, async move |db| {
            let lookup = db.find(&names.0).await?;
            let context = db.get(&names.1).await?.context;
            for key in [&names.0, &names.1] {
                db.increment(key, 1).await?;
            }
            db.remove_observed(names.0, lookup).await?;
            db.delete(names.1, context).await.map(drop)
        });
        assert_eq!(result, Ok(()));
        for expected in ["1", ""] {
            for key in [&window, &hits] {
                assert_eq!(drill.get(2, key).as_deref(), Ok(expected), "{key}");
            }
            drill.wait(70);
        }
    });
}

#[test]
fn value_created_without_a_primary_outlives_the_expiry_of_a_deleted_one() {
    for (update, expected) in [(insert("new"), r#"["new"]"#), (add(1), "1")] {
        run_drill(5, 1, |drill| {
            let name = key("redis.0", "again");
            let nodes = drill.nodes_for(&name);
            drill.update(nodes[0], &name, update.clone(), Expiry::After(Duration::from_mins(1)));
            assert_eq!(drill.write(nodes[0], &name, Mutation::Delete), Ok(()));
            drill.split(&nodes[3..], 40);
            drill.wait(30);
            drill.update(nodes[3], &name, update.clone(), Expiry::Never);
            drill.wait(90);
            assert_eq!(drill.get(nodes[0], &name).as_deref(), Ok(expected));
        });
    }
}

#[test]
fn new_collection_outlives_an_earlier_expiry_that_the_delete_has_missed() {
    run_regions(&[3, 3], |drill| {
        let old_values = [
            ("small", insert("old"), Expiry::After(Duration::from_hours(1))),
            ("permanent", insert("old"), Expiry::Never),
            ("large", Update::Set(numbers(0..300)), Expiry::Never),
            ("counter", add(1), Expiry::After(Duration::from_hours(1))),
        ];
        let mut keys = Vec::new();
        for bucket in ["default", "redis.0"] {
            for (name, update, expiry) in &old_values {
                let name = key(bucket, *name);
                drill.update(0, &name, update.clone(), *expiry);
                keys.push(name);
            }
        }
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        for name in &keys {
            let renewal = Mutation::Renew(Some(drill.in_seconds(100)));
            assert_eq!(drill.write(3, name, renewal), Ok(()));
            drill.wait(1);
            assert_eq!(drill.write(0, name, Mutation::Delete), Ok(()));
            drill.update(0, name, insert("new"), Expiry::Never);
        }
        drill.wait(150);
        for name in &keys {
            assert_eq!(drill.get(3, name).as_deref(), Ok(r#"["new"]"#), "{name}");
        }
    });
}

#[test]
fn update_long_after_a_delete_in_another_region_keeps_the_expiry_that_it_saw() {
    run_regions(&[3, 3], |drill| {
        let keys = [("set", insert("item")), ("counter", add(1))]
            .map(|(name, update)| (key("redis.0", name), update));
        for (name, update) in &keys {
            drill.update(0, name, update.clone(), Expiry::After(Duration::from_mins(2)));
        }
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        for (name, update) in &keys {
            assert_eq!(drill.write(0, name, Mutation::Delete), Ok(()));
            drill.wait(5);
            drill.update(3, name, update.clone(), Expiry::Never);
        }
        for is_live in [true, false] {
            drill.wait(80);
            for (name, _) in &keys {
                assert_eq!(drill.get(0, name).map(|text| !text.is_empty()), Ok(is_live), "{name}");
            }
        }
    });
}

#[test]
fn put_with_a_context_succeeds_while_two_primaries_are_silent() {
    run_drill(5, 1, |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.update(nodes[0], &cart, Update::Set(numbers(0..2)), Expiry::Never);
        let name = cart.clone();
        let read = drill.call(nodes[0], async move |db| db.get(&name).await);
        let context = read.expect("it is read").context;
        drill.wait(1);
        drill.split(&nodes[1..3], 20);
        let value = json::to_value(&numbers(1..3), None);
        let put = Put::new(cart.clone(), context, value, Expiry::Never);
        assert_eq!(drill.call(nodes[0], async move |db| db.put(put).await.map(drop)), Ok(()));
        drill.wait(60);
        assert_eq!(drill.get(nodes[1], &cart).as_deref(), Ok(r#"["1","2"]"#));
    });
}

/// The context of a large set lists no members.
#[test]
fn put_that_fails_halfway_leaves_no_empty_key() {
    run_drill(3, 1, |drill| {
        let set = key("default", "large");
        drill.update(0, &set, Update::Set(numbers(0..300)), Expiry::Never);
        let name = set.clone();
        let read = drill.call(0, async move |db| db.get(&name).await);
        let context = read.expect("it is read").context;
        drill.update(1, &set, insert("later"), Expiry::Never);
        for (writes, members) in [(1, 302), (usize::MAX, 3)] {
            let value = json::to_value(&numbers(299..301), None);
            let put = Put::new(set.clone(), context.clone(), value, Expiry::Never);
            let result = drill.call_node(0, async move |node| {
                let node = FailingNode::new(node, writes, None);
                Db::new(&node, TIMEOUT, 1 << 20).put(put).await.map_err(|error| error.outcome())
            });
            assert_eq!(result.err(), (writes == 1).then_some(Outcome::Indeterminate));
            let name = set.clone();
            let count = drill.call(2, async move |db| db.count(&name, Kind::Set).await);
            assert_eq!(count, Ok(members));
        }
    });
}

#[test]
fn increments_in_one_batch_get_their_own_totals() {
    run_drill(3, 1, |drill| {
        let hits = key("redis.0", "hits");
        let name = hits.clone();
        let totals =
            drill.call(0, async move |db| join_all((0..64).map(|_| db.increment(&name, 1))).await);
        let mut totals: Vec<i64> =
            totals.into_iter().map(|total| total.expect("it counts")).collect();
        totals.sort_unstable();
        assert_eq!(totals, (1..=64).collect::<Vec<_>>());
        assert_eq!(drill.get(1, &hits).as_deref(), Ok("64"));
    });
}

#[test]
fn store_onto_its_own_source_keeps_a_concurrent_write() {
    let cases = [
        ["SADD # a", "SUNIONSTORE # # other", "SADD # new", "SISMEMBER # new"],
        ["ZADD # 8 a", "ZUNIONSTORE # 1 # WEIGHTS 0.5", "ZADD # 1 new", "ZREM # new"],
        ["ZADD # 8 b", "ZUNIONSTORE # 2 # other", "ZINCRBY # 5 b", "ZCOUNT # 14 14"],
        [
            "ZADD # 8.5 a",
            "ZUNIONSTORE # 1 # WEIGHTS 0.5",
            "ZINCRBY # 100 a",
            "ZCOUNT # 54.25 104.25",
        ],
        [
            "ZADD # 8 a",
            "ZUNIONSTORE # 1 # WEIGHTS 0.25",
            "ZUNIONSTORE # 1 # WEIGHTS 0.25",
            "ZCOUNT # 0.5 2",
        ],
        ["ZADD # 8 b", "ZUNIONSTORE # 2 # other", "ZUNIONSTORE # 2 other #", "ZCOUNT # 10 10"],
        [
            "ZADD # 9.313225746154785e-8 b",
            "ZUNIONSTORE # 2 # other",
            "ZUNIONSTORE # 2 # other WEIGHTS 1 0.0033333333333333335",
            "ZCOUNT # 1.003 1.004",
        ],
    ];
    run_drill(3, 1, |drill| {
        let databases = [0, database::FIRST_STRONG];
        let all = databases.into_iter().flat_map(|number| cases.map(|lines| (number, lines)));
        for (index, (number, lines)) in all.enumerate() {
            drill.run_pipeline(0, pipeline(number, &["SADD other b"]));
            for millis in 0..30 {
                let name = format!("{index}-{millis}");
                let [create, store, add, check] =
                    lines.map(|line| pipeline(number, &[&line.replace('#', &name)]));
                drill.run_pipeline(0, create);
                let delay = Duration::from_millis(millis);
                drill.world.send_pipeline(0, Pipeline { delay, ..store });
                drill.run_pipeline(1, Pipeline { delay: Duration::from_millis(15), ..add });
                drill.world.finish_tasks();
                assert_eq!(drill.run_pipeline(2, check), ["1"], "{name}");
            }
        }
    });
}

/// At different replicas, the new score would win over a concurrent removal, like any addition.
#[test]
fn decay_does_not_bring_back_a_member_that_its_replica_has_removed() {
    run_drill(3, 1, |drill| {
        for millis in 0..30 {
            drill.run_pipeline(0, pipeline(0, &["ZADD board 8 a 8 b"]));
            drill.world.send_pipeline(0, pipeline(0, &["ZUNIONSTORE board 1 board WEIGHTS 0.5"]));
            let delay = Duration::from_millis(millis);
            drill.run_pipeline(0, Pipeline { delay, ..pipeline(0, &["ZREM board a"]) });
            drill.world.finish_tasks();
            assert_eq!(drill.run_pipeline(2, pipeline(0, &["ZCARD board"])), ["1"], "{millis} ms");
        }
    });
}

#[test]
fn strong_rename_leaves_each_increment_under_one_name() {
    run_drill(3, 1, |drill| {
        for millis in 0..30 {
            let strong = |line: &str| {
                pipeline(database::FIRST_STRONG, &[&line.replace('#', &millis.to_string())])
            };
            drill.run_pipeline(0, strong("INCRBY from# 10"));
            drill.world.send_pipeline(0, strong("RENAME from# to#"));
            let delay = Duration::from_millis(millis);
            drill.run_pipeline(1, Pipeline { delay, ..strong("INCR from#") });
            drill.world.finish_tasks();
            let values = ["GET from#", "GET to#"].map(|line| drill.run_pipeline(2, strong(line)));
            let values = values.concat();
            assert!(values == ["nil", "11"] || values == ["1", "10"], "{millis} ms: {values:?}");
        }
    });
}

#[test]
fn store_onto_its_own_source_outlives_the_old_expiry() {
    run_drill(3, 1, |drill| {
        drill.run_pipeline(0, pipeline(0, &["SADD other b"]));
        for millis in 1..60 {
            let lines =
                ["DEL k", "SADD k a", &format!("PEXPIRE k {millis}"), "SUNIONSTORE k k other"];
            drill.run_pipeline(0, pipeline(0, &lines));
            drill.wait(1);
            assert_eq!(
                drill.run_pipeline(1, pipeline(0, &["SISMEMBER k b"])),
                ["1"],
                "{millis} ms"
            );
        }
    });
}

#[test]
fn only_one_of_two_strong_renames_succeeds() {
    run_drill(3, 1, |drill| {
        let strong = |line| pipeline(database::FIRST_STRONG, &[line]);
        drill.run_pipeline(0, strong("SET batch 5"));
        let first = drill.world.send_pipeline(0, strong("RENAME batch first"));
        let second = drill.world.send_pipeline(1, strong("RENAME batch second"));
        drill.world.finish_tasks();
        let results = [first.results.take(), second.results.take()];
        assert_eq!(results.iter().flatten().filter(|result| result.is_ok()).count(), 1);
    });
}

#[test]
fn checkout_beyond_a_cut_is_refused_instead_of_removing_an_unread_item() {
    run_regions(&[3, 3], |drill| {
        let cart = key("default", "cart");
        drill.update(0, &cart, insert("apple"), Expiry::Never);
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        drill.update(3, &cart, insert("pear"), Expiry::Never);
        drill.wait(2);
        drill.update(0, &cart, insert("plum"), Expiry::Never);
        let read = cart.clone();
        let context =
            drill.call(0, async move |db| db.get(&read).await).expect("it is read").context;
        let delete = |drill: &mut Drill| {
            let cart = cart.clone();
            let context = context.clone();
            drill.call(3, async move |db| db.delete(cart, context).await.map(drop))
        };
        assert_eq!(delete(drill).map_err(|error| error.outcome()), Err(Outcome::Refused));
        drill.wait(90);
        assert_eq!(delete(drill), Ok(()));
        assert_eq!(drill.get(3, &cart).as_deref(), Ok(r#"["pear"]"#));
    });
}

fn put_typed(text: &'static str) -> Mutation {
    let metadata = Metadata { content_type: json::MEDIA_TYPE.into(), ..Metadata::default() };
    Mutation::Put(Value { bytes: text.into(), metadata }, Expiry::Never)
}

fn check_out(
    drill: &mut Drill,
    node: usize,
    cart: &ObjectKey,
    mutation: Mutation,
    context: Option<SealedContext>,
) -> Result<(), Outcome> {
    let cart = cart.clone();
    let preconditions = Preconditions { context, ..Preconditions::default() };
    let result = drill.call(node, async move |db| db.write(cart, mutation, preconditions).await);
    result.map(drop).map_err(|error| error.outcome())
}

/// Each way to check out, with the cart that it leaves.
fn checkouts() -> [(Mutation, &'static str); 2] {
    [(Mutation::Delete, ""), (put_typed(r#"["fig"]"#), r#"["fig"]"#)]
}

fn numbered_items(numbers: std::ops::Range<u32>, are_inserted: bool) -> Update {
    Update::Members(numbers.map(|number| (number.to_string().into(), are_inserted)).collect())
}

fn context_from_all(drill: &mut Drill, cart: &ObjectKey) -> Option<SealedContext> {
    let all = QuorumSettings { r: Some(Level::All), ..QuorumSettings::default() };
    let cart = cart.clone();
    let read = drill.call(0, async move |db| db.with_quorum(all).get(&cart).await);
    read.expect("it is read").context
}

/// Inserts `item` into a cart with an apple. Of the second region, only node 5 receives that, but all get the cart's head.
/// Returns the cart and the context of a read at node 5.
fn read_at_only_holder(
    drill: &mut Drill,
    item: &'static str,
) -> (ObjectKey, Option<SealedContext>) {
    let carts = [0, 1, 2].map(|number| key("default", format!("cart {number}")));
    for cart in &carts {
        (0..3).for_each(|node| drill.update(node, cart, insert("apple"), Expiry::Never));
    }
    drill.wait(2);
    let until = drill.world.now.after(Duration::from_secs(20));
    for (from, to) in (0..3).flat_map(|from| [(from, 3), (from, 4)]) {
        drill.world.cut(Direction { from, to }, until);
    }
    for (node, cart) in carts.iter().enumerate() {
        drill.update(node, cart, insert(item), Expiry::Never);
    }
    drill.advance(Duration::from_millis(500));
    let has_item = |node: usize, cart: &ObjectKey| {
        let row = cart.member_key(Container::Set, item.as_bytes());
        let stored_at = |node: usize| durable_object(&drill.world.nodes[node].disk, &row);
        stored_at(node) == stored_at(0)
    };
    let cart = carts.iter().find(|cart| has_item(5, cart)).expect("one item has arrived").clone();
    assert!(!has_item(3, &cart) && !has_item(4, &cart));
    drill.update(3, &cart, numbered_items(0..250, true), Expiry::Never);
    drill.advance(Duration::from_millis(100));
    let all = QuorumSettings { r: Some(Level::All), ..QuorumSettings::default() };
    let read = cart.clone();
    let read = drill.call(5, async move |db| {
        // Read repair carries only the head.
        db.clone().with_quorum(all).get_row(read.clone()).await?;
        db.get(&read).await
    });
    drill.advance(Duration::from_millis(100));
    (cart, read.expect("it is read").context)
}

#[test]
fn checkout_removes_an_item_that_only_one_replica_has() {
    for (mutation, rest) in checkouts() {
        run_regions(&[3, 3], |drill| {
            let (cart, context) = read_at_only_holder(drill, "pear");
            assert_eq!(check_out(drill, 3, &cart, mutation.clone(), context), Ok(()));
            drill.wait(90);
            assert_eq!(drill.get(0, &cart).as_deref(), Ok(rest));
        });
    }
}

/// Checks out while the only replica with `item` is cut off, and again once it is back.
fn check_out_without_holder(item: &'static str, meanwhile: &[Update]) {
    for (mutation, rest) in checkouts() {
        run_regions(&[3, 3], |drill| {
            let (cart, context) = read_at_only_holder(drill, item);
            drill.split(&[5], 20);
            for update in meanwhile {
                drill.update(3, &cart, update.clone(), Expiry::Never);
            }
            let outcome = check_out(drill, 3, &cart, mutation.clone(), context.clone());
            assert_eq!(outcome, Err(Outcome::Refused));
            drill.wait(90);
            assert_eq!(check_out(drill, 3, &cart, mutation.clone(), context), Ok(()));
            drill.wait(5);
            assert_eq!(drill.get(0, &cart).as_deref(), Ok(rest));
        });
    }
}

#[test]
fn checkout_is_refused_until_the_items_that_it_has_read_are_in_reach() {
    // The changes of other items must not pass for one of the pear.
    let changes = [numbered_items(250..700, true), numbered_items(0..700, false)];
    check_out_without_holder("pear", &changes);
}

#[test]
fn checkout_is_refused_while_only_an_older_version_of_an_item_is_in_reach() {
    check_out_without_holder("apple", &[]);
}

/// Reads a cart with an apple and a pear. Then removes the pear, and waits until its row is collected.
fn read_before_a_collection(drill: &mut Drill, cart: &ObjectKey) -> Option<SealedContext> {
    drill.update(0, cart, insert("apple"), Expiry::Never);
    drill.update(0, cart, insert("pear"), Expiry::Never);
    drill.wait(1);
    let context = context_from_all(drill, cart);
    drill.update(1, cart, Update::Members([("pear".into(), false)].into()), Expiry::Never);
    drill.wait(120);
    assert!(!drill.stores(0, &cart.member_key(Container::Set, b"pear")));
    context
}

#[test]
fn checkout_needs_no_third_replica_after_an_item_was_removed_and_collected() {
    for (mutation, rest) in checkouts() {
        run_drill(3, 1, |drill| {
            let cart = key("default", "cart");
            let context = read_before_a_collection(drill, &cart);
            drill.kill(&[2]);
            assert_eq!(check_out(drill, 0, &cart, mutation.clone(), context), Ok(()));
            assert_eq!(drill.get(0, &cart).as_deref(), Ok(rest));
        });
    }
}

#[test]
fn old_checkout_succeeds_in_another_region() {
    for (mutation, rest) in checkouts() {
        run_regions(&[3, 3], |drill| {
            let cart = key("default", "cart");
            let context = read_before_a_collection(drill, &cart);
            assert_eq!(check_out(drill, 3, &cart, mutation.clone(), context), Ok(()));
            assert_eq!(drill.get(3, &cart).as_deref(), Ok(rest));
        });
    }
}

#[test]
fn checkout_in_a_region_that_catches_up_leaves_no_ordered_item() {
    run_regions(&[3, 3], |drill| {
        // This tombstone makes a collection round begin as soon as the cut ends.
        let session = key("default", "session");
        drill.set(0, &session, "ann", Expiry::Never);
        drill.wait(2);
        drill.split(&[3, 4, 5], 400);
        assert_eq!(drill.write(0, &session, Mutation::Delete), Ok(()));
        let carts: Vec<_> = (0..8).map(|number| key("default", format!("cart {number}"))).collect();
        let mut orders = Vec::new();
        for cart in &carts {
            drill.update(0, cart, insert("pear"), Expiry::Never);
            orders.push((cart, context_from_all(drill, cart)));
        }
        load(drill, 0..600);
        drill.world.network.region_bandwidth = Some(125_000);
        drill.wait(360);
        // A later item carries each head ahead of the pear's row.
        while !carts.iter().all(|cart| drill.stores(3, cart)) {
            for cart in &carts {
                drill.update(0, cart, insert("kiwi"), Expiry::Never);
            }
            drill.advance(Duration::from_millis(300));
        }
        let mut refusals = 0;
        while !orders.is_empty() {
            orders.retain(|(cart, context)| {
                check_out(drill, 3, cart, Mutation::Delete, context.clone()).is_err()
            });
            refusals += orders.len();
            assert!(refusals < 2_000, "the checkouts stay refused");
            drill.wait(2);
        }
        drill.wait(120);
        for cart in &carts {
            assert_eq!(drill.get(0, cart).as_deref(), Ok(r#"["kiwi"]"#), "{cart}");
        }
        assert!(refusals > 0, "the rows have arrived too early");
    });
}

#[test]
fn checkout_beyond_a_cut_loses_no_later_increment() {
    for mutation in [Mutation::Delete, put_typed(r#"{"fig":1}"#)] {
        run_regions(&[3, 3], |drill| {
            let cart = key("default", "cart");
            drill.update(
                0,
                &cart,
                Update::Fields([("apple".into(), Some(add(1)))].into()),
                Expiry::Never,
            );
            drill.wait(2);
            drill.split(&[3, 4, 5], 20);
            drill.update(0, &cart, in_field(add(1)), Expiry::Never);
            let context = context_from_all(drill, &cart);
            drill.update(0, &cart, in_field(add(1)), Expiry::Never);
            let outcome = check_out(drill, 3, &cart, mutation.clone(), context);
            drill.wait(90);
            assert_eq!(drill.get(0, &cart).as_deref(), Ok(r#"{"apple":1,"field":2}"#));
            assert_eq!(outcome, Err(Outcome::Refused));
        });
    }
}

#[test]
fn checkout_spares_a_changed_item_after_its_head_was_pruned() {
    // Node 3 is in another region than the read.
    for node in [0, 3] {
        run_regions(&[3, 3], |drill| {
            let cart = key("default", "cart");
            drill.update(0, &cart, insert("apple"), Expiry::Never);
            for writer in 0..6 {
                drill.update(writer, &cart, insert("pear"), Expiry::Never);
                drill.advance(Duration::from_millis(300));
            }
            let context = context_from_all(drill, &cart);
            let seen = context.as_ref().and_then(SealedContext::parse_unverified);
            let seen = seen.expect("the cart exists").vector;
            drill.kill(&[1, 2, 4]);
            drill.start(&[1, 2, 4]);
            drill.wait(120);
            drill.update(0, &cart, insert("pear"), Expiry::Never);
            drill.wait(2);
            let read = cart.clone();
            let head =
                drill.call(node, async move |db| db.get_row(read).await).expect("it is read");
            assert!(!head.state.vector().includes(&seen), "no round has pruned the head");
            assert_eq!(check_out(drill, node, &cart, Mutation::Delete, context), Ok(()));
            assert_eq!(drill.get(node, &cart).as_deref(), Ok(r#"["pear"]"#));
        });
    }
}

#[test]
fn checkout_succeeds_after_the_newest_element_of_a_nested_set_was_removed() {
    let tag = |name: &'static str, is_inserted| {
        in_field(Update::Members([(name.into(), is_inserted)].into()))
    };
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        drill.update(0, &cart, tag("gift", true), Expiry::Never);
        drill.wait(1);
        drill.update(0, &cart, tag("express", true), Expiry::Never);
        drill.split(&[2], 60);
        let read = cart.clone();
        let read = drill.call(0, async move |db| db.get(&read).await).expect("it is read");
        drill.update(1, &cart, tag("express", false), Expiry::Never);
        assert_eq!(check_out(drill, 0, &cart, Mutation::Delete, read.context), Ok(()));
        assert_eq!(drill.get(0, &cart).as_deref(), Ok(r#"{"field":["gift"]}"#));
    });
}

#[test]
fn checkout_of_a_changed_cart_needs_no_third_replica() {
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        drill.update(0, &cart, insert("apple"), Expiry::Never);
        drill.update(0, &cart, insert("pear"), Expiry::Never);
        let context = context_from_all(drill, &cart);
        drill.update(1, &cart, insert("pear"), Expiry::Never);
        drill.split(&[2], 60);
        // At first the third replica is only silent. Later it counts as down.
        for _ in 0..2 {
            for (mutation, _) in checkouts() {
                assert_eq!(check_out(drill, 0, &cart, mutation, context.clone()), Ok(()));
            }
            drill.wait(25);
        }
        assert_eq!(drill.get(0, &cart).as_deref(), Ok(r#"["fig","pear"]"#));
    });
}
