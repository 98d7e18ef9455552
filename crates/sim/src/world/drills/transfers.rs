//! An import undoes no write of an application, and a backup never claims more than it has.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use stator_client::StoredValue;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::{Metadata, ObjectKey, Value};
use stator_core::protocol::request::RequestError;
use stator_core::types::{Document, Update};
use stator_db::{Db, Expiry, Mutation, Preconditions, Yield};
use stator_tool::backup::Archive;
use stator_tool::backup::format::Backup;
use stator_tool::copy::BucketCopy;
use stator_tool::failure::Failure;
use stator_tool::import::{Mode, Object, Totals};

use super::last_copy::wipe;
use super::regions::run_regions;
use super::restores::{back_up, start_restore_at};
use super::tools::{Running, finish, start_backup};
use super::{Drill, add, key, run_drill};
use crate::world::tools::desk::{ImportJournal, Silent, import};

const KEYS: [&str; 3] = ["changed", "deleted", "untouched"];

fn start_import(
    drill: &mut Drill,
    objects: Vec<Object>,
    (journal, mode): (&ImportJournal, Mode),
) -> Running<Result<Totals, Failure>> {
    let cluster = drill.world.remote(0);
    let journal = journal.clone();
    drill
        .world
        .start_command(async move { import(&cluster, (&journal, mode), objects, async {}).await })
}

fn object(bucket: &'static str, key: &'static str, value: StoredValue) -> Object {
    Object { bucket: bucket.into(), key: key.into(), values: vec![value], version: None }
}

fn membership(name: &'static str, is_member: bool) -> Update {
    Update::Members([(name.into(), is_member)].into())
}

fn plain(text: &'static str) -> StoredValue {
    StoredValue { value: text.into(), ..StoredValue::default() }
}

fn set(members: &'static str) -> StoredValue {
    StoredValue { content_type: Some("application/vnd.stator+json".to_owned()), ..plain(members) }
}

fn import_all(
    drill: &mut Drill,
    bucket: &'static str,
    text: &'static str,
    options: (&ImportJournal, Mode),
) -> Result<Totals, Failure> {
    let objects = KEYS.map(|key| object(bucket, key, plain(text))).to_vec();
    let command = start_import(drill, objects, options);
    finish(drill, &command)
}

/// Imports `new` over `old` again and again. The client's write comes later in each round, until it follows the import.
fn race(
    (old, new): (Option<&StoredValue>, &StoredValue),
    write: impl Fn(&mut Drill, &ObjectKey),
    check: impl Fn(&str, &Totals) -> bool,
) {
    run_drill(3, 1, |drill| {
        for millis in 0.. {
            let bucket = format!("imported-{millis}").leak();
            let journal = ImportJournal::default();
            let mut first = vec![object(bucket, "other", plain("v"))];
            first.extend(old.map(|old| object(bucket, "key", old.clone())));
            let command = start_import(drill, first, (&journal, Mode::Report));
            finish(drill, &command).expect("the cluster is healthy");
            drill.wait(10);
            let second = vec![object(bucket, "key", new.clone())];
            let command = start_import(drill, second, (&journal, Mode::Report));
            drill.advance(Duration::from_millis(millis));
            let has_ended = command.borrow().is_some();
            let key = key(bucket, "key");
            write(drill, &key);
            let totals = finish(drill, &command).expect("the cluster is healthy");
            drill.wait(1);
            let found = drill.get(2, &key).expect("the cluster is healthy");
            assert!(check(&found, &totals), "{found} after {millis} ms");
            if has_ended {
                break;
            }
        }
    });
}

