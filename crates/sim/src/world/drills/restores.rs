//! A restore beside clients, whose writes its reads miss.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use stator_client::BucketSettings;
use stator_core::object::ObjectKey;
use stator_core::time::WallTime;
use stator_core::types::{Document, Head, Kind, UNFINISHED, Update};
use stator_db::{Error, Expiry, Mutation};
use stator_tool::backup::Archive;
use stator_tool::backup::format::Backup;
use stator_tool::restore::{self, Restore, Totals};
use stator_tool::selector::Selector;
use stator_tool::writer::Writer;

use super::regions::run_regions;
use super::tools::{Running, finish, start_backup};
use super::{Drill, add, in_field, key, run_drill};
use crate::world::tools::desk::Silent;

const SOURCE: &str = "redis.0";

pub(super) struct Saved {
    archive: Arc<dyn Archive>,
    backup: Backup,
}

pub(super) fn back_up(drill: &mut Drill) -> Saved {
    let archive = drill.world.empty_archive();
    let backup = start_backup(drill, &archive);
    let backup = finish(drill, &backup).expect("the cluster is healthy");
    Saved { archive, backup }
}

/// Its output is the number of objects that have failed.
fn start_restore(drill: &mut Drill, saved: &Saved, bucket: &'static str) -> Running<u64> {
    let restore = plain_restore(drill, bucket);
    start(drill, saved, restore)
}

pub(super) fn start_restore_at(drill: &mut Drill, node: usize, saved: &Saved) -> Running<u64> {
    let writer = Writer::new(drill.world.remote(node), 1);
    let restore = Restore { writer, ..plain_restore(drill, SOURCE) };
    start(drill, saved, restore)
}

fn plain_restore(drill: &mut Drill, bucket: &'static str) -> Restore {
    Restore {
        writer: Writer::new(drill.world.remote(0), 1),
        overwrite: false,
        deletes: false,
        adds_members: false,
        bucket_renames: [(SOURCE.into(), bucket.into())].into(),
        dry_run: None,
    }
}

fn start(drill: &mut Drill, saved: &Saved, restore: Restore) -> Running<u64> {
    let archive = Arc::clone(&saved.archive);
    let backup = saved.backup.clone();
    drill.world.start_command(async move {
        let selectors = [Selector::parse(SOURCE.as_ref())];
        let mut totals = Totals::default();
        let mut failures = Vec::new();
        let run = restore::run(
            &*archive,
            &backup,
            &selectors,
            &restore,
            &mut totals,
            &mut failures,
            |_| Silent,
        );
        run.await.expect("the endpoint runs");
        totals.failed
    })
}

fn create_last_write_wins(drill: &mut Drill, bucket: &'static str) {
    let cluster = drill.world.remote(0);
    let settings: BucketSettings = [("conflicts".to_owned(), "lww".into())].into_iter().collect();
    let command = drill
        .world
        .start_command(async move { cluster.set_bucket(bucket.as_bytes(), &settings).await });
    finish(drill, &command).expect("the cluster is healthy");
}

/// Restores one object again and again. The client's write comes later in each round, until it follows the restore.
fn race(
    original: impl Fn(&mut Drill, &ObjectKey),
    write: impl Fn(&mut Drill, &ObjectKey),
    check: impl Fn(&mut Drill, &ObjectKey, u64),
) {
    run_drill(3, 1, |drill| {
        original(drill, &key(SOURCE, "object"));
        let saved = back_up(drill);
        for millis in 0.. {
            let bucket = format!("restored-{millis}").leak();
            create_last_write_wins(drill, bucket);
            let command = start_restore(drill, &saved, bucket);
            drill.advance(Duration::from_millis(millis));
            let has_ended = command.borrow().is_some();
            let object = key(bucket, "object");
            write(drill, &object);
            let failed = finish(drill, &command);
            println!("after {millis} ms");
            check(drill, &object, failed);
            if has_ended {
                break;
            }
        }
    });
}

fn read(drill: &mut Drill, key: &ObjectKey, kind: Kind) -> Option<Document> {
    let key = key.clone();
    drill.call(2, async move |db| db.document(&key, kind).await).expect("the read succeeds")
}

fn expiry_of(drill: &mut Drill, key: &ObjectKey) -> Option<WallTime> {
    let key = key.clone();
    let row = drill.call(2, async move |db| db.get_row(key).await).expect("the read succeeds");
    Head::from_state(&row.state).expires_at
}

fn insertion(member: &'static str) -> Update {
    Update::Members([(member.into(), true)].into())
}

fn set_field(text: &'static str) -> Update {
    in_field(Update::Set(Document::Register(text.into())))
}

fn map_of(text: &'static str) -> Document {
    Document::Map([("field".into(), Document::Register(text.into()))].into())
}

/// A map that takes two requests.
fn write_large_map(drill: &mut Drill, key: &ObjectKey) {
    let field = |name: &'static str| {
        (name.into(), Some(Update::Set(Document::Register(vec![b'v'; 40 << 10].into()))))
    };
    drill.update(0, key, Update::Fields(["a", "b"].map(field).into()), Expiry::Never);
}

#[test]
fn restore_keeps_member_inserted_meanwhile() {
    race(
        |drill, cart| drill.update(0, cart, insertion("old"), Expiry::Never),
        |drill, cart| drill.update(1, cart, insertion("new"), Expiry::Never),
        |drill, cart, failed| {
            let Some(Document::Set(members)) = read(drill, cart, Kind::Set) else {
                panic!("it is no set")
            };
            assert!(members.contains(&b"new"[..]) && failed == 0, "{members:?}");
        },
    );
}

#[test]
fn restore_keeps_value_put_meanwhile() {
    race(
        |drill, key| drill.set(0, key, "old", Expiry::Never),
        |drill, key| drill.set(1, key, "new", Expiry::Never),
        |drill, key, failed| assert_eq!((drill.get(2, key).as_deref(), failed), (Ok("new"), 0)),
    );
}

#[test]
fn restore_keeps_value_put_by_a_slow_clock() {
    race(
        |drill, key| {
            drill.set(0, key, "old", Expiry::Never);
            drill.world.nodes[1].clock_skew_ms = -300_000;
            drill.world.nodes[2].clock_skew_ms = 300_000;
            drill.kill(&[0, 1, 2]);
            drill.start(&[0, 1, 2]);
            // Any earlier, and the slow clock would date the new value before the saved one.
            drill.wait(360);
        },
        |drill, key| drill.set(1, key, "new", Expiry::Never),
        |drill, key, failed| assert_eq!((drill.get(2, key).as_deref(), failed), (Ok("new"), 0)),
    );
}

#[test]
fn restore_keeps_field_set_meanwhile() {
    race(
        |drill, map| drill.update(0, map, set_field("old"), Expiry::Never),
        |drill, map| drill.update(1, map, set_field("new"), Expiry::Never),
        |drill, map, failed| {
            assert_eq!((read(drill, map, Kind::Map), failed), (Some(map_of("new")), 0));
        },
    );
}

#[test]
fn restore_keeps_nested_field_set_meanwhile() {
    race(
        |drill, map| drill.update(0, map, in_field(set_field("old")), Expiry::Never),
        |drill, map| drill.update(1, map, in_field(set_field("new")), Expiry::Never),
        |drill, map, failed| {
            let nested = Document::Map([("field".into(), map_of("new"))].into());
            assert_eq!((read(drill, map, Kind::Map), failed), (Some(nested), 0));
        },
    );
}

#[test]
fn restore_keeps_increment_made_meanwhile() {
    race(
        |drill, counter| drill.update(0, counter, add(40), Expiry::Never),
        |drill, counter| drill.update(1, counter, add(1), Expiry::Never),
        |drill, counter, failed| {
            let sum = drill.get(2, counter);
            assert!(matches!((sum.as_deref(), failed), (Ok("1" | "41"), 0)), "{sum:?}");
        },
    );
}