#[test]
fn import_keeps_a_member_that_is_inserted_meanwhile() {
    let insert = |drill: &mut Drill, key: &ObjectKey| {
        drill.update(1, key, Update::Members([("theirs".into(), true)].into()), Expiry::Never);
    };
    for old in [None, Some(&set(r#"["a"]"#))] {
        race((old, &set(r#"["b","c"]"#)), insert, |found, _| found.contains("theirs"));
    }
}

/// The import's put is minted by a node that has missed the application's.
#[test]
fn import_into_an_empty_bucket_adds_no_sibling_after_a_restart() {
    run_drill(3, 1, |drill| {
        let cluster = drill.world.remote(0);
        let command = drill.world.start_command(async move {
            let keys = ["first", "second"].into_iter().chain(KEYS);
            let objects = keys.map(|key| object("people", key, plain("imported"))).collect();
            let pause = cluster.sleep(Duration::from_secs(5));
            import(&cluster, (&ImportJournal::default(), Mode::Add), objects, pause).await
        });
        drill.wait(1);
        drill.kill(&[0]);
        drill.set(1, &key("people", "changed"), "theirs", Expiry::Never);
        drill.advance(Duration::from_millis(3900));
        drill.start(&[0]);
        drill.wait(60);
        assert!(finish(drill, &command).is_ok_and(|totals| totals.kept == 1));
        assert_eq!(read_all(drill, "people"), ["theirs", "imported", "imported"]);
    });
}

/// Neither the import that meets the renewal, nor the next one, removes it.
#[test]
fn import_keeps_an_expiry_that_is_set_meanwhile() {
    for (old, new) in [(plain("old"), plain("new")), (set(r#"["a","b"]"#), set(r#"["a"]"#))] {
        run_drill(3, 1, |drill| {
            for millis in 0.. {
                let bucket = format!("imported-{millis}").leak();
                let journal = ImportJournal::default();
                let start = |drill: &mut Drill, value: &StoredValue| {
                    let objects = vec![object(bucket, "key", value.clone())];
                    start_import(drill, objects, (&journal, Mode::Report))
                };
                let command = start(drill, &old);
                finish(drill, &command).expect("the cluster is healthy");
                drill.wait(10);
                let command = start(drill, &new);
                drill.advance(Duration::from_millis(millis));
                let has_ended = command.borrow().is_some();
                let name = key(bucket, "key");
                let renewal = Mutation::Renew(Some(drill.in_seconds(30)));
                drill.write(0, &name, renewal).expect("the cluster is healthy");
                finish(drill, &command).expect("the cluster is healthy");
                let is_replaced = drill.get(2, &name).as_deref() == Ok("new");
                let command = start(drill, &new);
                finish(drill, &command).expect("the cluster is healthy");
                drill.wait(40);
                let found = drill.get(2, &name).expect("the cluster is healthy");
                // A renewal applies to the value that it has read, which a put may replace before it is minted.
                assert!(found.is_empty() || is_replaced, "{found} after {millis} ms");
                if has_ended {
                    break;
                }
            }
        });
    }
}

#[test]
fn import_replaces_a_plain_value_with_many_counters_that_expire() {
    run_drill(3, 1, |drill| {
        let journal = ImportJournal::default();
        let fields: Vec<_> = (100..400).map(|number| format!(r#""{number}":1"#)).collect();
        let text: &str = format!("{{{}}}", fields.join(",")).leak();
        let expiry = stator_client::Expiry::After(Duration::from_hours(1));
        for value in [plain("old"), StoredValue { expiry, ..set(text) }] {
            let objects = vec![object("people", "ann", value)];
            let command = start_import(drill, objects, (&journal, Mode::Report));
            assert!(finish(drill, &command).is_ok_and(|totals| totals.check().is_ok()));
            drill.wait(100);
        }
        assert_eq!(drill.get(2, &key("people", "ann")).as_deref(), Ok(text));
    });
}

#[test]
fn import_keeps_a_field_that_is_written_meanwhile() {
    let write = |drill: &mut Drill, key: &ObjectKey| {
        let value = Update::Set(Document::Register("theirs".into()));
        drill.update(1, key, Update::Fields([("f".into(), Some(value))].into()), Expiry::Never);
    };
    let old = set(r#"{"f":"old","g":"old"}"#);
    for new in [r#"{"f":"new","g":"old"}"#, r#"{"g":"new"}"#] {
        race((Some(&old), &set(new)), write, |found, _| found.contains("theirs"));
    }
}

#[test]
fn import_keeps_an_increment_that_is_made_meanwhile() {
    let write = |drill: &mut Drill, key: &ObjectKey| {
        drill.update(1, key, add(100), Expiry::Never);
    };
    race((Some(&set("5")), &set("7")), write, |found, _| matches!(found, "105" | "107"));
}

#[test]
fn import_names_a_set_that_is_deleted_meanwhile() {
    let delete = |drill: &mut Drill, key: &ObjectKey| {
        drill.write(1, key, Mutation::Delete).expect("the cluster is healthy");
    };
    let check = |found: &str, totals: &Totals| {
        // A delete that is concurrent with the insertion spares it.
        found.is_empty() || found == r#"["c"]"# && totals.conflicts == 1
    };
    race((Some(&set(r#"["a","b"]"#)), &set(r#"["a","b","c"]"#)), delete, check);
}

#[test]
fn import_at_once_after_another_replaces_its_typed_values() {
    run_drill(3, 1, |drill| {
        let journal = ImportJournal::default();
        let values = [r#"["a","b"]"#, r#"["b","c"]"#, r#"{"f":"v"}"#, r#"{"f":"w"}"#, "5", "7"];
        for (hours, text) in (1..).zip(values) {
            let expiry = stator_client::Expiry::After(Duration::from_hours(hours));
            let objects = vec![object("people", "ann", StoredValue { expiry, ..set(text) })];
            let command = start_import(drill, objects, (&journal, Mode::Report));
            let totals = finish(drill, &command).expect("the cluster is healthy");
            assert!(totals.objects == 1 && totals.check().is_ok(), "{text}");
            assert_eq!(drill.get(2, &key("people", "ann")).as_deref(), Ok(text));
        }
    });
}

#[test]
fn put_of_an_import_is_refused_beside_a_version_that_its_read_has_missed() {
    run_drill(3, 1, |drill| {
        let changes = [(Mutation::Delete, ""), (Mutation::Renew(None), "old")];
        let cases = ["people", "redis.0"]
            .into_iter()
            .flat_map(|bucket| changes.iter().map(move |change| (bucket, change)));
        for (bucket, (change, expected)) in cases {
            let name = key(bucket, format!("ann {expected}"));
            drill.set(0, &name, "old", Expiry::At(drill.in_seconds(600)));
            let read = name.clone();
            let row = drill.call(0, async move |db| db.get_row(read).await).expect("it is healthy");
            drill.write(1, &name, change.clone()).expect("the cluster is healthy");
            drill.wait(5);
            let yielding = Yield { period: Duration::from_secs(6), is_exclusive: true };
            let written = name.clone();
            let result = drill.call(0, async move |db| {
                let value = Value { bytes: "new".into(), metadata: Metadata::default() };
                let guard = Preconditions { context: row.context, ..Preconditions::default() };
                db.write_yielding(written, Mutation::Put(value, Expiry::Never), guard, yielding)
                    .await
                    .map(drop)
            });
            assert_eq!(result, Err(RequestError::Overtaken.into()));
            assert_eq!(drill.get(2, &name).as_deref(), Ok(*expected));
        }
    });
}

#[test]
fn write_of_an_import_is_refused_after_a_removal_that_was_collected() {
    run_drill(3, 1, |drill| {
        let [tags, word] = &["tags", "word"].map(|name| key("redis.0", name));
        drill.update(0, tags, membership("a", true), Expiry::Never);
        drill.update(0, tags, membership("b", true), Expiry::Never);
        drill.set(0, word, "old", Expiry::Never);
        let read = word.clone();
        let row = drill.call(0, async move |db| db.get_row(read).await).expect("it is healthy");
        drill.wait(10);
        drill.update(1, tags, membership("b", false), Expiry::Never);
        drill.write(1, word, Mutation::Delete).expect("the cluster is healthy");
        drill.wait(300);
        assert!(!drill.stores(0, word), "its tombstone is gone");
        let yielding = Yield { period: Duration::from_secs(305), is_exclusive: true };
        let value = Value { bytes: "new".into(), metadata: Metadata::default() };
        for (name, mutation, context) in [
            (tags.clone(), Mutation::Update(membership("b", true), Expiry::Never), None),
            (word.clone(), Mutation::Put(value, Expiry::Never), row.context),
        ] {
            let guard = Preconditions { context, ..Preconditions::default() };
            let write =
                async move |db: Db<'_>| db.write_yielding(name, mutation, guard, yielding).await;
            assert_eq!(drill.call(0, write).map(drop), Err(RequestError::Overtaken.into()));
        }
    });
}

/// The client's write comes later in each round, until it follows the copy.
#[test]
fn copy_keeps_a_value_that_is_written_meanwhile() {
    run_drill(3, 1, |drill| {
        for millis in (0..).step_by(2) {
            let source: &str = format!("source-{millis}").leak();
            let name = format!("key-{millis}");
            drill.set(0, &key(source, name.clone()), "copied", Expiry::Never);
            let copy = BucketCopy {
                client: drill.world.remote(0),
                source: source.into(),
                target: "redis.0".into(),
                jobs: 1,
                follow: false,
                overwrite: false,
                skip_repairs: true,
                open_journal: Box::new(|_| Ok(None)),
            };
            let run = async move { copy.run(async {}, &mut Totals::default(), &Silent).await };
            let command = drill.world.start_command(run);
            drill.advance(Duration::from_millis(millis));
            let has_ended = command.borrow().is_some();
            let written = key("redis.0", name);
            drill.set(1, &written, "theirs", Expiry::Never);
            finish(drill, &command).expect("the cluster is healthy");
            assert_eq!(drill.get(2, &written).as_deref(), Ok("theirs"), "after {millis} ms");
            if has_ended {
                break;
            }
        }
    });
}

fn read_all(drill: &mut Drill, bucket: &'static str) -> [String; 3] {
    KEYS.map(|name| drill.get(2, &key(bucket, name)).expect("the cluster is healthy"))
}

#[test]
fn repeated_import_replaces_only_its_own_writes() {
    for bucket in ["people", "redis.0", "strong.people"] {
        run_drill(3, 1, |drill| {
            let journal = ImportJournal::default();
            let first = import_all(drill, bucket, "first", (&journal, Mode::Report));
            assert!(first.is_ok_and(|totals| totals.objects == 3 && totals.check().is_ok()));
            for name in ["changed", "deleted"] {
                drill.write(1, &key(bucket, name), Mutation::Delete).expect("it is healthy");
            }
            drill.set(1, &key(bucket, "changed"), "theirs", Expiry::Never);
            let missing = drill.get(2, &key(bucket, "deleted")).expect("it is healthy");
            // By now, the tombstone is gone.
            drill.wait(600);

            let second = import_all(drill, bucket, "second", (&journal, Mode::Report));
            assert!(second.is_ok_and(|totals| totals.conflicts == 2 && totals.check().is_err()));
            assert_eq!(read_all(drill, bucket), ["theirs", &missing, "second"]);

            let without_journal = (&ImportJournal::default(), Mode::Report);
            assert!(import_all(drill, bucket, "third", without_journal).is_err());
            let added = import_all(drill, bucket, "third", (&journal, Mode::Add));
            assert!(added.is_ok_and(|totals| totals.kept == 3 && totals.check().is_ok()));
            assert_eq!(read_all(drill, bucket), ["theirs", &missing, "second"]);

            let forced = import_all(drill, bucket, "third", (&journal, Mode::Overwrite));
            assert!(forced.is_ok_and(|totals| totals.check().is_ok()));
            assert_eq!(read_all(drill, bucket), ["third"; 3]);
        });
    }
}

fn back_up_to(drill: &mut Drill, archive: &Arc<dyn Archive>) -> Result<Backup, Failure> {
    let command = start_backup(drill, archive);
    finish(drill, &command)
}

#[test]
fn backup_after_the_loss_of_all_owners_has_a_gap() {
    run_drill(3, 1, |drill| {
        drill.set(0, &key("default", "cart"), "milk", Expiry::Never);
        let archive = drill.world.empty_archive();
        assert!(back_up_to(drill, &archive).is_ok_and(|backup| backup.check().is_ok()));
        wipe(drill, &[0, 1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(90);
        let backup = back_up_to(drill, &archive).expect("all members are up");
        assert!(backup.has_gaps() && backup.check().is_err(), "{:?}", backup.gaps);
    });
}

#[test]
fn backup_finds_each_write_with_one_node_down_in_each_region() {
    run_regions(&[3, 3], |drill| {
        drill.split(&[3, 4, 5], 20);
        drill.set(3, &key("default", "cart"), "milk", Expiry::Never);
        drill.kill(&[2, 3]);
        drill.wait(40);
        let archive = drill.world.empty_archive();
        let backup = back_up_to(drill, &archive).expect("each write is on a running node");
        // The simulator also has buckets whose writes are on one disk.
        assert!(backup.gaps.iter().all(|gap| gap.contains("only one node")), "{:?}", backup.gaps);
        assert_eq!(backup.contents().map(|contents| contents.objects()), Some(1));
    });
}

#[test]
fn restore_replaces_only_what_its_backup_supersedes() {
    run_drill(3, 1, |drill| {
        let keys = ["stale", "newer", "counter", "deleted"].map(|name| key("redis.0", name));
        let [stale, newer, counter, deleted] = &keys;
        drill.set(0, stale, "old", Expiry::Never);
        drill.set(0, deleted, "old", Expiry::Never);
        drill.update(0, counter, add(1), Expiry::Never);
        drill.wait(5);
        drill.kill(&[2]);
        drill.wait(15);
        drill.set(1, stale, "saved", Expiry::Never);
        drill.set(1, newer, "saved", Expiry::Never);
        drill.update(0, counter, add(1), Expiry::Never);
        drill.write(0, deleted, Mutation::Delete).expect("two nodes are enough");
        let saved = back_up(drill);
        drill.kill(&[0, 1]);
        drill.start(&[2]);
        drill.wait(60);
        drill.world.send_admin_request(2, AdminRequest::Recover);
        drill.wait(60);
        assert_eq!(drill.get(2, stale).as_deref(), Ok("old"));
        drill.set(2, newer, "new", Expiry::Never);
        let command = start_restore_at(drill, 2, &saved);
        assert_eq!(finish(drill, &command), 1, "the deleted key is named");
        let values = keys.each_ref().map(|key| drill.get(2, key).expect("it is healthy"));
        assert_eq!(values, ["saved", "new", "2", "old"]);
    });
}

#[test]
fn restore_names_a_set_whose_removed_member_has_returned() {
    run_drill(3, 1, |drill| {
        let [stale, newer] = &["stale", "newer"].map(|name| key("redis.0", name));
        for key in [stale, newer] {
            drill.update(0, key, membership("ann", true), Expiry::Never);
            drill.update(0, key, membership("bob", true), Expiry::Never);
        }
        drill.wait(5);
        drill.kill(&[2]);
        drill.wait(15);
        drill.update(0, stale, membership("bob", false), Expiry::Never);
        let saved = back_up(drill);
        drill.kill(&[0, 1]);
        drill.start(&[2]);
        drill.wait(60);
        drill.world.send_admin_request(2, AdminRequest::Recover);
        drill.wait(60);
        drill.update(2, newer, membership("cy", true), Expiry::Never);
        let command = start_restore_at(drill, 2, &saved);
        assert_eq!(finish(drill, &command), 1, "only the stale set is named");
    });
}

#[test]
fn import_keeps_all_members_of_a_set_that_expires_meanwhile() {
    run_drill(3, 1, |drill| {
        for millis in (0..40).step_by(2) {
            let bucket = format!("imported-{millis}").leak();
            let journal = ImportJournal::default();
            let end = drill.in_seconds(15).as_millis();
            let expiry = stator_client::Expiry::At(UNIX_EPOCH + Duration::from_millis(end));
            let old = object(bucket, "key", StoredValue { expiry, ..set(r#"["a","b"]"#) });
            let command = start_import(drill, vec![old], (&journal, Mode::Report));
            finish(drill, &command).expect("the cluster is healthy");
            drill.advance(Duration::from_millis(end - drill.in_seconds(0).as_millis() - millis));
            let new = object(bucket, "key", set(r#"["a","c"]"#));
            let command = start_import(drill, vec![new], (&journal, Mode::Report));
            assert!(
                finish(drill, &command).is_ok_and(|totals| totals.check().is_ok()),
                "{millis} ms"
            );
            drill.wait(1);
            assert_eq!(
                drill.get(2, &key(bucket, "key")).as_deref(),
                Ok(r#"["a","c"]"#),
                "{millis} ms"
            );
        }
    });
}