#[test]
fn restore_keeps_value_of_another_type() {
    race(
        |drill, key| {
            let expiry = Expiry::At(drill.in_seconds(3_600));
            drill.update(0, key, set_field("old"), expiry);
        },
        |drill, key| drill.set(1, key, "new", Expiry::Never),
        |drill, key, failed| {
            assert_eq!((drill.get(2, key).as_deref(), failed), (Ok("new"), 0));
            let key = key.clone();
            let row =
                drill.call(2, async move |db| db.get_row(key).await).expect("the read succeeds");
            let values =
                row.state.siblings().iter().filter_map(|sibling| sibling.live(WallTime::default()));
            assert_eq!(
                values.map(|value| value.metadata.expires_at).collect::<BTreeSet<_>>(),
                [None].into()
            );
        },
    );
}

#[test]
fn restore_keeps_renewal_made_meanwhile() {
    let later = WallTime::from_millis(UNFINISHED.as_millis() / 2);
    let expected = std::cell::Cell::new(None);
    race(
        write_large_map,
        |drill, map| match drill.write(1, map, Mutation::Renew(Some(later))) {
            Ok(()) => expected.set(Some(later)),
            Err(Error::NotFound) => expected.set(None),
            Err(error) => panic!("{error}"),
        },
        |drill, map, failed| assert_eq!((expiry_of(drill, map), failed), (expected.get(), 0)),
    );
}

#[test]
fn restore_reports_collection_torn_by_a_delete() {
    let torn = std::cell::Cell::new(0);
    race(
        write_large_map,
        |drill, map| drill.write(1, map, Mutation::Delete).expect("the delete succeeds"),
        |drill, map, failed| {
            let is_torn = matches!(read(drill, map, Kind::Map), Some(Document::Map(fields)) if fields.len() < 2);
            assert!(!is_torn || failed == 1);
            torn.set(torn.get() + u32::from(is_torn));
        },
    );
    assert!(torn.get() > 0, "some deletes must fall between the parts");
}

#[test]
fn restore_in_a_cut_keeps_the_other_regions_writes() {
    // At first, the other region's members don't count as down yet.
    for delay in [13, 45] {
        restore_in_a_cut(delay);
    }
}

fn restore_in_a_cut(delay: u64) {
    run_regions(&[3, 3], |drill| {
        drill.set(0, &key(SOURCE, "plain"), "old", Expiry::Never);
        drill.update(0, &key(SOURCE, "map"), set_field("old"), Expiry::Never);
        drill.set(0, &key(SOURCE, "untouched"), "old", Expiry::Never);
        let soon = Expiry::At(drill.in_seconds(100));
        drill.update(0, &key(SOURCE, "counter"), add(40), soon);
        let in_an_hour = drill.in_seconds(3_600);
        drill.update(0, &key(SOURCE, "quota"), add(40), Expiry::At(in_an_hour));
        let saved = back_up(drill);
        create_last_write_wins(drill, "target");
        drill.split(&[3, 4, 5], 60);
        drill.set(3, &key("target", "plain"), "new", Expiry::Never);
        drill.update(3, &key("target", "map"), set_field("new"), Expiry::Never);
        let later = Expiry::At(drill.in_seconds(5_000));
        drill.update(3, &key("target", "counter"), add(1), later);
        drill.update(3, &key("target", "quota"), add(1), Expiry::Never);
        drill.wait(delay);
        // Otherwise they would report their backlog.
        (3..6).for_each(|node| drill.world.pause_for(node, Duration::from_secs(10)));
        let command = start_restore(drill, &saved, "target");
        assert_eq!(finish(drill, &command), 0);
        drill.wait(120);
        assert_eq!(drill.get(2, &key("target", "plain")).as_deref(), Ok("new"));
        assert_eq!(read(drill, &key("target", "map"), Kind::Map), Some(map_of("new")));
        assert_eq!(drill.get(2, &key("target", "counter")).as_deref(), Ok("41"));
        assert_eq!(drill.get(2, &key("target", "quota")).as_deref(), Ok("41"));
        assert_eq!(expiry_of(drill, &key("target", "quota")), Some(in_an_hour));
        assert_eq!(drill.get(3, &key("target", "untouched")).as_deref(), Ok("old"));
    });
}

#[test]
fn restored_counter_replaces_no_map_created_meanwhile() {
    let is_written = std::cell::Cell::new(false);
    race(
        |drill, key| drill.update(0, key, add(40), Expiry::Never),
        |drill, key| {
            let mutation = Mutation::Update(set_field("new"), Expiry::Never);
            is_written.set(drill.write(1, key, mutation).is_ok());
        },
        |drill, key, _| {
            if is_written.get() {
                assert_eq!(read(drill, key, Kind::Map), Some(map_of("new")));
            }
        },
    );
}

#[test]
fn emptied_collection_gets_its_expiry_back_while_a_node_is_down() {
    run_drill(3, 1, |drill| {
        let cart = key(SOURCE, "cart");
        let expires_at = drill.in_seconds(3_600);
        drill.update(0, &cart, insertion("old"), Expiry::At(expires_at));
        let saved = back_up(drill);
        drill.kill(&[1]);
        drill.wait(30);
        drill.write(0, &cart, Mutation::Renew(None)).expect("two nodes are enough");
        drill.update(0, &cart, Update::Members([("old".into(), false)].into()), Expiry::Never);
        let command = start_restore(drill, &saved, SOURCE);
        assert_eq!(finish(drill, &command), 0);
        assert_eq!(expiry_of(drill, &cart), Some(expires_at));
    });
}

#[test]
fn restore_adds_missing_members_and_changes_nothing_else() {
    for ttl in [None, Some(500)] {
        add_missing_members(ttl);
    }
}

fn add_missing_members(ttl: Option<u64>) {
    run_drill(3, 1, |drill| {
        let map = key(SOURCE, "map");
        let register = |text: &'static str| Document::Register(text.into());
        let field = |name: &'static str, text: Option<&'static str>| {
            Update::Fields([(name.into(), text.map(register).map(Update::Set))].into())
        };
        let expiry = ttl.map_or(Expiry::Never, |ttl| Expiry::At(drill.in_seconds(ttl)));
        for name in ["changed", "lost"] {
            drill.update(0, &map, field(name, Some("old")), expiry);
        }
        let saved = back_up(drill);
        for (name, text) in [("changed", Some("new")), ("lost", None), ("added", Some("new"))] {
            drill.update(1, &map, field(name, text), Expiry::Never);
        }
        let expires_at = drill.in_seconds(3_600);
        drill.write(1, &map, Mutation::Renew(Some(expires_at))).expect("the cluster is healthy");
        drill.wait(60);
        let restore = Restore { adds_members: true, ..plain_restore(drill, SOURCE) };
        let command = start(drill, &saved, restore);
        assert_eq!(finish(drill, &command), 0);
        let fields = [("changed", "new"), ("lost", "old"), ("added", "new")];
        let fields = fields.map(|(name, text)| (name.into(), register(text)));
        assert_eq!(read(drill, &map, Kind::Map), Some(Document::Map(fields.into())));
        assert_eq!(expiry_of(drill, &map), Some(expires_at));
    });
}

#[test]
fn added_members_neither_tear_nor_expire_a_map_that_is_replaced_meanwhile() {
    let field = |name: &'static str| {
        Update::Fields([(name.into(), Some(Update::Set(Document::Register("v".into()))))].into())
    };
    for is_refilled in [false, true] {
        run_drill(3, 1, |drill| {
            let original = key(SOURCE, "map");
            for name in ["kept", "lost"] {
                drill.update(0, &original, field(name), Expiry::Never);
            }
            let saved = back_up(drill);
            for millis in 0.. {
                let bucket = format!("restored-{millis}").leak();
                let map = key(bucket, "map");
                let expiry = Expiry::At(drill.in_seconds(3_600));
                drill.update(0, &map, field("kept"), expiry);
                let restore = Restore { adds_members: true, ..plain_restore(drill, bucket) };
                let command = start(drill, &saved, restore);
                drill.advance(Duration::from_millis(millis));
                let has_ended = command.borrow().is_some();
                let replaced = map.clone();
                let result = drill.call(1, async move |db| {
                    let fields = [("new".into(), Document::Register("v".into()))].into();
                    let replacement = Update::Set(Document::Map(fields));
                    if is_refilled {
                        db.update(&replaced, &replacement, Expiry::Never).await.map(drop)
                    } else {
                        db.delete(replaced, None).await.map(drop)
                    }
                });
                assert_eq!((result, finish(drill, &command)), (Ok(()), 0));
                if is_refilled {
                    assert_eq!(expiry_of(drill, &map), None, "after {millis} ms");
                } else if let Some(Document::Map(fields)) = read(drill, &map, Kind::Map) {
                    assert_eq!(fields.len(), 2, "after {millis} ms: {fields:?}");
                }
                if has_ended {
                    break;
                }
            }
        });
    }
}

#[test]
fn restore_adds_no_expired_member_to_a_new_collection() {
    run_drill(3, 1, |drill| {
        let [early, late] = ["early", "late"].map(|name| key(SOURCE, name));
        let expiries = [1, 30].map(|seconds| Expiry::At(drill.in_seconds(seconds)));
        for member in ["old", "common"] {
            drill.update(0, &early, insertion(member), expiries[0]);
            drill.update(0, &late, insertion(member), expiries[1]);
        }
        drill.wait(3);
        let saved = back_up(drill);
        drill.wait(60);
        for set in [&early, &late] {
            drill.update(0, set, insertion("common"), Expiry::Never);
        }
        let restore = Restore { adds_members: true, ..plain_restore(drill, SOURCE) };
        let command = start(drill, &saved, restore);
        assert_eq!(finish(drill, &command), 0);
        for set in [&early, &late] {
            assert_eq!(drill.get(1, set).as_deref(), Ok(r#"["common"]"#));
        }
    });
}

#[test]
fn set_that_is_refilled_beside_added_members_expires_only_if_it_was_restored_whole() {
    run_drill(3, 1, |drill| {
        let original = key(SOURCE, "set");
        for name in ["kept", "lost"] {
            drill.update(0, &original, insertion(name), Expiry::Never);
        }
        let saved = back_up(drill);
        for millis in 0.. {
            let bucket = format!("restored-{millis}").leak();
            let set = key(bucket, "set");
            let expiry = Expiry::At(drill.in_seconds(3_600));
            drill.update(0, &set, insertion("kept"), expiry);
            let restore = Restore { adds_members: true, ..plain_restore(drill, bucket) };
            let command = start(drill, &saved, restore);
            drill.advance(Duration::from_millis(millis));
            let has_ended = command.borrow().is_some();
            drill.write(1, &set, Mutation::Delete).expect("the cluster is healthy");
            drill.update(1, &set, insertion("new"), Expiry::Never);
            assert_eq!(finish(drill, &command), 0);
            // As if the restore had recreated it between the client's two commands.
            if expiry_of(drill, &set).is_some() {
                let members = drill.get(1, &set);
                assert_eq!(members.as_deref(), Ok(r#"["kept","lost","new"]"#), "{millis} ms");
            }
            if has_ended {
                break;
            }
        }
    });
}

#[test]
fn members_are_added_although_the_expiry_that_was_read_has_passed() {
    run_drill(3, 1, |drill| {
        let original = key(SOURCE, "set");
        for number in 0..3_000 {
            let name = format!("{number:0500}").leak();
            drill.update(0, &original, insertion(name), Expiry::Never);
        }
        let saved = back_up(drill);
        for millis in [20, 40] {
            let bucket = format!("restored-{millis}").leak();
            let set = key(bucket, "set");
            let expires_at = drill.in_seconds(2);
            drill.update(0, &set, insertion("new"), Expiry::At(expires_at));
            let left = expires_at.as_millis() - drill.in_seconds(0).as_millis();
            drill.advance(Duration::from_millis(left - millis));
            let restore = Restore { adds_members: true, ..plain_restore(drill, bucket) };
            let command = start(drill, &saved, restore);
            drill.advance(Duration::from_millis(millis - 19));
            let renewal = Mutation::Renew(Some(drill.in_seconds(3_600)));
            drill.write(1, &set, renewal).expect("it has not expired yet");
            assert_eq!(finish(drill, &command), 0);
            let members = read(drill, &set, Kind::Set).map(|members| members.len());
            assert_eq!(members, Some(3_001), "{millis} ms");
        }
    });
}
